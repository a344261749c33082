//! `flotilla sim`: simulated clusters under faults, from seeds. Built with the feature `sim` only.

mod page;
mod reel;

use std::io::{self, Write as _};
use std::panic;
use std::time::{Duration, Instant};

use clap::Args;
use flotilla_sim::world::Plan;
use flotilla_sim::world::fault::SECOND;
use flotilla_sim::world::run::{self, Failure as Failed, Report};
use flotilla_sim::world::what_if::Change;
use flotilla_sim::{bugs, ranged};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::failure::{Failure, print};

/// Every so many seeds, one is run twice, to see that its trace is the same.
const TWICE_EVERY: u64 = 64;
/// Of random seeds, every so many have a keyspace of Consul's kind.
const CONSUL_EVERY: u64 = 4;
/// Of a span of seeds, the progress is printed after every so many.
const PROGRESS_EVERY: u64 = 1_000;
const NO_SUCH_BUG: &str =
    "this build has no seeded bug of that name; --bug list shows the available ones";
const RUNS_DIFFER: &str = "two runs of the seed differ";

/// Which run of the simulator: from flags, or from the page.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    /// The seed, or the first seed with --seeds.
    #[arg(long, default_value_t = 1)]
    #[serde(deserialize_with = "from_text")]
    seed: u64,
    /// Number of members: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Simulated seconds of client load and faults; a fault-free period follows.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Simulate a Consul keyspace, with clients that acquire locks and run blocking queries.
    #[arg(long)]
    consul: bool,
    /// Inject only the faults with these numbers, as printed by --minimize.
    #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
    faults: Option<Vec<usize>>,
    /// Change the run, leaving everything before the change identical: kill-m2@18.42 kills the second member at 18.42 seconds,
    /// cut-m2@18.42 cuts it off, lose-m1-m2-0@18.42 drops the first message from m1 to m2 at that time, and spare-5 skips fault 5.
    #[arg(long, value_delimiter = ',', value_name = "CHANGES")]
    #[serde(default, deserialize_with = "from_texts")]
    what_if: Vec<Change>,
    /// Enable a seeded bug, to check that the simulator finds it. Requires the feature `seeded-bugs`; `list` prints their names.
    #[arg(long, value_name = "NAME")]
    bug: Option<String>,
}

/// Numbers of seeds are larger than those of JavaScript.
fn from_text<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let text = String::deserialize(from)?;
    text.parse().map_err(D::Error::custom)
}

fn from_texts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Change>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let changes = texts.iter().map(|text| text.parse());
    changes
        .collect::<Result<_, String>>()
        .map_err(D::Error::custom)
}

impl Wanted {
    /// The run of a seed, or why there is none.
    fn plan(&self, seed: u64) -> Result<Plan, String> {
        if !matches!(self.nodes, 3 | 5) {
            return Err("--nodes must be 3 or 5".to_owned());
        }
        let end = self.seconds.saturating_mul(SECOND);
        let is_late = |change: &&Change| matches!(change, Change::Do(_, at) if *at >= end);
        if let Some(late) = self.what_if.iter().find(is_late) {
            let seconds = self.seconds;
            return Err(format!(
                "{late} comes too late: faults stop after {seconds} s"
            ));
        }
        let mut plan = Plan::new(seed, self.nodes.into(), self.seconds);
        if self.consul {
            plan = plan.of_consul();
        }
        if let Some(numbers) = &self.faults {
            plan = plan.only(numbers);
        }
        if let Some(bug) = &self.bug {
            if !bug_names().contains(bug) {
                return Err(NO_SUCH_BUG.to_owned());
            }
            plan = plan.with_bug(bug);
        }
        Ok(plan.what_if(&self.what_if))
    }
}

fn bug_names() -> Vec<String> {
    bugs::all().into_iter().map(|(name, _)| name).collect()
}

/// What to run.
#[derive(Args, Debug)]
pub(crate) struct SimArgs {
    #[command(flatten)]
    wanted: Wanted,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Simulate ranged (sharded) keyspaces whose ranges split and move. The seed picks three to five stores; the duration is fixed.
    #[arg(long, conflicts_with_all = ["nodes", "seconds", "consul", "faults", "what_if", "minimize", "page"])]
    ranged: bool,
    /// Run the real storage engine, with very small memtables and tables, instead of an in-memory engine.
    #[arg(long, conflicts_with = "page")]
    lsm: bool,
    /// Print a trace of the events of one seed.
    #[arg(long)]
    trace: bool,
    /// If a seed fails, search for a shorter fault schedule that still fails, and print it.
    #[arg(long)]
    minimize: bool,
    /// Run consecutive seeds from a random start for this many seconds of wall time, and stop at the first failure. Without --ranged,
    /// every fourth seed uses a Consul keyspace.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["seed", "seeds", "faults"])]
    random_for: Option<u64>,
    /// Replay the run of a seed in a browser, where you can pause it, change one event and compare the outcome.
    #[arg(long, conflicts_with_all = ["seeds", "trace", "minimize", "random_for"])]
    page: bool,
    /// Port of the replay page [default: 2378, or another port if that is taken]
    #[arg(long, requires = "page")]
    port: Option<u16>,
}

