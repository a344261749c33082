//! One client of the bank. It settles the outcome of each transaction before the next, so its history has no gaps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flotilla_client::{Bytes, Client, ErrorKind, Options, Result, Transaction, Txn, pb};
use flotilla_tests::process::PATIENCE;
use pb::execute_response::Status;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{KEYSPACE, decimal};
use crate::history::{Record, Step, appended, checksum, list};

/// Keys begin with the number of a slot. Each slot has one account, one note, and lists.
pub(super) const SLOTS: u64 = 32;
const BALANCE: u64 = 100;
/// Lists in use at a time, and the appends after which others take their place.
const LISTS: u64 = 6;
const APPENDS: u64 = 100;

/// The timeout is shorter than a member's own, so that coordinators are abandoned half way.
pub(super) const OPTIONS: Options = Options {
    timeout: Duration::from_secs(3),
    patience: PATIENCE.saturating_mul(3),
    tries: 1,
};

/// Counts of all clients together.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) commits: AtomicU64,
    pub(super) conflicts: AtomicU64,
    /// Commits that only a later copy heard of.
    pub(super) answers_lost: AtomicU64,
    pub(super) repeated: AtomicU64,
    pub(super) audits: AtomicU64,
    pub(super) appends: AtomicU64,
}

fn count(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Ordering::SeqCst)
}

#[derive(Clone, Copy)]
pub(super) enum Work {
    Open,
    Transfer,
    Lists,
    /// Writes without reads: only the id keeps a second copy from taking effect.
    Notes,
    Audit,
}

pub(super) struct Teller<'a> {
    name: usize,
    /// Two, which begin at different members.
    clients: Vec<Client>,
    random: StdRng,
    counts: &'a Counts,
    /// Recent requests, each with the time when it was settled and its [`outcome`].
    sent: Vec<(Instant, pb::ExecuteRequest, Option<u64>)>,
    steps: Vec<Step>,
    pub(super) records: Vec<Record>,
}

/// The timestamp of a commit, or `None` after a conflict.
fn outcome(answer: Result<pb::ExecuteResponse>) -> Option<u64> {
    match answer {
        Ok(answer) => (answer.status() == Status::Committed).then_some(answer.timestamp),
        Err(error) if error.kind() == ErrorKind::Conflict => None,
        Err(error) => panic!("a request was not settled: {error:?}"),
    }
}

