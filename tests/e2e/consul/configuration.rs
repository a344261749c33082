//! Consul's files and flags at a real process: readiness, SIGHUP, TLS, and what `flotilla status` shows.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, READY, Setup, block_on, free_port};
use multiraft::tls::{ClientTls, ClientTlsOptions, open};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::agent::Agent;
use super::{ask, read, served, until};
use crate::binary;

#[test]
fn server_is_ready_once_all_usable_definitions_are_registered() {
    let dir = tempfile::tempdir().unwrap();
    let mut services = vec![json!({"name": "wrong", "check": {"tcp": "127.0.0.1:1"}})];
    services.extend((0..20).map(|n| json!({"name": format!("s{n}")})));
    let file = dir.path().join("a.json");
    let settings = json!({"datacenter": "east", "services": services});
    fs::write(&file, settings.to_string()).unwrap();
    let manager = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let ((port, flags), dns) = (served(), free_port());
    setup.flags = flags.to_vec();
    setup.flags.extend([
        format!("--consul-dns=127.0.0.1:{dns}"),
        format!("--consul-config={}", file.display()),
    ]);

    let taken = UdpSocket::bind(("127.0.0.1", dns)).unwrap();
    let mut refused = setup.spawn();
    assert_eq!(refused.wait_exit().code(), Some(1));
    assert!(!refused.log().contains(READY) && !setup.data_dir.exists());
    drop(taken);

    let socket = dir.path().join("notify").display().to_string();
    setup.env.push(("NOTIFY_SOCKET".to_owned(), socket));
    let server = setup.spawn();
    let mut message = [0; 64];
    while !message.starts_with(b"READY=1") {
        manager.recv(&mut message).unwrap();
    }
    // This request does not wait in the backlog of Consul's port.
    let status = ["status", "--endpoints", server.url()];
    let status = Command::new(binary()).args(status).output().unwrap();
    let text = String::from_utf8(status.stdout).unwrap();
    for expected in ["a.json:1: Interval", "a.json:1: datacenter: ignored"] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(status.status.code(), Some(0), "{text}");
    let services = read(port, "/v1/agent/services").json();
    assert_eq!(services.as_object().unwrap().len(), 20);
    assert_eq!(ask(port, "PUT", "/v1/session/create", "").0, 200);
    until("ready line", || server.log().contains(super::SERVED));
    let log = server.log();
    assert_eq!(log.matches("registered a node").count(), 1, "{log}");
}

#[test]
fn hangup_reloads_the_agent_and_keeps_its_flags() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, file) = (dir.path().join("d"), dir.path().join("later.hcl"));
    fs::create_dir(&folder).unwrap();
    let (http, socket) = (free_port(), dir.path().join("socket"));
    let first = json!({
        "node_name": "of-directory",
        "ports": {"http": http, "dns": -1, "server": free_port()},
        "addresses": {"http": format!("127.0.0.1 unix://{}", socket.display())},
        "unix_sockets": {"mode": "0600"},
        "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_master_token": "root",
    });
    fs::write(folder.join("a.json"), first.to_string()).unwrap();
    let later = format!("node_name = \"of-file\" ports {{ http = {} }}", free_port());
    fs::write(&file, format!("{later} acl_token = \"root\"")).unwrap();
    let (folder_name, file_name) = (folder.to_str().unwrap(), file.to_str().unwrap());
    let args = [
        ["-config-dir", folder_name],
        ["-config-file", file_name],
        ["-bind", "{{ GetInterfaceIP \"^lo$\" }}"],
        ["-hcl", "service { name = \"of-flag\" }"],
        ["-node-meta", "rack:7"],
        ["-host-whitelist", "consul"],
        ["-dev", "-ui"],
    ];
    let agent = Agent::start(dir.path(), args.as_flattened());
    assert_eq!(
        fs::metadata(&socket).unwrap().permissions().mode() & 0o777,
        0o600
    );
    for (host, status) in [
        ("consul", 200),
        ("consul.service.consul", 200),
        ("other", 403),
    ] {
        let sent = super::send(http, "PUT /v1/kv/a", &format!("Host: {host}"), b"");
        assert_eq!(
            super::receive(sent.unwrap()).unwrap().status,
            status,
            "{host}"
        );
    }

    let next = "node_meta { room = 1 } service { name = \"new\" }";
    fs::write(&file, format!("{later} {next}")).unwrap();
    kill_process(Pid::from_child(&agent.0), Signal::HUP).unwrap();
    let mut node = Value::Null;
    until("reloaded service", || {
        node = read(http, "/v1/catalog/node/of-file?token=root").json();
        node["Services"]["new"].is_object()
    });
    assert!(node["Services"]["of-flag"].is_object(), "{node}");
    let meta = &node["Node"]["Meta"];
    assert_eq!([&meta["rack"], &meta["room"]], ["7", "1"]);
    assert_eq!(ask(http, "PUT", "/v1/kv/a", "1").0, 403);
    assert_eq!(agent.interrupt(), Some(0));
}

