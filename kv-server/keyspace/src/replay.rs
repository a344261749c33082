//! Rebuilds an etcd or Consul keyspace outside a running member, from a snapshot's content and the log entries after it.
//!
//! Entries go through the state machine itself, so the result has the revisions, leases and users that the cluster had.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Membership;
use flotilla_machine::SnapshotState;
use flotilla_machine::{StateMachine, TickContext};
use raft_log::{Entry, EntryKind, GroupId, Index, SnapshotRef, Term};

use crate::consul::{Document, Item, Kind};
use crate::state::backup::{BackupInfo, BackupSource};
use crate::state::canonical;
use crate::state::codec::{CATALOG, KEYSPACE, LATEST, LEASE, PREFIX, REVISION, TABLES, VERSION};
use crate::state::linear::LinearMachine;
pub use crate::state::log_entry::without_token;
use crate::state::new_cluster::NewCluster;
use crate::state::nobody::Nobody;
use crate::state::options::KvOptions;
use crate::state::snapshot::{Content, Pairs};
use crate::state::store::Store;
use crate::state::tables::keyspaces::record_of;
use flotilla_engine::Engine;
use flotilla_proto::command::KeyspaceKind;

/// Bytes of the epoch at the start of a catalog row's key.
const EPOCH_BYTES: usize = 4;

/// A keyspace in an engine of its own.
#[derive(Debug)]
pub struct Replay {
    machine: LinearMachine,
    store: Arc<Store>,
    tick: u64,
}

impl Replay {
    /// Loads a snapshot's content into an empty engine.
    ///
    /// # Errors
    /// Of the engine and the reader, or the content is not of this kind, index and term.
    pub fn open(
        engine: Arc<dyn Engine>,
        kind: KeyspaceKind,
        (index, term): (Index, Term),
        content: Box<dyn Read + Send>,
    ) -> io::Result<Self> {
        let options = KvOptions {
            group: GroupId(1),
            compaction_step: 16_384,
            ..KvOptions::default()
        };
        let opened = LinearMachine::open(kind, engine, options, Nobody::sinks());
        let (mut machine, store) = opened.map_err(io::Error::other)?;
        store.limit_responses();
        let snapshot = SnapshotRef {
            index,
            term,
            number: 1,
            content_len: 0,
            content_crc: 0,
            membership: Bytes::new(),
        };
        (machine.begin_install(&snapshot, content)).map_err(io::Error::other)?;
        while !machine.install_step().map_err(io::Error::other)? {}
        Ok(Self {
            machine,
            store,
            tick: 0,
        })
    }

    /// The index and the term of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> (Index, Term) {
        let applied = self.machine.applied();
        (applied.index, applied.term)
    }

    /// The revision, or the index of a Consul datacenter.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.store.revision()
    }

    /// Summarizes the state as the reader of a backup file does, without the file's length and hash.
    ///
    /// # Errors
    /// Of the engine.
    pub fn inspect(&self, source: BackupSource) -> io::Result<BackupInfo> {
        let state = self.store.open().map_err(io::Error::other)?;
        let count = |table| {
            let mut rows =
                canonical::rows(&state.snapshot, state.keys, state.meta.expired(), table);
            let count = rows.try_fold(0, |count: u64, row| row.map(|_| count + 1));
            count.map_err(io::Error::other)
        };
        Ok(BackupInfo {
            index: state.meta.index,
            term: state.meta.term,
            revision: state.meta.revision,
            compact_revision: state.meta.compact,
            keys: count(LATEST)?,
            versions: count(VERSION)?,
            leases: count(LEASE)?,
            ..BackupInfo::empty(source, 0)
        })
    }

    /// Applies the entries that follow [`Self::applied`], and removes the history that they compact.
    ///
    /// # Errors
    /// Of the engine, or an entry cannot be decoded.
    pub fn apply(&mut self, entries: &[Entry]) -> io::Result<()> {
        // The machine takes one change of the members at a time.
        for run in entries.split_inclusive(|entry| entry.kind == EntryKind::Config) {
            let change = run.last().filter(|entry| entry.kind == EntryKind::Config);
            let members = change.map(|entry| Membership::decode(&entry.payload));
            let members = members.transpose().map_err(io::Error::other)?;
            let applied = self.machine.apply(run, members.as_ref(), &mut Vec::new());
            applied.map_err(io::Error::other)?;
        }
        // A deadline in the future means that the disk is full, which the next write reports.
        while self.machine.next_deadline() == Some(self.tick + 1) {
            self.tick += 1;
            let (tick, leading) = (self.tick, None);
            (self.machine).tick(TickContext { tick, leading }, &mut Vec::new());
            if let Some(failure) = self.machine.take_failure() {
                return Err(io::Error::other(failure));
            }
        }
        Ok(())
    }

    /// Writes the state as the content of a snapshot for a new group, without the members, alarms and keyspaces of the old cluster.
    ///
    /// # Errors
    /// Of the engine and the writer.
    pub fn write_restored(&self, new: &NewCluster, out: &mut dyn Write) -> io::Result<()> {
        let state = self.store.open().map_err(io::Error::other)?;
        let mut meta = state.meta.clone();
        new.change.apply(&mut meta);
        let mut pairs = Pairs::begin(&meta, out)?;
        let registered: BTreeMap<_, _> = new.keyspaces.iter().map(|one| (&one.name, one)).collect();
        for (table, kind) in TABLES {
            for (name, keyspace) in registered.iter().filter(|_| table == KEYSPACE) {
                pairs.add(table, name.as_bytes(), &record_of(keyspace))?;
            }
            if !kind.is_restored() {
                continue;
            }
            if table == REVISION {
                pairs.add_revisions(&state.snapshot, state.keys, state.meta.expired())?;
                continue;
            }
            for row in canonical::rows(&state.snapshot, state.keys, state.meta.expired(), table) {
                let (key, record) = row.map_err(io::Error::other)?;
                let key = &key[PREFIX..];
                let passed_on = (table == CATALOG).then(|| pass_on(key, &record, &new.successors));
                pairs.add(
                    table,
                    key,
                    passed_on.flatten().as_deref().unwrap_or(&record),
                )?;
            }
        }
        pairs.end()
    }
}

/// The kind of a snapshot's content, and the index and term of its last entry.
///
/// # Errors
/// Of the reader, or it is no such content.
pub fn describe(content: impl Read) -> io::Result<(KeyspaceKind, (Index, Term))> {
    let (_, meta) = Content::open(content).map_err(io::Error::other)?;
    Ok((meta.kind(), (meta.index, meta.term)))
}

/// The record that gives a member's node to its successor; none for any other row of the catalog.
fn pass_on(key: &[u8], record: &[u8], successors: &BTreeMap<u64, u64>) -> Option<Vec<u8>> {
    let Item::Document(document) = Item::decode(key.get(EPOCH_BYTES..)?, record)? else {
        return None;
    };
    let member = document.body[..].try_into().ok();
    let member = u64::from_be_bytes(member.filter(|_| document.kind() == Kind::Member)?);
    let document = Document {
        body: Bytes::copy_from_slice(&successors.get(&member)?.to_be_bytes()),
        ..Document::clone(&document)
    };
    Some(Item::Document(Arc::new(document)).record())
}
