//! `flotilla engine stats` and `flotilla engine verify`.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::common::{Found, files, flip, inspect, put_many, setup, stop, written};
use crate::releases::unpack;

/// Runs a subcommand, and checks that it changes no file.
fn engine(command: &str, dir: &Path) -> Found {
    let before = files(&dir.join("engine"));
    let found = inspect(&["engine", command, "--json", dir.to_str().unwrap()]);
    assert!(
        files(&dir.join("engine")) == before,
        "{command} has written"
    );
    found
}

#[test]
fn stopped_directory_verifies_until_its_tables_are_damaged_and_then_each_is_named() {
    let (_dir, setup) = setup();
    let dir = &setup.data_dir;
    written(&setup);
    let server = setup.start();
    put_many(&server, 8);
    let refused = inspect(&["engine", "verify", dir.to_str().unwrap()]);
    assert_eq!(refused.code, 1, "{}", refused.stderr);
    assert!(refused.stderr.contains("in use"), "{}", refused.stderr);
    stop(server);

    let stray = dir.join("engine/4/12.tab~");
    fs::write(&stray, "stray").unwrap();
    flip(&dir.join("engine/4/ROOT"), 8);
    let stats = engine("stats", dir);
    assert_eq!(stats.code, 0, "{}", stats.stderr);
    assert_eq!(stats.value["format"], 4);
    assert!(stats.value["runs"][0]["rows"].as_u64().unwrap() > 0);
    assert!(stats.value["groups"][0]["durable"].as_u64().unwrap() > 20);
    let unnamed = stats.value["unnamed"].as_array().unwrap();
    assert!(unnamed.contains(&json!(stray)), "{unnamed:?}");
    let intact = engine("verify", dir);
    assert_eq!(intact.code, 0, "{}", intact.stderr);
    assert_eq!(intact.value["verdict"], "fine");
    assert!(intact.value["root_generations"][0].is_null());

    let mut tables: Vec<_> = files(&dir.join("engine/4")).into_keys().collect();
    tables
        .retain(|path| path.extension() == Some("tab".as_ref()) && !unnamed.contains(&json!(path)));
    for table in &tables {
        flip(table, 3);
    }
    assert_eq!(engine("stats", dir).code, 0, "it reads no table");
    let suspect = tables[0].with_extension("suspect");
    fs::write(&suspect, "").unwrap();
    assert_eq!(engine("stats", dir).code, 3, "it reads a suspect table");
    fs::remove_file(suspect).unwrap();
    let damaged = engine("verify", dir);
    assert_eq!(damaged.code, 3, "{}", damaged.stderr);
    assert!(damaged.stderr.contains("to rebuild"), "{}", damaged.stderr);
    let findings = damaged.value["findings"].as_array().unwrap();
    assert_eq!(findings.len(), tables.len());
    for table in &tables {
        let finding = findings.iter().find(|one| one["file"] == json!(table));
        assert_eq!(finding.unwrap()["offset"], 0);
    }

    fs::remove_file(&tables[0]).unwrap();
    assert_eq!(engine("stats", dir).code, 3);
    fs::remove_file(dir.join("engine/version")).unwrap();
    assert_eq!(engine("stats", dir).code, 3);
    assert_eq!(engine("stats", &dir.join("nothing")).code, 1);
}

#[test]
fn lock_is_shared_and_needs_no_write_access() {
    let (_dir, setup) = setup();
    written(&setup);
    // Not even root can open a directory for writing.
    let path = setup.data_dir.join("LOCK");
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let reader = fs::File::open(path).unwrap();
    reader.lock_shared().unwrap();
    let found = engine("verify", &setup.data_dir);
    assert_eq!(found.code, 0, "{}", found.stderr);
}

#[test]
fn old_format_is_verified_and_not_migrated() {
    let parent = tempfile::tempdir().unwrap();
    unpack("format-3", "one.stopped.tar.gz", parent.path());
    let dir = parent.path().join("one");
    for command in ["stats", "verify"] {
        let found = engine(command, &dir);
        assert_eq!(found.code, 0, "{}", found.stderr);
        assert_eq!(found.value["needs_migration"], true);
    }
    flip(&dir.join("engine/tables/1"), 40);
    let found = engine("verify", &dir);
    assert_eq!(found.code, 3, "{}", found.stderr);
    assert!(
        found.stderr.contains("tables/1 at offset 0"),
        "{}",
        found.stderr
    );
}
