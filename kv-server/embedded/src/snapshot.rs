//! All keys as of one moment.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::mvcc::{Copies, Entries as StoreEntries, StoreSnapshot};

use crate::entry::Entry;
use crate::keys::{KeyRange, Keys};
use crate::plain::{is_reserved, map_around};
use crate::shared::Shared;
use crate::{Db, Error, Result};

/// All keys as of one moment, whatever is written meanwhile: see [`Db::snapshot`](crate::Db::snapshot) and [`Db::at`](crate::Db::at).
///
/// It stays readable for as long as it is held, which keeps what it reads on disk, and the directory open.
#[derive(Clone)]
pub struct Snapshot {
    view: StoreSnapshot,
    /// It comes from [`Db::raw`].
    is_raw: bool,
    /// The last to go.
    hold: Arc<Hold>,
}

/// Keeps the directory open for a snapshot, its clones and its ranges, and counts as one snapshot in `stats`.
struct Hold {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.shared.snapshots.end(self.number);
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshot({})", self.revision())
    }
}

impl Snapshot {
    pub(crate) fn new(db: &Db, view: StoreSnapshot) -> Self {
        let (shared, is_raw) = (Arc::clone(db.shared()), db.is_raw());
        let number = shared.snapshots.begin();
        let hold = Arc::new(Hold { shared, number });
        Self { view, is_raw, hold }
    }

    pub(crate) fn view(&self) -> &StoreSnapshot {
        &self.view
    }

    /// Fails once the database is closed.
    pub(crate) fn check(&self) -> Result<()> {
        self.hold.shared.check()
    }

    /// The revision of the moment.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.view.revision()
    }

    /// The value of a key.
    ///
    /// # Errors
    /// Of the disk; and when the database is closed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.entry(key)?.map(|entry| entry.value))
    }

    /// A key with its value, and where both come from.
    ///
    /// # Errors
    /// As for [`Snapshot::get`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = key.as_ref();
        self.check()?;
        if !self.is_raw && map_around(key, |key| self.view.get(key))?.is_some() {
            return Ok(None);
        }
        self.stored_entry(key)
    }

    /// The same for any key, also of a map.
    pub(crate) fn stored_entry(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.check()?;
        Ok(self.view.get(key)?.map(Entry::from))
    }

    /// The keys of a range in their order, or backwards with [`Iterator::rev`].
    pub fn range(&self, keys: impl KeyRange) -> Entries {
        if let Err(error) = self.hold.shared.check() {
            return Entries::failed(error);
        }
        let keys = keys.keys().with_maps_if(self.is_raw);
        Entries {
            refused: None,
            lent: None,
            skips_maps: keys.skips_maps(),
            found: (!keys.is_empty()).then(|| self.view.range(&keys.from, keys.to.as_deref())),
            hold: Some(Arc::clone(&self.hold)),
        }
    }

    /// As [`Db::scan`](crate::Db::scan).
    ///
    /// # Errors
    /// As for [`Snapshot::get`].
    pub fn scan(
        &self,
        keys: impl KeyRange,
        mut see: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        self.hold.shared.check()?;
        let mut keys = keys.keys().with_maps_if(self.is_raw);
        while !keys.is_empty() {
            // The test of each key would cost a tenth of a scan.
            if !keys.skips_maps() {
                return Ok(self.view.scan(&keys.from, keys.to.as_deref(), see)?);
            }
            let mut map = Ok(None);
            (self.view).scan(&keys.from, keys.to.as_deref(), |key, value| {
                if is_reserved(key) {
                    map = map_around(key, |key| self.view.get(key));
                    if !matches!(map, Ok(None)) {
                        return ControlFlow::Break(());
                    }
                }
                see(key, value)
            })?;
            let Some(Keys { to: Some(end), .. }) = map? else {
                break;
            };
            keys.from = end;
        }
        Ok(())
    }

    /// How many keys a range has.
    ///
    /// # Errors
    /// As for [`Snapshot::get`].
    pub fn count(&self, keys: impl KeyRange) -> Result<u64> {
        self.hold.shared.check()?;
        let count = |keys: Keys| Ok(self.view.count(&keys.from, keys.to.as_deref())?);
        (keys.keys().with_maps_if(self.is_raw)).count(&count, |keys| self.range(keys))
    }
}

