//! Random reads of one map, whatever it was opened in.

use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use flotilla::{Bytes, Iter, KeyIter, Rows};
use redb::{AccessGuard, ReadableTable};

use crate::keys::Key;
use crate::model::{Dice, Value};

pub trait Table<K: Key>: ReadableTable<K::Redb, &'static [u8]> {}
impl<K: Key, T: ReadableTable<K::Redb, &'static [u8]>> Table<K> for T {}

pub type Bounds<K> = (Bound<K>, Bound<K>);

pub fn ours<K>((key, value): (K, Bytes)) -> (K, Value) {
    (key, Value(value))
}

pub fn theirs<K: Key>(
    (key, value): (AccessGuard<'_, K::Redb>, AccessGuard<'_, &'static [u8]>),
) -> (K, Value) {
    (K::from_redb(key.value()), value.into())
}

pub fn to_redb<K: Key>(bounds: &Bounds<K>) -> Bounds<crate::keys::Theirs<'_, K>> {
    let (from, to) = (bounds.0.as_ref(), bounds.1.as_ref());
    (from.map(K::to_redb), to.map(K::to_redb))
}

/// Half of the keys exist, if the table has rows.
pub fn key<K: Key>(dice: &mut Dice, table: &impl Table<K>) -> K {
    let key = K::draw(&mut dice.rng);
    let from = (Included(key.clone()), Unbounded);
    let next = table.range(to_redb(&from)).unwrap().next();
    let next = next.filter(|_| dice.rng.bool());
    next.map_or(key, |row| K::from_redb(row.unwrap().0.value()))
}

/// Some ranges end before their start.
pub fn bounds<K: Key>(dice: &mut Dice, table: &impl Table<K>) -> Bounds<K> {
    let mut keys = [key(dice, table), key(dice, table)];
    if !dice.one_in(8) {
        keys.sort();
    }
    let bounds = keys.map(|key| match dice.rng.u8(..5) {
        0 => Unbounded,
        1 | 2 => Included(key),
        _ => Excluded(key),
    });
    bounds.into()
}

fn rows_of<K: Key>(table: &impl Table<K>, bounds: &Bounds<K>) -> Vec<(K, Value)> {
    let rows = table.range(to_redb(bounds)).unwrap();
    rows.map(|row| theirs(row.unwrap())).collect()
}

/// Uses Rust's syntax for the bounds that have one.
fn range<K: Key>(rows: &Rows<'_, K>, bounds: &Bounds<K>) -> Iter<K, Bytes> {
    match (bounds.0.as_ref(), bounds.1.as_ref()) {
        (Included(from), Excluded(to)) => rows.range(from..to),
        (Included(from), Included(to)) => rows.range(from..=to),
        (Included(from), Unbounded) => rows.range(from..),
        (Unbounded, Excluded(to)) => rows.range(..to),
        (Unbounded, Included(to)) => rows.range(..=to),
        (Unbounded, Unbounded) => rows.iter(),
        bounds => rows.range(bounds),
    }
}

pub fn compare_all<K: Key>(rows: &Rows<'_, K>, table: &impl Table<K>) {
    let mut found = rows.iter().map(|row| ours(row.unwrap()));
    for row in rows_of(table, &(Unbounded, Unbounded)) {
        assert_eq!(found.next(), Some(row), "{rows:?}");
    }
    assert_eq!(found.next(), None, "{rows:?}");
    assert_eq!(rows.len().unwrap(), table.len().unwrap(), "{rows:?}");
}

/// Makes one read, and returns its iterator if it has one.
pub fn read<K: Key>(
    dice: &mut Dice,
    rows: &Rows<'_, K>,
    table: &impl Table<K>,
) -> Option<Box<dyn Walk>> {
    let (key, bounds) = (key(dice, table), bounds(dice, table));
    let matching = |is_wanted: fn(&K, &K) -> bool| {
        let mut all = rows_of(table, &(Unbounded, Unbounded));
        all.retain(|row| is_wanted(&row.0, &key));
        all
    };
    let (name, iter, expected) = match dice.rng.u8(..16) {
        0..8 => return read_at_once(dice, rows, table, &key, &bounds),
        8 => (
            format!("prefix {key:?}"),
            rows.prefix(&key),
            matching(K::has_prefix),
        ),
        9 => (
            format!("under {key:?}"),
            key.under(rows)?,
            matching(K::is_under),
        ),
        _ => (
            format!("range {bounds:?}"),
            range(rows, &bounds),
            rows_of(table, &bounds),
        ),
    };
    let name = format!("{rows:?} {name}");
    dice.note(&name);
    Some(Box::new(Walker {
        name,
        iter: Some(Either::Rows(iter)),
        left: expected.clone().into(),
        all: expected,
    }))
}

