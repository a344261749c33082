//! Hashes this store's replicas as of their `Check` entries, one at a time, and keeps the last hash of each for its leader.

use std::sync::Arc;

use raft_log::{GroupId, Index};
use tracing::error;

use super::state::Checked;
use crate::ranged::Inner;
use flotilla_engine::Trouble;
use flotilla_keyspace::mvcc::range::RangeStore;
use flotilla_proto::peer::CheckAnswer;

/// Hashes a replica at each `Check` from now on.
pub(in crate::ranged) fn follow(ranges: &Arc<Inner>, range: GroupId, store: &RangeStore) {
    let weak = Arc::downgrade(ranges);
    store.on_check(Box::new(move |view| {
        let Some(ranges) = weak.upgrade() else {
            return;
        };
        let checked = Checked {
            index: view.applied(),
            at: ranges.runtime.now(),
            view: Some(view),
            answer: CheckAnswer {
                pending: true,
                ..CheckAnswer::default()
            },
        };
        ranges.hashes.lock().insert(range, checked);
        if ranges.hashes.hashing.wish() {
            ranges.runtime.spawn(Box::pin(run(Arc::clone(&ranges))));
        }
    }));
}

async fn run(ranges: Arc<Inner>) {
    while ranges.hashes.hashing.next_round() {
        while let Some((range, view)) = ranges.hashes.next() {
            let index = view.applied();
            let hashed = ranges.runtime.run(move || view.hash()).await;
            let hash = hashed.and_then(|hashed| {
                hashed.map(Some).unwrap_or_else(|error| {
                    error!(%range, %error, "cannot hash a replica for a corruption check");
                    // A damaged replica must differ from all others, including other damaged ones.
                    (error.trouble() == Trouble::Damage).then_some(ranges.me.0)
                })
            });
            let mut all = ranges.hashes.lock();
            if let Some(last) = all.get_mut(&range).filter(|last| last.index == index) {
                last.answer = CheckAnswer {
                    hash,
                    ..CheckAnswer::default()
                };
            }
        }
    }
}

impl Inner {
    /// The hash of this store's replica as of a `Check`. A replica that passed the entry by a snapshot, or before a restart, has none.
    pub(super) fn hash_at(&self, range: GroupId, index: Index) -> CheckAnswer {
        // The host publishes an applied index after `follow` has seen its entry, so the status is read first.
        let status = self.handle.status(range);
        let pending = status
            .is_some_and(|status| status.applied < index && status.wants_state_above.is_none());
        match self.hashes.lock().get(&range) {
            Some(last) if last.index == index => last.answer,
            _ => CheckAnswer {
                pending,
                ..CheckAnswer::default()
            },
        }
    }
}
