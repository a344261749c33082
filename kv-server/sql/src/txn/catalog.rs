//! The catalog that a transaction sees. It is cached by the oracle's schema stamp, so a statement reads it only after a change.

use std::sync::Arc;

use flotilla_sql_store::{Direction, Moment, Timestamp};
use flotilla_sql_types::Result;
use xxhash_rust::xxh3::Xxh3;

use super::context::{Context, Isolation};
use super::locks::concurrent_update;
use super::writes::Writes;
use crate::schema::{Catalog, Table};

const PAGE_KEYS: usize = 1024;

/// A catalog, and the stamp for which it is valid.
#[derive(Clone)]
pub(super) struct Schema {
    pub(super) catalog: Arc<Catalog>,
    pub(super) stamp: Option<Timestamp>,
    /// A hash of the descriptors. All databases share the stamp, so a new stamp often comes with the same catalog.
    digest: u128,
}

impl Schema {
    pub(super) fn empty() -> Self {
        Self {
            catalog: Arc::new(Catalog::empty()),
            stamp: None,
            digest: 0,
        }
    }
}

impl Context {
    /// The catalog of the statement's view. The pointer stays the same while the schema does.
    pub(crate) fn catalog(&self) -> &Arc<Catalog> {
        &self.txn.state.schema.catalog
    }

    /// The catalog as of now, without taking the transaction's snapshot. This is for `Parse`.
    pub(crate) async fn catalog_for_parse(&mut self) -> Result<Arc<Catalog>> {
        if self.txn.snapshot.is_none() || self.isolation() == Isolation::ReadCommitted {
            self.find_database().await?;
            if self.database.is_some() {
                let moment = self.now().await?;
                self.use_schema_of(moment).await?;
            }
        }
        Ok(self.catalog().clone())
    }

    pub(super) async fn use_schema_of(&mut self, moment: Moment) -> Result<()> {
        if self.txn.state.schema.stamp != Some(moment.stamp) {
            self.txn.state.schema = Box::pin(self.schema_at(moment)).await?;
        }
        Ok(())
    }

    pub(super) async fn schema_at(&self, moment: Moment) -> Result<Schema> {
        let state = &self.txn.state;
        let (Some(database), false) = (self.database, state.changes_schema) else {
            return self.read_schema(moment, &state.writes, &state.schema).await;
        };
        let cached = self.shared.caches().schemas.get(&database).cloned();
        let cached = cached.unwrap_or_else(|| state.schema.clone());
        if cached.stamp == Some(moment.stamp) {
            return Ok(cached);
        }
        let committed = Writes::default();
        let schema = self.read_schema(moment, &committed, &cached).await?;
        // An imported snapshot has a stamp of its own making.
        if cached.stamp < schema.stamp && moment.stamp == self.txn.latest.stamp {
            let mut caches = self.shared.caches();
            caches.schemas.insert(database, schema.clone());
        }
        Ok(schema)
    }

    async fn read_schema(&self, moment: Moment, own: &Writes, known: &Schema) -> Result<Schema> {
        let (mut pairs, mut rest) = (Vec::new(), Some(Catalog::span()));
        while let Some(span) = rest {
            let page = self.scan_at(span, Direction::Forward, PAGE_KEYS, moment.timestamp, own);
            let (page, _) = page.await?;
            pairs.extend(page.pairs);
            rest = page.rest;
        }
        let mut hash = Xxh3::new();
        for part in pairs.iter().flat_map(|(key, value)| [key, value]) {
            hash.update(&part.len().to_be_bytes());
            hash.update(part);
        }
        let digest = hash.digest128();
        let catalog = if digest == known.digest {
            known.catalog.clone()
        } else {
            Arc::new(Catalog::load(&pairs, &known.catalog)?)
        };
        let stamp = Some(moment.stamp);
        Ok(Schema {
            catalog,
            stamp,
            digest,
        })
    }

    /// Moves the statement's view and catalog to the newest grant or timestamp, and to all writes so far. DDL calls it after its locks and
    /// before it looks at the schema or the rows. Above READ COMMITTED it is 40001 if another transaction has changed the schema.
    pub(crate) async fn advance(&mut self) -> Result<()> {
        let digest = self.txn.state.schema.digest;
        self.use_schema_of(self.txn.latest).await?;
        if digest != self.txn.state.schema.digest && self.isolation() != Isolation::ReadCommitted {
            return Err(concurrent_update());
        }
        self.view.at = self.txn.latest.timestamp;
        self.view.writes = self.save_writes();
        Ok(())
    }

    /// Makes the transaction's writes to descriptors visible in [`Self::catalog`], and its commit a change of schema. It also advances the view.
    pub(crate) async fn reload_catalog(&mut self) -> Result<()> {
        if self.isolation() != Isolation::ReadCommitted {
            self.advance().await?;
        }
        self.txn.state.changes_schema = true;
        self.txn.state.schema = self.schema_at(self.txn.latest).await?;
        self.advance().await
    }

    /// The catalog as of the newest grant, if it may differ from the statement's.
    pub(super) async fn newer_catalog(&self) -> Result<Option<Arc<Catalog>>> {
        if self.txn.state.schema.stamp == Some(self.txn.latest.stamp) {
            return Ok(None);
        }
        let schema = Box::pin(self.schema_at(self.txn.latest)).await?;
        Ok(Some(schema.catalog))
    }

    /// Restarts the statement if a table, which it has just locked, differs from the one for which it was planned.
    pub(crate) async fn check_table(&self, table: &Table) -> Result<()> {
        match self.newer_catalog().await? {
            Some(newer) if newer.table_by_oid(table.oid).is_none_or(|t| **t != *table) => {
                Err(self.restart())
            }
            _ => Ok(()),
        }
    }
}
