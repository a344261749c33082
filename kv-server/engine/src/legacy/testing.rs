//! Old engine directories for tests, written by `lsm-tree` in the way that the old engine used it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::compaction::PullDown;
use lsm_tree::config::{
    BlockSizePolicy, BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry,
    PinningPolicy, RestartIntervalPolicy,
};
use lsm_tree::{
    AbstractTree, AnyTree, CompressionType, Config, InternalValue, SeqNo, SequenceNumberCounter,
    ValueType,
};
use raft_log::vfs::sim::Rng;
use raft_log::vfs::{SimFs, Vfs};
use raft_log::{GroupId, Index};

use crate::Mark;

/// The flushes of a sample with at least as many batches. Each costs several syncs of the real disk.
const FLUSHES: usize = 6;

/// An old directory and its content.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// The paths are relative to the engine's directory.
    pub(crate) files: Vec<(PathBuf, Vec<u8>)>,
    pub(crate) rows: BTreeMap<Bytes, Bytes>,
    /// Ordered by group.
    pub(crate) marks: Vec<Mark>,
}

impl Sample {
    /// Creates `dir` and writes the files into it, durably.
    pub(crate) fn install(&self, fs: &SimFs, dir: &Path) {
        fs.create_dir_all(&dir.join("tables")).unwrap();
        for (path, content) in &self.files {
            fs.write_file(dir.join(path), content).unwrap();
        }
    }
}

/// A directory after `batches` random batches of three groups. Six batches or more give four runs on three levels.
pub(crate) fn sample(seed: u64, batches: usize) -> Sample {
    sample_with(seed, batches, 5000, CompressionType::None)
}

/// The same, with a given size of the one large value, and a given compression of data blocks.
pub(super) fn sample_with(
    seed: u64,
    batches: usize,
    large_bytes: u64,
    compression: CompressionType,
) -> Sample {
    let dir = tempfile::tempdir().unwrap();
    let sequences = SequenceNumberCounter::new(1);
    let tree = open(dir.path(), &sequences, compression);
    let mut rng = Rng::new(seed);
    let mut rows = BTreeMap::new();
    let mut marks = BTreeMap::new();
    let mut memtable = BTreeMap::new();
    let mut flushes = 0;
    for batch in 0..batches {
        let sequence = sequences.next();
        let mut write = |key: Bytes, value: Option<Bytes>| {
            let kind = if value.is_some() {
                ValueType::Value
            } else {
                ValueType::Tombstone
            };
            let entry = InternalValue::from_components(
                key.clone(),
                value.unwrap_or_default(),
                sequence,
                kind,
            );
            memtable.insert(key, entry);
        };
        let mut changes = random_changes(&mut rng, 4 * batches as u64);
        if batch == batches / 2 {
            let value = random_bytes(&mut rng, large_bytes);
            changes.push((Bytes::from_static(b"\x02large"), Some(value)));
        }
        for (key, value) in changes {
            write(key.clone(), value.clone());
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        let group = 1 + batch as u64 % 3;
        let index = 1 + batch as u64;
        let record = random_bytes(&mut rng, index % 20);
        let key = [&[0_u8, 1][..], &group.to_be_bytes()[..]].concat();
        let value = [&[2_u8][..], &index.to_le_bytes()[..], &record[..]].concat();
        write(Bytes::from(key), Some(Bytes::from(value)));
        let mark = Mark {
            group: GroupId(group),
            index: Index(index),
            record,
        };
        marks.insert(group, mark);

        if (batch + 1) * FLUSHES / batches > batch * FLUSHES / batches {
            flushes += 1;
            flush(&tree, std::mem::take(&mut memtable), flushes);
        }
    }
    drop(tree);
    Sample {
        files: read_files(dir.path()),
        rows,
        marks: marks.into_values().collect(),
    }
}

fn open(dir: &Path, sequences: &SequenceNumberCounter, compression: CompressionType) -> AnyTree {
    let bloom = BloomConstructionPolicy::BitsPerKey(10.0);
    Config::new(dir, sequences.clone(), SequenceNumberCounter::default())
        .data_block_size_policy(BlockSizePolicy::all(512))
        .data_block_restart_interval_policy(RestartIntervalPolicy::all(8))
        .data_block_compression_policy(CompressionPolicy::all(compression))
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(bloom)))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::new([true, false]))
        .filter_block_partitioning_policy(PinningPolicy::all(false))
        .index_block_partitioning_policy(PinningPolicy::new([false, true]))
        .open()
        .unwrap()
}

/// Flushes 1 and 2 end in the last level, 3 and 4 in a middle level, and the others stay in the first.
fn flush(tree: &AnyTree, memtable: BTreeMap<Bytes, InternalValue>, number: usize) {
    let entries = memtable.into_values().map(Ok);
    let (tables, _) = tree.flush_to_tables(entries).unwrap().unwrap();
    tree.register_tables(&tables, None, None, &[], SeqNo::MAX)
        .unwrap();
    match number {
        2 => tree.major_compact(1024, SeqNo::MAX).unwrap(),
        4 => tree.compact(Arc::new(PullDown(0, 3)), SeqNo::MAX).unwrap(),
        _ => {}
    }
}

/// Eight puts and deletes among `keys` keys.
fn random_changes(rng: &mut Rng, keys: u64) -> Vec<(Bytes, Option<Bytes>)> {
    let mut changes = Vec::new();
    for _ in 0..8 {
        let number = rng.below(keys);
        let mut key = vec![1 + (number % 3) as u8];
        key.extend_from_slice(format!("key/{number}").as_bytes());
        let length = rng.below(48);
        let value = rng.chance(3, 4).then(|| random_bytes(rng, length));
        changes.push((Bytes::from(key), value));
    }
    changes
}

/// The second half is zeros, so that LZ4 finds matches.
fn random_bytes(rng: &mut Rng, length: u64) -> Bytes {
    let mut bytes = vec![0; length as usize];
    rng.fill(&mut bytes[..length as usize / 2]);
    Bytes::from(bytes)
}

#[expect(
    clippy::disallowed_methods,
    reason = "lsm-tree writes to the real file system"
)]
fn read_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for folder in [dir.to_owned(), dir.join("tables")] {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                let content = std::fs::read(&path).unwrap();
                files.push((path.strip_prefix(dir).unwrap().to_owned(), content));
            }
        }
    }
    files.sort();
    files
}
