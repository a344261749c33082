//! Temporary files.

use std::io::{self, Cursor, SeekFrom};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, PoisonError};

use flotilla_sql_store::Store;
use flotilla_sql_types::{Error, Result, budget, code};

use crate::txn::limits::{Limits, OpenSpill, Reservation, SpillFile};

/// Temporary files leave this much of the store's spare space to the commits of other sessions.
const SPARE_BYTES_MIN: u64 = 16 << 20;
/// A file measures the disk whenever it has grown by this much.
const MEASURED_BYTES: u64 = 256 << 10;

pub(crate) fn file_error(error: io::Error) -> Error {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => code::DISK_FULL,
        _ => code::IO_ERROR,
    };
    Error::new(code, format!("could not use a temporary file: {error}")).hint(
        "Check the server's free disk space, permissions and open files, or process fewer rows at once, as with DELETE FROM t WHERE ctid IN (SELECT ctid FROM t LIMIT 10000).",
    )
}

pub(crate) fn damaged() -> Error {
    Error::corrupt("a temporary file is damaged")
}

/// A session's source of temporary files and of counted memory.
pub(crate) struct Spill {
    store: Arc<dyn Store>,
    open_spill: Option<Arc<OpenSpill>>,
    limits: Limits,
    /// The counters of the session and of the member.
    memory: [Arc<AtomicUsize>; 2],
}

impl Spill {
    pub(in crate::txn) fn new(
        store: Arc<dyn Store>,
        open_spill: Option<Arc<OpenSpill>>,
        limits: Limits,
        member_memory: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            store,
            open_spill,
            limits,
            memory: [Arc::default(), member_memory],
        }
    }

    pub(in crate::txn) fn reservation(&self) -> Reservation {
        Reservation::new(self.limits, &self.memory)
    }

    /// The bytes that a structure keeps in memory: the usual amount, or less under lower limits.
    pub(super) fn bytes(&self, usual: usize) -> usize {
        let limits = self.limits;
        limits
            .large_keys
            .map_or(usual.min(limits.session_bytes / 16), |keys| 32 * keys)
    }

    /// A threshold in keys or locks: the usual one, or that of a test.
    pub(in crate::txn) fn count(&self, usual: usize) -> usize {
        self.limits.large_keys.unwrap_or(usual)
    }

    /// The memory for the filters of a buffer.
    pub(super) fn filter_bytes(&self) -> usize {
        self.limits.session_bytes / 3
    }

    pub(super) fn open(&self) -> Result<File> {
        let content: Content = match &self.open_spill {
            Some(open) => (open().map_err(file_error)?, None),
            None => (Box::new(Cursor::new(Vec::new())), Some(self.reservation())),
        };
        Ok(File(Mutex::new(content), self.store.clone()))
    }
}

/// A file, or its substitute in memory with the reservation for that.
type Content = (Box<dyn SpillFile>, Option<Reservation>);

/// A temporary file on the disk of a store.
pub(super) struct File(Mutex<Content>, Arc<dyn Store>);

impl File {
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        budget::spend(bytes.len())?;
        let (file, memory) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let length = bytes.len() as u64;
        if let Some(memory) = memory {
            memory.grow_to((offset + length) as usize)?;
        } else if offset % MEASURED_BYTES + length >= MEASURED_BYTES
            && self
                .1
                .spare_bytes()
                .is_some_and(|spare| spare < SPARE_BYTES_MIN + length)
        {
            return Err(file_error(io::ErrorKind::StorageFull.into()));
        }
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| file.write_all(bytes))
            .map_err(file_error)
    }

    /// Replaces the content of `bytes`. After an error it is empty.
    pub(super) fn read(&self, offset: u64, length: usize, bytes: &mut Vec<u8>) -> Result<()> {
        bytes.resize(length, 0);
        let (file, _) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let read = file
            .seek(SeekFrom::Start(offset))
            .and_then(|_| file.read_exact(bytes));
        read.inspect_err(|_| bytes.clear()).map_err(file_error)
    }
}
