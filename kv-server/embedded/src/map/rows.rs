//! The typed calls of an open map.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{ControlFlow, Deref};
use std::time::SystemTime;

use bytes::Bytes;
use flotilla_keyspace::txn::Life;

use super::codec::{Codec, Encode, Ordered, Tuple, put_part};
use super::iter::{Iter, MapRange, decode, decode_row, in_map, keys_of};
use super::raw::{Raw, Scratch};
use crate::handle::name_of;
use crate::keys::{Keys, prefix};
use crate::lease::until;
use crate::{Batch, Entry, Lease, Result};

/// The rows of an open [`Map`](crate::Map), for reading. A map that does not exist reads as empty.
///
/// Its reads fail as [`Db::get`](crate::Db::get) does, and with [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a row that cannot be
/// decoded. The examples use this map:
///
/// ```
/// let db = flotilla::Db::in_memory()?;
/// let seats = db.map(flotilla::Map::<String, u32>::new("seats"))?;
/// seats.put("Anna", 4)?;
/// seats.put("Berta", 6)?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[doc(alias = "ReadableTable", alias = "ReadOnlyTable")]
pub struct Rows<'t, K = Bytes, V = Bytes> {
    pub(super) raw: Raw<'t>,
    types: PhantomData<fn() -> (K, V)>,
}

/// The rows of an open [`Map`](crate::Map), for reading and writing. It has all calls of [`Rows`], and its examples use the same map.
///
/// With a handle from [`Txn::map`](crate::Txn::map), writes are part of that transaction. With one from [`Db::map`](crate::Db::map), each
/// is atomic, and on disk when it returns. The first put creates the map.
///
/// Its writes fail as [`Db::put`](crate::Db::put) does, with [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a value that would not
/// read back, and with [`ErrorKind::Missing`](crate::ErrorKind::Missing) if the map was dropped since the handle saw it.
#[doc(alias = "Tree", alias = "Partition")]
pub struct RowsMut<'t, K = Bytes, V = Bytes>(pub(super) Rows<'t, K, V>);

impl<K, V> Clone for Rows<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.raw.clone())
    }
}

impl<K, V> Clone for RowsMut<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> fmt::Debug for Rows<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rows({:?})", name_of(&self.raw.handle.key))
    }
}

impl<K, V> fmt::Debug for RowsMut<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'t, K, V> Deref for RowsMut<'t, K, V> {
    type Target = Rows<'t, K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Starts a hidden part of an example with the map that [`Rows`] shows.
macro_rules! example {
    ($($line:literal),*) => {
        concat!(
            "\n```\n# let db = flotilla::Db::in_memory()?;\n# let seats = db.map(flotilla::Map::<String, u32>::new(\"seats\"))?;\n",
            "# seats.put(\"Anna\", 4)?;\n# seats.put(\"Berta\", 6)?;\n",
            $($line, "\n",)*
            "# Ok::<(), flotilla::Error>(())\n```"
        )
    };
}

impl<'t, K, V> Rows<'t, K, V> {
    pub(super) fn new(raw: Raw<'t>) -> Self {
        Self {
            raw,
            types: PhantomData,
        }
    }

    /// The stored key.
    #[inline]
    pub(super) fn key(&self, key: &impl Encode<K>) -> Result<Scratch> {
        let mut out = self.raw.scratch();
        let encoded = key.encode_into(&mut out.0);
        encoded.map_err(|error| in_map(&self.raw.handle, "cannot have this key", error))?;
        Ok(out)
    }

