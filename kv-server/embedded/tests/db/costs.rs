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
    // A hand-over rewrites the files that a node's start rewrites, holds an election, and prepares a segment.
    // Windows cannot tell a directory from its copy, so each open recovers there.
    let lone = if cfg!(windows) { 20 } else { 0 };
    let most = std::env::var_os("FLOTILLA_TEST_HOSTED").map_or(lone, |_| 30);
    assert!(syncs <= most, "{syncs}");
}
