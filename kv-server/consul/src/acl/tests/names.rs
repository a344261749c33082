//! Rules match a name as it is stored, whatever spelling a request uses.

use super::*;

#[tokio::test]
async fn read_in_any_case_shows_only_the_spellings_that_the_rules_allow() {
    let client = managed().await;
    for name in ["orders", "Orders"] {
        let body = json!({"Node": "far", "Address": "10.0.0.1", "Service": {"Service": name}});
        put(&client, "/v1/catalog/register", body).await;
    }
    let rules = r#"node_prefix "" { policy = "read" } service "orders" { policy = "read" }"#;
    let token = token_with(&client, "lower", rules).await;
    for name in ["orders", "Orders"] {
        let found = get(&client, &token, &format!("/v1/catalog/service/{name}"))
            .await
            .json();
        assert_eq!(found.as_array().unwrap().len(), 1, "{name}");
        assert_eq!(found[0]["ServiceName"], "orders");
    }
}

#[tokio::test]
async fn redirect_of_an_unclean_path_reveals_no_key_that_the_token_cannot_read() {
    let client = managed().await;
    for key in ["open/a", "closed/a"] {
        put(&client, &format!("/v1/kv/{key}"), json!("value")).await;
    }
    let token = token_with(&client, "open", r#"key_prefix "open/" { policy = "read" }"#).await;
    for (path, status) in [
        ("/open/a", 307),
        ("/closed/a", 403),
        ("open/../closed/a", 404),
        ("open/../closed/?keys", 404),
    ] {
        let reply = get(&client, &token, &format!("/v1/kv/{path}")).await;
        assert_eq!(reply.status, status, "{path}");
    }
}

#[tokio::test]
async fn new_spelling_of_a_service_needs_the_permission_for_the_stored_one() {
    let client = managed().await;
    let catalog =
        |name| json!({"Node": "far", "Address": "10.0.0.1", "Service": {"Service": name}});
    put(&client, "/v1/catalog/register", catalog("vault")).await;
    let rules = r#"
        node_prefix "" { policy = "write" }
        service_prefix "" { policy = "write" }
        service "vault" { policy = "read" }"#;
    let token = token_with(&client, "others", rules).await;
    for (name, status) in [("Vault", 403), ("Web", 200), ("web", 200)] {
        for (path, body) in [
            ("/v1/catalog/register", catalog(name)),
            ("/v1/agent/service/register", json!({"Name": name})),
        ] {
            let reply = send(&client, &token, "PUT", path, &body).await;
            assert_eq!(reply.status, status, "{path} {name}: {}", reply.text());
        }
    }
}
