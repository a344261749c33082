//! What the operations of a request found, put together from the ranges that hold their keys.

use bytes::Bytes;
use raft_log::GroupId;

use super::evaluate::ANSWER_BYTES;
use super::layout::Piece;
use super::leader::Told;
use super::together::together;
use super::{Expected, Found, Keys, Operation, Outcome, Refusal, Surroundings, Timestamp};

/// Some or all outcomes of a request, by the places of its operations.
#[derive(Debug)]
pub(super) struct Outcomes<'a> {
    operations: &'a [Operation],
    found: Vec<Option<Outcome>>,
}

/// Why operations were not read.
enum Missed {
    Refused(Refusal),
    /// The ranges are others by now, or do not answer.
    Again,
}

impl<'a> Outcomes<'a> {
    /// Of operations of which nothing is known.
    pub(super) fn of(operations: &'a [Operation]) -> Self {
        let found = vec![None; operations.len()];
        Self { operations, found }
    }

    /// Carries the operations of some places out as of just before a timestamp, as if they only read.
    pub(super) async fn read<S: Surroundings>(
        around: &S,
        at: Timestamp,
        operations: &'a [Operation],
        places: &[usize],
    ) -> Result<Self, Refusal> {
        loop {
            let mut found = Self::of(operations);
            match found.try_read(around, at, places).await {
                Ok(()) => return Ok(found),
                Err(Missed::Refused(refusal)) => return Err(refusal),
                Err(Missed::Again) if around.pause().await => {}
                Err(Missed::Again) => return Err(Refusal::NoLeader),
            }
        }
    }

    async fn try_read<S: Surroundings>(
        &mut self,
        around: &S,
        at: Timestamp,
        places: &[usize],
    ) -> Result<(), Missed> {
        let layout = around.layout();
        let mut of_ranges: Vec<(GroupId, Vec<usize>, Vec<Operation>)> = Vec::new();
        let mut over_ranges = Vec::new();
        for place in places {
            let mut pieces = layout.pieces(&self.operations[*place]);
            match (pieces.pop(), pieces.is_empty()) {
                (None, _) => return Err(Missed::Again),
                (Some(last), false) => {
                    pieces.push(last);
                    over_ranges.push((*place, pieces));
                }
                (Some(Piece { range, operation }), true) => {
                    match of_ranges.iter_mut().find(|(known, ..)| *known == range) {
                        Some((_, places, operations)) => {
                            places.push(*place);
                            operations.push(operation);
                        }
                        None => of_ranges.push((range, vec![*place], vec![operation])),
                    }
                }
            }
        }
        let asked = of_ranges.into_iter().map(async |(range, places, asked)| {
            let told = ask(around, range, at, asked).await;
            told.map(|outcomes| (places, outcomes))
        });
        for told in together(asked).await {
            let (places, outcomes) = told?;
            self.add(&places, outcomes);
        }
        for (place, pieces) in over_ranges {
            let outcome = match &self.operations[place] {
                Operation::Scan { keys_max, .. } => {
                    Box::pin(scan(around, at, *keys_max, pieces)).await?
                }
                operation => Box::pin(add_up(around, at, operation, pieces)).await?,
            };
            self.found[place] = Some(outcome);
        }
        Ok(())
    }

    /// Adds what one range found. Of an interval that is deleted each range has a part.
    pub(super) fn add(&mut self, places: &[usize], outcomes: Vec<Outcome>) {
        for (place, outcome) in places.iter().zip(outcomes) {
            let known = &mut self.found[*place];
            *known = Some(match (known.take(), outcome) {
                (Some(Outcome::Deleted(one)), Outcome::Deleted(other)) => {
                    Outcome::Deleted(one + other)
                }
                (_, outcome) => outcome,
            });
        }
    }

    /// Whether all checks hold of which something is known.
    pub(super) fn fit(&self) -> bool {
        !self.found.contains(&Some(Outcome::Holds(false)))
    }

    pub(super) fn are_all(&self) -> bool {
        self.found.iter().all(Option::is_some)
    }

    /// All of them.
    pub(super) fn whole(self) -> Vec<Outcome> {
        self.found.into_iter().flatten().collect()
    }
}

async fn ask<S: Surroundings>(
    around: &S,
    range: GroupId,
    at: Timestamp,
    operations: Vec<Operation>,
) -> Result<Vec<Outcome>, Missed> {
    match around.read(range, at, operations.into()).await {
        Some(Told::Found(outcomes, _)) => Ok(outcomes),
        Some(Told::History(floor)) => Err(Missed::Refused(Refusal::History(floor))),
        Some(Told::Beyond(limit)) => Err(Missed::Refused(Refusal::Beyond(limit))),
        Some(Told::Moved | Told::Nothing) | None => Err(Missed::Again),
    }
}

/// Reads one range after the other, until the answer is long enough.
async fn scan<S: Surroundings>(
    around: &S,
    at: Timestamp,
    keys_max: usize,
    pieces: Vec<Piece>,
) -> Result<Outcome, Missed> {
    let mut all = Found::default();
    for Piece { range, operation } in pieces {
        let Operation::Scan { span, .. } = operation else {
            continue;
        };
        let left = keys_max.saturating_sub(all.pairs.len());
        let is_full = left == 0 || all.pairs.bytes() >= ANSWER_BYTES;
        // One more key says where to go on.
        let keys_max = if is_full { 1 } else { left };
        let operations = vec![Operation::Scan { span, keys_max }];
        let mut outcomes = ask(around, range, at, operations).await?;
        let Some(Outcome::Found(found)) = outcomes.pop() else {
            continue;
        };
        if is_full {
            if let Some((key, _)) = found.pairs.first() {
                all.next = Bytes::copy_from_slice(key);
                break;
            }
            continue;
        }
        all.digest = all.digest.wrapping_add(found.digest);
        all.pairs.append(found.pairs);
        all.next = found.next;
        if !all.next.is_empty() {
            break;
        }
    }
    Ok(Outcome::Found(all))
}

/// What an operation on an interval finds in several ranges.
async fn add_up<S: Surroundings>(
    around: &S,
    at: Timestamp,
    operation: &Operation,
    pieces: Vec<Piece>,
) -> Result<Outcome, Missed> {
    let asked = pieces.into_iter().map(async |Piece { range, operation }| {
        let operation = match operation {
            // Digests of parts add up, and say no more by themselves.
            Operation::Check(Keys::Span(span), Expected::Digest(_)) => Operation::Digest(span),
            Operation::Check(keys, Expected::Present(_)) => {
                Operation::Check(keys, Expected::Present(true))
            }
            operation => operation,
        };
        ask(around, range, at, vec![operation]).await
    });
    let (mut digest, mut deleted, mut is_there) = (0_u128, 0, false);
    for outcomes in together(asked).await {
        match outcomes?.pop() {
            Some(Outcome::Found(found)) => digest = digest.wrapping_add(found.digest),
            Some(Outcome::Deleted(count)) => deleted += count,
            Some(Outcome::Holds(holds)) => is_there |= holds,
            _ => {}
        }
    }
    Ok(match operation {
        Operation::DeleteSpan(_) => Outcome::Deleted(deleted),
        Operation::Check(_, Expected::Digest(expected)) => Outcome::Holds(digest == *expected),
        Operation::Check(_, Expected::Present(present)) => Outcome::Holds(is_there == *present),
        _ => Outcome::Found(Found {
            digest,
            ..Found::default()
        }),
    })
}
