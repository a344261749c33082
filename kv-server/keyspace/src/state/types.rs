//! What the store, the watch hub, the lessor and the front end say to each other.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Membership;
use flotilla_machine::TickContext;
use raft_log::{Index, NodeId};

use crate::Error;
use crate::state::backlog::Backlog;
use flotilla_proto::command::{Keyspace, PublishMember};
use flotilla_proto::etcdserverpb::{
    AlarmResponse, AuthenticateResponse, CompactionResponse, DeleteRangeResponse,
    LeaseGrantResponse, LeaseRevokeResponse, PutResponse, TxnResponse,
};
use flotilla_proto::mvccpb::KeyValue;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// It was written.
    Put,
    /// It was deleted.
    Delete,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// The key as it is after the change. After a deletion only `key` and `mod_revision` are set.
    pub kv: KeyValue,
}

/// All changes of one revision, in the order in which they were made.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionEvents {
    /// The revision.
    pub revision: i64,
    /// Its changes; never empty.
    pub events: Vec<Event>,
}

/// Keys of a range, of which there may be more.
#[derive(Clone, Debug, PartialEq)]
pub struct RangePart {
    /// In order.
    pub kvs: Vec<KeyValue>,
    /// The revision of the store when they were read.
    pub revision: i64,
    /// There are more behind the last one.
    pub more: bool,
}

/// Learns of every revision, in order and once, after its engine batch is visible. Called by the applying thread:
/// it must not block.
pub trait EventSink: Send + Sync {
    /// Consecutive revisions.
    fn publish(&self, revisions: &[Arc<RevisionEvents>]);

    /// History below `revision` is gone for readers from now on.
    fn compacted(&self, revision: i64);

    /// Users or roles are others from now on: who may watch may be as well.
    fn auth_changed(&self) {}

    /// A snapshot took the place of the state: the store is at `revision`, and what lies between is in its history, or
    /// compacted. A sink that follows the store only by `publish` has nothing to do.
    fn jumped(&self, revision: i64) {
        let _ = revision;
    }

    /// Whether a watch may be open.
    fn has_watchers(&self) -> bool {
        false
    }

    /// Whether [`EventSink::jumped`] may replace `publish` for revisions with more events than fit into memory.
    fn reads_history(&self) -> bool {
        false
    }
}

/// A lease, as applied state has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Its id; never zero.
    pub id: i64,
    /// The granted time to live in seconds.
    pub ttl: i64,
    /// The checkpointed rest of it in seconds, if one was recorded since the last refresh.
    pub remaining_ttl: Option<i64>,
    /// The index of the entry that granted it.
    pub granted: Index,
}

/// Follows the applied leases and keeps their deadlines. Called by the applying thread: it must not block.
pub trait LeaseSink: Send + Sync {
    /// A lease exists: at open for each one, later after each grant.
    fn granted(&self, lease: LeaseInfo);

    /// A lease is gone, revoked or expired.
    fn revoked(&self, id: i64);

    /// A checkpoint was recorded, or cleared when `remaining_ttl` is none.
    fn checkpointed(&self, id: i64, remaining_ttl: Option<i64>);

    /// Time passed. Pushes encoded [`flotilla_proto::command::Command`]s that the leader should propose. `leading` is set
    /// from the time on at which an entry of that term is applied. What other threads propose after they saw an effect
    /// of this call comes later in the log.
    fn tick(&self, context: TickContext, proposals: &mut Vec<Bytes>);

    /// As [`LeaseSink::tick`]. It asks `may_expire` before it proposes expiries.
    fn tick_if(
        &self,
        context: TickContext,
        proposals: &mut Vec<Bytes>,
        may_expire: &mut dyn FnMut() -> bool,
    ) {
        let _ = may_expire;
        self.tick(context, proposals);
    }

    /// So many milliseconds of a lease's checkpoint have passed already.
    fn spent(&self, _id: i64, _ms: u32) {}

    /// The next tick at which [`LeaseSink::tick`] has something to do.
    fn next_deadline(&self) -> Option<u64>;

    /// Where the state machine notes the entries that wait during a pause. Without it, renewals wait for them.
    fn backlog(&self) -> Option<&Backlog> {
        None
    }
}

/// What happened to a lease.
#[derive(Clone, Debug)]
pub(crate) enum LeaseNews {
    Granted(LeaseInfo),
    Revoked(i64),
    Checkpointed(i64, Option<i64>),
    Spent(i64, u32),
}

/// Who hears of what was applied.
#[derive(Clone)]
pub struct Sinks {
    /// The watch hub.
    pub events: Arc<dyn EventSink>,
    /// The lessor.
    pub leases: Arc<dyn LeaseSink>,
}

impl fmt::Debug for Sinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sinks").finish_non_exhaustive()
    }
}

/// What applied state says of the members, as of one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberTable {
    /// All that was applied up to here is in it.
    pub index: Index,
    /// What is known of each; a member that began with the cluster and never served has no row.
    pub rows: BTreeMap<NodeId, PublishMember>,
    /// Those that were removed, and by which request; never given out again.
    pub removed: BTreeMap<NodeId, u64>,
    /// The newest membership of an applied entry; none while the first one is in force.
    pub membership: Option<Membership>,
}

impl MemberTable {
    /// True when one of the URLs is that of another member than `id`.
    #[must_use]
    pub(crate) fn is_taken(&self, urls: &[String], id: NodeId) -> bool {
        let others = self.rows.iter().filter(|(other, _)| **other != id);
        let mut taken = others.flat_map(|(_, row)| &row.peer_urls);
        taken.any(|url| urls.contains(url))
    }
}

/// The keyspaces beside the default one, by name.
pub type KeyspaceTable = BTreeMap<String, Keyspace>;

/// What applying a command gave. Headers carry the revision only; the front end fills in the rest.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandResult {
    /// Answer to a put.
    Put(PutResponse),
    /// Answer to a delete.
    DeleteRange(DeleteRangeResponse),
    /// Answer to a transaction.
    Txn(TxnResponse),
    /// Answer to a compaction.
    Compact(CompactionResponse),
    /// Answer to a grant.
    LeaseGrant(LeaseGrantResponse),
    /// Answer to a revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// Answer to raising or clearing an alarm.
    Alarm(AlarmResponse),
    /// Answer to a change of users and roles; the token is of who asked for one.
    Auth(AuthenticateResponse),
    /// Answer to the operations of one of Consul's clients.
    Consul(crate::consul::Answer),
    /// Whether an entry of a range did what it says.
    Range(bool),
    /// For commands and entries that nobody waits for.
    None,
}

/// The output of one entry.
pub type CommandOutput = Result<CommandResult, Error>;
