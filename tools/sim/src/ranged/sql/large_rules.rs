//! The rules of large transactions whose situations the random workloads do not reach.

use flotilla_sql::Limits;
use flotilla_sql_store::testing::{Bug, LOCK_CAPACITY};
use multiraft::ranged::upload;

use super::shortcuts::fails_only_with;
use super::stage::Stage;

#[test]
fn transaction_that_fills_the_lock_table_locks_intervals() {
    LOCK_CAPACITY.set(Some(100));
    fails_only_with(Bug::FullTableNoEscalation, &|| {
        let schema = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (0, 0)";
        let mut stage = Stage::new(1, 1, schema);
        let writer = stage.connect(0);
        let running = stage.start(&writer, "INSERT INTO t SELECT generate_series(1, 150), 0");
        stage.wait(&running).0.is_err()
    });
}

/// The client hears of a commit in two ranges before they know the decision.
#[test]
fn lookup_on_a_single_member_sees_an_upload_right_after_its_commit() {
    let is_stale = || {
        let schema = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(0, 11), 0;
                      ALTER TABLE t SPLIT AT VALUES (6)";
        let mut limits = Limits::default();
        limits.large_keys = Some(3);
        let mut stage = Stage::with_limits(1, 1, schema, limits);
        stage.world.settings.sync_ms_max = 50;
        let actor = stage.connect(0);
        (1..4).any(|n| {
            stage
                .run(
                    &actor,
                    "UPDATE t SET n = n + 1; SELECT n FROM t WHERE id = 8\\g",
                )
                .0
                != [n]
        })
    };
    let bug = upload::Bug::AdoptionNotUndecided;
    assert_eq!([is_stale(), upload::with_bug(bug, is_stale)], [false, true]);
}
