//! An open database for clients of etcd.

use std::fmt;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;

use flotilla_etcd::server::ServerHandle;
use flotilla_node::NodeError;
use flotilla_node::testing::{Bug, is_on};
use kv_server::assembly::{FrontSetup, StartError, serve_front};
use raft_log::log::EagerSyncs;

use crate::ranged::ranges;
use crate::shared::Shared;
use crate::{Db, Error, ErrorKind, Result};

/// As the node has it: milliseconds without a leader until a member campaigns.
const ELECTION_MS: u64 = 1_000;

/// Serves a database to clients of etcd, until it is dropped. The database stays open for as long.
#[must_use = "dropping this stops the server"]
pub struct Server {
    /// None once it has ended.
    handle: Option<ServerHandle>,
    /// Clients of etcd and PostgreSQL rely on durable writes.
    _syncs: Option<EagerSyncs>,
    /// The last to go.
    _shared: Arc<Shared>,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Server({})", self.address())
    }
}

impl Db {
    /// Serves this database to clients of etcd, in any language: they read and write the same keys, while the program goes on. Port
    /// 0 stands for one that is free. An address that other machines reach is refused while the database has no users; see
    /// [`Db::serve_to_all`]. The default database also serves the ranged keyspaces of the directory. With the feature `sql`
    /// it serves its SQL databases to PostgreSQL's clients. While it has authentication enabled, a database without users of its own
    /// admits only its root.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let server = db.serve("127.0.0.1:0")?;
    /// println!("etcdctl --endpoints {} get --prefix ''", server.address());
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for such an address, and one that cannot be listened on.
    pub fn serve(&self, address: impl ToSocketAddrs) -> Result<Server> {
        let socket = bind(address)?;
        let address = socket.local_addr().map_err(unusable)?;
        if !address.ip().is_loopback() && !self.store().auth_enabled() {
            let text = format!(
                "{address} is reachable from other machines, and authentication is disabled: enable it, listen on 127.0.0.1, or call \
                 `serve_to_all`"
            );
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        self.serve_on(socket)
    }

    /// As [`Db::serve`], also where everybody who reaches the address may read and write.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an address that cannot be listened on.
    pub fn serve_to_all(&self, address: impl ToSocketAddrs) -> Result<Server> {
        self.serve_on(bind(address)?)
    }

    fn serve_on(&self, socket: TcpListener) -> Result<Server> {
        // Also under the CORRUPT alarm, which an operator clears through this server.
        self.shared().check_writable()?;
        self.catch_up()?;
        let shared = self.with_ranges()?;
        let name = shared.keyspaces().name_of(self.keyspace_parts());
        let front = shared.with_node(|node| Ok(crate::hosted::front_of(node, &name)))?;
        shared.with_node(|node| Ok(node.check_may_serve()?))?;
        let syncs = shared.log.sync_eagerly().map_err(NodeError::Log)?;
        let served = serve_front(
            front,
            &shared.with_node(|node| Ok(node.front()))?,
            (
                ranges(&shared)?,
                shared.with_node(|node| Ok(node.backups()))?,
            ),
            vec![socket.into()],
            FrontSetup::default(),
            ELECTION_MS,
        );
        let failed = |error: StartError| Error::new(ErrorKind::Failed, error.to_string());
        Ok(Server {
            handle: Some(served.map_err(failed)?),
            _syncs: (!is_on(Bug::ServingDefersSyncs)).then_some(syncs),
            _shared: shared,
        })
    }
}

fn unusable(error: std::io::Error) -> Error {
    Error::new(
        ErrorKind::Invalid,
        format!("cannot listen on the address: {error}"),
    )
}

fn bind(address: impl ToSocketAddrs) -> Result<TcpListener> {
    TcpListener::bind(address).map_err(unusable)
}

impl Server {
    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        let handle = self.handle.as_ref().expect("it is taken when it ends");
        handle.local_addrs()[0]
    }

    /// Ends it: calls under way are finished, and watches are cut.
    pub fn stop(self) {}
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.shutdown();
        }
    }
}
