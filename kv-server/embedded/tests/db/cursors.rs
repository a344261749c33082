//! Iterators that lend their rows return the same as those that give them away.

use std::collections::VecDeque;

use flotilla::{Batch, Bytes, Db, Entry, Map};
use raft_log::vfs::sim::Rng;

use super::with_history;

const ROWS: Map<'_> = Map::new("rows");

/// Enough rows for several buffers, some with values that are longer than a buffer, or stored apart. Plain keys lie on both sides of the map.
fn fill(db: &Db, rng: &mut Rng) -> Vec<(Bytes, Bytes)> {
    let (map, mut batch, mut rows) = (db.map(ROWS).unwrap(), Batch::new(), Vec::new());
    for number in 0..200 {
        let key = format!("{}{number:03}", if number < 100 { '!' } else { 'k' });
        let mut value = vec![0; [0, 9, 9, 9, 9, 100, 100, 1_025, 5_000][rng.below(9) as usize]];
        rng.fill(&mut value);
        batch.put(&key, &value).put_in(&map, &key, &value).unwrap();
        rows.push((key.into(), value.into()));
    }
    db.write(batch).unwrap();
    rows
}

fn copy((key, value): (&[u8], &[u8])) -> (Bytes, Bytes) {
    (key.to_vec().into(), value.to_vec().into())
}

#[test]
fn lent_and_owned_rows_mix_at_both_ends() {
    let (db, mut rng) = (with_history().open_temporary().unwrap(), Rng::new(1));
    let rows = fill(&db, &mut rng);
    let keys_backwards: Vec<_> = rows.iter().rev().map(|row| row.0.clone()).collect();
    let (snapshot, mut txn) = (db.snapshot().unwrap(), db.begin().unwrap());
    for (key, value) in rows.iter().step_by(7) {
        txn.put(key, value)
            .map(ROWS)
            .unwrap()
            .put(key, value)
            .unwrap();
    }
    db.put("later", "").unwrap();
    db.delete("later").unwrap();
    let past = db.at(snapshot.revision()).unwrap();
    macro_rules! check {
        ($iter:expr, $pair:expr) => {
            // So many rows come from one end, before the ends take turns.
            for (first_end, alone) in [(0, 0), (0, 150), (1, 150), (0, 201), (1, 201)] {
                let (mut iter, mut left) = ($iter, VecDeque::from(rows.clone()));
                for step in 0..=rows.len() {
                    let end = if step < alone {
                        first_end
                    } else {
                        rng.below(2)
                    };
                    let (found, wanted) = match (end, rng.chance(3, 4)) {
                        (0, true) => (iter.next_bytes().unwrap().map(copy), left.pop_front()),
                        (_, true) => (iter.next_back_bytes().unwrap().map(copy), left.pop_back()),
                        (0, _) => (
                            iter.next().transpose().unwrap().map($pair),
                            left.pop_front(),
                        ),
                        _ => (
                            iter.next_back().transpose().unwrap().map($pair),
                            left.pop_back(),
                        ),
                    };
                    assert!(found == wanted, "{}, step {step}", stringify!($iter));
                }
            }
        };
    }
    macro_rules! check_sources {
        ($($source:expr),*) => {$(
            check!($source.range(..), |entry: Entry| (entry.key, entry.value));
            check!($source.map(ROWS).unwrap().iter(), |row| row);
            let keys: Vec<_> = $source.map(ROWS).unwrap().iter().keys().map(Result::unwrap).collect();
            assert!(keys.iter().eq(rows.iter().map(|row| &row.0)));
            let keys = $source.map(ROWS).unwrap().iter().keys().rev();
            assert!(keys.map(Result::unwrap).eq(keys_backwards.iter().cloned()));
            let mut iter = $source.map(ROWS).unwrap().iter();
            for at in [150, 3] {
                iter.seek(rows[at].0.clone());
                assert!(iter.next_bytes().unwrap().map(copy).as_ref() == Some(&rows[at]));
                iter.seek_back(rows[at].0.clone());
                assert!(iter.next_back_bytes().unwrap().map(copy).as_ref() == Some(&rows[at]));
            }
            let mut missing = $source.map(<Map<'_>>::new("missing")).unwrap().iter();
            assert_eq!(missing.next_bytes().unwrap(), None);
        )*};
    }
    check_sources!(db, snapshot, past, txn);
}

#[test]
fn close_ends_a_cursor_with_an_error_although_its_buffer_has_rows() {
    let db = Db::in_memory().unwrap();
    let map = db.map(ROWS).unwrap();
    for key in ["a", "b", "c", "d"] {
        db.put(key, "").unwrap();
        map.put(key, "").unwrap();
    }
    let (mut plain, mut rows) = (db.range("a"..), map.iter());
    for key in [b"a", b"b"] {
        assert_eq!(plain.next_bytes().unwrap().unwrap().0, key);
        assert_eq!(rows.next_bytes().unwrap().unwrap().0, key);
    }
    db.close().unwrap();
    assert!(plain.next_bytes().is_err() && rows.next_bytes().is_err());
    assert_eq!(plain.next_bytes().unwrap(), None);
}
