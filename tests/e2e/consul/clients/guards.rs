//! An agent acts only for its own node, its header cannot be forged, and the catalog cannot make a host run a command.

use std::path::Path;

use flotilla_tests::http::send;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::free_port;
use serde_json::{Value, json};

use super::super::agent::Agent;
use super::super::{Alone, Answer, HOST, ask, put, read, receive, resolve, try_ask, until, write};
use super::{Host, checks, passing, services, stop};

const OF_A: &str = "aaaaaaaa-0000-4000-8000-000000000000";
const OF_B: &str = "bbbbbbbb-0000-4000-8000-000000000000";
const OF_WEB: &str = "cccccccc-0000-4000-8000-000000000000";

/// A server with the tokens above. Its own default token may do everything, which must not help the clients of an agent.
fn protected() -> Alone {
    let tokens = json!({"initial_management": "root", "default": "root"});
    let server =
        Alone::start(json!({"acl": {"enabled": true, "default_policy": "deny", "tokens": tokens}}));
    let node = |name| json!([{"NodeName": name, "Datacenter": "dc1"}]);
    for token in [
        json!({"AccessorID": OF_A.replace("0000", "1111"), "SecretID": OF_A, "NodeIdentities": node("a")}),
        json!({"SecretID": OF_B, "NodeIdentities": node("b")}),
        json!({"AccessorID": OF_WEB.replace("0000", "1111"), "SecretID": OF_WEB, "ServiceIdentities": [{"ServiceName": "web"}]}),
    ] {
        assert_eq!(write(server.port, "/v1/acl/token", &token), 200);
    }
    server
}

fn with_token(node: &str, server: &Alone, token: &str) -> Host {
    let tokens = json!({"agent": token, "agent_recovery": "rescue"});
    let acl = json!({"enabled": true, "enable_token_persistence": true, "tokens": tokens});
    Host::new(node, server.port, json!({"acl": acl}))
}

fn node_id(server: u16, node: &str) -> String {
    let found = read(server, &format!("/v1/catalog/node/{node}")).json();
    found["Node"]["ID"].as_str().unwrap().to_owned()
}

/// Sends a request that claims to come from the agent of a node.
fn forge(port: u16, request: &str, [node, id, token]: [&str; 3], body: &Value) -> Answer {
    let header = format!("{HOST}\r\nX-Flotilla-Agent: dc=dc1&node={node}&id={id}&token={token}");
    let reply =
        receive(send(port, request, &header, body.to_string().as_bytes()).unwrap()).unwrap();
    (reply.status, reply.text())
}

#[test]
fn default_token_of_an_agent_does_not_change_the_members() {
    let server = protected();
    let a = with_token("a", &server, OF_A);
    let _agent = a.start();
    a.put("token/default?token=rescue", json!({"Token": "root"}));
    assert_eq!(ask(a.port, "PUT", "/v1/kv/a", "1").0, 200);
    for (method, path) in [
        ("DELETE", "/v1/operator/raft/peer?id=1"),
        ("PUT", "/v1/agent/force-leave/other?prune"),
    ] {
        let (status, text) = ask(a.port, method, path, "");
        assert_eq!(status, 403, "{text}");
        // No such member exists.
        let (status, text) = ask(a.port, method, &format!("{path}&token=root"), "");
        assert_eq!(status, 500, "{text}");
    }
}

