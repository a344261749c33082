//! Runs: the spilled writes to one storage, sorted by key and then from the newest version to the oldest.
//!
//! A run is a list of blocks in files that it shares with other runs. A file disappears with its last block. Only a run in which lookups
//! keep failing gets a Bloom filter, so writes in key order and entries of non-unique indexes need none.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_types::{Result, budget};
use xxhash_rust::xxh3::xxh3_64;

use super::file::{File, Spill, damaged};
use super::memtable::Entry;

/// The least size of blocks and of files. Both grow with the buffer, so that their numbers grow with the logarithm of its size.
const BLOCK_BYTES: usize = 8 << 10;
const FILE_BYTES: u64 = 16 << 20;
/// The bytes of one write to a file, and of the largest block that stays in memory after a read.
const WRITE_BYTES: usize = 256 << 10;
/// With these, a filter passes about one absent key in 100.
const FILTER_BITS_PER_KEY: usize = 12;

/// An entry starts with its version, the lengths of value and key, and flags.
const HEADER_BYTES: usize = 8 + 4 + 2 + 1;
const IS_DELETION: u8 = 1;
/// The entry before it has the same key.
const IS_OLDER: u8 = 2;

struct Block {
    file: Arc<File>,
    offset: u64,
    length: u32,
    checksum: u32,
    /// The key and the version of its first entry.
    key: Box<[u8]>,
    version: u64,
    /// Its lowest version.
    oldest: u64,
}

/// A block in memory.
struct Loaded {
    number: usize,
    bytes: Vec<u8>,
    starts: Vec<u32>,
}

impl Loaded {
    #[inline]
    fn entry_at(&self, start: usize) -> Entry<'_> {
        let (header, rest) = self.bytes[start..]
            .split_first_chunk::<HEADER_BYTES>()
            .expect("the checksum matches");
        let [version @ .., a, b, c, d, e, f, flags] = *header;
        let (key, rest) = rest.split_at(u16::from_le_bytes([e, f]).into());
        Entry {
            key,
            value: (flags & IS_DELETION == 0)
                .then(|| &rest[..u32::from_le_bytes([a, b, c, d]) as usize]),
            version: u64::from_le_bytes(version),
        }
    }

    fn entry(&self, at: usize) -> Entry<'_> {
        self.entry_at(self.starts[at] as usize)
    }

    fn is_older(&self, at: usize) -> bool {
        self.bytes[self.starts[at] as usize + HEADER_BYTES - 1] & IS_OLDER != 0
    }

    fn position(&self, key: &[u8], version: u64) -> usize {
        self.starts.partition_point(|start| {
            let entry = self.entry_at(*start as usize);
            (entry.key, Reverse(entry.version)) < (key, Reverse(version))
        })
    }
}

#[derive(Default)]
pub(super) struct Run {
    blocks: Vec<Block>,
    /// No key is above this one.
    last: Vec<u8>,
    pub(super) oldest: u64,
    /// Entries above this version were rolled back.
    pub(super) newest: u64,
    is_rolled_back: bool,
    pub(super) bytes: u64,
    pub(super) entries: usize,
    index_bytes: usize,
    filter: Vec<u64>,
    /// The blocks that failed lookups have read.
    misses: AtomicUsize,
    cache: Mutex<Option<Arc<Loaded>>>,
}

/// The word of a filter for a key, and its bits there.
fn filter_bits(key: &[u8], words: usize) -> (usize, u64) {
    let hash = xxh3_64(key);
    let mask = (0..5).fold(0, |mask, bit| mask | 1 << (hash >> (6 * bit) & 63));
    ((((hash >> 32) * words as u64) >> 32) as usize, mask)
}

impl Run {
    pub(super) fn memory_size(&self) -> usize {
        self.index_bytes
            + size_of_val(&*self.filter)
            + self.blocks[0].length.min(WRITE_BYTES as u32) as usize
    }

