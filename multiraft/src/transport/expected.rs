//! Tells a new server at once whether a process on this machine expects a member at its peer URL.
//!
//! A server that is about to found a cluster listens for former peers first, which takes seconds. Only local processes reach a loopback
//! address, and they mark each one that they dial with an abstract Unix socket. Such a name has the scope of the loopback interface, and
//! ends with its process. So a server without a mark need not wait. Only Linux has these sockets.

use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::sockets::file_of;
use crate::urls::is_loopback;

/// Whether only this machine reaches a URL.
#[must_use]
pub fn is_local(url: &str) -> bool {
    is_loopback(url) || file_of(url).is_some()
}

#[cfg(target_os = "linux")]
fn name_of(url: &str) -> Option<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    let (_, place) = url.split_once("://").filter(|_| is_local(url))?;
    let place = place.replace("localhost:", "127.0.0.1:");
    let name = format!("flotilla-peer-{:08x}", crc32fast::hash(place.as_bytes()));
    SocketAddr::from_abstract_name(name).ok()
}

#[cfg(not(target_os = "linux"))]
fn name_of(_: &str) -> Option<SocketAddr> {
    None
}

/// Marks a local URL until the result is dropped. `None` also if another process has marked it.
pub(super) fn mark(url: &str) -> Option<UnixDatagram> {
    UnixDatagram::bind_addr(&name_of(url)?).ok()
}

/// Whether a member on this machine dials this URL.
#[must_use]
pub fn is_marked(url: &str) -> bool {
    let connect = |name| UnixDatagram::unbound()?.connect_addr(&name);
    name_of(url).is_some_and(|name| connect(name).is_ok())
}
