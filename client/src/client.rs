//! The way to the members: which one is asked, and when a request is sent again.

mod backup;
mod watch;

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::pb::{self, operation::Op};
use crate::retry::Backoff;
use crate::turns::HotKeys;
use crate::{Error, ErrorKind, Result};
pub use watch::Watch;

const EXECUTE: &str = "/flotilla.v1.Ranged/Execute";
const CREATE: &str = "/flotilla.v1.Ranged/Create";
const LIST: &str = "/flotilla.v1.Ranged/List";
const CHANGE: &str = "/flotilla.v1.Ranged/Change";

/// The client pings a member that has sent nothing for this long while a request is in flight. By default a member allows a ping every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
/// The shortest wait for the response to a ping.
const PING_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Idle time before the first TCP keepalive probe.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// A member's deadline is this much later than the client's, so that the client reports the time-out.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);
/// A longer deadline is not sent.
const DEADLINE_MAX: Duration = Duration::from_secs(86_400);

/// The bounds of a client's waits and tries.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The wait for one member's answer; 10 s by default. A member with default flags gives up after 7 s, with a more precise error.
    pub timeout: Duration,
    /// A request that has failed for so long is not sent again; 30 s by default. With zero each is sent once.
    pub patience: Duration,
    /// Tries of a transaction in [`Client::run`]; 32 by default. It is tried at least once.
    pub tries: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            patience: Duration::from_secs(30),
            tries: 32,
        }
    }
}

/// A client of one cluster. It asks the first member until that fails, then the next. Clones share connections, token and hot keys.
#[derive(Clone)]
pub struct Client {
    members: Arc<Members>,
    pub(crate) options: Options,
    pub(crate) hot_keys: Arc<HotKeys>,
    /// The metadata `flotilla-turn` of its requests.
    turn: Option<AsciiMetadataValue>,
}

struct Members {
    channels: Vec<Channel>,
    /// Invariant: an index of `channels`.
    current: AtomicUsize,
    token: RwLock<Option<AsciiMetadataValue>>,
}

