//! A member that restarts with another node name.

use std::fs;

use flotilla_tests::process::Setup;
use serde_json::json;

use super::{SERVED, read, served, write};
use crate::binary;

#[test]
fn member_with_a_new_node_name_keeps_its_services_and_checks() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("consul.json");
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let (port, flags) = served();
    setup.flags = flags.to_vec();
    setup
        .flags
        .push(format!("--consul-config={}", file.display()));
    let start = |name: &str| {
        fs::write(&file, json!({"node_name": name}).to_string()).unwrap();
        let server = setup.start();
        server.wait_for_line(SERVED);
        server
    };
    let register = |name: &str, notes_bytes: usize| {
        let check = json!({"TTL": "1h", "Status": "passing", "Notes": "x".repeat(notes_bytes)});
        let service = json!({"Name": name, "Port": 80, "Check": check});
        assert_eq!(write(port, "/v1/agent/service/register", &service), 200);
    };
    let mut server = start("first");
    register("web", 0);
    let disk = json!({"Name": "disk", "TTL": "1h", "Status": "passing"});
    assert_eq!(write(port, "/v1/agent/check/register", &disk), 200);

    // The second move does not fit into one command.
    for (name, large) in [("second", 0), ("third", 6)] {
        for number in 0..large {
            register(&format!("large-{number}"), 300_000);
        }
        server.kill_9();
        server = start(name);
        server.wait_for_line("the node name has changed");
        let nodes = read(port, "/v1/catalog/nodes").json();
        assert_eq!(nodes.as_array().unwrap().len(), 1, "{nodes}");
        assert_eq!(nodes[0]["Node"], name);
        assert_ne!(nodes[0]["ID"], "");
        let count = |path| read(port, path).json().as_object().unwrap().len();
        assert_eq!(count("/v1/agent/services"), 1 + large);
        assert_eq!(count("/v1/agent/checks"), 2 + large);
        let web = read(port, "/v1/health/service/web?passing").json();
        assert_eq!(web[0]["Node"]["Node"], name, "{web}");
        // The agent still runs the check.
        let pass = "/v1/agent/check/pass/service:web";
        assert_eq!(write(port, pass, &json!({})), 200);
    }
}
