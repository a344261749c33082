//! Uploads against maps that keep everything. Pieces come twice and in any order, and ranges split, restart and move between all steps.

mod expiring;
mod leader;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use multiraft::ranged::Split;
use multiraft::ranged::upload::Adoption;
use raft_log::NodeId;
use raft_log::vfs::sim::SimFs;

use super::*;
use crate::mvcc::read::Read as _;
use crate::ranged::piece::key_after;
use crate::state::codec::{RANGE_EXTENT, RANGE_PIECE, RANGE_WRITTEN};
use crate::state::kinds;
use crate::state::repair::Repair;
use crate::state::rig::small_engine;
use flotilla_engine::lsm::salvage::Hole;
use flotilla_proto::range::command::BulkOp;

const TERM: Term = Term(1);

fn key(number: u8) -> Bytes {
    [b'a' + number / 3, 0, 0][..=usize::from(number % 3)]
        .to_vec()
        .into()
}

fn piece_of(changes: &[Change]) -> Piece {
    let mut piece = PieceBuilder::default();
    changes
        .iter()
        .for_each(|one| piece.push(&one.key, one.value.as_deref()));
    piece.take().unwrap()
}

impl Range {
    fn bulk(&mut self, op: BulkOp) -> bool {
        matches!(
            self.apply_encoded(vec![encode_bulk(TERM, op)])[..],
            [Ok(CommandResult::Range(true))]
        )
    }

    /// Removes those of the expired rows that `goes` selects, as the engine may.
    fn drop_expired(&self, goes: &mut dyn FnMut(&[u8]) -> bool) {
        let snapshot = self.engine.snapshot();
        for floor in self.engine.marks().iter().flat_map(kinds::floors) {
            let rows = snapshot.scan(&floor.from, &floor.to).map(Result::unwrap);
            let expired = rows.filter(|(row, record)| {
                floor
                    .number(row, record)
                    .is_some_and(|number| number <= floor.floor)
                    && goes(record)
            });
            Sweep::remove(self.engine.as_ref(), expired.map(|(row, _)| row)).unwrap();
        }
    }

    fn bounds(&self) -> Span {
        self.store.view().unwrap().standing().bounds.clone()
    }
}

struct Transaction {
    id: Timestamp,
    changes: Vec<Change>,
    /// The attempt that awaits its decision.
    adopted: Option<Timestamp>,
}

struct World {
    random: StdRng,
    ranges: Vec<(GroupId, Range)>,
    history: History,
    open: Vec<Transaction>,
    /// Unused timestamps. They are drawn before they come, so some are late.
    free: Vec<u64>,
    floor: Timestamp,
}

impl World {
    fn draw(&mut self) -> Timestamp {
        Timestamp(self.free.remove(self.random.random_range(0..3)))
    }

    fn changes(&mut self, of: Timestamp) -> Vec<Change> {
        let (random, mut changes) = (&mut self.random, Vec::new());
        let (mut number, step) = (random.random_range(0..12), random.random_range(1..6));
        while number < 18 {
            let value = stretch(&of.0.to_string().repeat(random.random_range(0..3)));
            changes.push(Change {
                key: key(number),
                value: random.random_ratio(2, 3).then(|| value.into()),
            });
            number += random.random_range(1..=step);
        }
        changes
    }

    fn record(&mut self, at: Timestamp, changes: Vec<Change>) {
        for Change { key, value } in changes {
            self.history.entry(key).or_default().insert(at, value);
        }
    }

    fn write(&mut self) {
        let at = self.draw();
        let all = self.changes(at);
        for (_, range) in &mut self.ranges {
            let (mut changes, bounds) = (all.clone(), range.bounds());
            changes.retain(|one| bounds.contains(&one.key));
            assert!(
                match packed_write(at, &changes).filter(|_| self.random.random()) {
                    Some(packed) => range.bulk(packed),
                    None => range.apply(
                        TERM,
                        Command::Write {
                            at,
                            changes,
                            request: None
                        }
                    ),
                }
            );
        }
        self.record(at, all);
    }

