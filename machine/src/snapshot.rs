//! A state machine whose whole state can be saved and replaced.

use std::io;

use bytes::Bytes;
use raft_log::snapshot::{RestorePoint, SnapshotStore};
use raft_log::{GroupId, Index, Log, SnapshotRef};

use crate::{ApplyError, StateMachine};

/// A consistent view of a whole state machine.
pub trait Cut: Send {
    /// Writes all of its state. Called once, by a task.
    ///
    /// # Errors
    /// Of the writer, and of reading the state.
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()>;
}

/// A state machine whose state can be taken out as a whole, and replaced by another's.
pub trait SnapshotState: StateMachine {
    /// The state as of [`StateMachine::applied`].
    fn cut(&self) -> Box<dyn Cut>;

    /// Begins to replace the state by that of `snapshot`, whose content is read from `content`. Until
    /// [`SnapshotState::install_step`] says that it is done the old state stays as it is, and nothing is applied.
    ///
    /// # Errors
    /// A content that does not belong to `snapshot`, or does not lie ahead of what is applied.
    fn begin_install(
        &mut self,
        snapshot: &SnapshotRef,
        content: Box<dyn io::Read + Send>,
    ) -> Result<(), ApplyError>;

    /// Goes on for a bounded time. True once the new state is in force, as a whole and at once.
    ///
    /// # Errors
    /// Of the content and of the engine. The state is the old one.
    fn install_step(&mut self) -> Result<bool, ApplyError>;

    /// True while the next step has to wait for a task, which it looks for at the next tick. Never, unless this is
    /// implemented.
    fn install_waits(&self) -> bool {
        false
    }

    /// The part of the state that a [store](crate::store_members) gets. None if it gets all.
    fn cut_for_stores(&self) -> Option<Box<dyn Cut>> {
        None
    }

    /// Reduces the payload of an entry to its effect on that part.
    fn entry_for_stores(&self, _payload: &mut Bytes) {}
}

/// Replaces a state machine's state by a snapshot of the store, all at once: for a start, before anything is served.
///
/// # Errors
/// As for [`SnapshotState`], and of the store.
pub fn install<S: SnapshotState>(
    machine: &mut S,
    store: &SnapshotStore,
    group: GroupId,
    snapshot: &SnapshotRef,
) -> Result<(), ApplyError> {
    let reader = store.open_snapshot(group, snapshot);
    let reader = reader.map_err(|error| ApplyError(Box::new(error)))?;
    machine.begin_install(snapshot, Box::new(reader))?;
    while !machine.install_step()? {}
    Ok(())
}

/// For a start, after the log and the snapshots were recovered and before the group is opened: when the log begins after
/// what the state machine has applied, the state is taken from the snapshot that the log refers to. Says which one that
/// was; none when the log has all that follows the state, or when no snapshot would do, which opening the group reports.
///
/// # Errors
/// As for [`install`], and of looking at the snapshots: when none would do, what is wrong with the newest.
pub fn restore<S: SnapshotState>(
    machine: &mut S,
    log: &Log,
    store: &SnapshotStore,
    group: GroupId,
) -> Result<Option<SnapshotRef>, ApplyError> {
    let begins_behind = |base: Index| base > machine.applied().index;
    if !log
        .group(group)
        .is_some_and(|info| begins_behind(info.base.index))
    {
        return Ok(None);
    }
    let point = store.restore(log, group);
    match point.map_err(|error| ApplyError(Box::new(error)))? {
        RestorePoint::Snapshot { snapshot, .. } => {
            install(machine, store, group, &snapshot)?;
            Ok(Some(snapshot))
        }
        RestorePoint::Log => Ok(None),
        RestorePoint::Nothing { .. } => {
            // What is wrong with the newest one says more than that there is none.
            if let Some(snapshot) = log.group(group).and_then(|info| info.snapshot) {
                let verified = store.verify(group, &snapshot);
                verified.map_err(|error| ApplyError(Box::new(error)))?;
            }
            Ok(None)
        }
    }
}
