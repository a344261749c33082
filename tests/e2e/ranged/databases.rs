//! SQL databases as keyspaces: their place in the tools, and their backups.

use flotilla_tests::cluster::Cluster;

use super::fleet::flotilla;
use crate::binary;
use crate::sql::client::{Client, query, startup};

fn connect(port: u16, database: &str) -> Client {
    let mut client = Client::open(port);
    assert_eq!(client.ask(&startup("postgres", database)).code(), None);
    client
}

#[test]
fn backup_of_a_database_is_restored_under_a_free_name_with_rows_indexes_and_sequences() {
    let (cluster, dir) = (
        Cluster::start(binary(), 1, &[]),
        tempfile::tempdir().unwrap(),
    );
    let (url, port, file) = (
        &cluster.urls()[0],
        cluster.setups[0].port,
        dir.path().join("backup"),
    );
    let ranges = |line: &str| flotilla(&format!("ranges {line} --endpoint"), url);
    let with_file = |line: &str| flotilla(&format!("ranges {line} --endpoint {url}"), &file);
    let mut admin = Client::connect(port);
    admin.run("CREATE DATABASE app");
    let mut app = connect(port, "app");
    app.run("CREATE TABLE t (id serial PRIMARY KEY, name text UNIQUE, body text)");
    app.run("ALTER TABLE t SPLIT AT VALUES (50)");
    app.run("INSERT INTO t (name) SELECT 'n' || i FROM generate_series(1, 99) i");
    // This row is longer than a request of `Ranged`, and than gRPC's usual limit.
    app.run("UPDATE t SET body = repeat('x', 5000000) WHERE id = 70");
    ranges("list").with(0, "sql:app");
    ranges("list --json").with(0, r#""database":"app""#);
    flotilla("status --strict --endpoint", url).with(0, "healthy");

    with_file("backup sql:missing").with(1, r#"there is no database "missing""#);
    with_file("backup sql:app").with(0, "saved");
    flotilla("snapshot status", &file).with(0, r#""sql:app""#);
    app.run("DELETE FROM t");
    with_file("restore other").with(1, r#"the database "app" exists"#);
    with_file("restore sql:a/b").with(2, "the name of a database");
    with_file("restore sql:Copy").with(0, "keys to sql:Copy");
    app.hang_up();
    admin.run("DROP DATABASE app");
    with_file("restore other").with(0, "keys to other");
    for database in ["Copy", "app"] {
        let mut copy = connect(port, database);
        assert_eq!(copy.value("SELECT count(*) FROM t"), "99");
        assert_eq!(
            copy.value("SELECT length(body) FROM t WHERE name = 'n70'"),
            "5000000"
        );
        let duplicate = copy.ask(&query("INSERT INTO t (name) VALUES ('n1')"));
        assert_eq!(duplicate.code(), Some("23505"));
        assert_eq!(
            copy.value("INSERT INTO t (name) VALUES ('new') RETURNING id > 99"),
            "t"
        );
    }

    ranges("create plain").with(0, "plain");
    with_file("backup plain").with(0, "saved 0 keys");
    with_file("restore sql:plain").with(1, "not the backup of a SQL database");
}

#[test]
fn commands_take_and_show_a_database_by_its_sql_name() {
    let cluster = Cluster::start(binary(), 1, &[]);
    let (url, dir) = (&cluster.urls()[0], tempfile::tempdir().unwrap());
    let file = dir.path().join("backup");
    let ranges = |line: &str| flotilla(&format!("ranges {line} --endpoint"), url);
    let with_file = |line: &str| flotilla(&format!("{line} --endpoint {url}"), &file);
    let mut admin = Client::connect(cluster.setups[0].port);
    admin.run("CREATE DATABASE app");
    admin.run("CREATE DATABASE \"é\n\"");
    with_file("snapshot save --keyspace-only")
        .with(0, r"not in this backup: sql:app, sql:\u{e9}\n");

    with_file("ranges backup app").with(1, r#"write "sql:app""#);
    for line in ["list app", "set app --history 200", "drop app --yes"] {
        ranges(line).with(1, r#"write "sql:app""#);
    }
    ranges("list other").with(1, "ranges create other");
    ranges("list sql:other").with(1, r#"there is no database "other""#);
    ranges("set sql:app --history 200").with(0, "sql:app: history 200 s");
    ranges("split sql:app m").with(0, "from m to the end");
    ranges("list sql:app").with(0, "sql:app");
    ranges("drop sql:app --yes").with(0, "dropped sql:app");
    admin.run("CREATE DATABASE app");
}
