//! A connection from its first byte to its end: TLS, the startup message, the login, and the last error.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Once, Weak};
use std::task::Poll;
use std::time::Duration;

use flotilla_http::{Incoming, Negotiated, Protocol};
use flotilla_keyspace::series::SeriesSource;
use flotilla_sql::{Engine, Startup};
use flotilla_sql_store::Pending;
use flotilla_sql_types::{Error, Result, code};
use multiraft_net::tls::{POSTGRESQL, ServerTls, ShownCertificate};
use tokio::io::ReadBuf;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::decode::{self, First, STARTUP_BYTES_MAX, violation};
use crate::encode::Output;
use crate::events::Events;
use crate::login::{Logins, Transport};
use crate::pool::Pool;
use crate::queries::{Owner, Queries};
use crate::registry::{Handle, Registry, process_id};
use crate::slow::SlowStatement;
use crate::socket::{Socket, Stream};
use crate::users::{self, Login, Users};

/// The time from the first byte to the end of the login, as PostgreSQL's `authentication_timeout`.
const LOGIN_MAX: Duration = Duration::from_secs(60);
/// How often sessions that send nothing are checked against changed users.
const USERS_POLL: Duration = Duration::from_secs(1);

/// The first byte of a TLS handshake, with which a client begins under `sslnegotiation=direct`.
const HANDSHAKE: u8 = 0x16;

/// The settings of a [`Server`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Sessions at a time; a further login fails with 53300.
    pub sessions_max: usize,
    /// A client's certificate logs in the user that it names.
    pub client_cert_auth: bool,
}

/// Serves PostgreSQL's clients on the connections that it is given.
pub struct Server(Arc<Shared>);

struct Shared {
    engine: Engine,
    logins: Logins,
    pool: Pool,
    registry: Arc<Registry>,
    client_cert_auth: bool,
    /// Starts [`follow_users`] with the first session.
    follower: Once,
}

/// The state of a new connection's encryption.
enum Encryption {
    /// The listener has no TLS.
    Off,
    /// The client must still ask for it.
    Required(ServerTls),
    /// The handshake is done. It holds the client's certificate.
    On(Option<ShownCertificate>),
}

/// The content of a startup message.
struct Request {
    user: String,
    database: String,
    settings: Vec<(String, String)>,
    is_encrypted: bool,
}

impl Server {
    /// Creates a server, and registers it for the cancel requests that other members forward.
    pub fn new(engine: Engine, users: Box<dyn Users>, options: Options) -> Self {
        engine.show_sessions_max(options.sessions_max);
        let registry = Arc::new(Registry::new(options.sessions_max));
        let sessions = Arc::downgrade(&registry);
        engine.store().on_cancel(Box::new(move |key| {
            if let Some(sessions) = sessions.upgrade() {
                sessions.cancel(key);
            }
        }));
        Self(Arc::new(Shared {
            engine,
            logins: Logins::new(users),
            pool: Pool::new(options.sessions_max),
            registry,
            client_cert_auth: options.client_cert_auth,
            follower: Once::new(),
        }))
    }

    /// The metrics of sessions, statements and errors.
    pub fn series(&self) -> SeriesSource {
        let registry = Arc::clone(&self.0.registry);
        Box::new(move || registry.series())
    }

    /// This member's slowest statements of the last hour, the slowest first.
    pub fn slow_statements(&self) -> Vec<SlowStatement> {
        self.0.registry.slow.list(self.0.engine.store().clock_us())
    }
}

impl Protocol for Server {
    fn serve(&self, incoming: Incoming) -> Pending<'static, ()> {
        let encryption = incoming.tls.map_or(Encryption::Off, Encryption::Required);
        self.serve_stream(
            Box::new(incoming.socket),
            encryption,
            incoming.from,
            incoming.stopped,
        )
    }

    fn serve_negotiated(&self, connection: Negotiated) -> Pending<'static, ()> {
        let Negotiated {
            stream,
            shown,
            from,
            stopped,
        } = connection;
        self.serve_stream(Box::new(stream), Encryption::On(shown), from, stopped)
    }
}

impl Server {
    fn serve_stream(
        &self,
        stream: Box<dyn Stream>,
        encryption: Encryption,
        from: SocketAddr,
        mut stopped: watch::Receiver<bool>,
    ) -> Pending<'static, ()> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let waker = poll_fn(|task| Poll::Ready(task.waker().clone())).await;
            let handle = Arc::new(Handle::new(waker));
            let mut served = pin!(shared.connection(stream, encryption, from, Arc::clone(&handle)));
            tokio::select! {
                biased;
                () = &mut served => return,
                _ = stopped.wait_for(|is_stopped| *is_stopped) => {}
            }
            let text = "terminating connection due to administrator command";
            handle.end(Error::new(code::ADMIN_SHUTDOWN, text));
            served.await;
        })
    }
}

