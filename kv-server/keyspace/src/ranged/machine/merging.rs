//! Applies the entries of a merge, in its sources and in the new range.

use multiraft::ranged::Timestamp;

use super::{Changes, Expiry, RangeMachine};
use crate::ranged::merge::{MergeBug, Step};

impl RangeMachine {
    /// Returns false if the step does nothing.
    #[cold]
    pub(super) fn merge(&mut self, step: Step, changes: &mut Changes) -> bool {
        let meta = &mut self.meta;
        match step {
            Step::Seal(seal) => {
                let is_new = seal.range > meta.seal || MergeBug::LateSealCounts.is_on();
                let is_settled = self.attempts.is_empty() || MergeBug::SealOverIntents.is_on();
                let standing = &meta.standing;
                let is_whole = standing.has_begun
                    && standing.bounds == seal.span()
                    && standing.split.is_none();
                if !is_new || !is_settled || !(is_whole || MergeBug::SealOverSplit.is_on()) {
                    return false;
                }
                (meta.seal, meta.is_sealed) = (seal.range, true);
            }
            Step::Unseal(range) if range != meta.seal && !MergeBug::LateUnsealCounts.is_on() => {
                return false;
            }
            Step::Unseal(_) => meta.is_sealed = false,
            Step::Load(_) | Step::Loaded(_)
                if meta.standing.has_begun && !MergeBug::LateLoadCounts.is_on() =>
            {
                return false;
            }
            Step::Load(page) => {
                for row in &page.rows {
                    if let Some((table, rest)) = row.key.split_first() {
                        changes.set((&meta.keys().with_rest(*table, rest), Some(&row.record)));
                    }
                }
            }
            Step::Loaded(total) => {
                meta.standing.bounds = total.bounds.span();
                meta.standing.has_begun = true;
                if !MergeBug::MergeForgetsFloor.is_on() {
                    meta.standing.floor = Timestamp(total.floor);
                }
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
