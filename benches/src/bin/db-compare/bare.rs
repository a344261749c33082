//! Threads that share a write and a sync, and do nothing else: the yardstick for puts of many threads.
//!
//! They sleep while they wait, as callers of a database do. The first one that finds the disk free writes for all that have come.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

use benches::compare::{Disk, Failure};

/// The threads whose bytes the next write takes.
#[derive(Default)]
struct Group {
    number: u64,
    threads: Vec<Thread>,
    /// The group before it is being written.
    is_behind: bool,
}

pub(crate) struct SharedSync {
    disk: Disk,
    /// Bytes for each thread.
    bytes: usize,
    next: Mutex<Group>,
    /// Groups that are on disk.
    synced: AtomicU64,
}

impl SharedSync {
    pub(crate) fn new(disk: Disk, bytes: usize) -> Self {
        Self {
            disk,
            bytes,
            next: Mutex::default(),
            synced: AtomicU64::new(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Group> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns once the bytes of this thread are synced. The thread that wrote gets the error, which ends the run.
    pub(crate) fn write(&self) -> Result<(), Failure> {
        let mut next = self.lock();
        let own = next.number;
        next.threads.push(thread::current());
        while next.is_behind || next.number != own {
            drop(next);
            thread::park();
            if self.synced.load(Ordering::SeqCst) > own {
                return Ok(());
            }
            next = self.lock();
        }
        let threads = std::mem::take(&mut next.threads);
        (next.number, next.is_behind) = (own + 1, true);
        drop(next);
        let written = self.disk.write_first(threads.len() * self.bytes);
        self.synced.store(own + 1, Ordering::SeqCst);
        // Before the next write begins, so that some of them are in time for it.
        threads.iter().for_each(Thread::unpark);
        let mut next = self.lock();
        next.is_behind = false;
        let writer = next.threads.first().cloned();
        drop(next);
        if let Some(writer) = writer {
            writer.unpark();
        }
        written
    }
}
