//! Threads that run their writes themselves, on a host whose member is the only voter.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::sync::mpsc::{Receiver, channel};
use std::thread::ThreadId;

use bytes::Bytes;
use multiraft::testing::{capture, open_group};
use multiraft::{Host, HostError, HostOptions, Proposer};
use raft_log::vfs::SimFs;
use raft_log::vfs::sim::Fault;
use raft_log::{GroupId, IoMode, Log, LogOptions, NodeId, StoreId};
use raft_node::core::{Config, Membership};
use raft_node::driver::Group;
use raft_node::{Applied, ApplyError, Entry, Index, StateMachine, TickContext};

const GROUP: GroupId = GroupId(1);
const ME: NodeId = NodeId(1);

/// Says for each command which it was, and which thread applied it.
#[derive(Default)]
struct Echo(Applied);

impl StateMachine for Echo {
    type Output = (Bytes, ThreadId);

    fn applied(&self) -> Applied {
        self.0.clone()
    }

    fn durable_index(&self) -> Index {
        Index::ZERO
    }

    fn request_persist(&mut self) {}

    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<(), ApplyError> {
        for entry in entries {
            assert_ne!(entry.payload, "panic", "put in on purpose");
            (self.0.index, self.0.term) = (entry.index, entry.term);
            outputs.push((entry.payload.clone(), std::thread::current().id()));
        }
        if let Some(membership) = membership {
            self.0.membership = Some((self.0.index, membership.clone()));
        }
        Ok(())
    }

    fn tick(&mut self, _: TickContext, _: &mut Vec<Bytes>) {}

    fn next_deadline(&self) -> Option<u64> {
        None
    }
}

fn group(log: &Log, id: GroupId, voters: &[NodeId]) -> Group<Echo> {
    let config = Config {
        id: ME,
        group: id,
        ..Config::default()
    };
    open_group(log, voters, config, 3, Echo::default())
}

/// A host that runs, and why it fails if it does.
struct Rig {
    fs: SimFs,
    log: Log,
    host: Host<Echo>,
    failure: Receiver<String>,
}

impl Rig {
    /// Callers run their writes from now on.
    fn new() -> Self {
        Self::with(IoMode::Thread)
    }

    fn with(io: IoMode) -> Self {
        let fs = SimFs::new(1);
        let mut options = LogOptions::new("/log", StoreId(5));
        options.io = io;
        let (log, _) = Log::open(fs.shared(), options).unwrap();
        let groups = vec![group(&log, GROUP, &[ME])];
        let (sender, failure) = channel();
        let fail = Box::new(move |text: &str| sender.send(text.to_owned()).unwrap());
        let options = HostOptions::default();
        let host = Host::start(log.clone(), groups, options, Box::new(()), fail).unwrap();
        let rig = Self {
            fs,
            log,
            host,
            failure,
        };
        let proposer = rig.host.proposer();
        // It is refused until the member has elected itself.
        let here = std::thread::current().id();
        let applied_by = || proposer.propose(GROUP, Bytes::new()).map(|(_, by)| by);
        while applied_by() != Ok(here) {}
        rig
    }

    /// The host has ended for this reason, and takes nothing more.
    fn assert_failed(self, why: &str) {
        let text = self.failure.recv().unwrap();
        assert!(text.contains(why), "{text}");
        let refused = self.host.proposer().propose(GROUP, Bytes::new());
        assert_eq!(refused, Err(HostError::Stopped));
        assert_eq!(self.host.stop(), Err(text));
    }
}

/// Whether a command was applied by the thread that proposed it.
fn runs_here(proposer: &Proposer<Echo>) -> bool {
    let (_, applied_by) = proposer.propose(GROUP, Bytes::new()).unwrap();
    applied_by == std::thread::current().id()
}

#[test]
fn one_thread_runs_its_own_writes() {
    let rig = Rig::new();
    let proposer = rig.host.proposer();
    // The host's thread takes the seat now and then. On a busy machine it may be preempted there and serve many writes in a
    // row, so one good round is enough below the long tier.
    let round = || (0..200).filter(|_| runs_here(&proposer)).count();
    let is_good = (0..flotilla_effort::pick(100, 100, 1)).any(|_| round() > 100);
    assert!(is_good, "the caller never ran most of 200 writes");
    let nowhere = proposer.propose(GroupId(9), Bytes::new());
    assert_eq!(nowhere, Err(HostError::NoGroup));
    rig.host.stop().unwrap();
}

