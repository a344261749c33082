//! Reads of former revisions: the events since one, and a key before a change. Used by watches.

use std::sync::Arc;

use bytes::Bytes;

use super::read::{Fail, Read};
use crate::Error;
use crate::state::codec::{Past, REVISION, RevisionChange};
use crate::state::expiry::deleted_at;
use crate::state::opened::Opened;
use crate::state::revisions::{Record, is_large, part_key, part_of};
use crate::state::store::Store;
use crate::state::types::{Event, EventKind, RevisionEvents};
use flotilla_engine::EngineError;
use flotilla_engine::lsm::BulkRead;
use flotilla_proto::mvccpb::KeyValue;

/// A stretch of history.
#[derive(Clone, Debug)]
pub struct History {
    /// Revisions in order; not dense only where a revision is newer than the snapshot.
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// Where to go on; above the store's revision when there is nothing more yet.
    pub next: i64,
}

/// The memory of an event, beside its key and value.
const EVENT_BYTES: usize = 128;

/// The longest log entry, and the least that a put takes in a transaction beside its key and value.
const COMMAND_BYTES_MAX: usize = if cfg!(test) { 100_000 } else { 64 << 20 };
const PUT_BYTES_MIN: usize = 6;

/// Ordinary revisions, or selected events of a single large one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Excerpt {
    /// A large revision may have no event here.
    pub history: History,
    /// The revision is large, and has only the selected events.
    pub is_selection: bool,
    /// The position at which a large revision continues; zero if it is complete.
    pub rest: u32,
}

impl Store {
    /// The events from revision `from` on, until about `bytes_max` bytes are gathered; at least one revision if there
    /// is any.
    ///
    /// # Errors
    /// [`Error::Compacted`] when `from` is below the compaction floor; the floor itself is allowed if it has kept its events.
    pub fn history(&self, from: i64, bytes_max: usize) -> Result<History, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        Ok(read(&opened, from, bytes_max, false)?)
    }

    /// As [`Store::history`], in bounded memory. Of a large revision it returns the `wanted` events from the position `skip` on, until their
    /// events take about `selected_bytes_max`.
    pub fn excerpt(
        &self,
        from: (i64, u32),
        (bytes_max, selected_bytes_max): (usize, usize),
        wanted: &mut dyn FnMut(&Bytes) -> bool,
    ) -> Result<Excerpt, Error> {
        self.excerpt_of(from, (bytes_max, selected_bytes_max), true, wanted)
    }

    /// Whether the puts of a revision are more than one command can have. Only an exclusive transaction writes that many.
    pub fn exceeds_command(&self, revision: i64) -> Result<bool, Error> {
        let exceeds = self
            .open()
            .and_then(|opened| exceeds_command(&opened, revision));
        Ok(exceeds.map_err(Fail::Engine)?)
    }

    /// Without `counts_puts`, puts count only if they exceed a command.
    pub(super) fn excerpt_of(
        &self,
        (from, skip): (i64, u32),
        (bytes_max, selected_bytes_max): (usize, usize),
        counts_puts: bool,
        wanted: &mut dyn FnMut(&Bytes) -> bool,
    ) -> Result<Excerpt, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        if skip == 0 || is_compacted(&opened, from).map_err(Fail::Engine)? {
            let history = read(&opened, from, bytes_max, true)?;
            if history.next > from || from > opened.meta.revision {
                return Ok(Excerpt {
                    history,
                    is_selection: false,
                    rest: 0,
                });
            }
        }
        Ok(select(
            &opened,
            (from, skip),
            selected_bytes_max,
            counts_puts,
            wanted,
        )
        .map_err(Fail::Engine)?)
    }

    /// The key as it was before the change at `mod_revision`; none when it was absent or is compacted.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn kv_before(&self, key: &[u8], mod_revision: i64) -> Result<Option<KeyValue>, Error> {
        let answer = || -> Result<Option<KeyValue>, Fail> {
            let opened = self.open()?;
            let meta = &opened.meta;
            if mod_revision <= 1 || mod_revision - 1 < meta.compact {
                return Ok(None);
            }
            Ok(opened
                .view()
                .at(&Bytes::copy_from_slice(key), mod_revision - 1)?)
        };
        Ok(answer()?)
    }
}

/// Whether the events of a revision are gone. The floor has none if its command forgot, or if a restore or a salvage has set it.
fn is_compacted(opened: &Opened, revision: i64) -> Result<bool, EngineError> {
    let (meta, keys) = (&opened.meta, opened.keys);
    // The first revision has no events.
    if revision != meta.compact || revision <= 1 {
        return Ok(revision < meta.compact);
    }
    if meta.past != Past::Kept || meta.expired() >= deleted_at(revision) {
        return Ok(true);
    }
    let mut records = (opened.snapshot).scan(&keys.revision(revision), &keys.end(REVISION));
    let Some((_, record)) = records.next().transpose()? else {
        return Ok(true);
    };
    let first = Record::of(record)?.next()?;
    Ok(first.is_none_or(|(first, _)| first > revision))
}

