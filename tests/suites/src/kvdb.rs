//! Parity's `KeyValueDB` on Flotilla, with one map per column. Copy this file; it needs the crates `flotilla-db` and `kvdb`.

use std::io;
use std::sync::Mutex;

use flotilla::{Db, Map, RowsMut};
use kvdb::{DBKeyValue, DBOp, DBTransaction, DBValue, IoStats, IoStatsKind, KeyValueDB};

type Column = RowsMut<'static, Vec<u8>, Vec<u8>>;

/// A fixed number of columns in one keyspace.
pub struct Columns {
    db: Db,
    columns: Vec<Column>,
    /// The counts since the opening, and those since the previous report.
    stats: Mutex<[IoStats; 2]>,
}

impl Columns {
    /// Opens the maps `column 0`, `column 1` and so on.
    pub fn open(db: Db, count: u32) -> io::Result<Self> {
        let columns = (0..count).map(|column| db.map(Map::new(&name(column))));
        let columns = columns.collect::<Result<_, _>>();
        Ok(Self {
            columns: columns?,
            db,
            stats: Mutex::new([IoStats::empty(), IoStats::empty()]),
        })
    }

    fn column(&self, column: u32) -> io::Result<&Column> {
        let missing = || io::Error::other(format!("there is no column {column}"));
        self.columns.get(column as usize).ok_or_else(missing)
    }

    fn count(&self, add: impl Fn(&mut IoStats)) {
        let mut stats = self.stats.lock().expect("counting does not panic");
        stats.iter_mut().for_each(add);
    }
}

fn name(column: u32) -> String {
    format!("column {column}")
}

impl KeyValueDB for Columns {
    fn get(&self, column: u32, key: &[u8]) -> io::Result<Option<DBValue>> {
        let value = self.column(column)?.get(key)?;
        self.count(|stats| {
            stats.reads += 1;
            stats.bytes_read += (key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
        });
        Ok(value)
    }

    fn get_by_prefix(&self, column: u32, prefix: &[u8]) -> io::Result<Option<DBValue>> {
        let first = self.iter_with_prefix(column, prefix).next().transpose()?;
        Ok(first.map(|(_, value)| value))
    }

    fn write(&self, transaction: DBTransaction) -> io::Result<()> {
        let mut bytes = 0;
        for op in &transaction.ops {
            self.column(op.col())?;
            bytes += op.key().len();
            if let DBOp::Insert { value, .. } = op {
                bytes += value.len();
            }
        }
        let written = self.db.update(|txn| {
            transaction.ops.iter().try_for_each(|op| {
                let (column, key) = (txn.map(<Map>::new(&name(op.col())))?, op.key());
                match op {
                    DBOp::Insert { value, .. } => column.put(key, value),
                    DBOp::Delete { .. } => column.delete(key),
                    DBOp::DeletePrefix { .. } => column.delete_prefix(key),
                }
            })
        });
        written?;
        self.count(|stats| {
            stats.transactions += 1;
            stats.writes += transaction.ops.len() as u64;
            stats.bytes_written += bytes as u64;
        });
        Ok(())
    }

    fn iter<'a>(&'a self, column: u32) -> Box<dyn Iterator<Item = io::Result<DBKeyValue>> + 'a> {
        self.iter_with_prefix(column, &[])
    }

    fn iter_with_prefix<'a>(
        &'a self,
        column: u32,
        prefix: &'a [u8],
    ) -> Box<dyn Iterator<Item = io::Result<DBKeyValue>> + 'a> {
        match self.column(column) {
            Ok(column) => Box::new(column.prefix(prefix).map(|row| {
                let (key, value) = row?;
                Ok((key.into(), value))
            })),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn io_stats(&self, kind: IoStatsKind) -> IoStats {
        let mut stats = self.stats.lock().expect("counting does not panic");
        let stats = match kind {
            IoStatsKind::Overall => stats[0].clone(),
            IoStatsKind::SincePrevious => std::mem::replace(&mut stats[1], IoStats::empty()),
        };
        IoStats {
            span: stats.started.elapsed(),
            ..stats
        }
    }
}
