//! Numbers that sort as keys do, so that most comparisons of keys in a memtable look at no key.
//!
//! Keys are all over memory, and digests are where a merge or a search is anyway. Keys have much in common at their beginning:
//! the space that they lie in (table, group and generation, for the store above), then whatever names of one kind begin
//! with. What the keys of a space had in common in one memtable, they have in common in the next, mostly; and where most keys are
//! not like those, it is learned anew. So the digest of a key
//! is there the rank of its space, the bytes that come after what is in common, as many as there is room for, and how many they are. A
//! key that is not like the others has none.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ptr;

use bytes::Bytes;

use super::keys::{common, strip};

/// Bytes of a key that tell its space.
const SPACE_BYTES: usize = 13;
/// Bytes of a digest: the rank, the bytes that tell keys apart, and how many of those there are.
const BYTES: usize = 24;
const RANK_BYTES: usize = size_of::<u16>();
const TELLING_BYTES: usize = BYTES - RANK_BYTES - 1;
/// In place of a number of bytes: there are more than these.
const CUT: u8 = u8::MAX;

/// Those bytes as a number, which compares faster.
type Space = u128;

#[inline]
pub(super) fn space_of(key: &[u8]) -> Option<Space> {
    let (high, low) = (key.first_chunk()?, key.get(..SPACE_BYTES)?.last_chunk()?);
    // The two words overlap, which changes no order.
    Some(u128::from(u64::from_be_bytes(*high)) << 64 | u128::from(u64::from_be_bytes(*low)))
}

/// Sorts as its key does, where both keys have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest([u64; BYTES / size_of::<u64>()]);

impl Digest {
    pub(super) const NONE: Self = Self([0; 3]);

    /// Ranks, which come first, begin at one.
    fn is_none(self) -> bool {
        self.0[0] < 1 << (u64::BITS - u16::BITS)
    }

    fn is_cut(self) -> bool {
        self.0[2].to_be_bytes().ends_with(&[CUT])
    }

    /// True only if its key sorts before the other. It has no branch.
    #[inline]
    pub(super) fn is_clearly_below(self, other: Self) -> bool {
        let high = |digest: Self| u128::from(digest.0[0]) << 64 | u128::from(digest.0[1]);
        // `NONE` becomes the greatest number on the left, and stays the least on the right.
        let carry = u128::from(self.0[2] < other.0[2]);
        high(self).wrapping_sub(1) < high(other).saturating_sub(1) + carry
    }

    /// How the keys sort; none if the two do not tell.
    pub(super) fn order(self, other: Self) -> Option<Ordering> {
        if self.is_none() || other.is_none() {
            return None;
        }
        // One by one: most differ early.
        let order = self.0[0].cmp(&other.0[0]);
        let order = order.then_with(|| self.0[1].cmp(&other.0[1]));
        let order = order.then_with(|| self.0[2].cmp(&other.0[2]));
        (order.is_ne() || !self.is_cut()).then_some(order)
    }
}

/// What the keys of a space begin with.
#[derive(Clone, Debug)]
struct Common {
    /// From one on, in the order of the spaces.
    rank: u16,
    bytes: Bytes,
}

impl Common {
    fn digest(&self, key: &[u8]) -> Digest {
        let Ok(rest) = strip(key, &self.bytes) else {
            return Digest::NONE;
        };
        let mut digest = [0; BYTES];
        digest[..RANK_BYTES].copy_from_slice(&self.rank.to_be_bytes());
        // A key that ends here sorts before one that goes on with zeros, for it has fewer bytes.
        let telling = &mut digest[RANK_BYTES..BYTES - 1];
        let bytes = rest.len().min(telling.len());
        telling[..bytes].copy_from_slice(&rest[..bytes]);
        digest[BYTES - 1] = match u8::try_from(rest.len()) {
            Ok(whole) if usize::from(whole) == bytes => whole,
            _ => CUT,
        };
        let (parts, _) = digest.as_chunks();
        let parts = [parts[0], parts[1], parts[2]];
        Digest(parts.map(u64::from_be_bytes))
    }
}

/// What keys begin with, space by space, as it was learned before.
#[derive(Clone, Debug, Default)]
pub(super) struct Spaces(BTreeMap<Space, Common>);

impl Spaces {
    pub(super) fn digest(&self, key: &[u8]) -> Digest {
        self.digester(key)(key)
    }

    /// Makes the digests of the keys that are in the same space as this one.
    #[inline]
    pub(super) fn digester<'a>(&'a self, key: &[u8]) -> impl Fn(&[u8]) -> Digest + use<'a> {
        let common = space_of(key).and_then(|space| self.0.get(&space));
        move |key| common.map_or(Digest::NONE, |common| common.digest(key))
    }

    /// A digest that is above those of all smaller keys, and above no other. The bounds of scans seldom have a digest of their own.
    pub(super) fn bound(&self, key: &[u8]) -> Digest {
        let mut space = [0; SPACE_BYTES];
        let known = key.len().min(SPACE_BYTES);
        space[..known].copy_from_slice(&key[..known]);
        let space = space_of(&space).expect("it has the length of one");
        for common in self.0.range(space..).map(|(_, common)| common) {
            if key.starts_with(&common.bytes) {
                return common.digest(key);
            }
            if key < &common.bytes[..] {
                return common.digest(&common.bytes);
            }
        }
        Digest([u64::MAX; 3])
    }
}

