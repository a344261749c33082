//! One thread that accepts, and RPC threads with a current-thread runtime each, connections dealt round robin.
//!
//! Measured on two cores: an empty call costs a third less CPU this way than on a work-stealing runtime.
//!
//! An RPC thread sleeps until the answers that it waits for are there. Staying awake for them makes the median put of a single
//! client 7 % faster, but its p99.9 three times as long, and costs 44 % more CPU.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpStream as StdStream};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::thread::{Builder as ThreadBuilder, JoinHandle};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use multiraft::reply::Lane;
use multiraft_net::sockets::{Acceptor, Callers, local_addr, prepare};
use multiraft_net::tls::{Connection, Listener, POSTGRESQL, Refusals, ServerTls, ShownCertificate};
use tokio::net::TcpStream;
use tokio::runtime::{Builder as RuntimeBuilder, Handle, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};

use super::authority::AuthorityFilter;
use super::browsers::BrowserRules;
use super::client::Client;
use super::http1::adapt;
use super::http2::{self, ConnectionOptions};
use super::protocol::{Incoming, Negotiated, Protocol};
use super::service::{ClientAddress, ConnectionInfo, Service, Transport};
use super::traffic::{Counted, Traffic};

/// Sockets that wait for one RPC thread at most; past it the backlog of the listener holds them.
const LANE_SOCKETS_MAX: usize = 128;
/// The pause after a failed accept: most often no file descriptor is left, and closing connections frees some.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Each call has a deadline. A timer that ends before all others interrupts the thread's wait for IO, at the price of two
/// system calls; one that always ends sooner spares every call that price.
const TIMER_STEP: Duration = Duration::from_secs(1);
/// How long a connection may wait for its next HTTP/1 request, or for its first byte. Pools of clients close theirs within five
/// minutes; those that are forgotten would hold file descriptors that new callers need.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// How long a connection to a shared port with TLS may wait for its first byte; a handshake has the same bound.
const TLS_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Headers of one HTTP/1 request. hyper allows 100 by default, which a chain of proxies can exceed.
const HEADERS_MAX: usize = 1_024;
/// Long work that services do beside an RPC thread, at a time for each: etcd's gateway translates long answers there. More waits.
const BESIDE_MAX: usize = 1;
/// The stack of a thread. SQL recurses over nested expressions; only pages that were used take memory.
const STACK_BYTES: usize = 16 << 20;

/// Threads that serve clients. They end with it.
pub struct Server {
    endpoints: Endpoints,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
    /// Of the RPC threads.
    runtimes: Vec<Handle>,
}

/// Lets more be served by the threads of a server that runs. Cheap to clone.
#[derive(Clone)]
pub struct Endpoints {
    opened: mpsc::UnboundedSender<(Listener, Behind)>,
    browsers: Arc<BrowserRules>,
    /// Receives the connections that begin with a zero byte.
    other: Option<Arc<dyn Protocol>>,
}

/// What is served at some listeners.
pub struct Endpoint<S> {
    /// Answers the requests.
    pub service: S,
    /// Who connects, for the bound on connections; default clients.
    pub callers: Callers,
    /// Counts the bytes.
    pub traffic: Traffic,
    /// Name the user of a client's certificate in [`ConnectionInfo`]; default no.
    pub client_cert_auth: bool,
    /// Name the address of the client in a [`ClientAddress`]; default no.
    pub tells_address: bool,
    /// What is between a client and its calls.
    pub connections: ConnectionOptions,
}

impl<S: Service> Endpoint<S> {
    /// For clients, with the usual limits.
    pub fn new(service: S) -> Self {
        Self {
            service,
            callers: Callers::Clients,
            traffic: Traffic::default(),
            client_cert_auth: false,
            tells_address: false,
            connections: ConnectionOptions::default(),
        }
    }
}

type Served = Pin<Box<dyn Future<Output = ()> + Send>>;
/// Serves one connection. The type of the service ends here: listeners of all kinds share the threads.
type Serve = Arc<dyn Fn(Accepted, watch::Receiver<bool>) -> Served + Send + Sync>;

/// What is behind a listener.
#[derive(Clone)]
struct Behind {
    callers: Callers,
    serve: Serve,
}

/// Responds to the requests of one connection, in either version of HTTP.
trait Handler: super::http1::Handler + http2::Handler {}

impl<S: Service> Handler for Client<S> {}

/// Makes the handler of a connection; see [`Client::new`] and [`Client::at`].
type NewHandler = dyn Fn(ConnectionInfo, Option<SocketAddr>, Option<ClientAddress>, Transport) -> Arc<dyn Handler>
    + Send
    + Sync;

