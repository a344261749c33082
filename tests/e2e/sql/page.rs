//! The web page's routes for SQL: tables with their ranges, and the slowest statements.

use serde_json::{Value, json};

use super::alone;
use super::client::{Client, bind, execute, parse, sync};
use super::users::{add_user, require_root};
use crate::gateway::http::ask_at;
use crate::ranged::fleet::flotilla;

const TABLES: &str = "/v1/sql/tables";
const STATEMENTS: &str = "/v1/sql/statements";

fn get(url: &str, path: &str) -> Value {
    let (status, body) = ask_at(url, "GET", path, &[], "");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn page_creates_no_database_and_lists_tables_with_their_ranges() {
    let alone = alone(&[]);
    let url = alone.server.url();
    for _ in 0..2 {
        assert_eq!(get(url, TABLES), json!({ "databases": [] }));
    }
    let mut client = Client::connect(alone.setup.port);
    client.run("CREATE TABLE t (id int PRIMARY KEY); CREATE VIEW v AS SELECT 1");
    client.run("ALTER TABLE t SPLIT AT VALUES (1000)");
    let database = &get(url, TABLES)["databases"][0];
    assert_eq!(database["name"], "postgres");
    let ranges = database["ranges"].as_array().unwrap().iter();
    let ranges = ranges.map(|range| json!([range["table"], range["start_key"], range["end_key"]]));
    assert_eq!(
        Value::from_iter(ranges),
        json!([["t", null, "1000"], ["t", "1000", null]])
    );
    assert_eq!(database["ranges"][0]["columns"], "id integer");
    flotilla("ranges list --endpoint", url).with(0, "from public.t (1000) to the end");
    flotilla("ranges split sql:postgres zz --endpoint", url).with(0, "sql:postgres: range");
}

#[test]
fn slow_statements_of_both_protocols_are_listed_without_their_values() {
    let alone = alone(&[]);
    let mut client = Client::connect(alone.setup.port);
    client.run("SELECT pg_sleep(0.02), 'secret'");
    let prepared = parse("SELECT pg_sleep(0.02), $1::text");
    let response = client.ask(&[prepared, bind(false, &[b"secret"]), execute(0), sync()].concat());
    assert_eq!(response.code(), None);
    let listed = get(alone.server.url(), STATEMENTS);
    for text in ["SELECT pg_sleep(?), ?", "SELECT pg_sleep(?), $1::text"] {
        let mut all = listed["statements"].as_array().unwrap().iter();
        let one = all.find(|one| one["text"] == text).unwrap();
        assert_eq!(one["database"], "postgres");
        assert!(one["took_ms"].as_f64().unwrap() >= 10.0, "{listed}");
    }
}

#[test]
fn with_authentication_only_root_sees_tables_and_statements() {
    let alone = alone(&[]);
    let url = alone.server.url();
    add_user(url, "app", "low");
    require_root(url);
    for path in [TABLES, STATEMENTS] {
        assert_eq!(ask_at(url, "GET", path, &[], "").0, 401);
        for (name, password, status) in [("app", "low", 403), ("root", "top", 200)] {
            let login = json!({ "name": name, "password": password }).to_string();
            let (_, login) = ask_at(url, "POST", "/v3/auth/authenticate", &[], &login);
            let login: Value = serde_json::from_str(&login).unwrap();
            let token = format!("Authorization: {}", login["token"].as_str().unwrap());
            assert_eq!(ask_at(url, "GET", path, &[&token], "").0, status, "{name}");
        }
    }
}
