//! Keeps scans from refusing writers that are on their way.
//!
//! A scan marks its whole interval, and so refuses each writer there that drew its timestamp earlier and arrives later. While that happens,
//! scans wait a moment between their timestamp and their mark. This gives writers the same head start as timestamps from the future would,
//! and nothing rests on it: a read is as true at any later time.

/// Writes that have to get through to make up for one that was refused: so about 1 attempt in 50 begins again.
const WRITES_PER_REFUSAL: u32 = 48;
/// Pauses of a scan at most: about 30 ms.
const PAUSES_MAX: u32 = 5;
/// Refusals, not made up for, that add a pause.
const REFUSALS_PER_PAUSE: u32 = 2;
const STEP: u32 = REFUSALS_PER_PAUSE * WRITES_PER_REFUSAL;

/// How late the writers of a range come.
#[derive(Default)]
pub(super) struct Lateness {
    score: u32,
    has_writers: bool,
}

impl Lateness {
    /// A scan has refused a write.
    pub(super) fn refused(&mut self) {
        self.score = (self.score + WRITES_PER_REFUSAL).min(PAUSES_MAX * STEP);
        self.has_writers = true;
    }

    pub(super) fn admitted(&mut self) {
        self.score = self.score.saturating_sub(1);
        self.has_writers = true;
    }

    /// Scans wait no more if nothing was written since the last call.
    pub(super) fn rest(&mut self) {
        if !std::mem::take(&mut self.has_writers) {
            self.score = 0;
        }
    }

    /// How many pauses a scan makes, each twice as long as the one before.
    pub(super) fn pauses(&self) -> u32 {
        self.score.div_ceil(STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_wait_as_long_as_keeps_refusals_rare_and_not_without_writers() {
        for needed in 1..=PAUSES_MAX {
            let (mut lateness, mut refused) = (Lateness::default(), 0);
            for _ in 0..10_000 {
                if lateness.pauses() < needed {
                    lateness.refused();
                    refused += 1;
                } else {
                    lateness.admitted();
                }
            }
            assert!(refused < 250 && lateness.pauses() <= needed, "{refused}");
            lateness.rest();
            lateness.rest();
            assert_eq!(lateness.pauses(), 0);
        }
    }
}
