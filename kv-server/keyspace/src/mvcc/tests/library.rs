//! The library's transactions against a model. Several run at once over a few keys, among other writes, leases, deadlines, alarms and
//! discards. A follower on the real engine applies the same log in other batches, with crashes and snapshots.

use std::collections::{BTreeSet, VecDeque};

use flotilla_effort::pick;
use flotilla_proto::command::SetAlarm;
use flotilla_proto::etcdserverpb::alarm_request::AlarmAction;
use flotilla_proto::etcdserverpb::{AlarmRequest, AlarmType};
use raft_log::vfs::sim::{CrashKind, SimFs};

use super::large::{Member, TINY, content, hash};
use super::*;
use crate::state::backup::{RestoreChange, copy_restored};
use crate::state::snapshot::Content;
use crate::state::spill::Limits;
use crate::state::tables::deadlines::id_of_deadline;
use crate::txn::{
    Begin, Cursor, Expire, Life, Put, Rest, Rests, Savepoint, Span, Transaction, TxnOp,
    deadline_of_id, lock,
};

const KEYS: [&str; 12] = [
    "\0", "a", "a\0", "aa", "b", "c", "d", "e", "f", "g", "h", "i",
];
/// Deadlines are below this, and a client has a lease with the id of one.
const TIMES: u64 = 4;

type Key = &'static str;
type Writes = BTreeMap<Key, Put<Bytes>>;

#[derive(Clone, Debug, PartialEq)]
struct Stored {
    value: Bytes,
    lease: i64,
    changed: i64,
    version: i64,
}

struct OpenCursor {
    cursor: Cursor,
    /// The keys that it has not passed, with their values and whether the transaction has written them.
    left: VecDeque<(Key, Option<Bytes>, bool)>,
}

struct Client {
    txn: Arc<Mutex<Transaction>>,
    is_exclusive: bool,
    nonce: u64,
    pieces: u32,
    has_spilled_puts: bool,
    revision: i64,
    base: BTreeMap<Key, Stored>,
    writes: Writes,
    /// A change of these keys must fail the commit, and one of those may.
    needed: BTreeSet<Key>,
    passed: BTreeSet<Key>,
    savepoints: Vec<(Savepoint, Option<Writes>)>,
    cursors: Vec<OpenCursor>,
}

impl Client {
    fn value(&self, key: Key) -> Option<Bytes> {
        match self.writes.get(key) {
            Some(put) => put.clone().map(|put| put.0),
            None => self.base.get(key).map(|stored| stored.value.clone()),
        }
    }

    fn rows(&self, range: &Span) -> VecDeque<(Key, Option<Bytes>, bool)> {
        let row = |key| (key, self.value(key), self.writes.contains_key(key));
        keys_in(range).map(row).collect()
    }

    /// Passes the rows up to the next one that exists.
    fn next(
        &mut self,
        left: &mut VecDeque<(Key, Option<Bytes>, bool)>,
        is_back: bool,
    ) -> Option<(Key, Bytes)> {
        loop {
            let next = if is_back {
                left.pop_back()
            } else {
                left.pop_front()
            };
            let (key, value, is_own) = next?;
            self.needed.extend((!is_own).then_some(key));
            if let Some(value) = value {
                return Some((key, value));
            }
        }
    }
}

fn keys_in(range: &Span) -> impl Iterator<Item = Key> {
    let contains = |key: &Key| range.from <= key.as_bytes() && range.reaches(key.as_bytes());
    KEYS.into_iter().filter(contains)
}

struct World {
    rng: StdRng,
    rig: Rig,
    follower: Member,
    log: Vec<Entry>,
    outputs: Vec<CommandOutput>,
    keys: BTreeMap<Key, Stored>,
    revision: i64,
    /// With the indexes of their grants.
    leases: BTreeMap<i64, u64>,
    /// The nonce of the lock, or 0.
    holder: u64,
    is_full: bool,
    clients: Vec<Client>,
    commits_of_drafts: usize,
}

