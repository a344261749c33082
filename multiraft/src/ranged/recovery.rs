//! Ends attempts that write in several ranges: their coordinator may be gone, and their values stand in the way of readers.
//!
//! The record of an attempt decides, in the log of the range that holds its anchor. Then all its values are settled, and the record goes last.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::gate::{Claimed, Gate};
use super::holds::PAUSES;
use super::leader::{Halt, Waiter};
use super::{
    Answer, Attempt, Command, Ground, Keys, Leader, Operation, Question, Record, Span, Timestamp,
    Undecided, View, Wish,
};
use crate::testing::{Bug, bug};

/// Looks at values without a decision before their attempt is made to end: most are settled within two rounds.
const PATIENT_LOOKS: u32 = 24;
/// Looks after which a reader hears that there is no answer.
const LOOKS_MAX: u32 = 100;
/// How often a range that does not answer is asked to settle its values. Later [`Leader::tidy`] goes on.
const SETTLED_AGAIN_MAX: u32 = 20;

impl<G: Ground> Leader<G> {
    /// A view in which all is decided that operations read.
    pub(super) async fn decided(
        &self,
        gate: &Arc<Gate>,
        at: Timestamp,
        operations: &[Operation],
    ) -> Result<G::View, Halt> {
        let mut looks = 0;
        loop {
            let view = self.ground.view()?;
            let mut undecided = BTreeSet::new();
            for keys in operations.iter().filter_map(Operation::reads) {
                undecided.append(&mut view.undecided(&keys, at)?);
            }
            if undecided.is_empty() || bug(Bug::UndecidedIsRead) {
                return Ok(view);
            }
            drop(view);
            let mut is_settled = true;
            for values in undecided {
                let settled = self.settle_if_decided(gate, values, wish_after(looks));
                is_settled &= Box::pin(settled).await.is_some();
            }
            if is_settled {
                continue;
            }
            let may_wait = looks < LOOKS_MAX && self.ground.term() == gate.term;
            if !may_wait || !self.ground.pause(looks).await {
                return Err(Halt::Nothing);
            }
            looks += 1;
        }
    }

    /// Asks what became of an attempt, and settles its values here by that.
    async fn settle_if_decided(
        &self,
        gate: &Arc<Gate>,
        values: Undecided,
        wish: Wish,
    ) -> Option<()> {
        let Undecided { attempt, first } = values;
        let at = attempt.at;
        // One reader does it for all.
        let _claim = gate.claim(Claimed::Values(at)).await;
        let keys = Keys::One(first.clone());
        let view = self.view_of(&first)?;
        if view.undecided(&keys, at.plus(1)).ok()?.is_empty() {
            return Some(());
        }
        drop(view);
        let is_committed = match self.ground.ask(Question::Outcome { attempt, wish }).await? {
            Answer::Yes => true,
            Answer::No => false,
            Answer::Open if bug(Bug::UndecidedIsAborted) => false,
            _ => return None,
        };
        self.settle(Waiter::Client, gate, &first, at, is_committed)
            .await
    }

    /// Answers what others ask about attempts that write in several ranges. None when nothing is known: this store does not lead the range, or
    /// does not any more.
    pub async fn answer(&self, question: Question) -> Option<Answer> {
        let gate = self.gate().await?;
        match question {
            Question::Part { first, at } => self.has_part(&gate, &first, at).await,
            Question::Outcome { attempt, wish } => self.outcome(&gate, &attempt, wish).await,
            Question::Settle {
                at,
                span,
                is_committed,
            } => {
                self.settle(Waiter::Nobody, &gate, &span.start, at, is_committed)
                    .await?;
                // Looked at afterwards, since a split may have come first.
                let end = self.view_of(&span.start)?.standing().bounds.end.clone();
                Some(Answer::Settled(end))
            }
            Question::Hold(hold) => {
                gate.hold(hold, PAUSES);
                Some(Answer::Yes)
            }
            Question::Clean(attempt) => {
                self.clean(&gate, &attempt).await?;
                Some(Answer::Yes)
            }
        }
    }

    async fn has_part(&self, gate: &Gate, first: &Bytes, at: Timestamp) -> Option<Answer> {
        if let Some(taken_before) = gate.bar(first, at).ok()? {
            taken_before.await;
        }
        let is_there = self.view_of(first)?.has(first, at).ok()?;
        // Without the round the next leader may have taken it.
        let leads = bug(Bug::AbsentWithoutRound) || self.ground.confirm(gate.term).await;
        leads.then_some(match is_there {
            true => Answer::Yes,
            false => Answer::No,
        })
    }

