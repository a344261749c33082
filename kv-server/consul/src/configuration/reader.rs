//! Reads one source after the other by the table of keys, and collects all errors.

use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use multiraft::transport::Secret;
use raft_log::sort::ColdSort;
use serde_json::Value;

use super::checked::{Checked, Note, Setting, Severity, place};
use super::table::{self, Key, Use};
use super::values::{Named, blocks, text};
use super::{Acl, Error, Source, definitions, files};
use crate::hcl::{self, Lines};
use crate::{network, spelling};

/// The keys that define services and checks.
const DEFINITIONS: [&str; 4] = ["service", "services", "check", "checks"];

/// Something for which a configuration is refused.
#[derive(Debug)]
pub(super) struct Mistake {
    pub(super) path: PathBuf,
    pub(super) line: Option<usize>,
    pub(super) why: String,
}

impl From<Error> for Mistake {
    fn from(Error { path, why }: Error) -> Self {
        let line = None;
        Self { path, line, why }
    }
}

/// The source that is being read.
#[derive(Clone, Copy)]
pub(super) struct File<'a> {
    pub(super) path: &'a Path,
    pub(super) lines: &'a Lines,
}

#[derive(Default)]
pub(super) struct Reader {
    checked: Checked,
    /// The settings under their names from before Consul 1.4. The current names win, in whichever file they are.
    legacy: Acl,
    mistakes: Vec<Mistake>,
}

/// Reads all sources in order.
pub(super) fn read(sources: Vec<Source>) -> Result<Checked, Vec<Mistake>> {
    let mut reader = Reader::default();
    for source in &sources {
        match source {
            Source::Path(path) => reader.path(path, false),
            Source::AllFiles(path) => reader.path(path, true),
            Source::Text { name, text } => reader.text(Path::new(name), text, text.contains('\n')),
        }
    }
    reader.checked.sources = sources;
    reader.finish()
}

impl Reader {
    fn path(&mut self, path: &Path, takes_all: bool) {
        let paths = files::files(path, takes_all).unwrap_or_else(|error| {
            self.mistakes.push(error.into());
            Vec::new()
        });
        for path in paths {
            match files::content(&path) {
                Ok(text) => self.text(&path, &text, true),
                Err(error) => self.mistakes.push(error.into()),
            }
        }
    }

    fn text(&mut self, path: &Path, text: &str, has_lines: bool) {
        let (entries, lines) = match hcl::parse_with_lines(text) {
            Ok(parsed) => parsed,
            Err(error) => return self.refuse(path, None, error.to_string()),
        };
        let lines = &if has_lines { lines } else { Lines::default() };
        let file = File { path, lines };
        let mut found = Vec::new();
        self.walk(file, "", entries.iter().collect(), &mut found);
        found.cold_sort_by_key(|(key, _)| key.rank);
        for (key, value) in found {
            self.key(file, key, value);
        }
    }

    fn refuse(&mut self, path: &Path, line: Option<usize>, why: String) {
        let path = path.to_owned();
        self.mistakes.push(Mistake { path, line, why });
    }

    /// Collects the keys of the table in a section, and reports all others. Blocks of one name are merged at every depth.
    fn walk<'a>(
        &mut self,
        file: File<'_>,
        prefix: &str,
        entries: Vec<(&'a String, &'a Value)>,
        found: &mut Vec<(Key, &'a Value)>,
    ) {
        for (key, value) in entries {
            let name = &format!("{prefix}{key}");
            let line = file.lines.of_key(name);
            // In Consul `acl.enabled = true` is not a key of the block `acl`.
            let is_dotted = key.contains('.') && key != "disable_compat_1.9";
            if value.is_null() {
                continue;
            }
            if let Some(key) = table::find(name).filter(|_| !is_dotted) {
                found.push((key, value));
            } else if table::is_section(name) && !is_dotted {
                let Some(blocks) = blocks(value) else {
                    self.refuse(file.path, line, Named { name, value }.wrong("a block"));
                    continue;
                };
                let entries = blocks.into_iter().flatten().collect();
                self.walk(file, &format!("{name}."), entries, found);
            } else {
                self.unknown(file, prefix, key, value);
            }
        }
    }