/// Whole revisions. With `stops_at_large` it ends before a large one, even if that is the first.
fn read(
    opened: &Opened,
    from: i64,
    bytes_max: usize,
    stops_at_large: bool,
) -> Result<History, Fail> {
    let (meta, keys) = (&opened.meta, opened.keys);
    if is_compacted(opened, from)? {
        return Err(Error::Compacted.into());
    }
    let (mut found, mut bytes) = (Vec::<RevisionEvents>::new(), 0);
    let mut next = from.max(meta.revision + 1);
    'records: for pair in (opened.snapshot).scan(&keys.revision(from), &keys.end(REVISION)) {
        let (at, record) = pair?;
        let stops = stops_at_large && is_large(&at, &record);
        let mut record = Record::of(record)?;
        while let Some((revision, change)) = record.next()? {
            if revision < from {
                continue;
            }
            if found.last().is_none_or(|last| last.revision < revision) {
                if stops || (bytes >= bytes_max && !found.is_empty()) {
                    next = revision;
                    break 'records;
                }
                let events = Vec::with_capacity(1);
                found.push(RevisionEvents { revision, events });
            }
            let event = event(opened, revision, change)?;
            bytes += event.kv.key.len() + event.kv.value.len() + 64;
            found.last_mut().expect("just added").events.push(event);
        }
    }
    let revisions = found.into_iter().map(Arc::new).collect();
    Ok(History { revisions, next })
}

/// See [`Store::excerpt`].
fn select(
    opened: &Opened,
    (revision, skip): (i64, u32),
    bytes_max: usize,
    counts_puts: bool,
    wanted: &mut dyn FnMut(&Bytes) -> bool,
) -> Result<Excerpt, EngineError> {
    let _bulk = BulkRead::start();
    let (keys, snapshot) = (opened.keys, &opened.snapshot);
    // The last part that starts at or before the position, if there are parts.
    let mut start = keys.revision(revision);
    let mut parts = snapshot.cursor(&start, &part_key(keys, revision, skip + 1), true);
    if skip > 0 {
        parts.visit(&mut |at, _| {
            start = Bytes::copy_from_slice(at);
            false
        })?;
    }
    drop(parts);
    let mut position = part_of(&start).map_or(0, |(_, first)| first);
    let (mut events, mut bytes, mut rest) = (Vec::new(), 0, 0);
    let (mut put_bytes, mut splits_puts) = (0, counts_puts.then_some(true));
    'records: for pair in snapshot.scan(&start, &keys.end(REVISION)) {
        let mut record = Record::of(pair?.1)?;
        while let Some((of, mut change)) = record.next()? {
            if of > revision {
                break 'records;
            }
            position += u32::from(of == revision);
            if position <= skip || !wanted(&change.key) {
                continue;
            }
            if put_bytes > bytes_max && splits_puts.is_none() {
                splits_puts = Some(exceeds_command(opened, revision)?);
            }
            if bytes + put_bytes * usize::from(splits_puts == Some(true)) > bytes_max {
                rest = position - 1;
                break 'records;
            }
            // The event must not keep the record alive.
            change.key = Bytes::copy_from_slice(&change.key);
            let event = event(opened, revision, change)?;
            *match event.kind {
                EventKind::Put => &mut put_bytes,
                EventKind::Delete => &mut bytes,
            } += event.kv.key.len() + event.kv.value.len() + EVENT_BYTES;
            events.push(event);
        }
    }
    let history = History {
        revisions: vec![Arc::new(RevisionEvents { revision, events })],
        next: revision + i64::from(rest == 0),
    };
    Ok(Excerpt {
        history,
        is_selection: true,
        rest,
    })
}

/// Whether the puts of a revision would not fit into one command of etcd's API.
fn exceeds_command(opened: &Opened, revision: i64) -> Result<bool, EngineError> {
    let _bulk = BulkRead::start();
    let (keys, mut bytes) = (opened.keys, 0);
    for pair in (opened.snapshot).scan(&keys.revision(revision), &keys.end(REVISION)) {
        let mut record = Record::of(pair?.1)?;
        while let Some((of, change)) = record.next()? {
            if of > revision || bytes > COMMAND_BYTES_MAX {
                return Ok(bytes > COMMAND_BYTES_MAX);
            }
            if of == revision && change.kind == EventKind::Put {
                let kv = event(opened, revision, change)?.kv;
                bytes += kv.key.len() + kv.value.len() + PUT_BYTES_MIN;
            }
        }
    }
    Ok(bytes > COMMAND_BYTES_MAX)
}

fn event(opened: &Opened, revision: i64, change: RevisionChange) -> Result<Event, EngineError> {
    let RevisionChange { kind, key, .. } = change;
    let kv = match kind {
        EventKind::Delete => KeyValue {
            key,
            mod_revision: revision,
            ..KeyValue::default()
        },
        EventKind::Put => {
            let view = opened.view();
            match view.live(&key)? {
                Some(live) if live.latest.modified == revision => view.current(key, live)?,
                _ => view.stored_version(key, revision)?,
            }
        }
    };
    Ok(Event { kind, kv })
}
