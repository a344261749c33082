//! Reads of the system tables, and the rows of those that do not come from descriptors.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use flotilla_sql_store::batch::{self, Spans};
use flotilla_sql_store::{DatabaseId, Direction, Span, Timestamp};
use flotilla_sql_types::{Error, Result, Value, code};

use super::batches::{bounds, next_in};
use super::context::{Context, EMPTY_TEMPLATE, IMPLICIT_DATABASES, UNFINISHED_PREFIX};
use super::settings;
use super::shared::store_error;
use super::spill::storage_of;
use crate::schema::system::{Contents, EXTENSIONS, Rows, row};
use crate::schema::{Locale, Space, Table, storage_span};

/// A database has no oid of its own, so the catalog derives one from its name.
pub(super) fn database_oid(name: &str) -> u32 {
    crate::schema::derived_oid(name)
}

/// A row of `pg_cursors`.
pub(crate) struct ListedCursor {
    name: String,
    statement: Arc<str>,
    is_held: bool,
    is_scrollable: bool,
    created_us: i64,
}

/// A row of `pg_prepared_statements`.
pub(crate) struct ListedStatement {
    pub(crate) text: Arc<str>,
    pub(crate) parameters: Value,
    pub(crate) is_from_sql: bool,
    pub(crate) created_us: i64,
}

impl Context {
    /// The channels on which the session listens.
    pub(crate) fn listed_channels(&self) -> Value {
        Value::Array(
            self.start
                .channels
                .iter()
                .map(|it| Value::text(it))
                .collect(),
        )
    }

    /// Shows a cursor in `pg_cursors` until the result is dropped.
    pub(crate) fn list_cursor(
        &mut self,
        name: &str,
        statement: Arc<str>,
        is_held: bool,
        is_scrollable: bool,
    ) -> Arc<ListedCursor> {
        let cursor = Arc::new(ListedCursor {
            name: name.to_owned(),
            statement,
            is_held,
            created_us: self.types.host.now_us(),
            is_scrollable,
        });
        if self.cursors.len() == self.cursors.capacity() {
            self.cursors.retain(|cursor| cursor.strong_count() > 0);
        }
        self.cursors.push(Arc::downgrade(&cursor));
        cursor
    }

    async fn system_pairs(&mut self, storage: u32) -> Result<Contents> {
        let mut rows = Rows::new(storage, 0);
        match &*rows.table.name {
            "pg_database" => {
                for (name, id) in &self.databases().await? {
                    let access = self.catalog.roles.database(name);
                    let Locale { collate, ctype } = self.locale_of(*id).await?;
                    row!(
                        rows,
                        pg_database,
                        oid = database_oid(name),
                        datname = name,
                        datdba = self.catalog.shown_role(access.owner),
                        datacl = access.acl.as_ref().map(|acl| self.acl_value(acl)),
                        datistemplate = matches!(&**name, "template0" | "template1"),
                        datallowconn = id.is_some() || name != EMPTY_TEMPLATE,
                        datcollate = collate,
                        datctype = ctype
                    );
                }
            }
            "pg_roles" | "pg_authid" | "pg_auth_members" | "pg_shdescription" => {
                self.list_roles(&mut rows)?
            }
            "pg_db_role_setting" | "pg_default_acl" | "pg_shdepend" => {
                self.list_uses_of_roles(&mut rows)?
            }
            "pg_settings" => {
                for name in settings::names() {
                    let (setting, unit) = settings::in_base_unit(name, self.show(name)?);
                    let (ty, context) = settings::classify(name, &setting);
                    row!(
                        rows,
                        pg_settings,
                        name = name,
                        setting = setting,
                        unit = unit,
                        vartype = ty,
                        context = context,
                        sourceline = Value::Null
                    );
                }
            }
            "pg_cursors" => {
                for cursor in self.cursors.iter().filter_map(Weak::upgrade) {
                    row!(
                        rows,
                        pg_cursors,
                        name = &cursor.name,
                        statement = &*cursor.statement,
                        is_holdable = cursor.is_held,
                        is_scrollable = cursor.is_scrollable,
                        creation_time = Value::Timestamp(cursor.created_us)
                    );
                }
            }
            "pg_prepared_statements" => {
                for (name, it) in &self.statements {
                    let prepare_time = Value::Timestamp(it.created_us);
                    row!(
                        rows,
                        pg_prepared_statements,
                        name = name,
                        statement = &*it.text,
                        prepare_time = prepare_time,
                        parameter_types = it.parameters.clone(),
                        from_sql = it.is_from_sql,
                        generic_plans = Value::Null,
                        custom_plans = Value::Null
                    );
                }
            }
            "pg_locks" => self.list_locks(&mut rows).await?,
            "pg_available_extensions" => {
                for (name, version, _, comment) in EXTENSIONS {
                    let installed = self.catalog().in_schema(Space::Extensions, 0, name);
                    row!(
                        rows,
                        pg_available_extensions,
                        name = name,
                        default_version = version,
                        installed_version = installed.map(|_| version),
                        comment = comment
                    );
                }
            }
            "pg_stat_activity" => self.list_sessions(&mut rows).await?,
            _ => return self.catalog().system_pairs(storage),
        }
        Ok(rows.finish().iter().cloned().collect())
    }

