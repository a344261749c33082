//! Judges what clients were told: all committed requests, in the order of their timestamps, have to explain every answer, and that order
//! has to fit the time in which things happened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use multiraft::ranged::{
    Change, Done, Expected, Keys, Operation, Outcome, Refusal, Request, Timestamp,
};

/// What one copy of a request was told.
pub(super) struct Told {
    /// Those with one number are copies of each other; none for requests that only read.
    number: Option<usize>,
    operations: Arc<[Operation]>,
    begun: u64,
    ended: u64,
    answer: Result<Done, Refusal>,
}

impl Told {
    pub(super) fn new(
        number: Option<usize>,
        request: &Request,
        begun: u64,
        ended: u64,
        answer: Result<Done, Refusal>,
    ) -> Self {
        Self {
            number,
            operations: Arc::clone(&request.operations),
            begun,
            ended,
            answer,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Ears(Arc<Mutex<(Vec<Told>, usize)>>);

impl Ears {
    pub(super) fn hear(&self, told: Told) {
        self.0.lock().unwrap().0.push(told);
    }

    /// One more answer will come.
    pub(super) fn expect(&self) {
        self.0.lock().unwrap().1 += 1;
    }

    pub(super) fn expected_came(&self) {
        self.0.lock().unwrap().1 -= 1;
    }

    pub(super) fn expected(&self) -> usize {
        self.0.lock().unwrap().1
    }
}

type State = BTreeMap<Bytes, Bytes>;

/// What a state says to a read or a check; nothing to others, and to digests.
fn explains(state: &State, operation: &Operation, outcome: &Outcome) -> bool {
    let of = |keys: &Keys| -> Vec<(Bytes, Bytes)> {
        let all = state.iter().filter(|(key, _)| keys.contain(key));
        all.map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    };
    match (operation, outcome) {
        (Operation::Get(key), Outcome::Found(found)) => {
            found.pairs == of(&Keys::One(key.clone())).into_iter().collect()
        }
        (Operation::Scan { span, keys_max }, Outcome::Found(found)) => {
            let mut all = of(&Keys::Span(span.clone()));
            let next = all.get(*keys_max).map(|(key, _)| key.clone());
            all.truncate(*keys_max);
            found.pairs == all.into_iter().collect() && next.unwrap_or_default() == found.next
        }
        (Operation::DeleteSpan(span), Outcome::Deleted(count)) => {
            of(&Keys::Span(span.clone())).len() as u64 == *count
        }
        (Operation::Check(keys, Expected::Present(present)), Outcome::Holds(holds)) => {
            (of(keys).is_empty() != *present) == *holds
        }
        (Operation::Check(_, Expected::Digest(_)), Outcome::Holds(_)) => true,
        (Operation::Digest(_), Outcome::Found(found)) => found.pairs.is_empty(),
        (Operation::Put(..) | Operation::Delete(_), Outcome::Written) => true,
        _ => false,
    }
}

pub(super) fn judge(ears: &Ears, history: &BTreeMap<Timestamp, Vec<Change>>) {
    let ears = ears.0.lock().unwrap();
    let all = &ears.0;
    let is_of = |number: usize, changes: &Vec<Change>| {
        let mark = Bytes::from(format!("{number}"));
        let is_marked = |change: &Change| change.value.as_ref() == Some(&mark);
        changes.iter().any(is_marked)
    };
    let mut answered: Vec<_> = all
        .iter()
        .filter_map(|told| Some((told.answer.as_ref().ok()?, told)))
        .collect();
    answered.sort_by_key(|(done, _)| done.at);
    let (mut state, mut applied) = (State::new(), history.iter().peekable());
    for (done, told) in &answered {
        while let Some((_, changes)) = applied.next_if(|(at, _)| **at < done.at) {
            for Change { key, value } in changes {
                match value {
                    Some(value) => state.insert(key.clone(), value.clone()),
                    None => state.remove(key),
                };
            }
        }
        if done.outcomes.is_empty() {
            // It was done so long ago that what it read is gone, or took too long to read again.
            continue;
        }
        assert_eq!(done.outcomes.len(), told.operations.len());
        for (operation, outcome) in told.operations.iter().zip(&done.outcomes) {
            assert!(
                explains(&state, operation, outcome),
                "at {} {state:?} does not explain {outcome:?} to {operation:?}",
                done.at
            );
        }
    }
    for told in all {
        let Some(number) = told.number else {
            continue;
        };
        let effects: Vec<_> = history
            .iter()
            .filter(|(_, changes)| is_of(number, changes))
            .map(|(at, _)| *at)
            .collect();
        assert!(
            effects.len() <= 1,
            "request {number} took effect at {effects:?}"
        );
        for at in &effects {
            let written: BTreeSet<_> = history[at].iter().map(|change| &change.key).collect();
            let mut named = told.operations.iter().filter_map(Operation::writes_from);
            assert!(
                named.all(|key| written.contains(key)),
                "request {number} took effect in part: only on {written:?}"
            );
        }
        match &told.answer {
            Ok(done) if done.is_committed => {
                assert_eq!(effects, [done.at], "request {number} is lost")
            }
            Ok(_) | Err(Refusal::Conflict(_)) => {
                assert!(
                    effects.is_empty(),
                    "request {number} took effect, and was told that it did not"
                );
            }
            // Another copy may have done it.
            Err(_) => {}
        }
    }
    // A copy hears of what an earlier one did, so a request begins with its first copy.
    let begun = |told: &Told| {
        let copies = all.iter().filter(|copy| copy.number == told.number);
        match told.number {
            Some(_) => copies.map(|copy| copy.begun).min().unwrap_or(told.begun),
            None => told.begun,
        }
    };
    for (done, told) in &answered {
        for (other, later) in &answered {
            assert!(
                told.ended >= begun(later) || done.at < other.at,
                "{} ended before {} began",
                done.at,
                other.at
            );
        }
    }
}
