//! One keyspace under the commit lock: its state machine, the replay of its log, and its timers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandOutput, LinearMachine, Retention};
use flotilla_keyspace::upkeep::QuotaWatch;
use flotilla_machine::{HostError, Membership, Pause, StateMachine, TICK_MS, TickContext};
use flotilla_proto::command::Command;
use prost::Message;
use raft_log::{Entry, EntryKind, Index, Term};

use super::replica::LocalReplica;
use super::{Failure, Local, NEVER, locked, queue};
use crate::chores::Chores;
use crate::directory::DataDir;
use crate::keyspace::Keyspace;
use crate::membership::levels::Level;
use crate::quota::no_space;

/// The most entries, and about the most bytes, that a replay applies at once.
const REPLAY_ENTRIES_MAX: u64 = 512;
const REPLAY_BYTES_MAX: usize = 1 << 20;
/// The ticks between two checks of a quota, or two attempts to end an abandoned transaction.
const CHECK_TICKS: u64 = 500 / TICK_MS;
/// The ticks between two attempts to record the level that forgetting commands need.
const LEVEL_TICKS: u64 = 5_000 / TICK_MS;
/// The ticks between two checks whether the disk has space again.
pub(super) const POLL_TICKS: u64 = 100 / TICK_MS;

/// What readers know of a keyspace.
pub(super) struct Published {
    pub(super) keyspace: Keyspace,
    pub(super) term: Term,
    /// The log has entries that may have been acknowledged, and cannot be applied.
    is_stuck: AtomicBool,
    /// Why, and the applied index.
    pub(super) stuck: Mutex<Option<(HostError, Index)>>,
    /// The write lock, the quota or a deadline needs attention.
    pub(super) wants_upkeep: AtomicBool,
}

impl Published {
    /// Whether the state has all acknowledged writes.
    #[inline]
    pub(super) fn is_current(&self) -> bool {
        !self.is_stuck.load(Ordering::Acquire)
    }

    /// Why it has not. The reason may just have gone.
    pub(super) fn obstacle(&self) -> HostError {
        (locked(&self.stuck).clone()).map_or(HostError::Busy, |(error, _)| error)
    }
}

pub(super) struct Group {
    pub(super) machine: LinearMachine,
    pub(super) published: Arc<Published>,
    /// None if the directory is frozen.
    chores: Option<Chores>,
    quota_watch: QuotaWatch,
    /// The state machine's last tick.
    ticked: u64,
    /// The ticks at which there is work: any, and that beside the state machine's.
    pub(super) due: u64,
    upkeep_at: u64,
    /// The tick from which a write records the level that forgetting commands need.
    level_at: u64,
    /// The entries that wait are too long to be moved in the log.
    pub(super) is_unmovable: bool,
}

impl Group {
    pub(super) fn new(
        local: &Local,
        machine: LinearMachine,
        keyspace: Keyspace,
        term: Term,
    ) -> Self {
        let store = Arc::clone(&keyspace.store);
        let published = Arc::new(Published {
            keyspace,
            term,
            is_stuck: false.into(),
            stuck: Mutex::default(),
            wants_upkeep: false.into(),
        });
        let keeps_none = store.retention() == Retention::Bytes(0) && !local.dir.is_frozen();
        let has_level = local.dir.peers.level() >= Level::SAFE_DEFAULTS;
        store.allow_forgetting(keeps_none && has_level);
        let replica = Arc::new(LocalReplica::new(local, &published).own());
        let chores = (!local.dir.is_frozen()).then(|| Chores::new(replica, store));
        Self {
            machine,
            published,
            chores,
            quota_watch: QuotaWatch::default(),
            ticked: 0,
            due: 0,
            upkeep_at: 0,
            level_at: if keeps_none && !has_level { 0 } else { NEVER },
            is_unmovable: false,
        }
    }

    /// Lets commands forget from now on. A member that joins later must understand the bit in their entries.
    #[cold]
    fn record_level(&mut self, local: &Local) -> Result<(), Failure> {
        let peers = &local.dir.peers;
        if let Err(error) = peers.adopt_level(Level::SAFE_DEFAULTS) {
            tracing::warn!(%error, "cannot record the protocol level; writes are slower until a retry succeeds");
            self.level_at = self.ticked + LEVEL_TICKS;
            return Ok(peers.check_synced()?);
        }
        self.level_at = NEVER;
        self.published.keyspace.store.allow_forgetting(true);
        Ok(())
    }

    /// Computes commands, and at least the first. False if several have met an error, after which they must be discarded.
    #[inline]
    pub(super) fn compute(
        &mut self,
        local: &Local,
        commands: &[Bytes],
        entries: &mut Vec<Entry>,
        outputs: &mut Vec<CommandOutput>,
    ) -> Result<bool, Failure> {
        if self.level_at <= self.ticked {
            self.record_level(local)?;
        }
        let (term, logged) = (self.published.term, entries.len());
        let error = match self.machine.compute(term, commands, entries, outputs) {
            Ok(()) if !outputs.is_empty() => return Ok(true),
            computed => computed.err(),
        };
        if let Some(error) = error {
            // The refusal makes the engine correct damaged pages from now on, so the next attempt may succeed.
            drop(self.machine.refusal(&error));
            if commands.len() > 1 {
                return Ok(false);
            }
            self.machine.discard(commands)?;
            entries.truncate(logged);
            outputs.clear();
        }
        let output = (self.machine).compute_large((term, &commands[0]), entries, &|| local.pause());
        outputs.push(match output {
            Ok(output) => output,
            Err(error) => Err(self.machine.refusal(&error).ok_or(error)?),
        });
        Ok(true)
    }

