//! `flotilla bench`: loads an etcd v3 endpoint over gRPC, or Consul's API over HTTP, and says how it held up; with `--compare`, two
//! of them in one run; `suite` does that for everything that a table asks for.
//!
//! `workload` makes requests, `load` sends them to a `target` by `client` or `http1` and takes the time, `collect` gathers what was
//! `recorded`, `report`, `compare`, `hdr` and `html` turn it into figures. `ledger` knows what was acknowledged, and reads it back.
//! `waiters` and `checks` measure what only Consul's API has; `ranged` has the requests to a ranged keyspace.
//! It deliberately does not start or stop servers: whoever measures decides how those run.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod args;
mod checks;
mod client;
mod collect;
mod compare;
mod consul;
mod fill;
mod find_max;
mod follow;
mod hdr;
mod html;
mod http1;
mod keys;
mod ledger;
mod load;
mod machine;
mod page;
mod parked;
mod procs;
mod ranged;
mod recorded;
mod report;
mod run;
mod suite;
mod svg;
mod target;
mod waiters;
mod watch;
mod wire;
mod workload;

use clap::{Args, Subcommand};

use args::{Kind, LoadArgs};
use checks::ChecksArgs;
use flotilla_cli_common::endpoints::choose_list;
use flotilla_cli_common::failure::Failure;
use suite::SuiteArgs;
use waiters::WaitersArgs;

/// Flags of `flotilla bench`.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand, Clone, Debug)]
enum What {
    /// Write one key per request
    Put(Box<LoadArgs>),
    /// Read one key per request
    Get(Box<LoadArgs>),
    /// Read `--limit` keys per request, starting at a random key
    Range(Box<LoadArgs>),
    /// Run transactions that compare a key, put it on success and get it on failure
    Txn(Box<LoadArgs>),
    /// Mix gets (`--read-percent`) and puts
    Mixed(Box<LoadArgs>),
    /// Write under a watched prefix; measure put-to-event latency and events per second
    Watch(Box<LoadArgs>),
    /// Grant, renew and revoke leases; `--read-percent` is the share of keepalives
    Lease(Box<LoadArgs>),
    /// Compare two running servers on a standard set of workloads, and print a table
    Suite(Box<SuiteArgs>),
    /// Compare the server's CPU cost of blocking queries and of polling (Consul's API)
    Waiters(Box<WaitersArgs>),
    /// Measure the CPU and log entries used by HTTP checks with unchanging results (Consul's API)
    Checks(Box<ChecksArgs>),
}

/// Runs what the flags ask for. An error that a server returned makes it fail, after the report.
pub fn run(args: &BenchArgs) -> Result<(), Failure> {
    if let Some(warning) = flotilla_cli_common::version::UNOPTIMISED {
        flotilla_cli_common::failure::warn(warning);
    }
    let (kind, load) = match &args.what {
        What::Put(load) => (Kind::Put, load),
        What::Get(load) => (Kind::Get, load),
        What::Range(load) => (Kind::Range, load),
        What::Txn(load) => (Kind::Txn, load),
        What::Mixed(load) => (Kind::Mixed, load),
        What::Watch(load) => (Kind::Watch, load),
        What::Lease(load) => (Kind::Lease, load),
        What::Suite(suite) => return suite::run(suite),
        What::Waiters(waiters) => return waiters::run(waiters),
        What::Checks(checks) => return checks::run(checks),
    };
    run::run(&LoadArgs {
        kind,
        endpoint: choose_list(&load.endpoints)?,
        ..(**load).clone()
    })
}
