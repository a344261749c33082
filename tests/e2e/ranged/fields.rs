//! Unknown fields in JSON requests.

use flotilla_tests::cluster::Cluster;

use super::create_bank;
use crate::binary;
use crate::gateway::http::post;

#[test]
fn unknown_field_is_refused_only_if_it_could_change_the_result() {
    let cluster = Cluster::start(binary(), 1, &[]);
    create_bank(&cluster.client(0), 1);
    let send = |method: &str, fields: &str| {
        let name = if method == "create" {
            "name"
        } else {
            "keyspace"
        };
        let body = format!(r#"{{"{name}": "bank", {fields}}}"#);
        post(cluster.server(0), &format!("/v1/ranged/{method}"), &body)
    };
    for (method, field, fields) in [
        (
            "execute",
            "val",
            r#""operations": [{"put": {"key": "YQ==", "val": "OQ=="}}]"#,
        ),
        (
            "execute",
            "reverse",
            r#""operations": [{"scan": {"reverse": true}}]"#,
        ),
        (
            "execute",
            "operation",
            r#""operation": [{"delete": {"key": "YQ=="}}]"#,
        ),
        (
            "execute",
            "requestID",
            r#""requestID": "AAAAAAAAAAAAAAAAAAAAAA==""#,
        ),
        ("execute", "put", r#""put": {"key": "YQ=="}"#),
        ("create", "history", r#""history": 3600"#),
    ] {
        let (status, refusal) = send(method, fields);
        assert_eq!(
            (status, refusal["reason"].as_str()),
            (400, Some("INVALID")),
            "{fields}"
        );
        let message = refusal["message"].as_str().unwrap();
        assert!(message.contains(&format!("{field:?}")), "{message}");
    }
    for fields in [
        r#""comment": "nightly job", "trace_id": 7"#,
        r#""operations": [{"scan": {"reverse": false, "filter": null}}]"#,
    ] {
        let (status, response) = send("execute", fields);
        assert_eq!(status, 200, "{fields}: {response}");
    }
}
