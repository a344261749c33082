//! Ranged keyspaces as front ends see them: transactions over the keys of any of them, and the list of those that there are.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::v1::{
    AffectedRange, ConfigureRequest, CreateRequest, Database, OverviewResponse, RangedKeyspace,
    RestoreResponse,
};
use multiraft::ranged::{Done, Operation, Refusal, RequestId, Span, Timestamp};
use raft_log::{GroupId, NodeId};

use super::Feed;
use crate::series::{Series, Value};

/// One transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The keyspace.
    pub keyspace: String,
    /// In the order of the outcomes.
    pub operations: Arc<[Operation]>,
    /// The name that the client gave it.
    pub id: Option<RequestId>,
    /// Reads as of just before this one; zero for now.
    pub at: Timestamp,
    /// The caller has a permission for all keys of the keyspace.
    pub may_use_all: bool,
}

/// Figures of the ranged keyspaces on one member.
#[derive(Clone, Debug, Default)]
pub struct RangedCounts {
    /// Transactions that it has coordinated, by outcome.
    pub transactions: Vec<(&'static str, u64)>,
    /// Parts that it has sent to ranges, by answer.
    pub parts: Vec<(&'static str, u64)>,
    /// Ranges that it holds.
    pub ranges: u32,
    /// Ranges that it leads.
    pub led: u32,
    /// Parts in its ranges that have no decision.
    pub undecided: u32,
    /// Splits that it has applied and that have not ended.
    pub open_splits: u32,
}

impl RangedCounts {
    /// The counts as metrics. A member without ranges has none.
    #[must_use]
    pub fn series(self) -> Vec<Series> {
        if self.ranges == 0 {
            return Vec::new();
        }
        let gauge = |count: u32| Value::Gauge(count.into());
        let all = [
            (
                "flotilla_ranged_transactions_total",
                "Transactions that this member coordinated.",
                Value::Counters("outcome", self.transactions),
            ),
            (
                "flotilla_ranged_parts_total",
                "Transaction parts that this member sent to ranges.",
                Value::Counters("answer", self.parts),
            ),
            (
                "flotilla_ranged_ranges",
                "Ranges that this member holds.",
                gauge(self.ranges),
            ),
            (
                "flotilla_ranged_ranges_led",
                "Ranges that this member leads.",
                gauge(self.led),
            ),
            (
                "flotilla_ranged_undecided_parts",
                "Unresolved transaction parts (write intents) in this member's ranges.",
                gauge(self.undecided),
            ),
            (
                "flotilla_ranged_open_splits",
                "Splits in progress.",
                gauge(self.open_splits),
            ),
        ];
        all.map(|(name, help, value)| Series { name, help, value })
            .into()
    }
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangedError {
    /// No ranged keyspace has that name.
    NoKeyspace(String),
    /// One with other settings has it.
    Exists(String),
    /// The request is wrong; the text says what has to change.
    Invalid(String),
    /// There would be more ranges than the limit, which the text names.
    Beyond(String),
    /// The caller may not do that.
    Denied(String),
    /// It may work later; the text says what is missing.
    NotReady(String),
    /// The request needs damaged rows, so a retry is useless. The text names the file.
    Damaged(String),
    /// This member is under the CORRUPT alarm; another one may serve the request.
    Corrupt,
    /// The request puts keys into a keyspace that has reached its quota.
    OverQuota,
    /// The range did not carry the transaction out.
    Refused(GroupId, Refusal),
}

impl fmt::Display for RangedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoKeyspace(name) => write!(
                f,
                "no ranged keyspace {name:?}; create it with \"flotilla ranges create {}\"",
                name.escape_debug()
            ),
            Self::Exists(name) => {
                write!(
                    f,
                    "the ranged keyspace {name:?} already exists with different settings"
                )
            }
            Self::Invalid(text)
            | Self::Beyond(text)
            | Self::Denied(text)
            | Self::NotReady(text) => f.write_str(text),
            Self::Damaged(text) => write!(f, "the request needs damaged data: {text}"),
            Self::Corrupt => f.write_str("the CORRUPT alarm is raised for this member; use another member"),
            Self::OverQuota => f.write_str(
                "the keyspace has reached its quota, so nothing was written; delete data, or raise the quota with \
                \"flotilla ranges set --quota-mib\"",
            ),
            Self::Refused(range, refusal) => write!(f, "range {range}: {refusal:?}"),
        }
    }
}

