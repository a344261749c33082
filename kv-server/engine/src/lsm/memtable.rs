//! What has been written since the last flush: an ordered map in memory that one thread fills while others read.
//!
//! It is ours rather than the tree's, because the tree guards its own with a lock that it holds over several syncs.
//! Nothing is ever removed or changed in one: a newer version of a key is a further entry.
//!
//! Entries are appended and stay where they are. Their order is kept beside them, in runs: lists of entries in the order of
//! their keys. A batch comes as a run, and is merged with the runs before it for as long as those are not several times as long. So
//! there are few runs, and an entry is merged a few times as the memtable grows, which reads and writes memory from one end to the
//! other; where a list that is sorted at each insert looks at a dozen places all over it. A run never changes:
//! readers keep those that they began with, and the spaces that their digests were made with.

use std::cmp::Ordering;
use std::ops::{Bound, Deref, Range};
use std::sync::atomic::{AtomicU64, Ordering as Order};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::{Bytes, BytesMut};
use lsm_tree::{InternalValue, ValueType};

use super::digest::{Digest, Lesson, Spaces};
use super::merge::Version;

/// What an entry costs beside its key and value: itself, and its places in two runs of which one is made from the other.
const ENTRY_BYTES: u64 = 120;
/// How many times longer a run is than the next one, at least. With two, an entry is merged 7 times in 60,000 that come 128 at a time, and there
/// are 4 runs to look into on average; with four it is 10 times, and 3 runs.
const RUN_RATIO: usize = 4;
/// A run that is shorter is merged with whatever comes.
const SHORT_RUN: usize = 32;
/// Short keys and values are copied into pieces of this size: a reader that keeps one keeps its piece.
const PIECE_BYTES: usize = 4 << 10;
/// What is longer has a piece of its own, so that no more than a quarter of a piece is left empty.
const OWN_PIECE_BYTES: usize = PIECE_BYTES / 4;

/// One version of a key.
struct Entry {
    /// The key, and then the value.
    data: Bytes,
    key_bytes: u32,
    is_removal: bool,
    /// Entries of one key are in the order of these.
    sequence: u64,
}

impl Entry {
    fn user(&self) -> &[u8] {
        &self.data[..self.key_bytes as usize]
    }

    fn key(&self) -> Bytes {
        self.data.slice(..self.key_bytes as usize)
    }

    /// None is a removal.
    fn value(&self) -> Option<Bytes> {
        let value = || self.data.slice(self.key_bytes as usize..);
        (!self.is_removal).then(value)
    }

    fn internal(&self) -> InternalValue {
        let kind = if self.is_removal {
            ValueType::Tombstone
        } else {
            ValueType::Value
        };
        let value = self.value().unwrap_or_default();
        InternalValue::from_components(self.key(), value, self.sequence, kind)
    }
}

/// Where an entry is, and what mostly tells where its key belongs.
#[derive(Clone, Copy)]
struct Slot {
    digest: Digest,
    /// Greater for what came later.
    index: u32,
}

/// Entries by key, then the newest version first, as in the tree's tables.
type Run = Vec<Slot>;

/// How all entries are found.
#[derive(Default)]
struct Places {
    /// What the digests in the runs were made with.
    spaces: Arc<Spaces>,
    /// The oldest first; each is [`RUN_RATIO`] times as long as the next, at least, but for short ones.
    runs: Vec<Arc<Run>>,
}

/// What only the writer needs.
#[derive(Default)]
struct Writing {
    /// What the keys of this memtable have in common.
    lesson: Lesson,
    entries: usize,
    /// Entries without a digest.
    untold: usize,
    /// How many entries there were when digests were made anew.
    learned_at: usize,
    /// The rest of the last piece.
    piece: BytesMut,
}

impl Writing {
    /// Whether digests with what was learned since would tell far more keys apart. Twice as many entries at each time, so that an
    /// entry gets a new one twice, about.
    fn is_wiser(&self) -> bool {
        let is_many = self.untold >= SHORT_RUN && 2 * self.untold >= self.entries;
        is_many && self.entries >= 2 * self.learned_at
    }

