//! The work of every request, a given number of times, for a tool that counts instructions. `flotilla hot-paths` runs it, and
//! `benches/instructions` compares the counts with what is written down.
//!
//! A path is one thread's work, with nothing random in it, so that two runs differ by little: no server, no clients, no timer.
//! All that is the same for any count, such as filling the store, cancels out when two counts are compared.
#![expect(clippy::unwrap_used, reason = "it ends where it cannot go on")]

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_engine::{Change, Engine, EngineBatch};
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::mvcc::{CommandResult, KvOptions, KvStateMachine, Sinks, Store};
use flotilla_keyspace::watch::WatchHub;
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use flotilla_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use multiraft::InlineTasks;
use prost::Message;
use raft_log::vfs::RealFs;
use raft_log::{Base, GroupId, IoMode, Log, LogOptions, Record, StoreId, WriteBatch};
use raft_node::{Entry, EntryKind, Index, StateMachine, Term};

use crate::leader::Leader;

const KEYS: u64 = 2_000;
const VALUE_BYTES: usize = 256;
/// Entries that are written, or applied, together.
const BATCH: u64 = 64;

/// Does something so many times, in a directory of its own.
type Run = fn(&Path, u64);

const PATHS: [(&str, Run); 14] = [
    // A proposal from `step` to its application, on the leader of three voters: alone, or one of 64.
    ("core-proposal-alone", |_, count| propose(1, count)),
    ("core-proposal-of-64", |_, count| propose(BATCH, count)),
    // An entry to the file, in a batch of its own or one of 64. The kernel's part is not counted.
    ("log-entry-alone", |dir, count| append(dir, 1, count)),
    ("log-entry-of-64", |dir, count| append(dir, BATCH, count)),
    // The engine alone: a row in a batch of 64, and lending reads from a cached table.
    ("engine-put", |dir, count| write_rows(&engine(dir), count)),
    ("engine-get", |dir, count| {
        let engine = flushed_engine(dir);
        for number in 0..KEYS + count {
            let mut see = |value: &[u8]| _ = black_box(value);
            assert!(engine.get_with(&row_key(number), &mut see).unwrap());
        }
    }),
    ("engine-scan-100", |dir, count| {
        let engine = flushed_engine(dir);
        for number in 0..count {
            let (mut cursor, mut rows) =
                (engine.snapshot().cursor(&row_key(number), &[255], false), 0);
            let visited = cursor.visit(&mut |key, value| {
                black_box((key, value));
                rows += 1;
                rows < 100
            });
            visited.unwrap();
        }
    }),
    // A put on the engine on disk, one of 64 that are applied together.
    ("apply-put", |dir, count| {
        Keyspace::filled(dir).apply(count, |n| Op::Put(put(n)));
    }),
    // A put that is applied alone, as where each of many keyspaces has one.
    ("apply-put-alone", |dir, count| {
        Keyspace::filled(dir).apply_together(1, count, |n| Op::Put(put(n)));
    }),
    // A transaction that compares, then puts, one of 64 that are applied together.
    ("apply-txn", |dir, count| {
        Keyspace::filled(dir).apply(count, |n| Op::Txn(txn(n)));
    }),
    // A write of one key to a range, one of 64 that are applied together.
    ("apply-ranged-write", write_to_range),
    // An answer, encoded. Those with 100 keys also count the keys behind their limit, of 2,000 keys with two versions each.
    ("read-key", |dir, count| {
        Keyspace::filled(dir).read(1, count)
    }),
    ("read-100-keys", |dir, count| {
        Keyspace::filled(dir).read(100, count);
    }),
    // The same of keys with ten versions each.
    ("read-100-hot-keys", |dir, count| {
        let mut keyspace = Keyspace::filled(dir);
        keyspace.apply(8 * KEYS, |n| Op::Put(put(n)));
        keyspace.read(100, count);
    }),
];

fn propose(together: u64, count: u64) {
    let mut leader = Leader::of_three();
    for _ in 0..count.div_ceil(together) {
        leader.batch(together);
    }
}

/// Writes entries and waits for each batch's sync, which costs no instructions of ours.
fn append(dir: &Path, together: u64, count: u64) {
    let mut options = LogOptions::new(dir.join("log"), StoreId(1));
    options.io = IoMode::Inline;
    let (log, _) = Log::open(Arc::new(RealFs::new()), options).unwrap();
    let mut batch = WriteBatch::new();
    batch.push(GroupId(1), Record::Compact(Base::default()));
    log.write(batch).unwrap();
    let mut last = 0;
    for _ in 0..count.div_ceil(together) {
        let entries = (0..together).map(|_| {
            last += 1;
            entry(last, value(last))
        });
        let entries = Record::Entries(entries.collect());
        let mut batch = WriteBatch::new();
        batch.push(GroupId(1), entries);
        log.write(batch).unwrap();
    }
}

/// Without its thread, whose flushes would be counted at random.
fn engine(dir: &Path) -> LsmEngine {
    let vfs = Arc::new(RealFs::new());
    LsmEngine::open_stepped(vfs, &dir.join("engine"), LsmOptions::default()).unwrap()
}

fn flushed_engine(dir: &Path) -> LsmEngine {
    let engine = engine(dir);
    write_rows(&engine, KEYS);
    engine.persist().unwrap();
    engine
}

