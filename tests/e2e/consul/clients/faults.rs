//! Failed servers and agents, duplicate names, and the journal on a damaged or full disk.

use std::fs;

use flotilla_tests::http::send;
use flotilla_tests::process::{Setup, SmallDisk, free_port};
use serde_json::json;

use super::super::members::three;
use super::super::{
    Alone, HOST, SERVED, ask, park, put, read, receive, resolve, try_ask, until, write,
};
use super::{Host, checks, has_session, passing, services, session, stop};

#[test]
fn reads_move_to_the_next_server_and_writes_are_not_repeated() {
    let (mut cluster, ports) = three();
    // It learns the other two.
    let host = Host::new("a", ports[0], json!({}));
    let agent = host.start();
    let id = session(host.port);
    until("stored servers", || {
        let stored = fs::read_to_string(host.journal().join("servers.copy")).unwrap_or_default();
        ports.iter().all(|port| stored.contains(&port.to_string()))
    });
    let waiter = park(host.port, "/v1/kv/news?raw");
    cluster.server(0).pause(true);
    let renewal = format!("PUT /v1/session/renew/{id}");
    let renewal = send(host.port, &renewal, HOST, b"").unwrap();
    let writer = send(host.port, "PUT /v1/kv/once", HOST, b"1").unwrap();
    let (status, text) = receive(writer)
        .map(|reply| (reply.status, reply.text()))
        .unwrap();
    assert!(
        status == 500 && text.contains("may or may not have been executed"),
        "{text}"
    );
    assert_eq!(read(ports[1], "/v1/kv/once").status, 404);
    assert_eq!(receive(renewal).unwrap().status, 200);
    put(host.port, "news", "frozen");
    assert_eq!(receive(waiter).unwrap().text(), "frozen");

    cluster.kill(0);
    agent.kill_9();
    let _agent = host.start();
    assert!(has_session(host.port, &id));
}

#[test]
fn outage_fails_blocking_queries_and_ends_no_session() {
    let (mut cluster, ports) = three();
    let host = Host::new("a", ports[0], json!({}));
    let agent = host.start();
    ["web", "gone"]
        .into_iter()
        .for_each(|name| host.register(name));
    let id = session(host.port);
    let waiter = park(host.port, "/v1/kv/lock?raw");
    (0..3).for_each(|member| cluster.kill(member));
    let failed = receive(waiter).unwrap();
    assert!(failed.status == 500 && failed.text().starts_with("No cluster leader"));
    let (status, text) = host.try_put("service/register", passing("new"));
    assert!(
        status == 500 && text.contains(&format!("127.0.0.1:{}", ports[0])),
        "{text}"
    );
    assert_eq!(
        resolve(host.dns, "web.service.consul")[3] & 15,
        2,
        "SERVFAIL"
    );
    host.put("check/warn/service:web", json!({}));
    host.put("service/deregister/gone", json!({}));
    host.put("maintenance?enable=true", json!({}));
    assert_eq!(
        read(host.port, "/v1/agent/self").json()["Stats"]["consul"]["registered"],
        "false"
    );
    agent.wait_for_line("no server answers the heartbeat");

    cluster.start_all();
    until("result from the outage", || {
        checks(host.port, "a")
            == [
                "_node_maintenance=critical",
                "serfHealth=passing",
                "service:web=warning",
            ]
    });
    assert_eq!(services(host.port, "a"), ["web"]);
    assert!(has_session(host.port, &id));
}

#[test]
fn name_is_refused_until_its_agent_has_failed_which_ends_its_sessions() {
    let server = Alone::start(json!({}));
    let [first, twin, third] = ["a", "a", "c"].map(|node| Host::new(node, server.port, json!({})));
    let (agent, failing) = (first.start(), third.start());
    first.register("web");
    let id = session(first.port);
    let second = twin.start();
    second.wait_for_line("is in use by a live agent at 127.0.0.9");
    let (status, text) = twin.try_put("service/register", passing("db"));
    assert!(
        status == 500 && text.contains("another node_name"),
        "{text}"
    );
    assert_eq!(ask(twin.port, "PUT", "/v1/session/create", "").0, 500);
    put(twin.port, "keys", "work");
    let own_id = read(first.port, "/v1/agent/self").json()["Config"]["NodeID"].clone();
    for (node, more, expected) in [
        ("node", json!({}), "a server has the node name"),
        ("A", json!({}), "differs only in letter case"),
        ("b", json!({"node_id": own_id}), "has this agent's id"),
        (
            "a",
            json!({"node_id": own_id, "bind_addr": "127.0.0.10"}),
            "in use by a live agent",
        ),
        (
            "b",
            json!({"datacenter": "dc9"}),
            "set the agent's datacenter",
        ),
    ] {
        let other = Host::new(node, server.port, more);
        let agent = other.spawn();
        agent.wait_for_line(expected);
        stop(agent);
    }
    assert_eq!(services(server.port, "a"), ["web"]);
    let is_refused =
        |(status, text): (u16, String)| status == 500 && text.contains("not marked as failed");
    assert!(is_refused(first.try_put("force-leave/c", json!({}))));

    // The refused agent's heartbeats must not keep the name alive.
    agent.kill_9();
    failing.kill_9();
    until("end of the session", || !has_session(server.port, &id));
    second.wait_for_line("registered this node as alive");
    twin.register("db");
    assert_eq!(services(server.port, "a"), ["db"]);
    until("failed agent", || {
        checks(server.port, "c") == ["serfHealth=critical"]
    });
    twin.put("force-leave/c", json!({}));
    assert!(checks(server.port, "c").is_empty());
}

