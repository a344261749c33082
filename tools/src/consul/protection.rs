//! The settings in Consul's files that protect listeners: TLS, and the permissions of Unix sockets.
//!
//! `flotilla consul agent` derives the server's options from them, and `flotilla server` has its own. In both cases [`check`] refuses a
//! start whose options protect less than the files ask for.

use std::fs::{self, Permissions};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use flotilla_consul::configuration::{Checked, Setting};
use flotilla_etcd::urls::host_of;
use multiraft::tls::ShownCertificate;

use crate::config::{ServerConfig, Settings};
use crate::listen::{ListenAddress, Place};

/// A listener of Consul that has TLS settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interface {
    Https,
    /// Between servers. It corresponds to Flotilla's peer address.
    Rpc,
}

impl Interface {
    /// The setting in force: the interface's own, or else the default, each also under its deprecated name.
    pub(super) fn setting<'a>(self, files: &'a Checked, field: &str) -> Option<&'a Setting> {
        let (block, suffix) = match self {
            Self::Https => ("https", "https"),
            Self::Rpc => ("internal_rpc", "rpc"),
        };
        let names = [
            format!("tls.{block}.{field}"),
            format!("{field}_{suffix}"),
            format!("tls.defaults.{field}"),
            field.to_owned(),
        ];
        let mut given = names.iter().filter_map(|name| files.setting(name));
        given.find(|setting| !setting.value.is_empty())
    }

    /// A boolean setting, if it is true.
    pub(super) fn demand<'a>(self, files: &'a Checked, field: &str) -> Option<&'a Setting> {
        let setting = self.setting(files, field);
        setting.filter(|setting| setting.value == "true")
    }

    fn tls_13(self, files: &Checked) -> Option<&Setting> {
        let setting = self.setting(files, "tls_min_version");
        setting.filter(|setting| setting.value == "TLSv1_3")
    }

    /// Whether `flotilla consul agent` serves it with TLS.
    pub(super) fn has_tls(self, files: &Checked) -> bool {
        let is_wanted = match self {
            Self::Https => files.configuration.ports.https > Some(0),
            Self::Rpc => {
                let mut fields = ["verify_incoming"].iter().chain(&OUTGOING);
                fields.any(|field| self.demand(files, field).is_some())
            }
        };
        let has = |field| self.setting(files, field).is_some();
        is_wanted && has("cert_file") && has("key_file")
    }
}

/// The settings that ask for TLS on connections to other members.
pub(super) const OUTGOING: [&str; 2] = ["verify_outgoing", "verify_server_hostname"];

fn suites(list: &str) -> Vec<&str> {
    let names = list.split(',').map(str::trim);
    names.filter(|name| !name.is_empty()).collect()
}

/// The name that Consul's certificates for servers have, often instead of an address.
pub(super) fn server_name(files: &Checked) -> String {
    let given = &files.configuration;
    let datacenter = given.datacenter.as_deref().unwrap_or("dc1");
    let domain = given.domain.as_deref().unwrap_or("consul");
    format!("server.{datacenter}.{}", domain.trim_matches('.')).to_ascii_lowercase()
}

/// [`server_name`], if this server's certificate has it. Members then require that name of each other instead of their addresses, which also
/// keeps out the certificates of client agents.
pub(super) fn member_name(files: &Checked) -> Option<String> {
    let rpc = Some(Interface::Rpc).filter(|rpc| rpc.has_tls(files))?;
    rpc.setting(files, "ca_file")?;
    // The start reports a file that cannot be read.
    let own = ShownCertificate::read(Path::new(&rpc.setting(files, "cert_file")?.value)).ok()?;
    Some(server_name(files)).filter(|name| own.host_names.contains(name))
}

/// The options of `flotilla server` that implement the TLS settings.
pub(super) fn options(files: &Checked) -> Vec<String> {
    let mut options = Vec::new();
    let mut allowed: Option<Vec<&str>> = None;
    for (interface, prefix) in [(Interface::Https, ""), (Interface::Rpc, "peer-")] {
        if !interface.has_tls(files) {
            continue;
        }
        // With a CA, a listener demands a certificate from each client.
        let has_ca =
            interface == Interface::Rpc || interface.demand(files, "verify_incoming").is_some();
        for (field, option, is_needed) in [
            ("cert_file", "cert-file", true),
            ("key_file", "key-file", true),
            ("ca_file", "trusted-ca-file", has_ca),
        ] {
            if let Some(setting) = interface.setting(files, field).filter(|_| is_needed) {
                options.push(format!("--{prefix}{option}={}", setting.value));
            }
        }
        // All listeners share the versions and the cipher suites, so the stricter setting applies to both.
        if interface.tls_13(files).is_some() {
            options.push("--tls-min-version=TLS1.3".to_owned());
        }
        if let Some(setting) = interface.setting(files, "tls_cipher_suites") {
            let own = suites(&setting.value);
            let both = allowed.get_or_insert_with(|| own.clone());
            both.retain(|name| own.contains(name));
        }
    }
    if let Some(name) = member_name(files) {
        options.push(format!("--peer-cert-allowed-hostname={name}"));
        options.push("--peer-skip-client-san-verification=true".to_owned());
    }
    options.extend(allowed.map(|names| format!("--cipher-suites={}", names.join(","))));
    options
}