/// The log and the model.
impl World {
    /// Applies an entry, and returns its output with all keys.
    fn apply(&mut self, payload: Bytes) -> (CommandOutput, BTreeMap<Key, Stored>) {
        let entry = Entry {
            index: Index(self.log.len() as u64 + 1),
            term: Term(1),
            kind: EntryKind::Normal,
            payload,
        };
        let mut footprint = Footprint::default();
        footprint.add(&entry, &self.rig.store).unwrap();
        self.log.push(entry.clone());
        (self.rig.machine.apply(&[entry], None, &mut self.outputs)).unwrap();
        let found = self.rig.store.range(&all()).unwrap().kvs.into_iter();
        let found = found.map(|kv| {
            let key = KEYS.into_iter().find(|key| kv.key == key).unwrap();
            let stored = Stored {
                value: kv.value,
                lease: kv.lease,
                changed: kv.mod_revision,
                version: kv.version,
            };
            (key, stored)
        });
        let found: BTreeMap<_, _> = found.collect();
        for key in KEYS.map(|key| (key.as_bytes(), found.get(key) == self.keys.get(key))) {
            assert!(key.1 || footprint.overlaps(key.0, Some(&[key.0, &[0]].concat())));
        }
        (self.outputs.last().unwrap().clone(), found)
    }

    /// Applies an entry that must fail with `refusal`, or else make these writes. Returns whether it has succeeded.
    fn expect(&mut self, payload: Bytes, refusal: Option<Error>, writes: &Writes) -> bool {
        let (output, found) = self.apply(payload);
        assert_eq!(output.err(), refusal);
        self.settle(refusal.is_none().then_some(writes), &found);
        refusal.is_none()
    }

    fn settle(&mut self, writes: Option<&Writes>, found: &BTreeMap<Key, Stored>) {
        let changed = self.revision + 1;
        for (key, put) in writes.into_iter().flatten() {
            let former = self.keys.remove(key);
            if former.is_some() || put.is_some() {
                self.revision = changed;
            }
            let Some((value, life)) = put.clone() else {
                continue;
            };
            let lease = match life {
                Life::Unlimited => 0,
                Life::Lease(id) => id,
                Life::Until(ms) => (id_of_deadline(ms)..)
                    .find(|id| !self.leases.contains_key(id))
                    .unwrap(),
            };
            let version = former.map_or(1, |former| former.version + 1);
            let stored = Stored {
                value,
                lease,
                changed,
                version,
            };
            self.keys.insert(key, stored);
        }
        assert_eq!(
            (found, self.rig.store.revision()),
            (&self.keys, self.revision)
        );
    }

    fn locked(&self) -> Option<Error> {
        (self.holder != 0).then_some(Error::Locked)
    }

    fn no_space(&self, has_puts: bool) -> Option<Error> {
        (self.is_full && has_puts).then_some(Error::NoSpace)
    }

    fn lost(&self, nonce: u64) -> Option<Error> {
        (self.holder != nonce).then_some(Error::Conflict)
    }

    fn discard(&mut self, nonce: u64) {
        self.expect(TxnOp::Discard(nonce).to_bytes(), None, &Writes::new());
        if self.holder == nonce {
            self.holder = 0;
        }
    }

    fn key(&mut self) -> Key {
        KEYS[self.rng.random_range(0..KEYS.len())]
    }

    fn lease(&mut self) -> i64 {
        [1, 2, id_of_deadline(1)][self.rng.random_range(0..3)]
    }

    fn range(&mut self) -> Span {
        let [from, to] = [self.key(), self.key()].map(bytes);
        let (from, to) = match self.rng.random_range(0..6) {
            0..3 => (Bytes::new(), None),
            3 => (from, None),
            4 => (from, Some(to)),
            _ => (from.clone().min(to.clone()), Some(from.max(to))),
        };
        Span {
            from,
            to,
            number: 0,
        }
    }
}

fn encoded(op: Op) -> Bytes {
    Command::from(op).encode_to_vec().into()
}