#[test]
fn many_threads_and_futures_get_their_own_answers() {
    let rig = Rig::new();
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let (proposer, handle) = (rig.host.proposer(), rig.host.handle());
            scope.spawn(move || {
                for n in 0..100 {
                    let payload = Bytes::from(format!("{thread}-{n}"));
                    let answer = if thread % 4 == 3 {
                        let (reply, receiver) = capture();
                        handle.propose(GROUP, payload.clone(), reply);
                        receiver.recv().unwrap()
                    } else if thread % 4 == 2 {
                        proposer.block_on(async {
                            let (sender, receiver) = multiraft::reply::channel();
                            handle.propose(
                                GROUP,
                                payload.clone(),
                                Box::new(|answer| sender.send(answer)),
                            );
                            receiver.await.unwrap()
                        })
                    } else {
                        proposer.propose(GROUP, payload.clone())
                    };
                    assert_eq!(answer.unwrap().0, payload);
                }
            });
        }
    });
    rig.host.stop().unwrap();
}

#[test]
fn future_runs_its_proposal_on_its_thread_and_may_leave_one_behind() {
    let rig = Rig::new();
    let (proposer, handle) = (rig.host.proposer(), rig.host.handle());
    let propose = || {
        let (sender, receiver) = multiraft::reply::channel();
        handle.propose(GROUP, Bytes::new(), Box::new(|answer| sender.send(answer)));
        receiver
    };
    let applied_by = || {
        proposer
            .block_on(async { propose().await })
            .unwrap()
            .unwrap()
            .1
    };
    assert!((0..10_000).any(|_| applied_by() == std::thread::current().id()));
    let (reply, receiver) = capture();
    proposer.block_on(async { handle.propose(GROUP, Bytes::new(), reply) });
    receiver.recv().unwrap().unwrap();
    rig.host.stop().unwrap();
}

#[test]
fn panic_in_a_turn_of_a_caller_stops_the_host() {
    let rig = Rig::new();
    let outcome = rig.host.proposer().propose(GROUP, Bytes::from("panic"));
    assert_eq!(outcome, Err(HostError::OutcomeUnknown));
    rig.assert_failed("the host panicked: ");
}

#[test]
fn failed_sync_of_a_caller_stops_the_host() {
    // The log's own thread syncs too, at any time, and could hit the fault first.
    let rig = Rig::with(IoMode::Inline);
    rig.fs.fail_next(Fault::Sync);
    let outcome = rig.host.proposer().propose(GROUP, Bytes::new());
    assert_eq!(outcome, Err(HostError::OutcomeUnknown));
    rig.assert_failed("cannot sync a batch");
}

#[test]
fn stop_ends_all_callers() {
    let rig = Rig::new();
    std::thread::scope(|scope| {
        let (sender, begun) = channel();
        for _ in 0..8 {
            let (proposer, sender) = (rig.host.proposer(), sender.clone());
            scope.spawn(move || {
                while let Ok((answer, _)) = proposer.propose(GROUP, Bytes::from("x")) {
                    assert_eq!(answer, "x");
                    // The test listens to the first ones only.
                    let _ = sender.send(());
                }
            });
        }
        begun.iter().take(100).for_each(drop);
        rig.host.stop().unwrap();
    });
}

#[test]
fn writes_run_on_the_thread_of_a_host_that_is_no_longer_alone() {
    let rig = Rig::new();
    let (reply, joined) = capture();
    let shared = group(&rig.log, GroupId(2), &[ME, NodeId(2)]);
    rig.host.handle().join(shared, reply);
    joined.recv().unwrap().unwrap();
    let proposer = rig.host.proposer();
    assert!((0..20).all(|_| !runs_here(&proposer)));
    rig.host.stop().unwrap();
}

#[test]
fn own_writes_are_published_and_follow_queued_ones_with_and_without_deferred_syncs() {
    for defers in [false, true] {
        let rig = Rig::new();
        if defers {
            rig.log
                .defer_syncs(std::time::Duration::MAX, GroupId(0))
                .unwrap();
        }
        let (proposer, handle) = (rig.host.proposer(), rig.host.handle());
        let before = rig.log.stats().syncs;
        for n in 0..300 {
            let (reply, queued) = capture();
            if n % 50 == 0 {
                handle.propose(GROUP, Bytes::new(), reply);
            }
            let payload = Bytes::from(n.to_string());
            assert_eq!(proposer.propose(GROUP, payload.clone()).unwrap().0, payload);
            assert_eq!(queued.try_recv().is_ok(), n % 50 == 0);
            let (status, last) = (
                handle.status(GROUP).unwrap(),
                rig.log.group(GROUP).unwrap().last_index,
            );
            assert_eq!(
                [status.applied, status.commit, status.last_index],
                [last; 3]
            );
            assert!(handle.read_now(GROUP));
        }
        assert_eq!(rig.log.stats().syncs - before < 10, defers);
        rig.host.stop().unwrap();
    }
}

#[test]
fn failed_deferred_sync_stops_an_idle_host() {
    let rig = Rig::with(IoMode::Inline);
    rig.log
        .defer_syncs(std::time::Duration::MAX, GroupId(0))
        .unwrap();
    for _ in 0..2 {
        runs_here(&rig.host.proposer());
    }
    rig.fs.fail_next(Fault::Sync);
    rig.log.sync().unwrap_err();
    rig.assert_failed("cannot sync a batch");
}