/// What the connections of some listeners share.
struct Shared {
    new_handler: Box<NewHandler>,
    traffic: Traffic,
    client_cert_auth: bool,
    tells_address: bool,
    options: ConnectionOptions,
    refusals: Refusals,
    other: Option<Arc<dyn Protocol>>,
}

impl Shared {
    fn log_refusal(&self, from: SocketAddr, reason: &str) {
        // The port is another one each time.
        let reason = format!("{}: {reason}", from.ip());
        if self.refusals.is_news(&reason, Instant::now()) {
            tracing::warn!(reason, "refused a connection");
        } else {
            tracing::debug!(reason, "refused a connection");
        }
    }
}

impl Endpoints {
    /// The same threads. Listeners that are opened through the result pass connections that begin with a zero byte to `other`.
    #[must_use]
    pub fn sharing_with(&self, other: Option<Arc<dyn Protocol>>) -> Self {
        Self {
            other,
            ..self.clone()
        }
    }

    /// Serves only `protocol` on additional listeners, and returns their addresses.
    ///
    /// # Errors
    /// Of the sockets; the server has stopped.
    pub fn open_protocol(
        &self,
        listeners: Vec<Listener>,
        protocol: Arc<dyn Protocol>,
    ) -> io::Result<Vec<SocketAddr>> {
        let serve = move |accepted: Accepted, stopped| match register(accepted.socket) {
            Some(socket) => protocol.serve(Incoming {
                socket,
                from: accepted.from,
                tls: accepted.tls,
                stopped,
            }),
            None => Box::pin(async {}) as Served,
        };
        self.listen(listeners, Callers::Clients, Arc::new(serve))
    }

    /// Serves further listeners on the same threads. Says where they listen.
    ///
    /// # Errors
    /// Of the sockets; the server has stopped.
    pub fn open<S: Service>(
        &self,
        listeners: Vec<Listener>,
        endpoint: Endpoint<S>,
    ) -> io::Result<Vec<SocketAddr>> {
        let (service, browsers) = (Arc::new(endpoint.service), Arc::clone(&self.browsers));
        let shared = Arc::new(Shared {
            new_handler: Box::new(move |info, at, address, transport| {
                let client = Client::new(Arc::clone(&service), info, Arc::clone(&browsers), at);
                Arc::new(client.at(address, transport))
            }),
            traffic: endpoint.traffic,
            client_cert_auth: endpoint.client_cert_auth,
            tells_address: endpoint.tells_address,
            options: endpoint.connections,
            refusals: Refusals::default(),
            other: self.other.clone(),
        });
        self.listen(listeners, endpoint.callers, serve_http(shared))
    }

    fn listen(
        &self,
        listeners: Vec<Listener>,
        callers: Callers,
        serve: Serve,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = Vec::new();
        for listener in &listeners {
            prepare(&listener.socket)?;
            addresses.push(local_addr(&listener.socket)?);
        }
        let behind = Behind { callers, serve };
        for listener in listeners {
            let sent = self.opened.send((listener, behind.clone()));
            sent.map_err(|_| io::Error::other("the server has stopped"))?;
        }
        Ok(addresses)
    }
}

impl Server {
    /// Starts threads that serve nothing yet. At a stop, calls under way may take as long as `drain`.
    ///
    /// # Errors
    /// A thread cannot be started.
    ///
    /// # Panics
    /// If there are to be no threads.
    pub fn start(rpc_threads: usize, drain: Duration, browsers: BrowserRules) -> io::Result<Self> {
        assert!(
            rpc_threads > 0,
            "a server without RPC threads serves nobody"
        );
        let (stop, stopped) = watch::channel(false);
        // Few: whoever starts the server opens them.
        let (sender, opened) = mpsc::unbounded_channel();
        let endpoints = Endpoints {
            opened: sender,
            browsers: Arc::new(browsers),
            other: None,
        };
        // From here on a failure drops the server, which stops the threads that run already.
        let mut server = Self {
            endpoints,
            stop,
            threads: Vec::new(),
            runtimes: Vec::new(),
        };
        let mut lanes = Vec::new();
        for n in 0..rpc_threads {
            let (lane, sockets) = mpsc::channel(LANE_SOCKETS_MAX);
            let work = lane_loop(sockets, stopped.clone(), drain);
            let (thread, runtime) = spawn(format!("flotilla-rpc-{n}"), work)?;
            server.threads.push(thread);
            server.runtimes.push(runtime);
            lanes.push(lane);
        }
        let work = accept_all(opened, lanes, stopped);
        server
            .threads
            .push(spawn("flotilla-accept".to_owned(), work)?.0);
        Ok(server)
    }

