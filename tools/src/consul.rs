//! Consul's clients: what `flotilla server` serves them, out of its options and of Consul's own configuration files; and `flotilla consul`,
//! which is started as Consul's program is.

mod agent;
mod client;
mod cluster;
mod flags;
mod protection;
mod settings;
mod validate;

use std::ffi::OsString;
use std::path::Path;

use clap::{ArgMatches, Command};
use flotilla_consul::Agent;
use serde_json::json;

use crate::failure::{Failure, print};

pub(crate) use cluster::plan_to_rejoin;
pub(crate) use protection::SocketAccess;
pub(crate) use settings::{read, setup};

/// The name of Consul's program: under it this one does what `flotilla consul` does.
pub(crate) const NAME: &str = "consul";

/// The arguments as they are behind `flotilla`, also if the program is called by the name of Consul's.
pub(crate) fn named(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<_> = args.into_iter().collect();
    let name = args.first().map(Path::new).and_then(Path::file_name);
    if name.is_some_and(|name| name == NAME) {
        args.insert(1, NAME.into());
    }
    if args.get(1).is_some_and(|first| first == NAME) {
        flags::with_two_dashes(&mut args[2..]);
    }
    args
}

/// `flotilla consul`.
pub(crate) fn command() -> Command {
    Command::new(NAME)
        .about("Run a Consul-compatible server or client agent, using Consul's command line")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .allow_external_subcommands(true)
        .subcommand(flags::agent())
        .subcommand(flags::validate())
        .subcommand(flags::version())
}

pub(crate) fn run(matches: &ArgMatches) -> Result<(), Failure> {
    match matches.subcommand() {
        Some(("agent", flags)) => agent::run(flags),
        Some(("validate", flags)) => validate::run(flags),
        Some(("version", flags)) => version(flags),
        Some((other, _)) => Err(Failure::Usage(format!(
            "`consul {other}` is not supported: use HashiCorp's program for client commands, with CONSUL_HTTP_ADDR set to this server; \
             Flotilla provides only `consul agent`, `consul validate` and `consul version`"
        ))),
        None => unreachable!("clap requires one of the subcommands"),
    }
}

/// The version of Consul whose API this is.
fn version(flags: &ArgMatches) -> Result<(), Failure> {
    let (theirs, ours) = (Agent::default().version, crate::version::VERSION);
    match flags.get_one::<String>("format").map(String::as_str) {
        Some("json") => {
            let version = json!({ "Version": theirs, "Revision": "", "Flotilla": ours });
            print(&format!("{version:#}\n"))
        }
        _ => print(&format!(
            "Consul v{theirs}\nFlotilla {ours}, which serves the HTTP API of that version\n"
        )),
    }
}
