//! Clients: transfers, changes that depend on a read, blind writes, scans and reads of the past, each at any store.
//!
//! The keys of the bank begin with one of eight letters: the account `c`, the cells `c+` and `c-`, and receipts such as `c/17`. Each request that
//! writes also puts a receipt with its own number, and nothing removes one. So the versions of the receipts say in the end which requests
//! took effect, and when, even if no client was told.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use flotilla_keyspace::ranged::{RangedKeyspaces as _, Transaction};
use flotilla_node::ranged::Ranges;
use multiraft::ranged::{Done, Expected, Keys, Operation, Outcome, RequestId, Span, Timestamp};
use raft_log::vfs::sim::Rng;

use super::history::{History, Request};
use super::settings::pick;
use super::store::Process;
use super::world::{Event, Tally, World};
use super::{SECOND, uploads};
use crate::oracle::Shared;

/// The keyspace that the checkers judge.
pub(super) const BANK: &str = "bank";
/// The keyspace that may be dropped. Its keys begin with `S`.
pub(super) const SIDE: &str = "side";
pub(super) const LETTERS: [u8; 8] = *b"abcdefgh";
/// Polls within which a coordinator is dropped, if it is.
const POLLS_MAX: u64 = 8;

pub(super) fn key(letter: u8, rest: &str) -> Bytes {
    [&[letter], rest.as_bytes()].concat().into()
}

/// A key at which the bank may be split: before an account, or between two cells.
pub(super) fn split_key(rng: &mut Rng) -> Bytes {
    key(pick(rng, &LETTERS[1..]), pick(rng, &["", "", "-"]))
}

/// The number of the request that a key is the receipt of.
pub(super) fn receipt_of(key: &[u8]) -> Option<usize> {
    let number = key.get(1..)?.strip_prefix(b"/")?;
    std::str::from_utf8(number).ok()?.parse().ok()
}

pub(super) fn balance(value: &[u8]) -> i64 {
    let number = std::str::from_utf8(value)
        .ok()
        .and_then(|text| text.parse().ok());
    number.expect("an account holds a number")
}

/// Reads all accounts.
pub(super) fn audit() -> Vec<Operation> {
    LETTERS.map(|letter| Operation::Get(key(letter, ""))).into()
}

/// A client at one store.
struct Client {
    ranges: Ranges,
    history: Shared<History>,
    rng: Rng,
    /// Coordinators may be dropped, and requests be sent again.
    has_trouble: bool,
    has_uploads: bool,
    tally: Tally,
}

impl Client {
    async fn work(mut self) -> Option<()> {
        match self.rng.below(20) {
            0..5 => self.transfer().await,
            5..8 => self.change().await,
            8..13 => {
                let mut operations = self.writes();
                if self.rng.chance(1, 2) {
                    operations.extend(self.reads());
                }
                self.write(operations, Timestamp::ZERO).await
            }
            13..19 => {
                let operations = if self.rng.chance(1, 3) {
                    audit()
                } else {
                    self.reads()
                };
                let past = self.history.get().any_timestamp(&mut self.rng);
                let at = pick(&mut self.rng, &[Timestamp::ZERO, Timestamp::ZERO, past]);
                self.read(operations, at).await.map(drop)
            }
            _ => self.write_aside().await,
        }
    }

    fn cell(&mut self) -> Bytes {
        key(
            pick(&mut self.rng, &LETTERS),
            pick(&mut self.rng, &["+", "-"]),
        )
    }

    fn reads(&mut self) -> Vec<Operation> {
        let count = 1 + self.rng.below(3);
        let one = |_| {
            if self.rng.chance(1, 2) {
                return Operation::Get(self.cell());
            }
            let start = self.cell();
            let end = key(start[0] + 1 + self.rng.below(3) as u8, "");
            let (span, keys_max) = (Span { start, end }, pick(&mut self.rng, &[2, 10, 100]));
            Operation::Scan { span, keys_max }
        };
        (0..count).map(one).collect()
    }

    /// Writes the cells of up to three letters, or of more in a run with uploads.
    fn writes(&mut self) -> Vec<Operation> {
        let count = 1 + self.rng.below(if self.has_uploads { 16 } else { 3 });
        let mut cells: Vec<_> = (0..count).map(|_| self.cell()).collect();
        cells.sort_unstable();
        cells.dedup_by_key(|cell| cell[0]);
        let one = |cell: Bytes| match self.rng.below(8) {
            0 => Operation::Delete(cell),
            1 if count > 3 => Operation::Delete(cell),
            1 => Operation::DeleteSpan(Span {
                start: key(cell[0], "+"),
                end: key(cell[0], "/"),
            }),
            _ => Operation::Put(cell, self.rng.below(1 << 30).to_string().into()),
        };
        cells.into_iter().map(one).collect()
    }

