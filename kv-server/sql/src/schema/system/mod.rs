//! `pg_catalog` and `information_schema`.
//!
//! A system table has an ordinary descriptor, with indexes, so the planner and the executor treat it like any other. Only its storages are
//! not in the store: their keys are computed from the descriptors when a statement reads them, and cached with each descriptor.

mod builtins;
mod functions;
mod missing;
mod routines;
mod rows;
mod search;
mod user_types;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Category, Error, NO_MODIFIER, Result, Type, Value, code};

use super::cache::{Pairs, differences};
use super::keys::{self, FIRST_OID, TEMPORARY};
use super::objects::Entries;
pub(crate) use super::oids::PUBLIC;
use super::{Column, Definition, Index, Kind, Named, Object, Objects, Part, Source, Table, View};

pub(crate) use super::cache::Contents;
pub(crate) use flotilla_sql_types::reference::EXTENSIONS;
pub(crate) use functions::defined;
pub(crate) use rows::{COLLATIONS, operator_class};

pub(crate) const PG_CATALOG: u32 = 11;
pub(crate) const INFORMATION_SCHEMA: u32 = 13_000;

/// The extension that every database has.
pub(crate) const PLPGSQL: u32 = 12_999;

/// The storage of the first table. Each has this many numbers, for its rows and its indexes.
const FIRST_STORAGE: u32 = 1024;
const STORAGES: u32 = 8;

pub(crate) fn is_read_only(name: &str) -> Error {
    Error::new(
        code::INSUFFICIENT_PRIVILEGE,
        format!("permission denied: \"{name}\" is a system catalog"),
    )
}

/// Each table, with the default of each column.
static TABLES: LazyLock<Vec<(Arc<Table>, Vec<Value>)>> = LazyLock::new(|| {
    let paragraphs = include_str!("tables.txt").split("\n\n").skip(1);
    paragraphs
        .zip(0..)
        .map(|(text, at)| table(text, FIRST_STORAGE + at * STORAGES).expect("tables.txt is valid"))
        .collect()
});

fn table(text: &str, storage: u32) -> Option<(Arc<Table>, Vec<Value>)> {
    let (head, columns) = text.split_once('\n')?;
    let mut head = head.split(' ');
    let (name, oid) = (head.next()?.to_owned(), head.next()?.parse().ok()?);
    let (mut table, mut defaults) = (
        Table {
            oid,
            schema: PG_CATALOG,
            name,
            storage,
            ..Table::default()
        },
        Vec::new(),
    );
    for word in columns.split_whitespace() {
        let (name, rest) = word.split_once(':')?;
        let (ty, default) = rest.split_once('=').unwrap_or((rest, ""));
        let ty = match ty {
            "anyarray" => Type::ANY_ARRAY,
            _ => Type::by_name(ty, &[]).ok()?.0,
        };
        table.columns.push(Column::new(name, ty, NO_MODIFIER));
        defaults.push(match ty {
            Type::BOOL => Value::Bool(default == "t"),
            Type::FLOAT4 => Value::Float(default.parse().unwrap_or(0.0)),
            _ if ty.category() == Category::Numeric => Value::Int(default.parse().unwrap_or(0)),
            _ if default.is_empty() && ty != Type::CHAR => Value::Null,
            _ => Value::text(if default == "_" { " " } else { default }),
        });
    }
    for (names, at) in head.zip(0..).filter(|(names, _)| *names != "-") {
        let part = |name| {
            table
                .position(name)
                .map(|at| Part::new(Source::Column(at), table.columns[at].ty, Order::NOT_NULL))
        };
        let parts = names.split(',').map(part).collect::<Option<_>>()?;
        let name = format!("{}_{}_index", table.name, names.replace(',', "_"));
        let index = Index {
            name,
            storage: storage + at,
            parts,
            is_unique: at == 0,
            ..Index::default()
        };
        match at {
            0 => table.primary_key = Some(index),
            _ => table.indexes.push(index),
        }
    }
    Some((Arc::new(table), defaults))
}

