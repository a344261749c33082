//! The `flotilla` binary: flags in, exit code out. Each subcommand has a module of its own; nothing here decides
//! anything about data.

mod backup;
mod config;
mod consul;
mod demo;
mod engine;
#[cfg(feature = "sim")]
mod forming;
mod hot_paths;
mod join;
mod keys;
mod listen;
mod log;
mod logging;
mod manual;
mod member;
mod page;
mod ranges;
mod recover;
mod server;
#[cfg(feature = "sim")]
mod sim;
mod snapshot;
mod sql;
mod status;
mod systemd;
mod words;

use std::path::Path;
use std::process::ExitCode;

#[cfg(not(feature = "sim"))]
use clap::Arg;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use flotilla_cli_common::{failure, files, output, text, user, version};
use flotilla_load::{self as bench, BenchArgs};
use rustix::fs::Mode;
use rustix::process::umask;

use crate::backup::BackupArgs;
use crate::demo::DemoArgs;
use crate::engine::EngineArgs;
use crate::failure::{Failure, print};
use crate::log::LogArgs;
use crate::member::MemberArgs;
use crate::ranges::{RangesArgs, TxnArgs, UpgradeArgs};
use crate::recover::RecoverArgs;
use crate::snapshot::SnapshotArgs;
use crate::sql::SqlArgs;
use crate::status::StatusArgs;
use crate::version::VERSION;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn command() -> Command {
    let command = Command::new("flotilla")
        .version(VERSION)
        .about("A replicated key-value store with the APIs of etcd and Consul")
        .after_help("etcdctl and other clients of etcd and Consul work too.")
        .max_term_width(100)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(config::server_command());
    let command = keys::add_commands(command)
        .subcommand(config::config_command())
        .subcommand(consul::command())
        // After the flags, which bring a text of their own.
        .subcommand(
            LogArgs::augment_args(Command::new("log"))
                .about("Inspect, verify or salvage the Raft log of a data directory"),
        )
        .subcommand(
            EngineArgs::augment_args(Command::new("engine"))
                .about("Inspect or verify the storage engine of a stopped data directory"),
        )
        .subcommand(
            BackupArgs::augment_args(Command::new("backup")).about(
                "Back up all keyspaces to a directory or to S3, and restore any saved moment",
            ),
        )
        .subcommand(
            SnapshotArgs::augment_args(Command::new("snapshot"))
                .about("Save and restore one etcd keyspace as a file, and inspect Raft snapshots"),
        )
        .subcommand(
            StatusArgs::augment_args(Command::new("status"))
                .about("Show the members of a cluster and its health"),
        )
        .subcommand(
            MemberArgs::augment_args(Command::new("member"))
                .about("List, add, remove or replace the members of a cluster"),
        )
        .subcommand(
            SqlArgs::augment_args(Command::new("sql"))
                .about("Run SQL statements, from a script or in an interactive shell"),
        )
        .subcommand(
            TxnArgs::augment_args(Command::new("txn"))
                .about("Run a transaction on a ranged keyspace"),
        )
        .subcommand(
            RangesArgs::augment_args(Command::new("ranges"))
                .about("Manage ranged (sharded) keyspaces and their ranges"),
        )
        .subcommand(
            UpgradeArgs::augment_args(Command::new("upgrade"))
                .about("Finish the rolling upgrade of a cluster"),
        )
        .subcommand(
            RecoverArgs::augment_args(Command::new("recover"))
                .about("Recover a cluster that has permanently lost its majority"),
        )
        .subcommand(
            BenchArgs::augment_args(Command::new("bench"))
                .about("Benchmark a server through etcd's or Consul's API, or compare two servers"),
        )
        .subcommand(
            DemoArgs::augment_args(Command::new("demo"))
                .about("Run a local three-member cluster and inject faults into it"),
        )
        .subcommand(demo::member_command())
        .subcommand(manual::man_command())
        .subcommand(manual::completions_command())
        .subcommand(Command::new("version").about("Print the version"));
    #[cfg(not(feature = "sim"))]
    let command = command.subcommand(
        // Whatever it is given, it says how to get a build that has it.
        Command::new("sim").hide(true).disable_help_flag(true).arg(
            Arg::new("any")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true),
        ),
    );
    #[cfg(feature = "sim")]
    let command = command
        .subcommand(
            sim::SimArgs::augment_args(Command::new("sim"))
                .about("Run deterministic cluster simulations with fault injection"),
        )
        .subcommand(
            hot_paths::HotPathsArgs::augment_args(Command::new("hot-paths"))
                .about("Run a hot code path repeatedly, to count its instructions")
                .hide(true),
        );
    command
}

