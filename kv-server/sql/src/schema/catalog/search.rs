//! The names of the objects of text search and of extensions.

use flotilla_sql_syntax::parse_name;
use flotilla_sql_types::search::{Config, Dictionary};
use flotilla_sql_types::{Error, Result, code};

use super::{Catalog, dotted};
use crate::schema::extensions::UNACCENT;

fn in_pg_catalog(schema: Option<&str>, name: &str) -> String {
    dotted(schema.filter(|it| *it != "pg_catalog"), name)
}

impl Catalog {
    /// Whether an extension is installed in this schema, or else in one of the search path.
    pub(crate) fn has_extension(&self, oid: u32, schema: Option<&str>) -> bool {
        self.object(oid).is_some_and(|it| match schema {
            Some(name) => self.schema(name) == Ok(it.schema()),
            None => self.searched().any(|schema| schema == it.schema()),
        })
    }

    /// The name of an extension's object, with its schema unless the search path has that.
    pub(crate) fn member_name(&self, extension: Option<u32>, name: &str) -> String {
        match extension
            .filter(|oid| !self.has_extension(*oid, None))
            .and_then(|oid| self.object(oid))
        {
            Some(it) => format!(
                "{}.{name}",
                flotilla_sql_syntax::quote_identifier(self.schema_name(it.schema()))
            ),
            None => name.to_owned(),
        }
    }

    pub(crate) fn search_config(text: &str) -> Result<Config> {
        let name =
            parse_name(text).map_err(|_| Error::new(code::INVALID_NAME, "invalid name syntax"))?;
        Config::by_name(&in_pg_catalog(name.schema.as_deref(), &name.name))
    }

    pub(super) fn dictionary(&self, schema: Option<&str>, name: &str) -> Result<Dictionary> {
        match name {
            "unaccent" if self.has_extension(UNACCENT, schema) => Ok(Dictionary::Unaccent),
            _ => Dictionary::by_name(&in_pg_catalog(schema, name)),
        }
    }

    pub(super) fn dictionary_name(&self, oid: i64) -> Option<String> {
        let found = Dictionary::by_oid(oid).ok()?;
        Some(self.member_name(
            (found == Dictionary::Unaccent).then_some(UNACCENT),
            found.name(),
        ))
    }
}
