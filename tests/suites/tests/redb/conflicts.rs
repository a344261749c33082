//! An optimistic transaction beside another writer. If it commits, its answers must be those of redb, which runs it after the other writer.

use std::ops::Range;

use fastrand::Rng;
use flotilla::{Db, ErrorKind, Map, Result, Txn};
use redb::{AccessGuard, ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};

use crate::common::for_seeds;
use crate::model::database;

const OURS: Map<u64, u64> = Map::new("rows");
const THEIRS: TableDefinition<u64, u64> = TableDefinition::new("rows");
/// A transaction that writes nothing cannot conflict, so each also writes here.
const MARKS: Map<(), ()> = Map::new("marks");

#[derive(Clone, Debug)]
enum Call {
    Get(u64),
    Len,
    /// Up to so many rows of a range, from its back if the flag is set.
    Rows(Range<u64>, usize, bool),
    Put(u64, u64),
    Take(u64),
    Pop(bool),
    DeleteRange(Range<u64>),
}

type Answer = Vec<(u64, u64)>;

impl Call {
    fn draw(rng: &mut Rng, keys: u64) -> Self {
        let key = rng.u64(..keys);
        let range = |rng: &mut Rng, len_max| key..key + rng.u64(..len_max);
        match rng.u8(..16) {
            0 | 1 => Self::Get(key),
            2 => Self::Len,
            3..7 => Self::Rows(range(rng, keys), [1, 3, 1_000][rng.usize(..3)], rng.bool()),
            7..12 => Self::Put(key, rng.u64(..)),
            12 => Self::Take(key),
            13 | 14 => Self::Pop(rng.bool()),
            _ => Self::DeleteRange(range(rng, 8)),
        }
    }

    fn ours(self, txn: &Txn) -> Result<Answer> {
        let rows = txn.map(OURS)?;
        let row = match self {
            Self::Rows(keys, count, false) => return rows.range(keys).take(count).collect(),
            Self::Rows(keys, count, true) => return rows.range(keys).rev().take(count).collect(),
            Self::Get(key) => rows.get(key)?.map(|value| (key, value)),
            Self::Len => Some((0, rows.len()?)),
            Self::Put(key, value) => rows.put(key, value).map(|()| None)?,
            Self::Take(key) => rows.take(key)?.map(|value| (key, value)),
            Self::Pop(false) => rows.pop_first()?,
            Self::Pop(true) => rows.pop_last()?,
            Self::DeleteRange(keys) => rows.delete_range(keys).map(|()| None)?,
        };
        Ok(row.into_iter().collect())
    }

    fn theirs(self, txn: &WriteTransaction) -> redb::Result<Answer> {
        fn pair((key, value): (AccessGuard<'_, u64>, AccessGuard<'_, u64>)) -> (u64, u64) {
            (key.value(), value.value())
        }
        let mut rows = txn.open_table(THEIRS).unwrap();
        let row = match self {
            Self::Rows(keys, count, is_back) => {
                let rows = rows.range(keys)?.map(|row| row.map(pair));
                return match is_back {
                    false => rows.take(count).collect(),
                    true => rows.rev().take(count).collect(),
                };
            }
            Self::Get(key) => rows.get(key)?.map(|value| (key, value.value())),
            Self::Len => Some((0, rows.len()?)),
            Self::Put(key, value) => rows.insert(key, value).map(|_| None)?,
            Self::Take(key) => rows.remove(key)?.map(|value| (key, value.value())),
            Self::Pop(false) => rows.pop_first()?.map(pair),
            Self::Pop(true) => rows.pop_last()?.map(pair),
            Self::DeleteRange(keys) => rows.retain_in(keys, |_, _| false).map(|()| None)?,
        };
        Ok(row.into_iter().collect())
    }
}

#[test]
fn transaction_beside_a_writer_conflicts_or_answers_as_if_it_ran_later() {
    let (mut commits, mut conflicts) = (0, 0);
    for_seeds(20, |seed| {
        let (mut rng, db, redb) = (Rng::with_seed(seed), Db::in_memory().unwrap(), database());
        let model = redb.begin_write().unwrap();
        let write = |calls: &[Call]| {
            let written = db.update(|txn| {
                for call in calls {
                    let expected = call.clone().theirs(&model).unwrap();
                    assert_eq!(call.clone().ours(txn)?, expected, "{call:?}");
                }
                Ok(())
            });
            written.unwrap();
        };
        // Beyond 128 keys, a transaction has one condition for each range that it has read.
        let keys = [8, 40, 600][rng.usize(..3)];
        let puts = (0..keys).map(|_| Call::Put(rng.u64(..keys), 0));
        write(&puts.collect::<Vec<_>>());
        for _ in 0..100 {
            let [calls, beside] = [6, 4].map(|count_max| {
                let calls = 0..rng.usize(1..count_max);
                Vec::from_iter(calls.map(|_| Call::draw(&mut rng, keys)))
            });
            let txn = db.begin().unwrap();
            let (before, mut answers) = (txn.savepoint(), Vec::new());
            // Undone calls must not weaken the conditions of later ones.
            if rng.u8(..4) == 0 {
                Call::draw(&mut rng, keys).ours(&txn).unwrap();
                txn.roll_back_to(&before).unwrap();
            }
            let moment = rng.usize(..calls.len());
            for (at, call) in calls.iter().enumerate() {
                if at == moment {
                    write(&beside);
                }
                answers.push(call.clone().ours(&txn).unwrap());
            }
            txn.map(MARKS).unwrap().put((), ()).unwrap();
            if let Err(error) = txn.commit() {
                assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
                conflicts += 1;
            } else {
                let expected = calls
                    .iter()
                    .map(|call| call.clone().theirs(&model).unwrap());
                assert_eq!(
                    answers,
                    Vec::from_iter(expected),
                    "{calls:?} beside {beside:?}"
                );
                commits += 1;
            }
            write(&[Call::Rows(0..keys, usize::MAX, false)]);
        }
    });
    println!("{commits} commits, {conflicts} conflicts");
    assert!(commits > 0 && conflicts > 0);
}
