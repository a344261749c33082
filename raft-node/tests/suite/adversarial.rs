//! Clusters of cores under loss, reordering, duplication, partitions and restarts, from one seed each; in some of them
//! members come and go, and in some a disk loses a part of the log that it had acknowledged.
//!
//! Checked after each step: one leader per term; a leader has what was committed before its term; what is committed at an
//! index never differs and never goes away; logs that agree on an index and term agree up to it. After the faults: everybody
//! converges. What is on the disks is compared every 64 steps. `FLOTILLA_SEED=n` runs one seed, `SEEDS=n` the first n.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use flotilla_effort::{number, pick, seed};
use raft_node::core::{
    Body, Change, ChangeStep, Config, Core, Effects, Incarnation, Initial, Input, Membership,
    Message, PersistId, Role,
};
use raft_node::{Entry, EntryKind, GroupId, HardState, Index, NodeId, Term};

use crate::rng::Rng;

/// What happens in a run besides loss, delay and restarts.
#[derive(Clone, Copy)]
struct Plan {
    voters: u64,
    /// Members that are no voters at first, and that come and go with others.
    joiners: u64,
    /// Disks lose a tail of the log.
    losses: bool,
    /// Who lost something starts as guarded under a new incarnation, as it should.
    guards: bool,
}

impl Plan {
    const fn steady(voters: u64) -> Self {
        Self {
            voters,
            joiners: 0,
            losses: false,
            guards: true,
        }
    }
}

/// One member: what is on its disk, what is on the way there, and the core.
struct Member {
    core: Core,
    hard: HardState,
    disk: Vec<Entry>,
    incarnation: Incarnation,
    applied: Index,
    writes: Vec<raft_node::core::PersistBatch>,
    after: Vec<(PersistId, NodeId, Message)>,
    commit: Index,
    /// Entries as the core's log has them: on disk or on the way.
    view: Vec<Entry>,
}

struct Cluster {
    rng: Rng,
    seed: u64,
    plan: Plan,
    members: BTreeMap<NodeId, Member>,
    network: Vec<(NodeId, NodeId, Message)>,
    cut: Option<NodeId>,
    leaders: BTreeMap<Term, NodeId>,
    /// What was committed, and the term of who noticed it first.
    committed: BTreeMap<Index, (Entry, Term)>,
    restarts: u64,
    losses: u64,
}

fn runs(disk: &[Entry]) -> Vec<(Index, Term)> {
    let mut runs: Vec<(Index, Term)> = Vec::new();
    for entry in disk {
        if runs.last().is_none_or(|run| run.1 != entry.term) {
            runs.push((entry.index, entry.term));
        }
    }
    runs
}

fn overwrite(log: &mut Vec<Entry>, cut: Option<Index>, entries: &[Entry]) {
    if let Some(from) = cut {
        log.truncate(from.0 as usize - 1);
    }
    log.extend_from_slice(entries);
}

fn membership_of(entry: &Entry) -> Option<(Index, Membership)> {
    let config = entry.kind == EntryKind::Config;
    config.then(|| {
        let membership = Membership::decode(&entry.payload).expect("a membership");
        (entry.index, membership)
    })
}

impl Cluster {
    fn new(seed: u64, plan: Plan) -> Self {
        let mut cluster = Self {
            rng: Rng::new(seed),
            seed,
            plan,
            members: BTreeMap::new(),
            network: Vec::new(),
            cut: None,
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            restarts: 0,
            losses: 0,
        };
        for id in 1..=plan.voters + plan.joiners {
            let empty = (HardState::default(), vec![], Incarnation::default());
            cluster.open(NodeId(id), empty);
        }
        cluster
    }

    fn first_membership(&self) -> Membership {
        Membership::of_voters((1..=self.plan.voters).map(NodeId))
    }

    fn open(&mut self, id: NodeId, disk: (HardState, Vec<Entry>, Incarnation)) {
        let (hard, disk, incarnation) = disk;
        let config = Config {
            id,
            group: GroupId(1),
            seed: self.seed + self.restarts,
            window_bytes_max: 100,
            election_ticks: 10,
            heartbeat_ticks: 2,
            inflight_messages_max: 4,
            ..Config::default()
        };
        let last_index = Index(disk.len() as u64);
        let commit = hard.commit.min(last_index);
        let hard = HardState { commit, ..hard };
        let core = Core::new(
            config.validate().expect("valid"),
            Initial {
                hard_state: hard,
                base_index: Index(0),
                base_term: Term(0),
                last_index,
                terms: runs(&disk),
                applied: Index(0),
                membership: self.first_membership(),
                changes: disk.iter().filter_map(membership_of).collect(),
                incarnation,
            },
        );
        let member = Member {
            core,
            hard,
            view: disk.clone(),
            disk,
            incarnation,
            applied: Index(0),
            writes: vec![],
            after: vec![],
            commit,
        };
        self.members.insert(id, member);
    }

