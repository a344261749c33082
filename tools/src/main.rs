//! The `flotilla` binary: flags in, exit code out. Each subcommand has a module of its own; nothing here decides
//! anything about data.
//!
//! A release build does not optimise this package. Code that runs for each key, row or request belongs in `tools/data` or below.

mod admin;
mod auth;
mod config;
mod consul;
mod demo;
mod forming;
mod help;
#[cfg(feature = "sim")]
mod hot_paths;
mod join;
mod listen;
mod manual;
mod member;
mod page;
mod server;
#[cfg(feature = "sim")]
mod sim;
mod status;
mod systemd;
mod upkeep;
mod words;

use std::convert::Infallible;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{self, ExitCode};
use std::{env, fs, io};

#[cfg(not(feature = "sim"))]
use clap::Arg;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Args, Command};
use flotilla_cli_common::{failure, files, logging, output, text, user, version};
use flotilla_cli_data::{backup, engine, keys, log, ranges, recover, snapshot, sql};
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit, umask};

use crate::failure::{Failure, print};
use crate::version::VERSION;

type Run = Box<dyn Fn(&ArgMatches) -> Result<(), Failure>>;

/// A subcommand whose flags are one derived struct.
struct Derived {
    add_flags: fn(Command) -> Command,
    run: Run,
}

fn derived<A: Args + 'static>(run: fn(&A) -> Result<(), Failure>) -> Derived {
    Derived {
        add_flags: A::augment_args,
        run: Box::new(move |flags| {
            run(&A::from_arg_matches(flags).map_err(|error| Failure::Usage(error.to_string()))?)
        }),
    }
}

/// The derived subcommands with their names and summaries.
fn subcommands() -> impl Iterator<Item = (&'static str, &'static str, Derived)> {
    [
        (
            "log",
            "Inspect, verify or salvage the Raft log of a data directory",
            derived(log::run),
        ),
        (
            "engine",
            "Inspect or verify the storage engine of a stopped data directory",
            derived(engine::run),
        ),
        (
            "backup",
            "Back up all keyspaces to a directory or to S3, and restore any saved moment",
            derived(|args| backup::run(args, config::of_restored_member)),
        ),
        (
            "snapshot",
            "Save and restore all keyspaces as one file, and inspect Raft snapshots",
            derived(|args| snapshot::run(args, config::of_restored_member)),
        ),
        (
            "status",
            "Show the members of a cluster and its health",
            derived(status::run),
        ),
        (
            "member",
            "List, add, remove or replace the members of a cluster",
            derived(member::run),
        ),
        (
            "move-leader",
            "Make another member the leader",
            derived(upkeep::move_leader),
        ),
        (
            "compact",
            "Discard the history before a revision",
            derived(upkeep::compact),
        ),
        (
            "defrag",
            "Return unused disk space, on one member after another",
            derived(upkeep::defrag),
        ),
        ("alarm", "List or clear alarms", derived(upkeep::alarm)),
        (
            "hash",
            "Print a hash of each member's keys, to compare them",
            derived(upkeep::hash),
        ),
        (
            "lease",
            "List, grant, renew or revoke leases",
            derived(upkeep::lease),
        ),
        (
            "user",
            "Manage users, their passwords and their roles",
            derived(auth::user::run),
        ),
        (
            "role",
            "Manage roles and their permissions on keys, ranged keyspaces and SQL databases",
            derived(auth::role::run),
        ),
        (
            "auth",
            "Enable or disable authentication",
            derived(auth::run),
        ),
        (
            "sql",
            "Run SQL statements, from a script or in an interactive shell",
            derived(sql::run),
        ),
        (
            "txn",
            "Run a transaction on a ranged keyspace",
            derived(ranges::run_txn),
        ),
        (
            "ranges",
            "Manage ranged (sharded) keyspaces and their ranges",
            derived(ranges::run),
        ),
        (
            "upgrade",
            "Finish the rolling upgrade of a cluster",
            derived(ranges::run_upgrade),
        ),
        (
            "recover",
            "Recover a cluster that has permanently lost its majority",
            derived(recover::run),
        ),
        (
            "bench",
            "Benchmark a server through etcd's or Consul's API, or compare two servers",
            derived(flotilla_load::run),
        ),
        (
            "demo",
            "Run a local three-member cluster and inject faults into it",
            derived(demo::run),
        ),
        #[cfg(feature = "sim")]
        (
            "sim",
            "Run deterministic cluster simulations with fault injection",
            derived(sim::run),
        ),
        #[cfg(feature = "sim")]
        (
            "hot-paths",
            "Run a hot code path repeatedly, to count its instructions",
            derived(hot_paths::run),
        ),
    ]
    .into_iter()
}

