//! The result of a list of operations: the rows that they gave, or the reasons why they were refused.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_proto::consul::{Check, Document, Entry, Node, Service, Session};

/// The outcome of a list of operations: the rows that they gave, in order, or all that was wrong; nothing has changed then.
pub type Answer = Result<Vec<Row>, Vec<Refusal>>;

/// A row that an operation gives: as it is after it. Removals and checks of indexes, sessions and absence give none.
#[derive(Clone, Debug, PartialEq)]
pub enum Row {
    /// A key. Its value is there only if the operation reads.
    Key(Bytes, Entry),
    /// A node.
    Node(Arc<Node>),
    /// A service of a node.
    Service(Arc<Service>),
    /// A check.
    Check(Arc<Check>),
    /// A session.
    Session(Arc<Session>),
    /// A document.
    Document(Arc<Document>),
}

/// An operation that cannot be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Its place in the list.
    pub operation: usize,
    /// The reason.
    pub why: Why,
}

/// The reason why an operation cannot be done.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Why {
    /// The row has another index than the one to compare: of `CAS` and `DELETE_CAS`.
    OtherIndex,
    /// The key has another index than the one of `CHECK_INDEX`.
    NotAtIndex {
        /// The key's.
        current: u64,
        /// The one that it should have.
        wanted: u64,
    },
    /// Another session holds the key.
    Locked,
    /// The key was held by a session that ended, and may not be taken yet.
    Delayed,
    /// The session does not hold the key.
    NotHeld,
    /// Another session holds the key than the one of `CHECK_SESSION`, or nobody.
    OtherHolder {
        /// The session that holds it; empty for none.
        current: String,
        /// The one that should.
        wanted: String,
    },
    /// There is a key of that name.
    Exists,
    /// There is no such row.
    Missing,
    /// There is no session of that id.
    NoSession(String),
    /// The session has the id of another one.
    SessionExists,
    /// There is no node of that name.
    NoNode(String),
    /// There is no service of that id on the node.
    NoService(String),
    /// There is no check of that id on the node.
    NoCheck(String),
    /// A session cannot be bound to a check that is critical.
    Critical(String),
    /// Another node has the id.
    NodeIdTaken {
        /// The id.
        id: String,
        /// The node that has it.
        node: String,
    },
    /// A name, an id or something else that must be there is empty.
    Empty(&'static str),
    /// A name or an id is longer than the engine's keys allow: 32,000 bytes for a key, 16,000 for everything else. Or the trees that a list
    /// reads have more than 64 MiB together.
    TooLong(&'static str),
    /// The catalog has as many bytes as it may.
    Full,
    /// No restore of that id is under way: another one has begun since.
    OtherRestore,
    /// The data to restore is no state of a keyspace.
    Damaged(&'static str),
}