    /// What became of an attempt whose record is here, or is to be.
    pub(super) async fn outcome(
        &self,
        gate: &Gate,
        attempt: &Attempt,
        wish: Wish,
    ) -> Option<Answer> {
        let Attempt { anchor, at } = attempt;
        if wish != Wish::None
            && !(wish == Wish::Abort && bug(Bug::AbortLeavesNoMark))
            && let Some(taken_before) = gate.bar(anchor, *at).ok()?
        {
            taken_before.await;
        }
        let view = self.view_of(anchor)?;
        let record = view.record(attempt).ok()?;
        let is_there = view.has(anchor, *at).ok()?;
        let standing = view.standing().clone();
        drop(view);
        let leads = bug(Bug::AbsentWithoutRound) || self.ground.confirm(gate.term).await;
        if !leads {
            return None;
        }
        let Some(record) = record else {
            return Some(match wish {
                // All of it was settled before the record went.
                _ if is_there && !bug(Bug::RecordGoneIsAbort) => Answer::Yes,
                Wish::None => Answer::Open,
                // Values without a decision keep the record there, and the floor below it: so a reader that met some hears the truth.
                Wish::Abort if *at <= standing.floor => Answer::BelowFloor,
                _ => Answer::No,
            });
        };
        let is_committed = match (record.is_committed, wish) {
            (Some(is_committed), _) => return Some(said(is_committed)),
            (None, Wish::None) => return Some(Answer::Open),
            (None, Wish::Commit) => true,
            (None, Wish::Abort) => false,
            (None, Wish::Decide) => self.are_all_there(&record, *at).await?,
        };
        let decide = Command::Decide {
            attempt: attempt.clone(),
            is_committed,
        };
        let waiter = match wish {
            Wish::Commit => Waiter::Nobody,
            _ => Waiter::Client,
        };
        self.propose_for(waiter, gate.term, decide).await?;
        // The first decision counts, which may have been another one. A record that is gone says so as well.
        let view = self.view_of(anchor)?;
        let decided = match view.record(attempt).ok()? {
            Some(record) => record.is_committed?,
            None => view.has(anchor, *at).ok()?,
        };
        self.ground.tell(Question::Clean(attempt.clone()));
        Some(said(decided))
    }

    /// Whether all parts of an attempt are there; those that are not never will be. The anchor's own came with the record.
    async fn are_all_there(&self, record: &Record, at: Timestamp) -> Option<bool> {
        for part in record.parts.iter().skip(1) {
            let first = part.start.clone();
            match self.ground.ask(Question::Part { first, at }).await? {
                Answer::Yes => {}
                Answer::No => return Some(false),
                _ => return None,
            }
        }
        Some(true)
    }

    /// Lets the values that an attempt has here count, or removes them. `first` is the first key of its part.
    async fn settle(
        &self,
        waiter: Waiter,
        gate: &Gate,
        first: &Bytes,
        at: Timestamp,
        is_committed: bool,
    ) -> Option<()> {
        // A copy of the part must not come again after its values are removed.
        if !is_committed
            && !bug(Bug::AbortLeavesNoMark)
            && let Some(taken_before) = gate.bar(first, at).ok()?
        {
            taken_before.await;
        }
        self.propose_for(waiter, gate.term, Command::Settle { at, is_committed })
            .await
    }

    /// Settles all values of an attempt that is decided, and forgets its record.
    async fn clean(&self, gate: &Gate, attempt: &Attempt) -> Option<()> {
        let view = self.view_of(&attempt.anchor)?;
        let Some(record) = view.record(attempt).ok()? else {
            return Some(());
        };
        let is_committed = record.is_committed?;
        // What lies here was settled with the decision.
        let own = view.standing().bounds.clone();
        drop(view);
        if bug(Bug::RecordGoneFirst) {
            self.propose(gate.term, Command::Forget(attempt.clone()))
                .await?;
        }
        for part in record.parts.iter().filter(|part| !own.covers(part)) {
            self.settle_part(part.clone(), attempt.at, is_committed)
                .await?;
        }
        self.propose_for(Waiter::Nobody, gate.term, Command::Forget(attempt.clone()))
            .await
    }

    /// Has a part settled by all ranges that hold keys of it: there may be several by now.
    async fn settle_part(&self, part: Span, at: Timestamp, is_committed: bool) -> Option<()> {
        let (mut span, mut asked) = (part, 0);
        while !span.is_empty() {
            let question = Question::Settle {
                at,
                span: span.clone(),
                is_committed,
            };
            match self.ground.ask(question).await {
                Some(Answer::Settled(_)) if bug(Bug::CleanedByFirstKey) => return Some(()),
                Some(Answer::Settled(end)) if end.is_empty() => return Some(()),
                Some(Answer::Settled(end)) => span.start = end,
                _ => {
                    asked += 1;
                    if asked > SETTLED_AGAIN_MAX || !self.ground.pause(asked).await {
                        return None;
                    }
                }
            }
        }
        Some(())
    }

    /// Ends what was begun before a timestamp, and was left by whoever coordinated it.
    pub async fn tidy(&self, before: Timestamp) {
        let Some(gate) = self.gate().await else {
            return;
        };
        let Ok(view) = self.ground.view() else {
            return;
        };
        let all = Keys::Span(Span::default());
        let attempts = view.attempts().unwrap_or_default();
        let undecided = view.undecided(&all, before).unwrap_or_default();
        drop(view);
        for (attempt, record) in attempts {
            if attempt.at < before && record.is_committed.is_some() {
                self.clean(&gate, &attempt).await;
            }
        }
        for values in undecided {
            self.settle_if_decided(&gate, values, Wish::Decide).await;
        }
    }
}

/// What is to become of an attempt that was met so often.
pub(super) fn wish_after(looks: u32) -> Wish {
    match looks <= PATIENT_LOOKS {
        true => Wish::None,
        false => Wish::Decide,
    }
}

fn said(is_committed: bool) -> Answer {
    match is_committed {
        true => Answer::Yes,
        false => Answer::No,
    }
}
