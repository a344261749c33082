//! Replaces a keyspace by a snapshot's, and removes what it replaced. Driven by the state machine.
//!
//! The new state is written beside the old, under a generation of its own: the number of the snapshot's reference record,
//! which no other snapshot of the store ever has. One engine batch then makes it the state. What a crash leaves is the
//! old state with parts of a generation that nobody reads, or the new state with the old generation still there; either
//! is removed by a [`Sweep`], which an open begins that finds some. `docs/internals/durability.md` has the table of crash points.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use flotilla_machine::Tasks;
use raft_log::SnapshotRef;

use super::canonical::Installer;
use super::codec::{CATALOG, Keys, LATEST, LIVE, Meta, REVISION, TABLES, damaged};
use super::expiry::Expiry;
use super::size;
use super::snapshot::{Content, Generation};
use crate::consul::Catalog;
use crate::consul::apply::add_row;
use crate::mvcc::read::Read;
use crate::testing::{Bug, bug};
use flotilla_engine::{Change, Engine, EngineBatch, EngineError};

/// What a pair costs beside its bytes.
pub(crate) const PAIR_OVERHEAD_BYTES: usize = 64;

/// A snapshot that is being written beside the state.
pub(crate) struct Install {
    content: Content<Box<dyn std::io::Read + Send>>,
    rows: Installer,
    /// The generation may have rows of tables 2 and 3 from this key on.
    stale_from: Option<Bytes>,
    /// Under the new generation.
    pub(crate) keys: Keys,
    pub(crate) meta: Meta,
    /// The part of Consul's kind that is in memory as well. It grows with the steps, since to read it all at the end would hold up all groups
    /// of the host.
    pub(crate) catalog: Catalog,
}

impl Install {
    /// Begins. `keys` are those of the state now, `applied` is its meta record.
    pub(crate) fn begin(
        keys: Keys,
        applied: &Meta,
        snapshot: &SnapshotRef,
        content: Box<dyn std::io::Read + Send>,
        record_bytes_max: usize,
    ) -> Result<Self, EngineError> {
        let generation = u32::try_from(snapshot.number)
            .ok()
            .filter(|number| *number != 0 && *number < u32::MAX)
            .ok_or_else(|| damaged("a snapshot number is out of range"))?;
        if generation == keys.generation {
            return Err(damaged("a snapshot is already installed"));
        }
        let (mut content, mut meta) = Content::open(content)?;
        content.record_bytes_max = record_bytes_max;
        if (meta.index, meta.term) != (snapshot.index, snapshot.term) {
            return Err(damaged(
                "a snapshot's index or term does not match its reference",
            ));
        }
        if meta.index <= applied.index {
            return Err(damaged("a snapshot is not newer than the applied state"));
        }
        if meta.consul.is_some() != applied.consul.is_some() {
            return Err(damaged(
                "a snapshot belongs to a different kind of keyspace",
            ));
        }
        if bug(Bug::RestoreLowersIndex)
            && let Some(consul) = &mut meta.consul
        {
            consul.gone = 0;
        }
        (meta.generation, meta.bytes) = (generation, Some(0));

        meta.expiry = applied.expiry.map(|_| Expiry::after(meta.revision));
        let keys = Keys { generation, ..keys };
        Ok(Self {
            content,
            rows: Installer::default(),
            stale_from: Some(keys.first(REVISION)),
            keys,
            meta,
            catalog: Catalog::default(),
        })
    }

    /// Removes some rows of tables 2 and 3 that an earlier release wrote before it was stopped in this install. False if there are none. A
    /// whole revision record would stay beside its parts. The next open would convert table 3, and so overwrite newer versions.
    fn remove_stale(
        &mut self,
        engine: &dyn Engine,
        step_bytes: usize,
    ) -> Result<bool, EngineError> {
        let Some(from) = &self.stale_from else {
            return Ok(false);
        };
        let snapshot = engine.snapshot();
        let stale = [REVISION, LATEST]
            .map(|table| snapshot.scan(from.max(&self.keys.first(table)), &self.keys.end(table)));
        let stale = stale.into_iter().flatten();
        let stale = stale.take(1 + step_bytes / (2 * PAIR_OVERHEAD_BYTES));
        let deletes = stale.map(|pair| Ok((Bytes::copy_from_slice(&pair?.0), Change::Delete)));
        let changes: BTreeMap<_, _> = deletes.collect::<Result<_, EngineError>>()?;
        self.stale_from = changes.keys().next_back().cloned();
        if self.stale_from.is_some() {
            let mark = None;
            engine.write(EngineBatch { changes, mark })?;
        }
        Ok(self.stale_from.is_some())
    }

