//! Seeded bugs that omit a sync. `tests/bugs.rs` shows that the crash checks find each of them.
//!
//! Only this crate's tests have the switch. It belongs to a thread, so it affects only the stepped engines of one test.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// A commit names a table that is not synced.
    TableNotSynced,
    /// A commit names a table whose directory is not synced.
    DirectoryNotSynced,
    /// `ROOT` names an edit that is not synced.
    ManifestNotSynced,
    /// The open does not write `ROOT` again.
    OpenTrustsRoot,
}

#[cfg(test)]
thread_local! {
    pub(super) static SEEDED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Whether this bug is switched on.
#[cfg(test)]
pub(super) fn bug(which: Bug) -> bool {
    SEEDED.get() == Some(which)
}

#[cfg(not(test))]
#[inline(always)]
pub(super) const fn bug(_: Bug) -> bool {
    false
}
