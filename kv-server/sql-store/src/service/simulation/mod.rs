//! A seeded, deterministic simulation of the lock service.
//!
//! Sessions on three members increment counters in several ranges, change and cache the schema, take numbers of a sequence, hold an
//! advisory lock, notify and listen, while faults occur. Then the faults stop, and the history is checked. `LOCK_SEEDS=10000` runs more
//! seeds than the default, and `LOCK_BUG` looks for one bug alone.

mod sessions;
mod world;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use crate::error::StoreErrorKind as Kind;
use crate::testing::{Bug, with_bug};
use sessions::{COUNTERS, History, SCHEMA, Session};
use world::{Faults, MEMBERS, Process, STEPS_PER_TICK, World};

const FAULTY_STEPS: u64 = 2_500;
/// For all work to end once the faults have stopped.
const HEALING_STEPS: u64 = 1_000 * STEPS_PER_TICK;
/// For the rows of members that restarted to disappear, and for notifications to arrive.
const SETTLING_STEPS: u64 = 70 * STEPS_PER_TICK;

struct Task {
    process: Process,
    future: Pin<Box<dyn Future<Output = ()>>>,
    ends: bool,
}

struct Run {
    world: Rc<RefCell<World>>,
    history: Rc<RefCell<History>>,
    tasks: Vec<Task>,
    started: BTreeSet<Process>,
}

impl Run {
    fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        member: u64,
        ends: bool,
        run: impl FnOnce(Session) -> F,
    ) {
        let process = (member, self.world.borrow_mut().member(member).process);
        let session = Session {
            world: Rc::clone(&self.world),
            history: Rc::clone(&self.history),
            process,
            id: self.world.borrow_mut().unique(),
        };
        let future = Box::pin(run(session));
        self.tasks.push(Task {
            process,
            future,
            ends,
        });
    }

    fn step(&mut self) {
        self.world.borrow_mut().advance();
        for member in 0..MEMBERS {
            let process = self.world.borrow_mut().member(member).process;
            if self.started.insert((member, process)) {
                self.spawn(member, true, |session| session.work(FAULTY_STEPS));
                self.spawn(member, true, |session| session.work(FAULTY_STEPS));
                self.spawn(member, true, |session| session.lead(FAULTY_STEPS));
                self.spawn(member, false, Session::listen);
            }
        }
        self.tasks.retain_mut(|task| {
            let mut world = self.world.borrow_mut();
            if !world.is_alive(task.process) {
                return false;
            }
            let runs = world.is_running(task.process.0) && world.below(2) == 0;
            drop(world);
            let mut context = Context::from_waker(Waker::noop());
            !runs || task.future.as_mut().poll(&mut context).is_pending()
        });
    }

    /// Steps until a condition holds, and fails after so many steps.
    fn until(&mut self, steps: u64, is_done: impl Fn(&Self) -> bool) -> Result<(), &'static str> {
        for _ in 0..=steps {
            self.history.borrow().violation.map_or(Ok(()), Err)?;
            if is_done(self) {
                return Ok(());
            }
            self.step();
        }
        Err("the work does not end")
    }

    fn steps(&mut self, steps: u64) -> Result<(), &'static str> {
        let end = self.world.borrow().step + steps;
        self.until(steps, |run| run.world.borrow().step == end)
    }

    fn finish_work(&mut self) -> Result<(), &'static str> {
        self.until(HEALING_STEPS, |run| !run.tasks.iter().any(|task| task.ends))
    }
}

fn require(holds: bool, violation: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(violation)
}

fn check_data(world: &mut World, history: &History) -> Result<(), &'static str> {
    for key in (0..COUNTERS).chain([SCHEMA]) {
        let committed = world.attempts.iter().filter(|one| one.missing == 0);
        let count = committed.filter(|one| one.keys.contains(&key)).count();
        require(
            world.read(key, u64::MAX) == count as i64,
            "an update is lost",
        )?;
    }
    for (at, schema) in &history.schemas {
        require(
            world.read(SCHEMA, *at) == *schema,
            "a cached schema is stale",
        )?;
    }
    Ok(())
}

fn check_notifications(world: &World, history: &History) -> Result<(), &'static str> {
    let sets = history
        .listeners
        .iter()
        .map(|one| BTreeSet::from_iter(&one.received));
    let sets: Vec<_> = sets.collect();
    for (listener, set) in history.listeners.iter().zip(&sets) {
        require(
            set.len() == listener.received.len(),
            "a notification came twice",
        )?;
        for (other, other_set) in history.listeners.iter().zip(&sets) {
            let own = listener
                .received
                .iter()
                .filter(|one| other_set.contains(one));
            let others = other.received.iter().filter(|one| set.contains(one));
            require(own.eq(others), "listeners disagree on the order")?;
        }
        let is_connected = !listener.is_disconnected && world.is_alive(listener.process);
        for (position, notifier) in history.notifiers.iter().enumerate() {
            let is_due = match notifier.attempt {
                Some(attempt) => (world.attempts.get(attempt)).is_some_and(|one| one.missing == 0),
                None => world.is_alive(notifier.process),
            };
            let is_due = is_due && is_connected && notifier.started > listener.since;
            require(
                !is_due || set.contains(&position),
                "a notification is lost silently",
            )?;
        }
    }
    Ok(())
}