/// The other writers.
impl World {
    fn other(&mut self) {
        let (key, id, none) = (self.key(), self.lease(), Writes::new());
        let of_lease = self.keys.iter().filter(|(_, stored)| stored.lease == id);
        let of_lease: Writes = of_lease.map(|(key, _)| (*key, None)).collect();
        match (self.rng.random_range(0..16), self.leases.get(&id).copied()) {
            (0..4, _) => {
                let writes = [(key, Some((bytes("plain"), Life::Unlimited)))].into();
                let refusal = self.locked().or(self.no_space(true));
                self.expect(encoded(put(key, "plain")), refusal, &writes);
            }
            (4..7, _) => {
                self.expect(
                    encoded(delete(key, "")),
                    self.locked(),
                    &[(key, None)].into(),
                );
            }
            (7..10, None) => {
                let exists = (!of_lease.is_empty()).then_some(Error::LeaseExists);
                if self.expect(encoded(grant(id)), self.no_space(true).or(exists), &none) {
                    self.leases.insert(id, self.log.len() as u64);
                }
            }
            (7, Some(granted_index)) => {
                let items = vec![lease_expire::Item { id, granted_index }];
                let expire = encoded(Op::LeaseExpire(LeaseExpire { items }));
                if self.expect(expire, self.locked(), &of_lease) {
                    self.leases.remove(&id);
                }
            }
            (8 | 9, Some(granted_index)) => {
                let ms = [0, 1, 2_500][self.rng.random_range(0..3)];
                let items = vec![Rest {
                    id,
                    granted_index,
                    ms,
                }];
                let ends = ms == 0 && self.holder == 0;
                let writes = if ends { &of_lease } else { &none };
                self.expect(TxnOp::Rests(Rests { items }).to_bytes(), None, writes);
                self.leases.retain(|other, _| !ends || *other != id);
                assert_eq!(self.rig.store.lease(id).is_none(), ends);
            }
            (10..13, _) => self.expire(),
            (13, _) if self.is_full || self.rng.random_ratio(1, 2) => {
                self.is_full = !self.is_full;
                let action = [AlarmAction::Deactivate, AlarmAction::Activate];
                let request = Some(AlarmRequest {
                    action: action[usize::from(self.is_full)].into(),
                    member_id: 1,
                    alarm: AlarmType::Nospace.into(),
                });
                let automatic = false;
                self.expect(
                    encoded(Op::SetAlarm(SetAlarm { request, automatic })),
                    None,
                    &none,
                );
            }
            (14, _) => self.discard(self.holder),
            _ if self.rig.store.compact_revision() < self.revision => {
                self.expect(encoded(compact(self.revision)), None, &none);
            }
            _ => {}
        }
    }

    /// Expires one key, or all that are due.
    fn expire(&mut self) {
        let (now_ms, drains) = (self.rng.random_range(0..TIMES), self.rng.random_ratio(1, 3));
        let expire = TxnOp::Expire(Expire {
            now_ms,
            keys_max: 1,
        })
        .to_bytes();
        if self.holder != 0 {
            self.expect(expire, self.locked(), &Writes::new());
            return;
        }
        let due = |world: &Self| {
            let is_due = |lease| deadline_of_id(lease).is_some_and(|ms| ms <= now_ms);
            let due = world.keys.iter();
            let due =
                due.filter(|(_, it)| is_due(it.lease) && !world.leases.contains_key(&it.lease));
            due.map(|(key, _)| (*key, None)).collect::<Writes>()
        };
        for _ in 0..2 * KEYS.len() {
            let (output, found) = self.apply(expire.clone());
            output.unwrap();
            let mut gone = due(self);
            gone.retain(|key, _| !found.contains_key(key));
            self.settle(Some(&gone), &found);
            if self
                .rig
                .store
                .next_deadline_ms()
                .is_none_or(|ms| ms > now_ms)
            {
                return assert_eq!(due(self), Writes::new());
            } else if !drains {
                return;
            }
        }
        panic!("the expiry does not end");
    }
}

/// The transactions.
impl World {
    fn begin(&mut self) {
        let is_exclusive = self.rng.random_ratio(1, 2);
        let snapshot = self.rig.store.snapshot(None).unwrap();
        let mut client = Client {
            txn: Arc::new(Mutex::new(Transaction::new(snapshot, !is_exclusive))),
            is_exclusive,
            nonce: 0,
            pieces: 0,
            has_spilled_puts: false,
            revision: self.revision,
            base: self.keys.clone(),
            writes: Writes::new(),
            needed: BTreeSet::new(),
            passed: BTreeSet::new(),
            savepoints: Vec::new(),
            cursors: Vec::new(),
        };
        // The only member of a keyspace logs its lock with the first piece.
        if !is_exclusive || self.rng.random_ratio(1, 4) || self.take_lock(&mut client) {
            self.clients.push(client);
        }
    }

