//! Data that released versions wrote, opened by the binary of today: all of it is there, and the server goes on with it.
//!
//! The directories of three members name fixed ports, so their test runs in a network namespace of its own. It is skipped if the machine
//! allows none.
//!
//! `tests/data/releases` has a folder for each released format, named after the commit whose binary wrote it.
//! `tests/interop/released/run` checks the folders of the later releases. These tests check `eb54525`, which holds data directories
//! of a member alone (two keyspaces, leases, a user, compacted history) after `kill -9` and after a stop, those of three members after
//! `kill -9`, a backup, and lists of what clients saw. A list has a line for each key, in order: the key in
//! base64, create and mod revision, version, length of the value in base64, lease; then the revision and the number of keys.
//!
//! The folder `format-3` holds a single-node server after `kill -9` and after a stop, at protocol version 5 and with the file `AGES`. It
//! has three ranged keyspaces: `bank`, `copy` and `stalled`. `copy` was restored from `bank.backup` and then changed, and the restore of
//! `stalled` has not finished.
//!
//! The folder `format-4` holds a single-node server in both states, and its list. It has values inline and stored apart, deletions, a lease
//! and compacted history. Each value repeats its key. `format-5` has the same, with expired versions, and the ranged keyspace `bank`.
//! `format-9` is that directory after more overwrites and deletions with `--compression`, so it has runs of history and both kinds of
//! version headers. Its list and its hash are those of `cafe73a3` after the same writes.
//!
//! The folder `format-6` holds the SQL database `app` that `app.sql` wrote: in a single-node server in both states, and in a backup. It has
//! all types in rows and in indexes. In `app.txt`, each statement is followed by the value or error that PostgreSQL 15 gave for it.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use base64::prelude::{BASE64_STANDARD, Engine};
use flotilla_effort::{pick, skip};
use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::file_calls::{self, Library, STRUCK};
use flotilla_tests::process::{PATIENCE, READY, Server, Setup, SmallDisk, free_port};
use flotilla_tests::symbols::Symbols;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use tonic::{Code, Status};

use crate::binary;
use crate::consul::{format_of, until};
use crate::server::{flip, take_all};
use crate::sql::client::{self as sql, query, startup};

/// The releases whose folders have the files that these tests read.
pub(crate) const RELEASES: [&str; 1] = ["eb54525"];
/// History of `one` was compacted there.
pub(crate) const FLOOR: i64 = 250;
/// Where the members of `three` reach each other: their directories say so.
const MEMBERS: [(&str, u16); 3] = [("a", 37_311), ("b", 37_312), ("c", 37_313)];
/// Set for a test that runs in a network namespace of its own.
const HAS_OWN_NETWORK: &str = "FLOTILLA_TEST_HAS_OWN_NETWORK";

fn kept(release: &str, name: &str) -> PathBuf {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/releases");
    all.join(release).join(name)
}

fn succeeded(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {error}");
    output
}

pub(crate) fn unpack(release: &str, archive: &str, into: &Path) {
    let archive = kept(release, archive);
    succeeded(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(into),
    );
}

pub(crate) fn unzip(release: &str, file: &str) -> Vec<u8> {
    succeeded(Command::new("gzip").arg("-dc").arg(kept(release, file))).stdout
}

fn range(client: &Client, revision: i64) -> Result<pb::RangeResponse, Status> {
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..pb::RangeRequest::default()
    };
    let answer = client.run(async |channel| {
        let client = KvClient::new(channel);
        client
            .max_decoding_message_size(usize::MAX)
            .range(all)
            .await
    });
    answer.map(tonic::Response::into_inner)
}

