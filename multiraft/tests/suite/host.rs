//! Hosts on simulated disks: what was acknowledged survives any crash, nothing is applied twice, and reads see what was
//! acknowledged before them.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]
#![expect(
    clippy::print_stdout,
    reason = "a failing run must name its seed and crash point"
)]

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use multiraft::testing::{self, capture};
use multiraft::{HostCore, HostError, HostHandle, HostOptions};
use raft_log::vfs::{SimFs, sim::CrashKind};
use raft_log::{GroupId, IoMode, Log, LogOptions, NodeId, Space, StoreId};
use raft_node::core::{Config, Membership};
use raft_node::driver::{Group, GroupConfig, bootstrap};
use raft_node::{Applied, ApplyError, Entry, Index, Pause, StateMachine, TickContext};

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(7)];
const ME: NodeId = NodeId(1);
const REJECTED: usize = usize::MAX;

/// A list of what was applied. A crash takes it back to what was made durable.
#[derive(Clone, Default)]
struct Durable {
    applied: Applied,
    list: Vec<Bytes>,
    /// There is no space to make more of it durable.
    is_stuck: bool,
    pause: Option<Pause>,
}

struct List {
    now: Durable,
    durable: Arc<Mutex<Durable>>,
    ticked: u64,
}

impl List {
    /// What it proposes at each tick, once it was told to.
    fn each_tick(&self) -> Option<&Bytes> {
        let last = self.now.list.last();
        last.filter(|last| last.starts_with(b"each tick"))
    }
}

impl StateMachine for List {
    /// The length of the list after the entry.
    type Output = usize;

    fn applied(&self) -> Applied {
        self.now.applied.clone()
    }

    fn durable_index(&self) -> Index {
        self.durable.lock().unwrap().applied.index
    }

    fn request_persist(&mut self) {
        let mut durable = self.durable.lock().unwrap();
        if !durable.is_stuck {
            *durable = self.now.clone();
        }
    }

    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<usize>,
    ) -> Result<(), ApplyError> {
        for entry in entries {
            assert_eq!(
                entry.index,
                self.now.applied.index.next(),
                "applied out of order"
            );
            if entry.payload.starts_with(b"damaged") {
                return Err(ApplyError("7.tab".into()));
            }
            self.now.applied.index = entry.index;
            self.now.applied.term = entry.term;
            if !entry.payload.is_empty() {
                self.now.list.push(entry.payload.clone());
            }
            outputs.push(self.now.list.len());
        }
        if let Some(membership) = membership {
            self.now.applied.membership = Some((self.now.applied.index, membership.clone()));
        }
        Ok(())
    }

    fn roll_back(&mut self, _: &ApplyError, _: &[Entry]) -> Option<usize> {
        Some(REJECTED)
    }

    fn pause(&mut self) -> Option<Pause> {
        self.durable.lock().unwrap().pause
    }

    fn tick(&mut self, context: TickContext, proposals: &mut Vec<Bytes>) {
        self.ticked = context.tick;
        proposals.extend(self.each_tick().cloned());
    }

    fn next_deadline(&self) -> Option<u64> {
        self.each_tick().map(|_| self.ticked + 1)
    }
}

/// What a client saw of one proposal: its group, what it proposed, and the answer.
type Seen = Arc<Mutex<Vec<(GroupId, Bytes, Result<usize, HostError>)>>>;

type Node = testing::Node<List>;

/// Begins a group in a log, or opens it.
fn group(log: &Log, id: GroupId, durable: &Arc<Mutex<Durable>>) -> Result<Group<List>, String> {
    bootstrap(log, id, 1, &Membership::of_voters([ME])).map_err(|error| error.to_string())?;
    let core = Config {
        id: ME,
        group: id,
        ..Config::default()
    };
    let config = GroupConfig {
        core: core.validate().unwrap(),
        catch_up_entries: 3,
    };
    let machine = List {
        now: durable.lock().unwrap().clone(),
        durable: Arc::clone(durable),
        ticked: 0,
    };
    Group::open(id, config, log.clone(), machine).map_err(|error| error.to_string())
}

