//! `flotilla consul agent`: Consul's flags and files as options of `flotilla server`, which does the rest.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use flotilla_consul::configuration::Configuration;
use flotilla_consul::configuration::{Checked, address_to_advertise};
use flotilla_node::forming::Plan;
use tempfile::TempDir;

use super::client::Client;
use super::cluster;
use super::flags::{self, Order};
use super::protection::{self, Interface};
use super::settings::host_name;
use crate::config::{BadOption, ServerConfig, Settings, gather, server_command};
use crate::failure::Failure;
use crate::server::{self, Hangup};

const HTTP_PORT: i32 = 8500;
const DNS_PORT: i32 = 8600;
const SERVER_PORT: i32 = 8300;
const LOOPBACK: &str = "127.0.0.1";

/// Runs until it is told to stop.
pub(super) fn run(flags: &ArgMatches) -> Result<(), Failure> {
    let mut files = read(flags).map_err(Failure::Usage)?;
    let is_dev = flags.get_one("dev") == Some(&true);
    let agent = prepare(&mut files, is_dev, flags.get_one("host-whitelist"))?;
    let _pid = (files.configuration.pid_file.clone())
        .map(PidFile::write)
        .transpose()?;
    match agent.client {
        Some(client) => client.run(&agent.config, files),
        None => server::serve(
            &agent.config,
            &agent.settings,
            files,
            agent.plan,
            Hangup::Reloads,
        ),
    }
}

/// The validated settings of a server or a client agent.
pub(super) struct Prepared {
    config: ServerConfig,
    settings: Settings,
    plan: Plan,
    client: Option<Client>,
    /// The data directory of `-dev`, which is removed with this value.
    _temporary: Option<TempDir>,
}

/// Validates the settings, without touching the data directory or the configured ports. `hosts` is `-host-whitelist`.
pub(super) fn prepare(
    files: &mut Checked,
    is_dev: bool,
    hosts: Option<&String>,
) -> Result<Prepared, Failure> {
    if is_dev {
        files.configuration.disable_hostname.get_or_insert(true);
    }
    let is_client = !is_dev && files.configuration.server != Some(true);
    let client = is_client.then(|| Client::prepare(files)).transpose();
    let client = client.map_err(Failure::Usage)?;
    if !is_client {
        check(&files.configuration, is_dev).map_err(Failure::Usage)?;
        cluster::choose_bind_address(&mut files.configuration);
    }
    // Servers and client agents join with this token.
    if !files.configuration.join.is_empty() {
        files.obey("acl.tokens.agent");
        files.obey("acl_agent_token");
    }
    choose_address(files);
    let tls = Tls {
        https: Interface::Https.has_tls(files),
        peers: Interface::Rpc.has_tls(files),
    };
    if !tls.https && files.configuration.ports.https > Some(0) {
        files.warn(
            "ports.https",
            "nothing listens there, because cert_file and key_file are not both set",
        );
    } else if !tls.https {
        files.ignore("addresses.https", "ports.https is not set");
    }
    let configuration = &mut files.configuration;
    let temporary = (is_dev && configuration.data_dir.is_none())
        .then(|| tempfile::Builder::new().prefix("flotilla-dev-").tempdir())
        .transpose()
        .map_err(|error| Failure::failed("creating a temporary data directory", error))?;
    if let Some(dir) = &temporary {
        configuration.data_dir = Some(dir.path().join("data"));
    }
    let mut args = options(configuration, tls).map_err(Failure::Usage)?;
    args.extend(protection::options(files));
    args.extend(hosts.map(|hosts| format!("--host-whitelist={hosts}")));
    let flags = server_command().try_get_matches_from(args);
    let flags = flags.map_err(|error| Failure::Usage(error.to_string()))?;
    // The other variables are meant for `flotilla server`.
    let variable =
        |name: &str| std::env::var_os(name).filter(|_| name == "FLOTILLA_HOST_WHITELIST");
    let settings = gather(&flags, variable).map_err(Failure::Usage)?;
    let config = ServerConfig::new_with(&settings, |error| with_key(error, files));
    let mut config = config.map_err(Failure::Usage)?;
    config.tls.member_name = protection::member_name(files);
    protection::check(&config, &settings, files, true).map_err(Failure::Usage)?;
    let plan = cluster::plan(files, &config.peer_urls, is_dev).map_err(Failure::Usage)?;
    Ok(Prepared {
        config,
        settings,
        plan,
        client,
        _temporary: temporary,
    })
}

