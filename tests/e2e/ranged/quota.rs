//! The quotas of ranged keyspaces and SQL databases, and ranged data under the quota of the other keyspaces.

use flotilla_tests::cluster::Cluster;

use super::fleet::{Fleet, flotilla};
use super::{asked, create_bank, execute, put, reason};
use crate::binary;
use crate::sql::client::{Client, query};

#[test]
fn ranged_data_above_the_quota_leaves_other_keyspaces_writable() {
    const QUOTA: i64 = 1_000_000;
    let flags = ["--quota-backend-bytes", &QUOTA.to_string()];
    let mut cluster = Cluster::start(binary(), 1, &flags);
    let client = cluster.client(0);
    create_bank(&client, 1);
    // The engine cannot compress these digits much.
    let mut state = 1_u64;
    for key in ["a", "b", "c", "d"] {
        let value = (0..50_000).map(|_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            state.to_string()
        });
        execute(&client, asked([put(key, value.collect::<String>())])).unwrap();
    }
    let is_writable = |cluster: &Cluster| {
        let client = cluster.client(0);
        client.put("key", "value").unwrap();
        let status = client.status().unwrap();
        assert!(
            status.errors.is_empty() && status.db_size < QUOTA,
            "{status:?}"
        );
    };
    is_writable(&cluster);
    // The restart moves the data from memory into tables.
    cluster.stop(0);
    cluster.start_all();
    is_writable(&cluster);
}

#[test]
fn full_keyspace_refuses_puts_at_every_member_until_keys_are_deleted() {
    let fleet = Fleet::start(3);
    fleet
        .ranges(0, "create bank --split m --replicas 1")
        .with(0, "bank");
    fleet
        .ranges(0, "set bank --quota-mib 1")
        .with(0, "replicas 1, quota 1 MiB");
    // Overwrites raise the upper bound above the quota, but not the size.
    let value = "v".repeat(600_000);
    for key in ["a", "a", "a", "z"] {
        fleet.put(0, key, &value);
    }
    let try_put = |member| execute(&fleet.cluster.client(member), asked([put("b", "")]));
    let is_refused = |member| try_put(member).is_err_and(|status| reason(&status) == "NO_SPACE");
    fleet.cluster.wait("refusals", || (0..3).all(is_refused));
    fleet
        .ranges(1, "list --sizes")
        .with(0, "bytes in total and a quota of 1 MiB; it is full");
    fleet
        .ranges(1, "list --json")
        .with(0, r#""quota_bytes":1048576"#);
    assert_eq!(fleet.get(2, "a"), value);

    fleet
        .ranges(1, "set bank --quota-mib 2")
        .with(0, "quota 2 MiB");
    try_put(2).unwrap();
    fleet
        .ranges(1, "set bank --quota-mib 1")
        .with(0, "quota 1 MiB");
    fleet.cluster.wait("a refusal", || is_refused(0));
    let txn = format!("txn -k bank --endpoint {}", fleet.cluster.urls()[0]);
    flotilla(&txn, "put c 1").with(1, "flotilla ranges set --quota-mib");
    flotilla(&txn, "delete z").with(0, "committed");
    fleet.cluster.wait("a put", || try_put(0).is_ok());
    fleet
        .ranges(2, "set bank --quota-mib 0")
        .with(0, "replicas 1\n");
}

#[test]
fn full_database_refuses_rows_with_53100_and_still_deletes_and_drops() {
    let cluster = Cluster::start(binary(), 1, &[]);
    let ranges = |line: &str| flotilla(&format!("ranges {line} --endpoint"), &cluster.urls()[0]);
    let mut sql = Client::connect(cluster.setups[0].port);
    for (table, rows) in [("kept", 2), ("large", 5_000), ("small", 2_000)] {
        sql.run(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, body text)"
        ));
        let bytes = if table == "small" { 600 } else { 1 };
        sql.run(&format!(
            "INSERT INTO {table} SELECT i, repeat('x', {bytes}) FROM generate_series(1, {rows}) i"
        ));
    }
    ranges("set sql-1 --quota-mib 1").with(0, "quota 1 MiB");
    cluster.wait("a full database", || {
        ranges("list").1.contains("it is full")
    });
    let insert = query("INSERT INTO kept VALUES (3, '')");
    assert_eq!(sql.ask(&insert).code(), Some("53100"));
    assert_eq!(
        sql.ask(&query("UPDATE kept SET body = 'y'")).code(),
        Some("53100")
    );
    sql.run("DELETE FROM kept WHERE id = 1");
    // The janitor only notes the time for the large table, and then deletes the small one.
    sql.run("TRUNCATE large");
    sql.run("DROP TABLE small");
    cluster.wait("an insert", || sql.ask(&insert).code().is_none());
    let beyond =
        query("INSERT INTO kept SELECT i, repeat('x', 9000) FROM generate_series(10, 200) i");
    assert_eq!(sql.ask(&beyond).code(), Some("53100"));
    assert_eq!(sql.value("SELECT count(*) FROM kept"), "2");
}
