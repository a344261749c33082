//! The running parts of a node, and their end: when the node is stopped, when it is dropped, and when it does not come up as a whole.

use std::sync::Arc;

use multiraft::{Host, HostCore};
use tracing::warn;

use crate::health::Keeper;
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::reconciler::{Hosted, KeyspaceReconciler};
use crate::membership::publish::Publisher;
use crate::net::Network;
use crate::sharding::Sharding;
use crate::startup::pacer::Pacer;
use flotilla_keyspace::mvcc::{KvStateMachine, Store};
use flotilla_local::DataDir;
use flotilla_local::error::NodeError;

/// Ends in order, once, at the latest when it is dropped. Whoever holds parts of the node meets errors from then on.
pub(crate) struct Running {
    /// None once it has ended.
    pub(crate) host: Option<Host<KvStateMachine>>,
    /// Of the default keyspace.
    pub(crate) store: Arc<Store>,
    pub(crate) context: Arc<NodeContext>,
    /// The other keyspaces.
    pub(crate) hosted: Hosted,
    pub(crate) sharding: Sharding,
    pub(crate) pacer: Arc<Pacer>,
    pub(crate) network: Network,
    pub(crate) publisher: Option<Publisher>,
    pub(crate) reconciler: Option<KeyspaceReconciler>,
    pub(crate) keeper: Option<Keeper>,
}

impl Running {
    /// Finishes what is under way, makes the engine durable, closes the log.
    pub(crate) fn end(&mut self) -> Result<(), NodeError> {
        let Some(host) = self.host.take() else {
            return Ok(());
        };
        if let Some(keeper) = self.keeper.take() {
            keeper.stop();
        }
        self.pacer.release();
        self.context.engine.begin_close();
        // It begins groups, which the host must be there for.
        if let Some(reconciler) = self.reconciler.take() {
            reconciler.stop();
        }
        self.store.close();
        self.context.upkeep.stop();
        self.context.hasher.stop();
        self.hosted.stop();
        self.sharding.stop();
        // A file may have been deleted since the host's last check.
        let attached = self.context.check_attached();
        // Each is stopped whatever became of the others; the first failure is most often the cause of the rest.
        let groups = host.end().map_err(NodeError::Host);
        let engine = self.context.engine.close().map_err(NodeError::Engine);
        let host = groups.map(|groups| give_back(groups, &self.context));
        self.network.stop();
        if let Some(publisher) = self.publisher.take() {
            publisher.join();
        }
        self.context.upkeep.join();
        self.context.hasher.join();
        (self.context).close(host.and(attached.map_err(NodeError::Host)).and(engine))
    }
}

/// Takes from the log what the engine has durably, now that it has all that it will have.
fn give_back(mut groups: HostCore<KvStateMachine>, dir: &DataDir) {
    let compacted = (groups.compact()).and_then(|()| Ok(dir.drop_compacted_entries()?));
    if let Err(error) = compacted {
        // The next run does it; a log that failed says so when it is closed.
        warn!(%error, "cannot compact the log at shutdown; the next run compacts it");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            warn!(%error, "a dropped node did not shut down cleanly; acknowledged writes are in its log");
        }
    }
}
