//! The RPC that tells a client the kind of a keyspace, and the URLs at which this member serves it.
//!
//! The key commands use it for `--keyspace`. It returns no keys: the client then connects to the keyspace's own listener, where the
//! keyspace's own users or ACLs apply. Like `MemberList`, it needs a known user of the default keyspace.

use std::collections::BTreeMap;
use std::sync::Arc;

use tonic::{Request, Response, Status};

use flotilla_etcd::ApiError;
use flotilla_etcd::api::EtcdApi;
use flotilla_etcd::server::{UnaryMethod, access_of};
use flotilla_keyspace::mvcc::Store;
use flotilla_node::KeyspaceKind;

/// The gRPC path.
pub const PATH: &str = "/flotilla.cli.Keyspaces/Locate";

/// Asks for an etcd or Consul keyspace other than the default one. An unknown name fails with `NOT_FOUND`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LocateRequest {
    /// The name of the keyspace.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// Where a keyspace is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LocateResponse {
    /// Whether it is a Consul datacenter. Otherwise it has etcd's API.
    #[prost(bool, tag = "1")]
    pub is_consul: bool,
    /// The URLs on which this member listens for it; none if the member only replicates it.
    #[prost(string, repeated, tag = "2")]
    pub urls: Vec<String>,
    /// The ports on which this member listens for the default keyspace. A client that used another port came through a tunnel.
    #[prost(uint32, repeated, tag = "3")]
    pub client_ports: Vec<u32>,
    /// The cluster id in the responses of an etcd keyspace.
    #[prost(uint64, tag = "4")]
    pub cluster_id: u64,
    /// The node id of this member in Consul's API.
    #[prost(string, tag = "5")]
    pub node_id: String,
    /// Consul has no ACLs, so its API takes the token of a login in the default keyspace.
    #[prost(bool, tag = "6")]
    pub takes_login: bool,
}

/// `served` has the keyspaces that this member listens for, and `registry` is the default keyspace's store, which lists all.
pub(crate) fn method(
    served: BTreeMap<String, LocateResponse>,
    registry: Arc<Store>,
    api: Arc<EtcdApi>,
) -> UnaryMethod {
    let served = Arc::new(served);
    UnaryMethod::new(PATH, move |request: Request<LocateRequest>| async move {
        let (metadata, extensions, LocateRequest { name }) = request.into_parts();
        let caller = Request::from_parts(metadata, extensions, ());
        let access = access_of(&api, &caller).await?;
        access.known().map_err(ApiError::from)?;
        let replicated = || match registry.keyspaces().get(&name)?.kind() {
            KeyspaceKind::Etcd => Some(LocateResponse::default()),
            KeyspaceKind::Consul => Some(LocateResponse {
                is_consul: true,
                ..LocateResponse::default()
            }),
            _ => None,
        };
        let found = served.get(&name).cloned().or_else(replicated);
        found
            .map(Response::new)
            .ok_or_else(|| Status::not_found("flotilla: no such keyspace"))
    })
}
