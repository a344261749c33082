//! Each kind of access control protects the membership at every listener, and the server names the listeners that stay open.

use std::fs;
use std::process::Command;

use flotilla_tests::cluster::{Client, Cluster};
use flotilla_tests::http;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, READY, Server, Setup, block_on, free_port};
use multiraft::tls::{ClientTls, ClientTlsOptions, open};
use multiraft::transport::PeerAccess;
use multiraft::transport::joining::{JoinError, JoinRequest, request_join};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;

use super::commands::Cli;
use crate::binary;
use crate::consul::until;

const SERVED: &str = "ready to serve Consul's clients";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protection {
    Users,
    KeyspaceUsers,
    AclsDeny,
    /// With a default token, which must not count as the caller's.
    AclsAllow,
    Certificates,
}

use Protection::{AclsAllow, AclsDeny, Certificates, KeyspaceUsers, Users};

pub(super) fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn ask(port: u16, request: &str, body: &str) -> (u16, String) {
    let sent = http::send(port, request, "Host: localhost", body.as_bytes());
    let response = http::receive(sent.unwrap()).unwrap();
    (response.status, response.text())
}

fn ask_with_certificate(port: u16, request: &str, body: &str, tls: &ClientTls) -> String {
    block_on(async {
        let uri = format!("https://127.0.0.1:{port}").parse().unwrap();
        let mut stream = open(&uri, Some(tls)).await.unwrap();
        let length = body.len();
        let request = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    })
}

/// Makes each call that changes members, without credentials. `way` is part of the remedy that a refusal must name.
fn assert_strangers_are_refused(setup: &Setup, [consul, keyspace]: [u16; 2], way: &str) {
    let peer = url(free_port());
    for port in [setup.port, keyspace] {
        let client = Client::new(&url(port), PATIENCE);
        let check = |text: &str| {
            let refusals = [way, "user name is empty", "sent to the default keyspace"];
            assert!(refusals.iter().any(|part| text.contains(part)), "{text}");
        };
        check(client.member_add(&peer, true).unwrap_err().message());
        check(client.member_remove(1).unwrap_err().message());
        check(client.member_promote(1).unwrap_err().message());
        check(client.member_update(1, &peer).unwrap_err().message());
        for verb in ["add", "remove", "promote", "update"] {
            check(&ask(port, &format!("POST /v3/cluster/member/{verb}"), "{}").1);
        }
    }
    for token in ["", "anonymous", "guessed"] {
        for route in [
            "DELETE /v1/operator/raft/peer",
            "PUT /v1/agent/leave",
            "PUT /v1/agent/force-leave/other",
        ] {
            let (status, text) = ask(consul, &format!("{route}?id=1&token={token}"), "");
            let is_explained = [way, "lacks permission", "ACL not found"]
                .iter()
                .any(|part| text.contains(part));
            assert!(status == 403 && is_explained, "{route} {token}: {text}");
        }
        let request = JoinRequest {
            name: "other".to_owned(),
            peer_urls: vec![peer.clone()],
            token: token.to_owned(),
            ..JoinRequest::default()
        };
        let joined = request_join(&url(setup.peer_port), None, &PeerAccess::default(), request);
        assert!(matches!(joined, Err(JoinError::Denied(_))), "{joined:?}");
    }
}

