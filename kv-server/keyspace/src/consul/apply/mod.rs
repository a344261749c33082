//! Keyspaces of Consul's kind: what the state machine does with their commands.
//!
//! The keys are in the engine; everything else is in memory too, as a [`Catalog`], which is published once the batch is visible. An
//! entry is [`Work`](work::Work) on top of the batch: it joins the batch if nothing in it was refused, and leaves no trace otherwise. Whatever it
//! changes has one index, which is the revision after it.
//!
//! Each member applies an entry by itself, and all have to come to the same. So the bounds of what is taken here are part of the form: one
//! that changes needs a level of its own, see `levels` of the node.
//!
//! An etcd keyspace has none of this: its table is empty, and reads nothing.

mod commands;
mod documents;
mod keys;
mod preview;
mod published;
mod read;
mod registry;
mod restore;
pub(crate) mod salvage;
mod sessions;
mod work;

use std::sync::Arc;

use bytes::Bytes;
use raft_log::Index;

use crate::consul::{Catalog, Change, Item};
use crate::mvcc::read::Read;
use crate::state::codec::{CATALOG, Keys, Meta, PREFIX, damaged};
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::tables::table::{Audience, Table};
use flotilla_engine::EngineError;

pub(crate) use preview::preview;
pub(crate) use published::Published;

/// Bytes of the epoch, with which what follows the prefix of a key begins.
const EPOCH: usize = 4;

/// The bytes that the rows of a catalog take at most: all of them are in memory.
const CATALOG_BYTES_MAX: u64 = 256 << 20;

/// The table, as the state machine keeps it; empty in a keyspace of another kind.
#[derive(Clone, Default)]
pub(crate) struct Consul(Option<Box<State>>);

#[derive(Clone, Default)]
struct State {
    catalog: Catalog,
    /// What happened since it was told.
    news: Vec<Change>,
    /// Something in the catalog changed since it was published.
    is_changed: bool,
    /// Somebody was told of the state at a former load.
    was_told: bool,
    /// The catalog that the next load finds.
    prepared: Option<Catalog>,
    /// The catalog of an archive that is being restored.
    filling: Option<Catalog>,
    /// No row of a former epoch is left up to here. Each member may find this out anew.
    swept: Bytes,
    /// Behind it some may be left.
    has_leftovers: bool,
    /// The entry that wrote last to the epoch of an archive; zero while that has nothing.
    filled: Index,
}

impl Consul {
    /// Whether the keyspace is of this kind.
    pub(crate) fn is_kept(&self) -> bool {
        self.0.is_some()
    }

    /// Returns to the published state, without waking blocking queries.
    pub(crate) fn roll_back(&mut self, state: &Opened, store: &Store) -> Result<(), EngineError> {
        self.prepare(Catalog::clone(&store.consul().catalog()));
        self.load(&state.snapshot, state.keys, &state.meta)?;
        if let Some(state) = &mut self.0 {
            state.news.clear();
        }
        Ok(())
    }

    /// Names the catalog that the next [`Table::load`] finds, so that it need not read all rows at once.
    pub(crate) fn prepare(&mut self, catalog: Catalog) {
        if let Some(state) = &mut self.0 {
            state.prepared = Some(catalog);
        }
    }
}

impl Table for Consul {
    fn load(&mut self, read: &dyn Read, keys: Keys, meta: &Meta) -> Result<(), EngineError> {
        let mut former = self.0.take();
        let prepared = former.as_mut().and_then(|former| former.prepared.take());
        let Some(consul) = meta.consul else {
            return Ok(());
        };
        let mut state = Box::new(State {
            was_told: former.is_some_and(|former| former.was_told),
            is_changed: true,
            ..State::default()
        });
        state.catalog = match prepared {
            Some(catalog) => catalog,
            None => catalog(read, keys, consul.epoch)?,
        };
        if consul.filling != 0 {
            state.filling = Some(catalog(read, keys, consul.filling)?);
        }
        state.look_for_leftovers(read, keys, meta)?;
        state.catalog.floor = consul.floor;
        state.catalog.index = meta.revision.unsigned_abs();
        if state.was_told {
            // Nobody knows what lies between.
            let (index, topics) = (state.catalog.index, None);
            state.news.push(Change { index, topics });
        }
        self.0 = Some(state);
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        let Some(state) = &mut self.0 else {
            return;
        };
        if std::mem::take(&mut state.is_changed) {
            let catalog = Arc::new(state.catalog.clone());
            audience.store.consul().set_catalog(catalog);
        }
        let restores = &audience.store.consul().restores;
        restores.tell(state.filled, state.has_leftovers);
        let changes = audience.store.changes();
        if !std::mem::replace(&mut state.was_told, true) {
            changes.begin(state.catalog.index);
        }
        if !state.news.is_empty() {
            changes.publish(state.news.drain(..));
        }
    }
}

/// The catalog of an epoch, from its rows.
fn catalog(read: &dyn Read, keys: Keys, epoch: u32) -> Result<Catalog, EngineError> {
    let mut catalog = Catalog::default();
    let (from, to) = (keys.epoch(CATALOG, epoch), keys.epoch(CATALOG, epoch + 1));
    for pair in read.scan(&from, &to) {
        let (key, record) = pair?;
        add_row(&mut catalog, &key, &record)?;
    }
    Ok(catalog)
}

/// Adds a row, as the engine has it, to a catalog that does not have it.
pub(crate) fn add_row(catalog: &mut Catalog, key: &[u8], record: &[u8]) -> Result<(), EngineError> {
    catalog.bytes += (key.len() + record.len()) as u64;
    let item = key.get(PREFIX + EPOCH..);
    let item = item.and_then(|name| Item::decode(name, record));
    catalog.put(item.ok_or_else(|| damaged("a row of the catalog cannot be read"))?);
    Ok(())
}
