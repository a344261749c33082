//! The workloads, each with its tables, its transactions and its invariant. Clients check the invariant during the run, and at its end.

use std::collections::BTreeSet;

use flotilla_sql_types::{Result, code};

use super::client::{Client, Level, Rows};
use super::ledger::Outcome;
use super::{large, lists};
use crate::ranged::settings::pick;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// No increment is lost, or applied twice.
    Counters,
    /// The sum of the accounts never changes, and each balance agrees with the recorded transfers.
    Transfers,
    /// Workers with `SKIP LOCKED` do each job once.
    Queue,
    /// No two rows have the same unique key.
    UniqueKeys,
    /// Clients keep a reference valid by `FOR KEY SHARE`: no child lacks its parent.
    Parents,
    /// The values of a sequence ascend in real time, and none repeats.
    Sequence,
    /// An index that is built and dropped beside writers equals its table.
    Index,
    /// The same with so many rows that the build commits a chunk of its own.
    LargeIndex,
    /// The history has no anomaly that its level forbids.
    Lists(Level),
    /// Transactions with savepoints increment many cells. They read their own writes, lose no update, and are atomic.
    Cells,
    /// SERIALIZABLE transactions that read many keys have no write skew.
    Marks,
    /// A unique index equals its table, whatever the snapshot of the transaction that builds it.
    UniqueIndex,
}

/// From this seed on, a transaction with a few keys counts as large.
pub(super) const LARGE: u64 = 1_000_000_000_000;

const COUNTERS: i64 = 3;
const ACCOUNTS: i64 = 6;
const BALANCE: i64 = 1_000;
const NAMES: i64 = 4;
const PARENTS: i64 = 2;
const ITEMS: i64 = 6;
pub(super) const LOST_UPDATE: &str = "an update is lost";
const CREATE_INDEX: &str = "CREATE INDEX IF NOT EXISTS by_value ON items (value)";

impl Workload {
    /// The last digit of a seed selects its workload.
    pub(super) fn of_seed(seed: u64) -> Self {
        match seed % 10 {
            1 if seed >= LARGE => Self::Marks,
            2 if seed >= LARGE => Self::UniqueIndex,
            0..6 if seed >= LARGE => Self::Cells,
            _ if seed >= LARGE => Self::of_seed((seed / 10 + seed) % 10),
            0 => Self::Counters,
            1 => Self::Transfers,
            2 => Self::Queue,
            3 => Self::UniqueKeys,
            4 => Self::Parents,
            5 => Self::Sequence,
            6 if seed % 100 == 96 => Self::LargeIndex,
            6 => Self::Index,
            7 => Self::Lists(Level::ReadCommitted),
            8 => Self::Lists(Level::RepeatableRead),
            _ => Self::Lists(Level::Serializable),
        }
    }

    /// The most keys of a small transaction, for seeds from [`LARGE`] on.
    pub(super) fn large_keys(self) -> usize {
        match self {
            Self::Cells | Self::Marks | Self::UniqueIndex => 3,
            _ => 1,
        }
    }