    /// A copy of key and value, one behind the other.
    fn copy(&mut self, user: &[u8], value: &[u8]) -> Bytes {
        let bytes = user.len() + value.len();
        if bytes > OWN_PIECE_BYTES {
            return [user, value].concat().into();
        }
        if self.piece.capacity() < bytes {
            self.piece = BytesMut::with_capacity(PIECE_BYTES);
        }
        self.piece.extend_from_slice(user);
        self.piece.extend_from_slice(value);
        self.piece.split().freeze()
    }
}

/// The map.
pub(super) struct Memtable {
    entries: boxcar::Vec<Entry>,
    places: RwLock<Arc<Places>>,
    bytes: AtomicU64,
    writing: Mutex<Writing>,
}

impl Memtable {
    pub(super) fn new() -> Self {
        Self::with(Spaces::default())
    }

    fn with(spaces: Spaces) -> Self {
        let places = Places {
            spaces: Arc::new(spaces),
            runs: Vec::new(),
        };
        Self {
            entries: boxcar::Vec::new(),
            places: RwLock::new(Arc::new(places)),
            bytes: AtomicU64::new(0),
            writing: Mutex::default(),
        }
    }

    /// An empty one for what comes after this.
    pub(super) fn next(&self) -> Self {
        let writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        Self::with(writing.lesson.spaces())
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Order::Relaxed)
    }

    /// Adds one version each of some keys, which are in order. Sequence numbers start at one, and each is greater than the
    /// one before. A missing value is a removal.
    pub(super) fn insert(
        &self,
        sequence: u64,
        versions: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) {
        let mut writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let places = self.places();
        let mut run = Run::with_capacity(versions.size_hint().0);
        let mut bytes = 0;
        for (user, value) in versions {
            writing.lesson.add(&user);
            let digest = places.spaces.digest(&user);
            writing.untold += usize::from(digest == Digest::NONE);
            let entry = Entry {
                data: writing.copy(&user, value.as_deref().unwrap_or_default()),
                key_bytes: u32::try_from(user.len()).expect("a key is short"),
                is_removal: value.is_none(),
                sequence,
            };
            bytes += entry.data.len() as u64 + ENTRY_BYTES;
            let index = self.entries.push(entry);
            let index = u32::try_from(index).expect("an entry takes more than a byte of memory");
            run.push(Slot { digest, index });
        }
        self.bytes.fetch_add(bytes, Order::Relaxed);
        if run.is_empty() {
            return;
        }
        writing.entries += run.len();
        self.install(if writing.is_wiser() {
            self.learned(&mut writing, &places, run)
        } else {
            self.with_run(&places, run)
        });
    }

    /// With a run behind the others, merged with those that are not long enough to be kept apart.
    fn with_run(&self, places: &Places, mut run: Run) -> Places {
        let mut kept = places.runs.as_slice();
        while let Some((before, rest)) = kept.split_last()
            && (before.len() < SHORT_RUN || before.len() < RUN_RATIO * run.len())
        {
            run = self.merge(before, &run);
            kept = rest;
        }
        let mut runs = Vec::with_capacity(kept.len() + 1);
        runs.extend_from_slice(kept);
        runs.push(Arc::new(run));
        Places {
            spaces: Arc::clone(&places.spaces),
            runs,
        }
    }

    /// With one run of all, and digests that are made anew.
    fn learned(&self, writing: &mut Writing, places: &Places, run: Run) -> Places {
        let spaces = writing.lesson.spaces();
        let mut whole = self.whole(&places.runs, run);
        for slot in &mut whole {
            slot.digest = spaces.digest(self.entry(*slot).user());
        }
        let untold = whole.iter().filter(|slot| slot.digest == Digest::NONE);
        writing.untold = untold.count();
        writing.learned_at = writing.entries;
        Places {
            spaces: Arc::new(spaces),
            runs: vec![Arc::new(whole)],
        }
    }

    /// Merges runs, and one that is newer than all of them.
    fn whole(&self, runs: &[Arc<Run>], newest: Run) -> Run {
        let shortest_first = runs.iter().rev();
        shortest_first.fold(newest, |run, before| self.merge(before, &run))
    }

    fn places(&self) -> Arc<Places> {
        Arc::clone(&self.places.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn install(&self, places: Places) {
        let mut current = self.places.write().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *current, Arc::new(places));
        // Readers need not wait until it is freed.
        drop((current, old));
    }

    fn entry(&self, slot: Slot) -> &Entry {
        &self.entries[slot.index as usize]
    }

    fn by_key(&self, a: Slot, b: Slot) -> Ordering {
        let told = a.digest.order(b.digest);
        told.unwrap_or_else(|| self.entry(a).user().cmp(self.entry(b).user()))
    }

    /// As a run is sorted.
    fn order(&self, a: Slot, b: Slot) -> Ordering {
        self.by_key(a, b).then_with(|| b.index.cmp(&a.index))
    }

    fn merge(&self, a: &[Slot], b: &[Slot]) -> Run {
        let mut merged = Run::with_capacity(a.len() + b.len());
        let (mut a, mut b) = (a.iter(), b.iter());
        let (mut left, mut right) = (a.next(), b.next());
        while let (Some(one), Some(other)) = (left, right) {
            if self.order(*one, *other) == Ordering::Less {
                merged.push(*one);
                left = a.next();
            } else {
                merged.push(*other);
                right = b.next();
            }
        }
        merged.extend(left.into_iter().chain(a));
        merged.extend(right.into_iter().chain(b));
        merged
    }

    /// Where in a run the versions of a key below `at` begin, or would.
    fn place(&self, run: &[Slot], (digest, user): (Digest, &[u8]), at: u64) -> usize {
        run.partition_point(|slot| {
            let told = slot.digest.order(digest);
            match told.unwrap_or_else(|| self.entry(*slot).user().cmp(user)) {
                Ordering::Less => true,
                Ordering::Equal => self.entry(*slot).sequence >= at,
                Ordering::Greater => false,
            }
        })
    }

    /// The newest version of a key below `at`; the inner value is missing when that version is a removal.
    pub(super) fn get(&self, user: &[u8], at: u64) -> Option<Option<Bytes>> {
        let places = self.places();
        let key = (places.spaces.digest(user), user);
        // What is in a run came after all that is in the ones before.
        places.runs.iter().rev().find_map(|run| {
            let slot = *run.get(self.place(run, key, at))?;
            // The entry of another key is seldom in the processor's cache.
            if slot.digest.order(key.0) == Some(Ordering::Greater) {
                return None;
            }
            let entry = self.entry(slot);
            (entry.user() == user).then(|| entry.value())
        })
    }

    /// The newest version below `at` of each key between two bounds, which are not inverted.
    pub(super) fn range(
        self: &Arc<Self>,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        at: u64,
    ) -> impl DoubleEndedIterator<Item = Version> + Send + 'static {
        let places = self.places();
        let key = |user| (places.spaces.digest(user), user);
        let before = |run: &Run, user| self.place(run, key(user), u64::MAX);
        let behind = |run: &Run, user| self.place(run, key(user), 0);
        let part = |run: &Arc<Run>| {
            let first = match from {
                Bound::Included(user) => before(run, user),
                Bound::Excluded(user) => behind(run, user),
                Bound::Unbounded => 0,
            };
            let end = match to {
                Bound::Included(user) => behind(run, user),
                Bound::Excluded(user) => before(run, user),
                Bound::Unbounded => run.len(),
            };
            (first < end).then(|| (Arc::clone(run), first..end))
        };
        let walk = Walk {
            memtable: Arc::clone(self),
            parts: places.runs.iter().filter_map(part).collect(),
            last: None,
            at,
        };
        let memtable = Arc::clone(self);
        walk.map(move |slot| {
            let entry = memtable.entry(slot);
            Version {
                user: entry.key(),
                sequence: entry.sequence,
                value: entry.value(),
            }
        })
    }

    /// The newest version of each key, removals included, in order: what a flush writes. Nothing is added any more.
    pub(super) fn newest(&self) -> impl Iterator<Item = InternalValue> + '_ {
        // One run is walked, and read until the flush is done, faster than many.
        let places = self.places();
        let whole = self.whole(&places.runs, Run::new());
        // Nothing is in one that was sealed for its marks alone.
        let runs = if whole.is_empty() {
            Vec::new()
        } else {
            vec![Arc::new(whole)]
        };
        self.install(Places {
            spaces: Arc::clone(&places.spaces),
            runs: runs.clone(),
        });
        let whole = |run: Arc<Run>| (Arc::clone(&run), 0..run.len());
        let walk = Walk {
            memtable: self,
            parts: runs.into_iter().map(whole).collect(),
            last: None,
            at: u64::MAX,
        };
        walk.map(|slot| self.entry(slot).internal())
    }
}

