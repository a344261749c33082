//! What every engine must do, as one suite that each engine's tests instantiate with [`suite!`].
//!
//! An engine takes part with a [`Setup`], which opens it and lets it restart without a clean close.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_log::sort::ColdSort;
use raft_log::{GroupId, Index};

use super::{Change, Cursor, Engine, EngineBatch, EngineError, Mark, Pair, Snapshot};

/// The group of all batches here.
pub(crate) const GROUP: GroupId = GroupId(1);

/// Where [`batch`] records the index beside its mark.
const APPLIED: &str = "~applied";

/// An engine under test.
pub(crate) trait Setup {
    /// Its type.
    type Engine: Engine;

    /// An empty engine.
    fn open(&self) -> Self::Engine;

    /// Ends the engine without closing it, as a crash does, and opens what is left.
    fn reopen(&self, engine: Self::Engine) -> Self::Engine;
}

/// One change.
pub(crate) fn put(key: &str, value: &str) -> (Bytes, Change) {
    (
        Bytes::copy_from_slice(key.as_bytes()),
        Change::Put(Bytes::copy_from_slice(value.as_bytes())),
    )
}

/// One removal.
pub(crate) fn delete(key: &str) -> (Bytes, Change) {
    (Bytes::copy_from_slice(key.as_bytes()), Change::Delete)
}

/// A batch that brings [`GROUP`] to an index, which is in its mark's record and among its changes as well.
pub(crate) fn batch(index: u64, changes: impl IntoIterator<Item = (Bytes, Change)>) -> EngineBatch {
    let mut changes: BTreeMap<Bytes, Change> = changes.into_iter().collect();
    changes.extend([put(APPLIED, &index.to_string())]);
    EngineBatch {
        changes,
        mark: Some(mark(GROUP, index)),
    }
}

/// A mark whose record is the index as text.
pub(crate) fn mark(group: GroupId, index: u64) -> Mark {
    Mark {
        group,
        index: Index(index),
        record: index.to_string().into(),
    }
}

