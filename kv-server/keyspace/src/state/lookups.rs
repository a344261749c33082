//! Looks up the former rows of a command's keys in chunks, which idle cores share with the applying thread.
//!
//! The applying thread never waits for another one. While a chunk that it needs is in flight, it reads later chunks, and then that chunk
//! itself. All threads read one snapshot, so the result does not depend on who reads. The snapshot lacks the batch in progress, which the
//! caller must consult first.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};

use super::codec::Keys;
use crate::key_readers::KeyReaders;
use flotilla_engine::{Engine, Snapshot};

/// Fewer keys are looked up one by one.
const KEYS_MIN: usize = if cfg!(test) { 2 } else { 16 };
const CHUNK_KEYS: usize = if cfg!(test) { 2 } else { 48 };
/// A longer row, which only a map has, is not kept. The caller reads it again.
const ROW_BYTES_MAX: usize = 4 << 10;
/// The keys that are looked up ahead.
const WINDOW_KEYS: usize = if cfg!(test) { 9 } else { 2_048 };
/// So many lookups take longer than waking a thread.
const KEYS_PER_THREAD: usize = if cfg!(test) { 4 } else { 192 };

/// The result of a key's lookup in the engine.
#[derive(Clone)]
pub(crate) enum Stored<T = Bytes> {
    /// The caller has to read the key. If the lookup has failed, that read reports the error.
    Unknown,
    Known(Option<T>),
}

struct Chunk {
    records: Bytes,
    found: [Stored<Range<usize>>; CHUNK_KEYS],
}

struct Window {
    snapshot: Arc<dyn Snapshot>,
    bytes: BytesMut,
    /// Engine keys in `bytes`. An empty one needs no lookup.
    keys: Vec<Range<usize>>,
    chunks: Vec<OnceLock<Chunk>>,
    /// The first chunk that no thread has claimed.
    unclaimed: AtomicUsize,
}

impl Window {
    fn claim(&self) -> Option<usize> {
        Some(self.unclaimed.fetch_add(1, Relaxed)).filter(|chunk| *chunk < self.chunks.len())
    }

    fn read(&self, chunk: usize) {
        let (mut records, mut found) = (Vec::new(), [const { Stored::Unknown }; CHUNK_KEYS]);
        let (mut keys, mut places, mut count) = ([&[][..]; CHUNK_KEYS], [0; CHUNK_KEYS], 0);
        for (place, key) in (0..CHUNK_KEYS).zip(&self.keys[chunk * CHUNK_KEYS..]) {
            if key.start < key.end {
                (keys[count], places[count]) = (&self.bytes[key.clone()], place);
                found[place] = Stored::Known(None);
                count += 1;
            }
        }
        let see = &mut |nth: usize, record: &[u8]| {
            if record.len() > ROW_BYTES_MAX {
                found[places[nth]] = Stored::Unknown;
                return;
            }
            let start = records.len();
            if start == 0 {
                records.reserve(count * (record.len().min(1 << 10) + 8));
            }
            records.extend_from_slice(record);
            found[places[nth]] = Stored::Known(Some(start..records.len()));
        };
        if self.snapshot.get_many(&keys[..count], see).is_err() {
            found.fill(Stored::Unknown);
        }
        let records = records.into();
        // Another thread may have been faster.
        let _ = self.chunks[chunk].set(Chunk { records, found });
    }
}

/// The lookups of one list of operations in one table.
pub(crate) struct Lookups<'a> {
    engine: &'a dyn Engine,
    readers: &'a KeyReaders,
    keys: Keys,
    table: u8,
    window: Option<Arc<Window>>,
    /// The position of the next operation in the window.
    next: usize,
}

/// The user keys of operations; none for an operation that needs no lookup.
type Upcoming<'a, 'k> = &'a mut dyn ExactSizeIterator<Item = Option<&'k [u8]>>;

impl<'a> Lookups<'a> {
    pub(crate) fn new(
        engine: &'a dyn Engine,
        readers: &'a KeyReaders,
        keys: Keys,
        table: u8,
    ) -> Self {
        Self {
            engine,
            readers,
            keys,
            table,
            window: None,
            next: 0,
        }
    }

    /// The row of the first of the remaining operations. Call it once for each operation, in order.
    pub(crate) fn next(&mut self, upcoming: Upcoming<'_, '_>) -> Stored {
        if (self.window.as_ref()).is_none_or(|window| self.next == window.keys.len()) {
            self.window = (upcoming.len() >= KEYS_MIN).then(|| self.start(upcoming));
            self.next = 0;
        }
        let Some(window) = &self.window else {
            return Stored::Unknown;
        };
        let (needed, at) = (self.next / CHUNK_KEYS, self.next % CHUNK_KEYS);
        self.next += 1;
        let chunk = loop {
            if let Some(chunk) = window.chunks[needed].get() {
                break chunk;
            }
            let read = || window.read(window.claim().unwrap_or(needed));
            self.readers.many_here(CHUNK_KEYS, read);
        };
        match chunk.found[at].clone() {
            Stored::Unknown => Stored::Unknown,
            Stored::Known(record) => Stored::Known(record.map(|at| chunk.records.slice(at))),
        }
    }

    fn start(&self, upcoming: Upcoming<'_, '_>) -> Arc<Window> {
        let count = upcoming.len().min(WINDOW_KEYS);
        let (mut bytes, mut keys) = (
            BytesMut::with_capacity(48 * count),
            Vec::with_capacity(count),
        );
        for key in upcoming.take(count) {
            let start = bytes.len();
            if let Some(key) = key {
                self.keys.put_key(&mut bytes, self.table, key);
            }
            keys.push(start..bytes.len());
        }
        let window = Arc::new(Window {
            snapshot: self.engine.snapshot(),
            bytes,
            keys,
            chunks: (0..count.div_ceil(CHUNK_KEYS))
                .map(|_| OnceLock::new())
                .collect(),
            unclaimed: AtomicUsize::new(0),
        });
        // A thread that starts late must not keep the snapshot alive.
        let shared = Arc::downgrade(&window);
        self.readers.share(count / KEYS_PER_THREAD, move || {
            while let Some(window) = shared.upgrade()
                && let Some(chunk) = window.claim()
            {
                window.read(chunk);
            }
        });
        window
    }
}
