//! Protocol levels: one number that says what a member understands.
//!
//! A member announces its level in the transport's hello. Nothing new may enter a command, a record or the state hash until all members
//! understand it: an older one would drop it, and the corruption check would call that member damaged.
//!
//! Every member has [`Level::FLOOR`], whatever `PEERS` says. This version refuses lower peers, and its hello makes the others do the same.
//! A higher level takes two steps:
//!
//! 1. A member records the level in `PEERS` once all others have announced it. From then on it refuses lower ones.
//! 2. The member that needs the level asks the others to record it, until a member list that a majority confirmed has none left to ask
//!    (`ranged/upgrade.rs`). A member that is added later learns the level from its first hello, before anything of the log.
//!
//! A member with a new data directory begins step 1 by itself, so a cluster that is created at this version has nothing to upgrade.
//! A crash in between leaves members that have recorded a level which nothing uses yet. The next use asks again.
//!
//! Levels do not protect the data directory from older binaries. Its format does, which each start raises before it meets a peer.
//!
//! To add something, take the next number here, and keep reading what was sent and written before.

use std::fmt;

/// A level. Each includes those below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

impl Level {
    /// That of release `f57ce735`, the oldest version that can share a cluster with this one.
    pub const FLOOR: Self = Self(16);
    /// The member proves its key to its peers, and knows the layouts of maps and keyspaces with a fixed number of replicas.
    pub const SAFE_DEFAULTS: Self = Self(17);
    /// That of this version.
    pub const NEWEST: Self = Self::SAFE_DEFAULTS;
}

/// Why a level cannot be recorded. Each variant has the details, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LevelError {
    /// A member lacks the level, and must be upgraded.
    OlderMember(String),
    /// A member's disk is full.
    NoSpace(String),
    /// A member is unreachable or busy, or the cluster has no leader. A retry may succeed.
    Unavailable(String),
}

impl LevelError {
    /// Members send a refusal only as text, and `f57ce735` has the same words for this one.
    pub const OLDER: &str = "runs an older version: upgrade it";

    /// The same cause with another text.
    pub fn reworded(mut self, reword: impl FnOnce(&str) -> String) -> Self {
        let (Self::OlderMember(text) | Self::NoSpace(text) | Self::Unavailable(text)) = &mut self;
        *text = reword(text);
        self
    }
}

impl fmt::Display for LevelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::OlderMember(text) | Self::NoSpace(text) | Self::Unavailable(text)) = self;
        f.write_str(text)
    }
}

impl std::error::Error for LevelError {}
