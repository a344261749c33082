//! What happened in a run, in order: a hash of it, to compare two runs, and a story for a reader.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Collects the events of a run.
pub(crate) struct Trace {
    hasher: DefaultHasher,
    tell: bool,
    /// Units of time in a second.
    per_second: f64,
}

impl Trace {
    /// A trace that prints each event when `tell` is set.
    #[must_use]
    pub(crate) fn new(tell: bool) -> Self {
        // Its keys are fixed, so that the same events give the same hash in each process.
        Self {
            hasher: DefaultHasher::new(),
            tell,
            per_second: 100.0,
        }
    }

    /// The same for a world that counts milliseconds, not ticks.
    #[must_use]
    pub(crate) fn in_milliseconds(tell: bool) -> Self {
        Self {
            per_second: 1_000.0,
            ..Self::new(tell)
        }
    }

    /// Something happened.
    pub(crate) fn event(&mut self, now: u64, what: &impl Hash, story: impl FnOnce() -> String) {
        (now, what).hash(&mut self.hasher);
        if self.tell {
            self.say(now, &story());
        }
    }

    /// For the reader only: whether it is printed does not change the hash.
    pub(crate) fn say(&self, now: u64, story: &impl fmt::Display) {
        if self.tell {
            let digits = self.per_second.log10().round() as usize;
            eprintln!("{:>8.digits$}s  {story}", now as f64 / self.per_second);
        }
    }

    /// The hash of all events so far.
    #[must_use]
    pub(crate) fn hash(&self) -> u64 {
        self.hasher.finish()
    }
}