    /// Applies the log's entries as far as the disk and the engine's files allow. Returns whether a large one is waiting for space.
    pub(super) fn replay(&mut self, dir: &DataDir) -> Result<bool, Failure> {
        let id = self.published.keyspace.group;
        let last = dir
            .log
            .group(id)
            .map_or(Index::ZERO, |info| info.durable_index);
        let (mut suspect, mut outputs) = (Index::ZERO, Vec::new());
        let (obstacle, pause) = loop {
            let next = self.machine.applied().index.next();
            if next > last {
                break (None, None);
            }
            if let pause @ Some(_) = self.machine.pause() {
                break (
                    Some(HostError::NeedsSpace(self.machine.space_needed())),
                    pause,
                );
            }
            let count = if next <= suspect {
                1
            } else {
                REPLAY_ENTRIES_MAX
            };
            let mut entries = dir.log.entries(
                id,
                next..Index(next.0 + count).min(last.next()),
                REPLAY_BYTES_MAX,
            )?;
            // A change of the membership ends its slice.
            let change = entries
                .iter()
                .position(|entry| entry.kind == EntryKind::Config);
            entries.truncate(change.map_or(usize::MAX, |at| at + 1));
            let membership = change
                .map(|at| Membership::decode(&entries[at].payload))
                .transpose()?;
            outputs.clear();
            if let Err(error) =
                self.machine
                    .apply_some(&entries, membership.as_ref(), &mut outputs, &|| true)
            {
                if self.machine.roll_back(&error, &entries).is_none() {
                    return Err(error.into());
                }
                if next <= suspect {
                    break (Some(HostError::Damaged(error.0.to_string().into())), None);
                }
                // They are tried again one by one, with the correction of pages.
                suspect = entries.last().map_or(next, |entry| entry.index);
            }
        };
        let (mut stuck, is_stuck) = (locked(&self.published.stuck), obstacle.is_some());
        *stuck = obstacle.map(|obstacle| (obstacle, self.machine.applied().index));
        self.published.is_stuck.store(is_stuck, Ordering::Release);
        Ok(pause == Some(Pause::Working))
    }

    fn lacks_space(&self) -> bool {
        !self.published.is_current()
            && matches!(self.published.obstacle(), HostError::NeedsSpace(_))
    }

    /// Precedes a command. The clock of leases must be current when one is granted.
    #[inline]
    pub(super) fn is_ready(&mut self, local: &Local, now: u64) -> Result<bool, Failure> {
        if self.ticked < now {
            self.tick(local, now)?;
        }
        Ok(self.published.is_current())
    }

    /// Does what is due, and queues the commands that this calls for.
    pub(super) fn tick(&mut self, local: &Local, now: u64) -> Result<(), Failure> {
        let (published, mut proposals) = (Arc::clone(&self.published), Vec::new());
        self.ticked = now;
        let leading = published.is_current().then_some(published.term);
        self.machine
            .tick(TickContext { tick: now, leading }, &mut proposals);
        if let Some(error) = self.machine.take_failure() {
            return Err(error.into());
        }
        for payload in proposals {
            local.submit(queue::Command::own(published.keyspace.group, payload, None));
        }
        if self.lacks_space() {
            self.replay(&local.dir)?;
        }
        if published.is_current()
            && (published.wants_upkeep.swap(false, Ordering::AcqRel) || self.upkeep_at <= now)
        {
            self.upkeep_at = self
                .keep_up(local)
                .map_or(NEVER, |ticks| now + ticks.max(1));
        }
        let own = match published.is_current() {
            true => self.upkeep_at,
            false if self.lacks_space() => now + POLL_TICKS,
            false => NEVER,
        };
        self.due = own.min(self.machine.next_deadline().unwrap_or(NEVER));
        Ok(())
    }

    /// Ends an abandoned transaction, expires keys, and checks the quota. Returns the ticks until it has to look again.
    fn keep_up(&mut self, local: &Local) -> Option<u64> {
        let (chores, member) = (self.chores.as_ref()?, local.dir.member);
        let Keyspace {
            group,
            store,
            quota,
            ..
        } = &self.published.keyspace;
        let abandoned =
            (store.write_lock().foreign()).inspect(|lock| _ = chores.discard(lock.nonce));
        let alarm = quota.check_alarm(&mut self.quota_watch, local.elapsed(), member);
        let polls =
            abandoned.is_some() || alarm.is_some() || store.alarm(no_space(member)) == Some(true);
        if let Some(op) = alarm {
            let quota = Arc::clone(quota);
            let report = Box::new(move |outcome| quota.report_alarm(outcome, member));
            local.submit(queue::Command::own(
                *group,
                Command::from(op).encode_to_vec().into(),
                Some(report),
            ));
        }
        let expiry =
            (chores.expire_keys()).map(|pause| (pause.as_millis() as u64).div_ceil(TICK_MS));
        expiry.into_iter().chain(polls.then_some(CHECK_TICKS)).min()
    }

    /// Follows a write. Returns the tick at which there is work.
    #[inline]
    pub(super) fn reschedule(&mut self, now: u64) -> u64 {
        if self.published.keyspace.quota.limit > 0 {
            self.upkeep_at = self.upkeep_at.min(now + CHECK_TICKS);
        }
        self.due =
            (self.due.min(self.upkeep_at)).min(self.machine.next_deadline().unwrap_or(NEVER));
        self.due
    }
}
