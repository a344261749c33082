//! Reads of single keys: by the thread that needs them while that is short, by threads of their own while it is not.
//!
//! An RPC thread serves other clients too, and the host thread all of them: all wait with a read that waits for the disk. Which
//! one will cannot be known before it; but of a store that does not fit into memory many do, and then a hand-off costs
//! less. So the time of the last ones decides who reads. What is read never depends on it.
//!
//! A node has two of them. The front end hands over one get; the state machine has what a batch of entries needs read together,
//! before it applies them (`mvcc::ahead`).

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use crate::Error;
use crate::scan::ScanPool;

/// As many as a disk serves well at a time.
const THREADS: usize = 16;
/// Reads that wait for one of them; when there are more, whoever needs one reads itself.
const QUEUED_MAX: usize = 1_024;

/// The threads that share the lookups of a batch with the applying thread. More than three would be faster than it can use their results.
static SPARE_CORES: LazyLock<usize> = LazyLock::new(|| {
    std::thread::available_parallelism().map_or(0, |cores| 3.min(cores.get() - 1))
});

/// What it costs to hand a read to another thread and its answer back, in nanoseconds.
const HAND_OFF: u64 = 50_000;
/// The most that one read counts, so that a thread that was stopped once is not taken for a slow disk.
const ONE_MAX: Duration = Duration::from_millis(1);
/// About so many of the last reads count.
const READS: u64 = 64;

/// Threads that read single keys. By default there are none, and no clock is read: whoever needs a key reads it.
#[derive(Default)]
pub struct KeyReaders {
    threads: Option<ScanPool>,
    took: Arc<Took>,
    /// Counts the calls of [`Self::here`], which times only some while they are fast.
    reads: AtomicU64,
}

impl KeyReaders {
    /// Readers whose threads have this name. They start with the first slow read or large batch.
    pub fn start(name: &'static str) -> io::Result<Self> {
        Ok(Self {
            threads: Some(ScanPool::start(name, THREADS, QUEUED_MAX)?),
            took: Arc::new(Took {
                mean: AtomicU64::new(0),
                reads_clock: true,
            }),
            reads: AtomicU64::new(0),
        })
    }

    /// As on a disk that is always slow, but without threads and clock: for simulators.
    #[must_use]
    pub fn always_slow() -> Self {
        let (threads, took) = (None, Took::default());
        took.mean.store(HAND_OFF, Ordering::Relaxed);
        Self {
            threads,
            took: Arc::new(took),
            reads: AtomicU64::new(0),
        }
    }

    /// Whether a read takes longer than a hand-off.
    pub(crate) fn are_slow(&self) -> bool {
        self.took.mean() >= HAND_OFF
    }

    /// Reads a key on this thread.
    pub(crate) fn here<T>(&self, read: impl FnOnce() -> T) -> T {
        // Two readings of the clock cost a third of a get from memory.
        let reads = self.reads.load(Ordering::Relaxed);
        self.reads.store(reads.wrapping_add(1), Ordering::Relaxed);
        match self.took.mean() >= HAND_OFF / 16 || reads.is_multiple_of(4) {
            true => self.took.by(1, read),
            false => read(),
        }
    }

    /// Reads so many keys on this thread.
    pub(crate) fn many_here(&self, keys: usize, read: impl FnOnce()) {
        self.took.by(keys, read);
    }

    /// Starts `work` on up to `wanted` other cores. It may run late or never.
    pub(crate) fn share(&self, wanted: usize, work: impl FnOnce() + Clone + Send + 'static) {
        if let Some(threads) = self.threads.as_ref().filter(|_| wanted > 0) {
            for _ in 0..wanted.min(*SPARE_CORES) {
                threads.try_begin(work.clone());
            }
        }
    }

