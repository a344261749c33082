//! The rows that the change of one key writes, and the end of a revision.
//!
//! A command either keeps history, or *forgets*. The bit in its entry alone decides the state that members compare. How a member gets there
//! is its own choice:
//!
//! | | keeps history | forgets |
//! |---|---|---|
//! | the compaction floor | stays | rises to the new revision |
//! | the former version | moves to the version table | goes |
//! | `version` and `created` | count on | the same, but the row of a map starts again |
//! | tombstones and the revision record | written | written only until [`Past::Gone`] |
//! | the former row | read | read, unless [`Writer::may_write_blindly`] and it belongs to a map |

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::Writer;
use crate::mvcc::cache::counts::Note;
use crate::mvcc::read::with_value;
use crate::state::codec::{self, LIVE, Latest, PREFIX, Past, REVISION, VERSION_BYTES};
use crate::state::expiry::put_deletion;
use crate::state::live::{self, Live, is_inline, is_map_row};
use crate::state::retention::history_bytes;
use crate::state::revisions::part_key;
use crate::state::spill::KEY_COST;
use crate::state::tally::Seen;
use crate::state::types::{Event, EventKind, RevisionEvents};
use flotilla_engine::EngineError;
use flotilla_proto::mvccpb::KeyValue;

impl Writer<'_> {
    /// Precedes each command.
    #[inline]
    pub(crate) fn start_command(&mut self, forgets: bool) {
        let meta = &mut self.batch.meta;
        self.forgets = forgets && meta.consul.is_none();
        if self.forgets {
            // The counts are of no use without the notes.
            self.counts = OnceCell::from(None);
            // No key has ever existed.
            if meta.revision == 1 {
                (meta.past, meta.has_inline_maps) = (Past::Gone, true);
            }
        }
    }

    /// Whether the command in progress writes tombstones and a revision record.
    #[inline]
    fn is_recorded(&self) -> bool {
        !self.forgets || self.batch.meta.past != Past::Gone
    }

    /// Whether nothing depends on the former rows of maps: they own no other rows, and nobody counts their bytes.
    #[inline]
    pub(super) fn may_write_blindly(&self) -> bool {
        self.forgets
            && !self.batch.counts_bytes
            && self.tables.map_rows_stand_alone(&self.batch.meta)
    }

    /// Reserves the memory for the events of a revision.
    #[inline]
    pub(super) fn expect_changes(&mut self, count: usize) {
        if self.is_recorded() && self.events.is_empty() && self.batch.spill.is_none() {
            self.events.reserve_exact(count);
        }
    }

    /// Ends the version of a live row.
    fn supersede(&mut self, key: &[u8], former: &Live) -> Result<(), EngineError> {
        self.store.note_change(key, self.next());
        if !self.forgets {
            return self.batch.retire(key, former);
        }
        self.batch.drop_version(key, former);
        Ok(())
    }

    /// Writes the rows of a put. [`Self::record_put`] must follow.
    #[inline]
    pub(super) fn put_row(
        &mut self,
        (key, value): (&[u8], &[u8]),
        lease: i64,
        former: Option<&Live>,
    ) -> Result<Latest, EngineError> {
        self.counters.add(Seen::Put, 1);
        let (keys, before) = (self.batch.rows.keys, former.map(|former| former.latest));
        if let Some(former) = former {
            self.supersede(key, former)?;
            if former.latest.lease != 0 && former.latest.lease != lease {
                self.batch
                    .remove(keys.lease_key(former.latest.lease, key), 0);
            }
        }
        let modified = self.next();
        let continued = before.filter(|_| !(self.forgets && is_map_row(key)));
        let latest = Latest {
            modified,
            created: continued.map_or(modified, |before| before.created),
            version: continued.map_or(1, |before| before.version + 1),
            lease,
            bytes: codec::version_bytes(value),
        };
        let (sub, rows) = (self.changes, &mut self.batch.rows.changes);
        if !live::is_short(latest.bytes) {
            // With space for the rows that follow, so that they do not double the buffer of a huge value.
            rows.reserve(value.len() + value.len() / 16);
        }
        let inline = is_inline(key, latest.bytes).then_some((sub, value));
        if inline.is_none() {
            rows.put_with(
                |out| keys.put_version(out, key, modified),
                |out| codec::put_version_record(out, latest, sub, value),
            );
        }
        rows.put_with(
            |out| keys.put_key(out, LIVE, key),
            |out| live::put(out, latest, inline),
        );
        if self.batch.meta.bytes.is_some() {
            // The quota counts the canonical rows.
            let added = before.map_or(PREFIX + key.len() + Latest::BYTES, |_| 0);
            (self.batch.meta).grow(codec::version_key_bytes(key) + latest.bytes as usize + added);
        }
        if lease != 0 && before.is_none_or(|before| before.lease != lease) {
            self.batch.add(keys.lease_key(lease, key), Bytes::new());
        }
        Ok(latest)
    }

    /// Counts a put. `pair` returns its key and value, if an event needs them.
    #[inline]
    pub(super) fn record_put(
        &mut self,
        latest: Latest,
        former: Option<&Live>,
        key_bytes: usize,
        pair: impl FnOnce() -> (Bytes, Bytes),
    ) -> Result<(), EngineError> {
        if self.is_recorded() {
            let (key, value) = pair();
            self.event(EventKind::Put, with_value(key, latest, value), former);
        }
        self.count_change(key_bytes, latest.bytes as usize - VERSION_BYTES, former)
    }

    /// Deletes a key. Only a forgetting command may delete one whose row is unknown or absent.
    pub(super) fn delete(&mut self, key: &[u8], former: Option<&Live>) -> Result<(), EngineError> {
        let (keys, modified, sub) = (self.batch.rows.keys, self.next(), self.changes);
        if let Some(former) = former {
            self.supersede(key, former)?;
            self.batch.meta.shrink(PREFIX + key.len() + Latest::BYTES);
            if former.latest.lease != 0 {
                self.batch
                    .remove(keys.lease_key(former.latest.lease, key), 0);
            }
        }
        (self.batch.rows.changes).delete_with(|out| keys.put_key(out, LIVE, key));
        if self.forgets {
            let value_bytes = former.map_or(0, |former| former.latest.bytes as usize);
            *self.forgot.get_or_insert(0) += KEY_COST + value_bytes;
        }
        if self.is_recorded() {
            let (rows, meta) = (&mut self.batch.rows.changes, &mut self.batch.meta);
            rows.put_with(
                |out| keys.put_version(out, key, modified),
                |out| match meta.expiry {
                    Some(_) => put_deletion(out, modified, sub),
                    None => codec::put_tombstone(out, sub),
                },
            );
            meta.grow(codec::version_key_bytes(key) + VERSION_BYTES);
            // The event must not keep a whole command or a value in memory, which the hub does not count.
            if self.deleted_keys.capacity() < key.len() {
                self.deleted_keys =
                    BytesMut::with_capacity(key.len() + 64 * self.events.len().min(64));
            }
            self.deleted_keys.extend_from_slice(key);
            let kv = KeyValue {
                key: self.deleted_keys.split().freeze(),
                mod_revision: modified,
                ..KeyValue::default()
            };
            self.event(EventKind::Delete, kv, former);
        }
        self.count_change(key.len(), 0, former)
    }

    fn event(&mut self, kind: EventKind, kv: KeyValue, former: Option<&Live>) {
        let superseded =
            (former.filter(|_| !self.forgets)).map(|former| former.latest.superseded());
        if !self.forgets {
            self.history_bytes += history_bytes(&kv.key, superseded);
            let lives = kind == EventKind::Put;
            if lives == former.is_none() && !self.has_parts {
                let key = kv.key.clone();
                self.notes.push(Note { key, lives });
            }
        }
        self.superseded.push(superseded);
        if self.events.is_empty() {
            // Most revisions have one, and many of them are kept for watchers.
            self.events.reserve_exact(1);
        }
        self.events.push(Event { kind, kv });
    }

    /// Ends a change. A large command moves its rows to disk when they are many.
    #[inline]
    fn count_change(
        &mut self,
        key_bytes: usize,
        value_bytes: usize,
        former: Option<&Live>,
    ) -> Result<(), EngineError> {
        self.changes = self.changes.saturating_add(1);
        let Some(spill) = self.batch.spill else {
            return Ok(());
        };
        let retired = (former.filter(|_| !self.forgets)).map_or(0, Live::inline_bytes);
        self.held += match self.is_recorded() {
            // The key is in up to four rows, its event and its record.
            true => KEY_COST + 6 * key_bytes + 2 * value_bytes + retired,
            false => KEY_COST / 8 + 3 * key_bytes + value_bytes,
        };
        if spill.is_due(self.held) {
            if self.is_recorded() {
                self.record_part();
            }
            self.held = 0;
            spill.take_rows(&mut self.batch.rows.changes)?;
        }
        Ok(())
    }

    /// Closes the revision in progress, if anything changed.
    #[inline]
    pub(super) fn end_revision(&mut self) {
        if self.changes == 0 {
            return;
        }
        let revision = self.next();
        if self.parted > 0 && !self.events.is_empty() {
            self.record_part();
        } else if !self.events.is_empty() {
            let mut events = std::mem::take(&mut self.events);
            events.shrink_to_fit();
            (self.revisions).push(Arc::new(RevisionEvents { revision, events }));
        }
        let meta = &mut self.batch.meta;
        (meta.revision, self.changes, self.parted) = (revision, 0, 0);
        if !self.forgets {
            meta.past = Past::Kept;
            return;
        }
        meta.forget();
        self.compacted = Some(revision);
        self.forgot.get_or_insert(0);
    }

    /// Writes the record of the complete revisions.
    #[inline]
    pub(super) fn record_revisions(&mut self) {
        if let Some(last) = self.revisions.last() {
            let rows = &mut self.batch.rows;
            let slot = rows.changes.put_with(
                |out| {
                    rows.keys
                        .put_key(out, REVISION, &last.revision.to_be_bytes())
                },
                |out| codec::put_revisions(out, &self.revisions, &self.superseded),
            );
            self.batch.meta.grow(slot.bytes());
        }
    }

    /// Turns all events in memory into rows: a record of the complete revisions, and a part of the one in progress.
    #[cold]
    fn record_part(&mut self) {
        self.record_revisions();
        let (revision, events) = (self.next(), std::mem::take(&mut self.events));
        let superseded = &self.superseded[self.superseded.len() - events.len()..];
        let part = Arc::new(RevisionEvents { revision, events });
        let mut record = BytesMut::new();
        codec::put_revisions(&mut record, &[part], superseded);
        let key = part_key(self.batch.rows.keys, revision, self.parted);
        self.batch.add(key, record.freeze());
        (self.parted, self.has_parts) = (self.changes, true);
        self.revisions.clear();
        self.superseded.clear();
        // The counts are of no use without the notes.
        self.notes.clear();
        self.counts = OnceCell::from(None);
    }
}
