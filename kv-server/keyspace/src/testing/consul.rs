//! A keyspace of Consul's kind in memory: it leads itself, and applies each command where it is given. Time passes when a test says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flotilla_machine::{GroupStatus, HostError, Reply, TICK_MS};
use flotilla_machine::{StateMachine, TickContext};
use raft_log::{Entry, EntryKind};
use raft_log::{Index, NodeId, Term};

use crate::lease::Lessor;
use crate::mvcc::{CommandOutput, KvOptions, KvStateMachine, Sinks};
use crate::watch::WatchHub;
use crate::{LocalKeyspace, LocalState, Replica, ScanPool};
use flotilla_engine::memory::MemoryEngine;
use flotilla_proto::command::KeyspaceKind;

const TERM: Term = Term(1);
const MEMBER: NodeId = NodeId(1);
/// The lessor counts no more of a longer time between two calls.
const STEP: Duration = Duration::from_millis(100);

/// The only member of a group. Its keyspace is [`Member::keyspace`].
pub struct Member {
    applied: Mutex<Applied>,
    /// Nobody leads, as far as it knows.
    is_lost: AtomicBool,
    state: LocalState,
}

struct Applied {
    machine: KvStateMachine,
    index: Index,
    tick: u64,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").finish_non_exhaustive()
    }
}

/// A new keyspace, and the member that stands behind it. Nothing is in it; its first change has index 2.
///
/// # Panics
/// Without memory or threads.
#[must_use]
pub fn consul() -> (LocalKeyspace, Arc<Member>) {
    let lessor = Arc::new(Lessor::new());
    let hub = WatchHub::new();
    hub.close();
    let sinks = Sinks {
        events: Arc::new(hub),
        leases: lessor.clone(),
    };
    let engine = Arc::new(MemoryEngine::default());
    let options = KvOptions::default();
    let opened = KvStateMachine::open(KeyspaceKind::Consul, engine, options, sinks);
    let (machine, store) = opened.expect("an empty engine opens");
    let member = Member {
        applied: Mutex::new(Applied {
            machine,
            index: Index::ZERO,
            tick: 0,
        }),
        is_lost: AtomicBool::new(false),
        state: LocalState::unwatched(store, lessor),
    };
    let member = Arc::new(member);
    // The first entry of its term: from then on it counts leases.
    drop(member.lock().apply(Bytes::new()));
    member.pass(STEP);
    (member.keyspace(), member)
}

impl Applied {
    fn apply(&mut self, payload: Bytes) -> CommandOutput {
        self.index = self.index.next();
        let entry = Entry {
            index: self.index,
            term: TERM,
            kind: EntryKind::Normal,
            payload,
        };
        let mut outputs = Vec::new();
        let applied = self.machine.apply(&[entry], None, &mut outputs);
        applied.expect("an engine in memory fails at nothing");
        outputs.pop().expect("each entry has an output")
    }
}

impl Member {
    /// Another handle on the keyspace, for everybody.
    ///
    /// # Panics
    /// Without threads.
    #[must_use]
    pub fn keyspace(self: &Arc<Self>) -> LocalKeyspace {
        let scans = ScanPool::start("flotilla-scan", 1, 64).expect("threads can be started");
        let state = self.state.clone();
        LocalKeyspace::new(self.clone(), MEMBER, state, Arc::new(scans))
    }

    /// Lets time pass, at once: leases end that nobody renews.
    pub fn pass(&self, time: Duration) {
        let mut applied = self.lock();
        let steps = time.as_millis().div_ceil(STEP.as_millis());
        for _ in 0..steps {
            applied.tick += 100 / TICK_MS;
            let context = TickContext {
                tick: applied.tick,
                leading: Some(TERM),
            };
            let mut proposals = Vec::new();
            applied.machine.tick(context, &mut proposals);
            for payload in proposals {
                let done = applied.apply(payload);
                done.expect("the lessor's commands succeed");
            }
        }
    }

    /// Lets it lose its leader, or find it again. Without one nothing is committed, and no read is fresh.
    pub fn lose_leader(&self, is_lost: bool) {
        self.is_lost.store(is_lost, Ordering::SeqCst);
    }

    fn check_leader(&self) -> Result<(), HostError> {
        match self.is_lost.load(Ordering::SeqCst) {
            true => Err(HostError::NotLeader(None)),
            false => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replica for Member {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        let done = self.check_leader().map(|()| self.lock().apply(payload));
        reply(done);
    }

    fn read_barrier(&self, done: Reply<()>) {
        done(self.check_leader());
    }

    fn read_now(&self) -> bool {
        self.check_leader().is_ok()
    }

    fn preview_barrier(&self, _: bool, done: Reply<()>) {
        self.read_barrier(done);
    }

    fn call_leader(&self, _: Bytes, reply: Reply<Bytes>) {
        reply(Err(HostError::NotLeader(None)));
    }

    fn hand_over(&self, _: NodeId) {}

    fn learns(&self) -> bool {
        false
    }

    fn last_contact(&self) -> Duration {
        Duration::ZERO
    }

    fn status(&self) -> GroupStatus {
        let index = self.lock().index;
        GroupStatus {
            node: MEMBER,
            term: TERM,
            leader: self.check_leader().ok().map(|()| MEMBER),
            voters: vec![MEMBER],
            last_index: index,
            commit: index,
            applied: index,
            ..GroupStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consul::{
        KeyOperation, KeyQuery, Node, NodeOperation, Op, Operation, Operations, Row, Session,
    };
    use crate::mvcc::CommandResult;
    use flotilla_proto::command::command;

    fn commit(keyspace: &LocalKeyspace, ops: impl IntoIterator<Item = Op>) -> Vec<Row> {
        let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
        let operations = operations.collect();
        let list = command::Op::Consul(Operations { operations });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        match runtime.block_on(keyspace.commit(list)) {
            Ok(CommandResult::Consul(Ok(rows))) => rows,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn key_is_there_at_once_and_a_session_ends_when_its_time_is_over() {
        let (keyspace, member) = consul();
        let key = KeyOperation {
            key: "a".into(),
            value: "1".into(),
            ..KeyOperation::default()
        };
        let node = Node {
            name: "n".to_owned(),
            ..Node::default()
        };
        let session = Session {
            id: "s".to_owned(),
            node: "n".to_owned(),
            ttl_nanos: 10_000_000_000,
            ..Session::default()
        };
        let node = NodeOperation {
            node: Some(node),
            ..NodeOperation::default()
        };
        commit(&keyspace, [Op::Key(key)]);
        commit(&keyspace, [Op::Node(node), Op::CreateSession(session)]);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let read = runtime.block_on(keyspace.keys(KeyQuery::One("a".into())));
        let read = read.unwrap();
        assert_eq!(
            (read.entries[0].1.value.as_ref(), read.index),
            (&b"1"[..], 2)
        );
        member.pass(Duration::from_secs(20));
        assert!(keyspace.catalog().session("s").is_some());
        let lease = keyspace.catalog().session("s").unwrap().lease;
        assert_eq!(runtime.block_on(keyspace.renew_lease(lease)), Ok(Some(20)));
        member.pass(Duration::from_secs(20));
        assert!(keyspace.catalog().session("s").is_some());
        member.pass(Duration::from_secs(1));
        assert!(keyspace.catalog().session("s").is_none());
        assert_eq!(keyspace.catalog().index(), 4);
    }
}
