//! Each host is a node of its own, and the catalog follows its journal.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread;

use serde_json::json;

use super::super::{
    Alone, ask, get, park, put, question, read, receive, resolve, try_ask, until, write,
};
use super::{Host, checks, has_session, passing, services, session, stop};

#[test]
fn hosts_with_equal_ids_keep_their_own_services_sessions_and_events() {
    let server = Alone::start(json!({}));
    let hosts = [("a", 21), ("b", 22)].map(|(node, host)| {
        Host::new(
            node,
            server.port,
            json!({"bind_addr": format!("127.0.0.{host}")}),
        )
    });
    let _agents = hosts.each_ref().map(Host::start);
    let [a, b] = &hosts;
    a.register("web");
    b.register("web");
    b.put("check/fail/service:web?note=down", json!({}));
    let healthy = read(a.port, "/v1/health/service/web?passing").json();
    assert_eq!(healthy.as_array().unwrap().len(), 1);
    assert_eq!(healthy[0]["Node"]["Address"], "127.0.0.21");
    assert!(resolve(b.dns, "web.service.consul").ends_with(&[127, 0, 0, 21]));
    assert_eq!(read(server.port, "/v1/agent/services").text(), "{}");
    assert_eq!(read(b.port, "/v1/agent/health/service/id/web").status, 503);
    // The catalog receives a new output later.
    b.put("check/fail/service:web?note=still", json!({}));
    assert_eq!(
        read(b.port, "/v1/agent/checks").json()["service:web"]["Output"],
        "still"
    );

    // Equal blocking queries of two agents must not share a response.
    let waiters = hosts
        .each_ref()
        .map(|host| park(host.port, "/v1/catalog/service/web?near=_agent"));
    a.put("service/register", json!({"Name": "web", "Port": 1}));
    assert_eq!(
        waiters.map(|one| receive(one).unwrap().json()[0]["Node"].clone()),
        ["a", "b"]
    );
    assert_eq!(write(a.port, "/v1/event/fire/e?node=^b$", &json!({})), 200);
    let has_event = |host: &Host| read(host.port, "/v1/event/list").text() != "[]";
    assert_eq!(hosts.each_ref().map(has_event), [false, true]);
    let id = session(b.port);
    assert_eq!(
        read(a.port, &format!("/v1/session/info/{id}")).json()[0]["Node"],
        "b"
    );

    let own = read(a.port, "/v1/agent/self").json();
    assert_eq!(
        (&own["Config"]["NodeName"], &own["Config"]["Server"]),
        (&json!("a"), &json!(false))
    );
    let members = read(a.port, "/v1/agent/members").json();
    let roles = members
        .as_array()
        .unwrap()
        .iter()
        .map(|one| &one["Tags"]["role"]);
    assert_eq!(roles.collect::<Vec<_>>(), ["consul", "node", "node"]);
    a.put("service/deregister/web", json!({}));
    assert_eq!(a.try_put("service/deregister/web", json!({})).0, 404);
    assert_eq!(
        (services(a.port, "a").len(), services(a.port, "b").len()),
        (0, 1)
    );

    let long = "x".repeat(500_000);
    put(a.port, "long", &long);
    assert_eq!(get(b.port, "long"), (200, long));
    assert_eq!(
        ask(a.port, "PUT", "/v1/kv/long", &"x".repeat(600_000)).0,
        413
    );
    assert_eq!(ask(a.port, "GET", "/v1/kv/long?dc=dc2", "").0, 404);
}

