//! `Grpc-Timeout`: how long a client of the gateway waits.

use serde_json::{Value, json};

use super::http::{Exchange, ask_with, post};
use super::with_server;

const LOCK: &str = r#"{"name": "bG9jaw=="}"#;
/// All keys of the lock's name.
const WAITERS: &str = r#"{"key": "bG9jay8=", "range_end": "bG9jazA=", "count_only": true}"#;

#[test]
fn lock_that_is_not_had_in_time_is_refused_and_its_waiter_is_gone() {
    with_server(&[], |server| {
        let held = post(server, "/v3/lock/lock", LOCK);
        assert_eq!(held.0, 200, "{held:?}");
        let headers = ["Grpc-Timeout: 200m"];
        let (status, text) = ask_with(server, "POST", "/v3/lock/lock", &headers, LOCK);
        let answer: Value = serde_json::from_str(&text).unwrap();
        let expected = json!({"error": "context deadline exceeded", "code": 4, "message": "context deadline exceeded"});
        assert_eq!((status, answer), (504, expected));
        // Its removal goes through the log as this does.
        let deadline = std::time::Instant::now() + flotilla_tests::process::PATIENCE;
        while post(server, "/v3/kv/range", WAITERS).1["count"] != "1" {
            assert!(std::time::Instant::now() < deadline, "the waiter stays");
        }

        let (status, text) = ask_with(server, "POST", "/v3/lock/lock", &["Grpc-Timeout: 1s"], LOCK);
        assert_eq!(status, 400, "{text}");
        assert!(text.contains("invalid grpc-timeout"), "{text}");
    });
}

#[test]
fn stream_past_its_deadline_ends_with_a_line_that_says_so() {
    with_server(&[], |server| {
        let headers = ["Transfer-Encoding: chunked", "Grpc-Timeout: 500m"];
        let mut watch = Exchange::begin(server, "POST", "/v3/watch", &headers);
        watch.send(r#"{"create_request": {"key": "YQ=="}}"#);
        watch.head();
        assert_eq!(watch.line().unwrap()["result"]["created"], true);
        let last = watch.line().unwrap();
        assert_eq!(last["error"]["code"], 4, "{last}");
        assert_eq!(watch.line(), None);
    });
}
