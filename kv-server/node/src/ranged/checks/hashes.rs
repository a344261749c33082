//! Hashes this store's replicas as of their `Check` entries, one at a time, and keeps the last hash of each for its leader.

use std::sync::Arc;

use raft_log::{GroupId, Index};
use tracing::error;

use super::state::{Checked, Checks};
use flotilla_engine::Trouble;
use flotilla_keyspace::mvcc::range::RangeStore;
use flotilla_proto::peer::CheckAnswer;

/// Hashes a replica at each `Check` from now on.
pub(in crate::ranged) fn follow(checks: &Arc<Checks>, range: GroupId, store: &RangeStore) {
    let weak = Arc::downgrade(checks);
    store.on_check(Box::new(move |view| {
        let Some(checks) = weak.upgrade() else {
            return;
        };
        let checked = Checked {
            index: view.applied(),
            at: checks.shared.runtime.now(),
            view: Some(view),
            answer: CheckAnswer {
                pending: true,
                ..CheckAnswer::default()
            },
        };
        checks.hashes.lock().insert(range, checked);
        if checks.hashes.hashing.wish() {
            checks
                .shared
                .runtime
                .spawn(Box::pin(run(Arc::clone(&checks))));
        }
    }));
}

async fn run(checks: Arc<Checks>) {
    while checks.hashes.hashing.next_round() {
        while let Some((range, view)) = checks.hashes.next() {
            let index = view.applied();
            let hashed = checks.shared.runtime.run(move || view.hash()).await;
            let hash = hashed.and_then(|hashed| {
                hashed.map(Some).unwrap_or_else(|error| {
                    error!(%range, %error, "cannot hash a replica for a corruption check");
                    // A damaged replica must differ from all others, including other damaged ones.
                    (error.trouble() == Trouble::Damage).then_some(checks.shared.me.0)
                })
            });
            let mut all = checks.hashes.lock();
            if let Some(last) = all.get_mut(&range).filter(|last| last.index == index) {
                last.answer = CheckAnswer {
                    hash,
                    ..CheckAnswer::default()
                };
            }
        }
    }
}

impl Checks {
    /// The hash of this store's replica as of a `Check`. A replica that passed the entry by a snapshot, or before a restart, has none.
    pub(super) fn hash_at(&self, range: GroupId, index: Index) -> CheckAnswer {
        // The host publishes an applied index after `follow` has seen its entry, so the status is read first.
        let status = self.shared.handle.status(range);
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
