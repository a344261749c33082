//! Judges every request, before its service gets it.
//!
//! A web site can make its visitors' browsers send requests to any address that they reach, also to a server that listens on
//! 127.0.0.1 alone. A browser says which site a request is from (`Origin`): it must be the one that is called. A site can also point
//! a name of its own at the server's address and so call itself; then the name (`Host`) is none of this server's. Browsers send
//! `Origin` with all that can write; only a page that reads its own site leaves it out, so on loopback addresses, which no other
//! machine reaches, every request is asked for its name. Other clients send no `Origin`, and call a server by an address or by a
//! name that may be known to them alone.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
    ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use rustix::system::uname;

use super::service::Refusal;

/// Which web sites may call the server, and by which names. By default only its own pages, by `localhost`, an IP address or the name
/// of the machine.
#[derive(Clone, Debug)]
pub struct BrowserRules {
    origins: Allowed,
    hosts: Allowed,
    /// The server's names, which need not be listed.
    own: BTreeSet<String>,
    /// The domain of the server's own DNS, with a dot before it.
    domain: Option<String>,
}

impl Default for BrowserRules {
    fn default() -> Self {
        Self::new([], [], [])
    }
}

#[derive(Clone, Debug)]
enum Allowed {
    All,
    These(BTreeSet<String>),
}

impl Allowed {
    fn new<'a>(given: impl IntoIterator<Item = &'a str>) -> Self {
        let given = given.into_iter().map(site);
        let given: BTreeSet<String> = given.filter(|one| !one.is_empty()).collect();
        match given.contains("*") {
            true => Self::All,
            false => Self::These(given),
        }
    }

    fn has(&self, one: &str) -> bool {
        match self {
            Self::All => true,
            Self::These(these) => these.contains(one),
        }
    }
}

/// A site or a host as browsers write it: in small letters, without the port that is the usual one.
fn site(given: &str) -> String {
    let given = given.trim().trim_end_matches('/').to_ascii_lowercase();
    let usual = [("http://", ":80"), ("https://", ":443")];
    let port = usual
        .iter()
        .find(|(scheme, port)| given.starts_with(scheme) && given.ends_with(port));
    let port = port.map_or("", |(_, port)| port);
    given[..given.len() - port.len()].to_owned()
}

/// The requests that have to call the server by one of its names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Named {
    #[default]
    None,
    /// Those that a browser sends for a page, unless its site is listed.
    Pages,
    All,
}

/// A request that may be answered.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Visit {
    /// As always.
    #[default]
    Usual,
    /// For a page of another site, which is to be told that it may read the answer.
    From(HeaderValue),
}