    /// Steps a member and carries out what follows, up to what waits for its disk.
    fn step(&mut self, id: NodeId, input: Input) {
        let member = self.members.get_mut(&id).expect("exists");
        let mut out = Effects::default();
        member.core.step(input, &mut out);
        member.core.ready(&mut out);
        if let Some(batch) = out.persist.take() {
            overwrite(&mut member.view, batch.truncate_from, &batch.entries);
            member.writes.push(batch);
        }
        member.after.append(&mut out.send_after);
        // It may crash before this is stored.
        if out.repaired == Some(member.incarnation.number) && self.rng.below(2) == 0 {
            member.incarnation.guarded = false;
        }
        self.network.extend(
            out.send_now
                .drain(..)
                .map(|(to, message)| (id, to, message)),
        );
        let view = &member.view;
        let fetched: Vec<Input> = out
            .fetch
            .drain(..)
            .map(|fetch| {
                let range = fetch.from.0 as usize - 1..fetch.end.0 as usize - 1;
                Input::EntriesFetched {
                    to: fetch.to,
                    entries: view[range].to_vec(),
                }
            })
            .collect();
        self.observe(id, out.commit);
        for input in fetched {
            self.step(id, input);
        }
    }

    fn observe(&mut self, id: NodeId, commit: Option<Index>) {
        let seed = self.seed;
        let member = self.members.get_mut(&id).expect("exists");
        let status = member.core.status();
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(status.term).or_insert(id);
            assert_eq!(
                leader, id,
                "seed {seed}: two leaders in term {}",
                status.term
            );
            for (index, (entry, term)) in &self.committed {
                let held = member.view.get(index.0 as usize - 1);
                assert!(
                    *term >= status.term || held == Some(entry),
                    "seed {seed}: {id} leads in {} without index {index}, which is committed",
                    status.term
                );
            }
        }
        let Some(commit) = commit else { return };
        for index in member.commit.0 + 1..=commit.0 {
            let entry = &member.view[index as usize - 1];
            let (known, _) = self
                .committed
                .entry(Index(index))
                .or_insert_with(|| (entry.clone(), status.term));
            assert_eq!(
                known, entry,
                "seed {seed}: {id} committed another entry at {index}"
            );
        }
        member.commit = commit;
    }

    fn apply(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("exists");
        let limit = member.commit.min(member.core.status().persisted);
        if limit > member.applied {
            member.applied = limit;
            self.step(id, Input::Applied(limit));
        }
    }

    /// The oldest write of a member reaches its disk.
    fn sync(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("exists");
        if member.writes.is_empty() {
            return;
        }
        let batch = member.writes.remove(0);
        overwrite(&mut member.disk, batch.truncate_from, &batch.entries);
        member.hard = batch.hard_state.unwrap_or(member.hard);
        let (leave, stay) = member
            .after
            .drain(..)
            .partition(|(at, _, _)| *at <= batch.id);
        member.after = stay;
        let leave: Vec<(PersistId, NodeId, Message)> = leave;
        self.step(id, Input::Persisted(batch.id));
        for (_, to, message) in leave {
            self.members[&id].core.assert_attested(to, &message);
            self.network.push((id, to, message));
        }
    }

    /// Power loss: what was on the way to the disk is gone.
    fn restart(&mut self, id: NodeId) {
        self.restarts += 1;
        let member = self.members.remove(&id).expect("exists");
        self.open(id, (member.hard, member.disk, member.incarnation));
    }

    /// Power loss, and the end of the log turns out to be damaged. One member at a time: a log that nobody has is lost.
    fn lose(&mut self, id: NodeId) {
        let others = self.members.iter().filter(|(other, _)| **other != id);
        if others.map(|(_, m)| m.incarnation).any(|i| i.guarded) {
            return;
        }
        self.restarts += 1;
        self.losses += 1;
        let Member {
            hard,
            mut disk,
            incarnation,
            ..
        } = self.members.remove(&id).expect("exists");
        let lost = 1 + match self.rng.below(4) {
            0 => self.rng.below(disk.len() as u64 + 1),
            _ => self.rng.below(3),
        };
        disk.truncate(disk.len().saturating_sub(lost as usize));
        let incarnation = if self.plan.guards {
            Incarnation {
                number: incarnation.number + 1,
                guarded: true,
            }
        } else {
            incarnation
        };
        self.open(id, (hard, disk, incarnation));
    }

    fn change(&mut self, id: NodeId) {
        let members = self.members.len() as u64;
        let steps = (0..=self.rng.below(2)).map(|_| {
            let id = NodeId(1 + self.rng.below(members));
            match self.rng.below(5) {
                0 => ChangeStep::AddVoter(id),
                1 => ChangeStep::AddLearner(id),
                2 => ChangeStep::Promote(id),
                _ => ChangeStep::Remove(id),
            }
        });
        let steps = steps.collect();
        let change = Change {
            steps,
            context: Bytes::new(),
        };
        self.step(id, Input::Change { token: 0, change });
    }

    fn deliver(&mut self, at: usize, keep: bool) {
        let (from, to, message) = if keep {
            self.network[at].clone()
        } else {
            self.network.swap_remove(at)
        };
        if self.cut.is_none_or(|cut| from != cut && to != cut) {
            self.step(to, Input::Message { from, message });
        }
    }

    fn chaos(&mut self) {
        let id = NodeId(1 + self.rng.below(self.members.len() as u64));
        let at = self.rng.below(self.network.len().max(1) as u64) as usize;
        match self.rng.below(100) {
            0..20 => self.step(id, Input::Tick { ticks: 1 }),
            20..60 if !self.network.is_empty() => {
                let keep = self.rng.below(20) == 0;
                self.deliver(at, keep);
            }
            60..64 if !self.network.is_empty() => drop(self.network.swap_remove(at)),
            64..84 => self.sync(id),
            84..96 => {
                let payload = Bytes::from(self.rng.below(1 << 40).to_string());
                self.step(
                    id,
                    Input::Propose {
                        token: None,
                        kind: EntryKind::Normal,
                        payload,
                    },
                );
            }
            96 if self.rng.below(3) == 0 => self.step(id, Input::Campaign),
            96 => {
                let to = NodeId(1 + self.rng.below(self.members.len() as u64));
                self.step(id, Input::Transfer { to });
            }
            97 if self.rng.below(3) == 0 => self.restart(id),
            97 if self.plan.losses && self.rng.below(3) == 0 => self.lose(id),
            98 if self.rng.below(10) == 0 => self.cut = Some(id),
            99 if self.rng.below(4) == 0 => self.cut = None,
            _ if self.plan.joiners > 0 && self.rng.below(3) == 0 => self.change(id),
            _ => {}
        }
        if self.rng.below(2) == 0 {
            self.apply(id);
        }
    }

    /// Every member's log agrees with what was committed, as far as it knows of it; logs match.
    fn check_logs(&self) {
        for a in self.members.values() {
            for b in self.members.values() {
                let agree = a
                    .view
                    .iter()
                    .zip(&b.view)
                    .rposition(|(x, y)| x.term == y.term);
                if let Some(at) = agree {
                    assert_eq!(
                        a.view[..=at],
                        b.view[..=at],
                        "seed {}: log matching",
                        self.seed
                    );
                }
            }
        }
        // While a joint configuration is left, the incoming voters decide already.
        let changes = self.committed.values().rev();
        let newest = changes.filter_map(|(entry, _)| membership_of(entry)).next();
        let voters = newest
            .map_or_else(|| self.first_membership(), |(_, m)| m)
            .voters;
        for (index, (entry, _)) in self.committed.iter().filter(|_| self.plan.guards) {
            let holders = voters.iter().filter(|id| {
                let member = &self.members[id];
                member.incarnation.guarded || member.disk.get(index.0 as usize - 1) == Some(entry)
            });
            assert!(
                holders.count() * 2 > voters.len(),
                "seed {}: committed index {index} is not on a majority of {voters:?}",
                self.seed
            );
        }
    }

    fn run(&mut self, steps: u64) {
        for step in 0..steps {
            self.chaos();
            if step % 64 == 0 {
                self.check_logs();
            }
        }
        // Of two voters one may be gone for good, when the other one must not vote.
        if !(self.plan.losses && self.plan.joiners > 0) {
            self.converge();
        }
    }

    fn converge(&mut self) {
        self.cut = None;
        for _ in 0..20_000 {
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                self.step(id, Input::Tick { ticks: 1 });
                while !self.members[&id].writes.is_empty() {
                    self.sync(id);
                }
                self.apply(id);
            }
            for _ in 0..self.network.len() {
                self.deliver(0, false);
            }
            let leads = |member: &&Member| member.core.status().committed_in_term;
            let Some(leader) = self.members.values().find(leads) else {
                continue;
            };
            let membership = leader.core.membership();
            let same = membership.members().iter().all(|id| {
                let member = &self.members[id];
                let whole = member.commit.0 == member.disk.len() as u64;
                whole && member.disk == leader.disk && !member.core.status().guarded
            });
            let quiet = |body: &Body| !matches!(body, Body::Append { .. });
            if same && !membership.is_joint() && self.network.iter().all(|(_, _, m)| quiet(&m.body))
            {
                self.check_logs();
                return;
            }
        }
        panic!(
            "seed {}: the members did not converge after the faults: {:?} {:?}",
            self.seed,
            self.network,
            self.members
                .values()
                .map(|m| m.core.status())
                .collect::<Vec<_>>()
        );
    }
}

