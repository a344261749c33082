//! Workloads for thresholds of three keys: their transactions spill, lock intervals, verify reads ahead and commit as uploads.

use std::collections::BTreeMap;

use flotilla_sql_types::{Result, code};

use super::client::{Client, Level};
use super::workloads::{LOST_UPDATE, audit_items};
use crate::ranged::settings::pick;

const CELLS: i64 = 24;
const MARKS: i64 = 8;
const OWN_WRITES: &str = "a transaction misreads its own writes";

pub(super) const CELLS_SCHEMA: &[&str] = &[
    "CREATE TABLE cells (id int PRIMARY KEY, n int); CREATE TABLE receipts (id int PRIMARY KEY, increments int);
     INSERT INTO cells SELECT id, 0 FROM generate_series(0, 23) id",
    "ALTER TABLE cells SPLIT AT VALUES (12)",
];
pub(super) const MARKS_SCHEMA: &[&str] = &[
    "CREATE TABLE marks (id int PRIMARY KEY, n int); INSERT INTO marks SELECT id, 0 FROM generate_series(0, 7) id",
];
pub(super) const ITEMS_SCHEMA: &[&str] = &[
    "CREATE TABLE items (id int PRIMARY KEY, value int); INSERT INTO items SELECT id, id FROM generate_series(0, 5) id",
];

/// The first and the last value that a transaction has given to each cell.
type Own = BTreeMap<i64, (i64, i64)>;

/// Increments intervals of cells. Under savepoints it also increments or deletes others, and takes that back.
pub(super) async fn change_cells(client: &mut Client) -> Result<()> {
    client.record(|transaction| transaction.has_receipt = true);
    client.begin_at_any_level().await?;
    let mut own = Own::new();
    increment(client, &mut own).await?;
    for _ in 0..client.below(3) {
        client.query("SAVEPOINT s", &[]).await?;
        let saved = own.clone();
        increment(client, &mut own).await?;
        match client.below(3) {
            0 => continue,
            1 => {
                let first = client.below(CELLS - 8);
                client
                    .query("DELETE FROM cells WHERE id BETWEEN $1 AND $1 + 8", &[first])
                    .await?;
                let left = client
                    .query(
                        "SELECT id FROM cells WHERE id BETWEEN $1 AND $1 + 8",
                        &[first],
                    )
                    .await?;
                assert!(left.is_empty(), "{OWN_WRITES}: {left:?} were deleted");
            }
            _ => {}
        }
        client.query("ROLLBACK TO s", &[]).await?;
        own = saved;
    }
    let increments = own.values().map(|(first, last)| last - first + 1).sum();
    client
        .query(
            "INSERT INTO receipts VALUES ($1, $2)",
            &[client.number(), increments],
        )
        .await?;
    let cells = client
        .query("SELECT id, n FROM cells ORDER BY id DESC", &[])
        .await?;
    let is_right = |row: &Vec<i64>| own.get(&row[0]).is_none_or(|values| values.1 == row[1]);
    assert!(
        cells.len() as i64 == CELLS && cells.iter().all(is_right),
        "{OWN_WRITES}: {cells:?} after {own:?}"
    );
    client.commit().await?;
    for (id, (first, last)) in own {
        (first..=last).for_each(|value| client.claim(id, value, LOST_UPDATE));
    }
    Ok(())
}

async fn increment(client: &mut Client, own: &mut Own) -> Result<()> {
    const INCREMENTS: [&str; 3] = [
        "UPDATE cells SET n = n + 1 WHERE id BETWEEN $1 AND $2 RETURNING id, n",
        "UPDATE cells SET n = n + 1 WHERE id BETWEEN $1 AND $2 AND id % 2 = 0 RETURNING id, n",
        "INSERT INTO cells SELECT generate_series($1, $2), 0 ON CONFLICT (id) DO UPDATE SET n = cells.n + 1 RETURNING id, n",
    ];
    let (text, count) = (
        pick(&mut client.rng, &INCREMENTS),
        pick(&mut client.rng, &[1, 2, 4, 7, 12]),
    );
    let first = client.below(CELLS - count + 1);
    for row in client.query(text, &[first, first + count - 1]).await? {
        let (_, last) = own.entry(row[0]).or_insert((row[1], row[1] - 1));
        *last += 1;
        assert_eq!(*last, row[1], "{OWN_WRITES} in cell {}", row[0]);
    }
    Ok(())
}

pub(super) async fn audit_cells(client: &mut Client) -> Result<()> {
    let text =
        "SELECT count(*), sum(n) - (SELECT coalesce(sum(increments), 0) FROM receipts) FROM cells";
    assert_eq!(
        client.query(text, &[]).await?,
        [[CELLS, 0]],
        "{LOST_UPDATE}, or a part of a transaction is visible"
    );
    Ok(())
}

pub(super) async fn validate_cells(client: &mut Client) -> Result<()> {
    let receipts = client.query("SELECT id FROM receipts", &[]).await?.concat();
    client
        .common
        .ledger
        .get()
        .check_receipts(receipts.into_iter());
    audit_cells(client).await
}

/// Reads all marks key by key, and raises some above the greatest. In a serial order no two transactions write the same value.
pub(super) async fn raise_marks(client: &mut Client) -> Result<()> {
    client.begin(Level::Serializable).await?;
    let mut next = 0;
    for id in 0..MARKS {
        next = next.max(
            1 + client
                .query("SELECT n FROM marks WHERE id = $1", &[id])
                .await?[0][0],
        );
    }
    let (first, count) = (client.below(MARKS), pick(&mut client.rng, &[1, 1, 4]));
    client
        .query(
            "UPDATE marks SET n = $1 WHERE id >= $2 AND id < $3",
            &[next, first, first + count],
        )
        .await?;
    client.commit().await?;
    client.claim(0, next, "write skew");
    Ok(())
}

/// Builds and drops a unique index beside writers that cause duplicates, some time after the transaction's snapshot.
pub(super) async fn change_unique_items(client: &mut Client) -> Result<()> {
    let (id, value) = (client.below(6), client.below(24));
    let (text, values): (_, &[i64]) = match client.below(8) {
        0 | 1 => (
            "CREATE UNIQUE INDEX IF NOT EXISTS by_value ON items (value)",
            &[],
        ),
        2 | 3 => ("DROP INDEX IF EXISTS by_value", &[]),
        4 => ("UPDATE items SET value = id + $1", &[value]),
        _ => ("UPDATE items SET value = $2 WHERE id = $1", &[id, value]),
    };
    client.begin_at_any_level().await?;
    audit_items(client).await?;
    if text.starts_with("CREATE") {
        client.pause().await;
    }
    match client.query(text, values).await {
        Err(error) if error.code == code::UNIQUE_VIOLATION => {
            client.common.tally.count("duplicate keys rejected");
            client.roll_back().await;
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => client.commit().await,
    }
}
