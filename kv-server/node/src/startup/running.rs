//! The running parts of a node, and their end: when the node is stopped, when it is dropped, and when it does not come up as a whole.

use std::sync::Arc;

use multiraft::{Host, HostCore};
use raft_log::Log;
use raft_log::vfs::RealFs;
use tracing::warn;

use crate::error::NodeError;
use crate::files::directory::check_attached;
use crate::health::{Events, Keeper};
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::reconciler::{Hosted, KeyspaceReconciler};
use crate::membership::peers::PeerBook;
use crate::membership::publish::Publisher;
use crate::net::Network;
use crate::sharding::Sharding;
use crate::startup::pacer::Pacer;
use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::{KvStateMachine, Store};

/// A log with more bytes of compacted entries, and no others, starts a new segment before it closes.
const COMPACTED_BYTES_MAX: u64 = 4 << 20;

/// Ends in order, once, at the latest when it is dropped. Whoever holds parts of the node meets errors from then on.
pub(crate) struct Running {
    /// None once it has ended.
    pub(crate) host: Option<Host<KvStateMachine>>,
    pub(crate) log: Log,
    pub(crate) engine: Arc<dyn Engine>,
    /// Of the default keyspace.
    pub(crate) store: Arc<Store>,
    pub(crate) context: Arc<NodeContext>,
    /// The other keyspaces.
    pub(crate) hosted: Hosted,
    pub(crate) sharding: Sharding,
    pub(crate) pacer: Arc<Pacer>,
    pub(crate) network: Network,
    pub(crate) peers: Arc<PeerBook>,
    pub(crate) publisher: Option<Publisher>,
    pub(crate) reconciler: Option<KeyspaceReconciler>,
    pub(crate) keeper: Option<Keeper>,
    pub(crate) events: Arc<Events>,
    /// The file system, if it tracks the node's files.
    pub(crate) tracked: Option<RealFs>,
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
        self.engine.begin_close();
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
        let attached = self.tracked.as_ref().map_or(Ok(()), check_attached);
        // Each is stopped whatever became of the others; the first failure is most often the cause of the rest.
        let groups = host.end().map_err(NodeError::Host);
        let engine = self.engine.close().map_err(NodeError::Engine);
        let host = groups.map(|groups| give_back(groups, &self.log));
        self.network.stop();
        if let Some(publisher) = self.publisher.take() {
            publisher.join();
        }
        self.context.upkeep.join();
        self.context.hasher.join();
        let log = self.log.close().map_err(NodeError::Log);
        let peers = self.peers.check_synced().map_err(NodeError::Identity);
        let ended = host
            .and(attached.map_err(NodeError::Host))
            .and(engine)
            .and(log)
            .and(peers);
        self.events.note(
            "stop",
            match &ended {
                Ok(()) => "stopped".to_owned(),
                Err(error) => format!("stopped after an error: {error}"),
            },
        );
        self.events.write();
        ended
    }
}

/// Takes from the log what the engine has durably, now that it has all that it will have.
fn give_back(mut groups: HostCore<KvStateMachine>, log: &Log) {
    let is_compacted =
        |id| (log.group(id)).is_none_or(|group| group.base.index == group.last_index);
    let compacted = groups.compact().and_then(|()| {
        // The log never removes its newest segment, and the next start would read all of it.
        let is_due = log.entry_bytes() > COMPACTED_BYTES_MAX
            && log.shortage().is_none()
            && log.groups().into_iter().all(is_compacted);
        if is_due {
            log.shrink()?;
        }
        Ok(())
    });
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
