//! Backups of a server that has a keyspace of each kind.

use std::fs;
use std::process::{Command, Output};

use flotilla_tests::http;
use flotilla_tests::process::{Server, Setup, free_port};
use tempfile::TempDir;

use super::{setup, stop, wait};
use crate::binary;

/// A server with the keyspaces `default`, `staging`, `dc1` (Consul) and `bank` (ranged). Its first start was long ago.
pub(super) struct Mixed {
    pub(super) server: Server,
    setup: Setup,
    staging: String,
    consul: u16,
    pub(super) dns: u16,
    dir: TempDir,
}

impl Mixed {
    pub(super) fn start() -> Self {
        let staging = format!("http://127.0.0.1:{}", free_port());
        let (consul, dns) = (free_port(), free_port());
        let (dir, setup) = setup(&[
            &format!("--keyspace=staging={staging}"),
            &format!("--consul=http://127.0.0.1:{consul}"),
            &format!("--consul-dns=127.0.0.1:{dns}"),
            "--backup-expected-every=1h",
        ]);
        fs::create_dir(&setup.data_dir).unwrap();
        let first = "{\"at\":1.000,\"kind\":\"start\",\"text\":\"started\"}\n";
        fs::write(setup.data_dir.join("EVENTS"), first).unwrap();
        let server = setup.start();
        server.wait_for_line("serving Consul's DNS");
        server.wait_for_line("keyspace=\"staging\"");
        let mixed = Self {
            server,
            setup,
            staging,
            consul,
            dns,
            dir,
        };
        mixed.fine(&["ranges", "create", "bank", "--endpoint", mixed.server.url()]);
        mixed
    }

