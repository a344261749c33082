//! The configuration of `flotilla server`: a plain struct, made and validated here and nowhere else.
//!
//! `options` lists what can be set, and `of_etcd` what can only be named; `file` reads a configuration file, in TOML or as `yaml`, and
//! `layers` gathers values with their origins. `reader` checks single ones, and [`ServerConfig::new`] makes of them something that the
//! server can rely on. An option whose feature does not exist is refused, never ignored.

mod auth;
mod consul;
mod dashes;
mod error;
mod file;
mod forms;
mod found;
mod layers;
mod of_etcd;
mod options;
mod reader;
mod shorthand;
mod tls;
mod variables;
pub(crate) mod volume;
mod yaml;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Command};
use flotilla_etcd::server::{ConnectionOptions, PageSetting, ShowPage};
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_node::{InitialCluster, InitialState};
use multiraft::tls::ClientTlsOptions;
use tracing::Level;

use crate::listen::ListenAddress;
use crate::logging::{LogFormat, LogOutput};
pub(crate) use auth::AuthToken;
pub(crate) use consul::ConsulConfig;
pub(crate) use dashes::with_two_dashes;
pub(crate) use error::BadOption;
use layers::{Origin, Setting};
pub(crate) use layers::{Settings, add_flags, gather};
use options::{Support, options};
use reader::Reader;
use shorthand::ChoosePort;
pub(crate) use shorthand::temporary_directory;
use tls::Urls;
pub(crate) use tls::{Protection, TlsConfig};
pub(crate) use variables::{refuse_misspelt_variables, unknown_variables};

/// The most that `--max-request-bytes` allows. Requests that a member accepts before any is committed go to the log as one
/// record, of at most 64 MiB; up to 32 MiB of them wait when the last is taken.
const REQUEST_BYTES_MAX: u64 = 16 << 20;

