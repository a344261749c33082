//! The adapter for SQLite: a table without row ids, in WAL mode with `synchronous=FULL`.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use benches::compare::Failure;
use rusqlite::Connection;

use super::{Change, Store, Tally, digest};

const INSERT: &str = "INSERT OR REPLACE INTO a VALUES (?1, ?2)";

/// Writers share one connection, because SQLite has one writer at a time.
pub(super) struct Sqlite {
    connection: Mutex<Connection>,
    dir: PathBuf,
    memory: u64,
}

impl Sqlite {
    pub(super) fn open(dir: &Path, memory: u64) -> Result<Self, Failure> {
        let db = Connection::open(dir.join("sqlite"))?;
        db.pragma_update(None, "journal_mode", "WAL")?;
        db.pragma_update(None, "synchronous", "FULL")?;
        // A negative size is in KiB.
        db.pragma_update(None, "cache_size", -i64::try_from(memory >> 10)?)?;
        db.execute_batch(
            "CREATE TABLE IF NOT EXISTS a (k BLOB PRIMARY KEY, v BLOB) WITHOUT ROWID",
        )?;
        Ok(Self {
            connection: Mutex::new(db),
            dir: dir.to_owned(),
            memory,
        })
    }

    fn lock(&self) -> Result<MutexGuard<'_, Connection>, Failure> {
        let locked = self.connection.lock();
        locked.map_err(|_| "another thread panicked".into())
    }
}

impl Store for Sqlite {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut db = self.lock()?;
        let txn = db.transaction()?;
        let mut insert = txn.prepare_cached(INSERT)?;
        let mut delete = txn.prepare_cached("DELETE FROM a WHERE k = ?1")?;
        for (key, value) in changes {
            match value {
                Some(value) => insert.execute((key, value))?,
                None => delete.execute([key])?,
            };
        }
        drop((insert, delete));
        Ok(txn.commit()?)
    }

    fn put(&self, (key, value): &Change) -> Result<(), Failure> {
        let db = self.lock()?;
        db.prepare_cached(INSERT)?.execute((key, value))?;
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        let db = self.lock()?;
        let mut query = db.prepare_cached("SELECT v FROM a WHERE k = ?1")?;
        let mut rows = query.query([key])?;
        let row = rows.next()?;
        row.map(|row| Ok(digest(row.get_ref(0)?.as_blob()?)))
            .transpose()
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        let db = self.lock()?;
        let mut query = db.prepare_cached("SELECT k, v FROM a WHERE k >= ?1 ORDER BY k")?;
        let mut rows = query.query([from])?;
        while let Some(row) = rows.next()? {
            if !tally.add(row.get_ref(0)?.as_blob()?, row.get_ref(1)?.as_blob()?) {
                break;
            }
        }
        Ok(())
    }

    /// The second connection has its own cache of the same size.
    fn second_reader(&self) -> Result<Option<Box<dyn Store>>, Failure> {
        Ok(Some(Box::new(Self::open(&self.dir, self.memory)?)))
    }
}
