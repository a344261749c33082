//! The `Storage` of raft-rs on `raft-log`. Copy this file; it needs the crates `raft`, `protobuf` and `raft-log`.
//!
//! A Ready loop calls [`LogStorage::save_ready`] before it sends the persisted messages, and [`LogStorage::set_conf_state`] after it
//! applies a configuration change. Each write is one batch, and is on disk when the call returns. The commit index of a `LightReady`
//! need not be saved, unless the state machine keeps an applied index of its own on disk.
//!
//! | raft-rs | in the log |
//! |---|---|
//! | entry, with its type and context | the payload, as protobuf |
//! | hard state | `Record::HardState` |
//! | conf state and the index of its change | `Base::membership` |
//! | newest snapshot | the only entry of a second group, so that one batch replaces both snapshot and entries |
//!
//! A snapshot may therefore take 64 MiB. For a larger state, put the name of a file into its data. So may an entry, and all of a
//! `Ready` may take 256 MiB. Keep `max_uncommitted_size`, and `max_size_per_msg` times `max_inflight_msgs`, below that.

use protobuf::Message;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Ready, Result, Storage, StorageError};
use raft_log::{Base, EntryKind, GroupId, GroupInfo, Index, Log, NodeId, Record, Term, WriteBatch};

/// The storage of one Raft node. Many of them can share a [`Log`], each with two groups of its own.
#[derive(Debug)]
pub struct LogStorage {
    log: Log,
    group: GroupId,
    snapshots: GroupId,
}

impl LogStorage {
    /// Opens the storage whose entries are in `group` and whose snapshot is in `snapshots`, and creates missing groups.
    ///
    /// A new cluster then calls [`LogStorage::set_conf_state`] with index 0 and its first voters.
    pub fn open(log: Log, group: GroupId, snapshots: GroupId) -> Result<Self> {
        assert_ne!(group, snapshots, "snapshots need a group of their own");
        let mut batch = WriteBatch::new();
        for id in [group, snapshots] {
            if log.group(id).is_none() {
                batch.push(id, Record::Compact(Base::default()));
            }
        }
        if !batch.is_empty() {
            log.write(batch).map_err(other)?;
        }
        Ok(Self {
            log,
            group,
            snapshots,
        })
    }

    /// Saves the snapshot, the entries and the hard state of a `Ready` atomically, with one write.
    pub fn save_ready(&mut self, ready: &Ready) -> Result<()> {
        let mut batch = WriteBatch::new();
        if !ready.snapshot().is_empty() {
            self.push_restore(&mut batch, ready.snapshot())?;
        }
        self.push_entries(&mut batch, ready.entries())?;
        if let Some(state) = ready.hs() {
            self.push_hard_state(&mut batch, state);
        }
        self.write(batch)
    }

    /// Appends entries. They replace all entries from their first index on.
    pub fn append(&mut self, entries: &[Entry]) -> Result<()> {
        let mut batch = WriteBatch::new();
        self.push_entries(&mut batch, entries)?;
        self.write(batch)
    }

    /// Saves the hard state. The log refuses a lower term, and a second vote in one term.
    pub fn set_hard_state(&mut self, state: &HardState) -> Result<()> {
        let mut batch = WriteBatch::new();
        self.push_hard_state(&mut batch, state);
        self.write(batch)
    }

    /// Saves the configuration that results from the applied entry at `index`.
    pub fn set_conf_state(&mut self, index: u64, state: &ConfState) -> Result<()> {
        let info = self.info(self.group)?;
        let mut batch = WriteBatch::new();
        self.push_commit(&mut batch, &info, index)?;
        let membership = encode_conf(index, state)?.into();
        batch.push(
            self.group,
            Record::Compact(Base {
                membership,
                ..info.base
            }),
        );
        self.write(batch)
    }

    /// The index of the saved configuration. A node that applies entries again after a restart must skip the configuration changes
    /// up to this index, because it starts with their result.
    pub fn conf_index(&self) -> Result<u64> {
        Ok(decode_conf(&self.info(self.group)?.base.membership)?.0)
    }

