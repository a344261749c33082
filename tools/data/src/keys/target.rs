//! The flags that select a keyspace, and how the key commands reach it.
//!
//! A named etcd or Consul keyspace has a listener of its own, with its own users or ACLs. The endpoint only says where that listener is.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};
use flotilla_cli_common::connect::{ConnectArgs, Connection, runtime};
use flotilla_cli_common::endpoints::with_scheme;
use flotilla_client::{Client, ErrorKind, pb};
use flotilla_etcd::pb::etcdserverpb::MemberListRequest;
use flotilla_etcd::pb::etcdserverpb::cluster_client::ClusterClient;
use http::uri::PathAndQuery;
use http::{HeaderValue, Uri};
use kv_server::locate::{self, LocateRequest, LocateResponse};
use multiraft::tls::is_protected;
use tokio::runtime::Runtime;
use tonic::client::Grpc;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::consul::Consul;
use super::etcd::Etcd;
use super::local;
use super::ranged::{self, Ranged};
use super::store::{Kind, Store};
use crate::failure::Failure;

const DEFAULT: &str = "default";

/// What a command does to a data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    /// It writes, and creates the directory if there is none.
    Create,
}

#[derive(Args)]
pub(super) struct TargetArgs {
    /// An etcd keyspace, a Consul datacenter or a ranged keyspace [default: the endpoint's own]
    #[arg(short, long, value_name = "NAME")]
    keyspace: Option<String>,
    /// The kind of the keyspace, if a ranged keyspace and another one have the same name
    #[arg(long, requires = "keyspace")]
    kind: Option<Kind>,
    /// Use the data directory of a stopped server instead of connecting
    #[arg(long, value_name = "DIR", conflicts_with_all = ["consul_url", "timeout"])]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Seconds to wait for a response
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Use Consul's API at this URL, instead of asking an endpoint where it is
    #[arg(long, value_name = "URL", conflicts_with_all = ["endpoints", "kind"])]
    consul_url: Option<String>,
    /// ACL token for a Consul keyspace
    #[arg(
        long,
        value_name = "TOKEN",
        env = "CONSUL_HTTP_TOKEN",
        hide_env_values = true
    )]
    consul_token: Option<String>,
}

/// Fails if a flag that would have no effect is on the command line. The environment may have it for other commands.
fn refuse(flags: &ArgMatches, id: &str, reason: &str) -> Result<(), Failure> {
    if flags.value_source(id) != Some(ValueSource::CommandLine) {
        return Ok(());
    }
    let flag = id.replace('_', "-");
    Err(Failure::Usage(format!("--{flag} has no effect {reason}")))
}

pub(super) fn ambiguous(name: &str, is_consul: bool) -> Failure {
    let other = if is_consul { "consul" } else { "etcd" };
    Failure::Usage(format!(
        "two keyspaces are named {name}; choose one with --kind {other} or --kind ranged"
    ))
}

impl TargetArgs {
    /// `flags` are the matches that these were parsed from.
    pub(super) fn open(
        &self,
        flags: &ArgMatches,
        access: Access,
    ) -> Result<Box<dyn Store>, Failure> {
        if self.keyspace.as_deref() == Some("") {
            return Err(Failure::Usage("--keyspace is empty".to_owned()));
        }
        let name = self.keyspace.as_deref().filter(|name| {
            *name != DEFAULT || matches!(self.kind, Some(Kind::Consul | Kind::Ranged))
        });
        let store: Box<dyn Store> = if let Some(dir) = &self.data_dir {
            let connection = ConnectArgs::augment_args(Command::new("connection"));
            let ids = connection
                .get_arguments()
                .map(|flag| flag.get_id().as_str());
            for id in ids.chain(["consul_token"]) {
                refuse(flags, id, "with --data-dir")?;
            }
            local::open(dir, name, self.kind, access)?
        } else if let Some(url) = &self.consul_url {
            refuse(flags, "user", "with --consul-url; use --consul-token")?;
            Box::new(self.consul(runtime()?, &with_scheme(url))?)
        } else {
            self.remote(name)?
        };
        if store.kind() != Kind::Consul {
            refuse(flags, "consul_token", "outside a Consul keyspace")?;
        }
        Ok(store)
    }