async fn before<T>(deadline: Instant, step: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| {
        Error::new(
            code::QUERY_CANCELED,
            "canceling authentication due to timeout",
        )
    };
    timeout_at(deadline, step).await.map_err(late)?
}

/// Reads first messages until one needs more than a refusal. `can_encrypt` says whether to accept a request for TLS.
async fn negotiate(socket: &Socket, output: &mut Output, can_encrypt: bool) -> Result<First> {
    // A client asks once for each kind of encryption.
    for _ in 0..3 {
        let first = decode::first(&socket.frame(false, STARTUP_BYTES_MAX).await?[4..])?;
        if !matches!(first, First::Tls | First::Gss) {
            return Ok(first);
        }
        // Anybody on the path could have written these bytes, and they must not count as part of a protected connection.
        if !socket.peek(<[u8]>::is_empty) {
            return Err(violation(
                "received unencrypted data after an encryption request",
            ));
        }
        let is_accepted = can_encrypt && first == First::Tls;
        output.bytes.push(if is_accepted { b'S' } else { b'N' });
        socket.send(output).await?;
        if is_accepted {
            return Ok(first);
        }
    }
    Err(violation("too many encryption requests"))
}

/// Interprets a startup message, and tells the client which of its protocol options the server lacks.
fn request(
    minor_version: u16,
    parameters: Vec<(String, String)>,
    output: &mut Output,
) -> Result<Request> {
    let (mut user, mut database) = (String::new(), String::new());
    let (mut settings, mut named, mut extensions) = (Vec::new(), Vec::new(), Vec::new());
    for (name, value) in parameters {
        match name.as_str() {
            "user" => user = value,
            "database" => database = value,
            "options" => settings.extend(decode::options(&value)?),
            "replication" if matches!(value.as_str(), "false" | "off" | "no" | "0") => {}
            "replication" => return Err(Error::unsupported("the replication protocol")),
            _ if name.starts_with("_pq_.") => extensions.push(name),
            _ => named.push((name, value)),
        }
    }
    if minor_version > 0 || !extensions.is_empty() {
        output.negotiation(&extensions);
    }
    if user.is_empty() {
        let text = "no PostgreSQL user name specified in startup packet";
        return Err(Error::new(code::INVALID_AUTHORIZATION_SPECIFICATION, text));
    }
    if database.is_empty() {
        database.clone_from(&user);
    }
    settings.extend(named);
    Ok(Request {
        is_encrypted: false,
        user,
        database,
        settings,
    })
}

impl Shared {
    /// The server's side of a TLS handshake. A client that has not asked for it in PostgreSQL's protocol must name that by ALPN.
    async fn encrypt(
        &self,
        tls: &ServerTls,
        stream: Box<dyn Stream>,
        from: SocketAddr,
        is_direct: bool,
    ) -> Option<(Box<dyn Stream>, Encryption)> {
        // In a box, because the state of a handshake takes kilobytes.
        let reason = match Box::pin(tls.accept(stream, from)).await {
            Ok((stream, _))
                if is_direct && stream.get_ref().1.alpn_protocol() != Some(POSTGRESQL) =>
            {
                "it began with TLS, and did not name the protocol postgresql".to_owned()
            }
            Ok((stream, shown)) => return Some((Box::new(stream), Encryption::On(shown))),
            Err(reason) => reason,
        };
        (self.registry).count_error(&Error::new(code::CONNECTION_EXCEPTION, ""));
        tracing::debug!(%from, reason, "refused an SQL connection");
        None
    }