fn view((text, oid): (&str, u32)) -> Option<Object> {
    let (name, text) = text.strip_prefix("-- ")?.split_once('\n')?;
    let (schema, name) = name.split_once('.')?;
    let schema = if schema == "pg_catalog" {
        PG_CATALOG
    } else {
        INFORMATION_SCHEMA
    };
    let view = Some(View {
        text: text.to_owned(),
        uses: Vec::new(),
        ..View::default()
    });
    Some(Object::Table(Arc::new(Table {
        oid,
        schema,
        name: name.to_owned(),
        kind: Kind::View,
        view,
        ..Table::default()
    })))
}

/// The objects of an empty database.
pub(crate) fn objects() -> &'static Arc<Objects> {
    static OBJECTS: LazyLock<Arc<Objects>> = LazyLock::new(|| {
        let schema = |(oid, name)| {
            let comment = (oid == PUBLIC).then(|| "standard public schema".to_owned());
            Object::Named(Arc::new(Named {
                comment,
                ..Named::new(oid, 0, name, Definition::Schema)
            }))
        };
        let schemas = [
            (PG_CATALOG, "pg_catalog"),
            (PUBLIC, "public"),
            (INFORMATION_SCHEMA, "information_schema"),
            (TEMPORARY, "pg_temp_1"),
        ];
        // Stored views refer to these oids, so new views go to the end of a file.
        let files = [
            (include_str!("views.sql"), INFORMATION_SCHEMA + 1),
            (include_str!("statistics.sql"), INFORMATION_SCHEMA + 500),
            (include_str!("privileges.sql"), INFORMATION_SCHEMA + 800),
            (include_str!("usage.sql"), INFORMATION_SCHEMA + 900),
        ];
        let views = files
            .into_iter()
            .flat_map(|(text, first)| text.split("\n\n").skip(1).zip(first..));
        let (name, .., comment) = EXTENSIONS[0];
        let extension = Named {
            comment: Some(comment.to_owned()),
            ..Named::new(PLPGSQL, PG_CATALOG, name, Definition::Extension)
        };
        let views = views.map(|text| view(text).expect("views.sql is valid"));
        let tables = TABLES.iter().map(|(table, _)| Object::Table(table.clone()));
        Arc::new(Objects::built_in(
            schemas
                .map(schema)
                .into_iter()
                .chain(tables)
                .chain(views)
                .chain([Object::Named(extension.into())])
                .collect(),
        ))
    });
    &OBJECTS
}

/// Whether a storage belongs to a system table.
pub(crate) fn has_storage(storage: u32) -> bool {
    (FIRST_STORAGE..FIRST_OID).contains(&storage)
}

/// Collects the contents of one storage of a system table.
pub(crate) struct Rows {
    pub(crate) table: &'static Table,
    defaults: &'static [Value],
    storage: u32,
    /// With a count, it makes the keys of a table without a primary key.
    source: u32,
    pairs: Vec<(Bytes, Bytes)>,
    /// All descriptors. Rows are cached with their own, so they may rely only on what never changes in the others.
    entries: Option<Entries>,
    /// The number of underscores before the name of the source's array type.
    underscores: usize,
}

impl Rows {
    pub(crate) fn new(storage: u32, source: u32) -> Self {
        let (table, defaults) = &TABLES[((storage - FIRST_STORAGE) / STORAGES) as usize];
        Self {
            table,
            defaults,
            storage,
            source,
            pairs: Vec::new(),
            entries: None,
            underscores: 1,
        }
    }

    pub(crate) fn add(&mut self, cells: Vec<(&str, Value)>) -> Result<()> {
        let (table, mut row) = (self.table, self.defaults.to_vec());
        for (name, value) in cells {
            row[table.find_column(name)?] = value;
        }
        let key = table.row_key(&row)?.unwrap_or_else(|| {
            keys::numbers(&[table.storage, self.source, self.pairs.len() as u32])
        });
        self.pairs.push(
            match table
                .indexes
                .iter()
                .find(|index| index.storage == self.storage)
            {
                Some(index) => index.entry(
                    &index
                        .columns()
                        .map(|at| row[at].clone())
                        .collect::<Vec<_>>(),
                    &key,
                )?,
                None => (key, table.write_row(&row)?),
            },
        );
        Ok(())
    }

