//! The maps of a run, with their types hidden, and random writes to them.

use std::collections::BTreeSet;
use std::ops::Bound::Included;

use flotilla::{Batch, Db, Map, Result, RowsMut, Snapshot, Txn};
use redb::{ReadTransaction, ReadableTable};

use crate::keys::Key;
use crate::model::{Dice, Model, Value, open_read};
use crate::reads::{self, Bounds, Walk, ours, theirs, to_redb};

/// Their names start with each other, and sort on both sides of the `/` that follows a name in a stored key.
pub const MAPS: [&dyn AnyMap; 7] = [
    &Named::<u64>::new("a"),
    &Named::<i32>::new("a."),
    &Named::<String>::new("a/b"),
    &Named::<Vec<u8>>::new(""),
    &Named::<(String, u64)>::new("a%2Fb"),
    &Named::<(Vec<u8>, Vec<u8>)>::new("a0"),
    &Named::<(i32, Option<String>)>::new("a/"),
];

pub trait AnyMap {
    fn name(&self) -> &'static str;
    fn create(&self, model: &Model);
    fn in_db(&self, db: &Db) -> Box<dyn Handle>;
    fn in_txn<'t>(&self, txn: &'t Txn) -> Box<dyn Handle + 't>;
    fn read(&self, dice: &mut Dice, pair: &(Snapshot, ReadTransaction)) -> Option<Box<dyn Walk>>;
    fn compare_all(&self, pair: &(Snapshot, ReadTransaction));
}

pub trait Handle {
    fn read(&self, dice: &mut Dice, model: &Model) -> Option<Box<dyn Walk>>;
    fn compare_all(&self, model: &Model);
    /// After an error the model is unchanged.
    fn write(&self, dice: &mut Dice, model: &Model) -> Result<()>;
    /// Makes so many writes of one kind.
    fn write_many(&self, dice: &mut Dice, model: &Model, count: usize) -> Result<()>;
    /// Deletes more separate ranges than a transaction keeps in memory.
    fn delete_many_ranges(&self, dice: &mut Dice, model: &Model);
    fn add_to(&self, batch: &mut Batch, dice: &mut Dice, model: &Model);
}

struct Named<K>(&'static str, Map<'static, K>);

impl<K: Key> Named<K> {
    const fn new(name: &'static str) -> Self {
        Self(name, Map::new(name))
    }
}

impl<K: Key> AnyMap for Named<K> {
    fn name(&self) -> &'static str {
        self.0
    }

    fn create(&self, model: &Model) {
        model.write::<K, _>(self.0, true, |_| ());
    }

    fn in_db(&self, db: &Db) -> Box<dyn Handle> {
        Box::new(Open(self.0, db.map(self.1).unwrap()))
    }

    fn in_txn<'t>(&self, txn: &'t Txn) -> Box<dyn Handle + 't> {
        Box::new(Open(self.0, txn.map(self.1).unwrap()))
    }

    fn read(&self, dice: &mut Dice, pair: &(Snapshot, ReadTransaction)) -> Option<Box<dyn Walk>> {
        let rows = pair.0.map(self.1).unwrap();
        reads::read(dice, &rows, &open_read::<K>(&pair.1, self.0))
    }

    fn compare_all(&self, pair: &(Snapshot, ReadTransaction)) {
        let rows = pair.0.map(self.1).unwrap();
        reads::compare_all(&rows, &open_read::<K>(&pair.1, self.0));
    }
}

struct Open<'t, K>(&'static str, RowsMut<'t, K>);

#[derive(Clone, Debug)]
enum Write<K> {
    Put(K, Value),
    Replace(K, Value),
    Delete(K),
    Take(K),
    PopFirst,
    PopLast,
    DeleteRange(Bounds<K>),
    Clear,
}

/// What a write returns: the key of a popped row, and a former value.
type Answer<K> = (Option<K>, Option<Value>);

