//! Serves a range on the store that leads its group.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use raft_log::Term;

use super::evaluate::{Evaluated, Limit, Unable, evaluate};
use super::gate::{Barred, Claim, Claimed, Gate, MarkBudget};
use super::recovery::wish_after;
use super::upload::{self, Adoption};
use super::{
    Answer, Attempt, Command, Keys, Operation, OracleMark, Outcome, Part, Question, Record,
    RequestId, RequestName, RequestRow, RequestState, Share, Span, StateError, Timestamp, View,
};
use crate::reply;
use crate::testing::{Bug, bug};

/// Keys that are read at once where somebody waits for the thread.
const GETS_MAX: usize = 64;

/// Parts of attempts that have no decision: members keep their keys in memory.
const UNDECIDED_MAX: u32 = 4_096;

/// What becomes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is applied here, and did what it says.
    Applied,
    /// It did nothing, and never will.
    Nothing,
    /// It was not proposed: the queue, or the disk, is full.
    Full(Full),
    /// Nobody knows yet.
    Unknown,
}

/// What there is no room in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The queue of the group.
    Queue,
    /// The disk.
    Disk,
}

/// Hears once what became of an entry, from any thread.
pub type Settled = Box<dyn FnOnce(Fate) + Send>;

/// A store that holds a range: its group, and the state that it applied.
pub trait Ground: Send + Sync + 'static {
    /// Its state.
    type View: View;

    /// The group's term, as far as this store knows.
    fn term(&self) -> Term;

    /// Whether this store leads the group, as far as it knows.
    fn leads(&self) -> bool;

    /// What was applied here.
    ///
    /// # Errors
    /// The state cannot be read.
    fn view(&self) -> Result<Self::View, StateError>;

    /// Waits until this store has applied all that was acknowledged before the call, an entry of its own term included. True if it still
    /// led in that term after the call: a round of the group says so.
    fn confirm(&self, term: Term) -> impl Future<Output = bool> + Send;

    /// Draws a timestamp; none when nobody gives one.
    fn draw(&self) -> impl Future<Output = Option<Timestamp>> + Send;

    /// A [mark](super::Oracle::mark) that the oracle had after it had passed a timestamp, if this store knows one.
    fn oracle_mark(&self, passed: Timestamp) -> Option<OracleMark> {
        let _ = passed;
        None
    }

    /// The keys that the range is to hold, as the map has it. None while it is not known.
    fn bounds(&self) -> Option<Span>;

    /// Has the leader of the range that holds the question's key [answer](Leader::answer) it. None when nobody does.
    fn ask(&self, question: Question) -> impl Future<Output = Option<Answer>> + Send;

    /// The same where nobody waits for the answer.
    fn tell(&self, question: Question);

    /// Waits a little: longer after each look at the same thing. False when there is no time for that.
    fn pause(&self, looks: u32) -> impl Future<Output = bool> + Send;

    /// Queues an entry for the log. It does nothing in another term than `term`. `settled` may be called at once.
    fn propose(&self, term: Term, command: Command, settled: Settled);

    /// The same for an entry that only cleans up. It may be held back for a moment, so later ones may overtake it.
    fn propose_later(&self, term: Term, command: Command, settled: Settled) {
        self.propose(term, command, settled);
    }

    /// The same for a `Write` or `Stage` whose changes stand for an upload.
    fn propose_adoption(&self, _term: Term, _command: Command, _of: Adoption, settled: Settled) {
        settled(Fate::Nothing);
    }

    /// Does work that may take long where nobody waits for the thread. None when there is no room for it.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send;
}

/// What operations that only read found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// What each of them found, and whether all checks hold. It stays true for ever.
    Found(Vec<Outcome>, bool),
    /// The past is kept from behind this one only.
    History(Timestamp),
    /// The range does not hold all of the keys.
    Moved,
    /// They ask for too much.
    Beyond(Limit),
    /// Nothing: this store does not lead the range, or could not read.
    Nothing,
}