#[test]
fn agent_acts_only_for_its_own_node_and_clients_cannot_forge_its_header() {
    let server = protected();
    let (a, b) = (
        with_token("a", &server, OF_A),
        with_token("b", &server, OF_B),
    );
    let _agents = (a.start(), b.start());
    let (of_b, of_member) = (node_id(server.port, "b"), node_id(server.port, "node"));
    let (register, web) = (
        format!("PUT /v1/agent/service/register?token={OF_WEB}"),
        passing("web"),
    );
    for identity in [
        ["b", &of_b, OF_A],
        ["b", &of_b, OF_WEB],
        ["b", &of_b, ""],
        ["node", &of_member, OF_A],
    ] {
        for request in [
            register.as_str(),
            "PUT /v1/session/create?token=root",
            "PUT /v1/flotilla/agent/alive",
            "DELETE /v1/flotilla/agent/alive",
            "GET /v1/flotilla/agent/rows",
            "PUT /v1/flotilla/agent/rows",
        ] {
            assert_eq!(
                forge(server.port, request, identity, &web).0,
                403,
                "{request} {identity:?}"
            );
        }
    }
    // No token makes a request act for a member's node, or for a node with another id.
    let (member, wrong_id) = (["node", &of_member, "root"], ["b", OF_A, "root"]);
    for identity in [member, wrong_id] {
        assert_eq!(forge(server.port, &register, identity, &web).0, 500);
        assert_eq!(
            forge(
                server.port,
                "PUT /v1/flotilla/agent/alive",
                identity,
                &json!({})
            )
            .0,
            409
        );
        assert_eq!(
            forge(
                server.port,
                "DELETE /v1/flotilla/agent/alive",
                identity,
                &json!({})
            )
            .0,
            200
        );
    }
    let genuine = ["b", &of_b, OF_B];
    for route in ["leave", "reload", "token/default", "check/fail/x"] {
        let request = format!("PUT /v1/agent/{route}?token=root");
        assert_eq!(
            forge(server.port, &request, genuine, &json!({})).0,
            403,
            "{route}"
        );
    }
    assert_eq!(
        forge(
            server.port,
            "GET /v1/flotilla/agent/rows?dc=dc2",
            genuine,
            &json!({})
        )
        .0,
        400
    );
    assert_eq!(checks(server.port, "b"), ["serfHealth=passing"]);
    assert_eq!(services(server.port, "node"), ["consul"]);

    // An agent drops even a genuine header, and lends its own token to nobody.
    assert_eq!(forge(a.port, &register, genuine, &web).0, 200);
    assert_eq!(
        (
            services(server.port, "a").len(),
            services(server.port, "b").len()
        ),
        (1, 0)
    );
    assert_ne!(
        forge(a.port, "GET /v1/agent/services?token=root", genuine, &web).1,
        "{}"
    );
    for (method, path, status) in [
        ("DELETE", "flotilla/agent/alive", 404),
        ("DELETE", "%66lotilla/agent/alive", 404),
        ("PUT", "kv/a", 403),
        ("PUT", "agent/maintenance?enable=true", 403),
        ("PUT", "agent/service/deregister/web", 403),
        ("PUT", "agent/check/fail/service:web", 403),
        ("PUT", "agent/leave", 403),
        ("PUT", "agent/reload", 403),
        ("PUT", "agent/token/default", 403),
        ("GET", "agent/self", 403),
        ("GET", "agent/metrics", 403),
        ("GET", "agent/monitor", 403),
        ("GET", "agent/host?token=rescue", 403),
        ("GET", "agent/self?token=rescue", 200),
        ("GET", "agent/metrics?token=root", 200),
    ] {
        assert_eq!(
            ask(a.port, method, &format!("/v1/{path}"), "").0,
            status,
            "{path}"
        );
    }
    assert_eq!(resolve(a.dns, "web.service.consul")[3] & 15, 3, "NXDOMAIN");
    a.put("token/dns?token=rescue", json!({"Token": OF_WEB}));
    assert!(resolve(a.dns, "web.service.consul").ends_with(&[127, 0, 0, 9]));
}

#[test]
fn agent_without_its_token_says_so_and_keeps_the_one_that_it_is_given() {
    let server = protected();
    let host = with_token("a", &server, "");
    let agent = host.start();
    agent.wait_for_line("acl.tokens.agent");
    assert_eq!(ask(host.port, "PUT", "/v1/kv/a?token=root", "").0, 200);
    let register = format!("service/register?token={OF_WEB}");
    assert!(
        host.try_put(&register, passing("web"))
            .1
            .contains("acl.tokens.agent")
    );
    host.put("token/agent?token=root", json!({"Token": OF_A}));
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let probed = json!({"TCP": target.local_addr().unwrap(), "Interval": "1s"});
    host.put(
        &register,
        json!({"Name": "web", "Checks": [probed, {"TTL": "1h"}]}),
    );
    stop(agent);
    let _agent = host.start();
    until("passing probe", || {
        checks(server.port, "a")[1..] == ["service:web:1=passing", "service:web:2=critical"]
    });

    // A service whose token is gone must not stay passing.
    let accessor = OF_WEB.replace("0000", "1111");
    assert_eq!(
        ask(
            server.port,
            "DELETE",
            &format!("/v1/acl/token/{accessor}"),
            ""
        )
        .0,
        200
    );
    let pass = format!("check/pass/service:web:2?token={OF_WEB}");
    assert_eq!(host.try_put(&pass, json!({})).0, 403);
    drop(target);
    until("failed probe", || {
        checks(server.port, "a")[1] == "service:web:1=critical"
    });

    // Without a server, only permissions that were granted before hold.
    host.put("check/pass/service:web:2?token=root", json!({}));
    drop(server);
    host.put("check/warn/service:web:2?token=root", json!({}));
    assert_eq!(host.try_put(&pass, json!({})).0, 500);
    assert_eq!(
        host.try_put("check/pass/service:web:2?token=other", json!({}))
            .0,
        500
    );
}

