//! A store's record of how old timestamps are: each note is a timestamp and the time at which the store received it.
//!
//! Ages count only the time during which the store took notes. Downtime and a wrong wall clock therefore never shorten the history. The
//! store saves the notes with their ages, and continues from those ages after a restart.

use std::time::Duration;

use multiraft::ranged::Timestamp;

/// Neighbouring notes are at most this fraction of their age apart, unless they were taken further apart. History is kept longer than
/// required by the same fraction, and 30 days need about 500 notes.
const RESOLUTION: u32 = 32;

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Each timestamp, with its age.
    notes: Vec<(Duration, Timestamp)>,
}

impl Notes {
    /// Continues with the result of [`Self::saved`].
    pub(super) fn resume(notes: Vec<(Duration, Timestamp)>) -> Self {
        Self { notes }
    }

    pub(super) fn saved(&self) -> Vec<(Duration, Timestamp)> {
        self.notes.clone()
    }

    /// Makes all notes older.
    pub(super) fn pass(&mut self, time: Duration) {
        for (age, _) in &mut self.notes {
            *age = age.saturating_add(time);
        }
    }

    /// Adds a timestamp that was allocated just now.
    pub(super) fn add(&mut self, newest: Timestamp) {
        // After a recovery from a lost majority, the oracle may restart below timestamps that the former cluster gave out.
        self.notes.retain(|(_, at)| *at < newest);
        self.notes.push((Duration::ZERO, newest));
        let mut kept: Vec<(Duration, Timestamp)> = Vec::with_capacity(self.notes.len());
        for (age, at) in self.notes.drain(..) {
            if let [.., (older, _), _] = kept[..]
                && older.saturating_sub(age) <= age / RESOLUTION
            {
                kept.pop();
            }
            kept.push((age, at));
        }
        self.notes = kept;
    }

    /// The timestamp before the newest one.
    pub(super) fn previous(&self) -> Option<Timestamp> {
        self.notes.iter().rev().nth(1).map(|(_, at)| *at)
    }

    /// The newest timestamp that has at least this age.
    pub(super) fn older_than(&self, age: Duration) -> Option<Timestamp> {
        let old = self.notes.iter().rev().find(|(known, _)| *known >= age);
        old.map(|(_, at)| *at)
    }

    /// Keeps only the newest of the notes that have at least this age.
    pub(super) fn forget_beyond(&mut self, age: Duration) {
        let old = self.notes.iter().filter(|(known, _)| *known >= age).count();
        self.notes.drain(..old.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn month_of_notes_stays_small_and_never_shortens_the_history() {
        const STEP: u64 = 300;
        const MONTH: u64 = 30 * 24 * 3_600;
        let mut notes = Notes::default();
        // Each timestamp is the second in which it was allocated.
        for second in (STEP..=MONTH + STEP).step_by(STEP as usize) {
            notes.pass(Duration::from_secs(STEP));
            notes.add(Timestamp(second));
        }
        assert!(notes.saved().len() < 400, "{}", notes.saved().len());
        for history in [600, 3_600, 86_400, MONTH] {
            let floor = notes.older_than(Duration::from_secs(history)).unwrap();
            let kept = MONTH + STEP - floor.0;
            let most = history + history / u64::from(RESOLUTION) + STEP;
            assert!((history..=most).contains(&kept), "{kept} for {history}");
        }
    }

    #[test]
    fn oracle_that_restarts_lower_voids_the_later_notes() {
        let hour = Duration::from_secs(3_600);
        let mut notes = Notes::resume(vec![(2 * hour, Timestamp(5)), (hour, Timestamp(50))]);
        notes.add(Timestamp(20));
        assert_eq!(notes.older_than(hour), Some(Timestamp(5)));
    }
}
