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

#[tokio::test]
async fn wildcard_service_address_is_refused_on_every_route() {
    let client = Client::new().await;
    for address in ["0.0.0.0", "::", "[::]"] {
        let service = json!({"Name": "s", "Service": "s", "Address": address});
        for (path, body, status) in [
            ("/v1/agent/service/register", service.clone(), 400),
            (
                "/v1/catalog/register",
                json!({"Node": "n", "Address": "10.0.0.1", "Service": service}),
                400,
            ),
            (
                "/v1/txn",
                json!([{"Service": {"Verb": "set", "Node": "flotilla", "Service": service}}]),
                409,
            ),
        ] {
            let reply = client.put(path, body.to_string()).await;
            assert_eq!(reply.status, status, "{path} {address}");
            assert!(
                reply.text().contains("Invalid service address"),
                "{reply:?}"
            );
        }
    }
}

#[tokio::test]
async fn agent_service_with_an_ip_address_gets_the_tagged_addresses_that_it_lacks() {
    let client = Client::new().await;
    let given = json!({"Address": "fd00::5", "Port": 5});
    let body = json!({"Name": "s", "Address": "fd00::4", "Port": 4, "TaggedAddresses": {"wan_ipv6": given}});
    client
        .put("/v1/agent/service/register", body.to_string())
        .await;
    let expected = json!({"lan_ipv6": {"Address": "fd00::4", "Port": 4}, "wan_ipv6": given});
    assert_eq!(
        client.get("/v1/agent/service/s").await.json()["TaggedAddresses"],
        expected
    );
}

#[tokio::test]
async fn health_state_unknown_is_an_empty_list() {
    let client = Client::new().await;
    assert_eq!(client.get("/v1/health/state/unknown").await.text(), "[]");
}

#[tokio::test]
async fn misspelt_field_is_refused_where_it_would_drop_a_check_or_remove_a_node() {
    let client = Client::new().await;
    let check = json!({"Name": "c", "TTL": "1m"});
    let node = json!({"Node": "n", "Address": "127.0.0.2", "CheckID": "c", "Unknown": check});
    let reply = client.put("/v1/catalog/register", node.to_string()).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    for (path, body) in [
        (
            "agent/service/register",
            json!({"Name": "a", "chek": check}),
        ),
        (
            "catalog/register",
            json!({"Node": "n", "SkipNodeUpdate": true, "Cheks": [check]}),
        ),
        ("catalog/deregister", json!({"Node": "n", "ServceID": "a"})),
        ("catalog/deregister", json!({"Node": "n", "Check": "c"})),
    ] {
        let reply = client.put(&format!("/v1/{path}"), body.to_string()).await;
        assert!(
            reply.status == 400 && reply.text().contains("unknown field"),
            "{body}: {reply:?}"
        );
    }
    // Comments are no misspellings, and intervals that are raised to a minimum need no unit.
    let check = json!({"TTL": "30s", "DeregisterCriticalServiceAfter": "60"});
    let body = json!({"Name": "b", "Check": check, "#Check": check, "//checks": [check]});
    let reply = client
        .put("/v1/agent/service/register", body.to_string())
        .await;
    assert_eq!(reply.status, 200, "{reply:?}");
    // Some clients send their registration again to remove the node.
    let removal = json!({"Node": "n", "Service": {"Service": "a"}, "Check": check});
    let reply = client
        .put("/v1/catalog/deregister", removal.to_string())
        .await;
    assert_eq!(reply.status, 200, "{reply:?}");
}
