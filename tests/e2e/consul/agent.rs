//! One server, by Consul's flags and files and by ours.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use flotilla_tests::process::{Setup, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{SERVED, ask, get, put, served};
use crate::binary;

/// A process that is killed when the test ends.
pub(super) struct Agent(pub(super) Child);

impl Drop for Agent {
    fn drop(&mut self) {
        // Both fail only when the process is already gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Agent {
    /// Starts `consul agent`, and waits until it serves.
    pub(super) fn start(dir: &Path, args: &[&str]) -> Self {
        let mut child = Command::new(binary())
            .args(["consul", "agent"])
            .args(args)
            .env("TMPDIR", dir)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let agent = Self(child);
        let mut log = Vec::new();
        loop {
            let line = lines.next().unwrap_or_else(|| panic!("it ended: {log:#?}"));
            log.push(line.unwrap());
            if log.last().unwrap().contains(SERVED) {
                break;
            }
        }
        // A pipe that nobody reads would hold it up.
        std::thread::spawn(move || lines.for_each(drop));
        agent
    }

    /// Ctrl-C, and the exit code.
    pub(super) fn interrupt(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        self.0.wait().unwrap().code()
    }
}

/// A file as Go's test server writes it.
fn of_test_server(dir: &Path, http: u16) -> String {
    let port = free_port;
    let config = json!({
        "node_name": "node-1",
        "node_id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        "node_meta": { "color": "red" },
        "performance": { "raft_multiplier": 1 },
        "bootstrap": true,
        "server": true,
        "data_dir": dir.join("data"),
        "segments": null,
        "disable_update_check": true,
        "log_level": "info",
        "bind_addr": "127.0.0.1",
        "addresses": {},
        "ports": {
            "dns": port(), "http": http, "https": port(), "serf_lan": port(), "serf_wan": port(), "server": port(), "grpc": port(),
            "grpc_tls": port()
        },
        "acl": { "tokens": {} },
        "primary_datacenter": "dc1",
        "connect": { "enabled": true },
        "peering": { "enabled": true },
        "skip_leave_on_interrupt": true,
        "enable_script_checks": true
    });
    let path = dir.join("config.json");
    fs::write(&path, config.to_string()).unwrap();
    path.to_str().unwrap().to_owned()
}

fn output(args: &[&str]) -> Output {
    Command::new(binary()).args(args).output().unwrap()
}

#[test]
fn dev_agent_serves_at_once_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let http = free_port();
    let ports = json!({ "ports": { "http": http, "dns": free_port(), "server": free_port() } });
    let file = dir.path().join("ports.json");
    fs::write(&file, ports.to_string()).unwrap();
    let temporary = dir.path().join("tmp");
    fs::create_dir(&temporary).unwrap();
    let args = ["-dev", "-config-file", file.to_str().unwrap()];
    let agent = Agent::start(&temporary, &args);
    put(http, "greeting", "hello");
    assert_eq!(get(http, "greeting"), (200, "hello".to_owned()));
    assert_eq!(get(http, "other").0, 404);
    let leader = ask(http, "GET", "/v1/status/leader", "");
    assert!(leader.0 == 200 && leader.1 != "\"\"", "{leader:?}");
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 1);
    assert_eq!(agent.interrupt(), Some(0));
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);
}

#[test]
fn agent_takes_the_file_of_gos_test_server_and_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let http = free_port();
    let file = of_test_server(dir.path(), http);
    let pid = dir.path().join("pid");
    let args = ["-config-file", &file, "-pid-file", pid.to_str().unwrap()];
    let agent = Agent::start(dir.path(), &args);
    put(http, "a", "1");
    let written = fs::read_to_string(&pid).unwrap();
    assert_eq!(written.trim(), agent.0.id().to_string());
    assert_eq!(agent.interrupt(), Some(0));
    assert!(!pid.exists());
    let agent = Agent::start(dir.path(), &args);
    assert_eq!(get(http, "a"), (200, "1".to_owned()));
    assert_eq!(agent.interrupt(), Some(0));
}

