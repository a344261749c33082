//! Keys, and the traps in which clients of them fall.

use serde_json::{Value, json};

use super::{Client, Reply};
use crate::{Agent, Limits};

fn first(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()[0].clone()
}

#[tokio::test]
async fn value_comes_back_in_base64_raw_and_null_when_empty() {
    let client = Client::new().await;
    let flags = 0x2ddc_cbc0_58a5_0c18_u64;
    let written = client.put(&format!("/v1/kv/a?flags={flags}"), "x?~").await;
    assert_eq!((written.status, written.text()), (200, "true"));
    assert_eq!(written.header("content-type"), "application/json");
    let read = client.get("/v1/kv/a").await;
    let index = read.index();
    let expected = format!(
        r#"[{{"LockIndex":0,"Key":"a","Flags":{flags},"Value":"eD9+","CreateIndex":{index},"ModifyIndex":{index}}}]"#
    );
    assert_eq!(read.text(), expected);
    let raw = client.get("/v1/kv/a?raw").await;
    assert_eq!((raw.status, raw.text()), (200, "x?~"));
    assert_eq!(raw.header("x-content-type-options"), "nosniff");
    client.put("/v1/kv/a", "").await;
    assert_eq!(first(&client.get("/v1/kv/a").await)["Value"], Value::Null);
}

#[tokio::test]
async fn nothing_found_has_an_index_and_no_body() {
    let client = Client::new().await;
    client.put("/v1/kv/a", "1").await;
    for path in [
        "/v1/kv/b",
        "/v1/kv/b?raw",
        "/v1/kv/b?recurse",
        "/v1/kv/b?keys",
    ] {
        let reply = client.get(path).await;
        assert_eq!((reply.status, reply.text()), (404, ""), "{path}");
        assert!(reply.index() >= 1);
        assert_eq!(reply.header("x-consul-knownleader"), "true");
        assert_eq!(reply.header("x-consul-lastcontact"), "0");
        assert_eq!(reply.header("x-consul-effective-consistency"), "leader");
    }
    client.delete("/v1/kv/?recurse").await;
    let names = client.get("/v1/kv/?keys").await;
    assert_eq!((names.status, names.text()), (200, "[]"));
    assert_eq!(client.get("/v1/kv/?recurse").await.status, 404);
    let nameless = client.get("/v1/kv/").await;
    assert_eq!(
        (nameless.status, nameless.text()),
        (400, "Missing key name")
    );
}

#[tokio::test]
async fn prefixes_are_bytes_and_names_are_cut_at_the_separator() {
    let client = Client::new().await;
    for key in ["foo", "foobar", "foo/a", "foo/b/1", "foo/b/2", "fop"] {
        client.put(&format!("/v1/kv/{key}"), "1").await;
    }
    let found = client.get("/v1/kv/foo?recurse").await.json();
    let found: Vec<_> = found
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["Key"])
        .collect();
    assert_eq!(found, ["foo", "foo/a", "foo/b/1", "foo/b/2", "foobar"]);
    let names = client.get("/v1/kv/foo/?keys&separator=/").await.json();
    assert_eq!(names, json!(["foo/a", "foo/b/"]));
    let names = client.get("/v1/kv/foo/?keys&seperator=%2F").await.json();
    assert_eq!(names, json!(["foo/a", "foo/b/"]));
}

#[tokio::test]
async fn names_are_what_the_raw_path_says() {
    let client = Client::new().await;
    for (path, key) in [
        ("a%2Fb", "a/b"),
        ("a%252Fb", "a%2Fb"),
        ("a//b/../c/", "a//b/../c/"),
        ("/a", "/a"),
        ("a+b%20c", "a+b c"),
        ("%C3%A7%3C%3F%23", "ç<?#"),
    ] {
        assert_eq!(
            client.put(&format!("/v1/kv/{path}"), key).await.text(),
            "true"
        );
        let read = first(&client.get(&format!("/v1/kv/{path}")).await);
        assert_eq!(read["Key"], key);
    }
    assert_eq!(client.get("/v1/kv/a%2").await.status, 400);
}

