//! Brings questions over UDP and TCP to a [`Resolver`], on one thread.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket as StdUdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::thread::{Builder as ThreadBuilder, JoinHandle};
use std::time::Duration;

use multiraft::sockets::{Acceptor, Callers, bind_ipv6_wildcard, prepare};
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Builder as RuntimeBuilder;
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::message::{Way, answer};
use super::resolver::Resolver;
use super::udp::{BUFFER_BYTES, Bound, Ends, Socket};

/// Bytes of a question at most. A name has up to 255, and extensions add little.
const QUESTION_MAX: usize = 4_096;
/// Connections at a time. A new one beyond that closes the one that has been idle longest (RFC 7766, section 6.2.3).
const CONNECTIONS_MAX: usize = if cfg!(test) { 16 } else { 256 };
/// How long a connection may wait for a question, and for its client to take an answer.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The pause after a call of a socket that failed.
const PAUSE: Duration = Duration::from_millis(50);
/// Free ports of one kind that are tried, until one is free for the other too.
const PORTS_TRIED: usize = 16;

/// Forwarded UDP queries in flight per socket. The server drops further ones, and their clients retry.
const FORWARDED_MAX: usize = 1_024;

/// Has somebody else resolve a query. None for a message that gets no response.
pub(crate) type Forward = Box<
    dyn Fn(Vec<u8>, Way) -> Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>> + Send + Sync,
>;

/// Where responses come from.
enum Source {
    Local(Box<Resolver>),
    Remote(Forward),
}

/// A server of the DNS. It ends when it is dropped.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// Sockets that are bound and not served yet. Queries wait in their buffers.
#[derive(Debug)]
pub struct Sockets(Vec<(StdUdpSocket, TcpListener)>);

impl Sockets {
    /// Binds each address for UDP and TCP.
    ///
    /// # Errors
    /// The system's, with the address.
    pub fn bind(addresses: &[SocketAddr]) -> io::Result<Self> {
        let bound = addresses.iter().map(|address| {
            let named =
                |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
            bind(*address).map_err(named)
        });
        Ok(Self(bound.collect::<io::Result<_>>()?))
    }
}

impl Server {
    /// Answers at these addresses, each over UDP and TCP. With port 0 the system chooses one that is the same for both.
    ///
    /// # Errors
    /// Of the sockets, and of starting a thread.
    pub fn start(addresses: &[SocketAddr], resolver: Resolver) -> io::Result<Self> {
        Self::serve(Sockets::bind(addresses)?, resolver)
    }

    /// As [`Self::start`], on sockets that are bound already.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn serve(listening: Sockets, resolver: Resolver) -> io::Result<Self> {
        Self::serve_from(listening, Source::Local(Box::new(resolver)))
    }

    /// Serves a client agent's sockets.
    pub(crate) fn forward(listening: Sockets, forward: Forward) -> io::Result<Self> {
        Self::serve_from(listening, Source::Remote(forward))
    }

    fn serve_from(listening: Sockets, resolver: Source) -> io::Result<Self> {
        let mut sockets = Vec::new();
        let mut bound = Vec::new();
        for (udp, tcp) in listening.0 {
            let address = udp.local_addr()?;
            bound.push(address);
            sockets.push((Bound::new(udp)?, tcp));
            if let Some(udp) = bind_ipv6_wildcard(address, false, false)
                && let Some(tcp) = bind_ipv6_wildcard(address, true, false).map(TcpListener::from)
            {
                prepare(&tcp)?;
                sockets.push((Bound::new(udp.into())?, tcp));
            }
        }
        let runtime = RuntimeBuilder::new_current_thread().enable_all().build()?;
        let mut random = StdRng::try_from_rng(&mut SysRng).map_err(io::Error::other)?;
        let (stop, mut stopped) = watch::channel(false);
        let resolver = Arc::new(resolver);
        let work = async move {
            let mut loops = JoinSet::new();
            for (udp, tcp) in sockets {
                loops.spawn(datagrams(udp, Arc::clone(&resolver), random.fork()));
                loops.spawn(connections(tcp, Arc::clone(&resolver), random.fork()));
            }
            tokio::select! {
                _ = stopped.changed() => {}
                Some(ended) = loops.join_next() => {
                    tracing::error!(?ended, "the DNS server has stopped");
                }
            }
        };
        let thread = ThreadBuilder::new().name("flotilla-dns".to_owned());
        Ok(Self {
            addresses: bound,
            stop,
            thread: Some(thread.spawn(move || runtime.block_on(work))?),
        })
    }

    /// Where it listens, in the order of the addresses that it was started with.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_err())
        {
            tracing::error!("the DNS thread panicked");
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<(StdUdpSocket, TcpListener)> {
    let mut tried = 0;
    loop {
        let udp = StdUdpSocket::bind(address)?;
        tried += 1;
        match TcpListener::bind(udp.local_addr()?) {
            Ok(tcp) => {
                prepare(&tcp)?;
                return Ok((udp, tcp));
            }
            Err(error)
                if address.port() == 0
                    && error.kind() == io::ErrorKind::AddrInUse
                    && tried < PORTS_TRIED => {}
            Err(error) => return Err(error),
        }
    }
}

/// A message that finds a fault in a decoder must not end the DNS for all others.
pub(super) fn reply(
    resolver: &Resolver,
    message: &[u8],
    way: Way,
    random: &mut StdRng,
) -> Option<Vec<u8>> {
    let answered = catch_unwind(AssertUnwindSafe(|| answer(resolver, message, way, random)));
    answered.unwrap_or_else(|_| {
        tracing::error!("cannot answer a DNS query because of a bug in this program");
        None
    })
}

async fn datagrams(socket: Bound, resolver: Arc<Source>, mut random: StdRng) {
    let socket = match socket.register() {
        Ok(socket) => Arc::new(socket),
        Err(error) => return tracing::error!(%error, "cannot poll a DNS socket"),
    };
    let forwarded = Arc::new(Semaphore::new(FORWARDED_MAX));
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let (questions, ends) = match socket.receive(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                // Also that an earlier answer did not arrive, which concerns nobody.
                tracing::debug!(%error, "cannot receive a DNS query");
                sleep(PAUSE).await;
                continue;
            }
        };
        let is_local = ends.client.ip().to_canonical().is_loopback();
        let way = Way::Udp { is_local };
        for question in questions {
            let question = &question[..question.len().min(QUESTION_MAX)];
            match &*resolver {
                Source::Local(resolver) => {
                    send(&socket, reply(resolver, question, way, &mut random), ends).await;
                }
                Source::Remote(forward) => {
                    let Ok(permit) = Arc::clone(&forwarded).try_acquire_owned() else {
                        continue;
                    };
                    let (socket, response) = (Arc::clone(&socket), forward(question.to_vec(), way));
                    tokio::spawn(async move {
                        send(&socket, response.await, ends).await;
                        drop(permit);
                    });
                }
            }
        }
    }
}

