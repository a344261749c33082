//! The adapter for the system's RocksDB. The declarations follow `rocksdb/c.h` of version 7.8.
//!
//! It has Bloom filters of 10 bits per key and dynamic level sizes. Its indexes and filters stay in memory outside the block cache.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::{null, null_mut};

use benches::compare::Failure;

use super::{Change, Mode, Store, Tally, digest, write_buffer_bytes};

type Handle = *mut c_void;
type ErrorOut = *mut *mut c_char;

const NO_COMPRESSION: c_int = 0;
const LZ4: c_int = 4;

#[link(name = "rocksdb")]
unsafe extern "C" {
    fn rocksdb_free(memory: *mut c_void);
    fn rocksdb_cache_create_lru(bytes: usize) -> Handle;
    fn rocksdb_cache_destroy(cache: Handle);
    fn rocksdb_filterpolicy_create_bloom_full(bits_per_key: f64) -> Handle;
    fn rocksdb_block_based_options_create() -> Handle;
    fn rocksdb_block_based_options_set_block_cache(table: Handle, cache: Handle);
    fn rocksdb_block_based_options_set_filter_policy(table: Handle, filter: Handle);
    fn rocksdb_block_based_options_destroy(table: Handle);
    fn rocksdb_options_create() -> Handle;
    fn rocksdb_options_set_block_based_table_factory(options: Handle, table: Handle);
    fn rocksdb_options_set_create_if_missing(options: Handle, on: u8);
    fn rocksdb_options_set_compression(options: Handle, kind: c_int);
    fn rocksdb_options_set_write_buffer_size(options: Handle, bytes: usize);
    fn rocksdb_options_set_level_compaction_dynamic_level_bytes(options: Handle, on: u8);
    fn rocksdb_options_destroy(options: Handle);
    fn rocksdb_readoptions_create() -> Handle;
    fn rocksdb_readoptions_destroy(options: Handle);
    fn rocksdb_writeoptions_create() -> Handle;
    fn rocksdb_writeoptions_set_sync(options: Handle, on: u8);
    fn rocksdb_writeoptions_destroy(options: Handle);
    fn rocksdb_open(options: Handle, path: *const c_char, error: ErrorOut) -> Handle;
    fn rocksdb_close(db: Handle);
    fn rocksdb_writebatch_create() -> Handle;
    fn rocksdb_writebatch_put(
        batch: Handle,
        key: *const u8,
        len: usize,
        value: *const u8,
        value_len: usize,
    );
    fn rocksdb_writebatch_delete(batch: Handle, key: *const u8, len: usize);
    fn rocksdb_writebatch_destroy(batch: Handle);
    fn rocksdb_write(db: Handle, options: Handle, batch: Handle, error: ErrorOut);
    fn rocksdb_get_pinned(
        db: Handle,
        options: Handle,
        key: *const u8,
        len: usize,
        error: ErrorOut,
    ) -> Handle;
    fn rocksdb_pinnableslice_value(pinned: Handle, len: *mut usize) -> *const u8;
    fn rocksdb_pinnableslice_destroy(pinned: Handle);
    fn rocksdb_create_iterator(db: Handle, options: Handle) -> Handle;
    fn rocksdb_iter_seek(iter: Handle, key: *const u8, len: usize);
    fn rocksdb_iter_valid(iter: Handle) -> u8;
    fn rocksdb_iter_next(iter: Handle);
    fn rocksdb_iter_key(iter: Handle, len: *mut usize) -> *const u8;
    fn rocksdb_iter_value(iter: Handle, len: *mut usize) -> *const u8;
    fn rocksdb_iter_get_error(iter: Handle, error: ErrorOut);
    fn rocksdb_iter_destroy(iter: Handle);
    fn rocksdb_compact_range(
        db: Handle,
        from: *const u8,
        from_len: usize,
        to: *const u8,
        to_len: usize,
    );
}

/// # Safety
/// `error` must be null or a message from RocksDB, which this call frees.
unsafe fn check(error: *mut c_char) -> Result<(), Failure> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: the message is a terminated string that the caller owns. It is copied before it is freed.
    unsafe {
        let text = format!("RocksDB: {}", CStr::from_ptr(error).to_string_lossy());
        rocksdb_free(error.cast());
        Err(text.into())
    }
}

/// # Safety
/// `owner` must be valid for `get`, and must not be moved or destroyed while the slice is used.
unsafe fn bytes<'a>(
    owner: Handle,
    get: unsafe extern "C" fn(Handle, *mut usize) -> *const u8,
) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: `get` returns `len` bytes that `owner` keeps alive.
    unsafe {
        let data = get(owner, &mut len);
        std::slice::from_raw_parts(data, len)
    }
}