/// Reads the files in the order of the command line, and then the flags.
///
/// Released versions read directories after files. A server must not move to another data directory, datacenter or port because of an
/// upgrade, so a directory still wins for these settings.
fn read(flags: &ArgMatches) -> Result<Checked, String> {
    let sources = flags::sources(flags, Order::AsGiven)?;
    let files_first = flags::sources(flags, Order::FilesFirst)?;
    if sources == files_first {
        return Checked::read(sources);
    }
    let (mut files, former) = (Checked::read(sources)?, Checked::read(files_first)?);
    for name in [
        "data_dir",
        "datacenter",
        "ports.http",
        "ports.dns",
        "ports.server",
    ] {
        if let (Some(given), Some(kept)) = (files.setting(name), former.setting(name))
            && given.value != kept.value
        {
            let text = format!(
                "ignored, because a -config-dir wins for this setting; remove it from {}, or use a flag",
                kept.place()
            );
            files.warn(name, &text);
        }
    }
    for name in [
        "acl.enabled",
        "acl.default_policy",
        "acl.enable_key_list_policy",
        "acl.tokens.default",
        "enable_script_checks",
        "client_addr",
        "addresses.http",
        "addresses.dns",
        "bind_addr",
    ] {
        if let (Some(given), Some(other)) = (files.setting(name), former.setting(name))
            && given.value != other.value
        {
            let text = format!(
                "overrides {}, which earlier versions obeyed; remove one of the two",
                other.place()
            );
            files.warn(name, &text);
        }
    }
    let is_server = |files: &Checked| {
        files.configuration.server == Some(true) && check(&files.configuration, false).is_ok()
    };
    if !is_server(&files) && is_server(&former) {
        let (given, kept) = (&mut files.configuration, &former.configuration);
        (given.server, given.bootstrap_expect) = (kept.server, kept.bootstrap_expect);
        for name in ["server", "bootstrap_expect"] {
            if files.setting(name).map(|one| &one.value)
                != former.setting(name).map(|one| &one.value)
            {
                files.warn(
                    name,
                    "ignored, because only the value of the -config-dir can be obeyed",
                );
            }
        }
    }
    let (given, kept) = (&mut files.configuration, former.configuration);
    (given.data_dir, given.datacenter) = (kept.data_dir, kept.datacenter);
    let ports = &mut given.ports;
    (ports.http, ports.dns, ports.server) = (kept.ports.http, kept.ports.dns, kept.ports.server);
    Ok(files)
}

/// Advertises an address that other hosts can reach, if the server listens on all addresses and none is configured.
fn choose_address(files: &mut Checked) {
    let given = &files.configuration;
    let bind = given
        .bind_address
        .as_ref()
        .and_then(|text| text.parse().ok());
    let bind = bind.filter(|bind: &IpAddr| bind.is_unspecified());
    let Some(bind) = bind.filter(|_| given.advertise_address.is_none()) else {
        return;
    };
    match address_to_advertise(bind) {
        // Without one, only this machine can connect, and the loopback address is right.
        Ok(address) => files.configuration.advertise_address = address.map(|ip| ip.to_string()),
        Err(error) => {
            let text = format!(
                "advertising {LOOPBACK}, because the network interfaces cannot be listed ({error}); set advertise_addr"
            );
            files.warn("bind_addr", &text);
        }
    }
}

/// Names the key and its place in an error about an option that was derived from it.
fn with_key(error: &BadOption, files: &Checked) -> String {
    let BadOption::Value { name, problem, .. } = error else {
        return error.to_string();
    };
    let key = match name.as_str() {
        "name" => "node_name",
        "consul" => "datacenter",
        "log-level" => "log_level",
        "initial-advertise-peer-urls" => "advertise_addr",
        _ => return error.to_string(),
    };
    match files.setting(key) {
        Some(setting) => format!("{}: {key}: {problem}", setting.place()),
        None => error.to_string(),
    }
}

