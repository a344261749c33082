//! `retry_join`, `start_join` and `bootstrap_expect` of a server, as a plan to form or join a cluster.

use std::net::{IpAddr, Ipv6Addr};

use flotilla_consul::configuration::Checked;
use flotilla_consul::configuration::Configuration;
use flotilla_node::forming::Plan;

/// Consul's files often name this port. Flotilla has no gossip, so it counts as no port.
const GOSSIP_PORT: u16 = 8301;

/// Refuses settings with which no cluster can form.
pub(super) fn check(configuration: &Configuration, is_dev: bool) -> Result<(), String> {
    let (joins, expect) = (
        !configuration.join.is_empty(),
        configuration.bootstrap_expect,
    );
    if is_dev && (joins || expect > Some(1)) {
        return Err(
            "-dev starts a single-node server; for a cluster, use -server and -data-dir with -bootstrap-expect and -retry-join".to_owned(),
        );
    }
    if expect > Some(1) && !joins {
        return Err(
            "bootstrap_expect: name the servers with -retry-join: all of them, a DNS name for them, or the first one, also on that server"
                .to_owned(),
        );
    }
    if expect > Some(1) && configuration.bootstrap == Some(true) {
        return Err(
            "bootstrap: it cannot be combined with a bootstrap_expect above 1; remove it"
                .to_owned(),
        );
    }
    configuration
        .join
        .iter()
        .try_for_each(|address| split(address).map(drop))
}

/// Listens on all addresses, as Consul does, if `bind_addr` is not set and a server is on another machine.
pub(super) fn choose_bind_address(configuration: &mut Configuration) {
    let is_local =
        |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let mut addresses = configuration
        .join
        .iter()
        .filter_map(|address| split(address).ok());
    if addresses.any(|(host, _)| !is_local(host)) {
        configuration
            .bind_address
            .get_or_insert_with(|| "0.0.0.0".to_owned());
    }
}

/// The host of an address, without brackets, and its peer port if it names one. A URL names a member's HTTP API, so its port does not count.
fn split(address: &str) -> Result<(&str, Option<u16>), String> {
    if address.contains("provider=") {
        // The address may hold the provider's credentials, so the message does not quote it.
        return Err(
            "retry_join: cloud discovery (provider=...) is not supported; list the host names or IP addresses of the servers".to_owned(),
        );
    }
    let wrong = || format!("retry_join: expected HOST or HOST:PORT, found {address:?}");
    let url = ["http://", "https://"]
        .iter()
        .find_map(|scheme| address.strip_prefix(scheme));
    let rest = url.map_or(address, |rest| rest.trim_end_matches('/'));
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !rest.ends_with(']') && rest.parse::<Ipv6Addr>().is_err() => (
            host,
            Some(
                port.parse()
                    .ok()
                    .filter(|port| *port != 0)
                    .ok_or_else(wrong)?,
            ),
        ),
        _ => (rest, None),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_name = host
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    match !host.is_empty() && (is_name || host.parse::<IpAddr>().is_ok()) {
        true => Ok((host, port.filter(|_| url.is_none()))),
        false => Err(wrong()),
    }
}

/// The peer URL of an address. The scheme and the default port are those of this server's own peer URL.
fn peer_url(address: &str, own: &str, gossip_port: Option<u16>) -> Result<String, String> {
    let (host, port) = split(address)?;
    let parts = own.split_once("://").zip(own.rsplit_once(':'));
    let ((scheme, _), (_, own_port)) = parts.ok_or_else(|| format!("{own} is not a peer URL"))?;
    let port = port.filter(|port| *port != GOSSIP_PORT && Some(*port) != gossip_port);
    let port = port.map_or_else(|| own_port.to_owned(), |port| port.to_string());
    Ok(match host.contains(':') {
        true => format!("{scheme}://[{host}]:{port}"),
        false => format!("{scheme}://{host}:{port}"),
    })
}

/// The plan of `flotilla consul agent`, whose peer URLs are `own`.
pub(super) fn plan(files: &Checked, own: &[String], is_dev: bool) -> Result<Plan, String> {
    let given = &files.configuration;
    let gossip_port = files
        .setting("ports.serf_lan")
        .and_then(|setting| setting.value.parse().ok());
    let own = own.first().map_or("", String::as_str);
    let urls = given
        .join
        .iter()
        .map(|address| peer_url(address, own, gossip_port));
    let expect = given.bootstrap_expect.filter(|expect| *expect > 0);
    let expect = expect.unwrap_or(u64::from(given.bootstrap == Some(true)));
    Ok(Plan {
        peer_urls: urls.collect::<Result<_, _>>()?,
        expect,
        never_founds: expect == 0 && !is_dev,
        datacenter: given
            .datacenter
            .as_deref()
            .unwrap_or("dc1")
            .to_ascii_lowercase(),
        ..plan_to_rejoin(files)
    })
}

/// The plan of a server that only needs one after it has left its cluster.
pub(crate) fn plan_to_rejoin(files: &Checked) -> Plan {
    let acl = &files.configuration.acl;
    let tokens = [acl.agent.clone(), acl.initial_management.clone()];
    Plan {
        tokens: tokens
            .into_iter()
            .flatten()
            .filter(|token| !token.is_empty())
            .collect(),
        access: files.peer_access.clone(),
        ..Plan::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_a_peer_port_gets_this_servers_own() {
        for (address, expected) in [
            ("a.example", "a.example:7000"),
            ("10.0.0.1:8300", "10.0.0.1:8300"),
            ("10.0.0.1:8301", "10.0.0.1:7000"),
            ("10.0.0.1:9301", "10.0.0.1:7000"),
            ("::1", "[::1]:7000"),
            ("[::1]", "[::1]:7000"),
            ("[::1]:1", "[::1]:1"),
            ("http://a:8500/", "a:7000"),
        ] {
            let url = peer_url(address, "https://[::2]:7000", Some(9301));
            assert_eq!(url, Ok(format!("https://{expected}")), "{address}");
        }
    }

    #[test]
    fn malformed_address_and_cloud_discovery_are_refused() {
        for address in [
            "",
            ":1",
            "a:",
            "a:0",
            "a:70000",
            "a b",
            "a,b",
            "a/b",
            "a:b:1",
            "{{ GetPrivateIP }}",
        ] {
            assert!(
                split(address).unwrap_err().contains("HOST:PORT"),
                "{address}"
            );
        }
        let error = split("provider=aws secret_access_key=hidden").unwrap_err();
        assert!(
            error.contains("cloud discovery") && !error.contains("hidden"),
            "{error}"
        );
    }

    #[test]
    fn server_listens_on_all_addresses_only_for_servers_on_other_machines() {
        for (address, bind, expected) in [
            ("127.0.0.2:1", None, None),
            ("a.example", None, Some("0.0.0.0")),
            ("a.example", Some("10.0.0.1"), Some("10.0.0.1")),
        ] {
            let mut configuration = Configuration {
                join: vec![address.to_owned()],
                bind_address: bind.map(str::to_owned),
                ..Configuration::default()
            };
            choose_bind_address(&mut configuration);
            assert_eq!(configuration.bind_address.as_deref(), expected);
        }
    }
}
