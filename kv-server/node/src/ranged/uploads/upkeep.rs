//! Folds committed uploads and discards abandoned ones. One task does this for all ranges that the store leads, so the number of entries
//! that others may wait behind is bounded. It runs while any replica on the store holds an upload.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::is_short_of_space;
use flotilla_keyspace::ranged::{RangeStore, Upload, UploadState, Uploads, encode_bulk};
use flotilla_keyspace::series::{Series, Value};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::range::command::BulkOp;
use multiraft::ranged::{Fate, Ground as _, Timestamp, together};
use raft_log::{GroupId, NodeId};

use super::state::Owner;
use crate::ranged::routing::uploads::UploadCall;
use crate::ranged::routing::wire;
use crate::ranged::{Held, Shared};
use flotilla_proto::peer::range_call::UploadOp as Op;

/// The entries of one round.
const ENTRIES_MAX: usize = 3;
/// The pause after a round without progress.
const IDLE: Duration = Duration::from_millis(20);
/// How often a leader asks a coordinator within the time after which it gives up on it.
const POLLS: u32 = 30;
/// The engine reclaims the space of removed pieces at once if they had this share of its files, and at least this size.
const RECLAIMED_SHARE: u64 = 8;
const RECLAIMED_BYTES_MIN: u64 = 4 << 20;
/// The pause of an upload whose entries fail on a damaged table doubles between these bounds.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// The uploads whose last entries have met damage, each with the time of that and its pause.
///
/// Each attempt is logged before it fails, and after a crash in between the range could not replay its log. So attempts must be rare.
#[derive(Default)]
struct Backoffs(BTreeMap<UploadPart, (Instant, Duration)>);

/// A range, and the id of an upload.
type UploadPart = (GroupId, Timestamp);
type Due<'a> = (&'a Held, UploadPart, BulkOp);

impl Backoffs {
    fn is_due(&self, part: UploadPart, now: Instant) -> bool {
        (self.0.get(&part)).is_none_or(|(since, pause)| *since + *pause <= now)
    }

    fn record(&mut self, part: UploadPart, is_damaged: bool, now: Instant) {
        let former = self.0.remove(&part);
        if is_damaged {
            let pause = former.map_or(BACKOFF_MIN, |(_, pause)| BACKOFF_MAX.min(2 * pause));
            self.0.insert(part, (now, pause));
        }
    }
}

/// Starts the task whenever a replica of this store has uploads.
pub(in crate::ranged) fn follow(ranges: &Arc<Shared>, range: GroupId, store: &RangeStore) {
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

async fn run(ranges: Arc<Shared>) {
    let (engine, pause) = (
        ranges.disk.engine.as_ref(),
        ranges.disk.member.upload_pace().fold_pause,
    );
    let (mut round, mut bytes, mut freed) = (0, 0_u64, 0);
    let mut backoffs = Backoffs::default();
    while ranges.uploading.upkeep.next_round() {
        let all = ranges.held_uploads();
        let stored = || all.iter().flat_map(|(_, uploads)| uploads.iter());
        let promised = stored().map(|(_, upload)| upload.fold_bytes()).sum();
        ranges.uploading.promised.store(promised, Relaxed);
        let before = std::mem::replace(&mut bytes, stored().map(|(_, upload)| upload.bytes).sum());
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
        let mut entries = ranges.due_entries(&all);
        entries.retain(|(_, part, _)| backoffs.is_due(*part, ranges.runtime.now()));
        if !pause.is_zero() {
            ranges.runtime.sleep(pause).await;
        }
        if !ranges.propose_some(entries, round, &mut backoffs).await
            && !ranges.runtime.sleep(IDLE).await
        {
            return;
        }
    }
}

/// About the most disk space that a fold adds if each round frees its pieces: what the versions take beyond the pieces, and one round.
fn peak_of_fold(upload: &Upload) -> u64 {
    let rounds = upload.pieces().div_ceil(ENTRIES_MAX) as u64;
    upload.fold_bytes() - upload.bytes + upload.bytes / rounds
}

impl Shared {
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

    fn due_entries<'a>(self: &Arc<Self>, all: &'a [(Held, Uploads)]) -> Vec<Due<'a>> {
        let (engine, mut entries) = (&self.disk.engine, Vec::new());
        // On a full disk, each round waits for the space that the last one has freed.
        let waits = engine.is_behind()
            || (engine.out_of_space() && matches!(engine.is_reclaiming(), Ok(true)));
        // A fold that cannot finish would only use up the room for deletions.
        let fits = |bytes| {
            !engine.out_of_space() || engine.room_for_deletes().is_none_or(|room| bytes <= room)
        };
        for (held, uploads) in all.iter().filter(|(held, _)| held.ground().leads()) {
            for (id, upload) in uploads.iter() {
                let part = (held.ground().place.group, id);
                if upload.folds_at().is_some() && !waits && fits(peak_of_fold(upload)) {
                    entries.extend(std::iter::repeat_n(
                        (held, part, BulkOp::Fold(id.0)),
                        upload.pieces().min(ENTRIES_MAX),
                    ));
                } else if upload.state == UploadState::Open && self.is_abandoned(id, upload.owner())
                {
                    entries.push((held, part, BulkOp::Discard(id.0)));
                }
            }
        }
        entries
    }

    /// Proposes the entries whose turn it is. True if one has had an effect. A range without a majority delays the others only briefly.
    async fn propose_some(
        &self,
        mut entries: Vec<Due<'_>>,
        round: usize,
        backoffs: &mut Backoffs,
    ) -> bool {
        let Some(first) = (round * ENTRIES_MAX).checked_rem(entries.len()) else {
            return false;
        };
        entries.rotate_left(first);
        let (mut fates, mut firsts) = (Vec::new(), BTreeMap::new());
        for (held, part, op) in entries.into_iter().take(ENTRIES_MAX) {
            firsts.entry(part).or_insert((fates.len(), held));
            fates.push(
                held.ground()
                    .place
                    .submit(encode_bulk(held.ground().term(), op)),
            );
        }
        let (mut fates, mut timeout) = (
            pin!(together(fates)),
            pin!(self.runtime.sleep(self.timing.election)),
        );
        let fates = poll_fn(|context| match fates.as_mut().poll(context) {
            Poll::Ready(fates) => Poll::Ready(fates),
            Poll::Pending => timeout.as_mut().poll(context).map(|_| Vec::new()),
        })
        .await;
        for (part, (first, held)) in firsts {
            let has_failed = fates.get(first) != Some(&Ok(Fate::Applied));
            let is_damaged = has_failed && held.ground().place.store.damage().is_some();
            backoffs.record(part, is_damaged, self.runtime.now());
        }
        fates.contains(&Ok(Fate::Applied))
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
            let call = UploadCall::new(id, 0, Op::IsActive(true)).encode();
            let (ranges, response) = (Arc::clone(self), self.call_store(owner, call));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_upload_is_retried_ever_more_rarely_and_delays_no_other() {
        let (mut backoffs, start) = (Backoffs::default(), flotilla_local::support::clock::now());
        let [damaged, other] = [1, 2].map(|id| (GroupId(7), Timestamp(id)));
        let mut attempts = 0;
        for now in (0..24 * 3_600).map(|second| start + Duration::from_secs(second)) {
            if backoffs.is_due(damaged, now) {
                backoffs.record(damaged, true, now);
                attempts += 1;
            }
            assert!(backoffs.is_due(other, now));
        }
        assert!((24..40).contains(&attempts), "{attempts}");
        backoffs.record(damaged, false, start);
        assert!(backoffs.is_due(damaged, start));
    }
}
