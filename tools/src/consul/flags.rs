//! The flags of Consul's program. Go's flags take one dash as well as two.
//!
//! Each flag of the agent stands for a key of the configuration files, so it is obeyed, ignored or refused as that key is.

use std::ffi::OsString;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command};
use flotilla_consul::configuration::Source;
use serde_json::{Value, json};

/// The value of a flag.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    Number,
    /// A number; any negative one means no listener.
    Port,
    Switch,
    /// The flag can be repeated.
    List,
    /// `KEY:VALUE`, repeatable.
    Pairs,
}

use Kind::{List, Number, Pairs, Port, Switch, Text};

/// The flags that have an effect, each with its key and its help.
#[rustfmt::skip]
const OBEYED: &[(&str, &str, Kind, &str)] = &[
    ("data-dir", "data_dir", Text, "Directory that holds all data"),
    ("node", "node_name", Text, "Name of this node [default: the host name]"),
    ("node-id", "node_id", Text, "UUID of this node"),
    ("node-meta", "node_meta", Pairs, "Metadata of this node, as KEY:VALUE; repeatable"),
    ("bind", "bind_addr", Text, "Address to listen on for other members [default: 127.0.0.1; 0.0.0.0 to join other machines]"),
    ("advertise", "advertise_addr", Text, "Address to advertise for this node"),
    ("client", "client_addr", Text, "Addresses to listen on for clients [default: 127.0.0.1]"),
    ("datacenter", "datacenter", Text, "Name of the datacenter [default: dc1]"),
    ("domain", "domain", Text, "Domain of the DNS server [default: consul.]"),
    ("http-port", "ports.http", Port, "Port of the HTTP API [default: 8500]"),
    ("https-port", "ports.https", Port, "Port of the HTTPS API; needs cert_file and key_file"),
    ("dns-port", "ports.dns", Port, "Port of the DNS server [default: 8600]"),
    ("server-port", "ports.server", Port, "Port for other members [default: 8300]"),
    ("allow-write-http-from", "http_config.allow_write_http_from", List, "Network whose clients may write; repeatable"),
    ("encrypt", "encrypt", Text, "Key that all servers and client agents must prove, as `consul keygen` prints it"),
    ("serf-lan-allowed-cidrs", "serf_lan_allowed_cidrs", List, "Network that servers and client agents must be in; repeatable"),
    ("enable-script-checks", "enable_script_checks", Switch, "Run script checks from files and from requests"),
    ("enable-local-script-checks", "enable_local_script_checks", Switch, "Run script checks from files only"),
    ("log-level", "log_level", Text, "Log level: trace, debug, info, warn or error"),
    ("log-json", "log_json", Switch, "Log in JSON"),
    ("server", "server", Switch, "Run as a server, not as a client agent"),
    ("recursor", "recursors", List, "DNS server to which a client agent forwards names outside the domain; repeatable"),
    ("bootstrap", "bootstrap", Switch, "Found a single-node cluster, like -bootstrap-expect 1"),
    ("bootstrap-expect", "bootstrap_expect", Number, "Number of servers that found the cluster; each needs -retry-join"),
    ("retry-join", "retry_join", List, "Server that a client agent uses, or that a server forms or joins a cluster with, as HOST or HOST:PORT; repeatable"),
    ("join", "start_join", List, "Same as -retry-join"),
    ("pid-file", "pid_file", Text, "File that holds the process id while the server runs"),
];

/// The flags that the log names as ignored, each with its key.
const IGNORED: &[(&str, &str, Kind)] = &[
    ("advertise-wan", "advertise_addr_wan", Text),
    ("alt-domain", "alt_domain", Text),
    ("auto-reload-config", "auto_reload_config", Switch),
    ("check_output_max_size", "check_output_max_size", Text),
    ("default-query-time", "default_query_time", Text),
    ("disable-host-node-id", "disable_host_node_id", Switch),
    ("disable-keyring-file", "disable_keyring_file", Switch),
    ("grpc-port", "ports.grpc", Port),
    ("grpc-tls-port", "ports.grpc_tls", Port),
    ("join-wan", "start_join_wan", List),
    ("log-file", "log_file", Text),
    ("log-rotate-bytes", "log_rotate_bytes", Text),
    ("log-rotate-duration", "log_rotate_duration", Text),
    ("log-rotate-max-files", "log_rotate_max_files", Text),
    ("max-query-time", "max_query_time", Text),
    ("non-voting-server", "non_voting_server", Switch),
    ("primary-gateway", "primary_gateways", List),
    ("protocol", "protocol", Text),
    ("raft-protocol", "raft_protocol", Text),
    ("read-replica", "read_replica", Switch),
    ("rejoin", "rejoin_after_leave", Switch),
    ("retry-interval", "retry_interval", Text),
    ("retry-interval-wan", "retry_interval_wan", Text),
    ("retry-join-wan", "retry_join_wan", List),
    ("retry-max", "retry_max", Text),
    ("retry-max-wan", "retry_max_wan", Text),
    ("segment", "segment", Text),
    ("serf-lan-bind", "serf_lan", Text),
    ("serf-lan-port", "ports.serf_lan", Port),
    ("serf-wan-allowed-cidrs", "serf_wan_allowed_cidrs", List),
    ("serf-wan-bind", "serf_wan", Text),
    ("serf-wan-port", "ports.serf_wan", Port),
    ("syslog", "enable_syslog", Switch),
    ("ui", "ui", Switch),
    ("ui-content-path", "ui_content_path", Text),
    ("ui-dir", "ui_dir", Text),
];