/// The effect of a request, which decides what may follow silence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    /// It takes effect once, however often it is sent.
    Once,
    /// Each copy may take effect.
    EachTime,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// A client of the members at these `http` URLs. It connects to each when it is first needed.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] without a URL, and for one of another kind.
    ///
    /// # Panics
    /// Outside of a runtime of tokio.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>, options: Options) -> Result<Self> {
        let channel = |url: &str| match Endpoint::from_shared(url.to_owned()) {
            Ok(endpoint) if endpoint.uri().scheme_str() == Some("http") => {
                // Shorter than a call, so that a request that never left is known as such.
                let endpoint = endpoint.connect_timeout(options.timeout / 2);
                // Without these, every retry would go into a connection that has died silently.
                let endpoint = endpoint
                    .tcp_keepalive(Some(TCP_KEEPALIVE))
                    .http2_keep_alive_interval(PING_INTERVAL)
                    .keep_alive_timeout(
                        (options.timeout / 2).clamp(PING_TIMEOUT_MIN, DEADLINE_MAX),
                    );
                Ok(endpoint.connect_lazy())
            }
            _ => Err(Error::new(
                ErrorKind::Invalid,
                format!(
                    "expected a URL such as http://127.0.0.1:2379, found {url:?}; for TLS use `Client::with_channels`"
                ),
            )),
        };
        let channels = urls.into_iter().map(|url| channel(url.as_ref()));
        Self::with_channels(channels.collect::<Result<Vec<_>>>()?, options)
    }

    /// A client that uses the caller's channels, one for each member: with TLS, for example. Enable HTTP/2 keepalive on them, with an
    /// interval above 5 s, so that a dead connection is replaced.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] without a channel.
    pub fn with_channels(
        channels: impl IntoIterator<Item = Channel>,
        options: Options,
    ) -> Result<Self> {
        let channels: Vec<_> = channels.into_iter().collect();
        if channels.is_empty() {
            return Err(Error::new(
                ErrorKind::Invalid,
                "specify at least one member",
            ));
        }
        let members = Arc::new(Members {
            channels,
            current: AtomicUsize::new(0),
            token: RwLock::default(),
        });
        Ok(Self {
            members,
            options,
            hot_keys: Arc::default(),
            turn: None,
        })
    }

    /// A clone whose requests take or end a turn on hot keys.
    pub(crate) fn with_turn(&self, turn: Option<String>) -> Self {
        let turn = turn.and_then(|turn| turn.try_into().ok());
        Self {
            turn,
            ..self.clone()
        }
    }

    /// Sends a token from etcd's call `Authenticate` with all later requests. Set a new one when it has ended.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for bytes that no header can have.
    pub fn set_token(&self, token: impl AsRef<[u8]>) -> Result<()> {
        let wrong = |_| Error::new(ErrorKind::Invalid, "the token has control characters");
        let mut token = AsciiMetadataValue::try_from(token.as_ref()).map_err(wrong)?;
        token.set_sensitive(true);
        let held = self.members.token.write();
        *held.unwrap_or_else(PoisonError::into_inner) = Some(token);
        Ok(())
    }

    /// Creates a keyspace. One that is there with the same settings stays as it is.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`] for one with other settings.
    pub async fn create(&self, request: pb::CreateRequest) -> Result<pb::RangesResponse> {
        self.send(CREATE, &request, Effect::Once).await
    }

    /// Lists the ranges of one keyspace, or of all.
    ///
    /// # Errors
    /// [`ErrorKind::NoKeyspace`] for an unknown name.
    pub async fn list(&self, request: pb::ListRequest) -> Result<pb::RangesResponse> {
        self.send(LIST, &request, Effect::None).await
    }

    /// Changes ranges. Such a request has no id, so it is not sent again after silence.
    ///
    /// # Errors
    /// [`ErrorKind::OutcomeUnknown`] after silence: look at [`Client::list`].
    pub async fn change(&self, request: pb::ChangeRequest) -> Result<pb::RangesResponse> {
        self.send(CHANGE, &request, Effect::EachTime).await
    }

    /// Carries out a transaction of one request. A request that writes gets an id unless it has one; without `since` that takes a further
    /// call. A check of a value that does not hold is no error: see the answer's `status`.
    ///
    /// # Errors
    /// The member's refusal; [`ErrorKind::Unavailable`] or [`ErrorKind::OutcomeUnknown`] when [`Options::patience`] is over.
    pub async fn execute(&self, mut request: pb::ExecuteRequest) -> Result<pb::ExecuteResponse> {
        let writes = |one: &pb::Operation| {
            matches!(one.op, Some(Op::Put(_) | Op::Delete(_) | Op::DeleteSpan(_)))
        };
        if !request.operations.iter().any(writes) {
            return self.send(EXECUTE, &request, Effect::None).await;
        }
        self.identify(&mut request).await?;
        let answer = self.send(EXECUTE, &request, Effect::Once).await;
        answer.map_err(|error| error.about(request))
    }

    /// Settles a request that may have been sent before: the answer is that of the earlier copy, or else this copy is carried out.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] if no copy has taken effect or ever will; [`ErrorKind::Expired`]; [`ErrorKind::Invalid`] without an id; and
    /// [`ErrorKind::OutcomeUnknown`] for every other failure.
    pub async fn resend(&self, request: pb::ExecuteRequest) -> Result<pb::ExecuteResponse> {
        if request.request_id.is_empty() {
            let text = "a request without an id could be applied twice; resend the request from `Error::unsettled`";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let answer = self.send(EXECUTE, &request, Effect::Once).await;
        answer.map_err(|error| match error.kind() {
            ErrorKind::OutcomeUnknown => error.about(request),
            _ => error.after_silence().about(request),
        })
    }

    /// Gives an id to a request that has none. The `since` of a caller's id is the caller's: a later one could let it take effect twice.
    pub(crate) async fn identify(&self, request: &mut pb::ExecuteRequest) -> Result<()> {
        if !request.request_id.is_empty() {
            return Ok(());
        }
        if request.since == 0 {
            let now = pb::ExecuteRequest {
                keyspace: request.keyspace.clone(),
                ..pb::ExecuteRequest::default()
            };
            let now: pb::ExecuteResponse = self.send(EXECUTE, &now, Effect::None).await?;
            request.since = now.timestamp;
        }
        let mut id = vec![0; 16];
        getrandom::fill(&mut id)
            .map_err(|error| Error::other(format!("cannot generate a request id: {error}")))?;
        request.request_id = id.into();
        Ok(())
    }

    /// Asks one member after the other, until an answer is final or the patience is over.
    async fn send<Q, A>(&self, path: &'static str, request: &Q, effect: Effect) -> Result<A>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let Members {
            channels, current, ..
        } = &*self.members;
        let (begun, mut backoff, mut was_silent) = (Instant::now(), Backoff::new(), false);
        let mut member = current.load(Ordering::Relaxed);
        loop {
            let error = match self.call(&channels[member], path, request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) if effect == Effect::None => error.of_read(),
                Err(error) => error,
            };
            let is_silent = error.kind() == ErrorKind::OutcomeUnknown;
            was_silent |= is_silent;
            let is_passing = is_silent || error.kind() == ErrorKind::Unavailable;
            if is_passing {
                let next = (member + 1) % channels.len();
                // Of many requests that fail together only the first moves the client on.
                let _ =
                    current.compare_exchange(member, next, Ordering::Relaxed, Ordering::Relaxed);
                member = next;
            }
            let is_safe = !is_silent || effect == Effect::Once;
            if !is_passing || !is_safe || begun.elapsed() >= self.options.patience {
                return Err(if was_silent {
                    error.after_silence()
                } else {
                    error
                });
            }
            backoff.pause().await;
        }
    }

    fn with_token<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        let token = self.members.token.read();
        if let Some(token) = &*token.unwrap_or_else(PoisonError::into_inner) {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Sends one copy to one member.
    async fn call<Q, A>(&self, channel: &Channel, path: &'static str, message: Q) -> Result<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let mut request = self.with_token(message);
        if self.options.timeout <= DEADLINE_MAX {
            request.set_timeout(self.options.timeout + DEADLINE_MARGIN);
        }
        if let Some(turn) = &self.turn {
            request.metadata_mut().insert("flotilla-turn", turn.clone());
        }
        // Members bound their answers, range by range. A limit here would hide the outcome of a commit.
        let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            let closed =
                |error| Error::new(ErrorKind::Unavailable, format!("cannot connect: {error}"));
            grpc.ready().await.map_err(closed)?;
            let path = PathAndQuery::from_static(path);
            let answer = grpc.unary(request, path, ProstCodec::default()).await;
            Ok(answer.map_err(Error::of_status)?.into_inner())
        };
        let wait = self.options.timeout;
        let late = |_| {
            Error::new(
                ErrorKind::OutcomeUnknown,
                format!("no response within {wait:?}"),
            )
        };
        timeout(wait, call).await.map_err(late)?
    }
}