    /// Saves a snapshot of this node's state machine, for followers and for a restart. It keeps all entries.
    pub fn save_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        let mut batch = WriteBatch::new();
        self.push_commit(
            &mut batch,
            &self.info(self.group)?,
            snapshot.get_metadata().index,
        )?;
        self.push_snapshot(&mut batch, snapshot)?;
        self.write(batch)
    }

    /// Replaces all entries and the configuration with a snapshot from the leader.
    pub fn apply_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        let mut batch = WriteBatch::new();
        self.push_restore(&mut batch, snapshot)?;
        self.write(batch)
    }

    /// The newest snapshot that was saved or applied.
    pub fn last_snapshot(&self) -> Result<Option<Snapshot>> {
        let info = self.info(self.snapshots)?;
        let range = info.base.index.next()..info.last_index.next();
        let stored = self
            .log
            .entries(self.snapshots, range, usize::MAX)
            .map_err(other)?;
        let decoded = stored
            .last()
            .map(|entry| Snapshot::parse_from_bytes(&entry.payload));
        Ok(decoded.transpose()?)
    }

    /// Discards the entries before `first_index`, which must have been applied. Save a snapshot that covers them first: a slow
    /// follower cannot catch up without one.
    pub fn compact(&mut self, first_index: u64) -> Result<()> {
        let info = self.info(self.group)?;
        let index = Index(first_index).prev();
        if index <= info.base.index {
            return Ok(());
        }
        let term = Term(self.term(index.0)?);
        let mut batch = WriteBatch::new();
        self.push_commit(&mut batch, &info, index.0)?;
        batch.push(
            self.group,
            Record::Compact(Base {
                index,
                term,
                ..info.base
            }),
        );
        self.write(batch)
    }

    fn push_entries(&self, batch: &mut WriteBatch, entries: &[Entry]) -> Result<()> {
        if !entries.is_empty() {
            let entries = entries.iter().map(encode_entry).collect::<Result<_>>()?;
            batch.push(self.group, Record::Entries(entries));
        }
        Ok(())
    }

    fn push_hard_state(&self, batch: &mut WriteBatch, state: &HardState) {
        let state = raft_log::HardState {
            term: Term(state.term),
            vote: (state.vote != raft::INVALID_ID).then_some(NodeId(state.vote)),
            commit: Index(state.commit),
        };
        batch.push(self.group, Record::HardState(state));
    }

    /// Raises the saved commit index to an applied index: raft-rs panics at start if it lies below the snapshot or the first entry.
    fn push_commit(&self, batch: &mut WriteBatch, info: &GroupInfo, applied: u64) -> Result<()> {
        let commit = Index(applied);
        if commit > info.last_index {
            return Err(StorageError::Unavailable.into());
        }
        if commit > info.hard_state.commit {
            let state = raft_log::HardState {
                commit,
                ..info.hard_state
            };
            batch.push(self.group, Record::HardState(state));
        }
        Ok(())
    }

    fn push_snapshot(&self, batch: &mut WriteBatch, snapshot: &Snapshot) -> Result<()> {
        // The entry has the snapshot's index as its term, so that comparing two snapshots needs no read.
        let term = Term(snapshot.get_metadata().index);
        let info = self.info(self.snapshots)?;
        if term < info.last_term {
            return Err(StorageError::SnapshotOutOfDate.into());
        }
        let base = Base {
            index: info.last_index,
            term: info.last_term,
            ..info.base
        };
        let entry = raft_log::Entry {
            index: info.last_index.next(),
            term,
            kind: EntryKind::Normal,
            payload: snapshot.write_to_bytes()?.into(),
        };
        batch.push(self.snapshots, Record::Compact(base));
        batch.push(self.snapshots, Record::Entries(vec![entry]));
        Ok(())
    }

    fn push_restore(&self, batch: &mut WriteBatch, snapshot: &Snapshot) -> Result<()> {
        let (info, meta) = (self.info(self.group)?, snapshot.get_metadata());
        let (index, term) = (Index(meta.index), Term(meta.term));
        if index < info.base.index {
            return Err(StorageError::SnapshotOutOfDate.into());
        }
        self.push_snapshot(batch, snapshot)?;
        // Entries after the snapshot may be of another history, and a new base alone would keep them.
        batch.push(self.group, Record::Truncate(info.base.index.next()));
        let membership = encode_conf(meta.index, meta.get_conf_state())?.into();
        let base = Base {
            index,
            term,
            membership,
            ..info.base
        };
        batch.push(self.group, Record::Compact(base));
        let mut state = raft_log::HardState {
            commit: index,
            ..info.hard_state
        };
        if term > state.term {
            (state.term, state.vote) = (term, None);
        }
        batch.push(self.group, Record::HardState(state));
        Ok(())
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        self.log.write(batch).map_err(other)
    }

    fn info(&self, group: GroupId) -> Result<GroupInfo> {
        let info = self.log.group(group);
        info.ok_or_else(|| other(format!("group {group} was destroyed")))
    }
}