impl<'a> Teller<'a> {
    pub(super) fn new(name: usize, seed: u64, counts: &'a Counts) -> Self {
        let random = StdRng::seed_from_u64(seed.wrapping_add(name as u64));
        Self {
            name,
            clients: Vec::new(),
            random,
            counts,
            sent: Vec::new(),
            steps: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Makes new clients. Old ones gather at the member that failed least.
    pub(super) fn connect(&mut self, urls: &[String]) {
        let client = |first| {
            Client::new(
                urls.iter().cycle().skip(self.name + first).take(urls.len()),
                OPTIONS,
            )
            .unwrap()
        };
        self.clients = (0..2).map(client).collect();
    }

    pub(super) async fn do_any(&mut self) {
        match self.random.random_range(0..20) {
            0..8 => self.transact(Work::Transfer).await,
            8..15 => self.transact(Work::Lists).await,
            15..18 => self.transact(Work::Notes).await,
            18 => self.transact(Work::Audit).await,
            _ => self.repeat().await,
        }
    }

    pub(super) async fn transact(&mut self, work: Work) {
        let (begun, txn) = (Instant::now(), self.clients[0].begin(KEYSPACE));
        match work {
            Work::Open => (0..SLOTS)
                .for_each(|slot| self.write(&txn, format!("{slot:02}/account"), Some(BALANCE))),
            Work::Transfer => self.transfer(&txn).await,
            Work::Lists => self.lists(&txn).await,
            Work::Notes => self.notes(&txn),
            Work::Audit => self.audit(&txn).await,
        }
        let (read_at, steps) = (
            txn.timestamp().await.unwrap(),
            std::mem::take(&mut self.steps),
        );
        let committed = match steps
            .iter()
            .any(|step| matches!(step, Step::Put(..) | Step::Append(..)))
        {
            true => self.commit(txn).await,
            false => Some(read_at),
        };
        self.records.push(Record {
            client: self.name,
            begun,
            ended: Instant::now(),
            timestamp: committed.unwrap_or(read_at),
            is_committed: committed.is_some(),
            steps,
        });
    }

    /// Sends one of ten commits to two members at once. Another one of ten is dropped on its way, and sent to the second member.
    async fn commit(&mut self, txn: Transaction) -> Option<u64> {
        let request = txn.into_request().await.unwrap();
        let send = |client: usize| self.clients[client].execute(request.clone());
        let committed = if self.random.random_ratio(1, 10) {
            let (one, other) = tokio::join!(send(0), send(1));
            let (one, other) = (outcome(one), outcome(other));
            assert_eq!(one, other, "two copies at once of {request:?}");
            one
        } else {
            let is_dropped = self.random.random_ratio(1, 9);
            if is_dropped {
                let wait = Duration::from_millis(self.random.random_range(0..10));
                drop(tokio::time::timeout(wait, send(0)).await);
            }
            let answer = send(usize::from(is_dropped)).await;
            if answer.as_ref().is_ok_and(|answer| answer.replayed) {
                count(&self.counts.answers_lost);
            }
            outcome(answer)
        };
        count(committed.map_or(&self.counts.conflicts, |_| &self.counts.commits));
        self.sent.push((Instant::now(), request, committed));
        committed
    }

    /// Sends a settled request again, perhaps from before a fault or a split.
    async fn repeat(&mut self) {
        self.sent
            .retain(|(settled, ..)| settled.elapsed() < PATIENCE);
        if let Some((_, request, first)) = self.sent.choose(&mut self.random) {
            let again = outcome(self.clients[1].resend(request.clone()).await);
            assert_eq!(again, *first, "a later copy of {request:?}");
            count(&self.counts.repeated);
        }
    }

    fn write(&mut self, txn: &Txn, key: String, value: Option<u64>) {
        let value = value.map(|value| Bytes::from(value.to_string()));
        match &value {
            Some(value) => txn.put(&key, value),
            None => txn.delete(&key),
        }
        self.steps.push(Step::Put(key, value));
    }

    async fn transfer(&mut self, txn: &Txn) {
        let from = self.random.random_range(0..SLOTS);
        let to = (from + self.random.random_range(1..SLOTS)) % SLOTS;
        let keys = [from, to].map(|slot| format!("{slot:02}/account"));
        let values = txn.get_many(&keys).await.unwrap();
        let [from, to] = [0, 1].map(|at| decimal(values[at].as_deref()));
        let money = self.random.random_range(0..=from);
        for ((key, seen), balance) in keys.into_iter().zip(values).zip([from - money, to + money]) {
            self.steps.push(Step::Get(key.clone(), seen));
            self.write(txn, key, Some(balance));
        }
    }

    async fn lists(&mut self, txn: &Txn) {
        for _ in 0..self.random.random_range(1..=4) {
            let age = self.counts.appends.load(Ordering::SeqCst) / APPENDS;
            let slot = (age + self.random.random_range(0..LISTS) * (SLOTS / LISTS)) % SLOTS;
            let key = format!("{slot:02}/list-{age}");
            let seen = txn.get(&key).await.unwrap();
            self.steps
                .push(Step::ReadList(key.clone(), list(seen.as_ref())));
            if self.random.random() {
                let element = count(&self.counts.appends);
                txn.put(&key, appended(seen.as_ref(), element));
                self.steps.push(Step::Append(key, element));
            }
        }
    }

    fn notes(&mut self, txn: &Txn) {
        for _ in 0..self.random.random_range(1..=3) {
            let key = format!("{:02}/note", self.random.random_range(0..SLOTS));
            let value = self.random.random_ratio(3, 4).then(|| self.random.random());
            self.write(txn, key, value);
        }
    }

    async fn audit(&mut self, txn: &Txn) {
        let all = txn.range("", "").await.unwrap();
        let accounts = all.iter().filter(|(key, _)| key.ends_with(b"/account"));
        let sum: u64 = accounts.map(|(_, value)| decimal(Some(value))).sum();
        assert_eq!(sum, SLOTS * BALANCE, "{txn:?}: {all:?}");
        self.steps.push(Step::Scan(checksum(all)));
        count(&self.counts.audits);
    }
}
