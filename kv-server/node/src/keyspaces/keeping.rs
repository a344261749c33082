//! The calls by which a program has a node keep and serve the keyspaces beside the default one.

use std::sync::Arc;

use crate::Node;
use crate::keyspaces::reconciler::{Event, KeyspaceReconciler, Parts, Serve, WantedKeyspace};
use flotilla_local::error::NodeError;
use flotilla_proto::command::KeyspaceKind;

impl Node {
    /// Keeps the keyspaces beside the default one: holds those of the cluster, and registers those that are wanted; `serve` is
    /// called with each of these once, when it is there. `on_failure` is called once when that cannot go on.
    pub fn keep_keyspaces(
        &mut self,
        wanted: Vec<WantedKeyspace>,
        serve: Serve,
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> Result<(), NodeError> {
        let parts = Parts {
            cluster: self.identity.cluster,
            context: Arc::clone(&self.context),
            handle: self.handle.clone(),
            store: Arc::clone(&self.keyspace.store),
            peers: Arc::clone(&self.peers),
            calls: Arc::clone(&self.calls),
            hosted: self.running.hosted.clone(),
            sharding: self.running.sharding.clone(),
        };
        let (events, received) = &mut self.others;
        let received = received.take().expect("keyspaces are kept once");
        let events = (events.clone(), received);
        let reconciler = KeyspaceReconciler::start(parts, events, (wanted, serve), on_failure);
        let dir = &self.config.data_dir;
        self.running.reconciler = Some(reconciler.map_err(|error| {
            NodeError::io(
                "cannot start the keyspace reconciler thread for",
                dir,
                error,
            )
        })?);
        Ok(())
    }

    /// Asks for one more of the keyspaces that [`Self::keep_keyspaces`] serves.
    pub fn want_keyspace(&self, kind: KeyspaceKind, wanted: WantedKeyspace) {
        // A node that stops serves nothing more.
        let _ = self.others.0.send(Event::Wanted(kind, wanted));
    }
}
