//! A machine of Consul's kind that nothing happens to.

use std::collections::BTreeMap;
use std::fmt;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_engine::memory::MemoryEngine;
use flotilla_keyspace::consul::{Catalog, KeyQuery};
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::mvcc::{
    CommandOutput, CommandResult, KvOptions, KvStateMachine, LeaseInfo, Sinks, Store,
};
use flotilla_keyspace::watch::WatchHub;
use flotilla_proto::command::{Command, KeyspaceKind};
use prost::Message;
use raft_log::{Entry, EntryKind};
use raft_node::StateMachine;
use raft_node::core::Membership;

use super::client::LOCKS;
use super::restorer::finishes;
use crate::checkers::LockSafety;

/// See the module.
pub(crate) struct Reference {
    machine: KvStateMachine,
    store: Arc<Store>,
    locks: LockSafety,
    /// The leases that entries granted, each with its seconds.
    granted: BTreeMap<u64, Vec<(i64, i64)>>,
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reference").finish_non_exhaustive()
    }
}

impl Default for Reference {
    fn default() -> Self {
        let sinks = Sinks {
            events: Arc::new(WatchHub::new()),
            leases: Arc::new(Lessor::new()),
        };
        let (kind, engine) = (KeyspaceKind::Consul, Arc::new(MemoryEngine::new()));
        let opened = KvStateMachine::open(kind, engine, KvOptions::default(), sinks);
        let (machine, store) = opened.expect("an empty engine opens");
        Self {
            machine,
            store,
            locks: LockSafety::default(),
            granted: BTreeMap::new(),
        }
    }
}

impl Reference {
    /// Applies the next entry, and says what it must answer.
    ///
    /// # Panics
    /// When a lock is not as it must be.
    pub(crate) fn apply(&mut self, entry: &Entry) -> CommandOutput {
        let is_change = entry.kind == EntryKind::Config;
        let membership = is_change.then(|| Membership::decode(&entry.payload));
        let membership = membership.map(|decoded| decoded.expect("the log holds memberships"));
        let mut outputs = Vec::new();
        let entries = slice::from_ref(entry);
        (self.machine)
            .apply(entries, membership.as_ref(), &mut outputs)
            .expect("an engine in memory fails at nothing");
        let new = self.store.leases().into_iter();
        for lease in new.filter(|lease| lease.granted == entry.index) {
            let granted = self.granted.entry(entry.index.0).or_default();
            granted.push((lease.id, lease.ttl));
        }
        let command = Command::decode(entry.payload.clone()).ok();
        let op = command.and_then(|command| command.op);
        let locks = KeyQuery::Tree(Bytes::from_static(LOCKS));
        let locks = self.store.keys(&locks).expect("an engine in memory");
        let op = op.filter(|_| !is_change);
        let is_done = matches!(outputs.last(), Some(Ok(CommandResult::Consul(Ok(_)))));
        if is_done && op.as_ref().is_some_and(finishes) {
            self.locks = self.locks.restored();
        }
        let verdict =
            (self.locks).applied(entry.index.0, op.as_ref(), locks.entries, self.catalog());
        if let Err(text) = verdict {
            panic!("{text}");
        }
        outputs.pop().expect("each entry has an output")
    }

    /// The newest revision.
    #[must_use]
    pub(crate) fn revision(&self) -> i64 {
        self.store.revision()
    }

    /// The leases that there are.
    #[must_use]
    pub(crate) fn leases(&self) -> Vec<LeaseInfo> {
        self.store.leases()
    }

    /// The leases that an entry granted, each with its seconds.
    #[must_use]
    pub(crate) fn granted(&self, index: u64) -> &[(i64, i64)] {
        self.granted.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Nodes, services, checks and sessions.
    #[must_use]
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.store.catalog()
    }

    /// Locks that were taken, and sessions that ended while they held one.
    #[must_use]
    pub(crate) fn locks(&self) -> (u64, u64) {
        self.locks.seen()
    }
}