/// The keys of a range, read as they are asked for: forwards, backwards, or from both ends. After an error it ends. Once the
/// database is closed, the next item is an error.
pub struct Entries {
    refused: Option<Error>,
    found: Option<StoreEntries>,
    /// The key and value of the last loan, unless a buffer of `found` has them.
    lent: Option<(Bytes, Bytes)>,
    skips_maps: bool,
    /// The last to go.
    hold: Option<Arc<Hold>>,
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").finish_non_exhaustive()
    }
}

impl Entries {
    pub(crate) fn failed(error: Error) -> Self {
        Self {
            refused: Some(error),
            lent: None,
            found: None,
            skips_maps: false,
            hold: None,
        }
    }

    /// From now on it may return empty values.
    pub(crate) fn skip_values(&mut self) {
        self.lent = None;
        self.found = self.found.take().map(|found| found.with_values(false));
    }

    /// Lends the next key and its value until the following call. That is faster than [`Iterator::next`], and may be mixed with it.
    ///
    /// # Errors
    /// As for [`Db::get`].
    #[doc(alias = "cursor")]
    #[inline]
    pub fn next_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.lend(false)
    }

    /// As [`Entries::next_bytes`], from the other end.
    #[inline]
    pub fn next_back_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.lend(true)
    }

    /// The keys that one end has read ahead, and the test of whether a key needs no look at the maps.
    #[inline(always)]
    fn copies(&mut self, is_back: bool) -> Option<(&mut Copies, impl Fn(&[u8]) -> bool)> {
        let (is_open, skips_maps) = (self.hold.as_ref()?.shared.is_open(), self.skips_maps);
        let copies = self.found.as_mut().filter(|_| is_open)?.copies(is_back)?;
        Some((copies, move |key: &[u8]| !(skips_maps && is_reserved(key))))
    }

    #[inline(always)]
    pub(crate) fn lend(&mut self, is_back: bool) -> Result<Option<(&[u8], &[u8])>> {
        // Lending from the first borrow would extend that to the rest of the function.
        if let Some(value) = (self.copies(is_back))
            .and_then(|(copies, is_plain)| copies.advance(|key, _| is_plain(key)))
        {
            let copies = self.found.as_mut().and_then(|found| found.copies(is_back));
            return Ok(Some(copies.expect("it has just moved").lend(value)));
        }
        self.lent = None;
        let next = self.step(is_back).transpose()?;
        Ok(next.map(|entry| entry.lend_from(&mut self.lent)))
    }

    #[inline(always)]
    pub(crate) fn step(&mut self, is_back: bool) -> Option<Result<Entry>> {
        if let Some((copies, is_plain)) = self.copies(is_back)
            && let Some(kv) = copies.next_copied(is_plain)
        {
            return Some(Ok(kv.into()));
        }
        match self.read(is_back) {
            Some(Ok(entry)) if self.skips_maps && is_reserved(&entry.key) => {
                self.pass_maps(entry, is_back).transpose()
            }
            next => next,
        }
    }

    /// The first plain key from `entry` on.
    #[cold]
    fn pass_maps(&mut self, mut entry: Entry, is_back: bool) -> Result<Option<Entry>> {
        while let Some(found) = &mut self.found {
            match map_around(&entry.key, |key| found.snapshot().get(key)) {
                Ok(Some(map)) => found.pass(&map.into_span(), is_back),
                Ok(None) => break,
                Err(error) => {
                    self.found = None;
                    return Err(error);
                }
            }
            match self.read(is_back) {
                Some(next) => entry = next?,
                None => return Ok(None),
            }
        }
        Ok(Some(entry))
    }

    fn read(&mut self, is_back: bool) -> Option<Result<Entry>> {
        if let Some(error) = self.refused.take() {
            return Some(Err(error));
        }
        let found = self.found.as_mut()?;
        let next = match self.hold.as_ref()?.shared.check() {
            Ok(()) if is_back => found.next_back()?.map(Entry::from).map_err(Error::from),
            Ok(()) => found.next()?.map(Entry::from).map_err(Error::from),
            Err(closed) => Err(closed),
        };
        if next.is_err() {
            self.found = None;
        }
        Some(next)
    }
}

impl Iterator for Entries {
    type Item = Result<Entry>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl DoubleEndedIterator for Entries {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}