/// What became of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Taken {
    /// It is there. What its operations found; none when an earlier copy of it was taken.
    Yes(Option<Vec<Outcome>>),
    /// An earlier attempt of the same request did it.
    Already(Timestamp),
    /// The client of the request was told that a check does not hold, as of this timestamp.
    Failed(Timestamp),
    /// It is not there and never will be.
    No(No),
    /// It is not there now, and may have been: the past is not kept.
    BelowFloor,
    /// Nothing is known: this store does not lead the range, or does not any more.
    Nothing,
}

/// Why a part will never be there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum No {
    /// Some check does not hold. What the operations found.
    Unfit(Vec<Outcome>),
    /// What it writes was read as of later.
    Late,
    /// The range does not hold all of the keys.
    Moved,
    /// The request may have been forgotten.
    Expired,
    /// The id of the request is another one's.
    Reused,
    /// It asks for too much.
    Beyond(Limit),
    /// There is no room for it.
    Full(Full),
}

/// What became of a request that is to be told that a check does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// It will never take effect, and has not. As of the timestamp, a check did not hold.
    Failed(Timestamp),
    /// An earlier attempt of it took effect.
    Already(Timestamp),
    /// It may have been forgotten.
    Expired,
    /// The id is another one's.
    Reused,
    /// Nothing is known.
    Nothing,
}

/// Serves one range of a store. It does so while the store leads the range's group, and answers nothing otherwise.
pub struct Leader<G> {
    pub(super) ground: G,
    gate: Mutex<Option<Arc<Gate>>>,
    budget: MarkBudget,
}

/// The one that an entry keeps waiting.
#[derive(Clone, Copy)]
pub(super) enum Waiter {
    Client,
    /// It cleans up after a transaction that was answered.
    Nobody,
}

/// Why a part was not taken.
pub(super) enum Halt {
    /// It will never be, if this store still leads.
    Final(No),
    /// The answer is true whoever leads.
    Told(Taken),
    Nothing,
}

impl From<StateError> for Halt {
    fn from(_: StateError) -> Self {
        Self::Nothing
    }
}

impl From<Barred> for Halt {
    fn from(barred: Barred) -> Self {
        Self::Final(match barred {
            Barred::BelowFloor => return Self::Told(Taken::BelowFloor),
            Barred::Splitting => return Self::Nothing,
            Barred::Moved => No::Moved,
            Barred::Late => No::Late,
            Barred::Expired => No::Expired,
        })
    }
}

impl<G: Ground> Leader<G> {
    /// For a range of a store.
    pub fn new(ground: G, budget: MarkBudget) -> Self {
        Self {
            ground,
            gate: Mutex::default(),
            budget,
        }
    }

    /// The store that the range is on.
    pub fn ground(&self) -> &G {
        &self.ground
    }

    /// The gate of the current term, if this store leads in it.
    pub(super) async fn gate(&self) -> Option<Arc<Gate>> {
        let term = self.ground.term();
        match self.opened(term) {
            Some(gate) => Some(gate),
            // Boxed, here and on other rare ways: each request carries room for all that is not, and is copied with it.
            None => Box::pin(self.open_gate(term)).await,
        }
    }

    async fn open_gate(&self, term: Term) -> Option<Arc<Gate>> {
        if !self.ground.leads() || !self.ground.confirm(term).await {
            return None;
        }
        let mut standing = self.ground.view().ok()?.standing().clone();
        if !standing.has_begun {
            // All members learn from the log what the range holds, whatever their maps say.
            let begin = Command::Begin(self.ground.bounds()?);
            self.propose(term, begin).await?;
            standing = self.ground.view().ok()?.standing().clone();
        }
        let low = self.ground.draw().await?;
        let mut current = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        if current.as_ref().is_none_or(|gate| gate.term < term) {
            *current = Some(Arc::new(Gate::new(term, low, standing, &self.budget)));
        }
        current.clone().filter(|gate| gate.term == term)
    }

