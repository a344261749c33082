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
//! A crash in between leaves members that have noted a level which nothing uses yet. It is asked for again.
//!
//! To add something, take the next number here, and go on reading what was sent and written before.

use flotilla_proto::command::KeyspaceKind;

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
    /// That of this version.
    pub const NEWEST: Self = Self::PLACED;

    /// The one that a keyspace of a kind needs.
    pub(super) fn of(kind: KeyspaceKind) -> Self {
        match kind {
            KeyspaceKind::Etcd => Self::FIRST_RELEASE,
            KeyspaceKind::Consul => Self::CONSUL,
            KeyspaceKind::Map => Self::PLACED,
        }
    }

    /// Whether older versions must not open a data directory once all members have this level.
    pub(super) fn changes_the_log(self) -> bool {
        self >= Self::CONSUL
    }
}
