//! Lets a writer through whose keys are read all the time: between the draw of its timestamp and the arrival of its part, some reader would
//! always come with a later one.
//!
//! So a request that was refused twice first *holds* the keys that it writes, and readers wait. Then it draws, and tells its timestamp: readers
//! up to that one pass, its own reads among them, and later ones pass when the attempt is over. Two holders cannot wait for each other, as
//! each waits for smaller timestamps only. Holds are for progress alone: one that is lost, or ended by a reader, makes nothing wrong.
//!
//! A hold for a large part is *long*: readers wait longer, but only until the part is admitted. Its interval also gets a read mark of its
//! own, so reads of other keys cannot refuse the part. A coordinator may ask for one at once. Otherwise the leader remembers large parts.

use std::collections::BTreeMap;

use super::gate::Gate;
use super::marks::meets;
use super::{Ground, Leader, Operation, Span, Timestamp};

/// Holds of one range; past that the oldest goes, whose end may have been lost.
const HOLDS_MAX: usize = 256;
/// Pauses after which a reader ends a hold, whose coordinator may be gone: about 200 ms.
pub(super) const PAUSES: u32 = 13;
/// A part with so many keys is large. Each such amount lets readers wait one pause longer.
const LARGE_KEYS: usize = 256;
/// The pauses for the largest part: about 5 s.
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

#[derive(Default)]
pub(super) struct Holds {
    /// By their names, each with the pauses that a reader makes for it.
    held: BTreeMap<Timestamp, (Hold, u32)>,
    /// The pauses for a hold that follows a recent attempt with a large part.
    large: BTreeMap<Timestamp, u32>,
}

impl Holds {
    /// Records the size of an attempt's part.
    pub(super) fn note_part(&mut self, at: Timestamp, keys: usize) {
        if keys >= LARGE_KEYS {
            let more = u32::try_from(keys / LARGE_KEYS).unwrap_or(u32::MAX);
            self.large
                .insert(at, more.saturating_add(PAUSES).min(PAUSES_MAX));
            if self.large.len() > HOLDS_MAX {
                self.large.pop_first();
            }
        }
    }

    /// Begins, changes or ends a hold. True for the start of a long one.
    pub(super) fn note(&mut self, hold: Hold, pauses: u32) -> bool {
        let pauses = pauses.max(self.large.get(&hold.after).copied().unwrap_or(0));
        let is_long = pauses > PAUSES && hold.passes == Timestamp::ZERO;
        if hold.passes == Timestamp::MAX {
            self.held.remove(&hold.after);
        } else if let Some((known, _)) = self.held.get_mut(&hold.after) {
            known.passes = known.passes.max(hold.passes);
        } else if hold.passes == Timestamp::ZERO {
            if self.held.len() == HOLDS_MAX {
                self.held.pop_first();
            }
            self.held.insert(hold.after, (hold, pauses));
        }
        is_long
    }

    /// Ends the long hold of an attempt whose part is admitted. Readers of its keys wait for the entry from now on.
    pub(super) fn end(&mut self, at: Timestamp) {
        self.held
            .retain(|_, (hold, pauses)| hold.passes != at || *pauses == PAUSES);
    }

    /// The names and pauses of those that keep operations from reading.
    fn against(&self, operations: &[Operation], at: Timestamp) -> Vec<(Timestamp, u32)> {
        let is_read = |held: &Span| {
            (operations.iter().filter_map(Operation::reads)).any(|keys| meets(held, &keys))
        };
        let against = self
            .held
            .values()
            .filter(|(hold, _)| hold.passes < at && is_read(&hold.span));
        against
            .map(|(hold, pauses)| (hold.after, *pauses))
            .collect()
    }
}

impl<G: Ground> Leader<G> {
    /// Begins a hold that readers end only after more pauses than usual. False if this store does not lead.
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
            gate.holds().held.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_after_a_large_part_is_long_and_ends_with_its_admission() {
        let mut holds = Holds::default();
        for (name, keys, is_long) in [(1, LARGE_KEYS, true), (2, LARGE_KEYS - 1, false)] {
            let hold = |passes| Hold {
                after: Timestamp(name),
                span: Span::default(),
                passes: Timestamp(passes),
            };
            holds.note_part(Timestamp(name), keys);
            assert_eq!(holds.note(hold(0), PAUSES), is_long);
            assert!(!holds.note(hold(5), PAUSES));
            holds.end(Timestamp(5));
            let met = holds.against(&[Operation::Get("k".into())], Timestamp(6));
            assert_eq!(met.is_empty(), is_long);
        }
    }
}
