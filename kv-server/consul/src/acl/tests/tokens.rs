//! Tokens: their routes, their time, and their secrets.

use super::*;

#[tokio::test]
async fn token_is_created_read_changed_cloned_and_deleted() {
    let client = managed().await;
    let mut ids = Vec::new();
    for name in ["one", "two"] {
        let policy = put(
            &client,
            "/v1/acl/policy",
            json!({"name": name, "rules": "acl = \"read\""}),
        )
        .await;
        ids.push(policy["ID"].clone());
    }
    let links = json!([{"ID": ids[0]}, {"Name": "two"}, {"ID": ids[1]}]);
    let created = put(
        &client,
        "/v1/acl/token",
        json!({"Description": "d", "Policies": links, "Local": true}),
    )
    .await;
    assert_eq!(
        created["Policies"],
        json!([{"ID": ids[0], "Name": "one"}, {"ID": ids[1], "Name": "two"}])
    );
    let path = format!("/v1/acl/token/{}", created["AccessorID"].as_str().unwrap());
    let secret = created["SecretID"].as_str().unwrap();
    assert_eq!(get(&client, ROOT, &path).await.json(), created);
    assert_eq!(
        get(&client, secret, "/v1/acl/token/self").await.json(),
        created
    );

    // Reading tokens does not show their secrets.
    assert_eq!(
        get(&client, secret, &path).await.json()["SecretID"],
        "<hidden>"
    );
    let refused = send(&client, secret, "DELETE", &path, &Value::Null).await;
    assert_eq!(refused.status, 403);
    assert!(
        refused.text().contains("lacks permission 'acl:write'"),
        "{}",
        refused.text()
    );

    let updated = put(
        &client,
        &path,
        json!({"Description": "e", "SecretID": secret}),
    )
    .await;
    assert_eq!(
        (&updated["Description"], &updated["CreateIndex"]),
        (&json!("e"), &created["CreateIndex"])
    );
    assert_ne!(updated["ModifyIndex"], created["ModifyIndex"]);
    assert_eq!(updated.get("Policies"), None);
    let other = send(&client, ROOT, "PUT", &path, &json!({"SecretID": "other"})).await;
    assert_eq!(other.status, 400);

    let cloned = put(
        &client,
        &format!("{path}/clone"),
        json!({"Description": "cloned"}),
    )
    .await;
    assert_eq!(cloned["Description"], "cloned");
    assert_ne!(cloned["SecretID"], created["SecretID"]);

    let taken = send(
        &client,
        ROOT,
        "PUT",
        "/v1/acl/token",
        &json!({"SecretID": secret}),
    )
    .await;
    assert_eq!(taken.text(), "Invalid Token: SecretID is already in use");
    let deleted = send(&client, ROOT, "DELETE", &path, &Value::Null).await;
    assert_eq!((deleted.status, deleted.text()), (200, "true"));
    assert_eq!(get(&client, ROOT, &path).await.status, 403);
    assert_eq!(
        get(&client, secret, "/v1/kv/a").await.text(),
        "ACL not found"
    );
    assert_eq!(
        get(&client, ROOT, "/v1/acl/tokens")
            .await
            .json()
            .as_array()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test]
async fn anonymous_token_has_the_policies_that_it_is_given() {
    let client = managed().await;
    put(&client, "/v1/kv/a", json!("x")).await;
    assert_eq!(client.get("/v1/kv/a").await.status, 403);
    put(
        &client,
        "/v1/acl/policy",
        json!({"Name": "all", "Rules": "key_prefix \"\" { policy = \"read\" }"}),
    )
    .await;
    let path = format!("/v1/acl/token/{}", store::ANONYMOUS);
    put(&client, &path, json!({"Policies": [{"Name": "all"}]})).await;
    assert_eq!(client.get("/v1/kv/a?raw").await.text(), "x");
    assert_eq!(get(&client, "anonymous", "/v1/kv/a?raw").await.text(), "x");
    assert_eq!(
        send(&client, ROOT, "DELETE", &path, &Value::Null)
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn token_past_its_time_holds_no_longer_and_is_removed_by_the_next_one() {
    let client = managed().await;
    let made = put(&client, "/v1/acl/token", json!({"ExpirationTTL": "10m"})).await;
    assert!(made["ExpirationTime"].is_string());
    for wrong in [
        json!({"ExpirationTTL": "30s"}),
        json!({"ExpirationTTL": "25h"}),
        json!({"ExpirationTime": "2001-01-01T00:00:00Z"}),
    ] {
        assert_eq!(
            send(&client, ROOT, "PUT", "/v1/acl/token", &wrong)
                .await
                .status,
            400
        );
    }
    let record = Token {
        secret: "old".to_owned(),
        expiration_time: Some("2001-01-01T00:00:00Z".to_owned()),
        ..Token::default()
    };
    let old = Stored::new("00000000-0000-0000-0000-0000000000aa".to_owned(), record);
    let home = client.server.home();
    home.commit(store::set_token(&old)).await.unwrap().unwrap();
    assert_eq!(
        get(&client, "old", "/v1/kv/a").await.text(),
        "ACL not found"
    );
    let shown = get(&client, ROOT, "/v1/acl/tokens").await.json();
    assert_eq!(shown.as_array().unwrap().len(), 3);
    assert!(
        home.keyspace
            .catalog()
            .document(Kind::Secret, b"old")
            .is_some()
    );
    put(&client, "/v1/acl/token", json!({})).await;
    assert!(
        home.keyspace
            .catalog()
            .document(Kind::Secret, b"old")
            .is_none()
    );
    assert!(
        Store(&home.keyspace.catalog())
            .token(&old.id)
            .unwrap()
            .is_none()
    );

    // A new token with an hour to live looks like this one after the clock has jumped ahead.
    let mut young = old;
    young.record.create_time = "2000-12-31T23:00:00Z".to_owned();
    home.commit(store::set_token(&young))
        .await
        .unwrap()
        .unwrap();
    for (minutes, is_kept) in [(1, true), (30, true), (31, false)] {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_secs(60 * minutes)).await;
        tokio::time::resume();
        put(&client, "/v1/acl/token", json!({})).await;
        let found = Store(&home.keyspace.catalog()).token(&young.id).unwrap();
        assert_eq!(found.is_some(), is_kept, "{minutes}");
    }
}

#[tokio::test]
async fn tokens_are_listed_by_one_filter() {
    let client = managed().await;
    for (name, services) in [
        ("1", vec!["s1"]),
        ("2", vec!["s2"]),
        ("3", vec!["s1", "s2"]),
    ] {
        let identities: Vec<_> = services
            .iter()
            .map(|name| json!({"ServiceName": name}))
            .collect();
        put(
            &client,
            "/v1/acl/token",
            json!({"Description": name, "ServiceIdentities": identities}),
        )
        .await;
    }
    let list = get(&client, ROOT, "/v1/acl/tokens?servicename=s1")
        .await
        .json();
    assert_eq!(list.as_array().unwrap().len(), 2);
    assert_eq!(
        get(&client, ROOT, "/v1/acl/tokens?policy=none")
            .await
            .json(),
        json!([])
    );
    let two = get(&client, ROOT, "/v1/acl/tokens?servicename=s&authmethod=a").await;
    assert!(
        two.text().contains("can only filter by one of"),
        "{}",
        two.text()
    );
}

#[test]
fn secrets_are_not_shown_in_logs() {
    let token = management_token("secret-1", "d").unwrap();
    let options = Options {
        initial_management: "secret-2".to_owned(),
        agent_recovery: "secret-3".to_owned(),
        ..Options::default()
    };
    let agent = Agent {
        acl: Some(options),
        default_token: "secret-4".to_owned(),
        ..Agent::default()
    };
    let shown = format!("{token:?} {agent:?}");
    assert!(!shown.contains("secret"), "{shown}");
}
