//! The smallest state machine that openraft's suite accepts. It keeps the last log id and the membership in memory, and no data.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{OptionalSend, RaftSnapshotBuilder, RaftTypeConfig, StoredMembership};

/// A clone is a snapshot builder: it has the state of that moment, and shares the current snapshot.
#[derive(Clone, Default)]
pub struct MemoryMachine<C: RaftTypeConfig> {
    state: SnapshotMetaOf<C>,
    snapshot: Arc<Mutex<Option<SnapshotMetaOf<C>>>>,
}

impl<C: RaftTypeConfig<R = ()>> RaftStateMachine<C> for MemoryMachine<C> {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let state = self.state.clone();
        Ok((state.last_log_id, state.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.state.last_log_id = Some(entry.log_id());
            if let Some(membership) = entry.get_membership() {
                self.state.last_membership =
                    StoredMembership::new(Some(entry.log_id()), membership);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>, (): ()) -> io::Result<()> {
        self.state = meta.clone();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, ()>>> {
        let meta = self.snapshot.lock().unwrap().clone();
        Ok(meta.map(|meta| Snapshot { meta, snapshot: () }))
    }
}

impl<C: RaftTypeConfig> RaftSnapshotBuilder<C> for MemoryMachine<C> {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, ()>> {
        let meta = self.state.clone();
        *self.snapshot.lock().unwrap() = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: () })
    }
}
