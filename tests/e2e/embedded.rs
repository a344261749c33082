//! The library and the server on the same data: directories that one made and the other opens, etcd's clients on a database that a
//! program has open, and a program on a full disk.

mod serialisable;

use std::fs;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use flotilla::{Batch, Db, ErrorKind, Keep};
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Server, Setup, SmallDisk};

use super::releases::{FLOOR, RELEASES, unpack, unzip};
use crate::binary;

fn stop(mut server: Server) {
    server.terminate();
    assert_eq!(server.wait_exit().code(), Some(0), "{server}");
}

/// Compares with the list of what clients saw. Gives the revision.
fn has_all(db: &Db, release: &str, list: &str) -> i64 {
    let expected = String::from_utf8(unzip(release, list)).expect("text");
    let line = |entry: flotilla::Entry| {
        let (key, length) = (
            BASE64_STANDARD.encode(&entry.key),
            entry.value.len().div_ceil(3) * 4,
        );
        let (created, changed, version) = (entry.created, entry.changed, entry.version);
        format!(
            "{key} {created} {changed} {version} {length} {}",
            entry.lease
        )
    };
    let stats = db.stats().expect("the database is open");
    let end = format!("revision {} count {}", stats.revision, stats.keys);
    let entries = db.range(..).map(|entry| line(entry.expect("whole")));
    let seen: Vec<String> = entries.chain([end]).collect();
    assert_eq!(seen, expected.lines().collect::<Vec<_>>(), "{list}");
    stats.revision
}

#[test]
fn directory_of_a_server_opens() {
    for release in RELEASES {
        for archive in ["one.killed.tar.gz", "one.stopped.tar.gz"] {
            let dir = tempfile::tempdir().unwrap();
            unpack(release, archive, dir.path());
            let data = dir.path().join("one");
            let db = Db::open(&data).unwrap();
            let revision = has_all(&db, release, "one.default.txt.gz");
            has_all(
                &db.keyspace("staging").unwrap(),
                release,
                "one.staging.txt.gz",
            );
            assert_eq!(db.at(FLOOR - 1).unwrap_err().kind(), ErrorKind::Compacted);
            assert!(db.at(FLOOR).is_ok());
            assert_eq!(db.put("new", "1").unwrap(), revision + 1);
            db.close().unwrap();

            let mut setup = Setup::new(binary(), &data);
            setup.name = "one".to_owned();
            let server = setup.start();
            let client = Client::new(server.url(), PATIENCE);
            assert_eq!(client.get("new", false).unwrap().as_deref(), Some("1"));
            stop(server);
        }
    }
}

#[test]
fn member_of_a_cluster_is_left_alone() {
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        unpack(release, "three.killed.tar.gz", dir.path());
        let data = dir.path().join("a");
        let identity = fs::read(data.join("IDENTITY")).unwrap();
        let refused = Db::open(&data).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
        assert!(refused.to_string().contains("cluster"), "{refused}");
        assert_eq!(fs::read(data.join("IDENTITY")).unwrap(), identity);
    }
}

/// A server keeps its history until somebody says otherwise.
#[test]
fn history_of_a_server_stays_until_it_is_asked_for() {
    const REVISIONS: i64 = 20_000;
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let server = Setup::new(binary(), &data).start();
    assert!(Client::new(server.url(), PATIENCE).put("a", "0").is_ok());
    stop(server);
    let write = |db: &Db, count: i64| {
        let submit = |n: i64| {
            let mut batch = Batch::new();
            batch.put(format!("{}", n % 7), n.to_string());
            db.submit(batch)
        };
        for begin in (0..count).step_by(500) {
            let under_way: Vec<_> = (begin..count.min(begin + 500)).map(submit).collect();
            for write in under_way {
                write.wait().unwrap();
            }
        }
    };
    let db = Db::open(&data).unwrap();
    write(&db, REVISIONS);
    db.close().unwrap();
    let db = Db::open(&data).unwrap();
    write(&db, 10);
    assert_eq!(db.stats().unwrap().compacted, 0);
    assert_eq!(
        db.history(.., 2).count(),
        usize::try_from(REVISIONS).unwrap() + 11
    );
    db.close().unwrap();

    let options = Db::options().history(Keep::Revisions(1_000));
    let db = options.open(&data).unwrap();
    write(&db, 10);
    let mut watch = db.watch(..).unwrap();
    while db.stats().unwrap().compacted == 0 {
        // Compactions are nobody's changes: this only passes some time.
        assert!(
            watch
                .next_within(std::time::Duration::from_millis(10))
                .is_none()
        );
    }
    assert_eq!(db.at(2).unwrap_err().kind(), ErrorKind::Compacted);
}