    pub(super) async fn get_system(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let all = self.system_pairs(storage_of(&keys[0])).await?;
        Ok(keys.iter().map(|key| all.get(key).cloned()).collect())
    }

    /// An interval is never divided, because the next statement of a cursor's session may change the catalog.
    pub(super) async fn read_system(
        &mut self,
        storage: u32,
        spans: &mut Spans,
        keys_max: usize,
        rows: &mut batch::Rows,
    ) -> Result<()> {
        let all = self.system_pairs(storage).await?;
        while let Some(target) = spans.peek(0).filter(|_| rows.len() < keys_max) {
            let mut pairs = all.range::<[u8], _>(bounds(target));
            while let Some((key, value)) = next_in(&mut pairs, spans.direction) {
                rows.push(target.number, key, value);
            }
            drop(pairs);
            spans.advance(None);
        }
        Ok(())
    }

    /// The bytes of the keys and values of a relation's storages, before compression. It reads them all.
    pub(super) async fn relation_size(
        &mut self,
        oid: u32,
        rows: bool,
        indexes: bool,
    ) -> Result<Value> {
        let catalog = self.catalog().clone();
        let storages: Vec<u32> = match (catalog.table_by_oid(oid), catalog.owner(oid)) {
            (Some(table), _) => table
                .storages()
                .filter(|storage| {
                    if *storage == table.storage {
                        rows
                    } else {
                        indexes
                    }
                })
                .collect(),
            (_, Some(table)) => own_storage(table, oid)
                .filter(|_| rows)
                .into_iter()
                .collect(),
            _ => return Ok(catalog.object(oid).map_or(Value::Null, |_| Value::Int(0))),
        };
        let mut bytes = 0;
        for storage in storages {
            bytes += self.size_of(None, storage_span(storage)).await?;
        }
        Ok(Value::Int(bytes))
    }

    /// All complete databases. An implicit one has no id before its first write.
    pub(crate) async fn databases(&self) -> Result<Vec<(String, Option<DatabaseId>)>> {
        let stored = self.store().databases().await.map_err(store_error)?;
        let mut all: Vec<_> = stored
            .into_iter()
            .map(|(name, id)| (name, Some(id)))
            .collect();
        all.retain(|found| !found.0.starts_with(UNFINISHED_PREFIX));
        for name in IMPLICIT_DATABASES.into_iter().chain([EMPTY_TEMPLATE]) {
            if all.iter().all(|found| found.0 != name) {
                all.push((name.to_owned(), None));
            }
        }
        Ok(all)
    }

    /// Finds a database by its name, which must exist, or by its oid.
    pub(crate) async fn database_argument(
        &self,
        value: &Value,
    ) -> Result<Option<(String, Option<DatabaseId>)>> {
        let mut all = self.databases().await?.into_iter();
        let Some(name) = value.as_str() else {
            return Ok(all.find(|found| value.as_int() == Some(database_oid(&found.0).into())));
        };
        let missing = || {
            Error::new(
                code::INVALID_CATALOG_NAME,
                format!("database \"{name}\" does not exist"),
            )
        };
        all.find(|found| found.0 == name)
            .map(Some)
            .ok_or_else(missing)
    }

    /// Like [`Self::relation_size`], for a whole database that the user may read.
    pub(super) async fn database_size(&mut self, database: &Value) -> Result<Value> {
        let Some((name, database)) = self.database_argument(database).await? else {
            return Ok(Value::Null);
        };
        if !self.may_inspect(&name) {
            return Err(Error::new(
                code::INSUFFICIENT_PRIVILEGE,
                format!("permission denied for database {name}"),
            ));
        }
        let Some(database) = database else {
            return Ok(Value::Int(0));
        };
        // The statement's view may be older than that database, or have no timestamp.
        let now = self.cancel.interruptible(self.connection.now(), 0).await?;
        let at = now.map_err(store_error)?.timestamp;
        let span = Span {
            start: storage_span(0).start,
            end: storage_span(u32::MAX).end,
        };
        self.size_of(Some((database, at)), span)
            .await
            .map(Value::Int)
    }

    async fn size_of(
        &mut self,
        database: Option<(DatabaseId, Timestamp)>,
        span: Span,
    ) -> Result<i64> {
        const PAGE_KEYS: usize = 2048;
        let (mut rest, mut bytes) = (Some(span), 0);
        while let Some(span) = rest {
            self.checkpoint().await?;
            let pairs;
            (pairs, rest) = match database {
                None => self
                    .scan(span, Direction::Forward, PAGE_KEYS)
                    .await
                    .map(|page| (page.pairs, page.rest))?,
                Some((database, at)) => {
                    let page = self
                        .connection
                        .scan(
                            database,
                            span,
                            Direction::Forward,
                            PAGE_KEYS,
                            at,
                            Bytes::new(),
                        )
                        .await;
                    page.map(|page| (page.pairs, page.rest))
                        .map_err(store_error)?
                }
            };
            bytes += pairs
                .iter()
                .map(|(key, value)| (key.len() + value.len()) as i64)
                .sum::<i64>();
        }
        Ok(bytes)
    }
}

/// A primary key has no storage apart from the rows.
fn own_storage(table: &Table, index: u32) -> Option<u32> {
    table
        .indexes
        .iter()
        .find(|other| other.oid == index)
        .map(|index| index.storage)
}