fn with_keys() -> impl Iterator<Item = (&'static str, &'static str, Kind)> {
    let obeyed = OBEYED
        .iter()
        .map(|(name, key, kind, _)| (*name, *key, *kind));
    obeyed.chain(IGNORED.iter().copied())
}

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
    let arg = |name, kind, help| match kind {
        Text | Number | Port => value(name, help),
        Switch => switch(name, help),
        List | Pairs => values(name, help),
    };
    let obeyed = OBEYED
        .iter()
        .map(|(name, _, kind, help)| arg(*name, *kind, *help));
    let ignored = IGNORED.iter().map(|(name, _, kind)| {
        arg(*name, *kind, "").help_heading("Consul's flags that are accepted but have no effect")
    });
    Command::new("agent")
        .about("Run a server, or a client agent")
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
            config_format(),
            values("hcl", "Settings in HCL, which win over files; repeatable"),
            value(
                "host-whitelist",
                "Comma-separated host names that HTTP clients may use; * allows all [env: FLOTILLA_HOST_WHITELIST]",
            ),
        ])
        .args(obeyed)
        .args(ignored)
}

/// The values of a flag that can be repeated.
fn all<'a>(flags: &'a ArgMatches, name: &str) -> Vec<&'a String> {
    flags
        .get_many::<String>(name)
        .into_iter()
        .flatten()
        .collect()
}

/// The order in which files and directories are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    AsGiven,
    /// All `-config-file` before all `-config-dir`.
    FilesFirst,
}

/// The sources of the configuration: files and directories, then `-hcl`, then the other flags.
pub(super) fn sources(flags: &ArgMatches, order: Order) -> Result<Vec<Source>, String> {
    let mut paths = Vec::new();
    for name in ["config-file", "config-dir"] {
        let positions = flags.indices_of(name).into_iter().flatten();
        paths.extend(positions.zip(all(flags, name)));
    }
    if order == Order::AsGiven {
        paths.sort();
    }
    let paths = paths.into_iter();
    let mut sources: Vec<_> = match flags.contains_id("config-format") {
        true => paths
            .map(|(_, path)| Source::AllFiles(path.into()))
            .collect(),
        false => paths.map(|(_, path)| Source::Path(path.into())).collect(),
    };
    let mut add = |flag: &str, text: String| {
        let name = format!("-{flag}");
        sources.push(Source::Text { name, text });
    };
    for text in all(flags, "hcl") {
        add("hcl", text.clone());
    }
    for (name, key, kind) in with_keys().filter(|(name, ..)| flags.contains_id(name)) {
        let nest = |value: Value, key: &str| json!({ key: value });
        let settings = key.rsplit('.').fold(value_of(flags, name, kind)?, nest);
        add(name, settings.to_string());
    }
    Ok(sources)
}

/// The value of a flag that was given, as a file would have it.
fn value_of(flags: &ArgMatches, name: &str, kind: Kind) -> Result<Value, String> {
    let text = || flags.get_one::<String>(name).map_or("", String::as_str);
    let number = || {
        let wrong = |_| format!("-{name}: expected a number, found {:?}", text());
        text().parse::<i32>().map_err(wrong)
    };
    Ok(match kind {
        Text => text().into(),
        Number => number()?.max(0).into(),
        Port => number()?.max(-1).into(),
        Switch => json!(flags.get_one::<bool>(name)),
        List => json!(all(flags, name)),
        Pairs => {
            let pairs = all(flags, name).into_iter();
            let pairs = pairs.map(|pair| pair.split_once(':').unwrap_or((pair.as_str(), "")));
            pairs.collect()
        }
    })
}

fn config_format() -> Arg {
    value(
        "config-format",
        "Read all files of a directory, whatever their extension is",
    )
    .value_parser(["hcl", "json"])
}

/// `consul validate`.
pub(super) fn validate() -> Command {
    let paths = Arg::new("paths")
        .value_name("PATH")
        .num_args(1..)
        .required(true);
    Command::new("validate")
        .about("Check configuration files without starting an agent")
        .arg(paths.help("Configuration files, or directories of them"))
        .arg(config_format())
        .arg(switch("quiet", "Print nothing if the files are valid"))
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
