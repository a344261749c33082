//! A group in the log: its creation, its memberships, and whether it fits its state machine.

use std::collections::VecDeque;
use std::error::Error;
use std::fmt;

use raft_log::{
    Base, EntryKind, GroupId, GroupInfo, HardState, Index, Log, LogError, Record, Term, WriteBatch,
};

use crate::Membership;

/// Bytes of entries that a start reads at once to find membership changes, plus one entry.
const SCAN_BYTES_MAX: usize = 1 << 20;

/// Why a group cannot be opened.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// The log has no such group.
    NoGroup(GroupId),
    /// The log failed, or holds damage.
    Log(LogError),
    /// The membership in the group's base, or in an entry, cannot be read.
    Membership(GroupId, Index),
    /// The state machine has applied entries that the log does not have: the log lost acknowledged data.
    LogEndsBelowApplied {
        /// The group.
        group: GroupId,
        /// The last index in the log.
        last: Index,
        /// The applied index.
        applied: Index,
    },
    /// The log begins above what the state machine has: entries are missing between them.
    StateBelowBase {
        /// The group.
        group: GroupId,
        /// The log's base.
        base: Index,
        /// The applied index.
        applied: Index,
    },
    /// The log and the state machine disagree about the term of the last applied entry.
    TermMismatch {
        /// The group.
        group: GroupId,
        /// The applied index.
        applied: Index,
        /// The term in the log.
        in_log: Option<Term>,
        /// The term that the state machine recorded.
        in_state: Term,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoGroup(group) => write!(f, "the log has no group {group}"),
            Self::Log(error) => error.fmt(f),
            Self::Membership(group, index) => {
                write!(
                    f,
                    "group {group}: the membership at index {index} cannot be decoded"
                )
            }
            Self::LogEndsBelowApplied {
                group,
                last,
                applied,
            } => write!(
                f,
                "group {group}: the log ends at index {last}, but the state machine has applied index {applied}: \
                 acknowledged entries are missing from the log; restore the log directory from a backup"
            ),
            Self::StateBelowBase {
                group,
                base,
                applied,
            } => write!(
                f,
                "group {group}: the log begins after index {base}, but the state machine has only applied index \
                 {applied}: restore the engine directory from a backup"
            ),
            Self::TermMismatch {
                group,
                applied,
                in_log,
                in_state,
            } => write!(
                f,
                "group {group}: the entry at index {applied} has term {} in the log and term {in_state} in the state \
                 machine: the log and engine directories do not belong together",
                in_log.map_or_else(|| "none".to_owned(), |term| term.to_string())
            ),
        }
    }
}

impl Error for OpenError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Log(error) => Some(error),
            _ => None,
        }
    }
}

impl From<LogError> for OpenError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Creates a group with its first membership, durably. Does nothing when the log has the group already, so that a crash
/// between this and whatever records that it happened is harmless.
pub fn bootstrap(
    log: &Log,
    group: GroupId,
    creation: u64,
    membership: &Membership,
) -> Result<(), LogError> {
    bootstrap_after(log, group, creation, membership, (Index::ZERO, Term::ZERO))
}

/// As [`bootstrap`], for a group that begins with a state: its log begins after an entry that no member has. The state machine must stand at
/// that entry, durably. A member without the state begins by [`bootstrap`], and gets a snapshot.
pub fn bootstrap_after(
    log: &Log,
    group: GroupId,
    creation: u64,
    membership: &Membership,
    (index, term): (Index, Term),
) -> Result<(), LogError> {
    if log.group(group).is_some() {
        return Ok(());
    }
    let mut batch = WriteBatch::new();
    let membership = membership.encode();
    let base = Base {
        index,
        term,
        creation,
        membership,
    };
    batch.push(group, Record::Compact(base));
    if index > Index::ZERO {
        let (vote, commit) = (None, index);
        batch.push(group, Record::HardState(HardState { term, vote, commit }));
    }
    let ticket = log.submit(batch)?;
    log.wait(ticket)
}

