//! The thread that looks after all keyspaces of a member: it reads the clock, asks `flotilla_keyspace::upkeep` what is due, and
//! proposes it. It sleeps until the first deadline, or until it is told that something changed; a keyspace without other members,
//! quota or alarm has no deadline.
#![expect(
    clippy::disallowed_methods,
    reason = "this is where the time comes from; what it leads to is an entry of the log"
)]

pub(crate) mod asking;
mod consul;
mod library;
mod repair;
pub(crate) mod schedules;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use multiraft::{GroupStatus, HostError};
use prost::Message;
use raft_log::{GroupId, NodeId};
use tracing::error;

use crate::keyspaces::checks::Reports;
use crate::keyspaces::datacenter::{Findings, Restores};
use crate::keyspaces::replica::GroupReplica;
use crate::upkeep::asking::{Asking, Unanswered};
use flotilla_engine::Engine;
use flotilla_keyspace::Replica;
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::mvcc::{CommandOutput, SaveSchedule, Store};
use flotilla_keyspace::upkeep::{QuotaWatch, Rebuild};
use flotilla_local::chores::Chores;
use flotilla_local::quota::Quota;
use flotilla_proto::command::{Command, KeyspaceKind, command::Op};
use repair::News;
use schedules::Schedules;

/// How long an outcome is waited for: longer than the host takes to give up what it passes on to a leader. A command that was
/// accepted just before the disk was full has its outcome when there is space.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same while another keyspace still waits.
const PATIENCE_WHEN_LATE: Duration = Duration::from_millis(100);
/// The pause between two looks where changes are not told of.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The same while client agents may expire. An agent expires up to two such pauses late.
const PAUSE_WITH_AGENTS: Duration = Duration::from_millis(250);
/// The pause after a look that panicked.
const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(30);
/// The shortest: whatever is asked for, a look costs next to nothing.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// What is looked after.
pub(super) struct Parts {
    pub(super) member: NodeId,
    pub(super) kind: KeyspaceKind,
    pub(super) replica: GroupReplica,
    pub(super) store: Arc<Store>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) quota: Arc<Quota>,
    pub(super) reports: Arc<Reports>,
    pub(super) lessor: Arc<Lessor>,
}