    /// Whether it may have a key between two others, which are included.
    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        *first <= *self.last && *self.blocks[0].key <= *last
    }

    /// Takes over a newer run whose keys are all higher, or returns it.
    pub(super) fn append(&mut self, mut newer: Self) -> Option<Self> {
        if self.is_rolled_back || *newer.blocks[0].key <= *self.last {
            return Some(newer);
        }
        self.blocks.append(&mut newer.blocks);
        (self.last, self.newest) = (newer.last, newer.newest);
        self.bytes += newer.bytes;
        self.entries += newer.entries;
        self.index_bytes += newer.index_bytes;
        if !self.filter.is_empty() {
            (self.filter, self.misses) = Default::default();
        }
        None
    }

    /// Hides the versions above one. Returns false if nothing is left.
    pub(super) fn roll_back(&mut self, version: u64) -> bool {
        if self.newest > version {
            self.blocks.retain(|block| block.oldest <= version);
            self.bytes = self
                .blocks
                .iter()
                .map(|block| u64::from(block.length))
                .sum();
            self.cache = Mutex::default();
            if !bug(Bug::RollbackKeepsSpilledWrites) {
                (self.newest, self.is_rolled_back) = (version, true);
            }
        }
        !self.blocks.is_empty()
    }

    /// A run whose blocks are too long for the cache always counts as read.
    pub(super) fn was_read(&self) -> bool {
        let cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.is_some() || self.blocks[0].length as usize > WRITE_BYTES
    }

    /// A block, and whether it came from the file.
    fn load(&self, number: usize) -> Result<(Arc<Loaded>, bool)> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(loaded) = cache.as_ref().filter(|loaded| loaded.number == number) {
            return Ok((loaded.clone(), false));
        }
        let (block, mut bytes) = (&self.blocks[number], Vec::new());
        let length = block.length as usize;
        budget::spend(length)?;
        block.file.read(block.offset, length, &mut bytes)?;
        if xxh3_64(&bytes) as u32 != block.checksum {
            return Err(damaged());
        }
        let (starts, mut start) = (Vec::with_capacity(length.min(WRITE_BYTES) / 24), 0);
        let mut loaded = Loaded {
            number,
            bytes,
            starts,
        };
        while start < length {
            loaded.starts.push(start as u32);
            let entry = loaded.entry_at(start);
            start += HEADER_BYTES + entry.key.len() + entry.value.map_or(0, <[u8]>::len);
        }
        let loaded = Arc::new(loaded);
        *cache = (length <= WRITE_BYTES).then(|| loaded.clone());
        Ok((loaded, true))
    }

    /// The last block that starts before a version of a key, or else the first.
    fn block_before(&self, key: &[u8], version: u64) -> usize {
        let is_before =
            |block: &Block| (&*block.key, Reverse(block.version)) < (key, Reverse(version));
        self.blocks.partition_point(is_before).saturating_sub(1)
    }

    /// The entry of a key that a reader of a version sees.
    pub(super) fn get(&self, key: &[u8], version: u64) -> Result<Option<Cursor<'_>>> {
        if self.oldest > version || !self.overlaps(key, key) {
            return Ok(None);
        }
        let (word, mask) = filter_bits(key, self.filter.len());
        if self
            .filter
            .get(word)
            .is_some_and(|word| word & mask != mask)
        {
            return Ok(None);
        }
        let version = version.min(self.newest);
        let (mut block, is_read) = self.load(self.block_before(key, version))?;
        let mut at = block.position(key, version);
        if at == block.starts.len()
            && self
                .blocks
                .get(block.number + 1)
                .is_some_and(|next| *next.key == *key)
        {
            (block, at) = (self.load(block.number + 1)?.0, 0);
        }
        if at < block.starts.len() && block.entry(at).key == key {
            return Ok(Some(Cursor {
                run: self,
                block,
                at,
            }));
        }
        self.misses.fetch_add(is_read.into(), Relaxed);
        Ok(None)
    }

    /// Whether failed lookups have cost a good part of what building a filter does.
    pub(super) fn wants_filter(&self) -> bool {
        self.filter.is_empty() && self.misses.load(Relaxed) > self.blocks.len() / 4
    }

    pub(super) fn build_filter(&mut self, bytes_max: usize) -> Result<()> {
        let mut filter = vec![0; 1 + (self.entries * FILTER_BITS_PER_KEY / 64).min(bytes_max / 8)];
        for number in 0..self.blocks.len() {
            let (block, _) = self.load(number)?;
            for at in 0..block.starts.len() {
                let (word, mask) = filter_bits(block.entry(at).key, filter.len());
                filter[word] |= mask;
            }
        }
        self.filter = filter;
        Ok(())
    }
}

