//! SQL for PostgreSQL's clients: connects the protocol to a node's databases and to the users of its default keyspace.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use flotilla_http::Protocol;
use flotilla_keyspace::LocalKeyspace;
use flotilla_postgres::{Options, Server, Users};
use flotilla_sql::{Engine, Limits};
use flotilla_sql_store::Pending;
use tokio::time::timeout;

use crate::sql_page::{self, Api};
use flotilla_etcd::api::ScanPool;
use flotilla_etcd::auth::{AuthState, Authenticator};
use flotilla_etcd::server::Metrics;
use flotilla_node::{Front, Ranges};

/// How long a login waits for the read barrier, beyond two election timeouts.
const BARRIER_WAIT: Duration = Duration::from_secs(5);

/// The users of the default keyspace.
pub(crate) struct KeyspaceUsers {
    keyspace: LocalKeyspace,
    authenticator: Arc<Authenticator>,
    barrier_max: Duration,
}

impl KeyspaceUsers {
    pub(crate) fn new(
        front: &Front,
        scans: Arc<ScanPool>,
        authenticator: Arc<Authenticator>,
        election_ms: u64,
    ) -> Self {
        Self {
            keyspace: front.local(scans),
            authenticator,
            barrier_max: BARRIER_WAIT + 2 * Duration::from_millis(election_ms),
        }
    }
}

impl Users for KeyspaceUsers {
    fn read_barrier(&self) -> Pending<'_, Result<(), String>> {
        Box::pin(async {
            match timeout(self.barrier_max, self.keyspace.fresh()).await {
                Ok(Err(flotilla_keyspace::Error::Group(error))) if error.is_stuck() => {
                    let is_current = self.keyspace.are_users_current().await;
                    is_current.then_some(()).ok_or_else(|| error.to_string())
                }
                Ok(outcome) => outcome.map_err(|error| error.to_string()),
                Err(_) => Err("this member cannot reach a leader".to_owned()),
            }
        })
    }

    fn state(&self) -> Arc<AuthState> {
        self.keyspace.users()
    }

    fn changes(&self) -> u64 {
        self.keyspace.auth_changes()
    }

    fn verify(&self, password: String, hash: Option<Bytes>) -> Pending<'_, Result<bool, String>> {
        Box::pin(async {
            let verified = self.authenticator.passwords().verify(password, hash);
            verified.await.map_err(|error| error.to_string())
        })
    }
}

/// The protocol's server, and the web page's routes. It adds its metrics to `metrics`.
pub(crate) fn protocol(
    directory: PathBuf,
    cache_bytes: Option<u64>,
    ranges: &Ranges,
    users: KeyspaceUsers,
    options: Options,
    metrics: &Metrics,
) -> (Arc<dyn Protocol>, Router<Api>) {
    let mut limits = Limits::within(cache_bytes, flotilla_node::memory_limit());
    limits.is_exhausted = flotilla_node::is_memory_exhausted;
    // The first call opens a file, before clients can use up the descriptors.
    if (limits.is_exhausted)() {
        tracing::warn!(
            "the process is near its memory limit, so large SQL statements will fail; raise the limit"
        );
    }
    let engine = Engine::spilling(
        ranges.sql_store(),
        limits,
        Box::new(move || Ok(Box::new(tempfile::tempfile_in(&directory)?))),
    );
    engine.start_janitors();
    let server = Arc::new(Server::new(engine.clone(), Box::new(users), options));
    metrics.show_series("sql", server.series());
    (server.clone(), sql_page::routes(engine, server))
}