fn text(value: Option<Bytes>) -> Option<String> {
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

fn read(engine: &impl Engine, key: &str) -> Option<String> {
    let now = text(engine.get(key.as_bytes()).unwrap());
    assert_eq!(
        now,
        text(engine.snapshot().get(key.as_bytes()).unwrap()),
        "get and snapshot differ"
    );
    let key = key.as_bytes();
    assert_eq!(now, text(lent(|see| engine.get_with(key, see))));
    assert_eq!(now, text(lent(|see| engine.snapshot().get_with(key, see))));
    now
}

/// The value that a call of `get_with` shows. It must show one exactly if it returns true.
pub(crate) fn lent(
    get_with: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<bool, EngineError>,
) -> Option<Bytes> {
    let mut shown = Vec::new();
    let is_found = get_with(&mut |value| shown.push(Bytes::copy_from_slice(value))).unwrap();
    assert_eq!(shown.len(), usize::from(is_found));
    shown.pop()
}

/// The next pairs of a cursor, up to a count above zero, from one call.
pub(crate) fn visit(cursor: &mut dyn Cursor, count: usize) -> Vec<Pair> {
    let mut pairs = Vec::new();
    let visited = cursor.visit(&mut |key, value| {
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        pairs.len() < count
    });
    assert_eq!(visited.unwrap(), pairs.len() == count);
    pairs
}

fn applied(engine: &impl Engine) -> u64 {
    let applied = read(engine, APPLIED);
    let (_, record) = engine.snapshot_of(GROUP);
    assert_eq!(text(record), applied, "the mark is of another batch");
    applied.map_or(0, |index| index.parse().unwrap())
}

/// The pairs between two bounds.
fn scan(snapshot: &dyn Snapshot, from: Bound<&str>, to: Bound<&str>) -> Vec<(String, String)> {
    let bytes = |bound: Bound<&'static str>| bound.map(str::as_bytes);
    // The tests use literals; the leak of a few bytes keeps the signature simple.
    let fixed = |bound: Bound<&str>| bound.map(|key| &*key.to_owned().leak());
    let (from, to) = (bytes(fixed(from)), bytes(fixed(to)));
    let pair = |(key, value): Pair| (text(Some(key)).unwrap(), text(Some(value)).unwrap());
    let pairs = || snapshot.range(from, to).map(Result::unwrap).map(pair);
    let found: Vec<_> = pairs().collect();
    // The same from the back, from both ends in turn, and where the two meet at one of the first.
    assert!(pairs().rev().eq(found.iter().rev().cloned()));
    for front in [1, 2, 5] {
        let mut pairs = pairs();
        let mut both: Vec<_> = pairs.by_ref().take(front).collect();
        let behind = both.len();
        both.extend(pairs.rev());
        both[behind..].reverse();
        assert_eq!(both, found, "{front} from the front");
    }
    let mut pairs = pairs();
    let (mut front, mut back) = (Vec::new(), Vec::new());
    while front.len() + back.len() < found.len() {
        front.extend(pairs.next());
        back.extend(pairs.next_back());
    }
    assert!(pairs.next().is_none() && pairs.next_back().is_none());
    front.extend(back.into_iter().rev());
    assert_eq!(front, found);
    found
}

fn keys(snapshot: &dyn Snapshot, from: Bound<&str>, to: Bound<&str>) -> Vec<String> {
    scan(snapshot, from, to)
        .into_iter()
        .map(|(key, _)| key)
        .collect()
}

pub(crate) fn batch_becomes_visible_as_a_whole(setup: &impl Setup) {
    let engine = setup.open();
    assert_eq!(read(&engine, "a"), None);
    engine
        .write(batch(1, [put("a", "1"), put("b", "1")]))
        .unwrap();
    let before = engine.snapshot();
    engine
        .write(batch(2, [put("b", "2"), delete("a"), delete("missing")]))
        .unwrap();
    assert_eq!(
        (read(&engine, "a"), read(&engine, "b")),
        (None, Some("2".into()))
    );
    assert_eq!(text(before.get(b"a").unwrap()).as_deref(), Some("1"));
    assert_eq!(text(before.get(b"b").unwrap()).as_deref(), Some("1"));
    assert_eq!(applied(&engine), 2);
}

pub(crate) fn snapshot_is_isolated_from_writes_deletes_and_flushes(setup: &impl Setup) {
    let engine = setup.open();
    let value = |round: u64| format!("{round}-{}", "x".repeat(100));
    let mut held: Vec<(u64, std::sync::Arc<dyn Snapshot>)> = vec![(0, engine.snapshot())];
    for round in 1..=12 {
        let key = |i: u64| format!("k{i:03}");
        let puts = (0..50).map(|i| put(&key(i), &value(round)));
        let deletes = (0..50)
            .filter(|i| i % 7 == round % 7)
            .map(|i| delete(&key(i)));
        engine.write(batch(round, puts.chain(deletes))).unwrap();
        held.push((round, engine.snapshot()));
        match round % 3 {
            0 => engine.persist().unwrap(),
            1 => engine.request_persist().unwrap(),
            _ => (),
        }
    }
    for (round, snapshot) in &held {
        let pairs = scan(
            snapshot.as_ref(),
            Bound::Included("k"),
            Bound::Excluded("l"),
        );
        let expected = (0..50).filter(|i| *round > 0 && i % 7 != round % 7);
        let expected: Vec<_> = expected
            .map(|i| (format!("k{i:03}"), value(*round)))
            .collect();
        assert_eq!(pairs, expected, "round {round}");
        for i in 0..50 {
            let found = text(snapshot.get(format!("k{i:03}").as_bytes()).unwrap());
            assert_eq!(
                found,
                (*round > 0 && i % 7 != round % 7).then(|| value(*round))
            );
        }
    }
}

pub(crate) fn range_honours_all_bounds(setup: &impl Setup) {
    use Bound::{Excluded, Included, Unbounded};
    let engine = setup.open();
    for (index, keys) in [["a", "c", "e"], ["b", "d", "f"]].iter().enumerate() {
        let changes: BTreeMap<_, _> = keys.iter().map(|key| put(key, "v")).collect();
        engine
            .write(EngineBatch {
                changes,
                mark: None,
            })
            .unwrap();
        if index == 0 {
            engine.persist().unwrap();
        }
    }
    engine
        .write(EngineBatch {
            changes: [delete("c"), put("bb", "v")].into(),
            mark: None,
        })
        .unwrap();
    let all = ["a", "b", "bb", "d", "e", "f"];
    let snapshot = engine.snapshot();
    let ends = ["", "a", "b", "ba", "bb", "c", "d", "f", "g"];
    let kinds = [Included, Excluded, |_| Unbounded];
    for low in ends {
        for high in ends {
            for from in kinds.map(|kind| kind(low)) {
                for to in kinds.map(|kind| kind(high)) {
                    let inside = |key: &&str| {
                        let above = match from {
                            Included(bound) => *key >= bound,
                            Excluded(bound) => *key > bound,
                            Unbounded => true,
                        };
                        let below = match to {
                            Included(bound) => *key <= bound,
                            Excluded(bound) => *key < bound,
                            Unbounded => true,
                        };
                        above && below
                    };
                    let expected: Vec<&str> = all.iter().copied().filter(inside).collect();
                    assert_eq!(
                        keys(snapshot.as_ref(), from, to),
                        expected,
                        "{from:?} {to:?}"
                    );
                }
            }
        }
    }
}

pub(crate) fn cursor_resumes_in_both_directions_and_outlives_its_snapshot(setup: &impl Setup) {
    let engine = setup.open();
    let key = |n: u64| format!("k{n:02}");
    let puts =
        |step: usize, value: &'static str| (0..60).step_by(step).map(move |n| put(&key(n), value));
    engine
        .write(batch(1, puts(1, "a value in a table")))
        .unwrap();
    engine.persist().unwrap();
    let deletes = (20..45).map(|n| delete(&key(n)));
    engine.write(batch(2, puts(7, "").chain(deletes))).unwrap();
    let snapshot = engine.snapshot();
    let all = snapshot.range(Bound::Unbounded, Bound::Unbounded);
    let all: Vec<Pair> = all.map(Result::unwrap).collect();
    assert_eq!(all.len(), 36);
    let ends = ["", "k07", "k071", "k20", "k44", "k59", "l"];
    let mut cursors = Vec::new();
    for (from, to) in ends.iter().flat_map(|from| ends.map(|to| (*from, to))) {
        for (is_backward, count) in [
            (false, 1),
            (true, 1),
            (false, 4),
            (true, 4),
            (false, 99),
            (true, 99),
        ] {
            let mut expected = all.clone();
            expected.retain(|(key, _)| *key >= from && *key < to);
            if is_backward {
                expected.reverse();
            }
            let cursor = snapshot.cursor(from.as_bytes(), to.as_bytes(), is_backward);
            cursors.push((cursor, count, expected));
        }
    }
    drop(snapshot);
    engine.write(batch(3, puts(2, "later"))).unwrap();
    engine.drop_range(b"k", b"k30").unwrap();
    for (mut cursor, count, expected) in cursors {
        for chunk in expected.chunks(count).chain([&[][..]; 2]) {
            assert_eq!(visit(&mut *cursor, count), chunk);
        }
    }
}

pub(crate) fn delete_hides_older_values_wherever_they_are(setup: &impl Setup) {
    let engine = setup.open();
    engine
        .write(batch(1, [put("a", "1"), put("b", "1"), put("c", "1")]))
        .unwrap();
    engine.persist().unwrap();
    engine.write(batch(2, [delete("a")])).unwrap();
    assert_eq!(read(&engine, "a"), None);
    engine.persist().unwrap();
    assert_eq!(read(&engine, "a"), None);
    engine
        .write(batch(3, [put("a", "3"), delete("b")]))
        .unwrap();
    assert_eq!(read(&engine, "a").as_deref(), Some("3"));
    engine.persist().unwrap();
    assert_eq!(read(&engine, "b"), None);
    let snapshot = engine.snapshot();
    let found = keys(snapshot.as_ref(), Bound::Unbounded, Bound::Excluded("~"));
    assert_eq!(found, ["a", "c"]);
}

pub(crate) fn persist_makes_the_applied_index_durable(setup: &impl Setup) {
    let engine = setup.open();
    engine.persist().unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(0));
    engine.write(batch(1, [put("a", "1")])).unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(0));
    engine.persist().unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(1));
    assert_eq!(engine.durable_index(GroupId(9)), Index(0));
    let other = EngineBatch {
        changes: [put("b", "1")].into(),
        mark: Some(mark(GroupId(9), 70)),
    };
    engine.write(other).unwrap();
    engine.write(batch(2, [put("a", "2")])).unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(1));
    engine.persist().unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(2));
    assert_eq!(engine.durable_index(GroupId(9)), Index(70));
    let engine = setup.reopen(engine);
    assert_eq!(engine.durable_index(GROUP), Index(2));
    assert_eq!(engine.durable_index(GroupId(9)), Index(70));
    assert_eq!(read(&engine, "a").as_deref(), Some("2"));
    engine.close().unwrap();
    engine.close().unwrap();
}

