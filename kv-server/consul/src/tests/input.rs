//! Requests that Go's libraries accept, and requests that would cost far more than their size.

use serde_json::{Value, json};

use super::Client;

#[tokio::test]
async fn wrapped_base64_in_a_transaction_is_decoded() {
    let client = Client::new().await;
    let set = json!([{"KV": {"Verb": "set", "Key": "k", "Value": "eHh4\r\neB==\n"}}]);
    assert_eq!(client.put("/v1/txn", set.to_string()).await.status, 200);
    assert_eq!(client.get("/v1/kv/k?raw").await.text(), "xxxx");
}

#[tokio::test]
async fn parameter_that_is_not_utf8_still_filters() {
    let client = Client::new().await;
    client
        .put("/v1/agent/service/register", r#"{"Name": "web"}"#)
        .await;
    let found = client.get("/v1/catalog/service/web?tag=caf%E9").await;
    assert_eq!(found.text(), "[]");
}

#[tokio::test]
async fn too_many_operations_are_refused_before_they_are_decoded() {
    let client = Client::new().await;
    // Decoding would fail with 400.
    for count in [129, 50_000] {
        let body = format!("[{}]", vec!["[]"; count].join(","));
        assert_eq!(client.put("/v1/txn", body).await.status, 413, "{count}");
    }
}

#[tokio::test]
async fn product_of_tags_and_checks_is_bounded_on_every_route() {
    let client = Client::new().await;
    let status = async |path: &str, body: Value| {
        client
            .put(&format!("/v1/{path}"), body.to_string())
            .await
            .status
    };
    let tags = ["x".repeat(100_000)];
    let checks = |service: &str| {
        let check = |n| json!({"Node": "flotilla", "Name": format!("c{n}"), "ServiceID": service, "TTL": "1h"});
        (0..100).map(check).collect::<Vec<_>>()
    };
    let agent = "agent/service/register";
    assert_eq!(
        status(
            agent,
            json!({"Name": "a", "Tags": tags, "Checks": checks("a")})
        )
        .await,
        413
    );
    // The tags are stored first.
    assert_eq!(status(agent, json!({"Name": "a", "Tags": tags})).await, 200);
    let body = json!({"Node": "flotilla", "SkipNodeUpdate": true, "Checks": checks("a")});
    assert_eq!(status("catalog/register", body).await, 413);
    let set = |check| json!({"Check": {"Verb": "set", "Check": check}});
    assert_eq!(
        status("txn", checks("a").into_iter().map(set).collect()).await,
        413
    );
    // The checks are stored first.
    assert_eq!(
        status(agent, json!({"Name": "b", "Checks": checks("b")})).await,
        200
    );
    assert_eq!(status(agent, json!({"Name": "b", "Tags": tags})).await, 413);
}
