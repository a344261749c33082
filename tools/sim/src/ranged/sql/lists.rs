//! Transactions that read and append to lists, and the check of their history by `adya`.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_sql_types::Result;

use super::client::{Client, Level};
use super::ledger::{Ledger, Operation, Outcome};
use crate::ranged::settings::pick;

pub(super) const SCHEMA: &[&str] = &[
    "CREATE TABLE lists (id int PRIMARY KEY, alias int, elements int[]); CREATE INDEX ON lists (alias)",
    "ALTER TABLE lists SPLIT AT VALUES (2)",
];
const APPEND: &str = "INSERT INTO lists VALUES ($1, $1, ARRAY[$2]) ON CONFLICT (id) DO UPDATE SET elements = lists.elements || excluded.elements";
/// By the primary key, by a secondary index, and by a range.
const READS: [&str; 3] = [
    "SELECT elements FROM lists WHERE id = $1",
    "SELECT elements FROM lists WHERE alias = $1",
    "SELECT elements FROM lists WHERE id >= $1 AND id < $1 + 1",
];
/// Transactions use this many lists at a time. The window moves on, so that new lists are created throughout a run.
const WINDOW: i64 = 4;
const TRANSACTIONS_PER_LIST: i64 = 20;
const OPERATIONS_MAX: i64 = 4;

pub(super) async fn transact(client: &mut Client, level: Level) -> Result<()> {
    // A statement that commits by itself shares one quorum round among all its calls.
    if client.rng.chance(1, 4) {
        let (key, element) = (
            client.number() / TRANSACTIONS_PER_LIST + client.below(WINDOW),
            client.number() * OPERATIONS_MAX,
        );
        client.record(|transaction| transaction.operations.push(Operation::Append(key, element)));
        return client.finish(APPEND, &[key, element]).await.map(drop);
    }
    client.begin(level).await?;
    for position in 0..=client.below(OPERATIONS_MAX) {
        let key = client.number() / TRANSACTIONS_PER_LIST + client.below(WINDOW);
        let operation = if client.rng.chance(1, 2) {
            let text = pick(&mut client.rng, &READS);
            Operation::Read(key, client.query(text, &[key]).await?.concat())
        } else {
            let element = client.number() * OPERATIONS_MAX + position;
            client.query(APPEND, &[key, element]).await?;
            Operation::Append(key, element)
        };
        client.record(|transaction| transaction.operations.push(operation));
    }
    client.commit().await
}

/// Reads all lists, which gives `adya` the order of the last appends, and checks the history.
pub(super) async fn validate(client: &mut Client, level: Level) -> Result<()> {
    let rows = client.finish("SELECT id, elements FROM lists", &[]).await?;
    let reads = (rows.iter()).map(|row| Operation::Read(row[0], row[1..].to_vec()));
    client.record(|transaction| transaction.operations.extend(reads));
    let ledger = client.common.ledger.get();
    let elements: BTreeSet<_> = rows.iter().flat_map(|row| &row[1..]).collect();
    let committed = (ledger.transactions.iter()).filter(|one| one.outcome == Outcome::Committed);
    for operation in committed.flat_map(|one| &one.operations) {
        if let Operation::Append(key, element) = operation {
            assert!(
                elements.contains(element),
                "an update is lost: list {key} lacks {element}"
            );
        }
    }
    let history = history(&ledger);
    let check = |model: &str| {
        let options = adya::Opts {
            models: vec![model.to_owned()],
            timeout: Duration::from_secs(60),
            ..adya::Opts::default()
        };
        adya::check(&history, adya::Workload::ListAppend, &options)
    };
    let (model, stronger) = match level {
        Level::ReadCommitted => ("read-committed", Some("snapshot-isolation")),
        Level::RepeatableRead => ("strong-snapshot-isolation", Some("serializable")),
        Level::Serializable => ("strict-serializable", None),
    };
    let report = check(model);
    // Under heavy faults, so few transactions may commit that none depends on another.
    assert!(
        report.valid == adya::Valid::True || report.anomaly_types == ["empty-transaction-graph"],
        "the history is not {model}: {:?}",
        report.anomalies
    );
    if stronger.is_some_and(|model| check(model).valid == adya::Valid::False) {
        client.common.tally.count(match level {
            Level::ReadCommitted => "histories with anomalies of READ COMMITTED",
            _ => "histories with anomalies of REPEATABLE READ",
        });
    }
    Ok(())
}

/// Each transaction is a process of its own. One whose client has heard nothing ends last.
fn history(ledger: &Ledger) -> adya::History {
    let mut events = Vec::new();
    for (process, transaction) in ledger.transactions.iter().enumerate() {
        let end = match transaction.outcome {
            Outcome::Aborted => "fail",
            Outcome::Unknown => "info",
            Outcome::Committed => "ok",
        };
        let ended = transaction.ended.unwrap_or(u64::MAX);
        for (time, kind) in [(transaction.began, "invoke"), (ended, end)] {
            let json = |operation: &Operation| match operation {
                Operation::Append(key, element) => format!(r#"["append",{key},{element}]"#),
                Operation::Read(key, list) if kind == "ok" => format!(r#"["r",{key},{list:?}]"#),
                Operation::Read(key, _) => format!(r#"["r",{key},null]"#),
            };
            let value: Vec<_> = transaction.operations.iter().map(json).collect();
            let value = value.join(",");
            let event = format!(r#"{{"type":"{kind}","process":{process},"value":[{value}]}}"#);
            events.push((time, event));
        }
    }
    events.sort();
    let lines: Vec<_> = events.into_iter().map(|(_, event)| event).collect();
    adya::History::from_json(&lines.join("\n")).expect("the history is well-formed")
}
