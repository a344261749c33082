//! Reads the long values of a scan's live keys. They lie in the version table in the same order, so a second cursor follows the scan.
//!
//! A lookup is cheaper for the first value, for a very long one, and where many other versions lie between two values.

use bytes::{Bytes, BytesMut};

use super::read::{Read, View, with_value};
use crate::state::codec::{Keys, Latest, VERSION, damaged, version_value};
use flotilla_engine::{Cursor, EngineError, Snapshot};
use flotilla_proto::mvccpb::KeyValue;

/// The cursor reads one page ahead in each run, which costs more than lookups if the pages are longer than this.
const CURSOR_BYTES_MAX: u32 = 8 << 10;
/// The cursor passes so many other versions on its way to a value. Then lookups take over for a while.
const STEPS_MAX: usize = 4;
const LOOKUPS_AFTER_MISS: usize = if cfg!(test) { 1 } else { 64 };

pub(super) struct LongValues {
    keys: Keys,
    is_backward: bool,
    cursor: Option<Box<dyn Cursor>>,
    /// The values that are looked up before a cursor starts.
    lookups: usize,
    /// The engine key of the wanted version.
    wanted: BytesMut,
}

impl LongValues {
    #[inline]
    pub(super) fn new(keys: Keys, is_backward: bool) -> Self {
        Self {
            keys,
            is_backward,
            cursor: None,
            lookups: 1,
            wanted: BytesMut::new(),
        }
    }

    /// Shows the value of a live key to `see`. Keys come in the order of the scan.
    pub(super) fn lend(
        &mut self,
        snapshot: &dyn Snapshot,
        key: &[u8],
        latest: Latest,
        see: &mut dyn FnMut(&[u8]),
    ) -> Result<(), EngineError> {
        self.wanted.clear();
        self.keys
            .put_version(&mut self.wanted, key, latest.modified);
        let mut is_shown = false;
        let mut show = |record: &[u8]| is_shown = version_value(record).map(&mut *see).is_some();
        if self.lookups > 0
            || latest.bytes > CURSOR_BYTES_MAX
            || !self.follow(snapshot, &mut show)?
        {
            self.lookups = self.lookups.saturating_sub(1);
            snapshot.get_with(&self.wanted, &mut show)?;
        }
        is_shown
            .then_some(())
            .ok_or_else(|| damaged("a put has no version record"))
    }

    /// Moves the cursor to the wanted version, and shows its record. False if it is not among the next few.
    fn follow(
        &mut self,
        snapshot: &dyn Snapshot,
        show: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, EngineError> {
        let wanted = &self.wanted[..];
        let cursor = self.cursor.get_or_insert_with(|| {
            let (from, to) = match self.is_backward {
                true => (self.keys.first(VERSION), super::read::behind(wanted)),
                false => (Bytes::copy_from_slice(wanted), self.keys.end(VERSION)),
            };
            // A long value does not expire.
            let main = snapshot.without_history(&from, &to, u64::MAX);
            main.as_deref()
                .unwrap_or(snapshot)
                .cursor(&from, &to, self.is_backward)
        });
        let (mut steps, mut is_found) = (0, false);
        let visited = cursor.visit(&mut |at, record| {
            (steps, is_found) = (steps + 1, at == wanted);
            if is_found {
                show(record);
            }
            !is_found && steps <= STEPS_MAX
        });
        if !is_found {
            (self.cursor, self.lookups) = (None, LOOKUPS_AFTER_MISS);
        }
        match visited {
            // The damaged page may hold only other versions.
            Err(error) if !error.is_table_damage() => Err(error),
            _ => Ok(is_found),
        }
    }

    /// As [`LongValues::lend`], with a copy.
    #[inline(never)]
    pub(super) fn read(
        &mut self,
        read: &dyn Read,
        key: Bytes,
        latest: Latest,
    ) -> Result<KeyValue, EngineError> {
        let Some(snapshot) = read.as_snapshot() else {
            let (keys, blocks) = (self.keys, None);
            return View { read, keys, blocks }.stored_version(key, latest.modified);
        };
        let mut value = Bytes::new();
        self.lend(snapshot, &key, latest, &mut |lent| {
            value = Bytes::copy_from_slice(lent)
        })?;
        Ok(with_value(key, latest, value))
    }
}