impl Storage for LogStorage {
    fn initial_state(&self) -> Result<RaftState> {
        let info = self.info(self.group)?;
        let state = HardState {
            term: info.hard_state.term.0,
            vote: info.hard_state.vote.map_or(raft::INVALID_ID, |node| node.0),
            commit: info.hard_state.commit.0,
            ..HardState::default()
        };
        Ok(RaftState::new(state, decode_conf(&info.base.membership)?.1))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low < self.first_index()? {
            return Err(StorageError::Compacted.into());
        }
        let bytes_max = max_size.into().and_then(|max| usize::try_from(max).ok());
        let bytes_max = bytes_max.unwrap_or(usize::MAX);
        let (mut entries, mut bytes, mut next) = (Vec::new(), 0, Index(low));
        // The log counts an overhead for each entry and raft-rs does not, so one read may return too few.
        while next < Index(high) {
            let budget = bytes_max.saturating_sub(bytes);
            for stored in self
                .log
                .entries(self.group, next..Index(high), budget)
                .map_err(other)?
            {
                bytes += stored.payload.len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(Entry::parse_from_carllerche_bytes(&stored.payload)?);
                next = stored.index.next();
            }
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        match self.log.term_at(self.group, Index(index)) {
            Some(term) => Ok(term.0),
            None if index < self.first_index()? => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.info(self.group)?.base.index.next().0)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.info(self.group)?.last_index.0)
    }

    /// The leader retries until the application has saved a snapshot that is recent enough and has the follower as a member.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let index_min = request_index.max(self.first_index()? - 1);
        let usable = self.last_snapshot()?.filter(|snapshot| {
            let meta = snapshot.get_metadata();
            let conf = meta.get_conf_state();
            let members = [&conf.voters, &conf.learners, &conf.voters_outgoing];
            meta.index >= index_min && members.iter().any(|ids| ids.contains(&to))
        });
        usable.ok_or(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

fn encode_entry(entry: &Entry) -> Result<raft_log::Entry> {
    Ok(raft_log::Entry {
        index: Index(entry.index),
        term: Term(entry.term),
        kind: match entry.entry_type {
            EntryType::EntryNormal => EntryKind::Normal,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Config,
        },
        payload: entry.write_to_bytes()?.into(),
    })
}

fn encode_conf(index: u64, state: &ConfState) -> Result<Vec<u8>> {
    Ok([&index.to_le_bytes()[..], &state.write_to_bytes()?].concat())
}

fn decode_conf(bytes: &[u8]) -> Result<(u64, ConfState)> {
    match bytes.split_first_chunk() {
        Some((index, state)) => Ok((
            u64::from_le_bytes(*index),
            ConfState::parse_from_bytes(state)?,
        )),
        None if bytes.is_empty() => Ok((0, ConfState::default())),
        None => Err(other("the group's base holds no conf state of raft-rs")),
    }
}

fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    StorageError::Other(error.into()).into()
}
