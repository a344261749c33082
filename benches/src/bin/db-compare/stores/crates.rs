//! The adapters for redb and fjall.

use std::path::Path;

use benches::compare::Failure;
use redb::{ReadableDatabase, ReadableTable};

use super::{Change, Mode, Store, Tally, digest, write_buffer_bytes};

const TABLE: redb::TableDefinition<'_, &[u8], &[u8]> = redb::TableDefinition::new("a");

pub(super) struct Redb(redb::Database);

impl Redb {
    pub(super) fn open(dir: &Path, memory: u64) -> Result<Self, Failure> {
        let path = dir.join("redb");
        let is_new = !path.exists();
        let mut builder = redb::Database::builder();
        let db = Self(builder.set_cache_size(memory as usize).create(path)?);
        if is_new {
            // Creates the table.
            db.write(&[])?;
        }
        Ok(db)
    }
}

impl Store for Redb {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let txn = self.0.begin_write()?;
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in changes {
            match value {
                Some(value) => table.insert(key.as_slice(), value.as_slice())?,
                None => table.remove(key.as_slice())?,
            };
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        let table = self.0.begin_read()?.open_table(TABLE)?;
        Ok(table.get(key)?.map(|value| digest(value.value())))
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        let table = self.0.begin_read()?.open_table(TABLE)?;
        for entry in table.range(from..)? {
            let (key, value) = entry?;
            if !tally.add(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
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
        for entry in self.keys.range(from..) {
            let (key, value) = entry.into_inner()?;
            if !tally.add(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    fn compact(&self) -> Result<(), Failure> {
        self.keys.rotate_memtable_and_wait()?;
        Ok(self.keys.major_compact()?)
    }
}
