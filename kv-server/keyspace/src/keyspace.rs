//! A keyspace as front ends see it: commands that its members apply in one order, and reads of what was applied. The state behind it,
//! its engine and its log are not seen.
//!
//! [`LocalKeyspace`](crate::LocalKeyspace) is one that this member holds a copy of. Deadlines are the front end's: it drops a future
//! that takes too long.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::{
    HashKvResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use flotilla_proto::mvccpb::KeyValue;
use multiraft::GroupStatus;
use raft_log::NodeId;

use crate::Error;
use crate::auth::{Access, AuthState};
use crate::mvcc::{Backup, CommandResult, History, LeaseInfo, RangePart, Tally, Watched};
use crate::watch::{KeyRange, Token, WatchHub};

/// A keyspace of any kind in one group, on behalf of one caller.
pub trait Keyspace: Clone + Send + Sync + 'static {
    /// The same on behalf of another caller: reads are judged, and commands name it.
    #[must_use]
    fn as_user(&self, access: Access) -> Self;

    /// True while every call needs a user.
    fn auth_enabled(&self) -> bool;

    /// Users and roles.
    fn users(&self) -> Arc<AuthState>;

    /// Another number after each change of them, in this run.
    fn auth_changes(&self) -> u64;

    /// Has all members apply a command. Once the future has begun, dropping it leaves the outcome open.
    fn commit(&self, op: Op) -> impl Future<Output = Result<CommandResult, Error>> + Send;

    /// How often this member has finished work on a large write, up to how often it has started such work. If the end of one result exceeds
    /// the start of an earlier one, it was working in between, and [`Self::commit`] deserves more time.
    #[doc(hidden)]
    fn large_writes(&self) -> std::ops::Range<u64> {
        0..0
    }

    /// Waits until this member has applied all that was acknowledged before the call, whoever acknowledged it.
    fn fresh(&self) -> impl Future<Output = Result<(), Error>> + Send;

    /// For a keyspace whose [`Self::fresh`] fails because it cannot apply its log: whether its users and roles are current all the same.
    #[doc(hidden)]
    fn are_users_current(&self) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Lets the leader do something that is no command: see `peer.proto`. It may be done twice.
    fn ask_leader(&self, call: Bytes) -> impl Future<Output = Result<Bytes, Error>> + Send;

    /// Asks this member to hand its leadership over; [`Self::status`] shows what came of it.
    fn hand_over(&self, to: NodeId);

    /// The group as last published.
    fn status(&self) -> GroupStatus;

    /// The current term.
    fn term(&self) -> u64;

    /// True when this member has no vote, and gets none by itself.
    fn is_learner(&self) -> bool;

    /// Refuses everything while the data of this member, or of all, is known to be damaged.
    fn check_sound(&self) -> Result<(), Error>;
}

/// Former values of keys that need no other thread to be looked up.
pub const BEFORE_AT_ONCE: usize = 8;

/// Where the revisions of a keyspace stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// The newest one.
    pub newest: i64,
    /// Reads below this one fail; -1 before the first compaction.
    pub compacted: i64,
    /// Compaction has removed what it may up to this one.
    pub removed: i64,
}

/// Takes the keys of a list one by one, so that a front end has them in memory once, as it sends them.
pub trait KeySink: Default + Send + 'static {
    /// The next key.
    fn push(&mut self, kv: KeyValue);

    /// All keys of the next part, which another thread has read.
    fn append(&mut self, others: Self);
}

/// A keyspace whose changes have revisions, so that it can be watched, and read as it was. This is etcd's kind, and requests are etcd's
/// messages; headers of answers carry the revision only.
pub trait LinearKeyspace: Keyspace {
    /// Where its revisions stand.
    fn revisions(&self) -> Revisions;

    /// Reads a key or a range.
    fn range(
        &self,
        request: RangeRequest,
    ) -> impl Future<Output = Result<RangeResponse, Error>> + Send;

