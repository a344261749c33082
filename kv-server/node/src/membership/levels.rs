//! What members understand, as one number: the list of levels, and how all members come to have one.
//!
//! A member tells its level in the hello of the transport. Nothing new may enter a command, a record or the state hash until all members
//! understand it: an older one would drop it, and the comparison of states would call that member damaged. So before that
//!
//! 1. each member notes the level in `PEERS`, once it was told by all others that they have it. From then on it refuses lower ones. For a
//!    level that changes what the log holds, `IDENTITY` gets a format first that older versions refuse;
//! 2. the member that needs the level asks the others to, until a look at the members that a majority confirmed finds none that has not
//!    answered (`settling.rs`). A member that was added after that look hears of the level in the first hello, before anything of the log.
//!
//! A member with a new data directory begins step 1 by itself, so a cluster that is created at this version has nothing to upgrade.
//!
//! A crash in between leaves members that have noted a level which nothing uses yet. It is asked for again.
//!
//! To add something, take the next number here, and go on reading what was sent and written before.

use bytes::Bytes;
use multiraft::HostError;
use prost::Message;

use flotilla_proto::command::KeyspaceKind;
use flotilla_proto::peer::LevelAnswer;

/// A level. Each includes those below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

impl Level {
    /// That of the first release, `eb54525`, and of all versions that tell none.
    pub const FIRST_RELEASE: Self = Self(0);
    /// The member tells its level, and refuses members below the one that all had.
    pub const TOLD: Self = Self(1);
    /// The member knows keyspaces of Consul's kind.
    pub const CONSUL: Self = Self(2);
    /// The member knows ranged keyspaces.
    pub const RANGED: Self = Self(3);
    /// The member holds only those ranges that the map names for it.
    pub const PLACED: Self = Self(4);
    /// The member does not serve a ranged keyspace that is being restored, and transfers its leaderships when asked to before its removal.
    pub const RESTORES: Self = Self(5);
    /// The member knows SQL databases: it refuses other writes to their keyspaces, and serves their reads and locks.
    pub const SQL: Self = Self(6);
    /// The member serves the changes of its ranges. Feeds write nothing, so they do not need this level to be noted.
    pub const FEEDS: Self = Self(7);
    /// The member obeys the quotas of ranged keyspaces and the zones of members, and compares and repairs the replicas of ranges.
    pub const PARITY: Self = Self(8);
    /// The member takes part in the cuts of backups, and starts keyspaces that another member has restored. Only the latter needs this
    /// level to be noted.
    pub const BACKUPS: Self = Self(9);
    /// The member knows the SQL types `bit`, `timetz` and `jsonpath`, and the current rules of stored expressions.
    pub const SQL_RULES: Self = Self(10);
    /// The member knows the uploads and interval locks of large transactions.
    pub const UPLOADS: Self = Self(11);
    /// The member lists and signals its SQL sessions for others, and knows the buckets of advisory locks. This level need not be noted.
    pub const COMBINED_CALLS: Self = Self(12);
    /// The member knows stores, which hold only ranges, and merges of ranges.
    pub const GROWTH: Self = Self(13);
    /// The member knows SQL's roles, routines, triggers, domains, composite types and inverted indexes.
    pub const SQL_OBJECTS: Self = Self(14);
    /// The member knows barriers in the lock service, locks SQL's descriptors apart from their tables, and obeys delete-only indexes.
    #[doc(hidden)]
    pub const SQL_ONLINE: Self = Self(15);
    /// The member knows the entries of the library's transactions: write locks, drafts, range conditions and deadlines. It also
    /// knows the entry for a change of SQL roles.
    #[doc(hidden)]
    pub const LIBRARY: Self = Self(16);
    /// The member knows the commands and records that format 12 adds to access control and retention.
    #[doc(hidden)]
    pub const SAFE_DEFAULTS: Self = Self(17);
    /// That of this version.
    pub const NEWEST: Self = Self::SAFE_DEFAULTS;

    /// The one that a keyspace of a kind needs.
    pub(crate) fn of(kind: KeyspaceKind) -> Self {
        match kind {
            KeyspaceKind::Etcd => Self::FIRST_RELEASE,
            KeyspaceKind::Consul => Self::CONSUL,
            KeyspaceKind::Map => Self::PLACED,
        }
    }

    /// The format that a data directory needs once all members have this level, so that older versions do not open it.
    pub(crate) fn format(self) -> u32 {
        match self {
            level if level >= Self::SAFE_DEFAULTS => 12,
            level if level >= Self::LIBRARY => 11,
            level if level >= Self::UPLOADS => 10,
            level if level >= Self::PARITY => 7,
            level if level >= Self::SQL => 6,
            level if level >= Self::RESTORES => 3,
            level if level >= Self::CONSUL => 2,
            _ => 1,
        }
    }
}

/// Decodes a member's response to a `LevelCall`. The error says why the member has not noted the level.
pub(crate) fn understood(answer: Result<Bytes, HostError>) -> Result<(), String> {
    let answer = match answer {
        Err(HostError::Timeout) => return Err("it does not respond".to_owned()),
        answer => answer.map_err(|error| error.to_string())?,
    };
    match LevelAnswer::decode(answer) {
        Ok(LevelAnswer { refusal }) if refusal.is_empty() => Ok(()),
        Ok(LevelAnswer { refusal }) => Err(refusal),
        Err(error) => Err(format!("cannot decode its response: {error}")),
    }
}