fn run(matches: &ArgMatches) -> Result<(), Failure> {
    // Every file that this process creates is private, whichever crate creates it.
    umask(Mode::RWXG | Mode::RWXO);
    match matches.subcommand() {
        Some(("server", flags)) => server::run(flags),
        Some((name, _)) if keys::has_command(name) => keys::run(matches),
        Some(("config", matches)) => match matches.subcommand() {
            Some(("show", flags)) => {
                let settings = config::load(flags).map_err(Failure::Usage)?;
                print(&config::show(
                    &settings,
                    flags.get_flag("origin"),
                    flags.get_flag("changed"),
                ))
            }
            _ => unreachable!("clap requires one of the subcommands of config"),
        },
        Some((consul::NAME, matches)) => consul::run(matches),
        Some(("log", flags)) => {
            let args = LogArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            log::run(&args)
        }
        Some(("engine", flags)) => {
            let args = EngineArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            engine::run(&args)
        }
        Some(("backup", flags)) => {
            let args = BackupArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            backup::run(&args)
        }
        Some(("snapshot", flags)) => {
            let args = SnapshotArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            snapshot::run(&args)
        }
        Some(("status", flags)) => {
            let args = StatusArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            status::run(&args)
        }
        Some(("member", flags)) => {
            let args = MemberArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            member::run(&args)
        }
        Some(("sql", flags)) => {
            let args = SqlArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            sql::run(&args)
        }
        Some(("txn", flags)) => {
            let args = TxnArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            ranges::run_txn(&args)
        }
        Some(("ranges", flags)) => {
            let args = RangesArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            ranges::run(&args)
        }
        Some(("upgrade", flags)) => {
            let args = UpgradeArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            ranges::run_upgrade(&args)
        }
        Some(("recover", flags)) => {
            let args = RecoverArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            recover::run(&args)
        }
        Some(("bench", flags)) => {
            let args = BenchArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            bench::run(&args)
        }
        Some(("demo", flags)) => {
            let args = DemoArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            demo::run(&args)
        }
        Some((demo::MEMBER, flags)) => demo::run_member(flags),
        #[cfg(not(feature = "sim"))]
        Some(("sim", _)) => Err(Failure::Usage(
            "this build does not include the simulator; build it from source: cargo build --release -p flotilla --features sim"
                .to_owned(),
        )),
        #[cfg(feature = "sim")]
        Some(("sim", flags)) => {
            let args = sim::SimArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            sim::run(&args)
        }
        #[cfg(feature = "sim")]
        Some(("hot-paths", flags)) => {
            let args = hot_paths::HotPathsArgs::from_arg_matches(flags)
                .map_err(|error| Failure::Usage(error.to_string()))?;
            hot_paths::run(&args)
        }
        Some(("man", flags)) => manual::man(command(), flags),
        Some(("completions", flags)) => manual::completions(&command(), flags),
        Some(("version", _)) => print(&format!("flotilla {VERSION}\n")),
        _ => unreachable!("clap requires one of the subcommands"),
    }
}

/// The kernel clears a huge page when it is first touched: 2 MiB, measured as 5 ms in the middle of a write. They also
/// triple the private memory of an idle client agent. A kernel that knows no such pages is fine.
fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

fn main() -> ExitCode {
    refuse_huge_pages();
    let args = config::with_two_dashes(consul::named(std::env::args_os()));
    let matches = match command().try_get_matches_from(args) {
        Ok(matches) => matches,
        // It ends the process: with 2 on wrong usage, and with 0 after help.
        Err(error) => match instead(&error) {
            Some(advice) => return Failure::Usage(advice).report(),
            None => with_one_suggestion(error).exit(),
        },
    };
    let code = match run(&matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => logging::report(&failure),
    };
    logging::flush();
    code
}

/// Advice for `server --port`, and for a data directory that was given in the place of a subcommand.
fn instead(error: &clap::Error) -> Option<String> {
    let name = |kind| match error.get(kind) {
        Some(ContextValue::String(name)) => Some(name.as_str()),
        _ => None,
    };
    let usage = error.get(ContextKind::Usage)?.to_string();
    if name(ContextKind::InvalidArg) == Some("--port") && usage.contains("flotilla server") {
        let advice = "there is no --port; use --listen-client-urls http://127.0.0.1:PORT, or --dev for a temporary server";
        return Some(advice.to_owned());
    }
    let given = name(ContextKind::InvalidSubcommand)?;
    let (command, to_read) = [("log", "show"), ("engine", "stats"), ("snapshot", "ls")]
        .into_iter()
        .find(|(command, _)| usage.contains(&format!("flotilla {command} ")))?;
    Path::new(given).is_dir().then(|| {
        format!("{given} is not a subcommand; to inspect this directory, run: flotilla {command} {to_read} {given}")
    })
}

/// Of subcommands that are like the one that was given, the nearest; never `recover`, which nobody should meet by a typing error.
fn with_one_suggestion(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::Strings(mut names)) = error.remove(ContextKind::SuggestedSubcommand) {
        names.retain(|name| name != "recover");
        if let Some(nearest) = names.pop() {
            let nearest = ContextValue::Strings(vec![nearest]);
            error.insert(ContextKind::SuggestedSubcommand, nearest);
        }
    }
    error
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_definition_is_consistent() {
        super::command().debug_assert();
    }
}
