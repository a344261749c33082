//! Transactions of a program, its plain puts and an etcd client work on the same keys at once, and the history has to be strictly
//! serialisable.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use flotilla::{Db, ErrorKind, Txn, prefix};
use flotilla_etcd::pb::etcdserverpb::RangeRequest;
use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::PATIENCE;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::history::{Record, Step, appended, check_by_adya, check_by_timestamps, checksum, list};

/// Operations of each worker.
const OPERATIONS: usize = 150;
/// Lists, and as many keys that come and go.
const KEYS: u32 = 4;

/// The outcome of an operation, with the revision that it made or read at.
enum Outcome {
    Wrote(i64),
    Read(i64),
    Refused(i64),
}

/// One thread's part of the history.
struct Worker<'a> {
    db: &'a Db,
    client: Client,
    rng: StdRng,
    /// Makes values unique.
    values: &'a AtomicU64,
    steps: Vec<Step>,
}

impl Worker<'_> {
    fn key(&mut self, kind: &str) -> String {
        format!("{kind}/{}", self.rng.random_range(0..KEYS))
    }

    fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    /// Reads something, and mostly writes something else: the shapes of write skew and of phantoms.
    fn transaction(&mut self) -> Outcome {
        let before = self.db.snapshot().unwrap().revision();
        let mut txn = self.db.begin().unwrap();
        let (flag, read) = (self.key("flag"), self.key("list"));
        self.steps.push(match self.rng.random_range(0..3) {
            0 => Step::Get(flag.clone(), txn.get(&flag).unwrap()),
            1 => Step::ReadList(read.clone(), list(txn.get(&read).unwrap().as_ref())),
            _ => {
                let entries = txn.range(..).map(Result::unwrap);
                Step::Scan(checksum(entries.map(|entry| (entry.key, entry.value))))
            }
        });
        let writes = self.rng.random_bool(0.8);
        if writes {
            let (key, element) = (self.key("list"), self.value());
            txn.put(&key, appended(txn.get(&key).unwrap().as_ref(), element));
            self.steps.push(Step::Append(key, element));
        }
        if writes && self.rng.random_bool(0.5) {
            let key = self.key("flag");
            txn.delete(&key);
            self.steps.push(Step::Put(key, None));
        }
        match txn.commit() {
            Ok(revision) if writes => Outcome::Wrote(revision),
            Ok(revision) => Outcome::Read(revision),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
                // The revision of its read is not told. Nobody may see its writes.
                self.steps.remove(0);
                Outcome::Refused(before)
            }
        }
    }

    fn put(&mut self) -> Outcome {
        let (key, value) = (self.key("flag"), self.value().to_string());
        let revision = self.db.put(&key, &value).unwrap();
        self.steps.push(Step::Put(key, Some(value.into())));
        Outcome::Wrote(revision)
    }

    /// A put, or a read of a list and an attempt to append to it.
    fn call(&mut self) -> Outcome {
        if self.rng.random_bool(0.3) {
            let (key, value) = (self.key("flag"), self.value().to_string());
            let (before, revision) = self.client.put_at(&key, &value).unwrap();
            let before = Step::Get(key.clone(), before.map(Into::into));
            self.steps = vec![before, Step::Put(key, Some(value.into()))];
            return Outcome::Wrote(revision);
        }
        let (key, element) = (self.key("list"), self.value());
        let request = RangeRequest {
            key: key.clone().into(),
            ..RangeRequest::default()
        };
        let range = async |channel| KvClient::new(channel).range(request).await;
        let found = self.client.run(range).unwrap().into_inner();
        let old = found.kvs.first().map(|found| &found.value);
        self.steps.push(Step::ReadList(key.clone(), list(old)));
        let (from, to) = (old.cloned().unwrap_or_default(), appended(old, element));
        let [from, to] = [&from, &to].map(|value| str::from_utf8(value).unwrap());
        match self.client.swap_at(&key, from, to).unwrap() {
            (_, Some(revision)) => {
                self.steps.push(Step::Append(key, element));
                Outcome::Wrote(revision)
            }
            (_, None) => Outcome::Read(found.header.unwrap().revision),
        }
    }

    /// Records operations. For now a timestamp is twice the revision, and one more for an operation that only saw that revision.
    fn record(mut self, client: usize, operate: fn(&mut Self) -> Outcome) -> Vec<Record> {
        let one = |_| {
            let begun = Instant::now();
            let outcome = operate(&mut self);
            let timestamp = match outcome {
                Outcome::Wrote(revision) => 2 * revision,
                Outcome::Read(revision) | Outcome::Refused(revision) => 2 * revision + 1,
            };
            Record {
                client,
                begun,
                ended: Instant::now(),
                timestamp: timestamp.unsigned_abs(),
                is_committed: !matches!(outcome, Outcome::Refused(_)),
                steps: std::mem::take(&mut self.steps),
            }
        };
        (0..OPERATIONS).map(one).collect()
    }
}