    /// The scripts that create and fill its tables. The numbers in them are the constants above.
    pub(super) fn schema(self) -> &'static [&'static str] {
        match self {
            Self::Counters => &[
                "CREATE TABLE counters (id int PRIMARY KEY, n int); INSERT INTO counters VALUES (0, 0), (1, 0), (2, 0)",
            ],
            Self::Transfers => &[
                "CREATE TABLE accounts (id int PRIMARY KEY, balance int);
                 CREATE TABLE transfers (id int PRIMARY KEY, source int, target int, amount int);
                 INSERT INTO accounts SELECT id, 1000 FROM generate_series(0, 5) id",
                "ALTER TABLE accounts SPLIT AT VALUES (2)",
                "ALTER TABLE accounts SPLIT AT VALUES (4)",
            ],
            Self::Queue => &[
                "CREATE TABLE jobs (id int PRIMARY KEY); CREATE TABLE done (worker int PRIMARY KEY, job int)",
                "ALTER TABLE done SPLIT AT VALUES (0)",
            ],
            Self::UniqueKeys => &[
                "CREATE TABLE users (id int PRIMARY KEY, name int UNIQUE); INSERT INTO users VALUES (-1, 0)",
                "ALTER TABLE users SPLIT AT VALUES (20)",
            ],
            Self::Parents => &[
                "CREATE TABLE parents (id int PRIMARY KEY, n int); CREATE TABLE children (id int PRIMARY KEY, parent int);
                 INSERT INTO parents VALUES (0, 0), (1, 0)",
            ],
            Self::Sequence => &["CREATE SEQUENCE numbers"],
            Self::Index => &[
                "CREATE TABLE items (id int PRIMARY KEY, value int); INSERT INTO items SELECT id, 0 FROM generate_series(0, 5) id",
            ],
            Self::LargeIndex => &[
                "CREATE TABLE items (id int PRIMARY KEY, value int); INSERT INTO items SELECT id, 0 FROM generate_series(0, 2040) id",
            ],
            Self::Lists(_) => lists::SCHEMA,
Self::Cells => large::CELLS_SCHEMA, Self::Marks => large::MARKS_SCHEMA, Self::UniqueIndex => large::ITEMS_SCHEMA,
        }
    }

    /// Runs one transaction.
    pub(super) async fn transact(self, client: &mut Client) -> Result<()> {
        match self {
            Self::Counters => increment(client).await,
            Self::Transfers if client.rng.chance(1, 4) => audit_accounts(client).await,
            Self::Transfers => transfer(client).await,
            Self::Queue if client.rng.chance(1, 2) => add_job(client).await,
            Self::Queue => take_job(client).await,
            Self::UniqueKeys if client.rng.chance(1, 4) => audit_users(client).await,
            Self::UniqueKeys => change_user(client).await,
            Self::Parents if client.rng.chance(1, 5) => audit_children(client).await,
            Self::Parents => change_family(client).await,
            Self::Sequence => take_numbers(client).await,
            Self::Index | Self::LargeIndex => change_items(client).await,
            Self::Lists(level) => lists::transact(client, level).await,
            Self::Cells if client.rng.chance(1, 4) => large::audit_cells(client).await,
            Self::Cells => large::change_cells(client).await,
            Self::Marks => large::raise_marks(client).await,
            Self::UniqueIndex => large::change_unique_items(client).await,
        }
    }

    /// Checks the final state. It may run again after an error.
    pub(super) async fn validate(self, client: &mut Client) -> Result<()> {
        match self {
            Self::Counters => validate_counters(client).await,
            Self::Transfers => validate_accounts(client).await,
            Self::Queue => validate_queue(client).await,
            Self::UniqueKeys => {
                expect_index_scan(client, "SELECT * FROM users WHERE name >= 0").await?;
                audit_users(client).await
            }
            Self::Parents => audit_children(client).await,
            Self::Sequence => take_numbers(client).await,
            Self::Index | Self::LargeIndex | Self::UniqueIndex => {
                client.query(CREATE_INDEX, &[]).await?;
                expect_index_scan(client, "SELECT * FROM items WHERE value >= 0").await?;
                audit_items(client).await
            }
            Self::Lists(level) => lists::validate(client, level).await,
            Self::Cells => large::validate_cells(client).await,
            Self::Marks => large::raise_marks(client).await,
        }
    }

    /// A table on which each of its writers takes a lock.
    pub(super) fn table(self) -> Option<&'static str> {
        match self {
            Self::Counters => Some("counters"),
            Self::Transfers => Some("accounts"),
            Self::Queue => Some("jobs"),
            Self::UniqueKeys => Some("users"),
            Self::Parents => Some("parents"),
            Self::Sequence => None,
            Self::Index | Self::LargeIndex | Self::UniqueIndex => Some("items"),
            Self::Cells => Some("cells"),
            Self::Marks => Some("marks"),
            Self::Lists(_) => Some("lists"),
        }
    }
}

async fn increment(client: &mut Client) -> Result<()> {
    const INCREMENTS: [&str; 4] = [
        "UPDATE counters SET n = n + 1 WHERE id = $1 RETURNING n",
        "UPDATE counters SET n = n + 1 WHERE id + 0 = $1 RETURNING n",
        "UPDATE counters c SET n = o.n + 1 FROM (SELECT * FROM counters WHERE id = $1 FOR UPDATE) o WHERE c.id = o.id RETURNING c.n",
        "INSERT INTO counters VALUES ($1, 0) ON CONFLICT (id) DO UPDATE SET n = counters.n + 1 RETURNING n",
    ];
    let (id, text) = (client.below(COUNTERS), pick(&mut client.rng, &INCREMENTS));
    client.record(|transaction| transaction.counter = Some(id));
    let rows = if client.rng.chance(1, 3) {
        client.finish(text, &[id]).await?
    } else {
        client.begin_at_any_level().await?;
        if client.rng.chance(1, 4) {
            let other = client.below(COUNTERS);
            client.query("SAVEPOINT s", &[]).await?;
            client.query(text, &[other]).await?;
            client.query("ROLLBACK TO s", &[]).await?;
        }
        let rows = client.query(text, &[id]).await?;
        client.commit().await?;
        rows
    };
    assert_eq!(rows.len(), 1, "{LOST_UPDATE}: counter {id} was not found");
    client.claim(id, rows[0][0], LOST_UPDATE);
    Ok(())
}

