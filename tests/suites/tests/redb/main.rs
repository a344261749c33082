//! Runs random calls on maps and on redb, and compares every answer.
//!
//! A run is a sequence of rounds on one directory: transactions of each kind, batches, single calls, and reopenings. Iterators, snapshots and
//! handles stay open across the rounds.

#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "this test opens no log")]
mod common;
mod conflicts;
mod keys;
mod maps;
mod model;
mod reads;

use std::rc::Rc;

use flotilla::{
    Batch, BlobMap, Db, Error, ErrorKind, Keep, Map, MapInfo, Result, Snapshot, Txn, TxnSavepoint,
};
use maps::{Handle, MAPS};
use model::{Dice, Model, map_names};
use reads::Walk;
use redb::{Database, ReadTransaction};
use tempfile::TempDir;

const ROUNDS: usize = 40;
/// So many iterators stay open, and as many snapshots.
const OPEN_MAX: usize = 6;
/// The long values of one large transaction: several times the buffer of 4 MiB.
const LARGE_BYTES: usize = 20 << 20;

#[test]
fn random_calls_answer_as_redb_does() {
    common::for_seeds(40, |seed| Run::new(seed, false).run());
}

#[test]
fn random_calls_in_large_transactions_answer_as_redb_does() {
    common::for_seeds(10, |seed| Run::new(seed, true).run());
}

/// These writes run in a transaction of their own, which once hid the map from the handle.
#[test]
fn handle_whose_write_created_the_map_fails_after_a_drop() -> Result<()> {
    let db = Db::in_memory()?;
    let (rows, blobs) = (
        db.map(<Map>::new("rows"))?,
        db.blobs(<BlobMap>::new("blobs"))?,
    );
    rows.replace("a", "")?;
    blobs.put_from("a", &b""[..])?;
    assert!(db.drop_map("rows")? && db.drop_map("blobs")?);
    let errors = [rows.put("a", "").err(), blobs.put_from("a", &b""[..]).err()];
    assert_eq!(
        errors.map(|error| error.map(|error| error.kind())),
        [Some(ErrorKind::Missing); 2]
    );
    Ok(())
}

/// A handle from `Db::map`.
struct Kept {
    handle: Box<dyn Handle>,
    /// Whether the map existed when the handle was opened, or after one of its single writes.
    has_seen: bool,
    was_dropped: bool,
}

struct Run {
    dice: Dice,
    is_large: bool,
    /// The calls go to so many of the maps.
    maps: Vec<usize>,
    walks: Vec<Box<dyn Walk>>,
    snapshots: Vec<(Snapshot, ReadTransaction)>,
    kept: [Option<Kept>; MAPS.len()],
    db: Db,
    redb: Rc<Database>,
    dir: TempDir,
}

fn open(dice: &mut Dice, dir: &TempDir) -> Db {
    let keep = [Keep::All, Keep::None, Keep::Revisions(3)][dice.rng.usize(..3)];
    let memory_bytes = [16 << 20, 128 << 20][dice.rng.usize(..2)];
    dice.note(format!("open with {keep:?} and {memory_bytes} bytes"));
    let options = Db::options().history(keep).memory(memory_bytes);
    options.open(dir.path()).unwrap()
}

fn names(maps: Result<Vec<MapInfo>>) -> Vec<String> {
    maps.unwrap().into_iter().map(|map| map.name).collect()
}

fn keep<T>(dice: &mut Dice, kept: &mut Vec<T>, new: T) {
    kept.push(new);
    if kept.len() > OPEN_MAX {
        kept.swap_remove(dice.rng.usize(..kept.len()));
    }
}

impl Run {
    fn new(seed: u64, is_large: bool) -> Self {
        let (mut dice, dir) = (Dice::new(seed), tempfile::tempdir().unwrap());
        let mut maps: Vec<_> = (0..MAPS.len()).collect();
        dice.rng.shuffle(&mut maps);
        maps.truncate(dice.rng.usize(1..=MAPS.len()));
        Self {
            db: open(&mut dice, &dir),
            redb: model::database(),
            dice,
            is_large,
            maps,
            walks: Vec::new(),
            snapshots: Vec::new(),
            kept: Default::default(),
            dir,
        }
    }

    fn run(mut self) {
        // This creates the empty tables, which a read transaction cannot.
        let model = Model::begin(&self.redb);
        (MAPS.iter()).for_each(|map| map.in_db(&self.db).compare_all(&model));
        model.commit();
        for _ in 0..if self.is_large { ROUNDS / 4 } else { ROUNDS } {
            let model = Model::begin(&self.redb);
            let model = match self.dice.rng.u8(..20) {
                0..12 => self.transaction(model),
                12..15 => self.single_calls(model),
                15..17 => self.batch(model),
                17 => self.drop_map(model),
                _ => self.reopen(model),
            };
            let pair = (self.db.snapshot().unwrap(), model.commit());
            // A full read fills caches, so some rounds go without.
            if self.dice.rng.bool() {
                self.dice.note("compare all");
                MAPS.iter().for_each(|map| map.compare_all(&pair));
            }
            keep(&mut self.dice, &mut self.snapshots, pair);
        }
        let model = self.reopen(Model::begin(&self.redb));
        (MAPS.iter()).for_each(|map| map.in_db(&self.db).compare_all(&model));
    }

