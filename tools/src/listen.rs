//! The sockets that the server listens on: those with a port, and those with a file.

use std::fmt;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use multiraft::sockets::{listen_at, prepare};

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
pub(crate) struct SocketFiles(Vec<PathBuf>);

impl Drop for SocketFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            // One that stays is replaced at the next start.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl SocketFiles {
    /// Listens on all addresses, or on none.
    pub(crate) fn bind(
        &mut self,
        addresses: &[ListenAddress],
        option: &str,
    ) -> Result<Vec<TcpListener>, Failure> {
        let bind = |address: &ListenAddress| {
            let bound = match &address.place {
                Place::Port(address) => TcpListener::bind(address),
                Place::File(path) => {
                    let bound = listen_at(path);
                    if bound.is_ok() {
                        self.0.push(path.clone());
                    }
                    bound
                }
            };
            let bound = bound.and_then(|socket| prepare(&socket).map(|()| socket));
            bound.map_err(|error| {
                let hint = match error.kind() {
                    ErrorKind::AddrInUse => {
                        format!("; stop the process that listens there, or choose another address with {option}")
                    }
                    _ => format!("; see {option}"),
                };
                Failure::Failed(format!("cannot listen on {}: {error}{hint}", address.place))
            })
        };
        addresses.iter().map(bind).collect()
    }
}
