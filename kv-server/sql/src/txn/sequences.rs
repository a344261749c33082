//! Sequences. The oracle hands out numbers from a block, which a session has reserved durably before.
//!
//! A sequence's state key holds the last reserved number. A sequence that the open transaction created or restarted has that key among the
//! transaction's writes, and counts there.

use bytes::Bytes;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Block, LockRequest, Mode, Scope, Wait};
use flotilla_sql_types::{Error, Result, code};

use super::context::Context;
use super::locks::LockName;
use super::shared::store_error;
use crate::schema::{Sequence, SequenceState};

/// A block lasts for at least so many calls of the oracle, within its limit.
const BLOCK_MIN: u32 = 32;
const BLOCK_MAX: u32 = 8192;
/// The next block is twice as large if one lasted less than this.
const BLOCK_LIFE_US: i64 = 2_000_000;

/// The numbers of a sequence for the current batch of rows.
pub(super) struct Numbers {
    oid: u32,
    /// How many the batch will still use.
    expected: u32,
    /// The first of those that the oracle has given, and their count.
    taken: (i64, u32),
}

fn encode(last: i64, is_called: bool) -> Bytes {
    SequenceState { last, is_called }.encode()
}

/// The first number after a stored state, and how many follow without a wrap, itself included.
fn following(sequence: &Sequence, state: Option<Bytes>) -> Result<(i64, i128)> {
    let state = state.as_deref().map(SequenceState::decode).transpose()?;
    let (last, is_called) = state.map_or((sequence.start, false), |s| (s.last, s.is_called));
    let (wrapped, end, bound) = if sequence.step > 0 {
        (sequence.min, sequence.max, "maximum")
    } else {
        (sequence.max, sequence.min, "minimum")
    };
    let next = last.checked_add(if is_called { sequence.step } else { 0 });
    let first = match next.filter(|next| (sequence.min..=sequence.max).contains(next)) {
        Some(first) => first,
        None if sequence.cycles => wrapped,
        None => {
            let name = &sequence.name;
            let text = format!("nextval: reached {bound} value of sequence \"{name}\" ({end})");
            return Err(Error::new(code::SEQUENCE_GENERATOR_LIMIT_EXCEEDED, text));
        }
    };
    let left = (i128::from(end) - i128::from(first)) / i128::from(sequence.step) + 1;
    Ok((first, left))
}

impl Context {
    /// Announces that each of so many rows will call `nextval` once for each oid.
    pub(crate) fn expect_numbers(&mut self, oids: &[u32], rows: usize) {
        let rows = u32::try_from(rows).unwrap_or(0);
        for numbers in self
            .numbers
            .iter_mut()
            .filter(|numbers| oids.contains(&numbers.oid))
        {
            numbers.expected = 0;
        }
        for &oid in oids {
            match self.numbers.iter_mut().find(|numbers| numbers.oid == oid) {
                Some(numbers) => numbers.expected = numbers.expected.saturating_add(rows),
                None => self.numbers.push(Numbers {
                    oid,
                    expected: rows,
                    taken: (0, 0),
                }),
            }
        }
    }

    /// The next number of the batch, or of the oracle.
    async fn take_number(&mut self, sequence: &Sequence, key: &Bytes) -> Result<i64> {
        let batch = self
            .numbers
            .iter()
            .position(|numbers| numbers.oid == sequence.oid);
        let (wanted, taken) = batch.map_or((1, (0, 0)), |at| {
            (self.numbers[at].expected.max(1), self.numbers[at].taken)
        });
        let (first, count) = if taken.1 > 0 {
            taken
        } else if let Some(taken) = self.next_numbers(key, wanted).await? {
            taken
        } else {
            self.lock_state(key).await?;
            let taken = Box::pin(self.reserve(sequence, key, wanted)).await;
            self.unlock_state(key);
            taken?
        };
        if let Some(numbers) = batch.map(|at| &mut self.numbers[at]) {
            (numbers.expected, numbers.taken) =
                (wanted - 1, (first.wrapping_add(sequence.step), count - 1));
        }
        Ok(first)
    }

    /// `nextval`.
    pub(crate) async fn next_value(&mut self, sequence: &Sequence) -> Result<i64> {
        self.catalog.check_next_value(sequence)?;
        self.check_relation_writable(sequence.oid, "nextval()")?;
        let key = self.open_sequence(sequence).await?;
        let value = if let Some(state) = self.txn.state.writes.map.get(&key) {
            let (value, _) = following(sequence, state.clone())?;
            self.put_state(key, encode(value, true))?;
            value
        } else {
            self.take_number(sequence, &key).await?
        };
        if sequence.oid != 0 {
            self.sequence_values.insert(sequence.oid, value);
            self.last_sequence = Some(sequence.oid);
        }
        Ok(value)
    }

