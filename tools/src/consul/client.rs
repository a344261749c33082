//! `flotilla consul agent` without `-server` or `-dev`: from Consul's settings to a running client agent.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

use flotilla_consul::client::{ClientAgent, Setup, Tls, recursors, server_url};
use flotilla_consul::configuration::{Checked, address_to_advertise};
use flotilla_node::Identity;
use multiraft::tls::{ClientTls, ClientTlsOptions, KeyPairFiles};
use raft_log::vfs::RealFs;
use tokio::sync::mpsc;
use tracing::info;

use super::protection::{Interface, OUTGOING, SocketAccess, server_name};
use super::settings;
use crate::config::ServerConfig;
use crate::failure::Failure;
use crate::listen::SocketFiles;
use crate::logging;
use crate::server::{SETTING_UP_TLS, Signals, browser_rules, protect, raise_file_limit};
use crate::systemd::Manager;

/// Keys that only client agents obey.
const OBEYED: [&str; 5] = [
    "acl.tokens.config_file_service_registration",
    "acl.enable_token_persistence",
    "leave_on_terminate",
    "skip_leave_on_interrupt",
    "recursors",
];

/// Keys that only servers obey.
const OF_SERVERS: [&str; 12] = [
    "acl.default_policy",
    "acl.enable_key_list_policy",
    "acl.tokens.initial_management",
    "acl.tokens.master",
    "acl_default_policy",
    "acl_enable_key_list_policy",
    "acl_master_token",
    "limits.kv_max_value_size",
    "limits.txn_max_req_len",
    "ports.server",
    "serf_lan_allowed_cidrs",
    "session_ttl_min",
];

/// The settings of a client agent that are not options of `flotilla server`.
pub(super) struct Client {
    address: String,
    servers: Vec<String>,
}

impl Client {
    /// Validates the settings. It removes `bind_addr` and `advertise_addr` from the configuration, because a client has no peer port.
    pub(super) fn prepare(files: &mut Checked) -> Result<Self, String> {
        let needs_tls = needs_tls(files);
        recursors(files)?;
        let given = &mut files.configuration;
        if given.bootstrap == Some(true) || given.bootstrap_expect > Some(0) {
            return Err("only servers can bootstrap a cluster; add -server, or remove bootstrap and bootstrap_expect".to_owned());
        }
        if given.join.is_empty() {
            return Err(
                "a client agent needs its servers: add -retry-join HOST, or run a server with -server or -dev".to_owned(),
            );
        }
        let servers = given.join.iter().map(|entry| server_url(entry, needs_tls));
        let servers = servers
            .collect::<Result<_, _>>()
            .map_err(|error| format!("retry_join: {error}"))?;
        let dir = given
            .data_dir
            .as_deref()
            .ok_or("data_dir: expected a directory; set -data-dir")?;
        check_not_a_server(dir)?;
        if let Some(id) = given
            .node_id
            .as_ref()
            .filter(|id| !id.is_empty() && !is_uuid(id))
        {
            return Err(format!("node_id: {id:?} is not a UUID"));
        }
        let bind = given.bind_address.take();
        // The agent never listens there, so nothing else would notice the address of another machine.
        if let Some(ip) = bind.as_ref().and_then(|text| text.parse::<IpAddr>().ok()) {
            UdpSocket::bind((ip, 0)).map_err(|error| {
                format!("bind_addr: {ip} is not an address of this machine ({error}); correct it, or use advertise_addr")
            })?;
        }
        let address = match given.advertise_address.take().or(bind) {
            Some(address) if !["0.0.0.0", "::", "[::]"].contains(&address.as_str()) => address,
            // As in Consul. Other hosts could not reach the services of this one at a loopback address.
            _ => address_to_advertise(Ipv4Addr::UNSPECIFIED.into())
                .map_err(|error| format!("cannot list the network interfaces: {error}; set -bind"))?
                .unwrap_or(Ipv4Addr::LOCALHOST.into())
                .to_string(),
        };
        Ok(Self { address, servers })
    }

