//! Applies the entries of a merge, in its sources and in the new range.

use std::sync::Arc;

use flotilla_engine::Snapshot;
use multiraft::ranged::Timestamp;

use super::{Changes, Expiry, RangeMachine};
use crate::mvcc::read::{Pairs, Read as _};
use crate::ranged::home::Rows;
use crate::ranged::merge::{self, MergeBug};
use crate::state::codec::{Keys, PREFIX, RANGE_LIVE, RANGE_PAST};
use flotilla_proto::range::command::Step;

/// Stores a row whose key is its table, and then its engine key without the home.
pub(super) fn put(home: Keys, key: &[u8], record: &[u8], changes: &mut Changes) {
    if let Some((table, rest)) = key.split_first() {
        changes.set((&home.with_rest(*table, rest), Some(record)));
    }
}

/// The versions of a range that is still loading, for a snapshot, with such keys after the prefix. They have no canonical form yet: the
/// live row of a long value arrives before the value.
pub(super) fn stored_versions<'a>(snapshot: &'a Arc<dyn Snapshot>, rows: Rows<'_>) -> Pairs<'a> {
    let ((live, live_end), (past, past_end)) = (rows.of(RANGE_LIVE), rows.of(RANGE_PAST));
    let stored = snapshot
        .scan(&live, &live_end)
        .chain(snapshot.scan(&past, &past_end));
    Box::new(stored.map(|pair| {
        pair.map(|(row, record)| {
            (
                [&row[..PREFIX], &row[..1], &row[PREFIX..]].concat().into(),
                record,
            )
        })
    }))
}

impl RangeMachine {
    /// Returns false if the step does nothing.
    #[cold]
    pub(super) fn merge(&mut self, step: Step, changes: &mut Changes) -> bool {
        let meta = &mut self.meta;
        match step {
            Step::Seal(seal) => {
                let is_new = seal.range > meta.seal;
                let is_settled = self.attempts.is_empty();
                let standing = &meta.standing;
                let is_whole = standing.has_begun
                    && standing.bounds == merge::span(seal.clone())
                    && standing.split.is_none();
                if !is_new || !is_settled || !is_whole {
                    return false;
                }
                (meta.seal, meta.is_sealed) = (seal.range, true);
            }
            Step::Unseal(range) if range != meta.seal => return false,
            Step::Unseal(_) => meta.is_sealed = false,
            Step::Load(_) | Step::Loaded(_) if meta.standing.has_begun => return false,
            Step::Load(page) => {
                for row in &page.rows {
                    put(meta.keys(), &row.key, &row.record, changes);
                }
            }
            Step::Loaded(total) => {
                meta.standing.bounds = merge::span(total.bounds.unwrap_or_default());
                meta.standing.has_begun = true;
                meta.standing.floor = Timestamp(total.floor);
                meta.standing.forgotten = Timestamp(total.forgotten);
                if !MergeBug::MergeForgetsNewest.is_on() {
                    meta.newest = Timestamp(total.newest);
                }
                meta.written = total.bytes;
                self.store.deletions().forget(meta.newest);
                self.store.schema_writes().forget(meta.newest);
                self.trimming = Some(Expiry::default());
            }
        }
        true
    }
}