    pub(super) fn opened(&self, term: Term) -> Option<Arc<Gate>> {
        let gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        gate.clone().filter(|gate| gate.term == term)
    }

    /// The applied state, if the range holds a key. It says nothing true about a key that a split has taken away.
    pub(super) fn view_of(&self, key: &[u8]) -> Option<G::View> {
        let view = self.ground.view().ok()?;
        let holds = view.standing().bounds.contains(key);
        // A replica that has left this store has an empty state without bounds.
        (view.standing().has_begun && (holds || bug(Bug::AnsweredOutsideBounds))).then_some(view)
    }

    /// Queues an entry that changes nothing which the gate has to know. None unless it did what it says.
    pub(super) async fn propose(&self, term: Term, command: Command) -> Option<()> {
        self.propose_for(Waiter::Client, term, command).await
    }

    pub(super) async fn propose_for(
        &self,
        waiter: Waiter,
        term: Term,
        command: Command,
    ) -> Option<()> {
        let (sender, fate) = reply::channel();
        let settled = Box::new(|fate| sender.send(fate));
        match waiter {
            Waiter::Client => self.ground.propose(term, command, settled),
            Waiter::Nobody => self.ground.propose_later(term, command, settled),
        }
        (fate.await == Ok(Fate::Applied)).then_some(())
    }

    /// Carries out operations of which none writes, as of just before a timestamp.
    pub async fn read(&self, at: Timestamp, operations: Arc<[Operation]>) -> Told {
        let Some(gate) = self.gate().await else {
            return Told::Nothing;
        };
        if operations.iter().any(Operation::is_about_many) {
            for looks in 0..gate.pauses_of_scans() {
                self.ground.pause(looks).await;
            }
        }
        let found = self.look(&gate, at, &operations).await;
        let told = found.map(|found| Told::Found(found.outcomes, !found.is_unfit));
        self.confirmed(&gate, at, told).await
    }

    /// The response to a read at a timestamp, once no other leader can have written below it.
    ///
    /// A round of the group proves that. The leader can often skip it. Its successor would write only above a timestamp that it draws
    /// after its election, and that draw changes the oracle's mark. So if the mark is still that from before the last round, each successor
    /// starts above all timestamps that the oracle has passed.
    pub(super) async fn confirmed(
        &self,
        gate: &Gate,
        at: Timestamp,
        read: Result<Told, Halt>,
    ) -> Told {
        let mark = self.ground.oracle_mark(at).filter(|_| read.is_ok());
        let told = match read {
            Ok(told) => told,
            Err(Halt::Told(Taken::BelowFloor)) => match self.ground.view() {
                Ok(view) => Told::History(view.standing().floor),
                Err(_) => Told::Nothing,
            },
            Err(Halt::Final(No::Moved)) => Told::Moved,
            Err(Halt::Final(No::Beyond(limit))) => Told::Beyond(limit),
            Err(_) => Told::Nothing,
        };
        if bug(Bug::ReadWithoutRound) || mark.is_some_and(|mark| gate.is_confirmed_at(mark)) {
            return told;
        }
        if !self.ground.confirm(gate.term).await {
            return Told::Nothing;
        }
        if let Some(mark) = mark {
            gate.confirmed_at(mark);
        }
        told
    }

    /// A view in which the keys that operations read can no longer change below a timestamp.
    pub(super) async fn final_view(
        &self,
        gate: &Arc<Gate>,
        at: Timestamp,
        operations: &[Operation],
    ) -> Result<G::View, Halt> {
        self.pass_holds(gate, at, operations).await;
        for taken_before in gate.read(operations, at)? {
            taken_before.await;
        }
        let view = self.decided(gate, at, operations).await?;
        // While the read waited, the replica may have left this store, and even returned with an older state.
        if !view.standing().has_begun || self.ground.term() != gate.term {
            return Err(Halt::Nothing);
        }
        let bounds = &view.standing().bounds;
        if !operations.iter().all(|one| one.is_within(bounds)) && !bug(Bug::AnsweredOutsideBounds) {
            return Err(Halt::Nothing);
        }
        if at <= view.standing().floor && operations.iter().any(|one| one.reads().is_some()) {
            return Err(Halt::Told(Taken::BelowFloor));
        }
        Ok(view)
    }

