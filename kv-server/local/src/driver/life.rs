//! Opens a lone database, adds keyspaces to it, and ends it: by a close, or by the hand-over to a node.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use flotilla_keyspace::mvcc::group_of;
use flotilla_machine::group::{OpenError, changes, check_fit, memberships};
use flotilla_machine::{HostError, StateMachine};
use flotilla_proto::command::{self as pb, KeyspaceKind};
use prost::Message;
use raft_log::worker::Worker;
use raft_log::{Entry, EntryKind, GroupId, HardState, Record, Term, WriteBatch};

use super::group::Group;
use super::maintain::{Keep, PROBE_TICKS};
use super::queue::{Command, Queue, Successor};
use super::{Failure, Local, LocalReplica, NEVER, OnFailure, State, locked};
use crate::config::{Config, DATA_GROUP, Observers};
use crate::directory::{DataDir, Opening};
use crate::error::NodeError;
use crate::files::engine::{is_restorable, replay_failed};
use crate::keyspace::Undriven;
use crate::membership::bootstrap::{GroupBootstrap, registration};

/// A close leaves at most this many entries to the next replay.
const TAIL_ENTRIES_MAX: u64 = 128;
/// It leaves none if their rows take more bytes, or if this run has logged more.
const TAIL_BYTES_MAX: u64 = 128 << 10;

impl Local {
    /// Opens a directory, and replays what its engine lacks. `on_failure` is called once if the database stops after an error.
    ///
    /// # Errors
    /// [`NodeError::NeedsNode`] and [`NodeError::NotAlone`] for a directory that this driver cannot run, and those of its files.
    pub fn open(
        config: &Config,
        on_failure: Box<dyn Fn(&str) + Send + Sync>,
        observers: &Observers,
    ) -> Result<Arc<Self>, NodeError> {
        let on_failure = OnFailure::from(on_failure);
        DataDir::open(config, None, observers, &|dir| {
            let local = Arc::new_cyclic(|this| Self {
                this: this.clone(),
                state: Mutex::new(State {
                    due: NEVER,
                    alarm: NEVER,
                    probe_at: PROBE_TICKS,
                    ..State::default()
                }),
                queue: Queue::default(),
                worker: Worker::new("flotilla-local"),
                published: Mutex::default(),
                defers_syncs: dir.config.deferred_syncs().is_some(),
                failure: OnceLock::new(),
                on_failure: Mutex::new(Some(Arc::clone(&on_failure))),
                dir,
            });
            let started = local.start().inspect_err(|_| local.worker.stop());
            started.map(|()| local)
        })
    }

    fn start(&self) -> Result<(), NodeError> {
        let (dir, mut state) = (&self.dir, locked(&self.state));
        let mut keyspaces = vec![dir.open_default()?];
        for group in dir
            .log
            .groups()
            .into_iter()
            .filter(|group| *group != DATA_GROUP)
        {
            keyspaces.push(dir.open_keyspace(group, KeyspaceKind::Etcd, None)?);
        }
        keyspaces
            .iter()
            .try_for_each(|keyspace| self.check(keyspace))?;
        match dir.opening {
            Opening::Recovered => dir.record_boot(dir.next_boot())?,
            Opening::Resumed => dir.record_history()?,
            Opening::Created(_) => {}
        }
        self.add(&mut state, keyspaces)?;
        if let Opening::Created(_) = dir.opening {
            // The first term shares the syncs of the creation.
            dir.record_boot(dir.next_boot())?;
        }
        if let HostError::Damaged(cause) = state.groups[&DATA_GROUP].published.obstacle()
            && !dir.config.read_only
            && is_restorable(&dir.log, &dir.snapshots)?
        {
            // The next open repairs everything.
            return Err(replay_failed(dir.engine.as_ref(), cause.to_string()));
        }
        dir.defer_syncs()?;
        if self.defers_syncs {
            let this = self.this.clone();
            // Nobody may write after a background sync has failed, and the program must still learn of it.
            let check = move || {
                _ = (this.upgrade())
                    .filter(|it| it.dir.log.check_syncs().is_err())
                    .inspect(|it| it.wake())
            };
            dir.log.on_progress(Box::new(check));
        }
        dir.events.note_start();
        state.is_running = true;
        self.turn(state, |_| Ok(()));
        Ok(())
    }

