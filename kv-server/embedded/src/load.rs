//! Bulk loading: writes any number of keys in batches of a bounded size.

use crate::{Batch, Db, Result};

/// A batch of this size amortises its disk sync, and does not delay other writers for long.
const BATCH_BYTES: usize = 1 << 20;
/// More than the bytes that a put takes in a command beside its key and value.
const PUT_BYTES: usize = 64;

impl Db {
    /// Writes any number of keys in bounded memory, and returns the number of pairs. All of them are on disk when it returns. It waits
    /// while the database is busy, where [`Db::submit`] would fail. The keys need not be sorted, and the last value of a key wins.
    ///
    /// The load is not atomic. It writes batches of about 1 MiB in order, so a crash or an error leaves a prefix of the pairs.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// let lines = (0..1_000).map(|n| (format!("line/{n:04}"), "text"));
    /// assert_eq!(db.load(lines)?, 1_000);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::write`]. The message says how many pairs were written before the batch that failed.
    pub fn load<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<u64> {
        self.shared().check_writable()?;
        let mut loader = Loader {
            db: self,
            batch: Batch::new(),
            bytes: 0,
            taken: 0,
            written: 0,
        };
        for (key, value) in pairs {
            loader.put(key.as_ref(), value.as_ref())?;
        }
        loader.flush()?;
        Ok(loader.written)
    }
}

struct Loader<'a> {
    db: &'a Db,
    batch: Batch,
    bytes: usize,
    /// The pairs that are written or in `batch`.
    taken: u64,
    written: u64,
}

impl Loader<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let bytes = key.len() + value.len() + PUT_BYTES;
        if self.bytes + bytes > BATCH_BYTES.min(self.db.shared().batch_bytes_max) {
            self.flush()?;
        }
        self.batch.put(key, value);
        self.bytes += bytes;
        self.taken += 1;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let written = self.db.write(std::mem::take(&mut self.batch));
        written.map_err(|error| match self.written {
            0 => error,
            count => error.after(&format!("the first {count} pairs were written")),
        })?;
        (self.bytes, self.written) = (0, self.taken);
        Ok(())
    }
}
