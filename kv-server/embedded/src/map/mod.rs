//! Maps: named tables of typed keys and values in one keyspace. `handle.rs` has their stored keys, and `codec.rs` their encodings.

mod blobs;
mod codec;
mod iter;
#[cfg(feature = "postcard")]
mod layout;
mod raw;
mod rows;
#[cfg(any(feature = "json", feature = "postcard"))]
mod shape;

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;

pub use self::blobs::{Blob, BlobMap, Blobs, BlobsMut};
#[cfg(feature = "json")]
pub use self::codec::Json;
#[cfg(feature = "postcard")]
pub use self::codec::Postcard;
pub use self::codec::{Codec, Encode, Ordered, Tuple};
pub use self::iter::{Iter, KeyIter, MapRange};
use self::raw::{Raw, Source};
pub use self::rows::{Rows, RowsMut};
use crate::handle::{Descriptor, ROOT, descriptor_key, name_of, rows_of};
use crate::known::Declared;
use crate::{Change, Db, KeyRange, Keys, Result, Snapshot, Txn, prefix};

/// Declares a named table with keys of the type `K` and values of the type `V`; both are bytes by default. Its rows are in the order of
/// their keys.
///
/// [`Db::map`], [`Txn::map`] and [`Snapshot::map`] open it. Any number of maps share the transactions, batches, snapshots and watches of
/// their keyspace. [`Codec`] lists the types.
///
/// ```
/// use flotilla::{Db, Map};
/// const BOATS: Map<u64, String> = Map::new("boats");
/// const BY_NAME: Map<String, u64> = Map::new("boats by name");
///
/// let db = Db::in_memory()?;
/// db.update(|txn| {
///     txn.map(BOATS)?.put(7, "Anna")?;
///     txn.map(BY_NAME)?.put("Anna", 7)
/// })?;
/// assert_eq!(db.map(BY_NAME)?.get("Anna")?, Some(7));
/// # Ok::<(), flotilla::Error>(())
/// ```
#[doc(alias = "TableDefinition")]
pub struct Map<'a, K = Bytes, V = Bytes> {
    name: &'a str,
    schema: &'a str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Clone for Map<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Map<'_, K, V> {}

impl<K, V> fmt::Debug for Map<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Map({:?})", self.name)
    }
}

/// A map selects its rows for [`Db::watch`] and [`Db::history`]. These fail at a change that was written with other types.
impl<K: Ordered, V: Codec> KeyRange for Map<'_, K, V> {
    fn keys(self) -> Keys {
        rows_of(descriptor_key(self.name).as_bytes())
    }

    fn declared(&self) -> Option<(String, String)> {
        Some(self.types())
    }
}