    /// Runs until a signal or `consul leave` stops it. `config` has the listeners and the log settings.
    pub(super) fn run(self, config: &ServerConfig, mut files: Checked) -> Result<(), Failure> {
        for name in OBEYED {
            files.obey(name);
        }
        for name in OF_SERVERS {
            files.ignore(name, "only the servers' setting applies");
        }
        let own = config
            .consul
            .datacenters
            .first()
            .expect("the agent has an HTTP listener");
        let tls = self.tls(config, &mut files)?;
        logging::init(config.log_level, config.log_format, config.log_output);
        files.log();
        raise_file_limit()?;
        info!(version = crate::version::VERSION, data_dir = %config.data_dir.display(), "starting a client agent");
        let manager = Manager::from_env();
        manager.starting();
        let mut signals = Signals::new(true)?;

        let mut sockets = SocketFiles::default();
        let access = SocketAccess::of_api(config, &files).map_err(Failure::Usage)?;
        let bound =
            sockets.bind_restricted(&own.listen, "-http-port", &|path| access.apply(path))?;
        let https = config
            .tls
            .client
            .open()
            .map_err(|error| Failure::failed(SETTING_UP_TLS, error))?;
        let listeners = protect(bound, &own.listen, &https);
        let mut agent = settings::node(config, files.configuration.clone());
        (agent.address, agent.ports.server) = (self.address, 0);
        agent.id.make_ascii_lowercase();
        let completed = kv_server::consul::complete(&mut agent, listeners.iter());
        completed.map_err(|error| Failure::Usage(error.to_string()))?;
        let mut browsers = browser_rules(config);
        browsers.accept_domain(files.configuration.domain.as_deref().unwrap_or("consul"));
        let stays_on = |signal: &str| match signal {
            "SIGINT" => is_set(&files, "skip_leave_on_interrupt", "true"),
            _ => is_set(&files, "leave_on_terminate", "false"),
        };
        let setup = Setup {
            agent,
            datacenter: own.name.clone(),
            data_dir: config.data_dir.clone(),
            servers: self.servers,
            tls,
            files: files.clone(),
            keeps_tokens: is_set(&files, "acl.enable_token_persistence", "true"),
            listeners,
            browsers,
            dns: config.consul.dns.clone(),
        };

        let (failed, mut failure) = mpsc::channel(1);
        let on_failure = Box::new(move |error: &str| {
            drop(failed.try_send(multiraft::Fatal::Other(error.to_owned())))
        });
        let mut told = None;
        let mut should_stop = || {
            told = signals.look(&mut failure);
            told.is_some()
        };
        let agent =
            ClientAgent::start(setup, &mut should_stop, on_failure).map_err(Failure::Failed)?;
        let mut signal = "SIGTERM";
        if told.transpose()?.is_none() {
            manager.ready();
            signal = signals.wait_for_signal(&mut failure, || {
                manager.reloading();
                agent.reload();
                manager.ready();
            })?;
        }
        manager.stopping();
        agent.stop(!stays_on(signal));
        info!("stopped");
        Ok(())
    }

    /// TLS to the servers, from the settings for Consul's RPC.
    fn tls(&self, config: &ServerConfig, files: &mut Checked) -> Result<Option<Tls>, Failure> {
        if !self.servers.iter().any(|url| url.starts_with("https://")) {
            return Ok(None);
        }
        let [ca, cert, key] = ["ca_file", "cert_file", "key_file"].map(|field| {
            let setting = Interface::Rpc.setting(files, field)?.clone();
            files.obey(setting.name);
            Some(setting.value.into())
        });
        let options = ClientTlsOptions {
            system_authorities: ca.is_none(),
            ca,
            identity: cert.zip(key).map(|(cert, key)| KeyPairFiles { cert, key }),
            protocol: config
                .tls
                .calls
                .as_ref()
                .map(|calls| calls.protocol.clone())
                .unwrap_or_default(),
            ..ClientTlsOptions::default()
        };
        let client =
            ClientTls::open(options).map_err(|error| Failure::failed(SETTING_UP_TLS, error))?;
        // Consul's certificates for servers have this name, and often not the server's address.
        let mut names = vec![server_name(files)];
        if Interface::Rpc
            .demand(files, "verify_server_hostname")
            .is_none()
        {
            names.insert(0, String::new());
        }
        Ok(Some(Tls { client, names }))
    }
}

fn needs_tls(files: &Checked) -> bool {
    OUTGOING
        .iter()
        .any(|field| Interface::Rpc.demand(files, field).is_some())
}

fn is_set(files: &Checked, name: &str, value: &str) -> bool {
    files
        .setting(name)
        .is_some_and(|setting| setting.value == value)
}

fn is_uuid(text: &str) -> bool {
    let groups = text.split('-');
    groups.clone().map(str::len).eq([8, 4, 4, 4, 12])
        && groups
            .flat_map(str::bytes)
            .all(|byte| byte.is_ascii_hexdigit())
}

/// A server that has lost its `-server` must not start as a client.
fn check_not_a_server(dir: &Path) -> Result<(), String> {
    match Identity::read(&RealFs::default(), dir) {
        Ok(Some(_)) => Err(format!(
            "{} holds the data of a server; add -server, or give the client agent another -data-dir",
            dir.display()
        )),
        _ => Ok(()),
    }
}
