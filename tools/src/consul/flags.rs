//! The flags of Consul's program that this one understands. Go's flags take one dash as well as two.

use std::ffi::OsString;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Command};

/// Gives the flags behind `consul` the second dash that they may lack.
pub(super) fn with_two_dashes(args: &mut [OsString]) {
    for arg in args {
        let is_short = |text: &str| {
            let name = text.strip_prefix('-').unwrap_or_default();
            // `-h` is clap's.
            name.len() > 1 && name.starts_with(|first: char| first.is_ascii_lowercase())
        };
        if arg.to_str().is_some_and(is_short) {
            let mut longer = OsString::from("-");
            longer.push(&*arg);
            *arg = longer;
        }
    }
}

fn value(name: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).value_name("VALUE").help(help);
    arg.overrides_with(name).allow_negative_numbers(true)
}

fn values(name: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).value_name("VALUE").help(help);
    arg.action(ArgAction::Append)
}

/// `-name`, `-name=true` or `-name=false`.
fn switch(name: &'static str, help: &'static str) -> Arg {
    value(name, help)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_parser(BoolishValueParser::new())
}

/// `consul agent`.
pub(super) fn agent() -> Command {
    Command::new("agent")
        .about("Run a single-node server with a built-in agent")
        .args([
            switch(
                "dev",
                "Development mode: listen on 127.0.0.1, and delete the data on exit",
            ),
            values(
                "config-file",
                "Consul configuration file in JSON or HCL; repeatable",
            ),
            values("config-dir", "Directory of configuration files; repeatable"),
            value("data-dir", "Directory that holds all data"),
            value("node", "Name of this node [default: the host name]"),
            value(
                "bind",
                "Address to listen on for other members [default: 127.0.0.1]",
            ),
            value("advertise", "Address to advertise for this node"),
            value(
                "client",
                "Addresses to listen on for clients [default: 127.0.0.1]",
            ),
            value("datacenter", "Name of the datacenter [default: dc1]"),
            value("http-port", "Port of the HTTP API [default: 8500]"),
            value("dns-port", "Port of the DNS server [default: 8600]"),
            value("log-level", "Log level: trace, debug, info, warn or error"),
            switch("server", "Run as a server; client agents are not supported"),
            switch(
                "bootstrap",
                "No effect: a server without data always bootstraps a datacenter",
            ),
            value(
                "bootstrap-expect",
                "Number of servers to bootstrap with; only 1 is supported",
            ),
            values(
                "retry-join",
                "Not supported; list the members with `flotilla server --initial-cluster`",
            ),
            value(
                "pid-file",
                "File that holds the process id while the server runs",
            ),
        ])
}

/// `consul version`.
pub(super) fn version() -> Command {
    let format = value("format", "Output format").value_parser(["pretty", "json"]);
    Command::new("version")
        .about("Print the Consul version whose API this server implements")
        .arg(format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_taken_with_one_dash_as_in_go() {
        let given = [
            "agent",
            "-dev",
            "-data-dir=/d",
            "-node",
            "n",
            "--server",
            "-bootstrap=false",
        ];
        let mut args = given.map(OsString::from);
        with_two_dashes(&mut args);
        let matches = agent().try_get_matches_from(args).unwrap();
        let text = |name: &str| matches.get_one::<String>(name).map(String::as_str);
        assert_eq!((text("data-dir"), text("node")), (Some("/d"), Some("n")));
        let flag = |name: &str| matches.get_one::<bool>(name).copied();
        assert_eq!([flag("dev"), flag("server")], [Some(true); 2]);
        assert_eq!(flag("bootstrap"), Some(false));
    }
}