/// What the server needs to know, valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerConfig {
    /// Name of this member. Default `default`.
    pub(crate) name: String,
    /// Holds all data; created if missing. Default `./flotilla.data`.
    pub(crate) data_dir: PathBuf,
    /// Where clients connect: at least one address. Port 0 lets the system choose. Default 127.0.0.1:2379.
    pub(crate) listen_client: Vec<ListenAddress>,
    /// Where pages and the JSON gateway are served apart from gRPC. Default nowhere: they are where clients connect.
    pub(crate) listen_http: Vec<ListenAddress>,
    /// What clients are told to connect to. Default: the listening addresses.
    pub(crate) advertise_client_urls: Vec<String>,
    /// Where the pages of health and metrics are served beside the client address. Default nowhere.
    pub(crate) listen_metrics: Vec<ListenAddress>,
    /// Where SQL is served beside the client address. Default nowhere.
    pub(crate) listen_sql: Vec<ListenAddress>,
    /// Serve PostgreSQL's clients. Default true.
    pub(crate) serves_sql: bool,
    /// SQL sessions at a time. Default 1,000, from 1 on.
    pub(crate) sql_sessions_max: usize,
    /// The failure domain of this member. Default none.
    pub(crate) zone: Option<String>,
    /// The memory of caches and memtables. Default 144 MiB, from 4 MiB on.
    pub(crate) cache_bytes: u64,
    /// Whether the engine compresses all new tables. Default no.
    pub(crate) compression: bool,
    /// Keyspaces beside the default one, each once, with where its clients connect. Default none.
    pub(crate) keyspaces: Vec<KeyspaceConfig>,
    /// What Consul's clients are served. Default nothing.
    pub(crate) consul: ConsulConfig,
    /// Where members connect. Default 127.0.0.1:2380.
    pub(crate) listen_peer: Vec<ListenAddress>,
    /// What members are told; decides this member's id. Default `http://127.0.0.1:2380`.
    pub(crate) peer_urls: Vec<String>,
    /// The members that begin the cluster. Default: this one alone.
    pub(crate) initial_cluster: InitialCluster,
    /// Default new.
    pub(crate) initial_state: InitialState,
    /// Members of the cluster that a new data directory joins. Default none.
    pub(crate) join: Vec<String>,
    /// It joins as a store.
    pub(crate) store: bool,
    /// Protects the calls to them, if one has an https URL.
    pub(crate) join_tls: Option<ClientTlsOptions>,
    /// The data directory is temporary. Default false.
    pub(crate) is_dev: bool,
    /// Tells clusters apart; part of the cluster's id. Default `etcd-cluster`.
    pub(crate) cluster_token: String,
    /// Milliseconds between heartbeats. Default 100, from 10 on.
    pub(crate) heartbeat_ms: u64,
    /// Milliseconds without a leader before an election. Default 1,000; 5 heartbeats to 50,000.
    pub(crate) election_ms: u64,
    /// Applied entries after which the engine is made durable, so that the log can be purged. Default 10,000, from 1 on.
    pub(crate) snapshot_entries: u64,
    /// Go on without a last batch of the log that is damaged and may have been acknowledged. Danger: it may lose that
    /// batch. Default false.
    pub(crate) accept_suspect_tail: bool,
    /// Changes of the members that could cost the quorum are refused. Default true.
    pub(crate) strict_changes: bool,
    /// Learners at a time. Default 1.
    pub(crate) learners_max: usize,
    /// Operations in one transaction. Default 128, from 1 on.
    pub(crate) txn_ops_max: usize,
    /// Bytes of one request. Default 1.5 MiB, at most 16 MiB: a request is held in memory several times over. With 0 nothing can
    /// be written.
    pub(crate) request_bytes_max: usize,
    /// Limits of clients' connections, and the pings on them.
    pub(crate) connections: ConnectionOptions,
    /// Web sites whose pages may call the server. Default none.
    pub(crate) cors: Vec<String>,
    /// Names by which HTTP may call it, beside those that clients are told. Default none.
    pub(crate) hosts: Vec<String>,
    /// Which addresses have the page for browsers. Default those that this machine alone reaches.
    pub(crate) show_page: ShowPage,
    /// Serve etcd's JSON gateway on the client port. Default true.
    pub(crate) json_gateway: bool,
    /// History to keep when nobody compacts. Default all.
    pub(crate) auto_compaction: AutoCompaction,
    /// Bytes that each keyspace may take on the member. Default 0: no quota.
    pub(crate) quota_bytes: u64,
    /// How often the states of the members are compared. Default ten minutes; none for never.
    pub(crate) check_interval: Option<Duration>,
    /// How often the replicas of each range are compared. Default one day; 0 for never.
    pub(crate) range_check_interval: Duration,
    /// How often a backup is expected; more rarely is an alert. Default 0: never.
    pub(crate) backup_every: Duration,
    /// Compare the state with the other members' before serving. Default false.
    pub(crate) initial_check: bool,
    /// What protects both. Default nothing.
    pub(crate) tls: TlsConfig,
    /// Clients are the users that their certificates name. Default false.
    pub(crate) client_cert_auth: bool,
    /// What tokens are. Default simple.
    pub(crate) auth_token: AuthToken,
    /// What a simple token lives unused. Default 300 s, from 1 s on.
    pub(crate) auth_token_ttl: Duration,
    /// The cost of bcrypt. Default 10, from 4 to 31: one more doubles what a login takes, and what logins a server can do.
    pub(crate) bcrypt_cost: u32,
    /// How often watchers that ask for it are told of progress. Default ten minutes, at least 100 ms.
    pub(crate) progress_interval: Duration,
    /// The least severe level that is logged. Default info.
    pub(crate) log_level: Level,
    /// Default text.
    pub(crate) log_format: LogFormat,
    /// Default standard error.
    pub(crate) log_output: LogOutput,
}

/// A keyspace beside the default one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyspaceConfig {
    pub(crate) name: String,
    /// What clients are told.
    pub(crate) urls: Vec<String>,
    /// Where they connect.
    pub(crate) listen: Vec<ListenAddress>,
}

impl ServerConfig {
    /// Validates all settings. The error has a line for each bad option, with its origin and what was expected.
    pub(crate) fn new(settings: &Settings) -> Result<Self, String> {
        Self::new_with(settings, BadOption::to_string)
    }

    /// As [`Self::new`], and lets `describe` write the line of each bad option.
    pub(crate) fn new_with(
        settings: &Settings,
        describe: impl Fn(&BadOption) -> String,
    ) -> Result<Self, String> {
        Self::validate(settings).map_err(|first| {
            let errors = with_other_errors(first, settings);
            Vec::from_iter(errors.iter().map(describe)).join("\n")
        })
    }