pub(crate) fn mark_is_that_of_its_batch(setup: &impl Setup) {
    let engine = setup.open();
    assert_eq!(engine.snapshot_of(GROUP).1, None);
    assert_eq!(engine.marks(), []);
    engine.write(batch(1, [put("a", "1")])).unwrap();
    let unmarked = EngineBatch {
        mark: None,
        ..batch(0, [put("a", "2")])
    };
    engine.write(unmarked).unwrap();
    let other = EngineBatch {
        changes: [].into(),
        mark: Some(mark(GroupId(9), 70)),
    };
    engine.write(other).unwrap();
    let (held, record) = engine.snapshot_of(GROUP);
    assert_eq!(text(record).as_deref(), Some("1"));
    assert_eq!(text(held.get(b"a").unwrap()).as_deref(), Some("2"));
    engine.persist().unwrap();
    engine.write(batch(2, [put("a", "3")])).unwrap();
    assert_eq!(text(held.get(b"a").unwrap()).as_deref(), Some("2"));
    drop(held);
    let marks = |engine: &_| {
        let mut marks = Engine::marks(engine);
        marks.cold_sort_by_key(|mark| mark.group);
        marks
    };
    assert_eq!(marks(&engine), [mark(GROUP, 2), mark(GroupId(9), 70)]);
    engine.persist().unwrap();
    let engine = setup.reopen(engine);
    assert_eq!(marks(&engine), [mark(GROUP, 2), mark(GroupId(9), 70)]);
    assert_eq!(applied(&engine), 2);
}

