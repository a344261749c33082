//! Bulk loads, and temporary databases.

use std::path::PathBuf;

use flotilla::{Db, ErrorKind};

#[test]
fn load_of_many_batches_keeps_the_last_value_of_each_key() {
    let db = Db::options()
        .batch_bytes_max(4096)
        .open_temporary()
        .unwrap();
    let pairs = (0..300)
        .rev()
        .map(|n| (format!("{:03}", n % 200), format!("{n:050}")));
    assert_eq!(db.load(pairs).unwrap(), 300);
    assert_eq!(db.count(..).unwrap(), 200);
    assert_eq!(db.get("007").unwrap().unwrap(), format!("{:050}", 7));
    assert_eq!(db.load([("", ""); 0]).unwrap(), 0);
}

#[test]
fn load_with_an_oversized_value_says_how_many_pairs_were_written() {
    let db = Db::options()
        .batch_bytes_max(4096)
        .open_temporary()
        .unwrap();
    let pairs = [("a", 1), ("b", 1), ("c", 5000), ("d", 1)];
    let pairs = pairs.map(|(key, len)| (key, vec![0; len]));
    let error = db.load(pairs).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    assert!(error.to_string().contains("first 2 pairs"), "{error}");
    assert_eq!(db.count(..).unwrap(), 2);
}

#[test]
fn temporary_directory_is_removed_by_close_and_by_the_last_handle() {
    for closes in [false, true] {
        let db = Db::temporary().unwrap();
        let dir = PathBuf::from(format!("{db:?}").split('"').nth(1).unwrap());
        let clone = db.clone();
        drop(db);
        clone.put("a", "1").unwrap();
        assert!(dir.join("IDENTITY").exists());
        match closes {
            true => clone.close().unwrap(),
            false => drop(clone),
        }
        assert!(!dir.exists());
    }
}