/// A check that appends the id of the process that runs it to a file.
fn script(name: &str, file: &Path) -> Value {
    let command = format!("echo $PPID >> {}", file.display());
    json!({"Name": name, "Args": ["sh", "-c", command], "Interval": "1s"})
}

#[test]
fn host_runs_only_the_scripts_of_its_own_journal() {
    let scripts = json!({"enable_script_checks": true});
    // The archive has a member's node `node`, with the definition of a script.
    let dir = tempfile::tempdir().unwrap();
    let (foreign, own) = (dir.path().join("foreign"), dir.path().join("own"));
    let source = Alone::start(scripts.clone());
    assert_eq!(
        write(
            source.port,
            "/v1/agent/check/register",
            &script("foreign", &foreign)
        ),
        200
    );
    let archive = read(source.port, "/v1/snapshot").body;
    drop(source);
    let port = free_port();
    let ports = json!({"ports": {"http": port, "dns": -1, "server": free_port()}, "enable_script_checks": true});
    let _server = Agent::start(
        dir.path(),
        &["-dev", "-node=server", "-hcl", &ports.to_string()],
    );
    let host = Host::new("node", port, scripts);
    let agent = host.start();
    host.put("check/register", script("own", &own));
    assert_eq!(
        try_ask(port, "PUT", "/v1/snapshot", archive)
            .unwrap()
            .status,
        200
    );
    until("repair", || {
        checks(port, "node") == ["own=passing", "serfHealth=passing"]
    });

    let identity = ["node", &node_id(port, "node"), ""];
    assert_eq!(
        forge(
            port,
            "PUT /v1/agent/check/register",
            identity,
            &script("forged", &foreign)
        )
        .0,
        200
    );
    let definition = json!({"ScriptArgs": script("", &foreign)["Args"], "Interval": "1s"});
    let row = json!({"Node": "node", "SkipNodeUpdate": true, "Check": {"CheckID": "row", "Name": "row", "Definition": definition}});
    assert_eq!(write(port, "/v1/catalog/register", &row), 200);
    until("repair", || {
        checks(port, "node") == ["own=passing", "serfHealth=passing"]
    });
    let runs = |file: &Path| std::fs::read_to_string(file).unwrap_or_default();
    let before = runs(&own).len();
    until("further run", || runs(&own).len() > before);
    let pid = agent.pid().to_string();
    assert!(runs(&own).lines().all(|line| line == pid));
    assert!(runs(&foreign).lines().all(|line| line != pid));

    let without = Host::new("b", port, json!({"enable_local_script_checks": true}));
    let _agent = without.start();
    assert!(
        without
            .try_put("check/register", script("own", &own))
            .1
            .contains("Scripts are disabled")
    );
}

#[test]
fn agent_applies_its_own_guards() {
    let server = Alone::start(json!({}));
    let guards =
        json!({"block_endpoints": ["/v1/kv/secret"], "allow_write_http_from": ["10.0.0.0/8"]});
    let host = Host::new("a", server.port, json!({"http_config": guards}));
    let _agent = host.start();
    let status = |request: &str, headers: &str| {
        receive(send(host.port, request, headers, b"").unwrap())
            .unwrap()
            .status
    };
    assert_eq!(status("GET /v1/kv/a", HOST), 404);
    assert_eq!(status("GET /v1/kv/%73ecret", HOST), 403);
    assert_eq!(status("PUT /v1/kv/a", HOST), 403);
    assert_eq!(status("GET /v1/kv/a", "Host: other.example"), 403);
    assert_eq!(
        status(
            "GET /v1/kv/a",
            "Host: localhost\r\nOrigin: http://other.example"
        ),
        403
    );
}

#[test]
fn agent_verifies_the_server_and_shows_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let (authority, other) = (
        Authority::new(dir.path(), "authority"),
        Authority::new(dir.path(), "other"),
    );
    let tls = |authority: &Authority, name: &str, serial| {
        let own = authority.issue(name, serial, &[&format!("{name}.dc1.consul")]);
        json!({"defaults": {
            "ca_file": authority.file(), "cert_file": own.cert, "key_file": own.key,
            "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true,
        }})
    };
    let https = free_port();
    let ports = json!({"http": -1, "https": https, "dns": -1, "server": free_port()});
    let settings = json!({"ports": ports, "tls": tls(&authority, "server", 1)});
    let _server = Agent::start(dir.path(), &["-dev", "-hcl", &settings.to_string()]);
    let host = Host::new("a", https, json!({"tls": tls(&authority, "client", 2)}));
    let _agent = host.start();
    put(host.port, "a", "1");
    let stranger = Host::new("b", https, json!({"tls": tls(&other, "stranger", 3)}));
    stranger
        .spawn()
        .wait_for_line("the TLS handshake for server.dc1.consul failed");
}