async fn validate_counters(client: &mut Client) -> Result<()> {
    let text = "SELECT n FROM counters ORDER BY id";
    let values = client.query(text, &[]).await?.concat();
    let ledger = client.common.ledger.get();
    for id in 0..COUNTERS {
        let count = |outcome| {
            let all = ledger.transactions.iter();
            let all = all.filter(|one| one.counter == Some(id) && one.outcome == outcome);
            all.count() as i64
        };
        let (committed, unknown) = (count(Outcome::Committed), count(Outcome::Unknown));
        let value = values[id as usize];
        assert!(
            (committed.max(ledger.greatest(id))..=committed + unknown).contains(&value),
            "{LOST_UPDATE} or repeated: counter {id} is {value} after {committed} commits and {unknown} unknown outcomes"
        );
    }
    Ok(())
}

async fn transfer(client: &mut Client) -> Result<()> {
    let (source, amount) = (client.below(ACCOUNTS), 1 + client.below(100));
    let target = (source + 1 + client.below(ACCOUNTS - 1)) % ACCOUNTS;
    client.record(|transaction| transaction.has_receipt = true);
    client.begin_at_any_level().await?;
    if client.rng.chance(1, 2) {
        let text = "UPDATE accounts SET balance = balance + CASE id WHEN $2 THEN $3 ELSE -$3 END WHERE id IN ($1, $2)";
        client.query(text, &[source, target, amount]).await?;
    } else {
        let text = "SELECT balance FROM accounts WHERE id = $1 FOR UPDATE";
        let balance = client.query(text, &[source]).await?[0][0];
        let text = "UPDATE accounts SET balance = balance + $2 WHERE id = $1";
        client.query(text, &[target, amount]).await?;
        let text = "UPDATE accounts SET balance = $2 WHERE id = $1";
        client.query(text, &[source, balance - amount]).await?;
    }
    let text = "INSERT INTO transfers VALUES ($1, $2, $3, $4)";
    (client.query(text, &[client.number(), source, target, amount])).await?;
    client.commit().await
}

async fn audit_accounts(client: &mut Client) -> Result<()> {
    let sum = client.finish("SELECT sum(balance) FROM accounts", &[]);
    assert_eq!(sum.await?, [[ACCOUNTS * BALANCE]], "the sum has changed");
    Ok(())
}

async fn validate_accounts(client: &mut Client) -> Result<()> {
    let transfers = client.query("SELECT * FROM transfers", &[]).await?;
    (client.common.ledger.get()).check_receipts(transfers.iter().map(|row| row[0]));
    let mut expected = [BALANCE; ACCOUNTS as usize];
    for row in transfers {
        expected[row[1] as usize] -= row[3];
        expected[row[2] as usize] += row[3];
    }
    let balances = client.query("SELECT balance FROM accounts ORDER BY id", &[]);
    assert_eq!(balances.await?.concat(), expected, "{LOST_UPDATE}");
    Ok(())
}

async fn add_job(client: &mut Client) -> Result<()> {
    client.record(|transaction| transaction.has_receipt = true);
    let text = "INSERT INTO jobs VALUES ($1)";
    client.finish(text, &[client.number()]).await.map(drop)
}

async fn take_job(client: &mut Client) -> Result<()> {
    const TAKES: [&str; 2] = [
        "SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
    ];
    let text = pick(&mut client.rng, &TAKES);
    client.begin_at_any_level().await?;
    let Some(job) = client.query(text, &[]).await?.concat().pop() else {
        return client.commit().await;
    };
    client.record(|transaction| transaction.has_receipt = true);
    if text.starts_with("SELECT") {
        (client.query("DELETE FROM jobs WHERE id = $1", &[job])).await?;
    }
    let text = "INSERT INTO done VALUES ($1, $2)";
    client.query(text, &[client.number(), job]).await?;
    client.commit().await?;
    client.claim(0, job, "a job is done twice");
    Ok(())
}

/// A job's id is the receipt of its producer, wherever it is now.
async fn validate_queue(client: &mut Client) -> Result<()> {
    let text =
        "SELECT id FROM jobs UNION ALL SELECT job FROM done UNION ALL SELECT worker FROM done";
    let receipts = client.query(text, &[]).await?.concat();
    (client.common.ledger.get()).check_receipts(receipts.into_iter());
    Ok(())
}