impl BrowserRules {
    /// `origins` are sites such as `https://example.com`, `hosts` names without a port; `*` among them allows all. `own` are names by
    /// which clients are told to call the server; that of the machine counts as well.
    pub fn new<'a>(
        origins: impl IntoIterator<Item = &'a str>,
        hosts: impl IntoIterator<Item = &'a str>,
        own: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut own: BTreeSet<_> = own.into_iter().map(str::to_ascii_lowercase).collect();
        let machine = uname().nodename().to_string_lossy().to_ascii_lowercase();
        if !machine.is_empty() {
            own.insert(machine);
        }
        Self {
            origins: Allowed::new(origins),
            hosts: Allowed::new(hosts),
            own,
            domain: None,
        }
    }

    /// Accepts all names below the domain for which the server itself answers DNS queries. No web site controls those.
    pub fn accept_domain(&mut self, domain: &str) {
        let domain = domain.trim_matches('.').to_ascii_lowercase();
        self.domain = (!domain.is_empty()).then(|| format!(".{domain}"));
    }

    /// The requests whose name matters on a connection in plain text that came in `at` this address. A protected one has shown a
    /// certificate for its name, and no browser reaches a Unix socket.
    pub(super) fn named(&self, at: Option<SocketAddr>) -> Named {
        match (&self.hosts, at) {
            (Allowed::All, _) | (_, None) => Named::None,
            // As in etcd, names that are listed are the only ones, wherever the server listens.
            (Allowed::These(given), _) if !given.is_empty() => Named::All,
            (_, Some(at)) if at.ip().to_canonical().is_loopback() => Named::All,
            _ => Named::Pages,
        }
    }

    /// Judges a request; `named` is what [`Self::named`] said of its connection.
    ///
    /// # Errors
    /// Why it is refused, and what allows it.
    pub(super) fn judge<B>(&self, request: &Request<B>, named: Named) -> Result<Visit, Refusal> {
        let headers = request.headers();
        let origin = headers.get(ORIGIN);
        if origin.is_none() && named == Named::None {
            return Ok(Visit::Usual);
        }
        let from = origin.map(|origin| site(origin.to_str().unwrap_or("null")));
        let is_listed = from.as_ref().is_some_and(|from| self.origins.has(from));
        let asks_for_name = match named {
            Named::None => false,
            Named::Pages => origin.is_some() && !is_listed,
            Named::All => true,
        };
        let called = match request.uri().authority() {
            Some(authority) => Some(authority.as_str()),
            None => headers.get(HOST).and_then(|host| host.to_str().ok()),
        };
        if asks_for_name && let Some(called) = called {
            let host = host_of(called);
            if !self.is_own(host) {
                let flag = (!host.is_empty()).then(|| format!("--host-whitelist={host}"));
                return Err(refusal(
                    &format!(
                        "{host:?} is not a known name of this server, and a web site could have pointed that name here"
                    ),
                    flag,
                ));
            }
        }
        let (Some(origin), Some(from)) = (origin, from) else {
            return Ok(Visit::Usual);
        };
        if let Allowed::All = self.origins {
            return Ok(Visit::From(HeaderValue::from_static("*")));
        }
        let (scheme, _) = from.split_once("://").unwrap_or_default();
        if called.is_some_and(|called| from == site(&format!("{scheme}://{called}"))) {
            return Ok(Visit::Usual);
        }
        if is_listed {
            return Ok(Visit::From(origin.clone()));
        }
        // Others cannot be told apart: each page that hides where it is from sends `null`.
        let is_site = ["http", "https"].contains(&scheme);
        Err(refusal(
            &format!(
                "the request comes from a page of {from}, and only this server's own pages are allowed"
            ),
            is_site.then(|| format!("--cors={from}")),
        ))
    }

    fn is_own(&self, host: &str) -> bool {
        if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
            return true;
        }
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let is_in_domain = (self.domain.as_deref()).is_some_and(|domain| host.ends_with(domain));
        is_in_domain || host == "localhost" || self.own.contains(&host) || self.hosts.has(&host)
    }
}

/// Says why a request is refused, and the flag that allows it, if one does.
fn refusal(why: &str, flag: Option<String>) -> Refusal {
    let advice = flag.map_or(String::new(), |flag| format!("; {flag} allows it"));
    Refusal {
        status: StatusCode::FORBIDDEN,
        text: format!("flotilla: {why}{advice}"),
    }
}

/// Without the port.
fn host_of(called: &str) -> &str {
    let port = called.rfind(':').filter(|at| !called[*at..].contains(']'));
    &called[..port.unwrap_or(called.len())]
}