#[test]
fn acknowledged_keys_are_there_after_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let (port, flags) = served();
    setup.flags = flags.to_vec();
    for round in 0..3 {
        let server = setup.start();
        server.wait_for_line(SERVED);
        for before in 0..round {
            assert_eq!(get(port, &format!("k{before}")), (200, before.to_string()));
        }
        put(port, &format!("k{round}"), &round.to_string());
        server.kill_9();
    }
}

#[test]
fn name_of_a_keyspace_is_refused_for_a_datacenter() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let url = format!("http://127.0.0.1:{}", free_port());
    setup.flags = vec!["--keyspace".to_owned(), format!("dc1={url}")];
    let server = setup.start();
    server.wait_for_line("keyspace=\"dc1\"");
    drop(server);
    setup.flags = vec!["--consul".to_owned(), url];
    let mut server = setup.spawn();
    assert_eq!(server.wait_exit().code(), Some(1));
    let log = server.log();
    assert!(log.contains("is already an etcd keyspace"), "{log}");
}

#[test]
fn wrong_flags_are_refused_with_what_to_do() {
    let agent = |args: &[&str]| output(&[&["consul", "agent"], args].concat());
    for (args, expected) in [
        (&["-server"][..], "-data-dir"),
        (&["-data-dir", "/nowhere"], "add -retry-join"),
        (&["-retry-join=a"], "-data-dir"),
        (
            &["-retry-join=a", "-data-dir=/nowhere", "-bind=192.0.2.1"],
            "not an address of this machine",
        ),
        (&["-retry-join=provider=aws"], "cloud discovery"),
        (&["-retry-join=a", "-bootstrap-expect=3"], "add -server"),
        (&["-retry-join=a", "-recursor=a"], "not an IP address"),
        (&["-dev", "-retry-join", "127.0.0.1"], "use -server"),
        (&["-server", "-bootstrap-expect=3"], "-retry-join"),
        (&["-server", "-retry-join=provider=aws"], "cloud discovery"),
        (&["-dev", "-http-port=x"], "expected a number"),
        (&["-dev", "-config-file", "/nowhere.json"], "/nowhere.json"),
        (&["-dev", "-gossip"], "--gossip"),
        (&["-dev", "-datacenter=a.b"], "-datacenter: datacenter"),
        (&["-dev", "-hcl=verify_incoming=true"], "ca_file"),
        (
            &["-dev", "-hcl=acl{enable=true}"],
            "did you mean acl.enabled",
        ),
    ] {
        let output = agent(args);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {error}");
        assert!(error.contains(expected), "{args:?}: {error}");
    }
    let other = output(&["consul", "kv", "get", "a"]);
    let error = String::from_utf8(other.stderr).unwrap();
    assert!(error.contains("HashiCorp"), "{error}");
}

#[test]
fn version_is_consuls_also_under_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let consul = dir.path().join("consul");
    symlink(binary(), &consul).unwrap();
    let output = Command::new(consul)
        .args(["version", "-format=json"])
        .output()
        .unwrap();
    let version: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(version["Version"], "1.22.0");
}

#[test]
fn validate_accepts_what_an_agent_obeys_and_names_each_mistake() {
    let dir = tempfile::tempdir().unwrap();
    #[rustfmt::skip]
    let cases = [
        ("server = true bootstrap_expect = 3", 0, "is valid"),
        ("service { name = \"web\" }", 0, "is valid"),
        ("retry_join = [\"{{ GetInterfaceIP `lo` }}:8301\"]", 0, "is valid"),
        ("retry_join = [\"{{ GetInterfaceIP `absent` }}\"]", 1, "retry_join"),
        ("retry_join = [\"a\"] recursors = [\"a\"]", 1, "not an IP address"),
        ("service { name = \"web\" prot = 1 }", 1, "did you mean port"),
        ("verify_incoming = true", 1, "ca_file"),
        ("server = {", 1, "a.hcl"),
    ];
    for (text, code, part) in cases {
        std::fs::write(dir.path().join("a.hcl"), text).unwrap();
        let found = output(&["consul", "validate", dir.path().to_str().unwrap()]);
        let printed = String::from_utf8([found.stdout, found.stderr].concat()).unwrap();
        assert!(
            found.status.code() == Some(code) && printed.contains(part),
            "{text}: {printed}"
        );
    }
}
