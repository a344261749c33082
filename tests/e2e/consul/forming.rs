//! Servers that form a cluster by `-bootstrap-expect` and `-retry-join`, join it, and leave it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use flotilla_tests::pki::Authority;
use flotilla_tests::process::{Server, free_port};
use serde_json::json;
use tempfile::TempDir;

use super::{SERVED, ask, read, try_ask, until, write_and_read_back};
use crate::binary;

const ACL: &str = r#"-hcl=acl { enabled = true default_policy = "deny" }"#;
const ROOT: &str = r#"-hcl=acl { tokens { agent = "unknown" initial_management = "root" } }"#;

/// The ports and directories of three servers.
struct Hosts {
    dir: TempDir,
    http: [u16; 3],
    peer: [u16; 3],
}

impl Hosts {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            http: [(); 3].map(|()| free_port()),
            peer: [(); 3].map(|()| free_port()),
        }
    }

    fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(at.to_string())
    }

    /// Starts a server whose `retry_join` names the first `listed` hosts.
    fn spawn(&self, at: usize, listed: usize, flags: &[&str]) -> Server {
        let mut command = Command::new(binary());
        command.args(["consul", "agent", "-server", "-dns-port=-1"]);
        command.arg("-data-dir").arg(self.data(at)).args([
            format!("-node=n{at}"),
            format!("-http-port={}", self.http[at]),
            format!("-server-port={}", self.peer[at]),
        ]);
        // A host name, so that a server does not recognize its own address by the text.
        let addresses = self.peer[..listed].iter();
        command.args(addresses.map(|port| format!("-retry-join=localhost:{port}")));
        Server::spawn(command.args(flags), String::new())
    }

    fn wait_for_voters(&self, at: usize, count: usize) {
        until("voters", || {
            let all = read(self.http[at], "/v1/operator/raft/configuration?token=root").json();
            let servers = all["Servers"].as_array().unwrap();
            servers.len() == count && servers.iter().all(|one| one["Voter"] == true)
        });
    }

    fn leave(&self, at: usize, server: &mut Server) {
        let answer = ask(self.http[at], "PUT", "/v1/agent/leave?token=root", "");
        assert_eq!(answer, (200, String::new()), "{}", server.log());
        assert_eq!(server.wait_exit().code(), Some(0), "{}", server.log());
    }

    fn former_directories(&self, at: usize) -> usize {
        let entries = fs::read_dir(self.data(at)).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.join("IDENTITY").exists()).count()
    }
}

#[test]
fn three_servers_wait_for_each_other_and_one_without_its_disk_joins_only_as_a_new_member() {
    let hosts = Hosts::new();
    let spawn = |at| hosts.spawn(at, 3, &["-bootstrap-expect=3"]);
    let (mut first, second) = (spawn(0), spawn(1));
    first.wait_for_line(&format!("localhost:{} does not respond", hosts.peer[2]));
    let (status, text) = ask(hosts.http[0], "GET", "/v1/kv/a", "");
    assert!(status == 500 && text.contains("waiting to form"), "{text}");
    assert_eq!(ask(hosts.http[0], "GET", "/v1/status/leader", "").1, "\"\"");
    first.terminate();
    assert_eq!(first.wait_exit().code(), Some(0));
    assert!(!hosts.data(0).join("IDENTITY").exists());

    let [first, third] = [0, 2].map(spawn);
    for server in [&first, &second, &third] {
        server.wait_for_line(SERVED);
    }
    write_and_read_back(&hosts.http, 0);

    third.kill_9();
    fs::remove_dir_all(hosts.data(2)).unwrap();
    let third = spawn(2);
    third.wait_for_line(&format!("remove-peer -address=127.0.0.1:{}", hosts.peer[2]));
    assert!(!hosts.data(2).join("IDENTITY").exists());
    let remove = format!("/v1/operator/raft/peer?address=127.0.0.1:{}", hosts.peer[2]);
    until("removal", || {
        try_ask(hosts.http[0], "DELETE", &remove, "").is_some_and(|reply| reply.status == 200)
    });
    third.wait_for_line(SERVED);
    hosts.wait_for_voters(0, 3);
    write_and_read_back(&hosts.http, 1);
    assert!((0..3).all(|at| !hosts.data(at).join("FORMING").exists()));
}

#[test]
fn server_joins_with_a_token_and_the_leader_leaves_and_returns() {
    let hosts = Hosts::new();
    // Without `retry_join`, it knows the others only from its data directory.
    let mut first = hosts.spawn(0, 0, &[ACL, ROOT, "-bootstrap"]);
    first.wait_for_line(SERVED);
    assert_eq!(ask(hosts.http[0], "PUT", "/v1/kv/a?token=root", "1").0, 200);

    let mut denied = hosts.spawn(1, 2, &[ACL]);
    assert_eq!(denied.wait_exit().code(), Some(2));
    denied.wait_for_line("needs a token with operator:write");
    let mut second = hosts.spawn(1, 2, &[ACL, ROOT]);
    second.wait_for_line(SERVED);
    hosts.wait_for_voters(1, 2);

    hosts.leave(0, &mut first);
    hosts.wait_for_voters(1, 1);
    // The last voter only stops.
    hosts.leave(1, &mut second);
    let first = hosts.spawn(0, 0, &[ACL, ROOT, "-bootstrap"]);
    first.wait_for_line("this one only joins");
    let _second = hosts.spawn(1, 2, &[ACL, ROOT]);
    first.wait_for_line(SERVED);
    hosts.wait_for_voters(0, 2);
    assert_eq!(read(hosts.http[0], "/v1/kv/a?raw&token=root").text(), "1");
    assert_eq!([0, 1].map(|at| hosts.former_directories(at)), [1, 0]);
}