/// Seeds of each test in the long tier.
const SEEDS: u64 = 200;
const STEPS: u64 = 3_000;

fn seeds() -> RangeInclusive<u64> {
    let count = number("SEEDS").unwrap_or(pick(3, SEEDS / 3, SEEDS));
    seed("SEED").map_or(1..=count, |seed| seed..=seed)
}

/// The lower bound for a count that reaches `full` with [`SEEDS`] seeds. Fewer seeds need half of their share, and a single seed
/// needs nothing.
fn at_least(full: usize) -> usize {
    match seeds().count() {
        1 => 0,
        count if count < SEEDS as usize => (full * count / SEEDS as usize / 2).max(1),
        _ => full,
    }
}

/// Runs of all seeds; how many entries, of them changes, were committed, and how many times a log lost something.
fn runs_of(plan: Plan) -> (usize, usize, u64) {
    let (mut committed, mut changes, mut losses) = (0, 0, 0);
    for seed in seeds() {
        let mut cluster = Cluster::new(seed, plan);
        cluster.run(STEPS);
        committed += cluster.committed.len();
        let entries = cluster.committed.values();
        changes += entries.filter(|(e, _)| e.kind == EntryKind::Config).count();
        losses += cluster.losses;
    }
    (committed, changes, losses)
}

