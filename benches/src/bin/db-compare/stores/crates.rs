//! The adapters for redb and fjall.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use benches::compare::Failure;
use redb::{ReadableDatabase, ReadableTable};

use super::{Change, Mode, Store, Tally, digest, modified, write_buffer_bytes};

type Definition<'a> = redb::TableDefinition<'a, &'static [u8], &'static [u8]>;
type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

#[derive(Clone)]
pub(super) struct Redb {
    db: Arc<redb::Database>,
    name: String,
    /// Without a sync for each write: the time of the next one.
    sync_at: Option<Arc<Mutex<Instant>>>,
}

impl Redb {
    pub(super) fn open(dir: &Path, memory: u64, mode: Mode) -> Result<Self, Failure> {
        let mut builder = redb::Database::builder();
        let db = builder
            .set_cache_size(memory as usize)
            .create(dir.join("redb"))?;
        let db = Self {
            db: Arc::new(db),
            name: String::new(),
            sync_at: (mode == Mode::Unsynced).then(|| Arc::new(Mutex::new(Instant::now()))),
        };
        db.with_table("a")
    }

    fn with_table(&self, name: &str) -> Result<Self, Failure> {
        let table = Self {
            name: name.to_owned(),
            ..self.clone()
        };
        if table.read().is_err() {
            table.write(&[])?;
        }
        Ok(table)
    }

    fn read(&self) -> Result<redb::ReadOnlyTable<&'static [u8], &'static [u8]>, Failure> {
        Ok(self
            .db
            .begin_read()?
            .open_table(Definition::new(&self.name))?)
    }

    fn transact(
        &self,
        run: impl FnOnce(&mut Table<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut txn = self.db.begin_write()?;
        if let Some(Ok(mut at)) = self.sync_at.as_ref().map(|at| at.lock()) {
            match Instant::now() {
                now if now < *at => txn.set_durability(redb::Durability::None)?,
                now => *at = now + Duration::from_secs(1),
            }
        }
        run(&mut txn.open_table(Definition::new(&self.name))?)?;
        Ok(txn.commit()?)
    }
}

impl Store for Redb {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        self.transact(|table| {
            for (key, value) in changes {
                match value {
                    Some(value) => table.insert(key.as_slice(), value.as_slice())?,
                    None => table.remove(key.as_slice())?,
                };
            }
            Ok(())
        })
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        Ok(self.read()?.get(key)?.map(|value| digest(value.value())))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        for entry in self.read()?.range(from..)? {
            let (key, value) = entry?;
            if !tally.add(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
    }

    fn range_back(&self, last: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        for entry in self.read()?.range(..=last)?.rev() {
            let (key, value) = entry?;
            if !tally.add(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
    }

    fn modify(&self, keys: &[Vec<u8>], _: bool) -> Result<(), Failure> {
        self.transact(|table| {
            for key in keys {
                let value = modified(table.get(&key[..])?.as_ref().map(|value| value.value()))?;
                table.insert(&key[..], &value[..])?;
            }
            Ok(())
        })
    }

    fn table(&self, name: &str) -> Result<Box<dyn Store>, Failure> {
        Ok(Box::new(self.with_table(name)?))
    }
}

pub(super) struct Fjall {
    keys: fjall::Keyspace,
    db: fjall::Database,
    persist: fjall::PersistMode,
}

impl Fjall {
    pub(super) fn open(dir: &Path, memory: u64, mode: Mode) -> Result<Self, Failure> {
        let compression = match mode {
            Mode::Compressed => fjall::CompressionType::Lz4,
            _ => fjall::CompressionType::None,
        };
        let persist = match mode {
            Mode::Unsynced => fjall::PersistMode::Buffer,
            _ => fjall::PersistMode::SyncData,
        };
        let db = fjall::Database::builder(dir)
            .cache_size(memory)
            .journal_compression(fjall::CompressionType::None)
            .open()?;
        let keys = db.keyspace("a", || {
            fjall::KeyspaceCreateOptions::default()
                .max_memtable_size(write_buffer_bytes(memory))
                .data_block_compression_policy(fjall::config::CompressionPolicy::all(compression))
        })?;
        Ok(Self { keys, db, persist })
    }
}

impl Store for Fjall {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut batch = self.db.batch();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(&self.keys, key.as_slice(), value.as_slice()),
                None => batch.remove(&self.keys, key.as_slice()),
            }
        }
        let synced = batch.durability(Some(self.persist));
        Ok(synced.commit()?)
    }

    fn put(&self, (key, value): &Change) -> Result<(), Failure> {
        let value = value.as_deref().ok_or("a put needs a value")?;
        self.keys.insert(key.as_slice(), value)?;
        Ok(self.db.persist(self.persist)?)
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        Ok(self.keys.get(key)?.map(|value| digest(&value)))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(self.keys.range(from..).map(fjall::Guard::into_inner))
    }

    fn range_back(&self, last: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        tally.add_all(self.keys.range(..=last).rev().map(fjall::Guard::into_inner))
    }

    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self.keys.get(key)?.map(|value| value.to_vec()))
    }

    fn table(&self, name: &str) -> Result<Box<dyn Store>, Failure> {
        let (db, persist) = (self.db.clone(), self.persist);
        let keys = db.keyspace(name, fjall::KeyspaceCreateOptions::default)?;
        Ok(Box::new(Self { keys, db, persist }))
    }

    fn compact(&self) -> Result<(), Failure> {
        self.keys.rotate_memtable_and_wait()?;
        Ok(self.keys.major_compact()?)
    }
}
