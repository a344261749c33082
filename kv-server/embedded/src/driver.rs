//! The two drivers that can order the commands of a keyspace.
//!
//! A database starts on [`Local`], which needs no Raft. The first call that needs a node moves all keyspaces into a Raft host, where they stay
//! until the close: see `hosted.rs`. Stores, snapshots and watches do not notice.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flotilla_keyspace::mvcc::CommandOutput;
use flotilla_keyspace::{LocalKeyspace, LocalState, Replica, ScanPool};
use flotilla_local::{Local, LocalReplica};
use flotilla_machine::{HostError, Reply};
use raft_log::NodeId;

/// Reads that wait for a thread.
const SCANS_QUEUED_MAX: usize = 64;

/// The calls of a driver beyond those of a [`Replica`].
pub(crate) trait Driver: Send + Sync {
    /// Runs a command on this thread as far as it can, and waits for its outcome. Only here may a command start with the bit `forgets`,
    /// which the driver keeps or removes.
    fn commit(&self, payload: &Bytes) -> Result<CommandOutput, HostError>;

    /// As [`Replica::propose`], but it fails instead of passing the command to another leader.
    fn propose_here(&self, payload: Bytes, reply: Reply<CommandOutput>);

    /// As [`Replica::read_now`].
    fn is_fresh(&self) -> bool;

    /// Whether this member leads; `None` while nobody does.
    fn leads(&self) -> Option<bool>;

    /// Whether no other member has a replica, and so none can write.
    fn is_alone(&self) -> bool;

    /// Waits until no command that forgets is on its way. Only the lone driver has such commands.
    fn await_forgetting(&self) -> Result<(), HostError> {
        Ok(())
    }

    /// Compacts the log as far as the engine has persisted.
    fn shrink_log(&self) -> Result<(), HostError>;
}

pub(crate) struct Lone(pub(crate) Arc<Local>, pub(crate) LocalReplica);

impl Driver for Lone {
    fn commit(&self, payload: &Bytes) -> Result<CommandOutput, HostError> {
        self.0.commit(self.1.keyspace().group, payload)
    }

    fn propose_here(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        self.1.propose(payload, reply);
    }

    fn is_fresh(&self) -> bool {
        self.1.read_now()
    }

    fn leads(&self) -> Option<bool> {
        Some(true)
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn await_forgetting(&self) -> Result<(), HostError> {
        self.0.await_commit()
    }

    fn shrink_log(&self) -> Result<(), HostError> {
        self.0.shrink_log()
    }
}

/// A keyspace on one driver.
pub(crate) struct Driven {
    pub(crate) driver: Box<dyn Driver>,
    pub(crate) replica: Arc<dyn Replica>,
    /// The same as front ends have it.
    pub(crate) front_end: LocalKeyspace,
}

impl Driven {
    pub(crate) fn new(
        driver: Box<dyn Driver>,
        replica: Arc<dyn Replica>,
        member: NodeId,
        state: LocalState,
    ) -> Self {
        // Its thread starts with the first long read that is asked for in this way.
        let scans =
            ScanPool::start("flotilla-scan", 1, SCANS_QUEUED_MAX).expect("no thread is started");
        let front_end = LocalKeyspace::new(Arc::clone(&replica), member, state, Arc::new(scans));
        Self {
            driver,
            replica,
            front_end,
        }
    }
}

/// The drivers that a keyspace has had.
pub(crate) struct Route {
    first: Driven,
    /// Set by the hand-over. The first driver forwards the commands that still reach it.
    pub(crate) second: OnceLock<Driven>,
}

impl Route {
    pub(crate) fn new(first: Driven) -> Arc<Self> {
        Arc::new(Self {
            first,
            second: OnceLock::new(),
        })
    }

    /// The one place that chooses the driver.
    #[inline]
    pub(crate) fn current(&self) -> &Driven {
        self.second.get().unwrap_or(&self.first)
    }
}
