//! Values of any size, as streams.
//!
//! Below its prefix, such a map has each blob's length at `s` and the key, and its chunks at `c`, the key as part of a tuple, and the chunk's
//! number. One transaction writes them all.

use std::fmt;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::marker::PhantomData;
use std::ops::Deref;

use bytes::Bytes;
use flotilla_engine::lsm::BulkRead;
use flotilla_keyspace::txn::{Life, View};

use super::codec::{Encode, Ordered, put_part};
use super::raw::{Raw, Source};
use super::rows::Rows;
use crate::handle::{descriptor_key, rows_of};
use crate::{
    Change, Db, Error, ErrorKind, KeyRange, Keys, Result, Snapshot, Txn, TxnSavepoint, prefix,
};

/// Part of the stored format.
const CHUNK_BYTES: u64 = 256 << 10;
/// Readers of a larger blob bypass the cache, since they would evict the rows of all maps.
const CACHED_BYTES_MAX: u64 = 4 << 20;
const SIZES: &str = "/s";

/// Declares a named table whose values are streams of any size. Reads and writes hold only a small part of a value in memory.
///
/// ```
/// use std::io::Read;
/// use flotilla::{BlobMap, Db};
/// const FILES: BlobMap<String> = BlobMap::new("files");
///
/// let db = Db::in_memory()?;
/// let files = db.blobs(FILES)?;
/// files.put_from("chart.png", std::io::repeat(7).take(1_000_000))?;
/// let mut chart = files.reader("chart.png")?.expect("it was written");
/// assert_eq!(std::io::copy(&mut chart, &mut std::io::sink())?, 1_000_000);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct BlobMap<'a, K = Bytes> {
    name: &'a str,
    key: PhantomData<fn() -> K>,
}

impl<K> Clone for BlobMap<'_, K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K> Copy for BlobMap<'_, K> {}

impl<K> fmt::Debug for BlobMap<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlobMap({:?})", self.name)
    }
}

/// A watch sees the rows of [`Blobs::sizes`], of which each write of a blob changes one.
impl<K: Ordered> KeyRange for BlobMap<'_, K> {
    fn keys(self) -> Keys {
        prefix(descriptor_key(self.name) + SIZES).with_maps()
    }

    fn declared(&self) -> Option<(String, String)> {
        Some(Self::types())
    }
}

impl<'a, K: Ordered> BlobMap<'a, K> {
    /// Any name will do. It shares its names with [`Map`](crate::Map).
    #[must_use]
    pub const fn new(name: &'a str) -> Self {
        Self {
            name,
            key: PhantomData,
        }
    }

    /// Decodes a change that a watch has returned: the key, and the new length unless the blob was deleted.
    ///
    /// ```
    /// const FILES: flotilla::BlobMap<String> = flotilla::BlobMap::new("files");
    /// let db = flotilla::Db::in_memory()?;
    /// let mut watch = db.watch(FILES)?;
    /// db.blobs(FILES)?.put_from("note", "ahoy".as_bytes())?;
    /// let changes = watch.next().expect("the database is open")?.changes;
    /// assert_eq!(FILES.change(&changes[0])?, Some(("note".into(), Some(4))));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Map::change`](crate::Map::change).
    pub fn change(self, change: &Change) -> Result<Option<(K::Item, Option<u64>)>> {
        super::decode_change::<K, u64>(&self.keys(), change)
    }

