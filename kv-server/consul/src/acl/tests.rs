//! Access control as clients see it.

mod access;
mod names;
mod policies;
mod tokens;

use bytes::Bytes;
use http::Request;
use serde_json::{Value, json};

use super::store::{self, Stored};
use super::*;
use crate::Agent;
use crate::tests::{Client, Reply};

const ROOT: &str = "root";
const NOT_BOOTSTRAPPED: &str = "ACL system must be bootstrapped before making any requests that require authorization: ACL not found";
const ANONYMOUS_MAY_NOT: &str = "Permission denied: anonymous token lacks permission 'acl:read'. The anonymous token is used implicitly when a request does not specify a token.";

async fn client(options: Options) -> Client {
    let acl = Some(options);
    Client::of(Agent {
        acl,
        ..Agent::default()
    })
    .await
}

/// With a token for management from the configuration.
async fn managed() -> Client {
    let initial_management = ROOT.to_owned();
    client(Options {
        initial_management,
        ..Options::default()
    })
    .await
}

async fn send(client: &Client, token: &str, method: &str, path: &str, body: &Value) -> Reply {
    let body = match body {
        Value::Null => Bytes::new(),
        Value::String(text) => text.clone().into(),
        body => body.to_string().into(),
    };
    let request = Request::builder().method(method).uri(path);
    let request = request.header("X-Consul-Token", token);
    client.request(request.body(body).unwrap()).await
}

async fn get(client: &Client, token: &str, path: &str) -> Reply {
    send(client, token, "GET", path, &Value::Null).await
}

/// Creates something as management, and gives it.
async fn put(client: &Client, path: &str, body: Value) -> Value {
    let reply = send(client, ROOT, "PUT", path, &body).await;
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    reply.json()
}

/// The secret of a new token with these rules.
async fn token_with(client: &Client, name: &str, rules: &str) -> String {
    put(
        client,
        "/v1/acl/policy",
        json!({"Name": name, "Rules": rules}),
    )
    .await;
    let token = put(
        client,
        "/v1/acl/token",
        json!({"Policies": [{"Name": name}]}),
    )
    .await;
    token["SecretID"].as_str().unwrap().to_owned()
}