async fn change_user(client: &mut Client) -> Result<()> {
    let (id, name, other) = (client.number(), client.below(NAMES), client.below(NAMES));
    let (text, values): (_, &[i64]) = match client.below(7) {
        0 | 1 => ("INSERT INTO users VALUES ($1, $2)", &[id, name]),
        2 => (
            "INSERT INTO users VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET id = excluded.id",
            &[id, name],
        ),
        3 => ("UPDATE users SET name = $2 WHERE name = $1", &[name, other]),
        4 => ("UPDATE users SET id = $1 WHERE name = $2", &[id, name]),
        _ => ("DELETE FROM users WHERE name = $1", &[name]),
    };
    client.begin_at_any_level().await?;
    match client.query(text, values).await {
        Err(error) if error.code == code::UNIQUE_VIOLATION && !text.contains("SET id") => {
            client.common.tally.count("duplicate keys rejected");
            client.roll_back().await;
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => client.commit().await,
    }
}

async fn audit_users(client: &mut Client) -> Result<()> {
    let rows = read_both_ways(client, "users", "name").await?;
    let names: BTreeSet<_> = rows.iter().map(|row| row[1]).collect();
    assert_eq!(names.len(), rows.len(), "a unique key repeats: {rows:?}");
    Ok(())
}

/// Returns the rows of a table, and checks that the index on a column finds the same ones.
async fn read_both_ways(client: &mut Client, table: &str, column: &str) -> Result<Rows> {
    let text =
        format!("SELECT *, 0 FROM {table} UNION ALL SELECT *, 1 FROM {table} WHERE {column} >= 0");
    let (mut rows, mut indexed) = (Vec::new(), Vec::new());
    for mut row in client.query(&text, &[]).await? {
        match row.pop() {
            Some(0) => rows.push(row),
            _ => indexed.push(row),
        }
    }
    rows.sort();
    indexed.sort();
    assert_eq!(rows, indexed, "the index differs from its table");
    Ok(rows)
}

/// Otherwise [`read_both_ways`] would compare the table with itself.
async fn expect_index_scan(client: &mut Client, query: &str) -> Result<()> {
    let plan = client.explain(query).await?;
    assert!(plan.contains("Index"), "the index is not used: {plan}");
    Ok(())
}

async fn change_family(client: &mut Client) -> Result<()> {
    let (parent, kind) = (client.below(PARENTS), client.below(7));
    client.begin(Level::ReadCommitted).await?;
    match kind {
        0..3 => {
            let text = "SELECT id FROM parents WHERE id = $1 FOR KEY SHARE";
            if !client.query(text, &[parent]).await?.is_empty() {
                let text = "INSERT INTO children VALUES ($1, $2)";
                client.query(text, &[client.number(), parent]).await?;
            }
        }
        3 | 4 => {
            let text = "INSERT INTO parents VALUES ($1, 0) ON CONFLICT (id) DO UPDATE SET n = parents.n + 1";
            client.query(text, &[parent]).await?;
        }
        _ => {
            // The update takes a lock that admits `FOR KEY SHARE`, so the deletion needs a stronger one.
            if kind == 5 {
                let text = "UPDATE parents SET n = n + 1 WHERE id = $1";
                client.query(text, &[parent]).await?;
            }
            (client.query("DELETE FROM parents WHERE id = $1", &[parent])).await?;
            (client.query("DELETE FROM children WHERE parent = $1", &[parent])).await?;
        }
    }
    client.commit().await
}

async fn audit_children(client: &mut Client) -> Result<()> {
    let text = "SELECT * FROM children WHERE parent NOT IN (SELECT id FROM parents)";
    let orphans = client.finish(text, &[]).await?;
    assert!(orphans.is_empty(), "a child has no parent: {orphans:?}");
    Ok(())
}

async fn take_numbers(client: &mut Client) -> Result<()> {
    let mut last = client.common.ledger.get().greatest(0);
    let count = 1 + client.below(8);
    let text = "SELECT nextval('numbers') FROM generate_series(1, $1)";
    for value in client.finish(text, &[count]).await?.concat() {
        client.claim(0, value, "a value of the sequence repeats");
        assert!(value > last, "the sequence descends: {value} after {last}");
        last = value;
    }
    Ok(())
}

async fn change_items(client: &mut Client) -> Result<()> {
    let (id, value) = (client.below(ITEMS), client.number());
    let (text, values): (_, &[i64]) = match client.below(12) {
        0..3 => return audit_items(client).await,
        3 | 4 => {
            client.finish(CREATE_INDEX, &[]).await?;
            return audit_items(client).await;
        }
        5 => {
            audit_items(client).await?;
            ("DROP INDEX IF EXISTS by_value", &[])
        }
        6..9 => ("UPDATE items SET value = $2 WHERE id = $1", &[id, value]),
        9 | 10 => (
            "INSERT INTO items VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET value = $2",
            &[id, value],
        ),
        _ => ("DELETE FROM items WHERE id = $1", &[id]),
    };
    client.begin_at_any_level().await?;
    client.query(text, values).await?;
    client.commit().await
}

pub(super) async fn audit_items(client: &mut Client) -> Result<()> {
    read_both_ways(client, "items", "value").await.map(drop)
}