impl Visit {
    /// Tells a page of another site that it may read the answer.
    pub(super) fn allow(self, headers: &mut HeaderMap) {
        let Self::From(origin) = self else {
            return;
        };
        let fixed = HeaderValue::from_static;
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            fixed("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.insert(
            ACCESS_CONTROL_ALLOW_HEADERS,
            fixed("accept, content-type, authorization"),
        );
        headers.insert(VARY, fixed("origin"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(rules: &BrowserRules, host: &str, origin: Option<&str>) -> Result<Visit, String> {
        judged_at("127.0.0.1:2379", rules, host, origin)
    }

    fn judged_at(
        at: &str,
        rules: &BrowserRules,
        host: &str,
        origin: Option<&str>,
    ) -> Result<Visit, String> {
        let mut request = Request::post("/v3/kv/put").header(HOST, host);
        if let Some(origin) = origin {
            request = request.header(ORIGIN, origin);
        }
        let named = rules.named(Some(at.parse().unwrap()));
        let judged = rules.judge(&request.body(()).unwrap(), named);
        judged.map_err(|refusal| refusal.text)
    }

    #[test]
    fn names_of_the_server_are_addresses_localhost_and_those_that_are_told() {
        let rules = BrowserRules::new([], ["Listed.example"], ["db.example"]);
        for host in [
            "127.0.0.1:2379",
            "127.0.0.1",
            "[::1]:2379",
            "10.0.0.7:80",
            "localhost:2379",
            "LOCALHOST.",
            "db.example:2379",
            "listed.example",
        ] {
            assert_eq!(judged(&rules, host, None), Ok(Visit::Usual), "{host}");
        }
        for host in [
            "evil.example:2379",
            "localhost.evil.example",
            "127.0.0.1.nip.example",
        ] {
            let refused = judged(&rules, host, None).unwrap_err();
            assert!(refused.contains("--host-whitelist="), "{refused}");
        }
        let refused = judged(&rules, "", None).unwrap_err();
        assert!(!refused.contains("--"), "no flag takes it: {refused}");
        let machine = uname().nodename().to_str().unwrap().to_owned();
        let called = format!("{machine}:2379");
        let usual = BrowserRules::default();
        assert_eq!(judged(&usual, &called, None), Ok(Visit::Usual), "{called}");
        let all = BrowserRules::new([], ["*"], []);
        assert_eq!(judged(&all, "evil.example", None), Ok(Visit::Usual));
    }

    #[test]
    fn names_matter_for_pages_on_loopback_addresses_and_where_they_are_listed() {
        let at = |address: &str| Some(address.parse().unwrap());
        let usual = BrowserRules::default();
        for (address, matters) in [
            ("127.0.0.1:1", Named::All),
            ("[::1]:1", Named::All),
            ("[::ffff:127.0.0.1]:1", Named::All),
            ("10.0.0.7:1", Named::Pages),
        ] {
            assert_eq!(usual.named(at(address)), matters, "{address}");
        }
        let listed = BrowserRules::new([], ["a.example"], []);
        assert_eq!(listed.named(at("10.0.0.7:1")), Named::All);
        assert_eq!(listed.named(None), Named::None, "a Unix socket");
        let all = BrowserRules::new([], ["*"], []);
        assert_eq!(all.named(at("127.0.0.1:1")), Named::None);
    }

    /// A site that points its own name at the server is called by it, and says that the page is from there.
    #[test]
    fn site_that_points_its_name_at_any_address_is_refused_and_other_clients_are_not() {
        let rules = BrowserRules::new([], [], ["db.example"]);
        for at in ["127.0.0.1:2379", "10.0.0.7:2379", "[fd00::7]:2379"] {
            let page = |host: &str| judged_at(at, &rules, host, Some(&format!("http://{host}")));
            let refused = page("site.example:2379").unwrap_err();
            assert!(
                refused.contains("--host-whitelist=site.example"),
                "{refused}"
            );
            for own in ["db.example:2379", "10.0.0.7:2379", "localhost"] {
                assert_eq!(page(own), Ok(Visit::Usual), "{own} at {at}");
            }
        }
        let called = |rules, origin| judged_at("10.0.0.7:2379", rules, "only-i-know-it", origin);
        assert_eq!(called(&rules, None), Ok(Visit::Usual));
        let listed = BrowserRules::new(["http://ours.example"], [], []);
        assert!(called(&listed, Some("http://ours.example")).is_ok());
        assert!(called(&listed, Some("http://only-i-know-it")).is_err());
    }

    #[test]
    fn pages_of_other_sites_are_refused_unless_they_are_allowed() {
        let rules = BrowserRules::new(["https://Ours.example:443/"], [], []);
        let at = "localhost:2379";
        assert_eq!(
            judged(&rules, at, Some("http://localhost:2379")),
            Ok(Visit::Usual)
        );
        let ours = "https://ours.example";
        let from = |origin| Ok(Visit::From(HeaderValue::from_static(origin)));
        assert_eq!(judged(&rules, at, Some(ours)), from(ours));
        for origin in [
            "http://elsewhere.example",
            "http://localhost:8080",
            "http://localhost",
        ] {
            let refused = judged(&rules, at, Some(origin)).unwrap_err();
            assert!(refused.contains(&format!("--cors={origin}")), "{refused}");
        }
        for origin in ["null", "chrome-extension://abc"] {
            let refused = judged(&rules, at, Some(origin)).unwrap_err();
            assert!(!refused.contains("--cors"), "it takes no such: {refused}");
        }
        let all = BrowserRules::new(["*"], [], []);
        assert_eq!(judged(&all, at, Some("null")), from("*"));
    }
}
