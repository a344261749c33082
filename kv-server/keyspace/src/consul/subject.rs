//! What a query is about: it decides which changes end a wait, and which index the answer has.

use bytes::{BufMut, Bytes, BytesMut};

use super::Kind;
use crate::prefix::end_of_prefix;
use crate::watch::{End, KeyRange};

/// What a client asks for, and may wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A key.
    Key(Bytes),
    /// All keys that begin so.
    Tree(Bytes),
    /// The list of nodes, without what is on them.
    Nodes,
    /// A node with its services, checks and sessions.
    Node(String),
    /// All nodes, each as [`Self::Node`].
    EveryNode,
    /// The names of all services with the set of their tags.
    ServiceNames,
    /// The instances of a service with their health, and that of their nodes.
    Service(String),
    /// All services, each as [`Self::Service`].
    EveryService,
    /// All checks.
    Checks,
    /// All sessions.
    Sessions,
    /// All documents of a kind.
    Documents(Kind),
}

/// A byte for each list of changes. Rows about indexes have topics for their names, so these are part of a durable format.
const KEY: u8 = b'k';
const NODES: u8 = b'N';
const NODE: u8 = b'n';
const SERVICE_NAMES: u8 = b'S';
const SERVICE: u8 = b's';
const CHECKS: u8 = b'c';
const SESSIONS: u8 = b'e';
const DOCUMENTS: u8 = b'd';

fn topic(list: u8, name: &[u8]) -> Bytes {
    let mut topic = BytesMut::with_capacity(1 + name.len());
    topic.put_u8(list);
    topic.put_slice(name);
    topic.freeze()
}

impl Subject {
    /// Its name in the stored indexes. For a subject of many topics, such as a tree, their common prefix. A change is published under
    /// the same name, but with the name of a node or service in lower case.
    #[must_use]
    pub(crate) fn topic(&self) -> Bytes {
        match self {
            Self::Key(key) | Self::Tree(key) => topic(KEY, key),
            Self::Nodes => topic(NODES, b""),
            Self::Node(name) => topic(NODE, name.as_bytes()),
            Self::EveryNode => topic(NODE, b""),
            Self::EveryService => topic(SERVICE, b""),
            Self::ServiceNames => topic(SERVICE_NAMES, b""),
            Self::Service(name) => topic(SERVICE, name.as_bytes()),
            Self::Checks => topic(CHECKS, b""),
            Self::Sessions => topic(SESSIONS, b""),
            Self::Documents(kind) => topic(DOCUMENTS, &(*kind as i32).to_be_bytes()),
        }
    }

    /// The topic under which a change is published. It is never stored, so members of different versions need not agree on it.
    pub(crate) fn published_topic(&self) -> Bytes {
        match self {
            Self::Node(name) => topic(NODE, name.to_lowercase().as_bytes()),
            Self::Service(name) => topic(SERVICE, name.to_lowercase().as_bytes()),
            _ => self.topic(),
        }
    }

    /// The topics whose changes end a wait for it.
    #[must_use]
    pub fn topics(&self) -> KeyRange {
        let first = self.published_topic();
        match self {
            Self::Tree(_) | Self::EveryNode | Self::EveryService => {
                let end = end_of_prefix(&first).map_or(End::Open, End::Before);
                KeyRange::Range(first, end)
            }
            _ => KeyRange::Point(first),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_hears_of_its_keys_alone() {
        let tree = Subject::Tree(Bytes::from_static(b"a\xff")).topics();
        let key = |key: &'static [u8]| Subject::Key(Bytes::from_static(key)).topic();
        assert!(tree.contains(&key(b"a\xff")) && tree.contains(&key(b"a\xff\xff\xff")));
        assert!(!tree.contains(&key(b"a")) && !tree.contains(&key(b"b")));
        let all = Subject::Tree(Bytes::new()).topics();
        assert!(all.contains(&key(b"\xff\xff")) && all.contains(&key(b"")));
        assert!(
            !all.contains(&Subject::Nodes.topic()) && !all.contains(&Subject::Sessions.topic())
        );
    }
}