    /// What operations find just before a timestamp, for ever.
    async fn look(
        &self,
        gate: &Arc<Gate>,
        at: Timestamp,
        operations: &Arc<[Operation]>,
    ) -> Result<Evaluated, Halt> {
        let view = self.final_view(gate, at, operations).await?;
        let reads = operations.iter().filter(|one| one.reads().is_some());
        let reads = reads.count();
        let evaluated = if reads > GETS_MAX || operations.iter().any(Operation::is_about_many) {
            let operations = Arc::clone(operations);
            let work = move || evaluate(&view, &operations, at);
            self.ground.run(work).await.ok_or(Halt::Nothing)?
        } else {
            evaluate(&view, operations, at)
        };
        evaluated.map_err(|unable| match unable {
            Unable::State(_) => Halt::Nothing,
            Unable::Limit(limit) => Halt::Final(No::Beyond(limit)),
        })
    }

    /// Takes what a range gets of an attempt. It may come any number of times.
    ///
    /// With an `adoption`, the part commits an upload.
    pub async fn take(&self, part: Part, adoption: Option<Adoption>) -> Taken {
        let Some(gate) = self.gate().await else {
            return Taken::Nothing;
        };
        let no = match self.judge(&gate, &part, adoption).await {
            Ok(outcomes) => return Taken::Yes(Some(outcomes)),
            Err(Halt::Told(taken)) => return taken,
            Err(Halt::Nothing) => return Taken::Nothing,
            Err(Halt::Final(no)) => no,
        };
        // The range that has the first key by now may take a second copy.
        if !gate.keeps(part.first()) && !bug(Bug::AnsweredOutsideBounds) {
            return Taken::Nothing;
        }
        // Without the round it may come from a leader that is none any more, while the next one takes a second copy.
        if bug(Bug::NoWithoutRound) || self.ground.confirm(gate.term).await {
            Taken::No(no)
        } else {
            Taken::Nothing
        }
    }

    /// The term in which this store leads, once the range knows its bounds.
    pub async fn serving_term(&self) -> Option<Term> {
        self.gate().await.map(|gate| gate.term)
    }

    async fn judge(
        &self,
        gate: &Arc<Gate>,
        part: &Part,
        adoption: Option<Adoption>,
    ) -> Result<Vec<Outcome>, Halt> {
        let at = part.at;
        if adoption.is_some() {
            // The upload may still belong to an aborted attempt.
            let first = [Operation::Get(part.first().clone())];
            Box::pin(self.decided(gate, at, &first)).await?;
        }
        let attempt = gate.claim(Claimed::Attempt(at)).await;
        let view = self.view_of(part.first()).ok_or(Halt::Nothing)?;
        let is_within = |one: &Operation| one.is_within(&view.standing().bounds);
        if bug(Bug::BoundsBeforeFirstKey) && !part.operations.iter().all(is_within) {
            return Err(Halt::Final(No::Moved));
        }
        // One entry brings all of it, so its first key tells. That comes before everything else: what is there is there.
        if view.has(part.first(), at)? {
            return Err(Halt::Told(Taken::Yes(None)));
        }
        if at <= view.standing().floor && !bug(Bug::FloorAfterNo) {
            return Err(Halt::Told(Taken::BelowFloor));
        }
        if part.share != Share::Whole && view.standing().undecided >= UNDECIDED_MAX {
            gate.bar(part.first(), at)?;
            return Err(Halt::Final(No::Full(Full::Queue)));
        }
        if adoption.is_some_and(|adoption| !view.can_adopt(adoption, part.first())) {
            // An abort or a late piece could make it possible again.
            if !upload::is_on(upload::Bug::AdoptionRefusedForNow) {
                gate.bar(part.first(), at)?;
            }
            return Err(Halt::Final(No::Moved));
        }
        drop(view);
        let mut claims = vec![attempt];
        if let Some((name, request)) = part.name() {
            let (claim, row) = self.claim_request(gate, name, &request).await?;
            if let Some(row) = row.filter(|_| !bug(Bug::RequestNotKept)) {
                return Err(Halt::Told(match row.state {
                    RequestState::Failed => Taken::Failed(row.at),
                    _ => Taken::Already(row.at),
                }));
            }
            if !bug(Bug::RequestLookedUpEarly) {
                claims.push(claim);
            }
        }
        let evaluated = self.look(gate, at, &part.operations).await?;
        if evaluated.is_unfit {
            return Err(Halt::Final(No::Unfit(evaluated.outcomes)));
        }
        self.write(gate, part, evaluated, claims, adoption).await
    }