    pub(crate) fn finish(self) -> Pairs {
        self.pairs.into()
    }
}

/// The pairs that an object contributes to a storage.
fn pairs_of(entries: &Entries, oid: u32, storage: u32, underscores: usize) -> Result<Pairs> {
    let Some(entry) = entries.get(&oid) else {
        return Ok(Pairs::default());
    };
    let describe = || {
        let mut rows = Rows::new(storage, oid);
        (rows.entries, rows.underscores) = (Some(entries.clone()), underscores);
        rows::describe(&entry.object, &mut rows).map(|()| rows.finish())
    };
    match underscores {
        1 => entry.rows.get(storage, &describe),
        _ => describe(),
    }
}

impl Objects {
    /// The contents of a system storage, as far as descriptors define them. It starts from those of a related snapshot, so that the cost
    /// depends on the changes between the two.
    pub(crate) fn system_pairs(&self, storage: u32) -> Result<Contents> {
        self.rows.get(storage, &|| {
            let has_types = Rows::new(storage, 0).table.name == "pg_type";
            let updated = self.related_rows.update(storage, &|related| {
                // The name of one type can displace that of another's array.
                let related = related.filter(|(_, before, journal)| {
                    let displaces = |oid: &u32| {
                        [before, &self.entries]
                            .into_iter()
                            .filter_map(|entries| entries.get(oid))
                            .any(|entry| self.may_collide(&entry.object))
                    };
                    !has_types || !differences(journal, &self.journal).iter().any(displaces)
                });
                let oids = match &related {
                    Some((_, _, journal)) => differences(journal, &self.journal),
                    None => self.entries.keys().copied().collect(),
                };
                let (mut contents, entries, _) = related.unwrap_or_default();
                for oid in &oids {
                    for (key, _) in &*pairs_of(&entries, *oid, storage, 1)? {
                        contents.remove_mut(key);
                    }
                }
                for oid in oids {
                    let underscores = self
                        .object(oid)
                        .filter(|_| has_types)
                        .map_or(1, |object| self.array_underscores(object));
                    for (key, value) in &*pairs_of(&self.entries, oid, storage, underscores)? {
                        contents.insert_mut(key.clone(), value.clone());
                    }
                }
                Ok((contents, self.entries.clone(), self.journal.clone()))
            })?;
            Ok(updated.0)
        })
    }
}

/// A value of a system table.
pub(crate) trait Cell {
    fn cell(self) -> Value;
}

macro_rules! cells {
    ($($ty:ty: $value:ident => $cell:expr;)*) => {$(
        impl Cell for $ty {
            fn cell(self) -> Value {
                let $value = self;
                $cell
            }
        }
    )*};
}

cells! {
    Value: value => value;
    bool: value => Value::Bool(value);
    u32: value => Value::Int(value.into());
    i32: value => Value::Int(value.into());
    i64: value => Value::Int(value);
    usize: value => Value::Int(value as i64);
    &str: value => Value::text(value);
    &String: value => Value::text(value);
    String: value => Value::text(&value);
}

impl<T: Cell> Cell for Option<T> {
    fn cell(self) -> Value {
        self.map_or(Value::Null, Cell::cell)
    }
}

/// Adds a row to `$rows` if that is for the table `$table`. The other columns get their defaults.
macro_rules! row {
    ($rows:expr, $table:ident, $($column:ident = $value:expr),* $(,)?) => {
        if $rows.table.name == stringify!($table) {
            $rows.add(vec![$((stringify!($column), $crate::schema::system::Cell::cell($value))),*])?;
        }
    };
}
pub(crate) use row;