/// The thread.
pub(super) struct Upkeep {
    told: Sender<Told>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

enum Told {
    /// There is one more keyspace.
    Joined(GroupId, Box<Rounds>),
    /// Something of a keyspace has changed.
    Changed(GroupId),
    /// A keyspace has a newer compaction schedule.
    Schedule(GroupId, String),
    Stop,
}

impl Upkeep {
    pub(super) fn start(schedules: Schedules) -> io::Result<Self> {
        let (told, received) = channel();
        let thread = std::thread::Builder::new()
            .name("flotilla-upkeep".to_owned())
            .spawn(move || run(&received, schedules))?;
        Ok(Self {
            told,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Looks after a keyspace from now on.
    pub(super) fn look_after(&self, parts: Parts) {
        let group = parts.replica.group;
        parts.store.on_upkeep_wanted(self.changed(group));
        // That of the default keyspace tells others too, and was set before.
        parts.store.on_members_changed(self.changed(group));
        let rounds = Rounds {
            begun: Instant::now(),
            quota_watch: QuotaWatch::default(),
            quarantined: false,
            rebuild: Rebuild::default(),
            requests: 0,
            findings: Findings::default(),
            restores: Restores::default(),
            news: channel(),
            chores: Chores::new(Arc::new(parts.replica.clone()), Arc::clone(&parts.store)),
            locked_without_leader: None,
            proposals: Asking::new(PATIENCE),
            parts,
        };
        self.tell(Told::Joined(group, Box::new(rounds)));
    }

    /// To be called when members, alarms or the quota of a keyspace may have changed.
    pub(super) fn changed(&self, group: GroupId) -> Box<dyn Fn() + Send + Sync> {
        let told = self.told.clone();
        Box::new(move || {
            // A node that stops looks after nothing.
            let _ = told.send(Told::Changed(group));
        })
    }

    pub(super) fn save_schedule(&self, group: GroupId) -> SaveSchedule {
        let told = self.told.clone();
        Box::new(move |line| drop(told.send(Told::Schedule(group, line))))
    }

    /// Lets it begin nothing more.
    pub(super) fn stop(&self) {
        self.tell(Told::Stop);
    }

    /// Waits for the end; call it after the host was stopped.
    pub(super) fn join(&self) {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if thread.take().is_some_and(|thread| thread.join().is_err()) {
            error!("the member's maintenance thread panicked");
        }
    }

    fn tell(&self, told: Told) {
        // A thread that has ended hears nothing.
        let _ = self.told.send(told);
    }
}

/// Looks at each keyspace when it is due.
fn run(received: &Receiver<Told>, mut schedules: Schedules) {
    let mut saved_at = None::<Instant>;
    let mut all = BTreeMap::<GroupId, (Box<Rounds>, Option<Instant>)>::new();
    let mut queue = BTreeSet::<(Instant, GroupId)>::new();
    loop {
        let next = queue.first().copied();
        let told = match next {
            Some((due, _)) => received.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => received.recv().map_err(RecvTimeoutError::from),
        };
        let group = match (told, next) {
            (Ok(Told::Joined(group, rounds)), _) => {
                all.insert(group, (rounds, None));
                group
            }
            (Ok(Told::Changed(group)), _) => group,
            (Ok(Told::Schedule(group, line)), _) => {
                schedules.lines.insert(group, line);
                // The keyspaces report together. The lines of the later ones go with the next write.
                if saved_at.is_none_or(|at| at.elapsed() >= PAUSE_MAX) {
                    schedules.write();
                    saved_at = Some(Instant::now());
                }
                continue;
            }
            (Err(RecvTimeoutError::Timeout), Some((_, group))) => group,
            (Ok(Told::Stop) | Err(_), _) => return,
        };
        // Whatever keeps one from its outcome keeps the others too, mostly: they do not wait one after the other.
        let is_late = all.values().any(|(rounds, _)| rounds.proposals.is_open());
        let Some((rounds, due)) = all.get_mut(&group) else {
            continue;
        };
        if let Some(due) = due.take() {
            queue.remove(&(due, group));
        }
        rounds.proposals.wait_for(if is_late {
            PATIENCE_WHEN_LATE
        } else {
            PATIENCE
        });
        let looked = catch_unwind(AssertUnwindSafe(|| rounds.look()));
        let pause = looked.unwrap_or_else(|_| {
            // The others are looked after all the same.
            error!(%group, "maintenance of a keyspace panicked; retrying later");
            Some(PAUSE_AFTER_PANIC)
        });
        *due = pause.map(|pause| Instant::now() + pause);
        queue.extend(due.map(|due| (due, group)));
    }
}

/// What is looked at in each round.
struct Rounds {
    begun: Instant,
    quota_watch: QuotaWatch,
    /// Whether this member's data is known to be wrong, as it was when last looked at.
    quarantined: bool,
    rebuild: Rebuild,
    /// How often it was asked that the state is replaced.
    requests: u64,
    findings: Findings,
    restores: Restores,
    news: (Sender<News>, Receiver<News>),
    chores: Chores,
    locked_without_leader: Option<std::time::Instant>,
    proposals: Asking<Result<CommandOutput, HostError>>,
    parts: Parts,
}

impl Rounds {
    /// Does what is due, and says how long nothing will be unless something changes; none for ever.
    fn look(&mut self) -> Option<Duration> {
        // The state shows what a late proposal has done.
        self.proposals.drop_late();
        let of_library = [self.discard_abandoned_lock(), self.chores.expire_keys()];
        self.watch_quota();
        self.look_after_datacenter();
        self.compare_states();
        self.watch_quarantine();
        self.rebuild();
        let pauses = self.polls().then_some(PAUSE_MAX).into_iter();
        let has_agents = self.parts.lessor.agents().has_agents();
        let pauses = pauses.chain(has_agents.then_some(PAUSE_WITH_AGENTS));
        let pauses = pauses.chain(of_library.into_iter().flatten());
        pauses.min().map(|pause| pause.max(PAUSE_MIN))
    }

    /// Whether something may have to be done without a change that this thread is told of: what other members do, how much the
    /// directory takes, and outcomes that are late.
    fn polls(&self) -> bool {
        let status = self.status();
        let table = self.parts.store.members();
        // The group's status may be a moment behind the table.
        let listed = table.membership.as_ref();
        let listed = listed.is_none_or(|members| {
            members.is_sole_voter(self.parts.member) && members.learners.is_empty()
        });
        let is_alone = listed && status.learners.is_empty() && status.voters == [status.node];
        !is_alone
            || status.leader.is_none()
            // A heartbeat or a restore may add a client agent.
            || self.parts.kind == KeyspaceKind::Consul
            || self.parts.quota.limit > 0
            || !self.parts.store.alarms().is_empty()
            || self.proposals.is_open()
    }

    /// Raises and clears this member's NOSPACE alarm.
    fn watch_quota(&mut self) {
        // An open proposal may be the alarm that would be asked for again. Without a leader the outcome would be waited for in vain, and
        // the other keyspaces with it.
        if self.proposals.is_open() || self.status().leader.is_none() {
            return;
        }
        let (now, member) = (self.begun.elapsed(), self.parts.member);
        if let Some(op) = self
            .parts
            .quota
            .check_alarm(&mut self.quota_watch, now, member)
        {
            let outcome = self.propose(op);
            self.parts.quota.report_alarm(outcome, member);
        }
    }

    fn status(&self) -> GroupStatus {
        self.parts.replica.status()
    }

    fn leads(&self) -> bool {
        let status = self.status();
        status.leader == Some(status.node)
    }

    /// Waits for the outcome for a while. While an earlier one is missing nothing is proposed.
    fn propose(&mut self, op: Op) -> Result<CommandOutput, HostError> {
        let replica = &self.parts.replica;
        let outcome = self.proposals.ask(|sender| {
            // Who does not wait any more looks for a late one.
            let reply = Box::new(move |output| drop(sender.send(output)));
            replica.propose(Command::from(op).encode_to_vec().into(), reply);
        });
        outcome.unwrap_or_else(|why| {
            Err(match why {
                Unanswered::Late => HostError::OutcomeUnknown,
                Unanswered::NotAsked => HostError::Timeout,
                Unanswered::Gone => HostError::Stopped,
            })
        })
    }
}
