//! Clients that write while calls on files fail, and what has to be there afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::cluster::Client;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::task::JoinSet;
use tonic::Status;

const WRITERS: u64 = 4;
/// Keys of each writer.
const KEYS: u64 = 6;
const PREFIX: &str = "key-";
const BEHIND: &str = "key.";
/// Between two writes of a client: the processor is for the server.
const PACE: Duration = Duration::from_millis(4);
const AFTER_ERROR: Duration = Duration::from_millis(25);
/// Between two things that an operator does.
const TENDING: Duration = Duration::from_millis(120);
pub(crate) const CALL_PATIENCE: Duration = Duration::from_secs(3);

/// A key as its last acknowledged write left it, with all that was sent since and got no answer.
#[derive(Clone, Debug, Default)]
struct Known {
    /// The number in its value; none when it is deleted.
    value: Option<u64>,
    revision: i64,
    unsure: BTreeSet<Option<u64>>,
}

/// Everything that was written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Written {
    keys: BTreeMap<String, Known>,
    count: u64,
    /// The newest acknowledged revision.
    pub(crate) revision: i64,
}

impl Written {
    /// Draws the next write of a client, whose outcome is unknown from now on.
    fn next(&mut self, writer: u64) -> (String, Option<u64>) {
        self.count += 1;
        let key = format!("{PREFIX}{writer}-{}", self.count / WRITERS * 5 % KEYS);
        let value = (!self.count.is_multiple_of(13)).then_some(self.count);
        let known = self.keys.entry(key.clone()).or_default();
        known.unsure.insert(value);
        (key, value)
    }

    fn acknowledge(&mut self, key: String, value: Option<u64>, revision: i64) {
        let unsure = BTreeSet::new();
        let known = Known {
            value,
            revision,
            unsure,
        };
        self.keys.insert(key, known);
        self.revision = self.revision.max(revision);
    }

    /// What a member lacks, or has otherwise.
    pub(crate) fn differences(&self, client: &Client, serializable: bool) -> Vec<String> {
        let request = pb::RangeRequest {
            key: PREFIX.into(),
            range_end: BEHIND.into(),
            serializable,
            ..Default::default()
        };
        let call = async |channel| {
            let client = KvClient::new(channel);
            let mut client = client.max_decoding_message_size(64 << 20);
            client.range(request).await
        };
        let answer = match client.run(call) {
            Ok(answer) => answer.into_inner(),
            Err(status) => return vec![format!("reading everything: {status}")],
        };
        let now = answer.header.map_or(0, |header| header.revision);
        let mut wrong = Vec::new();
        if now < self.revision {
            wrong.push(format!("revision {now} is below {}", self.revision));
        }
        let found: BTreeMap<&[u8], (u64, i64)> = answer
            .kvs
            .iter()
            .map(|kv| (kv.key.as_ref(), (number(&kv.value), kv.mod_revision)))
            .collect();
        for (key, known) in &self.keys {
            let found = found.get(key.as_bytes()).copied();
            let value = found.map(|(value, _)| value);
            let is_last = value == known.value && found.is_none_or(|(_, at)| at == known.revision);
            if !is_last && !known.unsure.contains(&value) {
                wrong.push(format!(
                    "{key}: acknowledged {:?} at {}, found {found:?}",
                    known.value, known.revision
                ));
            }
        }
        wrong
    }
}

/// Values begin with their number. Every eighth is long, so that segments of the log and tables become full.
fn value_of(number: u64) -> Vec<u8> {
    let mut value = format!("{number} ").into_bytes();
    value.resize(
        if number.is_multiple_of(8) {
            60_000
        } else {
            3_000
        },
        b'x',
    );
    value
}