fn open(fs: &SimFs, durable: &[Arc<Mutex<Durable>>]) -> Result<Node, String> {
    let mut options = LogOptions::new("/log", StoreId(5));
    options.io = IoMode::Inline;
    options.segment_bytes_min = 16 << 10;
    options.segment_bytes_max = 16 << 10;
    let (log, _) = Log::open(fs.shared(), options).map_err(|error| error.to_string())?;
    let groups = GROUPS.into_iter().zip(durable);
    let groups = groups.map(|(id, durable)| group(&log, id, durable));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    let options = HostOptions {
        snapshot_entries: 8,
        ..HostOptions::default()
    };
    let (core, handle) = HostCore::new(log.clone(), groups, options, Box::new(()), Box::new(|| {}));
    Ok(Node { log, core, handle })
}

/// Turns until nothing is left to do, with the disk in between.
fn run(node: &mut Node, now: &mut u64) -> Result<(), String> {
    for _ in 0..200 {
        let turn = node.turn(*now).map_err(|error| error.to_string())?;
        if !turn.busy && turn.unsynced.is_none() {
            return Ok(());
        }
    }
    panic!("the host does not come to rest");
}

/// Brings the groups to the point where they serve, then a few rounds of proposals to both groups. Ends early when the disk
/// crashes.
fn workload(node: &mut Node, now: &mut u64, rounds: u32, tag: &str, seen: &Seen) {
    if run(node, now).is_err() {
        node.core.fail();
        return;
    }
    for round in 0..rounds {
        for group in GROUPS {
            for at in 0..3 {
                let payload = Bytes::from(format!("{tag}-{group}-{round}-{at}"));
                let (seen, sent) = (Arc::clone(seen), payload.clone());
                let reply = Box::new(move |outcome| {
                    seen.lock().unwrap().push((group, sent, outcome));
                });
                node.handle.propose(group, payload, reply);
            }
        }
        // Housekeeping comes due now and then.
        *now += 60;
        if run(node, now).is_err() {
            node.core.fail();
            return;
        }
    }
}

/// Every acknowledged proposal is in the list, at the place that was answered, and nothing is in it twice.
fn check(node: &Node, seen: &Seen) {
    for (group, payload, outcome) in seen.lock().unwrap().iter() {
        let list = &node.core.machine(*group).unwrap().now.list;
        match outcome {
            Ok(len) => assert_eq!(
                list.get(len - 1),
                Some(payload),
                "an acknowledged entry is lost"
            ),
            // Refused before it was proposed: it must not be there at all.
            Err(HostError::Stopped | HostError::NotLeader(_)) => {
                assert!(!list.contains(payload), "a refused entry was applied");
            }
            Err(error) => assert_eq!(*error, HostError::OutcomeUnknown),
        }
        let times = list.iter().filter(|other| *other == payload).count();
        assert!(times <= 1, "{payload:?} was applied {times} times");
    }
}

fn crash_everywhere(kinds: &[CrashKind], seed: u64) {
    let mut points = 0;
    for point in 0.. {
        println!("seed {seed}, crash at operation {point}, {kinds:?}");
        let fs = SimFs::new(seed.wrapping_add(point));
        let durable: Vec<_> = GROUPS.iter().map(|_| Arc::default()).collect();
        let seen = Seen::default();
        let mut now = 0;
        fs.fail_after(point);
        let mut finished = false;
        if let Ok(mut node) = open(&fs, &durable) {
            workload(&mut node, &mut now, 6, "before", &seen);
            finished = !fs.is_down();
        }
        for kind in kinds {
            fs.crash(*kind);
        }
        let mut node = open(&fs, &durable).unwrap_or_else(|error| panic!("reopen: {error}"));
        now += 1;
        run(&mut node, &mut now).unwrap();
        check(&node, &seen);
        workload(&mut node, &mut now, 2, "after", &seen);
        check(&node, &seen);
        let answered = seen
            .lock()
            .unwrap()
            .iter()
            .filter(|(_, _, outcome)| outcome.is_ok())
            .count();
        assert!(answered >= 12, "the store does not serve after the crash");
        points = point;
        if finished {
            break;
        }
    }
    assert!(points > 10, "the workload has many crash points");
}

