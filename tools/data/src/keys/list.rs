//! `flotilla ls`: keys grouped into folders at the first `/` after the prefix.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::out::{Out, Progress, count_of_keys};
use super::record::Line;
use super::store::Store;
use crate::failure::Failure;
use crate::text::escaped;

/// Rows that are aligned and printed together. The rows of a hashed keyspace all stay in memory, to be sorted.
const ROWS_MAX: usize = 1_000;
/// A longer name does not widen the column.
const WIDTH_MAX: usize = 60;

#[derive(Default)]
struct Row {
    /// The number of keys, if it is a folder.
    keys: Option<u64>,
    bytes: u64,
}

pub(super) fn run(
    store: &dyn Store,
    prefix: &Bytes,
    is_recursive: bool,
    json: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut rows = BTreeMap::<Bytes, Row>::new();
    let mut progress = Progress::new("read", None);
    store.scan(prefix, &mut |record| {
        progress.add(1);
        let rest = record.key.get(prefix.len()..).unwrap_or_default();
        let slash = rest.iter().position(|byte| *byte == b'/');
        let slash = slash.filter(|_| !is_recursive);
        let name = &record.key[..slash.map_or(record.key.len(), |at| prefix.len() + at + 1)];
        if store.is_ordered() && rows.len() >= ROWS_MAX && !rows.contains_key(name) {
            progress.erase();
            print(&std::mem::take(&mut rows), json, out)?;
        }
        // A copy, because the key may share the memory of a whole response.
        let row = rows.entry(Bytes::copy_from_slice(name)).or_default();
        row.keys = slash.map(|_| row.keys.unwrap_or(0) + 1);
        row.bytes += record.value.len() as u64;
        Ok(())
    })?;
    progress.erase();
    print(&rows, json, out)
}

fn print(rows: &BTreeMap<Bytes, Row>, json: bool, out: &mut Out) -> Result<(), Failure> {
    let widths = rows.keys().map(|name| escaped(name).chars().count());
    let width = widths
        .filter(|width| *width <= WIDTH_MAX)
        .max()
        .unwrap_or(0);
    for (name, row) in rows {
        let size = match (row.keys, row.bytes) {
            (Some(keys), _) => count_of_keys(keys),
            (None, 1) => "1 byte".to_owned(),
            (None, bytes) => format!("{bytes} bytes"),
        };
        out.line(&match json {
            true => Line::of_row(name, row.keys, row.bytes).to_json(),
            false => format!("{:width$}   {size}", escaped(name)),
        })?;
    }
    out.flush()
}
