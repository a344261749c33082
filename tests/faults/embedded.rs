//! A program with the library in it is killed at one of its calls on files, and mostly loses its power too. Or one call fails.
//!
//! Each write of the program makes one revision, and its changes follow from that number. So the revision that is found afterwards says
//! exactly which keys, values and history have to be there.

mod drafts;
mod escapes;

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use std::{env, fs};

use flotilla::{Batch, Change, Db, ErrorKind, Keep, Options};
use flotilla_effort::{number, pick, seed, skip};
use flotilla_tests::file_calls::{Fault, Library, STRUCK, faults};
use flotilla_tests::symbols::Symbols;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::{memory, power};

const TEST: &str = "embedded::kill_9_between_any_two_calls_keeps_what_returned_across_power_loss";
/// Names the directory, in the process that is the program.
const CHILD: &str = "FLOTILLA_TEST_CHILD";
/// Names its [`options`].
const VARIANT: &str = "FLOTILLA_TEST_VARIANT";
const VARIANTS: [&str; 4] = ["default", "deferred", "deferred-with-timer", "small"];
/// Set if a call fails in place of the kill.
const FAILING: &str = "FLOTILLA_TEST_FAILING";
/// The kinds of writes repeat after so many revisions.
const CYCLE: i64 = 16;
/// The program is killed at one of its first so many calls that change a file: enough for an open, a cycle and a close.
const CALLS_MAX: u32 = 180;
/// Rounds on one directory, of which the first one creates it.
const ROUNDS_PER_DIRECTORY: u64 = 10;
/// Bytes of a long value: several pages.
const LONG: usize = 10_000;

fn options(variant: &str) -> Options {
    let options = Db::options().history(Keep::All);
    match variant {
        "deferred" => options.sync_every(Duration::MAX),
        "deferred-with-timer" => options
            .sync_every(Duration::from_millis(1))
            .history(Keep::None)
            .compression(true),
        "small" => options.history(Keep::Bytes(LONG as u64)).compression(true),
        _ => options,
    }
}

/// After some revisions, makes one of the calls that promise a sync.
fn sync(db: &Db, revision: i64) -> bool {
    match revision % (2 * CYCLE) {
        2 => db.sync().unwrap(),
        5 => match db.watch_from(.., revision).unwrap().next().unwrap() {
            Err(error) if error.kind() == ErrorKind::Compacted => return false,
            changes => drop(changes.unwrap()),
        },
        7 => assert_eq!(db.backup(Vec::new()).unwrap(), revision),
        20 => db.shrink().unwrap(),
        _ => return false,
    }
    true
}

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
    let (variant, is_failing) = (env::var(VARIANT).unwrap(), env::var_os(FAILING).is_some());
    let mut db = options(&variant).open(dir).unwrap();
    let first = db.stats().unwrap().revision + 1;
    // Every cycle makes calls on files, so the kill comes long before the end.
    let cycles = if is_failing { 2 } else { CALLS_MAX };
    for revision in first..first + i64::from(cycles) * CYCLE {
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
            10..=14 if !is_failing => {
                batch.put(key, value);
                drop(db.submit(batch));
                continue;
            }
            _ => assert_eq!(db.put(key, value).unwrap(), revision),
        }
        println!("\nrevision {revision}");
        if sync(&db, revision) {
            println!("\nsynced {revision}");
        }
        if revision % CYCLE == 0 {
            if let Err(error) = db.compact(revision - CYCLE / 2) {
                assert_eq!(error.kind(), ErrorKind::Compacted, "{error}");
            }
            println!("\ncompacted {}", revision - CYCLE / 2);
            db.close().unwrap();
            println!("\nsynced {revision}");
            db = options(&variant).open(dir).unwrap();
        }
    }
}

/// The newest numbers that calls have returned for.
#[derive(Debug, Default)]
struct Returned {
    revision: i64,
    compacted: i64,
    synced: i64,
}