fn check(on: &[Protection], way: &str, open: &str) {
    let has = |protection| on.contains(&protection);
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let [consul, keyspace, sql, etcd_https, consul_https] = [(); 5].map(|()| free_port());
    let acl = json!({"acl": {
        "enabled": has(AclsDeny) || has(AclsAllow),
        "default_policy": if has(AclsDeny) { "deny" } else { "allow" },
        "tokens": {"initial_management": "top", "default": if has(AclsAllow) { "top" } else { "" }},
    }});
    let file = dir.path().join("consul.json");
    fs::write(&file, acl.to_string()).unwrap();
    setup.flags = vec![
        "--bcrypt-cost=4".to_owned(),
        format!("--consul=dc1={}", url(consul)),
        format!("--consul-config={}", file.display()),
        format!("--keyspace=other={}", url(keyspace)),
        format!("--listen-sql-urls={}", url(sql)),
    ];
    let authority = Authority::new(dir.path(), "authority");
    let own = authority.issue("host", 1, &["127.0.0.1"]);
    if has(Certificates) {
        setup.flags.extend([
            format!(
                "--listen-client-urls={},https://127.0.0.1:{etcd_https}",
                setup.url()
            ),
            format!("--consul=dc1=https://127.0.0.1:{consul_https}"),
            format!("--cert-file={}", own.cert.display()),
            format!("--key-file={}", own.key.display()),
            format!("--trusted-ca-file={}", authority.file().display()),
        ]);
    }
    let (mut server, cli) = (setup.start(), Cli(setup.url()));
    server.wait_for_line(SERVED);
    server.wait_for_line("serving SQL");
    if has(Users) {
        cli.enable();
        for request in ["GET /ui/settings", "POST /v3/maintenance/defragment"] {
            let (_, text) = ask(keyspace, request, "{}");
            assert!(text.contains("user name is empty"), "{request}: {text}");
        }
    }
    if has(KeyspaceUsers) {
        assert!(!cli.ok("status").contains("open listener"));
        Cli(url(keyspace)).enable();
    }
    assert_strangers_are_refused(&setup, [consul, keyspace], way);

    let status = cli.ok("status --user root:top");
    let lines = cli.ok("status --json --user root:top");
    let as_json: Value = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .collect();
    for (name, port) in [
        ("etcd", setup.port),
        ("peer", setup.peer_port),
        ("consul", consul),
        ("keyspace", keyspace),
        ("sql", sql),
        ("https", etcd_https),
        ("https", consul_https),
    ] {
        let line = format!("127.0.0.1:{port} (");
        let found = [status.contains(&line), as_json.to_string().contains(&line)];
        assert_eq!(found, [open.contains(name); 2], "{name}: {status}");
        if open.contains(name) {
            server.wait_for_line(&format!("stays open: {line}"));
        }
    }

    if has(Certificates) {
        let options = ClientTlsOptions {
            ca: Some(authority.file()),
            identity: Some(own),
            ..ClientTlsOptions::default()
        };
        let tls = ClientTls::open(options).unwrap();
        for (port, request, body) in [
            (etcd_https, "POST /v3/cluster/member/remove", r#"{"ID": 1}"#),
            (consul_https, "DELETE /v1/operator/raft/peer?id=1", ""),
        ] {
            let response = ask_with_certificate(port, request, body, &tls);
            assert_eq!(response.contains("not found"), !has(Users), "{response}");
        }
    }
    if !has(Users) {
        cli.enable();
    }
    cli.ok(&format!(
        "member add other --learner --peer-urls {} --user root:top",
        url(free_port())
    ));
    if has(AclsDeny) || has(AclsAllow) {
        assert_eq!(ask(consul, "PUT /v1/agent/leave?token=top", "").0, 200);
        assert_eq!(server.wait_exit().code(), Some(0));
    }
}

#[test]
fn any_access_control_protects_the_members_at_every_listener() {
    for (on, way, open) in [
        (&[Users][..], "--user root", "peer"),
        (&[KeyspaceUsers], "auth enable", "etcd peer consul sql"),
        (&[AclsDeny], "operator:write", "etcd peer keyspace sql"),
        (
            &[AclsAllow],
            "operator:write",
            "etcd peer consul keyspace sql",
        ),
        (
            &[Certificates],
            "client certificate",
            "etcd peer consul keyspace sql",
        ),
        (&[Users, AclsAllow], "--user root", "peer consul"),
        (&[Users, Certificates], "--user root", "peer"),
    ] {
        println!("{on:?}");
        check(on, way, open);
    }
}

#[test]
fn acls_protect_the_members_also_at_a_member_that_does_not_serve_consul() {
    let (dir, consul) = (tempfile::tempdir().unwrap(), free_port());
    let file = dir.path().join("consul.hcl");
    fs::write(&file, "acl { enabled = true }").unwrap();
    let mut cluster = Cluster::new(binary(), 2, &[]);
    cluster.setups[0].flags.extend([
        format!("--consul={}", url(consul)),
        format!("--consul-config={}", file.display()),
    ]);
    cluster.start_all();
    cluster.server(0).wait_for_line(SERVED);
    assert_eq!(ask(consul, "PUT /v1/acl/bootstrap", "").0, 200);
    until("refusal", || {
        cluster.client(1).member_remove(1).unwrap_err().code() == Code::PermissionDenied
    });
}

#[test]
fn member_that_missed_a_protection_never_lets_a_stranger_create_root() {
    let port = free_port();
    let mut cluster = Cluster::new(binary(), 3, &["--bcrypt-cost=4"]);
    (cluster.setups[0].flags).push(format!("--keyspace=team={}", url(port)));
    cluster.start_all_but(2);
    let team = Cli(url(port));
    until("the keyspace", || team.run("user add root:top").0 == 0);
    team.ok("auth enable");
    cluster.spawn(2);
    let late = Cli(url(cluster.setups[2].port));
    until("the refusal", || {
        let (code, text) = late.run("user add root:mine");
        assert_ne!(code, 0, "{text}");
        text.contains("another keyspace has authentication enabled")
    });
}

#[test]
fn stranger_from_another_machine_cannot_create_root_beside_client_certificates() {
    // A network namespace of its own gives the server an address that is not loopback.
    let isolated = |rest: &str| {
        let script = format!("ip link set lo up && ip address add 192.0.2.1 dev lo && exec {rest}");
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", &script, binary()]);
        command
    };
    if !isolated("true")
        .status()
        .is_ok_and(|status| status.success())
    {
        return flotilla_effort::skip("cannot create a network namespace");
    }
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let own = authority.issue("host", 1, &["127.0.0.1"]);
    let mut command = isolated(&format!(
        "\"$0\" server --bcrypt-cost 4 --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://192.0.2.1:2379 \
         --consul https://127.0.0.1:8500 --cert-file {} --key-file {} --trusted-ca-file {}",
        own.cert.display(),
        own.key.display(),
        authority.file().display(),
    ));
    let server = Server::spawn(command.current_dir(dir.path()), String::new());
    server.wait_for_line(SERVED);
    for (host, line, expected) in [
        ("192.0.2.1", "user add root:top", "on a member's machine"),
        ("127.0.0.1", "user add root:top", "added"),
        (
            "192.0.2.1",
            "user passwd root:mine",
            "on a member's machine",
        ),
        ("192.0.2.1", "auth enable", "on a member's machine"),
        ("127.0.0.1", "auth enable --json", "true"),
        ("192.0.2.1", "user add al:pw --user root:top", "added"),
    ] {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &server.pid().to_string(), binary()]);
        command
            .args(line.split(' '))
            .arg(format!("--endpoints={host}:2379"));
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{host}: {line}: {text}");
    }
}