    fn any_map(&mut self) -> usize {
        *self.dice.rng.choice(&self.maps).unwrap()
    }

    fn start_walk(&mut self, walk: Option<Box<dyn Walk>>) {
        if let Some(mut walk) = walk {
            if !self.dice.one_in(4) {
                walk.advance(&mut self.dice);
            }
            keep(&mut self.dice, &mut self.walks, walk);
        }
    }

    /// Reads from an old iterator or an old snapshot.
    fn read_the_past(&mut self) {
        let (map, dice) = (MAPS[self.any_map()], &mut self.dice);
        if dice.one_in(3)
            && let Some(pair) = dice.rng.choice(&self.snapshots)
        {
            dice.note(format!("in the snapshot of {}:", pair.0.revision()));
            let tables = pair.1.list_tables().unwrap();
            assert_eq!(names(pair.0.maps()), map_names(tables));
            let walk = map.read(dice, pair);
            self.start_walk(walk);
        } else if let Some(walk) = dice.rng.choice(&mut self.walks) {
            walk.advance(dice);
        }
    }

    fn reopen(&mut self, model: Model) -> Model {
        (self.walks, self.snapshots, self.kept) = Default::default();
        self.db.clone().close().unwrap();
        self.db = open(&mut self.dice, &self.dir);
        model
    }

    fn drop_map(&mut self, model: Model) -> Model {
        let at = self.any_map();
        let name = MAPS[at].name();
        self.dice.note(format!("Db::drop_map {name:?}"));
        assert_eq!(self.db.drop_map(name).unwrap(), model.drop_map(name));
        self.note_drop(at);
        model
    }

    fn note_drop(&mut self, at: usize) {
        self.kept[at]
            .iter_mut()
            .for_each(|kept| kept.was_dropped = true);
    }

    /// The caller puts it back.
    fn take_handle(&mut self, at: usize, model: &Model) -> Kept {
        let kept = self.kept[at].take().filter(|_| !self.dice.one_in(10));
        kept.unwrap_or_else(|| Kept {
            handle: MAPS[at].in_db(&self.db),
            has_seen: model.exists(MAPS[at].name()),
            was_dropped: false,
        })
    }

    fn single_calls(&mut self, model: Model) -> Model {
        self.dice.note("single calls");
        self.dice.long_bytes = if self.is_large { 6 << 20 } else { 0 };
        for _ in 0..self.dice.rng.usize(..30) {
            let at = self.any_map();
            let mut kept = self.take_handle(at, &model);
            let is_missing = !model.exists(MAPS[at].name());
            match self.dice.rng.u8(..5) {
                0 | 1 => match kept.handle.write(&mut self.dice, &model) {
                    Ok(()) => {
                        assert!(!(is_missing && kept.has_seen), "the map was dropped");
                        kept.has_seen |= model.exists(MAPS[at].name());
                    }
                    Err(error) => {
                        assert_eq!(error.kind(), ErrorKind::Missing, "{error}");
                        assert!(is_missing && kept.was_dropped, "{error}");
                        continue;
                    }
                },
                2 | 3 => {
                    let walk = kept.handle.read(&mut self.dice, &model);
                    self.start_walk(walk);
                }
                _ => self.read_the_past(),
            }
            self.kept[at] = Some(kept);
        }
        assert_eq!(names(self.db.maps()), model.maps());
        model
    }

    fn batch(&mut self, mut model: Model) -> Model {
        self.dice.note("batch");
        self.dice.long_bytes = if self.is_large { 6 << 20 } else { 0 };
        let mut used: Vec<_> = (0..self.dice.rng.usize(1..4))
            .map(|_| self.any_map())
            .collect();
        used.sort_unstable();
        used.dedup();
        let mut handles = Vec::new();
        let (mut may_fail, mut must_fail) = (false, false);
        for &at in &used {
            let (kept, exists) = (self.take_handle(at, &model), model.exists(MAPS[at].name()));
            may_fail |= !exists && kept.was_dropped;
            must_fail |= !exists && kept.has_seen;
            handles.push(kept);
        }
        let (mut batch, rounds_max) = (Batch::new(), [3, 20, 200][self.dice.rng.usize(..3)]);
        for _ in 0..self.dice.rng.usize(1..rounds_max) {
            (handles.iter())
                .for_each(|kept| kept.handle.add_to(&mut batch, &mut self.dice, &model));
        }
        if let Err(error) = self.db.write(batch) {
            assert!(may_fail && error.kind() == ErrorKind::Missing, "{error}");
            model = model.roll_back_to(0);
        } else {
            assert!(!must_fail, "a map was dropped");
            (used.iter().zip(handles)).for_each(|(at, kept)| self.kept[*at] = Some(kept));
        }
        // A batch creates its maps beforehand, even if it then fails, or only deletes.
        let found = names(self.db.maps());
        let created = used.iter().map(|at| MAPS[*at]);
        let created = created.filter(|map| found.iter().any(|name| name == map.name()));
        created.for_each(|map| map.create(&model));
        assert_eq!(found, model.maps());
        model
    }

