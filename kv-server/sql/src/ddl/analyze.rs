//! `ANALYZE`: counts the rows of a table, and estimates the distinct values of its columns from a sample.

use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::Result;
use flotilla_sql_types::row::Row;
use xxhash_rust::xxh3::xxh3_64;

use super::storages::Pages;
use crate::schema::{Kind, Statistics, Table};
use crate::txn::{Context, LockName};

/// The most values of a sample, and its most rows.
const SAMPLE_VALUES: usize = 1 << 19;
const SAMPLE_ROWS: usize = 1 << 14;
/// A table is analyzed automatically after this many written rows, plus a fifth of its size.
pub(crate) const CHANGED_ROWS_MIN: u64 = 1_000;

pub(super) fn has_rows(table: &Table) -> bool {
    !table.is_system() && matches!(table.kind, Kind::Table | Kind::MaterializedView)
}

async fn measure(cx: &mut Context, table: &Table) -> Result<Statistics> {
    let (columns, mut pages) = (table.columns.len(), Pages::new(table.storage));
    // The sample has the rows whose key's hash is below a bound, and a hash of each of their values.
    let (mut rows, mut bound, mut sample) = (0, u64::MAX, Vec::<(u64, Vec<_>)>::new());
    while let Some(pairs) = pages.next(cx).await? {
        rows += pairs.len() as i64;
        for (key, value) in pairs {
            let hash = xxh3_64(&key);
            if hash <= bound {
                let row = Row::new(&value)?;
                sample.push((
                    hash,
                    (0..columns).map(|at| row.bytes(at).map(xxh3_64)).collect(),
                ));
            }
            if sample.len() > SAMPLE_ROWS || sample.len() * columns > SAMPLE_VALUES {
                bound /= 2;
                sample.retain(|(hash, _)| *hash <= bound);
            }
        }
    }
    let share = sample.len() as f64 / rows.max(1) as f64;
    let distinct = |at: usize| estimate(sample.iter().filter_map(|row| row.1[at]).collect(), share);
    Ok(Statistics {
        rows,
        distinct: (0..columns).map(distinct).collect(),
    })
}

/// The number of distinct values in a population, given a share of it. This is the estimator of Haas and Stokes.
fn estimate(mut sample: Vec<u64>, share: f64) -> i64 {
    sample.sort_unstable();
    let groups = || sample.chunk_by(u64::eq);
    let (size, singles) = (
        sample.len() as f64,
        groups().filter(|group| group.len() == 1).count() as f64,
    );
    (size * groups().count() as f64 / (size - singles + singles * share)).round() as i64
}

/// The lock keeps the table from being dropped before the commit.
async fn save(cx: &mut Context, oid: u32, statistics: &Statistics, wait: Wait) -> Result<()> {
    if cx
        .lock(
            &[(LockName::Relation(oid), Mode::ShareUpdateExclusive)],
            wait,
        )
        .await?[0]
    {
        cx.advance().await?;
        if cx.catalog().table_by_oid(oid).is_some() {
            cx.write_statistics(oid, statistics)?;
        }
    }
    Ok(())
}

pub(super) async fn run(cx: &mut Context, table: &Table) -> Result<()> {
    let statistics = measure(cx, table).await?;
    if table.statistics.as_ref() == Some(&statistics) {
        return Ok(());
    }
    save(cx, table.oid, &statistics, Wait::Queue).await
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
        let counts = std::mem::take(&mut changes.keys);
        for table in cx.catalog().tables().filter(|table| has_rows(table)) {
            let rows = table
                .statistics
                .as_ref()
                .map_or(0, |it| it.rows.unsigned_abs());
            match counts.get(&table.storage) {
                Some(count) if *count >= CHANGED_ROWS_MIN + rows / 5 => due.push(table.clone()),
                count => changes
                    .keys
                    .extend(count.map(|count| (table.storage, *count))),
            }
        }
    }
    due
}

/// New statistics make all sessions plan again, so small changes are not saved.
async fn refresh(cx: &mut Context, table: &Table) -> Result<()> {
    cx.open_view().await?;
    let new = measure(cx, table).await?;
    let is_near = |a: i64, b: i64, parts: u64| a.abs_diff(b) <= 10 + a.unsigned_abs() / parts;
    match &table.statistics {
        Some(old)
            if is_near(old.rows, new.rows, 10)
                && old.distinct.len() == new.distinct.len()
                && old
                    .distinct
                    .iter()
                    .zip(&new.distinct)
                    .all(|(a, b)| is_near(*a, *b, 2)) =>
        {
            Ok(())
        }
        _ => save(cx, table.oid, &new, Wait::Never).await,
    }
}