/// Opens a directory, and holds it against the calls that had returned. Returns its revision.
fn judge(dir: &Path, returned: &Returned) -> Result<i64, String> {
    let db = Db::options()
        .history(Keep::All)
        .open(dir)
        .map_err(|error| format!("it does not open: {error}"))?;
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
    Ok(stats.revision)
}

/// A data directory in memory, with the copies of all that was synced in it.
struct Machine<'a> {
    library: &'a Library,
    variant: &'static str,
    dir: TempDir,
    returned: Returned,
    /// Further variables of the program's environment.
    variables: Vec<(&'static str, String)>,
}

impl<'a> Machine<'a> {
    fn new(library: &'a Library, within: &Path, variant: &'static str) -> Self {
        Self {
            variant,
            library,
            dir: tempfile::tempdir_in(within).unwrap(),
            returned: Returned::default(),
            variables: Vec::new(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs the program until it is killed at a call. Its syncs are copied to the directory of that name; a loss of power keeps `synced`.
    fn run(&mut self, kill: u32, syncs: &str) {
        // Calls are counted from a fault on, and a short `stat` is as good as a whole one.
        let output = self.run_with(&format!("kind=stat error=short kill={kill}"), syncs);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(9), "{errors}");
    }

    fn run_with(&mut self, fault: &str, syncs: &str) -> Output {
        let (data, synced) = (self.path("data"), self.path("synced"));
        // Only a loss of power begins anew: after a kill, all that was not synced can still be lost.
        if !synced.exists() {
            power::begin(&data, &synced);
        }
        fs::create_dir_all(self.path(syncs)).unwrap();
        let fault: Fault = fault.parse().unwrap();
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", "--nocapture", TEST])
            .envs(self.library.env(&data))
            .envs([faults(&[&fault], &Symbols::default())])
            .env("FILE_CALLS_SYNCED", self.path(syncs))
            .env(CHILD, &data)
            .env(VARIANT, self.variant)
            .envs(self.variables.clone())
            .envs((fault.kill == 0).then_some((FAILING, "1")))
            .output()
            .unwrap();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            match line.split_once(' ') {
                Some(("revision", n)) => self.returned.revision = n.parse().unwrap(),
                Some(("compacted", n)) => self.returned.compacted = n.parse().unwrap(),
                Some(("synced", n)) => self.returned.synced = n.parse().unwrap(),
                _ => {}
            }
        }
        output
    }

    fn lose_power(&mut self, seed: u64) {
        if self.variant.starts_with("deferred") {
            (self.returned.revision, self.returned.compacted) = (self.returned.synced, 0);
        }
        power::lose(&self.path("data"), &self.path("synced"), seed);
        fs::remove_dir_all(self.path("synced")).unwrap();
    }

    /// Judges a copy, so that the next run of the program has to recover, and may be killed at that.
    fn judge(&self) -> Result<i64, String> {
        let copy = tempfile::tempdir_in(self.dir.path()).unwrap();
        if self.path("data").exists() {
            let mut cp = Command::new("cp");
            cp.arg("-a").arg(self.path("data")).arg(copy.path());
            assert!(cp.status().unwrap().success());
        }
        let judge = [judge, drafts::judge][usize::from(self.variant == drafts::VARIANT)];
        judge(&copy.path().join("data"), &self.returned)
    }
}

/// A directory for machines, and the library with its own. None if the test is skipped.
fn prepare() -> Option<(TempDir, TempDir, Library)> {
    // A disk gives the number of a removed file to the next one, by which the library keeps apart what was synced.
    let Some(dir) = memory(512 << 20) else {
        skip("/dev/shm has less than 512 MiB free");
        return None;
    };
    let compiled = tempfile::tempdir().unwrap();
    let library = Library::compile(compiled.path()).map_err(skip).ok()?;
    Some((dir, compiled, library))
}

#[test]
fn kill_9_between_any_two_calls_keeps_what_returned_across_power_loss() {
    if let Some(dir) = env::var_os(CHILD) {
        return match number(escapes::ESCAPE) {
            Some(escape) => escapes::program(Path::new(&dir), escape as usize),
            None if env::var(VARIANT).unwrap() == drafts::VARIANT => {
                drafts::program(Path::new(&dir))
            }
            None => write(Path::new(&dir)),
        };
    }
    let Some((dir, _compiled, library)) = prepare() else {
        return;
    };
    let seed = seed("FLOTILLA_KILL_SEED").unwrap_or(1);
    let rounds = number("FLOTILLA_KILL_ROUNDS").unwrap_or(pick(40, 40, 800));
    println!(
        "reproduce: FLOTILLA_KILL_SEED={seed} FLOTILLA_KILL_ROUNDS={rounds} cargo test --workspace --test faults embedded"
    );
    let mut rng = StdRng::seed_from_u64(seed);
    let mut machine = Machine::new(&library, dir.path(), "default");
    for round in 0..rounds {
        if round % ROUNDS_PER_DIRECTORY == 0 {
            let variant = VARIANTS[(round / ROUNDS_PER_DIRECTORY) as usize % VARIANTS.len()];
            machine = Machine::new(&library, dir.path(), variant);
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
    let mut machine = Machine::new(&library, dir.path(), "default");
    machine.run(CALLS_MAX, "elsewhere");
    assert!(
        machine.returned.compacted > 0,
        "a run has every kind of call"
    );
    machine.lose_power(0);
    machine.judge().unwrap_err();
}

#[test]
fn failed_call_and_power_loss_keep_a_prefix_with_all_synced_writes() {
    let Some((dir, _compiled, library)) = prepare() else {
        return;
    };
    // The kind of call, and the distance between the calls that the shorter tiers try.
    let kinds = [
        ("sync", 23),
        ("write", 47),
        ("allocate", 3),
        ("truncate", 5),
        ("create", 29),
        ("rename", 29),
        ("unlink", 29),
    ];
    let mut rng = StdRng::seed_from_u64(seed("FLOTILLA_KILL_SEED").unwrap_or(1));
    let variants = pick(&VARIANTS[2..3], &VARIANTS[2..3], &VARIANTS[..]);
    let mut struck = 0;
    for (variant, (kind, stride)) in variants
        .iter()
        .flat_map(|variant| kinds.map(|kind| (*variant, kind)))
    {
        let stride: usize = pick(stride, stride, 1);
        for nth in (rng.random_range(1..=stride)..).step_by(stride) {
            let error = if rng.random_bool(0.5) {
                "EIO"
            } else {
                "ENOSPC"
            };
            let fault = format!("kind={kind} nth={nth} error={error}");
            let mut machine = Machine::new(&library, dir.path(), variant);
            let output = machine.run_with(&fault, "synced");
            let errors = String::from_utf8_lossy(&output.stderr);
            if !errors.contains(STRUCK) {
                assert!(output.status.success(), "{variant}: {errors}");
                break;
            }
            struck += 1;
            // The program ends at its first error.
            let mut panics = errors.lines().filter(|line| line.contains("panicked at"));
            assert!(
                panics.all(|line| line.contains("embedded.rs")),
                "{variant}, {fault}: {errors}"
            );
            let before = machine.judge();
            machine.lose_power(rng.random());
            if let Err(wrong) = before.and(machine.judge()) {
                panic!("{variant}, {fault}: {wrong}\n{errors}");
            }
        }
    }
    assert!(struck >= 5, "only {struck} calls failed");

    // Writes do return before their sync: these are lost with it.
    let mut machine = Machine::new(&library, dir.path(), "deferred");
    machine.run_with("kind=sync thread=flotilla-sync", "synced");
    assert_eq!((machine.returned.synced, machine.returned.revision), (2, 5));
    machine.lose_power(0);
    assert!(machine.judge().unwrap() < 5);
}
