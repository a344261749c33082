//! Reads of the system tables, and the rows of those that do not come from descriptors.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use flotilla_sql_store::{DatabaseId, Direction, Span};
use flotilla_sql_types::{Result, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::context::{Access, Context, DEFAULT_DATABASE};
use super::reads::{Page, storage_of};
use super::settings;
use super::shared::store_error;
use crate::schema::keys::FIRST_OID;
use crate::schema::system::{DATABASE_OWNER, OWNER, Pairs, Rows, row};
use crate::schema::{Locale, Table, storage_span};

/// A database has no oid of its own, so the catalog derives one from its name.
pub(super) fn database_oid(name: &str) -> u32 {
    FIRST_OID + (xxh3_64(name.as_bytes()) >> 34) as u32
}

/// A row of `pg_cursors`.
pub(crate) struct ListedCursor {
    name: String,
    statement: Arc<str>,
    is_held: bool,
    created_us: i64,
}

impl Context {
    /// Shows a cursor in `pg_cursors` until the result is dropped.
    pub(crate) fn list_cursor(
        &mut self,
        name: &str,
        statement: Arc<str>,
        is_held: bool,
    ) -> Arc<ListedCursor> {
        let cursor = Arc::new(ListedCursor {
            name: name.to_owned(),
            statement,
            is_held,
            created_us: self.types.host.now_us(),
        });
        if self.cursors.len() == self.cursors.capacity() {
            self.cursors.retain(|cursor| cursor.strong_count() > 0);
        }
        self.cursors.push(Arc::downgrade(&cursor));
        cursor
    }

    async fn system_pairs(&self, storage: u32) -> Result<Pairs> {
        let mut rows = Rows::new(storage, 0);
        match &*rows.table.name {
            "pg_database" => {
                let all = self.store().databases().await.map_err(store_error)?;
                let mut all: Vec<_> = all.into_iter().map(|it| (it.0, Some(it.1))).collect();
                all.retain(|it| it.0 != DEFAULT_DATABASE);
                all.push((DEFAULT_DATABASE.to_owned(), None));
                for (name, id) in &all {
                    let Locale { collate, ctype } = self.locale_of(*id).await?;
                    row!(
                        rows,
                        pg_database,
                        oid = database_oid(name),
                        datname = name,
                        datcollate = collate,
                        datctype = ctype
                    );
                }
            }
            "pg_roles" => {
                let is_root = self.access == Access::Root;
                row!(
                    rows,
                    pg_roles,
                    oid = OWNER,
                    rolname = &self.user,
                    rolsuper = is_root,
                    rolcreatedb = is_root
                );
                row!(
                    rows,
                    pg_roles,
                    oid = DATABASE_OWNER.0,
                    rolname = DATABASE_OWNER.1,
                    rolcanlogin = false
                );
            }
            "pg_settings" => {
                for name in settings::names() {
                    row!(
                        rows,
                        pg_settings,
                        name = name,
                        setting = self.show(name)?,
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
                        creation_time = Value::Timestamp(cursor.created_us)
                    );
                }
            }
            "pg_stat_activity" => self.list_sessions(&mut rows)?,
            _ => return self.catalog().system_pairs(storage),
        }
        Ok(rows.finish())
    }

    pub(super) async fn get_system(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let pairs = self.system_pairs(storage_of(&keys[0])).await?;
        let find = |key: &Bytes| {
            pairs
                .binary_search_by(|pair| pair.0.cmp(key))
                .ok()
                .map(|at| pairs[at].1.clone())
        };
        Ok(keys.iter().map(find).collect())
    }

    /// The whole span is one page, because the next statement of a cursor's session may change the catalog.
    pub(super) async fn scan_system(&self, span: Span, direction: Direction) -> Result<Page> {
        let all = self.system_pairs(storage_of(&span.start)).await?;
        let [start, end] =
            [&span.start, &span.end].map(|bound| all.partition_point(|pair| pair.0 < *bound));
        let mut pairs = all.get(start..end).unwrap_or_default().to_vec();
        if direction == Direction::Backward {
            pairs.reverse();
        }
        Ok(Page { pairs, rest: None })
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

    /// The same for a whole database. Only root learns the size of another.
    pub(super) async fn database_size(&mut self, name: &str) -> Result<Value> {
        let all = self.store().databases().await.map_err(store_error)?;
        let database = all
            .iter()
            .find(|found| found.0 == name)
            .filter(|_| name == self.database_name || self.access == Access::Root);
        let (Some((_, database)), Some(_)) = (database, self.database) else {
            return Ok(Value::Null);
        };
        let span = Span {
            start: storage_span(0).start,
            end: storage_span(u32::MAX).end,
        };
        self.size_of(Some(*database), span).await.map(Value::Int)
    }

    async fn size_of(&mut self, database: Option<DatabaseId>, span: Span) -> Result<i64> {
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
                Some(database) => {
                    let page = self
                        .connection
                        .scan(database, span, Direction::Forward, PAGE_KEYS, self.view.at)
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