async fn send(socket: &Socket, response: Option<Vec<u8>>, ends: Ends) {
    if let Some(response) = response
        && let Err(error) = socket.send(&response, ends).await
    {
        tracing::debug!(%error, from = %ends.client, "cannot send a DNS response");
    }
}

async fn connections(socket: TcpListener, resolver: Arc<Source>, mut random: StdRng) {
    let mut listener = match Acceptor::new(socket, Callers::Clients) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot poll a DNS listener"),
    };
    let mut connections = JoinSet::new();
    // Each task, and the time of its last query.
    let mut open: Vec<(AbortHandle, watch::Receiver<Instant>)> = Vec::new();
    loop {
        tokio::select! {
            // An aborted task counts until it has closed its socket.
            accepted = listener.accept(), if connections.len() <= CONNECTIONS_MAX => match accepted {
                Ok((socket, _)) => {
                    open.retain(|(task, _)| !task.is_finished());
                    if open.len() >= CONNECTIONS_MAX
                        && let Some(idlest) = (0..open.len()).min_by_key(|at| *open[*at].1.borrow())
                    {
                        open.remove(idlest).0.abort();
                    }
                    let (resolver, random) = (Arc::clone(&resolver), random.fork());
                    let (queried, last_query) = watch::channel(Instant::now());
                    let task = connections.spawn(async move {
                        let socket = TcpStream::from_std(socket)?;
                        connection(socket, &resolver, random, IDLE_MAX, queried).await
                    });
                    open.push((task, last_query));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a DNS connection");
                    sleep(PAUSE).await;
                }
            },
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Ok(Err(error)) = ended {
                    tracing::debug!(%error, "a DNS connection ended");
                }
            }
        }
    }
}

