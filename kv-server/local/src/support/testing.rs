//! Seeded bugs of the node and the library. They exist only with the feature `seeded-bugs`, on the thread that asks for one.

/// A bug that the power losses in `tests/faults` must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A backup of one keyspace includes unsynced writes.
    BackupBeforeSync,
    /// A backup archive includes unsynced writes.
    ArchiveBeforeSync,
    /// A watch delivers unsynced writes.
    WatchBeforeSync,
    /// An iterator over the history returns unsynced writes.
    HistoryBeforeSync,
    /// Syncs stay deferred while the library serves clients.
    ServingDefersSyncs,
    /// Syncs stay deferred while the library listens for peers.
    ListeningDefersSyncs,
}

raft_log::bug_switch!(Bug);

/// Whether this bug is switched on.
#[inline]
#[must_use]
pub fn is_on(asked: Bug) -> bool {
    bug(asked)
}