    fn remote(&self, name: Option<&str>) -> Result<Box<dyn Store>, Failure> {
        let runtime = runtime()?;
        let mut connector = self.connect.open(Duration::from_secs(self.timeout))?;
        let connection = runtime.block_on(connector.connect())?;
        let Some(name) = name else {
            if self.keyspace.is_some() {
                runtime.block_on(check_default(&connection))?;
            }
            return Ok(Box::new(Etcd::new(runtime, connector, connection)));
        };
        let of_database =
            runtime.block_on(crate::ranges::keyspace_of_database(&connection, name))?;
        let name = of_database.as_deref().unwrap_or(name);
        let located = match self.kind {
            Some(Kind::Ranged) => None,
            _ => runtime.block_on(locate(&connection, name))?.ok(),
        };
        let located = located.filter(|found| {
            (self.kind).is_none_or(|kind| found.is_consul == (kind == Kind::Consul))
        });
        let client = ranged::client(&connection, connector.timeout, connector.timeout * 2)?;
        let is_hashed = match self.kind {
            Some(Kind::Etcd | Kind::Consul) => None,
            _ => runtime.block_on(find_ranged(&client, name))?,
        };
        match (located, is_hashed) {
            (Some(found), Some(_)) => Err(ambiguous(name, found.is_consul)),
            (None, Some(is_hashed)) => Ok(Box::new(Ranged {
                client,
                name: name.to_owned(),
                is_hashed,
                connector,
                runtime,
            })),
            (Some(found), None) => {
                let url = reachable(&connection.url, name, &found)?;
                let elsewhere = Failure::Failed(format!(
                    "from this machine, {url} does not lead to the keyspace {name} of {}; connect directly, with {}",
                    connection.url,
                    flags_of(&found).1
                ));
                if found.is_consul {
                    let mut consul = self.consul(runtime, &url)?;
                    if let Some(token) = connection.token.text().filter(|_| found.takes_login) {
                        consul.token = HeaderValue::from_bytes(token).ok();
                    }
                    // A remote host may be a load balancer, behind which any member can answer.
                    if is_local(&host_of(&connection.url))
                        && consul.node_id()?.is_some_and(|id| id != found.node_id)
                    {
                        return Err(elsewhere);
                    }
                    return Ok(Box::new(consul));
                }
                connector.tls = self.connect.tls.open([&url])?;
                connector.urls = vec![url];
                let connection = runtime.block_on(connector.connect())?;
                if runtime.block_on(cluster_id(&connection))? != found.cluster_id {
                    return Err(elsewhere);
                }
                Ok(Box::new(Etcd::new(runtime, connector, connection)))
            }
            (None, None) => Err(Failure::Failed(format!(
                "{} knows no keyspace {name}{} that this user may read; check --user and its permissions, or create one with `flotilla ranges create`, or with the server's --keyspace or --consul",
                connection.url,
                self.kind.map_or("", |_| " of this kind"),
            ))),
        }
    }

    fn consul(&self, runtime: Runtime, url: &String) -> Result<Consul, Failure> {
        let is_http = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        let uri = url.parse::<Uri>().ok();
        let Some(uri) = uri.filter(|uri| is_http(uri) && uri.path() == "/") else {
            return Err(Failure::Usage(format!(
                "expected a URL of Consul's API such as http://127.0.0.1:8500, found {url:?}"
            )));
        };
        let token = self.consul_token.as_deref().map(str::trim);
        let token = token.filter(|token| !token.is_empty());
        let token = token.map(HeaderValue::from_str).transpose();
        let invalid = |_| Failure::Usage("the Consul token has control characters".to_owned());
        Ok(Consul {
            uri,
            datacenter: self.keyspace.clone(),
            token: token.map_err(invalid)?,
            tls: self.connect.tls.open([url])?,
            timeout: Duration::from_secs(self.timeout),
            runtime,
        })
    }
}

/// Why an endpoint does not locate a keyspace.
#[derive(PartialEq, Eq)]
pub(super) enum Unlocated {
    NoSuchKeyspace,
    /// It is etcd, an older server, or the listener of a named keyspace.
    Unsupported,
}

/// Fails unless the endpoint confirms that it serves the default keyspace.
async fn check_default(connection: &Connection) -> Result<(), Failure> {
    if locate(connection, DEFAULT).await? != Err(Unlocated::Unsupported) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "{} may serve another keyspace than the default one; use a client URL of the default keyspace, or omit -k to use the endpoint's own",
        connection.url
    )))
}

async fn cluster_id(connection: &Connection) -> Result<u64, Failure> {
    let mut client = ClusterClient::new(connection.caller());
    let listed = client.member_list(MemberListRequest::default()).await;
    let listed = listed.map_err(|status| connection.failed(&status))?;
    Ok(listed
        .into_inner()
        .header
        .map_or(0, |header| header.cluster_id))
}