    /// Stops at the first bad option.
    fn validate(settings: &Settings) -> Result<Self, Vec<BadOption>> {
        refuse_missing_features(settings)?;
        let read = Reader { settings };
        read.idle_options()?;
        let name = read.nonempty("name")?;
        let listen_client = read.addresses("listen-client-urls")?;
        let keyspaces = read.keyspaces()?;
        let consul = read.consul(&keyspaces)?;
        let metrics_urls = read.metrics_urls()?;
        let sql_urls = read.sql_urls()?;
        let http_urls = read.http_urls()?;
        let listen_peer = read.addresses("listen-peer-urls")?;
        let peer_urls = read.urls("initial-advertise-peer-urls")?;
        let initial_cluster = read.initial_cluster(&name, &peer_urls)?;
        let advertise_client_urls = match settings.get("advertise-client-urls").value.as_str() {
            "" => read.urls("listen-client-urls")?,
            _ => read.urls("advertise-client-urls")?,
        };
        let heartbeat_ms = read.number("heartbeat-interval", 10, 10_000)?;
        let election_ms = read.number("election-timeout", 50, 50_000)?;
        if election_ms < 5 * heartbeat_ms {
            return Err(read
                .conflict("election-timeout", "at least 5 times --heartbeat-interval")
                .into());
        }
        let members: Vec<_> = peer_urls
            .iter()
            .chain(initial_cluster.urls())
            .cloned()
            .collect();
        let of_keyspaces = keyspaces.iter().chain(&consul.datacenters);
        let of_keyspaces = of_keyspaces.flat_map(|one| one.urls.clone());
        let for_clients: Vec<_> = read
            .urls("listen-client-urls")?
            .into_iter()
            .chain(of_keyspaces)
            .chain(metrics_urls.iter().cloned())
            .chain(sql_urls.iter().cloned())
            .chain(http_urls.iter().cloned())
            .collect();
        let tls = read.tls(&Urls {
            listen_client: &for_clients,
            listen_peer: &read.urls("listen-peer-urls")?,
            members: &members,
        })?;
        Ok(Self {
            data_dir: PathBuf::from(read.nonempty("data-dir")?),
            listen_client,
            listen_metrics: read.addresses_of("listen-metrics-urls", &metrics_urls)?,
            listen_sql: read.addresses_of("listen-sql-urls", &sql_urls)?,
            serves_sql: !read.flag("no-sql")?,
            sql_sessions_max: read.size("max-sql-sessions", 1, 1 << 20)?,
            zone: read.zone()?,
            cache_bytes: read.cache_bytes()?,
            compression: read.flag("compression")?,
            listen_http: read.addresses_of("listen-client-http-urls", &http_urls)?,
            advertise_client_urls,
            keyspaces,
            consul,
            listen_peer,
            peer_urls,
            initial_cluster,
            initial_state: read.initial_state()?,
            join: read.join()?,
            store: read.flag("store")?,
            join_tls: read.join_tls()?,
            is_dev: read.flag("dev")?,
            cluster_token: read.nonempty("initial-cluster-token")?,
            heartbeat_ms,
            election_ms,
            snapshot_entries: read.number("snapshot-count", 1, u64::MAX)?,
            accept_suspect_tail: read.flag("accept-suspect-tail")?,
            strict_changes: read.flag("strict-reconfig-check")?,
            learners_max: read.size("max-learners", 1, 1 << 10)?,
            txn_ops_max: read.size("max-txn-ops", 1, 1 << 20)?,
            request_bytes_max: read.size("max-request-bytes", 0, REQUEST_BYTES_MAX)?,
            connections: read.connections()?,
            cors: read.cors()?,
            hosts: read.list("host-whitelist"),
            show_page: read.show_page()?,
            json_gateway: read.flag("enable-grpc-gateway")?,
            auto_compaction: read.auto_compaction()?,
            quota_bytes: read.quota()?,
            check_interval: read.check_interval()?,
            range_check_interval: read.duration("range-check-time")?,
            backup_every: read.duration("backup-expected-every")?,
            initial_check: read.initial_check()?,
            tls,
            client_cert_auth: read.flag("client-cert-auth")?,
            auth_token: read.auth_token()?,
            auth_token_ttl: Duration::from_secs(read.number("auth-token-ttl", 1, 1 << 32)?),
            bcrypt_cost: read.bcrypt_cost()?,
            progress_interval: read.progress_interval()?,
            log_level: read.level("log-level")?,
            log_format: read.log_format("log-format")?,
            log_output: read.log_output()?,
            name,
        })
    }
}

/// Appends the errors that follow the first one. It finds them by resetting each bad option to its default and validating again.
fn with_other_errors(mut last: Vec<BadOption>, settings: &Settings) -> Vec<BadOption> {
    let (mut all, mut settings) = (Vec::new(), settings.clone());
    // Each round resets at least one option.
    loop {
        let (is_first, mut has_changed) = (all.is_empty(), false);
        for error in last {
            if let BadOption::Value { name, .. } = &error {
                has_changed |= settings.reset(name);
            }
            // An error that involves a second option may be a result of a reset.
            if is_first || error.is_independent() {
                all.push(error);
            }
        }
        match has_changed.then(|| ServerConfig::validate(&settings)) {
            Some(Err(errors)) => last = errors,
            _ => return all,
        }
    }
}

