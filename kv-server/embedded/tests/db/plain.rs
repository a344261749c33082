//! Calls on plain keys leave maps alone, and still reach the plain keys that earlier releases wrote below `.m/`.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::SystemTime;

use flotilla::{Batch, BlobMap, Bytes, Db, Entry, ErrorKind, Map, Result};
use raft_log::vfs::sim::Rng;

use super::kind;

/// In order.
const PLAIN: [&str; 9] = [
    "!", ".m", ".m/", ".m/a!", ".m/a0", ".m/old/1", ".m/old/2", ".m0", "z",
];
const OF_MAPS: [&str; 6] = [".m/a", ".m/a.b", ".m/a/", ".m/a/1", ".m/z", ".m/z/2"];

/// Maps whose descriptors and rows alternate with plain keys.
fn filled() -> Db {
    let db = super::with_history().open_in_memory().unwrap();
    for name in ["a", "a.b", "z"] {
        let map = db.map(<Map<'_>>::new(name)).unwrap();
        for key in ["", "1", "2"] {
            map.put(key, "row").unwrap();
        }
    }
    let files = db.blobs(<BlobMap<'_>>::new("files")).unwrap();
    files.put_from("a", &b"blob"[..]).unwrap();
    db.raw().load(PLAIN.map(|key| (key, "plain"))).unwrap();
    db
}

fn keys(entries: impl Iterator<Item = Result<Entry>>) -> Vec<Bytes> {
    entries.map(|entry| entry.unwrap().key).collect()
}

/// Each range between two of the keys, with the plain keys in it.
fn ranges() -> impl Iterator<Item = (std::ops::Range<&'static str>, Vec<&'static str>)> {
    let bounds = || PLAIN.into_iter().chain(OF_MAPS).chain(["", "~"]);
    let ranges = bounds().flat_map(move |from| bounds().map(move |to| from..to));
    ranges.map(|range| {
        let inside = PLAIN.into_iter().filter(|key| range.contains(key));
        let inside = inside.collect();
        (range, inside)
    })
}

#[test]
fn reads_return_exactly_the_plain_keys_from_either_end() {
    let (db, mut rng) = (filled(), Rng::new(1));
    let (snapshot, txn) = (db.snapshot().unwrap(), db.begin().unwrap());
    db.put("later", "").unwrap();
    db.delete("later").unwrap();
    let past = db.at(snapshot.revision()).unwrap();
    macro_rules! check {
        ($($source:expr),*) => {$(
            for key in PLAIN.into_iter().chain(OF_MAPS) {
                assert_eq!($source.get(key).unwrap().is_some(), PLAIN.contains(&key), "{key}");
                assert_eq!($source.entry(key).unwrap().is_some(), PLAIN.contains(&key), "{key}");
            }
            for (range, wanted) in ranges() {
                assert_eq!($source.count(range.clone()).unwrap(), wanted.len() as u64, "{range:?}");
                assert_eq!(keys($source.range(range.clone())), wanted);
                let (mut found, mut left) = ($source.range(range.clone()), VecDeque::from(wanted));
                for _ in 0..=left.len() {
                    let lent = |row: Option<(&[u8], &[u8])>| row.map(|row| Bytes::copy_from_slice(row.0));
                    let (found, wanted) = match rng.below(4) {
                        0 => (found.next().map(|entry| entry.unwrap().key), left.pop_front()),
                        1 => (lent(found.next_bytes().unwrap()), left.pop_front()),
                        2 => (lent(found.next_back_bytes().unwrap()), left.pop_back()),
                        _ => (found.next_back().map(|entry| entry.unwrap().key), left.pop_back()),
                    };
                    assert_eq!(found, wanted.map(Bytes::from), "{range:?}");
                }
            }
        )*};
    }
    check!(db, snapshot, past, txn);
    for (range, wanted) in ranges() {
        let mut found = Vec::new();
        let see = |key: &[u8], _: &[u8]| {
            found.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        };
        db.scan(range, see).unwrap();
        assert_eq!(found, wanted);
    }
    assert_eq!(db.count(<Map<'_>>::new("a")).unwrap(), 3);
}

#[test]
fn every_put_below_the_maps_is_refused() {
    let db = filled();
    let (before, end) = (db.snapshot().unwrap().revision(), SystemTime::now());
    let lease = db.lease(std::time::Duration::from_secs(60)).unwrap();
    for key in [".m/a", ".m/a/1", ".m/new", ".m/old/1"] {
        let mut batch = Batch::new();
        batch.put("fine", "").put_leased(key, "", &lease);
        let put = |txn: &mut flotilla::Txn| {
            txn.put("fine", "").put(key, "");
            Ok(())
        };
        for result in [
            db.put(key, "").map(drop),
            db.put_until(key, "", end).map(drop),
            db.compare_and_swap(key, None, Some(b"")).map(drop),
            db.load([(key, "")]).map(drop),
            db.write(batch.clone()).map(drop),
            db.submit(batch).wait().map(drop),
            db.transact(put),
            db.update(put),
        ] {
            assert_eq!(kind(result), ErrorKind::Invalid, "{key}");
        }
    }
    assert_eq!(db.snapshot().unwrap().revision(), before);
}

#[test]
fn deletions_remove_exactly_the_plain_keys() {
    let db = filled();
    let (raw, all) = (db.raw(), keys(db.raw().range(..)));
    let check = |deleted: &[&str], delete: &dyn Fn() -> Result<()>| {
        delete().unwrap();
        let left = all.iter().filter(|key| !deleted.iter().any(|it| it == key));
        assert_eq!(keys(raw.range(..)), Vec::from_iter(left.cloned()));
        raw.load(deleted.iter().map(|key| (key, ""))).unwrap();
    };
    for (range, wanted) in ranges().step_by(3).chain([("".."~", PLAIN.to_vec())]) {
        let range = || range.clone();
        check(&wanted, &|| {
            assert_eq!(db.delete_range(range())?, wanted.len() as u64);
            Ok(())
        });
        check(&wanted, &|| {
            db.write(Batch::new().delete_range(range()).clone())
                .map(drop)
        });
        check(&wanted, &|| {
            db.transact(|txn| {
                txn.delete_range(range());
                Ok(())
            })
        });
    }
    for key in PLAIN.into_iter().chain(OF_MAPS) {
        let wanted = Vec::from_iter(PLAIN.into_iter().filter(|plain| *plain == key));
        check(&wanted, &|| {
            assert_eq!(db.delete(key)?, !wanted.is_empty());
            Ok(())
        });
        check(&wanted, &|| {
            db.write(Batch::new().delete(key).clone()).map(drop)
        });
        check(&wanted, &|| {
            db.update(|txn| {
                txn.delete(key);
                Ok(())
            })
        });
        check(&[], &|| {
            db.compare_and_swap(key, Some(b"row"), None).map(drop)
        });
    }
    assert_eq!(db.delete_range(..).unwrap(), PLAIN.len() as u64);
    db.load([("!", ""), ("z", "")]).unwrap();
    assert_eq!(db.delete_range(..).unwrap(), 2);
    assert_eq!(raw.count(..).unwrap(), (all.len() - PLAIN.len()) as u64);

    let (map, mut batch) = (db.map(<Map<'_>>::new("a")).unwrap(), Batch::new());
    batch.put_in(&map, "3", "").unwrap();
    batch.delete(".m/a/3").delete_range(..);
    assert_eq!(kind(raw.write(batch.clone())), ErrorKind::Invalid);
    db.write(batch).unwrap();
    assert_eq!(map.len().unwrap(), 4);
}

#[test]
fn transaction_over_all_plain_keys_conflicts_with_those_and_not_with_rows() {
    let db = filled();
    let map = db.map(<Map<'_>>::new("a")).unwrap();
    for is_back in [false, true] {
        for plain in [None, Some("!!"), Some(".m/a0"), Some(".m/b"), Some("zz")] {
            let mut txn = db.begin().unwrap();
            let all = txn.range(..);
            let count = if is_back { keys(all.rev()) } else { keys(all) }.len();
            assert_eq!(txn.count(..).unwrap(), count as u64);
            txn.put("count", count.to_string());
            for key in ["1", "2", "9"] {
                map.put(key, "changed").unwrap();
            }
            (plain.iter()).for_each(|key| _ = db.raw().put(key, "").unwrap());
            let result = txn.commit().map(drop).map_err(|error| error.kind());
            assert_eq!(
                result.err(),
                plain.map(|_| ErrorKind::Conflict),
                "{plain:?}"
            );
        }
    }
}

#[test]
fn watches_and_history_of_plain_keys_omit_maps_also_after_their_drop() {
    let db = filled();
    let watch = db.watch(..).unwrap();
    db.map(<Map<'_>>::new("new")).unwrap().put("", "").unwrap();
    for name in ["new", "a"] {
        db.drop_map(name).unwrap();
    }
    let last = db.snapshot().unwrap().revision();
    db.delete_range(..).unwrap();
    let changed = |items: &mut dyn Iterator<Item = Result<flotilla::Changes>>| {
        let changes = items.flat_map(|item| item.unwrap().changes);
        let mut keys = Vec::from_iter(changes.map(|change| change.key().clone()));
        keys.sort();
        keys
    };
    assert_eq!(changed(&mut watch.take(1)), PLAIN);
    let twice = PLAIN.map(|key| [key; 2]).concat();
    assert_eq!(changed(&mut db.history(.., 1)), twice);
    assert_eq!(
        changed(&mut db.raw().history(.., last)).len(),
        PLAIN.len() + 4
    );
}

#[test]
fn watch_from_the_oldest_revision_has_its_plain_keys_and_no_rows() {
    let db = filled();
    let check = |wanted: &[&str]| {
        let revision = db.snapshot().unwrap().revision();
        db.compact(revision).unwrap();
        let watch = db.watch_from(.., revision).unwrap();
        db.put("end", "").unwrap();
        let wanted = [wanted, &["end"]].concat();
        let items: [Box<dyn Iterator<Item = _>>; 2] =
            [Box::new(watch), Box::new(db.history(.., revision))];
        for items in items {
            let mut changes = items.flat_map(|item| item.unwrap().changes);
            for key in &wanted {
                assert_eq!(changes.next().unwrap().key(), key);
            }
        }
    };
    for key in [".m/old/3", ".m/new"] {
        db.raw().put(key, "").unwrap();
        check(&[key]);
    }
    db.delete(".m/old/1").unwrap();
    check(&[".m/old/1"]);
    db.map(<Map<'_>>::new("a")).unwrap().put("3", "").unwrap();
    check(&[]);
    db.drop_map("a").unwrap();
    check(&[]);
}
