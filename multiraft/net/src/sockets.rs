//! Sockets that listen, for members and for clients: how many connections they take, and how dead ones are found.
//!
//! A connection takes a file descriptor, as each file of the log and of the engine does, and a process that has none left can
//! no longer write. So the last ones are kept for files. The system gives each new connection the lowest descriptor that is
//! free: its number says how many are open, whoever opened them, and nothing has to be counted. A connection above the bound
//! is held back until others have ended; those behind it wait in the socket's backlog.

use std::fs::{self, Permissions};
use std::io;
use std::net::{
    Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener, TcpStream as StdStream,
};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use socket2::{Domain, SockAddr, SockRef, Socket as Socket2, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::{Instant, sleep};

pub use crate::resolver::Resolver;

/// The smallest limit of open files with which a server can do its work.
pub const FILES_MIN: u64 = 128;
/// Descriptors that connections leave to files: a quarter of the limit, within these bounds.
const RESERVE: (u64, u64) = (48, 1_024);
/// How often a connection that is held back looks for a descriptor.
const PAUSE: Duration = Duration::from_millis(50);
/// The log is told that connections wait once in this time.
const TOLD: Duration = Duration::from_secs(60);
/// Idle time before the first keepalive probe, and between probes; the same as etcd.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Address reported for Unix sockets, which have no port.
const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// For whom a socket listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Clients leave all of the reserve to files.
    Clients,
    /// Members, and probes on listeners of their own, may have half of it: however many clients there are, members find each other,
    /// and nobody takes the server for dead.
    Members,
}

/// Makes a socket ready for an [`Acceptor`], best as soon as it listens: from then on as many callers as the system allows wait
/// until they are accepted, and those that die are found out.
///
/// # Errors
/// The system's.
pub fn prepare(socket: &StdListener) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let socket = SockRef::from(socket);
    // The system cuts this to its own maximum.
    socket.listen(i32::MAX)?;
    if !socket.local_addr()?.is_unix() {
        // What it accepts inherits this.
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
        socket.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE))?;
    }
    Ok(())
}

/// If the address is `0.0.0.0`, binds a socket to `[::]` at the same port. Go does so, and etcd's and Consul's users rely on it.
/// With `is_dual_stack` the socket also serves IPv4. `None` if the machine has no IPv6, or the port is taken.
#[must_use]
pub fn bind_ipv6_wildcard(
    address: SocketAddr,
    is_tcp: bool,
    is_dual_stack: bool,
) -> Option<OwnedFd> {
    if address.ip() != Ipv4Addr::UNSPECIFIED {
        return None;
    }
    let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket2::new(Domain::IPV6, kind, None).ok()?;
    let bind = || {
        socket.set_only_v6(!is_dual_stack)?;
        socket.set_reuse_address(is_tcp)?;
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())).into())?;
        if is_tcp {
            socket.listen(i32::MAX)
        } else {
            Ok(())
        }
    };
    bind()
        .inspect_err(
            |error| tracing::warn!(%address, %error, "cannot listen for IPv6 clients at this port"),
        )
        .ok()?;
    Some(socket.into())
}

/// Sets the keepalive probes of a connection, unless it is a Unix socket.
///
/// # Errors
/// The system's.
pub fn set_keepalive(
    socket: &TcpStream,
    idle: Duration,
    interval: Duration,
    count: u32,
) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if socket.local_addr()?.is_unix() {
        return Ok(());
    }
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(idle)
            .with_interval(interval)
            .with_retries(count),
    )
}

/// Sets how long data may stay unacknowledged. Only TCP on Linux has such a limit.
///
/// # Errors
/// The system's.
pub fn set_user_timeout(socket: &TcpStream, timeout: Option<Duration>) -> io::Result<()> {
    let (socket, timeout) = (
        SockRef::from(socket),
        timeout.map(|timeout| timeout.min(Duration::from_millis(i32::MAX as u64))),
    );
    match (socket.local_addr()?.is_unix(), timeout) {
        #[cfg(target_os = "linux")]
        (false, timeout) => socket.set_tcp_user_timeout(timeout),
        _ => Ok(()),
    }
}

