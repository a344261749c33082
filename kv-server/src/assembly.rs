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
pub use self::setup::{FrontSetup, Listeners, ServerSetup, SqlSetup};
use self::start::{OnFailure, serve};
use crate::consul::{ConsulSetup, Datacenters, PreparedConsul};
use crate::exposure::{Exposure, Role};
use crate::health::{Expected, Live};
use crate::node::health::Monitor;
use crate::node::{Node, NodeError, Observers};
use crate::server::{Metrics, ServerHandle};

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
    /// As [`Self::start_with`], without Consul's clients.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start(
        setup: ServerSetup,
        listeners: impl FnOnce(&Metrics) -> Result<Listeners, StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let listeners = |metrics: &Metrics| Ok((listeners(metrics)?, Vec::new()));
        Self::start_with(setup, None, listeners, is_told, on_failure)
    }

    /// Brings a data directory up and serves it. `listeners` gives those of etcd's clients and members, and those of each of Consul's
    /// datacenters in the order of their setup. It is asked once the directory is this process's: certificates may lie
    /// there. A start that waits for a leader asks `is_told` now and then whether to go on, and is `None` when it was told to end.
    /// `on_failure` is called when the server cannot go on; the first call names the cause.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_with(
        setup: ServerSetup,
        consul: Option<ConsulSetup>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let consul = consul.map(prepare).transpose()?;
        Self::start_prepared(setup, consul, listeners, is_told, on_failure)
    }

    /// As [`Self::start_with`], with all settings of Consul's configuration files.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_prepared(
        setup: ServerSetup,
        consul: Option<PreparedConsul>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let setup = (setup, SqlSetup::default());
        Self::start_with_sql(setup, consul, listeners, is_told, on_failure)
    }

    /// As [`Self::start_prepared`], with settings for SQL.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_with_sql(
        mut setup: (ServerSetup, SqlSetup),
        consul: Option<PreparedConsul>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let metrics = Arc::new(Metrics::new());
        let failed = Box::new(on_failure.clone());
        setup.1.cache_bytes = setup.0.node.memory;
        let node = Node::start(&setup.0.node, failed, observers(&metrics))?;
        let listeners = listeners(&metrics);
        let (node, on_failure) = ((node, metrics), Box::new(on_failure));
        Self::serve_node(node, setup, Ok(consul), listeners, is_told, on_failure)
    }

    /// As [`Self::start_with`], around a node that was started with the setup's configuration and with [`observers`] of these metrics. So a
    /// program can look at the node before it serves, or start it with options.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn around(
        node: (Node, Arc<Metrics>),
        setup: ServerSetup,
        consul: Option<ConsulSetup>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let listeners = listeners(&node.1);
        Self::serve_node(
            node,
            (setup, SqlSetup::default()),
            consul.map(prepare).transpose(),
            listeners,
            is_told,
            Box::new(on_failure),
        )
    }

    /// Not generic, so that the front ends are compiled once, in this crate, and not again for each caller.
    fn serve_node(
        (mut node, metrics): (Node, Arc<Metrics>),
        (setup, sql): (ServerSetup, SqlSetup),
        consul: Result<Option<PreparedConsul>, StartError>,
        listeners: Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: Box<dyn OnFailure>,
    ) -> Result<Option<Self>, StartError> {
        let served = listeners.and_then(|(listeners, of_datacenters)| {
            let consul = consul?.map(|consul| (consul, of_datacenters));
            let setup = (setup, sql, consul);
            serve(&mut node, setup, listeners, metrics, is_told, on_failure)
        });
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

fn prepare(consul: ConsulSetup) -> Result<PreparedConsul, StartError> {
    PreparedConsul::of(consul).map_err(|cause| StartError::Failed {
        doing: "starting Consul's datacenters",
        cause,
    })
}