/// Compares a keyspace with the list that was written of it. Gives its revision.
fn has_all(client: &Client, release: &str, list: &str) -> i64 {
    let expected = String::from_utf8(unzip(release, list)).unwrap();
    let found = range(client, 0).unwrap();
    let line = |kv: &flotilla_etcd::pb::mvccpb::KeyValue| {
        let (key, length) = (
            BASE64_STANDARD.encode(&kv.key),
            kv.value.len().div_ceil(3) * 4,
        );
        let (created, modified, version) = (kv.create_revision, kv.mod_revision, kv.version);
        format!("{key} {created} {modified} {version} {length} {}", kv.lease)
    };
    let revision = found.header.unwrap().revision;
    let end = format!("revision {revision} count {}", found.count);
    let seen: Vec<String> = found.kvs.iter().map(line).chain([end]).collect();
    assert_eq!(seen.len(), expected.lines().count(), "{list}");
    for (seen, expected) in seen.iter().zip(expected.lines()) {
        assert_eq!(seen, expected, "{list}");
    }
    for kv in found.kvs.iter().filter(|kv| kv.lease != 0) {
        let request = pb::LeaseTimeToLiveRequest {
            id: kv.lease,
            keys: true,
        };
        let call = async |channel| LeaseClient::new(channel).lease_time_to_live(request).await;
        let lease = client.run(call).unwrap().into_inner();
        assert!(
            lease.ttl >= 0 && lease.keys == [kv.key.clone()],
            "{lease:?}"
        );
    }
    revision
}

/// What `one` has beside its keys.
fn has_user_and_floor(client: &Client) {
    let request = pb::AuthUserGetRequest {
        name: "ann".to_owned(),
    };
    let user = client.run(async |channel| AuthClient::new(channel).user_get(request).await);
    assert_eq!(user.unwrap().into_inner().roles, ["reader"]);
    assert_eq!(
        range(client, FLOOR - 1).unwrap_err().code(),
        Code::OutOfRange
    );
    assert!(range(client, FLOOR).is_ok());
}

fn stop(mut server: Server) {
    server.terminate();
    assert_eq!(server.wait_exit().code(), Some(0), "{server}");
}

/// The names in a directory, sorted.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().display().to_string());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// Checks that the engine was migrated, not rebuilt from the log, and that the old files are gone.
fn assert_migrated(data_dir: &Path) {
    assert_eq!(format_of(data_dir), "flotilla-identity 12");
    let mut engine = names(&data_dir.join("engine"));
    engine.retain(|name| name != "reserve");
    assert_eq!(engine, ["4", "version"]);
    assert!(!data_dir.join("engine.damaged-1").exists());
}

/// A server alone opens a directory, has all, and what it writes is there after another start.
fn opens_alone(archive: &str) {
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        unpack(release, archive, dir.path());
        let mut setup = Setup::new(binary(), &dir.path().join("one"));
        let staging = format!("http://127.0.0.1:{}", free_port());
        setup.name = "one".to_owned();
        setup.flags = vec!["--keyspace".to_owned(), format!("staging={staging}")];
        let server = setup.start();
        server.wait_for_line("keyspace=\"staging\" cluster_id");
        let client = Client::new(server.url(), PATIENCE);
        let revision = has_all(&client, release, "one.default.txt.gz");
        has_user_and_floor(&client);
        has_all(
            &Client::new(&staging, PATIENCE),
            release,
            "one.staging.txt.gz",
        );
        assert_eq!(client.put_at("new", "1").unwrap(), (None, revision + 1));
        stop(server);
        assert_migrated(&setup.data_dir);
        let server = setup.start();
        let client = Client::new(server.url(), PATIENCE);
        assert_eq!(
            client.put_at("new", "2").unwrap(),
            (Some("1".to_owned()), revision + 2)
        );
        has_user_and_floor(&client);
        stop(server);
    }
}

#[test]
fn data_of_a_killed_server_is_all_there() {
    opens_alone("one.killed.tar.gz");
}

#[test]
fn data_of_a_stopped_server_is_all_there() {
    opens_alone("one.stopped.tar.gz");
}