/// The file in the URL of a Unix socket: `unix://PATH`, or `unixs://PATH` where connections are protected.
#[must_use]
pub fn file_of(url: &str) -> Option<&Path> {
    let path = url
        .strip_prefix("unix://")
        .or_else(|| url.strip_prefix("unixs://"));
    path.map(Path::new)
}

/// Listens on a Unix socket, whose file the owner and the group of this process may use. The file of a socket on which nobody
/// listens any more is replaced. `restrict` may change the owner and the mode of the file before any client can connect.
///
/// # Errors
/// Another process listens there, or the file is something else; the system's, and those of `restrict`.
#[expect(
    clippy::disallowed_methods,
    reason = "the file of a socket is a name, and holds no data"
)]
pub fn listen_restricted(
    path: &Path,
    restrict: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<StdListener> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            let text = "a file that is not a socket exists at this path";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        Ok(_) if is_served(path)? => return Err(io::ErrorKind::AddrInUse.into()),
        Ok(_) => fs::remove_file(path)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let socket = Socket2::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    // Before it listens: until then nobody can connect.
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    if let Err(error) = restrict(path) {
        // A file that stays is replaced at the next start.
        let _ = fs::remove_file(path);
        return Err(error);
    }
    socket.listen(i32::MAX)?;
    Ok(OwnedFd::from(socket).into())
}

/// Whether a process listens on the socket of this file. Anything but a clear answer is an error: the file of a live socket
/// must stay.
fn is_served(path: &Path) -> io::Result<bool> {
    let socket = Socket2::new(Domain::UNIX, Type::STREAM, None)?;
    // Otherwise it would wait for a process that is stopped, whose backlog is full.
    socket.set_nonblocking(true)?;
    match socket.connect(&SockAddr::unix(path)?) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error),
    }
}

/// Connects to a Unix socket.
pub(crate) async fn connect_to(path: &Path) -> io::Result<TcpStream> {
    let socket = tokio::net::UnixStream::connect(path).await?.into_std()?;
    TcpStream::from_std(OwnedFd::from(socket).into())
}

/// Where a socket listens; 127.0.0.1 without a port for a Unix socket.
///
/// # Errors
/// The system's.
pub fn local_addr(socket: &StdListener) -> io::Result<SocketAddr> {
    let address = SockRef::from(socket).local_addr()?;
    Ok(address.as_socket().unwrap_or(LOCAL))
}

