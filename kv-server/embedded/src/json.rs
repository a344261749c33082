//! Tables of values that serde knows, as JSON: a database shows them to `etcdctl` as text.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Codec, Db, Entry, Error, ErrorKind, Json, KeyRange, Keys, Result, Txn, prefix};

/// The types that keys of a [`Table`] can have: `u64`, `i64`, `String`, and pairs of them. In the database they have the same order.
///
/// Your own implementation must keep these rules:
///
/// - `read` takes exactly the bytes that `write` has added, and returns the same key. Unless `is_last` is set, those bytes must show where
///   they end: by a fixed length, or by a terminator.
/// - The bytes sort like the keys.
/// - **A key that follows a `String` must not start with the byte `0xFF`,** which would continue that string. So write a constant byte
///   before a binary id such as a UUID, or write the id as hexadecimal text.
///
/// If an id of a fixed length breaks the last rule, `get`, `put` and `delete` still work, but iterators return an error for its row. If its
/// length varies, two keys can have the same bytes.
pub trait Key: Sized {
    /// Writes the key behind what is there. `is_last` says that nothing follows.
    fn write(&self, out: &mut Vec<u8>, is_last: bool);

    /// Takes a key off the front; none when there is no such key.
    fn read(bytes: &mut &[u8], is_last: bool) -> Option<Self>;
}

/// Digits of the largest number: all numbers have as many, so that their order is that of their text.
const DIGITS: usize = 20;
/// Ends a string that something follows. One within the string is written twice as long.
const END: u8 = 0;
const ESCAPED: u8 = u8::MAX;

impl Key for u64 {
    fn write(&self, out: &mut Vec<u8>, _: bool) {
        out.extend(format!("{self:020}").bytes());
    }

    fn read(bytes: &mut &[u8], _: bool) -> Option<Self> {
        let (digits, rest) = bytes.split_at_checked(DIGITS)?;
        let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
        *bytes = rest;
        Some(number)
    }
}

impl Key for i64 {
    /// A negative number begins with `-`, which comes before all digits, and counts from the lowest one up.
    fn write(&self, out: &mut Vec<u8>, _: bool) {
        let text = match self {
            0.. => format!("{self:020}"),
            _ => format!("-{:019}", self.wrapping_sub(Self::MIN)),
        };
        out.extend(text.bytes());
    }

    fn read(bytes: &mut &[u8], _: bool) -> Option<Self> {
        let (digits, rest) = bytes.split_at_checked(DIGITS)?;
        let text = std::str::from_utf8(digits).ok()?;
        let number = match text.strip_prefix('-') {
            Some(above) => above.parse::<Self>().ok()?.checked_add(Self::MIN)?,
            None => text.parse().ok()?,
        };
        *bytes = rest;
        Some(number)
    }
}

impl Key for String {
    fn write(&self, out: &mut Vec<u8>, is_last: bool) {
        if is_last {
            return out.extend(self.bytes());
        }
        for byte in self.bytes() {
            out.push(byte);
            if byte == END {
                out.push(ESCAPED);
            }
        }
        out.push(END);
    }

    fn read(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
        if is_last {
            let text = Self::from_utf8(bytes.to_vec()).ok()?;
            *bytes = &[];
            return Some(text);
        }
        let mut text = Vec::new();
        loop {
            let byte = *bytes.split_off_first()?;
            if byte == END && bytes.split_off_first_if(ESCAPED).is_none() {
                return Self::from_utf8(text).ok();
            }
            text.push(byte);
        }
    }
}

/// Takes a byte off the front if it is this one.
trait SplitIf {
    fn split_off_first_if(&mut self, wanted: u8) -> Option<u8>;
}

impl SplitIf for &[u8] {
    fn split_off_first_if(&mut self, wanted: u8) -> Option<u8> {
        let rest = self.strip_prefix(&[wanted])?;
        *self = rest;
        Some(wanted)
    }
}

impl<A: Key, B: Key> Key for (A, B) {
    fn write(&self, out: &mut Vec<u8>, is_last: bool) {
        self.0.write(out, false);
        self.1.write(out, is_last);
    }