    fn take_lock(&mut self, client: &mut Client) -> bool {
        let nonce = self.log.len() as u64 + 1;
        let begin = TxnOp::Begin(Begin { nonce, member: 1 }).to_bytes();
        let has_lock = self.expect(begin, self.locked(), &Writes::new());
        if has_lock {
            (self.holder, client.nonce) = (nonce, nonce);
        }
        has_lock
    }

    /// Returns whether the transaction can continue.
    fn spill(&mut self, client: &mut Client) -> bool {
        if client.nonce == 0 && !self.take_lock(client) {
            return false;
        }
        let (mut txn, mut has_puts, none) = (lock(&client.txn), false, Writes::new());
        txn.for_each_write(|_, put| has_puts |= put.is_some());
        let piece =
            TxnOp::Piece(txn.seal(client.nonce, || client.nonce.is_multiple_of(2))).to_bytes();
        let refusal = self.no_space(has_puts).or(self.lost(client.nonce));
        if !self.expect(piece.clone(), refusal, &none) {
            return false;
        }
        match self.rng.random_range(0..40) {
            0..4 => drop(self.expect(piece, None, &none)),
            4 => self.discard(client.nonce),
            _ => {}
        }
        client.pieces += 1;
        client.has_spilled_puts |= has_puts;
        let spilled = txn.spilled(&self.rig.store, client.nonce).err();
        assert_eq!(spilled, self.lost(client.nonce));
        spilled.is_none()
    }