    fn declare(self, source: Source<'_>) -> Raw<'_> {
        Raw::new(source, self.name, Self::types(), SIZES)
    }

    fn types() -> (String, String) {
        (format!("key={} value=blob", K::name()), String::new())
    }

    fn open(self, source: Source<'_>) -> Result<Blobs<'_, K>> {
        Ok(Blobs(Rows::new(self.declare(source).open()?)))
    }
}

impl Db {
    /// Opens a map of blobs, as [`Db::map`] opens a map. [`BlobMap`] has an example.
    ///
    /// # Errors
    /// As for [`Db::map`].
    pub fn blobs<K: Ordered>(&self, map: BlobMap<'_, K>) -> Result<BlobsMut<'static, K>> {
        map.open(Source::Db(self.clone())).map(BlobsMut)
    }

    /// As [`Db::adopt_map`], for a map of blobs.
    ///
    /// ```
    /// flotilla::Db::in_memory()?.adopt_blobs(flotilla::BlobMap::<String>::new("files"))?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::adopt_map`].
    pub fn adopt_blobs<K: Ordered>(&self, map: BlobMap<'_, K>) -> Result<()> {
        self.update(|txn| super::adopt::<K, u64>(txn, map.declare(Source::Txn(txn))))
    }
}

impl Snapshot {
    /// Opens a map of blobs as of this snapshot.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// assert!(db.snapshot()?.blobs(<flotilla::BlobMap>::new("files"))?.reader("a")?.is_none());
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::map`].
    pub fn blobs<K: Ordered>(&self, map: BlobMap<'_, K>) -> Result<Blobs<'static, K>> {
        map.open(Source::Snapshot(self.clone()))
    }
}

impl Txn {
    /// Opens a map of blobs in this transaction. Only [`Db::update`] and [`Db::begin_exclusive`] can write more than one batch holds.
    ///
    /// ```
    /// use flotilla::{BlobMap, Db, Map};
    /// const BODIES: BlobMap<u64> = BlobMap::new("bodies");
    /// const SUBJECTS: Map<u64, String> = Map::new("subjects");
    ///
    /// Db::in_memory()?.update(|txn| {
    ///     txn.blobs(BODIES)?.put_from(7, "Come aboard.".as_bytes())?;
    ///     txn.map(SUBJECTS)?.put(7, "Invitation")
    /// })?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::map`].
    pub fn blobs<K: Ordered>(&self, map: BlobMap<'_, K>) -> Result<BlobsMut<'_, K>> {
        map.open(Source::Txn(self)).map(BlobsMut)
    }
}

/// An open [`BlobMap`], for reading.
pub struct Blobs<'t, K = Bytes>(Rows<'t, K, u64>);

/// An open [`BlobMap`], for reading and writing. It has all calls of [`Blobs`], and its writes behave like those of
/// [`RowsMut`](crate::RowsMut).
pub struct BlobsMut<'t, K = Bytes>(Blobs<'t, K>);

impl<K> Clone for Blobs<'_, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> Clone for BlobsMut<'_, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> fmt::Debug for Blobs<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Blobs").field(&self.0).finish()
    }
}

impl<K> fmt::Debug for BlobsMut<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'t, K> Deref for BlobsMut<'t, K> {
    type Target = Blobs<'t, K>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Undoes the write of a blob after an error, and after a panic of its stream, which the transaction's closure may catch.
struct Unfinished<'t>(&'t Txn, Option<TxnSavepoint>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // A rollback fails only if the whole transaction has failed.
        drop(self.1.as_ref().map(|before| self.0.roll_back_to(before)));
    }
}

/// The stored keys of one blob.
struct Place {
    size: Vec<u8>,
    /// Its chunks have their numbers after this.
    chunks: Vec<u8>,
}

impl Place {
    fn chunk(&self, number: u64) -> Vec<u8> {
        [&self.chunks[..], &number.to_be_bytes()].concat()
    }

    fn size_in(&self, raw: &Raw<'_>) -> Result<Option<u64>> {
        let size = raw.get(&self.size)?;
        size.map(|size| super::iter::decode::<u64>(&raw.handle, size))
            .transpose()
    }

    /// Replaces the blob by a stream, or deletes it. Returns its former and its new size.
    fn write(
        &self,
        raw: &Raw<'_>,
        txn: &Txn,
        from: Option<&mut dyn Read>,
    ) -> Result<(Option<u64>, u64)> {
        let (mut unfinished, is_put) = (Unfinished(txn, Some(txn.savepoint())), from.is_some());
        let (former, mut size, mut chunk) = (self.size_in(raw)?, 0, Vec::new());
        if let Some(from) = from {
            while size % CHUNK_BYTES == 0
                && from
                    .take(CHUNK_BYTES)
                    .read_to_end(&mut chunk)
                    .map_err(Error::other)?
                    > 0
            {
                raw.write(
                    &self.chunk(size / CHUNK_BYTES),
                    Some((&chunk, Life::Unlimited)),
                )?;
                size += chunk.len() as u64;
                chunk.clear();
            }
        }
        for number in size.div_ceil(CHUNK_BYTES)..former.unwrap_or(0).div_ceil(CHUNK_BYTES) {
            raw.write(&self.chunk(number), None)?;
        }
        let record = size.to_be_bytes();
        raw.write(&self.size, is_put.then_some((&record, Life::Unlimited)))?;
        unfinished.1 = None;
        Ok((former, size))
    }
}

impl<'t, K: Ordered> Blobs<'t, K> {
    fn place(&self, key: &impl Encode<K>) -> Result<Place> {
        let mut chunks = [&self.0.raw.handle.key, &b"/c"[..]].concat();
        put_part(key, &mut chunks)?;
        let size = self.0.key(key)?.0.clone();
        Ok(Place { size, chunks })
    }

    /// The blobs' lengths by their keys, for listing and counting them.
    ///
    /// ```
    /// let files = flotilla::Db::in_memory()?.blobs(flotilla::BlobMap::<String>::new("files"))?;
    /// files.put_from("note", "ahoy".as_bytes())?;
    /// assert_eq!(files.sizes().first()?, Some(("note".into(), 4)));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn sizes(&self) -> &Rows<'t, K, u64> {
        &self.0
    }

    /// Opens a blob for reading. Later writes do not change what the reader returns. [`BlobMap`] has an example.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn reader(&self, key: impl Encode<K>) -> Result<Option<Blob>> {
        Blob::open(&self.0.raw, self.place(&key)?)
    }
}