#[test]
fn backup_is_restored_with_all_that_was_there() {
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        let (backup, data) = (dir.path().join("backup"), dir.path().join("data"));
        fs::write(&backup, unzip(release, "one.backup.gz")).unwrap();
        let mut restore = Command::new(binary());
        restore.args(["snapshot", "restore"]).arg(&backup);
        succeeded(restore.arg("--data-dir").arg(&data));
        let server = Setup::new(binary(), &data).start();
        let client = Client::new(server.url(), PATIENCE);
        has_all(&client, release, "one.default.txt.gz");
        has_user_and_floor(&client);
        stop(server);
        assert_eq!(format_of(&data), "flotilla-identity 12");
    }
}

/// Runs a test of this program again in a new network namespace, or skips it if the machine allows none.
fn run_in_own_network(test: &str) {
    let within = |program: &OsStr| {
        let mut command = Command::new("unshare");
        let begin = "ip link set lo up && exec \"$@\"";
        command.args(["-rn", "sh", "-c", begin, "sh"]).arg(program);
        command
    };
    let allowed = within(OsStr::new("true")).output();
    if !allowed.is_ok_and(|output| output.status.success()) {
        return skip("this process cannot create a network namespace with unshare and ip");
    }
    let mut command = within(env::current_exe().unwrap().as_os_str());
    command
        .args(["--exact", test, "--nocapture"])
        .env(HAS_OWN_NETWORK, "1");
    let said = String::from_utf8(succeeded(&mut command).stdout).unwrap();
    assert!(said.contains("1 passed"), "{said}");
}

#[test]
fn data_of_three_killed_members_is_all_there() {
    if env::var_os(HAS_OWN_NETWORK).is_none() {
        return run_in_own_network("releases::data_of_three_killed_members_is_all_there");
    }
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        unpack(release, "three.killed.tar.gz", dir.path());
        let all = MEMBERS.map(|(name, port)| format!("{name}=http://127.0.0.1:{port}"));
        let servers = MEMBERS.map(|(name, port)| {
            let mut setup = Setup::new(binary(), &dir.path().join(name));
            setup.name = name.to_owned();
            setup.peer_port = port;
            setup.initial_cluster = Some(all.join(","));
            setup.spawn()
        });
        for server in &servers {
            server.wait_for_line(READY);
        }
        for server in &servers {
            let client = Client::new(server.url(), PATIENCE);
            has_all(&client, release, "three.txt.gz");
            assert_eq!(client.members().unwrap().len(), MEMBERS.len());
        }
        let client = Client::new(servers[0].url(), PATIENCE);
        client.put("new", "1").unwrap();
        servers.into_iter().for_each(stop);
        for (name, _) in MEMBERS {
            assert_migrated(&dir.path().join(name));
        }
    }
}

/// The timestamp of `bank.backup` in `format-3`, which precedes the restore of `copy`.
const BEFORE_RESTORE: u64 = 471_418_030_797_094_912;
/// The timestamp of the only write to `copy` after its restore.
const AFTER_RESTORE: u64 = 471_418_030_848_999_425;