#[test]
fn process_crash_at_every_operation_loses_nothing_acknowledged() {
    crash_everywhere(&[CrashKind::Process], 1);
}

#[test]
fn power_loss_at_every_operation_loses_nothing_acknowledged() {
    for seed in 0..3 {
        crash_everywhere(&[CrashKind::Power], seed * 1_000_003);
    }
}

#[test]
fn process_crash_then_power_loss_loses_nothing_acknowledged() {
    crash_everywhere(&[CrashKind::Process, CrashKind::Power], 77);
}

#[test]
fn read_is_served_once_an_own_entry_is_committed() {
    let fs = SimFs::new(3);
    let durable: Vec<_> = GROUPS.iter().map(|_| Arc::default()).collect();
    let mut node = open(&fs, &durable).unwrap();
    assert!(
        !node.handle.read_now(GROUPS[0]),
        "nothing of the own term is committed yet"
    );
    let mut now = 0;
    run(&mut node, &mut now).unwrap();
    assert!(node.handle.read_now(GROUPS[0]));
    node.handle
        .propose(GROUPS[0], Bytes::from_static(b"x"), Box::new(|_| {}));
    // Committed and published, but not applied: the log has the entry on disk only after this turn.
    node.core.turn(now).unwrap();
    node.log.drive().unwrap();
    let (reply, read) = capture();
    node.handle.read_barrier(GROUPS[0], reply);
    run(&mut node, &mut now).unwrap();
    assert_eq!(read.try_recv(), Ok(Ok(())));
    assert_eq!(node.core.machine(GROUPS[0]).unwrap().now.list.len(), 1);
    assert_eq!(node.handle.status(GROUPS[0]).unwrap().leader, Some(ME));
}

#[test]
fn inbox_at_its_bound_refuses_and_stopped_host_says_so() {
    let fs = SimFs::new(4);
    let durable: Vec<_> = GROUPS.iter().map(|_| Arc::default()).collect();
    let node = open(&fs, &durable).unwrap();
    let outcomes: Seen = Seen::default();
    let propose = |len: usize| {
        let seen = Arc::clone(&outcomes);
        let reply = Box::new(move |outcome| {
            seen.lock()
                .unwrap()
                .push((GROUPS[0], Bytes::new(), outcome));
        });
        node.handle
            .propose(GROUPS[0], Bytes::from(vec![1; len]), reply);
    };
    propose(16 << 20);
    assert!(outcomes.lock().unwrap().is_empty());
    propose(1);
    assert_eq!(outcomes.lock().unwrap()[0].2, Err(HostError::Busy));
    node.handle.stop();
    propose(1);
    assert_eq!(outcomes.lock().unwrap()[1].2, Err(HostError::Stopped));
}

/// Space can come back between a turn's look at the log and the time until which that turn lets the host sleep.
#[test]
fn host_that_refused_for_space_wakes_once_there_is_space() {
    let fs = SimFs::new(5);
    let durable: Vec<_> = GROUPS.iter().map(|_| Arc::default()).collect();
    let mut node = open(&fs, &durable).unwrap();
    let mut now = 0;
    run(&mut node, &mut now).unwrap();
    let outcomes: Seen = Seen::default();
    let propose = |node: &Node| {
        let seen = Arc::clone(&outcomes);
        let payload = Bytes::from(vec![1; 4096]);
        let reply = Box::new(move |outcome| {
            seen.lock()
                .unwrap()
                .push((GROUPS[0], Bytes::new(), outcome));
        });
        outcomes.lock().unwrap().clear();
        node.handle.propose(GROUPS[0], payload, reply);
        outcomes
            .lock()
            .unwrap()
            .pop()
            .map(|(_, _, outcome)| outcome)
    };
    fs.set_capacity(Some(0));
    while node.log.space() == Space::Available {
        propose(&node);
        node.core.turn(now).unwrap();
        let _full = node.log.drive();
    }
    now += 1;
    node.core.turn(now).unwrap();
    assert_eq!(propose(&node), Some(Err(HostError::NoSpace)));
    let seen = Arc::clone(&outcomes);
    let reply = Box::new(move |outcome| {
        let text = Bytes::from_static(b"gives space");
        seen.lock().unwrap().push((GROUPS[0], text, outcome));
    });
    let short = Bytes::from_static(b"short");
    node.core.take_on_full_disk(|payload| payload.len() == 5);
    node.handle.propose(GROUPS[0], short, reply);
    assert!(outcomes.lock().unwrap().is_empty(), "it is not refused");

    fs.set_capacity(None);
    while node.log.drive().unwrap() {}
    assert_eq!(node.log.space(), Space::Available);
    for _ in 0..3 {
        node.core.turn(now).unwrap();
        while node.log.drive().unwrap() {}
    }
    // Nothing else keeps the host awake.
    for (group, durable) in GROUPS.into_iter().zip(&durable) {
        *durable.lock().unwrap() = node.core.machine(group).unwrap().now.clone();
    }
    let woken = run_until_rest(&mut node, &mut now);
    assert_eq!(propose(&node), None, "accepted after {woken} turns");
}