    /// Sends most pieces of a transaction, adopts it if the ranges have all, or decides its attempt.
    fn advance(&mut self, nth: usize) {
        let mut one = self.open.remove(nth);
        for piece in one
            .changes
            .chunks(3)
            .rev()
            .filter(|_| self.random.random_ratio(7, 8))
        {
            for (_, range) in &mut self.ranges {
                let part = piece_of(piece).cut(&range.bounds());
                assert!(part.is_none_or(|part| range.bulk(upload_op(one.id, NodeId(1), &part))));
            }
        }
        if let Some(at) = one.adopted.take() {
            let is_committed = self.random.random_ratio(2, 3);
            for (_, range) in &mut self.ranges {
                let (view, bounds) = (range.store.view().unwrap(), range.bounds());
                for Change { key, .. } in one.changes.iter().filter(|one| bounds.contains(&one.key))
                {
                    let met = view.undecided(&Keys::One(key.clone()), at.plus(1)).unwrap();
                    assert!(
                        view.has(key, at).unwrap() && met.iter().any(|one| one.attempt.at == at)
                    );
                }
                range.apply(TERM, Command::Settle { at, is_committed });
            }
            return if is_committed {
                self.record(at, one.changes)
            } else {
                self.open.push(one)
            };
        }
        let (at, mut is_whole) = (self.draw(), true);
        for (_, range) in &mut self.ranges {
            let (mut changes, bounds) = (one.changes.clone(), range.bounds());
            changes.retain(|one| bounds.contains(&one.key));
            let adoption = Adoption {
                id: one.id,
                keys: changes.len() as u64,
            };
            let attempt = Attempt {
                anchor: one.changes[0].key.clone(),
                at,
            };
            is_whole &= changes.is_empty()
                || range.bulk(adopt_op(
                    adoption,
                    Command::Stage {
                        attempt,
                        changes,
                        record: None,
                    },
                ));
        }
        for (_, range) in self.ranges.iter_mut().filter(|_| !is_whole) {
            range.apply(
                TERM,
                Command::Settle {
                    at,
                    is_committed: false,
                },
            );
        }
        one.adopted = is_whole.then_some(at);
        self.open.push(one);
    }

    fn step(&mut self) {
        let (nth, count) = (
            self.random.random_range(0..self.ranges.len()),
            self.ranges.len() as u64,
        );
        let (group, range) = &mut self.ranges[nth];
        match self.random.random_range(0..20) {
            0 => {
                self.floor = self.floor.max(Timestamp(
                    self.free[0].saturating_sub(self.random.random_range(1..6)),
                ));
                range.apply(
                    TERM,
                    Command::Trim {
                        floor: self.floor,
                        forgotten: self.floor,
                    },
                );
                let hash = range.hash();
                if self.random.random_ratio(3, 4) {
                    range.rest();
                }
                range.drop_expired(&mut |_| self.random.random());
                assert_eq!(range.hash(), hash);
            }
            1 => *range = Range::open_as(Arc::clone(&range.engine), *group),
            2 => {
                let mut other = Range::open_as(Arc::new(MemoryEngine::new()), *group);
                install(range, &mut other, 7);
                assert_eq!(other.hash(), range.hash());
                let merged = |range: &Range| {
                    range
                        .store
                        .view()
                        .unwrap()
                        .merged_rows()
                        .summary(u64::MAX)
                        .unwrap()
                };
                assert_eq!(merged(&other), merged(range));
                // The rows that it leaves behind would count at the end.
                if count == 1 {
                    *range = other;
                }
            }
            3 if count < 3 => {
                let (key, right) = (
                    key(self.random.random_range(1..18)),
                    GroupId(FIRST_RANGE.0 + count),
                );
                if range.apply(
                    TERM,
                    Command::Split(Split {
                        key,
                        range: right,
                        voters: Vec::new(),
                        learners: Vec::new(),
                    }),
                ) {
                    range.apply(TERM, Command::EndSplit(right));
                    let opened = Range::open_as(Arc::clone(&range.engine), right);
                    self.ranges.push((right, opened));
                }
            }
            4..7 => self.write(),
            7..11 => {
                for (id, _) in range.store.uploads().iter() {
                    range.bulk(if self.random.random_ratio(1, 3) {
                        BulkOp::Discard(id.0)
                    } else {
                        BulkOp::Fold(id.0)
                    });
                }
            }
            _ if self.open.len() < 2 => {
                let id = self.draw();
                let changes = self.changes(id);
                self.open.push(Transaction {
                    id,
                    changes,
                    adopted: None,
                });
            }
            step => self.advance(step % 2),
        }
    }

