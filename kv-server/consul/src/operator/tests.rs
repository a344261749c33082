//! The routes about members, settings and counts, and those that are not served.

use serde_json::json;

use crate::tests::Client;

#[tokio::test]
async fn only_member_is_told_as_leader_and_cannot_hand_over() {
    let client = Client::new().await;
    let configuration = client.get("/v1/operator/raft/configuration").await.json();
    let server = &configuration["Servers"][0];
    assert_eq!(
        (&server["Leader"], &server["Voter"]),
        (&json!(true), &json!(true))
    );
    assert_eq!(
        (&server["Node"], &configuration["Index"]),
        (&json!("flotilla"), &json!(0))
    );
    let transfer = "/v1/operator/raft/transfer-leader";
    assert_eq!(client.send("POST", transfer, "").await.status, 500);
    for (peer, status) in [("", 400), ("?address=10.0.0.9:1", 500), ("?id=x", 500)] {
        let path = format!("/v1/operator/raft/peer{peer}");
        assert_eq!(client.delete(&path).await.status, status, "{peer}");
    }
    let health = client.get("/v1/operator/autopilot/health").await;
    assert_eq!(
        (health.status, &health.json()["Healthy"]),
        (200, &json!(true))
    );
    assert_eq!(client.get("/v1/operator/keyring").await.status, 500);
    let usage = client.get("/v1/operator/usage").await.json();
    assert_eq!(usage["Usage"]["dc1"]["Nodes"], 1);
    assert_eq!(usage["KnownLeader"], true);
}

#[tokio::test]
async fn settings_are_compared_before_they_are_written() {
    let client = Client::new().await;
    let path = "/v1/operator/autopilot/configuration";
    let index = client.get(path).await.json()["ModifyIndex"]
        .as_u64()
        .unwrap();
    let off = r#"{"CleanupDeadServers": false, "LastContactThreshold": null}"#;
    let wrong = format!("{path}?cas={}", index + 1_000);
    assert_eq!(client.put(&wrong, off).await.text(), "false");
    assert_eq!(client.get(path).await.json()["CleanupDeadServers"], true);
    assert_eq!(
        client.put(&format!("{path}?cas={index}"), off).await.text(),
        "true"
    );
    let settings = client.get(path).await.json();
    assert_eq!(settings["CleanupDeadServers"], false);
    assert_eq!(settings["LastContactThreshold"], "200ms");
    assert_eq!(client.put(path, "{}").await.text(), "true");
}

#[tokio::test]
async fn what_is_not_served_says_so_and_lists_are_empty() {
    let client = Client::new().await;
    let mesh = client.get("/v1/connect/ca/configuration").await;
    assert_eq!(
        (mesh.status, mesh.text()),
        (404, "flotilla: the service mesh is not supported")
    );
    assert_eq!(client.get("/v1/acl/list").await.status, 410);
    let empty = client.get("/v1/health/connect/web").await;
    assert!(empty.text() == "[]" && empty.index() > 0);
    let roots = client.get("/v1/agent/connect/ca/roots").await.json();
    assert_eq!(roots["ActiveRootID"], roots["Roots"][0]["ID"]);
    let metrics = client.get("/v1/agent/metrics").await.json();
    assert!(metrics["Gauges"].as_array().unwrap().len() > 5);
    let text = client.get("/v1/agent/metrics?format=prometheus").await;
    assert!(
        text.text()
            .contains("consul_state_nodes{datacenter=\"dc1\"} 1\n")
    );
    let level = client.get("/v1/agent/monitor?loglevel=loud").await;
    assert_eq!(level.status, 400);
}
