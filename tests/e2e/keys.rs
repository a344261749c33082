//! `flotilla put`, `get`, `ls`, `del`, `watch`, `export` and `import`, on a server and in its directory.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Server, Setup, free_port};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use tempfile::TempDir;

use crate::binary;

/// The flags that select a server or a directory, and a keyspace.
struct Target(Vec<String>);

impl Target {
    fn keyspace(&self, name: &str) -> Self {
        Self([&self.0[..], &["-k".to_owned(), name.to_owned()]].concat())
    }

    fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = Command::new(binary());
        command.args(arguments).args(&self.0).env_clear();
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        piped.stderr(Stdio::piped()).spawn().unwrap()
    }

    fn run(&self, arguments: &[&str], input: &[u8]) -> Output {
        let mut child = self.spawn(arguments);
        // A command that refuses its input may not read all of it.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    }

    #[track_caller]
    fn feed(&self, arguments: &[&str], input: &[u8]) -> Vec<u8> {
        let output = self.run(arguments, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{:?}: {errors}", self.0);
        output.stdout
    }

    #[track_caller]
    fn text(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.feed(arguments, b"")).unwrap()
    }

    #[track_caller]
    fn fails(&self, arguments: &[&str], input: &str, code: i32, part: &str) {
        let output = self.run(arguments, input.as_bytes());
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{errors}");
        assert!(errors.contains(part), "{errors}");
        assert_eq!(output.stdout, b"");
    }
}

struct Running {
    server: Server,
    target: Target,
    data: PathBuf,
    _dir: TempDir,
}

impl Running {
    fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let mut setup = Setup::new(binary(), &data);
        setup.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Self {
            server: setup.start(),
            target: Target(vec![format!("--endpoints={}", setup.url())]),
            data,
            _dir: dir,
        }
    }

    /// With the etcd keyspace `staging` and the datacenter `dc1`.
    fn with_keyspaces() -> Self {
        let running = Self::start(&[
            &format!("--keyspace=staging=http://127.0.0.1:{}", free_port()),
            &format!("--consul=dc1=http://127.0.0.1:{}", free_port()),
            "--bcrypt-cost=4",
        ]);
        let server = &running.server;
        server.wait_for_line("keyspace=\"staging\" cluster_id");
        server.wait_for_line("ready to serve Consul's clients");
        running
    }

    fn client(&self) -> Client {
        Client::new(self.server.url(), PATIENCE)
    }
}

const ODD_KEY: &str = "/odd//\x1b[2J ?#%/";
const BINARY: &[u8] = b"\xff\0\r\n";

fn lines(count: usize, value: &str) -> String {
    let line = |n| format!("{{\"key\":\"many/{n:04}\",\"value\":\"{value}\"}}\n");
    (0..count).map(line).collect()
}

const HEADER: &str = "{\"export\":\"begin\"}\n";

/// The complete export of these lines.
fn export_of(lines: &str) -> String {
    let keys = lines.lines().count();
    format!("{HEADER}{lines}{{\"export\":\"end\",\"keys\":{keys}}}\n")
}

/// The keys of an export, whatever the order of the keyspace.
fn sorted_export(target: &Target) -> Vec<String> {
    let export = target.text(&["export"]);
    let keys = export.lines().filter(|line| line.starts_with("{\"key"));
    let mut lines: Vec<_> = keys.map(str::to_owned).collect();
    assert_eq!(export, export_of(&(lines.join("\n") + "\n")));
    lines.sort();
    lines
}

fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, std::time::SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let metadata = fs::metadata(&path).unwrap();
        if metadata.is_dir() {
            found.extend(files(&path));
        }
        found.insert(path, (metadata.len(), metadata.modified().unwrap()));
    }
    found
}

