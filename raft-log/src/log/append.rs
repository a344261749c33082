//! Appends to the end of a group's log. They are nearly all batches, and need few of the checks and buffers of the others.

use bytes::Bytes;

use super::footer::{GROUP_HEADER, PLACE, RUN};
use super::format::{BATCH_HEADER, BodyEncoder, ENTRY_HEADER, RECORD_HEADER};
use super::index::Position;
use super::writer::Item;
use super::{Core, Log, Ticket};
use crate::{Entry, EntryKind, ErrorKind, GroupId, Index, Record, Term};

/// The longest payload for [`Log::try_append`], which encodes and may write under the log's lock.
const PAYLOAD_BYTES_MAX: usize = 32 << 10;
/// The most groups in a batch that counts as an append. They are compared in pairs.
const GROUPS_MAX: usize = 64;

impl Core {
    /// Whether each record appends entries of one term to a group of its own.
    pub(super) fn is_append(&self, records: &[(GroupId, Record)]) -> bool {
        let follows = |pair: &[Entry]| {
            pair[1].index == pair[0].index.next()
                && pair[1].index < Index::MAX
                && pair[1].term == pair[0].term
        };
        let appends = |(at, (id, record)): (usize, &(GroupId, Record))| {
            let (Record::Entries(entries), Some(group)) = (record, self.groups.map.get(id)) else {
                return false;
            };
            entries
                .first()
                .is_some_and(|first| group.is_next(first.index, first.term))
                && entries.windows(2).all(follows)
                && records[..at].iter().all(|(other, _)| other != id)
        };
        (1..=GROUPS_MAX).contains(&records.len()) && records.iter().enumerate().all(appends)
    }
}

impl Log {
    /// As [`Log::enqueue_deferrable`], for one short, normal entry on an idle log. It also says whether the ticket is complete already;
    /// such an entry is not cached. In every other case it returns `None`, and changes nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn try_append(
        &self,
        id: GroupId,
        (index, term): (Index, Term),
        payload: &Bytes,
    ) -> Option<(Ticket, bool)> {
        let mut guard = self.0.core();
        let core = &mut *guard;
        let (seq, offset) = (core.next_seq, core.offset);
        let bytes = (RECORD_HEADER + ENTRY_HEADER + payload.len()).next_multiple_of(8);
        let is_idle = !core.busy
            && core.queue.is_empty()
            && !core.is_untouched()
            && core.durable + 1 == seq
            && core.healthy().is_ok();
        let fits = payload.len() <= PAYLOAD_BYTES_MAX
            && core.disk.shortage().is_none()
            && core.fits((BATCH_HEADER + bytes) as u64, GROUP_HEADER + RUN + PLACE, 0);
        let group = core.groups.map.get_mut(&id);
        let group = group.filter(|group| is_idle && fits && group.is_next(index, term))?;
        group.unsynced.push(seq, index, core.durable);
        let (mut body, kind) = (
            BodyEncoder::compressing(self.0.options.lz4_bytes_min),
            EntryKind::Normal,
        );
        body.bytes = std::mem::take(&mut core.spare);
        body.bytes.reserve(bytes);
        let len = body.push_payload(id, (index, term, kind), payload);
        let position = Position::new(core.segment, offset + BATCH_HEADER as u64, len);
        core.offset += (BATCH_HEADER + body.bytes.len()) as u64;
        (core.next_seq, core.worth_proving) = (seq + 1, seq);
        core.stats.batches += 1;
        let is_deferrable = core.deferral.covers(id);
        // Other threads take the two locks in the opposite order.
        if is_deferrable
            && let Ok(mut writer) = self.0.writer.try_lock()
            && writer.has_announced
        {
            match writer.write_deferred(seq, offset, &body) {
                Ok(()) => {
                    (core.durable, core.stats.bytes_written) = (seq, writer.bytes);
                    core.groups.place(id, (index, term), position, None);
                    core.groups.trim_cache(self.0.options.cache_bytes, seq);
                    self.0.note_written(core);
                    body.bytes.clear();
                    core.spare = body.bytes;
                    return Some((Ticket(seq), true));
                }
                Err(error) if error.kind() == ErrorKind::Full => {}
                Err(error) => core.error = Some(error),
            }
        }
        let entry = Entry {
            index,
            term,
            kind,
            payload: payload.clone(),
        };
        core.groups.place(id, (index, term), position, Some(entry));
        core.queue
            .push(Item::plain(seq, offset, body, is_deferrable));
        Some((Ticket(seq), false))
    }
}
