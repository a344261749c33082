//! Accounting of the memory that cannot spill: messages, syntax trees, plans, and the values that pass between operators.
//!
//! Whoever owns such memory holds a [`Charge`]. A value has no single owner, so the session's [`Ledger`] keeps a reference to each large
//! one, and counts it until that is the last reference. Small values are bounded by the size of a batch.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use flotilla_sql_types::budget::FREE_BYTES;
use flotilla_sql_types::{Error, Result, Value, code};

use super::limits::Limits;

/// A session may use this multiple of its limit for sorts: the largest `INSERT` that a transaction can commit needs it.
const SESSION_FACTOR: usize = 3;
const SESSION_BYTES_MIN: usize = 64 << 20;
/// This much of each session does not count for the member, so that small statements run when large ones have taken all memory.
const ALLOWANCE_BYTES: usize = 1 << 20;
/// A session asks whether the process has memory each time it has grown by this much. The allowances of many sessions could exhaust it.
const CHECKED_BYTES: usize = 32 << 10;
/// Reading or freeing this much takes too long for a thread that serves other clients.
const LARGE_BYTES: usize = 4 << 20;
/// The smallest value that the ledger lists.
const LISTED_BYTES_MIN: usize = 1 << 10;

/// The sum of one session's charges.
pub(super) struct Account {
    used: Mutex<usize>,
    limit: usize,
    member: Arc<AtomicUsize>,
    member_limit: usize,
    large_charges: AtomicUsize,
    is_exhausted: fn() -> bool,
}

impl Account {
    pub(super) fn new(limits: Limits, member: Arc<AtomicUsize>) -> Self {
        Self {
            used: Mutex::new(0),
            limit: (limits.session_bytes)
                .saturating_mul(SESSION_FACTOR)
                .max(SESSION_BYTES_MIN),
            member,
            member_limit: limits.member_bytes,
            large_charges: AtomicUsize::new(0),
            is_exhausted: limits.is_exhausted,
        }
    }

    /// The last defence, against memory that nothing counts. Statements call it when they grow large or long.
    pub(super) fn check_process(&self) -> Result<()> {
        if !(self.is_exhausted)() {
            return Ok(());
        }
        Err(Error::new(code::OUT_OF_MEMORY, "out of memory")
            .detail("The server has nearly reached the memory limit of its process.")
            .hint("Retry later, or close sessions with many prepared statements or cursors."))
    }

    pub(super) fn has_large_charge(&self) -> bool {
        self.large_charges.load(Relaxed) > 0
    }

    /// Changes the size of one charge. After an error nothing has changed.
    fn change(&self, old: usize, new: usize, is_forced: bool) -> Result<()> {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        let total = (*used - old).saturating_add(new);
        if total > self.limit && new > old && !is_forced {
            return Err(out_of_memory("A session", self.limit).hint("Divide the statement, use smaller values, or close prepared statements and cursors."));
        }
        if total / CHECKED_BYTES > *used / CHECKED_BYTES && !is_forced {
            self.check_process()?;
        }
        let [before, after] = [*used, total].map(|bytes| bytes.saturating_sub(ALLOWANCE_BYTES));
        if after > before {
            let add = |all: usize| {
                all.checked_add(after - before)
                    .filter(|all| is_forced || *all <= self.member_limit)
            };
            if self.member.fetch_update(Relaxed, Relaxed, add).is_err() {
                return Err(out_of_memory("A member", self.member_limit)
                    .hint("Retry when fewer large statements are running."));
            }
        } else if after < before {
            self.member.fetch_sub(before - after, Relaxed);
        }
        *used = total;
        let others = self.large_charges.load(Relaxed) - usize::from(old >= LARGE_BYTES);
        self.large_charges
            .store(others + usize::from(new >= LARGE_BYTES), Relaxed);
        Ok(())
    }
}

fn out_of_memory(owner: &str, limit: usize) -> Error {
    Error::new(code::OUT_OF_MEMORY, "out of memory").detail(format!(
        "{owner} may use {} MiB for statements, plans and values.",
        limit >> 20
    ))
}

/// Memory that counts against the limits of a session and its member until this is dropped.
pub struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

impl Charge {
    pub(super) fn new(account: Arc<Account>) -> Self {
        Self { account, bytes: 0 }
    }

    /// Counts a few bytes even beyond the limits.
    pub(crate) fn force(&mut self, bytes: usize) -> Result<()> {
        self.account
            .change(self.bytes, bytes, true)
            .map(|()| self.bytes = bytes)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, or fails with 53200 and keeps it. Only growth can fail.
    pub fn resize(&mut self, bytes: usize) -> Result<()> {
        if bytes != self.bytes {
            self.account.change(self.bytes, bytes, false)?;
            self.bytes = bytes;
        }
        Ok(())
    }

    pub(super) fn shrink_to(&mut self, bytes: usize) {
        self.resize(bytes.min(self.bytes))
            .expect("only growth can fail");
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// A value that savepoints share until it changes. Each copy counts for as long as it lives.
#[derive(Clone, Default)]
pub(super) struct Shareable<T>(Arc<(T, Option<Arc<Charge>>)>);

impl<T: Clone> Shareable<T> {
    /// The charge is for the value after the change.
    pub(super) fn change(&mut self, charge: Charge) -> &mut T {
        let (value, memory) = Arc::make_mut(&mut self.0);
        *memory = Some(Arc::new(charge));
        value
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Deref for Shareable<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

/// The large values that a session has computed, read or received.
pub(crate) struct Ledger {
    values: Vec<(Value, usize)>,
    charge: Charge,
    /// The bytes that the last sweep left.
    kept: usize,
}

impl Ledger {
    pub(super) fn new(charge: Charge) -> Self {
        Self {
            values: Vec::new(),
            charge,
            kept: 0,
        }
    }

    /// Counts a value, unless it is a clone of another one. Fails with 53200.
    #[inline]
    pub(crate) fn count(&mut self, value: &Value) -> Result<()> {
        let bytes = value.owned_size();
        if bytes < LISTED_BYTES_MIN {
            Ok(())
        } else {
            self.list(value, bytes)
        }
    }

    pub(crate) fn count_row(&mut self, row: &[Value]) -> Result<()> {
        row.iter().try_for_each(|value| self.count(value))
    }

    fn list(&mut self, value: &Value, bytes: usize) -> Result<()> {
        // A sweep costs less than building the values since the last one did.
        let new = self.charge.bytes - self.kept + bytes;
        if new > FREE_BYTES + self.values.len() * size_of::<Value>() {
            self.sweep();
        }
        if self.charge.resize(self.charge.bytes + bytes).is_err() {
            self.sweep();
            self.charge.resize(self.charge.bytes + bytes)?;
        }
        self.values.push((value.clone(), bytes));
        Ok(())
    }

    /// Frees the values that nobody else refers to.
    pub(crate) fn sweep(&mut self) {
        if self.values.is_empty() {
            return;
        }
        // A value can contain older ones.
        for (value, _) in self.values.iter_mut().rev() {
            if value.is_sole_owner() {
                *value = Value::Null;
            }
        }
        self.values.retain(|(value, _)| !value.is_null());
        self.values.shrink_to(2 * self.values.len());
        self.kept = self.values.iter().map(|(_, bytes)| bytes).sum();
        self.charge.shrink_to(self.kept);
    }
}