#[test]
fn agent_with_verify_incoming_serves_only_clients_with_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let own = authority.issue("server", 1, &["127.0.0.1"]);
    let https = free_port();
    let settings = json!({
        "ports": {"http": -1, "https": https, "dns": -1, "server": free_port()},
        "tls": {"defaults": {
            "ca_file": authority.file(), "cert_file": own.cert, "key_file": own.key,
            "verify_incoming": true, "verify_outgoing": true,
        }},
    });
    let _agent = Agent::start(dir.path(), &["-dev", "-hcl", &settings.to_string()]);
    let is_served = |identity| {
        let tls = ClientTls::open(ClientTlsOptions {
            ca: Some(authority.file()),
            identity,
            ..ClientTlsOptions::default()
        });
        let uri = format!("https://127.0.0.1:{https}").parse().unwrap();
        // The client negotiates HTTP/2. A server that accepts it responds to the preface with its settings.
        let exchange = block_on(async {
            let mut stream = open(&uri, Some(&tls.unwrap())).await?;
            stream
                .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                .await?;
            stream.flush().await?;
            stream.read_u8().await
        });
        exchange.is_ok()
    };
    assert!(is_served(Some(authority.issue("client", 2, &[]))));
    assert!(!is_served(None));
}

/// Runs a server that cannot create its data directory. The exit code is 2 if it refuses its configuration, and otherwise 1.
fn without_a_directory(args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(binary());
    let output = command
        .args(args)
        .arg("--data-dir=/dev/null/data")
        .output()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn options_that_protect_less_than_the_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.hcl");
    let start = |text: &str, options: &str| {
        fs::write(&file, text).unwrap();
        let config = format!("--consul-config={}", file.display());
        let mut args = vec!["server", "--listen-client-urls=http://127.0.0.1:0", &config];
        args.extend(options.split_whitespace());
        if !options.contains("--listen-peer-urls") {
            args.push("--listen-peer-urls=http://127.0.0.1:0");
        }
        without_a_directory(&args)
    };
    let plain = "--consul=http://127.0.0.1:0";
    let https = "--consul=https://127.0.0.1:0 --cert-file=c --key-file=k";
    let remote = format!("{plain} --initial-advertise-peer-urls=http://peer.invalid:1");
    let peers = format!(
        "{plain} --listen-peer-urls=https://127.0.0.1:0 --initial-advertise-peer-urls=https://peer.invalid:1 \
         --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a"
    );
    let with = |option: &str| format!("{https} {option}");
    let check = |text: &str, refused: &str, expected: &str, accepted: &str| {
        let (code, log) = start(text, refused);
        assert!(
            code == Some(2) && log.contains("a.hcl:1: ") && log.contains(expected),
            "{text}: {log}"
        );
        let (code, log) = start(text, accepted);
        assert_eq!(code, Some(1), "{text}: {log}");
    };
    let ca = with("--trusted-ca-file=a");
    check(
        "tls { https { verify_incoming = true } }",
        https,
        "--trusted-ca-file",
        &ca,
    );
    check(
        "verify_incoming_https = true ports { http = -1 }",
        plain,
        "plain HTTP",
        &ca,
    );
    check(
        "verify_incoming_https = true",
        "--consul=http://0.0.0.0:0",
        "plain HTTP",
        plain,
    );
    check(
        "tls { defaults { verify_incoming = true } }",
        plain,
        "--peer-trusted-ca-file",
        &peers,
    );
    check("verify_outgoing = true", &remote, "verified TLS", &peers);
    check(
        "verify_server_hostname = true",
        &remote,
        "verified TLS",
        plain,
    );
    check(
        "tls_min_version = \"tls13\"",
        https,
        "TLS1.3",
        &with("--tls-min-version=TLS1.3"),
    );
    check(
        "tls_cipher_suites = \"A,B\"",
        https,
        "--cipher-suites",
        &with("--cipher-suites=B"),
    );
    check(
        "unix_sockets { mode = \"9\" }",
        "--consul=unix:///dev/null/s",
        "octal",
        plain,
    );
    let overridden = "verify_incoming = true tls { internal_rpc { verify_incoming = false } }";
    assert_eq!(start(overridden, plain).0, Some(1));
}

#[test]
fn every_flag_of_the_agent_is_obeyed_or_named_as_ignored() {
    let help = Command::new(binary())
        .args(["consul", "agent", "--help"])
        .output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    let (obeyed, ignored) = help.split_once("have no effect:").unwrap();
    let names = |text: &str| -> Vec<String> {
        let lines = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("--"));
        lines
            .map(|line| line.split([' ', '[']).next().unwrap().to_owned())
            .collect()
    };
    let (obeyed, ignored) = (names(obeyed), names(ignored));
    let mut args = vec!["consul".to_owned(), "agent".to_owned()];
    for name in obeyed.iter().chain(&ignored) {
        let port = free_port().to_string();
        let value = match name.as_str() {
            "config-file" | "config-dir" | "data-dir" | "pid-file" | "recursor" | "join"
            | "retry-join" => {
                continue;
            }
            "http-port" | "dns-port" | "server-port" => port.as_str(),
            "bind" | "advertise" | "client" => "127.0.0.1",
            "allow-write-http-from" | "serf-lan-allowed-cidrs" => "127.0.0.0/8",
            "encrypt" => "AAAAAAAAAAAAAAAAAAAAAA==",
            "config-format" => "hcl",
            "hcl" => "",
            "log-level" => "info",
            _ => "1",
        };
        args.push(format!("-{name}={value}"));
    }
    let (code, log) = without_a_directory(&args.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(code == Some(1) && !log.contains("unknown key"), "{log}");
    assert!(obeyed.len() > 20 && ignored.len() > 20, "{help}");
    for name in obeyed.iter().chain(&ignored) {
        let mut lines = log.lines().filter(|line| line.contains("ignored, because"));
        let is_named = lines.any(|line| line.contains(&format!(" -{name}: ")));
        assert_eq!(is_named, ignored.contains(name), "{name}: {log}");
    }
}
