//! How often a simulation runs, from which seeds, and how a failing run is run again.
//!
//! - `FLOTILLA_EFFORT`: the test tier, from which each test picks its number of seeds;
//! - `FLOTILLA_SEED`, or `FLOTILLA_SIM_SEED`: only this seed;
//! - `FLOTILLA_SIM_POINT`: only this crash point, where a test walks through all of them;
//! - `FLOTILLA_SIM_RUNS`: so many times the tier's number of seeds.

use std::sync::Mutex;

use flotilla_effort::{Effort, effort, number, pick, seed};

use super::solo::Coverage;

const SEED: &str = "FLOTILLA_SIM_SEED";
const POINT: &str = "FLOTILLA_SIM_POINT";
const RUNS: &str = "FLOTILLA_SIM_RUNS";

/// Prints the line that runs a failing run again, when it is dropped in a panic.
struct Reproduce(String);

impl Drop for Reproduce {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("reproduce: {}", self.0);
        }
    }
}

/// The test program and the test of a closure in it, from the closure's type, `program::test::{{closure}}`.
fn names<F>() -> (&'static str, String) {
    let full = std::any::type_name::<F>();
    let full = full.split("::{{closure}}").next().unwrap_or(full);
    full.split_once("::")
        .map_or(("", full.to_owned()), |(program, test)| {
            (program, test.to_owned())
        })
}

fn guard<F>(seed: u64, point: Option<u64>) -> Reproduce {
    let (program, test) = names::<F>();
    let point = point.map_or(String::new(), |point| format!(" {POINT}={point}"));
    // The tier can decide how long a run is.
    let effort = pick("quick", "ci", "long");
    let target = match program == env!("CARGO_CRATE_NAME") {
        true => "--lib".to_owned(),
        false => format!("--test {program}"),
    };
    Reproduce(format!(
        "FLOTILLA_EFFORT={effort} FLOTILLA_SEED={seed}{point} cargo test --workspace {target} -- --exact {test}"
    ))
}

fn seeds(first: u64, count: u64) -> impl Iterator<Item = u64> {
    let one = seed(SEED);
    let count = count * number(RUNS).unwrap_or(1);
    let all = if one.is_some() {
        0..0
    } else {
        first..first + count
    };
    one.into_iter().chain(all)
}

/// True when the run was narrowed to one seed: then nothing can be said about what all runs together reached.
#[must_use]
pub fn is_narrowed() -> bool {
    seed(SEED).is_some() || number(POINT).is_some()
}

/// True when all seeds of the long tier run. Only then can a test expect that the runs together reach every rare case.
#[must_use]
pub fn is_complete() -> bool {
    effort() == Effort::Long && !is_narrowed()
}

/// Runs a closure of a test for `count` seeds from `first` on. The closure must stand in the test function itself.
pub fn each_seed<F: FnMut(u64)>(first: u64, count: u64, mut run: F) {
    for seed in seeds(first, count) {
        let _reproduce = guard::<F>(seed, None);
        run(seed);
    }
}

/// As [`each_seed`], but on one thread for each core. Returns the sum of what the runs covered.
pub fn total_of_seeds<F: Fn(u64) -> Coverage + Sync>(first: u64, count: u64, run: F) -> Coverage {
    let (queue, total) = (Mutex::new(seeds(first, count)), Mutex::new(Coverage::new()));
    let next = || queue.lock().expect("no run holds the lock").next();
    let work = || {
        while let Some(seed) = next() {
            let _reproduce = guard::<F>(seed, None);
            let coverage = run(seed);
            let mut total = total.lock().expect("no run holds the lock");
            for (what, count) in coverage {
                *total.entry(what).or_default() += count;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    total.into_inner().expect("no run holds the lock")
}

/// The distance between the crash points that a test tries.
#[must_use]
pub fn point_stride() -> usize {
    pick(23, 1, 1)
}

/// For each seed, runs with a crash after 0, 1, 2, ... operations of the disk until the closure says that the run
/// ended before the crash. The quick tier skips points: see [`point_stride`]. Returns the number of runs.
pub fn each_point<F: FnMut(u64, u64) -> bool>(first: u64, count: u64, mut run: F) -> u64 {
    let mut runs = 0;
    for seed in seeds(first, count) {
        let points = number(POINT).map_or(0..u64::MAX, |point| point..point + 1);
        for point in points.step_by(point_stride()) {
            let _reproduce = guard::<F>(seed, Some(point));
            runs += 1;
            if run(seed, point) {
                break;
            }
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closure_of_a_test_is_named_by_program_and_test() {
        fn named<F: Fn()>(_: F) -> (&'static str, String) {
            names::<F>()
        }
        let (program, test) = named(|| {});
        let here = "run::tests::closure_of_a_test_is_named_by_program_and_test";
        assert_eq!((program, test.as_str()), ("flotilla_sim", here));
    }
}
