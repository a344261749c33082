//! A token reaches no further than its rules: not to rows of other services, and not to other datacenters.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::{Alone, read, resolve, try_ask, write};
use crate::binary;

/// A server whose default token has one policy; `root` manages it.
fn with_policy(rules: &str, datacenter: &str) -> Alone {
    let secret = "11111111-1111-4111-8111-111111111111";
    let tokens = json!({"initial_management": "root", "default": secret});
    let acl = json!({"enabled": true, "default_policy": "deny", "tokens": tokens});
    let server = Alone::start(json!({"acl": acl}));
    let policy = json!({"Name": "own", "Rules": rules, "Datacenters": [datacenter]});
    assert_eq!(
        write(server.port, "/v1/acl/policy?token=root", &policy),
        200
    );
    let token = json!({"SecretID": secret, "Policies": [{"Name": "own"}]});
    assert_eq!(write(server.port, "/v1/acl/token?token=root", &token), 200);
    server
}

#[test]
fn token_of_one_service_cannot_reach_another_by_its_id() {
    let server = with_policy(r#"service "web" { policy = "write" }"#, "dc1");
    let put = |path: &str, body: Value| write(server.port, &format!("/v1/{path}"), &body);
    let db = json!({"Name": "db", "Check": {"CheckID": "db", "TTL": "1h"}});
    assert_eq!(put("agent/service/register?token=root", db), 200);
    let db = || read(server.port, "/v1/health/service/db?token=root").text();
    let before = db();

    for (id, status, of_txn) in [("web", 200, 200), ("db", 403, 409)] {
        let service = json!({"ID": id, "Service": "web"});
        let check =
            json!({"Node": "node", "CheckID": id, "Name": "c", "ServiceID": "web", "TTL": "1h"});
        assert_eq!(put("agent/service/register", json!({"Name": "web"})), 200);
        assert_eq!(
            put(
                "agent/service/register",
                json!({"Name": "web", "Check": check})
            ),
            status
        );
        assert_eq!(put("agent/check/register", check.clone()), status);
        for (kind, row) in [("Check", check), ("Service", service)] {
            let body = json!({"Node": "node", "SkipNodeUpdate": true, kind: row});
            assert_eq!(put("catalog/register", body), status, "{kind} {id}");
            for verb in ["get", "set", "delete"] {
                let body = json!([{kind: {"Verb": verb, "Node": "node", kind: row}}]);
                assert_eq!(put("txn", body), of_txn, "{verb} {kind} {id}");
            }
        }
    }
    assert_eq!(db(), before);
    // A session that has ended has no owner to ask.
    assert_eq!(
        put(&format!("session/destroy/{}", "1".repeat(36)), json!({})),
        200
    );
}

#[test]
fn token_that_hides_keys_fails_an_export_and_warns_in_a_listing() {
    let server = with_policy(r#"key_prefix "open/" { policy = "read" }"#, "dc1");
    for key in ["open/a", "secret/a"] {
        let path = format!("/v1/kv/{key}?token=root");
        assert_eq!(write(server.port, &path, &json!(1)), 200);
    }
    let file = server.dir.path().join("export");
    fs::write(&file, "old").unwrap();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        command.args(arguments).env_clear();
        command.arg(format!("--consul-url=127.0.0.1:{}", server.port));
        let output = command.output().unwrap();
        let is_told = String::from_utf8_lossy(&output.stderr).contains("may not read some keys");
        (output.status.code(), is_told)
    };
    let export = |prefix: &str| run(&["export", prefix, "-o", file.to_str().unwrap()]);
    for prefix in ["", "secret/"] {
        assert_eq!(export(prefix), (Some(1), true), "{prefix}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    }
    assert_eq!(run(&["ls"]), (Some(0), true));
    assert_eq!(export("open/"), (Some(0), false));
}

/// Whether the DNS has an address for a name.
fn resolves(server: &Alone, name: &str) -> bool {
    resolve(server.dns, name)[6..8] != [0, 0]
}

#[test]
fn policy_of_one_datacenter_does_not_hold_in_another() {
    let rules = r#"acl = "write" node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }"#;
    let server = with_policy(rules, "dc2");
    let port = server.port;
    for (datacenter, status) in [("dc1", 403), ("dc2", 200)] {
        let body = json!({"Datacenter": datacenter, "Node": "n", "Address": "127.0.0.1", "Service": {"Service": datacenter}});
        assert_eq!(write(port, "/v1/catalog/deregister?dc=dc2", &body), status);
        assert_eq!(write(port, "/v1/catalog/register?dc=dc2", &body), status);
        assert_eq!(write(port, "/v1/catalog/register?token=root", &body), 200);
        let name = format!("{datacenter}.service.{datacenter}.consul");
        assert_eq!(resolves(&server, &name), status == 200, "{name}");
    }
    // Tokens are managed by the rules of their home, whichever datacenter a request names.
    let manages = |name| write(port, &format!("/v1/acl/token?dc={name}"), &json!({}));
    assert_eq!(manages("dc2"), manages("dc1"));

    let query =
        json!({"Name": "q", "Service": {"Service": "dc1", "Failover": {"Datacenters": ["dc1"]}}});
    let created = try_ask(
        port,
        "POST",
        "/v1/query?dc=dc2&token=root",
        query.to_string(),
    );
    assert_eq!(created.unwrap().status, 200);
    let nodes = |token| {
        read(port, &format!("/v1/query/q/execute?dc=dc2&token={token}")).json()["Nodes"].clone()
    };
    assert_ne!(nodes("root"), json!([]));
    assert_eq!(nodes(""), json!([]));
    assert!(!resolves(&server, "q.query.dc2.consul"));
}
