//! The thread that looks after all keyspaces of a member: it reads the clock, asks `flotilla_keyspace::upkeep` what is due, and
//! proposes it. It sleeps until the first deadline, or until it is told that something changed; a keyspace without other members,
//! quota, alarm or schedule has no deadline.
#![expect(
    clippy::disallowed_methods,
    reason = "this is where the time comes from; what it leads to is an entry of the log"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use multiraft::{GroupStatus, HostError};
use prost::Message;
use raft_log::{GroupId, NodeId};
use tracing::{debug, error, info, warn};

use super::asking::{Asking, Unanswered};
use super::checks::Reports;
use super::datacenter::{self, Findings, Restores};
use super::quota::Quota;
use super::view::GroupReplica;
use flotilla_engine::Engine;
use flotilla_keyspace::Error;
use flotilla_keyspace::Replica;
use flotilla_keyspace::consul::{self, Operation, Operations};
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::lease::{decode_answer, encode_call};
use flotilla_keyspace::mvcc::{CommandOutput, Store};
use flotilla_keyspace::upkeep::{
    AutoCompaction, CompactionSchedule, Finding, QuotaAct, QuotaLook, QuotaWatch, Rebuild,
    RebuildAct, RebuildLook,
};
use flotilla_proto::command::{CheckState, Command, KeyspaceKind, SetAlarm, command::Op};
use flotilla_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, alarm_request::AlarmAction,
};
use flotilla_proto::peer::{SendState, lease_call};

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

/// What a member does on its own.
#[derive(Clone, Debug, Default)]
pub struct UpkeepConfig {
    /// Which history is kept. Default all.
    pub auto_compaction: AutoCompaction,
    /// Bytes that each keyspace of this member may take. Default 0: no bound but the disk's.
    pub quota_bytes: u64,
    /// How often the members' states are compared. Default never.
    pub check_interval: Option<Duration>,
}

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
    Stop,
}