    fn check(&mut self) {
        let below = Timestamp(
            self.random
                .random_range(self.floor.0.max(self.free[0].saturating_sub(8)) + 1..=self.free[3]),
        );
        let range = &self.ranges[self.random.random_range(0..self.ranges.len())].1;
        let (start, end) = (
            key(self.random.random_range(0..8)),
            key(self.random.random_range(8..20)),
        );
        let (view, span) = (
            range.store.view().unwrap(),
            extents::clip(&Span { start, end }, &range.bounds()),
        );
        let undecided = view
            .undecided(&Keys::Span(Span::default()), Timestamp::MAX)
            .unwrap();
        assert_eq!(view.standing().undecided as usize, undecided.len());
        if span.is_empty() {
            return;
        }
        assert_eq!(
            range.scan(&span, below),
            expected(&self.history, &span, below),
            "{span:?} below {below}"
        );
        let (from, mut listed) = (
            self.floor.max(Timestamp(below.0.saturating_sub(5))).plus(1),
            BTreeSet::new(),
        );
        let mut list = |at, key: &[u8]| listed.insert((at, Bytes::copy_from_slice(key))) | true;
        view.visit_bulk_versions(&span, &(from, Bytes::new()), below, &mut list)
            .unwrap();
        let see = &mut |key: &[u8], at| {
            list(at, key);
            ControlFlow::Continue(())
        };
        view.visit_versions(&span, see).unwrap();
        for (key, versions) in self.history.iter().filter(|(key, _)| span.contains(key)) {
            let before = |at| {
                versions
                    .range(..at)
                    .next_back()
                    .and_then(|(at, value)| Some((version_hash(key, *at), value.clone()?)))
            };
            assert_eq!(
                view.get(key, below)
                    .unwrap()
                    .map(|one| (one.hash, one.value)),
                before(below)
            );
            for (at, value) in versions.range(from..below) {
                let change = (value.is_some() || before(*at).is_some()).then(|| value.clone());
                assert_eq!(view.change(key, *at).unwrap(), change);
                assert!(view.has(key, *at).unwrap());
                assert!(
                    change.is_none() || listed.contains(&(*at, key.clone())),
                    "{key:?} at {at}"
                );
            }
        }
    }

    /// Only the live keys take space in the end.
    fn finish(mut self) {
        for (_, range) in &mut self.ranges {
            for at in self.open.iter().filter_map(|one| one.adopted) {
                range.apply(
                    TERM,
                    Command::Settle {
                        at,
                        is_committed: false,
                    },
                );
            }
            for (id, _) in range.store.uploads().iter() {
                while range.bulk(BulkOp::Fold(id.0)) || range.bulk(BulkOp::Discard(id.0)) {}
            }
            range.apply(
                TERM,
                Command::Trim {
                    floor: Timestamp(999),
                    forgotten: Timestamp(999),
                },
            );
            range.rest();
            range.drop_expired(&mut |_| true);
            assert_eq!(
                range.scan(&range.bounds(), Timestamp::MAX),
                expected(&self.history, &range.bounds(), Timestamp::MAX)
            );
        }
        assert_eq!(
            self.ranges[0].1.rows(),
            rows_of(&expected(&self.history, &Span::default(), Timestamp::MAX))
        );
    }
}

fn begun(engine: Arc<dyn Engine>) -> Range {
    let mut range = Range::open(engine);
    range.apply(TERM, Command::Begin(Span::default()));
    range
}

