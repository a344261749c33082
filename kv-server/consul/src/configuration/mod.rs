//! Consul's own configuration files: settings of an agent, and the services and checks that it begins with.
//!
//! Files are read in order, and a later one wins: values replace each other, maps are joined, lists and definitions add up. A directory
//! stands for its files that end in `.json` or `.hcl`, by name. Either language may stand in any file.
//!
//! [`read`] interprets what it knows and lists the names of everything else, so that its caller can say once what has no effect here.
//! It sets nothing and has no defaults: a value that is not there is `None`.

mod definitions;
mod files;
mod section;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Map, Value};

pub use definitions::Definition;
use section::Section;

use crate::{acl, hcl};

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The file or directory.
    pub path: PathBuf,
    /// The reason, with the place or the name of the setting.
    pub why: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.why)
    }
}

impl std::error::Error for Error {}

/// All that the files say.
#[derive(Clone, Default, PartialEq)]
pub struct Configuration {
    /// `node_name`.
    pub node_name: Option<String>,
    /// `node_id`, a UUID.
    pub node_id: Option<String>,
    /// `node_meta`.
    pub node_meta: BTreeMap<String, String>,
    /// `datacenter`.
    pub datacenter: Option<String>,
    /// `data_dir`.
    pub data_dir: Option<PathBuf>,
    /// `server`.
    pub server: Option<bool>,
    /// `bootstrap`.
    pub bootstrap: Option<bool>,
    /// `bootstrap_expect`.
    pub bootstrap_expect: Option<u64>,
    /// `retry_join` and `start_join`.
    pub join: Vec<String>,
    /// `pid_file`.
    pub pid_file: Option<PathBuf>,
    /// `log_level`.
    pub log_level: Option<String>,
    /// `log_json`.
    pub log_json: Option<bool>,
    /// `version`, which clients of a test see as that of the agent.
    pub version: Option<String>,
    /// `bind_addr`: where members reach this one.
    pub bind_address: Option<String>,
    /// `client_addr`: where clients do. It may name several, with spaces between them.
    pub client_address: Option<String>,
    /// `advertise_addr`.
    pub advertise_address: Option<String>,
    /// `addresses`, in place of `client_addr`.
    pub addresses: Addresses,
    /// `ports`.
    pub ports: Ports,
    /// `domain`.
    pub domain: Option<String>,
    /// `dns_config`.
    pub dns: Dns,
    /// `acl`.
    pub acl: Acl,
    /// `session_ttl_min`.
    pub session_ttl_min: Option<Duration>,
    /// `limits.kv_max_value_size`, in bytes.
    pub kv_max_value_size: Option<u64>,
    /// `limits.txn_max_req_len`, in bytes.
    pub txn_max_req_len: Option<u64>,
    /// `enable_script_checks`.
    pub enable_script_checks: Option<bool>,
    /// `enable_local_script_checks`.
    pub enable_local_script_checks: Option<bool>,
    /// `http_config.allow_write_http_from`: networks whose clients may write. Empty for all.
    pub allow_write_http_from: Vec<String>,
    /// `telemetry.disable_hostname`: whether the names of gauges are without that of the machine.
    pub disable_hostname: Option<bool>,
    /// `service` and `services`, in order.
    pub services: Vec<Definition>,
    /// `check` and `checks`, in order: those that belong to no service of a file.
    pub checks: Vec<Definition>,
    /// Names of settings that have no effect here, such as `ports.serf_lan`.
    pub unknown: BTreeSet<String>,
}

impl fmt::Debug for Configuration {
    /// Without its parts: there are tokens in them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Configuration").finish_non_exhaustive()
    }
}

/// Addresses of listeners. Each may name several, with spaces between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// `addresses.http`.
    pub http: Option<String>,
    /// `addresses.https`.
    pub https: Option<String>,
    /// `addresses.dns`.
    pub dns: Option<String>,
}

/// Ports of listeners. A negative number stands for no listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// `ports.http`.
    pub http: Option<i32>,
    /// `ports.https`.
    pub https: Option<i32>,
    /// `ports.dns`.
    pub dns: Option<i32>,
    /// `ports.server`, for other members.
    pub server: Option<i32>,
}