    fn read(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
        Some((A::read(bytes, false)?, B::read(bytes, is_last)?))
    }
}

/// Values of one type under keys of one type, below a name: see [`Db::table`].
pub struct Table<K, V> {
    db: Db,
    prefix: Bytes,
    types: PhantomData<fn(K) -> V>,
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        Self {
            db: self.db.clone(),
            prefix: self.prefix.clone(),
            types: PhantomData,
        }
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.prefix.escape_ascii())
    }
}

impl Db {
    /// A table of JSON values. Use [`Db::map`] instead: a later release may remove tables, and the changelog shows how to move one into a map.
    ///
    /// It has all keys that begin with `name/`. A transaction uses tables through [`Txn::table`], and a batch through [`Table::key`]
    /// and [`Table::value`].
    ///
    /// The rows of `jobs/failed` would lie inside the table `jobs`. So a table with `/` in its name accepts puts only if it comes from
    /// [`Db::raw`]. Choose a name such as `jobs.failed`.
    /// [`Table::iter`] returns an error for each row whose key is not of the table's type. [`Table::range`] and transactions skip such a row
    /// if its key continues with text and another `/`.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Debug, PartialEq, Serialize, Deserialize)]
    /// struct Boat {
    ///     name: String,
    ///     seats: u32,
    /// }
    ///
    /// let db = flotilla::Db::open(dir.path())?;
    /// let boats = db.table::<u64, Boat>("boats");
    /// boats.put(&7, &Boat { name: "Anna".into(), seats: 4 })?;
    /// assert_eq!(boats.get(&7)?.map(|boat| boat.seats), Some(4));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn table<K: Key, V: Serialize + DeserializeOwned>(&self, name: &str) -> Table<K, V> {
        Table {
            db: self.clone(),
            prefix: format!("{name}/").into(),
            types: PhantomData,
        }
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// The key as the database has it.
    #[must_use]
    pub fn key(&self, key: &K) -> Bytes {
        let mut out = self.prefix.to_vec();
        key.write(&mut out, true);
        out.into()
    }

    /// The value as the database has it.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for one that would not read back as it is, such as NaN, an infinity, `Some(None)`, or a variant of an
    /// untagged enum that another variant also matches.
    pub fn value(&self, value: &V) -> Result<Bytes> {
        let mut json = Vec::new();
        Json::encode(value, &mut json).map_err(|error| self.wrong(&error))?;
        Ok(json.into())
    }

    /// The value of a key.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] when it is no such value, and as for [`Db::get`].
    pub fn get(&self, key: &K) -> Result<Option<V>> {
        let json = self.db.get(self.key(key))?;
        json.map(|json| self.read(&json)).transpose()
    }

    /// Writes a key. Gives the revision that this made.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a table with `/` in its name; and as for [`Table::value`] and [`Db::put`].
    pub fn put(&self, key: &K, value: &V) -> Result<i64> {
        self.check_name()?;
        self.db.put(self.key(key), self.value(value)?)
    }

    /// Refuses a table that would lie inside another one.
    fn check_name(&self) -> Result<()> {
        let name = &self.prefix[..self.prefix.len() - 1];
        if !name.contains(&b'/') || self.db.is_raw() {
            return Ok(());
        }
        let text = format!(
            "the table \"{}\" would share its keys with the table before its `/`; choose a name without `/`, or keep this one with \
             `db.raw().table(..)`",
            name.escape_ascii()
        );
        Err(Error::new(ErrorKind::Invalid, text))
    }

    /// Deletes a key. Says whether there was one.
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn delete(&self, key: &K) -> Result<bool> {
        self.db.delete(self.key(key))
    }