    /// Writes the next pairs, about so many bytes. True when there are no more.
    pub(crate) fn step(
        &mut self,
        engine: &dyn Engine,
        step_bytes: usize,
    ) -> Result<bool, EngineError> {
        if self.remove_stale(engine, step_bytes)? {
            return Ok(false);
        }
        let (mut changes, mut bytes) = (BTreeMap::new(), 0);
        let is_over = loop {
            if bytes >= step_bytes.max(1) {
                break false;
            }
            let Some((table, rest, record)) = self.content.next()? else {
                self.rows.finish()?;
                break true;
            };
            bytes += rest.len() + record.len() + PAIR_OVERHEAD_BYTES;
            let key = self.keys.with_rest(table, &rest);
            self.meta.grow(size::counted(table, &key, &record));
            if let Some(consul) = self.meta.consul
                && key.starts_with(&self.keys.epoch(CATALOG, consul.epoch))
            {
                add_row(&mut self.catalog, &key, &record)?;
            }
            self.rows.add(self.keys, (key, record), &mut changes)?;
        };
        if !changes.is_empty() {
            let mark = None;
            engine.write(EngineBatch { changes, mark })?;
        }
        Ok(is_over)
    }
}

enum Stage {
    /// Somebody may still read a generation that was replaced.
    Read,
    /// The engine drops the other generations; set when it is done.
    Dropping(Arc<AtomicBool>),
    /// What the engine has left goes key by key.
    Deleting,
}

/// Removes the generations that are not the state.
pub(crate) struct Sweep {
    stage: Stage,
}

impl Sweep {
    pub(crate) fn new() -> Self {
        Self { stage: Stage::Read }
    }

    /// For an open: none when there is nothing to remove.
    pub(crate) fn if_needed(
        engine: &Arc<dyn Engine>,
        keys: Keys,
    ) -> Result<Option<Self>, EngineError> {
        match leftovers(engine, keys, 1) {
            // The search reads the pages with the first and the last key, which an open does not need.
            Err(error) if error.is_table_damage() => Ok(None),
            found => Ok((!found?.is_empty()).then(Self::new)),
        }
    }

    /// True while the engine drops tables, and nothing new may be written where it does.
    pub(crate) fn is_dropping(&self) -> bool {
        matches!(&self.stage, Stage::Dropping(done) if !done.load(Ordering::Acquire))
    }

    /// Goes on for a bounded time. Some keys to remove, or none when nothing is left.
    pub(crate) fn step(
        &mut self,
        engine: &Arc<dyn Engine>,
        tasks: &Arc<dyn Tasks>,
        keys: Keys,
        replaced: &mut Vec<Generation>,
        budget: usize,
    ) -> Result<Option<Vec<Bytes>>, EngineError> {
        replaced.retain(|generation| Arc::strong_count(generation) > 1);
        match &self.stage {
            Stage::Read if !replaced.is_empty() => Ok(Some(Vec::new())),
            Stage::Read => {
                if leftovers(engine, keys, 1)?.is_empty() {
                    return Ok(None);
                }
                let done = Arc::new(AtomicBool::new(false));
                self.stage = Stage::Dropping(Arc::clone(&done));
                let task = drop_tables(Arc::clone(engine), keys, done);
                if tasks.run(task).is_err() {
                    // Keys one by one are as good, only slower.
                    self.stage = Stage::Deleting;
                }
                Ok(Some(Vec::new()))
            }
            Stage::Dropping(done) => {
                if done.load(Ordering::Acquire) {
                    self.stage = Stage::Deleting;
                }
                Ok(Some(Vec::new()))
            }
            Stage::Deleting => {
                let deletes = leftovers(engine, keys, budget)?;
                Ok(Some(deletes).filter(|deletes| !deletes.is_empty()))
            }
        }
    }
}

/// Sets the flag when it is dropped: a task that is given up must not hold the sweep.
struct Flag(Arc<AtomicBool>);

impl Drop for Flag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// The engine persists before it drops, so the batch that replaced the state is durable by then: no crash goes back to
/// a state whose tables are gone. The ranges include all future generations, so an install must write nothing until `done` is set.
fn drop_tables(
    engine: Arc<dyn Engine>,
    keys: Keys,
    done: Arc<AtomicBool>,
) -> flotilla_machine::Task {
    let done = Flag(done);
    Box::new(move || {
        for (from, to) in other_generations(keys) {
            if let Err(error) = engine.drop_range(&from, &to) {
                // The next write meets the same error and stops the member.
                tracing::error!(%error, "cannot drop the tables of a replaced state");
                break;
            }
        }
        drop(done);
    })
}

/// The ranges of all generations but the one that is the state.
fn other_generations(keys: Keys) -> impl Iterator<Item = (Bytes, Bytes)> {
    let tables = TABLES.map(|(table, _)| table).into_iter().chain([LIVE]);
    tables.flat_map(move |table| {
        let at = |generation| Keys { generation, ..keys }.first(table);
        [(at(0), keys.first(table)), (keys.end(table), at(u32::MAX))]
    })
}

fn leftovers(
    engine: &Arc<dyn Engine>,
    keys: Keys,
    keys_max: usize,
) -> Result<Vec<Bytes>, EngineError> {
    let snapshot = engine.snapshot();
    let mut found = Vec::new();
    for (from, to) in other_generations(keys) {
        for pair in snapshot.scan(&from, &to) {
            if found.len() >= keys_max {
                return Ok(found);
            }
            found.push(Bytes::copy_from_slice(&pair?.0));
        }
    }
    Ok(found)
}