    /// The way to serve something on its threads.
    #[must_use]
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// The runtime of the first RPC thread. A task on it exchanges data with that thread's requests without waking another thread.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.runtimes[0]
    }

    /// Stops accepting, lets calls under way finish within the bound, and waits for the threads.
    pub fn shutdown(mut self) {
        self.stop_threads();
    }

    fn stop_threads(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread of the server panicked");
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop_threads();
    }
}

fn spawn(
    name: String,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<(JoinHandle<()>, Handle)> {
    let runtime: Runtime = RuntimeBuilder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BESIDE_MAX)
        .thread_name("flotilla-json")
        .build()?;
    let handle = runtime.handle().clone();
    let thread = ThreadBuilder::new().name(name).stack_size(STACK_BYTES);
    Ok((thread.spawn(move || runtime.block_on(work))?, handle))
}

/// A connection that was accepted, and what is to protect it.
struct Accepted {
    socket: StdStream,
    from: SocketAddr,
    tls: Option<ServerTls>,
    serve: Serve,
}

async fn accept_all(
    mut opened: mpsc::UnboundedReceiver<(Listener, Behind)>,
    lanes: Vec<mpsc::Sender<Accepted>>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut loops = JoinSet::new();
    loop {
        tokio::select! {
            door = opened.recv() => {
                let Some(door) = door else { break };
                loops.spawn(accept_loop(door, lanes.clone(), stopped.clone()));
            }
            _ = stopped.changed() => break,
        }
    }
    loops.join_all().await;
}