    /// All of it, in the order of the keys, as of this moment. A row whose key is not a `K` gives [`ErrorKind::Invalid`].
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + Send + use<'_, K, V> {
        self.db.range(prefix(&self.prefix)).map(|entry| {
            let entry = entry?;
            let row = self.row(&entry)?;
            row.ok_or_else(|| invalid_key(&entry))
        })
    }

    /// The rows of a range of keys, in their order, as of this moment. Unlike [`Table::iter`], it skips a row whose key is not a `K` and has
    /// another `/`, such as a row of `jobs/failed` in `jobs`.
    ///
    /// ```
    /// let squares = flotilla::Db::temporary()?.table::<u64, u64>("squares");
    /// for n in 8..12 {
    ///     squares.put(&n, &(n * n))?;
    /// }
    /// let rows: Vec<_> = squares.range(9..=10).collect::<Result<_, _>>()?;
    /// assert_eq!(rows, [(9, 81), (10, 100)]);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn range<R: RangeBounds<K>>(
        &self,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + Send + use<K, V, R> {
        let table = self.clone();
        let entries = self.db.range(self.keys(&keys));
        entries.filter_map(move |entry| entry.and_then(|entry| table.row(&entry)).transpose())
    }

    fn keys(&self, keys: &impl RangeBounds<K>) -> Keys {
        let stored = |bound: Bound<&K>| bound.map(|key| self.key(key));
        let keys = (stored(keys.start_bound()), stored(keys.end_bound())).keys();
        let all = prefix(&self.prefix);
        Keys::new(keys.from.max(all.from), keys.to.or(all.to))
    }

    /// None for a row of a table whose name continues this one's, such as `jobs/failed` for `jobs`.
    fn row(&self, entry: &Entry) -> Result<Option<(K, V)>> {
        let stored = &entry.key[self.prefix.len()..];
        let mut rest = stored;
        if let Some(key) = K::read(&mut rest, true).filter(|_| rest.is_empty()) {
            return Ok(Some((key, self.read(&entry.value)?)));
        }
        // A string may have taken the start of the next part for an escaped zero. The row would then belong to this table.
        let taken = &stored[..stored.len().saturating_sub(rest.len())];
        if taken.windows(2).any(|pair| pair == [END, ESCAPED]) {
            let hint = "the part after a string starts with 0xFF: see `flotilla::Key`; `get` and `delete` still reach the row";
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("{}, perhaps because {hint}", invalid_key(entry)),
            ));
        }
        let slash = stored.iter().position(|byte| *byte == b'/');
        match slash.is_some_and(|at| std::str::from_utf8(&stored[..at]).is_ok()) {
            true => Ok(None),
            false => Err(invalid_key(entry)),
        }
    }

    fn read(&self, json: &[u8]) -> Result<V> {
        serde_json::from_slice(json).map_err(|error| self.wrong(&error))
    }

    fn wrong(&self, error: &dyn fmt::Display) -> Error {
        let text = format!("invalid value for {}: {error}", self.prefix.escape_ascii());
        Error::new(ErrorKind::Invalid, text)
    }
}

fn invalid_key(entry: &Entry) -> Error {
    let key = entry.key.escape_ascii();
    let text = format!("{key} is not a valid key for this table");
    Error::new(ErrorKind::Invalid, text)
}

impl Txn {
    /// Reads and writes a table as part of this transaction.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// let (todo, done) = (db.table::<u64, String>("todo"), db.table::<u64, String>("done"));
    /// todo.put(&1, &"sail".to_owned())?;
    /// db.transact(|txn| {
    ///     if let Some((id, job)) = txn.table(&todo).iter().next().transpose()? {
    ///         txn.table(&todo).delete(&id)?;
    ///         txn.table(&done).put(&id, &job)?;
    ///     }
    ///     Ok(())
    /// })?;
    /// assert_eq!(done.get(&1)?.as_deref(), Some("sail"));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn table<'a, K, V>(&'a mut self, table: &'a Table<K, V>) -> TxnTable<'a, K, V> {
        TxnTable { txn: self, table }
    }
}

/// A [`Table`] as a transaction sees it: see [`Txn::table`]. Every call fails with [`ErrorKind::Invalid`] if the table belongs to another
/// keyspace than the transaction.
pub struct TxnTable<'a, K, V> {
    txn: &'a mut Txn,
    table: &'a Table<K, V>,
}

