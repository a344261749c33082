//! The datacenters that `flotilla server` serves and this member as their node, from its options and Consul's own configuration files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use kv_server::consul::{Agent, Configuration, ConsulSetup, Limits, Ports, Scripts, configuration};
use kv_server::node::WantedKeyspace;
use rustix::system::uname;
use tracing::warn;

use crate::config::ServerConfig;
use crate::failure::Failure;

/// Reads Consul's own configuration files.
pub(crate) fn read(files: &[PathBuf]) -> Result<Configuration, Failure> {
    configuration::read(files).map_err(|error| Failure::Usage(error.to_string()))
}

/// The datacenters to serve, and this member as a node of them; none without any.
pub(crate) fn setup(config: &ServerConfig, configuration: &Configuration) -> Option<ConsulSetup> {
    if config.consul.datacenters.is_empty() {
        return None;
    }
    for name in &configuration.unknown {
        warn!(name, "a setting in Consul's configuration has no effect");
    }
    let datacenters = config.consul.datacenters.iter();
    let datacenters = datacenters.map(|one| WantedKeyspace {
        name: one.name.clone(),
        client_urls: one.urls.clone(),
    });
    Some(ConsulSetup {
        datacenters: datacenters.collect(),
        agent: node(config, configuration.clone()),
        dns: config.consul.dns.clone(),
        configuration: configuration.clone(),
    })
}

/// This member as a node.
fn node(config: &ServerConfig, given: Configuration) -> Agent {
    // Every member that has no other name is called so.
    let own_name = || match config.name.as_str() {
        "default" => host_name(),
        name => name.to_owned(),
    };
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
        node: given.node_name.unwrap_or_else(own_name),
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
        files: config.consul.files.clone(),
    }
}

pub(super) fn host_name() -> String {
    uname().nodename().to_string_lossy().into_owned()
}
