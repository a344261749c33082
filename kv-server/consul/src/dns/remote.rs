//! DNS queries that a client agent forwards. The member resolves them with the agent's token, node and `dns_config`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::consul::Catalog;
use hickory_proto::rr::Name;
use http::Method;
use prost::Message;
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};

use super::message::Way;
use super::resolver::Resolver;
use super::server::reply;
use super::{Catalogs, Options, Soa, seconds};
use crate::answer::{Answer, Failure, Outcome};
use crate::permission::Caller;
use crate::protocol;
use crate::request::Call;
use crate::route::{Route, route};
use crate::server::Consul;

/// A query with its settings.
const QUERY_BYTES_MAX: usize = 256 << 10;

pub(crate) fn routes() -> Vec<Route> {
    vec![route(Method::POST, protocol::DNS, resolve)]
}

/// The body of a request. Times are in seconds.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Query {
    #[prost(bytes, tag = "1")]
    message: Vec<u8>,
    #[prost(bool, tag = "2")]
    is_tcp: bool,
    /// It came from the agent's own host.
    #[prost(bool, tag = "3")]
    is_local: bool,
    #[prost(string, tag = "4")]
    domain: String,
    #[prost(uint32, tag = "5")]
    node_ttl: u32,
    #[prost(btree_map = "string, uint32", tag = "6")]
    service_ttl: BTreeMap<String, u32>,
    #[prost(bool, tag = "7")]
    only_passing: bool,
    #[prost(uint64, tag = "8")]
    udp_answer_limit: u64,
    /// Refresh, retry, expire and minimum TTL.
    #[prost(uint32, repeated, tag = "9")]
    soa: Vec<u32>,
}

impl Query {
    pub(crate) fn new(message: Vec<u8>, way: Way, options: &Options) -> Self {
        let (soa, service_ttl) = (options.soa, options.service_ttl.iter());
        Self {
            message,
            is_tcp: way == Way::Tcp,
            is_local: way == Way::Udp { is_local: true },
            domain: options.domain.to_ascii(),
            node_ttl: seconds(options.node_ttl),
            service_ttl: service_ttl
                .map(|(name, ttl)| (name.clone(), seconds(*ttl)))
                .collect(),
            only_passing: options.only_passing,
            udp_answer_limit: options.udp_answer_limit as u64,
            soa: vec![soa.refresh, soa.retry, soa.expire, soa.min_ttl],
        }
    }

    fn options(&self, datacenter: &str, node: &str) -> Option<Options> {
        let [refresh, retry, expire, min_ttl] = *self.soa.first_chunk()?;
        let span = |seconds: &u32| Duration::from_secs((*seconds).into());
        let service_ttl = self.service_ttl.iter();
        Some(Options {
            domain: Name::from_ascii(&self.domain).ok()?,
            datacenter: datacenter.to_owned(),
            node: node.to_owned(),
            node_ttl: span(&self.node_ttl),
            service_ttl: service_ttl
                .map(|(name, ttl)| (name.clone(), span(ttl)))
                .collect(),
            only_passing: self.only_passing,
            udp_answer_limit: usize::try_from(self.udp_answer_limit).ok()?,
            soa: Soa {
                refresh,
                retry,
                expire,
                min_ttl,
            },
        })
    }
}

/// The catalogs, for the token of a request instead of this member's DNS token.
struct OfRequest {
    server: Arc<Consul>,
    secret: Arc<str>,
}

impl Catalogs for OfRequest {
    fn catalog(&self, datacenter: &str) -> Option<Arc<Catalog>> {
        self.server.catalog(datacenter)
    }

    fn is_corrupt(&self) -> bool {
        self.server.is_corrupt()
    }

    fn datacenters(&self) -> Vec<String> {
        self.server.datacenters()
    }

    fn caller(&self, secret: &str, datacenter: &str) -> Option<Caller> {
        let secret = match secret {
            "" => Arc::clone(&self.secret),
            secret => secret.into(),
        };
        super::known_caller(&self.server, secret, datacenter)
    }
}

async fn resolve(mut call: Call) -> Outcome {
    let query: Query = protocol::decode(&call.body(QUERY_BYTES_MAX).await?)?;
    let options = query.options(&call.datacenter.name, &call.owner().node);
    let options = options.ok_or(Failure::bad("flotilla: the DNS settings are invalid"))?;
    let catalogs = OfRequest {
        server: Arc::clone(&call.server),
        secret: Arc::clone(&call.caller.secret),
    };
    let mut resolver = Resolver::of(options, catalogs);
    resolver.queries = Arc::clone(&call.server.queries);
    let way = match query.is_tcp {
        true => Way::Tcp,
        false => Way::Udp {
            is_local: query.is_local,
        },
    };
    let random = StdRng::try_from_rng(&mut SysRng);
    let mut random = random.map_err(|error| Failure::internal(error.to_string()))?;
    let response = reply(&resolver, &query.message, way, &mut random);
    Ok(Answer::bytes(
        "application/dns-message",
        response.unwrap_or_default(),
    ))
}
