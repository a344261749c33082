//! A keyspace of Consul's kind: keys with indexes and locks, sessions, and a catalog of nodes, services and their health.
//!
//! One log entry holds a list of [operations](Operations) that take effect together. The keys are in the engine, one version of each;
//! everything else is also in memory, as a [`Catalog`] that each batch publishes. Whoever waits for a change names a [`Subject`], and
//! hears of it from [`Changes`].
//!
//! It knows nothing of HTTP, and it makes no texts for clients: [`Why`] is what `flotilla-consul` has words for.

mod answer;
pub(crate) mod apply;
pub mod archive;
mod catalog;
mod changes;
mod item;
#[doc(hidden)]
pub mod liveness;
mod subject;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use answer::{Answer, Refusal, Row, Why};
pub use archive::Archive;
pub use catalog::Catalog;
pub(crate) use changes::TOPICS_MAX;
pub use changes::{Change, Changes, Follower, News};
pub(crate) use item::{Item, NAME_BYTES_MAX};
pub use subject::Subject;
pub(crate) use subject::end_of_prefix;

pub use flotilla_proto::consul::{
    Check, CheckOperation, Document, DocumentOperation, Entry, KeyOperation, Node, NodeOperation,
    Operation, Operations, RestoreOperation, Service, ServiceAddress, ServiceOperation, Session,
    Verb, document::Kind, key_operation::Verb as KeyVerb, operation::Op,
    restore_operation::Step as RestoreStep, session::Behavior,
};

use crate::{Error, Keyspace};

/// The status of a check that holds.
pub const PASSING: &str = "passing";
/// The status of a check that holds no longer, or almost not.
pub const WARNING: &str = "warning";
/// The status of a check that does not hold. It ends the sessions that are bound to it.
pub const CRITICAL: &str = "critical";
/// The check that each member has; the leader decides on it.
pub const SERF_HEALTH: &str = "serfHealth";

/// A keyspace of Consul's kind, on behalf of one caller. Commands are `Op::Consul`, and their answers `CommandResult::Consul`.
pub trait ConsulKeyspace: Keyspace {
    /// Everything but the keys, as last applied here. It costs a reference count, and stays as it is.
    fn catalog(&self) -> Arc<Catalog>;

    /// Reads keys as last applied here: call [`Keyspace::fresh`] before for a linearizable answer.
    fn keys(&self, query: KeyQuery) -> impl Future<Output = Result<KeysRead, Error>> + Send;

    /// Runs operations that only read, as last applied here and without a command. All of them see one moment.
    fn look(&self, operations: Operations) -> impl Future<Output = Result<Answer, Error>> + Send;

    /// All of it as last applied here, to be kept by clients. [`RestoreOperation`]s put it in force again.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    fn archive(&self) -> Result<Box<dyn Archive>, Error>;

    /// The newest changes, as they come.
    fn changes(&self) -> &Arc<Changes>;

    /// The time since this member heard its leader: nothing if it leads itself.
    fn last_contact(&self) -> Duration;

    /// Gives a session's lease its full time again, as [`LinearKeyspace::keep_alive`](crate::LinearKeyspace::keep_alive).
    fn renew(&self, lease: i64) -> impl Future<Output = Result<Option<i64>, Error>> + Send;

    /// [`Keyspace::fresh`] and [`Self::renew`] in one call, which need not wait for entries that leave the session alone.
    #[doc(hidden)]
    fn renew_session(&self, lease: i64) -> impl Future<Output = Result<Option<i64>, Error>> + Send {
        async move {
            self.fresh().await?;
            self.renew(lease).await
        }
    }

    /// Reports heartbeats of client agents to the leader, and passes a read barrier. Returns the nodes that the leader refuses, because
    /// their expiry is in flight.
    #[doc(hidden)]
    fn renew_agents(
        &self,
        _nodes: Vec<String>,
    ) -> impl Future<Output = Result<Vec<String>, Error>> + Send {
        let text = "this keyspace does not support client agents";
        std::future::ready(Err(Error::Invalid(text.to_owned())))
    }

    /// The URLs at which a member serves this keyspace.
    #[doc(hidden)]
    fn client_urls(&self, _member: raft_log::NodeId) -> Vec<String> {
        Vec::new()
    }
}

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