#[test]
fn accepted_proposal_that_finds_no_space_ends_its_wait_and_is_applied_later() {
    let fs = SimFs::new(5);
    let durable: Vec<_> = GROUPS.iter().map(|_| Arc::default()).collect();
    let (mut node, mut now) = (open(&fs, &durable).unwrap(), 0);
    run(&mut node, &mut now).unwrap();
    fs.set_capacity(Some(0));
    // It needs a segment of its own.
    let (payload, heard) = (Bytes::from(vec![1; 100 << 10]), Arc::new(Mutex::new(None)));
    let own = Arc::clone(&heard);
    let reply = Box::new(move |outcome| *own.lock().unwrap() = Some(outcome));
    node.handle.propose(GROUPS[0], payload.clone(), reply);
    while heard.lock().unwrap().is_none() {
        assert!(now < 1_500, "the caller still waits");
        now += 50;
        node.core.turn(now).unwrap();
        let _full = node.log.drive();
    }
    assert!(now >= 1_000);
    assert_eq!(*heard.lock().unwrap(), Some(Err(HostError::OutcomeUnknown)));
    fs.set_capacity(None);
    while node.log.drive().unwrap() {}
    run(&mut node, &mut now).unwrap();
    assert_eq!(
        node.core.machine(GROUPS[0]).unwrap().now.list.last(),
        Some(&payload)
    );
}

/// Their entries would wait for space themselves, and the compaction of the log behind them.
#[test]
fn commands_on_a_full_disk_leave_room_for_the_compaction_of_the_log() {
    for tick in [false, true] {
        let fs = SimFs::new(6);
        let durable: Vec<Arc<Mutex<Durable>>> = GROUPS.iter().map(|_| Arc::default()).collect();
        let mut node = open(&fs, &durable).unwrap();
        let mut now = 0;
        run(&mut node, &mut now).unwrap();
        let heard = Arc::new(Mutex::new(Vec::new()));
        let propose = |node: &mut Node, now: &mut u64, payload: &str| {
            let heard = Arc::clone(&heard);
            let reply = Box::new(move |outcome| heard.lock().unwrap().push(outcome));
            let payload = Bytes::from(format!("{payload:200}"));
            node.handle.propose(GROUPS[0], payload, reply);
            run(node, now).unwrap();
        };
        let set_stuck = |is_stuck| {
            for durable in &durable {
                durable.lock().unwrap().is_stuck = is_stuck;
            }
        };
        set_stuck(true);
        fs.set_capacity(Some(100 << 10));
        node.core
            .take_on_full_disk(|payload| !payload.starts_with(b"put"));
        while node.log.space() == Space::Available {
            propose(&mut node, &mut now, "put");
        }
        if tick {
            propose(&mut node, &mut now, "each tick");
            for _ in 0..200 {
                now += 1;
                run(&mut node, &mut now).unwrap();
            }
        }
        heard.lock().unwrap().clear();
        while !heard.lock().unwrap().contains(&Err(HostError::NoSpace)) {
            propose(&mut node, &mut now, "compact");
        }
        assert_eq!(heard.lock().unwrap().len() > 20, !tick);

        set_stuck(false);
        for _ in 0..5 {
            now += 100;
            run(&mut node, &mut now).unwrap();
        }
        assert_eq!(node.log.space(), Space::Available);
    }
}