/// Refuses what there is not here, with the way to do it.
fn check(configuration: &Configuration, is_dev: bool) -> Result<(), String> {
    cluster::check(configuration, is_dev)?;
    if is_dev {
        return Ok(());
    }

    match configuration.data_dir {
        Some(_) => Ok(()),
        None => Err(
            "data_dir: expected a directory; set -data-dir, or use -dev for temporary data"
                .to_owned(),
        ),
    }
}

/// Which listeners use TLS.
#[derive(Clone, Copy, Default)]
struct Tls {
    https: bool,
    peers: bool,
}

/// The same as options of `flotilla server`.
fn options(configuration: &Configuration, tls: Tls) -> Result<Vec<String>, String> {
    let client = configuration.client_address.as_deref().unwrap_or(LOOPBACK);
    let (addresses, ports) = (&configuration.addresses, &configuration.ports);
    let http = addresses.http.as_deref().unwrap_or(client);
    let mut http = urls("http", http, ports.http.unwrap_or(HTTP_PORT))?;
    // If the API has no plain listener, the port for etcd's clients must not be one either.
    let etcd_scheme = if http.is_empty() { "https" } else { "http" };
    let peer_scheme = if tls.peers { "https" } else { "http" };
    if let Some(port) = ports.https.filter(|_| tls.https) {
        let https = addresses.https.as_deref().unwrap_or(client);
        let https = urls("https", https, port)?.into_iter();
        // A socket file serves one scheme only.
        let https = https.filter(|url| !http.contains(&url.replacen("unixs:", "unix:", 1)));
        let https: Vec<_> = https.collect();
        http.extend(https);
    }
    if http.is_empty() {
        return Err(
            "ports.http: expected a port, or ports.https with cert_file and key_file".to_owned(),
        );
    }
    let dns = addresses.dns.as_deref().unwrap_or(client);
    let dns = sockets("dns", dns, ports.dns.unwrap_or(DNS_PORT))?;
    let bind = configuration.bind_address.as_deref().unwrap_or(LOOPBACK);
    let port = ports.server.filter(|port| *port > 0);
    let peer = sockets("server", bind, port.unwrap_or(SERVER_PORT));
    let peer = peer.map_err(|error| error.replace("addresses.server", "bind_addr"))?;
    let peer = peer.first().ok_or("bind_addr: expected an address")?;
    let advertised = match &configuration.advertise_address {
        Some(address) => authority(address, peer.port()),
        None if peer.ip().is_unspecified() => authority(LOOPBACK, peer.port()),
        None => peer.to_string(),
    };
    let datacenter = configuration.datacenter.as_deref().unwrap_or("dc1");
    let datacenter = datacenter.to_ascii_lowercase();
    let data_dir = configuration.data_dir.as_deref().and_then(Path::to_str);
    let data_dir = data_dir.ok_or("data_dir: expected a path in UTF-8")?;
    let name = configuration.node_name.clone().unwrap_or_else(host_name);
    let mut options = vec![
        "server".to_owned(),
        format!("--name={name}"),
        format!("--data-dir={data_dir}"),
        // Etcd's clients are served as well, at a port that the system chooses: the log has it.
        format!("--listen-client-urls={etcd_scheme}://{LOOPBACK}:0"),
        format!("--listen-peer-urls={peer_scheme}://{peer}"),
        format!("--initial-advertise-peer-urls={peer_scheme}://{advertised}"),
    ];
    let http = http.iter();
    options.extend(http.map(|url| format!("--consul={datacenter}={url}")));
    let dns: Vec<_> = dns.iter().map(SocketAddr::to_string).collect();
    options.push(format!("--consul-dns={}", dns.join(",")));
    if let Some(level) = &configuration.log_level {
        let level = level.to_ascii_lowercase();
        let level = if level == "err" { "error" } else { &level };
        options.push(format!("--log-level={level}"));
    }
    if configuration.log_json == Some(true) {
        options.push("--log-format=json".to_owned());
    }
    Ok(options)
}

