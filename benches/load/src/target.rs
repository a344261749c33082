//! The servers of a run, and the protocols that they are loaded by: etcd's, or Consul's or that of ranged keyspaces where an endpoint says so.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::tls::{self, ClientTls};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::args::LoadArgs;
use super::client::{self, Answer, CONNECT_TIMEOUT, Method, unreachable};
use super::{http1, ranged};
use flotilla_cli_common::endpoints::{check_scheme, with_scheme};
use flotilla_cli_common::failure::{Failure, chain};
use flotilla_cli_common::user::{Token, User, log_in};

/// An endpoint that begins so is asked by Consul's API.
pub(super) const CONSUL: &str = "consul+";
/// An endpoint that begins so ends in the name of a ranged keyspace.
pub(super) const RANGED: &str = "ranged+";

/// What a server is asked by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Etcd,
    Consul,
    /// With the name of the keyspace.
    Ranged(Arc<str>),
}

/// The protocol and the URL of an endpoint.
fn parse(endpoint: &str) -> Result<(Api, String), Failure> {
    let (api, address) = if let Some(address) = endpoint.strip_prefix(CONSUL) {
        (Api::Consul, address)
    } else if let Some(rest) = endpoint.strip_prefix(RANGED) {
        let parts = rest.rsplit_once('/');
        let parts = parts.filter(|(address, name)| !address.ends_with('/') && !name.is_empty());
        let (address, name) = parts.ok_or_else(|| {
            Failure::Usage(format!(
                "{endpoint}: name the keyspace, as in {RANGED}http://127.0.0.1:2379/bank"
            ))
        })?;
        (Api::Ranged(name.into()), address)
    } else {
        (Api::Etcd, endpoint)
    };
    let url = with_scheme(address);
    check_scheme(&url)?;
    Ok((api, url))
}

/// A server: one endpoint, or several members of a cluster.
#[derive(Clone)]
pub(super) struct Target {
    /// As it was given, or the first and how many more where there are many.
    pub(super) name: String,
    pub(super) pids: Vec<u32>,
    pub(super) api: Api,
    /// Queries that wait there while it is loaded.
    pub(super) parked: u32,
    pub(super) urls: Vec<String>,
    tls: Option<ClientTls>,
    user: Option<User>,
    timeout: Duration,
}

/// Endpoints in a name, at most: it heads columns and begins lines.
const NAMED_MAX: usize = 5;

fn name_of(endpoints: &str) -> String {
    let all: Vec<&str> = endpoints.split(',').collect();
    match all[..] {
        [first, ..] if all.len() > NAMED_MAX => format!("{first} and {} more", all.len() - 1),
        _ => endpoints.to_owned(),
    }
}

impl Target {
    pub(super) fn new(
        endpoints: &str,
        pids: &[u32],
        args: &LoadArgs,
        user: Option<&User>,
    ) -> Result<Self, Failure> {
        let all = endpoints.split(',').map(parse);
        let (apis, urls): (Vec<_>, Vec<_>) = all.collect::<Result<_, _>>()?;
        let api = apis[0].clone();
        if apis.iter().any(|other| *other != api) {
            let alike = match apis.contains(&Api::Consul) {
                true => format!("begin with {CONSUL}"),
                false => "name the same ranged keyspace".to_owned(),
            };
            return Err(Failure::Usage(format!(
                "{endpoints}: either all endpoints of a server must {alike}, or none"
            )));
        }
        if api == Api::Consul {
            for url in &urls {
                http1::address(url)?;
            }
        }
        Ok(Self {
            name: name_of(endpoints),
            pids: pids.to_vec(),
            api,
            parked: 0,
            tls: args.tls.open(&urls)?,
            urls,
            user: user.cloned(),
            timeout: args.timeout,
        })
    }

    /// The same server while so many queries wait there.
    pub(super) fn beside(&self, parked: u32) -> Self {
        Self {
            name: format!("{} beside {parked} queries", self.name),
            parked,
            ..self.clone()
        }
    }

    /// A connection to etcd's API for calls that are no load, and the token for all others: to the first endpoint that answers.
    pub(super) async fn channel(&self) -> Result<(Channel, Token), Failure> {
        let mut first = None;
        for url in &self.urls {
            match self.channel_to(url).await {
                Ok(channel) => return Ok(channel),
                Err(failure) => drop(first.get_or_insert(failure)),
            }
        }
        Err(first.expect("a target has an endpoint"))
    }

