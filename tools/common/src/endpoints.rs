//! The endpoints of a client command: those of `--endpoints`, else of `FLOTILLA_ENDPOINTS`, else the local default.
//!
//! `ETCDCTL_ENDPOINTS` never selects a server: a script that exports it for etcdctl may mean another cluster.

use std::env::{self, VarError};

use crate::failure::{Failure, REFUSED, warn};

/// The environment variable that stands in for `--endpoints`.
pub const VARIABLE: &str = "FLOTILLA_ENDPOINTS";
const ETCDCTL_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
const DEFAULT: &str = "http://127.0.0.1:2379";
/// The advice of [`nobody_answers`] for the default endpoint.
pub const START_A_SERVER: &str = "start a server with: flotilla server";
/// Its advice for other endpoints, where a new server would not be the one that the user means.
pub const CHECK_THE_ADDRESS: &str = "check the address, and that the server is running";
/// How a plain connection to a TLS port fails, depending on timing.
const CUT_OFF: [&str; 4] = [
    "broken pipe",
    "frame with invalid size",
    "connection reset",
    "connection closed",
];

/// The URL of an endpoint: `http://` unless it has a scheme, and no final slash.
pub fn with_scheme(endpoint: &str) -> String {
    let endpoint = endpoint.trim().trim_end_matches('/');
    match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("http://{endpoint}"),
    }
}

/// Fails for a URL whose scheme no server speaks, instead of treating it as plain HTTP.
pub fn check_scheme(url: &str) -> Result<(), Failure> {
    match url.split_once("://") {
        Some(("http" | "https" | "unix" | "unixs", _)) => Ok(()),
        _ => Err(Failure::Usage(format!(
            "the endpoint {url:?} has an unknown scheme; expected http, https, unix or unixs"
        ))),
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|one| !one.is_empty())
}

/// The URLs in a comma-separated list, in order and each once.
fn split(list: &str) -> Vec<String> {
    let mut urls = Vec::new();
    for endpoint in items(list) {
        let url = with_scheme(endpoint);
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}

/// The URLs to use, given the values of `--endpoints`; at least one. Warns if `ETCDCTL_ENDPOINTS` names other servers.
pub fn choose(flag: &[String]) -> Result<Vec<String>, Failure> {
    let urls = split(&choose_list(flag)?);
    urls.iter().try_for_each(|url| check_scheme(url))?;
    Ok(urls)
}

/// As [`choose`], but returns the comma-separated list in the user's spelling, and leaves the schemes unchecked.
pub fn choose_list(flag: &[String]) -> Result<String, Failure> {
    let (origin, list) = match env::var(VARIABLE) {
        _ if !flag.is_empty() => ("--endpoints", flag.join(",")),
        Ok(list) if !list.is_empty() => (VARIABLE, list),
        Err(VarError::NotUnicode(_)) => (VARIABLE, String::new()),
        _ => ("the default", DEFAULT.to_owned()),
    };
    let endpoints: Vec<&str> = items(&list).collect();
    let list = endpoints.join(",");
    if list.is_empty() {
        return Err(Failure::Usage(format!(
            "{origin} names no server; expected URLs such as {DEFAULT}"
        )));
    }
    let of_etcdctl = env::var(ETCDCTL_VARIABLE).unwrap_or_default();
    if differs(&split(&list), &of_etcdctl) {
        warn(&format!(
            "using {list} ({origin}); {ETCDCTL_VARIABLE} is {of_etcdctl}, but flotilla reads only --endpoints and {VARIABLE}"
        ));
    }
    Ok(list)
}

/// Whether etcdctl's list is set and lacks one of the URLs.
fn differs(urls: &[String], of_etcdctl: &str) -> bool {
    let address = |url: &String| {
        let address = url.split_once("://").map_or(url.as_str(), |(_, rest)| rest);
        address.replacen("localhost:", "127.0.0.1:", 1)
    };
    let theirs: Vec<String> = split(of_etcdctl).iter().map(address).collect();
    !theirs.is_empty() && urls.iter().any(|url| !theirs.contains(&address(url)))
}

/// The failure of a command that reached no endpoint. Each error has the form `URL: REASON`.
pub fn nobody_answers(errors: &[String]) -> Failure {
    let suffix = format!(": {REFUSED}");
    let refused = errors.iter().map(|error| error.strip_suffix(&suffix));
    Failure::Failed(match refused.collect::<Option<Vec<_>>>() {
        Some(urls) if urls == [DEFAULT] => format!("nobody answers at {DEFAULT}; {START_A_SERVER}"),
        Some(urls) => format!("nobody answers at {}; {CHECK_THE_ADDRESS}", urls.join(", ")),
        None => {
            let advice = errors.iter().find_map(|error| tls_advice(error));
            let advice = advice.unwrap_or_default();
            format!("no endpoint answers: {}{advice}", errors.join("; "))
        }
    })
}

/// The advice to append to an error of the form `URL: REASON` that a mistake about TLS may have caused.
pub fn tls_advice(error: &str) -> Option<&'static str> {
    if error.contains("UnknownIssuer") {
        Some("; name the server's CA certificate with --cacert")
    } else if error.starts_with("http://") && CUT_OFF.iter().any(|part| error.contains(part)) {
        Some("; if the server uses TLS, use https://")
    } else if error.contains("CertificateRequired")
        || CUT_OFF.iter().any(|part| error.contains(part))
    {
        Some("; if the server requires a client certificate, name it with --cert and --key")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_with_blanks_and_repeats_gives_each_url_once_in_order() {
        let urls = split(" b:2, https://a:1/ ,,http://b:2,[::1]:3,unix:///run/s,");
        let expected = [
            "http://b:2",
            "https://a:1",
            "http://[::1]:3",
            "unix:///run/s",
        ];
        assert_eq!(urls, expected);
        assert!(split(" , ").is_empty());
    }

    #[test]
    fn endpoint_that_fails_gets_the_advice_that_fits() {
        let cases = [
            (DEFAULT, REFUSED, START_A_SERVER),
            ("http://b:2", REFUSED, CHECK_THE_ADDRESS),
            ("http://b:2", "broken pipe", "use https://"),
            ("https://b:2", "connection closed", "--cert and --key"),
            ("https://b:2", "UnknownIssuer", "--cacert"),
        ];
        for (url, reason, end) in cases {
            let failure = nobody_answers(&[format!("{url}: {reason}")]);
            assert!(failure.text().ends_with(end), "{failure:?}");
        }
    }

    #[test]
    fn variable_of_etcdctl_differs_only_if_it_lacks_an_endpoint() {
        let urls = split("https://127.0.0.1:1");
        for same in ["", "127.0.0.1:1", "b:2,https://localhost:1/"] {
            assert!(!differs(&urls, same), "{same}");
        }
        assert!(differs(&urls, "127.0.0.1:11"));
    }
}
