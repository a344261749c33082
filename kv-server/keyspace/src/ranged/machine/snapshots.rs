//! Writes and installs the snapshots of a range.

use std::io;
use std::sync::Arc;

use flotilla_engine::{Engine, EngineError, Snapshot};
use flotilla_machine::ApplyError;
use flotilla_machine::{Cut, SnapshotState};
use multiraft::ranged::upload;
use raft_log::{GroupId, SnapshotRef};

use super::{Changes, Expiry, RangeMachine, failed, merging};
use crate::mvcc::read::Read as _;
use crate::ranged::attempts::Attempts;
use crate::ranged::codec::RangeMeta;
use crate::ranged::gaps::Gaps;
use crate::ranged::sweep::Incoming;
use crate::ranged::versions::{self, Splitter};
use crate::state::codec::{PREFIX, RANGE_TABLES, RANGE_VERSION, damaged};
use crate::state::install::PAIR_OVERHEAD_BYTES;
use crate::state::snapshot::{Content, Pairs};
use crate::testing::{Bug, bug};

/// A snapshot that is being written beside the state.
pub(super) struct Install {
    content: Content<Box<dyn io::Read + Send>>,
    versions: Splitter,
    /// With the new home.
    meta: RangeMeta,
}

struct RangeCut {
    snapshot: Arc<dyn Snapshot>,
    meta: RangeMeta,
}

impl Cut for RangeCut {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        if self.meta.standing.split.is_some() && !bug(Bug::SnapshotOverOpenSplit) {
            // A member would get the left half without the right one, which may not be on a majority's disks yet.
            return Err(io::Error::other("the range is being split"));
        }
        let mut meta = self.meta.clone();
        (meta.home, meta.headers) = ((GroupId(0), 0), None);
        if upload::is_on(upload::Bug::SnapshotReopensUploads) {
            meta.uploads.clear();
        }
        let (mut pairs, rows) = (Pairs::begin_with(&meta.encode(), out)?, self.meta.rows());
        for (table, _) in RANGE_TABLES {
            let (from, to) = rows.of(table);
            let found = match table {
                RANGE_VERSION if self.meta.is_loading() => {
                    merging::stored_versions(&self.snapshot, rows)
                }
                RANGE_VERSION => versions::canonical(&self.snapshot, rows, meta.standing.floor),
                _ => self.snapshot.scan(&from, &to),
            };
            for pair in found {
                let (key, record) = pair.map_err(io::Error::other)?;
                pairs.add(table, &key[PREFIX..], &record)?;
            }
        }
        pairs.end()
    }
}

impl RangeMachine {
    /// Writes a part of a snapshot. True once it is the state.
    fn go_on_installing(&mut self) -> Result<bool, EngineError> {
        let Some(mut install) = self.install.take() else {
            return Ok(true);
        };
        if !install.step(self.engine.as_ref(), self.install_step_bytes)? {
            self.install = Some(install);
            return Ok(false);
        }
        self.attempts = Attempts::read(&self.engine.snapshot(), &install.meta)?;
        self.meta = install.meta;
        *self.store.gaps() = Gaps::default();
        self.store.journal().lose(self.meta.index);
        self.store.deletions().forget(self.meta.newest);
        self.store.schema_writes().forget(self.meta.newest);
        self.write(Changes::new())?;
        self.trimming = Some(Expiry::default());
        self.store.tell();
        Ok(true)
    }
}

impl Install {
    /// Writes the next pairs, about so many bytes. True when there are no more.
    fn step(&mut self, engine: &dyn Engine, step_bytes: usize) -> Result<bool, EngineError> {
        let (mut changes, mut bytes) = (Changes::new(), 0);
        let is_over = loop {
            if bytes >= step_bytes.max(1) {
                break false;
            }
            let Some((table, rest, record)) = self.content.next()? else {
                break true;
            };
            bytes += rest.len() + record.len() + PAIR_OVERHEAD_BYTES;
            let key = self.meta.keys().with_rest(table, &rest);
            if table == RANGE_VERSION && self.meta.is_loading() {
                merging::put(self.meta.keys(), &rest, &record, &mut changes);
            } else if table == RANGE_VERSION {
                self.versions.add(&key, &record, &mut changes)?;
            } else if changes.get(&key).is_none() {
                changes.set((&key, Some(&record)));
            } else {
                return Err(damaged("a snapshot contains a duplicate key"));
            }
        };
        if !changes.is_empty() {
            changes.write(engine, None)?;
        }
        Ok(is_over)
    }
}

impl SnapshotState for RangeMachine {
    fn cut(&self) -> Box<dyn Cut> {
        Box::new(RangeCut {
            snapshot: self.engine.snapshot(),
            meta: self.meta.clone(),
        })
    }

    fn begin_install(
        &mut self,
        snapshot: &SnapshotRef,
        content: Box<dyn io::Read + Send>,
    ) -> Result<(), ApplyError> {
        (self.erase_from, self.large.job) = (None, None);
        let begin = || {
            let generation = u32::try_from(snapshot.number).ok();
            let generation = generation.filter(|number| {
                *number != 0 && *number < u32::MAX && (self.group, *number) != self.meta.home
            });
            let generation =
                generation.ok_or_else(|| damaged("a snapshot number is not usable"))?;
            let (content, record) = Content::open_with(content)?;
            let mut meta = RangeMeta::decode(record)?;
            let is_named = (meta.index, meta.term) == (snapshot.index, snapshot.term);
            if !is_named || meta.index <= self.meta.index {
                return Err(damaged("a snapshot does not have the required index"));
            }
            meta.home = (self.group, generation);
            let versions = Splitter::default();
            Ok(Install {
                content,
                versions,
                meta,
            })
        };
        self.install = Some(begin().map_err(failed)?);
        self.store.announce(Incoming {
            group: self.group,
            index: snapshot.index,
            number: snapshot.number,
        });
        Ok(())
    }

    fn install_step(&mut self) -> Result<bool, ApplyError> {
        self.go_on_installing().map_err(failed)
    }
}
