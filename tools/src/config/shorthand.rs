//! The options that supply defaults for other options: `--address`, `--ports`, `--dev` and `--join`.
//!
//! They are expanded before validation, so `flotilla config show` prints the resulting URLs. A URL option that is set keeps its value.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tempfile::TempDir;

use super::error::BadOption;
use super::layers::{Origin, Settings};
use super::reader::{Reader, items};

const LISTEN_CLIENT: &str = "listen-client-urls";
const LISTEN_PEER: &str = "listen-peer-urls";
const ADVERTISE_CLIENT: &str = "advertise-client-urls";
const ADVERTISE_PEER: &str = "initial-advertise-peer-urls";
const WILDCARDS: [&str; 2] = ["//0.0.0.0:", "//[::]:"];

/// Returns the address that `--dev` listens on in place of a default one.
pub(crate) type ChoosePort<'a> = &'a mut dyn FnMut(SocketAddr) -> io::Result<SocketAddr>;

/// The client side or the peer side of a server.
struct Side {
    listen: &'static str,
    /// The prefix of its TLS options.
    prefix: &'static str,
    port: Option<u16>,
    default_port: u16,
}

/// Sets the URL options that follow from the short ones.
pub(super) fn expand(settings: &mut Settings, choose: ChoosePort<'_>) -> Result<(), String> {
    let given = settings.clone();
    let read = Reader { settings: &given };
    let (address, (client_port, peer_port)) = (read.address()?, read.ports()?);
    let (is_dev, joins) = (read.flag("dev")?, !read.list("join").is_empty());
    if is_dev && joins {
        return Err(
            "--dev cannot be combined with --join: the cluster would lose a voter and its data when this server stops"
                .to_owned(),
        );
    }
    if is_dev && read.initial_cluster("", &[])?.len() > 1 {
        let expected = "a single member, because --dev deletes its data when it stops";
        return Err(read.wrong("initial-cluster", expected).into());
    }
    let cause = [
        ("ports", client_port.is_some()),
        ("address", address.is_some()),
        ("dev", is_dev),
        ("join", joins),
    ];
    let Some((cause, _)) = cause.into_iter().find(|(_, is_set)| *is_set) else {
        return Ok(());
    };
    let origin = &given.get(cause).origin;
    let next_port = client_port.and_then(|port| port.checked_add(1));
    let sides = [
        Side {
            listen: LISTEN_CLIENT,
            prefix: "",
            port: client_port,
            default_port: 2379,
        },
        Side {
            listen: LISTEN_PEER,
            prefix: "peer-",
            port: peer_port,
            default_port: next_port.unwrap_or(2380),
        },
    ];
    for side in sides {
        let listen = given.get(side.listen);
        if listen.origin != Origin::Default {
            note_overridden(settings, &listen.value, address, side.port);
            continue;
        }
        let ip = address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let mut socket = SocketAddr::new(ip, side.port.unwrap_or(side.default_port));
        if is_dev && client_port.is_none() {
            socket =
                choose(socket).map_err(|error| format!("--dev: cannot listen on {ip}: {error}"))?;
        }
        let has_certificate = !read.list(&format!("{}cert-file", side.prefix)).is_empty()
            || read.flag(&format!("{}auto-tls", side.prefix))?;
        let scheme = if has_certificate { "https" } else { "http" };
        settings.set(side.listen, format!("{scheme}://{socket}"), origin);
    }

    let listen_client = &given.get(LISTEN_CLIENT).value;
    let client_urls = with_address(listen_client, address);
    if given.get(ADVERTISE_CLIENT).value.is_empty() && client_urls != *listen_client {
        settings.set(ADVERTISE_CLIENT, client_urls, origin);
    }
    if given.get(ADVERTISE_PEER).origin == Origin::Default {
        let peer_urls = with_address(&settings.get(LISTEN_PEER).value, address);
        if !items(&peer_urls).any(|url| has_wildcard(url) || url.ends_with(":0")) {
            settings.set(ADVERTISE_PEER, peer_urls, origin);
        } else if !is_dev {
            return Err(format!(
                "--{LISTEN_PEER}: other members cannot connect to {peer_urls}; set --address or --{ADVERTISE_PEER}"
            ));
        }
    }
    Ok(())
}

/// Records a warning if listen URLs contradict `--address` or `--ports`.
fn note_overridden(settings: &mut Settings, urls: &str, ip: Option<IpAddr>, port: Option<u16>) {
    let why = "--listen-client-urls or --listen-peer-urls overrides it";
    if ip.is_some_and(|ip| !has_wildcard(urls) && !urls.contains(&ip.to_string())) {
        settings.ignored.push(("address", why));
    }
    if port.is_some_and(|port| !items(urls).any(|url| url.ends_with(&format!(":{port}")))) {
        settings.ignored.push(("ports", why));
    }
}

fn has_wildcard(urls: &str) -> bool {
    WILDCARDS.iter().any(|wildcard| urls.contains(wildcard))
}

/// Replaces wildcard hosts with the address, if there is one.
fn with_address(urls: &str, address: Option<IpAddr>) -> String {
    let host = match address {
        None => return urls.to_owned(),
        Some(IpAddr::V4(ip)) => format!("//{ip}:"),
        Some(IpAddr::V6(ip)) => format!("//[{ip}]:"),
    };
    urls.replace(WILDCARDS[0], &host)
        .replace(WILDCARDS[1], &host)
}