#[test]
fn every_kind_of_keyspace_has_the_same_keys_on_a_server_and_in_its_directory() {
    let mut running = Running::with_keyspaces();
    let server = &running.target;
    server.text(&["ranges", "create", "ordered", "--split", "many/0100"]);
    server.text(&["ranges", "create", "hashed", "--hashed", "--ranges", "2"]);
    let names = ["default", "staging", "dc1", "ordered", "hashed"];
    let mut exports = Vec::new();
    for name in names {
        let target = server.keyspace(name);
        target.fails(&["get", "app/db"], "", 4, "does not exist");
        assert_eq!(target.text(&["put", "app/db", name]), "");
        target.feed(&["put", ODD_KEY], BINARY);
        assert_eq!(target.feed(&["get", ODD_KEY], b""), BINARY);
        let imported = target.feed(&["import"], lines(300, "").as_bytes());
        assert_eq!(imported, b"imported 300 keys\n");
        let folders = "/       1 key\napp/    1 key\nmany/   300 keys\n";
        assert_eq!(target.text(&["ls"]), folders);
        let listed = target.text(&["ls", "-r", "/"]);
        assert_eq!(listed, "/odd//\\x1b[2J ?#%/   4 bytes\n");
        let deleted = target.text(&["del", "--prefix", "many/00"]);
        assert_eq!(deleted, "deleted 100 keys\n");
        assert_eq!(target.text(&["del", "many/0100"]), "deleted 1 key\n");
        exports.push(sorted_export(&target));
        assert_eq!(exports.last().unwrap().len(), 201);
    }
    server
        .keyspace("hashed")
        .fails(&["watch", "--from-revision=2"], "", 2, "use --from");
    server.fails(&["watch", "--from=2"], "", 2, "needs a ranged keyspace");
    server.keyspace("nil").fails(&["ls"], "", 1, "no keyspace");
    server.text(&["ranges", "create", "dc1"]);
    server
        .keyspace("dc1")
        .fails(&["ls"], "", 2, "--kind consul");
    assert_eq!(server.text(&["ls", "-k", "dc1", "--kind", "ranged"]), "");
    server.text(&["ranges", "drop", "dc1", "--yes"]);

    let directory = Target(vec![format!("--data-dir={}", running.data.display())]);
    directory.fails(&["ls"], "", 1, "--endpoints");
    directory.fails(&["ls", "--endpoints=127.0.0.1:1"], "", 2, "no effect");
    running.server.terminate();
    running.server.wait_exit();
    let before = files(&running.data);
    for (name, export) in names.into_iter().zip(&exports) {
        assert_eq!(&sorted_export(&directory.keyspace(name)), export, "{name}");
    }
    assert_eq!(files(&running.data), before);
    for name in ["staging", "dc1", "hashed"] {
        let target = directory.keyspace(name);
        let deleted = target.text(&["del", "--prefix", "", "--yes"]);
        assert_eq!(deleted, "deleted 201 keys\n");
        target.feed(&["import"], exports[0].join("\n").as_bytes());
        assert_eq!(sorted_export(&target), exports[0], "{name}");
    }
}

