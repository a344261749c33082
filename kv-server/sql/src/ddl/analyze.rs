//! `ANALYZE`: counts the rows of a table, estimates the distinct values of its columns, and stores a sample of its rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::row::Row;
use flotilla_sql_types::{Jsonb, Result, Type, Value, from_binary};
use xxhash_rust::xxh3::xxh3_64;

use super::storages::Pages;
use crate::schema::{Kind, SAMPLE_ROWS_MAX, Sample, Statistics, Table, estimate_distinct, keys};
use crate::txn::{Context, LockName};

/// The most values from which distinct values are estimated.
const HASHED_VALUES_MAX: usize = 1 << 19;
/// The most bytes of a stored sample, and of a value in it.
const SAMPLE_BYTES_MAX: usize = 1 << 20;
const VALUE_BYTES_MAX: usize = 128;

/// A member looks for tables to analyze after this many written keys.
pub(crate) const CHANGED_ROWS_MIN: u64 = 1_000;
/// A table is then due if it has no sample, or after this many written rows plus a fifth of its size.
const DUE_ROWS_MIN: u64 = 50;
/// A smaller table keeps its sample while its counts stay about the same.
const RESAMPLED_ROWS_MIN: i64 = 2_000;

pub(super) fn has_rows(table: &Table) -> bool {
    !table.is_system() && matches!(table.kind, Kind::Table | Kind::MaterializedView)
}

/// Keeps the items with the least hashes, within a number of bytes. They are a random sample, in random order.
struct Reservoir {
    items: BTreeMap<u64, Vec<u8>>,
    bound: u64,
    bytes: usize,
    bytes_max: usize,
    items_max: usize,
}

impl Reservoir {
    fn new(bytes_max: usize, items_max: usize) -> Self {
        Self {
            items: BTreeMap::new(),
            bound: u64::MAX,
            bytes: 0,
            bytes_max,
            items_max,
        }
    }

    fn offer(&mut self, hash: u64, item: &dyn Fn() -> Result<Vec<u8>>) -> Result<()> {
        if hash >= self.bound {
            return Ok(());
        }
        let item = item()?;
        self.bytes += item.len();
        self.items.insert(hash, item);
        while (self.bytes > self.bytes_max || self.items.len() > self.items_max)
            && let Some((hash, item)) = self.items.pop_last()
        {
            (self.bound, self.bytes) = (hash, self.bytes - item.len());
        }
        Ok(())
    }
}

/// A short value of the same type that stands for a long one.
fn shortened(ty: Type, value: Value) -> Value {
    match value {
        Value::Text(text)
            if matches!(ty, Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::CITEXT) =>
        {
            Value::text(&text[..text.floor_char_boundary(VALUE_BYTES_MAX)])
        }
        Value::Text(_) if ty == Type::JSON => Value::text("false"),
        // Both binary forms start with a count.
        Value::Bytes(_) if matches!(ty, Type::TSVECTOR | Type::TSQUERY) => {
            from_binary(ty, &[0; 4]).unwrap_or_default()
        }
        Value::Bytes(bytes) => Value::bytes(&bytes[..bytes.len().min(VALUE_BYTES_MAX)]),
        Value::Jsonb(_) => Value::Jsonb(Jsonb::Bool(false)),
        Value::Array(_) => Value::Array([].into()),
        _ => Value::Null,
    }
}

fn sampled_row(table: &Table, stored: &Bytes) -> Result<Vec<u8>> {
    let (row, mut out) = (Row::new(stored)?, Vec::new());
    let is_long = |at: usize| {
        row.bytes(at)
            .is_some_and(|value| value.len() > VALUE_BYTES_MAX)
    };
    if !(0..row.len()).any(is_long) {
        Sample::encode_row(stored, &mut out);
        return Ok(out);
    }
    let mut values = table.read_row(stored)?;
    for (at, value) in values.iter_mut().enumerate().filter(|it| is_long(it.0)) {
        *value = shortened(table.columns[at].ty, std::mem::take(value));
    }
    Sample::encode_row(&table.write_row(&values)?, &mut out);
    Ok(out)
}

/// The most rows from which distinct values are estimated. As in PostgreSQL, `SET STATISTICS` asks for 300 times its target.
fn hashed_rows(table: &Table) -> usize {
    let wanted = table.live_columns().map(|(at, _)| {
        let target = table
            .column_property(at, "statistics")
            .and_then(|text| text.parse::<usize>().ok());
        target.map_or(SAMPLE_ROWS_MAX, |target| 300 * target.max(1))
    });
    wanted.max().unwrap_or(1).min(HASHED_VALUES_MAX / 4)
}