/// The newest version below `at` of each key in parts of runs.
struct Walk<M> {
    memtable: M,
    /// None of them is empty.
    parts: Vec<(Arc<Run>, Range<usize>)>,
    /// Of the key that was given out last at the front. Its older versions may still be in the parts.
    last: Option<Slot>,
    at: u64,
}

impl<M: Deref<Target = Memtable>> Walk<M> {
    /// The next version, in the order of a run.
    fn step(&mut self) -> Option<Slot> {
        let heads = self.parts.iter().map(|(run, part)| run[part.start]);
        let heads = heads.enumerate();
        let (least, slot) = heads.min_by(|(_, a), (_, b)| self.memtable.order(*a, *b))?;
        let part = &mut self.parts[least].1;
        part.start += 1;
        if part.start == part.end {
            self.parts.swap_remove(least);
        }
        Some(slot)
    }

    /// Where the last version is, in the order of a run.
    fn greatest(&self) -> Option<(usize, Slot)> {
        let ends = self.parts.iter().map(|(run, part)| run[part.end - 1]);
        let ends = ends.enumerate();
        ends.max_by(|(_, a), (_, b)| self.memtable.order(*a, *b))
    }

    fn is_same_key(&self, a: Option<Slot>, b: Slot) -> bool {
        a.is_some_and(|a| self.memtable.by_key(a, b) == Ordering::Equal)
    }
}

