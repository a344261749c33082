//! Queues and stacks: the dead rows that a consumer passes to find its next job.

use std::collections::VecDeque;

use raft_log::vfs::sim::Rng;

use super::*;
use crate::Change;
use crate::lsm::held::HeldCursor;
use crate::lsm::view::View;

/// The jobs of one period of measurement.
const PERIOD: u64 = 300;

struct Queues(LsmEngine);

fn key(queue: u8, job: u64) -> Bytes {
    [&[queue; 13][..], &job.to_be_bytes()].concat().into()
}

/// The first or last job of a queue, and the dead rows that the scan has passed.
fn peek(view: &View, queue: u8, is_backward: bool) -> (Option<Bytes>, u64) {
    let mut cursor = view.cursor(&[queue], Some(&[queue + 1]), is_backward);
    let mut found = None;
    let visited = cursor.visit(|key, _| {
        found = Some(Bytes::copy_from_slice(key));
        false
    });
    assert_eq!(visited.unwrap(), found.is_some());
    (found, cursor.dead_rows)
}

impl Queues {
    fn new(memtable_bytes: u64) -> Self {
        let options = LsmOptions {
            memtable_bytes,
            table_bytes: memtable_bytes / 2,
            ..LsmOptions::default()
        };
        Self(open(&SimFs::new(0), options).unwrap())
    }

    /// With the default sizes in the long tier.
    fn sized() -> Self {
        Self::new(flotilla_effort::pick(128 << 10, 1 << 20, 16 << 20))
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(self.0.shared.snapshot(None).0.sorted())
    }

    fn write(&self, changes: impl IntoIterator<Item = (Bytes, Change)>) {
        let changes = changes.into_iter().collect();
        self.0
            .write(EngineBatch {
                changes,
                mark: None,
            })
            .unwrap();
    }

    fn put(&self, queue: u8, jobs: impl IntoIterator<Item = u64>) {
        let value = Change::Put(Bytes::from_static(&[7; 40]));
        self.write(jobs.into_iter().map(|job| (key(queue, job), value.clone())));
    }

    /// Finds and deletes the expected job, and returns the dead rows passed.
    fn take(&self, queue: u8, job: u64, is_backward: bool) -> u64 {
        let (found, dead_rows) = peek(&self.view(), queue, is_backward);
        assert_eq!(found, Some(key(queue, job)));
        self.write([(key(queue, job), Change::Delete)]);
        self.0.step(Duration::ZERO).unwrap();
        dead_rows
    }
}

/// Runs jobs, each of which returns its dead rows. Those of the second half must be at most twice those of the first period, on average.
fn assert_steady(jobs: u64, mut run: impl FnMut(u64) -> u64) {
    let dead_rows: Vec<u64> = (0..jobs).map(&mut run).collect();
    let mean = |rows: &[u64]| rows.iter().sum::<u64>() as f64 / rows.len() as f64;
    let first = mean(&dead_rows[..PERIOD as usize]);
    let later = mean(&dead_rows[dead_rows.len() / 2..]);
    println!("{first:.1} dead rows for each job at first, {later:.1} later");
    assert!(first < 32.0 && later <= 2.0 * first);
}

fn jobs() -> u64 {
    flotilla_effort::pick(2_000, 20_000, 1_000_000)
}

#[test]
fn queue_without_a_backlog_passes_few_dead_rows() {
    let queues = Queues::sized();
    assert_steady(jobs(), |job| {
        queues.put(1, [job]);
        queues.take(1, job, false)
    });
}

#[test]
fn queue_with_a_backlog_passes_few_dead_rows() {
    let (queues, backlog) = (Queues::sized(), jobs());
    for start in (0..backlog).step_by(1000) {
        queues.put(1, start..start + 1000);
    }
    queues.0.persist().unwrap();
    assert_steady(jobs(), |job| {
        queues.put(1, [backlog + job]);
        queues.take(1, job, false)
    });
}

#[test]
fn several_queues_in_both_directions_pass_few_dead_rows() {
    let queues = Queues::sized();
    assert_steady(jobs(), |nth| {
        let queue = (nth % 6) as u8;
        queues.put(queue, [nth]);
        queues.take(queue, nth, queue.is_multiple_of(2))
    });
}

#[test]
fn urgent_jobs_before_the_head_keep_the_note_of_the_rest() {
    let (queues, ordinary) = (Queues::sized(), 1 << 32);
    assert_steady(jobs(), |nth| {
        let job = nth + if nth % 100 < 50 { ordinary } else { 0 };
        queues.put(1, [job]);
        queues.take(1, job, false)
    });
}

