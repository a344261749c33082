//! Lets a writer through whose keys are read all the time: between the draw of its timestamp and the arrival of its part, some reader would
//! always come with a later one.
//!
//! So a request that was refused twice first *holds* the keys that it writes, and readers wait. Then it draws, and tells its timestamp: readers
//! up to that one pass, its own reads among them, and later ones pass when the attempt is over. Two holders cannot wait for each other, as
//! each waits for smaller timestamps only. Holds are for progress alone: one that is lost, or ended by a reader, makes nothing wrong.

use std::collections::BTreeMap;

use super::gate::Gate;
use super::{Ground, Keys, Leader, Operation, Span, Timestamp};

/// Holds of one range; past that the oldest goes, whose end may have been lost.
const HOLDS_MAX: usize = 256;
/// Pauses after which a reader ends a hold, whose coordinator may be gone: about 200 ms.
const LOOKS_MAX: u32 = 13;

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

/// The holds of a range, by their names.
#[derive(Default)]
pub(super) struct Holds(BTreeMap<Timestamp, Hold>);

impl Holds {
    pub(super) fn note(&mut self, hold: Hold) {
        if hold.passes == Timestamp::MAX {
            self.0.remove(&hold.after);
        } else if let Some(known) = self.0.get_mut(&hold.after) {
            known.passes = known.passes.max(hold.passes);
        } else if hold.passes == Timestamp::ZERO {
            if self.0.len() == HOLDS_MAX {
                self.0.pop_first();
            }
            self.0.insert(hold.after, hold);
        }
    }

    /// The names of those that keep operations from reading.
    fn against(&self, operations: &[Operation], at: Timestamp) -> Vec<Timestamp> {
        let is_read = |held: &Span| {
            (operations.iter().filter_map(Operation::reads)).any(|keys| match keys {
                Keys::One(key) => held.contains(&key),
                Keys::Span(span) => held.contains(&span.start) || span.contains(&held.start),
            })
        };
        let against = self
            .0
            .values()
            .filter(|hold| hold.passes < at && is_read(&hold.span));
        against.map(|hold| hold.after).collect()
    }
}

impl<G: Ground> Leader<G> {
    /// Waits for the holds that are there now. Later holders draw later timestamps, which this read cannot refuse.
    pub(super) async fn pass_holds(&self, gate: &Gate, at: Timestamp, operations: &[Operation]) {
        let mut met = gate.holds().against(operations, at);
        let mut looks = 0;
        while !met.is_empty() && looks < LOOKS_MAX && self.ground.pause(looks).await {
            let still = gate.holds().against(operations, at);
            met.retain(|name| still.contains(name));
            looks += 1;
        }
        for name in met {
            gate.holds().0.remove(&name);
        }
    }
}
