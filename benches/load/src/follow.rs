//! `watch` by Consul's API: each client writes a key of its own, and waits for it on a second connection.
//!
//! An event's latency counts from the answer to its put: how much later than the writer somebody else knows.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use super::args::LoadArgs;
use super::client::Method;
use super::http1::{self, Page};
use super::keys::KeyText;
use super::ledger::Ledger;
use super::recorded::{RoundClock, Shelf, nanos};
use super::target::{Connection, Target};
use super::workload::Source;
use flotilla_cli_common::failure::Failure;

/// One thread's clients.
#[derive(Default)]
pub(super) struct Followers(Vec<Follower>);

/// The connection that waits, and the key.
struct Follower {
    waits: http1::Connection,
    text: KeyText,
    key: u64,
    patience: Duration,
}

/// What the clients of a round share.
#[derive(Clone)]
struct Beside {
    source: Arc<Mutex<Source>>,
    clock: Arc<RoundClock>,
    ledger: Arc<Ledger>,
    shelf: Shelf,
}

impl Followers {
    /// One for each key.
    pub(super) async fn open(
        args: &LoadArgs,
        target: &Target,
        keys: impl Iterator<Item = usize>,
    ) -> Result<Self, Failure> {
        let mut followers = Vec::new();
        for (key, url) in keys.zip(target.urls.iter().cycle()) {
            followers.push(Follower {
                waits: http1::Connection::open(url).await?,
                text: KeyText::new(args),
                key: key as u64,
                patience: args.timeout,
            });
        }
        Ok(Self(followers))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes until the round is over, each by one of the connections.
    pub(super) async fn run(
        self,
        connections: &[Connection],
        source: Source,
        clock: &Arc<RoundClock>,
        ledger: &Arc<Ledger>,
        shelf: &Shelf,
    ) {
        let beside = Beside {
            source: Arc::new(Mutex::new(source)),
            clock: clock.clone(),
            ledger: ledger.clone(),
            shelf: shelf.clone(),
        };
        let mut tasks = JoinSet::new();
        for (follower, writes) in self.0.into_iter().zip(connections) {
            tasks.spawn(follower.run(writes.clone(), beside.clone()));
        }
        while tasks.join_next().await.is_some() {}
    }
}

impl Follower {
    async fn run(self, writes: Connection, beside: Beside) {
        // None: what the key has now is not known.
        let mut index = None;
        loop {
            if !beside.clock.take(Instant::now()) {
                return;
            }
            index = match self.step(&writes, &beside, index).await {
                Ok(index) => Some(index),
                Err(status) => {
                    beside.shelf.failed(&status);
                    None
                }
            };
        }
    }

    async fn ask(&self, query: &str) -> Result<Page, Status> {
        let request = http1::get(self.text.path(self.key, query));
        let late = |_| Err(Status::deadline_exceeded("a query timed out"));
        let asking = self.waits.ask(&request, true);
        timeout(self.patience, asking).await.unwrap_or_else(late)
    }

    /// Writes the key once, and sees it change. Returns its new index.
    async fn step(
        &self,
        writes: &Connection,
        beside: &Beside,
        index: Option<u64>,
    ) -> Result<u64, Status> {
        let index = match index {
            Some(index) => index,
            None => self.ask("?raw").await?.index,
        };
        let op = {
            let source = beside.source.lock();
            let mut source = source.unwrap_or_else(PoisonError::into_inner);
            source.put(self.key, None)
        };
        let crc = op.writes[0].crc;
        let query = format!("?raw&index={index}");
        let waiting = async {
            let (mut page, mut seen) = (self.ask(&query).await?, index);
            // Consul ends a query for an absent key whenever another key is written.
            while page.is_missing && page.index > seen {
                seen = page.index;
                page = self.ask(&format!("?raw&index={seen}")).await?;
            }
            Ok::<_, Status>((page, Instant::now()))
        };
        let putting = async {
            let from = Instant::now();
            let late = |_| Err(Status::deadline_exceeded("request timed out"));
            let sending = beside.ledger.send(writes, op);
            let bytes = timeout(self.patience, sending).await.unwrap_or_else(late)?;
            let clock = &beside.clock;
            beside.shelf.answered(clock, Method::Put, from, Ok(bytes));
            Ok((from, Instant::now()))
        };
        // The query goes first, and waits when the put comes.
        let ((page, told), (from, answered)) = tokio::try_join!(waiting, putting)?;
        if crc32fast::hash(&page.body) != crc {
            return Err(Status::internal(
                "a blocking query returned without the latest value",
            ));
        }
        if from >= beside.clock.measured_from {
            let age = nanos(told.saturating_duration_since(answered));
            beside.shelf.events([age].into_iter(), page.bytes);
            beside.clock.event(told);
        }
        Ok(page.index)
    }
}
