//! The URLs by which servers are called: `http://HOST:PORT` or `https://HOST:PORT`, and `unix://FILE` or `unixs://FILE`.
//! Flags, files and requests that name one are judged here, so that all of them take the same.

use std::net::IpAddr;

use crate::sockets::file_of;

/// The host of a URL with a port, without the brackets of an IPv6 address. `None` for a Unix socket, and for what is no such URL.
#[must_use]
pub fn host_of(url: &str) -> Option<&str> {
    let rest = url
        .strip_prefix("http://")
        .or_else(|| url.strip_prefix("https://"))?;
    let (host, port) = rest.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_fine = !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok();
    is_fine.then_some(host)
}

/// Whether the host of a URL is this machine's loopback interface.
#[must_use]
pub fn is_loopback(url: &str) -> bool {
    host_of(url).is_some_and(|host| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

/// Whether a server can be called by it. It has no comma, which ends a URL in a list, and no blank, which ends one in a file of the
/// data directory.
#[must_use]
pub fn is_url(text: &str) -> bool {
    let ends = |c: char| c == ',' || c.is_whitespace() || c.is_control();
    let is_file = file_of(text).is_some_and(|path| !path.as_os_str().is_empty());
    (is_file || host_of(text).is_some()) && !text.contains(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_that_nobody_can_call_or_write_down_are_refused() {
        for url in [
            "http://a:1",
            "https://[::1]:2380",
            "unix:///run/a",
            "unixs://a",
        ] {
            assert!(is_url(url), "{url}");
        }
        for bad in [
            "",
            "a:1",
            "http://a",
            "http://:1",
            "http://[]:1",
            "http://a:x",
            "http://a:1/x",
            "http://a b:1",
            "https://a",
            "ftp://a:1",
            "unix://",
            "unix://a,b",
            "unix:///my dir/a",
            "unix://a\tb",
        ] {
            assert!(!is_url(bad), "{bad}");
        }
    }

    #[test]
    fn host_is_what_stands_before_the_port() {
        assert_eq!(host_of("https://db.example:2379"), Some("db.example"));
        assert_eq!(host_of("http://[::1]:0"), Some("::1"));
        assert_eq!(host_of("unix://a:1"), None);
    }
}
