//! Maps and blobs: their types, their handles, and their place among the other keys. `tests/suites` compares their answers with redb's.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::{Read, Seek, SeekFrom};

use flotilla::{Batch, BlobMap, Codec, Db, ErrorKind, Map, Ordered, Result};
use flotilla_effort::pick;
use raft_log::vfs::sim::Rng;

use super::kind;
use super::values::Random;

const BOATS: Map<'_, u64, String> = Map::new("boats");
const FILES: BlobMap<'_, String> = BlobMap::new("files");

fn check_keys<K: Ordered<Item = K> + Random + Ord + Debug>(db: &Db) {
    let mut rng = Rng::new(1);
    let keys: BTreeSet<K> = (0..pick(200, 2_000, 30_000))
        .map(|_| K::random(&mut rng))
        .collect();
    let name = K::name();
    let (map, mut batch) = (db.map(Map::<K, K>::new(&name)).unwrap(), Batch::new());
    for key in &keys {
        batch.put_in(&map, key, key).unwrap();
    }
    db.write(batch).unwrap();
    let rows: Vec<_> = map.iter().map(Result::unwrap).collect();
    assert!(
        rows.iter()
            .map(|row| (&row.0, &row.1))
            .eq(keys.iter().zip(&keys)),
        "{name}"
    );
}

#[test]
fn keys_of_each_type_read_back_and_sort_like_their_values() {
    let db = Db::in_memory().unwrap();
    macro_rules! check {
        ($($type:ty),*) => {$(check_keys::<$type>(&db);)*};
    }
    check!(
        u8,
        u16,
        u32,
        u64,
        u128,
        i8,
        i16,
        i32,
        i64,
        i128,
        bool,
        char,
        (),
        String,
        Vec<u8>
    );
    check!(
        Option<String>,
        Option<Option<u8>>,
        (i8, String),
        (String, u8),
        (Vec<u8>, Vec<u8>)
    );
    check!(
        (Option<Vec<u8>>, i16),
        ((Vec<u8>, u8), Vec<u8>),
        (String, (Vec<u8>, ()))
    );
}

#[test]
fn stored_keys_and_descriptors_keep_their_format() {
    let db = Db::in_memory().unwrap();
    let map = db.map(Map::<(String, i16, Option<bool>), f32>::new("a/b%").schema("v 1"));
    map.unwrap().put(("x\0", -2, Some(true)), 1.0).unwrap();
    db.blobs(FILES)
        .unwrap()
        .put_from("f", &b"ahoy"[..])
        .unwrap();
    let all = db.raw().range(..).map(Result::unwrap);
    let all = all.map(|row| format!("{} {}", row.key.escape_ascii(), row.value.escape_ascii()));
    let wanted = [
        r".m/a%2Fb%25 flotilla-map key=(string,i16,option<bool>) value=f32 schema=v 1",
        r".m/a%2Fb%25/x\x00\xff\x00\x01\x7f\xfe\x01\x01 ?\x80\x00\x00",
        r".m/files flotilla-map key=string value=blob",
        r".m/files/cf\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00 ahoy",
        r".m/files/sf \x00\x00\x00\x00\x00\x00\x00\x04",
    ];
    assert_eq!(all.collect::<Vec<_>>(), wanted);
}

