//! What the demo and its members say to each other, in lines of JSON: orders on a member's standard input, its story on its standard
//! output.

use std::collections::BTreeMap;

use multiraft::tap::{Event, Faults};
use serde::{Deserialize, Serialize};

/// What a member is told.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Order {
    /// This is wrong with its network, and nothing else.
    Network(Faults),
    /// Each sync of its log takes so many milliseconds longer.
    Disk(u64),
    /// Tell when this is read: by then the two above are in effect.
    Answer(u64),
    /// Write so many keys with values of so many bytes, without a client between.
    Fill {
        keyspace: String,
        keys: u64,
        bytes: usize,
    },
    /// Register a keyspace.
    Keyspace(String),
    /// Hand the lead of a keyspace over to a member.
    HandOver { keyspace: String, to: String },
}

/// What a member tells.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Told {
    Event(Event),
    Status(Status),
    /// The end of its log.
    Tail(Vec<Cell>),
    /// Clients are served.
    Serves,
    /// The order to answer, with its number.
    Obeyed(u64),
    /// So many of the keys of [`Order::Fill`] are saved; it was the last order of its kind.
    Filled(u64),
}

/// How a member is. Members have names here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) id: u64,
    pub(super) term: u64,
    /// As far as it knows.
    pub(super) leader: Option<String>,
    /// Its log begins after this entry.
    pub(super) base: u64,
    /// The last entry of its log, and the last that it knows to be committed.
    pub(super) last: u64,
    pub(super) commit: u64,
    pub(super) voters: Vec<String>,
    /// A tick that moves with each sign of life of a leader, and how many milliseconds without one it waits until it campaigns.
    pub(super) campaign: Option<(u64, u64)>,
    /// Of late, in microseconds.
    pub(super) sync_us: u64,
    /// Why the others refuse it.
    pub(super) refusal: Option<String>,
    /// The other keyspaces, with their leaders.
    pub(super) keyspaces: BTreeMap<String, Option<String>>,
    /// Syncs of its log, and entries in it, of all keyspaces since its start.
    pub(super) syncs: u64,
    pub(super) entries: u64,
}

/// An entry of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cell {
    pub(super) index: u64,
    pub(super) term: u64,
    /// The key that it writes, or what else it does.
    pub(super) text: String,
}
