//! Carries one request of a client out, on whichever store was asked.
//!
//! It ends with an answer that holds for ever, or says that the outcome is not known. What it knows is lost with it: any other copy of the
//! request finds the same.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use raft_log::GroupId;

use super::evaluate::Limit;
use super::layout::{Plan, Planned};
use super::leader::{Closed, Full, No, Taken, Told};
use super::outcomes::Outcomes;
use super::together::together;
use super::{
    Answer, Attempt, Expected, Hold, Keys, Layout, Operation, Outcome, Part, Question, RequestId,
    RequestName, Share, Span, Timestamp, Wish,
};
use crate::testing::{Bug, bug};

/// What a client asks.
#[derive(Clone, Debug)]
pub struct Request {
    /// In the order of the outcomes.
    pub operations: Arc<[Operation]>,
    /// The name that the client gave it.
    pub id: Option<RequestId>,
    /// Reads as of just before this one; zero for now. With writes it is always now.
    pub at: Timestamp,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// Where it lies in the order of all transactions.
    pub at: Timestamp,
    /// Of its operations. None for a request that was done so long ago that what it read is gone.
    pub outcomes: Vec<Outcome>,
    /// All checks held, and what it writes is written.
    pub is_committed: bool,
    /// An earlier copy of the request did it.
    pub is_replayed: bool,
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A key is not as it was when the client read it. This one is, or begins, what changed.
    Conflict(Bytes),
    /// It may have taken effect, or still do. The same request id tells.
    Unknown,
    /// What became of requests of its age is not kept.
    Expired,
    /// The id is another request's.
    Reused,
    /// The past is kept from behind this one only.
    History(Timestamp),
    /// It asks as of a moment that has not come.
    Future,
    /// It asks for too much.
    Beyond(Limit),
    /// There is no room. Nothing was done.
    Full(Full),
    /// A range took nothing in time. Nothing was done.
    NoLeader,
}

/// The ranges of a keyspace, and the time that a request has.
pub trait Surroundings: Sync {
    /// Draws a timestamp; none when nobody gives one.
    fn draw(&self) -> impl Future<Output = Option<Timestamp>> + Send;

    /// The ranges, as far as this store knows them.
    fn layout(&self) -> Arc<Layout>;

    /// Asks the leader of a range to [read](super::Leader::read); none when nobody answers. As all that follow.
    fn read(
        &self,
        range: GroupId,
        at: Timestamp,
        operations: Arc<[Operation]>,
    ) -> impl Future<Output = Option<Told>> + Send;

    /// Asks it to [take a part](super::Leader::take).
    fn take(&self, range: GroupId, part: Part) -> impl Future<Output = Option<Taken>> + Send;

    /// Asks it to [close a request](super::Leader::close).
    fn close(
        &self,
        range: GroupId,
        name: RequestName,
        at: Timestamp,
        id: RequestId,
    ) -> impl Future<Output = Option<Closed>> + Send;

    /// As [`Ground::ask`](super::Ground::ask).
    fn ask(&self, question: Question) -> impl Future<Output = Option<Answer>> + Send;

    /// As [`Ground::tell`](super::Ground::tell).
    fn tell(&self, question: Question);

    /// Does work that may send several parts, so that those for one store share a sync where that can be arranged.
    fn at_once<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }

    /// For a large request, a timestamp that nobody else has drawn. The request then holds its keys under that name from its first attempt on.
    fn first_hold(&self) -> Option<Timestamp> {
        None
    }

    /// Waits until some store leads a range. False when the time is over.
    fn reach(&self, range: GroupId) -> impl Future<Output = bool> + Send;

    /// Waits for a moment. False when the time is over.
    fn pause(&self) -> impl Future<Output = bool> + Send;
}

/// Attempts that follow each other without a pause.
const AT_ONCE: usize = 3;
/// Attempts that are made without holds.
const UNHELD: usize = 2;
/// How often one of several parts is sent to a range that does not answer, before the attempt is given up.
const SENT_MAX: usize = 3;

/// Carries a request out.
///
/// # Errors
/// Why it was not, or that nobody knows.
pub async fn execute<S: Surroundings>(around: &S, request: &Request) -> Result<Done, Refusal> {
    let copy = Copy { around, request };
    let written = request.operations.iter().filter_map(Operation::writes_from);
    match written.min() {
        Some(anchor) => Box::pin(copy.write(anchor, true)).await,
        None => copy.read().await,
    }
}

/// Makes one attempt at a request that writes from `anchor` on.
///
/// # Errors
/// As [`execute`]. After [`Refusal::NoLeader`] another attempt may succeed.
pub async fn execute_once<S: Surroundings>(
    around: &S,
    request: &Request,
    anchor: &Bytes,
) -> Result<Done, Refusal> {
    Box::pin(Copy { around, request }.write(anchor, false)).await
}