fn authority(host: &str, port: u16) -> String {
    match host.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// The URLs of addresses, some of which may be those of Unix sockets. `scheme` is `http` or `https`.
fn urls(scheme: &str, addresses: &str, port: i32) -> Result<Vec<String>, String> {
    let (files, addresses): (Vec<_>, Vec<_>) = addresses
        .split_whitespace()
        .partition(|address| address.starts_with("unix://"));
    let sockets = sockets(scheme, &addresses.join(" "), port)?;
    let sockets = sockets
        .iter()
        .map(|address| format!("{scheme}://{address}"));
    let of_files = if scheme == "https" { "unixs" } else { "unix" };
    let files = files.iter().map(|url| url.replacen("unix", of_files, 1));
    Ok(files.chain(sockets).collect())
}

/// Addresses with spaces between them, at one port; none for a negative port.
fn sockets(name: &str, addresses: &str, port: i32) -> Result<Vec<SocketAddr>, String> {
    if port < 0 {
        return Ok(Vec::new());
    }
    let port =
        u16::try_from(port).map_err(|_| format!("ports.{name}: {port} is not a valid port"))?;
    let socket = |address: &str| {
        let address = match address {
            "localhost" => LOOPBACK,
            address => address,
        };
        let wrong = |_| format!("addresses.{name}: expected IP addresses, found {addresses:?}");
        let address: IpAddr = address.parse().map_err(wrong)?;
        Ok(SocketAddr::new(address, port))
    };
    addresses.split_whitespace().map(socket).collect()
}

/// Has the number of this process, until it ends.
struct PidFile(PathBuf);

impl PidFile {
    fn write(path: PathBuf) -> Result<Self, Failure> {
        let written = fs::write(&path, format!("{}\n", std::process::id()));
        written.map_err(|error| Failure::failed(format!("writing {}", path.display()), error))?;
        Ok(Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // One that stays is written anew by the next start.
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_consuls() {
        let configuration = Configuration {
            node_name: Some("n".to_owned()),
            data_dir: Some("/d".into()),
            ..Configuration::default()
        };
        let expected = [
            "server",
            "--name=n",
            "--data-dir=/d",
            "--listen-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:8300",
            "--initial-advertise-peer-urls=http://127.0.0.1:8300",
            "--consul=dc1=http://127.0.0.1:8500",
            "--consul-dns=127.0.0.1:8600",
        ];
        assert_eq!(options(&configuration, Tls::default()).unwrap(), expected);
    }

    #[test]
    fn several_addresses_and_ports_that_are_off_are_understood() {
        let mut configuration = Configuration {
            data_dir: Some("/d".into()),
            client_address: Some("127.0.0.1 ::1".to_owned()),
            bind_address: Some("0.0.0.0".to_owned()),
            advertise_address: Some("10.0.0.1".to_owned()),
            ..Configuration::default()
        };
        configuration.ports.dns = Some(-1);
        let found = options(&configuration, Tls::default()).unwrap();
        for expected in [
            "--consul=dc1=http://[::1]:8500",
            "--consul-dns=",
            "--initial-advertise-peer-urls=http://10.0.0.1:8300",
        ] {
            assert!(found.iter().any(|option| option == expected), "{found:?}");
        }
        configuration.addresses.http = Some("unix:///run/c.sock 127.0.0.2".to_owned());
        let found = options(&configuration, Tls::default()).unwrap();
        for expected in [
            "--consul=dc1=unix:///run/c.sock",
            "--consul=dc1=http://127.0.0.2:8500",
        ] {
            assert!(found.iter().any(|option| option == expected), "{found:?}");
        }
        configuration.addresses.http = None;
        for wrong in [-1, 70_000] {
            configuration.ports.http = Some(wrong);
            assert!(
                options(&configuration, Tls::default())
                    .unwrap_err()
                    .contains("ports.http")
            );
        }
    }

    #[test]
    fn what_there_is_not_is_refused_with_the_way_to_do_it() {
        let sound = || Configuration {
            server: Some(true),
            data_dir: Some("/d".into()),
            ..Configuration::default()
        };
        assert_eq!(check(&sound(), false), Ok(()));
        assert_eq!(check(&Configuration::default(), true), Ok(()));
        let joins = Configuration {
            join: vec!["provider=aws".to_owned()],
            ..sound()
        };
        let several = Configuration {
            bootstrap_expect: Some(3),
            ..sound()
        };

        let nowhere = Configuration {
            data_dir: None,
            ..sound()
        };
        for (wrong, expected) in [
            (joins, "cloud discovery"),
            (several, "-retry-join"),
            (nowhere, "-data-dir"),
        ] {
            let error = check(&wrong, false).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