#[test]
fn etcds_clients_use_a_database_that_a_program_has_open() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("from/program", "1").unwrap();
    let refused = db.serve("0.0.0.0:0").unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    let server = db.serve("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", server.address()), PATIENCE);
    assert_eq!(
        client.get("from/program", false).unwrap().as_deref(),
        Some("1")
    );
    let mut watch = db.watch(..).unwrap();
    let (_, revision) = client.put_at("from/client", "2").unwrap();
    assert_eq!(watch.next().unwrap().unwrap().revision, revision);
    assert_eq!(db.get("from/client").unwrap().unwrap(), "2");
    // What a client changed is a conflict like any other.
    let mut txn = db.begin().unwrap();
    txn.get("from/client").unwrap();
    txn.put("result", "");
    client.put("from/client", "3").unwrap();
    assert_eq!(txn.commit().unwrap_err().kind(), ErrorKind::Conflict);
    server.stop();
    assert!(client.get("from/program", false).is_err());
    assert_eq!(db.get("from/client").unwrap().unwrap(), "3");

    // A server keeps the database open.
    drop((db, watch));
    let server = Db::open(dir.path()).unwrap().serve("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", server.address()), PATIENCE);
    assert_eq!(
        client.get("from/client", false).unwrap().as_deref(),
        Some("3")
    );
    drop(server);
    Db::open(dir.path()).unwrap();
}

#[test]
fn full_disk_refuses_writes_and_serves_reads() {
    let Some(disk) = SmallDisk::mount(72) else {
        return;
    };
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 44 << 20]).unwrap();
    let db = Db::open(disk.path().join("data")).unwrap();
    let value = vec![b'x'; 100_000];
    let mut written = 0;
    let refused = loop {
        match db.put(format!("fill/{written:06}"), &value) {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
    assert!(refused.is_retryable());
    assert_eq!(db.count(..).unwrap(), written, "reads go on");
    fs::remove_file(&ballast).unwrap();
    let deadline = std::time::Instant::now() + PATIENCE;
    while let Err(error) = db.put("more", &value) {
        assert!(std::time::Instant::now() < deadline, "{error}");
        std::thread::yield_now();
    }
    db.close().unwrap();
    let db = Db::open(disk.path().join("data")).unwrap();
    assert_eq!(db.count(..).unwrap(), written + 1);
}

/// The library's own tests have the same for modes of files, which needs no mount.
#[test]
fn open_without_the_right_to_write_changes_nothing_on_a_read_only_mount() {
    let Some(disk) = SmallDisk::mount(256) else {
        return;
    };
    let remount = |how: &str| {
        let mut mount = Command::new("mount");
        let output = mount.args(["-o", how]).arg(disk.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let data = disk.path().join("data");
    Db::open(&data).unwrap().put("a", "1").unwrap();
    remount("remount,ro");
    for dir in [&data, &disk.path().join("new")] {
        let refused = Db::open(dir).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Failed, "{refused}");
        let expected = format!("{}: Read-only file system", dir.display());
        assert!(refused.to_string().contains(&expected), "{refused}");
    }
    remount("remount,rw");
    assert_eq!(Db::open(&data).unwrap().get("a").unwrap().unwrap(), "1");
}

#[test]
fn backups_of_either_are_restored_by_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let db = Db::open(path("first")).unwrap();
    db.put("a", "1").unwrap();
    let revision = db
        .backup(fs::File::create(path("backup")).unwrap())
        .unwrap();
    let mut restore = Command::new(binary());
    restore.args(["snapshot", "restore"]).arg(path("backup"));
    let restored = restore
        .arg("--data-dir")
        .arg(path("second"))
        .output()
        .unwrap();
    assert!(restored.status.success(), "{restored:?}");
    let server = Setup::new(binary(), &path("second")).start();
    let client = Client::new(server.url(), PATIENCE);
    assert_eq!(client.put_at("b", "2").unwrap().1, revision + 1);
    stop(server);

    for release in RELEASES {
        let backup = unzip(release, "one.backup.gz");
        let cut = Db::restore(&backup[..backup.len() / 2], path("cut")).unwrap_err();
        assert_eq!(cut.kind(), ErrorKind::Damaged, "{cut}");
        assert!(!path("cut").exists());
        Db::restore(&backup[..], path(release)).unwrap();
        has_all(
            &Db::open(path(release)).unwrap(),
            release,
            "one.default.txt.gz",
        );
    }
    let refused = Db::restore(&b""[..], path("first")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
}

#[test]
fn clients_wait_for_an_update_and_the_tools_read_its_maps() {
    const COUNTS: flotilla::Map<'_, String, String> = flotilla::Map::new("counts");
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let served = db.serve("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", served.address()), PATIENCE);
    let next = |count: &str| (count.parse::<u32>().unwrap() + 1).to_string();
    db.map(COUNTS).unwrap().put("all", "0").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..50 {
                let mut seen = String::from("0");
                while client.swap(".m/counts/all", &seen, &next(&seen)).unwrap() != Some(seen) {
                    seen = client.get(".m/counts/all", false).unwrap().unwrap();
                }
            }
        });
        for round in 0..50 {
            db.update(|txn| {
                let counts = txn.map(COUNTS)?;
                counts.put("all", next(&counts.get("all")?.unwrap()))?;
                let blob =
                    std::io::Read::take(std::io::repeat(0), u64::from(round == 9) * 5_000_000);
                txn.blobs(<flotilla::BlobMap<'_>>::new("files"))?
                    .put_from("a", blob)
            })
            .unwrap();
        }
    });
    assert_eq!(client.get(".m/counts/all", false).unwrap().unwrap(), "100");
    drop(served);
    db.close().unwrap();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        let output = command.args(arguments).arg(dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = run(&["ls", ".m/", "--data-dir"]);
    assert!(
        listed.contains("counts/") && listed.contains("files/"),
        "{listed}"
    );
    let log = run(&["log", "show"]);
    assert!(
        log.contains("commit of ") && !log.contains("no command"),
        "{log}"
    );
}
