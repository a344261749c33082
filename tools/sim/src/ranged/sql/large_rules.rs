//! The rules of large transactions whose situations the random workloads do not reach.

use flotilla_keyspace::ranged::RangedKeyspaces as _;
use flotilla_proto::v1::ConfigureRequest;
use flotilla_sql::Limits;
use flotilla_sql_store::testing::{Bug, LOCK_CAPACITY};
use flotilla_sql_types::Result;
use multiraft::ranged::upload;

use super::client::Rows;
use super::run::KEYSPACE;
use super::shortcuts::fails_only_with;
use super::stage::{Actor, Running, Stage};
use crate::ranged::rest::view;
use crate::ranged::script::ask;
use crate::ranged::{SECOND, upload_rules};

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
    upload_rules::fails_only_with(upload::Bug::AdoptionNotUndecided, || {
        let schema = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(0, 11), 0;
                      ALTER TABLE t SPLIT AT VALUES (6)";
        let mut limits = Limits::default();
        limits.large_keys = Some(3);
        let mut stage = Stage::with_settings(1, 1, schema, limits, &|_| {});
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
    });
}

/// Tables of 60 kB and 20 kB, in a keyspace with a quota. A second member coordinates its uploads, so that each piece takes time.
fn with_quota(bytes: u64) -> (Stage, Actor) {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, n int, v text);
                  CREATE TABLE other AS SELECT 0 AS n, repeat('x', 20000) AS v;
                  INSERT INTO t SELECT generate_series(1, 300), 0, repeat('x', 180)";
    let mut limits = Limits::default();
    limits.large_keys = Some(3);
    let mut stage =
        Stage::with_settings(3, 3, schema, limits, &|settings| settings.balance_ms = 20);
    wait_for_upload(&mut stage, false);
    set_quota(&mut stage, bytes);
    let actor = stage.connect(1);
    (stage, actor)
}

fn wait_for_upload(stage: &mut Stage, exists: bool) {
    let range = stage.range;
    stage.world.wait_for(|world| {
        let is_so = view(&world.stores[0], range).uploads().is_some() == exists;
        is_so
            .then_some(())
            .ok_or(format!("an upload exists: {}", !exists))
    });
}

fn set_quota(stage: &mut Stage, bytes: u64) {
    let request = ConfigureRequest {
        keyspace: KEYSPACE.to_owned(),
        quota_bytes: Some(bytes),
        ..ConfigureRequest::default()
    };
    ask(&mut stage.world, |ranges| async move {
        ranges.configure(request).await
    });
    stage.pass(SECOND / 2);
}

fn is_over_quota(stage: &mut Stage, running: &Running<Result<Rows>>) -> bool {
    let error = stage.wait(running).0.err();
    error
        .inspect(|error| assert!(error.to_string().contains("quota"), "{error}"))
        .is_some()
}

/// The other session writes enough that the leader has to count the range again.
#[test]
fn update_of_most_of_a_quota_leaves_room_for_others() {
    upload_rules::fails_only_with(upload::Bug::QuotaCountsUpload, || {
        let (mut stage, actor) = with_quota(100_000);
        stage.world.settings.sync_ms_max = 200;
        let (update, other) = (stage.start(&actor, "UPDATE t SET n = 1"), stage.connect(0));
        let mut is_refused = false;
        while update.get().is_none() {
            let put = stage.start(&other, "UPDATE other SET n = n + 1");
            is_refused |= is_over_quota(&mut stage, &put);
        }
        is_over_quota(&mut stage, &update) || is_refused
    });
}

#[test]
fn upload_continues_when_others_fill_the_quota() {
    upload_rules::fails_only_with(upload::Bug::QuotaCheckedAgain, || {
        let (mut stage, actor) = with_quota(100_000);
        stage.world.settings.sync_ms_max = 200;
        let (update, other) = (stage.start(&actor, "UPDATE t SET n = 1"), stage.connect(0));
        wait_for_upload(&mut stage, true);
        stage.run(&other, "INSERT INTO other VALUES (0, repeat('x', 50000))");
        is_over_quota(&mut stage, &update)
    });
}

#[test]
fn large_deletion_passes_a_full_quota() {
    upload_rules::fails_only_with(upload::Bug::QuotaRefusesDeletions, || {
        let (mut stage, actor) = with_quota(10_000);
        let put = stage.start(&actor, "INSERT INTO t VALUES (0, 0, '')");
        assert!(is_over_quota(&mut stage, &put));
        let deletion = stage.start(&actor, "DELETE FROM t WHERE id > 1");
        is_over_quota(&mut stage, &deletion)
    });
}