    /// The stored key followed by the value, and the length of the key.
    #[inline]
    fn row(&self, key: &impl Encode<K>, value: &impl Encode<V>) -> Result<(Scratch, usize)> {
        let mut out = self.key(key)?;
        let (key_len, encoded) = (out.0.len(), value.encode_into(&mut out.0));
        encoded.map_err(|error| in_map(&self.raw.handle, "cannot store this value", error))?;
        Ok((out, key_len))
    }
}

impl<K: Ordered, V: Codec> Rows<'_, K, V> {
    /// The value of a key.
    #[doc = example!(r#"assert_eq!(seats.get("Anna")?, Some(4));"#)]
    #[inline]
    pub fn get(&self, key: impl Encode<K>) -> Result<Option<V::Item>> {
        let value = self.raw.get(&self.key(&key)?.0)?;
        value
            .map(|value| decode::<V>(&self.raw.handle, value))
            .transpose()
    }

    /// Whether there is a row with this key.
    #[doc = example!(r#"assert!(!seats.contains("Clara")?);"#)]
    #[doc(alias = "contains_key")]
    pub fn contains(&self, key: impl Encode<K>) -> Result<bool> {
        Ok(self.raw.get(&self.key(&key)?.0)?.is_some())
    }

    /// A row as it is stored, with its revisions, and its lease or deadline.
    #[doc = example!(r#"assert_eq!(seats.entry("Anna")?.map(|entry| entry.version), Some(1));"#)]
    pub fn entry(&self, key: impl Encode<K>) -> Result<Option<Entry>> {
        let key = self.key(&key)?;
        Ok(self.raw.read(|source| source.entry(&key.0))?.flatten())
    }

    /// The number of rows. It takes time in proportion to them.
    #[doc = example!("assert_eq!(seats.len()?, 2);")]
    pub fn len(&self) -> Result<u64> {
        self.raw.len()
    }

    /// Whether it has no row.
    #[doc = example!("assert!(!seats.is_empty()?);")]
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.iter().keys().next().transpose()?.is_none())
    }

    /// The row with the lowest key.
    #[doc = example!(r#"assert_eq!(seats.first()?, Some(("Anna".into(), 4)));"#)]
    pub fn first(&self) -> Result<Option<(K::Item, V::Item)>> {
        self.iter().next().transpose()
    }

    /// The row with the highest key.
    #[doc = example!(r#"assert_eq!(seats.last()?, Some(("Berta".into(), 6)));"#)]
    pub fn last(&self) -> Result<Option<(K::Item, V::Item)>> {
        self.iter().next_back().transpose()
    }

    /// All rows.
    #[doc = example!("for row in seats.iter() {", "    let (boat, free) = row?;", r#"    println!("{boat} has {free}");"#, "}")]
    pub fn iter(&self) -> Iter<K, V> {
        self.range(..)
    }

    /// The rows of a range of keys.
    #[doc = example!(r#"assert_eq!(seats.range("B"..).count(), 1);"#)]
    pub fn range(&self, keys: impl MapRange<K>) -> Iter<K, V> {
        Iter::new(&self.raw, keys_of(&self.raw, keys))
    }

    /// The rows whose keys start with this text or these bytes. For tuples, see [`Rows::under`].
    #[doc = example!(r#"assert_eq!(seats.prefix("An").count(), 1);"#)]
    #[doc(alias = "scan_prefix")]
    pub fn prefix(&self, start: impl Encode<K>) -> Iter<K, V> {
        Iter::new(&self.raw, self.key(&start).map(|start| prefix(&start.0)))
    }

    /// Shows the encoded key and value of each row in a range to `see`, until it breaks. It copies and decodes nothing, so it is the
    /// fastest way to read many rows.
    #[doc = example!(
        "let mut bytes = 0;",
        "seats.scan_bytes(.., |key, value| {",
        "    bytes += key.len() + value.len();",
        "    std::ops::ControlFlow::Continue(())",
        "})?;",
        "assert_eq!(bytes, 17);"
    )]
    pub fn scan_bytes(
        &self,
        keys: impl MapRange<K>,
        see: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        self.raw.scan(keys_of(&self.raw, keys)?, see)
    }
}

