//! Networks whose clients may write, where `http_config.allow_write_http_from` names some.

use std::net::IpAddr;

use http::Method;
pub(crate) use multiraft::transport::Network;

use crate::answer::Failure;

/// Networks as a configuration names them.
///
/// # Errors
/// The first one that is none.
pub(crate) fn read(names: &[String]) -> Result<Vec<Network>, String> {
    let networks: Result<_, String> = names.iter().map(|name| name.parse()).collect();
    networks.map_err(|why| format!("allow_write_http_from: {why}"))
}

/// Refuses a request that may write and comes from elsewhere, on any path, as Consul does. Without networks all may.
///
/// # Errors
/// 403.
pub(crate) fn check(
    networks: &Result<Vec<Network>, String>,
    method: &Method,
    from: Option<IpAddr>,
) -> Result<(), Failure> {
    let reads = [Method::GET, Method::HEAD, Method::OPTIONS];
    if reads.contains(method) {
        return Ok(());
    }
    let is_allowed = match networks {
        Ok(networks) if networks.is_empty() => true,
        Ok(networks) => from.is_some_and(|from| networks.iter().any(|network| network.has(from))),
        // A server does not start with them.
        Err(_) => false,
    };
    match is_allowed {
        true => Ok(()),
        false => Err(Failure::forbidden(
            "Access is restricted: allow_write_http_from does not include this client's network",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_has_the_addresses_that_begin_as_it_does() {
        for (network, address, is_in) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.0/8", "::ffff:10.1.1.1", true),
            ("10.0.0.0/8", "::1", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("::/0", "2001:db8::1", true),
            ("127.0.0.1/32", "127.0.0.2", false),
            ("2001:db8::/33", "2001:db8:8000::", false),
        ] {
            let network: Network = network.parse().unwrap();
            assert_eq!(
                network.has(address.parse().unwrap()),
                is_in,
                "{network:?} {address}"
            );
        }
        for wrong in [
            "10.0.0.0",
            "10.0.0.0/33",
            "::/129",
            "a/8",
            "10.0.0.0/-1",
            "",
        ] {
            assert!(read(&[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }

    fn may(networks: &Result<Vec<Network>, String>, method: Method, from: &str) -> bool {
        check(networks, &method, from.parse().ok()).is_ok()
    }

    #[test]
    fn only_writes_are_refused_from_elsewhere() {
        let networks = read(&["10.0.0.0/8".to_owned()]);
        assert!(may(&networks, Method::PUT, "10.0.0.1"));
        assert!(!may(&networks, Method::PUT, "127.0.0.1"));
        assert!(!may(&networks, Method::DELETE, "nowhere"));
        assert!(may(&networks, Method::GET, "127.0.0.1"));
        assert!(may(&Ok(Vec::new()), Method::PUT, "nowhere"));
        assert!(!may(&read(&["x".to_owned()]), Method::PUT, "10.0.0.1"));
    }
}
