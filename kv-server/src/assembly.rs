//! A whole server: a node, and the front end that serves its keyspaces to etcd's clients.
//!
//! [`Server::start`] brings the parts up in the order that they need, and [`Server::stop`] ends them in theirs. It reads no flags,
//! binds no sockets and hears no signals: the caller does.

mod error;
mod front;
mod setup;
mod start;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_http::Protocol;
use multiraft::tls::Listener;
use tracing::info;

pub use self::error::StartError;
pub use self::front::serve_front;
pub use self::setup::{FrontSetup, Listen, Listeners, OnFailure, ServerSetup};
use self::start::serve;
use crate::consul::Datacenters;
use crate::exposure::{Exposure, Role};
use crate::health::{Expected, Live};
use flotilla_etcd::server::{Metrics, ServerHandle};
use flotilla_node::health::Monitor;
use flotilla_node::{Node, NodeError, Observers};

/// Lets the metrics of a server see how long the disk of its node takes.
#[must_use]
pub fn observers(metrics: &Arc<Metrics>) -> Observers {
    // The metrics own the log and the engine, through the transport and the watchdog. Strong references would close a cycle.
    let (for_syncs, for_flushes) = (Arc::downgrade(metrics), Arc::downgrade(metrics));
    Observers {
        sync: Arc::new(move |took| {
            if let Some(metrics) = for_syncs.upgrade() {
                metrics.observe_wal_fsync(took);
            }
        }),
        flush: Arc::new(move |took| {
            if let Some(metrics) = for_flushes.upgrade() {
                metrics.observe_backend_commit(took);
            }
        }),
    }
}

/// A server that runs.
pub struct Server {
    node: Node,
    handle: ServerHandle,
    live: Arc<Live>,
    backup_every: Arc<Expected>,
    consul: Option<Datacenters>,
    sql: Option<Arc<dyn Protocol>>,
    exposure: Arc<Exposure>,
}

impl Server {
    /// Opens a data directory and serves it. A start that waits for a leader polls `is_told`, and returns `None` once that is true.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start(
        setup: ServerSetup,
        listen: Listen<'_>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: OnFailure,
    ) -> Result<Option<Self>, StartError> {
        let metrics = Arc::new(Metrics::new());
        let failed = Arc::clone(&on_failure);
        let failed = Box::new(move |error: &str| failed(multiraft::Fatal::Other(error.to_owned())));
        let node = Node::start(&setup.node, failed, observers(&metrics))?;
        Self::around((node, metrics), setup, listen, is_told, on_failure)
    }

    /// The second half of [`Self::start`], for a caller that observes the node before it serves. The node was started with the setup's
    /// configuration, and with [`observers`] of these metrics.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn around(
        (mut node, metrics): (Node, Arc<Metrics>),
        setup: ServerSetup,
        listen: Listen<'_>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: OnFailure,
    ) -> Result<Option<Self>, StartError> {
        let served = listen(&metrics)
            .and_then(|listeners| serve(&mut node, setup, listeners, metrics, is_told, on_failure));
        match served {
            Ok(Some((handle, live, backup_every, consul, sql, exposure))) => Ok(Some(Self {
                node,
                handle,
                live,
                backup_every,
                consul,
                sql,
                exposure,
            })),
            Ok(None) => {
                info!("stopping before serving any client");
                node.stop()?;
                Ok(None)
            }
            Err(first) => Err(match node.stop() {
                Ok(()) => first,
                Err(next) => StartError::Stopping {
                    first: Box::new(first),
                    next,
                },
            }),
        }
    }

    /// Serves only PostgreSQL's clients on additional listeners, and returns their addresses.
    ///
    /// # Errors
    /// Of the sockets; SQL is disabled; the directory is a salvaged copy that nobody has checked.
    pub fn listen_for_sql(&self, listeners: Vec<Listener>) -> io::Result<Vec<SocketAddr>> {
        let sql = self
            .sql
            .clone()
            .ok_or_else(|| io::Error::other("SQL is disabled"))?;
        for listener in &listeners {
            // A Unix socket has no port.
            if multiraft::sockets::local_addr(&listener.socket)?.port() != 0 {
                self.node().check_may_serve().map_err(io::Error::other)?;
            }
        }
        self.exposure.add(&Role::Sql, &listeners);
        self.exposure.log();
        self.handle.endpoints().open_protocol(listeners, sql)
    }

    /// Raises an alert when no backup was read to its end for so long.
    pub fn expect_backups(&self, every: Duration) {
        // Less than a second is none.
        self.backup_every.store(every.as_secs(), Ordering::Relaxed);
    }

    /// The member.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The health of the member.
    #[must_use]
    pub fn monitor(&self) -> &Arc<Monitor> {
        self.node.monitor()
    }

    /// Reads Consul's configuration files again, as `PUT /v1/agent/reload` does. The log has the outcome.
    pub fn reload_consul(&self) {
        if let Some(consul) = &self.consul {
            consul.reload();
        }
    }

    /// Waits until the definitions of Consul's files are registered and its clients are served, or until `is_told` returns true. If the
    /// datacenters are not available within 30 seconds, it logs a warning and returns.
    pub fn wait_for_consul(&self, is_told: &mut dyn FnMut() -> bool) {
        if let Some(consul) = &self.consul {
            consul.wait(is_told);
        }
    }

    /// Hands leadership over, ends watches and calls, and closes the data directory.
    ///
    /// # Errors
    /// Of the node; what was acknowledged is in its log.
    pub fn stop(self) -> Result<(), NodeError> {
        self.node.hand_over();
        // Watches end with a status of their own before connections are drained.
        self.node.close_watches();
        self.live.close();
        if let Some(consul) = self.consul {
            consul.stop();
        }
        self.handle.shutdown();
        drop(self.exposure);
        self.node.stop()
    }
}