fn run(seed: u64) {
    let engine: Arc<dyn Engine> = match seed % 2 {
        1 => small_engine(&SimFs::new(seed)),
        _ => Arc::new(MemoryEngine::new()),
    };
    let mut world = World {
        random: StdRng::seed_from_u64(seed),
        ranges: vec![(FIRST_RANGE, begun(engine))],
        history: History::new(),
        open: Vec::new(),
        free: (1..200).collect(),
        floor: Timestamp::ZERO,
    };
    for _ in 0..100 {
        world.step();
        world.check();
    }
    world.finish();
}

#[test]
fn uploads_read_like_ordinary_writes_and_leave_nothing_behind() {
    for seed in 0..flotilla_effort::pick(4, 12, 200) {
        println!("seed {seed}");
        run(seed);
    }
}

fn numbered(number: u16, at: Timestamp) -> Change {
    Change {
        key: number.to_be_bytes().to_vec().into(),
        value: (number % 7 != 3).then(|| at.to_string().into()),
    }
}

#[test]
fn piece_with_dense_and_sparse_parts_lists_and_trims_each_version() {
    let (mut range, mut history) = (begun(Arc::new(MemoryEngine::new())), History::new());
    let sparse = (200..3_000).step_by(10);
    let mixed: Vec<_> = (0..100)
        .chain(sparse)
        .chain(3_000..3_400)
        .chain([3_900])
        .collect();
    let (all, last) = (Span::default(), Timestamp(2));
    for (at, numbers) in [(Timestamp(1), &(0..4_000).collect()), (last, &mixed)] {
        let changes: Vec<_> = numbers.iter().map(|number| numbered(*number, at)).collect();
        assert!(range.bulk(packed_write(at, &changes).unwrap()));
        for Change { key, value } in changes {
            history.entry(key).or_default().insert(at, value);
        }
    }
    let rows = [RANGE_EXTENT, RANGE_WRITTEN]
        .map(|table| range.engine.snapshot().scan(&[table], &[table + 1]).count());
    assert_eq!(rows, [1 + 2, 2 * 241 + 1]);
    for below in [last, Timestamp::MAX] {
        assert_eq!(range.scan(&all, below), expected(&history, &all, below));
    }

    let (view, mut listed) = (range.store.view().unwrap(), BTreeSet::new());
    let mut list = |at, key: &[u8]| listed.insert((at, Bytes::copy_from_slice(key))) | true;
    view.visit_bulk_versions(&all, &(last, Bytes::new()), Timestamp::MAX, &mut list)
        .unwrap();
    let see = &mut |key: &[u8], at| {
        list(at, key);
        ControlFlow::Continue(())
    };
    view.visit_versions(&all, see).unwrap();
    let mut puts = mixed
        .iter()
        .map(|number| numbered(*number, last))
        .filter(|one| one.value.is_some());
    assert!(puts.all(|one| listed.contains(&(last, one.key))));

    let (floor, forgotten) = (last, last);
    range.apply(TERM, Command::Trim { floor, forgotten });
    range.rest();
    range.drop_expired(&mut |_| true);
    assert_eq!(
        range.rows(),
        rows_of(&expected(&history, &all, Timestamp::MAX))
    );
}

#[test]
fn one_entry_discards_a_thousand_pieces() {
    let (mut range, id) = (begun(Arc::new(MemoryEngine::new())), Timestamp(1));
    for number in 0..=1_000 {
        let piece = piece_of(&[numbered(number, id)]);
        assert!(range.bulk(upload_op(id, NodeId(1), &piece)));
    }
    for is_last in [false, true] {
        assert!(range.bulk(BulkOp::Discard(id.0)));
        assert_eq!(range.store.uploads().is_empty(), is_last);
    }
    assert_eq!(range.rows(), 0);
}

/// A range with a committed upload of six keys in two pieces, and those pieces.
fn committed() -> (Range, Vec<BulkOp>) {
    let mut range = begun(Arc::new(MemoryEngine::new()));
    let changes: Vec<_> = (0..6)
        .map(|n| Change {
            key: key(n),
            value: Some("v".into()),
        })
        .collect();
    let (id, at) = (Timestamp(1), Timestamp(5));
    let pieces: Vec<_> = changes
        .chunks(3)
        .map(|piece| upload_op(id, NodeId(1), &piece_of(piece)))
        .collect();
    assert!(pieces.iter().all(|piece| range.bulk(piece.clone())));
    assert!(range.bulk(adopt_op(
        Adoption { id, keys: 6 },
        Command::Write {
            at,
            changes,
            request: None
        }
    )));
    (range, pieces)
}