#[test]
fn refused_input_writes_nothing_and_accepted_input_fits_low_limits() {
    let running = Running::start(&["--max-txn-ops=8", "--max-request-bytes=65536"]);
    let target = &running.target;
    let after = |line: &str| format!("{}{line}\n", lines(200, "v"));
    let large = format!(r#"{{"key":"a","value":"{}"}}"#, "x".repeat(70_000));
    let leased = r#"{"key":"a","value":"","lease":"1f"}"#;
    let flagged = r#"{"key":"a","value":"","consul_flags":7}"#;
    for (line, code) in [("{", 3), (&large[..], 1), (leased, 2), (flagged, 2)] {
        target.fails(&["import"], &after(line), code, "line 201: ");
    }
    target.fails(&["put", "a"], "", 2, "no value");
    target.fails(&["put", "a"], &large, 1, "--max-request-bytes");
    target.fails(&["del", "--prefix", ""], "", 2, "--yes");
    let unreachable = Target(vec![format!("--endpoints=127.0.0.1:{}", free_port())]);
    let failed = String::from_utf8(unreachable.run(&["export"], b"").stdout).unwrap();
    target.fails(&["import"], &failed, 3, "export again");
    assert_eq!(target.text(&["export"]), export_of(""));
    let imported = target.feed(&["import"], export_of("").as_bytes());
    assert_eq!(imported, b"imported 0 keys\n");

    let imported = target.feed(&["import", "--leased=skip"], after(leased).as_bytes());
    assert_eq!(imported, b"imported 200 keys, and skipped 1 with a lease\n");
    assert_eq!(target.text(&["export"]), export_of(&lines(200, "v")));
    // The largest value is written first, and the last line of a key must win all the same.
    let long = "x".repeat(2_000);
    for (first, last) in [("short", &long[..]), (&long[..], "short")] {
        target.feed(&["import"], (lines(1, first) + &lines(1, last)).as_bytes());
        assert_eq!(target.text(&["get", "many/0000"]), last);
    }
}

#[test]
fn no_command_separates_a_map_from_its_types() {
    let dir = tempfile::tempdir().unwrap();
    let local = |name| {
        Target(vec![
            "--data-dir".to_owned(),
            dir.path().join(name).display().to_string(),
        ])
    };
    let running = Running::start(&[]);
    let line = |key: &str, value: &str| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
    let types = |layout| format!("flotilla-map layout={layout} key=string value=postcard");
    let (descriptor, row) = (line(".m/stock", &types(1)), line(".m/stock/ropes", "5"));
    let map = descriptor.clone() + &row;
    for target in [&local("data"), &running.target] {
        let twice = map.clone() + &line(".m/stock", &types(2));
        target.fails(&["import"], &twice, 1, "nothing was imported");
        for _ in 0..2 {
            target.feed(&["import"], map.as_bytes());
        }
        for other in [&*types(2), "flotilla-map key=string value=u64", "plain"] {
            let input = line("first", "") + &line(".m/stock", other);
            target.fails(&["import"], &input, 1, "misread");
            target.fails(&["put", ".m/stock", other], "", 1, "misread");
        }
        target.fails(&["del", ".m/stock"], "", 1, "del --prefix .m/stock/");
        for prefix in ["", ".m/stock", ".m/stock/", ".m/stock/ro"] {
            assert_eq!(target.text(&["export", prefix]), export_of(&map));
        }
        target.text(&["del", "--prefix", ".m/stock/"]);
        target.text(&["del", ".m/stock"]);
        assert_eq!(target.text(&["export"]), export_of(""));
    }
}

#[test]
fn watch_prints_changes_and_named_keyspace_needs_a_known_user() {
    let running = Running::with_keyspaces();
    running.target.text(&["ranges", "create", "ordered"]);
    running
        .target
        .text(&["ranges", "create", "hashed", "--hashed"]);
    for name in ["default", "dc1", "ordered", "hashed"] {
        let target = running.target.keyspace(name);
        target.text(&["put", "app/old", "1"]);
        let mut watch = target.spawn(&["watch", "app/", "--count=2"]);
        let mut notes = BufReader::new(watch.stderr.take().unwrap()).lines();
        let note = notes.next().unwrap().unwrap();
        assert!(note.starts_with("watching from "), "{note}");
        target.text(&["put", "other", "1"]);
        target.text(&["put", "app/new", "a\x1b\n"]);
        target.text(&["del", "app/old"]);
        let output = watch.wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let changes = text.lines().map(|line| line.split_once(' ').unwrap().1);
        let expected = [r"put app/new a\x1b\n", "del app/old"];
        assert_eq!(changes.collect::<Vec<_>>(), expected, "{name}");
        assert!(output.status.success());
    }
    let target = &running.target;
    let past = target.text(&["watch", "--from-revision=2", "--count=1", "--json"]);
    let expected = r#"{"revision":2,"event":"put","key":"app/old","value":"1"}"#;
    assert_eq!(past.trim_end(), expected);

    let enabled = running.client().run(async |channel| {
        let mut auth = AuthClient::new(channel);
        let (user, role) = ("root".to_owned(), "root".to_owned());
        let add = pb::AuthUserAddRequest {
            name: user.clone(),
            password: "secret".to_owned(),
            ..pb::AuthUserAddRequest::default()
        };
        auth.user_add(add).await?;
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        auth.user_grant_role(grant).await?;
        auth.auth_enable(pb::AuthEnableRequest {}).await
    });
    enabled.unwrap();
    target.fails(&["get", "other"], "", 1, "--user");
    for part in [
        "from line 1 to line 2: ",
        "no key is known to be imported\n",
    ] {
        target.fails(&["import"], &lines(2, "v"), 1, part);
    }
    let get = ["get", "other", "--kind=consul"];
    target.keyspace("dc1").fails(&get, "", 1, "user name");
    let get = ["get", "other", "--user=root:secret"];
    assert_eq!(target.keyspace("dc1").text(&get), "1");
}

#[test]
fn export_that_is_overtaken_is_one_snapshot_or_fails() {
    let running = Running::start(&[]);
    let target = &running.target;
    // More than the pipe and the connection can buffer.
    let all = export_of(&lines(60, &"x".repeat(100_000)));
    // The header does not show that the export has its snapshot, but a byte of the first key does.
    let (start, rest) = all.split_at(HEADER.len() + 1);
    target.feed(&["import"], all.as_bytes());
    let paused = |command: &str| {
        let mut child = target.spawn(&[command]);
        let mut first = vec![0; start.len()];
        let output = child.stdout.as_mut().unwrap();
        output.read_exact(&mut first).unwrap();
        assert_eq!(first, start.as_bytes());
        child
    };
    let (overtaken, compacted) = (paused("export"), paused("export"));
    let mut closed = paused("export");
    drop(closed.stdout.take());
    assert_eq!(closed.wait().unwrap().code(), Some(1));

    let mut killed = paused("export");
    killed.kill().unwrap();
    let written = String::from_utf8(killed.wait_with_output().unwrap().stdout).unwrap();
    let written = format!("{start}{written}");
    let (whole_lines, _) = written.rsplit_once('\n').unwrap();
    target.fails(&["import"], whole_lines, 3, "no trailer");

    let client = running.client();
    let (_, revision) = client.put_at("many/0059", "new").unwrap();
    assert!(overtaken.wait_with_output().unwrap().stdout == rest.as_bytes());
    let done = client.run(async |channel| {
        let physical = true;
        let request = pb::CompactionRequest { revision, physical };
        KvClient::new(channel).compact(request).await
    });
    done.unwrap();
    let output = compacted.wait_with_output().unwrap();
    let written = format!("{start}{}", String::from_utf8(output.stdout).unwrap());
    // The server may have read the last part before the compaction.
    if output.status.success() {
        assert!(written == all);
    } else {
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("compacted"), "{errors}");
        target.fails(&["import"], &written, 3, "export again");
    }
}