    /// Runs a command in the temporary directory.
    pub(super) fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(binary());
        command.current_dir(self.dir.path()).args(args);
        command.output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard error.
    pub(super) fn fine(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Sends a request to Consul's API.
    pub(super) fn ask(&self, request: &str, body: &str) -> http::Response {
        let sent = http::send(self.consul, request, "Host: localhost", body.as_bytes());
        http::receive(sent.unwrap()).unwrap()
    }
}

/// Waits until the alert `backup-old` names exactly these keyspaces.
fn wait_for_overdue(server: &Server, names: &str) {
    let port = server.url().rsplit(':').next().unwrap().parse().unwrap();
    let health = || http::get(port, "/health?detail").unwrap();
    wait(names, health, || match names {
        "" => !health().contains("backup-old"),
        _ => health().contains(&format!("no backup of {names} for")),
    });
}

#[test]
fn backup_of_one_keyspace_names_the_others_and_the_alert_resolves_with_the_last_one() {
    let mixed = Mixed::start();
    let url = mixed.server.url();
    let warning = mixed.fine(&[
        "snapshot",
        "save",
        "a",
        "--keyspace-only",
        "--endpoint",
        url,
    ]);
    let omitted = "not in this backup: dc1 (Consul), staging, bank (ranged)\n";
    assert!(warning.contains(omitted), "{warning}");
    wait_for_overdue(&mixed.server, "dc1 (Consul), staging and bank (ranged)");

    let warning = mixed.fine(&["snapshot", "save", "b", "--endpoint", &mixed.staging]);
    let omitted = "not in this backup: default, dc1 (Consul), bank (ranged)\n";
    assert!(warning.contains(omitted), "{warning}");
    assert_eq!(mixed.ask("GET /v1/snapshot", "").status, 200);
    wait_for_overdue(&mixed.server, "bank (ranged)");

    // The times survive a restart.
    stop(mixed.server);
    let mixed = Mixed {
        server: mixed.setup.start(),
        ..mixed
    };
    wait_for_overdue(&mixed.server, "bank (ranged)");
    let url = mixed.server.url();
    let warning = mixed.fine(&["ranges", "backup", "bank", "c", "--endpoint", url]);
    assert_eq!(warning, "");
    wait_for_overdue(&mixed.server, "");
}

#[test]
fn backup_of_all_keyspaces_resolves_the_alert_at_once() {
    let mixed = Mixed::start();
    wait_for_overdue(
        &mixed.server,
        "default, dc1 (Consul), staging and bank (ranged)",
    );
    mixed.fine(&[
        "backup",
        "save",
        "archive",
        "--endpoint",
        mixed.server.url(),
    ]);
    wait_for_overdue(&mixed.server, "");
}

#[test]
fn snapshot_holds_all_keyspaces_and_resolves_the_alert() {
    let mixed = Mixed::start();
    let url = mixed.server.url();
    mixed.fine(&["put", "a", "default", "--endpoint", url]);
    mixed.fine(&["put", "a", "staging", "--endpoint", &mixed.staging]);
    mixed.fine(&["txn", "-k", "bank", "put a bank", "--endpoint", url]);
    assert_eq!(mixed.ask("PUT /v1/kv/a", "dc1").status, 200);
    assert_eq!(
        mixed.fine(&["snapshot", "save", "all", "--endpoint", url]),
        ""
    );
    wait_for_overdue(&mixed.server, "");
    let status = mixed.run(&["snapshot", "status", "all", "--json"]).stdout;
    let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
    assert_eq!(status["totalKey"], 1, "{status}");
    assert_eq!(status["keyspaces"].as_array().unwrap().len(), 4, "{status}");
    mixed.fine(&["backup", "verify", "all"]);

    mixed.fine(&["snapshot", "restore", "all", "--data-dir", "copy"]);
    let copy = flotilla::Db::open(mixed.dir.path().join("copy")).unwrap();
    for name in ["default", "staging"] {
        assert_eq!(
            copy.keyspace(name).unwrap().get("a").unwrap().unwrap(),
            name
        );
    }
    let bank = copy.ranged("bank", flotilla::Spread::Hashed(1)).unwrap();
    assert_eq!(bank.begin().unwrap().get("a").unwrap().unwrap(), "bank");
    let entry = copy.datacenter("dc1").unwrap().get("a".into()).unwrap();
    assert_eq!(entry.unwrap().value, "dc1");
}

#[test]
fn copy_of_a_keyspace_that_the_clusters_users_protect_needs_their_root() {
    let mixed = Mixed::start();
    let (url, root) = (mixed.server.url(), "--user=root:top");
    mixed.fine(&["put", "a", "1", "--endpoint", &mixed.staging]);
    mixed.fine(&["user", "add", "root:top", "--endpoint", url]);
    mixed.fine(&["auth", "enable", "--endpoint", url]);
    mixed.fine(&[
        "snapshot",
        "save",
        "part",
        root,
        "--endpoint",
        &mixed.staging,
    ]);
    mixed.fine(&["snapshot", "restore", "part", "--data-dir", "copy"]);
    let copy = Setup::new(binary(), &mixed.dir.path().join("copy")).start();
    let stranger = mixed.run(&["get", "a", "--endpoint", copy.url()]);
    assert!(!stranger.status.success(), "{stranger:?}");
    mixed.fine(&["get", "a", root, "--endpoint", copy.url()]);
}

#[test]
fn snapshot_commands_recognise_the_files_and_ports_of_other_keyspaces() {
    let mixed = Mixed::start();
    let url = mixed.server.url();
    mixed.fine(&["txn", "-k", "bank", "put a 1", "--endpoint", url]);
    mixed.fine(&["ranges", "backup", "bank", "ranged", "--endpoint", url]);
    let status = mixed.run(&["snapshot", "status", "ranged"]).stdout;
    let expected = "backup of the ranged keyspace \"bank\" with 1 keys\n";
    assert_eq!(String::from_utf8_lossy(&status), expected);

    let path = |name| mixed.dir.path().join(name);
    let whole = fs::read(path("ranged")).unwrap();
    fs::write(path("cut"), &whole[..whole.len() - 1]).unwrap();
    fs::write(path("consul"), mixed.ask("GET /v1/snapshot", "").body).unwrap();
    let consul = format!("--endpoint=http://127.0.0.1:{}", mixed.consul);
    let cases: [(&[&str], i32, &str); 5] = [
        (&["status", "cut"], 3, "truncated"),
        (&["restore", "ranged"], 3, "flotilla ranges restore"),
        (&["status", "consul"], 3, "PUT /v1/snapshot"),
        (&["verify", "ranged"], 1, "flotilla snapshot status"),
        (&["save", "new", &consul], 1, "GET /v1/snapshot"),
    ];
    for (args, code, advice) in cases {
        let output = mixed.run(&[&["snapshot"][..], args].concat());
        assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(advice), "{args:?}: {error}");
    }
}