#[test]
fn clusters_under_faults_keep_what_was_committed_and_converge() {
    for voters in [3, 5] {
        let (committed, _, _) = runs_of(Plan::steady(voters));
        assert!(
            committed >= at_least(1_001),
            "{committed} entries show little"
        );
    }
}

#[test]
fn clusters_whose_members_change_keep_what_was_committed_and_converge() {
    for voters in [1, 3] {
        let plan = Plan {
            joiners: 2,
            ..Plan::steady(voters)
        };
        let (committed, changes, _) = runs_of(plan);
        assert!(
            committed >= at_least(1_001),
            "{committed} entries show little"
        );
        assert!(changes >= at_least(101), "{changes} changes show little");
    }
}

// Each of these mistakes is found within the 200 seeds: to count answers of the lost log; not to begin anew with the new one; to vote
// or campaign while guarded; to end the guard at once, at the leader's commit index, or before the log is durable; to believe a
// heartbeat that was sent to the lost log. To end the guard by the log's length alone, without agreement with the leader's log, is not
// found in 3,000: a guarded log is filled by leaders that have what it lost.
#[test]
fn logs_that_lose_what_they_acknowledged_lose_nothing_for_the_group() {
    for voters in [3, 5] {
        let plan = Plan {
            losses: true,
            ..Plan::steady(voters)
        };
        let (committed, _, losses) = runs_of(plan);
        assert!(
            committed >= at_least(1_001),
            "{committed} entries show little"
        );
        assert!(
            losses as usize >= at_least(301),
            "{losses} losses show little"
        );
    }
}

#[test]
fn logs_that_lose_while_members_change_lose_nothing_for_the_group() {
    let plan = Plan {
        joiners: 2,
        losses: true,
        ..Plan::steady(3)
    };
    let (committed, changes, losses) = runs_of(plan);
    assert!(
        committed >= at_least(1_001),
        "{committed} entries show little"
    );
    assert!(changes >= at_least(101), "{changes} changes show little");
    assert!(
        losses as usize >= at_least(301),
        "{losses} losses show little"
    );
}

/// The tests above would notice: without guard and incarnation one of the first seeds loses an entry.
#[test]
#[should_panic(expected = "committed")]
fn losses_without_a_guard_are_noticed() {
    let plan = Plan {
        losses: true,
        guards: false,
        ..Plan::steady(3)
    };
    for seed in 1..=SEEDS {
        Cluster::new(seed, plan).run(STEPS);
    }
}
