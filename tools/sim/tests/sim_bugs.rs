//! The simulator itself is checked: bugs are put into the product on purpose, and each must be found within a number of
//! seeds. `flotilla_sim::bugs` has the table. `FLOTILLA_SIM_BUG` looks for one of them alone. The quick tier looks
//! for a sample of them.

use std::sync::atomic::{AtomicUsize, Ordering};

use flotilla_effort::pick;
use flotilla_sim::bugs;
use flotilla_sim::world::Plan;
use flotilla_sim::world::fault::SECOND;
use flotilla_sim::world::film::Kind;
use flotilla_sim::world::run::{Failure, film, minimize, run};

const SECONDS: u64 = 60;
/// A lease has to be recorded, handed over and renewed for this one: half as many runs of twice the time have more of that.
const LONGER: (&str, u64) = ("RenewOverCheckpoint", 2 * SECONDS);
/// Workers: as many as CI has cores.
const WORKERS: usize = 2;
/// A search through more seeds takes minutes, so the table has to name the seed.
const SEARCHED_MAX: u64 = 40;

/// A seed that finds a bug: the known one if it still does, or else the first.
fn find(bug: &str, seeds: u64) -> Option<Box<Failure>> {
    let seconds = if bug == LONGER.0 { LONGER.1 } else { SECONDS };
    let plan = |seed| Plan::new(seed, 3, seconds).with_bug(bug);
    let known = bugs::first_seed(bug);
    let others = (1..=seeds).filter(|seed| *seed != known);
    let mut all = std::iter::once(known).chain(others);
    all.find_map(|seed| run(&plan(seed), false).err())
}

#[test]
fn each_seeded_bug_is_found_within_its_seeds() {
    // Hundreds of panics are what is looked for here.
    std::panic::set_hook(Box::new(|_| {}));
    let one = std::env::var("FLOTILLA_SIM_BUG").ok();
    let wanted = |(bug, _): &(String, u64)| one.as_ref().is_none_or(|one| one == bug);
    let all = bugs::all().into_iter().filter(wanted);
    let all: Vec<_> = all.step_by(pick(12, 1, 1)).collect();
    assert!(!all.is_empty(), "there is no bug {one:?}");
    let next = AtomicUsize::new(0);
    let work = || {
        let mut missed = Vec::new();
        while let Some((bug, seeds)) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
            match find(bug, *seeds) {
                Some(failure) => {
                    let text: String = failure.message.chars().take(120).collect();
                    let seed = failure.plan.seed;
                    eprintln!("{bug}: seed {seed}: {text}");
                    if seed > SEARCHED_MAX && seed != bugs::first_seed(bug) {
                        missed.push(format!(
                            "{bug} by its seed in the table; write {seed} there"
                        ));
                    }
                }
                None => missed.push(bug.clone()),
            }
        }
        missed
    };
    let missed: Vec<String> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|missed| missed.expect("it catches panics"))
            .collect()
    });
    drop(std::panic::take_hook());
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn film_of_a_failing_run_ends_with_what_a_checker_found() {
    std::panic::set_hook(Box::new(|_| {}));
    let failure = find("VoteTwice", 40).expect("the first test finds it");
    let film = film(&failure.plan);
    drop(std::panic::take_hook());
    assert_eq!(film.finding.as_ref(), Some(&failure.message));
    let last = film.lines.last().expect("something happened");
    assert_eq!((last.kind, last.at), (Kind::Finding, film.end));
    assert_eq!(last.text, failure.message);
    assert!(film.end > 0 && film.members.iter().all(|track| !track.states.is_empty()));
}

#[test]
fn failing_run_shortens_to_one_that_still_fails_and_prints_how_to_repeat_it() {
    // Minimising repeats the run dozens of times, which takes too long without optimisation.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    std::panic::set_hook(Box::new(|_| {}));
    let failure = find("AckBeforeSync", 40).expect("the other test has found it");
    let before = failure.plan.clone();
    let small = minimize(*failure);
    // As the printed options say: the seed's own list of that many seconds, less what was left out.
    let seconds = small.plan.ticks / SECOND;
    let same = Plan::new(before.seed, before.nodes, seconds).with_bug("AckBeforeSync");
    let again = run(&same.only(&numbers(&small)), false);
    drop(std::panic::take_hook());
    assert!(
        small.plan.faults.len() * 4 <= before.faults.len(),
        "{small}"
    );
    assert!(small.plan.ticks <= before.ticks);
    let again = again.expect_err("the printed options fail as well");
    assert_eq!(again.message, small.message);
    let line = small.to_string();
    let line = line.lines().last().expect("two lines");
    let numbers: Vec<String> = numbers(&small).iter().map(usize::to_string).collect();
    let options = format!("--faults {} --bug AckBeforeSync", numbers.join(","));
    assert!(line.starts_with("reproduce: cargo run --release"), "{line}");
    assert!(line.ends_with(&options), "{line}");
}

fn numbers(failure: &Failure) -> Vec<usize> {
    let faults = failure.plan.faults.iter();
    faults.map(|scheduled| scheduled.number).collect()
}
