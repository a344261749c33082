//! The replicated state that all kinds of keyspace share: the state machine's frame, engine batches, snapshots, backups, and the
//! [`tables`] of members, users and leases.
//!
//! Each kind applies its own commands: `mvcc` those of etcd, `consul::apply` those of Consul, and `ranged` those of a range.
//! [`crate::mvcc`] re-exports the public items.

mod activity;
pub(crate) mod admission;
pub(crate) mod backlog;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod buffer;
pub(crate) mod canonical;
pub(crate) mod claims;
pub(crate) mod codec;
pub(crate) mod damage;
pub(crate) mod draft;
pub(crate) mod expiry;
pub(crate) mod flat_txn;
pub(crate) mod full_disk;
pub(crate) mod groups;
mod inlining;
pub(crate) mod install;
mod job;
pub(crate) mod kinds;
pub(crate) mod linear;
pub(crate) mod live;
pub(crate) mod log_entry;
pub(crate) mod lookups;
#[cfg(feature = "full")]
pub(crate) mod machine;
mod meta;
pub(crate) mod new_cluster;
pub(crate) mod nobody;
mod old_roles;
pub(crate) mod opened;
pub(crate) mod options;
mod prepared;
mod preview;
pub(crate) mod repair;
mod retained;
pub(crate) mod retention;
pub(crate) mod revisions;
#[cfg(test)]
pub(crate) mod rig;
pub(crate) mod size;
pub(crate) mod snapshot;
pub(crate) mod spill;
pub(crate) mod state_check;
pub(crate) mod store;
pub(crate) mod survey;
pub(crate) mod tables;
pub(crate) mod tally;
pub(crate) mod txn_entry;
pub(crate) mod types;
pub(crate) mod write_lock;