    /// Waits until no other copy of a request is looked at, and looks what became of it: an attempt without a decision gets one.
    async fn claim_request(
        &self,
        gate: &Arc<Gate>,
        name: RequestName,
        request: &RequestId,
    ) -> Result<(Claim, Option<RequestRow>), Halt> {
        let claim = gate.claim(Claimed::Request(name.clone())).await;
        let row = self.known(gate, &name).await?;
        if row.is_some_and(|row| row.hash != request.hash) {
            return Err(Halt::Final(No::Reused));
        }
        Ok((claim, row))
    }

    /// What became of a request. An attempt of it that has no decision gets one.
    async fn known(&self, gate: &Gate, name: &RequestName) -> Result<Option<RequestRow>, Halt> {
        let mut looks = 0;
        loop {
            let row = (self.view_of(&name.anchor).ok_or(Halt::Nothing)?).request(name)?;
            let Some(open) = row.filter(|row| row.state == RequestState::Open) else {
                return Ok(row);
            };
            let attempt = Attempt {
                anchor: name.anchor.clone(),
                at: open.at,
            };
            match Box::pin(self.outcome(gate, &attempt, wish_after(looks))).await {
                Some(Answer::Yes) => return Ok(row),
                Some(Answer::Open) if self.ground.pause(looks).await => looks += 1,
                Some(Answer::No) => {}
                _ => return Err(Halt::Nothing),
            }
        }
    }

    async fn write(
        &self,
        gate: &Arc<Gate>,
        part: &Part,
        evaluated: Evaluated,
        claims: Vec<Claim>,
        adoption: Option<Adoption>,
    ) -> Result<Vec<Outcome>, Halt> {
        let Evaluated {
            outcomes, changes, ..
        } = evaluated;
        let at = part.at;
        let named = part.name().map(|(_, request)| request);
        let since = named.map(|request| request.since);
        let request = named.map(|request| (request.id, request.hash));
        let (sender, fate) = reply::channel();
        // The claims end with the entry, not with this task, which may be dropped at any moment.
        let for_entry = Arc::clone(gate);
        let first = part.first().clone();
        let settled = Box::new(move |fate| {
            if let Fate::Full(_) = fate {
                // A late copy must not be taken after the client was told that there is no room.
                let _ = for_entry.bar(&first, at);
            }
            if fate == Fate::Unknown {
                for_entry.require_rounds();
            }
            for_entry.end(at);
            drop(claims);
            sender.send(fate);
        });
        let attempt = Attempt {
            anchor: part.anchor.clone(),
            at,
        };
        let record = |parts: &Arc<[Span]>| Record {
            parts: Arc::clone(parts),
            request,
            is_committed: None,
        };
        let record = match &part.share {
            Share::Whole => None,
            Share::Anchor(parts) => Some(Some(record(parts))),
            Share::Further => Some(None),
        };
        gate.admit(
            at,
            part.first(),
            since,
            changes,
            adoption.is_some(),
            |changes| {
                let command = match record {
                    None => Command::Write {
                        at,
                        changes,
                        request,
                    },
                    Some(record) => Command::Stage {
                        attempt,
                        changes,
                        record,
                    },
                };
                match adoption {
                    Some(of) => self
                        .ground
                        .propose_adoption(gate.term, command, of, settled),
                    None => self.ground.propose(gate.term, command, settled),
                }
            },
        )?;
        match fate.await.unwrap_or(Fate::Unknown) {
            Fate::Applied => Ok(outcomes),
            Fate::Nothing | Fate::Unknown => Err(Halt::Nothing),
            Fate::Full(full) => Err(Halt::Final(No::Full(full))),
        }
    }