    async fn connection(
        self: &Arc<Self>,
        mut stream: Box<dyn Stream>,
        mut encryption: Encryption,
        from: SocketAddr,
        handle: Arc<Handle>,
    ) {
        let (mut output, deadline) = (Output::default(), Instant::now() + LOGIN_MAX);
        let mut byte = [0];
        if matches!(encryption, Encryption::Required(_)) {
            let (stream, byte, handle) = (&mut stream, &mut byte, &handle);
            let peek = poll_fn(move |task| match handle.check() {
                Ok(()) => stream
                    .tcp()
                    .poll_peek(task, &mut ReadBuf::new(byte))
                    .map(drop),
                Err(_) => Poll::Ready(()),
            });
            // The next read reports a failure.
            let _ = timeout_at(deadline, peek).await;
        }
        let is_direct = byte == [HANDSHAKE];
        let mut wants_tls = is_direct;
        let (socket, mut first) = loop {
            if let (Encryption::Required(tls), true) = (&encryption, wants_tls) {
                let Some(encrypted) = self.encrypt(tls, stream, from, is_direct).await else {
                    return;
                };
                (stream, encryption) = encrypted;
            }
            let can_encrypt = matches!(encryption, Encryption::Required(_));
            let socket = Socket::new(stream, Arc::clone(&handle));
            match before(deadline, negotiate(&socket, &mut output, can_encrypt)).await {
                Ok(First::Tls) => (stream, wants_tls) = (socket.into_stream(), true),
                first => break (socket, first),
            }
        };
        let is_encrypted = matches!(encryption, Encryption::On(_));
        let is_local = from.ip().to_canonical().is_loopback();
        let mut transport = Transport {
            is_private: is_local,
            is_trusted: is_local,
            certified: None,
        };
        match (encryption, &first) {
            (Encryption::On(shown), _) => {
                transport.is_trusted |= shown.is_some();
                let name = shown.map(|shown| shown.common_name);
                transport.certified = name.filter(|name| self.client_cert_auth && !name.is_empty());
                transport.is_private = true;
            }
            (Encryption::Required(_), Ok(First::Startup { .. })) => {
                let error = Error::new(
                    code::INVALID_AUTHORIZATION_SPECIFICATION,
                    "this address requires TLS",
                );
                first = Err(error.hint("Connect with sslmode=verify-full."));
            }
            _ => {}
        }
        let socket = Arc::new(socket);
        let outcome = async {
            match first? {
                First::Startup {
                    minor_version,
                    parameters,
                } => {
                    let mut request = request(minor_version, parameters, &mut output)?;
                    request.is_encrypted = is_encrypted;
                    let login = self.logins.authenticate(
                        &socket,
                        &mut output,
                        &transport,
                        &request.user,
                        self.engine.store().clock_us(),
                    );
                    let login = before(deadline, login).await?;
                    self.session(&socket, &mut output, request, login).await?;
                }
                // Clients wait for this connection's end before their next statement, which a late request would cancel.
                First::Cancel(key) if !self.registry.cancel(key) => {
                    self.engine.store().deliver_cancel(key).await
                }
                _ => {}
            }
            Ok::<(), Error>(())
        };
        match outcome.await {
            Err(error) if error.code != code::CONNECTION_FAILURE => {
                tracing::debug!(%from, %error, "an SQL connection ended");
                self.registry.count_error(&error);
                output.report(b'E', "FATAL", &error, "");
            }
            _ => {}
        }
        if let Some(socket) = Arc::into_inner(socket) {
            socket.close(&output).await;
        }
    }

    /// Runs the session of a client that has logged in. Its locks are released when this returns.
    async fn session(
        self: &Arc<Self>,
        socket: &Arc<Socket>,
        output: &mut Output,
        request: Request,
        login: Login,
    ) -> Result<()> {
        output.authentication(0, "");
        let (users, database) = (&*self.logins.users, request.database);
        let access = users::access(&users.state(), login.user.as_ref(), &database);
        let registration = self
            .registry
            .register(login.clone(), Arc::clone(&socket.handle))?;
        self.follower
            .call_once(|| drop(tokio::spawn(follow_users(Arc::downgrade(self)))));
        let startup = Startup {
            user: &request.user,
            database: &database,
            process_id: process_id(registration.key),
            access,
            settings: &request.settings,
        };
        let mut session = self.engine.log_in(startup).await?;
        session.set_addresses(socket.addresses());
        session.set_encrypted(request.is_encrypted);
        socket.handle.attach(session.cancel());
        output.raw(b'K', &registration.key.to_be_bytes());
        let cancel = session.cancel();
        socket.count_input(cancel.charge(0)?);
        let events = Arc::new(Events::new(session.events(), socket.handle.waker.clone()));
        let served = {
            let (shared, socket, events) =
                (Arc::clone(self), Arc::clone(socket), Arc::clone(&events));
            let mut output = std::mem::take(output);
            Box::pin(async move {
                let owner = Owner {
                    users: &*shared.logins.users,
                    login,
                    database,
                };
                let result = Queries::new(
                    session,
                    &socket,
                    &mut output,
                    &shared.registry,
                    owner,
                    events,
                )
                .run()
                .await;
                (output, result)
            })
        };
        let watch = || {
            if let Err(reason) = events.collect_if_woken() {
                socket.handle.end(reason);
            }
            socket.read_ahead() || socket.handle.check().is_err()
        };
        let result;
        (*output, result) = self.pool.run(served, &cancel, &watch).await;
        result
    }
}

/// Ends the sessions that a change of users has invalidated, also those that are idle or wait for a lock.
async fn follow_users(shared: Weak<Shared>) {
    let mut seen = None;
    loop {
        sleep(USERS_POLL).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let changes = Some(shared.logins.users.changes());
        if std::mem::replace(&mut seen, changes) != changes {
            let state = shared.logins.users.state();
            shared
                .registry
                .end_refused(|login| users::check_session(&state, login));
        }
    }
}
