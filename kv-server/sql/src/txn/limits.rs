//! The limits of memory, reservations within them, and the temporary files that take what exceeds them.

use std::io::{self, Read, Seek, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use flotilla_sql_types::{Error, Result, Value};

/// The shared counters change in steps of this size, so that small statements never touch them.
pub(super) const STEP_BYTES: usize = 64 << 10;
/// In a session with more reservations, as for many cursors, the uncounted remainders would add up. The further ones count every byte.
const STEPPED_MAX: usize = 64;

/// Bounds on the memory of sorts, hash tables and buffered results. Sorts and hash tables spill to a file before that, if the engine has
/// any. A statement that still exceeds one fails with 53200.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Bytes for one session. The default is 256 MiB.
    pub session_bytes: usize,
    /// Bytes for all sessions of the member. The default is 1 GiB.
    pub member_bytes: usize,
    /// For tests: a transaction with more keys than this spills, locks intervals and commits in pieces.
    pub large_keys: Option<usize>,
    /// Whether the process is about to run out of memory, whatever has taken it. Then only small statements run.
    pub is_exhausted: fn() -> bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            session_bytes: 256 << 20,
            member_bytes: 1 << 30,
            large_keys: None,
            is_exhausted: || false,
        }
    }
}

impl Limits {
    /// The limits for a member whose operator has set the size of its caches, and whose process may use only so many bytes.
    #[must_use]
    pub fn within(cache_bytes: Option<u64>, process_bytes: Option<u64>) -> Self {
        const USUAL_CACHE: u64 = 144 << 20;
        let (cache, usual) = (
            cache_bytes.unwrap_or(USUAL_CACHE),
            Self::default().member_bytes as u64,
        );
        let wanted = (cache.min(USUAL_CACHE) * usual / USUAL_CACHE)
            .max(usual / 8)
            .max(cache);
        // The other half is for commits in flight, connections, and the allocator's overhead.
        let available =
            process_bytes.map_or(u64::MAX, |all| (all.saturating_sub(cache) / 2).max(all / 8));
        let member_bytes = usize::try_from(wanted.min(available)).unwrap_or(usize::MAX);
        Self {
            session_bytes: member_bytes / 4,
            member_bytes,
            ..Self::default()
        }
    }
}

/// A temporary file, which disappears when it is dropped.
pub trait SpillFile: Read + Write + Seek + Send + Sync {}

impl<T: Read + Write + Seek + Send + Sync> SpillFile for T {}

pub(crate) type OpenSpill = Box<dyn Fn() -> io::Result<Box<dyn SpillFile>> + Send + Sync>;

/// Memory that counts against the limits until the reservation is dropped.
pub(crate) struct Reservation {
    used: usize,
    counted: usize,
    /// The bits of `used` that count.
    mask: usize,
    /// The session's counter and the member's, each with its limit.
    counters: [(Arc<AtomicUsize>, usize); 2],
}

impl Reservation {
    pub(super) fn new(limits: Limits, [session, member]: &[Arc<AtomicUsize>; 2]) -> Self {
        Self {
            used: 0,
            counted: 0,
            mask: match Arc::strong_count(session) {
                ..=STEPPED_MAX => !(STEP_BYTES - 1),
                _ => usize::MAX,
            },
            counters: [
                (session.clone(), limits.session_bytes),
                (member.clone(), limits.member_bytes),
            ],
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    /// Adds bytes, or fails with 53200.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.used = self.used.saturating_add(bytes);
        let more = (self.used & self.mask).saturating_sub(self.counted);
        if more == 0 {
            return Ok(());
        }
        self.counted += more;
        let mut result = Ok(());
        for ((counter, limit), owner) in self.counters.iter().zip(["A session", "A member"]) {
            if counter.fetch_add(more, Relaxed) + more > *limit {
                result = Err(Error::new("53200", "out of memory")
                    .detail(format!(
                        "{owner} may use {} MiB for sorts, hash tables, buffered rows and locks.",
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

    /// Whether it has a quarter of the session's memory, or a fair amount while memory is short.
    pub(super) fn is_large(&self) -> bool {
        self.used > self.counters[0].1 / 4 || self.is_pressed()
    }

    /// Whether it has a fair amount while memory is short.
    pub(super) fn is_pressed(&self) -> bool {
        self.used > self.counters[0].1 / 64
            && (self.counters.iter()).any(|(counter, limit)| counter.load(Relaxed) > limit / 2)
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
