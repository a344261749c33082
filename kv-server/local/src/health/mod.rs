//! Whether this member and its cluster are well: one verdict, for the terminal, pages, metrics and programs alike.
//!
//! ```text
//! node ── Sample ──> Judge, by the table of rules ──> Health ──> Node::health, pages, metrics
//!                      │                                └──> Report to the other members, whose reports are part of their samples
//!                      └──> events, in memory and in the file EVENTS
//! ```
//!
//! A member that is linked to others, as a server is, looks once a second, on a thread of its own. One that is alone in a program
//! looks when it is asked, and costs nothing until then. `monitor` decides that and has the clock; `judge` gets samples and times from
//! its caller, and so does a test.
//!
//! Nothing here is durable or decides anything about data. Whatever fails leaves a gap in what is told, and no more.

pub mod backups;
pub mod events;
mod judge;
mod measures;
mod monitor;
pub mod quorum;
pub mod redundancy;
pub mod report;
mod rules;
mod sample;
mod sentences;
mod sources;
pub mod sync_times;
#[cfg(test)]
mod tests;
mod verdict;
mod window;

use std::time::{Duration, SystemTime};

use raft_log::NodeId;

pub use events::Event;
pub use events::Events;
pub use judge::Judge;
pub use monitor::{LOOK_EVERY, Monitor, lock};
pub use rules::{Grade, Hold, RULES, Rule, Severity, rule};
pub use sample::BadLink;
pub use sample::{CallFigures, Figures, KeyspaceSample, MemberSample, Moment, Sample};
pub use sentences::listed;
pub use sentences::spell;
pub use sources::Source;
pub use sync_times::Counters;

/// The one word for a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overall {
    /// Nothing is to be done.
    #[default]
    Healthy,
    /// It serves, and somebody should look.
    Degraded,
    /// A keyspace takes no writes.
    Unavailable,
}

impl Overall {
    /// The word.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A cluster as one of its members sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Health {
    /// The one word for it.
    pub overall: Overall,
    /// Why, and what it means for clients now.
    pub verdict: String,
    /// What it would mean if one more member failed; empty where that changes nothing.
    pub effect: String,
    /// How many members may fail before a keyspace, or one of its ranges, accepts no writes.
    pub may_fail: usize,
    /// How many voters there are.
    pub voters: usize,
    /// What somebody should look at, the gravest first.
    pub active_alerts: Vec<Alert>,
    /// What it does.
    pub performance: Performance,
    /// All members, by name.
    pub members: Vec<Member>,
    /// All keyspaces, the default one first.
    pub keyspaces: Vec<Keyspace>,
    /// When this was so.
    pub as_of: SystemTime,
}

/// Something that somebody should look at.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Alert {
    /// The name of its rule, for programs.
    pub name: &'static str,
    /// The same for people.
    pub title: &'static str,
    /// How soon somebody should look.
    pub severity: Severity,
    /// Since when.
    pub since: SystemTime,
    /// The member, keyspace or method that it is about; empty for the cluster.
    pub subject: String,
    /// The fact.
    pub what: String,
    /// Its meaning for clients.
    pub effect: String,
    /// What to do.
    pub advice: String,
    /// A command that shows more; empty where there is none.
    pub command: &'static str,
    /// It is the alarm NOSPACE.
    lacks_space: bool,
}

impl Alert {
    /// The library's alert about a keyspace whose history exceeds its data.
    #[doc(hidden)]
    #[must_use]
    pub fn of_history(history_bytes: u64, data_bytes: u64) -> Self {
        let (history, data) = (history_bytes >> 20, data_bytes >> 20);
        Self {
            name: "history-large",
            title: "History takes more space than the data",
            severity: Severity::Warning,
            since: SystemTime::UNIX_EPOCH + crate::support::clock::today(),
            subject: String::new(),
            what: format!("the keyspace's old values and its records of changed keys take {history} MiB, and its data takes {data} MiB"),
            effect: "the directory is larger than it needs to be, unless the program reads the past or resumes watches".to_owned(),
            advice: "open the database with `Options::history(Keep::None)` or `Keep::Bytes`, and call `Db::shrink`".to_owned(),
            command: "",
            lacks_space: false,
        }
    }
}

/// What a cluster does.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Performance {
    /// The name of the leader of the default keyspace.
    pub current_leader: Option<String>,
    /// The term in which it leads.
    pub term: u64,
    /// Keys written and deleted in a second, in all keyspaces.
    pub writes_per_second: f64,
    /// Keys and ranges read in a second, at all members that answer.
    pub reads_per_second: f64,
    /// How long half of the writes of clients take; none without any.
    pub put_p50: Option<Duration>,
    /// The same for 99 of 100.
    pub put_p99: Option<Duration>,
}

/// What a member is to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It leads the default keyspace.
    Leader,
    /// It follows, and votes.
    Follower,
    /// It follows, and has no vote.
    Learner,
    /// It does not answer.
    Silent,
}

impl Role {
    /// The word for it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Silent => "silent",
        }
    }
}

/// A member, as it said last.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its name, or its id while it has none.
    pub name: String,
    /// It is the one that tells.
    pub here: bool,
    /// What it is to the cluster.
    pub role: Role,
    /// How old the rest is; none where it said nothing yet, or has a version that does not.
    pub age: Option<Duration>,
    /// Entries that it lacks, where that is known.
    pub behind: Option<u64>,
    /// How long 99 of 100 syncs of its log took lately.
    pub sync_p99: Option<Duration>,
    /// How long the newest message took there and back.
    pub round_trip: Option<Duration>,
    /// Bytes that its disk has left.
    pub disk_free: Option<u64>,
    /// Bytes of memory that its process takes, where a server tells it.
    pub memory: Option<u64>,
    /// Its version.
    pub version: Option<String>,
    /// Time since its start.
    pub up: Option<Duration>,
    /// Where clients reach it.
    pub endpoint: Option<String>,
    /// Why it cannot be reached.
    pub trouble: Option<String>,
}

/// A keyspace.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// The name of its leader.
    pub leader: Option<String>,
    /// Bytes that count for its quota.
    pub bytes: u64,
    /// 0 for none.
    pub quota_bytes: u64,
    /// Keys and ranges read at this member in a second, and keys written and deleted.
    pub requests_per_second: f64,
}
