//! The adapter for Flotilla's library.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use benches::compare::Failure;
use flotilla::{Batch, Db, Keep};

use super::{Change, Mode, NO_HISTORY, Store, Tally, digest};

pub(super) fn open(name: &str, dir: &Path, memory: u64, mode: Mode) -> Result<Db, Failure> {
    let options = Db::options().memory(memory);
    let options = match mode {
        Mode::Usual if name == NO_HISTORY => options.history(Keep::None),
        Mode::Usual => options,
        Mode::Unsynced => options.sync_every(Duration::from_secs(1)),
        Mode::Compressed => options.compression(true),
    };
    Ok(options.open(dir)?)
}

impl Store for Db {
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
        for entry in Db::range(self, from..) {
            let entry = entry?;
            if !tally.add(&entry.key, &entry.value) {
                break;
            }
        }
        Ok(())
    }
}