/// The statistics of a table, and its sample.
async fn measure(cx: &mut Context, table: &Table) -> Result<(Statistics, Bytes)> {
    let (columns, mut pages) = (table.columns.len(), Pages::new(table.storage));
    // For a row, `hashes` has eight bytes for each whole value, which are 0 for null.
    let (mut sample, mut hashes) = (
        Reservoir::new(SAMPLE_BYTES_MAX, SAMPLE_ROWS_MAX),
        Reservoir::new(8 * HASHED_VALUES_MAX, hashed_rows(table)),
    );
    let (mut rows, mut bytes) = (0, 0);
    while let Some(pairs) = pages.next(cx).await? {
        for (key, value) in pairs {
            let hash = xxh3_64(&key);
            (rows, bytes) = (rows + 1, bytes + value.len() as i64);
            sample.offer(hash, &|| sampled_row(table, &value))?;
            hashes.offer(hash, &|| {
                let row = Row::new(&value)?;
                Ok((0..columns)
                    .flat_map(|at| row.bytes(at).map_or(0, xxh3_64).to_be_bytes())
                    .collect())
            })?;
        }
    }
    let (share, mut distinct) = (hashes.items.len() as f64 / rows.max(1) as f64, Vec::new());
    for at in 0..columns {
        cx.checkpoint().await?;
        let values = hashes
            .items
            .values()
            .map(|row| u64::from_be_bytes(row.as_chunks().0[at]));
        let mut values: Vec<u64> = values.filter(|hash| *hash != 0).collect();
        values.sort_unstable();
        let counts: Vec<usize> = values.chunk_by(u64::eq).map(<[u64]>::len).collect();
        let given = table
            .column_property(at, "n_distinct")
            .and_then(|text| text.parse::<f64>().ok());
        let estimate = match given {
            None | Some(0.0) => estimate_distinct(&counts, share),
            Some(fraction @ ..0.0) => -fraction * rows as f64,
            Some(count) => count.min(rows as f64),
        };
        distinct.push(estimate.round() as i64);
    }
    let sample = Vec::from_iter(sample.items.into_values()).concat();
    let statistics = Statistics {
        rows,
        distinct,
        storage: table.storage,
        row_bytes: (bytes / rows.max(1)) as u32,
        sample: xxh3_64(&sample),
    };
    Ok((statistics, sample.into()))
}

/// The lock keeps the table from being dropped before the commit.
async fn save(
    cx: &mut Context,
    oid: u32,
    (statistics, sample): (Statistics, Bytes),
    wait: Wait,
) -> Result<()> {
    if cx
        .lock(
            &[(LockName::Relation(oid), Mode::ShareUpdateExclusive)],
            wait,
        )
        .await?[0]
    {
        cx.advance().await?;
        if cx.catalog().table_by_oid(oid).is_some() {
            cx.write(keys::sample(oid), Some(sample))?;
            cx.write_statistics(oid, &statistics)?;
        }
    }
    Ok(())
}

pub(super) async fn run(cx: &mut Context, table: &Table) -> Result<()> {
    let measured = measure(cx, table).await?;
    if table.statistics.as_ref() == Some(&measured.0) {
        return Ok(());
    }
    save(cx, table.oid, measured, Wait::Queue).await
}

/// Analyzes the tables to which this member has written enough. The context must have no open transaction.
pub(crate) async fn run_where_due(cx: &mut Context) -> Result<()> {
    cx.begin();
    let due = cx.open_view().await.map(|_| take_due(cx));
    cx.roll_back().await;
    for table in due? {
        cx.begin();
        match refresh(cx, &table).await {
            Ok(()) => cx.commit().await?,
            Err(error) => {
                cx.roll_back().await;
                return Err(error);
            }
        }
    }
    Ok(())
}

fn take_due(cx: &Context) -> Vec<Arc<Table>> {
    let (mut caches, mut due) = (cx.shared.caches(), Vec::new());
    if let Some(changes) = cx
        .database
        .and_then(|database| caches.changes.get_mut(&database))
    {
        changes.keys.retain(|storage, count| {
            let table = cx.catalog().table_by_storage(*storage);
            let Some(table) = table.filter(|table| table.storage == *storage && has_rows(table))
            else {
                return false;
            };
            let rows = table
                .statistics
                .as_ref()
                .map_or(0, |it| it.rows.unsigned_abs());
            let is_frozen = matches!(
                table.property("autovacuum_enabled"),
                Some("off" | "false" | "no" | "0")
            );
            let is_due =
                table.sample_hash().is_none() || (!is_frozen && *count >= DUE_ROWS_MIN + rows / 5);
            due.extend(is_due.then(|| table.clone()));
            !is_due
        });
    }
    due
}

/// New statistics make all sessions plan again, so small changes are not saved.
async fn refresh(cx: &mut Context, table: &Table) -> Result<()> {
    cx.open_view().await?;
    let (new, sample) = measure(cx, table).await?;

    match &table.statistics {
        Some(old)
            if table.sample_hash().is_some()
                && new.rows < RESAMPLED_ROWS_MIN
                && old.rows.abs_diff(new.rows) <= 10 + old.rows.unsigned_abs() / 10
                && old.distinct.len() == new.distinct.len()
                && old
                    .distinct
                    .iter()
                    .zip(&new.distinct)
                    .all(|(a, b)| *a.max(b) <= 2 * a.min(b)) =>
        {
            Ok(())
        }
        _ => save(cx, table.oid, (new, sample), Wait::Never).await,
    }
}
