//! The leader's maintenance of a Consul keyspace.

use std::sync::Arc;

use tracing::{debug, info, warn};

use super::Rounds;
use crate::keyspaces::datacenter;
use flotilla_keyspace::consul::{self, Operation, Operations};
use flotilla_proto::command::{KeyspaceKind, command::Op};

impl Rounds {
    /// Tells a datacenter that is led here which members and client agents are silent, and cleans up behind archives.
    pub(super) fn look_after_datacenter(&mut self) {
        if self.parts.kind != KeyspaceKind::Consul || self.proposals.is_open() {
            return;
        }
        let store = Arc::clone(&self.parts.store);
        // Taken before the status, so that each member in it is one by then.
        let catalog = store.catalog();
        let status = self.status();
        let now = self.begun.elapsed();
        let leading = (status.leader == Some(status.node)).then_some(status.term);
        if leading.is_some() && self.parts.lessor.agents().is_delayed(&status) {
            return;
        }
        let expired = self.parts.lessor.agents().poll(now, leading, &catalog);
        if leading.is_none() {
            return;
        }
        if !expired.is_empty() {
            info!(
                operations = expired.len(),
                "marking silent client agents as failed, or removing them"
            );
            // The proposal may take long, so the rest waits for the next round.
            return self.change_datacenter(expired);
        }
        let handle = &self.parts.replica.handle;
        let found = datacenter::judge(&catalog, &status, |id| handle.silent_for(id));
        let judged = self.findings.take(now, status.term, found);
        if !judged.is_empty() {
            self.change_datacenter(judged);
        }
        let (filled, has_leftovers) = (store.unfinished_restore(), store.has_leftovers());
        // A step of a restore has an entry of its own.
        if let Some(step) = self.restores.clean(now, filled, has_leftovers) {
            self.change_datacenter(vec![step]);
        }
    }

    fn change_datacenter(&mut self, ops: Vec<consul::Op>) {
        let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
        let operations = operations.collect();
        match self.propose(Op::Consul(Operations { operations })) {
            Ok(Ok(_)) => debug!("updated member nodes or archive rows in a datacenter"),
            Ok(Err(error)) => {
                warn!(%error, "maintenance of a datacenter failed; retrying")
            }
            Err(error) => {
                debug!(%error, "maintenance of a datacenter failed; retrying")
            }
        }
    }
}
