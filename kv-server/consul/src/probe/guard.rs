//! The addresses that no check connects to.
//!
//! Anyone who may register a check chooses where this member sends a request, and reads the beginning of the answer. Addresses of the
//! link have no names and no routes: at them are the metadata services of clouds, which give credentials to the machine that asks.

use std::net::IpAddr;

/// Says why a check may not connect to an address; none if it may. To be asked about the address itself, right before connecting: what a
/// name stands for can change at any time.
pub(super) fn refusal(address: IpAddr) -> Option<String> {
    let is_of_link = match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_of_link.then(|| format!("checks may not connect to link-local addresses such as {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_are_refused_in_all_forms() {
        let refused = |text: &str| refusal(text.parse().unwrap()).is_some();
        for address in [
            "169.254.0.0",
            "169.254.169.254",
            "169.254.255.255",
            "::ffff:169.254.169.254",
            "::ffff:a9fe:1",
            "fe80::",
            "fe80::1",
            "febf:ffff::1",
        ] {
            assert!(refused(address), "{address}");
        }
        for address in [
            "127.0.0.1",
            "10.0.0.1",
            "169.253.255.255",
            "169.255.0.0",
            "::1",
            "::ffff:127.0.0.1",
            "fe7f:ffff::1",
            "fec0::",
            "fd00::1",
            "2001:db8::1",
        ] {
            assert!(!refused(address), "{address}");
        }
    }
}
