//! Applies committed entries, with a bound on the work of one turn, so that heartbeats leave in time.

use raft_node::StateMachine;
use raft_node::driver::GroupError;

use super::HostCore;

/// A turn starts no further slice once its groups have touched this many keys. Keys are counted, not timed, to keep turns deterministic.
const TURN_KEYS: usize = 4_000;

impl<S: StateMachine> HostCore<S> {
    /// Applies at most one slice of each group. True if the next turn has work.
    pub(super) fn apply(&mut self) -> Result<bool, GroupError> {
        let awake = self.slots.awake_len();
        let first = std::mem::take(&mut self.apply_from).min(awake);
        let (mut busy, mut keys) = (false, 0);
        for n in (first..awake).chain(0..first) {
            let slot = self.slots.awake(n);
            if keys >= TURN_KEYS && slot.group.can_apply() {
                busy = true;
            } else {
                let before = keys;
                busy |= slot.group.apply_counting(&mut keys)?;
                if before < TURN_KEYS && keys >= TURN_KEYS {
                    self.apply_from = n + 1;
                }
            }
            if slot.group.fetch()? {
                // The entries that follow leave without waiting for an acknowledgement.
                slot.is_collected = false;
                busy = true;
            }
            // The next turn begins with a look at the clock.
            busy |= slot.group.waits_for_clock();
        }
        Ok(busy)
    }
}
