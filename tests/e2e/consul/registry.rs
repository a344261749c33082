//! Services and checks: clients that wait for a selection of them, and files that are read again.

use std::fs;

use serde_json::json;

use super::{Alone, park, read, receive, until, write};

#[test]
fn waiter_for_a_selection_hears_when_an_instance_comes_to_match() {
    let server = Alone::start(json!({}));
    let port = server.port;
    let register = |rack: &str, service_port: u16| {
        let body = json!({
            "Node": "n", "Address": "127.0.0.1", "NodeMeta": {"rack": rack},
            "Service": {"Service": "web", "Port": service_port}, "Check": {"Name": "alive", "ServiceID": "web"},
        });
        assert_eq!(write(port, "/v1/catalog/register", &body), 200);
    };
    for (path, rack, service_port) in [
        ("/v1/catalog/services?filter=ServicePort==2", "a", 2),
        ("/v1/catalog/services?node-meta=rack:b", "b", 1),
        ("/v1/health/state/any?node-meta=rack:b", "b", 1),
    ] {
        register("a", 1);
        let before = read(port, path);
        assert!(!before.text().contains("web"), "{path}");
        let waiter = park(port, path);
        register(rack, service_port);
        assert!(read(port, path).index > before.index, "{path}");
        assert!(receive(waiter).unwrap().text().contains("web"), "{path}");
    }
    let names = read(port, "/v1/catalog/services");
    assert_eq!(names.text(), r#"{"consul":[],"web":[]}"#);
}

#[test]
fn reload_keeps_a_check_that_is_defined_apart_from_its_service() {
    let service = json!({"name": "web"});
    let check = json!({"name": "apart", "service_id": "web", "ttl": "1h", "status": "passing"});
    let server = Alone::start(json!({"service": service, "check": check}));
    let port = server.port;
    let checks = || read(port, "/v1/health/checks/web").text();
    until("check of the file", || checks().contains("apart"));
    let bound = json!({"ServiceChecks": [{"ID": "apart"}]});
    assert_eq!(write(port, "/v1/session/create", &bound), 200);
    let before = checks();

    for path in ["/v1/agent/reload", "/v1/agent/reload?dc=dc2"] {
        assert_eq!(write(port, path, &json!({})), 200);
    }
    assert_eq!(checks(), before);
    assert_ne!(read(port, "/v1/session/list").text(), "[]");
    assert_eq!(read(port, "/v1/catalog/service/web?dc=dc2").text(), "[]");

    let without = json!({"service": service}).to_string();
    fs::write(server.dir.path().join("consul.json"), without).unwrap();
    assert_eq!(write(port, "/v1/agent/reload", &json!({})), 200);
    assert_eq!(checks(), "[]");
}
