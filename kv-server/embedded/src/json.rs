//! Tables of values that serde knows, as JSON: a database shows them to `etcdctl` as text.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Db, Error, ErrorKind, Result, prefix};

/// The types that keys of a [`Table`] can have: `u64`, `i64`, `String`, and pairs of them. In the database they have the same order.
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
        let digits = bytes.split_off(..DIGITS)?;
        std::str::from_utf8(digits).ok()?.parse().ok()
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
        let text = std::str::from_utf8(bytes.split_off(..DIGITS)?).ok()?;
        match text.strip_prefix('-') {
            Some(above) => above.parse::<Self>().ok()?.checked_add(Self::MIN),
            None => text.parse().ok(),
        }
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
            return Self::from_utf8(std::mem::take(bytes).to_vec()).ok();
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
    prefix: Vec<u8>,
    types: PhantomData<fn(K) -> V>,
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.prefix.escape_ascii())
    }
}

impl Db {
    /// A table: all keys that begin with `name/`. A transaction or a batch can write to several of them by [`Table::key`] and
    /// [`Table::value`].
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
        let mut out = self.prefix.clone();
        key.write(&mut out, true);
        out.into()
    }

    /// The value as the database has it.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for one that JSON does not have.
    pub fn value(&self, value: &V) -> Result<Bytes> {
        let json = serde_json::to_vec(value);
        let json = json.map_err(|error| self.wrong(&error))?;
        // JSON has no NaN, for one: `null` takes its place, which is no number again.
        self.read(&json)?;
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
    /// As for [`Table::value`] and [`Db::put`].
    pub fn put(&self, key: &K, value: &V) -> Result<i64> {
        self.db.put(self.key(key), self.value(value)?)
    }

    /// Deletes a key. Says whether there was one.
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn delete(&self, key: &K) -> Result<bool> {
        self.db.delete(self.key(key))
    }

    /// All of it, in the order of the keys, as of this moment.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + Send + use<'_, K, V> {
        self.db.range(prefix(&self.prefix)).map(|entry| {
            let entry = entry?;
            let mut key = &entry.key[self.prefix.len()..];
            let key = K::read(&mut key, true).filter(|_| key.is_empty());
            let wrong = || {
                let text = format!(
                    "{} is not a valid key for this table",
                    entry.key.escape_ascii()
                );
                Error::new(ErrorKind::Invalid, text)
            };
            Ok((key.ok_or_else(wrong)?, self.read(&entry.value)?))
        })
    }

    fn read(&self, json: &[u8]) -> Result<V> {
        serde_json::from_slice(json).map_err(|error| self.wrong(&error))
    }

    fn wrong(&self, error: &serde_json::Error) -> Error {
        let text = format!("invalid value for {}: {error}", self.prefix.escape_ascii());
        Error::new(ErrorKind::Invalid, text)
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