impl std::error::Error for RangedError {}

/// All ranged keyspaces of a cluster, as one member reaches them. `ranged.proto` documents each call.
pub trait RangedKeyspaces: Clone + Send + Sync + 'static {
    /// Carries a transaction out, and says which ranges had a part in it.
    fn execute(
        &self,
        transaction: Transaction,
    ) -> impl Future<Output = Result<(Done, Vec<AffectedRange>), RangedError>> + Send;

    /// Makes a keyspace. One that is there with the same settings stays as it is.
    fn create(
        &self,
        request: CreateRequest,
    ) -> impl Future<Output = Result<RangedKeyspace, RangedError>> + Send;

    /// Lets a range begin at a key, unless one does.
    fn split(&self, name: &str, key: Bytes)
    -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Lets a member lead a range.
    fn lead(
        &self,
        name: &str,
        range: GroupId,
        to: NodeId,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Lets one member hold a range in the place of another, and waits until it does. It may be asked again while the range moves.
    fn move_replica(
        &self,
        name: &str,
        range: GroupId,
        from: NodeId,
        to: NodeId,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Says whether a member is to hold no ranges. Those that it has move away by and by.
    fn drain(
        &self,
        member: NodeId,
        is_drained: bool,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Locks keys for one transaction, so that the clients of a hot key take turns. It gives up after the wait, and the locks expire.
    /// They only save tries, so an implementation may do nothing.
    fn take_turn(
        &self,
        _name: &str,
        _holder: u128,
        _keys: &[Bytes],
        _wait: Duration,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Releases the locks of [`Self::take_turn`].
    fn end_turn(&self, _holder: u128) {}

    /// The change feed of an interval from a timestamp on; zero is now. It checks no permissions.
    fn watch(&self, name: &str, span: Span, from: Timestamp) -> Feed;

    /// Records that a client has completed a backup of a keyspace.
    fn backup_read(&self, name: &str);

    /// The SQL name of a keyspace that is a database, as far as this member knows.
    fn database_of(&self, keyspace: &str) -> Option<String>;

    /// The members that are to hold no ranges, as this member knows them.
    fn drained(&self) -> Vec<NodeId>;

    /// Removes a keyspace with all of its keys.
    fn drop_keyspace(&self, name: &str) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// All of them, or the one of a name.
    fn list(
        &self,
        name: &str,
    ) -> impl Future<Output = Result<Vec<RangedKeyspace>, RangedError>> + Send;

    /// Creates a keyspace that serves no client until [`Self::finish_restore`].
    fn begin_restore(
        &self,
        request: CreateRequest,
    ) -> impl Future<Output = Result<RestoreResponse, RangedError>> + Send;

    /// Writes keys into the keyspace of a restore. No copy of the transaction can overwrite what clients write after the restore.
    fn fill(
        &self,
        restore: u64,
        transaction: Transaction,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Opens the keyspace of a restore; with a name for it, as a SQL database.
    fn finish_restore(
        &self,
        name: &str,
        restore: u64,
        database: Option<&str>,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// The keyspaces whose restore has not finished, as far as this member knows.
    fn restoring(&self) -> Vec<String>;

    /// The keyspaces that are SQL databases, as of now.
    fn databases(&self) -> impl Future<Output = Result<Vec<Database>, RangedError>> + Send;

    /// The quotas of keyspaces and the zones of members, as of now.
    fn overview(&self) -> impl Future<Output = Result<OverviewResponse, RangedError>> + Send;

    /// Changes the settings of a keyspace.
    fn configure(
        &self,
        request: ConfigureRequest,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// The bytes of a range's keys and current values.
    fn measure(&self, range: GroupId) -> impl Future<Output = Result<u64, RangedError>> + Send;

    /// Merges the ranges of a keyspace that hold keys of an interval, and returns the resulting range.
    fn merge(
        &self,
        name: &str,
        span: Span,
    ) -> impl Future<Output = Result<GroupId, RangedError>> + Send;

    /// Makes all members record the newest protocol version, and returns it.
    fn finish_upgrade(&self) -> impl Future<Output = Result<u32, RangedError>> + Send;
}