#[test]
fn damaged_file_is_restored_from_its_copy_and_without_one_its_service_stays_critical() {
    let server = Alone::start(json!({}));
    let host = Host::new("a", server.port, json!({}));
    let agent = host.start();
    ["db", "web"]
        .into_iter()
        .for_each(|name| host.register(name));
    host.wait_for_saved("service:web");
    agent.kill_9();
    for file in fs::read_dir(host.journal()).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none() || fs::read_to_string(&path).unwrap().contains(r#""db""#) {
            fs::write(path, "").unwrap();
        }
    }
    let agent = host.start();
    agent.wait_for_line("restoring it from the other one");
    agent.wait_for_line("register or deregister it again");
    assert_eq!(
        checks(server.port, "a"),
        [
            "serfHealth=passing",
            "service:db=critical",
            "service:web=passing"
        ]
    );
    host.put("check/warn/service:web", json!({}));
    host.put("service/deregister/db", json!({}));
    stop(agent);
    assert!(!host.start().log().contains("damaged"));
    assert_eq!(services(server.port, "a"), ["web"]);
}

#[test]
fn full_disk_refuses_registrations_and_keeps_the_acknowledged_ones() {
    let Some(disk) = SmallDisk::mount(1) else {
        return;
    };
    let server = Alone::start(json!({}));
    let host = Host::new("a", server.port, json!({"data_dir": disk.path()}));
    let agent = host.start();
    host.register("web");
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 2 << 20]).unwrap_err();
    for body in [passing("db"), json!({"Name": "web", "Port": 1})] {
        let (status, text) = host.try_put("service/register", body);
        assert!(status == 500 && text.contains("free space"), "{text}");
    }
    let is_undone = || {
        services(server.port, "a") == ["web"]
            && read(host.port, "/v1/agent/service/web").json()["Port"] == 0
    };
    until("undone registrations", is_undone);
    stop(agent);
    let _agent = host.start();
    assert!(is_undone());
    fs::remove_file(ballast).unwrap();
    host.register("db");
}

#[test]
fn agent_without_a_usable_server_says_why() {
    let server = Alone::start(json!({}));
    let real = Host::new("a", server.port, json!({}));
    let _agent = real.start();
    let urls = [real.port, free_port()].map(|port| format!("127.0.0.1:{port}"));
    let host = Host::new("b", 0, json!({"retry_join": urls}));
    let agent = host.start();
    let text = try_ask(host.port, "GET", "/v1/kv/a", "").unwrap().text();
    assert!(
        text.contains("Connection refused") && text.contains("not a server"),
        "{text}"
    );
    stop(agent);

    for (dir, code, expected) in [
        (real.dir.path(), 1, "another agent is using"),
        (server.dir.path(), 2, "add -server"),
    ] {
        let host = Host::new("b", server.port, json!({"data_dir": dir.join("data")}));
        let mut agent = host.spawn();
        assert_eq!(agent.wait_exit().code(), Some(code));
        agent.wait_for_line(expected);
    }
}

#[test]
fn ttl_check_keeps_its_deadline_across_a_crash() {
    let server = Alone::start(json!({}));
    let host = Host::new("a", server.port, json!({}));
    let agent = host.start();
    for (name, ttl) in [("long", "1h"), ("short", "3s")] {
        host.put(
            "check/register",
            json!({"Name": name, "TTL": ttl, "Status": "passing"}),
        );
    }
    host.wait_for_saved("short");
    agent.kill_9();
    // The expiry of a check at the server measures the outage.
    let clock = json!({"Name": "clock", "TTL": "3s", "Status": "passing"});
    assert_eq!(write(server.port, "/v1/agent/check/register", &clock), 200);
    until("three seconds", || {
        checks(server.port, "node")[0] == "clock=critical"
    });
    let _agent = host.start();
    let own = read(host.port, "/v1/agent/checks").json();
    assert_eq!(
        [&own["long"]["Status"], &own["short"]["Status"]],
        ["passing", "critical"]
    );
}

#[test]
fn agent_joins_another_cluster_only_at_a_configured_address() {
    let (mut cluster, ports) = three();
    let host = Host::new("a", ports[0], json!({}));
    stop(host.start());
    let other_cluster = |port: u16| {
        let mut setup = Setup::new(crate::binary(), &host.dir.path().join(port.to_string()));
        setup
            .flags
            .push(format!("--consul=http://127.0.0.1:{port}"));
        let server = setup.start();
        server.wait_for_line(SERVED);
        server
    };
    (0..3).for_each(|member| cluster.kill(member));
    let _at_learned = other_cluster(ports[1]);
    let agent = host.spawn();
    agent.wait_for_line("belongs to another cluster");
    let _at_configured = other_cluster(ports[0]);
    agent.wait_for_line("joined another cluster");
    assert_eq!(checks(ports[0], "a"), ["serfHealth=passing"]);
    assert!(checks(ports[1], "a").is_empty());
}