/// With `--dev`, creates the data directory. Dropping the result removes it.
pub(crate) fn temporary_directory(settings: &mut Settings) -> Result<Option<TempDir>, String> {
    let read = Reader { settings };
    if !read.flag("dev")? {
        return Ok(None);
    }
    if read.settings.get("data-dir").origin != Origin::Default {
        let expected = "no directory, because --dev uses a temporary one (omit --dev to keep data)";
        return Err(read.wrong("data-dir", expected).into());
    }
    let dir = tempfile::Builder::new().prefix("flotilla-dev-").tempdir();
    let dir = dir.map_err(|error| format!("--dev: cannot create a directory: {error}"))?;
    let path = dir.path().to_str().ok_or("--dev: TMPDIR must be UTF-8")?;
    let origin = settings.get("dev").origin.clone();
    settings.set("data-dir", path.to_owned(), &origin);
    Ok(Some(dir))
}

impl Reader<'_> {
    fn address(&self) -> Result<Option<IpAddr>, BadOption> {
        let text = self.settings.get("address").value.as_str();
        match text.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Some(ip)),
            _ if text.is_empty() => Ok(None),
            _ => Err(self.wrong(
                "address",
                "one IP address of this machine, without a port, such as 10.0.0.1",
            )),
        }
    }

    /// The client port and the peer port, as far as they are given.
    fn ports(&self) -> Result<(Option<u16>, Option<u16>), BadOption> {
        let ports = items(&self.settings.get("ports").value);
        let ports: Vec<Option<u16>> = ports.map(|port| port.parse().ok()).collect();
        match ports[..] {
            [] => Ok((None, None)),
            [Some(client @ 1..=65_534)] => Ok((Some(client), None)),
            [Some(client @ 1..), Some(peer @ 1..)] if client != peer => {
                Ok((Some(client), Some(peer)))
            }
            _ => Err(self.wrong(
                "ports",
                "a client port and optionally a different peer port, such as 2379,2380",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ServerConfig, gather, server_command};
    use super::*;

    fn expanded(args: &str) -> Result<Settings, String> {
        let flags = server_command().try_get_matches_from(args.split(' '));
        // Scripts set variables of these names for purposes of their own.
        let env = |name: &str| {
            let foreign = ["ETCD_ADDRESS", "ETCD_PORTS", "ETCD_JOIN", "ETCD_DEV"];
            foreign.contains(&name).then(|| "other".into())
        };
        let mut settings = gather(&flags.unwrap(), env)?;
        expand(&mut settings, &mut Ok)?;
        Ok(settings)
    }

    #[test]
    fn short_options_expand_to_the_advertised_urls() {
        let cases = [
            ("server", "http://127.0.0.1:2379 http://127.0.0.1:2380"),
            (
                "server --ports 10",
                "http://127.0.0.1:10 http://127.0.0.1:11",
            ),
            (
                "server --address ::1 --ports 10,20 --peer-auto-tls",
                "http://[::1]:10 https://[::1]:20",
            ),
            (
                "server --address 10.0.0.1 --listen-client-urls http://0.0.0.0:1 --listen-peer-urls http://0.0.0.0:2",
                "http://10.0.0.1:1 http://10.0.0.1:2",
            ),
            (
                "server --join a:1 --listen-peer-urls http://10.0.0.1:2",
                "http://127.0.0.1:2379 http://10.0.0.1:2",
            ),
            (
                "server --listen-peer-urls http://10.0.0.1:2",
                "http://127.0.0.1:2379 http://127.0.0.1:2380",
            ),
        ];
        for (args, expected) in cases {
            let settings = expanded(args).unwrap();
            let config = ServerConfig::new(&settings).unwrap();
            let urls = [config.advertise_client_urls, config.peer_urls].concat();
            assert_eq!(urls.join(" "), expected, "{args}");
            assert!(settings.ignored.is_empty(), "{args}");
        }
    }

    #[test]
    fn bad_or_overridden_short_options_are_reported() {
        for args in [
            "server --ports 0",
            "server --ports 65535",
            "server --ports 5,5",
            "server --ports 1,2,3",
            "server --address 0.0.0.0",
            "server --address 10.0.0.1:2379",
            "server --dev --join a:1",
            "server --dev --initial-cluster default=http://127.0.0.1:2380,b=http://127.0.0.1:2",
            "server --join a:1 --listen-peer-urls http://0.0.0.0:2380",
        ] {
            assert!(expanded(args).is_err(), "{args}");
        }
        let settings = expanded("server --ports 10 --listen-client-urls http://127.0.0.1:20");
        assert_eq!(settings.unwrap().ignored[0].0, "ports");
        assert!(ServerConfig::new(&expanded("server --join no-port").unwrap()).is_err());
        for dir in ["kept", "flotilla.data"] {
            let mut settings = expanded(&format!("server --dev --data-dir {dir}")).unwrap();
            assert!(temporary_directory(&mut settings).is_err(), "{dir}");
        }
    }
}
