//! `flotilla bench`: loads an etcd v3 endpoint over gRPC, or Consul's API over HTTP, and says how it held up; with `--compare`, two
//! of them in one run; `suite` does that for everything that a table asks for.
//!
//! `workload` makes requests, `load` sends them to a `target` by `client` or `http1` and takes the time, `collect` gathers what was
//! `recorded`, `report`, `compare`, `hdr` and `html` turn it into figures. `ledger` knows what was acknowledged, and reads it back.
//! `waiters` and `checks` measure what only Consul's API has; `ranged` has the requests to a ranged keyspace.
//! It deliberately does not start or stop servers: whoever measures decides how those run.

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
    /// One key written per request
    Put(Box<LoadArgs>),
    /// One key read per request
    Get(Box<LoadArgs>),
    /// `--limit` keys read per request, from a random one on
    Range(Box<LoadArgs>),
    /// Compare, then put; else get
    Txn(Box<LoadArgs>),
    /// `--read-percent` of gets, the rest puts
    Mixed(Box<LoadArgs>),
    /// Puts under a prefix that `--watchers` watch: latency from the put to each event, and events per second
    Watch(Box<LoadArgs>),
    /// Leases granted, kept alive and revoked; `--read-percent` of keepalives
    Lease(Box<LoadArgs>),
    /// Compare two running servers at everything that one table asks for
    Suite(Box<SuiteArgs>),
    /// Consul's API: the CPU for clients that wait for a service, beside as many that ask for it
    Waiters(Box<WaitersArgs>),
    /// Consul's API: the CPU and the log entries for HTTP checks whose results stay the same
    Checks(Box<ChecksArgs>),
}

/// Runs what the flags ask for. An error that a server returned makes it fail, after the report.
pub fn run(args: &BenchArgs) -> Result<(), Failure> {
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
        ..(**load).clone()
    })
}
