//! With `sync_every`, a revision that has left the process must survive a power loss directly afterwards. Otherwise it would be used again.

use std::env;
use std::path::Path;

use flotilla::Db;
use flotilla_node::testing::{Bug, with_bug};

use super::{Machine, changes, options, prepare};

/// Names the entry of [`ESCAPES`], in the process that is the program.
pub(super) const ESCAPE: &str = "FLOTILLA_TEST_ESCAPE";
/// Set if the program has that entry's bug.
const SEEDED: &str = "FLOTILLA_TEST_SEEDED";
/// The revision that escapes. The one before it may share a sync with the open.
const REVISION: i64 = 3;
/// Background work may sync the log by chance, and hide a bug from one run.
const TRIES: usize = 10;

/// Calls the function that writes [`REVISION`], and lets that revision escape.
type Escape = fn(&Db, &dyn Fn());

const ESCAPES: [(Bug, Escape); 6] = [
    (Bug::BackupBeforeSync, |db, write| {
        write();
        assert_eq!(db.backup(Vec::new()).unwrap(), REVISION);
    }),
    (Bug::ArchiveBeforeSync, |db, write| {
        let archive = tempfile::tempdir().unwrap();
        // The first backup starts the range directory, whose writes are always synced.
        db.backup_all(archive.path()).unwrap();
        write();
        db.backup_all(archive.path()).unwrap();
    }),
    (Bug::WatchBeforeSync, |db, write| {
        let mut watch = db.watch(..).unwrap();
        write();
        assert_eq!(watch.next().unwrap().unwrap().revision, REVISION);
    }),
    (Bug::HistoryBeforeSync, |db, write| {
        write();
        db.history(.., REVISION).next().unwrap().unwrap();
    }),
    (Bug::ServingDefersSyncs, |db, write| {
        std::mem::forget(db.serve("127.0.0.1:0").unwrap());
        write();
    }),
    (Bug::ListeningDefersSyncs, |db, write| {
        db.cluster().listen("http://127.0.0.1:0").unwrap();
        write();
    }),
];

/// The program. It exits without closing the database.
#[expect(clippy::print_stdout, reason = "the test reads it")]
pub(super) fn program(dir: &Path, number: usize) -> ! {
    let (bug, escape) = ESCAPES[number];
    let db = options("deferred").open(dir).unwrap();
    let (key, value) = changes(REVISION - 1).remove(0);
    db.put(&key, value.unwrap()).unwrap();
    let write = || {
        // The log syncs the first batch after each pause in deferring. This one makes no revision.
        assert_eq!(db.delete_range("x".."y").unwrap(), 0);
        assert!(db.delete(&key).unwrap());
    };
    let run = || escape(&db, &write);
    match env::var_os(SEEDED) {
        Some(_) => with_bug(bug, run),
        None => run(),
    }
    println!("\nsynced {REVISION}");
    std::process::exit(0)
}

#[test]
fn escaped_revision_survives_power_loss_and_each_seeded_bug_loses_it() {
    let Some((dir, _compiled, library)) = prepare() else {
        return;
    };
    for (number, (bug, _)) in ESCAPES.iter().enumerate() {
        let survives = |is_seeded: bool| {
            let mut machine = Machine::new(&library, dir.path(), "deferred");
            machine.variables.push((ESCAPE, number.to_string()));
            machine
                .variables
                .extend(is_seeded.then(|| (SEEDED, String::new())));
            // A short `stat` changes nothing.
            let output = machine.run_with("kind=stat error=short", "synced");
            let errors = String::from_utf8_lossy(&output.stderr);
            assert_eq!(machine.returned.synced, REVISION, "{bug:?}: {errors}");
            machine.lose_power(0);
            machine.judge()
        };
        assert_eq!(survives(false), Ok(REVISION), "without {bug:?}");
        let lost = (0..TRIES).find_map(|_| survives(true).err());
        let lost = lost.unwrap_or_else(|| panic!("{bug:?} was not found"));
        assert!(lost.contains("had returned"), "{bug:?}: {lost}");
    }
}