/// How names are answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dns {
    /// `node_ttl`.
    pub node_ttl: Option<Duration>,
    /// `service_ttl`, by names that may end in `*`.
    pub service_ttl: BTreeMap<String, Duration>,
    /// `only_passing`.
    pub only_passing: Option<bool>,
    /// `udp_answer_limit`.
    pub udp_answer_limit: Option<u64>,
    /// `soa.refresh`, in seconds, as all that follow.
    pub soa_refresh: Option<u32>,
    /// `soa.retry`.
    pub soa_retry: Option<u32>,
    /// `soa.expire`.
    pub soa_expire: Option<u32>,
    /// `soa.min_ttl`.
    pub soa_min_ttl: Option<u32>,
}

/// Who may do what.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Acl {
    /// `enabled`.
    pub enabled: Option<bool>,
    /// `default_policy`: whether everything is allowed that no rule forbids.
    pub allows_by_default: Option<bool>,
    /// `enable_key_list_policy`.
    pub enable_key_list_policy: Option<bool>,
    /// `tokens.initial_management`, or `master` by its old name.
    pub initial_management: Option<String>,
    /// `tokens.agent`.
    pub agent: Option<String>,
    /// `tokens.agent_recovery`, or `agent_master` by its old name.
    pub agent_recovery: Option<String>,
    /// `tokens.default`, for requests that show none.
    pub default: Option<String>,
    /// `tokens.config_file_service_registration`.
    pub registration: Option<String>,
    /// `tokens.dns`.
    pub dns: Option<String>,
}

impl fmt::Debug for Acl {
    /// Without the tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acl")
            .field("enabled", &self.enabled)
            .field("allows_by_default", &self.allows_by_default)
            .finish_non_exhaustive()
    }
}

/// Settings that change nothing here that anybody could miss, so that nobody is told about them.
const WITHOUT_EFFECT: [&str; 10] = [
    "performance",
    "disable_update_check",
    "skip_leave_on_interrupt",
    "leave_on_terminate",
    "rejoin_after_leave",
    "disable_remote_exec",
    "disable_host_node_id",
    "primary_datacenter",
    "autopilot",
    "segments",
];

/// Reads files and directories in this order.
///
/// # Errors
///
/// For a file that cannot be read, is in neither language, or has a value of the wrong type.
pub fn read(paths: &[impl AsRef<Path>]) -> Result<Configuration, Error> {
    let mut configuration = Configuration::default();
    for path in paths {
        for path in files::files(path.as_ref())? {
            let wrong = |why| Error {
                path: path.clone(),
                why,
            };
            let entries = files::entries(&path)?;
            configuration.take(entries, &path).map_err(wrong)?;
        }
    }
    Ok(configuration)
}

/// Interprets a text as if it stood in a file without a name.
///
/// # Errors
///
/// As [`read`].
pub fn parse(text: &str) -> Result<Configuration, String> {
    let entries = hcl::parse(text).map_err(|error| error.to_string())?;
    let mut configuration = Configuration::default();
    configuration.take(entries, Path::new(""))?;
    Ok(configuration)
}

/// Takes a later value, if there is one.
fn set<T>(present: &mut Option<T>, later: Option<T>) {
    if later.is_some() {
        *present = later;
    }
}