    async fn transfer(&mut self) -> Option<()> {
        let from = self.rng.below(8) as usize;
        let to = (from + 1 + self.rng.below(7) as usize) % LETTERS.len();
        let accounts = [from, to].map(|place| key(LETTERS[place], ""));
        let reads = accounts.clone().map(Operation::Get).into();
        let read = self.read(reads, Timestamp::ZERO).await?;
        let amount = 1 + self.rng.below(100).cast_signed();
        let mut operations = Vec::new();
        for ((account, outcome), change) in accounts
            .into_iter()
            .zip(read.outcomes)
            .zip([-amount, amount])
        {
            let Outcome::Found(found) = outcome else {
                panic!("a get has the outcome {outcome:?}");
            };
            let value = found
                .pairs
                .first()
                .map(|(_, value)| Bytes::copy_from_slice(value));
            let after = value.as_deref().map_or(0, balance) + change;
            let by_value = value.map_or(Expected::Present(false), Expected::Value);
            let expected = pick(&mut self.rng, &[by_value, Expected::Digest(found.digest)]);
            operations.push(Operation::Check(Keys::One(account.clone()), expected));
            operations.push(Operation::Put(account, after.to_string().into()));
        }
        self.write(operations, read.at).await
    }

    /// Reads keys and intervals, and writes if they are still as they were.
    async fn change(&mut self) -> Option<()> {
        let reads = self.reads();
        let read = self.read(reads.clone(), Timestamp::ZERO).await?;
        let mut operations = self.writes();
        for pair in reads.into_iter().zip(read.outcomes) {
            let (keys, digest) = match pair {
                (Operation::Get(key), Outcome::Found(found)) => (Keys::One(key), found.digest),
                (Operation::Scan { mut span, .. }, Outcome::Found(found)) => {
                    if !found.next.is_empty() {
                        span.end = found.next;
                    }
                    (Keys::Span(span), found.digest)
                }
                other => panic!("a read has the wrong kind of outcome: {other:?}"),
            };
            operations.push(Operation::Check(keys, Expected::Digest(digest)));
        }
        self.write(operations, read.at).await
    }

    /// Gives the second keyspace rows that its drop has to remove.
    async fn write_aside(&mut self) -> Option<()> {
        let put = |key: &'static str| Operation::Put(key.into(), key.into());
        let transaction = Transaction {
            keyspace: SIDE.to_owned(),
            ..transaction(vec![put("S0"), put("S2")], Timestamp::ZERO)
        };
        self.ranges.execute(transaction).await.ok().map(drop)
    }

    async fn read(&mut self, operations: Vec<Operation>, at: Timestamp) -> Option<Done> {
        let request = Request::new(transaction(operations, at), Timestamp::ZERO);
        let number = self.history.get().add(request);
        self.send(number).await
    }

    /// `read_at` is the timestamp of the read that gave the digests.
    async fn write(&mut self, mut operations: Vec<Operation>, read_at: Timestamp) -> Option<()> {
        let number = {
            let mut history = self.history.get();
            let number = history.next_number();
            let written = operations.iter().filter_map(Operation::writes_from);
            let letters: Vec<_> = written.map(|key| key[0]).collect();
            let receipt = key(pick(&mut self.rng, &letters), &format!("/{number}"));
            operations.push(Operation::Put(receipt, Bytes::from_static(b"x")));
            let mut transaction = transaction(operations, Timestamp::ZERO);
            let since = history.newest_timestamp();
            if since > Timestamp::ZERO && self.rng.chance(2, if self.has_uploads { 10 } else { 3 })
            {
                let (id, hash) = ((number as u128).to_be_bytes(), number as u64);
                transaction.id = Some(RequestId { id, hash, since });
                for _ in 0..pick(&mut self.rng, &[0, 1, 1, 2]) * u64::from(self.has_trouble) {
                    let most = pick(&mut self.rng, &[5, 100, 3 * SECOND]);
                    history.wanted_copies.push((number, self.rng.below(most)));
                }
            }
            history.add(Request::new(transaction, read_at))
        };
        self.send(number).await.map(drop)
    }