    fn commit(&mut self, client: &mut Client) {
        if client.pieces > 0 && !self.spill(client) {
            return;
        }
        let txn = lock(&client.txn);
        let (mut commit, mut requests) = (txn.commit(client.nonce).unwrap(), Vec::new());
        let (mut has_puts, mut is_plain) = (client.has_spilled_puts, commit.deleted.is_empty());
        txn.for_each_write(|key, put| {
            let (key, life) = (Bytes::copy_from_slice(key), put.map(|put| put.1));
            has_puts |= put.is_some();
            is_plain &= matches!(life, None | Some(Life::Unlimited));
            requests.push(op(match put {
                None => Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                }),
                Some((value, _)) => Request::RequestPut(PutRequest {
                    key,
                    value: Bytes::copy_from_slice(value),
                    ..PutRequest::default()
                }),
            }));
        });
        let lacks_piece = client.pieces > 0 && self.rng.random_ratio(1, 12);
        commit.pieces += u32::from(lacks_piece);
        let payload = match txn.compares(usize::MAX).unwrap().filter(|_| is_plain) {
            Some(compare) => encoded(Op::Txn(TxnRequest {
                compare,
                success: requests,
                failure: Vec::new(),
            })),
            None => TxnOp::Commit(commit).to_bytes(),
        };
        let has_changed = |keys: &BTreeSet<Key>| match client.is_exclusive {
            true => lacks_piece || client.revision != self.revision,
            false => (keys.iter()).any(|key| client.base.get(key) != self.keys.get(key)),
        };
        let (must_fail, may_fail) = (has_changed(&client.needed), has_changed(&client.passed));
        let lacks_lease = |put: &Put<Bytes>| matches!(put, Some((_, Life::Lease(id))) if !self.leases.contains_key(id));
        let lacks_lease = client.writes.values().any(lacks_lease);
        let lock = match client.nonce {
            0 => self.locked(),
            nonce => self.lost(nonce),
        };
        let refusal = lock.or(self.no_space(has_puts));

        let (output, found) = self.apply(payload);
        let error = match output {
            Ok(CommandResult::Txn(txn)) => (!txn.succeeded).then_some(Error::Conflict),
            other => Some(other.unwrap_err()),
        };
        let conflicts = must_fail || (may_fail && error == Some(Error::Conflict));
        let refusal = refusal.or(conflicts.then_some(Error::Conflict));
        assert_eq!(
            error,
            refusal.or(lacks_lease.then_some(Error::LeaseNotFound))
        );
        self.settle(error.is_none().then_some(&client.writes), &found);
        if error.is_none() {
            self.holder = 0;
            self.commits_of_drafts += usize::from(client.pieces > 1);
        }
    }

    fn read(&mut self, client: &mut Client) {
        let (key, range, is_back) = (self.key(), self.range(), self.rng.random_ratio(1, 3));
        let row = |kv: flotilla_proto::mvccpb::KeyValue| (kv.key, kv.value);
        let wanted = |(key, value): (Key, Bytes)| (bytes(key), value);
        match self.rng.random_range(0..10) {
            0 => {
                let found = lock(&client.txn).get(key.as_bytes()).unwrap();
                assert_eq!(found.map(|kv| kv.value), client.value(key));
                client.passed.insert(key);
                (client.needed).extend((!client.writes.contains_key(key)).then_some(key));
            }
            1 => {
                let count = lock(&client.txn).count(range.clone(), !is_back).unwrap();
                let mut rows = client.rows(&range);
                let wanted = std::iter::from_fn(|| client.next(&mut rows, false)).count();
                assert_eq!(count, wanted as u64);
                client.passed.extend(keys_in(&range));
            }
            2 | 3 => {
                for _ in 0..self.rng.random_range(1..4) {
                    let (mut found, accepts) = (None, self.rng.random_ratio(9, 10));
                    let how = (is_back, self.rng.random_ratio(3, 4));
                    let popped = lock(&client.txn).pop(&range, how, |kv| {
                        found = Some(row(kv));
                        accepts.then_some(()).ok_or(Error::Conflict)
                    });
                    let next = client.next(&mut client.rows(&range), is_back);
                    assert_eq!(found, next.clone().map(wanted));
                    assert_eq!(popped.is_ok(), accepts || next.is_none());
                    client
                        .writes
                        .extend(next.filter(|_| accepts).map(|(key, _)| (key, None)));
                }
                client.passed.extend(keys_in(&range));
            }
            choice => {
                if choice < 7 || client.cursors.is_empty() {
                    client.passed.extend(keys_in(&range));
                    let left = client.rows(&range);
                    let cursor = Cursor::new(&client.txn, &lock(&client.txn), range);
                    client.cursors.push(OpenCursor { cursor, left });
                }
                let at = self.rng.random_range(0..client.cursors.len());
                let mut open = client.cursors.remove(at);
                for _ in 0..self.rng.random_range(0..5) {
                    let next = client.next(&mut open.left, is_back).map(wanted);
                    assert_eq!(
                        open.cursor.step(is_back).transpose().unwrap().map(row),
                        next
                    );
                }
                client
                    .cursors
                    .extend(self.rng.random_ratio(1, 2).then_some(open));
            }
        }
    }

    /// Returns whether the transaction continues.
    fn step(&mut self, client: &mut Client) -> bool {
        let (key, range, id) = (self.key(), self.range(), self.lease());
        match self.rng.random_range(0..48) {
            0..14 => self.read(client),
            choice @ 14..34 => {
                let life = match choice {
                    14 if self.leases.contains_key(&id) || self.rng.random_ratio(1, 4) => {
                        Life::Lease(id)
                    }
                    15..19 => Life::Until(self.rng.random_range(0..TIMES)),
                    _ => Life::Unlimited,
                };
                let value = self.rng.random::<u32>().to_string();
                let value = bytes(&value.repeat([1, 30, 120][choice % 3]));
                let put = (choice < 26).then_some((value, life));
                let borrowed = put.as_ref().map(|(value, life)| (&value[..], *life));
                lock(&client.txn).write(key.as_bytes(), borrowed);
                client.writes.insert(key, put);
            }
            34 => {
                client.writes.extend(keys_in(&range).map(|key| (key, None)));
                lock(&client.txn).delete_range(range, None);
            }
            35..38 => {
                let savepoint = lock(&client.txn).savepoint();
                client
                    .savepoints
                    .push((savepoint, Some(client.writes.clone())));
            }
            choice @ 38..41 if !client.savepoints.is_empty() => {
                let at = self.rng.random_range(0..client.savepoints.len());
                if choice == 38 {
                    client.savepoints.remove(at);
                    return true;
                }
                let (savepoint, writes) = client.savepoints[at].clone();
                assert_eq!(lock(&client.txn).roll_back(&savepoint), writes.is_some());
                if let Some(writes) = writes {
                    client.writes = writes;
                    (client.savepoints[at + 1..].iter_mut()).for_each(|later| later.1 = None);
                }
            }
            // Attempts that spill and fail, as those to write a blob can.
            46 if client.is_exclusive => {
                for _ in 0..2 {
                    let before = lock(&client.txn).savepoint();
                    lock(&client.txn).write(key.as_bytes(), None);
                    if !self.spill(client) {
                        return false;
                    }
                    assert!(lock(&client.txn).roll_back(&before));
                }
            }
            41..46 if client.is_exclusive => return self.spill(client),
            41 | 42 | 47 => {
                self.commit(client);
                return false;
            }
            _ => {}
        }
        true
    }
}