/// Accepts connections; see the module.
#[derive(Debug)]
pub struct Acceptor {
    socket: Socket,
    /// A connection is served if its descriptor is below this number.
    files_max: u64,
    /// The connection that is held back.
    held: Option<(StdStream, SocketAddr)>,
    told: Option<Instant>,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Acceptor {
    /// Of any socket that was [prepared](prepare): a Unix socket that was made a `TcpListener` by its descriptor is served as
    /// well. To be called where tokio runs.
    ///
    /// # Errors
    /// The system's.
    pub fn new(socket: StdListener, callers: Callers) -> io::Result<Self> {
        let is_unix = SockRef::from(&socket).local_addr()?.is_unix();
        let socket = if is_unix {
            let socket = StdUnixListener::from(OwnedFd::from(socket));
            Socket::Unix(UnixListener::from_std(socket)?)
        } else {
            Socket::Tcp(TcpListener::from_std(socket)?)
        };
        let files = getrlimit(Resource::Nofile).current;
        Ok(Self {
            socket,
            files_max: files.map_or(u64::MAX, |files| bound(files, callers)),
            held: None,
            told: None,
        })
    }

    /// The next connection, once there is room for it. Nothing is lost when this is dropped.
    ///
    /// # Errors
    /// The system's. Most often no descriptor is left; the next call may do better.
    pub async fn accept(&mut self) -> io::Result<(StdStream, SocketAddr)> {
        if self.held.is_none() {
            let (stream, mut from) = self.socket.accept().await?;
            // A dual-stack socket reports an IPv4 client as `::ffff:a.b.c.d`.
            from.set_ip(from.ip().to_canonical());
            self.held = Some((stream, from));
        }
        loop {
            if let Some(accepted) = self
                .held
                .take_if(|(stream, _)| is_below(stream, self.files_max))
            {
                return Ok(accepted);
            }
            self.tell();
            sleep(PAUSE).await;
            if let Some((stream, _)) = &mut self.held
                // A copy gets the lowest descriptor that is free now.
                && let Ok(copy) = stream.try_clone()
                && is_below(&copy, self.files_max)
            {
                *stream = copy;
            }
        }
    }

    fn tell(&mut self) {
        let now = Instant::now();
        if self
            .told
            .is_none_or(|told| now.duration_since(told) >= TOLD)
        {
            self.told = Some(now);
            tracing::warn!(
                files_max = self.files_max,
                "too many files and connections are open, and the rest of the limit is reserved for data files: new connections wait \
                 until others close; raise the limit with `ulimit -n`, or LimitNOFILE= in a systemd unit"
            );
        }
    }
}

impl Socket {
    /// A stream of either kind is read and written by its descriptor alone, so one type is enough for both.
    async fn accept(&self) -> io::Result<(StdStream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // Only slower without it.
                let _ = stream.set_nodelay(true);
                Ok((stream.into_std()?, from))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((OwnedFd::from(stream.into_std()?).into(), LOCAL))
            }
        }
    }
}

fn is_below(stream: &StdStream, files_max: u64) -> bool {
    u64::try_from(stream.as_raw_fd()).is_ok_and(|number| number < files_max)
}

