//! A keyspace of Consul's kind: keys with indexes and locks, sessions, and a catalog of nodes, services and their health.
//!
//! One log entry holds a list of [operations](Operations) that take effect together. The keys are in the engine, one version of each;
//! everything else is also in memory, as a [`Catalog`] that each batch publishes. Whoever waits for a change names a [`Subject`], and
//! hears of it from [`Changes`].
//!
//! It knows nothing of HTTP, and it makes no texts for clients: [`Why`] is what `flotilla-consul` has words for.
//!
//! A build without the feature `full` has `absent.rs` in place of this module. That file lists all that the rest of the crate needs from here.

mod answer;
pub(crate) mod apply;
pub mod archive;
mod catalog;
mod changes;
mod item;
pub mod liveness;
mod subject;

use bytes::Bytes;

pub(crate) use crate::prefix::end_of_prefix;
pub use answer::{Answer, Refusal, Row, Why};
pub use archive::Archive;
pub use catalog::Catalog;
pub(crate) use changes::TOPICS_MAX;
pub use changes::{Change, Changes, Follower, News};
pub(crate) use item::{Item, NAME_BYTES_MAX};
pub use subject::Subject;

pub use flotilla_proto::consul::{
    Check, CheckOperation, Document, DocumentOperation, Entry, KeyOperation, Node, NodeOperation,
    Operation, Operations, RestoreOperation, Service, ServiceAddress, ServiceOperation, Session,
    Verb, document::Kind, key_operation::Verb as KeyVerb, operation::Op,
    restore_operation::Step as RestoreStep, session::Behavior,
};

/// The status of a check that holds.
pub const PASSING: &str = "passing";
/// The status of a check that holds no longer, or almost not.
pub const WARNING: &str = "warning";
/// The status of a check that does not hold. It ends the sessions that are bound to it.
pub const CRITICAL: &str = "critical";
/// The check that each member has; the leader decides on it.
pub const SERF_HEALTH: &str = "serfHealth";

/// Which keys to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyQuery {
    /// One key.
    One(Bytes),
    /// All keys that begin so; with nothing all keys.
    Tree(Bytes),
    /// Only the names of those, in order. With a separator each is cut behind the first one that comes after the prefix, and told once.
    Names {
        /// How they begin.
        prefix: Bytes,
        /// Empty for none.
        separator: Bytes,
    },
}

/// Keys that were read together.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeysRead {
    /// The keys in order, with their records. For [`KeyQuery::Names`] the records are empty.
    pub entries: Vec<(Bytes, Entry)>,
    /// The index of the answer; it is higher after each change of what was asked for.
    pub index: u64,
}