#[test]
fn stop_removes_the_node_and_the_next_start_brings_everything_back() {
    let server = Alone::start(json!({}));
    let host = Host::new("a", server.port, json!({}));
    let agent = host.start();
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp = json!({"Name": "tcp", "TCP": target.local_addr().unwrap(), "Interval": "1s"});
    host.put("check/register", tcp);
    host.put(
        "service/register",
        json!({"Name": "web", "Check": {"TTL": "1h"}}),
    );
    host.put("check/warn/service:web", json!({}));
    host.put(
        "check/register",
        json!({"Name": "alias", "AliasService": "web"}),
    );
    host.put("service/register", json!({"Name": "a/b ü"}));
    host.put(
        "service/maintenance/a%2Fb%20%C3%BC?enable=true&reason=x%26y",
        json!({}),
    );
    host.put("maintenance?enable=true", json!({}));
    let expected = [
        "_node_maintenance=critical",
        "_service_maintenance:a/b ü=critical",
        "alias=warning",
        "serfHealth=passing",
        "service:web=warning",
        "tcp=passing",
    ];
    until("results", || checks(server.port, "a") == expected);
    let id = session(host.port);

    stop(agent);
    assert!(checks(server.port, "a").is_empty() && !has_session(server.port, &id));
    let agent = host.start();
    assert_eq!(services(server.port, "a"), ["a/b ü", "web"]);
    until("results after a stop", || {
        checks(server.port, "a") == expected
    });
    assert!(
        read(server.port, "/v1/health/node/a")
            .text()
            .contains(r#""Notes":"x&y""#)
    );

    // After a crash the node stays, with its sessions and statuses.
    let id = session(host.port);
    agent.kill_9();
    let mut agent = host.start();
    assert_eq!(checks(server.port, "a"), expected);
    assert!(has_session(server.port, &id));
    drop(target);
    until("failed probe", || {
        checks(server.port, "a").contains(&"tcp=critical".to_owned())
    });
    assert_eq!(checks(server.port, "a")[..5], expected[..5]);
    host.put("leave", json!({}));
    assert_eq!(agent.wait_exit().code(), Some(0));
    assert!(checks(server.port, "a").is_empty());
}

#[test]
fn catalog_follows_the_journal_after_a_restore_and_after_foreign_writes() {
    let server = Alone::start(json!({}));
    let host = Host::new("a", server.port, json!({}));
    let _agent = host.start();
    host.register("old");
    host.register("web");
    let archive = read(host.port, "/v1/snapshot").body;
    host.put("service/deregister/old", json!({}));
    host.put("check/fail/service:web", json!({}));
    host.put(
        "service/register",
        json!({"Name": "new", "Tags": ["a"], "EnableTagOverride": true}),
    );
    let is_right = || {
        services(server.port, "a") == ["new", "web"]
            && checks(server.port, "a") == ["serfHealth=passing", "service:web=critical"]
    };
    assert_eq!(
        try_ask(host.port, "PUT", "/v1/snapshot", archive)
            .unwrap()
            .status,
        200
    );
    until("repair after a restore", is_right);

    assert_eq!(
        write(server.port, "/v1/catalog/deregister", &json!({"Node": "a"})),
        200
    );
    until("repair after a deregistration", is_right);

    for row in [
        json!({"Service": {"Service": "stray"}}),
        json!({"Check": {"CheckID": "service:web", "ServiceID": "web", "Name": "x", "Status": "passing"}}),
        json!({"Service": {"Service": "new", "Tags": ["b"], "Port": 9, "EnableTagOverride": true}}),
    ] {
        let mut body = row;
        (body["Node"], body["SkipNodeUpdate"]) = ("a".into(), true.into());
        assert_eq!(write(server.port, "/v1/catalog/register", &body), 200);
    }
    let new = || read(host.port, "/v1/agent/service/new").json();
    until("repair after foreign writes", || {
        is_right() && new()["Port"] == 0
    });
    assert_eq!(new()["Tags"], json!(["b"]));
}

#[test]
fn reload_applies_the_files_and_keeps_what_requests_registered() {
    let server = Alone::start(json!({}));
    let defined = json!({"services": [passing("db"), passing("old")], "check": {"name": "disk", "ttl": "1h"}});
    let mut host = Host::new("a", server.port, defined);
    let _agent = host.start();
    assert_eq!(services(server.port, "a"), ["db", "old"]);
    host.register("web");
    host.put("service/maintenance/db?enable=true", json!({}));
    host.settings["services"] = json!([{"name": "db", "check": {"ttl": "soon"}}, {"name": "new"}]);
    host.settings["check"] = json!(null);
    host.settings["node_meta"] = json!({"rack": "2"});
    host.write_settings();
    let (status, text) = host.try_put("reload", json!({}));
    assert!(
        status == 500 && text.contains(r#"skipped the service "db""#),
        "{text}"
    );
    assert_eq!(services(server.port, "a"), ["db", "new", "web"]);
    let expected = [
        "_service_maintenance:db=critical",
        "serfHealth=passing",
        "service:db=passing",
        "service:web=passing",
    ];
    assert_eq!(checks(server.port, "a"), expected);
    until("metadata", || {
        read(server.port, "/v1/catalog/nodes?node-meta=rack:2").text() != "[]"
    });
}

#[test]
fn dns_uses_the_agents_domain_and_forwards_other_names() {
    let server = Alone::start(json!({}));
    let recursor = UdpSocket::bind("127.0.0.1:0").unwrap();
    let settings = json!({"domain": "corp", "recursors": [recursor.local_addr().unwrap()]});
    let host = Host::new("a", server.port, settings);
    let agent = host.start();
    assert!(!agent.log().contains("ignored"), "{agent}");
    assert!(resolve(host.dns, "a.node.corp").ends_with(&[127, 0, 0, 9]));
    let mut socket = TcpStream::connect(("127.0.0.1", host.dns)).unwrap();
    let query = question("nobody.node.corp");
    socket
        .write_all(&[&[0, query.len() as u8], &query[..]].concat())
        .unwrap();
    let mut head = [0; 6];
    socket.read_exact(&mut head).unwrap();
    assert_eq!(head[5] & 15, 3, "NXDOMAIN");
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut query = [0; 512];
            let (length, from) = recursor.recv_from(&mut query).unwrap();
            query[2] |= 0x80;
            recursor
                .send_to(&[&query[..length], b"recursed"].concat(), from)
                .unwrap();
        });
        assert!(resolve(host.dns, "www.example").ends_with(b"recursed"));
    });
}

