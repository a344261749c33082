//! A snapshot of all descriptors of a database, with lookups by name and by oid.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Span;
use flotilla_sql_types::{Error, Result, code};

use super::codec::{self, Descriptor};
use super::keys;
use super::sequence::Sequence;
use super::table::Table;

/// The only schema.
pub(crate) const SCHEMA: &str = "public";

/// Tables, indexes and sequences share one namespace.
#[derive(Clone, Copy)]
pub(crate) enum Relation<'a> {
    Table(&'a Arc<Table>),
    /// The table of the index.
    Index(&'a Arc<Table>),
    Sequence(&'a Arc<Sequence>),
}

/// The schema of one database at one time.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    tables: BTreeMap<u32, Arc<Table>>,
    sequences: BTreeMap<u32, Arc<Sequence>>,
    /// For the name of each relation, the oid of the descriptor that defines it.
    names: BTreeMap<String, u32>,
}

/// Fails unless a qualifier is absent or names the only schema.
pub(crate) fn check_schema(schema: Option<&str>) -> Result<()> {
    match schema {
        None | Some(SCHEMA) => Ok(()),
        Some(name @ ("pg_catalog" | "information_schema" | "pg_temp")) => {
            Err(Error::unsupported(format_args!("schema \"{name}\"")))
        }
        Some(name) => {
            let message = format!("schema \"{name}\" does not exist");
            Err(Error::new(code::INVALID_SCHEMA_NAME, message))
        }
    }
}

impl Catalog {
    pub(crate) fn empty() -> Self {
        Self::default()
    }

    /// The keys of all descriptors.
    pub(crate) fn span() -> Span {
        keys::storage_span(keys::DESCRIPTORS)
    }

    /// Decodes the contents of [`Self::span`]. Unchanged tables are shared with `previous`.
    pub(crate) fn load(pairs: &[(Bytes, Bytes)], previous: &Self) -> Result<Self> {
        let mut catalog = Self::empty();
        for (key, value) in pairs {
            let oid = keys::number_in(key)?;
            let descriptor = match previous.tables.get(&oid) {
                Some(table) if table.version == codec::version(value) => {
                    Descriptor::Table(table.clone())
                }
                _ => codec::decode(oid, value)?,
            };
            match descriptor {
                Descriptor::Table(table) => {
                    let indexes = table.all_indexes().map(|index| &index.name);
                    let names = indexes.chain([&table.name]).map(|name| (name.clone(), oid));
                    catalog.names.extend(names);
                    catalog.tables.insert(oid, table);
                }
                Descriptor::Sequence(sequence) => {
                    catalog.names.insert(sequence.name.clone(), oid);
                    catalog.sequences.insert(oid, Arc::new(sequence));
                }
            }
        }
        Ok(catalog)
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values()
    }

    pub(crate) fn sequences(&self) -> impl Iterator<Item = &Arc<Sequence>> {
        self.sequences.values()
    }

    pub(crate) fn table_by_oid(&self, oid: u32) -> Option<&Arc<Table>> {
        self.tables.get(&oid)
    }

    pub(crate) fn sequence_by_oid(&self, oid: u32) -> Option<&Arc<Sequence>> {
        self.sequences.get(&oid)
    }

    /// The relation with this name in the only schema.
    pub(crate) fn get(&self, name: &str) -> Option<Relation<'_>> {
        let oid = self.names.get(name)?;
        let Some(table) = self.tables.get(oid) else {
            return self.sequences.get(oid).map(Relation::Sequence);
        };
        let index = table.all_indexes().find(|index| index.name == name);
        Some(index.map_or(Relation::Table(table), |_| Relation::Index(table)))
    }

    /// Resolves a name. The error is 42P01, or 0A000 for PostgreSQL's system catalogs.
    pub(crate) fn relation(&self, schema: Option<&str>, name: &str) -> Result<Relation<'_>> {
        let is_public = matches!(schema, None | Some(SCHEMA));
        if let Some(relation) = self.get(name).filter(|_| is_public) {
            return Ok(relation);
        }
        let is_system = schema.map_or(name.starts_with("pg_"), |schema| {
            matches!(schema, "pg_catalog" | "information_schema")
        });
        let name = schema.map_or(name.to_owned(), |schema| format!("{schema}.{name}"));
        Err(if is_system {
            Error::unsupported(format_args!("system catalog \"{name}\""))
        } else {
            let message = format!("relation \"{name}\" does not exist");
            Error::new(code::UNDEFINED_TABLE, message)
        })
    }

    /// Like [`Self::relation`], and 42809 for another kind of relation.
    pub(crate) fn table(&self, schema: Option<&str>, name: &str) -> Result<&Arc<Table>> {
        match self.relation(schema, name)? {
            Relation::Table(table) => Ok(table),
            _ => Err(wrong_kind(name, "a table")),
        }
    }

    /// Like [`Self::relation`], and 42809 for another kind of relation.
    pub(crate) fn sequence(&self, schema: Option<&str>, name: &str) -> Result<&Arc<Sequence>> {
        match self.relation(schema, name)? {
            Relation::Sequence(sequence) => Ok(sequence),
            _ => Err(wrong_kind(name, "a sequence")),
        }
    }
}

fn wrong_kind(name: &str, kind: &str) -> Error {
    Error::new(code::WRONG_OBJECT_TYPE, format!("\"{name}\" is not {kind}"))
}