/// Answers one question after the other, each with its length before it.
async fn connection(
    mut socket: TcpStream,
    resolver: &Source,
    mut random: StdRng,
    idle_max: Duration,
    queried: watch::Sender<Instant>,
) -> io::Result<()> {
    let mut question = Vec::new();
    loop {
        let read = async {
            let length = usize::from(socket.read_u16().await?);
            if length > QUESTION_MAX {
                let text =
                    format!("a query has {length} bytes, at most {QUESTION_MAX} are allowed");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            question.resize(length, 0);
            socket.read_exact(&mut question).await
        };
        match timeout(idle_max, read).await {
            Ok(Ok(_)) => {}
            // The usual ends.
            Err(_) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
        }
        queried.send_replace(Instant::now());
        let answer = match resolver {
            Source::Local(resolver) => reply(resolver, &question, Way::Tcp, &mut random),
            Source::Remote(forward) => forward(question.clone(), Way::Tcp).await,
        };
        let Some(answer) = answer else {
            return Ok(());
        };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        // In one piece: a client may read both at once.
        let framed = [&length.to_be_bytes(), &answer[..]].concat();
        timeout(idle_max, socket.write_all(&framed)).await??;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::net::TcpStream as StdTcpStream;

    use hickory_proto::op::{Message, Query};
    use hickory_proto::rr::{Name, RecordType};

    use super::super::Options;
    use super::*;

    fn question() -> Vec<u8> {
        let mut question = Message::query();
        let name = Name::from_ascii("7f000001.addr.consul.").unwrap();
        question.add_query(Query::query(name, RecordType::A));
        question.to_vec().unwrap()
    }

    fn resolver() -> Resolver {
        let catalogs = BTreeMap::from([("dc1".to_owned(), Arc::default())]);
        Resolver::of(Options::new("dc1", "n1"), catalogs)
    }

    #[test]
    fn question_is_answered_over_udp_and_tcp_at_one_port() {
        let server = Server::start(&["127.0.0.1:0".parse().unwrap()], resolver()).unwrap();
        let address = server.addresses()[0];
        let udp = StdUdpSocket::bind("127.0.0.1:0").unwrap();
        let patience = Some(Duration::from_secs(30));
        udp.set_read_timeout(patience).unwrap();
        udp.send_to(&question(), address).unwrap();
        let mut answer = [0; 512];
        let length = udp.recv(&mut answer).unwrap();
        assert_eq!(
            Message::from_vec(&answer[..length]).unwrap().answers.len(),
            1
        );

        let mut tcp = StdTcpStream::connect(address).unwrap();
        tcp.set_read_timeout(patience).unwrap();
        let question = question();
        let length = u16::try_from(question.len()).unwrap().to_be_bytes();
        for _ in 0..2 {
            tcp.write_all(&length).unwrap();
            tcp.write_all(&question).unwrap();
            let mut length = [0; 2];
            tcp.read_exact(&mut length).unwrap();
            let mut answer = vec![0; u16::from_be_bytes(length).into()];
            tcp.read_exact(&mut answer).unwrap();
            assert_eq!(Message::from_vec(&answer).unwrap().answers.len(), 1);
        }
        // Too long to be a question.
        tcp.write_all(&[0xff, 0xff]).unwrap();
        assert!(matches!(tcp.read(&mut [0; 1]), Ok(0) | Err(_)));
        drop(server);
        StdTcpStream::connect(address).unwrap_err();
    }

    #[tokio::test]
    async fn connection_without_a_question_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = StdTcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = TcpStream::from_std(socket).unwrap();
        let idle_max = Duration::from_millis(20);
        let resolver = Source::Local(Box::new(resolver()));
        let queried = watch::Sender::new(Instant::now());
        let served = connection(
            socket,
            &resolver,
            StdRng::seed_from_u64(1),
            idle_max,
            queried,
        );
        timeout(Duration::from_secs(30), served)
            .await
            .unwrap()
            .unwrap();
    }

    #[test]
    fn wildcard_socket_responds_from_the_address_that_was_queried() {
        let server = Server::start(&["0.0.0.0:0".parse().unwrap()], resolver()).unwrap();
        let port = server.addresses()[0].port();
        let client = StdUdpSocket::bind("127.0.0.1:0").unwrap();
        client
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        for host in [1, 5, 9] {
            let queried = SocketAddr::from(([127, 0, 0, host], port));
            client.send_to(&[], queried).unwrap();
            client.send_to(&question(), queried).unwrap();
            assert_eq!(client.recv_from(&mut [0; 512]).unwrap().1, queried);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn full_server_closes_the_idlest_connection_for_a_new_one() {
        let (_, listener) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(connections(
            listener,
            Arc::new(Source::Local(Box::new(resolver()))),
            StdRng::seed_from_u64(1),
        ));
        // The paused clock stands still during a blocking task, so no connection times out.
        let clients = tokio::task::spawn_blocking(move || {
            let question = question();
            let length = u16::try_from(question.len()).unwrap().to_be_bytes();
            let ask = |_| {
                let mut client = StdTcpStream::connect(address).unwrap();
                client
                    .set_read_timeout(Some(Duration::from_secs(60)))
                    .unwrap();
                client
                    .write_all(&[&length[..], &question].concat())
                    .unwrap();
                client.read_exact(&mut [0; 2]).unwrap();
                client
            };
            let mut clients: Vec<_> = (0..=CONNECTIONS_MAX).map(ask).collect();
            clients[0].read_to_end(&mut Vec::new()).unwrap();
        });
        clients.await.unwrap();
    }
}
