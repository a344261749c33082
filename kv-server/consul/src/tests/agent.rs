//! The agent as its clients use it. Where results of checks have to reach the catalog, its thread runs.

use http::Request;
use serde_json::{Value, json};

use super::{Client, Reply};

async fn register(client: &Client, body: Value) -> Reply {
    let path = "/v1/agent/service/register";
    client.put(path, body.to_string()).await
}

async fn registered(client: &Client, body: Value) {
    let reply = register(client, body).await;
    assert_eq!((reply.status, reply.text()), (200, ""), "{reply:?}");
}

async fn done(client: &Client, path: &str) {
    let reply = client.put(path, "").await;
    assert_eq!((reply.status, reply.text()), (200, ""), "{reply:?}");
}

async fn checks(client: &Client) -> Value {
    client.get("/v1/agent/checks").await.json()
}

fn names(map: &Value) -> Vec<&str> {
    let map = map.as_object().unwrap();
    map.keys().map(String::as_str).collect()
}

fn ids(list: &Value) -> Vec<&str> {
    let list = list.as_array().unwrap();
    let ids = list.iter().map(|entry| entry["Service"]["ID"].as_str());
    ids.map(Option::unwrap).collect()
}

#[tokio::test]
async fn service_is_listed_here_and_in_the_catalog_until_it_is_deregistered() {
    let client = Client::new().await;
    assert_eq!(client.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(client.get("/v1/agent/checks").await.text(), "{}");
    let one = json!({"Name": "web", "Tags": ["a"], "Port": 80, "Check": {"TTL": "15s"}});
    registered(&client, one).await;
    let two = json!({"name": "db", "id": "db/1#x", "checks": [{"ttl": "15s"}, {"ttl": "30s", "CheckID": "own"}, {"ttl": "1m"}]});
    registered(&client, two).await;

    let services = client.get("/v1/agent/services").await.json();
    assert_eq!(names(&services), ["db/1#x", "web"]);
    let expected = json!({
        "ID": "web", "Service": "web", "Tags": ["a"], "Meta": {}, "Port": 80, "Address": "", "Weights": {"Passing": 1, "Warning": 1},
        "EnableTagOverride": false, "Datacenter": "dc1",
    });
    assert_eq!(services["web"], expected);
    let all = checks(&client).await;
    let expected = ["own", "service:db/1#x:1", "service:db/1#x:3", "service:web"];
    assert_eq!(names(&all), expected);
    let check = &all["service:web"];
    assert_eq!(
        (&check["Status"], &check["Type"], &check["Name"]),
        (
            &json!("critical"),
            &json!("ttl"),
            &json!("Service 'web' check")
        )
    );
    assert_eq!(
        (&check["Interval"], &check["Definition"]),
        (&json!(""), &json!({}))
    );
    let healthy = client.get("/v1/health/service/db").await.json();
    assert_eq!(ids(&healthy), ["db/1#x"]);
    assert_eq!(healthy[0]["Checks"].as_array().unwrap().len(), 4);

    done(&client, "/v1/agent/service/deregister/db%2F1%23x").await;
    assert_eq!(names(&checks(&client).await), ["service:web"]);
    assert_eq!(client.get("/v1/health/service/db").await.text(), "[]");
    let again = client
        .put("/v1/agent/service/deregister/db%2F1%23x", "")
        .await;
    assert_eq!(again.status, 404);
}

#[tokio::test]
async fn word_of_a_client_is_known_everywhere_when_it_is_answered() {
    let client = Client::new().await;
    client.server.start().unwrap();
    registered(&client, json!({"Name": "web", "Check": {"TTL": "1h"}})).await;
    let passing = "/v1/health/service/web?passing";
    assert_eq!(client.get(passing).await.text(), "[]");
    done(&client, "/v1/agent/check/pass/service:web?note=well").await;
    assert_eq!(ids(&client.get(passing).await.json()), ["web"]);
    for (path, status, code) in [
        ("/v1/agent/check/warn/service:web?note=so", "warning", 429),
        ("/v1/agent/check/fail/service:web?note=so", "critical", 503),
        ("/v1/agent/check/pass/service:web?note=so", "passing", 200),
    ] {
        done(&client, path).await;
        let check = &checks(&client).await["service:web"];
        assert_eq!(
            (&check["Status"], &check["Output"]),
            (&json!(status), &json!("so"))
        );
        let of_id = client.get("/v1/agent/health/service/id/web").await;
        let of_name = client
            .get("/v1/agent/health/service/name/web?format=text")
            .await;
        assert_eq!((of_id.status, of_name.status), (code, code));
        assert_eq!(of_name.text(), status);
        assert_eq!(of_id.json()["AggregatedStatus"], status);
        let catalog = client.get("/v1/health/checks/web").await.json();
        assert_eq!(catalog[0]["Status"], status);
    }
    let update = json!({"Status": "warning", "Output": "x".repeat(5_000)}).to_string();
    let path = "/v1/agent/check/update/service:web";
    assert_eq!(client.put(path, update).await.status, 200);
    let check = &checks(&client).await["service:web"];
    assert_eq!(check["Output"].as_str().unwrap().len(), 4_096);
    // Who registers again does not flap.
    registered(
        &client,
        json!({"Name": "web", "Port": 1, "Check": {"TTL": "1h"}}),
    )
    .await;
    assert_eq!(checks(&client).await["service:web"]["Status"], "warning");
    for (path, body, code) in [
        (path, r#"{"Status": "fine"}"#, 400),
        ("/v1/agent/check/pass/unknown", "", 404),
        ("/v1/agent/health/service/id/unknown", "", 405),
    ] {
        assert_eq!(client.put(path, body).await.status, code, "{path}");
    }
    let unknown = client.get("/v1/agent/health/service/id/unknown").await;
    assert_eq!(unknown.status, 404);
}

#[tokio::test]
async fn without_a_leader_checks_go_on_and_their_results_follow() {
    let client = Client::new().await;
    client.server.start().unwrap();
    registered(&client, json!({"Name": "web", "Check": {"TTL": "1h"}})).await;
    let index = client.get("/v1/health/checks/web").await.index();
    client.member.lose_leader(true);
    done(&client, "/v1/agent/check/pass/service:web").await;
    assert_eq!(checks(&client).await["service:web"]["Status"], "passing");
    let stale = client.get("/v1/health/checks/web?stale").await.json();
    assert_eq!(stale[0]["Status"], "critical");
    let refused = register(&client, json!({"Name": "db"})).await;
    assert_eq!((refused.status, refused.text()), (500, "No cluster leader"));
    client.member.lose_leader(false);
    let path = format!("/v1/health/checks/web?index={index}&wait=60s");
    assert_eq!(client.get(&path).await.json()[0]["Status"], "passing");
}

#[tokio::test]
async fn member_registers_itself_and_does_so_again() {
    let client = Client::new().await;
    client.server.start().unwrap();
    for _ in 0..2 {
        let mut found = client.get("/v1/health/service/consul").await;
        while found.text() == "[]" {
            let path = format!("/v1/health/service/consul?index={}&wait=60s", found.index());
            found = client.get(&path).await;
        }
        let entry = &found.json()[0];
        assert_eq!(entry["Service"]["Port"], 8300);
        assert_eq!(entry["Checks"][0]["CheckID"], "serfHealth");
        let gone = client
            .put("/v1/catalog/deregister", r#"{"Node": "flotilla"}"#)
            .await;
        assert_eq!(gone.text(), "true");
    }
}

#[tokio::test]
async fn probed_check_turns_passing() {
    let client = Client::new().await;
    client.server.start().unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let check = json!({"Name": "port", "TCP": address, "Interval": "10s", "Timeout": "5s"});
    let path = "/v1/agent/check/register";
    assert_eq!(client.put(path, check.to_string()).await.status, 200);
    let mut found = client.get("/v1/health/node/flotilla").await;
    let status = |found: &Reply| {
        let all = found.json();
        let mut all = all.as_array().unwrap().clone().into_iter();
        let check = all.find(|check| check["CheckID"] == "port").unwrap();
        assert_eq!(
            (&check["Interval"], &check["Type"]),
            (&json!("10s"), &json!("tcp"))
        );
        check["Status"].clone()
    };
    while status(&found) != "passing" {
        let path = format!("/v1/health/node/flotilla?index={}&wait=60s", found.index());
        found = client.get(&path).await;
    }
    let alias = json!({"Name": "alias", "AliasNode": "flotilla"});
    assert_eq!(client.put(path, alias.to_string()).await.status, 200);
    assert_eq!(checks(&client).await["alias"]["Status"], "passing");
}

#[tokio::test]
async fn maintenance_is_a_critical_check() {
    let client = Client::new().await;
    registered(&client, json!({"Name": "web"})).await;
    done(
        &client,
        "/v1/agent/service/maintenance/web?enable=true&reason=broken",
    )
    .await;
    done(&client, "/v1/agent/maintenance?enable=true").await;
    let all = checks(&client).await;
    assert_eq!(
        names(&all),
        ["_node_maintenance", "_service_maintenance:web"]
    );
    let check = &all["_service_maintenance:web"];
    assert_eq!(
        (&check["Status"], &check["Notes"], &check["Type"]),
        (&json!("critical"), &json!("broken"), &json!("maintenance"))
    );
    let health = client.get("/v1/agent/health/service/name/web").await;
    assert_eq!(
        (health.status, &health.json()[0]["AggregatedStatus"]),
        (503, &json!("maintenance"))
    );
    assert_eq!(
        client.get("/v1/health/service/web?passing").await.text(),
        "[]"
    );
    done(&client, "/v1/agent/service/maintenance/web?enable=false").await;
    done(&client, "/v1/agent/maintenance?enable=0").await;
    assert_eq!(checks(&client).await, json!({}));
    for (path, code) in [
        ("/v1/agent/service/maintenance/web", 400),
        ("/v1/agent/service/maintenance/web?enable=x", 400),
        ("/v1/agent/service/maintenance/db?enable=true", 404),
    ] {
        assert_eq!(client.put(path, "").await.status, code, "{path}");
    }
}

#[tokio::test]
async fn checks_that_are_not_in_the_new_definition_go_only_on_request() {
    let client = Client::new().await;
    registered(&client, json!({"Name": "web", "Check": {"TTL": "15s"}})).await;
    registered(&client, json!({"Name": "web", "Port": 2})).await;
    assert_eq!(names(&checks(&client).await), ["service:web"]);
    let path = "/v1/agent/service/register?replace-existing-checks=true";
    assert_eq!(client.put(path, r#"{"Name": "web"}"#).await.status, 200);
    assert_eq!(checks(&client).await, json!({}));
}

#[tokio::test]
async fn wrong_registrations_are_refused_and_leave_nothing() {
    let client = Client::new().await;
    for (body, reason) in [
        (json!({}), "Missing service name"),
        (
            json!({"Name": "a", "Connect": {"sidecar_service": {}}}),
            "mesh",
        ),
        (
            json!({"Name": "a", "Check": {"Args": ["true"], "Interval": "10s"}}),
            "enable_script_checks",
        ),
        (
            json!({"Name": "a", "Check": {"TTL": "x"}}),
            "invalid duration",
        ),
        (json!({"Name": "a", "Check": {"TTL": "30"}}), "missing unit"),
        (json!({"Name": "a", "Check": {"Interval": "10s"}}), "type"),
        (
            json!({"Name": "a", "Check": {"TTL": "1s", "Status": "fine"}}),
            "status",
        ),
    ] {
        let refused = register(&client, body.clone()).await;
        assert_eq!(refused.status, 400, "{body}");
        assert!(refused.text().contains(reason), "{refused:?}");
    }
    let check = r#"{"Name": "a", "TTL": "1s", "ServiceID": "unknown"}"#;
    let refused = client.put("/v1/agent/check/register", check).await;
    assert_eq!(refused.status, 404);
    assert_eq!(client.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(client.get("/v1/agent/checks").await.text(), "{}");
}

#[tokio::test]
async fn service_of_somebody_else_is_in_the_catalog_and_not_here() {
    let client = Client::new().await;
    let body = r#"{"Node": "flotilla", "Address": "127.0.0.1", "Service": {"Service": "web"}}"#;
    assert_eq!(
        client.put("/v1/catalog/register", body).await.text(),
        "true"
    );
    assert_eq!(client.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(client.get("/v1/agent/service/web").await.status, 404);
    assert_eq!(
        client
            .put("/v1/agent/service/deregister/web", "")
            .await
            .status,
        404
    );
    // What the catalog loses is lost here, and does not come back.
    registered(&client, json!({"Name": "web", "Check": {"TTL": "15s"}})).await;
    let body = r#"{"Node": "flotilla", "ServiceID": "web"}"#;
    assert_eq!(
        client.put("/v1/catalog/deregister", body).await.text(),
        "true"
    );
    assert_eq!(client.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(checks(&client).await, json!({}));
}

#[tokio::test]
async fn change_of_a_service_is_waited_for_by_its_hash() {
    let client = Client::new().await;
    registered(&client, json!({"Name": "web"})).await;
    let first = client.get("/v1/agent/service/web").await;
    let hash = first.header("x-consul-contenthash").to_owned();
    assert_eq!(first.json()["ContentHash"], hash);
    let path = format!("/v1/agent/service/web?hash={hash}&wait=60s");
    let (next, ()) = tokio::join!(
        client.get(&path),
        registered(&client, json!({"Name": "web", "Port": 5}))
    );
    assert_eq!(next.json()["Port"], 5);
    assert_ne!(next.header("x-consul-contenthash"), hash);
}

#[tokio::test]
async fn member_is_shown_as_clients_expect_it() {
    let client = Client::new().await;
    let own = client.get("/v1/agent/self").await.json();
    let expected = [
        "Config",
        "Coord",
        "DebugConfig",
        "Member",
        "Meta",
        "Stats",
        "xDS",
    ];
    assert_eq!(names(&own), expected);
    assert_eq!(own["Config"]["Datacenter"], "dc1");
    assert_eq!(own["Stats"]["consul"]["leader_addr"], "127.0.0.1:8300");
    let body = r#"{"Node": "flotilla", "SkipNodeUpdate": true, "Service": {"Service": "consul", "Port": 8300}}"#;
    assert_eq!(
        client.put("/v1/catalog/register", body).await.text(),
        "true"
    );
    let own = client.get("/v1/agent/self").await.json();
    assert_eq!(
        client.get("/v1/agent/members").await.json(),
        json!([own["Member"]])
    );
    let wan = client.get("/v1/agent/members?wan=1").await.json();
    assert_eq!(wan[0]["Name"], "flotilla.dc1");
    let filtered = "/v1/agent/members?filter=Tags%5B%22dc%22%5D%20%3D%3D%20dc2";
    assert_eq!(client.get(filtered).await.text(), "[]");
    assert!(client.get("/v1/agent/host").await.json()["CollectionTime"].is_u64());
    assert_eq!(
        client
            .put("/v1/agent/force-leave/flotilla", "")
            .await
            .status,
        200
    );
    assert_eq!(
        client.put("/v1/agent/force-leave/unknown", "").await.status,
        500
    );
    let accepting =
        Request::get("/v1/agent/health/service/name/web").header("accept", "text/plain");
    let reply = client.request(accepting.body("".into()).unwrap()).await;
    assert_eq!((reply.status, reply.text()), (404, "critical"));
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_accepts_ttl_updates_before_its_background_task_runs() {
    let mut client = Client::new().await;
    registered(&client, json!({"Name": "web", "Check": {"TTL": "1h"}})).await;
    for verb in ["pass", "warn", "fail", "update"] {
        let keyspace = client.server.datacenters[0].keyspace.clone();
        let datacenters = vec![("dc1".to_owned(), keyspace.clone())];
        let cluster = std::sync::Arc::new(super::FakeCluster::default());
        let restarted = crate::Consul::new(crate::Agent::default(), datacenters, cluster, keyspace);
        client.front = restarted.front("dc1").unwrap();
        let path = format!("/v1/agent/check/{verb}/service:web");
        let reply = client.put(&path, r#"{"Status": "passing"}"#).await;
        assert_eq!(reply.status, 200, "{verb}: {}", reply.text());
    }
}
