//! Policies, templates and roles, and what they give.

use super::*;

#[tokio::test]
async fn roles_and_identities_give_what_they_stand_for() {
    let client = managed().await;
    let role = json!({
        "Name": "web",
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}, {"ServiceName": "far", "Datacenters": ["dc9"]}],
        "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
        "TemplatedPolicies": [{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}],
    });
    let created = put(&client, "/v1/acl/role", role).await;
    assert_eq!(
        created["TemplatedPolicies"][0]["TemplateVariables"],
        json!({"name": "api"})
    );
    let path = format!("/v1/acl/role/{}", created["ID"].as_str().unwrap());
    assert_eq!(get(&client, ROOT, &path).await.json(), created);
    assert_eq!(
        get(&client, ROOT, "/v1/acl/role/name/web").await.json(),
        created
    );
    assert_eq!(
        get(&client, ROOT, "/v1/acl/roles").await.json(),
        json!([created])
    );

    let token = put(
        &client,
        "/v1/acl/token",
        json!({"Roles": [{"Name": "web"}]}),
    )
    .await;
    let secret = token["SecretID"].as_str().unwrap();
    let caller = client.server.caller(secret.into(), "dc1").await.unwrap();
    let may = |resource, name| caller.may(resource, name, Access::Write);
    assert!(may(Resource::Service, "web") && may(Resource::Service, "web-sidecar-proxy"));
    assert!(may(Resource::Service, "api") && may(Resource::Node, "n1"));
    assert!(!may(Resource::Service, "far") && !may(Resource::Node, "n2"));
    let elsewhere = client.server.caller(secret.into(), "dc9").await.unwrap();
    assert!(elsewhere.may(Resource::Service, "far", Access::Write));

    let expanded = get(
        &client,
        ROOT,
        &format!(
            "/v1/acl/token/{}?expanded",
            token["AccessorID"].as_str().unwrap()
        ),
    )
    .await;
    assert_eq!(expanded.json()["ExpandedRoles"], json!([created]));
    let wrong = json!({"Name": "x", "ServiceIdentities": [{"ServiceName": "a\" { policy = \"write\" } acl = \"write"}]});
    assert_eq!(
        send(&client, ROOT, "PUT", "/v1/acl/role", &wrong)
            .await
            .status,
        400
    );
    send(&client, ROOT, "DELETE", &path, &Value::Null).await;
    assert_eq!(get(&client, ROOT, &path).await.status, 404);
}

#[tokio::test]
async fn policy_in_capitals_is_shown_as_submitted_also_if_an_earlier_release_normalised_it() {
    let client = managed().await;
    let rules = r#"Key "A" { Policy = "Write" }"#;
    let secret = token_with(&client, "a", rules).await;
    for (path, status) in [("/v1/kv/A", 200), ("/v1/kv/a", 403)] {
        let reply = send(&client, &secret, "PUT", path, &Value::Null).await;
        assert_eq!(reply.status, status, "{path}");
    }
    let shown = get(&client, ROOT, "/v1/acl/policy/name/a").await.json();
    assert_eq!(shown["Rules"], rules);
    let catalog = client.server.home().keyspace.catalog();
    let id = shown["ID"].as_str().unwrap();
    let document = catalog.document(Kind::Policy, id.as_bytes()).unwrap();
    let mut stored: Value = serde_json::from_slice(&document.body).unwrap();
    assert_eq!(stored["Rules"], rules);

    let strict = "key \"A\" { policy = \"write\" }\n";
    stored["Rules"] = json!(format!("# Submitted as: {}\n{strict}", json!(rules)));
    let (body, index) = (stored.to_string(), document.modify_index);
    let set = crate::acl::store::set(Kind::Policy, id.as_bytes(), body.as_bytes(), index);
    client.server.home().commit([set]).await.unwrap().unwrap();
    let shown = get(&client, ROOT, "/v1/acl/policy/name/a").await.json();
    assert_eq!(shown["Rules"], rules);
}

#[tokio::test]
async fn policies_are_checked_and_built_in_ones_stay() {
    let client = managed().await;
    let wrong = send(
        &client,
        ROOT,
        "PUT",
        "/v1/acl/policy",
        &json!({"Name": "a", "Rules": "key {"}),
    )
    .await;
    assert_eq!(wrong.status, 400);
    assert!(
        wrong
            .text()
            .starts_with("Failed to parse ACL rules: line 1"),
        "{}",
        wrong.text()
    );
    let created = put(
        &client,
        "/v1/acl/policy",
        json!({"Name": "a", "Datacenters": ["dc1"]}),
    )
    .await;
    let taken = send(
        &client,
        ROOT,
        "PUT",
        "/v1/acl/policy",
        &json!({"Name": "a"}),
    )
    .await;
    assert_eq!(
        taken.text(),
        "Invalid Policy: A Policy with Name \"a\" already exists"
    );
    for name in ["global-management", "a b", ""] {
        assert_eq!(
            send(
                &client,
                ROOT,
                "PUT",
                "/v1/acl/policy",
                &json!({"Name": name})
            )
            .await
            .status,
            400
        );
    }
    let all = get(&client, ROOT, "/v1/acl/policies").await.json();
    let own = all
        .as_array()
        .unwrap()
        .iter()
        .find(|policy| policy["ID"] == created["ID"])
        .unwrap();
    assert_eq!((&own["Hash"], own.get("Rules")), (&created["Hash"], None));
    assert_eq!(all.as_array().unwrap().len(), 3);
    let path = format!("/v1/acl/policy/{}", store::GLOBAL_MANAGEMENT);
    assert_eq!(
        send(&client, ROOT, "DELETE", &path, &Value::Null)
            .await
            .status,
        400
    );
    assert_eq!(
        get(&client, ROOT, "/v1/acl/policy/unknown").await.status,
        400
    );

    let preview = json!({"Name": "my-service"});
    let preview = send(
        &client,
        ROOT,
        "POST",
        "/v1/acl/templated-policy/preview/builtin/service",
        &preview,
    )
    .await;
    assert!(
        preview.json()["Rules"]
            .as_str()
            .unwrap()
            .contains("service \"my-service\"")
    );
    let template = get(
        &client,
        ROOT,
        "/v1/acl/templated-policy/name/builtin/service",
    )
    .await;
    assert_eq!(template.json()["TemplateName"], "builtin/service");
}
