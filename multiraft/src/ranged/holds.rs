//! Lets a writer through whose keys are read all the time: between the draw of its timestamp and the arrival of its part, some reader would
//! always come with a later one.
//!
//! So a request that was refused twice first *holds* the keys that it writes, and readers wait. Then it draws, and tells its timestamp: readers
//! up to that one pass, its own reads among them, and later ones pass when its part is admitted or the attempt is over. Two holders cannot
//! wait for each other, as each waits for smaller timestamps only. Holds are for progress alone: one that is lost, or ended by a reader,
//! makes nothing wrong.
//!
//! A held interval also gets a read mark of its own, so reads of other keys cannot refuse the part. A large request holds its keys at once,
//! and readers wait longer for it.

use std::collections::BTreeMap;

use super::gate::Gate;
use super::marks::meets;
use super::{Ground, Leader, Operation, Span, Timestamp};

/// Holds of one range; past that the oldest goes, whose end may have been lost.
const HOLDS_MAX: usize = 256;
/// Pauses after which a reader ends a hold, whose coordinator may be gone: about 200 ms.
pub(super) const PAUSES: u32 = 13;
/// The same for the largest part: about 5 s.
const PAUSES_MAX: u32 = 250;

/// A request to keep readers away from keys, or to let more of them pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Its name: the attempt that was refused last.
    pub after: Timestamp,
    /// The keys.
    pub span: Span,
    /// Reads up to this timestamp pass. Zero begins the hold, and the greatest one ends it.
    pub passes: Timestamp,
}

/// The holds of a range by their names, each with the pauses that a reader makes for it.
#[derive(Default)]
pub(super) struct Holds(BTreeMap<Timestamp, (Hold, u32)>);

impl Holds {
    pub(super) fn note(&mut self, hold: Hold, pauses: u32) {
        if hold.passes == Timestamp::MAX {
            self.0.remove(&hold.after);
        } else if let Some((known, _)) = self.0.get_mut(&hold.after) {
            known.passes = known.passes.max(hold.passes);
        } else if hold.passes == Timestamp::ZERO {
            if self.0.len() == HOLDS_MAX {
                self.0.pop_first();
            }
            self.0.insert(hold.after, (hold, pauses));
        }
    }

    /// Ends the hold of an attempt whose part is admitted. Readers of its keys wait for the entry from now on.
    pub(super) fn end(&mut self, at: Timestamp) {
        self.0.retain(|_, (hold, _)| hold.passes != at);
    }

    /// The names and pauses of those that keep operations from reading.
    fn against(&self, operations: &[Operation], at: Timestamp) -> Vec<(Timestamp, u32)> {
        let is_read = |held: &Span| {
            (operations.iter().filter_map(Operation::reads)).any(|keys| meets(held, &keys))
        };
        let against = self
            .0
            .values()
            .filter(|(hold, _)| hold.passes < at && is_read(&hold.span));
        against
            .map(|(hold, pauses)| (hold.after, *pauses))
            .collect()
    }
}

impl<G: Ground> Leader<G> {
    /// Begins a hold that readers end only after more pauses than usual. False if this store does not lead.
    #[doc(hidden)]
    pub async fn hold_longer(&self, hold: Hold, pauses: u32) -> bool {
        let pauses = pauses.clamp(PAUSES, PAUSES_MAX);
        let gate = self.gate().await;
        gate.map(|gate| gate.hold(hold, pauses)).is_some()
    }

    /// Waits for the holds that are there now. Later holders draw later timestamps, which this read cannot refuse.
    pub(super) async fn pass_holds(&self, gate: &Gate, at: Timestamp, operations: &[Operation]) {
        let mut met = gate.holds().against(operations, at);
        let mut looks = 0;
        while met.iter().any(|(_, pauses)| looks < *pauses) && self.ground.pause(looks).await {
            let still = gate.holds().against(operations, at);
            met.retain(|name| still.contains(name));
            looks += 1;
        }
        for (name, _) in met {
            gate.holds().0.remove(&name);
        }
    }
}