pub(crate) fn run(args: &SimArgs) -> Result<(), Failure> {
    let wanted = &args.wanted;
    let names = match args.ranged {
        true => bugs::of_ranges()
            .into_iter()
            .map(|(name, _)| name)
            .collect(),
        false => bug_names(),
    };
    match &wanted.bug {
        Some(bug) if bug == "list" => {
            let lines = names.iter().map(|name| format!("{name}\n"));
            return print(&lines.collect::<String>());
        }
        Some(bug) if !names.contains(bug) => return Err(Failure::Usage(NO_SUCH_BUG.to_owned())),
        _ if args.ranged => {}
        _ => drop(wanted.plan(wanted.seed).map_err(Failure::Usage)?),
    }
    if args.page {
        return page::run(wanted, args.port);
    }
    // What a run fails with is printed with its seed.
    panic::set_hook(Box::new(|_| {}));
    let mut total = std::collections::BTreeMap::new();
    let (mut failed, mut first_failure) = (0_u64, None);
    let (first, count) = match args.random_for {
        Some(seconds) => {
            let first = random_seed()?;
            print(&format!("seeds from {first} on, for {seconds} s\n"))?;
            (first, u64::MAX)
        }
        None => (wanted.seed, args.seeds),
    };
    let started = Instant::now();
    let limit = args.random_for.map(Duration::from_secs);
    let mut ran = 0;
    for seed in first..first.saturating_add(count) {
        if limit.is_some_and(|limit| failed > 0 || started.elapsed() >= limit) {
            break;
        }
        ran += 1;
        let verdict = match args.ranged {
            true => of_ranges(args, seed)?,
            false => of_one_group(args, seed)?,
        };
        match verdict {
            Ok(report) => {
                for (what, count) in report.coverage {
                    *total.entry(what).or_insert(0_u64) += count;
                }
                if count == 1 {
                    print(&format!("trace {:016x}\n", report.trace_hash))?;
                }
            }
            Err(failure) => {
                failed += 1;
                first_failure.get_or_insert(failure);
            }
        }
        if limit.is_none() && ran % PROGRESS_EVERY == 0 && ran < count {
            let (next, left) = (seed + 1, count - ran);
            print(&format!(
                "{failed} of {ran} seeds failed so far; --seed {next} --seeds {left} continues from here\n"
            ))?;
        }
    }
    for (what, count) in total {
        print(&format!("{count:>10} {what}\n"))?;
    }
    print(&format!("{ran:>10} seeds\n"))?;
    if failed == 0 {
        let text =
            "All seeds passed. The lines above count simulated faults and events, not failures.";
        let _ = writeln!(io::stderr(), "{text}");
    }
    // Said again, since a log may keep its last lines only, and a random seed is lost with them.
    first_failure.map_or(Ok(()), |first| {
        let text = format!("{failed} of {ran} seeds failed, first {first}");
        Err(Failure::Failed(text))
    })
}

/// The report of a seed, or its failure with the line that repeats it.
type Verdict = Result<Report, String>;

/// Runs a seed of a cluster with one group, and prints its failure.
fn of_one_group(args: &SimArgs, seed: u64) -> Result<Verdict, Failure> {
    let mut plan = args.wanted.plan(seed).map_err(Failure::Usage)?;
    if args.random_for.is_some() && seed.is_multiple_of(CONSUL_EVERY) {
        plan = plan.of_consul();
    }
    if args.lsm {
        plan = plan.with_lsm();
    }
    let failure = match once(&plan, args.trace, seed.is_multiple_of(TWICE_EVERY)) {
        Ok(report) => return Ok(Ok(report)),
        Err(failure) => failure,
    };
    let text = failure.to_string();
    print(&format!("{text}\n"))?;
    if args.minimize {
        let small = run::minimize(*failure);
        print(&format!("shortest: {small}\n{}", faults(&small.plan)))?;
    }
    Ok(Err(text))
}

/// The same for stores with ranged keyspaces.
fn of_ranges(args: &SimArgs, seed: u64) -> Result<Verdict, Failure> {
    let (bug, lsm) = (args.wanted.bug.clone(), args.lsm);
    let plan = ranged::Plan { seed, bug, lsm };
    let differs = |report: &Report| {
        seed.is_multiple_of(TWICE_EVERY) && ranged::run(&plan, false).as_ref() != Ok(report)
    };
    let outcome = ranged::run(&plan, args.trace);
    let failure = match &outcome {
        Ok(report) if differs(report) => ranged::Failure {
            message: RUNS_DIFFER.to_owned(),
            plan: plan.clone(),
        },
        Ok(report) => return Ok(Ok(report.clone())),
        Err(failure) => failure.clone(),
    };
    print(&format!("{failure}\n"))?;
    Ok(Err(failure.to_string()))
}

/// Small enough to be typed.
fn random_seed() -> Result<u64, Failure> {
    let drawn = SysRng.try_next_u32();
    drawn
        .map(u64::from)
        .map_err(|error| Failure::failed("cannot generate a random seed", error))
}

fn once(plan: &Plan, tell: bool, twice: bool) -> Result<Report, Box<Failed>> {
    let report = run::run(plan, tell)?;
    if twice && run::run(plan, false)? != report {
        return Err(Box::new(Failed {
            message: RUNS_DIFFER.to_owned(),
            plan: plan.clone(),
        }));
    }
    Ok(report)
}

fn faults(plan: &Plan) -> String {
    let line = |scheduled: &flotilla_sim::world::fault::Scheduled| {
        format!(
            "{:>8.2}s  fault {}: {:?}\n",
            scheduled.at as f64 / SECOND as f64,
            scheduled.number,
            scheduled.fault
        )
    };
    plan.faults.iter().map(line).collect()
}
