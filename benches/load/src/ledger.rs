//! What was acknowledged: the newest write of each key, and whether the server still has it at the end.
//!
//! Of a key only the acknowledged write with the highest revision is kept, 16 bytes for it. A key space with more keys
//! than `--check-keys` is sampled evenly. What is found may be newer than what was acknowledged, by a request that
//! failed for us or by another client; it may not be older, another value, or nothing.
//!
//! Consul's API acknowledges a write without its index. There a key is known while no two writes of it were under way at once.
//! In a ranged keyspace the timestamp of a write stands for its revision.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_etcd::pb::etcdserverpb::{
    PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use flotilla_etcd::pb::mvccpb::KeyValue;
use prost::Message;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::args::LoadArgs;
use super::client::{self, Method, framed};
use super::keys::KeyText;
use super::target::{Connection, Target};
use super::workload::{Op, Write};
use super::{http1, ranged};
use flotilla_cli_common::failure::Failure;

const SHARDS: usize = 64;
/// Keys that one request reads back: below etcd's default limit of 128 operations, and the 1 MiB that a range answers.
const KEYS_PER_REQUEST: usize = 100;
const BYTES_PER_REQUEST: usize = 1 << 20;
const READERS: usize = 8;
/// How long reading back waits for a new leader.
const ELECTION_PATIENCE: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(100);
/// Keys that a report names.
const NAMED_MAX: usize = 20;

/// In place of the revision of a write whose answer has none.
const UNNUMBERED: i64 = -1;

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// 0: nothing was acknowledged, or nobody knows which write was the last.
    revision: i64,
    crc: u32,
    /// Writes without a revision that are under way. One that failed stays: it may take effect at any time.
    writing: u16,
    /// Two of them were under way at once since there was none.
    is_mixed: bool,
}

/// Acknowledged writes to one server.
pub(super) struct Ledger {
    /// One of so many keys is remembered; 0: none.
    stride: u64,
    shards: Vec<Mutex<Vec<Entry>>>,
    acknowledged: AtomicU64,
    newest: AtomicI64,
}

impl Ledger {
    pub(super) fn new(args: &LoadArgs) -> Self {
        let stride = match args.check_keys {
            0 => 0,
            keys => args.key_space.div_ceil(keys),
        };
        let keys = args
            .key_space
            .checked_div(stride)
            .map_or(0, |keys| keys + 1);
        let shard = usize::try_from(keys).expect("it is bounded") / SHARDS + 1;
        let shard = if stride == 0 { 0 } else { shard };
        Self {
            stride,
            shards: (0..SHARDS)
                .map(|_| Mutex::new(vec![Entry::default(); shard]))
                .collect(),
            acknowledged: AtomicU64::new(0),
            newest: AtomicI64::new(0),
        }
    }

