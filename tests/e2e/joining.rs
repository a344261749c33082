//! Clusters that are built and changed with the binary alone: `flotilla server --join`, `--dev`, and `flotilla member`.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, READY, Server, Setup, free_port};
use multiraft::transport::{PeerAccess, ask_members};
use pb::auth_client::AuthClient;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::binary;

/// Without it the leader waits five seconds between two additions.
const LAX: &str = "--strict-reconfig-check=false";

fn setup(dir: &TempDir, name: &str, flags: &[&str]) -> Setup {
    let mut setup = Setup::new(binary(), &dir.path().join(name));
    setup.name = name.to_owned();
    setup.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    setup
}

fn peer_url(setup: &Setup) -> String {
    format!("http://127.0.0.1:{}", setup.peer_port)
}

/// Runs `flotilla member ... --json` against a server.
fn member(at: &Setup, args: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command.arg("member").args(args);
    command.args(["--json", "--endpoints", &at.url()]);
    command.output().unwrap()
}

#[track_caller]
fn succeeds(at: &Setup, args: &[&str]) -> Value {
    let output = member(at, args);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// One field of each member, in the order of their names.
fn listed(at: &Setup, field: &str) -> Vec<String> {
    let list = succeeds(at, &["list"]);
    let members = list["members"].as_array().unwrap().iter();
    members
        .map(|one| one[field].as_str().unwrap().to_owned())
        .collect()
}

/// Waits until the cluster has exactly so many members, and all have started and vote.
fn wait_for_voters(at: &Setup, count: usize) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let members = ask_members(&peer_url(at), None, &PeerAccess::default(), PATIENCE)
            .unwrap()
            .members;
        if members.len() == count && members.iter().all(|one| one.votes && !one.name.is_empty()) {
            return;
        }
        assert!(Instant::now() < deadline, "{members:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[track_caller]
fn refused(setup: &Setup, text: &str) {
    let mut server = setup.spawn();
    assert_eq!(server.wait_exit().code(), Some(2), "{server}");
    assert!(server.log().contains(text), "{server}");
}

fn put(server: &Server) {
    let client = Client::new(server.url(), PATIENCE);
    client.put("key", "value").unwrap();
}

fn has_key(server: &Server) -> bool {
    let client = Client::new(server.url(), PATIENCE);
    client.get("key", false).unwrap().as_deref() == Some("value")
}

#[test]
fn two_joins_at_once_before_the_first_member_runs_give_three_voters() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[]);
    let mut by_variable = setup(&dir, "b", &[]);
    let address = format!("127.0.0.1:{}", first.port);
    by_variable.env = vec![("FLOTILLA_JOIN".to_owned(), address)];
    let file = dir.path().join("c.toml");
    let by_file = setup(&dir, "c", &["--config-file", file.to_str().unwrap()]);
    let urls = [by_file.url(), first.url()];
    fs::write(&file, format!("join = {urls:?}\n")).unwrap();

    let joiners = [by_variable.spawn(), by_file.spawn()];
    for joiner in &joiners {
        joiner.wait_for_line("cannot join the cluster yet");
        joiner.wait_for_line("start that member, or correct --join");
    }
    let a = first.start();
    put(&a);
    wait_for_voters(&first, 3);
    for joiner in &joiners {
        joiner.wait_for_line(READY);
        assert!(has_key(joiner));
    }
    assert_eq!(listed(&first, "name"), ["a", "b", "c"]);
}

#[test]
fn member_that_lost_its_disk_is_refused_until_it_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[LAX]);
    let a = first.start();
    put(&a);
    let [mut second, third] =
        ["b", "c"].map(|name| setup(&dir, name, &[LAX, "--join", &first.url()]));
    let (b, c) = (second.start(), third.start());
    wait_for_voters(&first, 3);
    let before = listed(&first, "id");

    // A restart does not need the URLs of --join.
    b.kill_9();
    second.flags[2] = format!("127.0.0.1:{}", free_port());
    let _b = second.start();

    c.kill_9();
    fs::remove_dir_all(&third.data_dir).unwrap();
    refused(&third, "flotilla member replace");
    assert_eq!(listed(&first, "id"), before);
    let taken = member(&first, &["replace", "c", "--peer-urls", &peer_url(&second)]);
    assert_eq!(taken.status.code(), Some(2), "{taken:?}");
    for running in ["a", "b"] {
        let output = member(&first, &["replace", running]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
    assert_eq!(listed(&first, "id"), before);

    let replaced = succeeds(&first, &["replace", "c"]);
    assert_eq!(replaced["removed"]["id"], before[2]);
    let command = replaced["command"].as_str().unwrap();
    let flags = format!("--data-dir DIR --listen-client-urls {}", third.url());
    assert!(command.contains(&flags), "{command}");
    let mut c = third.start();
    wait_for_voters(&first, 3);
    assert!(has_key(&c));
    assert_eq!(replaced["added"]["id"], listed(&first, "id")[2]);

    succeeds(&first, &["remove", "c"]);
    assert_eq!(c.wait_exit().code(), Some(1), "{c}");
    assert_eq!(listed(&first, "name"), ["a", "b"]);
}

#[test]
fn join_that_died_after_the_addition_keeps_the_quorum_and_continues() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[]);
    let a = first.start();
    let second = setup(&dir, "b", &["--join", &first.url()]);
    // This is all that such a join leaves behind.
    let add = ["add", "b", "--peer-urls", &peer_url(&second)];
    let added = succeeds(&first, &add);
    assert_eq!(succeeds(&first, &add), added);
    assert_eq!(listed(&first, "state"), ["unstarted", "started"]);
    put(&a);

    let killed = second.spawn();
    killed.wait_for_line("the cluster recognizes this member");
    killed.kill_9();
    let b = second.start();
    wait_for_voters(&first, 2);
    assert!(has_key(&b));
    assert_eq!(added["added"]["id"], listed(&first, "id")[1]);
}

