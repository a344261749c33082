//! The guards around checks and writes, as a configuration turns them on. All listeners are on loopback.

use std::net::TcpListener;

use serde_json::{Map, json};

use super::{Alone, ask, get, put, read, receive, send, try_ask, until, write};

#[test]
fn other_web_sites_and_names_are_refused() {
    let server = Alone::start(json!({}));
    for request in [
        "PUT /v1/kv/a",
        "GET /v1/agent/self",
        "GET /v1/snapshot",
        "GET /",
    ] {
        for headers in [
            "Host: localhost\r\nOrigin: http://site.example",
            "Host: site.example",
        ] {
            let reply = receive(send(server.port, request, headers, b"").unwrap()).unwrap();
            assert_eq!(reply.status, 403, "{request} {headers}");
        }
    }
    assert_eq!(get(server.port, "a").0, 404);
}

#[test]
fn only_clients_of_the_named_networks_write() {
    let from =
        |network: &str| Alone::start(json!({"http_config": {"allow_write_http_from": [network]}}));
    put(from("127.0.0.1/32").port, "a", "1");
    let server = from("127.0.0.2/32");
    for path in [
        "agent/check/register",
        "kv/a",
        "catalog/register",
        "snapshot",
    ] {
        assert_eq!(
            write(server.port, &format!("/v1/{path}"), &json!({})),
            403,
            "{path}"
        );
    }
    assert_eq!(get(server.port, "a").0, 404);
}

#[test]
fn local_scripts_come_from_own_files_and_not_from_requests_or_archives() {
    let check = json!({"name": "script", "args": ["true"], "interval": "1s"});
    let first = Alone::start(json!({"enable_local_script_checks": true, "check": check}));
    let own = |server: &Alone| read(server.port, "/v1/agent/checks").json()["script"].clone();
    until("result of the script", || {
        own(&first)["Status"] == "passing"
    });
    let archive = read(first.port, "/v1/snapshot").body;

    let second = Alone::start(json!({"enable_local_script_checks": true}));
    assert_eq!(write(second.port, "/v1/agent/check/register", &check), 400);
    until("refusal of the script", || {
        // The first look at the files, which may come this late, removes it.
        if own(&second).is_null() {
            let restored = try_ask(second.port, "PUT", "/v1/snapshot", &archive).unwrap();
            assert_eq!(restored.status, 200, "{}", restored.text());
        }
        own(&second)["Output"]
            .to_string()
            .contains("not in any configuration file")
    });
}

#[test]
fn checks_past_their_bounds_are_refused() {
    let server = Alone::start(json!({}));
    let headers = |count| -> Map<_, _> {
        (0..count)
            .map(|n| (format!("h{n}"), json!(["1"])))
            .collect()
    };
    let url = format!("http://127.0.0.1:{}/", server.port);
    let http =
        |count| json!({"Name": "a", "HTTP": url, "Interval": "1h", "Header": headers(count)});
    for (check, expected, reason) in [
        (http(257), 400, "more than 256 headers"),
        (http(40_000), 413, "16384"),
        (
            json!({"Name": "serfHealth", "TTL": "1h"}),
            400,
            "choose another id",
        ),
    ] {
        let (status, text) = ask(
            server.port,
            "PUT",
            "/v1/agent/check/register",
            &check.to_string(),
        );
        assert!(
            status == expected && text.contains(reason),
            "{status} {text}"
        );
    }
}

#[test]
fn probes_past_256_wait_for_one_to_end() {
    let server = Alone::start(json!({}));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let mut checks = vec![json!({"HTTP": url, "Interval": "1h", "Timeout": "1h"}); 257];
    // It expires on the runner's clock, after all probes were due.
    checks.push(json!({"CheckID": "clock", "TTL": "1500ms", "Status": "passing"}));
    let service = json!({"Name": "web", "Checks": checks});
    assert_eq!(
        write(server.port, "/v1/agent/service/register", &service),
        200
    );
    let mut open = Vec::new();
    until("probes", || {
        let clock = read(server.port, "/v1/agent/checks?filter=CheckID==clock").json();
        open.extend(silent.incoming().map_while(Result::ok));
        open.len() >= 256 && clock["clock"]["Status"] == "critical"
    });
    assert_eq!(open.len(), 256);
    open.pop();
    until("probe that waited", || silent.accept().is_ok());
}