impl<'a, K: Ordered, V: Codec> Map<'a, K, V> {
    /// Any name will do, also one that the program computes.
    ///
    /// ```
    /// let name = format!("logs/{}", 2027);
    /// flotilla::Db::in_memory()?.map(<flotilla::Map>::new(&name))?.put("", b"bytes by default")?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub const fn new(name: &'a str) -> Self {
        Self {
            name,
            schema: "",
            types: PhantomData,
        }
    }

    /// Its name, as [`Db::drop_map`] takes it.
    ///
    /// ```
    /// assert_eq!(<flotilla::Map>::new("boats").name(), "boats");
    /// ```
    #[must_use]
    pub const fn name(self) -> &'a str {
        self.name
    }

    /// Adds a text to the map's types, such as the version of a struct. Opening the map with another text fails. Change it when the meaning
    /// of the rows changes and their layout does not.
    ///
    /// ```
    /// let (db, boats) = (flotilla::Db::in_memory()?, <flotilla::Map>::new("boats"));
    /// db.map(boats.schema("Boat 1"))?.put("a", "")?;
    /// assert!(db.map(boats.schema("Boat 2")).is_err());
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub const fn schema(self, schema: &'a str) -> Self {
        Self { schema, ..self }
    }

    /// Decodes a change that a watch has returned: the key, and the new value unless the row was deleted. `None` if it is no row of this map.
    ///
    /// ```
    /// const BOATS: flotilla::Map<u64, String> = flotilla::Map::new("boats");
    /// let db = flotilla::Db::in_memory()?;
    /// let mut watch = db.watch(BOATS)?;
    /// db.map(BOATS)?.put(7, "Anna")?;
    /// let changes = watch.next().expect("the database is open")?.changes;
    /// assert_eq!(BOATS.change(&changes[0])?, Some((7, Some("Anna".into()))));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a row that cannot be decoded.
    #[expect(clippy::type_complexity, reason = "an alias would hide the two parts")]
    pub fn change(self, change: &Change) -> Result<Option<(K::Item, Option<V::Item>)>> {
        decode_change::<K, V>(&self.keys(), change)
    }

    fn open(self, source: Source<'_>) -> Result<Rows<'_, K, V>> {
        self.declare(source).open().map(Rows::new)
    }

    fn declare(self, source: Source<'_>) -> Raw<'_> {
        Raw::new(source, self.name, self.types(), "/")
    }

    fn types(self) -> (String, String) {
        Self::describe(self.schema)
    }

    fn describe(schema: &str) -> (String, String) {
        let label = if schema.is_empty() { "" } else { " schema=" };
        let types = ["key=", &K::name(), " value=", &V::name(), label, schema].concat();
        (types, V::layout())
    }
}

/// Writes the descriptor of a map, whatever it was, and checks that the rows decode.
fn adopt<K: Ordered, V: Codec>(txn: &Txn, raw: Raw<'_>) -> Result<()> {
    let stored = txn.stored_entry(&raw.handle.key)?;
    if stored.is_some_and(|stored| Descriptor::parse(&stored.value).is_none()) {
        return Err(raw.handle.is_occupied());
    }
    txn.write_descriptor(&raw.handle)?;
    (Rows::<K, V>::new(raw).iter()).try_for_each(|row| row.map(drop))
}

#[expect(clippy::type_complexity, reason = "an alias would hide the two parts")]
fn decode_change<K: Codec, V: Codec>(
    rows: &Keys,
    change: &Change,
) -> Result<Option<(K::Item, Option<V::Item>)>> {
    let Some(key) = change.key().strip_prefix(&rows.from[..]) else {
        return Ok(None);
    };
    let value = match change {
        Change::Put(entry) => Some(V::decode(entry.value.clone())?),
        Change::Delete(_) => None,
    };
    Ok(Some((K::decode(change.key().slice_ref(key))?, value)))
}

/// A map that exists: see [`Db::maps`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapInfo {
    /// Its name.
    pub name: String,
    /// Its types as it stores them, such as `key=u64 value=postcard schema=Boat 1`.
    pub types: String,
}

fn list(source: &Source<'_>) -> Result<Vec<MapInfo>> {
    let (all, mut maps) = (prefix(ROOT), Vec::new());
    let mut walker = source.walk(all.clone())?;
    while let Some(entry) = walker.step(false).transpose()? {
        let slash = entry
            .key
            .iter()
            .skip(ROOT.len())
            .position(|byte| *byte == b'/');
        if let Some(from) = slash.and_then(|at| rows_of(&entry.key[..ROOT.len() + at]).to) {
            walker.restart(
                Keys {
                    from,
                    ..all.clone()
                },
                true,
            );
        } else if let Some(Descriptor { types, .. }) = Descriptor::parse(&entry.value) {
            let (name, types) = (name_of(&entry.key), String::from_utf8_lossy(types).into());
            maps.push(MapInfo { name, types });
        }
    }
    maps.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(maps)
}