    /// Checks that a keyspace fits its log, and that this member may commit alone.
    fn check(&self, (machine, keyspace): &Undriven) -> Result<(), NodeError> {
        let (log, id, applied) = (&self.dir.log, keyspace.group, machine.applied());
        let info = log.group(id).ok_or(OpenError::NoGroup(id))?;
        check_fit(id, log, &info, applied.index, applied.term)?;
        let members = newest_members(log, id, &info, applied)?;
        match members.is_sole_voter(self.dir.member)
            && members.learners.is_empty()
            && !info.incarnation.guarded
        {
            true => Ok(()),
            false => Err(NodeError::NeedsNode {
                dir: self.dir.config.data_dir.clone(),
            }),
        }
    }

    /// Starts a term in these keyspaces, and replays them.
    ///
    /// An earlier run may have lost entries that somebody has copied, or this directory may be an older copy. In a new term, no entry of this
    /// run passes for one of those. Neither can have happened to a directory that was resumed, so it continues its own terms.
    fn add(&self, state: &mut State, keyspaces: Vec<Undriven>) -> Result<(), NodeError> {
        let (dir, mut batch, mut groups) = (&self.dir, WriteBatch::new(), Vec::new());
        for (machine, keyspace) in keyspaces {
            let (id, info) = (
                keyspace.group,
                dir.log.group(keyspace.group).expect("it was checked"),
            );
            if matches!(dir.opening, Opening::Resumed)
                && (info.hard_state.term, info.hard_state.vote)
                    == (info.last_term, Some(dir.member))
            {
                groups.push(Group::new(self, machine, keyspace, info.last_term));
                continue;
            }
            let term = Term(info.hard_state.term.max(info.last_term).0 + 1);
            let (index, kind, payload) = (info.last_index.next(), EntryKind::Normal, Bytes::new());
            batch.push(
                id,
                Record::Entries(vec![Entry {
                    index,
                    term,
                    kind,
                    payload,
                }]),
            );
            batch.push(
                id,
                Record::HardState(HardState {
                    term,
                    vote: Some(dir.member),
                    commit: info.last_index,
                }),
            );
            groups.push(Group::new(self, machine, keyspace, term));
        }
        if !batch.is_empty() {
            dir.log.write(batch)?;
        }
        for mut group in groups {
            let mut replay = || -> Result<(), Failure> {
                while group.replay(dir)? {
                    group.tick(self, self.pause())?;
                }
                // The replayed events may be older than the compaction floor.
                group.published.keyspace.hub.evict_all();
                // The replay may have recorded the remaining times of leases.
                group.published.keyspace.lessor.start();
                group.tick(self, self.now())
            };
            replay().map_err(|cause| replay_failed(dir.engine.as_ref(), cause.to_string()))?;
            let (id, published) = (group.published.keyspace.group, Arc::clone(&group.published));
            let (this, wanting) = (self.this.clone(), Arc::downgrade(&published));
            published.keyspace.store.on_upkeep_wanted(Box::new(move || {
                if let Some((local, wanting)) = this.upgrade().zip(wanting.upgrade())
                    && !wanting.wants_upkeep.swap(true, Ordering::AcqRel)
                {
                    local.wake();
                }
            }));
            state.due = state.due.min(group.due);
            state.groups.insert(id, group);
            locked(&self.published).insert(id, published);
        }
        Ok(())
    }