#[test]
fn service_at_a_host_name_resolves_through_the_recursor() {
    let server = Alone::start(json!({}));
    let recursor = UdpSocket::bind("127.0.0.1:0").unwrap();
    let template = |port: u16| format!("{{{{ GetInterfaceIP `lo` }}}}:{port}");
    let settings = json!({
        "retry_join": [template(server.port)],
        "recursors": [template(recursor.local_addr().unwrap().port())],
    });
    let host = Host::new("a", server.port, settings);
    let _agent = host.start();
    host.put(
        "service/register",
        json!({"Name": "db", "Address": "db.example"}),
    );
    let asked = thread::spawn(move || {
        let mut query = [0; 512];
        let (length, from) = recursor.recv_from(&mut query).unwrap();
        assert_eq!(query[..length], question("db.example"));
        (query[2], query[7]) = (0x81, 1);
        let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 127, 1, 2, 3];
        recursor
            .send_to(&[&query[..length], &record].concat(), from)
            .unwrap();
    });
    let response = resolve(host.dns, "db.service.consul");
    assert!(
        response[7] == 2 && response.ends_with(&[127, 1, 2, 3]),
        "{response:?}"
    );
    asked.join().unwrap();
    assert_eq!(
        resolve(host.dns, "db.service.consul")[7],
        1,
        "only the CNAME"
    );
}

#[test]
fn omitted_weight_is_one_in_files_and_in_requests() {
    let cases = [
        ("a", json!({"warning": 0}), [1, 0]),
        ("b", json!({"passing": 10}), [10, 1]),
        ("c", json!({"warning": 3}), [1, 3]),
    ];
    let all = cases
        .each_ref()
        .map(|(name, weights, _)| json!({"name": name, "weights": weights}));
    let server = Alone::start(json!({"services": all}));
    let host = Host::new("a", server.port, json!({}));
    let _agent = host.start();
    for ((name, _, [passing, warning]), body) in cases.into_iter().zip(all) {
        host.put("service/register", body);
        for port in [server.port, host.port] {
            let found = read(port, &format!("/v1/agent/service/{name}")).json();
            assert_eq!(
                found["Weights"],
                json!({"Passing": passing, "Warning": warning})
            );
        }
    }
}