/// Turns when the host asks for it, until it would sleep for ever.
fn run_until_rest(node: &mut Node, now: &mut u64) -> usize {
    for turns in 0..1000 {
        let turn = node.turn(*now).unwrap();
        if turn.busy || turn.unsynced.is_some() {
            continue;
        }
        match turn.deadline {
            Some(deadline) => *now = deadline,
            None => return turns,
        }
    }
    panic!("the host never sleeps");
}

#[test]
fn group_that_joins_a_host_that_runs_serves_from_then_on() {
    let fs = SimFs::new(3);
    let [first, second]: [Arc<Mutex<Durable>>; 2] = Default::default();
    let mut now = 0;
    let mut node = open(&fs, std::slice::from_ref(&first)).unwrap();
    run(&mut node, &mut now).unwrap();
    let answers = Arc::new(Mutex::new(Vec::new()));
    let propose = |node: &Node, id| {
        let answers = Arc::clone(&answers);
        let reply = Box::new(move |answer| answers.lock().unwrap().push(answer));
        node.handle.propose(id, Bytes::from_static(b"x"), reply);
    };
    let take = || std::mem::take(&mut *answers.lock().unwrap());
    propose(&node, GROUPS[1]);
    assert_eq!(take(), [Err(HostError::NoGroup)]);
    assert!(!node.handle.has(GROUPS[1]) && node.handle.status(GROUPS[1]).is_none());

    let joined = join(&node, group(&node.log, GROUPS[1], &second).unwrap());
    now += 5_000;
    run(&mut node, &mut now).unwrap();
    assert_eq!(joined.try_recv(), Ok(Ok(())));
    assert!(node.handle.has(GROUPS[1]));
    assert_eq!(node.handle.status(GROUPS[1]).unwrap().node, ME);
    // Its time began when it joined.
    for _ in 0..100 {
        now += 10;
        run(&mut node, &mut now).unwrap();
    }
    propose(&node, GROUPS[1]);
    propose(&node, GROUPS[0]);
    run(&mut node, &mut now).unwrap();
    assert_eq!(take(), [Ok(1), Ok(1)]);
    propose(&node, GROUPS[1]);
    run(&mut node, &mut now).unwrap();
    assert_eq!(take(), [Ok(2)]);

    // One that comes too late hears so.
    node.core.fail();
    let mut options = LogOptions::new("/other", StoreId(5));
    options.io = IoMode::Inline;
    let (log, _) = Log::open(fs.shared(), options).unwrap();
    let late = join(&node, group(&log, GroupId(9), &Arc::default()).unwrap());
    assert_eq!(late.try_recv(), Ok(Err(HostError::Stopped)));
}

/// With a proposal at each stage of its way, and whichever place the group has on the host.
#[test]
fn group_that_leaves_answers_all_who_wait_and_the_others_go_on() {
    for (turns, leaves) in (0..3).flat_map(|turns| [(turns, 0), (turns, 1)]) {
        let durable: [Arc<Mutex<Durable>>; 2] = Default::default();
        let (mut node, mut now) = (open(&SimFs::new(3), &durable).unwrap(), 0);
        run(&mut node, &mut now).unwrap();
        let (gone, stays) = (GROUPS[leaves], GROUPS[1 - leaves]);
        let (sender, answers) = std::sync::mpsc::channel();
        let propose = |node: &Node, id, payload: &'static str| {
            let sender = sender.clone();
            let reply = Box::new(move |answer| sender.send((id, answer)).unwrap());
            node.handle.propose(id, payload.into(), reply);
        };
        propose(&node, gone, "x");
        propose(&node, stays, "each tick");
        for _ in 0..turns {
            node.core.turn(now).unwrap();
        }
        let (reply, has_left) = capture();
        node.handle.leave(gone, reply);
        node.core.turn(now).unwrap();
        assert_eq!(has_left.try_recv(), Ok(Ok(())));
        propose(&node, gone, "y");
        run(&mut node, &mut now).unwrap();
        let expected = [
            (gone, Err(HostError::OutcomeUnknown)),
            (gone, Err(HostError::NoGroup)),
            (stays, Ok(1)),
        ];
        assert_eq!(answers.try_iter().collect::<Vec<_>>(), expected);
        assert_eq!(node.handle.groups(), [stays]);

        // The other one keeps its timer.
        now += 1;
        run(&mut node, &mut now).unwrap();
        assert_eq!(node.core.machine(stays).unwrap().now.list.len(), 2);
        // The log is as it was, so the group can join again.
        join(&node, group(&node.log, gone, &durable[leaves]).unwrap());
        run(&mut node, &mut now).unwrap();
        propose(&node, gone, "z");
        run(&mut node, &mut now).unwrap();
        assert_eq!(answers.try_recv(), Ok((gone, Ok(2))));
    }
}