fn read_at_once<K: Key>(
    dice: &mut Dice,
    rows: &Rows<'_, K>,
    table: &impl Table<K>,
    key: &K,
    bounds: &Bounds<K>,
) -> Option<Box<dyn Walk>> {
    match dice.rng.u8(..8) {
        0..3 => {
            dice.note(format!("{rows:?} get {key:?}"));
            let expected = table.get(key.to_redb()).unwrap().map(Value::from);
            assert_eq!(rows.get(key).unwrap().map(Value), expected);
            assert_eq!(rows.contains(key).unwrap(), expected.is_some());
            let entry = rows.entry(key).unwrap();
            assert_eq!(entry.map(|entry| Value(entry.value)), expected);
        }
        3 | 4 => {
            dice.note(format!("{rows:?} len"));
            assert_eq!(rows.len().unwrap(), table.len().unwrap());
            assert_eq!(rows.is_empty().unwrap(), table.is_empty().unwrap());
        }
        5 | 6 => {
            dice.note(format!("{rows:?} first, last"));
            let (first, last) = (table.first().unwrap(), table.last().unwrap());
            assert_eq!(rows.first().unwrap().map(ours), first.map(theirs));
            assert_eq!(rows.last().unwrap().map(ours), last.map(theirs));
        }
        _ => {
            let (mut expected, mut found) = (rows_of(table, bounds), Vec::new());
            let limit = dice.rng.usize(1..expected.len() * 2 + 2);
            dice.note(format!("{rows:?} scan_bytes {bounds:?}, up to {limit}"));
            let scanned = rows.scan_bytes((bounds.0.as_ref(), bounds.1.as_ref()), |key, value| {
                let key = K::decode(Bytes::copy_from_slice(key)).unwrap();
                found.push((key, Value(Bytes::copy_from_slice(value))));
                match found.len() < limit {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
            scanned.unwrap();
            expected.truncate(limit);
            assert_eq!(found, expected);
        }
    }
    None
}

/// An open iterator, which must keep showing the rows that redb had when it was made.
pub trait Walk {
    /// Seeks, or takes some rows from the ends.
    fn advance(&mut self, dice: &mut Dice);
}

enum Either<K> {
    Rows(Iter<K, Bytes>),
    Keys(KeyIter<K>),
}

struct Walker<K> {
    name: String,
    /// It is taken to turn it into an iterator of keys.
    iter: Option<Either<K>>,
    all: Vec<(K, Value)>,
    left: VecDeque<(K, Value)>,
}

impl<K: Key> Walker<K> {
    fn seek(&mut self, key: &K, is_back: bool) {
        match (self.iter.as_mut().unwrap(), is_back) {
            (Either::Rows(rows), false) => rows.seek(key),
            (Either::Rows(rows), true) => rows.seek_back(key),
            (Either::Keys(keys), false) => keys.seek(key),
            (Either::Keys(keys), true) => keys.seek_back(key),
        }
        let is_left = |row: &&(K, Value)| row.0 == *key || (row.0 < *key) == is_back;
        self.left = self.all.iter().filter(is_left).cloned().collect();
    }

    fn step(&mut self, is_back: bool) {
        fn next<I: DoubleEndedIterator>(iter: &mut I, is_back: bool) -> Option<I::Item> {
            if is_back {
                iter.next_back()
            } else {
                iter.next()
            }
        }
        let expected = if is_back {
            self.left.pop_back()
        } else {
            self.left.pop_front()
        };
        match self.iter.as_mut().unwrap() {
            Either::Rows(rows) => {
                assert_eq!(next(rows, is_back).transpose().unwrap().map(ours), expected);
            }
            Either::Keys(keys) => {
                let expected = expected.map(|row| row.0);
                assert_eq!(next(keys, is_back).transpose().unwrap(), expected);
            }
        }
    }
}

impl<K: Key> Walk for Walker<K> {
    fn advance(&mut self, dice: &mut Dice) {
        if dice.one_in(5) {
            dice.note(format!("  keys of {}", self.name));
            self.iter = self.iter.take().map(|iter| match iter {
                Either::Rows(rows) => Either::Keys(rows.keys()),
                keys => keys,
            });
        }
        if dice.one_in(4) {
            let known = dice.rng.choice(&self.all).filter(|_| dice.rng.bool());
            let key = known.map_or_else(|| K::draw(&mut dice.rng), |row| row.0.clone());
            let is_back = dice.rng.bool();
            dice.note(format!("  seek {key:?}, back: {is_back}, in {}", self.name));
            self.seek(&key, is_back);
        }
        let steps = [dice.rng.usize(..4), self.left.len() + 2][dice.rng.usize(..2)];
        let back_percent = [0, 0, 10, 50, 100, 100][dice.rng.usize(..6)];
        dice.note(format!(
            "  {steps} steps, {back_percent} % back, in {}",
            self.name
        ));
        (0..steps).for_each(|_| self.step(dice.rng.u8(..100) < back_percent));
    }
}