    fn unknown(&mut self, file: File<'_>, prefix: &str, key: &str, value: &Value) {
        let name = format!("{prefix}{key}");
        let line = file.lines.of_key(&name);
        let meant = table::meant(prefix, key);
        let is_definition = (meant.as_deref()).is_some_and(|name| DEFINITIONS.contains(&name));
        let hint = meant.map_or(String::new(), |meant| format!(" (did you mean {meant}?)"));
        if table::is_protective(prefix, key, value) {
            let why = format!(
                "{name}: unknown key{hint}; it may be meant to protect the server, so correct or remove it"
            );
            return self.refuse(file.path, line, why);
        }
        if !spelling::is_comment(key) {
            let text = format!("{name}: skipped an unknown key{hint}");
            let note = Note::new(Severity::Problem, &place(file.path, line), &text);
            if is_definition {
                self.checked.misspelt_definitions.push(note.text.clone());
            }
            self.checked.notes.push(note);
        }
        self.checked.configuration.unknown.insert(name);
    }

    fn key(&mut self, file: File<'_>, key: Key, value: &Value) {
        let Key { name, usage, .. } = key;
        let line = file.lines.of_key(name);
        if DEFINITIONS.contains(&name) {
            for (line, why) in definitions::take(file, name, value, &mut self.checked) {
                self.refuse(file.path, line, why);
            }
            return;
        }
        let value = match self.take(Named { name, value }, usage) {
            Ok(Some(value)) => value,
            Ok(None) => text(value).unwrap_or_else(|| value.to_string()),
            Err(why) => return self.refuse(file.path, line, why),
        };
        let path = file.path.to_owned();
        let setting = Setting {
            name,
            value,
            path,
            line,
        };
        self.checked.settings.insert(name, setting);
    }