#[test]
fn proposals_that_are_made_at_once_wake_the_host_after_the_last() {
    let fs = SimFs::new(3);
    let log = open(&fs, &[]).unwrap().log;
    let groups = GROUPS.map(|id| group(&log, id, &Arc::default()).unwrap());
    let (woken, wakes) = std::sync::mpsc::channel();
    let wake = Box::new(move || woken.send(()).unwrap());
    let (_core, handle) = HostCore::new(
        log,
        groups.into(),
        HostOptions::default(),
        Box::new(()),
        wake,
    );
    handle.at_once(|| {
        for id in GROUPS {
            handle.at_once(|| handle.propose(id, "x".into(), Box::new(drop)));
        }
        assert_eq!(wakes.try_iter().count(), 0);
    });
    assert_eq!(wakes.try_iter().count(), 1);
}

/// Lets a group join, and gives back where the answer will be.
fn join(node: &Node, group: Group<List>) -> Receiver<Result<(), HostError>> {
    let (reply, joined) = capture();
    node.handle.join(group, reply);
    joined
}

/// The log takes no further batch while some wait for their sync. Time stands still here, so no timer wakes a group that was forgotten.
#[test]
fn proposal_is_answered_in_whichever_turn_of_a_slow_disk_it_comes() {
    const TURNS: u32 = 12;
    for comes_in in 0..TURNS {
        let (sender, answers) = std::sync::mpsc::channel();
        let durable = GROUPS.map(|_| Arc::default());
        let (mut node, mut now) = (open(&SimFs::new(1), &durable).unwrap(), 1);
        run(&mut node, &mut now).unwrap();
        let propose = |handle: &HostHandle<List>, group, reply| {
            handle.propose(group, Bytes::from_static(b"x"), reply);
        };
        // So many that it takes several turns to apply them.
        for _ in 0..4_000 {
            propose(&node.handle, GROUPS[0], Box::new(drop));
        }
        node.core.turn(now).unwrap();
        node.log.drive().unwrap();
        for turn in 0..TURNS {
            propose(&node.handle, GROUPS[1], Box::new(drop));
            if turn == comes_in {
                let sender = sender.clone();
                let reply = Box::new(move |outcome| sender.send(outcome).unwrap());
                propose(&node.handle, GROUPS[0], reply);
            }
            node.core.turn(now).unwrap();
        }
        run(&mut node, &mut now).unwrap();
        assert_eq!(answers.try_recv(), Ok(Ok(4_001)), "turn {comes_in}");
    }
}