#[test]
fn member_without_its_disk_and_without_join_founds_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[LAX]);
    let a = first.start();
    assert!(
        !a.log().contains("former peers"),
        "a local server waits: {a}"
    );
    let mut second = setup(&dir, "b", &[LAX, "--join", &first.url()]);
    let b = second.start();
    wait_for_voters(&first, 2);
    let restart_empty = |server: Server, setup: &Setup| {
        server.kill_9();
        let kept = dir.path().join("kept");
        fs::rename(&setup.data_dir, &kept).unwrap();
        refused(setup, "flotilla member replace");
        assert!(!setup.data_dir.join("IDENTITY").exists());
        fs::remove_dir_all(&setup.data_dir).unwrap();
        fs::rename(&kept, &setup.data_dir).unwrap();
        setup.spawn()
    };
    let a = restart_empty(a, &first);
    a.wait_for_line(READY);
    // It would found a cluster with another id.
    second.flags.truncate(1);
    let _b = restart_empty(b, &second);
    put(&a);
}

#[test]
fn founder_without_its_disk_stops_for_good_when_a_former_peer_returns() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[LAX]);
    let a = first.start();
    let second = setup(&dir, "b", &[LAX, "--join", &first.url()]);
    let b = second.start();
    wait_for_voters(&first, 2);
    a.kill_9();
    b.kill_9();
    fs::remove_dir_all(&first.data_dir).unwrap();
    let mut a = first.start();
    let b = second.spawn();
    assert_eq!(a.wait_exit().code(), Some(1), "{a}");
    a.wait_for_line("flotilla member replace");
    b.kill_9();
    refused(&first, "SUPERSEDED");
    fs::remove_file(first.data_dir.join("SUPERSEDED")).unwrap();
    put(&first.start());
}

#[test]
fn first_member_starts_with_join_after_shrinking() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = setup(&dir, "a", &[LAX]);
    let a = first.start();
    put(&a);
    let second = setup(&dir, "b", &[LAX, "--join", &first.url()]);
    let mut b = second.start();
    wait_for_voters(&first, 2);
    a.kill_9();
    let mut a = first.start();
    assert!(has_key(&a));
    succeeds(&first, &["remove", "b"]);
    b.wait_exit();
    wait_for_voters(&first, 1);
    a.terminate();
    a.wait_exit();
    first.flags.push(format!("--join={}", second.url()));
    assert!(has_key(&first.start()));
}

#[test]
fn join_that_cannot_succeed_leaves_the_cluster_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[]);
    let _a = first.start();
    let url = first.url();
    let join = ["--join", url.as_str()];

    let mut twin = setup(&dir, "twin", &join);
    twin.name = "a".to_owned();
    refused(&twin, "already has this name");

    let of_etcd = setup(&dir, "etcd", &join);
    fs::create_dir_all(of_etcd.data_dir.join("member/wal")).unwrap();
    refused(&of_etcd, "is a data directory of etcd");

    setup(&dir, "used", &[]).start().kill_9();
    let mut used = setup(&dir, "used", &join);
    refused(&used, "remove --join to serve this data");
    used.flags[1] = peer_url(&first);
    refused(&used, "standalone database");

    let mut waiting = setup(&dir, "b", &["--join", &peer_url(&first)]).spawn();
    waiting.wait_for_line("is a peer URL, which cannot add members");
    waiting.terminate();
    assert_eq!(waiting.wait_exit().code(), Some(0), "{waiting}");

    assert_eq!(member(&first, &["remove", "a"]).status.code(), Some(1));
    assert_eq!(member(&first, &["remove", "z"]).status.code(), Some(2));
    assert_eq!(listed(&first, "name"), ["a"]);
}