fn served() -> (Db, flotilla::Server, String, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let server = db.serve("127.0.0.1:0").unwrap();
    let url = format!("http://{}", server.address());
    (db, server, url, dir)
}

#[test]
fn transactions_are_serialisable() {
    let (db, server, url, _dir) = served();
    let values = AtomicU64::new(1);
    let (transaction, put, call) = (Worker::transaction, Worker::put, Worker::call);
    let kinds = [transaction, transaction, transaction, put, call, call];
    let ready = Barrier::new(kinds.len());
    let seed = crate::seed();
    let work = |number: usize| {
        let worker = Worker {
            db: &db,
            client: Client::new(&url, PATIENCE),
            rng: StdRng::seed_from_u64(seed.wrapping_add(number as u64)),
            values: &values,
            steps: Vec::new(),
        };
        ready.wait();
        worker.record(number, kinds[number])
    };
    let mut records: Vec<Record> = thread::scope(|scope| {
        let workers = (0..kinds.len()).map(|number| scope.spawn(move || work(number)));
        let workers = Vec::from_iter(workers).into_iter();
        workers.flat_map(|worker| worker.join().unwrap()).collect()
    });
    server.stop();
    db.close().unwrap();

    // Readers of one revision come in the order of their beginnings. Two writers of one keep the same timestamp, which is refused.
    records.sort_by_key(|record| record.begun);
    for (place, record) in (0..).zip(&mut records) {
        record.timestamp = (record.timestamp << 32) + record.timestamp % 2 * place;
    }
    check_by_timestamps(&records).unwrap();
    check_by_adya(&records).unwrap();
    let refused = records.iter().filter(|record| !record.is_committed).count();
    assert!(
        (1..OPERATIONS * 3 * 4 / 5).contains(&refused),
        "transactions have to meet each other, and to get through: {refused} were refused"
    );
}

/// A transaction looks, another writer changes a key, and the transaction writes a third one: it has to be refused. The other writer
/// is a transaction, a put, and an etcd client in turn.
fn is_refused_after_any_writer(look: impl Fn(&Txn), changed: &str) {
    let (db, server, url, _dir) = served();
    let client = Client::new(&url, PATIENCE);
    let in_transaction = |txn: &mut Txn| {
        look(txn);
        txn.put(changed, "off");
        Ok(())
    };
    let writers: [&dyn Fn(); 3] = [
        &|| db.transact(in_transaction).unwrap(),
        &|| assert!(db.put(changed, "off").is_ok()),
        &|| drop(client.put(changed, "off").unwrap()),
    ];
    for (number, write) in writers.iter().enumerate() {
        db.delete_range(..).unwrap();
        db.put("doctor/alice", "on").unwrap();
        db.put("doctor/bob", "on").unwrap();
        let mut txn = db.begin().unwrap();
        look(&txn);
        write();
        txn.put("doctor/alice", "off");
        let refused = txn.commit().map_err(|error| error.kind());
        assert_eq!(refused, Err(ErrorKind::Conflict), "writer {number}");
        assert_eq!(db.get("doctor/alice").unwrap().unwrap(), "on");
    }
    drop(client);
    server.stop();
    db.close().unwrap();
}

/// Two doctors are on call, and either may leave while the other stays.
#[test]
fn transactions_are_serialisable_without_write_skew() {
    let both_are_on_call = |txn: &Txn| {
        for doctor in ["doctor/alice", "doctor/bob"] {
            assert_eq!(txn.get(doctor).unwrap().unwrap(), "on");
        }
    };
    is_refused_after_any_writer(both_are_on_call, "doctor/bob");
}

/// A doctor may leave while nobody has asked for leave.
#[test]
fn transactions_are_serialisable_without_phantoms() {
    let nobody_has_asked = |txn: &Txn| assert_eq!(txn.count(prefix("leave/")).unwrap(), 0);
    is_refused_after_any_writer(nobody_has_asked, "leave/bob");
}
