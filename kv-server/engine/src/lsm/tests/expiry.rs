//! Rows that expire go without tombstones, and never before their floor is durable.

use raft_log::vfs::sim::CrashKind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::Change;
use crate::expiry::{self, Interval, NumberIn};

const LATE: Duration = Duration::from_secs(3600);

/// The keys that start with "p" expire, and a mark's record is their floor.
fn floor_of(mark: &Mark) -> Vec<Interval> {
    let floor = u64::from_le_bytes(mark.record[..].try_into().unwrap());
    let (from, to) = ("p".into(), "q".into());
    vec![Interval {
        from,
        to,
        floor,
        number_in: NumberIn::Value,
    }]
}

fn opened(fs: &SimFs) -> LsmEngine {
    let engine = open(fs, small()).unwrap();
    assert!(engine.expire_intervals_by(Box::new(floor_of)));
    engine
}

fn expiring(until: u64) -> Bytes {
    [&expiry::header(until)[..], &[7; 40]].concat().into()
}

fn write(engine: &LsmEngine, index: u64, floor: u64, rows: &[(Bytes, Bytes)]) {
    let put = |(key, value): &(Bytes, Bytes)| (key.clone(), Change::Put(value.clone()));
    let mark = Some(Mark {
        group: GroupId(1),
        index: Index(index),
        record: Bytes::copy_from_slice(&floor.to_le_bytes()),
    });
    let changes = rows.iter().map(put).collect();
    engine.write(EngineBatch { changes, mark }).unwrap();
}

#[test]
fn expired_rows_give_their_space_back_without_a_request_and_others_stay() {
    let fs = SimFs::new(1);
    let engine = opened(&fs);
    let outside = (Bytes::from("o"), expiring(1));
    write(&engine, 1, 0, std::slice::from_ref(&outside));
    for n in 2..1000_u64 {
        let key = format!("p{}", n.wrapping_mul(7919) % 1000);
        write(&engine, n, 0, &[(key.into(), expiring(n))]);
        settle(&engine, Duration::ZERO);
    }
    engine.persist().unwrap();
    let full = engine.disk_bytes();
    write(&engine, 1000, 950, &[]);
    settle(&engine, Duration::ZERO);
    settle(&engine, LATE);
    assert!(
        engine.disk_bytes() < full / 4,
        "{} of {full}",
        engine.disk_bytes()
    );

    drop(engine);
    let engine = opened(&fs);
    engine.request_reclaim().unwrap();
    settle(&engine, LATE);
    let left = contents(&*engine.snapshot()).unwrap();
    assert_eq!(left.len(), 1 + 49);
    assert_eq!(left[&outside.0], outside.1);
}

#[test]
fn any_crash_keeps_the_rows_above_its_floor_and_revives_no_replaced_row() {
    (0..flotilla_effort::pick(4, 60, 600)).for_each(check_seed);
}

/// Each key is first written without a header. That row must not come back when the one that replaced it expires.
fn check_seed(seed: u64) {
    let (fs, mut random) = (SimFs::new(seed), StdRng::seed_from_u64(seed));
    let (mut engine, mut now) = (opened(&fs), Duration::ZERO);
    let mut states = vec![(0, BTreeMap::<Bytes, Bytes>::new())];
    for _ in 0..400 {
        let index = states.len() as u64;
        let (mut floor, mut rows) = states[states.len() - 1].clone();
        let key = Bytes::from(format!("p{}", random.random_range(0..60)));
        let value = if rows.contains_key(&key) {
            expiring(index + 1)
        } else {
            "plain".into()
        };
        if random.random_range(0..10) == 0 {
            floor = random.random_range(floor..=index);
        }
        write(&engine, index, floor, &[(key.clone(), value.clone())]);
        rows.insert(key, value);
        states.push((floor, rows));
        match random.random_range(0..40) {
            0 => {
                fs.crash(CrashKind::Power);
                engine = opened(&fs);
                states.truncate(engine.durable_index(GroupId(1)).0 as usize + 1);
            }
            1 => engine.request_persist().unwrap(),
            2 => engine.request_reclaim().unwrap(),
            3 => now += LATE,
            steps => (0..steps % 4).for_each(|_| _ = engine.step(now).unwrap()),
        }
        let (floor, rows) = &states[states.len() - 1];
        let mut found = contents(&*engine.snapshot()).unwrap();
        for (key, value) in rows {
            let has_expired = expiry::until(value).is_some_and(|until| until <= *floor);
            let row = found.remove(key);
            assert!(
                row.as_ref().map_or(has_expired, |row| row == value),
                "seed {seed}: {key:?} is {row:?}"
            );
        }
        assert!(found.is_empty(), "seed {seed}");
    }
}

#[test]
fn reclaim_rewrites_no_table_whose_rows_have_not_expired_and_damage_to_one_stops_nothing() {
    let fs = SimFs::new(1);
    let engine = opened(&fs);
    for n in 1..200_u64 {
        write(&engine, n, 5, &[(format!("p{n:03}").into(), expiring(n))]);
    }
    let tables = |engine: &LsmEngine| {
        engine.request_reclaim().unwrap();
        settle(engine, LATE);
        let mut names = names(&fs);
        names.retain(|name| name.ends_with(".tab"));
        names
    };
    let before = tables(&engine);
    assert_eq!(tables(&engine), before);

    let path = engine.shared.view.load().base.runs.last().unwrap().extents[0]
        .table
        .path();
    drop(engine);
    let file = fs.open(&path, raft_log::vfs::OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"rot", 20).unwrap();
    let engine = opened(&fs);
    for n in 200..202 {
        write(&engine, n, 6, &[]);
        engine.persist().unwrap();
        settle(&engine, Duration::ZERO);
    }
    assert!(names(&fs).iter().any(|name| name.ends_with(".suspect")));
}