fn api_listeners(config: &ServerConfig) -> impl Iterator<Item = &ListenAddress> {
    let datacenters = config.consul.datacenters.iter();
    datacenters.flat_map(|one| &one.listen)
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Compares the options with the protective settings in the files, and notes the TLS settings that no listener uses.
///
/// # Errors
/// One line for each setting that the options do not implement, with the way to implement it.
pub(super) fn check(
    config: &ServerConfig,
    options: &Settings,
    files: &mut Checked,
    is_agent: bool,
) -> Result<(), String> {
    use Interface::{Https, Rpc};
    let option = |name: &str| options.get(name).value.as_str();
    let mut refusals = Vec::new();
    let mut refuse = |setting: Option<&Setting>, fact: &str, options: &str| {
        let remedy = match is_agent {
            true => "set cert_file, key_file and ca_file",
            false => options,
        };
        let text = |one: &Setting| format!("{}: {}: {fact}; {remedy}", one.place(), one.name);
        refusals.extend(setting.map(text));
    };

    let has_https = api_listeners(config).any(|listen| listen.is_protected);
    let of_clients = Https.demand(files, "verify_incoming");
    if has_https && option("trusted-ca-file").is_empty() {
        let fact = "the HTTPS API would accept clients without a certificate";
        refuse(of_clients, fact, "pass --trusted-ca-file");
    }
    if plain_api_is_wider(config, files) {
        let fact =
            "clients without a certificate could use plain HTTP where these files allow none";
        refuse(
            of_clients,
            fact,
            "use https URLs with --consul, and pass --trusted-ca-file",
        );
    }

    let mut peers = config.listen_peer.iter();
    if peers.any(|listen| !listen.is_protected) || option("peer-trusted-ca-file").is_empty() {
        refuse(
            Rpc.demand(files, "verify_incoming"),
            "the peer address would accept members without a certificate",
            "use https peer URLs with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or set \
             tls.internal_rpc.verify_incoming = false",
        );
    }
    let verifies = (config.tls.calls.as_ref()).is_some_and(|calls| !calls.skip_verification);
    let is_safe = |url: &String| {
        (verifies && url.starts_with("https://"))
            || url.starts_with("unix")
            || host_of(url).is_some_and(is_loopback)
    };
    let mut members = config.peer_urls.iter().chain(config.initial_cluster.urls());
    if !members.all(is_safe) {
        for field in OUTGOING {
            refuse(
                Rpc.demand(files, field),
                "members would connect to each other without verified TLS",
                "use https peer URLs with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
            );
        }
    }

    // Without a file, the system's CAs would be trusted instead.
    if is_agent
        && Rpc.setting(files, "ca_file").is_none()
        && OUTGOING
            .iter()
            .any(|field| Rpc.demand(files, field).is_some())
    {
        refuse(Rpc.setting(files, "ca_path"), "only ca_file is read", "");
    }

    let has_peer_tls = config.listen_peer.iter().any(|listen| listen.is_protected);
    let interfaces = [(Https, has_https), (Rpc, has_peer_tls)].into_iter();
    let in_use: Vec<_> = interfaces
        .filter_map(|(one, has)| has.then_some(one))
        .collect();
    let only_13 = option("tls-min-version") == "TLS1.3";
    let offered = suites(option("cipher-suites"));
    for interface in in_use.iter().filter(|_| !only_13) {
        let text = |one: &Setting, what: &str| format!("{}: {}: {what}", one.place(), one.name);
        if let Some(setting) = interface.tls_13(files) {
            refusals.push(text(
                setting,
                "the server would accept TLS 1.2; pass --tls-min-version TLS1.3",
            ));
        }
        if let Some(setting) = interface.setting(files, "tls_cipher_suites") {
            let allowed = suites(&setting.value);
            if offered.is_empty() || offered.iter().any(|name| !allowed.contains(name)) {
                let what = "the server would accept other cipher suites; all listeners share one list, which is --cipher-suites";
                refusals.push(text(setting, what));
            }
        }
    }
    if socket_files(config).next().is_some() {
        refusals.extend(SocketAccess::of(files).err());
    }

    let unused = of_clients
        .filter(|_| !has_https)
        .map(|setting| setting.name);
    if let Some(name) = unused {
        let text = "as in Consul, clients of plain HTTP need no certificate, and the API has no HTTPS listener";
        files.warn(name, text);
    }
    let names: Vec<_> = files.settings().map(|setting| setting.name).collect();
    for name in names {
        let field = name.rsplit('.').next().unwrap_or(name);
        let is_file = ["ca_file", "cert_file", "key_file"].contains(&field);
        if is_file && !is_agent {
            files.ignore(
                name,
                "`flotilla server` takes its certificates from its own options",
            );
        } else if in_use.is_empty()
            && (is_file || field.starts_with("tls_c") || field == "tls_min_version")
        {
            files.ignore(name, "no listener uses TLS");
        } else if name.starts_with("unix_sockets.") && socket_files(config).next().is_none() {
            files.ignore(name, "the API listens on no Unix socket");
        }
    }
    refusals.dedup();
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(refusals.join("\n")),
    }
}

