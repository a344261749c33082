//! Which calls are to fail: the places in the code that touch files, and the runs that are made of them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;

use flotilla_tests::file_calls::{Fault, KINDS, Lasting, general};
use flotilla_tests::symbols::Symbols;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::run::{Run, Then};
use super::scene::Scene;

/// Functions of a stack that tell one place from another.
const DEPTH: usize = 10;
/// How long a fault lasts, and what follows it: three of each.
const PAIRS: usize = 9;

/// Calls of one kind, on files of one kind, from one place in the code.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// Of the innermost function.
    pub(crate) module: String,
    kind: String,
    path: String,
    thread: String,
    within: Vec<String>,
    /// For scenes that come by places of others: they have places of their own, and some runs for each module.
    sample: Option<Scene>,
}

/// Where a place was seen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    scene: Scene,
    calls: u32,
    /// The call needs space that it does not have yet.
    takes_space: bool,
}

pub(crate) type Places = BTreeMap<Place, Seen>;

/// Adds the places of a traced run that are not known from another scene.
pub(crate) fn read_trace(places: &mut Places, trace: &Path, scene: Scene, symbols: &Symbols) {
    for line in fs::read_to_string(trace).unwrap().lines() {
        let parts: Vec<&str> = line.split('\t').collect();
        let [kind, takes_space, thread, path, frames] = parts[..] else {
            panic!("expected five columns: {line}");
        };
        // The directory also has ranged keyspaces, which are not the subject of that scene.
        if scene == Scene::Migrates && !path.starts_with("engine") && !path.starts_with("IDENTITY")
        {
            continue;
        }
        let frames = frames.split(' ');
        let frames = frames.filter_map(|frame| u64::from_str_radix(frame, 16).ok());
        let mut functions: Vec<_> = frames.filter_map(|frame| symbols.at(frame)).collect();
        // Where a stack comes into a module says enough of it, and leaves room for those further out.
        functions.dedup_by(|next, last| next.module == last.module);
        // The compiler may have inlined all our functions on the stack. The thread then stands for the module.
        let module =
            (functions.first()).map_or_else(|| general(thread), |found| found.module.clone());
        let names = functions.iter().map(|found| found.name.clone());
        let mut within: Vec<String> = names.take(DEPTH).collect();
        within.dedup();
        let place = Place {
            module,
            kind: KINDS[kind.parse::<usize>().unwrap()].to_owned(),
            path: general(path),
            thread: general(thread),
            within,
            sample: is_sample(scene).then_some(scene),
        };
        let seen = places.entry(place).or_insert(Seen {
            scene,
            calls: 0,
            takes_space: false,
        });
        if seen.scene == scene {
            seen.calls += 1;
            seen.takes_space |= takes_space == "1";
        }
    }
}

/// What a kind of call can answer, the likeliest first.
fn errors(kind: &str) -> &'static [&'static str] {
    match kind {
        "create" => &["ENOSPC", "EMFILE", "EIO", "EACCES", "EDQUOT"],
        "write" => &["ENOSPC", "EIO", "short", "EDQUOT", "EINTR"],
        "sync" => &["EIO", "ENOSPC", "EDQUOT", "EINTR"],
        "open" => &["EMFILE", "EIO", "EACCES", "EINTR"],
        "opendir" => &["EMFILE", "EIO", "EACCES"],
        "read" => &["EIO", "short", "EINTR"],
        "rename" => &["EIO", "ENOSPC", "EACCES", "EDQUOT"],
        "mkdir" => &["ENOSPC", "EIO", "EACCES", "EDQUOT"],
        "allocate" | "link" => &["ENOSPC", "EIO"],
        "truncate" => &["EIO", "EINTR"],
        "unlink" | "stat" => &["EIO", "EACCES"],
        _ => &["EIO"],
    }
}

/// A place, how it was seen, and an error that it is to give.
type Choice<'a> = (&'a Place, &'a Seen, &'static str);

