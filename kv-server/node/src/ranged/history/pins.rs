//! Keeps the history that open snapshots of SQL sessions need, for a day at most.
//!
//! A session pins its snapshot in this member's memory. Most pins end within a moment, and nobody else hears of them. Each round of
//! `history` writes the oldest long-lived pin of each database to the range directory, well before the shortest history has passed. The
//! leaders of the ranges do not trim past those rows. A pin that is lost makes a read fail, and never makes it wrong.
//!
//! The writer of a backup pins all ranged keyspaces in the same way, and renews its pin with each request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use multiraft::ranged::Timestamp;

use super::notes::Notes;

/// The age at which a pin stops counting.
pub(super) const PIN_SECONDS_MAX: u32 = 24 * 3_600;

/// A backup's pin ends this long after its last renewal.
const BACKUP_PIN: Duration = Duration::from_secs(3_600);
/// The backups that have a pin on one member. One more replaces the pin that would end first.
const BACKUPS_MAX: usize = 64;

/// The pins of backups with their ends, by writer.
#[derive(Default)]
pub(in crate::ranged) struct BackupPins(Mutex<BTreeMap<u64, (Instant, Timestamp)>>);

impl BackupPins {
    /// Zero removes the writer's pin.
    pub(in crate::ranged) fn set(&self, writer: u64, at: Timestamp, now: Instant) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(writer, (now + BACKUP_PIN, at));
        all.retain(|_, (_, at)| *at != Timestamp::ZERO);
        let first = all.iter().map(|(writer, (end, _))| (*end, *writer)).min();
        if let Some((_, writer)) = first.filter(|_| all.len() > BACKUPS_MAX) {
            all.remove(&writer);
        }
    }

    pub(super) fn oldest(&self, now: Instant) -> Option<Timestamp> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values()
            .filter(|(end, _)| *end > now)
            .map(|(_, at)| *at)
            .min()
    }
}

/// The snapshot of one session: the creation of its keyspace, and its timestamp.
#[derive(Default)]
pub(in crate::ranged) struct Pin(Mutex<Option<(u64, Timestamp)>>);

impl Pin {
    pub(in crate::ranged) fn snapshot(&self) -> MutexGuard<'_, Option<(u64, Timestamp)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The pins of this member's sessions.
#[derive(Default)]
pub(in crate::ranged) struct Pins(Mutex<Vec<Weak<Pin>>>);

impl Pins {
    /// An empty pin, which counts until it is dropped.
    pub(in crate::ranged) fn add(&self) -> Arc<Pin> {
        let pin = Arc::default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == all.capacity() {
            all.retain(|pin| pin.strong_count() > 0);
        }
        all.push(Arc::downgrade(&pin));
        pin
    }

    /// The oldest pin of each keyspace.
    pub(super) fn oldest(&self) -> BTreeMap<u64, Timestamp> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut oldest = BTreeMap::new();
        for (creation, at) in all.iter().filter_map(|pin| *pin.upgrade()?.snapshot()) {
            let known = oldest.entry(creation).or_insert(at);
            *known = at.min(*known);
        }
        oldest
    }
}

/// Lowers a floor so that a pin stays readable, unless the pin is older than `age_max`.
pub(super) fn limit(
    floor: Timestamp,
    pin: Timestamp,
    notes: &Notes,
    age_max: Duration,
) -> Timestamp {
    let expired = notes.older_than(age_max).unwrap_or_default();
    floor.min(pin.before().max(expired))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_pin_counts_until_it_is_cleared_or_dropped() {
        let pins = Pins::default();
        let mut all = Vec::new();
        for (creation, at) in [(1, 7), (2, 9), (1, 5), (1, 3)] {
            let pin = pins.add();
            *pin.snapshot() = Some((creation, Timestamp(at)));
            all.push(pin);
        }
        assert_eq!(pins.oldest()[&1], Timestamp(3));
        all.pop();
        *all[1].snapshot() = None;
        assert_eq!(pins.oldest(), BTreeMap::from([(1, Timestamp(5))]));
    }

    #[test]
    fn pin_of_a_backup_counts_until_it_is_released_or_not_renewed() {
        let (pins, now) = (BackupPins::default(), flotilla_local::support::clock::now());
        pins.set(1, Timestamp(5), now);
        pins.set(2, Timestamp(9), now + BACKUP_PIN / 2);
        assert_eq!(pins.oldest(now), Some(Timestamp(5)));
        assert_eq!(pins.oldest(now + BACKUP_PIN), Some(Timestamp(9)));
        pins.set(2, Timestamp::ZERO, now);
        assert_eq!(pins.oldest(now + BACKUP_PIN), None);
    }

    #[test]
    fn pin_holds_the_floor_until_it_is_too_old() {
        let hours = |count: u64| Duration::from_secs(count * 3_600);
        let mut notes = Notes::resume(vec![(hours(9), Timestamp(10)), (hours(5), Timestamp(50))]);
        let floor = |notes: &Notes, pin| limit(Timestamp(90), Timestamp(pin), notes, hours(24)).0;
        assert_eq!((floor(&notes, 20), floor(&notes, 95)), (19, 90));
        notes.pass(hours(16));
        assert_eq!(floor(&notes, 20), 19);
        notes.pass(hours(4));
        assert_eq!(floor(&notes, 20), 50);
    }
}