    fn transaction(&mut self, model: Model) -> Model {
        let (db, commits, kind) = (
            self.db.clone(),
            !self.dice.one_in(5),
            self.dice.rng.usize(..6),
        );
        let name = [
            "update",
            "update",
            "begin_exclusive",
            "begin_exclusive",
            "transact",
            "begin",
        ][kind];
        self.dice.note(name);
        // Only an exclusive transaction may exceed the size of a batch.
        self.dice.long_bytes = match (self.is_large, kind) {
            (false, _) => 0,
            (true, 0..4) => LARGE_BYTES,
            (true, _) => 5 << 20,
        };
        let mut model = Some(model);
        let mut run = |txn: &mut Txn| {
            let begun = model.take().expect("nothing conflicts with it");
            model = Some(self.calls_in(txn, begun));
            self.dice.note(if commits { "commit" } else { "abort" });
            commits.then_some(()).ok_or_else(|| Error::other("abort"))
        };
        let mut by_hand = |mut txn: Txn| run(&mut txn).and_then(|()| txn.commit().map(drop));
        let ended = match name {
            "begin_exclusive" => by_hand(db.begin_exclusive().unwrap()),
            "begin" => by_hand(db.begin().unwrap()),
            "update" => db.update(run),
            _ => db.transact(run),
        };
        match (ended, model.unwrap()) {
            (Ok(()), model) if commits => model,
            (Err(error), model) if error.kind() == ErrorKind::Other => model.roll_back_to(0),
            (ended, _) => panic!("it ended with {ended:?}"),
        }
    }

    fn calls_in(&mut self, txn: &mut Txn, mut model: Model) -> Model {
        let mut savepoints = Vec::new();
        loop {
            model = self.calls_with_handles(txn, model, &mut savepoints);
            if !self.dice.one_in(3) {
                return model;
            }
            // It needs the transaction for itself, so no handle is open.
            let at = self.any_map();
            let name = MAPS[at].name();
            self.dice.note(format!("Txn::drop_map {name:?}"));
            assert_eq!(txn.drop_map(name).unwrap(), model.drop_map(name));
            self.note_drop(at);
        }
    }

    fn calls_with_handles(
        &mut self,
        txn: &Txn,
        mut model: Model,
        savepoints: &mut Vec<(TxnSavepoint, usize)>,
    ) -> Model {
        let mut handles = MAPS.map(|_| None);
        let calls_max = if self.is_large {
            300
        } else {
            [4, 30, 150][self.dice.rng.usize(..3)]
        };
        for _ in 0..self.dice.rng.usize(..calls_max) {
            let at = self.any_map();
            handles[at].take_if(|_| self.dice.one_in(20));
            let handle = handles[at].get_or_insert_with(|| MAPS[at].in_txn(txn));
            let dice = &mut self.dice;
            match dice.rng.u8(..100) {
                0..45 => handle.write(dice, &model).unwrap(),
                45 if self.is_large && dice.one_in(10) => handle.delete_many_ranges(dice, &model),
                45..47 => {
                    let count_max = if dice.one_in(8) { 1_500 } else { 40 };
                    let count = dice.rng.usize(..count_max);
                    handle.write_many(dice, &model, count).unwrap();
                }
                47..77 => {
                    let walk = handle.read(dice, &model);
                    self.start_walk(walk);
                }
                77..89 => self.read_the_past(),
                89..91 => {
                    dice.note("compare all in the transaction");
                    handle.compare_all(&model);
                    assert_eq!(names(txn.maps()), model.maps());
                }
                91..96 => {
                    dice.note(format!("savepoint {}", savepoints.len()));
                    savepoints.push((txn.savepoint(), model.savepoint()));
                }
                _ if savepoints.is_empty() => {}
                96 | 97 => {
                    let at = dice.rng.usize(..savepoints.len());
                    dice.note(format!("roll back to savepoint {at}"));
                    txn.roll_back_to(&savepoints[at].0).unwrap();
                    model = model.roll_back_to(savepoints[at].1);
                    for (later, _) in savepoints.drain(at + 1..) {
                        let refused = txn.roll_back_to(&later).unwrap_err();
                        assert_eq!(refused.kind(), ErrorKind::Invalid);
                    }
                }
                _ => {
                    let at = dice.rng.usize(..savepoints.len());
                    dice.note(format!("drop savepoint {at}"));
                    savepoints.remove(at);
                }
            }
        }
        model
    }
}
