//! Expires the history of ranges, and cleans up what coordinators left there.
//!
//! Every ten seconds this store allocates a timestamp and adds it to its [`Notes`], which tell how old versions are. It does so while ranges
//! are in use or any of its replicas has history to expire, and rests otherwise. Followers take notes too, so that history keeps expiring
//! when leadership moves. Each round also checks the growth of the ranges.

mod notes;
pub(super) mod pins;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use multiraft::ranged::{Leader, Timestamp, View as _};
use raft_log::{GroupId, Index};

use super::replica::RangePlace;
use super::{Shared, map};
use notes::Notes;

/// The floor moves in steps, so that a range that is written all the time has few entries about it.
const STEP_NOTES: usize = 6;
/// The age at which a pin is written to the range directory.
const PUBLISH_SECONDS: u32 = 30;

/// How long the past can be read unless a keyspace says otherwise, and at least.
pub(super) const HISTORY_SECONDS: u32 = 600;
pub(super) const HISTORY_SECONDS_MIN: u32 = 180;

/// A range of this store is in use.
pub(super) fn begin(ranges: &Arc<Shared>) {
    ranges.is_used.store(true, Ordering::Relaxed);
    if !ranges.is_trimming.load(Ordering::Relaxed)
        && !ranges.is_trimming.swap(true, Ordering::AcqRel)
    {
        let for_task = Arc::clone(ranges);
        (ranges.runtime).spawn(Box::pin(async move { run(&for_task).await }));
    }
}

/// Begins the rounds if a replica has history to expire: a store that nobody uses may follow or lead a busy range. Transaction records and
/// write intents count too, because the history cannot expire past them. `seen` has the applied index of each range at its last look, so
/// that idle ranges are not read again.
pub(super) fn resume(ranges: &Arc<Shared>, seen: &mut BTreeMap<GroupId, Index>) {
    let before = std::mem::take(seen);
    if ranges.is_trimming.load(Ordering::Relaxed) {
        return;
    }
    for replica in ranges.all_held() {
        let place = &replica.ground().place;
        let Some(status) = ranges.handle.status(place.group) else {
            continue;
        };
        seen.insert(place.group, status.applied);
        if before.get(&place.group) != Some(&status.applied) && past_of(ranges, &replica).is_some()
        {
            return begin(ranges);
        }
    }
}

async fn run(ranges: &Arc<Shared>) {
    let member = Arc::clone(&ranges.disk.member);
    let saved = ranges.runtime.run(move || member.load_ages()).await;
    let mut notes = Notes::resume(saved.unwrap_or_default());
    let (mut round, mut aged_at) = (0, ranges.runtime.now());
    while ranges.runtime.sleep(ranges.timing.note_every).await {
        round += 1;
        let drawn = ranges.timestamp().await;
        let now = ranges.runtime.now();
        notes.pass(now.saturating_duration_since(std::mem::replace(&mut aged_at, now)));
        if let Some(drawn) = drawn {
            notes.add(drawn);
        }
        if let Some(listener) = ranges.listener() {
            listener.history_round(round == 1).await;
        }
        let has_pins = ranges.publish_pins(&notes).await;
        let is_used = ranges.is_used.swap(false, Ordering::Relaxed) || has_pins;
        let mut longest = None;
        for replica in ranges.all_held() {
            replica.rest();
            let Some((history, newest, floor)) = past_of(ranges, &replica) else {
                continue;
            };
            let pin = ranges.pin_of(replica.ground().place.group);
            let pin_max = ranges.timing.history_second * pins::PIN_SECONDS_MAX;
            longest = longest.max(Some(history)).max(pin.map(|_| pin_max));
            // Saved notes count only once they have been compared with a new timestamp.
            if drawn.is_none() || !replica.ground().place.leads() {
                continue;
            }
            // The history and the pins of a new range are not known until the directory has it.
            let group = replica.ground().place.group;
            if group != super::MAP_GROUP && ranges.map().of(group).is_none() {
                continue;
            }
            if let Some(before) = notes.previous() {
                let leader = Arc::clone(&replica);
                (ranges.runtime).spawn(Box::pin(async move { leader.tidy(before).await }));
            }
            let spare_pin = |old| pin.map_or(old, |pin| pins::limit(old, pin, &notes, pin_max));
            if let Some(old) = notes.older_than(history).map(spare_pin)
                && old > floor
                && (old >= newest || round % STEP_NOTES == 0 || round == 1)
            {
                replica.trim(old, old).await;
            }
        }
        match longest {
            Some(longest) => {
                notes.forget_beyond(longest);
                // The first rounds are all saved, so that even short runs add up.
                if round < STEP_NOTES || round % STEP_NOTES == 0 {
                    let (member, ages) = (Arc::clone(&ranges.disk.member), notes.saved());
                    ranges.runtime.run(move || member.save_ages(&ages)).await;
                }
            }
            None if is_used => {}
            None => return ranges.is_trimming.store(false, Ordering::Release),
        }
    }
}