#[test]
fn maps_with_similar_names_share_no_rows() {
    let db = Db::in_memory().unwrap();
    let mut names = ["", "/", "a", "a/", "a/b", "a%2F", "a.", "a0", "a\0", "ä"];
    names.sort_unstable();
    for name in names {
        db.map(<Map<'_>>::new(name)).unwrap().put("", name).unwrap();
    }
    for (dropped, name) in names.into_iter().enumerate() {
        let listed = db.maps().unwrap().into_iter().map(|map| map.name);
        assert_eq!(listed.collect::<Vec<_>>(), names[dropped..]);
        let rows: Result<Vec<_>> = db.map(<Map<'_>>::new(name)).unwrap().iter().collect();
        assert_eq!(rows.unwrap(), [("".into(), name.into())]);
        assert!(db.drop_map(name).unwrap());
    }
    assert_eq!(db.raw().count(..).unwrap(), 0);
}

#[test]
fn other_types_and_plain_keys_in_its_place_are_refused() {
    let db = Db::in_memory().unwrap();
    let early = db.map(Map::<i64, String>::new("boats")).unwrap();
    db.map(BOATS).unwrap().put(1, "Anna").unwrap();
    let error = db
        .map(Map::<u64, u64>::new("boats"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("value=string") && error.contains("value=u64"),
        "{error}"
    );
    assert_eq!(kind(early.get(1)), ErrorKind::Invalid);
    assert_eq!(kind(early.put(1, "")), ErrorKind::Invalid);
    assert_eq!(
        kind(db.blobs(BlobMap::<u64>::new("boats"))),
        ErrorKind::Invalid
    );

    for (name, key) in [("x", ".m/x"), ("y", ".m/y/1")] {
        db.raw().put(key, "mine").unwrap();
        let put = db
            .map(<Map<'_>>::new(name))
            .and_then(|map| map.put("1", ""));
        assert_eq!(kind(put), ErrorKind::Invalid);
        assert_eq!(db.get(key).unwrap().unwrap(), "mine");
    }
    assert!(!db.drop_map("x").unwrap());
    assert_eq!(kind(db.adopt_map(<Map<'_>>::new("x"))), ErrorKind::Invalid);
    assert_eq!(db.maps().unwrap().len(), 1);
}

#[test]
fn rows_without_a_descriptor_never_read_as_empty_and_both_remedies_work() {
    let db = Db::in_memory().unwrap();
    let (boats, files) = (db.map(BOATS).unwrap(), db.blobs(FILES).unwrap());
    boats.put(1, "Anna").unwrap();
    files.put_from("a", &b"ahoy"[..]).unwrap();
    for key in [".m/boats", ".m/files"] {
        assert!(db.raw().delete(key).unwrap());
    }
    for result in [
        db.map(BOATS).map(drop),
        db.snapshot().unwrap().map(BOATS).map(drop),
        db.begin().unwrap().map(BOATS).map(drop),
        db.blobs(FILES).map(drop),
        boats.get(1).map(drop),
        boats.len().map(drop),
        boats.first().map(drop),
        boats.pop_first().map(drop),
        files.reader("a").map(drop),
    ] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains("adopt_map"), "{error}");
    }
    let other_types = Map::<u64, u64>::new("boats");
    assert_eq!(kind(db.adopt_map(other_types)), ErrorKind::Invalid);
    db.adopt_map(BOATS).unwrap();
    db.adopt_blobs(FILES).unwrap();
    boats.put(2, "Berta").unwrap();
    assert_eq!(boats.len().unwrap(), 2);
    assert_eq!(files.reader("a").unwrap().unwrap().size(), 4);

    db.raw().delete(".m/boats").unwrap();
    assert!(db.drop_map("boats").unwrap());
    assert!(db.map(other_types).unwrap().is_empty().unwrap());
}

#[test]
fn map_whose_descriptor_a_salvage_has_lost_returns_its_intact_rows() {
    const ROWS: Map<'_, u64, Vec<u8>> = Map::new("rows");
    let dir = tempfile::tempdir().unwrap();
    let [data, copy] = ["data", "copy"].map(|name| dir.path().join(name));
    let db = Db::open(&data).unwrap();
    db.update(|txn| (0..3_000).try_for_each(|n| txn.map(ROWS)?.put(n, [1; 100])))
        .unwrap();
    db.shrink().unwrap();
    db.close().unwrap();
    for (path, mut bytes) in super::files(&data) {
        let at = bytes.windows(13).position(|text| text == b"flotilla-map ");
        if let Some(at) = at.filter(|_| path.extension().is_some_and(|it| it == "tab")) {
            bytes[at / 4_096 * 4_096..][..64 << 10].fill(0);
            std::fs::write(path, bytes).unwrap();
        }
    }
    let lost = Db::salvage(&data, &copy).unwrap();
    assert!(lost.iter().any(|it| it.what.contains("types")), "{lost:?}");
    let db = Db::open(&copy).unwrap();
    let rows = db.map(ROWS).unwrap();
    let read = rows.iter().map(Result::unwrap).count() as u64;
    assert!(read > 1_000 && read == db.count(ROWS).unwrap(), "{read}");
    rows.put(1, "").unwrap();
    assert_eq!(db.maps().unwrap()[0].types, "key=u64 value=bytes");
    db.backup(Vec::new()).unwrap();
}

#[test]
fn reads_create_no_map_and_writes_revive_no_dropped_one() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir).unwrap();
    let boats = db.map(BOATS).unwrap();
    assert_eq!((boats.get(1).unwrap(), boats.len().unwrap()), (None, 0));
    boats.delete(1).unwrap();
    boats.clear().unwrap();
    assert_eq!(boats.pop_first().unwrap(), None);
    assert_eq!(db.stats().unwrap().revision, 1);

    boats.put(1, "Anna").unwrap();
    let mut batch = Batch::new();
    batch.put_in(&boats, 2, "Berta").unwrap().put("plain", "");
    assert_eq!(
        kind(db.keyspace("other").unwrap().write(batch.clone())),
        ErrorKind::Invalid
    );
    db.drop_map("boats").unwrap();
    assert_eq!(kind(db.submit(batch.clone()).wait()), ErrorKind::Missing);
    assert_eq!(kind(db.write(batch.clone())), ErrorKind::Missing);
    assert_eq!(kind(boats.put(3, "")), ErrorKind::Missing);
    assert_eq!(kind(boats.replace(3, "")), ErrorKind::Missing);
    assert_eq!(db.raw().count(..).unwrap(), 0);

    db.map(Map::<u64, u8>::new("boats"))
        .unwrap()
        .put(1, 0)
        .unwrap();
    assert_eq!(kind(boats.get(1)), ErrorKind::Invalid);
    assert_eq!(kind(boats.put(1, "")), ErrorKind::Invalid);
    assert_eq!(kind(db.write(batch)), ErrorKind::Invalid);
    db.close().unwrap();
    let db = Db::options().read_only(true).open(&dir).unwrap();
    assert!(db.map(<Map<'_>>::new("none")).unwrap().is_empty().unwrap());
}

#[test]
fn map_that_a_rollback_has_removed_is_created_again() {
    let db = Db::in_memory().unwrap();
    db.update(|txn| {
        let (boats, before) = (txn.map(BOATS)?, txn.savepoint());
        boats.put(1, "Anna")?;
        assert_eq!(boats.len()?, 1);
        txn.roll_back_to(&before)?;
        boats.put(2, "Berta")
    })
    .unwrap();
    let rows: Result<Vec<_>> = db.map(BOATS).unwrap().iter().collect();
    assert_eq!(rows.unwrap(), [(2, "Berta".to_owned())]);
}

#[test]
fn row_that_cannot_be_decoded_is_reported_and_not_lost() {
    let db = Db::in_memory().unwrap();
    let words = db.map(Map::<String, String>::new("words")).unwrap();
    words.put("b", "fine").unwrap();
    db.raw().put(".m/words/a", [0xff]).unwrap();
    let rows: Vec<_> = words.iter().map(|row| row.is_ok()).collect();
    assert_eq!(rows, [false, true]);
    db.update(|txn| {
        let words = txn.map(Map::<String, String>::new("words"))?;
        assert_eq!(kind(words.take("a")), ErrorKind::Invalid);
        assert_eq!(kind(words.replace("a", "")), ErrorKind::Invalid);
        assert_eq!(kind(words.pop_first()), ErrorKind::Invalid);
        Ok(())
    })
    .unwrap();
    assert_eq!(db.raw().get(".m/words/a").unwrap().unwrap(), [0xff][..]);
}

#[cfg(feature = "postcard")]
#[test]
fn serde_value_that_would_change_is_refused() {
    use flotilla::{Json, Postcard};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Unread(#[serde(skip_deserializing)] u8, u8);
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(default, rename(serialize = "other"))]
        number: u8,
    }
    #[derive(Serialize, Deserialize)]
    struct Sparse(
        #[serde(skip_serializing_if = "Option::is_none")] Option<u8>,
        u8,
    );
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Host {
        Address(std::net::IpAddr),
        Name(String),
    }
    fn refuses<C: Codec>(item: &C::Item) -> bool {
        C::encode(item, &mut Vec::new()).is_err()
    }
    assert!(refuses::<Json<_>>(&Unread(1, 2)) && refuses::<Postcard<_>>(&Unread(1, 2)));
    assert!(
        refuses::<Json<_>>(&Renamed { number: 1 }) && !refuses::<Json<_>>(&Renamed { number: 0 })
    );
    assert!(
        refuses::<Postcard<_>>(&Sparse(None, 1)) && !refuses::<Postcard<_>>(&Sparse(Some(1), 1))
    );
    assert!(refuses::<Postcard<_>>(&Host::Name("a".into())));
    assert!(refuses::<Json<_>>(&Host::Name("10.0.0.1".into())));
    assert!(!refuses::<Json<_>>(&Host::Name("a".into())));
    assert!(refuses::<Json<_>>(&f64::NAN) && !refuses::<Postcard<_>>(&f64::NAN));
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251 + len) as u8).collect()
}

#[test]
fn blob_of_any_length_replaces_the_former_one_and_leaves_no_chunk() {
    const CHUNK: usize = 256 << 10;
    let db = Db::in_memory().unwrap();
    let (files, mut former) = (db.blobs(FILES).unwrap(), None);
    files.put_from("a\0", &b"neighbour"[..]).unwrap();
    for len in [1, 20 * CHUNK + 1, CHUNK, 0, CHUNK + 1, CHUNK - 1] {
        let (bytes, mut found) = (pattern(len), Vec::new());
        // A reader may return few bytes at a time.
        let (head, tail) = bytes.split_at(len / 3);
        assert_eq!(files.put_from("a", head.chain(tail)).unwrap(), len as u64);
        assert_eq!(db.raw().count(..).unwrap(), 4 + len.div_ceil(CHUNK) as u64);
        let mut reader = files.reader("a").unwrap().unwrap();
        reader.seek(SeekFrom::End(-(head.len() as i64))).unwrap();
        reader.read_to_end(&mut found).unwrap();
        assert!(found == bytes[len - head.len()..]);
        reader.rewind().unwrap();
        if let Some((mut reader, bytes)) = former.replace((reader, bytes)) {
            found.clear();
            reader.read_to_end(&mut found).unwrap();
            assert!(found == bytes, "a reader keeps its blob");
        }
    }
    assert!(files.delete("a").unwrap());
    assert_eq!(db.raw().count(..).unwrap(), 3);
    files.clear().unwrap();
    assert_eq!(db.raw().count(..).unwrap(), 1);
}

#[test]
fn only_small_blobs_enter_the_cache() {
    let (dir, map) = (tempfile::tempdir().unwrap(), BlobMap::<u64>::new("files"));
    let sizes = [2 << 20, 8 << 20];
    let db = Db::open(dir.path()).unwrap();
    for size in sizes {
        let content = std::io::repeat(7).take(size);
        db.blobs(map).unwrap().put_from(size, content).unwrap();
    }
    db.close().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let is_cached = sizes.map(|size| {
        let before = db.stats().unwrap().memory_bytes;
        let mut blob = db.blobs(map).unwrap().reader(size).unwrap().unwrap();
        std::io::copy(&mut blob, &mut std::io::sink()).unwrap();
        db.stats().unwrap().memory_bytes > before + size / 2
    });
    assert_eq!(is_cached, [true, false]);
}

#[test]
fn failed_stream_keeps_the_former_blob_and_the_transaction() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::ConnectionReset.into())
        }
    }
    let db = Db::in_memory().unwrap();
    db.update(|txn| {
        let files = txn.blobs(FILES)?;
        files.put_from("a", &pattern(5 << 20)[..])?;
        let broken = std::io::repeat(1).take(9 << 20).chain(Broken);
        assert_eq!(kind(files.put_from("a", broken)), ErrorKind::Other);
        Ok(())
    })
    .unwrap();
    let (mut reader, mut found) = (
        db.blobs(FILES).unwrap().reader("a").unwrap().unwrap(),
        Vec::new(),
    );
    reader.read_to_end(&mut found).unwrap();
    assert!(found == pattern(5 << 20));
    assert_eq!(db.raw().count(..).unwrap(), 22);
}

