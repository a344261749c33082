//! Ranged keyspaces on three to five simulated stores, on one thread and from one seed.
//!
//! A store runs the product's own code: the host, log and snapshots on a simulated disk, a storage engine, and the node's `Ranges`. All stores
//! hold the map. There is no default keyspace, so the members of the cluster never change. Time is counted in milliseconds.
//!
//! - `settings`: the choices of a seed. - `store`, `runtime`: one process, and its tasks.
//! - `world`: the queue of events. - `post`, `transfers`: messages and snapshots on the network.
//! - `workload`: clients. - `operator`: splits, moves and the like. - `faults`: the trouble, and when it comes.
//! - `history`: the checkers *order*, *bank* and *requests*. - `votes`: one vote and one leader in a term. - `rest`: the state in the end.
//! - `feeds`: readers of the change feed, and their checker. - `corruption`: replicas that differ, and the checker of false alarms.
//! - `uploads`: requests that commit as large transactions do.
//! - `cuts`: the cuts of backups, with two etcd keyspaces beside the ranged ones.
//! - `growth`: balance, silence, slow disks and automatic merges.
//! - `standby`: the promise that a member may fail.
//! - `partitions`: liveness under partial partitions. - `mesh`: its network, with relays.
//! - `scenarios`: tests of restores and of the expiry of history, on the same stores. - `sql`: tests of SQL sessions on them.
//!
//! A run has some seconds of clients and faults, then peace. A violation ends it in a panic, which [`run`] catches.
//!
//! Not simulated: the file `PEERS`, members that join or leave the cluster, full or damaged disks, and splits by size or load.

mod corruption;
#[cfg(test)]
mod cuts;
mod faults;
mod feeds;
#[cfg(test)]
mod growth;
mod history;
#[cfg(test)]
mod mesh;
mod operator;
#[cfg(test)]
mod partitions;
mod post;
mod rest;
mod runtime;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod script;
mod settings;
#[cfg(test)]
mod sql;
#[cfg(test)]
mod standby;
mod store;
mod transfers;
#[cfg(test)]
mod upload_rules;
mod uploads;
mod votes;
mod workload;
mod world;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::bugs;
pub use super::world::run::Report;
use super::world::run::text_of;
pub use uploads::has_uploads;
use world::World;

/// Milliseconds.
const SECOND: u64 = 1_000;

/// One run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Everything is drawn from it.
    pub seed: u64,
    /// A bug to put into the product: one of [`bugs::of_ranges`].
    pub bug: Option<String>,
    /// Stores run the real storage engine instead of the one in memory.
    pub lsm: bool,
}

impl Plan {
    /// The run of a seed, with the product as it is.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            bug: None,
            lsm: false,
        }
    }
}

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The violation.
    pub message: String,
    /// The run.
    pub plan: Plan,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seed, message) = (self.plan.seed, &self.message);
        let (features, bug) = match &self.plan.bug {
            Some(bug) => ("seeded-bugs", format!(" --bug {bug}")),
            None => ("sim", String::new()),
        };
        let lsm = if self.plan.lsm { " --lsm" } else { "" };
        write!(
            f,
            "seed {seed}: {message}\nreproduce: cargo run --release -p flotilla --features {features} -- sim --ranged --seed {seed}{lsm}{bug}"
        )
    }
}

/// Runs a plan to its end. With `tell` it prints its events.
///
/// # Errors
/// A checker found a violation, or the product panicked.
pub fn run(plan: &Plan, tell: bool) -> Result<Report, Failure> {
    // Outside of the panic: a world that ends while one unwinds would abort the process at a second one.
    let mut stage = None;
    let mut whole = || {
        stage
            .insert(World::with_uploads(plan, tell, has_uploads(plan.seed)))
            .play()
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| match &plan.bug {
        Some(bug) => bugs::with(bug, whole),
        None => whole(),
    }));
    let ended = catch_unwind(AssertUnwindSafe(|| stage.map(World::end)));
    let outcome = outcome.and_then(|report| ended.map(|_| report));
    outcome.map_err(|panic| Failure {
        message: text_of(panic.as_ref()),
        plan: plan.clone(),
    })
}
