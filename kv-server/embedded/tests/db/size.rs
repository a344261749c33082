//! The size of the whole directory, with its log.

use std::path::Path;
use std::time::Duration;

use flotilla::{Db, ErrorKind, Keep};
use flotilla_effort::pick;

const MIB: u64 = 1 << 20;

/// Files may vanish meanwhile.
fn disk_usage(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| disk_usage(&entry.path()))
            .sum(),
        #[cfg(unix)]
        Err(_) => path.metadata().map_or(0, |file| {
            std::os::unix::fs::MetadataExt::blocks(&file) * 512
        }),
        #[cfg(windows)]
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn directory_stays_small_while_few_values_are_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    // The shorter tiers write as many bytes of history in fewer revisions.
    let scale = pick(20, 20, 1);
    let options = Db::options()
        .history(Keep::Revisions(10_000 / scale))
        .sync_every(Duration::from_secs(1));
    let db = options.open(dir.path()).unwrap();
    for round in 0..pick(160, 160, 500) {
        for key in 0..1_000 / scale {
            db.put(format!("{key:016}"), vec![7; 100 * scale as usize])
                .unwrap();
        }
        // The flush that frees the log takes a few ticks. Without a wait, the peak would depend on how much the machine writes meanwhile.
        db.sync().unwrap();
        let used = disk_usage(dir.path());
        assert!(used <= 16 * MIB, "{used} bytes in round {round}");
    }
}

#[test]
fn directory_stays_near_its_quota() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options()
        .quota(16 * MIB)
        .history(Keep::Revisions(1))
        .open(dir.path())
        .unwrap();
    for put in 0..pick(400, 400, 3_000) {
        db.put("key", vec![7; 100_000]).unwrap();
        let used = disk_usage(dir.path());
        assert!(used <= 32 * MIB, "{used} bytes after put {put}");
    }
}

#[test]
fn log_of_live_data_rebuilds_the_tables_and_shrink_frees_both() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        Db::options()
            .history(Keep::Revisions(1))
            .open(dir.path())
            .unwrap()
    };
    let mut db = open();
    for key in 0..100 {
        db.put(format!("{key:03}"), vec![7; 100_000]).unwrap();
    }
    for _ in 0..2 {
        db.close().unwrap();
        std::fs::remove_dir_all(dir.path().join("engine")).unwrap();
        db = open();
        assert_eq!(db.count(..).unwrap(), 100);
    }
    db.delete_range("001"..).unwrap();
    for _ in 0..2 {
        db.put("last", "1").unwrap();
    }
    db.shrink().unwrap();
    let used = disk_usage(dir.path());
    assert!(used <= 4 * MIB, "{used} bytes");
    db.put("after", "1").unwrap();
    db.close().unwrap();
    let db = Db::options().read_only(true).open(dir.path()).unwrap();
    assert_eq!(db.count(..).unwrap(), 3);
    assert_eq!(db.shrink().unwrap_err().kind(), ErrorKind::ReadOnly);
}

#[test]
fn close_removes_the_entries_that_the_log_has_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    // More than the log keeps to rebuild the tables.
    for key in 0..80_u8 {
        db.put([key], vec![key; 1_000_000]).unwrap();
    }
    db.close().unwrap();
    let used = disk_usage(&dir.path().join("log"));
    assert!(used <= 5 * MIB, "{used} bytes");
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(db.count(..).unwrap(), 80);
    assert_eq!(db.get([79]).unwrap().unwrap(), vec![79; 1_000_000]);
}