fn row_key(number: u64) -> [u8; 8] {
    (number % KEYS)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15)
        .to_be_bytes()
}

fn write_rows(engine: &LsmEngine, count: u64) {
    for first in (0..count).step_by(BATCH as usize) {
        let row = |number| {
            (
                Bytes::copy_from_slice(&row_key(number)),
                Change::Put(value(number)),
            )
        };
        let (changes, mark) = ((first..first + BATCH).map(row).collect(), None);
        engine.write(EngineBatch { changes, mark }).unwrap();
    }
}

fn write_to_range(dir: &Path, count: u64) {
    use flotilla_keyspace::ranged::{FIRST_RANGE, RangeMachine, encode};
    use multiraft::ranged::{Change, Command, Span, Timestamp};
    let (mut machine, _) = RangeMachine::open(Arc::new(engine(dir)), FIRST_RANGE).unwrap();
    let command = |index| match index {
        1 => Command::Begin(Span::default()),
        _ => Command::Write {
            at: Timestamp(index),
            changes: vec![Change {
                key: key(index),
                value: Some(value(index)),
            }],
            request: None,
        },
    };
    for first in (1..=count).step_by(BATCH as usize) {
        let entries =
            (first..first + BATCH).map(|index| entry(index, encode(Term(1), command(index))));
        let (entries, mut outputs) = (Vec::from_iter(entries), Vec::new());
        machine.apply(&entries, None, &mut outputs).unwrap();
        assert!(matches!(outputs[0], Ok(CommandResult::Range(true))));
    }
}

fn entry(index: u64, payload: Bytes) -> Entry {
    Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Normal,
        payload,
    }
}

fn key(number: u64) -> Bytes {
    let number = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % KEYS;
    format!("/registry/pods/default/web-{number:08}")
        .into_bytes()
        .into()
}

fn value(number: u64) -> Bytes {
    Bytes::from(vec![number as u8; VALUE_BYTES])
}

fn put(number: u64) -> PutRequest {
    PutRequest {
        key: key(number),
        value: value(number),
        ..PutRequest::default()
    }
}

/// As an orchestrator updates an object: if it is there, write it, else read it.
fn txn(number: u64) -> TxnRequest {
    let is_there = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Mod.into(),
        key: key(number),
        target_union: Some(TargetUnion::ModRevision(0)),
        ..Compare::default()
    };
    let one = |request| {
        vec![RequestOp {
            request: Some(request),
        }]
    };
    TxnRequest {
        compare: vec![is_there],
        success: one(Request::RequestPut(put(number))),
        failure: one(Request::RequestRange(range(key(number), 1))),
    }
}

fn range(key: Bytes, limit: i64) -> RangeRequest {
    let range_end = if limit == 1 {
        Bytes::new()
    } else {
        Bytes::from_static(b"/registry/pods0")
    };
    RangeRequest {
        key,
        range_end,
        limit,
        serializable: true,
        ..RangeRequest::default()
    }
}

/// A keyspace on the engine of the product, nothing of which has been flushed.
struct Keyspace {
    machine: KvStateMachine,
    store: Arc<Store>,
}

impl Keyspace {
    fn filled(dir: &Path) -> Self {
        let engine = engine(dir);
        let hub = Arc::new(WatchHub::new());
        hub.start(1);
        let sinks = Sinks {
            events: hub,
            leases: Arc::new(Lessor::new()),
        };
        let options = KvOptions::default();
        let (mut machine, store) = KvStateMachine::open(
            flotilla_proto::command::KeyspaceKind::Etcd,
            Arc::new(engine),
            options,
            sinks,
        )
        .unwrap();
        machine.run_tasks_on(Arc::new(InlineTasks));
        let mut keyspace = Self { machine, store };
        keyspace.apply(2 * KEYS, |n| Op::Put(put(n)));
        keyspace
    }

    fn apply(&mut self, count: u64, op: impl Fn(u64) -> Op) {
        self.apply_together(BATCH, count, op);
    }

    fn apply_together(&mut self, together: u64, count: u64, op: impl Fn(u64) -> Op) {
        let mut outputs = Vec::new();
        for batch in 0..count.div_ceil(together) {
            let first = self.machine.applied().index.0 + 1;
            let entries = (0..together).map(|n| {
                let op = op(batch * together + n);
                entry(first + n, Command::from(op).encode_to_vec().into())
            });
            let entries: Vec<Entry> = entries.collect();
            self.machine.apply(&entries, None, &mut outputs).unwrap();
            for output in outputs.drain(..) {
                black_box(output.unwrap());
            }
        }
    }

    /// Reads so many keys at a time, and encodes the answer.
    fn read(&self, limit: i64, count: u64) {
        for number in 0..count {
            let answer = self.store.range(&range(key(number), limit)).unwrap();
            assert!(!answer.kvs.is_empty() || limit != 1);
            black_box(answer.encode_to_vec());
        }
    }
}

/// The names of the paths.
pub fn names() -> impl Iterator<Item = &'static str> {
    PATHS.iter().map(|(name, _)| *name)
}

/// Goes a path so many times. False when there is none of that name.
#[must_use]
pub fn run(name: &str, count: u64) -> bool {
    let Some((_, run)) = PATHS.iter().find(|(path, _)| *path == name) else {
        return false;
    };
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), count);
    true
}
