//! Every call on files may fail. One does in each run, in a real server, wherever in the code it comes from. Then nothing
//! acknowledged is missing, nothing good is called damaged, no failed sync is passed over, and whatever passes ends no process.
//!
//! `scene` is what goes on meanwhile, `plan` finds the calls and makes the list of runs, `run` has one of them and judges it.
//! `embedded` has a program with the library in the place of the server. Needs a C compiler and Linux on x86-64.
//!
//! The tiers `quick` and `ci` make 40 runs. The tier `long` makes all of them, several thousand.
//!
//! | variable | meaning |
//! |---|---|
//! | `FLOTILLA_FAULTS` | `all` makes all runs in any tier; `places` prints the calls that were found |
//! | `FLOTILLA_FAULTS_FILE` | records the results; a later sweep skips the runs that passed |
//! | `FLOTILLA_FAULTS_SEED`, `FLOTILLA_SEED` | selects other runs |
//! | `FLOTILLA_FAULT` | makes only this run, as a failure prints it |
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

mod command;
mod embedded;
mod load;
mod plan;
mod power;
mod results;
mod run;
mod scene;

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use flotilla_effort::{Effort, effort, seed, skip};
use flotilla_tests::file_calls::Library;
use flotilla_tests::symbols::Symbols;
use plan::Places;
use results::Results;
use run::{Run, Theatre, Then, Verdict};
use scene::{Scene, Stage, Templates};
use tempfile::TempDir;

const FLOTILLA: &str = env!("CARGO_BIN_EXE_flotilla");
const MEMORY: &str = "/dev/shm";
/// How often something is looked at that tells nobody when it changes.
const LOOK: Duration = Duration::from_millis(10);
/// Runs that go on side by side: they wait most of the time.
const STAGES: usize = 6;
/// The room that all of them need.
const STAGES_BYTES: u64 = 4 << 30;
/// Runs in the tiers `quick` and `ci`.
const SHORT_RUNS: usize = 40;

/// Where a file system in memory has room for so many bytes.
fn memory(needed: u64) -> Option<TempDir> {
    let free = rustix::fs::statvfs(MEMORY).ok()?;
    let has_room = free.f_bavail * free.f_frsize >= needed;
    has_room.then(|| tempfile::tempdir_in(MEMORY).unwrap())
}

#[test]
fn member_whose_calls_on_files_fail_keeps_what_it_acknowledged() {
    let memory = memory(STAGES_BYTES);
    let is_in_memory = memory.is_some();
    let dir = memory.unwrap_or_else(|| tempfile::tempdir().unwrap());
    let tools =
        Library::compile(dir.path()).and_then(|library| Ok((library, Symbols::of(FLOTILLA)?)));
    let (library, symbols) = match tools {
        Ok(tools) => tools,
        Err(why) => return skip(why),
    };
    let theatre = Theatre {
        library,
        symbols,
        templates: Templates::new(dir.path().join("templates")),
    };
    if let Ok(text) = env::var("FLOTILLA_FAULT") {
        let run: Run = text.parse().unwrap();
        let (verdict, text) = theatre.play(&run, &mut Stage::new(&dir.path().join("stage")));
        eprintln!("{}: {text}", verdict.name());
        assert!(!verdict.is_bad(), "{}", verdict.name());
        return;
    }
    let is_whole =
        effort() == Effort::Long || env::var("FLOTILLA_FAULTS").is_ok_and(|value| value == "all");
    let seed = seed("FLOTILLA_FAULTS_SEED").unwrap_or(1);
    let path = env::var("FLOTILLA_FAULTS_FILE").ok().map(PathBuf::from);
    let mut results = Results::open(path.as_deref());
    let scenes = if is_whole { Scene::ALL.len() } else { 4 };
    let places = rehearse(&theatre, &Scene::ALL[..scenes], dir.path());
    let mut runs = plan::whole(&places, seed);
    if is_whole {
        runs.extend(plan::samples(&places, 400, seed));
    } else {
        runs.truncate(SHORT_RUNS);
        assert_eq!(runs.len(), SHORT_RUNS, "too few calls were found");
    }
    eprintln!("{} places, {} runs", places.len(), runs.len());
    // A disk gives the number of a removed file to the next one, by which the library keeps apart what was synced.
    if !is_in_memory && runs.iter().any(|run| run.then == Then::Power) {
        skip("the runs with a power loss need 4 GiB free in /dev/shm");
        runs.retain(|run| run.then != Then::Power);
    }
    let mut pending = runs.clone();
    pending.retain(|run| results.verdict(run).is_none_or(Verdict::is_bad));
    let bad = carry_out(&theatre, &pending, &mut results, dir.path());
    eprintln!("{}", results.tables());
    assert!(
        bad.is_empty(),
        "{} runs went wrong:\n{}",
        bad.len(),
        bad.join("\n")
    );
    let verdicts: Vec<_> = runs.iter().filter_map(|run| results.verdict(run)).collect();
    assert_eq!(
        verdicts.len(),
        runs.len(),
        "some planned runs were not made"
    );
    // A run whose call never came has tested nothing.
    let missed = verdicts
        .iter()
        .filter(|one| **one == Verdict::Missed)
        .count();
    assert!(
        missed <= runs.len() * 3 / 4,
        "no call failed in {missed} of {} runs",
        runs.len()
    );
}

/// The places of all scenes.
fn rehearse(theatre: &Theatre, scenes: &[Scene], dir: &Path) -> Places {
    let mut places = Places::new();
    for scene in scenes {
        let trace = dir.join(format!("trace-{}", scene.name()));
        theatre.rehearse(*scene, &mut Stage::new(&dir.join("rehearsal")), &trace);
        plan::read_trace(&mut places, &trace, *scene, &theatre.symbols);
    }
    if env::var("FLOTILLA_FAULTS").is_ok_and(|value| value == "places") {
        for (place, seen) in &places {
            eprintln!("{place} {seen:?}");
        }
    }
    places
}

/// Carries out runs side by side. Returns those that went wrong.
fn carry_out(theatre: &Theatre, runs: &[Run], results: &mut Results, dir: &Path) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let shared = Mutex::new((results, Vec::new()));
    let work = |number: usize| {
        let mut stage = Stage::new(&dir.join(format!("stage-{number}")));
        while let Some(run) = runs.get(next.fetch_add(1, Ordering::SeqCst)) {
            let (verdict, text) = theatre.play(run, &mut stage);
            let mut shared = shared.lock().unwrap();
            shared.0.add(run, verdict, &text);
            if verdict.is_bad() {
                eprintln!("{}: {text}\n{}", verdict.name(), reproduce(run));
                shared
                    .1
                    .push(format!("{} {}", verdict.name(), reproduce(run)));
            }
        }
    };
    let work = &work;
    thread::scope(|scope| {
        for number in 0..STAGES {
            scope.spawn(move || work(number));
        }
    });
    shared.into_inner().unwrap().1
}

fn reproduce(run: &Run) -> String {
    format!("reproduce: FLOTILLA_FAULT='{run}' cargo test --workspace --test faults")
}
