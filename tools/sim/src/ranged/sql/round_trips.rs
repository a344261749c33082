//! Counts the round trips of statements on three members.

use flotilla_keyspace::ranged::RangedKeyspaces as _;
use multiraft::ranged::{Operation, Timestamp};

use super::stage::Stage;
use crate::ranged::scenarios::transaction;

const SCHEMA: &str = "BEGIN;
    CREATE TABLE accounts (id int PRIMARY KEY, n int); INSERT INTO accounts SELECT i, 0 FROM generate_series(1, 20) i;
    CREATE TABLE tellers (id int PRIMARY KEY, n int); INSERT INTO tellers VALUES (1, 0);
    CREATE TABLE branches (id int PRIMARY KEY, n int); INSERT INTO branches VALUES (1, 0);
    CREATE TABLE history (account int, at timestamp);
    CREATE TABLE events (id uuid PRIMARY KEY DEFAULT gen_random_uuid());
    CREATE TABLE orders (id serial PRIMARY KEY, code int UNIQUE, account int REFERENCES accounts, teller int DEFAULT 1 REFERENCES tellers);
    CREATE INDEX ON orders (account);
    CREATE TABLE names (id serial PRIMARY KEY, code int UNIQUE, n int); INSERT INTO names (code) SELECT generate_series(1, 20);
    COMMIT";

const TPCB: &str = "BEGIN; UPDATE accounts SET n = n + 1 WHERE id = 1; SELECT n FROM accounts WHERE id = 1;
    UPDATE tellers SET n = n + 1 WHERE id = 1; UPDATE branches SET n = n + 1 WHERE id = 1; INSERT INTO history VALUES (1, now()); COMMIT";

/// The trips at the member that leads everything, at another, and at one that leads nothing while the range is apart from the oracle.
/// `#` is a new multiple of 1,000.
const STATEMENTS: &[(&str, [u64; 3])] = &[
    ("SELECT 1", [0, 0, 0]),
    ("SELECT 1\\g", [0, 0, 0]),
    ("SELECT n FROM accounts WHERE id = 1", [1, 2, 2]),
    ("SELECT n FROM accounts WHERE id = 1\\g", [1, 2, 2]),
    ("INSERT INTO accounts VALUES (#, 0)", [2, 5, 5]),
    ("INSERT INTO events DEFAULT VALUES", [2, 5, 5]),
    ("UPDATE accounts SET n = n + 1 WHERE id = 1", [2, 6, 6]),
    (
        "INSERT INTO orders (code, account) SELECT # + i, 1 + i % 20 FROM generate_series(1, 100) i",
        [2, 7, 7],
    ),
    (
        "INSERT INTO orders (code, account) VALUES (#, 1), (# + 1, 2), (# + 2, 3)",
        [2, 7, 7],
    ),
    (
        "INSERT INTO orders (code, account) VALUES (#, 1)",
        [2, 7, 7],
    ),
    (
        "INSERT INTO names (code) SELECT generate_series(1, 20) ON CONFLICT (code) DO UPDATE SET n = #",
        [2, 9, 9],
    ),
    (TPCB, [6, 12, 12]),
];

#[test]
fn statements_take_their_documented_round_trips() {
    let (mut stage, mut number) = (Stage::new(3, 3, SCHEMA), 0);
    let mut found = STATEMENTS.to_vec();
    for (column, (store, leader)) in [(0, 0), (1, 0), (1, 2)].into_iter().enumerate() {
        stage.lead(stage.range, leader);
        let actor = stage.connect(store);
        for (text, trips) in &mut found {
            // An early run may load the schema or reserve numbers, and any may meet the automatic `ANALYZE`.
            let expected = trips[column];
            for _ in 0..3 {
                number += 1_000;
                trips[column] = stage.run(&actor, &text.replace('#', &number.to_string())).1;
                if trips[column] <= expected {
                    break;
                }
            }
        }
        let gets = [(); 2].map(|()| {
            let (ranges, get) = (
                stage.process(store).ranges.clone(),
                transaction("sql-1", &[Operation::Get("k".into())], Timestamp::ZERO),
            );
            stage
                .wait(&stage.spawn(store, async move { ranges.execute(get).await.unwrap() }))
                .1
        });
        assert_eq!(gets, [[1, 2, 2][column]; 2], "ranged gets");
    }
    found.retain(|row| !STATEMENTS.contains(row));
    assert_eq!(found, []);
}

#[test]
fn sessions_of_one_member_do_not_queue() {
    let mut stage = Stage::new(3, 3, "CREATE TABLE t (id int PRIMARY KEY)");
    for (store, expected) in [(0, 2), (1, 5)] {
        let actors = [(); 16].map(|()| stage.connect(store));
        let insert = |id: i32| format!("INSERT INTO t VALUES ({id})");
        for actor in &actors {
            stage.run(actor, &insert(-actor.process_id));
        }
        let running = actors.each_ref().map(|actor| {
            stage.pass(1);
            stage.start(actor, &insert(actor.process_id))
        });
        assert_eq!(
            running.map(|one| {
                let (result, trips) = stage.wait(&one);
                result.map(|_| trips).unwrap()
            }),
            [expected; 16]
        );
    }
}

/// The round trips until six sessions of one member have updated the same row.
fn trips_of_a_hot_row(store: usize) -> Option<u64> {
    let mut stage = Stage::new(
        3,
        3,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)",
    );
    let (actors, update) = (
        [(); 6].map(|()| stage.connect(store)),
        "UPDATE t SET n = n + 1 WHERE id = 1",
    );
    for actor in &actors {
        stage.run(actor, update);
    }
    let running = actors.each_ref().map(|actor| stage.start(actor, update));
    let trips = running.iter().map(|one| stage.wait(one).1).max();
    assert_eq!(stage.run(&actors[0], "SELECT n FROM t").0, [12]);
    trips
}

#[test]
fn hot_row_at_the_oracle_commits_once_per_round_trip() {
    assert_eq!(trips_of_a_hot_row(0), Some(7));
}

#[test]
fn hot_row_at_another_member_commits_once_per_six_round_trips() {
    assert_eq!(trips_of_a_hot_row(1), Some(36));
}

#[test]
fn batches_of_numbers_leave_no_gaps_and_keep_their_order() {
    let mut stage = Stage::new(
        3,
        3,
        "CREATE SEQUENCE s INCREMENT -2; CREATE SEQUENCE c MAXVALUE 3 CYCLE",
    );
    let (actors, mut all) = ([0, 1].map(|store| stage.connect(store)), Vec::new());
    for (rows, actor) in [1, 40, 2, 254, 3, 255, 1, 256, 1, 300]
        .into_iter()
        .zip(actors.iter().cycle())
    {
        all.extend(stage.run(actor, &format!("SELECT nextval('s'), CASE WHEN i = 2 THEN nextval('s') END FROM generate_series(1, {rows}) i")).0);
        assert_eq!(
            stage.run(actor, "SELECT currval('s'), last_value FROM s").0,
            [all[all.len() - 1]; 2]
        );
    }
    assert_eq!(
        all,
        Vec::from_iter((0..).map(|n| -1 - 2 * n).take(all.len()))
    );
    assert_eq!(
        stage
            .run(&actors[1], "SELECT nextval('c') FROM generate_series(1, 7)")
            .0,
        [1, 2, 3, 1, 2, 3, 1]
    );
}
