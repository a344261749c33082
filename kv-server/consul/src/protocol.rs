//! The messages between a client agent and the servers. Agents and servers of different versions exchange them, so fields are only added.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::{Check, Service};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use serde::{Deserialize, Serialize};
use url::form_urlencoded;

use crate::answer::Failure;

/// In a request, the [`Identity`] of the agent that sends it. In a response below [`PREFIX`], a sign that the server knows client agents.
pub(crate) const AGENT: HeaderName = HeaderName::from_static("x-flotilla-agent");

/// The routes that only client agents call. An agent never forwards them.
pub(crate) const PREFIX: &str = "/v1/flotilla/";
/// PUT sends a [`Heartbeat`] and returns a [`Renewal`]. DELETE removes the node.
///
/// With `?unchanged=INDEX` the agent says that it sent the same heartbeat for the renewal with that index. If the node still has that index,
/// the server skips the comparison.
pub(crate) const ALIVE: &str = "/v1/flotilla/agent/alive";
/// GET returns the [`Rows`] of the node. PUT sends [`Changes`].
pub(crate) const ROWS: &str = "/v1/flotilla/agent/rows";
/// Tells whether the request's token has an `access` to a `resource` with a `name`.
pub(crate) const PERMIT: &str = "/v1/flotilla/agent/permit";
/// Returns the [`CheckResult`] of an alias check for a `node` and a `service`.
pub(crate) const ALIAS: &str = "/v1/flotilla/agent/alias";
/// Resolves a DNS query.
pub(crate) const DNS: &str = "/v1/flotilla/agent/dns";

/// The header of a forwarded write whose caller has sent no token, so that any token in it is the agent's default one.
pub(crate) const ANONYMOUS: &str = "x-flotilla-anonymous";

/// The text of the status 421 for a request whose [`Identity::cluster`] is not the server's.
pub(crate) const OTHER_CLUSTER: &str = "flotilla: this server belongs to another cluster";

/// The client agent that sends a request.
#[derive(Clone, Default)]
pub(crate) struct Identity {
    pub(crate) datacenter: String,
    pub(crate) node: String,
    /// A UUID.
    pub(crate) id: String,
    /// The agent's own token.
    pub(crate) token: String,
    /// [`Renewal::cluster`] of the only cluster that may accept the request; empty for any.
    pub(crate) cluster: String,
}

impl Identity {
    /// The value of [`AGENT`].
    pub(crate) fn header(&self) -> HeaderValue {
        let text = query(&[
            ("dc", &self.datacenter),
            ("node", &self.node),
            ("id", &self.id),
            ("token", &self.token),
            ("cluster", &self.cluster),
        ]);
        HeaderValue::try_from(text).expect("the text is escaped")
    }

    /// Reads [`AGENT`], if a request has it.
    ///
    /// # Errors
    /// 400 if it is incomplete.
    #[inline]
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Failure> {
        headers.get(AGENT).map(Self::read).transpose()
    }

    fn read(header: &HeaderValue) -> Result<Self, Failure> {
        let mut identity = Self::default();
        for (name, value) in form_urlencoded::parse(header.as_bytes()) {
            *match &*name {
                "dc" => &mut identity.datacenter,
                "node" => &mut identity.node,
                "id" => &mut identity.id,
                "token" => &mut identity.token,
                "cluster" => &mut identity.cluster,
                _ => continue,
            } = value.into_owned();
        }
        match identity.node.is_empty() || !crate::uuid::is_one(&identity.id) {
            true => Err(Failure::bad(
                "flotilla: X-Flotilla-Agent must have a node name and a UUID; only client agents send this header",
            )),
            false => Ok(identity),
        }
    }
}

/// Encodes the parameters of a URL.
pub(crate) fn query(pairs: &[(&str, &str)]) -> String {
    let mut encoder = form_urlencoded::Serializer::new(String::new());
    encoder.extend_pairs(pairs).finish()
}

/// The row of the agent's node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Heartbeat {
    pub(crate) address: String,
    pub(crate) tagged_addresses: BTreeMap<String, String>,
    pub(crate) meta: BTreeMap<String, String>,
}

/// The response to a [`Heartbeat`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Renewal {
    /// Changes whenever the node, or anything on it, changes.
    pub(crate) index: u64,
    /// The URLs of all servers.
    pub(crate) servers: Vec<String>,
    /// `allow` or `deny`; empty without ACLs.
    pub(crate) default_policy: String,
    /// The cluster id.
    pub(crate) cluster: String,
}

/// The services and checks that the catalog has on the agent's node, without `serfHealth`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Rows {
    #[prost(message, repeated, tag = "1")]
    pub(crate) services: Vec<Service>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) checks: Vec<Check>,
    /// The ids of services that were written through the catalog's routes instead of the agent's.
    #[prost(string, repeated, tag = "3")]
    pub(crate) foreign_services: Vec<String>,
    /// The same for checks.
    #[prost(string, repeated, tag = "4")]
    pub(crate) foreign_checks: Vec<String>,
}

/// Changes to existing rows of the agent's node. The server skips rows that do not exist.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Changes {
    #[prost(message, repeated, tag = "1")]
    pub(crate) results: Vec<CheckResult>,
    #[prost(string, repeated, tag = "2")]
    pub(crate) removed_services: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub(crate) removed_checks: Vec<String>,
}

/// The state of a check.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CheckResult {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, tag = "2")]
    pub(crate) status: String,
    #[prost(string, tag = "3")]
    pub(crate) output: String,
}

/// The content type of protobuf messages.
pub(crate) const PROTOBUF: &str = "application/x-protobuf";

/// Decodes a protobuf message.
///
/// # Errors
/// 400 with the reason.
pub(crate) fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, Failure> {
    T::decode(bytes).map_err(|error| Failure::bad(format!("flotilla: {error}")))
}
