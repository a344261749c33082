//! Snapshots of groups as files: what a state machine offers, and how the host makes one.
//!
//! A cut is taken between two applies, by the host's thread, and costs next to nothing: it is a consistent view. A task
//! writes it to the snapshot store, and makes the log refer to it. Meanwhile, and for a while after, the group's log is
//! held: what a member needs on top of the snapshot is not compacted away. Who sends the snapshot holds it longer.
//!
//! A member whose log cannot reach a leader's gets the newest snapshot, or a new one: [`crate::SnapshotTransfer`]. What
//! arrives goes into the log first, then into the state machine, step by step between the turns of others.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raft_log::snapshot::{Installing, PendingSnapshot, SnapshotMeta, SnapshotPin, SnapshotStore};
use raft_log::{GroupId, Log, NodeId, SnapshotRef, Term};
use raft_node::core::Membership;
use raft_node::{ApplyError, StateMachine};

use crate::Tasks;
use crate::inbox::{Inbox, Request};
use crate::rests::Rests;
use crate::shards::paced_bytes;
use crate::transfer::{Arrived, Transfers};
use crate::{Cut, HostError, Promise, SnapshotState, TICK_MS};

/// Ticks for which a log stays held after a snapshot was made, or after its holder last said so: one minute. A snapshot
/// that nobody comes for must not fill the disk.
pub const HOLD_TICKS: u64 = 60_000 / TICK_MS;

/// Callers that wait for one snapshot; more are refused.
const WAITING_MAX: usize = 64;

/// Is told how many bytes more were written, and may wait before it returns.
pub type Pace = Arc<dyn Fn(u64) + Send + Sync>;

/// Bytes between two calls of a [`Pace`].
const PACE_BYTES: u64 = 256 << 10;

/// What a host needs to make snapshots.
#[derive(Clone)]
pub struct SnapshotSetup {
    /// Where they go.
    pub store: SnapshotStore,
    /// Who writes them.
    pub tasks: Arc<dyn Tasks>,
    /// Holds the writing back, on the thread of the task, so that disk and processors are left for clients. None: as fast
    /// as it goes.
    pub pace: Option<Pace>,
}

impl fmt::Debug for SnapshotSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotSetup").finish_non_exhaustive()
    }
}

/// A snapshot that is being taken up here.
pub(crate) struct Taking {
    /// Until the log says durably that it begins after it.
    installing: Option<Installing>,
    /// Until the state is replaced, where the log does not refer to it: then its file goes.
    pending: Option<PendingSnapshot>,
    /// Until it begins.
    reply: Option<Promise<()>>,
    _counted: Counted,
}

static BEING_INSTALLED: AtomicUsize = AtomicUsize::new(0);

/// The number of snapshots that this process is installing.
#[must_use]
pub fn snapshots_being_installed() -> usize {
    BEING_INSTALLED.load(Ordering::Relaxed)
}

/// Counts in [`snapshots_being_installed`] while it exists.
struct Counted;