/// A reader beside the writer finds the mark of the batch that its snapshot ends with.
pub(crate) fn snapshot_and_mark_belong_together(setup: &impl Setup) {
    const BATCHES: u64 = 4_000;
    let engine = setup.open();
    let read = || {
        // The first batch that a reader sees counts, so that one that starts late still races with the writer.
        let mut end = None;
        loop {
            let (snapshot, record) = engine.snapshot_of(GROUP);
            let index = text(snapshot.get(APPLIED.as_bytes()).unwrap());
            assert_eq!(text(record), index);
            let index: u64 = index.map_or(0, |index| index.parse().unwrap());
            if index >= *end.get_or_insert(index + BATCHES) {
                return;
            }
        }
    };
    let mut index = 0;
    std::thread::scope(|scope| {
        let readers = [(); 2].map(|()| scope.spawn(read));
        while !readers.iter().all(|reader| reader.is_finished()) {
            index += 1;
            engine.write(batch(index, [put("a", "1")])).unwrap();
        }
    });
    assert_eq!(applied(&engine), index);
}

/// Each batch moves an amount between two accounts, so that their sum tells whether a batch was split.
pub(crate) fn reopen_finds_the_state_of_one_batch(setup: &impl Setup) {
    const ACCOUNTS: u64 = 40;
    const TOTAL: u64 = 1000 * ACCOUNTS;
    let name = |account: u64| format!("account{account:02}");
    let mut engine = setup.open();
    let mut states: Vec<Vec<u64>> = vec![vec![1000; 40]];
    engine
        .write(batch(1, (0..ACCOUNTS).map(|i| put(&name(i), "1000"))))
        .unwrap();
    states.push(states[0].clone());
    for restart in 1..=4_u64 {
        let mut floor = engine.durable_index(GROUP).0;
        for step in 0..250_u64 {
            let index = states.len() as u64;
            let mut state = states.last().unwrap().clone();
            let (from, to) = (
                (index * 7 + restart) % ACCOUNTS,
                (index * 11 + 3) % ACCOUNTS,
            );
            let amount = state[from as usize].min(index % 13);
            state[from as usize] -= amount;
            state[to as usize] += amount;
            let filler = put(&format!("filler{index:06}"), &"f".repeat(200));
            let moved = [from, to].map(|i| put(&name(i), &state[i as usize].to_string()));
            engine
                .write(batch(index, moved.into_iter().chain([filler])))
                .unwrap();
            states.push(state);
            match step % 60 {
                20 => {
                    engine.persist().unwrap();
                    floor = index;
                }
                45 => engine.request_persist().unwrap(),
                _ => (),
            }
        }
        engine = setup.reopen(engine);
        let at = applied(&engine);
        assert!(
            at >= floor,
            "batch {floor} was durable, but batch {at} is the newest"
        );
        assert_eq!(engine.durable_index(GROUP), Index(at));
        let found: Vec<u64> = (0..ACCOUNTS)
            .map(|i| read(&engine, &name(i)).unwrap().parse().unwrap())
            .collect();
        assert_eq!(found, states[at as usize], "batch {at} is not whole");
        assert_eq!(found.iter().sum::<u64>(), TOTAL);
        states.truncate(at as usize + 1);
        let fillers = engine.snapshot();
        let fillers = keys(
            fillers.as_ref(),
            Bound::Included("filler"),
            Bound::Excluded("filles"),
        );
        assert_eq!(fillers.len() as u64, at - 1);
    }
}