    /// Validates and stores a value. Returns the normal form of the setting, where it differs from the value as written.
    fn take(&mut self, given: Named<'_>, usage: Use) -> Result<Option<String>, String> {
        let all = &mut self.checked.configuration;
        let (acl, dns, legacy) = (&mut all.acl, &mut all.dns, &mut self.legacy);
        let text = || given.text().map(Some);
        let flag = || given.flag().map(Some);
        match given.name {
            "node_name" => all.node_name = text()?,
            "node_id" => all.node_id = text()?,
            "node_meta" => all.node_meta.extend(given.map(|one| one.text())?),
            "datacenter" => all.datacenter = text()?,
            "data_dir" => all.data_dir = text()?.map(Into::into),
            "server" => all.server = flag()?,
            "bootstrap" => all.bootstrap = flag()?,
            "bootstrap_expect" => all.bootstrap_expect = Some(given.number()?),
            // `flotilla server` ignores these keys, and an agent refuses a template that remains.
            "retry_join" | "start_join" => all
                .join
                .extend(given.address_list().or_else(|_| given.list())?),
            "pid_file" => all.pid_file = text()?.map(Into::into),
            "log_level" => all.log_level = text()?,
            "log_json" => all.log_json = flag()?,
            "version" => all.version = text()?,
            "bind_addr" => all.bind_address = Some(given.address()?),
            "client_addr" => all.client_address = Some(given.addresses()?),
            "advertise_addr" => all.advertise_address = Some(given.address()?),
            "domain" => all.domain = text()?,
            "session_ttl_min" => all.session_ttl_min = Some(given.duration()?),
            "enable_script_checks" => all.enable_script_checks = flag()?,
            "enable_local_script_checks" => all.enable_local_script_checks = flag()?,
            "addresses.http" => all.addresses.http = Some(given.addresses()?),
            "addresses.https" => all.addresses.https = Some(given.addresses()?),
            "addresses.dns" => all.addresses.dns = Some(given.addresses()?),
            "ports.http" => all.ports.http = Some(given.port()?),
            "ports.https" => all.ports.https = Some(given.port()?),
            "ports.dns" => all.ports.dns = Some(given.port()?),
            "ports.server" => all.ports.server = Some(given.port()?),
            "limits.kv_max_value_size" => all.kv_max_value_size = Some(given.number()?),
            "limits.txn_max_req_len" => all.txn_max_req_len = Some(given.number()?),
            "telemetry.disable_hostname" => all.disable_hostname = flag()?,
            "dns_config.node_ttl" => dns.node_ttl = Some(given.duration()?),
            "dns_config.service_ttl" => dns.service_ttl.extend(given.map(|one| one.duration())?),
            "dns_config.only_passing" => dns.only_passing = flag()?,
            "dns_config.udp_answer_limit" => dns.udp_answer_limit = Some(given.number()?),
            "dns_config.soa.refresh" => dns.soa_refresh = Some(given.number()?),
            "dns_config.soa.retry" => dns.soa_retry = Some(given.number()?),
            "dns_config.soa.expire" => dns.soa_expire = Some(given.number()?),
            "dns_config.soa.min_ttl" => dns.soa_min_ttl = Some(given.number()?),
            "acl.enabled" => acl.enabled = flag()?,
            "acl.default_policy" => acl.allows_by_default = Some(allows(given)?),
            "acl.enable_key_list_policy" => acl.enable_key_list_policy = flag()?,
            "acl.tokens.master" | "acl.tokens.initial_management" => {
                acl.initial_management = text()?;
            }
            "acl.tokens.agent" => acl.agent = text()?,
            "acl.tokens.agent_master" | "acl.tokens.agent_recovery" => acl.agent_recovery = text()?,
            "acl.tokens.default" => acl.default = text()?,
            "acl.tokens.config_file_service_registration" => acl.registration = text()?,
            "acl.tokens.dns" => acl.dns = text()?,
            "acl_datacenter" => legacy.enabled = (!given.text()?.is_empty()).then_some(true),
            "acl_default_policy" if given.text()?.is_empty() => {}
            "acl_default_policy" => legacy.allows_by_default = Some(allows(given)?),
            "acl_enable_key_list_policy" => legacy.enable_key_list_policy = flag()?,
            "acl_master_token" => legacy.initial_management = text()?,
            "acl_agent_master_token" => legacy.agent_recovery = text()?,
            "acl_token" => legacy.default = text()?,
            "acl_agent_token" => legacy.agent = given.text().ok(),
            "http_config.allow_write_http_from" => {
                let networks = given.list()?;
                network::read(&networks)?;
                all.allow_write_http_from.extend(networks);
                return Ok(Some(all.allow_write_http_from.join(" ")));
            }
            name => {
                // `Configuration` has no field for the remaining keys.
                if usage != Use::Unneeded {
                    all.unknown.insert(name.to_owned());
                }
                return self.take_other(given, usage);
            }
        }
        Ok(None)
    }

    fn take_other(&mut self, given: Named<'_>, usage: Use) -> Result<Option<String>, String> {
        let name = given.name;
        let normal = match usage {
            // A server ignores the key whatever its value is. A client agent refuses a value that is not an address.
            _ if name == "recursors" => {
                let list = given
                    .address_list()
                    .unwrap_or_else(|_| vec![given.value.to_string()]);
                self.checked.recursors.extend(list);
                return Ok(None);
            }
            Use::Unneeded | Use::Ignored(_) => return Ok(None),
            _ if name == "http_config.block_endpoints" => {
                self.checked.blocked_endpoints.extend(given.list()?);
                return Ok(None);
            }
            _ if name == "encrypt" => {
                self.checked.peer_access.secret = secret(given)?;
                return Ok(None);
            }
            _ if name == "encrypt_verify_incoming" => {
                self.checked.peer_access.is_secret_optional = !given.flag()?;
                given.flag()?.to_string()
            }
            _ if name == "serf_lan_allowed_cidrs" => {
                let networks = &mut self.checked.peer_access.networks;
                for text in given.list()? {
                    networks.push(text.parse().map_err(|why| format!("{name}: {why}"))?);
                }
                format!("{networks:?}")
            }
            _ if name.contains("verify_") || name == "audit.enabled" => given.flag()?.to_string(),
            _ if name.ends_with("tls_cipher_suites") => given.list()?.join(","),
            _ if name.ends_with("tls_min_version") => {
                match given.text()?.to_ascii_lowercase().as_str() {
                    "tlsv1_3" | "tls13" => "TLSv1_3".to_owned(),
                    // Older versions are never accepted.
                    "" | "tls_auto" | "tlsv1_0" | "tlsv1_1" | "tlsv1_2" | "tls10" | "tls11"
                    | "tls12" => "TLSv1_2".to_owned(),
                    _ => return Err(given.wrong("a TLS version such as \"TLSv1_2\"")),
                }
            }
            // As a number it could be octal or decimal.
            _ if name == "unix_sockets.mode" && !given.value.is_string() => {
                return Err(given.wrong("a string such as \"0700\""));
            }
            _ => given.text()?,
        };
        Ok(Some(normal))
    }

