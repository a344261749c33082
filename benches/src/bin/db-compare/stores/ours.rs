//! The adapter for Flotilla's library.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use benches::compare::Failure;
use flotilla::{Batch, Db, Keep, Map, Rows, RowsMut, Txn};

use super::{Change, Mode, OURS, Store, Tally, digest, modified};

pub(super) fn open(name: &str, dir: &Path, memory: u64, mode: Mode) -> Result<Db, Failure> {
    let options = Db::options().memory(memory);
    let options = match name {
        OURS => options.history(Keep::Revisions(10_000)),
        _ => options,
    };
    let options = match mode {
        Mode::Usual => options,
        Mode::Unsynced => options.sync_every(Duration::from_secs(1)),
        Mode::Compressed => options.compression(true),
    };
    Ok(options.open(dir)?)
}

/// The method [`Store::lend`], given the type and the value that have `range`.
macro_rules! lend {
    ($type:ty, |$store:ident| $rows:expr) => {
        fn lend(&self, start: &[u8], is_back: bool, tally: &mut Tally) -> Result<(), Failure> {
            let $store = self;
            if is_back {
                let mut rows = <$type>::range($rows, ..=start);
                while (rows.next_back_bytes()?).is_some_and(|(key, value)| tally.add(key, value)) {}
            } else {
                let mut rows = <$type>::range($rows, start..);
                while (rows.next_bytes()?).is_some_and(|(key, value)| tally.add(key, value)) {}
            }
            Ok(())
        }
    };
}

impl Store for Db {
    lend!(Db, |db| db);

    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut batch = Batch::new();
        for (key, value) in changes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            };
        }
        Db::write(self, batch)?;
        Ok(())
    }

    fn put(&self, (key, value): &Change) -> Result<(), Failure> {
        Db::put(self, key, value.as_ref().ok_or("a put needs a value")?)?;
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        Ok(Db::get(self, key)?.map(|value| digest(&value)))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        Db::scan(self, from.., |key, value| match tally.add(key, value) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })?;
        Ok(())
    }

    fn range(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(Db::range(self, from..).map(|row| row.map(|row| (row.key, row.value))))
    }

    fn range_back(&self, last: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(
            Db::range(self, ..=last)
                .rev()
                .map(|row| row.map(|row| (row.key, row.value))),
        )
    }

    fn modify(&self, keys: &[Vec<u8>], is_hot: bool) -> Result<(), Failure> {
        transaction(self, is_hot, |txn| {
            for key in keys {
                txn.put(key, modified(txn.get(key)?.as_deref())?);
            }
            Ok(())
        })
    }

    fn table(&self, name: &str) -> Result<Box<dyn Store>, Failure> {
        Ok(Box::new(self.keyspace(name)?))
    }
}

fn transaction(
    db: &Db,
    is_hot: bool,
    run: impl Fn(&mut Txn) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if is_hot {
        db.try_update(run)
    } else {
        db.try_transact(run)
    }
}

pub(super) struct Mapped {
    db: Db,
    name: String,
    rows: RowsMut<'static>,
}

impl Mapped {
    pub(super) fn new(db: Db, name: &str) -> Result<Self, Failure> {
        let (rows, name) = (db.map(Map::new(name))?, name.to_owned());
        Ok(Self { db, name, rows })
    }
}

impl Store for Mapped {
    lend!(Rows<'_>, |map| &map.rows);

    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut batch = Batch::new();
        for (key, value) in changes {
            match value {
                Some(value) => batch.put_in(&self.rows, key, value)?,
                None => batch.delete_in(&self.rows, key)?,
            };
        }
        self.db.write(batch)?;
        Ok(())
    }

    fn put(&self, (key, value): &Change) -> Result<(), Failure> {
        Ok(self
            .rows
            .put(key, value.as_ref().ok_or("a put needs a value")?)?)
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        Ok(self.rows.get(key)?.map(|value| digest(&value)))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        Ok(self
            .rows
            .scan_bytes(from.., |key, value| match tally.add(key, value) {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })?)
    }

    fn range(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(self.rows.range(from..))
    }

    fn range_back(&self, last: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(self.rows.range(..=last).rev())
    }

    fn modify(&self, keys: &[Vec<u8>], is_hot: bool) -> Result<(), Failure> {
        transaction(&self.db, is_hot, |txn| {
            let rows = txn.map(<Map<'_>>::new(&self.name))?;
            (keys.iter())
                .try_for_each(|key| Ok(rows.put(key, modified(rows.get(key)?.as_deref())?)?))
        })
    }

    fn table(&self, name: &str) -> Result<Box<dyn Store>, Failure> {
        Ok(Box::new(Self::new(self.db.clone(), name)?))
    }
}