impl<M: Deref<Target = Memtable>> Iterator for Walk<M> {
    type Item = Slot;

    fn next(&mut self) -> Option<Slot> {
        loop {
            let slot = self.step()?;
            if self.memtable.entry(slot).sequence < self.at && !self.is_same_key(self.last, slot) {
                self.last = Some(slot);
                return Some(slot);
            }
        }
    }
}

impl<M: Deref<Target = Memtable>> DoubleEndedIterator for Walk<M> {
    /// All versions of a key are passed, the oldest first.
    fn next_back(&mut self) -> Option<Slot> {
        let mut newest = None;
        while let Some((at, slot)) = self.greatest() {
            if newest.is_some() && !self.is_same_key(newest, slot) {
                break;
            }
            if self.is_same_key(self.last, slot) {
                self.parts.clear();
                break;
            }
            let part = &mut self.parts[at].1;
            part.end -= 1;
            if part.start == part.end {
                self.parts.swap_remove(at);
            }
            if self.memtable.entry(slot).sequence < self.at {
                newest = Some(slot);
            }
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn put(memtable: &Memtable, key: &str, sequence: u64, value: Option<&str>) {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        memtable.insert(sequence, [(bytes(key), value.map(bytes))].into_iter());
    }

    fn get(memtable: &Memtable, key: &str, at: u64) -> Option<Option<Bytes>> {
        memtable.get(key.as_bytes(), at)
    }

    #[test]
    fn get_between_versions_finds_the_newest_older_one() {
        let memtable = Memtable::new();
        put(&memtable, "a", 3, Some("3"));
        put(&memtable, "a", 7, None);
        put(&memtable, "ab", 5, Some("5"));
        assert_eq!(get(&memtable, "a", 3), None);
        assert_eq!(get(&memtable, "a", 4), Some(Some("3".into())));
        assert_eq!(get(&memtable, "a", 8), Some(None));
        assert_eq!(get(&memtable, "ab", 9), Some(Some("5".into())));
        assert_eq!(get(&memtable, "b", 9), None);
    }

    #[test]
    fn newest_of_many_versions_keeps_one_per_key() {
        let memtable = Memtable::new();
        for sequence in 1..10 {
            put(&memtable, "a", sequence, Some("a"));
            put(&memtable, "b", sequence, (sequence < 9).then_some("b"));
        }
        let kept: Vec<(u64, bool)> = memtable
            .newest()
            .map(|item| (item.key.seqno, item.is_tombstone()))
            .collect();
        assert_eq!(kept, [(9, false), (9, true)]);
        assert_eq!(memtable.bytes(), 9 * (2 + 120) + 8 * (2 + 120) + 121);
    }

    /// What a reader below `at` finds between two keys.
    fn expected(
        model: &BTreeMap<(Bytes, Reverse<u64>), Option<Bytes>>,
        (from, to): (&Bytes, &Bytes),
        at: u64,
    ) -> Vec<(Bytes, u64, Option<Bytes>)> {
        let mut found: Vec<(Bytes, u64, Option<Bytes>)> = Vec::new();
        for ((key, Reverse(sequence)), value) in model {
            let is_inside = from <= key && key < to && *sequence < at;
            if is_inside && found.last().is_none_or(|(last, ..)| last != key) {
                found.push((key.clone(), *sequence, value.clone()));
            }
        }
        found
    }

    #[test]
    fn batches_of_any_size_are_found_by_readers_of_any_time() {
        let mut rng = StdRng::seed_from_u64(9);
        let mut memtable = Arc::new(Memtable::new());
        for round in 0..flotilla_effort::pick(3, 21, 60) {
            let mut model = BTreeMap::new();
            let keys = [5, 300, 3_000][round % 3];
            let key = |number: u32| Bytes::from(format!("1_group_1_gen/registry/{number:04}"));
            let mut sequence = 0;
            for _ in 0..rng.random_range(0..120) {
                sequence += rng.random_range(1..3);
                let most = [1, 4, 100][rng.random_range(0..3)];
                let batch: BTreeMap<Bytes, Option<Bytes>> = (0..rng.random_range(0..=most))
                    .map(|_| {
                        let bytes = [0, 1, 5_000][rng.random_range(0..3)];
                        let value = Bytes::from(vec![b'v'; bytes]);
                        let value = rng.random_bool(0.8).then_some(value);
                        (key(rng.random_range(0..keys)), value)
                    })
                    .collect();
                let versions = batch.clone().into_iter();
                model.extend(versions.map(|(key, value)| ((key, Reverse(sequence)), value)));
                memtable.insert(sequence, batch.into_iter());
            }
            for whole in [false, true] {
                if whole {
                    let all = expected(&model, (&key(0), &Bytes::from_static(b"2")), u64::MAX);
                    let flushed = memtable.newest().map(|item| {
                        let value = (!item.is_tombstone()).then(|| item.value.into());
                        (Bytes::from(item.key.user_key), item.key.seqno, value)
                    });
                    assert!(flushed.eq(all));
                }
                for _ in 0..40 {
                    let at = rng.random_range(1..sequence + 3);
                    let from = key(rng.random_range(0..keys));
                    let to = key(rng.random_range(0..keys + 1)).max(from.clone());
                    let wanted = expected(&model, (&from, &to), at);
                    // None, all, or some from the front, and the rest from the back.
                    for front in [0, usize::MAX, rng.random_range(0..=wanted.len())] {
                        let bounds = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
                        let walk = memtable.range(bounds.0, bounds.1, at);
                        let mut walk =
                            walk.map(|version| (version.user, version.sequence, version.value));
                        let mut found: Vec<_> = walk.by_ref().take(front).collect();
                        let behind = found.len();
                        found.extend(walk.rev());
                        found[behind..].reverse();
                        assert_eq!(found, wanted, "round {round}, below {at}");
                    }
                    let one = Bytes::from([&from[..], b"\0"].concat());
                    let wanted = expected(&model, (&from, &one), at).pop();
                    assert_eq!(memtable.get(&from, at), wanted.map(|(.., value)| value));
                }
            }
            assert!(memtable.places().runs.len() <= 1, "a flush leaves one");
            memtable = Arc::new(memtable.next());
        }
    }

    #[test]
    fn keys_get_digests_in_the_first_memtable_and_again_when_others_come() {
        let memtable = Memtable::new();
        let mut sequence = 0;
        let mut told = |name: &str| {
            for number in 0..400 {
                sequence += 1;
                put(
                    &memtable,
                    &format!("1_group_1_gen/{name}/{number:04}"),
                    sequence,
                    None,
                );
            }
            let places = memtable.places();
            let slots = || places.runs.iter().flat_map(|run| run.iter());
            let told = slots().filter(|slot| slot.digest != Digest::NONE);
            (told.count(), slots().count())
        };
        let (some, all) = told("pods");
        assert!(some > 300 && all == 400, "{some} of {all}");
        // What they have in common is less than what was learned.
        let (some, all) = told("leases");
        assert!(some > 600 && all == 800, "{some} of {all}");
    }

    #[test]
    fn runs_stay_few() {
        let memtable = Memtable::new();
        for sequence in 1..=20_000 {
            put(
                &memtable,
                &format!("{:05}", sequence * 7_919 % 20_000),
                sequence,
                None,
            );
            let runs = memtable.places().runs.len();
            assert!(runs <= 6, "{runs} after {sequence}");
        }
    }

    #[test]
    fn next_memtable_has_the_same_order_with_keys_like_the_ones_before_and_others() {
        let name = |number: u64| match number % 5 {
            0 => format!("1_group_1_gen/pods/{:05}", number * 7919 % 1_000),
            1 => format!("1_group_1_gen/p{:05}", number * 7919 % 1_000),
            2 => format!("1_group_2_gen/pods/{:05}", number * 7919 % 1_000),
            3 => format!("2_group_1_gen/pods/{:05}", number * 7919 % 1_000),
            _ => format!("2_{}", number * 7919 % 1_000),
        };
        let mut memtable = Arc::new(Memtable::new());
        for round in 0..3 {
            // Others than before in the last round.
            let keys: std::collections::BTreeSet<String> = match round {
                2 => (0..500).map(name).collect(),
                _ => (0..500).filter(|n| n % 5 != 1).map(name).collect(),
            };
            for key in &keys {
                put(&memtable, key, 1, Some("1"));
                put(&memtable, key, 2, Some("2"));
            }
            let bytes = |text: &String| Bytes::copy_from_slice(text.as_bytes());
            let found: Vec<Bytes> = memtable
                .newest()
                .map(|item| item.key.user_key.into())
                .collect();
            assert!(found.iter().eq(&keys.iter().map(bytes).collect::<Vec<_>>()));
            for key in &keys {
                assert_eq!(get(&memtable, key, 2), Some(Some("1".into())));
                assert_eq!(get(&memtable, key, 3), Some(Some("2".into())));
            }
            let (from, to) = (&b"1_group_1_gen/pods/00500"[..], &b"2_group"[..]);
            let walked = memtable.range(Bound::Excluded(from), Bound::Included(to), 3);
            let inside = |key: &&String| key.as_bytes() > from && key.as_bytes() <= to;
            assert!(
                walked
                    .map(|version| version.user)
                    .eq(keys.iter().filter(inside).map(bytes))
            );
            memtable = Arc::new(memtable.next());
        }
    }
}