    /// One copy of a request. Its coordinator may be dropped at any step.
    async fn send(&mut self, number: usize) -> Option<Done> {
        let (transaction, copy) = self.history.get().begin(number);
        let polls = match self.has_trouble && self.rng.chance(1, 8) {
            true => 1 + self.rng.below(POLLS_MAX),
            false => u64::MAX,
        };
        let answer = if self.has_uploads && uploads::suits(&transaction) {
            let answer = mortal(
                uploads::execute(&self.ranges, transaction),
                polls.saturating_mul(2),
            )
            .await?;
            self.tally.count(if answer.is_ok() {
                "uploads"
            } else {
                "uploads refused"
            });
            answer
        } else {
            mortal(self.ranges.execute(transaction), polls)
                .await?
                .map(|(done, _)| done)
        };
        self.history.get().end(number, copy, answer.clone());
        answer.ok()
    }

    /// Reads the whole bank.
    async fn read_all(&mut self) -> Option<()> {
        let (span, keys_max) = (Span::default(), 10_000);
        let mut operations = audit();
        operations.push(Operation::Scan { span, keys_max });
        self.read(operations, Timestamp::ZERO).await.map(drop)
    }

    /// Writes in all ranges of the bank.
    async fn write_all(&mut self) -> Option<()> {
        let cells = LETTERS
            .into_iter()
            .flat_map(|letter| [key(letter, "+"), key(letter, "-")]);
        let puts = cells.map(|cell| Operation::Put(cell, Bytes::from_static(b"end")));
        self.write(puts.collect(), Timestamp::ZERO).await
    }
}

fn transaction(operations: Vec<Operation>, at: Timestamp) -> Transaction {
    Transaction {
        keyspace: BANK.to_owned(),
        operations: Arc::from(operations),
        id: None,
        at,
        may_use_all: true,
    }
}

/// Polls a task so many times at most. `None` when it is dropped before its end.
pub(super) async fn mortal<F: Future>(task: F, polls: u64) -> Option<F::Output> {
    let (mut task, mut left) = (pin!(task), polls);
    poll_fn(|context| {
        left -= 1;
        match task.as_mut().poll(context) {
            Poll::Pending if left == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

impl World {
    /// Lets a client work at a store, or at any that runs.
    fn with_client<F>(&mut self, store: Option<usize>, work: impl FnOnce(Client) -> F)
    where
        F: Future + Send + 'static,
    {
        let (history, rng, has_trouble) =
            (self.history.clone(), self.rng.split(), self.has_trouble);
        let (has_uploads, tally) = (self.settings.has_uploads && has_trouble, self.tally.clone());
        let process: Option<&Process> = match store {
            Some(store) => self.stores[store].up.as_ref(),
            None => self.any_process(),
        };
        let Some(process) = process else {
            return;
        };
        let task = work(Client {
            ranges: process.ranges.clone(),
            history,
            rng,
            has_trouble,
            has_uploads,
            tally,
        });
        process
            .executor
            .spawner
            .run(async move { drop(task.await) });
    }

    /// One request, or several that meet each other.
    pub(super) fn send_requests(&mut self) {
        for _ in 0..pick(&mut self.rng, &[1, 1, 1, 4]) {
            self.send_request();
        }
        // An upload takes several round trips, so only later requests can meet its commit.
        let is_burst = self.settings.has_uploads && self.rng.chance(2, 3);
        let ms = 1 + self.rng.below(if is_burst {
            30
        } else {
            self.settings.request_ms_max
        });
        self.at(self.now + ms, Event::Clients);
    }

    pub(super) fn send_request(&mut self) {
        self.with_client(None, Client::work);
    }

    pub(super) fn send_copy(&mut self, number: usize) {
        self.with_client(None, async move |mut client| client.send(number).await);
    }

    pub(super) fn hear_clients(&mut self) {
        let history = self.history.clone();
        let mut history = history.get();
        for (number, ms) in std::mem::take(&mut history.wanted_copies) {
            self.at(self.now + ms, Event::Copy(number));
        }
        for step in std::mem::take(&mut history.untold) {
            self.trace.event(self.now, &step, || history.story(step));
        }
    }

    /// In peace the first store has to write in all ranges, and each has to read an account. The last one reads all keys after that.
    pub(super) fn ask_everywhere(&mut self) {
        for (store, letter) in LETTERS.into_iter().enumerate().take(self.stores.len()) {
            let outcome = Shared::new(Err(format!("store n{} does not answer", store + 1)));
            let (for_task, is_last) = (outcome.clone(), store + 1 == self.stores.len());
            self.with_client(Some(store), async move |mut client| {
                let get = vec![Operation::Get(key(letter, ""))];
                while store == 0 && client.write_all().await.is_none() {}
                while client.read(get.clone(), Timestamp::ZERO).await.is_none() {}
                while is_last && client.read_all().await.is_none() {}
                *for_task.get() = Ok(());
            });
            self.wait_for(|_| outcome.get().clone());
        }
    }
}
