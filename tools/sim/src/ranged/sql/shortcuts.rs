//! For each shortcut that saves a round trip, the situation that it has to survive, and a seeded bug that does not.

use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_sql_store::testing::{Bug, with_bug};
use raft_log::GroupId;

use super::stage::{Actor, ROUND_TRIP_MS, Stage};
use crate::ranged::SECOND;
use crate::ranged::faults::Fault;
use crate::ranged::settings::{ELECTION_TICKS, id_of};

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
const READ: &str = "SELECT n FROM t WHERE id = 1";
const FOR_EVER_MS: u64 = 1_000 * SECOND;

/// Parts some stores from the others in some groups, and stops their clocks while store 1 changes the row. So their leaders do not know that
/// they are deposed. Returns whether a statement then returns the old value.
fn reads_stale_row(
    mut stage: Stage,
    (stores, groups): (&[usize], &[GroupId]),
    reader: &Actor,
    text: &str,
) -> bool {
    let writer = stage.connect(1);
    for group in groups {
        stage.world.strike(Fault::Rift(
            *group,
            stores.iter().copied().map(id_of).collect(),
            FOR_EVER_MS,
        ));
    }
    stores
        .iter()
        .for_each(|store| stage.world.strike(Fault::Freeze(*store, FOR_EVER_MS)));
    stage.run(&writer, "UPDATE t SET n = 1 WHERE id = 1");
    stores
        .iter()
        .for_each(|store| stage.world.strike(Fault::Thaw(*store)));
    let running = stage.start(reader, text);
    stage.pass(8 * ROUND_TRIP_MS);
    stage.world.make_peace();
    stage.wait(&running).0.is_ok_and(|rows| rows != [[1]])
}

/// The reader's store stays in contact with store 0, the former leader of everything.
fn reads_at_deposed_oracle(
    (stores, voters): (usize, usize),
    store: usize,
    before: &str,
    text: &str,
) -> bool {
    let mut stage = Stage::new(stores, voters, SCHEMA);
    let (reader, groups) = (stage.connect(store), [MAP_GROUP, stage.range]);
    stage.run(&reader, &format!("{READ}; {before}"));
    reads_stale_row(stage, (&[0, store], &groups), &reader, text)
}

#[track_caller]
pub(super) fn fails_only_with(bug: Bug, fails: &dyn Fn() -> bool) {
    assert_eq!(
        [fails(), with_bug(bug, fails)],
        [false, true],
        "without and with {bug:?}"
    );
}

#[test]
fn request_confirms_the_oracle_only_if_it_completes_a_majority() {
    for (stores, voters) in [(4, 3), (5, 5)] {
        fails_only_with(Bug::AnyRequestConfirms, &|| {
            reads_at_deposed_oracle((stores, voters), stores - 1, READ, READ)
        });
    }
}

#[test]
fn only_the_lookup_of_an_own_row_skips_its_round() {
    fails_only_with(Bug::LookupWithoutRound, &|| {
        reads_at_deposed_oracle((3, 3), 0, "BEGIN; INSERT INTO t VALUES (2, 0)", READ)
    });
}

#[test]
fn round_of_a_statement_does_not_cover_the_next() {
    let before = "BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO t VALUES (2, 0)";
    fails_only_with(Bug::RoundOutlivesStatement, &|| {
        reads_at_deposed_oracle((3, 3), 0, before, &format!("{READ} FOR UPDATE"))
    });
}

#[test]
fn deposed_leader_apart_from_the_oracle_serves_no_stale_row() {
    use multiraft::testing::{Bug, with_bug};
    let fails = || {
        let mut stage = Stage::new(3, 3, SCHEMA);
        let (reader, range) = (stage.connect(2), stage.range);
        stage.lead(range, 2);
        stage.run(&reader, &format!("{READ}; {READ}"));
        reads_stale_row(stage, (&[2], &[range]), &reader, READ)
    };
    assert_eq!(
        [fails(), with_bug(Bug::DrawKeepsOracleMark, fails)],
        [false, true]
    );
}

/// Runs steps in two sessions of different members, in turn. Returns the result of the last.
fn alternate(steps: &[&str]) -> Vec<i64> {
    let mut stage = Stage::new(3, 3, SCHEMA);
    let actors = [1, 0].map(|store| stage.connect(store));
    steps
        .iter()
        .zip(actors.iter().cycle())
        .fold(Vec::new(), |_, (text, actor)| stage.run(actor, text).0)
}

#[test]
fn snapshot_does_not_see_a_later_commit() {
    let steps = [
        READ,
        READ,
        "BEGIN; INSERT INTO t VALUES (2, 0)",
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1",
        "COMMIT",
        "SELECT count(*) FROM t",
    ];
    fails_only_with(Bug::GrantOutlivesStatement, &|| alternate(&steps) != [1]);
}

#[test]
fn timestamp_of_a_parse_serves_only_its_execute() {
    let first = format!("{READ}; BEGIN; {READ} AND n >= 0\\g");
    let steps = [&first, "UPDATE t SET n = 1 WHERE id = 1", READ];
    fails_only_with(Bug::ParseOutlivesExecute, &|| alternate(&steps) != [1]);
}

#[test]
fn constant_query_takes_the_snapshot_of_its_transaction() {
    let steps = [
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1",
        "UPDATE t SET n = 1 WHERE id = 1",
        READ,
    ];
    fails_only_with(Bug::ConstantSkipsSnapshot, &|| alternate(&steps) != [0]);
}

#[test]
fn insert_obeys_a_schema_that_its_member_did_not_know() {
    let steps = [
        READ,
        "ALTER TABLE t ALTER n SET DEFAULT 7",
        "INSERT INTO t VALUES (2) RETURNING n",
    ];
    fails_only_with(Bug::EarlyRowsSurviveSchema, &|| alternate(&steps) != [7]);
}

#[test]
fn parent_of_a_new_row_is_locked() {
    let steps = [
        "CREATE TABLE child (id int REFERENCES t); BEGIN; INSERT INTO child VALUES (1)",
        "SELECT id FROM t FOR UPDATE SKIP LOCKED",
    ];
    fails_only_with(Bug::EarlyParentNotLocked, &|| alternate(&steps) == [1]);
}

#[test]
fn lost_oracle_delays_only_the_advisory_locks_that_it_may_hold() {
    let mut stage = Stage::new(3, 3, SCHEMA);
    let actors = [0, 1, 1, 1].map(|store| stage.connect(store));
    stage.run(&actors[0], "SELECT pg_advisory_lock(1)");
    stage.world.strike(Fault::Freeze(0, FOR_EVER_MS));
    let running =
        [1, 2, 3].map(|key| stage.start(&actors[key], &format!("SELECT pg_advisory_lock({key})")));
    let [same, other, third] = running.map(|one| {
        let (result, trips) = stage.wait(&one);
        result.map(|_| trips * ROUND_TRIP_MS).unwrap()
    });
    let election_ms = ELECTION_TICKS * multiraft::TICK_MS;
    // One other key may share the bucket.
    assert!(
        same > 5 * election_ms && other.min(third) + 3 * election_ms < same,
        "{same}, {other} and {third} ms"
    );
}
