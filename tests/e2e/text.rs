//! Users' text in the output of commands: it does not act on a terminal, and programs get every byte back.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flotilla_tests::http::{receive, send};
use flotilla_tests::process::Setup;
use serde_json::{Value, json};

use crate::binary;

#[test]
fn odd_names_and_values_are_escaped_in_text_and_exact_in_json() {
    const NAME: &str = "n\x1b[31m\u{9b}\u{202e}";
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    NAME.clone_into(&mut setup.name);
    let server = setup.start();
    let run = |arguments: &[&str]| {
        let flag = if arguments[0] == "status" {
            "--endpoints"
        } else {
            "--endpoint"
        };
        let mut command = Command::new(binary());
        let output = command
            .args(arguments)
            .args([flag, server.url()])
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.contains(['\x1b', '\u{9b}', '\u{202e}']), "{text:?}");
        text
    };
    let first_line =
        |text: String| -> Value { serde_json::from_str(text.lines().next().unwrap()).unwrap() };
    assert!(run(&["status"]).contains(r"n\u001b[31m\u009b\u202e"));
    assert_eq!(first_line(run(&["status", "--json"]))["name"], NAME);
    run(&["status", "--events"]);
    assert!(run(&["txn", "-k", NAME, "get a"]).starts_with("error: "));

    run(&["ranges", "create", "bank"]);
    let values: [(&[u8], &str); 6] = [
        (b"\n", r"\n"),
        (br"\n", r"\\n"),
        (b"\xff", r"\xff"),
        (br"\xff", r"\\xff"),
        ("\"é\"\n".as_bytes(), r#""é"\n"#),
        ("\u{202e}".as_bytes(), r"\xe2\x80\xae"),
    ];
    for (value, shown) in values {
        let value = STANDARD.encode(value);
        let put =
            json!({"keyspace": "bank", "operations": [{"put": {"key": "YQ==", "value": value}}]});
        let request = "POST /v1/ranged/execute";
        let sent = send(
            setup.port,
            request,
            "Host: localhost",
            put.to_string().as_bytes(),
        );
        assert_eq!(receive(sent.unwrap()).unwrap().status, 200);
        let text = run(&["txn", "-k", "bank", "get a"]);
        assert!(text.starts_with(&format!("a = {shown}\n")), "{text}");
        let found = first_line(run(&["txn", "-k", "bank", "get a", "--json"]));
        let entries = json!([{"key_base64": "YQ==", "value_base64": value}]);
        assert_eq!(found["results"][0]["entries"], entries);
    }
}