/// Asks for an etcd or Consul keyspace.
pub(super) async fn locate(
    connection: &Connection,
    name: &str,
) -> Result<Result<LocateResponse, Unlocated>, Failure> {
    let mut grpc = Grpc::new(connection.caller());
    let ready = grpc.ready().await;
    ready.map_err(|error| Failure::failed(&connection.url, error))?;
    let name = name.to_owned();
    let request = Request::new(LocateRequest { name });
    let path = PathAndQuery::from_static(locate::PATH);
    let codec = ProstCodec::<LocateRequest, LocateResponse>::default();
    match grpc.unary(request, path, codec).await {
        Ok(response) => Ok(Ok(response.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(Err(Unlocated::NoSuchKeyspace)),
        Err(status) if status.code() == Code::Unimplemented => Ok(Err(Unlocated::Unsupported)),
        Err(status) => Err(connection.failed(&status)),
    }
}

/// Whether the ranged keyspace is hashed, if it exists.
async fn find_ranged(client: &Client, name: &str) -> Result<Option<bool>, Failure> {
    // An empty name lists all, so a name that only other kinds allow is not refused.
    match client.list(pb::ListRequest::default()).await {
        Ok(listed) => {
            let found = listed.keyspaces.iter().find(|one| one.name == name);
            Ok(found.map(|one| one.hashed))
        }
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
        Err(error) => Err(ranged::failed(error)),
    }
}

/// The host of an `http` or `https` URL. A Unix socket is on this machine.
fn host_of(url: &str) -> String {
    let uri = url.parse::<Uri>().ok().filter(|_| url.starts_with("http"));
    let host = uri.as_ref().and_then(Uri::host);
    host.unwrap_or("127.0.0.1").to_owned()
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

fn is_local(host: &str) -> bool {
    host == "localhost" || address(host).is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Whether the endpoint is a port of this machine on which the member does not listen.
fn is_tunnel(endpoint: &str, found: &LocateResponse) -> bool {
    let uri = endpoint.parse::<Uri>().ok();
    let Some(uri) = uri.filter(|_| endpoint.starts_with("http")) else {
        return false;
    };
    let port = uri
        .port_u16()
        .unwrap_or(if is_protected(endpoint) { 443 } else { 80 });
    is_local(&host_of(endpoint)) && !found.client_ports.contains(&u32::from(port))
}

/// The server's flag that serves a keyspace, and the flags that connect to it directly.
fn flags_of(found: &LocateResponse) -> (&'static str, &'static str) {
    match found.is_consul {
        true => ("--consul", "--consul-url URL"),
        false => ("--keyspace", "--endpoints URL and without -k"),
    }
}

/// Chooses among the URLs on which the member at `endpoint` listens for a keyspace.
fn reachable(endpoint: &str, name: &str, found: &LocateResponse) -> Result<String, Failure> {
    let (server_flag, flag) = flags_of(found);
    if !found.urls.is_empty() && is_tunnel(endpoint, found) {
        return Err(Failure::Failed(format!(
            "{endpoint} is a tunnel or a forwarded port, and the keyspace {name} has a listener of its own ({}); forward that too, and connect with {flag}",
            found.urls.join(", ")
        )));
    }
    let member = host_of(endpoint);
    for url in &found.urls {
        let host = host_of(url);
        // Passwords and tokens must not leave TLS unasked.
        if is_protected(endpoint) && !is_protected(url) {
            continue;
        }
        if address(&host).is_some_and(|ip| ip.is_unspecified()) {
            return Ok(url.replacen(&host, &member, 1));
        }
        // Another machine's loopback address would lead to a server on this one.
        if !is_local(&host) || is_local(&member) {
            return Ok(url.clone());
        }
    }
    Err(Failure::Failed(match found.urls.join(", ") {
        urls if urls.is_empty() => format!(
            "{endpoint} replicates the keyspace {name} but does not serve it; use a member that was started with {server_flag} {name}=URL"
        ),
        urls => format!(
            "{endpoint} serves the keyspace {name} only on its loopback address or without TLS ({urls}); connect directly, with {flag}"
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_url_leads_to_the_members_machine_and_keeps_tls() {
        let cases = [
            ("http://a:1", "http://0.0.0.0:2", Some("http://a:2")),
            ("https://a:1", "https://[::]:2", Some("https://a:2")),
            ("http://a:1", "http://10.0.0.1:2", Some("http://10.0.0.1:2")),
            (
                "http://localhost:1",
                "http://[::1]:2",
                Some("http://[::1]:2"),
            ),
            ("http://a:1", "http://127.0.0.1:2", None),
            ("http://127.0.0.1:9", "http://127.0.0.1:2", None),
            ("http://localhost:9", "http://0.0.0.0:2", None),
            ("http://[::1]", "http://10.0.0.1:2", None),
            ("http://a:9", "http://0.0.0.0:2", Some("http://a:2")),
            (
                "unix:///run/socket",
                "http://127.0.0.1:2",
                Some("http://127.0.0.1:2"),
            ),
            ("http://a:1", "unix:///run/socket", None),
            ("https://a:1", "http://10.0.0.1:2", None),
        ];
        for (endpoint, url, expected) in cases {
            let found = LocateResponse {
                urls: vec![url.to_owned()],
                client_ports: vec![1],
                ..LocateResponse::default()
            };
            let chosen = reachable(endpoint, "name", &found).ok();
            assert_eq!(chosen.as_deref(), expected, "{endpoint} {url}");
        }
    }
}