    /// Sees to it that no attempt of a request takes effect any more, so that its client can be told that a check does not hold: as of a
    /// timestamp at which that was so.
    pub async fn close(&self, name: RequestName, at: Timestamp, request: RequestId) -> Closed {
        let Some(gate) = self.gate().await else {
            return Closed::Nothing;
        };
        let closed = match self.end_request(&gate, name, at, &request).await {
            Ok(closed) => return closed,
            Err(Halt::Final(No::Expired)) => Closed::Expired,
            Err(Halt::Final(No::Reused)) => Closed::Reused,
            Err(_) => return Closed::Nothing,
        };
        match self.ground.confirm(gate.term).await {
            true => closed,
            false => Closed::Nothing,
        }
    }

    async fn end_request(
        &self,
        gate: &Arc<Gate>,
        name: RequestName,
        at: Timestamp,
        request: &RequestId,
    ) -> Result<Closed, Halt> {
        let (claim, row) = self.claim_request(gate, name.clone(), request).await?;
        if let Some(row) = row {
            return Ok(match row.state {
                RequestState::Failed => Closed::Failed(row.at),
                _ => Closed::Already(row.at),
            });
        }
        let (sender, fate) = reply::channel();
        let settled = Box::new(move |fate| {
            drop(claim);
            sender.send(fate);
        });
        let anchor = name.anchor.clone();
        let hash = request.hash;
        gate.close(&anchor, request.since, || {
            let command = Command::Fail { at, name, hash };
            self.ground.propose(gate.term, command, settled);
        })?;
        match fate.await {
            Ok(Fate::Applied) => Ok(Closed::Failed(at)),
            _ => Err(Halt::Nothing),
        }
    }

    /// Gives up the past up to a floor, and requests up to another, as far as all that lies there is decided. True when there was something to
    /// give up.
    pub async fn trim(&self, floor: Timestamp, forgotten: Timestamp) -> bool {
        self.give_up(floor, forgotten).await.is_some()
    }

    async fn give_up(&self, floor: Timestamp, forgotten: Timestamp) -> Option<()> {
        let gate = self.gate().await?;
        let on_its_way = gate.give_up(floor, forgotten);
        let view = self.ground.view().ok()?;
        let undecided = view.undecided(&Keys::Span(Span::default()), Timestamp::MAX);
        let undecided = undecided.ok()?.into_iter().map(|open| open.attempt.at);
        let recorded = view.attempts().ok()?.into_iter();
        let recorded = recorded.map(|(attempt, _)| attempt.at);
        let oldest = undecided.chain(recorded).chain(on_its_way).min();
        let oldest = oldest.filter(|_| !bug(Bug::FloorAboveUndecided));
        let most = oldest.map_or(Timestamp::MAX, Timestamp::before);
        let (floor, forgotten) = (floor.min(most), forgotten.min(most));
        let standing = view.standing();
        if floor <= standing.floor && forgotten <= standing.forgotten {
            return None;
        }
        self.propose(gate.term, Command::Trim { floor, forgotten })
            .await
    }

    /// Gives memory back if nothing was asked since the last call.
    pub fn rest(&self) {
        let gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        gate.iter().for_each(|gate| gate.rest());
    }
}