#[test]
fn databases_in_memory_are_separate_and_have_backups_and_keyspaces() {
    let [db, other] = [(); 2].map(|()| Db::in_memory().unwrap());
    db.map(BOATS).unwrap().put(1, "Anna").unwrap();
    db.keyspace("second").unwrap().put("a", "1").unwrap();
    assert_eq!(other.count(..).unwrap(), 0);
    db.shrink().unwrap();
    let (dir, mut backup) = (tempfile::tempdir().unwrap(), Vec::new());
    let at = |name| dir.path().join(name);
    db.backup(&mut backup).unwrap();
    db.backup_all(at("archive")).unwrap();
    db.close().unwrap();
    Db::restore(&backup[..], at("one")).unwrap();
    Db::restore_all(at("archive"), at("all")).unwrap();
    for name in ["one", "all"] {
        let boats = Db::open(at(name)).unwrap().map(BOATS).unwrap();
        assert_eq!(boats.get(1).unwrap().unwrap(), "Anna");
    }
    assert!(!std::path::Path::new("(in memory)").exists());
    assert_eq!(
        kind(Db::options().read_only(true).open_in_memory()),
        ErrorKind::Invalid
    );
}

#[test]
fn handle_never_reads_rows_of_other_types_however_its_map_is_replaced() {
    let db = Db::in_memory().unwrap().raw();
    let old = db.map(Map::<u8, u64>::new("numbers")).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..100 {
                db.update(|txn| {
                    txn.delete_range(..)
                        .map(Map::<u8, u64>::new("numbers"))?
                        .put(0, 7)
                })?;
                db.update(|txn| {
                    txn.delete_range(..)
                        .map(Map::<u8, i64>::new("numbers"))?
                        .put(0, 7)
                })?;
            }
            Ok::<_, flotilla::Error>(())
        });
        while !writer.is_finished() {
            for read in [old.get(0), old.first().map(|row| row.map(|row| row.1))] {
                assert!(matches!(read, Ok(None | Some(7)) | Err(_)), "{read:?}");
            }
        }
        writer.join().unwrap().unwrap();
    });
    assert_eq!(kind(old.get(0)), ErrorKind::Invalid);
}