impl<K: Ordered> BlobsMut<'_, K> {
    /// Writes a blob from a stream, and returns its length. [`BlobMap`] has an example.
    ///
    /// Outside of a transaction this is one [`Db::update`], so other writers wait until `from` ends. Save a slow upload to a file first.
    ///
    /// # Errors
    /// [`ErrorKind::Other`] with the error of `from` as its source, and as for [`Db::update`]. The former blob stays then.
    pub fn put_from(&self, key: impl Encode<K>, mut from: impl Read) -> Result<u64> {
        let place = self.place(&key)?;
        Ok(self
            .sizes()
            .raw
            .in_txn(|raw, txn| place.write(raw, txn, Some(&mut from)))?
            .1)
    }

    /// Deletes a blob. Returns whether there was one.
    ///
    /// ```
    /// let files = flotilla::Db::in_memory()?.blobs(<flotilla::BlobMap>::new("files"))?;
    /// files.put_from("note", "ahoy".as_bytes())?;
    /// assert!(files.delete("note")?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    pub fn delete(&self, key: impl Encode<K>) -> Result<bool> {
        let place = self.place(&key)?;
        Ok(self
            .sizes()
            .raw
            .in_txn(|raw, txn| place.write(raw, txn, None))?
            .0
            .is_some())
    }

    /// Deletes all blobs.
    ///
    /// ```
    /// flotilla::Db::in_memory()?.blobs(<flotilla::BlobMap>::new("files"))?.clear()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    pub fn clear(&self) -> Result<()> {
        let raw = &self.sizes().raw;
        raw.delete_keys(rows_of(&raw.handle.key))
    }
}

/// One value of a [`BlobMap`], for reading and seeking. Like a [`Snapshot`], it keeps its data on disk and the database open.
pub struct Blob {
    place: Place,
    size: u64,
    position: u64,
    /// The chunk that was read last, with its number.
    chunk: Option<(u64, Bytes)>,
    /// Set in a transaction.
    view: Option<View>,
    snapshot: Snapshot,
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blob")
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

impl Blob {
    fn open(raw: &Raw<'_>, place: Place) -> Result<Option<Self>> {
        let (view, snapshot) = match &raw.source {
            Source::Db(db) => {
                let snapshot = db.snapshot_of(&rows_of(&raw.handle.key))?;
                return Self::open(&raw.on(Source::Snapshot(snapshot)), place);
            }
            Source::Snapshot(snapshot) => (None, snapshot.clone()),
            Source::Txn(txn) => txn.view().map(|(view, snapshot)| (Some(view), snapshot))?,
        };
        Ok(place.size_in(raw)?.map(|size| Self {
            place,
            size,
            position: 0,
            chunk: None,
            view,
            snapshot,
        }))
    }

    /// Its length in bytes.
    ///
    /// ```
    /// let files = flotilla::Db::in_memory()?.blobs(<flotilla::BlobMap>::new("files"))?;
    /// files.put_from("note", "ahoy".as_bytes())?;
    /// assert_eq!(files.reader("note")?.map(|blob| blob.size()), Some(4));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    fn read_chunk(&self, number: u64) -> Result<Bytes> {
        let _bulk = (self.size > CACHED_BYTES_MAX).then(BulkRead::start);
        let key = self.place.chunk(number);
        let chunk = match &self.view {
            Some(view) => self
                .snapshot
                .check()
                .and(Ok(view.get(&key)?.map(|kv| kv.value)))?,
            None => self.snapshot.stored_entry(&key)?.map(|entry| entry.value),
        };
        let len = CHUNK_BYTES.min(self.size - number * CHUNK_BYTES);
        chunk
            .filter(|chunk| chunk.len() as u64 == len)
            .ok_or_else(|| {
                let text = format!(
                    "the chunk {} of a blob is missing or has a wrong length; write the blob again",
                    key.escape_ascii()
                );
                Error::new(ErrorKind::Damaged, text)
            })
    }
}

impl BufRead for Blob {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.size {
            return Ok(&[]);
        }
        let number = self.position / CHUNK_BYTES;
        let chunk = match self.chunk.take().filter(|(held, _)| *held == number) {
            Some(chunk) => chunk,
            None => (number, self.read_chunk(number).map_err(io::Error::other)?),
        };
        Ok(&self.chunk.insert(chunk).1[(self.position % CHUNK_BYTES) as usize..])
    }

    fn consume(&mut self, bytes: usize) {
        self.position += bytes as u64;
    }
}

impl Read for Blob {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(buffer)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

impl Seek for Blob {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => self.size.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        let invalid = || {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot seek before the start of a blob",
            )
        };
        self.position = position.ok_or_else(invalid)?;
        Ok(self.position)
    }
}