/// Fails with each option that asks for a feature that does not exist.
fn refuse_missing_features(settings: &Settings) -> Result<(), Vec<BadOption>> {
    let refusals = options().filter_map(|opt| {
        let Setting { value, origin } = settings.get(opt.name);
        Some(BadOption::value(opt.name, origin, opt.refusal(value)?))
    });
    let refusals: Vec<_> = refusals.collect();
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(refusals),
    }
}

/// Gathers settings from parsed flags and the process's environment.
pub(crate) fn load(flags: &ArgMatches) -> Result<Settings, String> {
    load_with(flags, &mut Ok)
}

/// As [`load`], and lets `choose` pick the ports of `--dev`.
pub(crate) fn load_with(flags: &ArgMatches, choose: ChoosePort<'_>) -> Result<Settings, String> {
    let mut settings = gather(flags, |name| std::env::var_os(name))?;
    shorthand::expand(&mut settings, choose)?;
    volume::locate(&mut settings)?;
    Ok(settings)
}

/// The settings of the member that a restore with these flags creates.
pub(crate) fn of_restored_member(
    flags: Vec<String>,
) -> Result<flotilla_cli_data::new_member::Lookup, String> {
    let flags = server_command()
        .no_binary_name(true)
        .try_get_matches_from(flags);
    let mut settings = gather(&flags.map_err(|error| error.to_string())?, |name| {
        std::env::var_os(name)
    })?;
    shorthand::expand(&mut settings, &mut Ok)?;
    Ok(Box::new(move |name| settings.get(name).value.clone()))
}

/// Options that were given and change nothing, each with the reason. Their values stay out of the log: one may be a password.
pub(crate) fn without_effect(settings: &Settings) -> Vec<(&'static str, &'static str)> {
    let mut found = settings.ignored.clone();
    for opt in options() {
        if let Support::Idle(_, why) = opt.support
            && settings.get(opt.name).value != opt.default
        {
            found.push((opt.name, why));
        }
    }
    found
}

/// The settings as a configuration file that can be read back; with `origin`, where each came from; with `changed`,
/// without what is at its default.
pub(crate) fn show(settings: &Settings, origin: bool, changed: bool) -> String {
    let mut text = String::new();
    for opt in options() {
        let setting = settings.get(opt.name);
        if changed && setting.origin == Origin::Default {
            continue;
        }
        let value = toml::Value::String(setting.value.clone());
        text.push_str(&format!("{} = {value}", opt.name));
        if origin {
            text.push_str(&format!(" # {}", setting.origin));
        }
        text.push('\n');
    }
    text
}

/// What [`show`] prints with `origin`, for the page of a server. Secrets stay out of it.
pub(crate) fn for_page(settings: &Settings) -> Vec<PageSetting> {
    let shown = options().map(|opt| {
        let Setting { value, origin } = settings.get(opt.name);
        let is_secret = opt.name.ends_with("password") && !value.is_empty();
        PageSetting {
            name: opt.name,
            value: if is_secret {
                "(not shown)".to_owned()
            } else {
                value.clone()
            },
            origin: origin.to_string(),
        }
    });
    shown.collect()
}

/// The `server` subcommand's flags.
pub(crate) fn server_command() -> Command {
    let version = clap::Arg::new("version")
        .long("version")
        .action(clap::ArgAction::SetTrue)
        .help("Print the compatible etcd version and Flotilla's version, in etcd's format");
    let command = Command::new("server").about("Run a server");
    let command = command
        .after_help("`--help` has all flags.")
        .after_long_help("");
    add_flags(command).arg(version)
}

/// The `config` subcommand's flags.
pub(crate) fn config_command() -> Command {
    let switch = |name: &'static str, help: &'static str| {
        clap::Arg::new(name)
            .long(name)
            .action(clap::ArgAction::SetTrue)
            .help(help)
    };
    let show = add_flags(
        Command::new("show")
            .about("Print the configuration that `server` would use with the same flags"),
    )
    .arg(switch("origin", "Show where each value came from"))
    .arg(switch("changed", "Omit options that are not set"));
    Command::new("config")
        .about("Inspect the server configuration")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(show)
}

#[cfg(test)]
mod tests;
