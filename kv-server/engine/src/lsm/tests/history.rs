//! History in runs of its own: against a map, and what it costs.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::BytesMut;
use raft_log::vfs::sim::{CrashKind, Rng};

use super::crash::crashed;
use super::*;
use crate::Change;
use crate::expiry::{Interval, NumberIn, put_short_header};
use crate::lsm::parity::without_parity;
use crate::lsm::planner::HISTORY_RUNS_MAX;
use crate::lsm::tree::tables;

const GROUP: GroupId = GroupId(1);
const LATE: Duration = Duration::from_secs(3600);
/// The first bytes of the keys that expire. A mark's record has their floors.
const SPACES: [(u8, NumberIn); 3] = [
    (b'p', NumberIn::Value),
    (b'q', NumberIn::Value),
    (b'r', NumberIn::Key),
];

fn floors_of(mark: &Mark) -> Vec<Interval> {
    let floors = SPACES.into_iter().zip(mark.record.as_chunks().0);
    floors
        .map(|((first, number_in), floor)| Interval {
            from: vec![first].into(),
            to: vec![first + 1].into(),
            floor: u64::from_le_bytes(*floor),
            number_in,
        })
        .collect()
}

fn opened(fs: &SimFs) -> LsmEngine {
    let engine = open(fs, small()).unwrap();
    engine.expire_intervals_by(Box::new(floors_of));
    engine
}

fn mark(index: u64, floors: &[u64]) -> Mark {
    Mark {
        group: GROUP,
        index: Index(index),
        record: floors
            .iter()
            .flat_map(|floor| floor.to_le_bytes())
            .collect(),
    }
}

fn write(engine: &LsmEngine, mark: Mark, changes: BTreeMap<Bytes, Change>) {
    engine
        .write(EngineBatch {
            changes,
            mark: Some(mark),
        })
        .unwrap();
}

fn expiring(until: u64, rng: &mut Rng) -> Change {
    let (mut value, mut random) = (BytesMut::new(), [0; 60]);
    put_short_header(&mut value, until);
    rng.fill(&mut random);
    value.extend_from_slice(&random);
    Change::Put(value.freeze())
}

#[derive(Clone, Default)]
struct Model {
    floors: [u64; 3],
    rows: BTreeMap<Bytes, Bytes>,
}

impl Model {
    /// Only rows may be missing that have expired, or have a number up to `skipped`.
    fn check(&self, snapshot: &dyn Snapshot, skipped: u64) {
        let (mut found, floors) = (
            contents(snapshot).unwrap(),
            floors_of(&mark(0, &self.floors)),
        );
        for (key, value) in &self.rows {
            let floor = floors.iter().find(|floor| floor.from[0] == key[0]);
            let may_lack = floor.is_some_and(|floor| {
                floor
                    .number(key, value)
                    .is_some_and(|number| number <= floor.floor.max(skipped))
            });
            let row = found.remove(key);
            assert_eq!(snapshot.get(key).unwrap(), row);
            assert!(
                row.as_ref().map_or(may_lack, |row| row == value),
                "{key:?} is {row:?}"
            );
        }
        assert_eq!(found, BTreeMap::new());
    }
}

/// Any row may replace any other. The power fails within each kind of background work.
fn check_seed(seed: u64) {
    println!("seed {seed}");
    let (fs, mut rng) = (SimFs::new(seed), Rng::new(seed));
    let (mut engine, mut now, mut states) = (opened(&fs), Duration::ZERO, vec![Model::default()]);
    for round in 0..120 {
        let (index, mut model) = (states.len() as u64, states[states.len() - 1].clone());
        let mut changes = BTreeMap::new();
        for _ in 0..3 {
            let key = match b"appqqrz"[rng.below(7) as usize] {
                b'r' => [&b"r"[..], &index.to_be_bytes()].concat(),
                first => vec![first, rng.below(12) as u8],
            };
            let change = match rng.below(16) {
                0 => Change::Delete,
                1 => Change::Put("plain".into()),
                2 => expiring(index + 40, &mut rng),
                _ => expiring(index, &mut rng),
            };
            match &change {
                Change::Put(value) => model.rows.insert(key.clone().into(), value.clone()),
                Change::Delete => model.rows.remove(&key[..]),
            };
            changes.insert(key.into(), change);
        }
        if let Some(floor) = model.floors.get_mut(rng.below(12) as usize) {
            *floor += rng.below(index - *floor + 1);
        }
        write(&engine, mark(index, &model.floors), changes);
        if rng.chance(1, 30) {
            let (from, to) = ([b'p', rng.below(12) as u8], [b'q', rng.below(6) as u8]);
            engine.drop_range(&from, &to).unwrap();
            model
                .rows
                .retain(|key, _| key[..] < from[..] || key[..] >= to[..]);
        }
        states.push(model);
        match rng.below(30) {
            0 => {
                fs.crash(CrashKind::Power);
                engine = opened(&fs);
                states.truncate(engine.durable_index(GROUP).0 as usize + 1);
            }
            1 | 2 => {
                fs.fail_after(rng.below(30));
                engine.request_persist().unwrap();
                while engine.step(now).unwrap_or(false) {}
                fs.crash(CrashKind::Power);
                let durable = std::mem::replace(&mut engine, opened(&fs)).durable_index(GROUP);
                assert!(engine.durable_index(GROUP) >= durable);
                states.truncate(engine.durable_index(GROUP).0 as usize + 1);
            }
            3 => engine.request_reclaim().unwrap(),
            4 => now += LATE,
            5..12 => engine.persist().unwrap(),
            steps => (0..steps % 6).for_each(|_| _ = engine.step(now).unwrap()),
        }
        // Frequent reads would pay for merges, and leave one run.
        if round % 4 == 3 {
            let (model, snapshot, until) = (
                &states[states.len() - 1],
                engine.snapshot(),
                rng.below(index),
            );
            if let Some(partial) = snapshot.without_history(b"", b"\xff", until) {
                model.check(&*partial, until);
            }
            model.check(&*snapshot, 0);
        }
    }
    settle(&engine, now + LATE);
}