    /// The keyspace of a group, if it has been started.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<LocalReplica> {
        let published = locked(&self.published);
        Some(LocalReplica::new(self, published.get(&group)?))
    }

    /// The default keyspace.
    #[must_use]
    pub fn default_keyspace(&self) -> LocalReplica {
        self.replica(DATA_GROUP).expect("the open has started it")
    }

    /// The command that registers a keyspace with the default one.
    #[must_use]
    pub fn registration(&self, name: &str) -> Bytes {
        let op = registration(
            self.dir.identity.cluster,
            &self.dir.peers.first(),
            name,
            KeyspaceKind::Etcd,
        );
        pb::Command::from(op).encode_to_vec().into()
    }

    /// Starts a registered keyspace, unless it runs.
    ///
    /// # Errors
    /// After a refusal for lack of space or of file descriptors it can be called again. An error after those checks stops the database.
    pub fn start_keyspace(&self, registered: &pb::Keyspace) -> Result<LocalReplica, NodeError> {
        let (group, beginning) = (group_of(registered), GroupBootstrap::of(registered));
        let mut refusal = NodeError::Host("the database has stopped".to_owned());
        self.turn(locked(&self.state), |state| {
            if state.groups.contains_key(&group) {
                return Ok(());
            }
            // What can be refused comes first: an open keyspace counts in the shares of the quota.
            let begin = || {
                self.dir.log.shortage().map_or(Ok(()), Err)?;
                self.dir
                    .peers
                    .note_groups([(group, Some(beginning.clone()))])?;
                Ok::<_, NodeError>(())
            };
            if let Err(error) = begin() {
                refusal = error;
                return Ok(self.dir.peers.check_synced()?);
            }
            let keyspace = self
                .dir
                .open_keyspace(group, KeyspaceKind::Etcd, Some(beginning))?;
            self.check(&keyspace)?;
            Ok(self.add(state, vec![keyspace])?)
        });
        self.replica(group).ok_or(refusal)
    }

    /// Compacts the log as far as the engine has persisted, also if it is within its budget.
    ///
    /// # Errors
    /// The database has stopped.
    pub fn shrink_log(&self) -> Result<(), HostError> {
        let compacted = self.turn(locked(&self.state), |state| {
            self.compact_log(state, Keep::Needed)
        });
        compacted.map(drop).ok_or(HostError::Stopped)
    }

    /// Commits what waits, and gives the keyspaces up. Later commands wait for [`Self::forward_to`] or [`Self::fail`].
    ///
    /// # Errors
    /// The database has stopped, or its log waits for space. It then stays as it is.
    pub fn release(&self) -> Result<BTreeMap<GroupId, Undriven>, NodeError> {
        let released = self.turn(locked(&self.state), |state| {
            // A new term counts each lease from its last record.
            for group in state.groups.values_mut() {
                group.published.keyspace.lessor.record_rests();
                group.tick(self, self.now())?;
            }
            self.commit_queued(state)?;
            if let Some(shortage) = state.blocked.as_ref().and_then(|_| self.dir.log.shortage()) {
                return Ok(Err(shortage.into()));
            }
            state.is_running = false;
            let answered = state.blocked.take().map(|blocked| blocked.into_commands());
            state.commands.extend(answered.into_iter().flatten());
            let groups = std::mem::take(&mut state.groups).into_iter();
            let undriven = groups.map(|(id, mut group)| {
                group.machine.restart_ticks();
                group.published.keyspace.lessor.hand_over();
                group.published.keyspace.store.allow_forgetting(false);
                (id, (group.machine, group.published.keyspace.clone()))
            });
            Ok(Ok(undriven.collect()))
        });
        let released =
            released.unwrap_or_else(|| Err(NodeError::Host("the database has stopped".to_owned())));
        released.inspect(|_| self.worker.stop())
    }

    /// Passes all commands to the driver that has taken the keyspaces, in their order. That driver closes the directory.
    pub fn forward_to(&self, successor: Successor) {
        self.queue.forward_to(successor);
        locked(&self.on_failure).take();
    }

    /// Commits what waits, flushes the engine unless it lacks only a few entries, and unlocks the directory.
    ///
    /// # Errors
    /// The first failure of this run, or one of the close. All acknowledged writes are in the log.
    pub fn close(&self) -> Result<(), NodeError> {
        let dir = &self.dir;
        let keyspaces: Vec<_> = locked(&self.published)
            .values()
            .map(|it| it.keyspace.clone())
            .collect();
        let mut guards = Vec::new();
        for keyspace in &keyspaces {
            if !dir.is_frozen() {
                let (commands, guard) = keyspace.stop_leases();
                guards.push(guard);
                // A lease whose record fails ends later, and never early.
                (commands.into_iter())
                    .for_each(|it| _ = self.queue.push(Command::own(keyspace.group, it, None)));
            }
        }
        self.queue.seal();
        dir.engine.begin_close();
        while !self.queue.is_empty()
            && self
                .turn(locked(&self.state), |state| self.commit_queued(state))
                .is_some()
        {}
        // The end of the watches asks for maintenance, which is not worth a thread any more.
        (locked(&self.published).values())
            .for_each(|it| it.wants_upkeep.store(true, Ordering::Release));
        for keyspace in &keyspaces {
            keyspace.close_watches();
            keyspace.store.close();
        }
        drop(guards);
        let mut state = std::mem::take(&mut *locked(&self.state));
        self.worker.stop();
        self.queue.close();
        locked(&self.on_failure).take();
        (state
            .blocked
            .take()
            .into_iter()
            .flat_map(|blocked| blocked.into_commands()))
        .for_each(Command::answer);
        // A file may have been deleted since the last check.
        let attached = dir.check_attached().map_err(NodeError::Host);
        let engine = match state.is_running && self.has_short_tail(&state) {
            true => dir.engine.close_without_flush(),
            false => dir.engine.close(),
        };
        let engine = engine.map_err(NodeError::Engine);
        let failure =
            (self.failure.get().cloned()).map_or(Ok(()), |cause| Err(NodeError::Host(cause)));
        if state.is_running && !dir.config.read_only {
            let keep = if self.is_log_long(&state) {
                Keep::Needed
            } else {
                Keep::Whole
            };
            let compacted =
                (self.compact_log(&state, keep)).and_then(|_| Ok(dir.drop_compacted_entries()?));
            if let Err(error) = compacted {
                // A log that has failed says so when it is closed.
                tracing::warn!(%error, "cannot compact the log at shutdown; the next run compacts it");
            }
        }
        dir.close_cleanly(failure.and(attached).and(engine))
    }

    /// Whether the next open replays what the engine lacks sooner than a flush would write it.
    fn has_short_tail(&self, state: &State) -> bool {
        let (dir, machines) = (&self.dir, state.groups.values().map(|group| &group.machine));
        let entries: u64 = machines
            .map(|it| it.applied().index.0.saturating_sub(it.durable_index().0))
            .sum();
        entries <= TAIL_ENTRIES_MAX
            && dir
                .engine
                .unflushed_bytes()
                .max(dir.log.stats().bytes_written)
                <= TAIL_BYTES_MAX
            && dir.log.entry_bytes() <= dir.log_budget()
    }
}

/// The membership in force: that of the newest change in the log's tail, in the state, or in the log's base.
fn newest_members(
    log: &raft_log::Log,
    id: GroupId,
    info: &raft_log::GroupInfo,
    applied: flotilla_machine::Applied,
) -> Result<flotilla_machine::Membership, OpenError> {
    let tail = changes(log, id, applied.index.next(), info.last_index)?;
    let newest = memberships(id, info, applied.membership)?
        .into_iter()
        .chain(tail)
        .next_back();
    Ok(newest.expect("the base has a membership").1)
}