    /// Runs a read of so many keys of `view`, here or on another thread.
    pub async fn run<V, T, E>(
        &self,
        view: &Arc<V>,
        keys: usize,
        read: impl FnOnce(&V) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        V: Send + Sync + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let Some(threads) = self.threads.as_ref().filter(|_| self.are_slow()) else {
            return self.took.by(keys, || read(view));
        };
        let (view, took) = (Arc::clone(view), Arc::clone(&self.took));
        let read = move || took.by(keys, || read(&view));
        threads.run_or_help(read).await
    }

    /// Reads many keys, several at a time, and waits for them. This thread helps, so it waits for no other work of the threads.
    pub(crate) fn read_all<K: Send + 'static, T: Send + 'static>(
        &self,
        keys: Vec<K>,
        read: impl Fn(K) -> T + Send + Sync + 'static,
    ) -> Vec<T> {
        let count = keys.len();
        let (sender, answers) = mpsc::channel();
        let (rest, took) = (Mutex::new(keys.into_iter()), Arc::clone(&self.took));
        let next = move || rest.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = Arc::new(move || {
            while let Some(key) = next() {
                // Nobody waits for what is left once this thread is gone.
                let _ = sender.send(took.by(1, || read(key)));
            }
        });
        if let Some(threads) = &self.threads {
            for _ in 1..count.min(THREADS) {
                let work = Arc::clone(&work);
                if !threads.try_begin(move || work()) {
                    break;
                }
            }
        }
        work();
        drop(work);
        answers.iter().take(count).collect()
    }
}

/// What the last reads took, on average, in nanoseconds. Of two that end at once one may not count.
#[derive(Default)]
struct Took {
    mean: AtomicU64,
    reads_clock: bool,
}

impl Took {
    fn mean(&self) -> u64 {
        self.mean.load(Ordering::Relaxed)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "who reads is about time, and nothing else depends on it"
    )]
    fn by<T>(&self, keys: usize, read: impl FnOnce() -> T) -> T {
        if !self.reads_clock {
            return read();
        }
        let before = Instant::now();
        let answer = read();
        let keys = u32::try_from(keys.max(1)).unwrap_or(u32::MAX);
        self.add(before.elapsed() / keys);
        answer
    }

    fn add(&self, took: Duration) {
        let took = u64::try_from(took.min(ONE_MAX).as_nanos()).unwrap_or(u64::MAX);
        let mean = self.mean();
        let mean = mean - mean / READS + took / READS;
        self.mean.store(mean, Ordering::Relaxed);
    }
}

#[cfg(test)]
impl KeyReaders {
    /// As if many reads had waited for the disk.
    pub(crate) fn slow_down(&self) {
        (0..READS).for_each(|_| self.took.add(Duration::from_micros(200)));
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn is_here(readers: &KeyReaders) -> bool {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let view = Arc::new(());
        let reader = readers.run(&view, 1, |()| Ok::<_, Error>(thread::current().id()));
        runtime.block_on(reader).unwrap() == thread::current().id()
    }

    #[test]
    fn reads_leave_the_thread_that_asks_while_they_take_long() {
        let readers = KeyReaders::start("reader").unwrap();
        assert!(is_here(&readers));

        // One that takes for ever may have had no processor.
        readers.took.add(Duration::MAX);
        assert!(is_here(&readers));

        readers.slow_down();
        assert!(!is_here(&readers));

        (0..4 * READS).for_each(|_| readers.took.add(Duration::from_micros(5)));
        assert!(is_here(&readers));
    }

    #[test]
    fn many_keys_are_read_once_each_by_several_threads() {
        let readers = KeyReaders::start("reader").unwrap();
        // Two of them end only together, so two threads read.
        let both = std::sync::Barrier::new(2);
        let mut read = readers.read_all((0..100).collect(), move |key| {
            if key < 2 {
                both.wait();
            }
            key
        });
        read.sort_unstable();
        assert_eq!(read, (0..100).collect::<Vec<_>>());
        assert!(readers.read_all(Vec::new(), |key: u8| key).is_empty());
        assert_eq!(
            KeyReaders::default().read_all(vec![1, 2], |key| key),
            [1, 2]
        );
    }
}
