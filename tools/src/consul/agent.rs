//! `flotilla consul agent`: Consul's flags and files as options of `flotilla server`, which does the rest.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use kv_server::consul::Configuration;

use super::settings::{host_name, read};
use crate::config::{ServerConfig, gather, server_command};
use crate::failure::Failure;
use crate::server;

const HTTP_PORT: i32 = 8500;
const DNS_PORT: i32 = 8600;
const SERVER_PORT: i32 = 8300;
const LOOPBACK: &str = "127.0.0.1";
/// The way to several members.
const CLUSTER: &str =
    "start each member with `flotilla server --initial-cluster A=URL,B=URL,C=URL --consul URL`";

/// Runs until it is told to stop.
pub(super) fn run(flags: &ArgMatches) -> Result<(), Failure> {
    let paths = |name: &str| flags.get_many::<String>(name).into_iter().flatten();
    let files = paths("config-file").chain(paths("config-dir"));
    let files: Vec<_> = files.map(PathBuf::from).collect();
    let mut configuration = read(&files)?;
    take_flags(&mut configuration, flags)?;
    let is_dev = flags.get_one("dev") == Some(&true);
    if is_dev {
        configuration.disable_hostname.get_or_insert(true);
    }
    check(&configuration, is_dev).map_err(Failure::Usage)?;
    // It is removed when this returns.
    let temporary = (is_dev && configuration.data_dir.is_none())
        .then(|| tempfile::Builder::new().prefix("flotilla-dev-").tempdir())
        .transpose()
        .map_err(|error| Failure::failed("creating a temporary data directory", error))?;
    if let Some(dir) = &temporary {
        configuration.data_dir = Some(dir.path().join("data"));
    }
    let args = options(&configuration, &files).map_err(Failure::Usage)?;
    let flags = server_command().try_get_matches_from(args);
    let flags = flags.map_err(|error| Failure::Usage(error.to_string()))?;
    // Variables that are meant for `flotilla server` are not for this.
    let settings = gather(&flags, |_| None).map_err(Failure::Usage)?;
    let config = ServerConfig::new(&settings).map_err(Failure::Usage)?;
    let _pid = (configuration.pid_file.clone())
        .map(PidFile::write)
        .transpose()?;
    server::serve(&config, &settings, &configuration)
}

/// Flags win over files.
fn take_flags(configuration: &mut Configuration, flags: &ArgMatches) -> Result<(), Failure> {
    let text = |name: &str| flags.get_one::<String>(name).cloned();
    for (present, name) in [
        (&mut configuration.node_name, "node"),
        (&mut configuration.datacenter, "datacenter"),
        (&mut configuration.bind_address, "bind"),
        (&mut configuration.advertise_address, "advertise"),
        (&mut configuration.client_address, "client"),
        (&mut configuration.log_level, "log-level"),
    ] {
        *present = text(name).or(present.take());
    }
    for (present, name) in [
        (&mut configuration.data_dir, "data-dir"),
        (&mut configuration.pid_file, "pid-file"),
    ] {
        *present = text(name).map(PathBuf::from).or(present.take());
    }
    let number = |name: &str| {
        let number = text(name).map(|text| {
            let wrong = |_| Failure::Usage(format!("-{name}: expected a number, found {text:?}"));
            text.parse::<i32>().map_err(wrong)
        });
        number.transpose()
    };
    let ports = &mut configuration.ports;
    ports.http = number("http-port")?.or(ports.http);
    ports.dns = number("dns-port")?.or(ports.dns);
    let expected = number("bootstrap-expect")?.map(|number| u64::try_from(number).unwrap_or(0));
    configuration.bootstrap_expect = expected.or(configuration.bootstrap_expect);
    configuration.server = (flags.get_one("server").copied()).or(configuration.server);
    let join = flags.get_many::<String>("retry-join");
    configuration
        .join
        .extend(join.into_iter().flatten().cloned());
    Ok(())
}