#[test]
fn late_piece_does_not_join_a_committed_upload() {
    let (mut range, pieces) = committed();
    assert!(range.bulk(BulkOp::Fold(1)) && !range.bulk(pieces[0].clone()));
    assert!(range.bulk(BulkOp::Fold(1)) && range.store.uploads().is_empty());
    // One row for each key, and one for each dense write.
    assert_eq!(range.rows(), 6 + 2);
}

#[test]
fn erase_waits_for_the_fold() {
    let (mut range, _) = committed();
    for is_folded in [false, false, true] {
        let erase = encode_erase(
            TERM,
            Span {
                start: key(0),
                end: key(9),
            },
            Timestamp::ZERO,
        );
        assert!(
            matches!(range.apply_encoded(vec![erase])[..], [Ok(CommandResult::Range(did))] if did == is_folded)
        );
        range.bulk(BulkOp::Fold(1));
    }
    assert_eq!(range.scan(&Span::default(), Timestamp::MAX), []);
}

#[test]
fn lost_row_of_an_upload_changes_the_hash_and_salvage_repairs_or_lists_it() {
    for (table, keys_left) in [(RANGE_EXTENT, 6), (RANGE_PIECE, 3)] {
        let (range, _) = committed();
        let (engine, hash) = (range.engine.as_ref(), range.hash());
        let (from, _) = engine
            .snapshot()
            .scan(&[table], &[table + 1])
            .next()
            .unwrap()
            .unwrap();
        Sweep::remove(engine, [from.clone()]).unwrap();
        assert_ne!(range.hash(), hash);
        let holes = [Hole {
            to: key_after(&from),
            from,
        }];
        let mut repair = Repair::new(engine, &holes);
        salvage::repair(&mut repair, engine.marks().remove(0)).unwrap();
        let is_listed = repair
            .lost
            .iter()
            .any(|loss| loss.keys == Some((key(0), key_after(&key(2)))));
        assert_eq!(is_listed, keys_left < 6);
        let mut range = Range::open(Arc::clone(&range.engine));
        while range.bulk(BulkOp::Fold(1)) {}
        assert_eq!(
            range.scan(&Span::default(), Timestamp::MAX).len(),
            keys_left
        );
    }
}

#[cfg(feature = "seeded-bugs")]
#[test]
fn each_seeded_bug_of_the_state_machine_is_found() {
    use multiraft::ranged::upload::{Bug::*, with_bug};
    use std::panic::catch_unwind;

    assert!(
        catch_unwind(|| with_bug(
            PieceJoinsAdopted,
            late_piece_does_not_join_a_committed_upload
        ))
        .is_err()
    );
    assert!(catch_unwind(|| with_bug(RemovalIgnoresUpload, erase_waits_for_the_fold)).is_err());
    for bug in [
        AdoptionSkipsMarks,
        AdoptionPendsAtEnds,
        AdoptionRefusedForNow,
    ] {
        assert!(
            catch_unwind(|| with_bug(
                bug,
                leader::adoption_is_a_write_of_its_interval_and_stays_refused
            ))
            .is_err(),
            "{bug:?}"
        );
    }
    for bug in [
        AdoptionNotCounted,
        AdoptionKeepsNewest,
        PieceStoredTwice,
        SettlesAnyUpload,
        DiscardsAdopted,
        ReadSkipsAdopted,
        FoldsUndecided,
        UploadHidesLater,
        UploadRevivesDeleted,
        PartMissesUpload,
        FloorAboveUpload,
        FeedSkipsUpload,
        SplitKeepsPiece,
        SnapshotReopensUploads,
    ] {
        assert!(
            (0..40).any(|seed| catch_unwind(|| with_bug(bug, || run(seed))).is_err()),
            "{bug:?}"
        );
    }
}