/// Scans a ranged keyspace until the command exits with `code` and prints `expected`. The ranges first have to elect their leaders.
fn wait_for_scan(server: &Server, options: &str, code: i32, expected: &str) {
    until(&format!("{expected:?} from {options}"), || {
        let mut command = Command::new(binary());
        command.args(["txn", "scan", "--endpoint", server.url()]);
        let output = command.args(options.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        eprint!("{text}");
        output.status.code() == Some(code) && text.contains(expected)
    });
}

#[test]
fn data_of_format_3_keeps_finished_and_unfinished_restores() {
    let saved = "alice = 5\nzoe = 7\ncommitted";
    let changed = "alice = 5\nzoe = 8\ncommitted";
    for archive in ["one.killed.tar.gz", "one.stopped.tar.gz"] {
        let dir = tempfile::tempdir().unwrap();
        unpack("format-3", archive, dir.path());
        let mut setup = Setup::new(binary(), &dir.path().join("one"));
        setup.name = "one".to_owned();
        assert_eq!(format_of(&setup.data_dir), "flotilla-identity 3");
        let server = setup.start();
        let client = Client::new(server.url(), PATIENCE);
        assert_eq!(client.get("plain", false).unwrap().as_deref(), Some("kept"));
        wait_for_scan(&server, &format!("-k bank --at {BEFORE_RESTORE}"), 0, saved);
        wait_for_scan(&server, "-k copy", 0, changed);
        wait_for_scan(&server, &format!("-k copy --at {AFTER_RESTORE}"), 0, saved);
        let too_old = format!("-k copy --at {BEFORE_RESTORE}");
        wait_for_scan(&server, &too_old, 1, "oldest readable");
        wait_for_scan(&server, "-k stalled", 1, "is being restored");

        // The unfinished restore wrote the key `stray`, which must not survive a new restore.
        let mut restore = Command::new(binary());
        restore.args(["ranges", "restore", "--endpoint", server.url(), "stalled"]);
        succeeded(restore.arg(kept("format-3", "bank.backup")));
        assert!(!server.log().contains("ignoring the saved age"), "{server}");
        stop(server);
        let server = setup.start();
        wait_for_scan(&server, "-k stalled", 0, saved);
        wait_for_scan(&server, "-k copy", 0, changed);
        stop(server);
        assert_migrated(&setup.data_dir);
    }
}

#[test]
fn old_engine_is_migrated_on_start_and_its_files_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    unpack("format-3", "one.stopped.tar.gz", dir.path());
    let setup = Setup::new(binary(), &dir.path().join("one"));
    let engine = setup.data_dir.join("engine");
    assert_eq!(names(&engine), ["current", "tables", "v1"]);
    for _ in 0..2 {
        let server = setup.start();
        assert_migrated(&setup.data_dir);
        let client = Client::new(server.url(), PATIENCE);
        assert_eq!(client.get("plain", false).unwrap().as_deref(), Some("kept"));
        server.kill_9();
    }
}

#[test]
fn damaged_old_engine_is_moved_aside_and_rebuilt_in_the_new_format() {
    let dir = tempfile::tempdir().unwrap();
    unpack("format-3", "one.stopped.tar.gz", dir.path());
    let setup = Setup::new(binary(), &dir.path().join("one"));
    fs::write(setup.data_dir.join("engine/current"), b"nonsense").unwrap();
    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    assert_eq!(client.get("plain", false).unwrap().as_deref(), Some("kept"));
    stop(server);
    assert!(setup.data_dir.join("engine.damaged-1/tables/1").exists());
    assert_eq!(format_of(&setup.data_dir), "flotilla-identity 12");
}

#[test]
fn full_disk_refuses_the_migration_and_keeps_the_old_format() {
    let Some(disk) = SmallDisk::mount(384) else {
        return;
    };
    // Its tables are larger than the space that the log releases when it is opened.
    unpack("eb54525", "one.stopped.tar.gz", disk.path());
    let setup = Setup::new(binary(), &disk.path().join("one"));
    let engine = setup.data_dir.join("engine");
    let old_files = || {
        let read = |name| fs::read(engine.join(name)).unwrap();
        (["current", "v15"].map(read), names(&engine.join("tables")))
    };
    let (before, ballast) = (old_files(), disk.path().join("ballast"));
    take_all(&ballast);
    let mut refusing = setup.spawn();
    assert_eq!(refusing.wait_exit().code(), Some(1), "{refusing}");
    assert!(refusing.log().contains("storage engine"), "{refusing}");
    assert_eq!(format_of(&setup.data_dir), "flotilla-identity 1");
    assert!(!engine.join("version").exists());
    assert_eq!(old_files(), before);

    fs::remove_file(&ballast).unwrap();
    let server = setup.start();
    has_user_and_floor(&Client::new(server.url(), PATIENCE));
    stop(server);
    assert_migrated(&setup.data_dir);
}

