//! `COPY FROM STDIN` and `COPY TO STDOUT`, in PostgreSQL's text, CSV and binary formats.
//!
//! Both directions stream, so their memory does not grow with the data. `COPY` opens no file.

mod encoding;
mod fields;
mod from;
mod input;
mod options;
mod to;

use flotilla_sql_syntax::ast::routine::fires::{INSERT, INSTEAD, ROW};
use flotilla_sql_syntax::ast::{Copy, CopySource, Name};
use flotilla_sql_types::{Error, Result, code};

use self::options::Options;
use crate::client::Client;

use crate::schema::{Kind, Privileges, Relation, Table};
use crate::txn::{Context, is_restart};

/// The start of data in the binary format.
const SIGNATURE: &[u8] = b"PGCOPY\n\xFF\r\n\0";

/// Runs a statement, and returns the number of rows.
pub(crate) async fn run(cx: &mut Context, copy: &Copy, client: &mut dyn Client) -> Result<u64> {
    match &copy.source {
        CopySource::Query(query) => {
            Box::pin(to::run(cx, query, &Options::new(copy)?, client)).await
        }
        CopySource::Table { name, columns } => {
            let (catalog, schema) = (cx.catalog(), name.schema.as_deref());
            catalog.check_database(name)?;
            let table = match catalog.relation(schema, &name.name)? {
                Relation::Table(table) if table.kind == Kind::Table && !copy.is_from => table,
                Relation::Table(view)
                    if copy.is_from
                        && view
                            .triggers
                            .iter()
                            .any(|it| it.is_for(INSTEAD | ROW, INSERT)) =>
                {
                    view
                }
                _ => catalog.table(schema, &name.name)?,
            }
            .clone();
            let options = Options::new(copy)?;
            let positions = positions(&table, columns)?;
            if copy.is_from {
                catalog.require(table.schema, Privileges::USAGE)?;
                catalog.require_columns(
                    &catalog.actor,
                    table.oid,
                    Privileges::INSERT,
                    &positions,
                )?;
                if catalog.hides_rows(&catalog.actor, table.oid) {
                    let text = "COPY FROM not supported with row-level security";
                    return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text));
                }
                Box::pin(from::run(cx, table, positions, &options, client)).await
            } else {
                let query = to::select(&table, &positions)?;
                Box::pin(to::run(cx, &query, &options, client)).await
            }
        }
    }
}

/// The columns that a statement lists, or all that are not generated.
fn positions(table: &Table, names: &[Name]) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    if names.is_empty() {
        let stored = table.live_columns().filter(|(_, c)| c.generated.is_none());
        positions.extend(stored.map(|(position, _)| position));
    }
    for Name { text: name, .. } in names {
        let position = table.find_column(name)?;
        if table.columns[position].generated.is_some() {
            let text = format!("column \"{name}\" is a generated column");
            let detail = "Generated columns cannot be used in COPY.";
            return Err(Error::new(code::INVALID_COLUMN_REFERENCE, text).detail(detail));
        }
        if positions.contains(&position) {
            let text = format!("column \"{name}\" specified more than once");
            return Err(Error::new(code::DUPLICATE_COLUMN, text));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// A statement cannot start again once its data has started to flow.
fn without_restart(error: Error) -> Error {
    if !is_restart(&error) {
        return error;
    }
    let text = "could not serialize access due to a concurrent change of the schema";
    Error::new(code::SERIALIZATION_FAILURE, text)
}

fn bad_format(text: impl Into<String>) -> Error {
    Error::new(code::BAD_COPY_FILE_FORMAT, text)
}