#[test]
fn paused_group_serves_reads_only_without_entries_that_may_have_been_acknowledged() {
    for pause in [Pause::Working, Pause::Full, Pause::Starved] {
        let (fs, mut now) = (SimFs::new(1), 0);
        let durable: Vec<Arc<Mutex<Durable>>> = GROUPS.iter().map(|_| Arc::default()).collect();
        let mut node = open(&fs, &durable).unwrap();
        run(&mut node, &mut now).unwrap();
        durable[0].lock().unwrap().pause = Some(pause);
        let [paused, other] = GROUPS.map(|group| {
            let (sender, outcome) = std::sync::mpsc::channel();
            let reply = Box::new(move |outcome| drop(sender.send(outcome)));
            node.handle.propose(group, Bytes::from("large"), reply);
            outcome
        });
        let mut reads = |node: &mut Node| {
            run(node, &mut now).unwrap();
            let (sender, done) = std::sync::mpsc::channel();
            (node.handle).read_barrier(GROUPS[0], Box::new(move |done| drop(sender.send(done))));
            now += 1;
            run(node, &mut now).unwrap();
            done.try_recv().ok()
        };
        assert_eq!(reads(&mut node), Some(Ok(())), "{pause:?}");
        assert_eq!(other.try_recv(), Ok(Ok(1)));
        let gives_up = (pause != Pause::Working).then_some(Err(HostError::OutcomeUnknown));
        assert_eq!(paused.try_recv().ok(), gives_up);

        drop(node);
        fs.crash(CrashKind::Process);
        let mut node = open(&fs, &durable).unwrap();
        let fails = (pause != Pause::Working).then_some(Err(HostError::NeedsSpace(0)));
        assert_eq!(reads(&mut node), fails, "{pause:?}");
        durable[0].lock().unwrap().pause = None;
        assert_eq!(reads(&mut node), Some(Ok(())));
        assert_eq!(node.core.machine(GROUPS[0]).unwrap().now.list, ["large"]);
    }
}

/// Logs the commands before the group applies any of them.
fn propose_paused(
    node: &mut Node,
    durable: &Mutex<Durable>,
    payloads: &[Bytes],
) -> Vec<Receiver<Result<usize, HostError>>> {
    run(node, &mut 0).unwrap();
    durable.lock().unwrap().pause = Some(Pause::Working);
    let propose = |payload: &Bytes| {
        let (reply, outcome) = capture();
        node.handle.propose(GROUPS[0], payload.clone(), reply);
        outcome
    };
    let outcomes = payloads.iter().map(propose).collect();
    run(node, &mut 0).unwrap();
    durable.lock().unwrap().pause = None;
    outcomes
}

#[test]
fn many_rejections_rewrite_a_bounded_part_of_the_log_and_survive_a_full_disk() {
    for is_full in [false, true] {
        let (fs, durable) = (SimFs::new(1), GROUPS.map(|_| Arc::default()));
        let mut node = open(&fs, &durable).unwrap();
        let payload = |n: usize| format!("{:<10000}{n}", ["sound", "damaged"][n % 2]).into();
        let payloads: Vec<Bytes> = (0..100).map(payload).collect();
        let outcomes = propose_paused(&mut node, &durable[0], &payloads);
        for (mut now, capacity) in [(1, is_full.then_some(1)), (2, None), (3, None)] {
            fs.set_capacity(capacity);
            run(&mut node, &mut now).unwrap();
        }
        let list = node.core.machine(GROUPS[0]).unwrap().now.list.clone();
        let mut rejected = 0;
        for (payload, outcome) in payloads.iter().zip(outcomes) {
            match outcome.try_recv().unwrap() {
                Ok(REJECTED) => rejected += 1,
                Ok(length) => assert_eq!(list[length - 1], *payload),
                Err(HostError::Busy) => assert!(!list.contains(payload)),
                Err(error) => assert!(is_full && error == HostError::OutcomeUnknown),
            }
        }
        assert!(is_full || (2..10).contains(&rejected), "{rejected}");
        drop(node);
        fs.crash(CrashKind::Power);
        let mut node = open(&fs, &durable).unwrap();
        run(&mut node, &mut 0).unwrap();
        assert!(node.handle.read_now(GROUPS[0]));
        assert!(node.core.machine(GROUPS[0]).unwrap().now.list == list);
    }
}