    /// Applies the rules that depend on the final values of all sources.
    fn finish(self) -> Result<Checked, Vec<Mistake>> {
        let Self {
            mut checked,
            legacy,
            mut mistakes,
        } = self;
        let acl = &mut checked.configuration.acl;
        acl.enabled = acl.enabled.or(legacy.enabled);
        acl.allows_by_default = acl.allows_by_default.or(legacy.allows_by_default);
        acl.enable_key_list_policy = acl.enable_key_list_policy.or(legacy.enable_key_list_policy);
        acl.initial_management = acl.initial_management.take().or(legacy.initial_management);
        acl.agent_recovery = acl.agent_recovery.take().or(legacy.agent_recovery);
        acl.agent = acl.agent.take().or(legacy.agent);
        acl.default = acl.default.take().or(legacy.default);
        let is_off = acl.enabled != Some(true);
        let recovery = acl.agent_recovery.as_ref().filter(|one| !one.is_empty());
        let is_shared = recovery.is_some() && recovery == acl.default.as_ref();

        for (name, usage) in table::keys() {
            let Some(setting) = checked.settings.get(name) else {
                continue;
            };
            let (severity, why) = match usage {
                Use::Refused(refused) if setting.value == refused => {
                    mistakes.push(Mistake {
                        path: setting.path.clone(),
                        line: setting.line,
                        why: format!(
                            "{name}: Flotilla lacks this protection; remove the setting to start without it"
                        ),
                    });
                    continue;
                }
                Use::Refused(_) => (
                    Severity::Ignored,
                    "ignored, because it is not implemented".to_owned(),
                ),
                Use::Ignored(why) => (Severity::Ignored, format!("ignored, because {why}")),
                Use::Unneeded => (
                    Severity::Unneeded,
                    "ignored, because Flotilla does not need it".to_owned(),
                ),
                _ if name.ends_with("default_policy") && setting.value == "deny" && is_off => (
                    Severity::Problem,
                    "as in Consul, it has no effect until acl.enabled is true".to_owned(),
                ),
                _ if ["acl.tokens.default", "acl_token"].contains(&name) && is_shared => (
                    Severity::Problem,
                    "it is also the recovery token, so every client can manage this agent"
                        .to_owned(),
                ),
                _ => continue,
            };
            let note = Note::new(severity, &setting.place(), &format!("{name}: {why}"));
            checked.notes.push(note);
        }
        definitions::note_duplicates(&mut checked);
        match mistakes.is_empty() {
            true => Ok(checked),
            false => Err(mistakes),
        }
    }
}

/// The key of `encrypt`; none if it is empty. An error does not quote it.
fn secret(given: Named<'_>) -> Result<Option<Secret>, String> {
    match text(given.value).and_then(|text| BASE64_STANDARD.decode(text).ok()) {
        Some(key) if key.is_empty() => Ok(None),
        Some(key) if [16, 24, 32].contains(&key.len()) => Ok(Some(Secret::new(&key))),
        _ => Err(
            "encrypt: expected 16, 24 or 32 bytes in base64, as `consul keygen` prints them"
                .to_owned(),
        ),
    }
}

fn allows(policy: Named<'_>) -> Result<bool, String> {
    match policy.text()?.as_str() {
        "allow" => Ok(true),
        "deny" => Ok(false),
        other => Err(format!(
            "{}: {other:?} is neither \"allow\" nor \"deny\"",
            policy.name
        )),
    }
}
