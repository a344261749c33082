//! The datacenters that `flotilla server` serves and this member as their node, from its options and Consul's own configuration files.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use flotilla_consul::configuration::{Checked, Source};
use flotilla_consul::{Agent, Limits, Ports, Scripts, configuration::Configuration};
use flotilla_node::WantedKeyspace;
use kv_server::consul::ConsulSetup;
use rustix::system::uname;

use super::protection;
use crate::config::{ServerConfig, Settings};
use crate::failure::Failure;

/// The keys that only `flotilla consul agent` obeys, by the option of `flotilla server` that replaces them.
const OF_THE_AGENT: [(&str, &str); 8] = [
    ("--data-dir", "data_dir"),
    (
        "--consul",
        "client_addr addresses.http addresses.https ports.http ports.https",
    ),
    ("--consul-dns", "addresses.dns ports.dns"),
    ("--listen-peer-urls", "bind_addr ports.server"),
    (
        "--initial-cluster",
        "server bootstrap bootstrap_expect retry_join start_join",
    ),
    ("--log-level", "log_level"),
    ("--log-format", "log_json"),
    ("no process id file", "pid_file"),
];

/// Reads and validates the files of `--consul-config`.
pub(crate) fn read(config: &ServerConfig, options: &Settings) -> Result<Checked, Failure> {
    let paths = config.consul.files.iter().cloned();
    let sources = paths.map(Source::Path).chain(peer_secret(options)?);
    let mut files = Checked::read(sources.collect()).map_err(Failure::Usage)?;
    protection::check(config, options, &mut files, false).map_err(Failure::Usage)?;
    for (option, names) in OF_THE_AGENT {
        for name in names.split(' ') {
            files.ignore(name, &format!("`flotilla server` uses {option}"));
        }
    }
    let served = &config.consul.datacenters;
    let named = files.configuration.datacenter.as_ref();
    if let Some(first) = served.first()
        && served.iter().all(|one| Some(&one.name) != named)
    {
        let text = format!(
            "ignored, because `--consul NAME=URL` names the datacenters; services and checks are registered in {}",
            first.name
        );
        files.warn("datacenter", &text);
    }
    Ok(files)
}

/// `--peer-secret-file`, as the setting `encrypt`.
fn peer_secret(options: &Settings) -> Result<Option<Source>, Failure> {
    let path = &options.get("peer-secret-file").value;
    if path.is_empty() {
        return Ok(None);
    }
    let name = format!("--peer-secret-file {path}");
    let key = std::fs::read(path).map_err(|error| error.to_string());
    let key = key.and_then(|bytes| multiraft::text::decode(&bytes));
    let key = key.map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
    if key.trim().is_empty() {
        return Err(Failure::Usage(format!("{name}: the file is empty")));
    }
    let text = serde_json::json!({ "encrypt": key.trim() }).to_string();
    Ok(Some(Source::Text { name, text }))
}

/// The datacenters to serve, and this member as a node of them; none without any. Binds the sockets of the DNS server.
pub(crate) fn setup(config: &ServerConfig, files: Checked) -> Result<Option<ConsulSetup>, Failure> {
    if config.consul.datacenters.is_empty() {
        return Ok(None);
    }
    let datacenters = config.consul.datacenters.iter();
    let datacenters = datacenters.map(|one| WantedKeyspace {
        name: one.name.clone(),
        client_urls: one.urls.clone(),
    });
    let agent = node(config, files.configuration.clone());
    let dns = config.consul.dns.clone();
    let setup = ConsulSetup::new(datacenters.collect(), agent, files, dns);
    setup.map(Some).map_err(Failure::Failed)
}

fn node_name(config: &ServerConfig, files: &Configuration) -> String {
    match (&files.node_name, config.name.as_str()) {
        (Some(name), _) => name.clone(),
        // Every member that has no other name is called so.
        (None, "default") => host_name(),
        (None, name) => name.to_owned(),
    }
}

/// This member as a node.
pub(super) fn node(config: &ServerConfig, given: Configuration) -> Agent {
    let node = node_name(config, &given);
    let usual = Agent::default();
    let version = given.version.unwrap_or(usual.version);
    // Clients that were written for Consul's own servers look for these.
    let mut meta = BTreeMap::from([
        ("consul-network-segment".to_owned(), String::new()),
        ("consul-version".to_owned(), version.clone()),
    ]);
    meta.extend(given.node_meta);
    // By it other members find out whose node it is.
    let server = config.peer_urls.iter().find_map(|url| {
        let (_, port) = url.rsplit_once(':')?;
        port.parse().ok()
    });
    let scripts = match (given.enable_script_checks, given.enable_local_script_checks) {
        (Some(true), _) => Scripts::Always,
        (_, Some(true)) => Scripts::OfFiles,
        _ => Scripts::Never,
    };
    let bytes = |bytes: Option<u64>, usual| {
        bytes.map_or(usual, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    };
    let acl = given.acl.options();
    Agent {
        node,
        id: given.node_id.unwrap_or_default(),
        address: given.advertise_address.unwrap_or_default(),
        tagged_addresses: BTreeMap::new(),
        meta,
        ports: Ports {
            server: server.unwrap_or(usual.ports.server),
            // As they listen.
            http: 0,
            https: 0,
            dns: config.consul.dns.first().map_or(0, SocketAddr::port),
        },
        version,
        default_token: given.acl.default.unwrap_or_default(),
        limits: Limits {
            kv_max_value_size: bytes(given.kv_max_value_size, usual.limits.kv_max_value_size),
            txn_max_req_len: bytes(given.txn_max_req_len, usual.limits.txn_max_req_len),
            session_ttl_min: given
                .session_ttl_min
                .unwrap_or(usual.limits.session_ttl_min),
            ..usual.limits
        },
        scripts,
        acl,
        names_host_in_gauges: !given.disable_hostname.unwrap_or(false),
        allow_write_http_from: given.allow_write_http_from,
    }
}

pub(super) fn host_name() -> String {
    uname().nodename().to_string_lossy().into_owned()
}