/// The descriptor number below which a connection is served, out of a limit of `files`.
fn bound(files: u64, callers: Callers) -> u64 {
    // A server at rest holds about 40 files. Below `FILES_MIN` the whole reserve would leave none to clients.
    let least = RESERVE.0 - FILES_MIN.saturating_sub(files) / 4;
    let reserve = (files / 4).clamp(least, RESERVE.1);
    files.saturating_sub(match callers {
        Callers::Clients => reserve,
        Callers::Members => reserve / 2,
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "files of the test's own")]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixDatagram;

    use tokio::io::AsyncReadExt;

    use super::*;

    fn listen_at(path: &Path) -> io::Result<StdListener> {
        listen_restricted(path, &|_| Ok(()))
    }

    #[test]
    fn connections_leave_a_reserve_and_clients_leave_more_than_members() {
        for (files, clients, members) in [
            (FILES_MIN, 80, 104),
            (1_024, 768, 896),
            (1 << 20, (1 << 20) - 1_024, (1 << 20) - 512),
            (88, 50, 69),
            (8, 0, 0),
        ] {
            assert_eq!(bound(files, Callers::Clients), clients);
            assert_eq!(bound(files, Callers::Members), members);
        }
    }

    fn acceptor(callers: Callers) -> (Acceptor, SocketAddr) {
        let socket = StdListener::bind("127.0.0.1:0").unwrap();
        let address = local_addr(&socket).unwrap();
        prepare(&socket).unwrap();
        (Acceptor::new(socket, callers).unwrap(), address)
    }

    #[tokio::test]
    async fn connection_above_the_bound_is_held_until_there_is_room() {
        let (mut acceptor, address) = acceptor(Callers::Clients);
        acceptor.files_max = 0;
        let mut caller = StdStream::connect(address).unwrap();
        let from = caller.local_addr().unwrap();
        let waited = tokio::time::timeout(3 * PAUSE, acceptor.accept()).await;
        assert!(waited.is_err(), "there is no room");
        acceptor.files_max = u64::MAX;
        let (mut stream, found) = acceptor.accept().await.unwrap();
        assert_eq!(found, from);
        caller.write_all(b"hello").unwrap();
        stream.set_nonblocking(false).unwrap();
        let mut read = [0; 5];
        stream.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"hello");
    }

    /// The path of a socket has at most 107 bytes, which `TMPDIR` may exceed.
    fn short_dir() -> tempfile::TempDir {
        tempfile::tempdir_in("/tmp").unwrap()
    }

    #[test]
    fn socket_file_refuses_connections_until_it_is_restricted() {
        let dir = short_dir();
        let path = dir.path().join("socket");
        listen_restricted(&path, &|_| Err(io::Error::other("no such user"))).unwrap_err();
        assert!(!path.exists());
        let restrict = |path: &Path| {
            assert!(!is_served(path).unwrap());
            fs::set_permissions(path, Permissions::from_mode(0o600))
        };
        let _socket = listen_restricted(&path, &restrict).unwrap();
        assert!(is_served(&path).unwrap());
        let mode = fs::symlink_metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[tokio::test]
    async fn socket_file_is_served_and_replaced_once_nobody_listens() {
        let dir = short_dir();
        let path = dir.path().join("socket");
        for _ in 0..2 {
            let socket = listen_at(&path).unwrap();
            let mode = fs::symlink_metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o660);
            assert_eq!(
                listen_at(&path).unwrap_err().kind(),
                io::ErrorKind::AddrInUse
            );
            prepare(&socket).unwrap();
            assert_eq!(local_addr(&socket).unwrap(), LOCAL);
            let mut acceptor = Acceptor::new(socket, Callers::Clients).unwrap();
            // The one that looked whether somebody listens.
            drop(acceptor.accept().await.unwrap());
            let caller = connect_to(&path).await.unwrap();
            let (stream, from) = acceptor.accept().await.unwrap();
            assert_eq!(from, LOCAL);
            let mut stream = TcpStream::from_std(stream).unwrap();
            caller.into_std().unwrap().write_all(b"hello").unwrap();
            let mut read = String::new();
            stream.read_to_string(&mut read).await.unwrap();
            assert_eq!(read, "hello");
        }
        let file = dir.path().join("file");
        fs::write(&file, "data").unwrap();
        listen_at(&file).unwrap_err();
        assert_eq!(fs::read(&file).unwrap(), b"data");
    }

    #[test]
    fn socket_file_of_a_process_that_does_not_answer_stays() {
        let dir = short_dir();
        let datagrams = dir.path().join("datagrams");
        let _log = UnixDatagram::bind(&datagrams).unwrap();
        listen_at(&datagrams).unwrap_err();
        assert!(datagrams.exists());

        let path = dir.path().join("busy");
        let address = SockAddr::unix(&path).unwrap();
        let busy = Socket2::new(Domain::UNIX, Type::STREAM, None).unwrap();
        busy.bind(&address).unwrap();
        busy.listen(0).unwrap();
        let mut waiting = Vec::new();
        while waiting.last().is_none_or(Result::is_ok) {
            let caller = Socket2::new(Domain::UNIX, Type::STREAM, None).unwrap();
            caller.set_nonblocking(true).unwrap();
            waiting.push(caller.connect(&address).map(|()| caller));
        }
        let (sender, found) = std::sync::mpsc::channel();
        let at = path.clone();
        std::thread::spawn(move || sender.send(listen_at(&at)));
        let found = found.recv_timeout(Duration::from_secs(20));
        let error = found.expect("it does not wait").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn accepted_connections_are_asked_whether_their_other_end_is_there() {
        let (mut acceptor, address) = acceptor(Callers::Members);
        let _caller = StdStream::connect(address).unwrap();
        let (stream, _) = acceptor.accept().await.unwrap();
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }
}