fn number(value: &[u8]) -> u64 {
    let text = value.split(|byte| *byte == b' ').next();
    let text = text.and_then(|text| std::str::from_utf8(text).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

#[derive(Default)]
struct Shared {
    written: Mutex<Written>,
    acknowledged: AtomicU64,
    stopping: Mutex<bool>,
    stop: Condvar,
}

impl Shared {
    /// Waits between two calls; true when there is to be none.
    fn ends_within(&self, pause: Duration) -> bool {
        let stopping = self.stopping.lock().unwrap();
        let waited = self.stop.wait_timeout_while(stopping, pause, |end| !*end);
        *waited.unwrap().0
    }

    fn write(&self, url: &str, writer: u64) {
        let client = Client::new(url, CALL_PATIENCE);
        let mut pause = PACE;
        while !self.ends_within(pause) {
            let (key, value) = self.written.lock().unwrap().next(writer);
            match send(&client, &key, value) {
                Ok(revision) => {
                    let mut written = self.written.lock().unwrap();
                    written.acknowledge(key, value, revision);
                    self.acknowledged.fetch_add(1, Ordering::SeqCst);
                    pause = PACE;
                }
                Err(_) => pause = AFTER_ERROR,
            }
        }
    }

    /// What operators do: history is compacted, backups are taken, and defragmentation makes the engine flush and merge.
    fn tend(&self, url: &str) {
        let client = Client::new(url, CALL_PATIENCE);
        let mut turn = 0;
        while !self.ends_within(TENDING) {
            turn += 1;
            let revision = self.written.lock().unwrap().revision;
            // Whether they succeed is not what is asked here: the load goes on, or it does not.
            let _ = match turn % 8 {
                5 => client.run(async |channel| {
                    let mut client = MaintenanceClient::new(channel);
                    client.defragment(pb::DefragmentRequest {}).await.map(drop)
                }),
                3 | 7 => client.run(async |channel| {
                    let mut client = MaintenanceClient::new(channel);
                    let answers = client.snapshot(pb::SnapshotRequest {}).await?;
                    let mut answers = answers.into_inner();
                    while answers.message().await?.is_some() {}
                    Ok(())
                }),
                _ => compact(&client, revision),
            };
        }
    }
}

/// Writes twenty keys over and over, many at a time.
pub(crate) fn fill(client: &Client, writes: u32, key_bytes: usize, value_bytes: usize) {
    let put = |number: u32| {
        let mut key = format!("fill-{:02}", number % 20).into_bytes();
        key.resize(key_bytes.max(7), b'x');
        pb::PutRequest {
            key: key.into(),
            value: vec![b'y'; value_bytes].into(),
            ..Default::default()
        }
    };
    let filled: Result<(), Status> = client.run(async |channel| {
        let mut calls = JoinSet::new();
        for number in 0..writes {
            let (mut client, request) = (KvClient::new(channel.clone()), put(number));
            calls.spawn(async move { client.put(request).await.map(drop) });
            if calls.len() >= 100 {
                calls.join_next().await.unwrap().unwrap()?;
            }
        }
        calls.join_all().await.into_iter().collect()
    });
    filled.unwrap();
}

/// Removes history.
pub(crate) fn clean(client: &Client) {
    let revision = client.status().unwrap().header.unwrap().revision;
    compact(client, revision).unwrap();
}

/// Drops history before a revision.
fn compact(client: &Client, revision: i64) -> Result<(), Status> {
    client.run(async |channel| {
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        KvClient::new(channel).compact(request).await.map(drop)
    })
}

fn send(client: &Client, key: &str, value: Option<u64>) -> Result<i64, Status> {
    let key = key.as_bytes().to_vec().into();
    let header = match value {
        Some(number) => {
            let request = pb::PutRequest {
                key,
                value: value_of(number).into(),
                ..Default::default()
            };
            let call = async |channel| KvClient::new(channel).put(request).await;
            client.run(call)?.into_inner().header
        }
        None => {
            let request = pb::DeleteRangeRequest {
                key,
                ..Default::default()
            };
            let call = async |channel| KvClient::new(channel).delete_range(request).await;
            client.run(call)?.into_inner().header
        }
    };
    Ok(header.map_or(0, |header| header.revision))
}

/// Clients that run.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Goes on from what was written before, at these members in turn; `is_tended`: as an operator who looks after them.
    pub(crate) fn start(urls: &[String], written: Written, is_tended: bool) -> Self {
        let shared = Arc::new(Shared {
            written: Mutex::new(written),
            ..Shared::default()
        });
        let thread = |number: u64| {
            let shared = Arc::clone(&shared);
            let url = urls[number as usize % urls.len()].clone();
            thread::spawn(move || match number {
                WRITERS => shared.tend(&url),
                _ => shared.write(&url, number),
            })
        };
        let threads = (0..WRITERS + u64::from(is_tended)).map(thread).collect();
        Self { shared, threads }
    }

    /// How many writes were acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::SeqCst)
    }

    /// Ends the clients.
    pub(crate) fn finish(self) -> Written {
        *self.shared.stopping.lock().unwrap() = true;
        self.shared.stop.notify_all();
        for thread in self.threads {
            thread.join().unwrap();
        }
        self.shared.written.lock().unwrap().clone()
    }
}