fn command() -> Command {
    let command = Command::new("flotilla")
        .version(VERSION)
        .about("A replicated key-value store with the APIs of etcd, Consul and PostgreSQL")
        .max_term_width(100)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(config::server_command());
    let command = keys::add_commands(command)
        .subcommand(config::config_command())
        .subcommand(consul::command())
        .subcommands(subcommands().map(|(name, about, derived)| {
            // After the flags, which bring a text of their own.
            let command = (derived.add_flags)(Command::new(name)).about(about);
            command.hide(name == "hot-paths")
        }))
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
    help::grouped(command)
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
        Some((demo::MEMBER, flags)) => demo::run_member(flags),
        #[cfg(not(feature = "sim"))]
        Some(("sim", _)) => Err(Failure::Usage(
            "this build does not include the simulator; build it from source: cargo build --release -p flotilla --features sim"
                .to_owned(),
        )),
        Some(("man", flags)) => manual::man(command(), flags),
        Some(("completions", flags)) => manual::completions(&command(), flags),
        Some(("version", _)) => print(&format!("flotilla {VERSION}\n")),
        Some((name, flags)) => {
            let found = subcommands().find(|(known, ..)| *known == name);
            let (.., derived) = found.expect("clap accepts only known subcommands");
            (derived.run)(flags)
        }
        None => unreachable!("clap requires one of the subcommands"),
    }
}

/// The kernel clears a huge page when it is first touched: 2 MiB, measured as 5 ms in the middle of a write. They also
/// triple the private memory of an idle client agent. A kernel that knows no such pages is fine.
fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Keeps the allocators from using up a `ulimit`. They read their settings before `main`, so this executes the program again.
///
/// glibc's `malloc` reserves 64 MiB of address space for each thread, although Rust's allocations go to mimalloc. mimalloc commits an arena
/// of 1 GiB, unless the build has read `.cargo/config.toml`.
fn fit_allocators_to_limits() {
    const ARENAS: &str = "MALLOC_ARENA_MAX";
    /// Prevents an endless loop: glibc 2.39 removes its own variables for a program with file capabilities or a setuid bit.
    const EXECUTED_AGAIN: &str = "_FLOTILLA_EXECUTED_AGAIN";
    let [space, data] = [Resource::As, Resource::Data].map(|one| getrlimit(one).current.is_some());
    let is_linux = cfg!(target_os = "linux");
    let wanted = [
        (ARENAS, "1", cfg!(target_env = "gnu") && space),
        (
            "MIMALLOC_ARENA_EAGER_COMMIT",
            "0",
            is_linux && (space || data),
        ),
        (
            "MIMALLOC_ARENA_RESERVE",
            "64MiB",
            is_linux && (space || data),
        ),
    ];
    let missing: Vec<_> = (wanted.into_iter())
        .filter(|(name, _, is_wanted)| *is_wanted && env::var_os(name).is_none())
        .map(|(name, value, _)| (name, value))
        .collect();
    let Some((first, _)) = missing.first() else {
        return;
    };
    if env::var_os(EXECUTED_AGAIN).is_some() {
        return failure::warn(&format!(
            "the system removed {first}, so this program may exceed its `ulimit`; remove the file's capabilities or the limit"
        ));
    }
    let execute = || -> io::Result<Infallible> {
        // Unlike `env::args`, this includes the dynamic loader's arguments if the user started the program through it.
        let line = fs::read("/proc/self/cmdline")?;
        let line = line.strip_suffix(&[0]).unwrap_or(&line);
        let mut args = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
        Err(process::Command::new(env::current_exe()?)
            .arg0(args.next().unwrap_or_default())
            .args(args)
            .envs(missing.iter().copied())
            .env(EXECUTED_AGAIN, "1")
            .exec())
    };
    let Err(error) = execute();
    let settings: Vec<_> = (missing
        .iter()
        .map(|(name, value)| format!("{name}={value}")))
    .collect();
    failure::warn(&format!(
        "cannot execute this program again ({error}), so it may exceed its `ulimit`; set {}",
        settings.join(" ")
    ));
}

fn main() -> ExitCode {
    fit_allocators_to_limits();
    refuse_huge_pages();
    let args = config::with_two_dashes(consul::named(env::args_os()));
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
