//! What a server is given: what it serves, and its limits.

use std::sync::Arc;
use std::time::Duration;

use tonic::service::Routes;

use super::metrics::Metrics;
use crate::api::EtcdApi;
use flotilla_http::ConnectionOptions;
use flotilla_keyspace::watch::WatchHub;

/// What a gRPC message may be longer than the longest command, in bytes: above it the transport refuses.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// What is served.
pub struct ServerParts {
    /// The calls of all services but those in `services`.
    pub api: Arc<EtcdApi>,
    /// The events for which locks and elections wait.
    pub hub: Arc<WatchHub>,
    /// Counts calls, and answers `/metrics`.
    pub metrics: Arc<Metrics>,
    /// Further gRPC services: watches.
    pub services: Routes,
    /// Limits.
    pub options: ServerOptions,
}

/// Limits of the server, and whom it knows.
#[derive(Clone, Copy, Debug)]
pub struct ServerOptions {
    /// RPC threads; at least 1, default 2.
    pub rpc_threads: usize,
    /// The longest command in bytes, as the api has it; default 1.5 MiB. A message may be 512 KiB longer.
    pub max_request_bytes: usize,
    /// Serve etcd's JSON gateway too; default true.
    pub json_gateway: bool,
    /// How long calls under way may take after a stop was asked for; default 2 s. Open streams are cut then; close the
    /// watch hub first, and watches end with a status.
    pub drain: Duration,
    /// A client that says nothing else is the user that its certificate names; default no.
    pub client_cert_auth: bool,
    /// What is between a client and its calls.
    pub connections: ConnectionOptions,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            rpc_threads: 2,
            max_request_bytes: 3 << 19,
            json_gateway: true,
            drain: Duration::from_secs(2),
            client_cert_auth: false,
            connections: ConnectionOptions::default(),
        }
    }
}

impl ServerOptions {
    /// The longest message that is taken.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.max_request_bytes + MESSAGE_OVERHEAD_BYTES
    }
}