/// Whether plain HTTP is served although the files turn it off, or to other hosts although they restrict it to this one.
fn plain_api_is_wider(config: &ServerConfig, files: &Checked) -> bool {
    let given = &files.configuration;
    let addresses = given
        .addresses
        .http
        .as_ref()
        .or(given.client_address.as_ref());
    let mut addresses = addresses.map_or("", String::as_str).split_whitespace();
    let is_local = addresses.all(|one| one.starts_with("unix://") || is_loopback(one));
    let mut plain = api_listeners(config).filter(|listen| !listen.is_protected);
    plain.any(|listen| match listen.place {
        Place::Port(at) => given.ports.http == Some(-1) || (is_local && !at.ip().is_loopback()),
        Place::File(_) => false,
    })
}

fn socket_files(config: &ServerConfig) -> impl Iterator<Item = &PathBuf> {
    api_listeners(config).filter_map(|listen| match &listen.place {
        Place::File(path) => Some(path),
        Place::Port(_) => None,
    })
}

/// `unix_sockets`.
#[derive(Default)]
pub(crate) struct SocketAccess {
    mode: Option<u32>,
    user: Option<u32>,
    group: Option<u32>,
}

impl SocketAccess {
    /// Gives a socket's file this owner and this mode.
    pub(crate) fn apply(&self, path: &Path) -> io::Result<()> {
        let failed = |error: io::Error| io::Error::other(format!("applying unix_sockets: {error}"));
        if let Some(mode) = self.mode {
            fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed)?;
        }
        if self.user.is_some() || self.group.is_some() {
            chown(path, self.user, self.group).map_err(failed)?;
        }
        Ok(())
    }

    /// Reads the settings, unless the API has no Unix socket.
    pub(crate) fn of_api(config: &ServerConfig, files: &Checked) -> Result<Self, String> {
        match socket_files(config).next() {
            Some(_) => Self::of(files),
            None => Ok(Self::default()),
        }
    }

    fn of(files: &Checked) -> Result<Self, String> {
        let read = |name: &str, expected: &str, read: &dyn Fn(&str) -> Option<u32>| {
            let setting = files.setting(name).filter(|one| !one.value.is_empty());
            let number = setting.map(|one| {
                let wrong =
                    || format!("{}: {name}: {:?} is not {expected}", one.place(), one.value);
                read(&one.value).ok_or_else(wrong)
            });
            number.transpose()
        };
        let mode = |text: &str| {
            u32::from_str_radix(text, 8)
                .ok()
                .filter(|mode| *mode <= 0o777)
        };
        Ok(Self {
            mode: read("unix_sockets.mode", "an octal mode such as \"0700\"", &mode)?,
            user: read(
                "unix_sockets.user",
                "a numeric id or a name in /etc/passwd",
                &|text| id_in("/etc/passwd", text),
            )?,
            group: read(
                "unix_sockets.group",
                "a numeric id or a name in /etc/group",
                &|text| id_in("/etc/group", text),
            )?,
        })
    }
}

/// The id of a user or a group, given as a number or as a name in this file.
fn id_in(file: &str, name: &str) -> Option<u32> {
    name.parse().ok().or_else(|| {
        let entries = fs::read_to_string(file).ok()?;
        let mut entries = entries.lines();
        let entry = entries.find(|entry| entry.split(':').next() == Some(name))?;
        entry.split(':').nth(2)?.parse().ok()
    })
}
