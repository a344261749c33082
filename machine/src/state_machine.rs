//! The seam between a group and what it replicates.

use std::error::Error;
use std::fmt;

use bytes::Bytes;

use raft_log::{Entry, Index, Term};

use crate::Membership;

/// Where a state machine stands: the last entry that it has applied, and what that implies for Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied index.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The newest membership change at or below `index`, and its index; none when no applied entry was one.
    pub membership: Option<(Index, Membership)>,
}

/// What a state machine is told about time and role on each tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TickContext {
    /// Ticks of 10 ms since this process opened the group.
    pub tick: u64,
    /// The term in which this member leads and has committed an entry of its own, if it does.
    pub leading: Option<Term>,
}

/// An error after which a state machine cannot go on: the member stops, because going on would let replicas diverge.
/// Errors that belong to one command are part of its output instead.
#[derive(Debug)]
pub struct ApplyError(pub Box<dyn Error + Send + Sync>);

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the state machine cannot apply: {}", self.0)
    }
}

impl Error for ApplyError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.0.as_ref())
    }
}

/// Why a state machine cannot apply the next entry now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pause {
    /// Another thread computes the entry's effect.
    Working,
    /// The disk is full.
    Full,
    /// The entry's effect does not fit on the disk.
    Starved,
    /// The entry needs damaged data. Only the group sets this, after [`StateMachine::roll_back`].
    Damaged,
}

/// What a group replicates.
///
/// Applying is deterministic: the same entries give the same logical state and the same outputs on every member and
/// in every run. It reads no clock and no random number, and iterates no hash map.
///
/// The default methods suit a state machine that applies every entry at once. A wrapper must forward all of them: let
/// `#[deny(clippy::missing_trait_methods)]` check that.
pub trait StateMachine: Send + 'static {
    /// What applying a command gives back to whoever proposed it.
    type Output: Send + 'static;

    /// Where the state machine stands now, read at open: after a crash that is some earlier batch.
    fn applied(&self) -> Applied;

    /// The applied index that would survive a crash now. The log may be purged up to it.
    fn durable_index(&self) -> Index;

    /// Asks that what is applied becomes durable soon, in the background.
    fn request_persist(&mut self);

    /// Applies contiguous committed entries, the first at `applied().index + 1`, as one atomic step or as several, each
    /// with its applied index. Pushes exactly one output per entry, in order, also for entries without a command (empty
    /// payloads and membership changes), whose output nobody reads.
    /// `membership` has the membership that a [`raft_log::EntryKind::Config`] entry among them leads to.
    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<(), ApplyError>;

    /// As [`StateMachine::apply`], but it may stop early to bound its work: the outputs say how many entries it has applied. The next call
    /// starts with the first of the others. Returns about how many keys it has touched. `is_alone` says that the group has no other member.
    fn apply_some(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
        is_alone: &dyn Fn() -> bool,
    ) -> Result<usize, ApplyError> {
        let (_, before) = (is_alone, outputs.len());
        self.apply(entries, membership, outputs)?;
        assert_eq!(
            outputs.len() - before,
            entries.len(),
            "a state machine gives one output per entry"
        );
        Ok(0)
    }

    /// Why [`StateMachine::apply_some`] must not be called now. The group asks again at each tick.
    fn pause(&mut self) -> Option<Pause> {
        None
    }

    /// About how many bytes of free disk space would end a pause.
    fn space_needed(&self) -> u64 {
        0
    }

    /// Gives up the entry of a [`Pause::Starved`], and returns the output that rejects it.
    fn abandon(&mut self) -> Option<Self::Output> {
        None
    }

    /// Shows committed entries that wait during a pause, in order. It starts over whenever an entry has been applied.
    /// False if the state machine ignores them.
    fn preview(&mut self, entries: &[Entry]) -> bool {
        let _ = entries;
        false
    }

    /// Announces the entries that follow the applied ones while the disk writes them, so that their work can be done meanwhile. They are
    /// neither durable nor committed, and other entries may be applied instead: nothing of them may become visible or durable.
    fn prepare(&mut self, entries: &[Entry]) {
        let _ = entries;
    }

    /// Called in a group of one member after [`StateMachine::apply`] has failed for these entries. If other entries may still succeed,
    /// it discards the unfinished step, and returns the output for a command that is rejected for this error.
    fn roll_back(&mut self, error: &ApplyError, entries: &[Entry]) -> Option<Self::Output> {
        let _ = (error, entries);
        None
    }

    /// Called once per tick that is not skipped. Pushes the commands that the leader should propose now, such as the
    /// expiry of leases; they are dropped when this member does not lead, or a full disk has no room for them.
    fn tick(&mut self, context: TickContext, proposals: &mut Vec<Bytes>);

    /// Why the state machine cannot go on since the last [`StateMachine::tick`], if so. The group fails with it.
    fn take_failure(&mut self) -> Option<ApplyError> {
        None
    }

    /// The next tick at which [`StateMachine::tick`] has something to do; idle stretches are skipped up to it.
    fn next_deadline(&self) -> Option<u64>;
}
