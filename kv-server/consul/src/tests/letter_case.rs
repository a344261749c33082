//! Reads match the names of nodes and services in any letter case.

use std::pin::pin;
use std::task::{Context, Waker};

use serde_json::{Value, json};

use super::Client;

const ID: &str = "aaaaaaaa-1111-1111-1111-111111111111";

async fn write(client: &Client, action: &str, body: Value) {
    let path = format!("/v1/catalog/{action}");
    assert_eq!(client.put(&path, body.to_string()).await.text(), "true");
}

async fn register(client: &Client, id: &str, name: &str) {
    let body = json!({
        "Node": "Far", "ID": ID, "Address": "10.0.0.1", "Service": {"ID": id, "Service": name},
        "Check": {"Name": id, "ServiceID": id, "Status": "passing"},
    });
    write(client, "register", body).await;
}

/// One field of each item of a list.
async fn each(client: &Client, path: &str, pointer: &str) -> Vec<Value> {
    let list = client.get(path).await.json();
    let items = list.as_array().unwrap().iter();
    items
        .map(|item| item.pointer(pointer).unwrap().clone())
        .collect()
}

#[tokio::test]
async fn service_in_two_spellings_read_in_any_case_gives_all_instances() {
    let client = Client::new().await;
    register(&client, "1", "orders").await;
    register(&client, "2", "Orders").await;
    for name in ["orders", "Orders", "ORDERS"] {
        for (route, pointer) in [
            ("health/service", "/Service/Service"),
            ("health/checks", "/ServiceName"),
            ("catalog/service", "/ServiceName"),
        ] {
            let path = format!("/v1/{route}/{name}");
            assert_eq!(
                each(&client, &path, pointer).await,
                ["orders", "Orders"],
                "{path}"
            );
        }
    }
    let query = json!({"Name": "q", "Service": {"Service": "ORDERS"}});
    client.send("POST", "/v1/query", query.to_string()).await;
    let executed = client.get("/v1/query/q/execute").await.json();
    assert_eq!(executed["Nodes"].as_array().unwrap().len(), 2);
    let names = client
        .get("/v1/catalog/services?filter=ServiceID==%222%22")
        .await;
    assert_eq!(names.json(), json!({"Orders": []}));
}

#[tokio::test]
async fn node_read_in_any_case_or_by_id_is_found_and_the_exact_name_wins() {
    let client = Client::new().await;
    register(&client, "1", "web").await;
    let session = json!({"Node": "Far", "Checks": []});
    client.put("/v1/session/create", session.to_string()).await;
    for name in ["Far", "FAR", ID] {
        for route in ["node", "node-services"] {
            let found = client.get(&format!("/v1/catalog/{route}/{name}")).await;
            assert_eq!(found.json()["Node"]["Node"], "Far", "{route} {name}");
        }
    }
    for path in ["/v1/health/node/FAR", "/v1/session/node/FAR"] {
        assert_eq!(each(&client, path, "/Node").await, ["Far"], "{path}");
    }
    write(
        &client,
        "register",
        json!({"Node": "far", "Address": "10.0.0.2"}),
    )
    .await;
    for name in ["Far", "far"] {
        let found = client.get(&format!("/v1/catalog/node/{name}")).await;
        assert_eq!(found.json()["Node"]["Node"], name);
    }
}

#[tokio::test]
async fn blocking_query_returns_when_any_spelling_is_added_or_removed() {
    let client = Client::new().await;
    register(&client, "1", "orders").await;
    let by_id = format!("catalog/node/{ID}");
    for route in [
        "health/service/orders",
        "health/service/ORDERS",
        "catalog/node/FAR",
        &by_id,
    ] {
        for is_added in [true, false] {
            let before = client.get(&format!("/v1/{route}")).await;
            // With `stale`, the first poll runs until the query blocks.
            let path = format!("/v1/{route}?stale&index={}", before.index());
            let mut blocked = pin!(client.get(&path));
            let polled = blocked
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending(), "{route}");
            if is_added {
                register(&client, "2", "Orders").await;
            } else {
                write(
                    &client,
                    "deregister",
                    json!({"Node": "Far", "ServiceID": "2"}),
                )
                .await;
            }
            let after = tokio::time::timeout(std::time::Duration::from_secs(60), blocked)
                .await
                .unwrap();
            assert!(after.index() > before.index(), "{route}");
            assert_ne!(after.json(), before.json(), "{route}");
        }
    }
}

#[tokio::test]
async fn deregistration_in_another_spelling_finds_the_only_such_node() {
    let client = Client::new().await;
    for (body, listing) in [
        (
            json!({"Node": "FAR", "CheckID": "1"}),
            "/v1/health/node/Far",
        ),
        (
            json!({"Node": "FAR", "ServiceID": "1"}),
            "/v1/catalog/service/web",
        ),
        (json!({"Node": "FAR"}), "/v1/catalog/nodes"),
    ] {
        register(&client, "1", "web").await;
        assert!(client.get(listing).await.text().contains("Far"));
        write(&client, "deregister", body).await;
        assert!(
            !client.get(listing).await.text().contains("Far"),
            "{listing}"
        );
    }
}

#[tokio::test]
async fn deregistration_among_several_spellings_needs_the_exact_one() {
    let client = Client::new().await;
    register(&client, "1", "web").await;
    write(
        &client,
        "register",
        json!({"Node": "far", "Address": "10.0.0.2"}),
    )
    .await;
    let reply = client
        .put("/v1/catalog/deregister", r#"{"Node": "FAR"}"#)
        .await;
    assert!(
        reply.status == 400 && reply.text().contains("exact spelling"),
        "{reply:?}"
    );
    write(&client, "deregister", json!({"Node": "far"})).await;
    assert_eq!(
        each(&client, "/v1/catalog/service/web", "/Node").await,
        ["Far"]
    );
}