impl<K: Key> Open<'_, K> {
    fn key(&self, dice: &mut Dice, model: &Model) -> K {
        reads::key(dice, &model.table::<K>(self.0))
    }

    fn compare(&self, dice: &mut Dice, model: &Model, write: Write<K>) -> Result<()> {
        dice.note(format!("{:?} {write:?}", self.1));
        let found = self.apply_ours(&write)?;
        assert_eq!(found, self.apply_theirs(model, write));
        Ok(())
    }

    fn apply_ours(&self, write: &Write<K>) -> Result<Answer<K>> {
        let rows = &self.1;
        match write {
            Write::Replace(key, value) => {
                return Ok((None, rows.replace(key, &value.0)?.map(Value)));
            }
            Write::Take(key) => return Ok((None, rows.take(key)?.map(Value))),
            Write::PopFirst => return Ok(rows.pop_first()?.map(ours).unzip()),
            Write::PopLast => return Ok(rows.pop_last()?.map(ours).unzip()),
            Write::Put(key, value) => rows.put(key, &value.0)?,
            Write::Delete(key) => rows.delete(key)?,
            Write::DeleteRange((from, to)) => rows.delete_range((from.as_ref(), to.as_ref()))?,
            Write::Clear => rows.clear()?,
        }
        Ok((None, None))
    }

    fn apply_theirs(&self, model: &Model, write: Write<K>) -> Answer<K> {
        let creates = matches!(write, Write::Put(..) | Write::Replace(..));
        model.write::<K, _>(self.0, creates, move |table| {
            match &write {
                Write::Replace(key, value) => {
                    let former = table.insert(key.to_redb(), &value.0[..]).unwrap();
                    return (None, former.map(Value::from));
                }
                Write::Take(key) => {
                    return (None, table.remove(key.to_redb()).unwrap().map(Value::from));
                }
                Write::PopFirst => return table.pop_first().unwrap().map(theirs).unzip(),
                Write::PopLast => return table.pop_last().unwrap().map(theirs).unzip(),
                Write::Put(key, value) => drop(table.insert(key.to_redb(), &value.0[..]).unwrap()),
                Write::Delete(key) => drop(table.remove(key.to_redb()).unwrap()),
                Write::DeleteRange(keys) => table.retain_in(to_redb(keys), |_, _| false).unwrap(),
                Write::Clear => table.retain(|_, _| false).unwrap(),
            }
            (None, None)
        })
    }
}

impl<K: Key> Handle for Open<'_, K> {
    fn read(&self, dice: &mut Dice, model: &Model) -> Option<Box<dyn Walk>> {
        reads::read(dice, &self.1, &model.table::<K>(self.0))
    }

    fn compare_all(&self, model: &Model) {
        reads::compare_all(&self.1, &model.table::<K>(self.0));
    }

    fn write(&self, dice: &mut Dice, model: &Model) -> Result<()> {
        let key = self.key(dice, model);
        let write = match dice.rng.u8(..100) {
            0..50 => Write::Put(key, dice.value()),
            50..65 => Write::Replace(key, dice.value()),
            65..75 => Write::Delete(key),
            75..83 => Write::Take(key),
            83..89 => Write::PopFirst,
            89..95 => Write::PopLast,
            95..99 => Write::DeleteRange(reads::bounds(dice, &model.table::<K>(self.0))),
            _ => Write::Clear,
        };
        self.compare(dice, model, write)
    }

    fn write_many(&self, dice: &mut Dice, model: &Model, count: usize) -> Result<()> {
        let kind = dice.rng.u8(..8);
        (0..count).try_for_each(|_| {
            let key = K::draw(&mut dice.rng);
            let write = match kind {
                0 => Write::PopFirst,
                1 => Write::PopLast,
                2 => Write::Delete(self.key(dice, model)),
                3 => Write::DeleteRange((Included(key.clone()), Included(key))),
                _ => Write::Put(key, dice.value()),
            };
            self.compare(dice, model, write)
        })
    }

    fn delete_many_ranges(&self, dice: &mut Dice, model: &Model) {
        let mut keys = BTreeSet::new();
        while keys.len() < 5_000 {
            keys.insert(K::draw(&mut dice.rng));
        }
        // Most rows stay, so that later reads find them between the ranges.
        for key in keys {
            let exists = model
                .table::<K>(self.0)
                .get(key.to_redb())
                .unwrap()
                .is_some();
            if !exists || dice.one_in(4) {
                let write = Write::DeleteRange((Included(key.clone()), Included(key)));
                self.compare(dice, model, write).unwrap();
            }
        }
    }

    fn add_to(&self, batch: &mut Batch, dice: &mut Dice, model: &Model) {
        let key = self.key(dice, model);
        let write = if dice.one_in(3) {
            batch.delete_in(&self.1, &key).unwrap();
            Write::Delete(key)
        } else {
            let value = dice.value();
            batch.put_in(&self.1, &key, &value.0).unwrap();
            Write::Put(key, value)
        };
        dice.note(format!("{:?} {write:?}", self.1));
        self.apply_theirs(model, write);
    }
}