/// Starts a server on released data with the fault `fault(nth)`, for one `nth` after the other, until a start and a stop end before the
/// fault. After each fault, a start without one must have all data.
fn interrupt_each_migration(fault: fn(usize) -> String) {
    let tools = tempfile::tempdir().unwrap();
    let library = match Library::compile(tools.path()) {
        Ok(library) => library,
        Err(why) => return skip(why),
    };
    for (folder, step) in [("eb54525", 53), ("format-3", 13)] {
        let mut faults = 0;
        for nth in (1..).step_by(pick(step, step, 1)) {
            let dir = tempfile::tempdir().unwrap();
            unpack(folder, "one.killed.tar.gz", dir.path());
            let mut setup = Setup::new(binary(), &dir.path().join("one"));
            setup.name = "one".to_owned();
            let fault: file_calls::Fault = fault(nth).parse().unwrap();
            eprintln!("{folder}: {fault}");
            setup.env = library.env(&setup.data_dir);
            setup
                .env
                .push(file_calls::faults(&[&fault], &Symbols::default()));
            let mut server = setup.spawn();
            if server.has_line_within(READY, PATIENCE) {
                server.terminate();
            }
            let status = server.wait_exit();
            if status.success() && (fault.kill > 0 || !server.log().contains(STRUCK)) {
                break;
            }
            assert!(matches!(status.code(), None | Some(0 | 1)), "{server}");
            faults += 1;

            setup.env.clear();
            let server = setup.start();
            let client = Client::new(server.url(), PATIENCE);
            if folder == "format-3" {
                assert_eq!(client.get("plain", false).unwrap().as_deref(), Some("kept"));
                wait_for_scan(&server, "-k copy", 0, "alice = 5\nzoe = 8\ncommitted");
                let earlier = format!("-k copy --at {AFTER_RESTORE}");
                wait_for_scan(&server, &earlier, 0, "alice = 5\nzoe = 7\ncommitted");
            } else {
                has_all(&client, folder, "one.default.txt.gz");
                has_user_and_floor(&client);
            }
            stop(server);
            assert_migrated(&setup.data_dir);
        }
        assert!(faults > 1, "{folder}: only {faults} starts met the fault");
    }
}

#[test]
fn migration_that_is_killed_at_any_file_call_keeps_all_data() {
    // A short read is harmless. It starts the count of the calls.
    interrupt_each_migration(|nth| format!("kind=read error=short kill={nth}"));
}

#[test]
fn migration_whose_disk_fills_at_any_write_keeps_all_data() {
    interrupt_each_migration(|nth| format!("kind=write nth={nth} error=ENOSPC for=ever"));
}

#[test]
fn refused_recovery_leaves_an_old_engine_unmigrated() {
    let dir = tempfile::tempdir().unwrap();
    unpack("format-3", "one.stopped.tar.gz", dir.path());
    let data = dir.path().join("one");
    let mut recover = Command::new(binary());
    recover.args(["recover", "--force-new-cluster"]).arg(&data);
    let refused = String::from_utf8(recover.output().unwrap().stderr).unwrap();
    assert!(refused.contains("the only voter"), "{refused}");
    assert_eq!(format_of(&data), "flotilla-identity 3");
    assert_eq!(names(&data.join("engine")), ["current", "tables", "v1"]);
}

