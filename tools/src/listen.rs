//! The sockets that the server listens on: those with a port, and those with a file.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use multiraft::sockets::{bind_ipv6_wildcard, listen_restricted, prepare};

use crate::failure::Failure;

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenAddress {
    pub(crate) place: Place,
    /// The URL begins with `https`, or with `unixs`.
    pub(crate) is_protected: bool,
}

/// What callers connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Port(SocketAddr),
    /// A Unix socket.
    File(PathBuf),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(address) => address.fmt(f),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

impl Place {
    /// Whether two sockets cannot listen at both.
    fn overlaps(&self, other: &Self) -> bool {
        let (Self::Port(one), Self::Port(other)) = (self, other) else {
            return self == other;
        };
        let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
        one.port() == other.port() && (is_any || one.ip() == other.ip())
    }

    /// The path of a Unix socket, for people.
    pub(crate) fn file(&self) -> Option<String> {
        match self {
            Self::Port(_) => None,
            Self::File(path) => Some(path.display().to_string()),
        }
    }
}

/// The files of the sockets that this process listens on. They go with it.
#[derive(Debug, Default)]
pub(crate) struct SocketFiles {
    files: Vec<PathBuf>,
    /// All addresses so far, each with its option.
    bound: Vec<(ListenAddress, String)>,
    /// Sockets that [`Self::reserve`] has bound and that no option has taken yet.
    reserved: Vec<TcpListener>,
}

impl Drop for SocketFiles {
    fn drop(&mut self) {
        for path in &self.files {
            // One that stays is replaced at the next start.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl SocketFiles {
    /// Binds the preferred port, or else any free one, and keeps it for [`Self::bind`].
    pub(crate) fn reserve(&mut self, preferred: SocketAddr) -> io::Result<SocketAddr> {
        let socket =
            TcpListener::bind(preferred).or_else(|_| TcpListener::bind((preferred.ip(), 0)))?;
        let address = socket.local_addr()?;
        self.reserved.push(socket);
        Ok(address)
    }

    /// `0.0.0.0` also serves IPv6, unless one of the other addresses is for IPv6 at its port.
    fn bind_port(
        &mut self,
        address: SocketAddr,
        others: &[ListenAddress],
    ) -> io::Result<TcpListener> {
        let has_address = |socket: &TcpListener| socket.local_addr().ok() == Some(address);
        if let Some(at) = self.reserved.iter().position(has_address) {
            return Ok(self.reserved.swap_remove(at));
        }
        let is_ipv6 = |it: &ListenAddress| matches!(it.place, Place::Port(SocketAddr::V6(it)) if it.port() == address.port());
        // Binding IPv4 first reports a taken port as an error, without a warning about IPv6 before it.
        let ipv4 = TcpListener::bind(address)?;
        if address.ip() != Ipv4Addr::UNSPECIFIED || others.iter().any(is_ipv6) {
            return Ok(ipv4);
        }
        drop(ipv4);
        bind_ipv6_wildcard(address, true, true)
            .map_or_else(|| TcpListener::bind(address), |it| Ok(it.into()))
    }

    /// Listens on all addresses, or on none.
    pub(crate) fn bind(
        &mut self,
        addresses: &[ListenAddress],
        option: &str,
    ) -> Result<Vec<TcpListener>, Failure> {
        self.bind_restricted(addresses, option, &|_| Ok(()))
    }

    /// As [`Self::bind`], and calls `restrict` with the file of each Unix socket before that socket listens.
    pub(crate) fn bind_restricted(
        &mut self,
        addresses: &[ListenAddress],
        option: &str,
        restrict: &dyn Fn(&Path) -> io::Result<()>,
    ) -> Result<Vec<TcpListener>, Failure> {
        let bind = |address: &ListenAddress| {
            let bound = match &address.place {
                Place::Port(address) => self.bind_port(*address, addresses),
                Place::File(path) => {
                    let bound = listen_restricted(path, restrict);
                    if bound.is_ok() {
                        self.files.push(path.clone());
                    }
                    bound
                }
            };
            let bound = bound.and_then(|socket| prepare(&socket).map(|()| socket));
            let socket = bound.map_err(|error| self.explain(address, option, &error))?;
            self.bound.push((address.clone(), option.to_owned()));
            Ok(socket)
        };
        addresses.iter().map(bind).collect()
    }

    fn explain(&self, address: &ListenAddress, option: &str, error: &io::Error) -> Failure {
        let mut bound = self.bound.iter();
        let own = bound.find(|(own, _)| own.place.overlaps(&address.place));
        let hint = match (error.kind(), own) {
            (ErrorKind::AddrInUse, Some((own, of))) => {
                let why = match own.is_protected == address.is_protected {
                    true => "",
                    false => ", and one port cannot serve both http and https",
                };
                format!(
                    "this server already listens on {} for {of}{why}; give each URL of {option} its own address",
                    own.place
                )
            }
            (ErrorKind::AddrInUse, None) => {
                format!(
                    "stop the process that listens there, or choose another address with {option}"
                )
            }
            _ => format!("see {option}"),
        };
        Failure::Failed(format!(
            "cannot listen on {}: {error}; {hint}",
            address.place
        ))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_tests::process::free_port;

    use super::*;

    #[test]
    fn ipv4_wildcard_serves_each_family_that_the_machine_has() {
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        let at = |host: &str, port: u16| ListenAddress {
            place: Place::Port(format!("{host}:{port}").parse().unwrap()),
            is_protected: false,
        };
        for hosts in [
            &["0.0.0.0"][..],
            &["0.0.0.0", "[::1]"],
            &["[::1]", "0.0.0.0"],
        ] {
            let port = free_port();
            let addresses = Vec::from_iter(hosts.iter().map(|host| at(host, port)));
            let bound = SocketFiles::default().bind(&addresses, "--listen-client-urls");
            assert_eq!(bound.is_ok(), has_ipv6 || hosts.len() == 1, "{hosts:?}");
            let connects = |host: &str| std::net::TcpStream::connect((host, port)).is_ok();
            assert_eq!(
                (connects("127.0.0.1"), connects("::1")),
                (bound.is_ok(), has_ipv6),
                "{hosts:?}"
            );
        }
    }

    #[test]
    fn port_given_twice_is_not_blamed_on_another_process() {
        let place = Place::Port(([127, 0, 0, 1], free_port()).into());
        let both = [false, true].map(|is_protected| ListenAddress {
            place: place.clone(),
            is_protected,
        });
        let mut files = SocketFiles::default();
        let refused = files.bind(&both, "--listen-client-urls").unwrap_err();
        let text = refused.text();
        assert!(text.contains("cannot serve both http and https"), "{text}");
    }
}