impl<K: Tuple, V: Codec> Rows<'_, K, V> {
    /// The rows whose keys have this first part. A map with such keys and `()` as its value is a multimap, or a secondary index.
    ///
    /// ```
    /// let owned = flotilla::Db::in_memory()?.map(flotilla::Map::<(String, u64), ()>::new("boats by owner"))?;
    /// owned.put(("Anna", 7), ())?;
    /// owned.put(("Annabel", 8), ())?;
    /// assert_eq!(owned.under("Anna").keys().collect::<Result<Vec<_>, _>>()?, [("Anna".into(), 7)]);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[doc(alias = "multimap")]
    pub fn under(&self, first: impl Encode<K::First>) -> Iter<K, V> {
        Iter::new(&self.raw, self.keys_under(&first))
    }

    fn keys_under(&self, first: &impl Encode<K::First>) -> Result<Keys> {
        let mut start = self.raw.scratch();
        put_part(first, &mut start.0).map(|()| prefix(&start.0))
    }
}

impl<K: Ordered, V: Codec> RowsMut<'_, K, V> {
    /// Writes a row.
    #[doc = example!(r#"seats.put("Clara", 2)?;"#)]
    #[doc(alias = "insert")]
    pub fn put(&self, key: impl Encode<K>, value: impl Encode<V>) -> Result<()> {
        self.put_for(&key, &value, Life::Unlimited)
    }

    /// Writes a row that is deleted when the lease ends.
    #[doc = example!("let lease = db.lease(std::time::Duration::from_secs(60))?;", r#"seats.put_leased("Clara", 2, &lease)?;"#)]
    pub fn put_leased(
        &self,
        key: impl Encode<K>,
        value: impl Encode<V>,
        lease: &Lease,
    ) -> Result<()> {
        self.put_for(&key, &value, Life::Lease(lease.id()))
    }

    /// Writes a row that expires, as [`Db::put_until`](crate::Db::put_until) does.
    #[doc = example!(
        "use std::time::{Duration, SystemTime};",
        r#"seats.put_until("Clara", 2, SystemTime::now() + Duration::from_secs(60))?;"#
    )]
    pub fn put_until(
        &self,
        key: impl Encode<K>,
        value: impl Encode<V>,
        end: SystemTime,
    ) -> Result<()> {
        self.put_for(&key, &value, until(end))
    }

    #[inline]
    fn put_for(&self, key: &impl Encode<K>, value: &impl Encode<V>, life: Life) -> Result<()> {
        let (row, key_len) = self.row(key, value)?;
        let (key, value) = row.0.split_at(key_len);
        self.raw.write(key, Some((value, life)))
    }

    /// Deletes a row, which need not exist.
    #[doc = example!(r#"seats.delete("Anna")?;"#)]
    #[doc(alias = "remove")]
    pub fn delete(&self, key: impl Encode<K>) -> Result<()> {
        self.raw.write(&self.key(&key)?.0, None)
    }

    /// Writes a row, and returns its former value.
    #[doc = example!(r#"assert_eq!(seats.replace("Anna", 3)?, Some(4));"#)]
    pub fn replace(&self, key: impl Encode<K>, value: impl Encode<V>) -> Result<Option<V::Item>> {
        let (row, key_len) = self.row(&key, &value)?;
        let (key, value) = row.0.split_at(key_len);
        (self.raw).replace(key, Some((value, Life::Unlimited)), |former| {
            decode::<V>(&self.raw.handle, former)
        })
    }

    /// Deletes a row, and returns its value.
    #[doc = example!(r#"assert_eq!(seats.take("Anna")?, Some(4));"#)]
    pub fn take(&self, key: impl Encode<K>) -> Result<Option<V::Item>> {
        (self.raw).replace(&self.key(&key)?.0, None, |former| {
            decode::<V>(&self.raw.handle, former)
        })
    }

    /// Deletes the row with the lowest key, and returns it.
    #[doc = example!(r#"assert_eq!(seats.pop_first()?, Some(("Anna".into(), 4)));"#)]
    #[doc(alias = "pop_min")]
    pub fn pop_first(&self) -> Result<Option<(K::Item, V::Item)>> {
        self.pop(false)
    }

    /// Deletes the row with the highest key, and returns it.
    #[doc = example!(r#"assert_eq!(seats.pop_last()?, Some(("Berta".into(), 6)));"#)]
    #[doc(alias = "pop_max")]
    pub fn pop_last(&self) -> Result<Option<(K::Item, V::Item)>> {
        self.pop(true)
    }

    fn pop(&self, is_back: bool) -> Result<Option<(K::Item, V::Item)>> {
        self.raw.in_txn(|raw, txn| {
            let decode = |entry| decode_row::<K, V>(&raw.handle, raw.rows.from.len(), entry);
            match raw.exists()? {
                true => txn.pop(&raw.rows, is_back, decode),
                false => Ok(None),
            }
        })
    }

    /// Deletes the rows of a range of keys. The commit takes time in proportion to their number.
    #[doc = example!(r#"seats.delete_range(.."B")?;"#, "assert_eq!(seats.len()?, 1);")]
    pub fn delete_range(&self, keys: impl MapRange<K>) -> Result<()> {
        self.raw.delete_keys(keys_of(&self.raw, keys)?)
    }

    /// Deletes the rows that [`Rows::prefix`] returns.
    #[doc = example!(r#"seats.delete_prefix("An")?;"#, "assert_eq!(seats.len()?, 1);")]
    pub fn delete_prefix(&self, start: impl Encode<K>) -> Result<()> {
        self.raw.delete_keys(prefix(&self.key(&start)?.0))
    }

    /// Deletes all rows. The map keeps its types; [`Db::drop_map`](crate::Db::drop_map) removes those too.
    #[doc = example!("seats.clear()?;", "assert!(seats.is_empty()?);")]
    pub fn clear(&self) -> Result<()> {
        self.delete_range(..)
    }
}