#[test]
fn salvage_reads_an_old_engine_and_leaves_source_and_copy_in_the_old_format() {
    let dir = tempfile::tempdir().unwrap();
    unpack("eb54525", "one.stopped.tar.gz", dir.path());
    let (data, copy) = (dir.path().join("one"), dir.path().join("copy"));
    // The damaged entry is one that the engine has applied.
    flip(&data.join("log/0000000000000002.seg"), 1_000_000);
    let mut salvage = Command::new(binary());
    salvage.args(["log", "salvage", "--json"]).arg(&data);
    let report = succeeded(salvage.arg("--to").arg(&copy)).stdout;
    let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["groups"][0]["base_index"], 464, "{report}");
    assert_eq!(report["groups"][0]["lost"], 0, "{report}");
    for dir in [&data, &copy] {
        assert_eq!(format_of(dir), "flotilla-identity 1");
        assert_eq!(names(&dir.join("engine")), ["current", "tables", "v15"]);
    }
}

#[test]
fn data_of_formats_4_5_and_9_keeps_short_and_long_values_with_their_history() {
    /// The timestamp of the second transaction in `bank`.
    const SECOND: u64 = 471_431_971_402_416_128;
    let archives = |format| {
        [
            (format, "one.killed.tar.gz"),
            (format, "one.stopped.tar.gz"),
        ]
    };
    for (format, archive) in [4, 5, 9].into_iter().flat_map(archives) {
        let (dir, folder) = (tempfile::tempdir().unwrap(), format!("format-{format}"));
        unpack(&folder, archive, dir.path());
        let mut setup = Setup::new(binary(), &dir.path().join("one"));
        setup.name = "one".to_owned();
        assert_eq!(
            format_of(&setup.data_dir),
            format!("flotilla-identity {format}")
        );
        let server = setup.start();
        let client = Client::new(server.url(), PATIENCE);
        let revision = has_all(&client, &folder, "one.txt.gz");
        if format == 9 {
            assert_eq!(client.hash(revision).unwrap(), 2_041_618_355);
        }
        assert_eq!(range(&client, FLOOR).unwrap().count, 1_979);
        for revision in [0, FLOOR] {
            for kv in range(&client, revision).unwrap().kvs {
                let repeated = kv.key.iter().cycle().take(kv.value.len());
                assert!(repeated.eq(&kv.value), "{kv:?}");
            }
        }
        if format >= 5 {
            wait_for_scan(
                &server,
                "-k bank",
                0,
                "alice = 5\ncarol = 6\nzoe = 7\ncommitted",
            );
            wait_for_scan(
                &server,
                &format!("-k bank --at {SECOND}"),
                0,
                "alice = 4\nbob = 1\nzoe = zzz",
            );
        }
        stop(server);
        assert!(!setup.data_dir.join("engine.damaged-1").exists());
    }
}

#[test]
fn data_and_backup_of_format_6_keep_sql_rows_indexes_constraints_and_sequences() {
    let script = fs::read_to_string(kept("format-6", "app.txt")).unwrap();
    let lines: Vec<_> = script.lines().collect();
    for (archive, database) in [
        ("one.killed.tar.gz", "app"),
        ("one.stopped.tar.gz", "app"),
        ("one.stopped.tar.gz", "copy"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack("format-6", archive, dir.path());
        let mut setup = Setup::new(binary(), &dir.path().join("one"));
        setup.name = "one".to_owned();
        assert_eq!(format_of(&setup.data_dir), "flotilla-identity 6");
        let server = setup.start();
        if database == "copy" {
            let mut restore = Command::new(binary());
            restore.args(["ranges", "restore", "--endpoint", server.url(), "sql:copy"]);
            succeeded(restore.arg(kept("format-6", "app.backup")));
        }
        let mut client = sql::Client::open(setup.port);
        assert_eq!(client.ask(&startup("postgres", database)).code(), None);
        for pair in lines.chunks(2) {
            let response = client.ask(&query(pair[0]));
            let found = match response.code() {
                Some(code) => format!("error {code}"),
                None => String::from_utf8(response.value().to_vec()).unwrap(),
            };
            assert_eq!(found, pair[1], "{archive}, {database}: {}", pair[0]);
        }
        client.hang_up();
        stop(server);
        assert!(!setup.data_dir.join("engine.damaged-1").exists());
    }
}