    async fn channel_to(&self, url: &str) -> Result<(Channel, Token), Failure> {
        let endpoint = Endpoint::from_shared(url.to_owned())
            .map_err(|error| Failure::Usage(format!("endpoint {url:?}: {error}")))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.timeout);
        let channel = tls::connect(&endpoint, self.tls.as_ref())
            .await
            .map_err(|error| unreachable(url, &chain(&error)))?;
        let token = log_in(&channel, self.user.as_ref())
            .await
            .map_err(|status| Failure::failed(format!("logging in at {url}"), status.message()))?;
        Ok((channel, token))
    }

    /// Makes connections, to each endpoint its share.
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<Connection>, Failure> {
        let token = self.token().await?;
        let mut connections = Vec::with_capacity(count);
        for url in self.urls.iter().cycle().take(count) {
            connections.push(self.connect_to(url, &token).await?);
        }
        Ok(connections)
    }

    /// Makes a connection to each endpoint that answers; an error when none does.
    pub(super) async fn connect_to_living(&self) -> Result<Vec<Connection>, Failure> {
        let token = self.token().await?;
        let (mut connections, mut first) = (Vec::new(), None);
        for url in &self.urls {
            match self.connect_to(url, &token).await {
                Ok(connection) => connections.push(connection),
                Err(failure) => drop(first.get_or_insert(failure)),
            }
        }
        match first {
            Some(failure) if connections.is_empty() => Err(failure),
            _ => Ok(connections),
        }
    }

    async fn token(&self) -> Result<Token, Failure> {
        Ok(match (&self.api, &self.user) {
            (Api::Etcd | Api::Ranged(_), Some(_)) => self.channel().await?.1,
            _ => Token::default(),
        })
    }

    async fn connect_to(&self, url: &str, token: &Token) -> Result<Connection, Failure> {
        Ok(match &self.api {
            Api::Etcd => {
                let connection = client::Connection::open(url, token, self.tls.as_ref()).await?;
                Connection::Etcd(connection)
            }
            Api::Ranged(keyspace) => Connection::Ranged(ranged::Connection {
                grpc: client::Connection::open(url, token, self.tls.as_ref()).await?,
                keyspace: Arc::clone(keyspace),
            }),
            Api::Consul => Connection::Consul(http1::Connection::open(url).await?),
        })
    }
}

/// A connection of any protocol; clones share it.
#[derive(Clone)]
pub(super) enum Connection {
    Etcd(client::Connection),
    Consul(http1::Connection),
    Ranged(ranged::Connection),
}

impl Connection {
    /// Asks, and reads the answer to its end. Its message is kept where somebody needs it.
    pub(super) async fn call(
        &self,
        method: Method,
        message: Bytes,
        keeps: bool,
    ) -> Result<Answer, Status> {
        match self {
            Self::Etcd(connection) => connection.call(method, message, keeps).await,
            Self::Ranged(connection) => connection.call(method, message, keeps).await,
            Self::Consul(connection) => {
                let page = connection.ask(&message, keeps).await?;
                Ok(Answer {
                    bytes: page.bytes,
                    message: page.body,
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Kind;

    #[test]
    fn name_of_many_endpoints_is_short() {
        assert_eq!(name_of("a,b,c,d,e"), "a,b,c,d,e");
        assert_eq!(name_of("a,b,c,d,e,f"), "a and 5 more");
    }

    #[test]
    fn endpoint_says_by_which_protocol_it_is_asked() {
        let args = LoadArgs::defaults(Kind::Put);
        let target = |endpoints| Target::new(endpoints, &[], &args, None);
        let consul = target("consul+http://a:8500,consul+b:8500").unwrap();
        assert_eq!(consul.api, Api::Consul);
        assert_eq!(consul.urls, ["http://a:8500", "http://b:8500"]);
        assert_eq!(target("http://a:2379").unwrap().api, Api::Etcd);
        assert!(target("http://a:2379,consul+http://b:8500").is_err());
        assert!(target("consul+https://a:8501").is_err());
    }
}