impl<K, V> fmt::Debug for TxnTable<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Txn{:?}", self.table)
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> TxnTable<'_, K, V> {
    /// The value of a key.
    ///
    /// # Errors
    /// As for [`Table::get`].
    pub fn get(&self, key: &K) -> Result<Option<V>> {
        self.check()?;
        let json = self.txn.get(self.table.key(key))?;
        json.map(|json| self.table.read(&json)).transpose()
    }

    /// Writes a key.
    ///
    /// # Errors
    /// As for [`Table::put`].
    pub fn put(&mut self, key: &K, value: &V) -> Result<()> {
        self.check()?;
        self.table.check_name()?;
        self.txn.put(self.table.key(key), self.table.value(value)?);
        Ok(())
    }

    /// Deletes a key, which need not exist.
    ///
    /// # Errors
    /// Only for a table of another keyspace.
    pub fn delete(&mut self, key: &K) -> Result<()> {
        self.check()?;
        self.txn.delete(self.table.key(key));
        Ok(())
    }

    /// All rows, in the order of the keys. It skips the same rows as [`Table::range`].
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + Send + use<K, V> {
        self.range(..)
    }

    /// The rows of a range of keys, as for [`Txn::range`]. The iterator does not borrow the transaction, and does not see its later writes.
    pub fn range<R: RangeBounds<K>>(
        &self,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + Send + use<K, V, R> {
        let (table, refusal) = (self.table.clone(), self.check().err());
        let entries = refusal.is_none().then(|| self.txn.range(table.keys(&keys)));
        let entries = entries.into_iter().flatten().chain(refusal.map(Err));
        entries.filter_map(move |entry| entry.and_then(|entry| table.row(&entry)).transpose())
    }

    fn check(&self) -> Result<()> {
        if self.txn.db().keyspace_parts().id == self.table.db.keyspace_parts().id {
            return Ok(());
        }
        let text = format!(
            "{:?} belongs to another keyspace than the transaction; get both from the same `Db`",
            self.table
        );
        Err(Error::new(ErrorKind::Invalid, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written<K: Key>(key: &K) -> Vec<u8> {
        let mut out = Vec::new();
        key.write(&mut out, true);
        out
    }

    fn check<K: Key + Ord + fmt::Debug>(mut keys: Vec<K>) {
        keys.sort();
        for pair in keys.windows(2) {
            assert!(written(&pair[0]) < written(&pair[1]), "{pair:?}");
        }
        for key in &keys {
            let bytes = written(key);
            let mut rest = &bytes[..];
            assert_eq!(K::read(&mut rest, true).as_ref(), Some(key));
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn keys_have_their_order_and_read_back() {
        check(vec![0, 1, 9, 10, u64::MAX]);
        check(vec![i64::MIN, i64::MIN + 1, -10, -9, -1, 0, 1, i64::MAX]);
        let strings = ["", "a", "a\0", "a\0b", "a\u{1}", "ab", "b"].map(str::to_owned);
        check(strings.to_vec());
        let pairs = strings
            .iter()
            .flat_map(|a| strings.iter().map(|b| (a.clone(), b.clone())));
        check(pairs.collect());
        check(vec![
            (("a".to_owned(), -1_i64), 7_u64),
            (("a".to_owned(), 3), 0),
            (("".to_owned(), 3), 0),
        ]);
    }

    #[test]
    fn value_that_cannot_be_read_back_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let table = Db::open(dir.path()).unwrap().table::<u64, f64>("floats");
        assert_eq!(
            table.put(&1, &f64::NAN).unwrap_err().kind(),
            ErrorKind::Invalid
        );
        table.put(&1, &0.5).unwrap();
        assert_eq!(table.get(&1).unwrap(), Some(0.5));
    }

    #[test]
    fn what_is_no_key_is_refused() {
        assert_eq!(u64::read(&mut &b"12"[..], true), None);
        assert_eq!(i64::read(&mut &b"-x"[..], true), None);
        assert_eq!(String::read(&mut &b"a"[..], false), None);
        assert_eq!(String::read(&mut &b"\xff"[..], true), None);
    }
}