pub(super) struct RocksDb {
    db: Handle,
    read: Handle,
    write: Handle,
}

// SAFETY: a RocksDB database is thread-safe, and the options do not change after `open`.
unsafe impl Send for RocksDb {}
// SAFETY: as above.
unsafe impl Sync for RocksDb {}

impl RocksDb {
    pub(super) fn open(dir: &Path, memory: u64, mode: Mode) -> Result<Self, Failure> {
        let path = CString::new(dir.as_os_str().as_bytes())?;
        let mut error = null_mut();
        // SAFETY: each handle is used between its creation and its destruction. The table options take over the filter. The
        // database keeps its own copy of the options and its own reference to the cache.
        unsafe {
            let cache = rocksdb_cache_create_lru(memory as usize);
            let filter = rocksdb_filterpolicy_create_bloom_full(10.0);
            let table = rocksdb_block_based_options_create();
            rocksdb_block_based_options_set_block_cache(table, cache);
            rocksdb_block_based_options_set_filter_policy(table, filter);
            let options = rocksdb_options_create();
            rocksdb_options_set_block_based_table_factory(options, table);
            rocksdb_options_set_create_if_missing(options, 1);
            rocksdb_options_set_compression(
                options,
                if mode == Mode::Compressed {
                    LZ4
                } else {
                    NO_COMPRESSION
                },
            );
            rocksdb_options_set_write_buffer_size(options, write_buffer_bytes(memory) as usize);
            rocksdb_options_set_level_compaction_dynamic_level_bytes(options, 1);
            let db = rocksdb_open(options, path.as_ptr(), &mut error);
            rocksdb_options_destroy(options);
            rocksdb_block_based_options_destroy(table);
            rocksdb_cache_destroy(cache);
            check(error)?;
            let (read, write) = (rocksdb_readoptions_create(), rocksdb_writeoptions_create());
            rocksdb_writeoptions_set_sync(write, (mode != Mode::Unsynced).into());
            Ok(Self { db, read, write })
        }
    }
}

impl RocksDb {
    fn get_with<T>(&self, key: &[u8], see: fn(&[u8]) -> T) -> Result<Option<T>, Failure> {
        let mut error = null_mut();
        // SAFETY: the database is open, and the value is read before it is unpinned.
        unsafe {
            let pinned =
                rocksdb_get_pinned(self.db, self.read, key.as_ptr(), key.len(), &mut error);
            if pinned.is_null() {
                return check(error).map(|()| None);
            }
            let found = see(bytes(pinned, rocksdb_pinnableslice_value));
            rocksdb_pinnableslice_destroy(pinned);
            Ok(Some(found))
        }
    }
}

impl Drop for RocksDb {
    fn drop(&mut self) {
        // SAFETY: no iterator or pinned value outlives the method that created it, and the handles are not used again.
        unsafe {
            rocksdb_close(self.db);
            rocksdb_readoptions_destroy(self.read);
            rocksdb_writeoptions_destroy(self.write);
        }
    }
}

impl Store for RocksDb {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut error = null_mut();
        // SAFETY: the database is open. The batch copies the keys and values, and is destroyed once.
        unsafe {
            let batch = rocksdb_writebatch_create();
            for (key, value) in changes {
                let (key, len) = (key.as_ptr(), key.len());
                match value {
                    Some(value) => {
                        rocksdb_writebatch_put(batch, key, len, value.as_ptr(), value.len())
                    }
                    None => rocksdb_writebatch_delete(batch, key, len),
                }
            }
            rocksdb_write(self.db, self.write, batch, &mut error);
            rocksdb_writebatch_destroy(batch);
            check(error)
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        self.get_with(key, digest)
    }

    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.get_with(key, <[u8]>::to_vec)
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        let mut error = null_mut();
        // SAFETY: the database is open. An entry is read only while the iterator is valid, and before it moves.
        unsafe {
            let iter = rocksdb_create_iterator(self.db, self.read);
            rocksdb_iter_seek(iter, from.as_ptr(), from.len());
            while rocksdb_iter_valid(iter) != 0
                && tally.add(
                    bytes(iter, rocksdb_iter_key),
                    bytes(iter, rocksdb_iter_value),
                )
            {
                rocksdb_iter_next(iter);
            }
            rocksdb_iter_get_error(iter, &mut error);
            rocksdb_iter_destroy(iter);
            check(error)
        }
    }

    fn compact(&self) -> Result<(), Failure> {
        // SAFETY: the database is open. Null bounds select all keys.
        unsafe { rocksdb_compact_range(self.db, null(), 0, null(), 0) };
        Ok(())
    }
}