#[test]
fn servers_know_each_other_by_the_name_in_consuls_certificates_and_refuse_those_of_clients() {
    let hosts = Hosts::new();
    let authority = Authority::new(hosts.dir.path(), "authority");
    let spawn = |at: usize, names: &[&str], expect: &str| {
        let own = authority.issue(&format!("n{at}"), 1 + at as u64, names);
        let tls = json!({"tls": {"defaults": {
            "ca_file": authority.file(), "cert_file": own.cert, "key_file": own.key,
            "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true,
        }}});
        hosts.spawn(at, 2, &[expect, "-hcl", &tls.to_string()])
    };
    // The second one also has its host name, so that the third one accepts it and shows its own certificate.
    let first = spawn(0, &["server.dc1.consul"], "-bootstrap-expect=2");
    let second = spawn(
        1,
        &["server.dc1.consul", "localhost"],
        "-bootstrap-expect=2",
    );
    first.wait_for_line(SERVED);
    second.wait_for_line(SERVED);
    write_and_read_back(&hosts.http[..2], 0);
    let _client = spawn(
        2,
        &["client.dc1.consul", "localhost", "127.0.0.1"],
        "-bootstrap-expect=0",
    );
    second.wait_for_line("not valid for any of the allowed hosts");
    hosts.wait_for_voters(0, 2);
}

#[test]
fn three_servers_that_list_only_the_first_form_one_cluster() {
    let hosts = Hosts::new();
    let servers = [0, 1, 2].map(|at| hosts.spawn(at, 1, &["-bootstrap-expect=3"]));
    for server in &servers {
        server.wait_for_line(SERVED);
    }
    hosts.wait_for_voters(2, 3);
}

#[test]
fn server_without_bootstrap_waits_and_founds_no_cluster() {
    let hosts = Hosts::new();
    let waiting = hosts.spawn(0, 0, &[]);
    waiting.wait_for_line("bootstrap_expect is not set");
    assert_eq!(ask(hosts.http[0], "PUT", "/v1/kv/a", "1").0, 500);
    waiting.kill_9();
    let founder = hosts.spawn(0, 0, &["-bootstrap"]);
    founder.wait_for_line(SERVED);
    founder.kill_9();
    hosts.spawn(0, 0, &[]).wait_for_line(SERVED);
}

#[test]
fn only_servers_and_agents_with_the_key_and_in_the_allowed_networks_join() {
    const KEY: &str = "-encrypt=AAAAAAAAAAAAAAAAAAAAAA==";
    const OTHER_KEY: &str = "-encrypt=BBBBBBBBBBBBBBBBBBBBBA==";
    const OUTSIDE: &str = "-bind=127.0.0.9";
    let hosts = Hosts::new();
    let closed = [KEY, "-serf-lan-allowed-cidrs=127.0.0.1/32", "-bootstrap"];
    let first = hosts.spawn(0, 0, &closed);
    first.wait_for_line(SERVED);
    let agent = |flags: &[&str]| {
        let mut command = Command::new(binary());
        command.args([
            "consul",
            "agent",
            "-dns-port=-1",
            "-node=agent",
            "-bind=127.0.0.1",
        ]);
        command.arg("-data-dir").arg(hosts.data(2)).args([
            format!("-http-port={}", hosts.http[2]),
            format!("-retry-join=127.0.0.1:{}", hosts.http[0]),
        ]);
        Server::spawn(command.args(flags), String::new())
    };
    for (flags, reason) in [
        (&[][..], "the same `encrypt` key"),
        (&[OTHER_KEY], "the same `encrypt` key"),
        (&[KEY, OUTSIDE], "outside serf_lan_allowed_cidrs"),
    ] {
        for refused in [hosts.spawn(1, 1, flags), agent(flags)] {
            refused.wait_for_line(reason);
        }
        let nodes = read(hosts.http[0], "/v1/catalog/nodes").json();
        assert_eq!(nodes.as_array().unwrap().len(), 1, "{flags:?}");
        hosts.wait_for_voters(0, 1);
    }
    let (second, agent) = (hosts.spawn(1, 1, &[KEY]), agent(&[KEY]));
    agent.wait_for_line("registered this node as alive");
    second.wait_for_line(SERVED);
    hosts.wait_for_voters(0, 2);
    write_and_read_back(&hosts.http, 0);
    second.kill_9();
    (hosts.spawn(1, 1, &[OTHER_KEY])).wait_for_line("the same `encrypt` key");
}
