//! Accounting of the memory that statements hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::account::Charge;
use super::context::Context;
use super::shared::Shared;

/// The shared counters change in steps of this size, so that small statements never touch them.
const STEP_BYTES: usize = 64 << 10;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Each column can repeat the same large value, so the memory of a row does not bound its text.
const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// An upper estimate of the bytes that a client receives for a row. Fails with 54000.
pub(crate) fn output_size(row: &[Value]) -> Result<usize> {
    let mut bytes = 0_usize;
    for value in row {
        bytes = bytes.saturating_add(value.text_size());
        if bytes > OUTPUT_BYTES_MAX {
            let text = format!("a result row exceeds {OUTPUT_BYTES_MAX} bytes");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
    }
    budget::spend(bytes).map(|()| bytes)
}

/// Memory that counts against the limits until the reservation is dropped.
pub(crate) struct Reservation {
    used: usize,
    counted: usize,
    /// The session's counter and the member's, each with its limit.
    counters: [(Arc<AtomicUsize>, usize); 2],
}

impl Context {
    /// The size of a buffer for a temporary file.
    pub(crate) fn spill_buffer_bytes(&self) -> usize {
        (self.shared.limits.session_bytes / 4096).max(256)
    }

    /// The size at which a batch of rows ends.
    pub(crate) fn batch_bytes(&self) -> usize {
        let limits = self.shared.limits;
        (limits.session_bytes.min(limits.member_bytes) / 32).clamp(1, BATCH_BYTES_MAX)
    }

    /// Counts a buffer, unless it is small.
    pub(crate) fn hold(&self, bytes: usize) -> Result<Option<Charge>> {
        (bytes >= STEP_BYTES)
            .then(|| self.cancel.charge(bytes))
            .transpose()
    }

    /// Prepares for encoding a row. The caller keeps the charge until the client has received it.
    pub(crate) async fn hold_output(&self, row: &[Value]) -> Result<Option<Charge>> {
        let bytes = output_size(row)?;
        if bytes > budget::FREE_BYTES {
            self.cancel.leave_shared_thread().await?;
        }
        self.hold(2 * bytes)
    }

    /// An empty reservation.
    pub(crate) fn reservation(&self) -> Reservation {
        self.spill.reservation()
    }
}

impl Reservation {
    pub(super) fn new(shared: &Shared, session: &Arc<AtomicUsize>) -> Self {
        Self {
            used: 0,
            counted: 0,
            counters: [
                (session.clone(), shared.limits.session_bytes),
                (shared.memory.clone(), shared.limits.member_bytes),
            ],
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    /// Adds bytes, or fails with 53200.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.used = self.used.saturating_add(bytes);
        let more = (self.used - self.used % STEP_BYTES).saturating_sub(self.counted);
        if more == 0 {
            return Ok(());
        }
        self.counted += more;
        let mut result = Ok(());
        for ((counter, limit), owner) in self.counters.iter().zip(["A session", "A member"]) {
            if counter.fetch_add(more, Relaxed) + more > *limit {
                result = Err(Error::new("53200", "out of memory")
                    .detail(format!(
                        "{owner} may use {} MiB for sorts, hash tables and buffered rows.",
                        limit >> 20
                    ))
                    .hint("Add an index or a LIMIT, or process the rows in parts."));
            }
        }
        result
    }

    /// Grows to a size, unless it is that large already.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<()> {
        self.grow(bytes.saturating_sub(self.used))
    }

    /// Whether its owner should continue on disk: it has a quarter of the session's memory, or a fair amount while memory is short.
    pub(crate) fn should_spill(&self, cx: &Context) -> bool {
        let limit = self.counters[0].1;
        let is_short = || {
            self.counters
                .iter()
                .any(|(counter, limit)| counter.load(Relaxed) > limit / 2)
        };
        cx.shared.open_spill.is_some()
            && self.used > limit / 64
            && (self.used > limit / 4 || is_short())
    }

    /// Adds the size of a buffered row.
    pub(crate) fn grow_by_row(&mut self, row: &[Value]) -> Result<()> {
        self.grow(size_of::<Vec<Value>>() + row.iter().map(Value::memory_size).sum::<usize>())
    }

    /// Gives all bytes back.
    pub(crate) fn clear(&mut self) {
        if self.counted > 0 {
            for (counter, _) in &self.counters {
                counter.fetch_sub(self.counted, Relaxed);
            }
        }
        (self.used, self.counted) = (0, 0);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.clear();
    }
}