#[test]
fn stranger_cannot_create_a_superuser_at_a_store_beside_the_users_of_another_keyspace() {
    let isolated = |rest: &str| {
        let script = format!("ip link set lo up && ip address add 192.0.2.1 dev lo && exec {rest}");
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", &script, binary()]);
        command
    };
    if !(isolated("true").status()).is_ok_and(|status| status.success()) {
        return flotilla_effort::skip("cannot create a network namespace");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command =
        isolated("\"$0\" server --bcrypt-cost 4 --keyspace other=http://127.0.0.1:2390");
    let voter = Server::spawn(command.current_dir(dir.path()), String::new());
    voter.wait_for_line(READY);
    let beside = |line: &str| {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &voter.pid().to_string(), binary()]);
        command.args(line.split(' ')).current_dir(dir.path());
        command
    };
    let join = "server --name b --data-dir b --store --join 127.0.0.1:2379 --ports 2381,2382 --listen-sql-urls http://0.0.0.0:5432";
    let store = Server::spawn(&mut beside(join), String::new());
    store.wait_for_line("serving SQL");
    for line in ["user add root:top", "auth enable"] {
        let mut command = beside(&format!("{line} --endpoints 127.0.0.1:2390"));
        until(line, || command.output().unwrap().status.success());
    }
    for (host, expected) in [
        ("192.0.2.1", "only local clients"),
        ("127.0.0.1", "CREATE ROLE"),
    ] {
        let mut command = beside(&format!("sql --endpoints {host}:5432 -c"));
        let output = command.arg("CREATE USER al SUPERUSER").output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{host}: {text}");
    }
}
