//! One member: what it knows of a request after `kill -9`, the same by JSON, and what it refuses.

use bytes::Bytes;
use flotilla_ranges::pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Setup};
use pb::operation::Op;
use tonic::Code;

use super::{KEYSPACE, asked, create, create_bank, execute, found, get, put, reason};
use crate::binary;
use crate::gateway::http::post;

#[test]
fn request_that_comes_again_after_kill_9_has_taken_effect_once() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    create_bank(&client, 1);
    let since = execute(&client, asked([])).unwrap().timestamp;
    let request = pb::ExecuteRequest {
        request_id: vec![7; 16].into(),
        since,
        ..asked([get("a"), put("a", 1)])
    };
    let first = execute(&client, request.clone()).unwrap();
    assert!(!first.replayed && found(&first)[0].pairs.is_empty());
    server.kill_9();

    let mut server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    let again = execute(&client, request.clone()).unwrap();
    let replayed = true;
    assert_eq!(again, pb::ExecuteResponse { replayed, ..first });
    let other = pb::ExecuteRequest {
        operations: asked([put("a", 2)]).operations,
        ..request
    };
    let refused = execute(&client, other).unwrap_err();
    assert_eq!(reason(&refused), "REUSED", "{refused}");
    let (status, read) = post(
        &server,
        "/v1/ranged/execute",
        r#"{"keyspace": "bank", "operations": [{"get": {"key": "YQ=="}}]}"#,
    );
    assert_eq!(status, 200, "{read}");
    assert_eq!(read["results"][0]["found"]["pairs"][0]["value"], "MQ==");
    server.terminate();
    assert_eq!(server.wait_exit().code(), Some(0), "{server}");
}

#[test]
fn refusals_have_a_reason_by_grpc_and_json() {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let client = Client::new(server.url(), PATIENCE);
    let none = execute(&client, asked([get("a")])).unwrap_err();
    let text =
        "flotilla: no ranged keyspace \"bank\"; create it with \"flotilla ranges create bank\"";
    assert_eq!((none.code(), none.message()), (Code::NotFound, text));
    let (status, none) = post(&server, "/v1/ranged/execute", r#"{"keyspace": "bank"}"#);
    assert_eq!(
        (status, none["reason"].as_str()),
        (404, Some("NO_KEYSPACE"))
    );

    create_bank(&client, 1);
    create_bank(&client, 1);
    let name = || KEYSPACE.to_owned();
    for (request, expected) in [
        (
            pb::CreateRequest {
                name: name(),
                history_seconds: 300,
                ..pb::CreateRequest::default()
            },
            "EXISTS",
        ),
        (
            pb::CreateRequest {
                name: name(),
                split_keys: vec!["m".into()],
                ..pb::CreateRequest::default()
            },
            "EXISTS",
        ),
        (
            pb::CreateRequest {
                name: "other".to_owned(),
                split_keys: vec!["m".into(), "m".into()],
                ..pb::CreateRequest::default()
            },
            "INVALID",
        ),
        (
            pb::CreateRequest {
                name: "Bank".to_owned(),
                ..pb::CreateRequest::default()
            },
            "INVALID",
        ),
        (
            pb::CreateRequest {
                name: name(),
                replicas: 8,
                ..pb::CreateRequest::default()
            },
            "INVALID",
        ),
    ] {
        let refused = create(&client, request).unwrap_err();
        assert_eq!(reason(&refused), expected, "{refused}");
    }
    let body = r#"{"keyspace": "bank", "drop": "other"}"#;
    let (status, unnamed) = post(&server, "/v1/ranged/change", body);
    assert_eq!((status, unnamed["reason"].as_str()), (400, Some("INVALID")));
    let future = pb::ExecuteRequest {
        at: u64::MAX,
        ..asked([get("a")])
    };
    let refused = execute(&client, future).unwrap_err();
    assert_eq!(reason(&refused), "INVALID", "{refused}");
}

/// What one transaction does in several ranges that are divided by order.
#[test]
fn transaction_over_several_ranges_is_one() {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let client = Client::new(server.url(), PATIENCE);
    let request = pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        split_keys: vec!["c".into(), "f".into()],
        ..pb::CreateRequest::default()
    };
    let created = create(&client, request).unwrap();
    assert_eq!(created.keyspaces[0].ranges.len(), 3);
    let all = || {
        let (start, end, limit) = (Bytes::new(), Bytes::new(), 0);
        Op::Scan(pb::Scan { start, end, limit })
    };
    let written = execute(&client, asked([put("a", 1), put("d", 2), put("g", 3)])).unwrap();
    assert_eq!(written.affected.len(), 3);
    let read = execute(&client, asked([all()])).unwrap();
    let seen = &found(&read)[0];
    assert_eq!(seen.pairs.len(), 3);
    let unchanged = |digest: &Bytes| {
        let (key, end) = (Bytes::new(), Bytes::from_static(&[0]));
        let is = Some(pb::check::Is::Digest(digest.clone()));
        Op::Check(pb::Check { key, end, is })
    };
    let delete = Op::DeleteSpan(pb::DeleteSpan {
        start: "b".into(),
        end: "h".into(),
    });
    let done = execute(&client, asked([unchanged(&seen.digest), delete.clone()])).unwrap();
    assert_eq!(done.results[1].is, Some(pb::result::Is::Deleted(2)));
    let refused = execute(&client, asked([unchanged(&seen.digest), delete])).unwrap_err();
    assert_eq!(reason(&refused), "CONFLICT", "{refused}");
    let left = execute(&client, asked([all()])).unwrap();
    assert_eq!(found(&left)[0].pairs.len(), 1);
}