fn run(seed: u64) -> Result<Run, &'static str> {
    let faults = match seed % 4 {
        0 => Faults::Network,
        _ => Faults::Members,
    };
    let mut run = Run {
        world: Rc::new(RefCell::new(World::new(seed, faults))),
        history: Rc::default(),
        tasks: Vec::new(),
        started: BTreeSet::new(),
    };
    run.steps(FAULTY_STEPS)?;
    run.world.borrow_mut().faults = Faults::None;
    run.finish_work()?;
    run.steps(SETTLING_STEPS)?;
    run.spawn(0, true, Session::probe);
    run.finish_work()?;
    {
        let (mut world, history) = (run.world.borrow_mut(), run.history.borrow());
        check_data(&mut world, &history)?;
        check_notifications(&world, &history)?;
        let has_failed =
            (history.errors.iter()).any(|kind| !matches!(kind, Kind::Deadlock | Kind::LockTaken));
        require(
            !has_failed || faults == Faults::Members || world.was_obstructed,
            "a call failed although all members were in contact",
        )?;
    }
    Ok(run)
}

fn seeds() -> u64 {
    std::env::var("LOCK_SEEDS").map_or(24, |seeds| seeds.parse().unwrap())
}

#[test]
fn faults_lose_no_update_number_schema_change_or_notification() {
    let (mut commits, mut numbers, mut received, mut errors) = (0, 0, 0, Vec::new());
    let mut obstructed = 0;
    // In seed 44, lost messages alone cost a member its locks.
    for seed in (0..seeds()).chain([44]) {
        let run = run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        let (world, history) = (run.world.borrow(), run.history.borrow());
        obstructed += u64::from(seed % 4 == 0 && world.was_obstructed);
        commits += world.attempts.iter().filter(|one| one.missing == 0).count();
        numbers += history.numbers.len();
        received += history
            .listeners
            .iter()
            .map(|one| one.received.len())
            .sum::<usize>();
        errors.extend(history.errors.iter().copied());
    }
    assert!(
        (1..=1 + seeds() / 16).contains(&obstructed),
        "{obstructed} runs without cuts have revoked locks"
    );
    let count = |kind| errors.iter().filter(|one| **one == kind).count();
    let [deadlocks, lost] = [Kind::Deadlock, Kind::LocksLost].map(count);
    println!(
        "{commits} commits, {numbers} numbers, {received} notifications, {deadlocks} deadlocks, {lost} lost locks"
    );
    assert!(
        [commits, numbers, received, deadlocks, lost]
            .iter()
            .all(|count| *count > 0)
    );
}

#[test]
fn members_without_sessions_delete_their_rows_and_go_idle() {
    let mut run = run(1).unwrap();
    run.tasks.clear();
    let last = run.world.borrow_mut().unique();
    for member in &mut run.world.borrow_mut().members {
        (0..last).for_each(|session| member.client.close(session));
    }
    let is_idle = |run: &Run| {
        let world = run.world.borrow();
        world.rows.is_empty() && world.members.iter().all(|one| one.client.is_idle())
    };
    assert!(!is_idle(&run));
    run.until(300 * STEPS_PER_TICK, is_idle).unwrap();
}

#[test]
fn each_seeded_bug_is_found() {
    let lost_update = "an update is lost";
    let two_holders = "two sessions hold an advisory lock";
    let old_timestamp = "a timestamp is not new";
    let stale = "a cached schema is stale";
    let silent_loss = "a notification is lost silently";
    // Each search starts at a seed that found the bug before, which keeps it short.
    for (bug, first, violation) in [
        (Bug::CommandAppliedTwice, 0, "numbers do not ascend"),
        (Bug::GrantBeforeDeclarations, 0, two_holders),
        (Bug::CommitIgnoresEpoch, 2, lost_update),
        (Bug::CommitAfterRelease, 2, lost_update),
        (Bug::CancelKeepsGrant, 24, "the work does not end"),
        (Bug::AdvisoryGrantAtOnce, 34, two_holders),
        (Bug::AdvisoryLockWithoutLease, 58, two_holders),
        (Bug::StampOfOldTerm, 2, stale),
        (Bug::StampAfterBatch, 17, stale),
        (Bug::BlockOfOldTerm, 278, "numbers do not ascend"),
        (Bug::ListenerSurvivesTerm, 0, silent_loss),
        (Bug::NotificationSentAgain, 47, "a notification came twice"),
        (Bug::SilentCommitOfLostMember, 1069, silent_loss),
        (Bug::CallWithoutRound, 3, old_timestamp),
        (Bug::RoundCoversLaterCalls, 46, old_timestamp),
        (Bug::LeaseWithoutRound, 113, two_holders),
        (Bug::TimestampSurvivesTerm, 11, old_timestamp),
        (Bug::CommandOvertakes, 0, "the work does not end"),
        (Bug::BatchTakesOneNumber, 0, "numbers do not ascend"),
        (Bug::BucketNotAnnounced, 17, two_holders),
    ] {
        if std::env::var("LOCK_BUG").is_ok_and(|only| only != format!("{bug:?}")) {
            continue;
        }
        let finds = |seed: &u64| with_bug(bug, || run(*seed).err()) == Some(violation);
        let found = (first..first + 3_000).find(finds);
        println!("{bug:?}: seed {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
