//! Folds committed uploads and discards abandoned ones. One task does this for all ranges that the store leads, so the number of entries
//! that others may wait behind is bounded. It runs while any replica on the store holds an upload.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use flotilla_keyspace::mvcc::is_short_of_space;
use flotilla_keyspace::ranged::{BulkOp, RangeStore, UploadState, Uploads};
use flotilla_keyspace::series::{Series, Value};
use flotilla_proto::peer::range_answer::Kind;
use multiraft::ranged::{Fate, Ground as _, Timestamp, together};
use prost::Message as _;
use raft_log::{GroupId, NodeId};

use super::state::Owner;
use crate::ranged::routing::uploads::{Op, UploadCall};
use crate::ranged::routing::wire;
use crate::ranged::{Held, Inner};

/// The entries of one round.
const ENTRIES_MAX: usize = 3;
/// The pause after a round without progress.
const IDLE: Duration = Duration::from_millis(20);
/// How often a leader asks a coordinator within the time after which it gives up on it.
const POLLS: u32 = 30;
/// The engine reclaims the space of removed pieces at once if they had this share of its files, and at least this size.
const RECLAIMED_SHARE: u64 = 8;
const RECLAIMED_BYTES_MIN: u64 = 4 << 20;

/// Starts the task whenever a replica of this store has uploads.
pub(in crate::ranged) fn follow(ranges: &Arc<Inner>, range: GroupId, store: &RangeStore) {
    let weak = Arc::downgrade(ranges);
    let wish = move || {
        let Some(ranges) = weak
            .upgrade()
            .filter(|ranges| !ranges.disk.member.is_read_only())
        else {
            return;
        };
        ranges.uploading.state().replicas.insert(range);
        if ranges.uploading.upkeep.wish() {
            ranges.runtime.spawn(Box::pin(run(Arc::clone(&ranges))));
        }
    };
    store.on_upload(Box::new(wish.clone()));
    if !store.uploads().is_empty() {
        wish();
    }
}

async fn run(ranges: Arc<Inner>) {
    let (engine, pause) = (
        ranges.disk.engine.as_ref(),
        ranges.disk.member.upload_pace().fold_pause,
    );
    let (mut round, mut bytes, mut freed) = (0, 0_u64, 0);
    while ranges.uploading.upkeep.next_round() {
        let all = ranges.held_uploads();
        let stored = all.iter().flat_map(|(_, uploads)| uploads.iter());
        let before = std::mem::replace(&mut bytes, stored.map(|(_, upload)| upload.bytes).sum());
        freed += before.saturating_sub(bytes);
        let is_much = || freed >= RECLAIMED_BYTES_MIN.max(engine.disk_bytes() / RECLAIMED_SHARE);
        if freed > 0
            && (engine.out_of_space() || (bytes == 0 && (is_much() || is_short_of_space(engine))))
        {
            // If the request fails, the next write returns the same error.
            let _ = engine.request_reclaim();
            freed = 0;
        }
        let is_led = |id| {
            (all.iter()).any(|(held, uploads)| uploads.get(id).is_some() && held.ground().leads())
        };
        ranges.uploading.state().owners.retain(|id, _| is_led(*id));
        if all.is_empty() {
            continue;
        }
        ranges.uploading.upkeep.wish();
        round += 1;
        let entries = ranges.due_entries(&all);
        if !pause.is_zero() {
            ranges.runtime.sleep(pause).await;
        }
        if !ranges.propose_some(entries, round).await && !ranges.runtime.sleep(IDLE).await {
            return;
        }
    }
}

impl Inner {
    /// The replicas on this store that hold uploads.
    fn held_uploads(&self) -> Vec<(Held, Uploads)> {
        let mut all = Vec::new();
        self.uploading.state().replicas.retain(|range| {
            let found = self
                .held(*range)
                .map(|held| (held.ground().place.store.uploads(), held));
            let found = found.filter(|(uploads, _)| !uploads.is_empty());
            found
                .map(|(uploads, held)| all.push((held, uploads)))
                .is_some()
        });
        all
    }

    /// About the disk space that folding all uploads on this store will take.
    pub(in crate::ranged) fn fold_bytes(&self) -> u64 {
        let held = self.held_uploads();
        let all = held.iter().flat_map(|(_, uploads)| uploads.iter());
        all.map(|(_, upload)| upload.fold_bytes()).sum()
    }