impl Configuration {
    /// Takes what a further file says.
    fn take(&mut self, entries: Map<String, Value>, path: &Path) -> Result<(), String> {
        let mut all = Section::of(entries);
        definitions::take(&mut all, path, &mut self.services, &mut self.checks)?;

        set(&mut self.node_name, all.text("node_name")?);
        set(&mut self.node_id, all.text("node_id")?);
        self.node_meta.extend(all.texts("node_meta")?);
        set(&mut self.datacenter, all.text("datacenter")?);
        set(&mut self.data_dir, all.text("data_dir")?.map(Into::into));
        set(&mut self.server, all.flag("server")?);
        set(&mut self.bootstrap, all.flag("bootstrap")?);
        set(&mut self.bootstrap_expect, all.number("bootstrap_expect")?);
        self.join.extend(all.list("retry_join")?);
        self.join.extend(all.list("start_join")?);
        set(&mut self.pid_file, all.text("pid_file")?.map(Into::into));
        set(&mut self.log_level, all.text("log_level")?);
        set(&mut self.log_json, all.flag("log_json")?);
        set(&mut self.version, all.text("version")?);
        set(&mut self.bind_address, all.address("bind_addr")?);
        set(&mut self.client_address, all.address("client_addr")?);
        set(&mut self.advertise_address, all.address("advertise_addr")?);
        set(&mut self.domain, all.text("domain")?);
        set(&mut self.session_ttl_min, all.duration("session_ttl_min")?);
        let scripts = all.flag("enable_script_checks")?;
        set(&mut self.enable_script_checks, scripts);
        let scripts = all.flag("enable_local_script_checks")?;
        set(&mut self.enable_local_script_checks, scripts);

        let mut part = all.section("addresses")?;
        set(&mut self.addresses.http, part.address("http")?);
        set(&mut self.addresses.https, part.address("https")?);
        set(&mut self.addresses.dns, part.address("dns")?);
        all.leave(part);
        let mut part = all.section("ports")?;
        set(&mut self.ports.http, part.port("http")?);
        set(&mut self.ports.https, part.port("https")?);
        set(&mut self.ports.dns, part.port("dns")?);
        set(&mut self.ports.server, part.port("server")?);
        all.leave(part);
        let mut part = all.section("limits")?;
        set(
            &mut self.kv_max_value_size,
            part.number("kv_max_value_size")?,
        );
        set(&mut self.txn_max_req_len, part.number("txn_max_req_len")?);
        all.leave(part);
        let mut part = all.section("http_config")?;
        let networks = part.list("allow_write_http_from")?;
        self.allow_write_http_from.extend(networks);
        all.leave(part);
        let mut part = all.section("telemetry")?;
        set(&mut self.disable_hostname, part.flag("disable_hostname")?);
        all.leave(part);
        let part = all.section("dns_config")?;
        all.leave(self.dns.take(part)?);
        let part = all.section("acl")?;
        all.leave(self.acl.take(part)?);

        let unknown = all.into_names();
        let is_missed = |name: &String| !WITHOUT_EFFECT.contains(&name.as_str());
        self.unknown.extend(unknown.into_iter().filter(is_missed));
        Ok(())
    }
}

impl Dns {
    fn take(&mut self, mut all: Section) -> Result<Section, String> {
        set(&mut self.node_ttl, all.duration("node_ttl")?);
        self.service_ttl.extend(all.durations("service_ttl")?);
        set(&mut self.only_passing, all.flag("only_passing")?);
        set(&mut self.udp_answer_limit, all.number("udp_answer_limit")?);
        let mut soa = all.section("soa")?;
        set(&mut self.soa_refresh, soa.number("refresh")?);
        set(&mut self.soa_retry, soa.number("retry")?);
        set(&mut self.soa_expire, soa.number("expire")?);
        set(&mut self.soa_min_ttl, soa.number("min_ttl")?);
        all.leave(soa);
        Ok(all)
    }
}

impl Acl {
    /// The settings of access control; none while it is off.
    #[must_use]
    pub fn options(&self) -> Option<acl::Options> {
        let text = |token: &Option<String>| token.clone().unwrap_or_default();
        self.enabled.unwrap_or(false).then(|| acl::Options {
            allows_by_default: self.allows_by_default.unwrap_or(true),
            enable_key_list_policy: self.enable_key_list_policy.unwrap_or(false),
            initial_management: text(&self.initial_management),
            agent_recovery: text(&self.agent_recovery),
        })
    }

    fn take(&mut self, mut all: Section) -> Result<Section, String> {
        set(&mut self.enabled, all.flag("enabled")?);
        let policy = all.text("default_policy")?;
        let policy = policy.map(|policy| match policy.as_str() {
            "allow" => Ok(true),
            "deny" => Ok(false),
            _ => Err(format!(
                "acl.default_policy: {policy:?} is neither \"allow\" nor \"deny\""
            )),
        });
        set(&mut self.allows_by_default, policy.transpose()?);
        let list = all.flag("enable_key_list_policy")?;
        set(&mut self.enable_key_list_policy, list);
        let mut tokens = all.section("tokens")?;
        set(&mut self.initial_management, tokens.text("master")?);
        let management = tokens.text("initial_management")?;
        set(&mut self.initial_management, management);
        set(&mut self.agent, tokens.text("agent")?);
        set(&mut self.agent_recovery, tokens.text("agent_master")?);
        set(&mut self.agent_recovery, tokens.text("agent_recovery")?);
        set(&mut self.default, tokens.text("default")?);
        let registration = tokens.text("config_file_service_registration")?;
        set(&mut self.registration, registration);
        set(&mut self.dns, tokens.text("dns")?);
        all.leave(tokens);
        Ok(all)
    }
}

#[cfg(test)]
mod tests;