/// Maps.
impl Db {
    /// Opens a map. Each call of the handle is a transaction of its own, and reads the newest data. Keep the handle for many calls; threads
    /// can share it.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// let boats = db.map(flotilla::Map::<u64, String>::new("boats"))?;
    /// boats.put(7, "Anna")?;
    /// assert_eq!(boats.get(7)?.as_deref(), Some("Anna"));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the map exists with other types or has lost them, and as for [`Db::get`].
    #[doc(alias = "open_table", alias = "open_tree")]
    pub fn map<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<RowsMut<'static, K, V>> {
        map.open(Source::Db(self.clone())).map(RowsMut)
    }

    /// Declares that the stored rows of a map have these types, and changes no row. Call it once after a change that leaves the meaning of
    /// the old rows alone, such as a renamed field or a variant added at the end, or if the map has lost the key with its types. It reads all
    /// rows.
    ///
    /// ```
    /// let (db, boats) = (flotilla::Db::in_memory()?, flotilla::Map::<u64, String>::new("boats"));
    /// db.map(boats)?.put(7, "Anna")?;
    /// db.adopt_map(boats.schema("name"))?;
    /// assert_eq!(db.map(boats.schema("name"))?.len()?, 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if a row cannot be decoded with these types, and as for [`Db::update`].
    pub fn adopt_map<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<()> {
        self.update(|txn| adopt::<K, V>(txn, map.declare(Source::Txn(txn))))
    }

    /// All maps and maps of blobs, in the order of their names.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.map(flotilla::Map::<u64, String>::new("boats"))?.put(7, "Anna")?;
    /// assert_eq!(db.maps()?[0].types, "key=u64 value=string");
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    #[doc(alias = "list_tables", alias = "tree_names")]
    pub fn maps(&self) -> Result<Vec<MapInfo>> {
        list(&Source::Db(self.clone()))
    }

    /// Deletes a map with all its rows, as [`Txn::drop_map`] does.
    ///
    /// ```
    /// assert!(!flotilla::Db::in_memory()?.drop_map("boats")?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    pub fn drop_map(&self, name: &str) -> Result<bool> {
        self.update(|txn| txn.drop_map(name))
    }
}

impl Snapshot {
    /// Opens a map as of this snapshot. All maps of one snapshot are consistent with each other.
    ///
    /// ```
    /// const BOATS: flotilla::Map<u64, String> = flotilla::Map::new("boats");
    /// let db = flotilla::Db::in_memory()?;
    /// let before = db.snapshot()?;
    /// db.map(BOATS)?.put(7, "Anna")?;
    /// assert!(before.map(BOATS)?.is_empty()? && before.maps()?.is_empty());
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::map`].
    pub fn map<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<Rows<'static, K, V>> {
        map.open(Source::Snapshot(self.clone()))
    }

    /// As [`Db::maps`].
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn maps(&self) -> Result<Vec<MapInfo>> {
        list(&Source::Snapshot(self.clone()))
    }
}

impl Txn {
    /// Opens a map in this transaction. Any number of handles can be open, also of one map, and can write while an iterator reads.
    ///
    /// ```
    /// use flotilla::{Db, Map};
    /// const TODO: Map<u64, String> = Map::new("todo");
    /// const DONE: Map<u64, String> = Map::new("done");
    ///
    /// Db::in_memory()?.update(|txn| {
    ///     let (todo, done) = (txn.map(TODO)?, txn.map(DONE)?);
    ///     todo.put(1, "sail")?;
    ///     while let Some((id, job)) = todo.pop_first()? {
    ///         done.put(id, job)?;
    ///     }
    ///     assert_eq!(txn.maps()?.len(), 2);
    ///     Ok(())
    /// })?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::map`].
    pub fn map<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<RowsMut<'_, K, V>> {
        let (Map { name, schema, .. }, types) = (map, Map::<K, V>::describe);
        Raw::open_in(
            self,
            Declared {
                name,
                schema,
                types,
            },
        )
        .map(Rows::new)
        .map(RowsMut)
    }

    /// As [`Db::maps`], with the changes of this transaction.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn maps(&self) -> Result<Vec<MapInfo>> {
        list(&Source::Txn(self))
    }
}