#[test]
fn cluster_with_authentication_admits_only_what_root_adds() {
    let dir = tempfile::tempdir().unwrap();
    let first = setup(&dir, "a", &[LAX, "--bcrypt-cost=4"]);
    let _a = first.start();
    let enabled = Client::new(&first.url(), PATIENCE).run(async |channel| {
        let mut auth = AuthClient::new(channel);
        let add = pb::AuthUserAddRequest {
            name: "root".to_owned(),
            password: "top".to_owned(),
            ..Default::default()
        };
        auth.user_add(add).await?;
        let (user, role) = ("root".to_owned(), "root".to_owned());
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        auth.user_grant_role(grant).await?;
        auth.auth_enable(pb::AuthEnableRequest {}).await
    });
    enabled.unwrap();

    let mut second = setup(&dir, "b", &[LAX, "--join", &first.url()]);
    refused(&second, "the cluster has authentication enabled");
    second.env = vec![("FLOTILLA_USER".to_owned(), "root:wrong".to_owned())];
    refused(&second, "authentication failed");
    second.env[0].1 = "root".to_owned();
    refused(&second, "has no password");
    second.env[0].1 = "root:top".to_owned();
    let _b = second.start();

    let third = setup(&dir, "c", &[LAX, "--join", &peer_url(&first)]);
    let url = peer_url(&third);
    let add = ["add", "c", "--peer-urls", &url, "--user", "root:top"];
    let added = succeeds(&first, &add);
    let command = added["command"].as_str().unwrap();
    assert!(command.contains(&peer_url(&first)), "{command}");
    assert!(command.contains("--listen-client-urls URLS"), "{command}");
    let errors = String::from_utf8(member(&first, &["list"]).stderr).unwrap();
    assert!(errors.contains("log in with --user"), "{errors}");
    let c = third.start();
    wait_for_voters(&first, 3);

    // All that the peer port tells about a member, without its key.
    c.kill_9();
    forget_private_key(&third.data_dir);
    let mut c = third.spawn();
    assert_eq!(c.wait_exit().code(), Some(1), "{c}");
    c.wait_for_line("has proved another key");
}

#[test]
fn only_a_server_with_the_peer_secret_joins() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    let flag = format!("--peer-secret-file={}", file.display());
    let first = setup(&dir, "a", &[LAX, &flag]);
    for (content, reason) in [("\n", "is empty"), ("short", "in base64")] {
        fs::write(&file, content).unwrap();
        refused(&first, reason);
    }
    fs::write(&file, "AAAAAAAAAAAAAAAAAAAAAA==\n").unwrap();
    let a = first.start();
    put(&a);
    let mut second = setup(&dir, "b", &[LAX, "--join", &first.url()]);
    second.spawn().wait_for_line("the same `encrypt` key");
    assert_eq!(listed(&first, "name"), ["a"]);
    // The same key, as PowerShell saves it.
    let units = "\u{feff}AAAAAAAAAAAAAAAAAAAAAA==\r\n".encode_utf16();
    fs::write(&file, Vec::from_iter(units.flat_map(u16::to_le_bytes))).unwrap();
    second.flags.push(flag);
    assert!(has_key(&second.start()));
}

fn forget_private_key(data_dir: &std::path::Path) {
    let text = fs::read_to_string(data_dir.join("PEERS")).unwrap();
    let stays = |line: &&str| !line.starts_with("private-key ") && !line.starts_with("crc32 ");
    let body: String = text.split_inclusive('\n').filter(stays).collect();
    let sealed = format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()));
    fs::write(data_dir.join("PEERS"), sealed).unwrap();
}

#[test]
fn cluster_that_requires_certificates_is_joined_with_those_of_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let (ca, files) = (
        authority.file(),
        authority.issue("member", 1, &["127.0.0.1"]),
    );
    let [first, mut second] = ["a", "b"].map(|name| {
        let mut setup = setup(&dir, name, &[]);
        (setup.is_https, setup.is_peer_https) = (true, true);
        for side in ["", "peer-"] {
            setup.flags.extend([
                format!("--{side}cert-file={}", files.cert.display()),
                format!("--{side}key-file={}", files.key.display()),
                format!("--{side}trusted-ca-file={}", ca.display()),
            ]);
        }
        setup
    });
    let _a = first.start();
    let plain = format!("--join={}", first.url().replace("https", "http"));
    let mistaken = setup(&dir, "c", &[&plain]).spawn();
    mistaken.wait_for_line("cannot join the cluster yet");
    second.flags.push(format!("--join={}", first.url()));
    let b = second.start();
    b.wait_for_line("published the client URLs of this member");
    assert_eq!(
        mistaken
            .log()
            .matches("cannot join the cluster yet")
            .count(),
        1,
        "{mistaken}"
    );
}