    /// The same, and long lists are in the sink rather than in the answer.
    fn list<S: KeySink>(
        &self,
        request: RangeRequest,
    ) -> impl Future<Output = Result<(RangeResponse, S), Error>> + Send;

    /// The first keys of a range that has an end: at most so many, and no more once there are so many bytes of them. Limit, order and
    /// filters of the request do not count.
    fn part(
        &self,
        request: RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> impl Future<Output = Result<RangePart, Error>> + Send;

    /// Runs a transaction that only reads, without a command.
    fn read_txn(
        &self,
        request: TxnRequest,
    ) -> impl Future<Output = Result<TxnResponse, Error>> + Send;

    /// The newest changes, as they come.
    fn events(&self) -> &Arc<WatchHub>;

    /// The changes from a revision on, about so many bytes of them. The caller judges who may see them.
    fn history(
        &self,
        from: i64,
        bytes_max: usize,
    ) -> impl Future<Output = Result<History, Error>> + Send;

    /// As [`Self::history`], in bounded memory: a large revision has only the events of these watchers.
    #[doc(hidden)]
    fn watched(
        &self,
        from: i64,
        bytes_max: usize,
        watchers: Arc<[(Token, KeyRange)]>,
    ) -> impl Future<Output = Result<Watched, Error>> + Send {
        drop(watchers);
        let history = self.history(from, bytes_max);
        async { history.await.map(Watched::All) }
    }

    /// Keys as they were before a change at a revision: none for one that was absent or is compacted. Up to [`BEFORE_AT_ONCE`] of them
    /// are looked up by the thread that asks. The caller judges who may see them.
    fn before(
        &self,
        keys: Vec<(Bytes, i64)>,
    ) -> impl Future<Output = Result<Vec<Option<KeyValue>>, Error>> + Send;

    /// A lease, if it exists.
    fn lease(&self, id: i64) -> Option<LeaseInfo>;

    /// The ids of all leases, in the order in which they end, for a caller who may read all their keys.
    fn leases(&self) -> impl Future<Output = Result<Vec<i64>, Error>> + Send;

    /// The keys of a lease in order, for a caller who may read them.
    fn lease_keys(&self, id: i64) -> impl Future<Output = Result<Vec<Bytes>, Error>> + Send;

    /// The seconds that a lease has left, as the leader counts them; none when nobody says.
    fn lease_left(&self, id: i64) -> impl Future<Output = Result<Option<i64>, Error>> + Send;

    /// Refuses a caller who may not write the keys of a lease: renewing it keeps them.
    fn may_renew(&self, id: i64) -> impl Future<Output = Result<(), Error>> + Send;

    /// Gives a lease its full time again. The caller judges who may do that, and then waits until this member is [`Keyspace::fresh`]: the
    /// answer holds as of that moment. Gives the time in seconds, 0 when there is no such lease; none while a new leader does not count
    /// leases yet: wait for a moment, and be fresh again.
    fn keep_alive(&self, id: i64) -> impl Future<Output = Result<Option<i64>, Error>> + Send;

    /// [`Keyspace::fresh`] and [`Self::keep_alive`] in one call, which need not wait for entries that leave the lease alone.
    #[doc(hidden)]
    fn renew_lease(&self, id: i64) -> impl Future<Output = Result<Option<i64>, Error>> + Send {
        async move {
            self.fresh().await?;
            self.keep_alive(id).await
        }
    }

    /// Asks for a record of what leases have left, so that the next leader knows.
    fn record_rests(&self);

    /// True once it is there, and on a member that does not lead.
    fn are_rests_recorded(&self) -> bool;

    /// A hash of all versions up to a revision, 0 for the newest.
    fn hash_kv(&self, revision: i64) -> impl Future<Output = Result<HashKvResponse, Error>> + Send;

    /// A hash of all that was applied.
    fn state_hash(&self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// All that was applied, to be written as a backup.
    fn backup(&self) -> Result<Backup, Error>;

    /// How many operations this member has seen.
    fn tally(&self) -> Tally;
}
