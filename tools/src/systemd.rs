//! What a service manager hears of the server: systemd's protocol, in which each message is a datagram to the socket that
//! `NOTIFY_SOCKET` names. A unit with `Type=notify` counts as started once `READY=1` came, and is killed when it does not come.
//!
//! A message that cannot be sent is logged and changes nothing: the server serves all the same.

use std::ffi::OsString;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tracing::warn;

/// How long a start may take.
const START_MAX: Duration = Duration::from_secs(3_600);
/// How long a message may wait for room in the manager's queue.
const PATIENCE: Duration = Duration::from_secs(5);

/// The manager that started this process, if one wants to hear of it.
#[derive(Debug)]
pub(crate) struct Manager(Option<OsString>);

impl Manager {
    /// The one that the environment names.
    pub(crate) fn from_env() -> Self {
        Self(std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()))
    }

    /// Whether there is one.
    pub(crate) fn is_there(&self) -> bool {
        self.0.is_some()
    }

    /// The start may take longer than the manager's own limit, which is 90 s by default: a member that migrates its engine, or
    /// rebuilds it from the log, would be killed and have to start over each time.
    pub(crate) fn starting(&self) {
        self.tell(&format!("EXTEND_TIMEOUT_USEC={}", START_MAX.as_micros()));
    }

    /// Clients are served, for the first time or again after [`Manager::reloading`].
    pub(crate) fn ready(&self) {
        self.tell("READY=1");
    }

    /// No client is served from now on.
    pub(crate) fn stopping(&self) {
        self.tell("STOPPING=1");
    }

    /// Files are read again. The time tells this reload from an earlier one.
    pub(crate) fn reloading(&self) {
        let now = clock_gettime(ClockId::Monotonic);
        let micros = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
        self.tell(&format!("RELOADING=1\nMONOTONIC_USEC={micros}"));
    }

    fn tell(&self, state: &str) {
        if let Some(socket) = &self.0
            && let Err(error) = send(socket.as_bytes(), state)
        {
            warn!(%error, ?socket, state, "cannot notify the service manager");
        }
    }
}

/// Sends to a path, or to a name that is in no file system when it begins with `@`.
fn send(socket: &[u8], state: &str) -> io::Result<()> {
    let address = match socket {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        [b'/', ..] => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
        _ => {
            let text = "expected a path, or @ and a name, in NOTIFY_SOCKET";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
    };
    let from = UnixDatagram::unbound()?;
    from.set_write_timeout(Some(PATIENCE))?;
    from.send_to_addr(state.as_bytes(), &address).map(drop)
}
