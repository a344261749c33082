//! Cuts and installs the snapshots of a linear keyspace, and removes the rows that are no part of its state any more.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::ApplyError;
use flotilla_machine::{Cut, SnapshotState};
use raft_log::SnapshotRef;

use super::{Inlining, LinearMachine};
use crate::state::codec::DRAFT;
use crate::state::draft::DraftKeys;
use crate::state::install::{Install, Sweep};
use crate::state::snapshot::KvCut;
use crate::testing::{Bug, bug};
use flotilla_engine::{Change, EngineBatch, EngineError};

impl LinearMachine {
    fn kv_cut(&self) -> KvCut {
        KvCut {
            _generation: self.audience.store.generation(),
            snapshot: self.engine.snapshot(),
            keys: self.keys,
            meta: self.meta.clone(),
        }
    }

    pub(super) fn write(&mut self, changes: BTreeMap<Bytes, Change>) -> Result<(), EngineError> {
        let mark = Some(self.meta.mark(self.options.group));
        self.engine.write(EngineBatch { changes, mark })
    }

    /// One bounded step of removing what a snapshot replaced, or what an install left that was cut short.
    pub(super) fn sweep_step(&mut self) -> Result<(), EngineError> {
        let Some(sweep) = self.sweep.as_mut().filter(|_| self.install.is_none()) else {
            return Ok(());
        };
        let budget = self.options.compaction_step.max(1);
        let deletes = sweep.step(
            &self.engine,
            &self.tasks,
            self.keys,
            &mut self.replaced,
            budget,
        )?;
        match deletes {
            Some(deletes) if deletes.is_empty() => Ok(()),
            Some(deletes) => {
                let deletes = deletes.into_iter().map(|key| (key, Change::Delete));
                self.write(deletes.collect())
            }
            None => {
                self.sweep = None;
                Ok(())
            }
        }
    }

    /// Makes a snapshot that is written as a whole the state, in one engine batch, and tells everybody.
    fn replace(&mut self, install: Install) -> Result<(), EngineError> {
        let Install {
            keys,
            meta,
            catalog,
            ..
        } = install;
        let snapshot = self.engine.snapshot();
        let duplicates = std::mem::take(&mut self.tables.duplicates);
        self.tables.consul.prepare(catalog);
        self.tables.load(&snapshot, keys, &meta)?;
        if bug(Bug::InstallKeepsDuplicates) {
            self.tables.duplicates = duplicates;
        }
        drop(snapshot);
        let batch = EngineBatch {
            changes: BTreeMap::new(),
            mark: Some(meta.mark(self.options.group)),
        };
        let (store, engine) = (&self.audience.store, &self.engine);
        let former = store.replace(&meta, || engine.write(batch))?;
        self.replaced.push(former);
        self.tables.publish(&self.audience, meta.index);
        self.forget_backlog();
        self.keys = keys;
        let former_floor = self.meta.compact;
        self.meta = meta;
        (self.compactor, self.large.compaction) = (None, None);
        self.inlining = Inlining::Unasked;
        self.schedule();
        self.sweep = Some(Sweep::new());
        if let Some(outcomes) = &self.outcomes {
            outcomes.jumped(self.options.group);
        }
        if self.meta.compact > former_floor {
            self.audience.sinks.events.compacted(self.meta.compact);
        }
        self.audience.sinks.events.jumped(self.meta.revision);
        Ok(())
    }

    /// Lets the engine drop the rows of all drafts that have ended. If that fails, the next draft or the next start repeats it.
    #[cold]
    pub(super) fn sweep_drafts(&mut self) {
        let first_live = self.tables.lock.first_live(self.meta.index);
        let (from, to) = (
            self.keys.first(DRAFT),
            DraftKeys(self.keys, first_live).of(&[]),
        );
        let (engine, active) = (Arc::clone(&self.engine), self.audience.store.sweeps.start());
        let task = move || {
            // The engine first persists the batch that removed the lock.
            if let Err(error) = engine.drop_range(&from, &to) {
                tracing::warn!(%error, "cannot free the space of a finished transaction");
            }
            drop(active);
        };
        self.tables.lock.has_garbage = self.tasks.run(Box::new(task)).is_err();
    }
}

impl SnapshotState for LinearMachine {
    fn cut(&self) -> Box<dyn Cut> {
        Box::new(self.kv_cut())
    }

    fn cut_for_stores(&self) -> Option<Box<dyn Cut>> {
        Some(Box::new(crate::state::snapshot::StoreCut(self.kv_cut())))
    }

    fn entry_for_stores(&self, payload: &mut Bytes) {
        crate::state::log_entry::reduce_for_stores(payload);
    }

    fn begin_install(
        &mut self,
        snapshot: &SnapshotRef,
        content: Box<dyn std::io::Read + Send>,
    ) -> Result<(), ApplyError> {
        self.large.command = None;
        let record_bytes = self.large.limits.record_bytes;
        let begun = Install::begin(self.keys, &self.meta, snapshot, content, record_bytes);
        self.install = Some(begun.map_err(|error| ApplyError(Box::new(error)))?);
        Ok(())
    }

    fn install_step(&mut self) -> Result<bool, ApplyError> {
        let mut step = || {
            let Some(mut install) = self.install.take() else {
                return Ok(true);
            };
            let is_dropping = self.sweep.as_ref().is_some_and(Sweep::is_dropping);
            // Where tables are being dropped nothing new may be written.
            if is_dropping || !install.step(self.engine.as_ref(), self.install_step_bytes)? {
                self.install = Some(install);
                return Ok(false);
            }
            self.replace(install).map(|()| true)
        };
        step().map_err(|error: EngineError| ApplyError(Box::new(error)))
    }

    fn install_waits(&self) -> bool {
        self.install.is_some() && self.sweep.as_ref().is_some_and(Sweep::is_dropping)
    }
}