impl<K: Tuple, V: Codec> RowsMut<'_, K, V> {
    /// Deletes the rows that [`Rows::under`] returns.
    ///
    /// ```
    /// let owned = flotilla::Db::in_memory()?.map(flotilla::Map::<(String, u64), ()>::new("boats by owner"))?;
    /// owned.put(("Anna", 7), ())?;
    /// owned.put(("Annabel", 8), ())?;
    /// owned.delete_under("Anna")?;
    /// assert_eq!(owned.len()?, 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[doc(alias = "remove_all")]
    pub fn delete_under(&self, first: impl Encode<K::First>) -> Result<()> {
        self.raw.delete_keys(self.keys_under(&first)?)
    }
}

impl Batch {
    /// Writes a row of a map. The handle must come from the keyspace that the batch is written to. If the map does not exist yet,
    /// writing the batch first creates it, which blocks even in [`Db::submit`](crate::Db::submit).
    #[doc = example!(
        "let mut batch = flotilla::Batch::new();",
        r#"batch.put_in(&seats, "Clara", 2)?.delete_in(&seats, "Anna")?;"#,
        "db.write(batch)?;"
    )]
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a value that would not read back.
    pub fn put_in<K, V>(
        &mut self,
        map: &RowsMut<'_, K, V>,
        key: impl Encode<K>,
        value: impl Encode<V>,
    ) -> Result<&mut Self> {
        let (row, key_len) = map.row(&key, &value)?;
        let (key, value) = row.0.split_at(key_len);
        self.depend_on(&map.raw.handle);
        Ok(self.add(key, Some((value, Life::Unlimited))))
    }

    /// Deletes a row of a map. [`Batch::put_in`] has an example.
    ///
    /// # Errors
    /// Those of the key's [`Codec`].
    pub fn delete_in<K, V>(
        &mut self,
        map: &RowsMut<'_, K, V>,
        key: impl Encode<K>,
    ) -> Result<&mut Self> {
        let key = map.key(&key)?;
        self.depend_on(&map.raw.handle);
        Ok(self.add(&key.0, None))
    }
}
