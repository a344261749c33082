//! etcd's rules over one keyspace: validation, sizes, deadlines, headers.
//!
//! A write is a command that the keyspace commits, and is answered by what applying it gave. A linearizable read waits until the
//! member is fresh. A write that got no answer in time may have happened or not, and the error says so.

mod auth;
mod calls;
mod downgrade;
mod leadership;
mod leases;
mod members;
mod owner;
mod range_stream;
mod snapshot;

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flotilla_http::Transport;
use multiraft::HostError;
use tokio::time::{error::Elapsed, timeout};
use tonic::Code;

use super::admission::Admission;
use crate::ApiError;
use crate::api::Proofs;
use crate::auth::{Authenticator, Caller};
use crate::pb::command::command::Op;
use crate::pb::etcdserverpb as pb;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_keyspace::{Cluster, Error, LocalKeyspace};

pub use owner::IsManagementToken;
pub(crate) use range_stream::RangeCursor;
pub(crate) use range_stream::is_sorted;
pub use snapshot::AllKeyspaces;

/// The etcd version whose behaviour this server offers. Clients gate features on it (kube-apiserver asks for at least
/// 3.5.13 before it requests watch progress), so it names etcd's version, not ours.
pub const VERSION: &str = "3.6.11";
/// The storage version that an etcd of [`VERSION`] reports.
pub const STORAGE_VERSION: &str = "3.6.0";

/// Extra time for a client's request, so that the host times out first and can give the more precise error.
const HOST_FIRST: Duration = Duration::from_millis(100);

/// Settings that do not change while the server runs.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// The cluster.
    pub cluster_id: u64,
    /// This member.
    pub member_id: u64,
    /// The longest encoded command in bytes; default 1.5 MiB.
    pub max_request_bytes: usize,
    /// Operations of one transaction at most; default 128.
    pub max_txn_ops: usize,
    /// The election timeout in milliseconds; default 1,000. It bounds waits, and the shortest lease.
    pub election_ms: u64,
    /// Whether members are changed here: in the default keyspace, whose the members are. Default yes.
    pub changes_members: bool,
}

impl ApiOptions {
    /// etcd's defaults.
    #[must_use]
    pub fn new(cluster_id: u64, member_id: u64) -> Self {
        Self {
            cluster_id,
            member_id,
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            election_ms: 1_000,
            changes_members: true,
        }
    }

    /// How long a caller waits. Where another member leads, the host counts the same time and knows more about what
    /// became of a request, so it is given a moment to answer first.
    fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * Duration::from_millis(self.election_ms) + HOST_FIRST
    }
}

/// etcd's calls over one keyspace and its cluster, on behalf of one caller. The header of each response is complete.
pub struct EtcdApi {
    shared: Arc<Shared>,
    caller: Caller,
    transport: Transport,
    proofs: Option<Arc<Proofs>>,
}

/// The parts that all callers have in common.
pub struct Shared {
    admission: Admission,
    /// The API of the default keyspace, if this is another one.
    default: Option<Arc<EtcdApi>>,
    is_management_token: OnceLock<IsManagementToken>,
    cluster: Arc<dyn Cluster>,
    options: ApiOptions,
    snapshots: snapshot::Streams,
    all_keyspaces: Option<Arc<dyn AllKeyspaces>>,
    pending: AtomicU64,
    failed: AtomicU64,
    slow_read_indexes: AtomicU64,
    failed_read_indexes: AtomicU64,
}

impl Deref for EtcdApi {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// Counts a proposal as pending for as long as somebody waits for it.
struct Pending<'a>(&'a AtomicU64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl EtcdApi {
    /// Limits the commands of `keyspace`, which must not have a clone yet.
    #[must_use]
    pub fn new(
        mut keyspace: LocalKeyspace,
        cluster: Arc<dyn Cluster>,
        options: ApiOptions,
    ) -> Self {
        keyspace.limit_commands(options.max_request_bytes);
        let admission = Admission {
            keyspace,
            authenticator: None,
            default: None,
        };
        let shared = Shared {
            admission,
            default: None,
            is_management_token: OnceLock::new(),
            cluster,
            options,
            snapshots: snapshot::Streams::default(),
            all_keyspaces: None,
            pending: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            slow_read_indexes: AtomicU64::new(0),
            failed_read_indexes: AtomicU64::new(0),
        };
        Self {
            shared: Arc::new(shared),
            caller: Caller::default(),
            transport: Transport::default(),
            proofs: None,
        }
    }