/// A position in a run. A method that returns false has found no entry, and ends the use of the cursor.
pub(super) struct Cursor<'a> {
    run: &'a Run,
    block: Arc<Loaded>,
    at: usize,
}

impl<'a> Cursor<'a> {
    /// A cursor between the keys below one and the others. [`Self::settle`] or [`Self::retreat`] follows.
    pub(super) fn new(run: &'a Run, key: &[u8]) -> Result<Self> {
        let (block, _) = run.load(run.block_before(key, u64::MAX))?;
        let at = block.position(key, u64::MAX);
        Ok(Self { run, block, at })
    }

    #[inline]
    pub(super) fn entry(&self) -> Entry<'_> {
        self.block.entry(self.at)
    }

    /// Moves past the versions of the current key that are above one. It may stop at the end of a block.
    pub(super) fn seek_version(&mut self, version: u64) -> Result<()> {
        let current = self.block.clone();
        let key = current.entry(self.at).key;
        let number = self.run.block_before(key, version);
        if number != current.number {
            self.block = self.run.load(number)?.0;
        }
        self.at = self.block.position(key, version);
        Ok(())
    }

    /// Moves past the current entry, or past all versions of its key.
    pub(super) fn pass(&mut self, is_whole_key: bool) -> Result<()> {
        if is_whole_key
            && (self.at + 1 == self.block.starts.len() || self.block.is_older(self.at + 1))
        {
            return self.seek_version(0);
        }
        self.at += 1;
        Ok(())
    }

    /// Moves forward to the first entry that is not above a version. It stops at the key `end`.
    pub(super) fn settle(&mut self, version: u64, end: Option<&[u8]>) -> Result<bool> {
        let version = version.min(self.run.newest);
        let is_within = |key: &[u8]| end.is_none_or(|end| key < end);
        loop {
            if self.at == self.block.starts.len() {
                let later = self.run.blocks[self.block.number + 1..].iter();
                let mut within = later.take_while(|block| is_within(&block.key));
                let Some(skipped) = within.position(|block| block.oldest <= version) else {
                    return Ok(false);
                };
                (self.block, self.at) = (self.run.load(self.block.number + 1 + skipped)?.0, 0);
            }
            match self.entry() {
                entry if !is_within(entry.key) => return Ok(false),
                entry if entry.version <= version => return Ok(true),
                _ if self.block.is_older(self.at) => self.seek_version(version)?,
                _ => self.at += 1,
            }
        }
    }

    /// Moves from the position before a key to the visible entry of a lower one, but not below the key `start`.
    pub(super) fn retreat(&mut self, version: u64, start: &[u8]) -> Result<bool> {
        let version = version.min(self.run.newest);
        while self.at > 0 && self.block.entry(self.at - 1).key >= start {
            // This is the oldest version of its key.
            self.at -= 1;
            if self.entry().version <= version {
                self.seek_version(version)?;
                return self.settle(version, None);
            }
            self.seek_version(u64::MAX)?;
        }
        Ok(false)
    }
}

/// The file to which the next blocks go, and its length.
pub(super) type Tail = (Weak<File>, u64);

