//! The calls of a server that is not a member yet: it finds out who is at a peer URL, asks a member to add it, and answers other such
//! servers while it waits. This module only carries the messages; its callers decide.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use raft_log::NodeId;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::Empty;
use tonic::{Code, Request, Response, Status, Streaming};

use super::access::PeerAccess;
use super::dial::{connect_anonymous, describe};
use super::directory::{ClusterView, ask, decode, within};
use super::hello::FORMAT;
use super::pb::peer_server::Peer;
use super::proof::Prover;
use super::serve::{check_secret, listen_with};
use super::stream::Address;
use super::{HELLO_TIMEOUT, hello_timeout, pb};
use crate::sockets::{Resolver, prepare};
use crate::tls::{ClientTls, Listener};
use crate::urls::host_of;

pub use super::pb::{Candidate, Founder, JoinRequest};

/// Longer than a member waits for its leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The callers that a waiting server remembers, and the length of a caller's URL.
const CALLERS_MAX: usize = 32;
const URL_BYTES_MAX: usize = 300;

/// Adds a server to the cluster. The flag says whether the server has presented a verified certificate. The future runs on the transport's
/// thread, so it must not block.
pub type Admit = Box<dyn Fn(JoinRequest, bool) -> Admitting + Send + Sync>;
/// The outcome of [`Admit`].
pub type Admitting = Pin<Box<dyn Future<Output = Result<(), JoinError>> + Send>>;

/// Why a member did not add a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The server needs other credentials.
    Denied(String),
    /// The same request may succeed later.
    Later(String),
}

impl From<JoinError> for Status {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::Denied(reason) => Self::permission_denied(reason),
            JoinError::Later(reason) => Self::unavailable(reason),
        }
    }
}

/// The server at a peer URL.
#[derive(Clone, Debug, PartialEq)]
pub enum Report {
    /// It belongs to this cluster.
    Member(ClusterView),
    /// It has no cluster.
    Candidate(Candidate),
}

/// Asks who is at `url`. Blocks for a few seconds at most. A server without a cluster also notes `founder_url`, the caller's peer URL,
/// among its [`Responder::callers`].
///
/// # Errors
/// Why there is no response.
pub fn probe_as(
    founder_url: &str,
    url: &str,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
) -> Result<Report, String> {
    let mut response = ask(url, tls, access, NodeId(0), founder_url, hello_timeout(url))?;
    let candidate = response.candidate.take();
    let view = decode(response)?;
    Ok(candidate.map_or(Report::Member(view), Report::Candidate))
}

/// The addresses of the host in `url`, or `None` if it does not resolve. Blocks for a few seconds at most.
#[must_use]
pub fn addresses_of(url: &str) -> Option<Vec<SocketAddr>> {
    static RESOLVER: Resolver = Resolver::system();
    let (host, port) = (host_of(url)?, url.rsplit_once(':')?.1.parse().ok()?);
    let resolve = async { Ok(RESOLVER.resolve(host, port).await.ok()) };
    within(hello_timeout(url), resolve).ok()?
}

/// Whether the server at `url` confirms that `member` was removed from `cluster`. Blocks for a few seconds at most.
#[must_use]
pub fn confirms_removal(
    url: &str,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
    cluster: u64,
    member: NodeId,
) -> bool {
    let response = ask(url, tls, access, member, "", hello_timeout(url));
    response.is_ok_and(|response| response.cluster == cluster && response.is_removed)
}

/// Asks the member at `url` to add this server. Blocks for ten seconds at most.
///
/// # Errors
/// The member did not confirm the addition. It may have happened nevertheless.
pub fn request_join(
    url: &str,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
    request: JoinRequest,
) -> Result<(), JoinError> {
    let call = async {
        Ok(connect_anonymous(url, tls, access)
            .await?
            .join(request)
            .await)
    };
    let response = within(JOIN_TIMEOUT, call).map_err(JoinError::Later)?;
    response.map(drop).map_err(|status| match status.code() {
        Code::PermissionDenied => JoinError::Denied(status.message().to_owned()),
        Code::Unimplemented => JoinError::Later(
            "it runs an older version, which cannot add servers through its peer port; upgrade it"
                .to_owned(),
        ),
        _ => JoinError::Later(describe(&status)),
    })
}

