//! The adapter for sled.

use std::path::Path;
use std::time::Duration;

use benches::compare::Failure;

use super::{Change, Store, Tally, digest};

/// sled's `flush` writes, but does not flush the disk's cache.
pub(super) struct Sled(sled::Db);

impl Sled {
    pub(super) fn open(dir: &Path, memory: u64) -> Result<Self, Failure> {
        let open = || sled::Config::new().path(dir).cache_capacity(memory).open();
        // sled's threads can hold the lock file for a moment after the last handle is dropped.
        for _ in 0..50 {
            match open() {
                Err(sled::Error::Io(_)) => std::thread::sleep(Duration::from_millis(100)),
                opened => return Ok(Self(opened?)),
            }
        }
        Ok(Self(open()?))
    }
}

impl Store for Sled {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(key.as_slice(), value.as_slice()),
                None => batch.remove(key.as_slice()),
            }
        }
        self.0.apply_batch(batch)?;
        self.0.flush()?;
        Ok(())
    }

    fn put(&self, (key, value): &Change) -> Result<(), Failure> {
        let value = value.as_deref().ok_or("a put needs a value")?;
        self.0.insert(key.as_slice(), value)?;
        self.0.flush()?;
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        Ok(self.0.get(key)?.map(|value| digest(&value)))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        for entry in self.0.range(from..) {
            let (key, value) = entry?;
            if !tally.add(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}
