//! Live rows and the past against a map of all versions, with late writes, aborts, and rows of an earlier format.

use super::*;
use crate::mvcc::read::Read as _;
use crate::state::codec::{PREFIX, RANGE_LIVE, RANGE_PAST, RANGE_VERSION};
use crate::state::snapshot::Content;
use flotilla_engine::{Change as Row, EngineBatch};

/// The versions in a range's snapshot.
fn canonical(range: &Range) -> Vec<(Bytes, Bytes)> {
    let mut bytes = Vec::new();
    range.machine.cut().write(&mut bytes).unwrap();
    let (mut content, _) = Content::open_with(&bytes[..]).unwrap();
    let rows = std::iter::from_fn(|| content.next().unwrap());
    let versions = rows.filter(|(table, ..)| *table == RANGE_VERSION);
    versions.map(|(_, key, record)| (key, record)).collect()
}

/// Puts the versions back into table 16, and lets a crash stop their conversion after some batches.
fn from_earlier_format(range: &Range, random: &mut StdRng) -> Range {
    let (snapshot, record) = range.engine.snapshot_of(FIRST_RANGE);
    let keys = RangeMeta::decode(record.unwrap()).unwrap().keys();
    let is_kept = |(key, _): &(Bytes, Bytes)| ![RANGE_LIVE, RANGE_PAST].contains(&key[0]);
    let kept = snapshot
        .scan(&[0], &[255])
        .map(Result::unwrap)
        .filter(is_kept);
    let old = canonical(range).into_iter();
    let old = old.map(|(key, record)| (keys.with_rest(RANGE_VERSION, &key), record));
    let changes = kept.chain(old).map(|(key, record)| (key, Row::Put(record)));
    let (changes, mark) = (changes.collect(), range.engine.marks().pop());
    let engine = MemoryEngine::new();
    engine.write(EngineBatch { changes, mark }).unwrap();
    engine.persist().unwrap();
    convert(&engine).unwrap();
    let engine = engine.crash(random.random_range(0..=engine.unpersisted()));
    let converted = Range::open(Arc::new(engine));
    assert_eq!(canonical(&converted), canonical(range));
    assert_eq!(converted.rows(), range.rows());
    converted
}

fn check(seed: u64) {
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    range.apply(range.term, Command::Begin(Span::default()));
    // A replica that applies the same entries one by one, and never trims.
    let mut untrimmed = Range::open(Arc::new(MemoryEngine::new()));
    untrimmed.apply(range.term, Command::Begin(Span::default()));
    let (mut history, mut floor, mut open) = (History::new(), Timestamp::ZERO, Vec::new());
    let mut free: Vec<u64> = (1..400).collect();
    for _ in 0..50 {
        let mut commands = Vec::new();
        for _ in 0..random.random_range(1..4) {
            commands.push(match random.random_range(0..20) {
                0 => {
                    let limit = open
                        .iter()
                        .map(|at: &Timestamp| at.0)
                        .fold(free[0], u64::min);
                    floor = floor.max(Timestamp(random.random_range(0..limit)));
                    Command::Trim {
                        floor,
                        forgotten: floor,
                    }
                }
                1..6 if !open.is_empty() => {
                    let at = open.swap_remove(random.random_range(0..open.len()));
                    let is_committed = random.random_range(0..3) == 0;
                    for versions in history.values_mut().filter(|_| !is_committed) {
                        versions.remove(&at);
                    }
                    Command::Settle { at, is_committed }
                }
                drawn => {
                    let at = Timestamp(free.remove(random.random_range(0..4)));
                    let mut changes = Vec::new();
                    for key in KEYS.map(Bytes::from_static) {
                        if random.random_range(0..3) == 0 {
                            // Long values are stored apart.
                            let value = Bytes::from(stretch(
                                &at.0.to_string().repeat(random.random_range(0..3)),
                            ));
                            let value = (random.random_range(0..5) > 1).then_some(value);
                            history
                                .entry(key.clone())
                                .or_default()
                                .insert(at, value.clone());
                            changes.push(Change { key, value });
                        }
                    }
                    let attempt = Attempt {
                        anchor: "z".into(),
                        at,
                    };
                    open.extend((drawn < 12).then_some(at));
                    match drawn < 12 {
                        true => Command::Stage {
                            attempt,
                            changes,
                            record: None,
                        },
                        false => Command::Write {
                            at,
                            changes,
                            request: None,
                        },
                    }
                }
            });
        }
        for command in commands.clone() {
            untrimmed.apply(range.term, command);
        }
        range.apply_all(range.term, commands);
        match random.random_range(0..30) {
            0..3 => range.rest(),
            3 => range = Range::open(Arc::clone(&range.engine)),
            4 => range = copied(&range),
            5 => range = from_earlier_format(&range, &mut random),
            _ => {}
        }
        assert_eq!(range.hash(), untrimmed.hash());
        let view = range.store.view().unwrap();
        for below in [
            random.random_range(floor.0 + 1..=free[0]),
            free[0],
            free[2],
            free[4] + 1,
        ] {
            let (below, span) = (Timestamp(below), span(&mut random));
            assert_eq!(
                range.scan(&span, below),
                expected(&history, &span, below),
                "{span:?} below {below}"
            );
            for (key, versions) in &history {
                let value = versions
                    .range(..below)
                    .next_back()
                    .and_then(|(_, value)| value.clone());
                assert_eq!(
                    view.get(key, below).unwrap().map(|found| found.value),
                    value
                );
                assert_eq!(view.has(key, below), Ok(versions.contains_key(&below)));
            }
        }
    }
    for at in open {
        range.apply(
            range.term,
            Command::Settle {
                at,
                is_committed: true,
            },
        );
    }
    let floor = Timestamp(1_000);
    range.apply(
        range.term,
        Command::Trim {
            floor,
            forgotten: floor,
        },
    );
    range.rest();
    let live = expected(&history, &Span::default(), Timestamp::MAX);
    assert_eq!(canonical(&range).len(), live.len());
    assert_eq!(range.rows(), rows_of(&live));
}

#[test]
fn reads_find_what_a_map_of_all_versions_has() {
    seeds(300).for_each(check);
}

/// The head of a queue costs the same however many jobs are done, also for a read that is a moment old.
#[test]
fn recent_scan_reads_no_deleted_key_but_those_deleted_since() {
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    let job = |n: u64| Bytes::from(format!("job{n:02}"));
    for n in 1..=20 {
        let change = |n, value| Change { key: job(n), value };
        let changes = vec![change(n - 1, None), change(n, Some("v".into()))];
        range.apply(
            range.term,
            Command::Write {
                at: Timestamp(n),
                changes,
                request: None,
            },
        );
    }
    // Any look at the history of the earlier jobs fails from here on.
    let snapshot = range.engine.snapshot();
    let past = snapshot
        .scan(&[RANGE_PAST], &[RANGE_PAST + 1])
        .map(|pair| pair.unwrap().0);
    let early = past.filter(|key| key[PREFIX..] < job(19)[..]);
    let changes = early.map(|key| (key, Row::Put(Bytes::new()))).collect();
    range
        .engine
        .write(EngineBatch {
            changes,
            mark: None,
        })
        .unwrap();
    for (below, head) in [(21, 20), (20, 19)] {
        assert_eq!(
            range.scan(&Span::default(), Timestamp(below)),
            [(job(head), "v".into())]
        );
    }
    let view = range.store.view().unwrap();
    assert!(
        view.scan(&Span::default(), Timestamp(5), &mut |_| true)
            .is_err()
    );
}