#[test]
fn random_writes_drops_and_crashes_lose_only_expired_rows_and_revive_none() {
    let only = flotilla_effort::number("FLOTILLA_SEED");
    only.map_or(0..flotilla_effort::pick(4, 20, 1_000), |seed| {
        seed..seed + 1
    })
    .for_each(check_seed);
}

/// Flushes ten versions that expire at `round`, and overwrites ten live rows.
fn overwrite(engine: &LsmEngine, round: u64, floor: u64) {
    let mut rng = Rng::new(round);
    let keys = (0..10).flat_map(|n| [vec![b'p', n, round as u8], vec![b'z', n]]);
    let changes = keys
        .map(|key| (key.into(), expiring(round, &mut rng)))
        .collect();
    write(engine, mark(round, &[floor, 0, 0]), changes);
    engine.persist().unwrap();
    settle(engine, Duration::ZERO);
}

fn history_tables(engine: &LsmEngine) -> BTreeSet<u64> {
    let view = engine.shared.view.load();
    tables(crate::lsm::history::split(&view.base.runs).1)
        .into_keys()
        .collect()
}

#[test]
fn history_is_written_once_and_expires_as_whole_files_also_after_a_restart() {
    let (mut fs, mut written) = (SimFs::new(1), BTreeSet::new());
    for round in 1..=20 {
        let engine = opened(&fs);
        overwrite(&engine, round, round.saturating_sub(8));
        written.extend(history_tables(&engine));
        assert_eq!(history_tables(&engine).len() as u64, round.min(8));
        assert_eq!(written.len() as u64, round);
        assert_eq!(engine.shared.view.load().base.main().len(), 1);
        fs = crashed(&fs, CrashKind::Power, round);
    }
}

#[test]
fn history_that_never_expires_keeps_its_runs_bounded() {
    let engine = opened(&SimFs::new(1));
    for round in 1..=60 {
        overwrite(&engine, round, 0);
        let base = &engine.shared.view.load().base;
        assert!(base.runs.len() - base.main().len() <= HISTORY_RUNS_MAX);
    }
    assert_eq!(contents(&*engine.snapshot()).unwrap().len(), 610);
}

#[test]
fn idle_keyspace_does_not_keep_the_expired_rows_of_a_shared_table() {
    let (engine, mut rng) = (opened(&SimFs::new(1)), Rng::new(1));
    let keys = (0..20).map(|n| vec![if n == 0 { b'p' } else { b'q' }, n]);
    write(
        &engine,
        mark(1, &[0, 0]),
        keys.map(|key| (key.into(), expiring(1, &mut rng)))
            .collect(),
    );
    engine.persist().unwrap();
    assert_eq!(history_tables(&engine).len(), 1);
    write(&engine, mark(2, &[0, 1]), BTreeMap::new());
    engine.persist().unwrap();
    settle(&engine, LATE);
    assert_eq!(contents(&*engine.snapshot()).unwrap().len(), 1);
    assert!(without_parity(engine.disk_bytes()) < 300);
}

#[test]
fn history_that_was_merged_before_the_floors_were_known_still_expires() {
    let fs = SimFs::new(1);
    (1..4).for_each(|round| overwrite(&opened(&fs), round, 0));
    let engine = open(&fs, small()).unwrap();
    engine.request_reclaim().unwrap();
    settle(&engine, Duration::ZERO);
    engine.expire_intervals_by(Box::new(floors_of));
    overwrite(&engine, 4, 4);
    assert!(history_tables(&engine).is_empty());
}