/// Every place with every error that it can give. How long it lasts and what follows are spread over the runs of a module so that
/// each pair of them occurs there, for which some places come again. In rounds: the first has one run of each module, and so on.
pub(crate) fn whole(places: &Places, seed: u64) -> Vec<Run> {
    let mut modules: BTreeMap<(&str, Option<Scene>), Vec<Choice<'_>>> = BTreeMap::new();
    for (place, seen) in places {
        let module = (place.module.as_str(), place.sample);
        let faults = modules.entry(module).or_default();
        let errors = errors(&place.kind)
            .iter()
            .filter(|error| seen.takes_space || !matches!(**error, "ENOSPC" | "EDQUOT"));
        faults.extend(errors.map(|error| (place, seen, *error)));
    }
    let mut rounds: BTreeMap<usize, Vec<Run>> = BTreeMap::new();
    for ((module, sample), mut faults) in modules {
        let mut rng = StdRng::seed_from_u64(seed ^ hash(module));
        faults.shuffle(&mut rng);
        // Calls that can do harm go first.
        faults.sort_by_key(|(place, ..)| matches!(place.kind.as_str(), "stat" | "close"));
        let first = rng.random_range(0..PAIRS);
        let count = if sample.is_some() {
            PAIRS
        } else {
            faults.len().max(PAIRS)
        };
        for at in 0..count {
            let (place, seen, error) = faults[at % faults.len()];
            // All of them, one after the other, and every time around with other calls.
            let pair = (first + at * 4 + at / PAIRS) % PAIRS;
            let run = draw(place, *seen, error, pair, &mut rng);
            rounds.entry(at).or_default().push(run);
        }
    }
    rounds.into_values().flatten().collect()
}

fn is_sample(scene: Scene) -> bool {
    matches!(scene, Scene::Voters | Scene::Keyspaces) || scene.is_command()
}

fn draw(place: &Place, seen: Seen, error: &str, pair: usize, rng: &mut StdRng) -> Run {
    let then = Then::ALL[pair % 3];
    let kill = rng.random_range(1..16);
    // A call that is interrupted for good is one that never ends, and only an interrupted read of a file is short.
    let is_interrupted = error == "EINTR" || (error == "short" && place.kind == "read");
    let lasting = match Lasting::ALL[pair / 3] {
        Lasting::Ever if is_interrupted => Lasting::Moment,
        lasting => lasting,
    };
    let fault = Fault {
        kind: place.kind.clone(),
        path: place.path.clone(),
        thread: place.thread.clone(),
        within: place.within.clone(),
        nth: if rng.random_bool(0.5) {
            1
        } else {
            seen.calls / 4 + 1
        },
        error: error.to_owned(),
        lasting,
        kill: if then == Then::Dies { kill } else { 0 },
    };
    Run {
        scene: seen.scene,
        then,
        faults: vec![fault],
    }
}

/// Runs beside the whole: a loss of power after the fault, and a second fault after the first.
pub(crate) fn samples(places: &Places, count: usize, seed: u64) -> Vec<Run> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut runs = whole(places, seed + 1);
    runs.retain(|run| !is_sample(run.scene));
    runs.shuffle(&mut rng);
    let others = runs.clone();
    runs.truncate(count);
    for (at, run) in runs.iter_mut().enumerate() {
        if at % 2 == 0 {
            run.then = Then::Power;
            run.faults[0].kill = rng.random_range(1..30);
        } else {
            let same = |other: &&Run| other.scene == run.scene;
            let mut second = others.iter().skip(at + 1).filter(same);
            run.faults
                .extend(second.next().map(|other| other.faults[0].clone()));
        }
    }
    runs
}

fn hash(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let within = self.within.join(" < ");
        let Self {
            module,
            kind,
            path,
            thread,
            ..
        } = self;
        write!(f, "{module}: {kind} {path} in {thread}: {within}")
    }
}