#[test]
fn delete_under_spares_first_parts_that_extend_its_own() {
    let firsts: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"a", b"a\0", b"a\xff", b"\xff"];
    let db = Db::in_memory().unwrap();
    let map = db.map(Map::<(Vec<u8>, u8), ()>::new("index")).unwrap();
    let all: Vec<_> = firsts
        .iter()
        .flat_map(|first| [0, 255].map(|second| (first.to_vec(), second)))
        .collect();
    for deleted in firsts {
        all.iter().for_each(|key| map.put(key, ()).unwrap());
        map.delete_under(deleted.to_vec()).unwrap();
        let left: Vec<_> = map.iter().keys().map(Result::unwrap).collect();
        let others = all.iter().filter(|key| key.0 != deleted);
        assert!(left.iter().eq(others), "{deleted:?}: {left:?}");
    }
}

#[test]
fn transaction_opens_a_map_as_its_own_state_has_it_whatever_earlier_ones_have_opened() {
    const TEXTS: Map<'_, u32, String> = Map::new("rows");
    const NUMBERS: Map<'_, u32, u32> = Map::new("rows");
    let db = Db::in_memory().unwrap();
    let read = |txn: &flotilla::Txn| txn.map(TEXTS)?.get(1);
    let before_creation = db.begin().unwrap();
    db.map(TEXTS).unwrap().put(1, "one").unwrap();
    let (mut before_drop, mut own) = (db.begin().unwrap(), db.begin().unwrap());
    for _ in 0..2 {
        assert_eq!(read(&before_drop).unwrap().unwrap(), "one");
    }
    assert_eq!(kind(before_drop.map(NUMBERS)), ErrorKind::Invalid);
    assert_eq!(kind(before_drop.map(TEXTS.schema("2"))), ErrorKind::Invalid);

    // Each has to create the map.
    assert!(own.drop_map("rows").unwrap());
    for txn in [&before_creation, &own] {
        txn.map(TEXTS).unwrap().put(2, "two").unwrap();
        assert_eq!(txn.maps().unwrap().len(), 1);
    }

    let blind = db.begin().unwrap();
    blind.map(TEXTS).unwrap().put(3, "three").unwrap();
    db.drop_map("rows").unwrap();
    db.map(NUMBERS).unwrap().put(1, 1).unwrap();
    assert_eq!(kind(blind.commit()), ErrorKind::Conflict);
    for _ in 0..2 {
        assert_eq!(kind(db.update(|txn| read(txn))), ErrorKind::Invalid);
        assert_eq!(db.update(|txn| txn.map(NUMBERS)?.get(1)).unwrap(), Some(1));
        assert_eq!(kind(before_drop.map(NUMBERS)), ErrorKind::Invalid);
        assert_eq!(read(&before_drop).unwrap().unwrap(), "one");
    }
    assert!(before_drop.drop_map("rows").unwrap());
}