/// How long a replica keeps its past, the end of that, and its beginning. None when there is nothing to give up.
fn past_of(
    ranges: &Shared,
    replica: &Leader<RangePlace>,
) -> Option<(Duration, Timestamp, Timestamp)> {
    let place = &replica.ground().place;
    let view = place.store.view().ok()?;
    let (newest, floor) = (view.newest(), view.standing().floor);
    if newest <= floor {
        return None;
    }
    let seconds = ranges.history_of(place.group);
    Some((ranges.timing.history_second * seconds, newest, floor))
}

impl Shared {
    fn history_of(&self, range: GroupId) -> u32 {
        let map = self.map();
        let row = map.of(range);
        row.map_or(HISTORY_SECONDS, |row| row.keyspace.history_seconds)
    }

    /// Brings this member's rows in the range directory up to date. True if it has pins or rows, so that another round has to follow.
    async fn publish_pins(self: &Arc<Self>, notes: &Notes) -> bool {
        let (mut wanted, known) = (self.pins.oldest(), self.map());
        if let Some(at) = self.backup_pins.oldest(self.runtime.now()) {
            for row in known.keyspaces.values() {
                let pin = wanted.entry(row.keyspace.creation).or_insert(at);
                *pin = at.min(*pin);
            }
        }
        let has_pins = !wanted.is_empty();
        let old = notes.older_than(self.timing.history_second * PUBLISH_SECONDS);
        wanted.retain(|_, at| Some(*at) <= old);
        let own = known
            .pins
            .iter()
            .filter(|((_, member), _)| *member == self.me);
        let own: BTreeMap<_, _> = own.map(|((creation, _), at)| (*creation, *at)).collect();
        if wanted != own && !self.disk.member.is_read_only() {
            let ended = own.keys().filter(|creation| !wanted.contains_key(creation));
            let ended = ended.map(|creation| map::set_pin(*creation, self.me, None));
            let open =
                (wanted.iter()).map(|(creation, at)| map::set_pin(*creation, self.me, Some(*at)));
            // The next round retries.
            self.put_rows(ended.chain(open).collect()).await;
        }
        has_pins || !own.is_empty()
    }

    /// The oldest pin on the keyspace of a range. Those of members that are dead or removed do not count.
    fn pin_of(&self, range: GroupId) -> Option<Timestamp> {
        self.published_pin(self.map().of(range)?.keyspace.creation)
    }

    /// Whether a snapshot or a backup reads a keyspace at or below a timestamp. Of other members, only published pins are known.
    pub(super) fn is_pinned(&self, creation: u64, at: Timestamp) -> bool {
        let of_sessions = self.pins.oldest().remove(&creation);
        let of_backups = self.backup_pins.oldest(self.runtime.now());
        let all = [of_sessions, of_backups, self.published_pin(creation)];
        all.into_iter().flatten().any(|pin| pin <= at)
    }

    fn published_pin(&self, creation: u64) -> Option<Timestamp> {
        let map = self.map();
        let pins = map.pins.iter().filter(|((of, member), _)| {
            *of == creation && self.silent_for(*member) < self.timing.dead_after && {
                let stores = self.disk.member.stores();
                stores.is_empty() || stores.iter().any(|store| store.id == *member)
            }
        });
        pins.map(|(_, at)| *at).min()
    }
}