#[test]
fn default_keyspace_by_name_is_refused_at_the_listener_of_another() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let running = Running::start(&[&format!("--keyspace=staging={url}")]);
    let server = &running.server;
    server.wait_for_line("keyspace=\"staging\" cluster_id");
    let direct = Target(vec![format!("--endpoints={url}")]);
    direct.text(&["put", "a", "1"]);
    direct
        .keyspace("default")
        .fails(&["del", "a"], "", 2, "omit -k");
    assert_eq!(running.target.keyspace("staging").text(&["get", "a"]), "1");
}

#[test]
fn watch_whose_store_starts_again_empty_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("first"));
    let target = Target(vec![format!("--endpoints={}", setup.url())]);
    let server = setup.start();
    target.text(&["put", "a", "1"]);
    let mut watch = target.spawn(&["watch"]);
    let mut notes = BufReader::new(watch.stderr.take().unwrap()).lines();
    assert_eq!(notes.next().unwrap().unwrap(), "watching from revision 3");
    server.kill_9();
    setup.data_dir = dir.path().join("second");
    let _server = setup.start();
    let mut notes = notes.map(Result::unwrap);
    let note = notes.find(|note| !note.starts_with("warning")).unwrap();
    assert!(note.contains("went back from 2 to 1"), "{note}");
    assert_eq!(watch.wait().unwrap().code(), Some(1));
}
