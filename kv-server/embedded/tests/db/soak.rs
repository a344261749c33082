//! A program with maps, large transactions, blobs and deadlines is killed again and again, and its data is compared with a model.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::time::{Duration, SystemTime};

use flotilla::{BlobMap, Db, Keep, Map};
use raft_log::vfs::sim::Rng;

use super::{child_dir, run_child};

const LAST: Map<'_, (), u64> = Map::new("last step");
const ROWS: Map<'_, u64, Vec<u8>> = Map::new("rows");
const SESSIONS: Map<'_, u64, Vec<u8>> = Map::new("sessions");
const FILES: BlobMap<'_, u64> = BlobMap::new("files");
const KEYS: u64 = 100_000;
const SHORT_LIFE: Duration = Duration::from_millis(300);

/// The seed of a value, and its length.
#[derive(Clone, Copy)]
struct Content(u64, u64);

impl Content {
    fn bytes(self) -> Vec<u8> {
        let mut rng = Rng::new(self.0);
        let words = (0..self.1 / 8).map(|_| rng.below(u64::MAX).to_le_bytes());
        words.collect::<Vec<_>>().into_flattened()
    }
}

enum Change {
    Put(u64, Content),
    Delete(std::ops::Range<u64>),
    Session(u64, Content, Option<Duration>),
    File(u64, Content),
}

/// The transaction of a step. Each 500th exceeds what `update` keeps in memory, and some exceed the limit of a log entry.
fn changes(step: u64) -> Vec<Change> {
    let mut rng = Rng::new(step);
    let is_large = step % 500 == 10;
    let count = match is_large {
        true => 6_000 + rng.below(flotilla_effort::pick(1, 1, 30_000)),
        false => 1 + rng.below(20),
    };
    let change = |_| {
        let (key, seed) = (rng.below(KEYS), rng.below(u64::MAX));
        let content = Content(seed, rng.below(2_000));
        let lives = [None, Some(SHORT_LIFE), Some(Duration::from_secs(86_400))];
        match rng.below(if is_large { 10_000 } else { 100 }) {
            0 => Change::File(key % 16, Content(seed, rng.below(3 << 20))),
            1..3 => Change::Delete(key..key + rng.below(500)),
            3..30 => Change::Session(key % 500, content, lives[rng.below(3) as usize]),
            _ => Change::Put(key, content),
        }
    };
    (0..count).map(change).collect()
}

fn open(dir: &Path) -> (Db, u64) {
    let options = Db::options().history(Keep::Bytes(32 << 20));
    let db = options.open(dir).unwrap();
    let last = db.map(LAST).unwrap().get(()).unwrap();
    (db, last.unwrap_or(0))
}

#[expect(clippy::print_stdout, reason = "the parent reads it")]
fn write(dir: &Path) -> flotilla::Result<()> {
    let (db, last) = open(dir);
    for step in last + 1.. {
        db.update(|txn| {
            let (rows, sessions) = (txn.map(ROWS)?, txn.map(SESSIONS)?);
            for change in changes(step) {
                match change {
                    Change::Put(key, value) => rows.put(key, value.bytes())?,
                    Change::Delete(keys) => drop(rows.delete_range(keys)?),
                    Change::Session(key, value, None) => sessions.put(key, value.bytes())?,
                    Change::Session(key, value, Some(life)) => {
                        sessions.put_until(key, value.bytes(), SystemTime::now() + life)?
                    }
                    Change::File(key, value) => {
                        txn.blobs(FILES)?.put_from(key, &value.bytes()[..])?;
                    }
                }
            }
            txn.map(LAST)?.put((), step)
        })?;
        println!("\ncommitted {step}");
    }
    Ok(())
}

/// The data after some steps, once the short lives have ended.
#[derive(Default)]
struct Model {
    steps: u64,
    rows: BTreeMap<u64, Content>,
    sessions: BTreeMap<u64, Content>,
    files: BTreeMap<u64, Content>,
}

impl Model {
    fn advance_to(&mut self, last: u64) {
        for change in (self.steps + 1..=last).flat_map(changes) {
            match change {
                Change::Put(key, value) => self.rows.insert(key, value),
                Change::Delete(keys) => keys
                    .filter_map(|key| self.rows.remove(&key))
                    .max_by_key(|it| it.0),
                Change::Session(key, _, Some(SHORT_LIFE)) => self.sessions.remove(&key),
                Change::Session(key, value, _) => self.sessions.insert(key, value),
                Change::File(key, value) => self.files.insert(key, value),
            };
        }
        self.steps = last;
    }

    fn compare(&self, db: &Db) -> flotilla::Result<()> {
        for (map, expected) in [(ROWS, &self.rows), (SESSIONS, &self.sessions)] {
            let mut expected = expected.iter().map(|(key, value)| (*key, value.bytes()));
            for row in db.map(map)?.iter() {
                let row = row?;
                let key = row.0;
                assert!(Some(row) == expected.next(), "row {key} at {}", self.steps);
            }
            assert_eq!(expected.next().map(|row| row.0), None, "a row is missing");
        }
        let files = db.blobs(FILES)?;
        assert_eq!(files.sizes().len()?, self.files.len() as u64);
        for (key, expected) in &self.files {
            let (mut blob, mut found) = (files.reader(key)?.unwrap(), Vec::new());
            blob.read_to_end(&mut found).unwrap();
            assert!(found == expected.bytes(), "blob {key} at {}", self.steps);
        }
        Ok(())
    }
}

/// `.ci/long soak` sets `FLOTILLA_SOAK_MINUTES`, which gives each process a minute.
#[test]
fn killed_program_has_the_data_of_its_model() {
    if let Some(dir) = child_dir() {
        return write(&dir).unwrap();
    }
    let short = (flotilla_effort::pick(1, 2, 30), 1_500);
    let minutes = flotilla_effort::number("FLOTILLA_SOAK_MINUTES");
    let (rounds, life_ms) = minutes.map_or(short, |minutes| (minutes, 60_000));
    let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::default());
    for _ in 0..rounds {
        let mut child = run_child("soak::killed_program_has_the_data_of_its_model", dir.path());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut steps = lines.filter_map(|it| it.ok()?.strip_prefix("committed ")?.parse().ok());
        let first: u64 = steps.next().expect("the program commits");
        let rest = std::thread::spawn(move || steps.last());
        std::thread::sleep(Duration::from_millis(life_ms));
        assert_eq!(child.try_wait().unwrap(), None, "the program has stopped");
        child.kill().unwrap();
        child.wait().unwrap();
        let acknowledged = rest.join().unwrap().unwrap_or(first);
        std::thread::sleep(SHORT_LIFE);

        let (db, last) = open(dir.path());
        assert!(
            (acknowledged..=acknowledged + 1).contains(&last),
            "{last} after {acknowledged}"
        );
        model.advance_to(last);
        model.compare(&db).unwrap();
        let disk_bytes = db.stats().unwrap().disk_bytes;
        println!(
            "{last} steps, {} rows, {disk_bytes} bytes on disk",
            model.rows.len()
        );
        assert!(disk_bytes < 1 << 30, "the data stays below 200 MB");
    }
}