/// Refuses what there is not here, with the way to do it.
fn check(configuration: &Configuration, is_dev: bool) -> Result<(), String> {
    if !configuration.join.is_empty() {
        return Err(format!(
            "retry_join: Consul's gossip protocol is not supported; {CLUSTER}"
        ));
    }
    if configuration.bootstrap_expect > Some(1) {
        return Err(format!(
            "bootstrap_expect: this command starts only a single-node server; for a cluster, {CLUSTER}"
        ));
    }
    if is_dev {
        return Ok(());
    }
    if configuration.server != Some(true) {
        return Err(
            "client agents are not supported: add -server, or point applications directly at a server"
                .to_owned(),
        );
    }
    match configuration.data_dir {
        Some(_) => Ok(()),
        None => Err(
            "data_dir: expected a directory; set -data-dir, or use -dev for temporary data"
                .to_owned(),
        ),
    }
}

/// The same as options of `flotilla server`, which reads the files again when it is told to.
fn options(configuration: &Configuration, files: &[PathBuf]) -> Result<Vec<String>, String> {
    let client = configuration.client_address.as_deref().unwrap_or(LOOPBACK);
    let (addresses, ports) = (&configuration.addresses, &configuration.ports);
    let http = addresses.http.as_deref().unwrap_or(client);
    let http = urls("http", http, ports.http.unwrap_or(HTTP_PORT))?;
    if http.is_empty() {
        return Err("ports.http: expected a port; the HTTP API cannot be disabled".to_owned());
    }
    let dns = addresses.dns.as_deref().unwrap_or(client);
    let dns = sockets("dns", dns, ports.dns.unwrap_or(DNS_PORT))?;
    let bind = configuration.bind_address.as_deref().unwrap_or(LOOPBACK);
    let port = ports.server.filter(|port| *port > 0);
    let peer = sockets("server", bind, port.unwrap_or(SERVER_PORT))?;
    let peer = peer.first().ok_or("bind_addr: expected an address")?;
    let advertised = match &configuration.advertise_address {
        Some(address) => authority(address, peer.port()),
        // For programs on other hosts there has to be one that they reach.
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
        format!("--listen-client-urls=http://{LOOPBACK}:0"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{advertised}"),
    ];
    let http = http.iter();
    options.extend(http.map(|url| format!("--consul={datacenter}={url}")));
    let dns: Vec<_> = dns.iter().map(SocketAddr::to_string).collect();
    options.push(format!("--consul-dns={}", dns.join(",")));
    for file in files {
        let file = file
            .to_str()
            .ok_or("config-file: expected a path in UTF-8")?;
        options.push(format!("--consul-config={file}"));
    }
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

/// The URLs of addresses, some of which may be those of Unix sockets.
fn urls(name: &str, addresses: &str, port: i32) -> Result<Vec<String>, String> {
    let (files, addresses): (Vec<_>, Vec<_>) = addresses
        .split_whitespace()
        .partition(|address| address.starts_with("unix://"));
    let sockets = sockets(name, &addresses.join(" "), port)?;
    let sockets = sockets.iter().map(|address| format!("http://{address}"));
    Ok(files
        .into_iter()
        .map(str::to_owned)
        .chain(sockets)
        .collect())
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
        assert_eq!(options(&configuration, &[]).unwrap(), expected);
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
        let found = options(&configuration, &[]).unwrap();
        for expected in [
            "--consul=dc1=http://[::1]:8500",
            "--consul-dns=",
            "--initial-advertise-peer-urls=http://10.0.0.1:8300",
        ] {
            assert!(found.iter().any(|option| option == expected), "{found:?}");
        }
        configuration.addresses.http = Some("unix:///run/c.sock 127.0.0.2".to_owned());
        let found = options(&configuration, &[]).unwrap();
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
                options(&configuration, &[])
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
            join: vec!["10.0.0.1".to_owned()],
            ..sound()
        };
        let several = Configuration {
            bootstrap_expect: Some(3),
            ..sound()
        };
        let client = Configuration {
            server: None,
            ..sound()
        };
        let nowhere = Configuration {
            data_dir: None,
            ..sound()
        };
        for (wrong, expected) in [
            (joins, "--initial-cluster"),
            (several, "--initial-cluster"),
            (client, "add -server"),
            (nowhere, "-data-dir"),
        ] {
            let error = check(&wrong, false).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
