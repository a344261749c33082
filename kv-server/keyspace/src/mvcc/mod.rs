//! The MVCC store: revisions, ranges, transactions, leases' keys and compaction of history, over an ordered engine.
//!
//! [`KvStateMachine`] applies commands on the host thread and is the only writer. [`Store`] is the read side, for any
//! thread: a request reads one engine snapshot, and learns its revision from the meta record in it. [`Store::get`] usually needs one
//! lookup and no snapshot.
//!
//! It deliberately knows nothing of sockets, of deadlines (the lessor's) and of watchers (the hub's).
pub(crate) mod cache;
pub(crate) mod check;
pub(crate) mod compact;
pub(crate) mod compare;
mod copies;
pub(crate) mod cost;
pub(crate) mod entries;
mod footprint;
pub(crate) mod history;
#[cfg(feature = "full")]
pub(crate) mod list;
mod long_values;
pub(crate) mod order;
pub(crate) mod read;
mod response;
pub(crate) mod salvage;
pub(crate) mod walk;
#[cfg(feature = "full")]
mod watched;
pub(crate) mod write;

#[cfg(feature = "full")]
pub use crate::ranged as range;
pub use crate::state::admission::{
    COMPACT_ADVICE, Demand, SpaceLimits, is_short_of_space, reclaim_if_short, write_fits,
};
pub use crate::state::backlog::Backlog;
pub use crate::state::backup::{
    ARCHIVE_HEADER, Backup, BackupInfo, BackupReader, BackupSource, RestoreChange, backup_len,
    copy_restored, is_archive_file, is_bolt,
};
pub use crate::state::claims::{SpaceClaim, SpaceClaims};
pub use crate::state::full_disk::gives_space;
pub use crate::state::full_disk::passes_full_disk;
pub use crate::state::kinds::describe_entry;
pub use crate::state::linear::{BlindCommit, LinearMachine};
pub use crate::state::log_entry::change_roles;
pub use crate::state::log_entry::{FORGETS, call, set_forgets, stamp};
#[cfg(feature = "full")]
pub use crate::state::machine::KvStateMachine;
pub use crate::state::new_cluster::NewCluster;
pub use crate::state::nobody::Nobody;
pub use crate::state::options::KvOptions;
pub use crate::state::retention::{Cause, SaveSchedule, compaction};
pub use crate::state::state_check::{CheckSink, StateCut};
pub use crate::state::store::Retention;
pub use crate::state::store::Store;
pub use crate::state::survey::Survey;
pub use crate::state::tables::keyspaces::{
    KEYSPACES_MAX, MAP_NAME, ONLY_VOTER, check_keyspace_name, check_kind, check_name_of,
    first_members, group_of,
};
pub use crate::state::tally::Tally;
pub use crate::state::types::{
    CommandOutput, CommandResult, Event, EventKind, EventSink, KeyspaceTable, LeaseInfo, LeaseSink,
    MemberTable, RangePart, RevisionEvents, Sinks,
};
pub use cache::range_cache::RangeCache;
pub(crate) use check::may_put;
pub use check::{KEY_BYTES_MAX, check_delete, check_put, check_range, check_txn};
pub use copies::Copies;
pub use entries::{Entries, StoreSnapshot};
pub use footprint::Footprint;
pub use history::{Excerpt, History};
#[cfg(feature = "full")]
pub use list::Scan;
#[cfg(feature = "full")]
pub use watched::Watched;

#[cfg(test)]
mod tests;