    /// Lets the users of the default keyspace protect this one while it has none of its own. To be called before the first clone.
    #[must_use]
    pub fn guarded_by(mut self, default: Arc<Self>) -> Self {
        let shared = self.shared_mut();
        shared.admission.default = Some(Arc::new(default.admission.clone()));
        shared.default = Some(default);
        self
    }

    /// Lets a backup hold the other keyspaces too. To be called before the first clone.
    #[must_use]
    pub fn with_all_keyspaces(mut self, all: Option<Arc<dyn AllKeyspaces>>) -> Self {
        self.shared_mut().all_keyspaces = all;
        self
    }

    /// Knows users by `authenticator`; without it there is no authentication. To be called before the first clone.
    #[must_use]
    pub fn with_authenticator(mut self, authenticator: Arc<Authenticator>) -> Self {
        self.shared_mut().admission.authenticator = Some(authenticator);
        self
    }

    fn shared_mut(&mut self) -> &mut Shared {
        Arc::get_mut(&mut self.shared).expect("settings are made before the first clone")
    }

    /// The same way in for watches.
    pub(crate) fn admission(&self) -> &Admission {
        &self.shared.admission
    }

    /// The keyspace for everybody: for what is not judged, or was before.
    pub(crate) fn keyspace(&self) -> &LocalKeyspace {
        &self.admission.keyspace
    }

    /// Finds out who calls. Refuses a token that is not known.
    async fn access(&self) -> Result<Access, ApiError> {
        if !self.keyspace().auth_enabled() && self.admission.guardian().is_none() {
            return Ok(Access::default());
        }
        let patience = self.options.request_timeout();
        self.admission.catch_up(&self.caller, patience).await;
        self.admission.access(&self.caller)
    }

    /// The keyspace on behalf of who calls.
    async fn as_caller(&self) -> Result<LocalKeyspace, ApiError> {
        Ok(self.keyspace().as_user(self.access().await?))
    }

    /// Has a command applied on behalf of who calls.
    async fn propose(&self, op: Op) -> Result<CommandResult, ApiError> {
        let keyspace = self.as_caller().await?;
        self.pending.fetch_add(1, Ordering::Relaxed);
        let _pending = Pending(&self.pending);
        let mut commit = std::pin::pin!(keyspace.commit(op));
        let output = loop {
            let finished = keyspace.large_writes().start;
            match timeout(self.options.request_timeout(), &mut commit).await {
                Err(_) if keyspace.large_writes().end > finished => {}
                output => break output,
            }
        };
        // Nobody knows what becomes of it.
        let output = output.unwrap_or(Err(HostError::OutcomeUnknown.into()));
        if let Err(Error::Group(_)) = output {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(output?)
    }

    /// Waits until this member has applied all that was acknowledged before this call.
    async fn linearizable(&self) -> Result<(), ApiError> {
        let fresh = timeout(self.options.request_timeout(), self.keyspace().fresh());
        let fresh = fresh.await;
        let counter = match &fresh {
            Ok(Ok(())) => return Ok(()),
            Err(_) | Ok(Err(Error::Group(HostError::Timeout))) => &self.slow_read_indexes,
            Ok(Err(_)) => &self.failed_read_indexes,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        in_time(fresh)
    }

    /// Completes a header that carries the revision only.
    fn complete(&self, header: &mut Option<pb::ResponseHeader>) {
        let header = header.get_or_insert_default();
        header.cluster_id = self.options.cluster_id;
        header.member_id = self.options.member_id;
        header.raft_term = self.keyspace().term();
    }

    fn header_at(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.options.cluster_id,
            member_id: self.options.member_id,
            revision,
            raft_term: self.keyspace().term(),
        })
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        self.header_at(self.keyspace().revisions().newest)
    }
}

/// The outcome of something that changes nothing when it takes too long.
fn in_time<T, E: Into<ApiError>>(outcome: Result<Result<T, E>, Elapsed>) -> Result<T, ApiError> {
    match outcome {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err(ApiError::Timeout),
    }
}

/// Takes the answer of one kind out of an output.
macro_rules! expect_output {
    ($self:ident, $output:expr, $kind:ident) => {
        match $output {
            CommandResult::$kind(mut response) => {
                $self.complete(&mut response.header);
                Ok(response)
            }
            other => Err($crate::api::etcd::mismatch(&other)),
        }
    };
}
use expect_output;

fn mismatch(output: &CommandResult) -> ApiError {
    let text = format!(
        "flotilla: the command was applied, but its result has an unexpected type: {output:?}"
    );
    ApiError::Other(Code::Internal, text)
}

#[cfg(test)]
mod tests;