impl Upkeep {
    pub(super) fn start() -> io::Result<Self> {
        let (told, received) = channel();
        let thread = std::thread::Builder::new()
            .name("flotilla-upkeep".to_owned())
            .spawn(move || run(&received))?;
        Ok(Self {
            told,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Looks after a keyspace from now on.
    pub(super) fn look_after(&self, config: &UpkeepConfig, parts: Parts) {
        let group = parts.replica.group;
        parts.quota.on_refusal(self.changed(group));
        // That of the default keyspace tells others too, and was set before.
        parts.store.on_members_changed(self.changed(group));
        let auto_compaction = match parts.kind {
            KeyspaceKind::Etcd => config.auto_compaction,
            // It keeps no history.
            KeyspaceKind::Consul | KeyspaceKind::Map => AutoCompaction::Off,
        };
        let rounds = Rounds {
            begun: Instant::now(),
            compaction: CompactionSchedule::new(auto_compaction, Duration::ZERO),
            quota_watch: QuotaWatch::default(),
            quarantined: false,
            rebuild: Rebuild::default(),
            requests: 0,
            findings: Findings::default(),
            restores: Restores::default(),
            news: channel(),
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
fn run(received: &Receiver<Told>) {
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
    compaction: CompactionSchedule,
    quota_watch: QuotaWatch,
    /// Whether this member's data is known to be wrong, as it was when last looked at.
    quarantined: bool,
    rebuild: Rebuild,
    /// How often it was asked that the state is replaced.
    requests: u64,
    findings: Findings,
    restores: Restores,
    news: (Sender<News>, Receiver<News>),
    proposals: Asking<Op, Result<CommandOutput, HostError>>,
    parts: Parts,
}

/// What became of what the rebuild of this member's state asked for.
enum News {
    /// The leader answers whether it begins to send a snapshot.
    Answered(bool),
    /// One has taken the place of the state, or will not, after the request of this number.
    Over { request: u64, is_replaced: bool },
}

impl Rounds {
    /// Does what is due, and says how long nothing will be unless something changes; none for ever.
    fn look(&mut self) -> Option<Duration> {
        // Of others that were late the state tells the next look.
        if let Some((Op::Compact(request), outcome)) = self.proposals.take_late() {
            self.compacted(request.revision, outcome);
        }
        self.watch_quota();
        self.look_after_datacenter();
        self.compare_states();
        self.watch_quarantine();
        self.rebuild();
        self.compact();
        let now = self.begun.elapsed();
        let due = self.compaction.next().map(|due| due.saturating_sub(now));
        let pauses = due.into_iter().chain(self.polls().then_some(PAUSE_MAX));
        let has_agents = self.parts.lessor.agents().has_agents();
        let pauses = pauses.chain(has_agents.then_some(PAUSE_WITH_AGENTS));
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

    fn watch_quota(&mut self) {
        // An open proposal may be the alarm that would be asked for again. Without a leader the outcome would be waited for in vain, and
        // the other keyspaces with it.
        if self.proposals.is_open() || self.status().leader.is_none() {
            return;
        }
        let own = AlarmMember {
            member_id: self.parts.member.0,
            alarm: AlarmType::Nospace.into(),
        };
        let look = QuotaLook {
            used: self.parts.quota.size().bytes,
            share: self.parts.quota.share(),
            limit: self.parts.quota.limit,
            refused: self.parts.quota.take_refused(),
            raised: self.parts.store.alarm(own),
            removals: self.parts.store.revision() + self.parts.store.finished_compact_revision(),
        };
        let action = match self.quota_watch.look(self.begun.elapsed(), look) {
            None => return,
            Some(QuotaAct::Reclaim) => {
                if let Err(error) = self.parts.engine.request_reclaim() {
                    // The next write meets the same error and stops the member.
                    warn!(%error, "cannot reclaim disk space");
                }
                return;
            }
            Some(QuotaAct::Raise) => AlarmAction::Activate,
            Some(QuotaAct::Clear) => AlarmAction::Deactivate,
        };
        let request = AlarmRequest {
            action: action.into(),
            member_id: own.member_id,
            alarm: own.alarm,
        };
        let command = SetAlarm {
            request: Some(request),
            automatic: true,
        };
        let QuotaLook { used, limit, .. } = look;
        match (self.propose(Op::SetAlarm(command)), action) {
            (Ok(Ok(_)), AlarmAction::Activate) => warn!(
                used,
                limit,
                "the quota is full: raised the NOSPACE alarm, and writes that add data are refused; delete keys and compact"
            ),
            (Ok(Ok(_)), _) => info!(
                used,
                limit, "a tenth of the quota is free: cleared the NOSPACE alarm"
            ),
            (Err(HostError::Stopped), _) => {}
            (Ok(Err(error)), _) => {
                warn!(%error, used, limit, "cannot update the NOSPACE alarm; retrying")
            }
            (Err(error), _) => {
                warn!(%error, used, limit, "cannot update the NOSPACE alarm; retrying")
            }
        }
    }

    /// Tells a datacenter that is led here which members and client agents are silent, and cleans up behind archives.
    fn look_after_datacenter(&mut self) {
        if self.parts.kind != KeyspaceKind::Consul || self.proposals.is_open() {
            return;
        }
        let store = Arc::clone(&self.parts.store);
        // Taken before the status, so that each member in it is one by then.
        let catalog = store.catalog();
        let status = self.status();
        let now = self.begun.elapsed();
        let leading = (status.leader == Some(status.node)).then_some(status.term);
        let expired = self.parts.lessor.agents().poll(now, leading, &catalog);
        if leading.is_none() {
            return;
        }
        if !expired.is_empty() {
            info!(
                operations = expired.len(),
                "marking silent client agents as failed, or removing them"
            );
            // The proposal may take long, so the rest waits for the next round.
            return self.change_datacenter(expired);
        }
        let handle = &self.parts.replica.handle;
        let found = datacenter::judge(&catalog, &status, |id| handle.silent_for(id));
        let judged = self.findings.take(now, status.term, found);
        if !judged.is_empty() {
            self.change_datacenter(judged);
        }
        let (filled, has_leftovers) = (store.unfinished_restore(), store.has_leftovers());
        // A step of a restore has an entry of its own.
        if let Some(step) = self.restores.clean(now, filled, has_leftovers) {
            self.change_datacenter(vec![step]);
        }
    }

    fn change_datacenter(&mut self, ops: Vec<consul::Op>) {
        let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
        let operations = operations.collect();
        match self.propose(Op::Consul(Operations { operations })) {
            Ok(Ok(_)) => debug!("updated member nodes or archive rows in a datacenter"),
            Ok(Err(error)) => {
                warn!(%error, "maintenance of a datacenter failed; retrying")
            }
            Err(error) => {
                debug!(%error, "maintenance of a datacenter failed; retrying")
            }
        }
    }

    /// Asks for a comparison of all members' states when it is time, and raises alarms for what was found.
    fn compare_states(&mut self) {
        let now = self.begun.elapsed();
        let status = self.status();
        let leads = status.leader == Some(status.node);
        let members = status.voters.len() + status.learners.len();
        let mut reports = self.parts.reports.lock();
        if reports.is_due(now, leads, members, status.applied) {
            drop(reports);
            if let Err(error) = self.propose(Op::CheckState(CheckState {})) {
                return debug!(%error, "cannot start a corruption check now");
            }
            reports = self.parts.reports.lock();
            // What is published may be older than the answer.
            let asked = self.status().applied.max(status.applied.next());
            reports.asked(asked);
        }
        if !leads {
            return reports.abandon();
        }
        let members = status.voters.iter().chain(&status.learners).copied();
        let doubted: Vec<_> = members.filter(|id| self.found_wrong(*id)).collect();
        let findings = reports.judge(now, &status.voters, &status.learners, &doubted);
        drop(reports);
        for finding in findings {
            match finding {
                Finding::Equal(index) => debug!(%index, "all members have the same state"),
                Finding::Minority(index, members) => {
                    for member in members {
                        error!(%index, %member, "the state of a member differs from the majority's");
                        self.set_corrupt(member, AlarmAction::Activate);
                    }
                }
                Finding::Recovered(index, members) => {
                    for member in members {
                        warn!(%index, %member, "the state of a member matches the majority's again");
                        self.set_corrupt(member, AlarmAction::Deactivate);
                    }
                }
                Finding::NoMajority(index) => {
                    let group = self.parts.replica.group;
                    error!(
                        %index,
                        %group,
                        "the states of members differ, and none has a majority; see \"When members differ\" in docs/OPERATIONS.md"
                    );
                    self.set_corrupt(NodeId(0), AlarmAction::Activate);
                }
            }
        }
    }

    /// Whether the alarm CORRUPT is raised for a member, and then whether a comparison raised it.
    fn corrupt(&self, member: NodeId) -> Option<bool> {
        self.parts.store.alarm(AlarmMember {
            member_id: member.0,
            alarm: AlarmType::Corrupt.into(),
        })
    }

    /// A comparison found the member's state wrong, while the majority's is right.
    fn found_wrong(&self, member: NodeId) -> bool {
        self.corrupt(member) == Some(true) && self.corrupt(NodeId(0)).is_none()
    }

    /// Raises or clears the alarm CORRUPT; for member 0, that of the whole cluster.
    fn set_corrupt(&mut self, member: NodeId, action: AlarmAction) {
        let request = AlarmRequest {
            action: action.into(),
            member_id: member.0,
            alarm: AlarmType::Corrupt.into(),
        };
        let command = SetAlarm {
            request: Some(request),
            automatic: true,
        };
        if let Err(error) = self.propose(Op::SetAlarm(command)) {
            error!(%error, %member, "cannot update the CORRUPT alarm; the next corruption check retries");
        }
    }

    /// A member whose data is wrong serves nobody, and leads nobody: it would give its data to others. So it does not
    /// record either what its leases have left.
    fn watch_quarantine(&mut self) {
        let status = self.status();
        let quarantined = self.corrupt(self.parts.member).is_some();
        if quarantined && !self.quarantined {
            error!(
                "the CORRUPT alarm is raised for this member: it refuses client requests from now on; if a corruption check raised the \
                 alarm, the member replaces its data with the leader's"
            );
        } else if self.quarantined && !quarantined {
            warn!("the CORRUPT alarm of this member is cleared: it serves clients again");
        }
        if quarantined && status.leader == Some(status.node) {
            let others = status.voters.iter().filter(|voter| **voter != status.node);
            if let Some(to) = others.copied().find(|voter| self.corrupt(*voter).is_none()) {
                self.parts.replica.hand_over(to);
            }
        }
        self.quarantined = quarantined;
    }

    /// Gets the state anew that a comparison found wrong.
    fn rebuild(&mut self) {
        let now = self.begun.elapsed();
        while let Ok(news) = self.news.1.try_recv() {
            match news {
                News::Answered(begins) => self.rebuild.answered(now, begins),
                News::Over {
                    request,
                    is_replaced,
                } => {
                    if is_replaced {
                        if let Err(error) = self.parts.engine.persist() {
                            // The next write meets the same error and stops the member.
                            return error!(%error, "cannot persist the data that this member received from the leader");
                        }
                        warn!(
                            "this member's data has been replaced with the leader's; comparing it with the other members'"
                        );
                        self.rebuild.replaced(now);
                    }
                    if request == self.requests {
                        self.parts.reports.be_silent(false);
                    }
                }
            }
        }
        let status = self.status();
        let look = RebuildLook {
            wrong: self.found_wrong(self.parts.member),
            follows: status.leader.is_some_and(|leader| leader != status.node),
            waits: status.wants_state_above.is_some(),
        };
        let GroupReplica { handle, group } = &self.parts.replica;
        let news = self.news.0.clone();
        match self.rebuild.look(now, look) {
            None => {}
            Some(RebuildAct::Begin) => {
                warn!(
                    "this member stops applying entries until its data has been replaced with the leader's"
                );
                self.requests += 1;
                self.parts.reports.be_silent(true);
                let request = self.requests;
                let reply = Box::new(move |replaced: Result<(), HostError>| {
                    let is_replaced = replaced.is_ok();
                    // Who is not there any more needs no news.
                    drop(news.send(News::Over {
                        request,
                        is_replaced,
                    }));
                });
                handle.replace_state(*group, reply);
            }
            Some(RebuildAct::Ask) => {
                let wanted = SendState {
                    member: self.parts.member.0,
                    above: status.wants_state_above.unwrap_or_default().0,
                };
                let reply = Box::new(move |answer: Result<Bytes, HostError>| {
                    if let Some(begins) = answer.ok().and_then(decode_answer) {
                        drop(news.send(News::Answered(begins == 1)));
                    }
                });
                let call = encode_call(lease_call::Op::SendState(wanted));
                handle.call_leader(*group, call, reply);
            }
            Some(RebuildAct::CallOff) => handle.keep_state(*group),
            Some(RebuildAct::Compare) => {
                if let Err(error) = self.propose(Op::CheckState(CheckState {})) {
                    debug!(%error, "cannot start a corruption check now; retrying");
                }
            }
            Some(RebuildAct::GiveUp) => error!(
                "this member's data could not be replaced with the leader's, or differed again afterwards: replace this member with a \
                 new one that has an empty data directory"
            ),
        }
    }

    fn compact(&mut self) {
        let (now, leads) = (self.begun.elapsed(), self.leads());
        let revision = self.parts.store.revision();
        let Some(to) = self.compaction.poll(now, revision, leads) else {
            return;
        };
        let request = CompactionRequest {
            revision: to,
            physical: false,
        };
        let outcome = self.propose(Op::Compact(request));
        self.compacted(to, outcome);
    }

    fn compacted(&mut self, to: i64, outcome: Result<CommandOutput, HostError>) {
        let now = self.begun.elapsed();
        match outcome {
            Ok(Ok(_)) => {
                info!(
                    revision = to,
                    "compacted history according to --auto-compaction-retention"
                );
                self.compaction.done(now, to);
            }
            // By somebody else.
            Ok(Err(Error::Compacted)) => self.compaction.done(now, to),
            Ok(Err(error)) => {
                warn!(%error, revision = to, "cannot compact history; retrying")
            }
            Err(HostError::Stopped) => {}
            Err(error) => {
                warn!(%error, revision = to, "cannot compact history; retrying")
            }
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
        let outcome = self.proposals.ask(op, |op, sender| {
            let op = Some(op.clone());
            // Who does not wait any more looks for a late one.
            let reply = Box::new(move |output| drop(sender.send(output)));
            replica.propose(Command { op }.encode_to_vec().into(), reply);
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
