//! Which directories a first start and a restore accept.

use std::fs;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla::{Db, ErrorKind};
use flotilla_node::{InitialCluster, RestoreOptions, restore_backup};
use raft_log::vfs::{RealFs, SharedVfs};

use super::{setup, stop};

fn create(dir: &Path, files: &[&str]) {
    for file in files {
        let path = dir.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }
}

/// A backup with the key `a`.
fn backup() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("a", "1").unwrap();
    let mut backup = Vec::new();
    db.backup(&mut backup).unwrap();
    backup
}

#[test]
fn directory_of_another_store_is_refused_by_start_and_restore_and_stays_unchanged() {
    let backup = backup();
    let cases: [(&[&str], &str); 14] = [
        (&["member/wal/0.wal", "member/snap/db"], "Moving from etcd"),
        (&["member/snap/db"], "Moving from etcd"),
        (&["wal/0.wal", "snap/db"], "Moving from etcd"),
        (&["node-id", "raft/raft.db"], "consul kv export"),
        (&["node-id", "raft/wal/0.wal"], "consul kv export"),
        (&["node-id", "services/0a"], "consul kv export"),
        (&["PG_VERSION", "base/1"], "pg_dump"),
        (&["0.jnl", "lock", "version", "keyspaces/0"], "of fjall"),
        (&["version", "journals/0", "partitions/a"], "of fjall"),
        (&["conf", "db", "blobs/1"], "of sled"),
        (&["data.mdb"], "of LMDB"),
        (&["CURRENT", "MANIFEST-000002"], "LevelDB"),
        (&["CURRENT", "IDENTITY", "LOCK", "MANIFEST-05"], "RocksDB"),
        (&["KEYREGISTRY", "MANIFEST", "01.vlog"], "switch.md"),
    ];
    for (files, advice) in cases {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), files);
        let count = || fs::read_dir(dir.path()).unwrap().count();
        let before = count();
        for error in [
            Db::open(dir.path()).unwrap_err(),
            Db::restore(&backup[..], dir.path()).unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::Invalid, "{files:?}: {error}");
            assert!(error.to_string().contains(advice), "{files:?}: {error}");
        }
        assert_eq!(count(), before, "{files:?}");
    }
}

#[test]
fn server_refuses_data_of_etcd_only_without_an_identity_and_warns_of_other_files() {
    let (_dir, setup) = setup(&[]);
    create(&setup.data_dir, &["member/snap/db", "notes.txt"]);
    let mut refused = setup.spawn();
    assert_eq!(refused.wait_exit().code(), Some(2), "{refused}");

    fs::remove_dir_all(setup.data_dir.join("member")).unwrap();
    let server = setup.start();
    server.wait_for_line("notes.txt");
    stop(server);

    create(&setup.data_dir, &["member/snap/db"]);
    let server = setup.start();
    server.wait_for_line("also holds data of etcd");
    stop(server);
}

#[test]
fn directory_with_unrelated_files_is_restored_into_once_and_keeps_them() {
    let (dir, backup) = (tempfile::tempdir().unwrap(), backup());
    let files = ["lost+found/1", "member", "raft/notes.txt"];
    create(dir.path(), &files);
    Db::restore(&backup[..], dir.path()).unwrap();
    assert!(files.iter().all(|file| dir.path().join(file).exists()));
    assert!(!dir.path().join("RESTORING").exists());
    let again = Db::restore(&backup[..], dir.path()).unwrap_err();
    assert!(again.to_string().contains("not empty"), "{again}");
    // A crash after the identity was written leaves the marker.
    create(dir.path(), &["RESTORING"]);
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(db.get("a").unwrap().as_deref(), Some(&b"1"[..]));
    assert!(!dir.path().join("RESTORING").exists());
}

#[test]
fn interrupted_restore_into_an_existing_directory_is_refused_until_it_is_removed() {
    let (dir, backup) = (tempfile::tempdir().unwrap(), backup());
    let peer_urls = vec!["http://localhost:2380".to_owned()];
    let options = RestoreOptions {
        data_dir: dir.path().to_owned(),
        name: "default".to_owned(),
        initial: InitialCluster::of_one("default", &peer_urls),
        initial_token: "token".to_owned(),
        peer_urls,
        check_hash: true,
        bump_revision: 0,
        mark_compacted: false,
    };
    // The first pass verifies the backup, and the second one copies it.
    let is_verified = AtomicBool::new(false);
    let open = || -> io::Result<Box<dyn Read + Send>> {
        match is_verified.swap(true, Ordering::Relaxed) {
            false => Ok(Box::new(Cursor::new(backup.clone()))),
            true => Err(io::Error::other("the disk is gone")),
        }
    };
    let vfs: SharedVfs = Arc::new(RealFs::new());
    restore_backup(&vfs, &open, &options).unwrap_err();
    for error in [
        Db::open(dir.path()).unwrap_err(),
        Db::restore(&backup[..], dir.path()).unwrap_err(),
    ] {
        assert!(error.to_string().contains("interrupted restore"), "{error}");
    }
    for folder in ["log", "snap"] {
        fs::remove_dir_all(dir.path().join(folder)).unwrap();
    }
    fs::remove_file(dir.path().join("RESTORING")).unwrap();
    Db::restore(&backup[..], dir.path()).unwrap();
    assert!(Db::open(dir.path()).unwrap().get("a").unwrap().is_some());
}

#[test]
fn file_of_another_store_is_refused_and_stays_unchanged() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "redb").unwrap();
    let error = Db::open(file.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert!(error.to_string().contains("switch.md"), "{error}");
    assert_eq!(fs::read(&file).unwrap(), b"redb");
}