#[test]
fn reclaim_frees_deleted_history_whose_floor_is_gone() {
    let engine = opened(&SimFs::new(1));
    (1..4).for_each(|round| overwrite(&engine, round, 0));
    let keys = contents(&*engine.snapshot()).unwrap().into_keys();
    write(
        &engine,
        mark(4, &[]),
        keys.map(|key| (key, Change::Delete)).collect(),
    );
    engine.request_reclaim().unwrap();
    settle(&engine, LATE);
    assert_eq!(engine.disk_bytes(), 0);
}

/// The library's rows and memtable, at a hundredth of a million keys.
#[test]
fn fill_and_overwrites_in_a_burst_write_each_live_row_a_few_times() {
    const KEYS: u64 = 10_000;
    let options = LsmOptions {
        memtable_bytes: 236 << 10,
        table_bytes: 82 << 10,
        ..LsmOptions::default()
    };
    let (engine, mut rng) = (open(&SimFs::new(1), options).unwrap(), Rng::new(1));
    engine.expire_intervals_by(Box::new(floors_of));
    let mut written = BTreeMap::new();
    for (is_fill, copies_max) in [(true, 1.9), (false, 2.7)] {
        let before: u64 = written.values().sum();
        for batch in 0..KEYS / 100 {
            let (index, mut changes) =
                (1 + batch + if is_fill { 0 } else { KEYS }, BTreeMap::new());
            let record = vec![0; if is_fill { 2_100 } else { 3_300 }];
            changes.insert(
                [&b"r"[..], &index.to_be_bytes()].concat().into(),
                Change::Put(record.into()),
            );
            for n in 0..100 {
                let n = if is_fill {
                    (batch * 100 + n) * 7_919 % KEYS
                } else {
                    rng.below(KEYS)
                };
                let key = format!("z{n:028}");
                if let Some(old) = engine.get(key.as_bytes()).unwrap() {
                    let version = [&crate::expiry::header(index)[..], &old[6..]].concat();
                    changes.insert(
                        format!("p{n:028}{index:010}").into(),
                        Change::Put(version.into()),
                    );
                }
                changes.insert(key.into(), Change::Put(vec![1; 108].into()));
            }
            write(&engine, mark(index, &[0, 0, 0]), changes);
            while engine.step(Duration::ZERO).unwrap() {
                let main = tables(engine.shared.view.load().base.main());
                let sizes = main
                    .values()
                    .map(|it| (it.id, without_parity(it.file_bytes())));
                written.extend(sizes);
            }
        }
        let copies = (written.values().sum::<u64>() - before) as f64 / (122 * KEYS) as f64;
        assert!(copies < copies_max, "{copies} copies");
    }
}

#[test]
fn flush_decodes_only_the_changed_marks_and_keeps_the_other_floors() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);
    let (mut rng, mut model, mut index) = (Rng::new(1), BTreeMap::new(), 0);
    let fs = SimFs::new(1);
    // The second start finds marks, and flushes once before the floors are registered.
    for _ in 0..2 {
        let engine = open(&fs, small()).unwrap();
        for round in 0..50 {
            if round == 1 {
                engine.expire_intervals_by(Box::new(|mark| {
                    DECODED.fetch_add(1, Ordering::Relaxed);
                    let mut floors = floors_of(mark);
                    for floor in &mut floors {
                        floor.from = vec![floor.from[0], mark.group.0 as u8].into();
                        floor.to = vec![floor.from[0], floor.from[1] + 1].into();
                    }
                    floors
                }));
            }
            let before = DECODED.load(Ordering::Relaxed);
            for _ in 0..3 {
                index += 1;
                let group = GroupId(1 + rng.below(100));
                let floors = vec![index; rng.below(4) as usize];
                let changed = Mark {
                    group,
                    ..mark(index, &floors)
                };
                write(&engine, changed, BTreeMap::new());
                model.insert(group.0 as u8, floors);
            }
            engine.persist().unwrap();
            settle(&engine, Duration::ZERO);
            if round == 0 {
                continue;
            }
            assert!(round == 1 || DECODED.load(Ordering::Relaxed) - before <= 6);
            let floors = engine.shared.files.floors.load();
            let found = floors.iter().map(|one| (one.from.to_vec(), one.floor));
            let expected = model.iter().flat_map(|(group, floors)| {
                let spaces = SPACES.iter().zip(floors);
                spaces.map(|((first, _), floor)| (vec![*first, *group], *floor))
            });
            assert_eq!(
                Vec::from_iter(found),
                Vec::from_iter(BTreeMap::from_iter(expected))
            );
        }
        engine.close().unwrap();
    }
}