    pub(in crate::ranged) fn upload_series(&self) -> [Series; 2] {
        let mut bytes = [0, 0];
        for (_, upload) in self
            .held_uploads()
            .iter()
            .flat_map(|(_, uploads)| uploads.iter())
        {
            bytes[usize::from(upload.folds_at().is_some())] += upload.bytes.cast_signed();
        }
        [
            Series {
                name: "flotilla_ranged_uncommitted_bytes",
                help: "Bytes that this member stores for large transactions that have not committed.",
                value: Value::Gauge(bytes[0]),
            },
            Series {
                name: "flotilla_ranged_unfolded_bytes",
                help: "Bytes of committed large transactions that this member has yet to merge into its ranges.",
                value: Value::Gauge(bytes[1]),
            },
        ]
    }

    fn due_entries<'a>(self: &Arc<Self>, all: &'a [(Held, Uploads)]) -> Vec<(&'a Held, BulkOp)> {
        let (engine, mut entries) = (&self.disk.engine, Vec::new());
        // On a full disk, each round waits for the space that the last one has freed.
        let waits = engine.is_behind()
            || (engine.out_of_space() && matches!(engine.is_reclaiming(), Ok(true)));
        for (held, uploads) in all.iter().filter(|(held, _)| held.ground().leads()) {
            for (id, upload) in uploads.iter() {
                if upload.folds_at().is_some() && !waits {
                    entries.extend(std::iter::repeat_n(
                        (held, BulkOp::Fold(id.0)),
                        upload.pieces().min(ENTRIES_MAX),
                    ));
                } else if upload.state == UploadState::Open && self.is_abandoned(id, upload.owner())
                {
                    entries.push((held, BulkOp::Discard(id.0)));
                }
            }
        }
        entries
    }

    /// Proposes the entries whose turn it is. True if one has had an effect. A range without a majority delays the others only briefly.
    async fn propose_some(&self, mut entries: Vec<(&Held, BulkOp)>, round: usize) -> bool {
        let Some(first) = (round * ENTRIES_MAX).checked_rem(entries.len()) else {
            return false;
        };
        entries.rotate_left(first);
        let mut fates = Vec::new();
        for (held, op) in entries.into_iter().take(ENTRIES_MAX) {
            fates.push(held.ground().place.submit(op.in_term(held.ground().term())));
        }
        let (mut fates, mut timeout) = (
            pin!(together(fates)),
            pin!(self.runtime.sleep(self.timing.election)),
        );
        poll_fn(|context| match fates.as_mut().poll(context) {
            Poll::Ready(fates) => Poll::Ready(fates.contains(&Ok(Fate::Applied))),
            Poll::Pending => timeout.as_mut().poll(context).map(|_| false),
        })
        .await
    }

    /// Whether the coordinator of an upload has denied it, or is unreachable. A mistake only makes the commit fail.
    fn is_abandoned(self: &Arc<Self>, id: Timestamp, owner: NodeId) -> bool {
        let (mut state, now) = (self.uploading.state(), self.runtime.now());
        if owner == self.me {
            return !state.active.contains(&id);
        }
        let patience = self.disk.member.upload_pace().patience;
        let known = state.owners.entry(id).or_insert(Owner {
            asked: now,
            confirmed: Some(now),
        });
        if known
            .confirmed
            .is_none_or(|at| self.runtime.since(at) >= patience)
        {
            return true;
        }
        if self.runtime.since(known.asked) >= patience / POLLS {
            known.asked = now;
            drop(state);
            let call = UploadCall::new(id, 0, Op::IsActive(true)).encode_to_vec();
            let (ranges, response) = (Arc::clone(self), self.call_store(owner, call.into()));
            self.runtime.spawn(Box::pin(async move {
                if let Some(heard) = response
                    .await
                    .ok()
                    .and_then(|response| wire::hear(response.ok()?))
                    && let Some(known) = ranges.uploading.state().owners.get_mut(&id)
                {
                    known.confirmed = (heard.kind == Kind::Yes).then_some(now);
                }
            }));
        }
        false
    }
}
