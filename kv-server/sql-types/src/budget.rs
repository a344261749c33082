//! The time and the working memory of the statement that this thread is running.
//!
//! A session calls [`enter`] around each poll of a statement. Code at any depth below then reports its work with [`spend`], and its memory
//! with [`reserve`] or [`allocate`] before it allocates. These calls only count, and ask the [`Owner`] once in a while. They fail
//! if the statement must end. Outside a session they never fail.
//!
//! Nothing here survives an `await`: the session itself counts the memory that it keeps.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::code;
use crate::error::{Error, Result};

/// The work between two checks for a cancel. The unit is the time to process a byte: a few nanoseconds.
pub(crate) const CHECK_WORK: usize = 64 << 10;
/// The work of a step that costs about as much as an allocation.
pub const STEP: usize = 32;
/// The working memory that a statement may use without asking.
pub const FREE_BYTES: usize = 256 << 10;
/// The longest slice that is sorted without a check.
const SORTED_AT_ONCE: usize = 8 << 10;

/// The session that pays for the work.
pub trait Owner {
    /// Fails if the statement must stop.
    fn check_time(&self) -> Result<()>;

    /// Sets the size of the working memory, or fails if that is too much.
    fn reserve(&self, bytes: usize) -> Result<()>;
}

thread_local! {
    static OWNER: RefCell<Option<Arc<dyn Owner>>> = const { RefCell::new(None) };
    static WORK: Cell<usize> = const { Cell::new(0) };
    static USED: Cell<usize> = const { Cell::new(0) };
    static GRANTED: Cell<usize> = const { Cell::new(FREE_BYTES) };
    static FAILURE: Cell<Option<Error>> = const { Cell::new(None) };
}

/// Ends the effect of [`enter`] when it is dropped.
pub struct Scope {
    outer: Option<Arc<dyn Owner>>,
    counters: [usize; 3],
}

/// Makes this thread report to `owner`.
pub fn enter(owner: Arc<dyn Owner>) -> Scope {
    Scope {
        outer: OWNER.replace(Some(owner)),
        counters: [
            WORK.replace(0),
            USED.replace(0),
            GRANTED.replace(FREE_BYTES),
        ],
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        release();
        OWNER.set(self.outer.take());
        let [work, used, granted] = self.counters;
        WORK.set(work);
        USED.set(used);
        GRANTED.set(granted);
    }
}

fn ask(question: &dyn Fn(&dyn Owner) -> Result<()>) -> Result<()> {
    let result = OWNER.with_borrow(|owner| owner.as_deref().map_or(Ok(()), question));
    result.inspect_err(|error| FAILURE.set(Some(error.clone())))
}

/// Takes the last error of this module. So code that cannot return an error may just stop early, if its caller calls this.
#[inline]
pub fn take_failure() -> Result<()> {
    FAILURE.take().map_or(Ok(()), Err)
}

/// Counts work, and fails if the statement was cancelled.
#[inline]
pub fn spend(work: usize) -> Result<()> {
    let total = WORK.get().saturating_add(work);
    WORK.set(total);
    if total < CHECK_WORK { Ok(()) } else { check() }
}

/// Fails if the statement was cancelled.
#[cold]
pub fn check() -> Result<()> {
    ask(&|owner| owner.check_time()).map(|()| WORK.set(0))
}

/// Fails unless there is room for a buffer of this size besides the allocated bytes. Call it again when the buffer grows.
#[inline]
pub fn reserve(bytes: usize) -> Result<()> {
    let needed = USED.get().saturating_add(bytes);
    if needed <= GRANTED.get() {
        Ok(())
    } else {
        grant(needed)
    }
}

#[cold]
fn grant(needed: usize) -> Result<()> {
    let bytes = needed.saturating_add(FREE_BYTES);
    ask(&|owner| owner.reserve(bytes)).map(|()| GRANTED.set(bytes))
}

/// Counts bytes until the enclosing [`Frame`] ends, and the work of filling them.
#[inline]
pub fn allocate(bytes: usize) -> Result<()> {
    USED.set(USED.get().saturating_add(bytes));
    reserve(0)?;
    spend(bytes)
}

/// Takes back bytes of [`allocate`].
#[inline]
pub fn free(bytes: usize) {
    USED.set(USED.get().saturating_sub(bytes));
}

/// Returns all working memory to the owner, and forgets the last failure. No [`Frame`] may be open.
pub fn release() {
    USED.set(0);
    if GRANTED.replace(FREE_BYTES) > FREE_BYTES {
        // An owner does not refuse less memory.
        let _ = ask(&|owner| owner.reserve(0));
    }
    FAILURE.set(None);
}

/// Runs short work that must not fail for a cancel or a lack of memory. The caller counts it.
pub fn uninterrupted<T>(work: impl FnOnce() -> T) -> T {
    let (owner, spent, granted) = (OWNER.take(), WORK.get(), GRANTED.get());
    let result = work();
    OWNER.set(owner);
    GRANTED.set(granted);
    WORK.set(spent);
    result
}

/// The work that [`within`] may still do. It grants no memory.
struct Allowance(AtomicUsize);

impl Owner for Allowance {
    fn check_time(&self) -> Result<()> {
        let left = (self.0.load(Relaxed)).saturating_sub(WORK.get().max(CHECK_WORK));
        self.0.store(left, Relaxed);
        match left {
            0 => Err(Error::new(
                code::QUERY_CANCELED,
                "the computation is too long",
            )),
            _ => Ok(()),
        }
    }

    fn reserve(&self, _bytes: usize) -> Result<()> {
        self.0.store(0, Relaxed);
        self.check_time()
    }
}

/// Runs optional work, in which [`spend`] fails beyond a limit. The flag tells whether it has done so.
pub fn within<T>(limit: usize, work: impl FnOnce() -> T) -> (T, bool) {
    let allowance = Arc::new(Allowance(limit.into()));
    let owner = OWNER.replace(Some(allowance.clone()));
    let (spent, failure) = (WORK.replace(0), FAILURE.take());
    let result = work();
    let left = allowance.0.load(Relaxed);
    OWNER.set(owner);
    FAILURE.set(failure);
    WORK.set((spent + limit - left).saturating_add(WORK.get()));
    (result, left == 0)
}

/// Frees the bytes that were allocated during its life.
pub struct Frame(usize);

/// Opens a frame.
#[inline]
pub fn frame() -> Frame {
    Frame(USED.get())
}

impl Frame {
    /// The bytes that have been allocated within it.
    pub fn bytes(&self) -> usize {
        USED.get().saturating_sub(self.0)
    }
}

impl Drop for Frame {
    #[inline]
    fn drop(&mut self) {
        USED.set(self.0);
    }
}

/// A stable sort that a cancel interrupts.
pub fn sort_by<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) -> Result<()> {
    if items.len() > SORTED_AT_ONCE {
        // The standard sort merges two sorted halves in linear time.
        let (left, right) = items.split_at_mut(items.len() / 2);
        sort_by(left, compare)?;
        sort_by(right, compare)?;
    }
    spend(items.len() * STEP)?;
    items.sort_by(compare);
    Ok(())
}
