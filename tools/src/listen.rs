//! The sockets that the server listens on: those with a port, and those with a file.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use multiraft::sockets::{listen_restricted, prepare};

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

    fn bind_port(&mut self, address: SocketAddr) -> io::Result<TcpListener> {
        let has_address = |socket: &TcpListener| socket.local_addr().ok() == Some(address);
        match self.reserved.iter().position(has_address) {
            Some(at) => Ok(self.reserved.swap_remove(at)),
            None => TcpListener::bind(address),
        }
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
                Place::Port(address) => self.bind_port(*address),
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