/// Kills the process if a test fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn dev_server_whose_port_is_in_use_takes_another_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    // A loopback address of this test's own keeps the default ports away from other servers.
    let [high, low] = free_port().to_be_bytes();
    let address = format!("127.1.{high}.{low}");
    let _in_use = TcpListener::bind((address.as_str(), 2379));
    let mut command = Command::new(binary());
    command.args(["server", "--dev", "--address", &address]);
    command.current_dir(dir.path()).env("TMPDIR", dir.path());
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut server = Running(command.spawn().unwrap());

    let mut line = String::new();
    let mut stdout = BufReader::new(server.0.stdout.take().unwrap());
    stdout.read_line(&mut line).unwrap();
    let url = line.trim().strip_prefix("FLOTILLA_ENDPOINTS=").unwrap();
    assert!(url.contains(&address) && !url.ends_with(":2379"), "{url}");
    Client::new(url, PATIENCE).put("key", "value").unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

    kill_process(Pid::from_child(&server.0), Signal::TERM).unwrap();
    assert!(server.0.wait().unwrap().success());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// Runs a client command against a server, and returns whether it succeeded and all that it printed.
fn command(at: &Setup, args: &[&str]) -> (bool, String) {
    let output = Command::new(binary())
        .args(args)
        .args(["--endpoints", &at.url()])
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn has_text(path: &std::path::Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| has_text(&entry.unwrap().path(), text)),
        Err(_) => fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)),
    }
}

/// The log of a restored cluster starts with a snapshot, so the store gets one.
#[test]
fn store_serves_ranges_and_logins_and_gets_no_etcd_data_by_snapshot_or_log() {
    const SECRET: &str = "only for voters";
    let dir = tempfile::tempdir().unwrap();
    let run = |at: &Setup, args: &[&str]| {
        let (is_done, text) = command(at, args);
        assert!(is_done, "{args:?}: {text}");
        text
    };
    let (origin, first) = (setup(&dir, "origin", &[]), setup(&dir, "a", &[]));
    let file = dir.path().join("saved").display().to_string();
    let server = origin.start();
    run(&origin, &["put", "early", SECRET]);
    run(&origin, &["snapshot", "save", &file]);
    drop(server);
    let mut restore = Command::new(binary());
    restore.args([
        "snapshot",
        "restore",
        &file,
        "--name",
        "a",
        "--initial-advertise-peer-urls",
        &peer_url(&first),
    ]);
    restore.arg(format!("--initial-cluster=a={}", peer_url(&first)));
    assert!(
        restore
            .arg("--data-dir")
            .arg(dir.path().join("a"))
            .status()
            .unwrap()
            .success()
    );
    let _a = first.start();
    run(&first, &["ranges", "create", "bank"]);

    refused(&setup(&dir, "lone", &["--store"]), "--store needs --join");
    let [second, third] =
        ["b", "c"].map(|name| setup(&dir, name, &["--store", "--join", &first.url()]));
    let (b, _c) = (second.start(), third.start());
    run(&first, &["put", "late", SECRET]);
    assert_eq!(listed(&second, "role"), ["voter", "store", "store"]);
    run(&second, &["put", "--keyspace", "bank", "key", "in a range"]);
    let deadline = Instant::now() + PATIENCE;
    while !has_text(&dir.path().join("b"), "in a range") || !command(&first, &["status"]).0 {
        assert!(
            Instant::now() < deadline,
            "{}",
            command(&first, &["status"]).1
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(has_text(&dir.path().join("a"), SECRET) && !has_text(&dir.path().join("b"), SECRET));
    assert!(Client::new(b.url(), PATIENCE).get("early", true).is_err());
    assert!(
        command(&first, &["member", "promote", "b"])
            .1
            .contains("cannot vote")
    );

    drop(b);
    let enabled = Client::new(&first.url(), PATIENCE).run(async |channel| {
        let mut auth = AuthClient::new(channel);
        let (user, role) = ("root".to_owned(), "root".to_owned());
        auth.user_add(pb::AuthUserAddRequest {
            name: user.clone(),
            password: "top".to_owned(),
            ..Default::default()
        })
        .await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
            .await?;
        auth.auth_enable(pb::AuthEnableRequest {}).await
    });
    enabled.unwrap();
    let _b = second.start();
    assert!(
        run(
            &second,
            &["get", "--keyspace", "bank", "key", "--user", "root:top"]
        )
        .contains("in a range")
    );
    assert!(!command(&second, &["get", "--keyspace", "bank", "key"]).0);
}
