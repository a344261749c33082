//! Begins, opens and destroys the log of a range. Each call may wait for the disk.

use std::sync::Arc;

use multiraft::restore;
use raft_log::snapshot::SnapshotStore;
use raft_log::{Base, GroupId, HardState, Incarnation, Log, NodeId, Record, Term, WriteBatch};
use raft_node::StateMachine as _;
use raft_node::driver::Group;
use tracing::{info, warn};

use super::seam::{Beginning, Member};
use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{AFTER_SPLIT, MAP_GROUP, RangeMachine, RangeStore, marks};
use flotilla_keyspace::testing::{Bug, is_on};
use flotilla_local::config::LOG_BYTES;
use flotilla_local::error::NodeError;

/// Where the ranges of a member lie. Cheap to clone.
#[derive(Clone)]
pub struct Disk {
    /// The log of all groups.
    pub log: Log,
    /// Their states.
    pub engine: Arc<dyn Engine>,
    /// Their snapshots.
    pub snapshots: SnapshotStore,
    /// The member.
    pub member: Arc<dyn Member>,
}

impl Disk {
    /// Begins the logs of groups that have none. The engine has their marks durably by now.
    ///
    /// # Errors
    /// Of the disk. After one for want of space it can be called again.
    pub fn begin(&self, groups: &[(GroupId, Beginning)]) -> Result<(), NodeError> {
        let new = groups.iter();
        let new = new.filter(|(group, _)| self.log.group(*group).is_none());
        let notes: Vec<_> = new.clone().map(|(id, how)| (*id, Some(how))).collect();
        if notes.is_empty() {
            return Ok(());
        }
        self.member.note(&notes)?;
        let mut batch = WriteBatch::new();
        for (group, beginning) in new {
            for record in self.first_records(*group, beginning)? {
                batch.push(*group, record);
            }
        }
        Ok(self.log.write(batch)?)
    }

    fn first_records(&self, group: GroupId, how: &Beginning) -> Result<Vec<Record>, NodeError> {
        let (machine, _) = RangeMachine::open(Arc::clone(&self.engine), group)?;
        // Only the right half of a split has a state before it has a log.
        let applied = machine.applied();
        let base = Some((applied.index, applied.term)).filter(|at| *at == AFTER_SPLIT);
        let (index, term) = base.unwrap_or_default();
        let mut records = vec![Record::Compact(Base {
            index,
            term,
            creation: how.creation,
            membership: how.first.encode(),
        })];
        let mut state = HardState {
            term,
            vote: None,
            commit: index,
        };
        // This store may have held the range before, and has forgotten all that it promised then. So it follows no leader from before its
        // former replica was removed, and votes for nobody until it has the log again.
        if let Some(later) = how.later {
            if !is_on(Bug::ReturnedForgetsTerm) {
                (state.term, state.vote) = (Term(later.term), Some(NodeId(later.leader)));
            }
            let (number, guarded) = (later.number, true);
            records.push(Record::Incarnation(Incarnation { number, guarded }));
            if is_on(Bug::ReturnedUnguarded) {
                let guarded = false;
                records.push(Record::Incarnation(Incarnation { number, guarded }));
            }
        }
        records.extend((state.term > Term::ZERO).then_some(Record::HardState(state)));
        Ok(records)
    }

    /// Joins log and state of a group that has begun.
    ///
    /// # Errors
    /// They cannot be read, or do not fit together.
    pub fn open(
        &self,
        group: GroupId,
    ) -> Result<(Group<KvStateMachine>, Arc<RangeStore>), NodeError> {
        let (mut machine, store) = RangeMachine::open(Arc::clone(&self.engine), group)?;
        self.member.place_large_entries(&mut machine);
        let mut machine = KvStateMachine::Range(Box::new(machine));
        machine.read_keys_with(self.member.readers());
        if let Some(snapshot) = restore(&mut machine, &self.log, &self.snapshots, group)? {
            info!(%group, index = %snapshot.index, "restored the state from a snapshot");
        }
        let config = self.member.group_config(group)?;
        let mut joined = Group::open(group, config, self.log.clone(), machine)?;
        joined.keep_log_to(LOG_BYTES);
        if group == MAP_GROUP {
            joined.use_thrifty_rounds();
        }
        Ok((joined, store))
    }

    /// The same before the host runs, when the engine may be a new one without the group's mark.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_at_start(
        &self,
        group: GroupId,
    ) -> Result<(Group<KvStateMachine>, Arc<RangeStore>), NodeError> {
        let opened = self.open(group)?;
        marks::reserve(self.engine.as_ref(), group)?;
        Ok(opened)
    }

    /// Removes the snapshots and the notes of groups whose logs are gone durably.
    pub(super) fn forget(&self, groups: &[GroupId]) -> Result<(), NodeError> {
        for group in groups {
            if let Err(error) = self.snapshots.remove_group(*group) {
                warn!(%group, %error, "a snapshot could not be removed; the next start removes it");
            }
        }
        let notes: Vec<_> = groups.iter().map(|group| (*group, None)).collect();
        self.member.note(&notes)
    }
}
