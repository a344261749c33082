//! Sessions and locks as other members see them.

use super::stage::Stage;
use crate::ranged::SECOND;
use crate::ranged::faults::Fault;

#[test]
fn changes_that_wait_for_a_table_and_for_its_descriptor_all_end() {
    for change in [
        "ALTER TABLE t ADD IF NOT EXISTS m int",
        "TRUNCATE t",
        "DROP TABLE IF EXISTS t",
    ] {
        let mut stage = Stage::new(3, 3, "CREATE TABLE t (id int PRIMARY KEY, n int)");
        let (holder, mut waits) = (stage.connect(0), Vec::new());
        // Three changes wait for the descriptor, and three for the table. The rollback frees both locks at once.
        for text in [
            "BEGIN; COMMENT ON INDEX t_pkey IS 'a'",
            "INSERT INTO t VALUES (1, 0)",
        ] {
            stage.run(&holder, text);
            for store in [1, 2, 1] {
                let actor = stage.connect(store);
                waits.push(stage.start(&actor, change));
            }
            stage.pass(SECOND);
        }
        assert!(waits.iter().all(|wait| wait.get().is_none()), "{change}");
        stage.run(&holder, "ROLLBACK");
        for wait in &waits {
            stage.wait(wait).0.unwrap();
        }
    }
}

#[test]
fn any_member_finds_and_ends_the_holder_of_a_lock() {
    let mut stage = Stage::new(
        3,
        3,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)",
    );
    let actors = [1, 0, 1, 2].map(|store| stage.connect(store));
    let [a, b, c, d] = actors.each_ref().map(|actor| i64::from(actor.process_id));
    let ([holder, first, second, operator], update) =
        (actors, "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n");
    stage.run(
        &holder,
        &format!("SET application_name = 'app'; BEGIN; SELECT pg_advisory_lock(3, 4); {update}"),
    );
    let waits = [&first, &second].map(|actor| {
        let running = stage.start(actor, update);
        stage.pass(SECOND / 2);
        running
    });
    for (text, expected) in [
        (
            "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction' AND application_name = 'app' AND query LIKE 'UPDATE%'",
            vec![a],
        ),
        (
            "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' ORDER BY 1",
            vec![b, c],
        ),
        (
            "SELECT pid FROM pg_locks WHERE NOT granted ORDER BY 1",
            vec![b, c],
        ),
        (
            "SELECT pid FROM pg_locks WHERE relation = 't'::regclass AND mode = 'RowExclusiveLock' ORDER BY 1",
            vec![a, b, c],
        ),
        (
            "SELECT pid, classid, objid, objsubid FROM pg_locks WHERE locktype = 'advisory'",
            vec![a, 3, 4, 2],
        ),
        (
            "SELECT pid, unnest(pg_blocking_pids(pid)) FROM pg_stat_activity ORDER BY 1, 2",
            vec![b, a, c, a, c, b],
        ),
        (
            &format!(
                "SELECT pg_cancel_backend({b})::int, pg_terminate_backend({a})::int, pg_cancel_backend(99)::int"
            ),
            vec![1, 1, 0],
        ),
    ] {
        assert_eq!(stage.run(&operator, text).0, expected, "{text}");
    }
    assert_eq!(stage.wait(&waits[0]).0.unwrap_err().code, "57014");
    assert_eq!(
        stage
            .wait(&stage.start(&holder, update))
            .0
            .unwrap_err()
            .code,
        "57P01"
    );
    assert_eq!(stage.wait(&waits[1]).0.unwrap(), [[1]]);
    stage.world.strike(Fault::Freeze(1, 10 * SECOND));
    assert_eq!(
        stage
            .run(&operator, "SELECT pid FROM pg_stat_activity ORDER BY 1")
            .0,
        [b, d]
    );
}
