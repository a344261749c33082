//! A program with the library in it is killed at one of its calls on files, and mostly loses its power too.
//!
//! Each write of the program makes one revision, and its changes follow from that number. So the revision that is found afterwards says
//! exactly which keys, values and history have to be there.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use flotilla::{Batch, Change, Db};
use flotilla_effort::{number, pick, seed, skip};
use flotilla_tests::file_calls::{Fault, Library, faults};
use flotilla_tests::symbols::Symbols;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::{memory, power};

const TEST: &str = "embedded::kill_9_between_any_two_calls_keeps_what_returned_across_power_loss";
/// Names the directory, in the process that is the program.
const CHILD: &str = "FLOTILLA_TEST_CHILD";
/// The kinds of writes repeat after so many revisions.
const CYCLE: i64 = 16;
/// The program is killed at one of its first so many calls that change a file: enough for an open, a cycle and a close.
const CALLS_MAX: u32 = 180;
/// Rounds on one directory, of which the first one creates it.
const ROUNDS_PER_DIRECTORY: u64 = 10;
/// Bytes of a long value: several pages.
const LONG: usize = 10_000;

/// The keys that a revision changes, in their order, with the new values; none for a key that it deletes.
fn changes(revision: i64) -> Vec<(String, Option<String>)> {
    let value = |length: usize| Some(format!("{revision:-<length$}"));
    let own = |revision: i64| format!("own/{revision:06}");
    match revision % CYCLE {
        3 => vec![(own(revision - 1), None)],
        4..=6 => vec![("both".into(), value(8)), (own(revision), value(LONG))],
        7 => vec![("swapped".into(), value(8))],
        9 => (revision - 5..revision - 2)
            .map(|n| (own(n), None))
            .collect(),
        _ => vec![(own(revision), value(8))],
    }
}

/// The program: writes in all ways, and tells of each call that has returned.
#[expect(clippy::print_stdout, reason = "the test reads it")]
fn write(dir: &Path) {
    let mut db = Db::open(dir).unwrap();
    let first = db.stats().unwrap().revision + 1;
    // Every cycle makes calls on files, so the kill comes long before the end.
    for revision in first..first + i64::from(CALLS_MAX) * CYCLE {
        let changes = changes(revision);
        let (key, value) = (&changes[0].0, changes[0].1.as_deref().unwrap_or_default());
        let puts = || changes.iter().map(|(k, v)| (k, v.as_ref().unwrap()));
        let mut batch = Batch::new();
        let in_txn = |txn: &mut flotilla::Txn| {
            txn.get(key)?;
            for (key, value) in puts() {
                txn.put(key, value);
            }
            Ok(())
        };
        match revision % CYCLE {
            3 => assert!(db.delete(key).unwrap()),
            4 => {
                for (key, value) in puts() {
                    batch.put(key, value);
                }
                db.write(batch).unwrap();
            }
            5 => db.transact(in_txn).unwrap(),
            6 => {
                let mut txn = db.begin().unwrap();
                in_txn(&mut txn).unwrap();
                txn.commit().unwrap();
            }
            7 => {
                let old = db.get(key).unwrap();
                let swapped = db.compare_and_swap(key, old.as_deref(), Some(value.as_bytes()));
                assert!(swapped.unwrap());
            }
            8 => {
                batch.put_leased(key, value, &db.lease(Duration::from_secs(3_600)).unwrap());
                db.write(batch).unwrap();
            }
            9 => {
                let keys = key.as_str()..=changes[2].0.as_str();
                assert_eq!(db.delete_range(keys).unwrap(), 3);
            }
            // Nobody waits for these: the next put comes behind them.
            10..=14 => {
                batch.put(key, value);
                drop(db.submit(batch));
                continue;
            }
            _ => assert_eq!(db.put(key, value).unwrap(), revision),
        }
        println!("\nrevision {revision}");
        if revision % CYCLE == 0 {
            db.compact(revision - CYCLE / 2).unwrap();
            println!("\ncompacted {}", revision - CYCLE / 2);
            db.close().unwrap();
            db = Db::open(dir).unwrap();
        }
    }
}

/// The newest numbers that calls have returned for.
#[derive(Debug, Default)]
struct Returned {
    revision: i64,
    compacted: i64,
}

