//! Costs that do not depend on the machine's speed. Lower a limit when the code needs less.

use flotilla::Db;

/// The count leaves out directories and the engine.
#[test]
fn open_makes_few_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir).unwrap();
    db.put("a", "1").unwrap();
    db.close().unwrap();
    let syncs = Db::open(&dir).unwrap().stats().unwrap().syncs;
    assert!(syncs <= 11, "{syncs}");
}
