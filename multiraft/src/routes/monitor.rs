//! Grades one link by the frames that arrive in each round.
//!
//! TCP turns packet loss into stalls. The beats per round distinguish a stalled link from a stalled process:
//!
//! | beats per round | cause |
//! |---|---|
//! | 1, 0, 0, 3 | the link: it held beats back |
//! | 1, 0, 0, 1 | the sender: it does not make up for missed beats |
//! | 1, 3 | the receiver: it does not make up for missed rounds |

use super::Grade;

/// The rounds without a frame after which a link is down.
const DOWN_ROUNDS: u32 = 4;
/// The same for a detour.
const DETOUR_ROUNDS: u32 = 30;
/// The shortest stall. A single empty round only means that a beat has just missed it.
const STALL_ROUNDS: u32 = 2;
/// A frame of this size holds up the beats behind it on a sound link too, so the wait for it is no stall.
const LARGE_FRAME_BYTES: usize = 256 << 10;
/// The penalty for a stall or a broken connection. Each round subtracts one, and a link stays lossy until nothing is left.
const PENALTY: u32 = 70;
/// A greater penalty makes a link lossy, so two incidents never do.
const LOSSY_ABOVE: u32 = 2 * PENALTY;
const PENALTY_MAX: u32 = 150;
/// Three stalls within this many rounds make a link lossy too. TCP repairs most losses quickly, so an idle link rarely stalls.
const STALL_WINDOW: u32 = 300;
/// After an outage a link stays lossy for twice its length, up to this many rounds.
const PROBATION_MAX: u32 = 50;
/// A lossy link is unsteady for this many rounds after an incident. Without a sound path, a link that has recovered must win over one
/// that still stalls, long before its penalty ends.
const UNSTEADY_ROUNDS: u32 = 20;

#[derive(Debug)]
pub(super) struct Monitor {
    /// The peer's process.
    epoch: u64,
    /// The beats in this round; none before its first frame.
    beats: Option<u32>,
    /// The rounds since the last direct frame, and since the last relayed one.
    quiet: u32,
    relayed_quiet: u32,
    /// The rounds since the last two stalls, the newer one first.
    stall_ages: [u32; 2],
    /// The rounds since the last stall, outage or broken connection.
    steady: u32,
    penalty: u32,
    is_lossy: bool,
}

impl Default for Monitor {
    fn default() -> Self {
        Self {
            epoch: 0,
            beats: None,
            quiet: u32::MAX,
            relayed_quiet: u32::MAX,
            stall_ages: [u32::MAX; 2],
            steady: 0,
            penalty: 0,
            is_lossy: false,
        }
    }
}

impl Monitor {
    pub(super) fn received(&mut self, bytes: usize, beat_epoch: Option<u64>) {
        if bytes >= LARGE_FRAME_BYTES {
            self.quiet = 0;
        }
        let beats = self.beats.get_or_insert(0);
        let Some(epoch) = beat_epoch else {
            return;
        };
        *beats = beats.saturating_add(1);
        // A restart breaks connections, and the link is not to blame.
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.penalty = 0;
            self.stall_ages = [u32::MAX; 2];
        }
    }

    pub(super) fn received_relayed(&mut self) {
        self.relayed_quiet = 0;
    }

    pub(super) fn forget_relayed(&mut self) {
        self.relayed_quiet = u32::MAX;
    }

    pub(super) fn hears_relayed(&self) -> bool {
        self.relayed_quiet <= DETOUR_ROUNDS
    }

    pub(super) fn penalize(&mut self) {
        self.steady = 0;
        self.penalty = (self.penalty + PENALTY).min(PENALTY_MAX);
        self.is_lossy |= self.penalty > LOSSY_ABOVE;
    }

    pub(super) fn tick(&mut self) {
        self.stall_ages = self.stall_ages.map(|age| age.saturating_add(1));
        if let Some(beats) = self.beats.take() {
            if self.quiet >= STALL_ROUNDS && beats > STALL_ROUNDS {
                if self.stall_ages[1] <= STALL_WINDOW {
                    self.penalty = PENALTY_MAX;
                }
                self.stall_ages = [0, self.stall_ages[0]];
                self.penalize();
            }
            self.quiet = 0;
        } else {
            self.quiet = self.quiet.saturating_add(1);
        }
        self.steady = match self.quiet {
            DOWN_ROUNDS.. => 0,
            _ => self.steady.saturating_add(1),
        };
        // A relayed frame proves that the peer runs while its link is silent.
        if self.quiet >= DOWN_ROUNDS && self.relayed_quiet == 0 && self.penalty < PROBATION_MAX {
            self.penalty += 2;
            self.is_lossy = true;
        } else {
            self.penalty = self.penalty.saturating_sub(1);
            self.is_lossy &= self.penalty > 0;
        }
        self.relayed_quiet = self.relayed_quiet.saturating_add(1);
    }

    pub(super) fn grade(&self) -> Grade {
        Grade {
            is_up: self.quiet < DOWN_ROUNDS,
            is_lossy: self.is_lossy,
            is_unsteady: self.is_lossy && self.steady < UNSTEADY_ROUNDS,
        }
    }
}