/// The holds on all that a plan writes, after an attempt that was refused; none without such an attempt.
fn holds(plan: &Plan, after: Option<Timestamp>, passes: Timestamp) -> Vec<Question> {
    let hold = |part: &Planned| {
        let (after, span) = (after?, part.span.clone());
        Some(Question::Hold(Hold {
            after,
            span,
            passes,
        }))
    };
    plan.parts.iter().filter_map(hold).collect()
}

/// A copy of a request under way.
struct Copy<'a, S> {
    around: &'a S,
    request: &'a Request,
}

impl<S: Surroundings> Copy<'_, S> {
    async fn draw(&self) -> Result<Timestamp, Refusal> {
        loop {
            if let Some(drawn) = self.around.draw().await {
                return Ok(drawn);
            }
            if !self.around.pause().await {
                return Err(Refusal::NoLeader);
            }
        }
    }

    async fn read(&self) -> Result<Done, Refusal> {
        let now = self.draw().await?;
        let asked = self.request.at;
        if asked > now {
            // Its marks would keep writers away until then.
            return Err(Refusal::Future);
        }
        let at = if asked == Timestamp::ZERO { now } else { asked };
        let all: Vec<_> = (0..self.request.operations.len()).collect();
        let found = Outcomes::read(self.around, at, &self.request.operations, &all).await?;
        let fits = found.fit();
        self.finish(at, found.whole(), fits, false)
    }

    async fn write(&self, anchor: &Bytes, retries: bool) -> Result<Done, Refusal> {
        let (mut attempts, mut refused, mut parts_before) = (0, None, 0);
        loop {
            let plan = Plan::new(&self.around.layout(), &self.request.operations);
            if let Some(plan) = plan {
                for part in &plan.parts {
                    if !self.around.reach(part.range).await {
                        return Err(Refusal::NoLeader);
                    }
                }
                let held = match self.around.first_hold() {
                    Some(first) => refused.or(Some(first)),
                    None => refused.filter(|_| attempts >= UNHELD && !bug(Bug::NoHolds)),
                };
                let end_holds = || {
                    for end in holds(&plan, held, Timestamp::MAX) {
                        self.around.tell(end);
                    }
                };
                let hold = |passes| {
                    together(
                        holds(&plan, held, passes)
                            .into_iter()
                            .map(|one| self.around.ask(one)),
                    )
                };
                hold(Timestamp::ZERO).await;
                let at = match refused {
                    Some(at) if bug(Bug::ListChanged) && plan.parts.len() != parts_before => at,
                    _ => self.draw().await.inspect_err(|_| end_holds())?,
                };
                hold(at).await;
                let done = self.attempt(anchor, at, &plan).await;
                end_holds();
                if let Some(done) = done? {
                    return Ok(done);
                }
                (refused, parts_before) = (Some(at), plan.parts.len());
            }
            // Nothing can complete the former attempt any more.
            attempts += 1;
            if !retries || (attempts >= AT_ONCE && !self.around.pause().await) {
                return Err(Refusal::NoLeader);
            }
        }
    }

    /// One attempt. None when it has ended, and another one may do better.
    async fn attempt(
        &self,
        anchor: &Bytes,
        at: Timestamp,
        plan: &Plan,
    ) -> Result<Option<Done>, Refusal> {
        let operations = &self.request.operations;
        // What is read elsewhere comes first: whoever ends the attempt asks for its parts, and would not know that a check failed.
        let found = match plan.early.is_empty() {
            true => Outcomes::of(operations),
            false => Box::pin(Outcomes::read(self.around, at, operations, &plan.early)).await?,
        };
        if !found.fit() && !bug(Bug::WritesDespiteCheck) {
            return self.fail(anchor, at, found).await.map(Some);
        }
        let part = |planned: &Planned, share| Part {
            at,
            anchor: anchor.clone(),
            share,
            request: self.request.id,
            operations: Arc::clone(&planned.operations),
        };
        if let [only] = &plan.parts[..] {
            let part = part(only, Share::Whole);
            return self.take_whole(only, part, found).await;
        }
        let spans: Arc<[Span]> = plan.parts.iter().map(|part| part.span.clone()).collect();
        let shares = std::iter::once(Share::Anchor(spans));
        let shares = shares.chain(std::iter::repeat(Share::Further));
        let parts = plan.parts.iter().zip(shares);
        let taken = parts.map(|(planned, share)| self.take_one(part(planned, share), plan));
        let mut taken = pin!(together(taken));
        let taken = poll_fn(|context| self.around.at_once(|| taken.as_mut().poll(context))).await;
        self.judge(anchor, at, plan, taken, found).await
    }

    /// What became of an attempt that writes in several ranges.
    async fn judge(
        &self,
        anchor: &Bytes,
        at: Timestamp,
        plan: &Plan,
        taken: Vec<Option<Taken>>,
        mut found: Outcomes<'_>,
    ) -> Result<Option<Done>, Refusal> {
        let attempt = Attempt {
            anchor: anchor.clone(),
            at,
        };
        let (mut are_known, mut is_silent, mut refused) = (true, false, None);
        for (planned, taken) in plan.parts.iter().zip(taken) {
            match taken {
                Some(Taken::Yes(Some(outcomes))) => found.add(&planned.places, outcomes),
                Some(Taken::Yes(None)) => are_known = false,
                Some(Taken::Already(first)) => {
                    self.abandon(attempt, plan);
                    return self.replay(first, true).await.map(Some);
                }
                Some(Taken::Failed(first)) => {
                    self.abandon(attempt, plan);
                    return self.fail_again(first).await.map(Some);
                }
                Some(Taken::No(no)) => refused = Some(no),
                Some(Taken::BelowFloor | Taken::Nothing) | None => is_silent = true,
            }
        }
        if let Some(no) = refused {
            // That part will never be there, so nobody can complete the attempt.
            self.abandon(attempt, plan);
            return self.after(anchor, at, no).await;
        }
        if is_silent {
            return self.give_up(attempt, plan).await;
        }
        // It has taken effect. The record need not say so before the client hears it.
        let wish = Wish::Commit;
        self.around.tell(Question::Outcome { attempt, wish });
        match are_known {
            true => self.finish(at, found.whole(), true, false).map(Some),
            false => self.replay(at, false).await.map(Some),
        }
    }

    /// Sends all that is written until there is an answer: only the same part may be sent, since it may be there.
    async fn take_whole(
        &self,
        planned: &Planned,
        part: Part,
        mut found: Outcomes<'_>,
    ) -> Result<Option<Done>, Refusal> {
        let (at, anchor) = (part.at, part.anchor.clone());
        loop {
            return match self.send(&part).await {
                Some(Taken::Yes(Some(outcomes))) => {
                    found.add(&planned.places, outcomes);
                    self.finish(at, found.whole(), true, false).map(Some)
                }
                Some(Taken::Yes(None)) => self.replay(at, false).await.map(Some),
                Some(Taken::Already(first)) => self.replay(first, true).await.map(Some),
                Some(Taken::Failed(first)) => self.fail_again(first).await.map(Some),
                Some(Taken::BelowFloor) => Err(Refusal::Unknown),
                Some(Taken::Nothing) | None if self.around.pause().await => continue,
                Some(Taken::Nothing) | None => Err(Refusal::Unknown),
                Some(Taken::No(No::Unfit(outcomes))) => {
                    found.add(&planned.places, outcomes);
                    self.fail(&anchor, at, found).await.map(Some)
                }
                Some(Taken::No(no)) => self.after(&anchor, at, no).await,
            };
        }
    }

    /// Sends a part to the range that holds its first key now: after a split only that one knows whether the part is there.
    async fn send(&self, part: &Part) -> Option<Taken> {
        let range = self.around.layout().holder(part.first())?;
        self.around.take(range, part.clone()).await
    }

    /// One of several parts; none after silence.
    async fn take_one(&self, part: Part, plan: &Plan) -> Option<Taken> {
        for _ in 0..SENT_MAX {
            let range = plan.holder_of_part(&self.around.layout(), part.first())?;
            match self.around.take(range, part.clone()).await {
                Some(Taken::Nothing) | None => {}
                answer => return answer,
            }
            if !self.around.pause().await {
                break;
            }
        }
        None
    }

    /// Nobody can complete an attempt any more: its values are removed before they stand in the way of readers.
    fn abandon(&self, attempt: Attempt, plan: &Plan) {
        let at = attempt.at;
        let wish = Wish::Abort;
        self.around.tell(Question::Outcome { attempt, wish });
        for part in plan.parts.iter().skip(1) {
            self.around.tell(Question::Settle {
                at,
                span: part.span.clone(),
                is_committed: false,
            });
        }
    }

    /// A part will never be there.
    async fn after(&self, anchor: &Bytes, at: Timestamp, no: No) -> Result<Option<Done>, Refusal> {
        match no {
            No::Late | No::Moved => Ok(None),
            // What the other parts would have found is read.
            No::Unfit(_) => {
                let found = Outcomes::of(&self.request.operations);
                self.fail(anchor, at, found).await.map(Some)
            }
            No::Expired => Err(Refusal::Expired),
            No::Reused => Err(Refusal::Reused),
            No::Beyond(limit) => Err(Refusal::Beyond(limit)),
            No::Full(full) => Err(Refusal::Full(full)),
        }
    }

    /// Some part may be there or not: the record decides, and is asked for an end. From then on only its answer counts.
    async fn give_up(&self, attempt: Attempt, plan: &Plan) -> Result<Option<Done>, Refusal> {
        let at = attempt.at;
        let wish = Wish::Abort;
        loop {
            let question = Question::Outcome {
                attempt: attempt.clone(),
                wish,
            };
            match self.around.ask(question).await {
                Some(Answer::Yes) => return self.replay(at, false).await.map(Some),
                Some(Answer::No) if bug(Bug::CommitAfterAbort) => {
                    return self.replay(at, false).await.map(Some);
                }
                Some(Answer::No) => {
                    self.abandon(attempt, plan);
                    return Ok(None);
                }
                Some(Answer::BelowFloor) => return Err(Refusal::Unknown),
                _ if self.around.pause().await => {}
                _ => return Err(Refusal::Unknown),
            }
        }
    }

    /// A check does not hold. A client that gave an id may send another copy, or has done so: it is told only once none can take effect.
    async fn fail(
        &self,
        anchor: &Bytes,
        at: Timestamp,
        found: Outcomes<'_>,
    ) -> Result<Done, Refusal> {
        let Some(id) = self.request.id.filter(|_| !bug(Bug::IdAfterChecks)) else {
            return self.tell_failed(at, found).await;
        };
        let name = RequestName {
            anchor: anchor.clone(),
            id: id.id,
        };
        loop {
            let closed = match self.around.layout().holder(anchor) {
                Some(range) => Box::pin(self.around.close(range, name.clone(), at, id)).await,
                None => None,
            };
            match closed {
                Some(Closed::Failed(first)) if first == at => {
                    return self.tell_failed(at, found).await;
                }
                Some(Closed::Failed(first)) => return self.fail_again(first).await,
                Some(Closed::Already(first)) => return self.replay(first, true).await,
                Some(Closed::Expired) => return Err(Refusal::Expired),
                Some(Closed::Reused) => return Err(Refusal::Reused),
                Some(Closed::Nothing) | None => {}
            }
            if !self.around.pause().await {
                return Err(Refusal::Unknown);
            }
        }
    }

    /// What is not known yet of the moment at which the check did not hold is read.
    async fn tell_failed(&self, at: Timestamp, found: Outcomes<'_>) -> Result<Done, Refusal> {
        if found.are_all() {
            return self.finish(at, found.whole(), false, false);
        }
        let outcomes = self.look_again(at).await;
        self.finish(at, outcomes.unwrap_or_default(), false, false)
    }

    /// An earlier copy was told that a check does not hold: that is as true now, as of the same moment.
    async fn fail_again(&self, at: Timestamp) -> Result<Done, Refusal> {
        let outcomes = self.look_again(at).await;
        self.finish(at, outcomes.unwrap_or_default(), false, true)
    }

    /// It is done. What it read is read again.
    async fn replay(&self, at: Timestamp, is_replayed: bool) -> Result<Done, Refusal> {
        let outcomes = self.look_again(at).await.unwrap_or_default();
        Ok(Done {
            at,
            outcomes,
            is_committed: true,
            is_replayed,
        })
    }

    /// None when that is not known any more, or not in time.
    async fn look_again(&self, at: Timestamp) -> Option<Vec<Outcome>> {
        let all: Vec<_> = (0..self.request.operations.len()).collect();
        let found = Outcomes::read(self.around, at, &self.request.operations, &all);
        Box::pin(found).await.ok().map(Outcomes::whole)
    }

    fn finish(
        &self,
        at: Timestamp,
        outcomes: Vec<Outcome>,
        is_committed: bool,
        is_replayed: bool,
    ) -> Result<Done, Refusal> {
        match self.changed(&outcomes) {
            Some(key) => Err(Refusal::Conflict(key)),
            None => Ok(Done {
                at,
                outcomes,
                is_committed,
                is_replayed,
            }),
        }
    }

    /// The first key, or the first one of an interval, that is not as the client read it.
    fn changed(&self, outcomes: &[Outcome]) -> Option<Bytes> {
        let all = self.request.operations.iter().zip(outcomes);
        let mut changed = all.filter_map(|(operation, outcome)| match (operation, outcome) {
            (Operation::Check(keys, Expected::Digest(_)), Outcome::Holds(false)) => Some(keys),
            _ => None,
        });
        changed.next().map(|keys| match keys {
            Keys::One(key) => key.clone(),
            Keys::Span(span) => span.start.clone(),
        })
    }
}
