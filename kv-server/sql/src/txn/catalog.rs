//! The catalog that a transaction sees. It is cached by the oracle's schema stamp, so a statement reads it only after a change.
//! Even then it reads only the descriptors that were written since, if the store remembers which those are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{
    DatabaseId, Direction, Mode, Moment, Span, StoreErrorKind, Timestamp, Wait,
};
use flotilla_sql_types::{Error, Result, code};

use super::context::{Context, Isolation};
use super::listed_locks::Target;
use super::locks::{LockName, concurrent_update};
use super::shared::store_error;
use super::writes::Writes;
use crate::schema::acl::Security;
use crate::schema::{Catalog, Locale, Object, Objects, Statistics, Table, keys, system};

const PAGE_KEYS: usize = 1024;

/// The descriptors, and the stamp for which they are valid. All databases share the stamp, so a new one often comes with the same objects.
#[derive(Clone)]
pub(super) struct Schema {
    pub(super) objects: Arc<Objects>,
    pub(super) stamp: Option<Timestamp>,
    /// The objects are those of this read, with the session's own writes.
    read: Option<(DatabaseId, Timestamp)>,
}

impl Schema {
    pub(super) fn empty() -> Self {
        Self {
            objects: system::objects().clone(),
            stamp: None,
            read: None,
        }
    }
}

/// The objects that others have created, changed or dropped since the snapshot of a transaction above READ COMMITTED.
///
/// Each statement of the transaction starts with the snapshot's catalog and the own changes, so the two must fit together.
#[derive(Default)]
pub(super) struct Outdated {
    oids: BTreeSet<u32>,
    /// The dependencies of the objects, before or after, and their schemas and names.
    used: BTreeSet<u32>,
    names: BTreeSet<(u32, String)>,
}

impl Outdated {
    fn note(&mut self, old: &Objects, new: &Objects) {
        for oid in old.oids().chain(new.oids()) {
            if old.version(oid) != new.version(oid) && self.oids.insert(oid) {
                for object in old.object(oid).into_iter().chain(new.object(oid)) {
                    self.used.extend(object.uses());
                    let name = |name: &str| (object.schema(), name.to_owned());
                    self.names.extend(object.names().into_iter().map(name));
                }
            }
        }
    }

    /// Whether the transaction has locked one of them, or one of their names.
    fn is_locked(&self, cx: &Context) -> bool {
        let is_outdated = |lock: &((Target, Mode), u32)| match lock.0.0 {
            Target::Relation(oid) => {
                self.oids.contains(&oid) && !cx.txn.state.written_tables.contains(&oid)
            }
            _ => false,
        };
        let is_held = |it: &(u32, String)| cx.holds(LockName::Name(it.0, &it.1), Mode::Exclusive);
        self.names.iter().any(is_held)
            || cx.listed_locks.lists().transaction.iter().any(is_outdated)
    }

    /// Whether a new descriptor, or its deletion, may contradict one of them.
    fn concerns(&self, oid: u32, object: Option<&Object>) -> bool {
        self.oids.contains(&oid)
            || self.used.contains(&oid)
            || object.is_some_and(|object| !object.uses().is_disjoint(&self.oids))
    }
}

impl Context {
    /// The catalog of the statement's view. The pointer stays the same while the schema and the search path do.
    pub(crate) fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// Brings [`Self::catalog`] up to date with the transaction's state.
    pub(super) fn refresh_catalog(&mut self) {
        let (objects, path) = (&self.txn.state.schema.objects, &self.settings().search_path);
        if !Arc::ptr_eq(objects, &self.catalog.objects)
            || !Arc::ptr_eq(path, &self.catalog.search_path)
            || self.has_other_roles()
        {
            self.rebuild_catalog();
        }
    }

    /// Whether the store confirms, without waiting, that no change of schema has begun to commit since the session read its catalog.
    pub(crate) fn has_current_schema(&self) -> bool {
        let known = self.txn.state.schema.stamp;
        known.is_some() && known == self.connection.stamp_now()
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
        self.follow_roles()?;
        if self.txn.state.schema.stamp != Some(moment.stamp) {
            self.txn.state.schema = Box::pin(self.schema_at(moment)).await?;
            self.refresh_catalog();
        }
        Ok(())
    }

