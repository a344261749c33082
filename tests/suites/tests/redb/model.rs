//! The side of redb, and the random choices of a run.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use fastrand::Rng;
use flotilla::Bytes;
use redb::backends::InMemoryBackend;
use redb::{
    Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, Table, TableDefinition,
    TableHandle, WriteTransaction,
};

use crate::keys::Key;

/// Values are slices of so many random bytes.
const POOL_BYTES: usize = 6 << 20;
/// A failure prints so many of the last calls.
const PRINTED_CALLS: usize = 100;

/// A value that prints briefly.
#[derive(Clone, PartialEq)]
pub struct Value(pub Bytes);

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = &self.0[..self.0.len().min(4)];
        write!(f, "<{} bytes {start:02x?}>", self.0.len())
    }
}

impl From<redb::AccessGuard<'_, &'static [u8]>> for Value {
    fn from(value: redb::AccessGuard<'_, &'static [u8]>) -> Self {
        Self(Bytes::copy_from_slice(value.value()))
    }
}

pub struct Dice {
    pub rng: Rng,
    /// How many more bytes may go into long values.
    pub long_bytes: usize,
    pool: Bytes,
    calls: Vec<String>,
}

impl Dice {
    pub fn new(seed: u64) -> Self {
        let (mut rng, mut pool) = (Rng::with_seed(seed), vec![0; POOL_BYTES]);
        rng.fill(&mut pool);
        Self {
            rng,
            long_bytes: 0,
            pool: pool.into(),
            calls: Vec::new(),
        }
    }

    pub fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    pub fn value(&mut self) -> Value {
        let len = match self.rng.u8(..100) {
            0 if self.long_bytes > 5 << 20 => self.rng.usize(3 << 20..5 << 20),
            0..50 if self.long_bytes > 0 => self.rng.usize(..1 << 20),
            0..90 => self.rng.usize(..20),
            _ => self.rng.usize(..5_000),
        };
        self.long_bytes = self.long_bytes.saturating_sub(len);
        let start = self.rng.usize(..POOL_BYTES - len);
        Value(self.pool.slice(start..start + len))
    }

    pub fn note(&mut self, call: impl Into<String>) {
        self.calls.push(call.into());
    }
}

impl Drop for Dice {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let skipped = self.calls.len().saturating_sub(PRINTED_CALLS);
            eprintln!(
                "after {skipped} calls:\n{}",
                self.calls[skipped..].join("\n")
            );
        }
    }
}

pub type TheirTable<'t, K> = Table<'t, <K as Key>::Redb, &'static [u8]>;
type Write = Rc<dyn Fn(&WriteTransaction)>;

/// A write transaction of redb. Its savepoints cannot follow a write, so a rollback repeats the earlier writes in a new transaction.
pub struct Model {
    db: Rc<Database>,
    txn: WriteTransaction,
    writes: RefCell<Vec<Write>>,
}

pub fn database() -> Rc<Database> {
    let db = Database::builder().create_with_backend(InMemoryBackend::new());
    Rc::new(db.unwrap())
}

/// A map that does not exist reads as empty, and only a put creates it. redb creates a table when it is opened, so the calls on such a map
/// go to a second table, which stays empty.
fn table_name(map: &str, exists: bool) -> String {
    format!("{}{map}", if exists { "map " } else { "empty " })
}

pub fn map_names(tables: impl Iterator<Item = impl TableHandle>) -> Vec<String> {
    let names = tables.filter_map(|table| table.name().strip_prefix("map ").map(String::from));
    names.collect()
}

fn exists(txn: &WriteTransaction, map: &str) -> bool {
    let names = map_names(txn.list_tables().unwrap());
    names.iter().any(|name| name == map)
}

fn open<'t, K: Key>(txn: &'t WriteTransaction, map: &str, creates: bool) -> TheirTable<'t, K> {
    let name = table_name(map, creates || exists(txn, map));
    txn.open_table(TableDefinition::new(&name)).unwrap()
}

pub fn open_read<K: Key>(
    txn: &ReadTransaction,
    map: &str,
) -> ReadOnlyTable<K::Redb, &'static [u8]> {
    let open = |exists| txn.open_table(TableDefinition::new(&table_name(map, exists)));
    open(true).or_else(|_| open(false)).unwrap()
}

impl Model {
    pub fn begin(db: &Rc<Database>) -> Self {
        Self {
            db: Rc::clone(db),
            txn: db.begin_write().unwrap(),
            writes: RefCell::default(),
        }
    }

    pub fn maps(&self) -> Vec<String> {
        map_names(self.txn.list_tables().unwrap())
    }

    pub fn exists(&self, map: &str) -> bool {
        exists(&self.txn, map)
    }

    pub fn table<K: Key>(&self, map: &str) -> TheirTable<'_, K> {
        open::<K>(&self.txn, map, false)
    }

    fn record<T>(&self, write: impl Fn(&WriteTransaction) -> T + 'static) -> T {
        let answer = write(&self.txn);
        let repeat = Rc::new(move |txn: &WriteTransaction| drop(write(txn)));
        self.writes.borrow_mut().push(repeat);
        answer
    }

    pub fn write<K: Key, T>(
        &self,
        map: &'static str,
        creates: bool,
        write: impl Fn(&mut TheirTable<'_, K>) -> T + 'static,
    ) -> T {
        self.record(move |txn| write(&mut open::<K>(txn, map, creates)))
    }

    pub fn drop_map(&self, map: &str) -> bool {
        let name = table_name(map, true);
        self.record(move |txn| {
            let table = TableDefinition::<(), ()>::new(&name);
            txn.delete_table(table).unwrap()
        })
    }

    pub fn savepoint(&self) -> usize {
        self.writes.borrow().len()
    }

    pub fn roll_back_to(self, savepoint: usize) -> Self {
        self.txn.abort().unwrap();
        let (mut model, mut writes) = (Self::begin(&self.db), self.writes.into_inner());
        writes.truncate(savepoint);
        writes.iter().for_each(|write| write(&model.txn));
        model.writes = writes.into();
        model
    }

    /// Returns a read transaction of the new state.
    pub fn commit(self) -> ReadTransaction {
        self.txn.commit().unwrap();
        self.db.begin_read().unwrap()
    }
}