/// The other replica.
impl World {
    fn follow(&mut self) {
        match self.rng.random_range(0..6) {
            0 => {
                self.follower.engine.persist().unwrap();
                let fs = self.follower.fs.fork(self.rng.random());
                fs.crash([CrashKind::Process, CrashKind::Power][self.rng.random_range(0..2)]);
                self.follower = Member::open(KeyspaceKind::Etcd, fs, TINY);
            }
            1 if !self.log.is_empty() => {
                self.follower = Member::install(KeyspaceKind::Etcd, &self.rig);
            }
            _ => {}
        }
        for _ in 0..4 * self.log.len() + 4 {
            let done = self.follower.rig.machine.applied().index.0 as usize;
            if done == self.log.len() {
                assert_eq!(hash(&self.follower.rig), hash(&self.rig));
                let locks = [&self.follower.rig, &self.rig];
                let locks = locks.map(|rig| rig.store.write_lock().foreign().map(|it| it.nonce));
                return assert_eq!(locks, [Some(self.holder).filter(|nonce| *nonce != 0); 2]);
            }
            let end = self.log.len().min(done + self.rng.random_range(1..30));
            let outputs = self.follower.turn(&self.log[..end]);
            assert_eq!(outputs, self.outputs[done..done + outputs.len()]);
            self.follower.pass();
        }
        panic!("the follower does not catch up");
    }

    /// A restore keeps the deadlines, and nothing of a transaction in progress.
    fn restore(&self) {
        let change = RestoreChange {
            membership: Membership::default(),
            bump_revision: 0,
            mark_compacted: false,
        };
        let mut restored = Vec::new();
        copy_restored(&mut &content(&self.rig)[..], &change, &mut restored).unwrap();
        let (mut rows, mut tables) = (Content::open(&restored[..]).unwrap().0, Vec::new());
        while let Some((table, ..)) = rows.next().unwrap() {
            tables.extend(Some(table).filter(|table| *table >= codec::LOCK));
        }
        let deadline = self.rig.store.next_deadline_ms().map(|_| codec::DEADLINE);
        assert_eq!(tables, deadline.as_slice());
    }
}

/// With the usual limits, several commits share a batch.
fn limits(seed: u64) -> Limits {
    [TINY, Limits::default()][seed as usize % 2]
}

/// Returns the number of commits with several pieces.
fn run(seed: u64) -> usize {
    let mut world = World {
        rng: StdRng::seed_from_u64(seed),
        rig: Rig::new(),
        follower: Member::open(KeyspaceKind::Etcd, SimFs::new(seed), limits(seed)),
        log: Vec::new(),
        outputs: Vec::new(),
        keys: BTreeMap::new(),
        revision: 1,
        leases: BTreeMap::new(),
        holder: 0,
        is_full: false,
        clients: Vec::new(),
        commits_of_drafts: 0,
    };
    let others = [4, 12, 40][seed as usize % 3];
    for step in 1..=600 {
        if world.clients.is_empty() || (world.clients.len() < 3 && world.rng.random_ratio(1, 30)) {
            world.begin();
        } else if world.rng.random_ratio(1, others) {
            world.other();
        } else {
            let at = world.rng.random_range(0..world.clients.len());
            let mut client = world.clients.remove(at);
            if world.step(&mut client) {
                world.clients.push(client);
            } else if client.nonce != 0 {
                world.discard(client.nonce);
            }
        }
        if step % 100 == 0 {
            world.follow();
            world.restore();
        }
    }
    world.commits_of_drafts
}

#[test]
fn transactions_behave_like_the_model_on_all_replicas() {
    let seeds = 0..pick(60, 600, 20_000);
    let commits = seeds.clone().map(|seed| {
        std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed} fails"))
    });
    assert!(commits.sum::<usize>() > seeds.count() / 2);
}
