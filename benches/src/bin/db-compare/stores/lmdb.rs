//! The adapter for the system's LMDB, with its default flags. The declarations follow `lmdb.h`.

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::marker::PhantomData;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::{null, null_mut};

use benches::compare::Failure;

use super::{Change, Store, Tally, digest};

type Handle = *mut c_void;

const MDB_RDONLY: c_uint = 0x20000;
const MDB_NOTFOUND: c_int = -30798;
const MDB_NEXT: c_uint = 8;
const MDB_SET_RANGE: c_uint = 17;

/// Address space only: the file grows with the data.
const MAP_BYTES: usize = 1 << 37;

/// `MDB_val`.
#[repr(C)]
struct Val {
    len: usize,
    data: *const u8,
}

#[link(name = "lmdb")]
unsafe extern "C" {
    fn mdb_strerror(code: c_int) -> *const c_char;
    fn mdb_env_create(env: *mut Handle) -> c_int;
    fn mdb_env_set_mapsize(env: Handle, bytes: usize) -> c_int;
    fn mdb_env_open(env: Handle, path: *const c_char, flags: c_uint, mode: c_uint) -> c_int;
    fn mdb_env_close(env: Handle);
    fn mdb_txn_begin(env: Handle, parent: Handle, flags: c_uint, txn: *mut Handle) -> c_int;
    fn mdb_txn_commit(txn: Handle) -> c_int;
    fn mdb_txn_abort(txn: Handle);
    fn mdb_dbi_open(txn: Handle, name: *const c_char, flags: c_uint, dbi: *mut c_uint) -> c_int;
    fn mdb_put(txn: Handle, dbi: c_uint, key: *mut Val, value: *mut Val, flags: c_uint) -> c_int;
    fn mdb_del(txn: Handle, dbi: c_uint, key: *mut Val, value: *mut Val) -> c_int;
    fn mdb_get(txn: Handle, dbi: c_uint, key: *mut Val, value: *mut Val) -> c_int;
    fn mdb_cursor_open(txn: Handle, dbi: c_uint, cursor: *mut Handle) -> c_int;
    fn mdb_cursor_get(cursor: Handle, key: *mut Val, value: *mut Val, op: c_uint) -> c_int;
    fn mdb_cursor_close(cursor: Handle);
}

impl Val {
    fn of(bytes: &[u8]) -> Self {
        Self {
            len: bytes.len(),
            data: bytes.as_ptr(),
        }
    }

    /// # Safety
    /// The transaction that returned these bytes must stay open while the slice is used.
    unsafe fn bytes(&self) -> &[u8] {
        // SAFETY: the caller keeps the page mapped and unchanged.
        unsafe { std::slice::from_raw_parts(self.data, self.len) }
    }
}

fn check(code: c_int) -> Result<(), Failure> {
    if code == 0 {
        return Ok(());
    }
    // SAFETY: LMDB returns a terminated string for every code.
    let text = unsafe { CStr::from_ptr(mdb_strerror(code)) };
    Err(format!("LMDB: {}", text.to_string_lossy()).into())
}

fn is_found(code: c_int) -> Result<bool, Failure> {
    match code {
        MDB_NOTFOUND => Ok(false),
        _ => check(code).map(|()| true),
    }
}

pub(super) struct Lmdb {
    env: Handle,
    dbi: c_uint,
}

// SAFETY: any thread may use an environment. Each transaction stays on the thread that started it.
unsafe impl Send for Lmdb {}
// SAFETY: as above; LMDB serialises the writers.
unsafe impl Sync for Lmdb {}

/// An open transaction. Dropping it aborts it.
struct Txn<'a>(Handle, PhantomData<&'a Lmdb>);

impl Txn<'_> {
    fn commit(self) -> Result<(), Failure> {
        let txn = std::mem::ManuallyDrop::new(self);
        // SAFETY: the transaction is open. The call frees it even if it fails, and `drop` does not run.
        check(unsafe { mdb_txn_commit(txn.0) })
    }
}

impl Drop for Txn<'_> {
    fn drop(&mut self) {
        // SAFETY: the transaction is open, and is not used again.
        unsafe { mdb_txn_abort(self.0) }
    }
}

impl Lmdb {
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        let path = CString::new(dir.as_os_str().as_bytes())?;
        let (mut env, mut dbi) = (null_mut(), 0);
        // SAFETY: the call only writes the new handle.
        check(unsafe { mdb_env_create(&mut env) })?;
        let mut db = Self { env, dbi };
        // SAFETY: the environment exists, and the path is a terminated string.
        unsafe {
            check(mdb_env_set_mapsize(env, MAP_BYTES))?;
            check(mdb_env_open(env, path.as_ptr(), 0, 0o600))?;
        }
        let txn = db.begin(0)?;
        // SAFETY: the transaction is open. A null name selects the unnamed database.
        check(unsafe { mdb_dbi_open(txn.0, null(), 0, &mut dbi) })?;
        txn.commit()?;
        db.dbi = dbi;
        Ok(db)
    }

    fn begin(&self, flags: c_uint) -> Result<Txn<'_>, Failure> {
        let mut txn = null_mut();
        // SAFETY: the environment is open, and no caller holds a second transaction on its thread.
        check(unsafe { mdb_txn_begin(self.env, null_mut(), flags, &mut txn) })?;
        Ok(Txn(txn, PhantomData))
    }
}

impl Drop for Lmdb {
    fn drop(&mut self) {
        // SAFETY: transactions borrow `self`, so none is open.
        unsafe { mdb_env_close(self.env) }
    }
}

impl Store for Lmdb {
    fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        let txn = self.begin(0)?;
        for (key, value) in changes {
            let mut key = Val::of(key);
            // SAFETY: the transaction is open. Without flags, LMDB only reads the key and the value, during the call.
            is_found(unsafe {
                match value {
                    Some(value) => mdb_put(txn.0, self.dbi, &mut key, &mut Val::of(value), 0),
                    None => mdb_del(txn.0, self.dbi, &mut key, null_mut()),
                }
            })?;
        }
        txn.commit()
    }

    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure> {
        let txn = self.begin(MDB_RDONLY)?;
        let (mut key, mut value) = (Val::of(key), Val::of(&[]));
        // SAFETY: the transaction stays open until the value has been read.
        unsafe {
            let is_found = is_found(mdb_get(txn.0, self.dbi, &mut key, &mut value))?;
            Ok(is_found.then(|| digest(value.bytes())))
        }
    }

    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        let txn = self.begin(MDB_RDONLY)?;
        let (mut key, mut value, mut cursor) = (Val::of(from), Val::of(&[]), null_mut());
        // SAFETY: the transaction outlives the cursor and the slices. The cursor is closed once.
        let code = unsafe {
            check(mdb_cursor_open(txn.0, self.dbi, &mut cursor))?;
            let mut code = mdb_cursor_get(cursor, &mut key, &mut value, MDB_SET_RANGE);
            while code == 0 && tally.add(key.bytes(), value.bytes()) {
                code = mdb_cursor_get(cursor, &mut key, &mut value, MDB_NEXT);
            }
            mdb_cursor_close(cursor);
            code
        };
        is_found(code).map(drop)
    }
}