#[tokio::test]
async fn cas_writes_and_removes_at_its_index_only() {
    let client = Client::new().await;
    assert_eq!(client.put("/v1/kv/a?cas=50", "1").await.text(), "false");
    assert_eq!(client.put("/v1/kv/a?cas=0", "1").await.text(), "true");
    let lost = client.put("/v1/kv/a?cas=0", "2").await;
    assert_eq!((lost.status, lost.text()), (200, "false"));
    let index = client.get("/v1/kv/a").await.index();
    assert_eq!(
        client
            .put(&format!("/v1/kv/a?cas={index}"), "2")
            .await
            .text(),
        "true"
    );
    assert_eq!(
        client.delete(&format!("/v1/kv/a?cas={index}")).await.text(),
        "false"
    );
    assert_eq!(client.delete("/v1/kv/a?cas=0").await.text(), "false");
    let index = client.get("/v1/kv/a").await.index();
    assert_eq!(
        client.delete(&format!("/v1/kv/a?cas={index}")).await.text(),
        "true"
    );
    assert_eq!(
        client.delete("/v1/kv/a?cas=7").await.text(),
        "true",
        "it is gone"
    );
    assert_eq!(client.delete("/v1/kv/a").await.text(), "true");
    // Without a number it would be a plain write.
    assert_eq!(client.put("/v1/kv/a?cas=", "1").await.status, 400);
    assert_eq!(client.delete("/v1/kv/a?cas=x").await.status, 400);
    assert_eq!(client.get("/v1/kv/a").await.status, 404);
}

#[tokio::test]
async fn conflicting_parameters_are_refused() {
    let client = Client::new().await;
    let reply = client.put("/v1/kv/a?cas=1&token=t&acquire=s", "1").await;
    assert_eq!(reply.status, 400);
    assert_eq!(reply.text(), "Conflicting flags: cas=1&acquire=s");
    assert_eq!(
        client.put("/v1/kv/a?acquire=s&release=s", "1").await.status,
        400
    );
    assert_eq!(client.delete("/v1/kv/a?cas=1&recurse").await.status, 400);
    assert_eq!(client.put("/v1/kv/", "1").await.text(), "Missing key name");
    assert_eq!(client.delete("/v1/kv/").await.text(), "Missing key name");
}

#[tokio::test]
async fn write_that_changes_nothing_keeps_the_index() {
    let client = Client::new().await;
    client.put("/v1/kv/a", "1").await;
    let index = client.get("/v1/kv/a").await.index();
    client.put("/v1/kv/a", "1").await;
    assert_eq!(client.get("/v1/kv/a").await.index(), index);
    client.put("/v1/kv/a?flags=1", "1").await;
    assert!(client.get("/v1/kv/a").await.index() > index);
}

#[tokio::test]
async fn value_above_the_limit_is_refused_in_the_words_that_clients_look_for() {
    let agent = Agent {
        limits: Limits {
            kv_max_value_size: 10,
            ..Limits::default()
        },
        ..Agent::default()
    };
    let client = Client::of(agent).await;
    assert_eq!(client.put("/v1/kv/a", "0123456789").await.text(), "true");
    let refused = client.put("/v1/kv/a", "0123456789a").await;
    assert_eq!(refused.status, 413);
    assert!(refused.text().contains("too large"), "{refused:?}");
    assert!(refused.text().contains("Value exceeds"), "{refused:?}");
}

#[tokio::test]
async fn read_of_an_unclean_path_is_redirected_unless_that_key_exists() {
    let client = Client::new().await;
    client.put("/v1/kv/a/b%20c", "clean").await;
    for (path, location) in [
        ("/a/b%20c", "a/b%20c"),
        ("a//b%20c?raw", "a/b%20c?raw"),
        ("x/../a/./b%20c", "a/b%20c"),
        ("/a//?keys", "a/?keys"),
        ("/?recurse", "?recurse"),
    ] {
        let reply = client.get(&format!("/v1/kv/{path}")).await;
        let expected = format!("/v1/kv/{location}");
        assert_eq!(
            (reply.status, reply.header("location")),
            (307, expected.as_str()),
            "{path}"
        );
    }
    assert_eq!(client.get("/v1/kv//none").await.status, 404);
    client.put("/v1/kv//a/b%20c", "own").await;
    assert_eq!(client.get("/v1/kv//a/b%20c?raw").await.text(), "own");
    assert_eq!(client.get("/v1/kv/a/b%20c?raw").await.text(), "clean");
}
