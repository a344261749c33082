//! Compares the write buffer and the queue with copies in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_sql_store::Direction;
use flotilla_sql_store::memory::MemoryStore;
use flotilla_sql_types::Value;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Buffer, Records, Snapshot, Spill};
use crate::txn::Limits;

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn spill(keys: usize) -> Spill {
    let limits = Limits {
        large_keys: Some(keys),
        ..Limits::default()
    };
    Spill::new(Arc::new(MemoryStore::new()), None, limits, Arc::default())
}

fn random(seed: usize) -> impl FnMut(usize) -> usize {
    let mut count = 0_u64;
    move |bound| {
        count += 1;
        xxh3_64_with_seed(&count.to_le_bytes(), seed as u64) as usize % bound
    }
}

fn scan(
    buffer: &mut Buffer,
    snapshot: &Snapshot,
    [start, end]: &[Vec<u8>; 2],
    direction: Direction,
) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    buffer.sort(snapshot);
    let (mut scan, mut found) = (snapshot.scan(direction), Vec::new());
    buffer.open(&mut scan, start, end).unwrap();
    while let Some(entry) = scan.entry() {
        found.push((entry.key.to_vec(), entry.value.map(<[u8]>::to_vec)));
        scan.advance().unwrap();
    }
    if direction == Direction::Backward {
        found.reverse();
    }
    found
}

#[test]
fn every_live_snapshot_keeps_its_writes_through_spills_merges_and_rollbacks() {
    for seed in 0..flotilla_effort::pick(48, 96, 20_000) {
        let (spill, mut below, is_temporary) =
            (spill([3, 5, 30][seed % 3]), random(seed), seed % 2 == 0);
        let mut buffer = if is_temporary {
            Buffer::for_temporary_tables()
        } else {
            Buffer::default()
        };
        let (mut now, mut saved) = ((Snapshot::default(), Model::new()), Vec::new());
        let keys = 2 + below(60);
        for step in 0..500_u32 {
            // The keys of the last storage ascend, and all keys are too long to be sorted by their heads.
            let storage = below(3) as u8;
            let key = |number: usize| [&[0, 0, 9, storage][..], &[7; 16], &[number as u8]].concat();
            let base = if storage == 2 { step as usize / 3 } else { 0 };
            match below(20) {
                0..=2 => saved.push(now.clone()),
                3 if !saved.is_empty() => drop(saved.remove(below(saved.len()))),
                4 if !saved.is_empty() => {
                    saved.truncate(saved.len() - below(saved.len().min(3)));
                    now = saved[saved.len() - 1].clone();
                }
                5..=8 => {
                    let (snapshot, model) = saved.get(below(saved.len() + 2)).unwrap_or(&now);
                    let first = below(base + keys);
                    let bounds = [key(first), key(first + 1 + below(25))];
                    let mut found = scan(
                        &mut buffer,
                        snapshot,
                        &bounds,
                        [Direction::Forward, Direction::Backward][below(2)],
                    );
                    let within = model.range::<Vec<u8>, _>(&bounds[0]..&bounds[1]);
                    let mut expected: Vec<_> = within
                        .map(|(key, value)| (key.clone(), value.clone()))
                        .collect();
                    for key in bounds {
                        let written = buffer.get(&key, snapshot, &Snapshot::default()).unwrap();
                        found.extend(
                            written.map(|own| (key.clone(), own.value().map(<[u8]>::to_vec))),
                        );
                        expected.extend(model.get(&key).map(|value| (key, value.clone())));
                    }
                    for list in [&mut found, &mut expected] {
                        list.retain(|write| !is_temporary || write.1.is_some());
                    }
                    assert_eq!(found, expected, "seed {seed}, step {step}");
                }
                _ => {
                    let key = key(if storage == 2 { base } else { below(keys) });
                    let value = (below(4) > 0).then(|| step.to_le_bytes().repeat(below(3)));
                    buffer.insert(&mut now.0, &key, value.as_deref(), &spill);
                    now.1.insert(key, value);
                    buffer.maintain(&spill).unwrap();
                }
            }
        }
    }
}

#[test]
fn queue_returns_to_its_clones_and_keeps_its_order() {
    for seed in 0..10 {
        let (spill, mut below) = (spill(3), random(seed));
        let (mut now, mut saved) = ((Records::default(), VecDeque::new()), Vec::new());
        for step in 0..500 {
            match below(12) {
                0 => saved.push(now.clone()),
                1 => now = saved.pop().unwrap_or(now),
                2..=5 => assert_eq!(now.0.pop_row().unwrap(), now.1.pop_front(), "seed {seed}"),
                _ => {
                    let row = vec![Value::Int(step); below(4)];
                    now.0.push_row(&row, &spill).unwrap();
                    now.1.push_back(row);
                }
            }
        }
    }
}