pub(crate) fn readers_see_whole_batches_during_writes_and_flushes(setup: &impl Setup) {
    let engine = setup.open();
    let names = ["a", "m", "x"];
    let last = flotilla_effort::pick(600, 1_000, 3_000);
    let write = |index: u64| {
        let same = names.map(|name| put(name, &index.to_string()));
        let filler = put(&format!("n{:04}", index % 500), &"f".repeat(100));
        engine
            .write(batch(index, same.into_iter().chain([filler])))
            .unwrap();
    };
    write(1);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut newest = 0;
                let mut rounds = 0;
                while !done.load(Ordering::Acquire) || rounds < 5 {
                    let snapshot = engine.snapshot();
                    let found = names.map(|name| text(snapshot.get(name.as_bytes()).unwrap()));
                    assert!(
                        found
                            .iter()
                            .all(|value| *value == found[0] && value.is_some())
                    );
                    let (from, to) = (Bound::Included(&b"a"[..]), Bound::Unbounded);
                    let scanned: BTreeMap<Bytes, Bytes> =
                        snapshot.range(from, to).map(Result::unwrap).collect();
                    for name in names {
                        let value = scanned.get(name.as_bytes()).cloned();
                        assert_eq!(text(value), found[0]);
                    }
                    let index: u64 = found[0].as_ref().unwrap().parse().unwrap();
                    assert!(index >= newest, "the past came back");
                    newest = index;
                    let now: u64 = text(engine.get(b"m").unwrap()).unwrap().parse().unwrap();
                    assert!(now >= index, "a get is older than an earlier snapshot");
                    rounds += 1;
                }
            });
        }
        for index in 2..=last {
            write(index);
            if index % 200 == 0 {
                engine.request_persist().unwrap();
            }
        }
        engine.persist().unwrap();
        done.store(true, Ordering::Release);
    });
    assert_eq!(read(&engine, "x"), Some(last.to_string()));
}

pub(crate) fn drop_range_and_deletes_empty_only_the_range(setup: &impl Setup) {
    let mut engine = setup.open();
    let mut index = 0;
    for prefix in ["a", "b", "c"] {
        for i in 0..300 {
            index += 1;
            let key = format!("{prefix}{i:04}");
            engine
                .write(batch(index, [put(&key, &"v".repeat(150))]))
                .unwrap();
        }
    }
    engine.persist().unwrap();
    engine.drop_range(b"b", b"c").unwrap();
    let snapshot = engine.snapshot();
    let left = keys(
        snapshot.as_ref(),
        Bound::Included("b"),
        Bound::Excluded("c"),
    );
    engine
        .write(batch(index + 1, left.iter().map(|key| delete(key))))
        .unwrap();
    engine.persist().unwrap();
    engine = setup.reopen(engine);
    let snapshot = engine.snapshot();
    assert!(
        keys(
            snapshot.as_ref(),
            Bound::Included("b"),
            Bound::Excluded("c")
        )
        .is_empty()
    );
    assert_eq!(
        keys(
            snapshot.as_ref(),
            Bound::Included("a"),
            Bound::Excluded("b")
        )
        .len(),
        300
    );
    assert_eq!(
        keys(
            snapshot.as_ref(),
            Bound::Included("c"),
            Bound::Excluded("d")
        )
        .len(),
        300
    );
    assert_eq!(read(&engine, "b0000"), None);
    assert_eq!(applied(&engine), index + 1);
}

/// Instantiates the suite for a [`Setup`] that has a `Default`-like unit expression.
macro_rules! suite {
    ($setup:expr) => {
        $crate::conformance::suite!($setup;
            batch_becomes_visible_as_a_whole,
            snapshot_is_isolated_from_writes_deletes_and_flushes,
            range_honours_all_bounds,
            cursor_resumes_in_both_directions_and_outlives_its_snapshot,
            delete_hides_older_values_wherever_they_are,
            persist_makes_the_applied_index_durable,
            mark_is_that_of_its_batch,
            snapshot_and_mark_belong_together,
            reopen_finds_the_state_of_one_batch,
            readers_see_whole_batches_during_writes_and_flushes,
            drop_range_and_deletes_empty_only_the_range,
        );
    };
    ($setup:expr; $($name:ident,)*) => {
        $(
            #[test]
            fn $name() {
                $crate::conformance::$name(&$setup);
            }
        )*
    };
}
pub(crate) use suite;