#[test]
fn polls_of_an_empty_queue_pass_its_dead_rows_once() {
    let queues = Queues::new(1 << 20);
    queues.put(1, 0..100);
    queues.0.persist().unwrap();
    queues.write((0..100).map(|job| (key(1, job), Change::Delete)));
    for is_backward in [false, true] {
        assert_eq!(peek(&queues.view(), 1, is_backward), (None, 200));
        assert_eq!(peek(&queues.view(), 1, is_backward), (None, 0));
    }
}

#[test]
fn view_before_a_dropped_range_ignores_later_notes() {
    let queues = Queues::new(1 << 20);
    queues.put(1, 0..100);
    queues.0.persist().unwrap();
    queues.write((1..99).map(|job| (key(1, job), Change::Delete)));
    let before = queues.view();
    queues.0.drop_range(&key(1, 0), &key(1, 1)).unwrap();
    assert_eq!(peek(&queues.view(), 1, false).0, Some(key(1, 99)));
    assert_eq!(peek(&before, 1, false).0, Some(key(1, 0)));
}

#[test]
fn snapshot_ignores_what_a_scan_of_the_later_tail_has_found_empty() {
    let queues = Queues::new(1 << 20);
    queues.put(1, 0..100);
    queues.write((0..20).map(|job| (key(1, job), Change::Delete)));
    let before = queues.0.shared.snapshot(None).0;
    queues.write([(key(1, 20), Change::Delete)]);
    assert_eq!(queues.0.shared.view.load().tail.len(), 1);
    assert_eq!(peek(&queues.view(), 1, false).0, Some(key(1, 21)));
    assert_eq!(peek(before.sorted(), 1, false).0, Some(key(1, 20)));
}

/// Jobs are added anywhere and taken from both ends, while the worker runs and older views are read.
fn check_seed(seed: u64) {
    println!("FLOTILLA_SEED={seed}");
    let (mut rng, queues) = (Rng::new(seed), Queues::new(2048 << (seed % 3 * 2)));
    let mut model = std::collections::BTreeSet::new();
    let mut held = VecDeque::from([(queues.view(), model.clone())]);
    for nth in 0..1000 {
        let (queue, is_backward) = (rng.below(2) as u8, rng.chance(1, 3));
        let jobs = key(queue, 0)..key(queue + 1, 0);
        match rng.below(40) {
            0..=11 => {
                let first = if rng.chance(1, 3) {
                    rng.below(4 * nth + 1)
                } else {
                    4 * nth
                };
                let jobs = first..first + 1 + rng.below(24);
                model.extend(jobs.clone().map(|job| key(queue, job)));
                queues.put(queue, jobs);
            }
            12..=24 => {
                let (jobs, count) = (model.range(jobs).cloned(), rng.below(24) as usize);
                let taken: Vec<_> = match is_backward {
                    true => jobs.rev().take(count).collect(),
                    false => jobs.take(count).collect(),
                };
                model.retain(|key| !taken.contains(key));
                queues.write(taken.into_iter().map(|key| (key, Change::Delete)));
            }
            25 => {
                let [from, to] = [(); 2].map(|()| key(queue, rng.below(4 * nth + 1)));
                queues.0.drop_range(&from, &to).unwrap();
                model.retain(|key| *key < from || *key >= to);
            }
            26 => queues.0.request_persist().unwrap(),
            27 => queues.0.request_reclaim().unwrap(),
            28..=30 => {
                held.truncate(3);
                held.push_front((queues.view(), model.clone()));
            }
            _ => (0..rng.below(8)).for_each(|_| _ = queues.0.step(Duration::ZERO).unwrap()),
        }
        let (old, old_model) = &held[rng.below(held.len() as u64) as usize];
        for (view, model) in [(&queues.view(), &model), (old, old_model)] {
            // Notes are shared by scans with the same start, whatever their end.
            let (mut from, mut to) = (Bytes::from(vec![queue]), Bytes::from(vec![queue + 1]));
            if rng.chance(1, 4) {
                *(if is_backward { &mut from } else { &mut to }) =
                    key(queue, rng.below(4 * nth + 1));
            }
            let cursor = view.cursor(&from, Some(&to), is_backward);
            let found = conformance::visit(&mut HeldCursor::OfTables(cursor), 3);
            let mut expected = model.range(from..to);
            let expected = std::iter::from_fn(|| match is_backward {
                true => expected.next_back(),
                false => expected.next(),
            });
            assert!(
                found.iter().map(|(key, _)| key).eq(expected.take(3)),
                "operation {nth}"
            );
        }
    }
}

#[test]
fn random_queues_with_held_views_match_the_model() {
    let only = flotilla_effort::number("FLOTILLA_SEED");
    for seed in only.map_or(0..=flotilla_effort::pick(1, 11, 499), |seed| seed..=seed) {
        check_seed(seed);
    }
}
