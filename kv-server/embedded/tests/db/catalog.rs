//! Listing and dropping keyspaces.

use std::time::Duration;

use flotilla::{Batch, Db, ErrorKind, Spread};

fn listed(db: &Db) -> Vec<String> {
    let all = db.keyspaces().unwrap().into_iter();
    all.map(|one| format!("{} {:?}", one.name, one.kind))
        .collect()
}

#[test]
fn dropped_keyspaces_stay_dropped_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let staging = db.keyspace("staging").unwrap();
    let mut batch = Batch::new();
    batch.put_leased("a", "1", &staging.lease(Duration::from_secs(600)).unwrap());
    let revision = staging.write(batch).unwrap();
    let map = staging.map(<flotilla::Map<'_>>::new("map")).unwrap();
    map.put("a", "1").unwrap();
    db.keyspace("empty").unwrap();
    db.ranged("bank", Spread::Hashed(1)).unwrap();
    let all = ["bank Ranged", "default Etcd", "empty Etcd", "staging Etcd"];
    assert_eq!(listed(&staging), all);

    for name in ["default", "bank"] {
        let error = db.drop_keyspace(name).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
    for existed in [true, false] {
        assert_eq!(db.drop_keyspace("staging").unwrap(), existed);
        assert_eq!(db.drop_keyspace("empty").unwrap(), existed);
        assert_eq!(db.drop_ranged("bank").unwrap(), existed);
    }
    db.close().unwrap();

    let db = Db::open(dir.path()).unwrap();
    assert_eq!(listed(&db), ["default Etcd"]);
    let staging = db.keyspace("staging").unwrap();
    assert_eq!(staging.raw().count(..).unwrap(), 0);
    let error = staging.at(revision).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Compacted);
    staging.put("b", "2").unwrap();
    assert_eq!(listed(&db), ["default Etcd", "staging Etcd"]);
}

#[test]
fn drop_leaves_no_key_in_the_history_even_if_it_was_interrupted() {
    let db = super::with_history().open_temporary().unwrap();
    for (name, is_interrupted) in [("whole", false), ("interrupted", true)] {
        let keyspace = db.keyspace(name).unwrap();
        let revision = || keyspace.snapshot().unwrap().revision();
        keyspace.put("secret", "1").unwrap();
        if is_interrupted {
            keyspace.delete_range(..).unwrap();
            keyspace.compact(revision()).unwrap();
        }
        assert_eq!(db.drop_keyspace(name).unwrap(), !is_interrupted);
        let last = revision();
        let mut kept = keyspace
            .history(.., last)
            .flat_map(|one| one.unwrap().changes);
        assert!(kept.all(|change| change.key() != "secret"));
        let error = keyspace.at(last - 1).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Compacted);
        assert!(!db.drop_keyspace(name).unwrap());
        assert_eq!(revision(), last);
    }
}

#[test]
fn compacted_keyspace_with_only_a_lease_is_listed_and_loses_it_in_a_drop() {
    let db = Db::temporary().unwrap();
    let locks = db.keyspace("locks").unwrap();
    let lease = locks.lease(Duration::from_secs(600)).unwrap();
    locks.compact(locks.snapshot().unwrap().revision()).unwrap();
    assert_eq!(listed(&db), ["default Etcd", "locks Etcd"]);
    assert!(db.drop_keyspace("locks").unwrap());
    assert_eq!(lease.renew().unwrap_err().kind(), ErrorKind::LeaseGone);
    assert_eq!(listed(&db), ["default Etcd"]);
    assert_eq!(db.all_keyspaces().unwrap().len(), 2);
}

#[test]
fn keyspace_under_the_alarm_of_its_quota_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(flotilla::Keep::All).quota(1 << 20);
    let db = options.open(dir.path()).unwrap();
    let full = db.keyspace("full").unwrap();
    let refused = (0..).find_map(|n: u32| full.put(format!("secret{n}"), [7; 20_000]).err());
    let text = refused.unwrap().to_string();
    assert!(text.contains("`Db::compact`"), "{text}");
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while full.put("secret", "").is_ok() {
        assert!(std::time::Instant::now() < deadline, "no alarm is raised");
    }
    assert!(db.drop_keyspace("full").unwrap());
    assert_eq!(listed(&db), ["default Etcd"]);
    let last = full.history(.., full.snapshot().unwrap().revision());
    let mut kept = last.flat_map(|one| one.unwrap().changes);
    assert!(kept.all(|change| !change.key().starts_with(b"secret")));
    full.put("again", "1").unwrap();
}