    pub(super) async fn schema_at(&self, moment: Moment) -> Result<Schema> {
        let state = &self.txn.state;
        let (Some(database), false) = (
            self.database,
            state.changes_schema || state.writes.has_temporary(),
        ) else {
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
        let at = moment.timestamp;
        let objects = match self.read_changed_objects(at, own, known).await? {
            Some(objects) => objects,
            None => {
                (known.objects).load(&self.read_all_objects(at, own).await?, system::objects())?
            }
        };
        Ok(Schema {
            objects,
            stamp: Some(moment.stamp),
            read: self.database.map(|database| (database, at)),
        })
    }

    /// Brings known objects to another timestamp. `None` if that takes all descriptors.
    async fn read_changed_objects(
        &self,
        at: Timestamp,
        own: &Writes,
        known: &Schema,
    ) -> Result<Option<Arc<Objects>>> {
        let Some((database, known_at)) = known.read.filter(|read| Some(read.0) == self.database)
        else {
            return Ok(None);
        };
        // The known objects may include an own commit that is later than both reads.
        let latest = self.txn.latest.timestamp;
        let between = [at.min(known_at), at.max(known_at).max(latest)];
        let reply = self
            .connection
            .schema_writes(database, Objects::span(), between);
        let Some(written) = self.cancel.interruptible(reply, 0).await? else {
            return Ok(None);
        };
        // Own descriptors are among the known objects at once, but own statistics are not.
        let analyzed = own.map.range(keys::statistics(0)..keys::descriptor(0));
        let changed = written.iter().chain(analyzed.map(|(key, _)| key));
        let oids: BTreeSet<u32> = changed
            .map(|key| keys::number_in(key))
            .collect::<Result<_>>()?;
        if oids.is_empty() {
            return Ok(Some(known.objects.clone()));
        }
        let mut wanted: Vec<_> = oids.iter().copied().map(keys::statistics).collect();
        wanted.extend(oids.iter().copied().map(keys::descriptor));
        let found = self.get_stored(&wanted, at).await?;
        let mut pairs = Vec::new();
        for (key, found) in wanted.into_iter().zip(found) {
            let value = own.map.get(&key).cloned().unwrap_or(found.value);
            pairs.extend(value.map(|value| (key, value)));
        }
        known.objects.update(&oids, &pairs, system::objects())
    }

    /// The contents of [`Objects::span`].
    async fn read_all_objects(&self, at: Timestamp, own: &Writes) -> Result<Vec<(Bytes, Bytes)>> {
        let (mut all, mut rest) = (BTreeMap::new(), Some(Objects::span()));
        while let Some((database, span)) = self.database.zip(rest) {
            let reply = self.connection.scan(
                database,
                span,
                Direction::Forward,
                PAGE_KEYS,
                at,
                Bytes::new(),
            );
            let page = self
                .cancel
                .interruptible(reply, 0)
                .await?
                .map_err(store_error)?;
            all.extend(page.pairs);
            rest = page.rest;
        }
        let Span { start, end } = Objects::span();
        for (key, value) in own.map.range(start..end) {
            match value {
                Some(value) => all.insert(key.clone(), value.clone()),
                None => all.remove(key),
            };
        }
        Ok(all.into_iter().collect())
    }

    /// Moves the statement's view and catalog to the newest grant or timestamp, and to all writes so far. DDL calls it after its locks and
    /// before it looks at the schema or the rows. Above READ COMMITTED it is 40001 if another transaction has changed a locked object.
    pub(crate) async fn advance(&mut self) -> Result<()> {
        if self.txn.state.schema.stamp != Some(self.txn.latest.stamp) {
            let before = self.catalog.objects.clone();
            self.use_schema_of(self.txn.latest).await?;
            if before.digest != self.catalog.digest && self.isolation() != Isolation::ReadCommitted
            {
                let outdated = self.txn.outdated.get_or_insert_default();
                outdated.note(&before, &self.catalog);
            }
        } else {
            self.follow_roles()?;
        }
        if (self.txn.outdated.as_ref()).is_some_and(|it| it.is_locked(self)) {
            return Err(concurrent_update());
        }
        self.view.at = self.txn.latest.timestamp;
        self.view.writes = self.save_writes();
        Ok(())
    }

    /// Writes or deletes a descriptor, and makes the commit a change of schema. It also advances the view.
    pub(crate) async fn write_descriptor(
        &mut self,
        oid: u32,
        object: Option<&Object>,
    ) -> Result<()> {
        self.check_not_busy(oid)?;
        self.advance().await?;
        let bytes = match object {
            Some(object) => Some(self.security_for(object)?.wrap(object)),
            None => None,
        };
        self.store_descriptor(oid, bytes).await
    }

    /// Changes the owner or the privileges of an object that the transaction has locked.
    pub(crate) async fn write_security(&mut self, oid: u32, security: &Security) -> Result<()> {
        if security == self.catalog.security(oid) {
            return Ok(());
        }
        self.start_using_roles()?;
        let bytes = security.wrap(self.catalog.object(oid).ok_or_else(|| self.restart())?);
        self.store_descriptor(oid, Some(bytes)).await
    }

    async fn store_descriptor(&mut self, oid: u32, bytes: Option<Bytes>) -> Result<()> {
        let objects = self.catalog.with(oid, bytes.as_deref())?;
        if (self.txn.outdated.as_ref()).is_some_and(|it| it.concerns(oid, objects.object(oid))) {
            return Err(concurrent_update());
        }
        let (mut roles, known) = (
            objects.security(oid).roles(),
            self.catalog.security(oid).roles(),
        );
        roles.retain(|role| {
            !known.contains(role)
                && self
                    .catalog
                    .roles
                    .get(*role)
                    .is_some_and(|role| role.is_stored)
        });
        let growth = self.reserve_schema(&objects)?;
        self.write(keys::descriptor(oid), bytes)?;
        (self.txn.state.schema.objects, self.txn.state.changes_schema) = (objects, true);
        self.txn.state.schema_growth = growth;
        self.refresh_catalog();
        let locks: Vec<_> = roles
            .iter()
            .map(|role| (LockName::Role(*role), Mode::AccessShare))
            .collect();
        if !locks.is_empty() {
            self.lock(&locks, Wait::Queue).await?;
            self.refresh_roles().await?;
        }
        self.advance().await?;
        match roles
            .iter()
            .find(|role| self.catalog.roles.get(**role).is_none())
        {
            Some(role) => Err(Error::new(
                code::UNDEFINED_OBJECT,
                format!("role {role} was concurrently dropped"),
            )),
            None => Ok(()),
        }
    }

    /// Fails with 53200 if changed descriptors need too much memory. Returns the transaction's new `schema_growth`.
    ///
    /// A member keeps all descriptors of a database in memory, so it could not use one whose descriptors did not fit.
    fn reserve_schema(&mut self, objects: &Objects) -> Result<usize> {
        let ([before, _], [after, temporary]) = (self.catalog.bytes, objects.bytes);
        let limit = self.shared.limits.member_bytes / 2;
        if after > before && after > limit {
            return Err(Error::new(code::OUT_OF_MEMORY, "out of memory")
                .detail(format!(
                    "The definitions of a database's objects may use {} MiB.",
                    limit >> 20
                ))
                .hint("Drop unused objects, or give the server more memory with --cache-bytes."));
        }
        let growth = (self.txn.state.schema_growth + after).saturating_sub(before);
        self.schema_memory
            .resize(growth + temporary)
            .map(|()| growth)
    }

    /// Counts the descriptors that only this session has: the temporary and the uncommitted ones.
    pub(super) fn count_schema(&mut self) {
        let state = &self.txn.state;
        let bytes = state.schema_growth + state.schema.objects.bytes[1];
        if bytes != self.schema_memory.bytes() {
            self.schema_memory
                .force(bytes)
                .expect("a forced charge has no limit");
        }
    }

    /// The locale of any database. One that is gone, or is still being restored, has the default.
    pub(crate) async fn locale_of(&self, database: Option<DatabaseId>) -> Result<Locale> {
        let Some(database) = database else {
            return Ok(Locale::default());
        };
        let keys = [keys::descriptor(Locale::OID)];
        let now = self.cancel.interruptible(self.connection.now(), 0).await?;
        let reply = self.connection.get(
            database,
            &keys,
            now.map_err(store_error)?.timestamp,
            usize::MAX,
        );
        match self.cancel.interruptible(reply, 0).await? {
            Ok(found) => Locale::decode(found[0].value.as_deref()),
            Err(error)
                if matches!(
                    error.kind,
                    StoreErrorKind::NoDatabase | StoreErrorKind::NotReady
                ) =>
            {
                Ok(Locale::default())
            }
            Err(error) => Err(store_error(error)),
        }
    }

    /// Writes the statistics of a table, which the transaction has locked. Statements use them after the commit.
    pub(crate) fn write_statistics(&mut self, oid: u32, statistics: &Statistics) -> Result<()> {
        self.put(keys::statistics(oid), statistics.encode())?;
        self.txn.state.changes_schema = true;
        Ok(())
    }

    /// The catalog as of the newest grant, if it may differ from the statement's.
    pub(super) async fn newer_catalog(&self) -> Result<Option<Arc<Objects>>> {
        if self.txn.state.schema.stamp == Some(self.txn.latest.stamp) {
            return Ok(None);
        }
        let schema = Box::pin(self.schema_at(self.txn.latest)).await?;
        Ok(Some(schema.objects))
    }

    /// Restarts the statement if a table, which it has just locked, differs from the one for which it was planned.
    pub(crate) async fn check_table(&self, table: &Table) -> Result<()> {
        // A change that does not wait for a table's writers lets them continue with the descriptor that they have.
        if self.txn.state.written_tables.contains(&table.oid) {
            return Ok(());
        } else if (self.txn.outdated.as_ref()).is_some_and(|it| it.oids.contains(&table.oid)) {
            return Err(self.restart());
        }
        match self.newer_catalog().await? {
            Some(newer) if newer.table_by_oid(table.oid).is_none_or(|t| **t != *table) => {
                Err(self.restart())
            }
            _ => Ok(()),
        }
    }
}
