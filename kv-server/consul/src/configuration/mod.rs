//! Consul's own configuration files: settings of an agent, and the services and checks that it begins with.
//!
//! Files are read in order, and a later one wins: values replace each other, maps are joined, lists and definitions add up. A directory
//! stands for its files that end in `.json` or `.hcl`, by name. Either language may stand in any file.
//!
//! [`Checked::read`] validates all files before anything is applied. Each key is obeyed, named as ignored, or refused; a setting that
//! protects the server is never ignored. The reader has no defaults: a value that is not there is `None`.
//!
//! | module | its part |
//! |---|---|
//! | `table`, `fields` | what is done with each key of a file, and with each field of a definition |
//! | `reader`, `definitions` | read a source by these tables |
//! | `checked` | the result, with its notes; what a reload may change |
//! | `values` | the types of values |
//! | `template`, `interfaces` | address templates, and the addresses of this machine |

mod checked;
mod definitions;
mod fields;
mod files;
mod interfaces;
mod reader;
mod table;
mod template;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use checked::{Checked, Setting, Source};
pub use definitions::Definition;
pub(crate) use definitions::{Registration, Subject};
pub use interfaces::address_to_advertise;

use crate::acl_options;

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
    /// Names of settings that this struct has no field for, such as `ports.serf_lan` or `http_config.block_endpoints`.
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

/// Reads files and directories in this order. A server that is started from the result alone does not obey the settings in
/// [`Configuration::unknown`]; use [`Checked::read`] for those.
///
/// # Errors
///
/// As [`Checked::read`]. The path is that of the first error, and the reason has a line for each further one.
pub fn read(paths: &[impl AsRef<Path>]) -> Result<Configuration, Error> {
    let sources = paths.iter().map(|path| path.as_ref().to_owned());
    let mistakes = match reader::read(sources.map(Source::Path).collect()) {
        Ok(checked) => return Ok(checked.configuration),
        Err(mistakes) => mistakes,
    };
    let errors = mistakes.into_iter().map(|mistake| Error {
        path: mistake.path,
        why: match mistake.line {
            Some(line) => format!("line {line}: {}", mistake.why),
            None => mistake.why,
        },
    });
    let all = errors.reduce(|first, next| Error {
        why: format!("{}\n{next}", first.why),
        path: first.path,
    });
    Err(all.expect("a refusal has a reason"))
}

/// Interprets a text as if it stood in a file without a name.
///
/// # Errors
///
/// As [`read`].
pub fn parse(text: &str) -> Result<Configuration, String> {
    let (name, text) = (String::new(), text.to_owned());
    match reader::read(vec![Source::Text { name, text }]) {
        Ok(checked) => Ok(checked.configuration),
        Err(mistakes) => {
            let reasons: Vec<_> = mistakes.into_iter().map(|mistake| mistake.why).collect();
            Err(reasons.join("\n"))
        }
    }
}

impl Acl {
    /// The settings of access control; none while it is off.
    #[must_use]
    pub fn options(&self) -> Option<acl_options::Options> {
        let text = |token: &Option<String>| token.clone().unwrap_or_default();
        self.enabled.unwrap_or(false).then(|| acl_options::Options {
            allows_by_default: self.allows_by_default.unwrap_or(true),
            enable_key_list_policy: self.enable_key_list_policy.unwrap_or(false),
            initial_management: text(&self.initial_management),
            agent_recovery: text(&self.agent_recovery),
        })
    }
}

#[cfg(test)]
mod tests;