impl Counted {
    fn new() -> Self {
        BEING_INSTALLED.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        BEING_INSTALLED.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Taking {
    /// The log begins anew with it.
    pub(crate) fn with_log(installing: Installing, reply: Promise<()>) -> Self {
        Self {
            installing: Some(installing),
            pending: None,
            reply: Some(reply),
            _counted: Counted::new(),
        }
    }

    /// It replaces the state alone.
    pub(crate) fn of_state(pending: PendingSnapshot, reply: Promise<()>) -> Self {
        Self {
            installing: None,
            pending: Some(pending),
            reply: Some(reply),
            _counted: Counted::new(),
        }
    }
}

/// A snapshot for a store, once its task has ended. The log does not refer to it, so its file goes with the pin.
type Partial = Arc<OnceLock<Option<(SnapshotRef, SnapshotPin)>>>;

type Begin<S> = fn(&mut S, &SnapshotRef, Box<dyn io::Read + Send>) -> Result<(), ApplyError>;

/// The snapshots that are in the making, on their way, or being taken up, and the logs that are held.
pub(crate) struct Keeper<S: StateMachine> {
    pub(crate) setup: SnapshotSetup,
    cut: fn(&S) -> Box<dyn Cut>,
    pub(crate) begin: Begin<S>,
    cut_for_stores: fn(&S) -> Option<Box<dyn Cut>>,
    pub(crate) entry_for_stores: fn(&S, &mut Bytes),
    pub(crate) partial: BTreeMap<(GroupId, NodeId), (Term, Partial)>,
    pub(crate) step: fn(&mut S) -> Result<bool, ApplyError>,
    pub(crate) waits: fn(&S) -> bool,
    pub(crate) transfers: Transfers,
    pub(crate) rests: Rests,
    /// Those that wait until the one in the making is made.
    pub(crate) arrived: BTreeMap<GroupId, Arrived>,
    pub(crate) taking: BTreeMap<GroupId, Taking>,
    making: BTreeMap<GroupId, Vec<Promise<SnapshotRef>>>,
    held_until: BTreeMap<GroupId, u64>,
    hold_ticks: u64,
}

impl<S: SnapshotState> Keeper<S> {
    pub(crate) fn new(setup: SnapshotSetup, hold_ticks: u64) -> Self {
        Self {
            setup,
            cut: S::cut,
            cut_for_stores: S::cut_for_stores,
            entry_for_stores: S::entry_for_stores,
            partial: BTreeMap::new(),
            begin: S::begin_install,
            step: S::install_step,
            waits: S::install_waits,
            transfers: Transfers::default(),
            rests: Rests::default(),
            arrived: BTreeMap::new(),
            taking: BTreeMap::new(),
            making: BTreeMap::new(),
            held_until: BTreeMap::new(),
            hold_ticks,
        }
    }
}

impl<S: StateMachine> Keeper<S> {
    /// Takes a snapshot of what is applied now, or lets the caller wait for the one that is in the making.
    pub(crate) fn make(
        &mut self,
        log: &Log,
        inbox: &Arc<Inbox<S::Output>>,
        group: GroupId,
        machine: &S,
        reply: Promise<SnapshotRef>,
    ) {
        if let Some(waiting) = self.making.get_mut(&group) {
            if waiting.len() >= WAITING_MAX {
                return reply.answer(Err(HostError::Busy));
            }
            return waiting.push(reply);
        }
        let Some(info) = log.group(group) else {
            return reply.answer(Err(HostError::NoGroup));
        };
        let applied = machine.applied();
        let unusable = self.transfers.unusable(group);
        let made = info.snapshot.filter(|made| unusable != Some(made.number));
        if let Some(snapshot) = made.filter(|made| made.index == applied.index) {
            return reply.answer(Ok(snapshot));
        }
        let meta = meta_of(group, info.base, applied);
        let work = Work {
            cut: (self.cut)(machine),
            store: self.setup.store.clone(),
            log: log.clone(),
            meta,
            pace: self.setup.pace.clone(),
        };
        self.making.insert(group, vec![reply]);
        let inbox = Arc::clone(inbox);
        let done = Promise::new(Box::new(move |result: Result<_, HostError>| {
            let result = result.map_err(|error| match error {
                // The task was not run, or did not end.
                HostError::Stopped => {
                    HostError::Snapshot("the snapshot task was abandoned".to_owned())
                }
                error => error,
            });
            inbox.push(Request::Made { group, result });
        }));
        let task = Box::new(move || {
            let result = work.run();
            done.answer(result.map_err(|error| HostError::Snapshot(error.to_string())));
        });
        // One that is not run says so when it is dropped.
        drop(self.setup.tasks.run(task));
    }

    /// Starts to make a snapshot for a store. False if stores get the whole state of this group.
    #[cold]
    pub(crate) fn make_partial(
        &mut self,
        log: &Log,
        inbox: &Arc<Inbox<S::Output>>,
        (group, to, term): (GroupId, NodeId, Term),
        machine: &S,
    ) -> bool {
        let Some((cut, info)) = (self.cut_for_stores)(machine).zip(log.group(group)) else {
            return false;
        };
        let (meta, made) = (
            meta_of(group, info.base, machine.applied()),
            Partial::default(),
        );
        let (store, inbox, for_task) = (
            self.setup.store.clone(),
            Arc::clone(inbox),
            Arc::clone(&made),
        );
        let task = Box::new(move || {
            let written = write_partial(&store, meta, cut.as_ref());
            let written = written.inspect_err(|error| tracing::warn!(%group, %error, "cannot make a snapshot for a store; retrying"));
            for_task.get_or_init(|| written.ok());
            // Wakes the host.
            inbox.push(Request::Work(Box::new(|| {})));
        });
        if self.setup.tasks.run(task).is_err() {
            made.get_or_init(|| None);
        }
        self.partial.insert((group, to), (term, made));
        true
    }

    /// A snapshot is made, or was not.
    pub(crate) fn made(
        &mut self,
        now: u64,
        group: GroupId,
        result: &Result<SnapshotRef, HostError>,
    ) {
        self.hold(now, group);
        for reply in self.making.remove(&group).into_iter().flatten() {
            reply.answer(result.clone());
        }
    }

    pub(crate) fn is_making(&self, group: GroupId) -> bool {
        self.making.contains_key(&group)
    }

    /// Those that have arrived and need not wait any more.
    pub(crate) fn take_arrived(&mut self) -> Vec<(GroupId, Arrived)> {
        let arrived = std::mem::take(&mut self.arrived);
        let (wait, ready) = arrived
            .into_iter()
            .partition(|(group, _)| self.making.contains_key(group));
        self.arrived = wait;
        ready.into_iter().collect()
    }

    /// The log says durably that it begins after the snapshot, or has what that covers: who sent it is told, and older files
    /// go. True the first time.
    pub(crate) fn acknowledge(&mut self, group: GroupId) -> bool {
        let Some(taking) = self.taking.get_mut(&group) else {
            return false;
        };
        let Some(reply) = taking.reply.take() else {
            return false;
        };
        reply.answer(Ok(()));
        let Some(installing) = taking.installing.take() else {
            return true;
        };
        let store = self.setup.store.clone();
        // Where no task runs, the next install or start removes them.
        drop(self.setup.tasks.run(Box::new(move || {
            if let Err(error) = store.end_install(installing) {
                tracing::warn!(%error, "an old snapshot could not be removed; the next start removes it");
            }
        })));
        true
    }

    /// The state machine has taken the snapshot up. A file that the log does not refer to goes, by a task or at the next start.
    pub(crate) fn end_taking(&mut self, group: GroupId) {
        if let Some(pending) = self.taking.remove(&group).and_then(|taking| taking.pending) {
            drop(self.setup.tasks.run(Box::new(move || drop(pending))));
        }
    }

    /// Keeps the log of a group from being compacted for a while from now.
    pub(crate) fn hold(&mut self, now: u64, group: GroupId) {
        self.held_until.insert(group, now + self.hold_ticks);
    }

    /// Lets the log go.
    pub(crate) fn release(&mut self, group: GroupId) {
        self.held_until.remove(&group);
    }

    pub(crate) fn is_held(&mut self, now: u64, group: GroupId) -> bool {
        if self
            .held_until
            .get(&group)
            .is_some_and(|until| *until <= now)
        {
            self.held_until.remove(&group);
        }
        self.making.contains_key(&group) || self.held_until.contains_key(&group)
    }

    /// A group leaves the host. False, and nothing is forgotten, while a snapshot of it is being made or taken up.
    pub(crate) fn forget(&mut self, group: GroupId) -> bool {
        if self.is_making(group) || self.taking.contains_key(&group) {
            return false;
        }
        self.arrived.remove(&group);
        self.partial.retain(|(id, _), _| *id != group);
        self.release(group);
        self.rests.forget(group);
        self.transfers.forget(group);
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.making.is_empty()
    }

    /// The host has stopped: so hear all who wait.
    pub(crate) fn stop(&mut self) {
        self.making.clear();
        self.partial.clear();
        self.arrived.clear();
        self.taking.clear();
    }
}

fn meta_of(group: GroupId, base: raft_log::Base, applied: raft_node::Applied) -> SnapshotMeta {
    let membership = applied
        .membership
        .map_or(base.membership, |(_, members)| members.encode());
    assert!(
        Membership::decode(&membership).is_ok(),
        "a group has a membership at every index"
    );
    SnapshotMeta {
        group,
        creation: base.creation,
        index: applied.index,
        term: applied.term,
        membership,
    }
}

fn write_partial(
    store: &SnapshotStore,
    meta: SnapshotMeta,
    cut: &dyn Cut,
) -> Result<(SnapshotRef, SnapshotPin), Box<dyn Error>> {
    let (group, mut writer) = (meta.group, store.create(meta)?);
    cut.write(&mut writer)?;
    let pending = writer.finish()?;
    Ok((
        pending.reference().clone(),
        store.pin(group, pending.reference()),
    ))
}

struct Work {
    cut: Box<dyn Cut>,
    store: SnapshotStore,
    log: Log,
    meta: SnapshotMeta,
    pace: Option<Pace>,
}

/// A writer that is held back.
struct Paced<'a> {
    out: &'a mut dyn io::Write,
    pace: &'a Pace,
    group: GroupId,
    bytes: u64,
}

impl io::Write for Paced<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let wrote = self.out.write(buf)?;
        self.bytes += wrote as u64;
        if self.bytes >= PACE_BYTES {
            (self.pace)(paced_bytes(self.group, std::mem::take(&mut self.bytes)));
        }
        Ok(wrote)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Work {
    fn run(self) -> Result<SnapshotRef, Box<dyn Error>> {
        let group = self.meta.group;
        let mut writer = self.store.create(self.meta)?;
        let wrote = match &self.pace {
            None => self.cut.write(&mut writer),
            Some(pace) => self.cut.write(&mut Paced {
                out: &mut writer,
                group,
                pace,
                bytes: 0,
            }),
        };
        // The view is of no use any more, and keeps superseded values alive.
        drop(self.cut);
        wrote?;
        let installed = self.store.install(&self.log, writer.finish()?)?;
        if let Err(error) = installed.retention {
            tracing::warn!(%error, "an old snapshot could not be removed; the next start removes it");
        }
        Ok(installed.snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn paced_writer_tells_of_all_but_the_last_bytes_and_changes_none() {
        let told = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&told);
        let pace: Pace = Arc::new(move |bytes| into.lock().unwrap().push(bytes));
        let content: Vec<u8> = (0..PACE_BYTES * 3 + 77).map(|at| at as u8).collect();
        let mut out = Vec::new();
        let mut paced = Paced {
            out: &mut out,
            pace: &pace,
            group: GroupId(1),
            bytes: 0,
        };
        for piece in content.chunks(1_000) {
            paced.write_all(piece).unwrap();
        }
        paced.flush().unwrap();
        assert!(out == content);
        let told = told.lock().unwrap();
        assert!(told.iter().all(|bytes| *bytes >= PACE_BYTES), "{told:?}");
        let left = content.len() as u64 - told.iter().sum::<u64>();
        assert!(told.len() == 2 && left < PACE_BYTES, "{told:?}");
    }
}