    /// Notes an acknowledged write.
    pub(super) fn note(&self, write: Write, revision: i64) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.newest.fetch_max(revision, Ordering::Relaxed);
        self.with(write.key, |entry| {
            if revision > entry.revision {
                (entry.revision, entry.crc) = (revision, write.crc);
            }
        });
    }

    /// Changes what is remembered of a key, if anything is.
    fn with(&self, key: u64, change: impl FnOnce(&mut Entry)) {
        if self.stride == 0 || !key.is_multiple_of(self.stride) {
            return;
        }
        let slot = usize::try_from(key / self.stride).expect("it is bounded");
        let shard = self.shards[slot % SHARDS].lock();
        let mut shard = shard.unwrap_or_else(PoisonError::into_inner);
        change(&mut shard[slot / SHARDS]);
    }

    /// Notes that a write is sent whose answer will have no revision.
    fn begin(&self, write: Write) {
        self.with(write.key, |entry| {
            entry.revision = 0;
            entry.is_mixed |= entry.writing > 0;
            entry.writing = entry.writing.saturating_add(1);
        });
    }

    /// Notes that it was acknowledged.
    fn end(&self, write: Write) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.with(write.key, |entry| {
            let revision = if entry.is_mixed { 0 } else { UNNUMBERED };
            (entry.revision, entry.crc) = (revision, write.crc);
            entry.writing -= 1;
            entry.is_mixed &= entry.writing > 0;
        });
    }

    /// Sends an operation, and remembers what it wrote. Returns the bytes of the answer.
    pub(super) async fn send(&self, connection: &Connection, op: Op) -> Result<usize, Status> {
        let keeps = !op.writes.is_empty();
        if let (&[write], Connection::Consul(_)) = (&op.writes[..], connection) {
            self.begin(write);
            let answer = connection.call(op.method, op.message, keeps).await?;
            if answer.message != "true" {
                return Err(Status::internal("the server did not apply a write"));
            }
            self.end(write);
            return Ok(answer.bytes);
        }
        let answer = connection.call(op.method, op.message, keeps).await?;
        let revision = match connection {
            _ if !keeps => None,
            Connection::Ranged(_) => ranged::revision(answer.message)?,
            _ => revision(op.method, answer.message)?,
        };
        if let Some(revision) = revision {
            for write in op.writes {
                self.note(write, revision);
            }
        }
        Ok(answer.bytes)
    }

    /// Writes that were acknowledged so far.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// The newest revision that an acknowledgement had.
    pub(super) fn newest(&self) -> i64 {
        self.newest.load(Ordering::Relaxed)
    }

    fn written(&self) -> VecDeque<(u64, Entry)> {
        let mut written: Vec<(u64, Entry)> = Vec::new();
        for (number, shard) in self.shards.iter().enumerate() {
            let shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            let entries = shard.iter().enumerate();
            let entries = entries.filter(|(_, entry)| entry.revision != 0);
            written.extend(entries.map(|(at, entry)| {
                let slot = (at * SHARDS + number) as u64;
                (slot * self.stride, *entry)
            }));
        }
        written.sort_unstable_by_key(|(key, _)| *key);
        written.into()
    }

    /// Reads all of it back.
    pub(super) async fn read_back(
        &self,
        args: &LoadArgs,
        target: &Target,
    ) -> Result<Checked, Failure> {
        let written = self.written();
        let checked = Checked {
            endpoint: target.name.clone(),
            acknowledged: self.acknowledged(),
            one_of_keys: self.stride,
            keys: written.len() as u64,
            ..Checked::default()
        };
        if written.is_empty() {
            return Ok(checked);
        }
        // A hashed keyspace counts two more bytes for each key.
        let batch =
            (BYTES_PER_REQUEST / (args.key_size + args.val_size + 2)).clamp(1, KEYS_PER_REQUEST);
        let text = KeyText::new(args);
        let left = Arc::new(Mutex::new(written));
        let found = Arc::new(Mutex::new(checked));
        let mut tasks = JoinSet::new();
        // A member that died meanwhile does not keep the others from telling.
        let living = target.connect_to_living().await?;
        let until = Instant::now() + ELECTION_PATIENCE;
        let readers = READERS.max(living.len());
        let readers: Vec<_> = living.iter().cycle().take(readers).cloned().collect();
        for connection in readers {
            let (left, found, text) = (left.clone(), found.clone(), text.clone());
            tasks.spawn(async move {
                loop {
                    let some: Vec<(u64, Entry)> = {
                        let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
                        let count = batch.min(left.len());
                        left.drain(..count).collect()
                    };
                    if some.is_empty() {
                        return Ok(());
                    }
                    let kvs = loop {
                        match read(&connection, &text, &some).await {
                            Err(status) if is_passing(&status) && Instant::now() < until => {
                                tokio::time::sleep(RETRY).await;
                            }
                            kvs => break kvs?,
                        }
                    };
                    let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                    for ((number, entry), kv) in some.iter().zip(kvs) {
                        found.judge(&text, *number, *entry, kv.as_ref());
                    }
                }
            });
        }
        while let Some(joined) = tasks.join_next().await {
            let result: Result<(), Status> = joined.expect("a reading task does not panic");
            result.map_err(|status| {
                Failure::failed(
                    format!("reading acknowledged writes back from {}", target.name),
                    status,
                )
            })?;
        }
        let found = Arc::into_inner(found).expect("all tasks have ended");
        Ok(found.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Where a leader died, the next one answers.
fn is_passing(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// The revision at which a write was done, from its answer; none if the transaction did not write.
fn revision(method: Method, message: Bytes) -> Result<Option<i64>, Status> {
    let wrong = |error| Status::internal(format!("invalid response: {error}"));
    let (header, wrote) = if method == Method::Txn {
        let answer = TxnResponse::decode(message).map_err(wrong)?;
        (answer.header, answer.succeeded)
    } else {
        (PutResponse::decode(message).map_err(wrong)?.header, true)
    };
    let header = header.ok_or_else(|| Status::internal("the response has no header"))?;
    Ok(wrote.then_some(header.revision))
}

/// Reads keys; none where there is none.
async fn read(
    connection: &Connection,
    text: &KeyText,
    keys: &[(u64, Entry)],
) -> Result<Vec<Option<KeyValue>>, Status> {
    match connection {
        Connection::Etcd(connection) => read_together(connection, text, keys).await,
        Connection::Ranged(connection) => read_ranged(connection, text, keys).await,
        Connection::Consul(connection) => {
            let mut found = Vec::with_capacity(keys.len());
            for (number, _) in keys {
                let request = http1::get(text.path(*number, "?raw"));
                let page = connection.ask(&request, true).await?;
                found.push((!page.is_missing).then(|| KeyValue {
                    value: page.body,
                    mod_revision: UNNUMBERED,
                    ..KeyValue::default()
                }));
            }
            Ok(found)
        }
    }
}

/// Reads keys of a ranged keyspace, whose answers do not say when a value was written. Another value counts as newer if the
/// acknowledged one was there just after its timestamp.
async fn read_ranged(
    connection: &ranged::Connection,
    text: &KeyText,
    keys: &[(u64, Entry)],
) -> Result<Vec<Option<KeyValue>>, Status> {
    let names = keys.iter().map(|(number, _)| text.key(*number)).collect();
    let mut found = Vec::with_capacity(keys.len());
    for ((number, entry), value) in keys.iter().zip(connection.values(names, 0).await?) {
        let is_own =
            |value: &Option<Bytes>| value.as_deref().map(crc32fast::hash) == Some(entry.crc);
        let mut mod_revision = entry.revision;
        if !is_own(&value) {
            let after = entry.revision.cast_unsigned() + 1;
            let then = connection.values(vec![text.key(*number)], after).await?;
            mod_revision += i64::from(is_own(&then[0]));
        }
        found.push(value.map(|value| KeyValue {
            value,
            mod_revision,
            ..KeyValue::default()
        }));
    }
    Ok(found)
}

/// Reads keys in one transaction.
async fn read_together(
    connection: &client::Connection,
    text: &KeyText,
    keys: &[(u64, Entry)],
) -> Result<Vec<Option<KeyValue>>, Status> {
    let get = |(number, _): &(u64, Entry)| RequestOp {
        request: Some(request_op::Request::RequestRange(RangeRequest {
            key: text.key(*number),
            ..RangeRequest::default()
        })),
    };
    let txn = TxnRequest {
        success: keys.iter().map(get).collect(),
        ..TxnRequest::default()
    };
    let answer = connection.call(Method::Txn, framed(&txn), true).await?;
    let answer = TxnResponse::decode(answer.message)
        .map_err(|error| Status::internal(format!("invalid response: {error}")))?;
    if answer.responses.len() != keys.len() {
        return Err(Status::internal(
            "the response has fewer keys than requested",
        ));
    }
    let kv = |response: response_op::Response| match response {
        response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    };
    let responses = answer.responses.into_iter();
    Ok(responses.map(|one| one.response.and_then(kv)).collect())
}

/// What became of the acknowledged writes of one server.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Checked {
    pub(super) endpoint: String,
    /// Writes that were acknowledged.
    pub(super) acknowledged: u64,
    /// Keys that were read back, each for the newest of its acknowledged writes.
    pub(super) keys: u64,
    /// One of so many keys of the key space was checked; 0: none.
    pub(super) one_of_keys: u64,
    /// Keys that have a newer value: of a request that failed for us, or by somebody else.
    pub(super) newer: u64,
    pub(super) lost: u64,
    /// The first of those that are lost, and what is there instead.
    pub(super) lost_keys: Vec<String>,
}

impl Checked {
    fn judge(&mut self, text: &KeyText, number: u64, entry: Entry, kv: Option<&KeyValue>) {
        let wrong = match kv {
            None => "is not there".to_owned(),
            Some(kv) if kv.mod_revision > entry.revision => {
                self.newer += 1;
                return;
            }
            Some(kv) if kv.mod_revision < entry.revision => {
                format!("has an older value, of revision {}", kv.mod_revision)
            }
            Some(kv) if crc32fast::hash(&kv.value) != entry.crc => "has another value".to_owned(),
            Some(_) => return,
        };
        self.lost += 1;
        if self.lost_keys.len() < NAMED_MAX {
            let key = text.key(number);
            let key = String::from_utf8_lossy(&key);
            let written = match entry.revision {
                UNNUMBERED => "written".to_owned(),
                revision => format!("written at revision {revision}"),
            };
            self.lost_keys.push(format!("{key}, {written}, {wrong}"));
        }
    }

    /// One line, without its end.
    pub(super) fn summary(&self) -> String {
        let sample = match self.one_of_keys {
            0 => return format!("{}: nothing read back", self.endpoint),
            1 => String::new(),
            n => format!(", one of {n} keys"),
        };
        let newer = match self.newer {
            0 => String::new(),
            n => format!(", {n} newer"),
        };
        format!(
            "{}: read back {} keys{sample} after {} acknowledged writes: {} lost{newer}",
            self.endpoint, self.keys, self.acknowledged, self.lost
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Kind;

    fn args(key_space: u64, check_keys: u64) -> LoadArgs {
        LoadArgs {
            key_space,
            check_keys,
            ..LoadArgs::defaults(Kind::Put)
        }
    }

    #[test]
    fn ledger_keeps_the_newest_write_of_each_key() {
        let ledger = Ledger::new(&args(1_000, 1_000));
        ledger.note(Write { key: 999, crc: 1 }, 7);
        ledger.note(Write { key: 999, crc: 2 }, 9);
        ledger.note(Write { key: 999, crc: 3 }, 8);
        ledger.note(Write { key: 0, crc: 4 }, 3);
        let written: Vec<_> = ledger.written().into();
        let written: Vec<_> = written
            .iter()
            .map(|(key, entry)| (*key, entry.revision, entry.crc))
            .collect();
        assert_eq!(written, [(0, 3, 4), (999, 9, 2)]);
        assert_eq!((ledger.acknowledged(), ledger.newest()), (4, 9));
    }

    #[test]
    fn ledger_of_a_large_key_space_keeps_a_part_of_it_and_none_if_told_so() {
        let ledger = Ledger::new(&args(1_000, 100));
        let none = Ledger::new(&args(1_000, 0));
        for key in 0..1_000 {
            ledger.note(Write { key, crc: 0 }, 1);
            none.note(Write { key, crc: 0 }, 1);
        }
        let written = ledger.written();
        assert_eq!(written.len(), 100);
        assert!(written.iter().all(|(key, _)| key % 10 == 0));
        assert!(none.written().is_empty());
        assert_eq!(none.acknowledged(), 1_000);
    }

    #[test]
    fn key_without_revisions_is_known_when_its_last_write_was_alone() {
        let ledger = Ledger::new(&args(10, 10));
        let write = |crc| Write { key: 3, crc };
        let known = || {
            let written = ledger.written();
            written.front().map(|(_, entry)| entry.crc)
        };
        ledger.begin(write(1));
        assert_eq!(known(), None);
        ledger.end(write(1));
        assert_eq!(known(), Some(1));
        // Two at once, and a third one before the second ends.
        ledger.begin(write(2));
        ledger.begin(write(3));
        ledger.end(write(2));
        ledger.begin(write(4));
        ledger.end(write(3));
        ledger.end(write(4));
        assert_eq!(known(), None);
        ledger.begin(write(5));
        ledger.end(write(5));
        assert_eq!(known(), Some(5));
        // Without an answer it may come later.
        ledger.begin(write(6));
        ledger.begin(write(7));
        ledger.end(write(7));
        assert_eq!((known(), ledger.acknowledged()), (None, 6));
    }

    #[test]
    fn judge_tells_lost_from_newer() {
        let args = args(10, 10);
        let text = KeyText::new(&args);
        let value = b"v".as_slice();
        let entry = Entry {
            revision: 5,
            crc: crc32fast::hash(value),
            ..Entry::default()
        };
        let kv = |mod_revision, value: &'static [u8]| KeyValue {
            mod_revision,
            value: value.into(),
            ..KeyValue::default()
        };
        let mut checked = Checked::default();
        checked.judge(&text, 1, entry, Some(&kv(5, b"v")));
        checked.judge(&text, 1, entry, Some(&kv(6, b"w")));
        assert_eq!((checked.lost, checked.newer), (0, 1));
        checked.judge(&text, 1, entry, Some(&kv(5, b"w")));
        checked.judge(&text, 1, entry, Some(&kv(4, b"v")));
        checked.judge(&text, 1, entry, None);
        assert_eq!((checked.lost, checked.lost_keys.len()), (3, 3));
        assert!(checked.lost_keys[2].contains("bench/0000000001"));
    }
}