/// Learns what the keys of a memtable begin with, and how long the longest is.
#[derive(Debug, Default)]
pub(super) struct Lesson(BTreeMap<Space, (Bytes, usize)>);

impl Lesson {
    /// Adds sorted keys of one space, given the first, the last, and the length of the longest.
    pub(super) fn add(&mut self, first: &[u8], last: &[u8], len: usize) {
        let Some(space) = space_of(first) else {
            return;
        };
        let (shared, longest) = self
            .0
            .entry(space)
            .or_insert_with(|| (Bytes::copy_from_slice(first), len));
        *longest = len.max(*longest);
        // All keys between two that have the prefix have it too.
        if strip(first, shared).is_err() || !(ptr::eq(first, last) || strip(last, shared).is_ok()) {
            shared.truncate(common(shared, first).min(common(shared, last)));
        }
    }

    /// What digests are made with from now on.
    pub(super) fn spaces(&self) -> Spaces {
        // Were there more spaces than ranks, the last ones would have none, and their keys no digests.
        let ranked = self
            .0
            .iter()
            .zip(1..=u16::MAX)
            .map(|((space, (bytes, longest)), rank)| {
                // No more is left out than needed, so that keys which count upwards still have a digest after a carry.
                let needed = longest.saturating_sub(TELLING_BYTES).max(SPACE_BYTES);
                let bytes = bytes.slice(..needed.min(bytes.len()));
                (*space, Common { rank, bytes })
            });
        Spaces(ranked.collect())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Few different bytes, so that there are prefixes of others, and equals.
    fn key(rng: &mut StdRng) -> Vec<u8> {
        let spaces: [&[u8]; 5] = [
            b"",
            b"1234567890",
            b"1_group_1_gen",
            b"1_group_1_gfn",
            b"2_group_1_gen",
        ];
        let names: [&[u8]; 3] = [b"", b"/registry/", b"/registry/pods/default/"];
        let mut key = spaces[rng.random_range(0..5)].to_vec();
        key.extend_from_slice(names[rng.random_range(0..3)]);
        let bytes = rng.random_range(0..16);
        key.extend((0..bytes).map(|_| [0, 1, b'a', 0xff][rng.random_range(0..4)]));
        key
    }

    #[test]
    fn digests_that_tell_sort_as_keys_do() {
        let mut rng = StdRng::seed_from_u64(5);
        let mut told = 0;
        for _ in 0..flotilla_effort::pick(20, 100, 300) {
            let mut lesson = Lesson::default();
            for _ in 0..rng.random_range(0..20) {
                let key = key(&mut rng);
                lesson.add(&key, &key, key.len());
            }
            let spaces = lesson.spaces();
            for _ in 0..300 {
                let (a, b) = (key(&mut rng), key(&mut rng));
                let (left, right) = (spaces.digest(&a), spaces.digest(&b));
                assert!(a < b || !left.is_clearly_below(right), "{a:?} {b:?}");
                if let Some(order) = left.order(right) {
                    assert_eq!(order, a.cmp(&b), "{a:?} {b:?} {spaces:?}");
                    assert_eq!(left.is_clearly_below(right), order.is_lt());
                    told += 1;
                }
                if let Some(order) = left.order(spaces.bound(&b)) {
                    assert_eq!(order.is_lt(), a < b, "{a:?} {b:?} {spaces:?}");
                }
            }
        }
        let least = flotilla_effort::pick(500, 2_000, 10_000);
        assert!(told > least, "{told} pairs told the order");
    }

    #[test]
    fn digest_begins_behind_what_is_in_common() {
        let mut lesson = Lesson::default();
        for number in 0..100 {
            let key = format!("1_group_1_gen/registry/pods/{number:012}").into_bytes();
            lesson.add(&key, &key, key.len());
        }
        let spaces = lesson.spaces();
        let digest = |key: &str| spaces.digest(key.as_bytes());
        let (one, two) = (
            "1_group_1_gen/registry/pods/000000000001",
            "1_group_1_gen/registry/pods/000000000002",
        );
        assert_eq!(digest(one).order(digest(two)), Some(Ordering::Less));
        assert_eq!(digest(one).order(digest(one)), Some(Ordering::Equal));
        let carried = digest("1_group_1_gen/registry/pods/000000010000");
        assert_eq!(digest(two).order(carried), Some(Ordering::Less));
        for none in [
            "1_group_1_gen/leases/1",
            "1_group_2_gen/registry/pods/000000000001",
            "short",
        ] {
            assert_eq!(digest(none), Digest::NONE);
        }
    }
}