async fn accept_loop(
    (Listener { socket, tls }, behind): (Listener, Behind),
    lanes: Vec<mpsc::Sender<Accepted>>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut listener = match Acceptor::new(socket, behind.callers) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot watch the client listener"),
    };
    for lane in lanes.iter().cycle() {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return,
        };
        match accepted {
            Ok((socket, from)) => {
                let accepted = Accepted {
                    socket,
                    from,
                    tls: tls.clone(),
                    serve: Arc::clone(&behind.serve),
                };
                let handed_over = tokio::select! {
                    sent = lane.send(accepted) => sent.is_ok(),
                    _ = stopped.changed() => return,
                };
                if !handed_over {
                    tracing::error!(
                        "an rpc thread has exited; its share of the connections is dropped"
                    );
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn lane_loop(
    mut sockets: mpsc::Receiver<Accepted>,
    mut stopped: watch::Receiver<bool>,
    drain: Duration,
) {
    tokio::spawn(Lane::begin().wake_gathered());
    let mut connections = JoinSet::new();
    let mut ticker = interval(TIMER_STEP);
    loop {
        tokio::select! {
            _ = ticker.tick() => {}
            socket = sockets.recv() => {
                let Some(socket) = socket else { break };
                let serve = Arc::clone(&socket.serve);
                connections.spawn(serve(socket, stopped.clone()));
            }
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            _ = stopped.changed() => break,
        }
    }
    let finish = async { while connections.join_next().await.is_some() {} };
    if timeout(drain, finish).await.is_err() {
        tracing::info!("aborting the calls that are still open after the drain timeout");
    }
}

/// Registers a socket with the runtime of this thread.
fn register(socket: StdStream) -> Option<TcpStream> {
    TcpStream::from_std(socket)
        .inspect_err(|error| tracing::warn!(%error, "cannot set up a connection"))
        .ok()
}

/// Not generic and not inlined, so that only this crate compiles the code of a connection.
#[inline(never)]
fn serve_http(shared: Arc<Shared>) -> Serve {
    Arc::new(move |accepted, stopped| Box::pin(connection(Arc::clone(&shared), accepted, stopped)))
}

async fn connection(shared: Arc<Shared>, accepted: Accepted, mut stopped: watch::Receiver<bool>) {
    let from = accepted.from;
    // A Unix socket has none.
    let at = accepted.socket.local_addr().ok();
    let Some(socket) = register(accepted.socket) else {
        return;
    };
    if let Some(other) = &shared.other {
        let has_tls = accepted.tls.is_some();
        let silence_max = if has_tls { TLS_SILENCE_MAX } else { IDLE_MAX };
        let mut first = [0];
        let peeked = tokio::select! {
            peeked = timeout(silence_max, socket.peek(&mut first)) => peeked,
            _ = stopped.changed() => return,
        };
        match peeked {
            Ok(Ok(1)) if first == [0] => {
                let incoming = Incoming {
                    socket,
                    from,
                    tls: accepted.tls,
                    stopped,
                };
                return other.serve(incoming).await;
            }
            // The next read finds the end of the stream again.
            Ok(_) => {}
            Err(_) if has_tls => return shared.log_refusal(from, "the TLS handshake timed out"),
            Err(_) => return,
        }
    }
    let socket = Counted::new(socket, shared.traffic.clone());
    let address = ClientAddress(from.ip());
    let address = shared.tells_address.then_some(address);
    let transport = Transport {
        is_local: from.ip().to_canonical().is_loopback(),
        is_certified: accepted
            .tls
            .as_ref()
            .is_some_and(ServerTls::verifies_clients),
    };
    let client = |info, at| (shared.new_handler)(info, at, address, transport);
    let Some(tls) = accepted.tls else {
        // A connection in plain text has no certificate that names its other end.
        let client = client(ConnectionInfo::default(), at);
        return serve(Box::new(socket), client, shared.options, stopped).await;
    };
    // In a box: the state of TLS takes kilobytes, and else each connection in plain text would have room for it.
    Box::pin(async {
        let shaken = tokio::select! {
            shaken = tls.accept(socket, from) => shaken,
            _ = stopped.changed() => return,
        };
        match shaken {
            Ok((stream, shown)) if stream.get_ref().1.alpn_protocol() == Some(POSTGRESQL) => {
                let Some(other) = &shared.other else {
                    return shared
                        .log_refusal(from, "it asked for SQL, which this address does not serve");
                };
                let connection = Negotiated {
                    stream,
                    shown,
                    from,
                    stopped,
                };
                other.serve_negotiated(connection).await;
            }
            Ok((stream, shown)) => {
                let info = ConnectionInfo {
                    common_name: shown.and_then(|shown| user_of(shown, shared.client_cert_auth)),
                };
                serve(
                    Box::new(stream),
                    client(info, None),
                    shared.options,
                    stopped,
                )
                .await;
            }
            Err(reason) => shared.log_refusal(from, &reason),
        }
    })
    .await;
}

/// Whom a certificate names: as in etcd, where certificates were asked for by that flag, not by an authority alone.
fn user_of(shown: ShownCertificate, client_cert_auth: bool) -> Option<Arc<str>> {
    let name = shown.common_name;
    (client_cert_auth && !name.is_empty()).then(|| name.into())
}

async fn serve(
    socket: Box<dyn Connection>,
    client: Arc<dyn Handler>,
    options: ConnectionOptions,
    mut stopped: watch::Receiver<bool>,
) {
    let mut socket = AuthorityFilter::new(socket);
    let begins_http2 = tokio::select! {
        begins = timeout(IDLE_MAX, socket.begins_http2()) => begins.unwrap_or_else(|late| Err(late.into())),
        _ = stopped.changed() => return,
    };
    // Each in a box, so that a connection has no room for the other one: thousands may wait.
    let ended = match begins_http2 {
        Ok(true) => {
            let served = Box::pin(http2::serve(socket, client, options, stopped)).await;
            served.map_err(|error| error.to_string())
        }
        Ok(false) => Box::pin(serve_http1(socket, client, IDLE_MAX, stopped)).await,
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = ended {
        tracing::debug!(error, "a connection ended");
    }
}

async fn serve_http1(
    socket: impl Connection + 'static,
    client: Arc<dyn Handler>,
    idle_max: Duration,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), String> {
    let mut builder = http1::Builder::new();
    // It runs from the end of one answer to the end of the next request's headers.
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(idle_max);
    builder.max_headers(HEADERS_MAX);
    let (socket, service) = adapt(socket, client);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(socket), service));
    let served = tokio::select! {
        served = serving.as_mut() => served,
        _ = stopped.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    served.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use http_body_util::Empty;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::super::service::{Content, Received};
    use super::*;

    struct Pages;

    impl Service for Pages {
        type Body = Empty<bytes::Bytes>;

        async fn call(&self, _: Request<Received>) -> Response<Content<Self::Body>> {
            Response::default()
        }
    }

    #[tokio::test]
    async fn connection_without_a_next_request_is_closed_in_the_end() {
        let (mut client, socket) = duplex(4_096);
        let (info, browsers) = (ConnectionInfo::default(), Arc::default());
        let pages = Client::new(Arc::new(Pages), info, browsers, None);
        let (_running, stopped) = watch::channel(false);
        let idle_max = Duration::from_millis(20);
        let serving = tokio::spawn(serve_http1(socket, Arc::new(pages), idle_max, stopped));
        let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
        client.write_all(request).await.unwrap();
        let mut answer = String::new();
        let read = timeout(Duration::from_secs(30), client.read_to_string(&mut answer));
        read.await.expect("it is closed").unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(serving.await.unwrap().is_err());
    }
}