#[test]
fn damage_under_an_entry_of_an_earlier_run_fails_only_the_requests_of_its_group() {
    let (fs, durable) = (SimFs::new(1), GROUPS.map(|_| Arc::default()));
    propose_paused(
        &mut open(&fs, &durable).unwrap(),
        &durable[0],
        &["damaged".into()],
    );
    fs.crash(CrashKind::Process);
    let mut node = open(&fs, &durable).unwrap();
    run(&mut node, &mut 0).unwrap();
    for (group, error) in GROUPS
        .into_iter()
        .zip([Some(HostError::Damaged("7.tab".into())), None])
    {
        let ((reply, written), (done, read)) = (capture(), capture());
        node.handle.propose(group, "sound".into(), reply);
        node.handle.read_barrier(group, done);
        run(&mut node, &mut 0).unwrap();
        assert_eq!(written.try_recv().unwrap().err(), error);
        assert_eq!(read.try_recv().unwrap().err(), error);
    }
}

#[test]
fn group_stopped_by_damage_keeps_its_entries_but_not_the_log_of_other_groups() {
    let (fs, durable, mut now) = (SimFs::new(1), GROUPS.map(|_| Arc::default()), 0);
    let waiting = ["damaged", "later"].map(Bytes::from);
    propose_paused(&mut open(&fs, &durable).unwrap(), &durable[0], &waiting);
    for _ in 0..3 {
        fs.crash(CrashKind::Process);
        let log = open(&fs, &[]).unwrap().log;
        let groups = GROUPS.into_iter().zip(&durable).map(|(id, durable)| {
            let mut group = group(&log, id, durable).unwrap();
            group.keep_log_to(20_000);
            group
        });
        let (options, wake) = (HostOptions::default(), Box::new(|| {}));
        let (core, handle) =
            HostCore::new(log.clone(), groups.collect(), options, Box::new(()), wake);
        let mut node = Node { log, core, handle };
        for _ in 0..60 {
            node.handle
                .propose(GROUPS[1], vec![1; 5_000].into(), Box::new(drop));
            now += 100;
            run(&mut node, &mut now).unwrap();
        }
        assert!(node.core.machine(GROUPS[1]).unwrap().now.list.len() > 50);
        assert!(
            node.log.entry_bytes() < 120_000,
            "{}",
            node.log.entry_bytes()
        );
        let info = node.log.group(GROUPS[0]).unwrap();
        let all = info.base.index.next()..info.last_index.next();
        let entries = node.log.entries(GROUPS[0], all, usize::MAX).unwrap();
        let payloads = entries.iter().map(|entry| &entry.payload);
        assert!(payloads.filter(|payload| !payload.is_empty()).eq(&waiting));
    }
}

/// Writes 40 kB, then restarts with an empty state and a budget of 1 kB. The budget is `grown` once the state is rebuilt. Returns whether
/// the log is still whole.
fn log_stays_whole(grown: u64) -> bool {
    let (fs, mut now) = (SimFs::new(1), 0);
    let mut node = open(&fs, &[Arc::default()]).unwrap();
    run(&mut node, &mut now).unwrap();
    for _ in 0..4 {
        node.handle
            .propose(GROUPS[0], vec![1; 10_000].into(), Box::new(drop));
        run(&mut node, &mut now).unwrap();
    }
    fs.crash(CrashKind::Process);
    let log = open(&fs, &[]).unwrap().log;
    let mut group = group(&log, GROUPS[0], &Arc::default()).unwrap();
    group.keep_log_to(1 << 20);
    let options = HostOptions {
        snapshot_entries: if grown < 40_000 { u64::MAX } else { 1 },
        ..HostOptions::default()
    };
    let (mut core, handle) = HostCore::new(
        log.clone(),
        vec![group],
        options,
        Box::new(()),
        Box::new(|| {}),
    );
    let status = handle.clone();
    core.limit_log(Box::new(move || {
        match status.status(GROUPS[0]).unwrap().applied {
            Index::ZERO => 1_000,
            _ => grown,
        }
    }));
    let mut node = Node { log, core, handle };
    for now in 1..=300 {
        node.turn(now).unwrap();
    }
    node.log.group(GROUPS[0]).unwrap().base.index == Index::ZERO
}

#[test]
fn log_is_cut_by_its_budget_but_not_while_it_is_replayed() {
    assert!(log_stays_whole(60_000));
    assert!(!log_stays_whole(20_000));
}