/// Writes runs, without the versions that nobody can read.
pub(super) struct Writer<'a> {
    spill: &'a Spill,
    /// The versions that snapshots read, ascending.
    pins: &'a [Arc<u64>],
    /// Whether the run will have nothing below it: no older run, and no key in the store.
    pub(super) drops_deletions: bool,
    /// The size of the whole buffer.
    total_bytes: u64,
    file: Option<Arc<File>>,
    /// The bytes from `offset` on, which are not in the file yet.
    pending: Vec<u8>,
    offset: u64,
    /// The last block, and the offset at which it ends at the latest.
    open: Option<(Block, u64)>,
    run: Run,
    /// The version of the last entry that was offered.
    previous: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        spill: &'a Spill,
        pins: &'a [Arc<u64>],
        tail: Tail,
        total_bytes: u64,
    ) -> Self {
        let file = tail.0.upgrade();
        Self {
            spill,
            pins,
            drops_deletions: false,
            total_bytes,
            offset: file.as_ref().map_or(0, |_| tail.1),
            file,
            pending: Vec::new(),
            open: None,
            run: Run::default(),
            previous: 0,
        }
    }

    fn is_pinned(&self, versions: std::ops::Range<u64>) -> bool {
        let next = self
            .pins
            .get(self.pins.partition_point(|pin| **pin < versions.start));
        next.is_some_and(|pin| **pin < versions.end) && !bug(Bug::SpillDropsSavepointVersions)
    }

    pub(super) fn add(
        &mut self,
        Entry {
            key,
            value,
            version,
        }: Entry<'_>,
    ) -> Result<()> {
        let (is_older, newer) = (
            self.run.last == key,
            std::mem::replace(&mut self.previous, version),
        );
        let is_needed = if is_older {
            self.is_pinned(version..newer)
        } else {
            key.clone_into(&mut self.run.last);
            value.is_some()
                || !self.drops_deletions
                || self.is_pinned(0..version) && !bug(Bug::MergeDropsDeletions)
        };
        if !is_needed {
            return Ok(());
        }
        let flags = u8::from(value.is_none()) * IS_DELETION + u8::from(is_older) * IS_OLDER;
        let value = value.unwrap_or_default();
        let end = self.offset + (self.pending.len() + key.len() + value.len()) as u64;
        match &mut self.open {
            Some((block, limit)) if end <= *limit => block.oldest = block.oldest.min(version),
            _ => self.start_block(key, version)?,
        }
        let key_bytes = u16::try_from(key.len()).expect("the buffer checks the length of keys");
        let header = u128::from(version)
            | (value.len() as u128) << 64
            | u128::from(key_bytes) << 96
            | u128::from(flags) << 112;
        self.pending
            .extend_from_slice(&header.to_le_bytes()[..HEADER_BYTES]);
        self.pending.extend_from_slice(key);
        self.pending.extend_from_slice(value);
        self.run.newest = self.run.newest.max(version);
        self.run.entries += 1;
        Ok(())
    }

    fn start_block(&mut self, key: &[u8], version: u64) -> Result<()> {
        self.end_block();
        if self.pending.len() >= WRITE_BYTES {
            self.write()?;
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(Arc::new(self.spill.open()?)),
        };
        let offset = self.offset + self.pending.len() as u64;
        // The first key stays in memory, so a long one starts a long block.
        let bytes = self.spill.bytes(BLOCK_BYTES.max(64 * key.len())) as u64;
        let block = Block {
            file: file.clone(),
            offset,
            length: 0,
            checksum: 0,
            key: key.into(),
            version,
            oldest: version,
        };
        self.open = Some((block, offset + bytes.max(self.total_bytes >> 17)));
        Ok(())
    }

    fn end_block(&mut self) {
        if let Some((mut block, _)) = self.open.take() {
            let bytes = &self.pending[(block.offset - self.offset) as usize..];
            (block.length, block.checksum) = (bytes.len() as u32, xxh3_64(bytes) as u32);
            self.run.bytes += bytes.len() as u64;
            self.run.index_bytes += size_of::<Block>() + block.key.len();
            self.run.blocks.push(block);
        }
    }

    fn write(&mut self) -> Result<()> {
        if let Some(file) = &self.file {
            file.write(self.offset, &self.pending)?;
        }
        self.offset += self.pending.len() as u64;
        self.pending.clear();
        if self.offset >= FILE_BYTES.max(self.total_bytes / 8) {
            (self.file, self.offset) = (None, 0);
        }
        Ok(())
    }

    /// Ends a run; `None` if it is empty. It can be read after [`Self::finish`].
    pub(super) fn take_run(&mut self) -> Option<Run> {
        self.end_block();
        let mut run = std::mem::take(&mut self.run);
        run.oldest = run.blocks.iter().map(|block| block.oldest).min()?;
        Some(run)
    }

    pub(super) fn finish(mut self) -> Result<Tail> {
        self.write()?;
        Ok((
            self.file.as_ref().map(Arc::downgrade).unwrap_or_default(),
            self.offset,
        ))
    }
}
