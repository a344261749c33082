//! The library as a program uses it: what is on disk after a crash, what transactions and watches promise, and how a directory is
//! opened and given back.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test stops at the first thing that is not as it must be, and uses threads, time and files as programs do"
)]

mod async_transactions;
mod backups;
mod catalog;
#[cfg(feature = "cluster")]
mod clusters;
mod costs;
mod crashes;
mod cursors;
mod damage;
mod deferred;
// Windows refuses to move or remove an open directory.
#[cfg(unix)]
mod directories;
mod expiry;
mod forgetting;
#[cfg(feature = "sharding")]
mod hand_over;
mod history;
#[cfg(target_os = "linux")]
mod hostile;
#[cfg(target_os = "linux")]
mod large;
#[cfg(feature = "postcard")]
mod layouts;
mod limits;
mod loading;
#[cfg(feature = "json")]
mod maps;
mod opening;
mod plain;
mod read_only;
mod runtimes;
mod size;
mod soak;
#[cfg(feature = "sql")]
mod sql;
mod stats;
#[cfg(feature = "json")]
mod tables;
mod transactions;
mod updates;
#[cfg(feature = "json")]
mod values;
mod watches;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use flotilla::{Db, ErrorKind, Keep, Options};

/// Names the directory for a test that runs itself as another process.
const CHILD: &str = "FLOTILLA_TEST_CHILD";

/// The directory, in such a process.
fn child_dir() -> Option<std::path::PathBuf> {
    std::env::var_os(CHILD).map(Into::into)
}

/// Runs one test of this program as another process, with its output to be read.
fn run_child(test: &str, dir: &Path) -> Child {
    run_child_from(&std::env::current_exe().unwrap(), test, dir)
}

/// A program, after the emulator that it needs.
fn with_runner(program: &Path) -> Vec<std::ffi::OsString> {
    let runner = std::env::var_os("FLOTILLA_TEST_RUNNER");
    runner.into_iter().chain([program.into()]).collect()
}

/// As [`run_child`], from this program's file or a copy of it.
fn run_child_from(program: &Path, test: &str, dir: &Path) -> Child {
    let line = with_runner(program);
    Command::new(&line[0])
        .args(&line[1..])
        .args(["--exact", "--nocapture", "--test-threads=1", test])
        .env(CHILD, dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Runs one test of this program under a limit of the shell, and gives its output.
#[cfg(unix)]
fn run_limited(limit: &str, test: &str, dir: &Path) -> String {
    let child = Command::new("sh")
        .args(["-c", &format!("{limit}; exec \"$0\" \"$@\"")])
        .args(with_runner(&std::env::current_exe().unwrap()))
        .args(["--exact", "--nocapture", "--test-threads=1", test])
        .env(CHILD, dir)
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&child.stdout);
    let errors = String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success(), "{output}{errors}");
    output.into_owned()
}

/// Waits for something that takes a moment.
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// For a test that reads the past.
fn with_history() -> Options {
    Db::options().history(Keep::All)
}

fn kind<T: std::fmt::Debug>(result: flotilla::Result<T>) -> ErrorKind {
    result.unwrap_err().kind()
}

/// All keys with their values, as text.
fn all(db: &Db) -> Vec<(String, String)> {
    let text = |bytes: &flotilla::Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let entries = db.range(..).map(Result::unwrap);
    entries
        .map(|entry| (text(&entry.key), text(&entry.value)))
        .collect()
}

/// The content of all files below a directory.
fn files(dir: &Path) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut all = std::collections::BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.append(&mut files(&path)),
            false => drop(all.insert(path.clone(), std::fs::read(path).unwrap())),
        }
    }
    all
}