/// The newest membership of which a group's log tells: the one in force, whether or not it is committed.
///
/// # Errors
/// The log has no such group, fails, or holds a membership that cannot be read.
pub fn newest_membership(log: &Log, id: GroupId) -> Result<Membership, OpenError> {
    let info = log.group(id).ok_or(OpenError::NoGroup(id))?;
    let base = memberships(id, &info, None)?;
    let above = changes(log, id, info.base.index.next(), info.last_index)?;
    let newest = base.into_iter().chain(above).next_back();
    Ok(newest.expect("the base has a membership").1)
}

/// Checks that the log and a state machine that has applied this entry belong together.
pub fn check_fit(
    group: GroupId,
    log: &Log,
    info: &GroupInfo,
    applied: Index,
    applied_term: Term,
) -> Result<(), OpenError> {
    if applied > info.last_index {
        return Err(OpenError::LogEndsBelowApplied {
            group,
            last: info.last_index,
            applied,
        });
    }
    if applied < info.base.index {
        return Err(OpenError::StateBelowBase {
            group,
            base: info.base.index,
            applied,
        });
    }
    let in_log = log.term_at(group, applied);
    if applied > Index::ZERO && in_log != Some(applied_term) {
        return Err(OpenError::TermMismatch {
            group,
            applied,
            in_log,
            in_state: applied_term,
        });
    }
    Ok(())
}

/// The membership of the base, and the newest one that the state machine has applied above it.
pub fn memberships(
    group: GroupId,
    info: &GroupInfo,
    applied: Option<(Index, Membership)>,
) -> Result<VecDeque<(Index, Membership)>, OpenError> {
    let base = info.base.index;
    let first = Membership::decode(&info.base.membership)
        .map_err(|_| OpenError::Membership(group, base))?;
    let newer = applied.filter(|(index, _)| *index > base);
    Ok(std::iter::once((base, first)).chain(newer).collect())
}

/// The memberships of entries that are in the log and not applied: they are in force already.
pub fn changes(
    log: &Log,
    group: GroupId,
    mut from: Index,
    last: Index,
) -> Result<Vec<(Index, Membership)>, OpenError> {
    let mut changes = Vec::new();
    while from <= last {
        let entries = log.entries(group, from..last.next(), SCAN_BYTES_MAX)?;
        for entry in entries
            .iter()
            .filter(|entry| entry.kind == EntryKind::Config)
        {
            let membership = Membership::decode(&entry.payload)
                .map_err(|_| OpenError::Membership(group, entry.index))?;
            changes.push((entry.index, membership));
        }
        from = entries
            .last()
            .expect("the log returns at least one entry of a range that it holds")
            .index
            .next();
    }
    Ok(changes)
}

/// Writes the entries after `applied` again, and waits for the sync, once twice `bytes` of the log follow them. The log removes only its
/// oldest segments, so the entries of a stopped group would otherwise keep all that other groups write later. The group must have one member.
///
/// Returns false if they are longer than `bytes`, or cannot be read.
#[must_use]
pub fn move_entries(log: &Log, group: GroupId, applied: Index, bytes: u64) -> bool {
    let may_move =
        log.last_before(group, bytes.saturating_mul(2)) > applied && log.shortage().is_none();
    let Some(info) = log.group(group).filter(|_| may_move) else {
        return true;
    };
    // One batch must replace them all. If they were too long, the moves of several groups would cause each other.
    let (first, last) = (applied.next(), info.last_index);
    let entries = log.entries(
        group,
        first..last.next(),
        usize::try_from(bytes).unwrap_or(usize::MAX),
    );
    let Some(entries) =
        (entries.ok()).filter(|all| all.last().is_some_and(|one| one.index == last))
    else {
        return false;
    };
    let mut batch = WriteBatch::new();
    batch.push(group, Record::Truncate(first));
    batch.push(group, Record::Entries(entries));
    // The log has the same entries with and without this batch. If it has failed, the next write reports that.
    let _ = log.write(batch);
    true
}