    /// `setval`.
    pub(super) async fn set_value(
        &mut self,
        sequence: &Sequence,
        value: i64,
        is_called: bool,
    ) -> Result<()> {
        self.check_relation_writable(sequence.oid, "setval()")?;
        self.numbers.retain(|numbers| numbers.oid != sequence.oid);
        let Sequence { name, min, max, .. } = sequence;
        if !(*min..=*max).contains(&value) {
            let text = format!(
                "setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})"
            );
            return Err(Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, text));
        }
        let (key, state) = (
            self.open_sequence(sequence).await?,
            encode(value, is_called),
        );
        if self.txn.state.writes.map.contains_key(&key) {
            self.put_state(key, state)?;
        } else {
            self.lock_state(&key).await?;
            let counter = self.hash(LockName::Key(&key));
            let result = match self.connection.set_counter(counter, None).await {
                Ok(()) => self.commit_apart(vec![(key.clone(), Some(state))]).await,
                Err(error) => Err(store_error(error)),
            };
            self.unlock_state(&key);
            result?;
        }
        if is_called {
            self.sequence_values.insert(sequence.oid, value);
        }
        Ok(())
    }

    /// The last number that any session has taken.
    pub(crate) async fn sequence_state(&mut self, sequence: &Sequence) -> Result<SequenceState> {
        let key = sequence.state_key();
        if !self.txn.state.writes.map.contains_key(&key)
            && let Some(next) = self.peek_number(&key).await?
        {
            let (last, is_called) = (next.wrapping_sub(sequence.step), true);
            return Ok(SequenceState { last, is_called });
        }
        // Another session may have reserved a block since the statement started.
        if self.database.is_some() {
            self.now().await?;
        }
        let (last, is_called) = (sequence.start, false);
        match self.get_latest(&[key]).await?.remove(0) {
            Some(state) => SequenceState::decode(&state),
            None => Ok(SequenceState { last, is_called }),
        }
    }

    fn put_state(&mut self, key: Bytes, state: Bytes) -> Result<()> {
        self.txn.sequence_states.insert(key.clone(), state.clone());
        self.put(key, state)
    }

    /// `ROLLBACK TO` returns no numbers to the sequences that remain among the transaction's writes.
    pub(super) fn keep_sequence_states(&mut self) {
        for (key, state) in std::mem::take(&mut self.txn.sequence_states) {
            if matches!(self.txn.state.writes.map.get(&key), Some(Some(_))) {
                // The write takes effect even if the buffer cannot spill.
                let _ = self.put_state(key, state);
            }
        }
    }

    /// Keeps `ALTER SEQUENCE` out until the transaction ends, and returns the state key.
    async fn open_sequence(&mut self, sequence: &Sequence) -> Result<Bytes> {
        // The sequence of object ids has no descriptor.
        if sequence.oid == 0 {
            self.ensure_database().await?;
            return Ok(sequence.state_key());
        }
        let lock = [(LockName::Relation(sequence.oid), Mode::RowExclusive)];
        self.lock(&lock, Wait::Queue).await?;
        match self.newer_catalog().await? {
            Some(newer)
                if newer
                    .sequence_by_oid(sequence.oid)
                    .is_none_or(|s| **s != *sequence) =>
            {
                Err(self.restart())
            }
            _ => Ok(sequence.state_key()),
        }
    }

    async fn next_numbers(&self, key: &[u8], count: u32) -> Result<Option<(i64, u32)>> {
        let reply = self
            .connection
            .next_numbers(self.hash(LockName::Key(key)), count);
        self.cancel
            .interruptible(reply, 0)
            .await?
            .map_err(store_error)
    }

    async fn peek_number(&self, key: &[u8]) -> Result<Option<i64>> {
        let reply = self
            .connection
            .next_numbers(self.hash(LockName::Key(key)), 0);
        let reply = self.cancel.interruptible(reply, 0).await?;
        Ok(reply.map_err(store_error)?.map(|(next, _)| next))
    }

    async fn lock_state(&mut self, key: &[u8]) -> Result<()> {
        let request = LockRequest {
            locks: vec![(self.hash(LockName::Key(key)), Mode::Exclusive)],
            scope: Scope::Session,
            wait: Wait::Queue,
            is_advisory: false,
        };
        self.listed_locks.lists().awaited = Some((LockName::Key(key).target(), Mode::Exclusive));
        let reply = self.request(request).await;
        self.listed_locks.lists().awaited = None;
        reply.map(drop)
    }

    fn unlock_state(&self, key: &[u8]) {
        let lock = (self.hash(LockName::Key(key)), Mode::Exclusive);
        self.connection.unlock(vec![lock], Scope::Session);
    }

    /// Takes up to `wanted` numbers under the state's lock, from a new block unless another session has just reserved one.
    async fn reserve(
        &mut self,
        sequence: &Sequence,
        key: &Bytes,
        wanted: u32,
    ) -> Result<(i64, u32)> {
        let term = self.txn.latest.term;
        if let Some(taken) = self.next_numbers(key, wanted).await? {
            return Ok(taken);
        }
        let state = self.get_latest(std::slice::from_ref(key)).await?.remove(0);
        let (first, left) = following(sequence, state)?;
        let (counter, now) = (self.hash(LockName::Key(key)), self.store().clock_us());
        let size = {
            let mut caches = self.shared.caches();
            caches.blocks.retain(|_, (_, at)| now - *at < BLOCK_LIFE_US);
            let last = caches.blocks.get(&counter);
            let size = last
                .map_or(0, |(size, _)| size * 2)
                .max(wanted.saturating_mul(BLOCK_MIN))
                .min(BLOCK_MAX);
            caches.blocks.insert(counter, (size, now));
            size
        };
        let size = u32::try_from(left).unwrap_or(size).min(size);
        let (count, after) = (wanted.min(size), |count: u32| {
            first.wrapping_add(sequence.step.wrapping_mul(count.into()))
        });
        let last = after(size - 1);
        let write = (key.clone(), Some(encode(last, true)));
        if !bug(Bug::BlockNotReserved) || sequence.oid == 0 {
            self.commit_apart(vec![write]).await?;
        }
        let block = Block {
            first: after(count),
            step: sequence.step,
            count: size - count,
            term,
        };
        let reply = self.connection.set_counter(counter, Some(block)).await;
        reply.map_err(store_error)?;
        Ok((first, count))
    }
}