/// Serves the peer listeners of a server without a cluster, until it is dropped.
pub struct Responder {
    state: Arc<State>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Starts the thread that responds with `candidate`.
    ///
    /// # Errors
    /// There is no thread, or a listener cannot be used.
    pub fn start(
        listeners: Vec<Listener>,
        access: &PeerAccess,
        candidate: Candidate,
    ) -> io::Result<Self> {
        for listener in &listeners {
            prepare(&listener.socket)?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let state = Arc::new(State {
            access: access.clone(),
            candidate: Mutex::new(candidate),
            callers: Mutex::default(),
            expected: OnceLock::new(),
        });
        let service = Waiting(Arc::clone(&state));
        let (stop, stopped) = oneshot::channel();
        let serve = async move {
            let mut tasks = JoinSet::new();
            for listener in listeners {
                let service = service.clone();
                tasks.spawn(async move {
                    listen_with(listener, &service.0.access, service.clone()).await
                });
            }
            tokio::select! {
                Some(ended) = tasks.join_next() => {
                    let error = ended.unwrap_or_else(|error| error.to_string());
                    tracing::error!(error, "other servers cannot reach this one any more; restart it");
                }
                _ = stopped => {}
            }
        };
        let thread = std::thread::Builder::new()
            .name("flotilla-forming".to_owned())
            .spawn(move || runtime.block_on(serve))?;
        Ok(Self {
            state,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// The peer URLs of the servers that have probed this one to found a cluster, oldest first.
    #[must_use]
    pub fn callers(&self) -> Vec<String> {
        let callers = self.state.callers.lock();
        callers.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The cluster and the member that a caller has expected at this server's address, if any has.
    #[must_use]
    pub fn expected(&self) -> Option<(u64, NodeId)> {
        self.state.expected.get().copied()
    }

    /// Replaces the response.
    pub fn set(&self, candidate: Candidate) {
        *self
            .state
            .candidate
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = candidate;
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        drop(self.stop.take());
        if self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_err())
        {
            tracing::error!("the thread that responds to other servers panicked");
        }
    }
}

struct State {
    access: PeerAccess,
    candidate: Mutex<Candidate>,
    callers: Mutex<Vec<String>>,
    expected: OnceLock<(u64, NodeId)>,
}

#[derive(Clone)]
struct Waiting(Arc<State>);

fn no_member<T>() -> Result<T, Status> {
    Err(Status::unavailable(
        "it is still waiting to form or join a cluster",
    ))
}

#[tonic::async_trait]
impl Peer for Waiting {
    type LinkStream = Empty<Result<pb::Frame, Status>>;
    type SnapshotStream = Empty<Result<pb::SnapshotFrame, Status>>;
    type CollectStream = Self::SnapshotStream;

    async fn members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersResponse>, Status> {
        check_secret(&self.0.access, &Address::of(&request)?)?;
        let url = request.into_inner().founder_url;
        let mut callers = self
            .0
            .callers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if url.len() <= URL_BYTES_MAX && host_of(&url).is_some() && !callers.contains(&url) {
            if callers.len() == CALLERS_MAX {
                callers.remove(0);
            }
            callers.push(url);
        }
        let candidate = self
            .0
            .candidate
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        Ok(Response::new(pb::MembersResponse {
            format: FORMAT,
            candidate: Some(candidate.clone()),
            ..pb::MembersResponse::default()
        }))
    }

    async fn link(
        &self,
        request: Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        // Older versions send no challenge.
        if let Ok(Ok(Some(first))) = timeout(HELLO_TIMEOUT, request.into_inner().message()).await
            && let Some(hello) = first.hello
        {
            (self.0.expected).get_or_init(|| (hello.cluster, NodeId(hello.to)));
        }
        no_member()
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<pb::SnapshotFrame>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        no_member()
    }

    async fn collect(
        &self,
        _: Request<Streaming<pb::SnapshotFrame>>,
    ) -> Result<Response<Self::CollectStream>, Status> {
        no_member()
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        no_member()
    }

    async fn challenge(&self, request: Request<pb::Claim>) -> Result<Response<pb::Claim>, Status> {
        let (session, claim) = (Address::of(&request)?.session, request.into_inner());
        if claim.to != 0 {
            (self.0.expected).get_or_init(|| (claim.cluster, NodeId(claim.to)));
            return no_member();
        }
        let own = session.challenge(&Prover::anonymous(&self.0.access), claim);
        own.map(Response::new)
    }

    async fn prove(
        &self,
        request: Request<pb::Signatures>,
    ) -> Result<Response<pb::Signatures>, Status> {
        let session = Address::of(&request)?.session;
        let own = session.prove(&Prover::anonymous(&self.0.access), request.get_ref());
        own.map(Response::new)
    }
}