/// Opens a directory, and holds it against the calls that had returned.
fn judge(dir: &Path, returned: &Returned) -> Result<(), String> {
    let db = Db::open(dir).map_err(|error| format!("it does not open: {error}"))?;
    let stats = db.stats().unwrap();
    if stats.revision < returned.revision || stats.compacted < returned.compacted {
        return Err(format!("{returned:?} had returned, {stats:?} is there"));
    }
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let expected: BTreeMap<_, _> =
        (2..=stats.revision)
            .flat_map(changes)
            .fold(BTreeMap::new(), |mut all, (key, value)| {
                match value {
                    Some(value) => all.insert(key, value),
                    None => all.remove(&key),
                };
                all
            });
    let mut found = BTreeMap::new();
    for entry in db.range(..).map(Result::unwrap) {
        if (entry.lease != 0) != (entry.changed % CYCLE == 8) {
            return Err(format!("the lease is wrong: {entry:?}"));
        }
        found.insert(text(&entry.key), text(&entry.value));
    }
    if found != expected {
        let keys = found.keys();
        return Err(format!("these are not the keys of {stats:?}: {keys:?}"));
    }
    let from = stats.compacted.max(1) + 1;
    let mut watch = db.watch_from(.., from).unwrap();
    for revision in from..=stats.revision {
        let next = watch.next_within(Duration::from_secs(60)).unwrap().unwrap();
        let seen = next.changes.iter().map(|change| match change {
            Change::Put(entry) => (text(&entry.key), Some(text(&entry.value))),
            other => (text(other.key()), None),
        });
        if (next.revision, seen.collect()) != (revision, changes(revision)) {
            return Err(format!("a watch gets {next:?} for revision {revision}"));
        }
    }
    Ok(())
}

/// A data directory in memory, with the copies of all that was synced in it.
struct Machine<'a> {
    library: &'a Library,
    dir: TempDir,
    returned: Returned,
}

impl<'a> Machine<'a> {
    fn new(library: &'a Library, within: &Path) -> Self {
        Self {
            library,
            dir: tempfile::tempdir_in(within).unwrap(),
            returned: Returned::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs the program until it is killed at a call. Its syncs are copied to the directory of that name; a loss of power keeps `synced`.
    fn run(&mut self, kill: u32, syncs: &str) {
        let (data, synced) = (self.path("data"), self.path("synced"));
        // Only a loss of power begins anew: after a kill, all that was not synced can still be lost.
        if !synced.exists() {
            power::begin(&data, &synced);
        }
        fs::create_dir_all(self.path(syncs)).unwrap();
        // Calls are counted from a fault on, and a short `stat` is as good as a whole one.
        let fault: Fault = format!("kind=stat error=short kill={kill}")
            .parse()
            .unwrap();
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", "--nocapture", TEST])
            .envs(self.library.env(&data))
            .envs([faults(&[&fault], &Symbols::default())])
            .env("FILE_CALLS_SYNCED", self.path(syncs))
            .env(CHILD, &data)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(9), "{errors}");
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            match line.split_once(' ') {
                Some(("revision", n)) => self.returned.revision = n.parse().unwrap(),
                Some(("compacted", n)) => self.returned.compacted = n.parse().unwrap(),
                _ => {}
            }
        }
    }

    fn lose_power(&self, seed: u64) {
        power::lose(&self.path("data"), &self.path("synced"), seed);
        fs::remove_dir_all(self.path("synced")).unwrap();
    }

    /// Judges a copy, so that the next run of the program has to recover, and may be killed at that.
    fn judge(&self) -> Result<(), String> {
        let copy = tempfile::tempdir_in(self.dir.path()).unwrap();
        if self.path("data").exists() {
            let mut cp = Command::new("cp");
            cp.arg("-a").arg(self.path("data")).arg(copy.path());
            assert!(cp.status().unwrap().success());
        }
        judge(&copy.path().join("data"), &self.returned)
    }
}

#[test]
fn kill_9_between_any_two_calls_keeps_what_returned_across_power_loss() {
    if let Some(dir) = env::var_os(CHILD) {
        return write(Path::new(&dir));
    }
    // A disk gives the number of a removed file to the next one, by which the library keeps apart what was synced.
    let Some(dir) = memory(512 << 20) else {
        return skip("/dev/shm has less than 512 MiB free");
    };
    let compiled = tempfile::tempdir().unwrap();
    let library = match Library::compile(compiled.path()) {
        Ok(library) => library,
        Err(why) => return skip(why),
    };
    let seed = seed("FLOTILLA_KILL_SEED").unwrap_or(1);
    let rounds = number("FLOTILLA_KILL_ROUNDS").unwrap_or(pick(20, 20, 200));
    println!(
        "reproduce: FLOTILLA_KILL_SEED={seed} FLOTILLA_KILL_ROUNDS={rounds} cargo test --workspace --test faults embedded"
    );
    let mut rng = StdRng::seed_from_u64(seed);
    let mut machine = Machine::new(&library, dir.path());
    for round in 0..rounds {
        if round % ROUNDS_PER_DIRECTORY == 0 {
            machine = Machine::new(&library, dir.path());
        }
        let kill = rng.random_range(1..=CALLS_MAX);
        machine.run(kill, "synced");
        let loss = rng.random_bool(0.75).then(|| rng.random());
        loss.inspect(|seed| machine.lose_power(*seed));
        if let Err(wrong) = machine.judge() {
            panic!("round {round}, killed at call {kill}, loss of power {loss:?}: {wrong}");
        }
    }

    // The judge notices a disk that only pretends to sync.
    let mut machine = Machine::new(&library, dir.path());
    machine.run(CALLS_MAX, "elsewhere");
    assert!(
        machine.returned.compacted > 0,
        "a run has every kind of call"
    );
    machine.lose_power(0);
    machine.judge().unwrap_err();
}
