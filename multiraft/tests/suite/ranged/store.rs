//! Stores as the protocol sees them: their ranges, their oracles, and the way of a request to the leaders.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use multiraft::ranged::{
    Answer, Attempt, Closed, Command, Fate, Ground, Layout, Leader, Numbers, Operation, Oracle,
    OracleMark, Part, Question, RequestId, RequestName, Settled, Source, Span, StateError,
    Surroundings, Taken, Timestamp, Told,
};
use raft_log::{GroupId, Term};

use super::group::{Group, Machine};
use super::ranges::Ranges;
use super::schedule::Schedule;
use super::state::{Moment, RangeState};

pub(super) const STORES: usize = 3;

thread_local! {
    /// Whether clients get their timestamps as SQL sessions do, so that leaders can skip rounds.
    pub(super) static ALLOCATES: Cell<bool> = const { Cell::new(false) };
}

/// The state of the group of the map: where reservations end.
#[derive(Clone, Default)]
pub(super) struct Edge(Timestamp);

impl Machine for Edge {
    type Command = Timestamp;

    fn apply(&mut self, edge: &Timestamp) -> bool {
        self.0 = self.0.max(*edge);
        true
    }
}

#[derive(Clone)]
pub(super) struct Store {
    place: usize,
    pub(super) schedule: Schedule,
    numbers: Arc<Numbers>,
    oracles: Vec<Arc<Oracle<Map>>>,
    way: Way,
}

type Answered = Pin<Box<dyn Future<Output = Option<Answer>> + Send>>;

/// The way to the leaders of all ranges.
#[derive(Clone)]
struct Way {
    ranges: Weak<Ranges>,
    /// The store from which it leads.
    from: usize,
}

impl Way {
    fn ranges(&self) -> Arc<Ranges> {
        self.ranges.upgrade().unwrap()
    }

    /// One of those that take themselves for the leader; another one at times.
    fn leader(&self, range: GroupId, schedule: &Schedule) -> Arc<Leader<Range>> {
        let (group, leaders) = &*self.ranges().get(range);
        let known = group.leaders();
        let any = schedule.below(STORES as u64) as usize;
        let known = match known.is_empty() || schedule.fault(5) {
            true => any,
            false => known[any % known.len()],
        };
        Arc::clone(&leaders[known])
    }

    /// The answer may need others: so it has a size of its own.
    fn ask(&self, question: Question, schedule: &Schedule) -> Answered {
        let (way, schedule) = (self.clone(), schedule.clone());
        Box::pin(async move {
            let range = way
                .ranges()
                .layout(way.from)
                .holder(question.key())
                .unwrap();
            let leader = way.leader(range, &schedule);
            let work = move || {
                let (leader, question) = (Arc::clone(&leader), question.clone());
                async move {
                    let answer = leader.answer(question.clone()).await;
                    if let Some(answer) = &answer {
                        leader.ground().note(&question, answer);
                    }
                    answer
                }
            };
            schedule.call(work).await.flatten()
        })
    }

    fn tell(&self, question: Question, schedule: &Schedule) {
        let answered = self.ask(question, schedule);
        schedule.spawn(async move {
            answered.await;
        });
    }
}

/// A range of a store.
pub(super) struct Range {
    pub(super) store: Store,
    pub(super) group: Group<RangeState>,
    pub(super) bounds: Span,
}

impl Range {
    /// Remembers the promise that an answer makes.
    fn note(&self, question: &Question, answer: &Answer) {
        let ranges = self.store.way.ranges();
        match (question, answer) {
            (
                Question::Part { at, .. }
                | Question::Outcome {
                    attempt: Attempt { at, .. },
                    ..
                },
                Answer::No,
            ) => {
                ranges.bar(question.key(), *at);
                // Below the floor an attempt was decided long ago, and nobody goes by the answer.
                if *at > self.group.newest().standing.floor {
                    ranges.deny(*at);
                }
            }
            (
                Question::Settle {
                    at,
                    is_committed: false,
                    ..
                },
                _,
            ) => ranges.bar(question.key(), *at),
            _ => {}
        }
    }
}

impl Ground for Range {
    type View = Moment;

    fn term(&self) -> Term {
        self.group.term(self.store.place)
    }

    fn leads(&self) -> bool {
        self.group.leads(self.store.place)
    }

    fn view(&self) -> Result<Moment, StateError> {
        Ok(Moment(self.group.state(self.store.place)))
    }

    async fn confirm(&self, term: Term) -> bool {
        self.group.confirm(self.store.place, term).await
    }

    async fn draw(&self) -> Option<Timestamp> {
        self.store.numbers.draw().await
    }

    fn oracle_mark(&self, passed: Timestamp) -> Option<OracleMark> {
        self.store.oracles[self.store.place]
            .mark(passed)
            .filter(|_| ALLOCATES.get())
    }

    fn bounds(&self) -> Option<Span> {
        Some(self.bounds.clone())
    }

    async fn ask(&self, question: Question) -> Option<Answer> {
        self.store.way.ask(question, &self.store.schedule).await
    }

    fn tell(&self, question: Question) {
        // Its leader may end before it has told anybody.
        if !self.store.schedule.fault(20) {
            self.store.way.tell(question, &self.store.schedule);
        }
    }

    async fn pause(&self, _: u32) -> bool {
        self.store.schedule.others(20).await;
        true
    }

    fn propose(&self, term: Term, command: Command, settled: Settled) {
        if let Command::Forget(attempt) = &command
            && let Some(record) = self.group.state(self.store.place).records.get(attempt)
            && record.is_committed == Some(true)
        {
            self.store.way.ranges().assert_settled(attempt.at);
        }
        if self.store.schedule.fault(3) {
            return settled(Fate::Full(multiraft::ranged::Full::Queue));
        }
        let is_barred = matches!(&command, Command::Stage { attempt, changes, .. }
            if self.store.way.ranges().is_barred(&changes[0].key, attempt.at));
        let settled = Box::new(move |fate| {
            // A deposed leader may propose it, but in vain.
            let has_come = is_barred && fate == Fate::Applied;
            assert!(
                !has_come,
                "a part comes after it was called absent or aborted"
            );
            settled(fate);
        });
        self.group.propose(self.store.place, term, command, settled);
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.store.schedule.others(3).await;
        let done = work();
        self.store.schedule.others(3).await;
        Some(done)
    }
}

/// The oracle of a store.
struct Map {
    place: usize,
    schedule: Schedule,
    group: Group<Edge>,
}

impl Source for Map {
    fn term(&self) -> Term {
        self.group.term(self.place)
    }

    fn leads(&self) -> bool {
        self.group.leads(self.place)
    }

    async fn confirm(&self, term: Term) -> bool {
        self.group.confirm(self.place, term).await
    }

    async fn edge(&self, term: Term) -> Option<Timestamp> {
        let is_applied = self.confirm(term).await;
        is_applied.then(|| self.group.state(self.place).0)
    }

    fn reserve(&self, edge: Timestamp, settled: Settled) {
        let term = self.term();
        self.group.propose(self.place, term, edge, settled);
    }

    fn now_ms(&self) -> u64 {
        // Time goes by while nothing happens.
        10 + self.schedule.now() / 100
    }
}

/// The surroundings of one copy of a request.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) store: Store,
    pub(super) pauses_max: u64,
}

impl Surroundings for Client {
    async fn draw(&self) -> Option<Timestamp> {
        if !ALLOCATES.get() {
            return self.store.numbers.draw().await;
        }
        let mut leading = self.store.oracles.iter().filter(|one| one.source().leads());
        let oracle = match self.store.schedule.below(2) {
            0 => leading.next()?,
            _ => leading.next_back()?,
        };
        let term = oracle.prepare().await?;
        let (first, _) = oracle.allocate(term, 1)?;
        oracle.source().confirm(term).await.then_some(first)
    }

    fn layout(&self) -> Arc<Layout> {
        self.store.way.ranges().layout(self.store.place)
    }

    async fn read(
        &self,
        range: GroupId,
        at: Timestamp,
        operations: Arc<[Operation]>,
    ) -> Option<Told> {
        let leader = self.store.way.leader(range, &self.store.schedule);
        let work = move || {
            let (leader, operations) = (Arc::clone(&leader), Arc::clone(&operations));
            async move { leader.read(at, operations).await }
        };
        self.store.schedule.call(work).await
    }

    async fn take(&self, range: GroupId, part: Part) -> Option<Taken> {
        let leader = self.store.way.leader(range, &self.store.schedule);
        let work = move || {
            let (leader, part) = (Arc::clone(&leader), part.clone());
            async move {
                let at = part.at;
                let taken = leader.take(part, None).await;
                if let Taken::No(_) = taken {
                    leader.ground().store.way.ranges().deny(at);
                }
                taken
            }
        };
        self.store.schedule.call(work).await
    }

    async fn close(
        &self,
        range: GroupId,
        name: RequestName,
        at: Timestamp,
        id: RequestId,
    ) -> Option<Closed> {
        let leader = self.store.way.leader(range, &self.store.schedule);
        let work = move || {
            let (leader, name) = (Arc::clone(&leader), name.clone());
            async move { leader.close(name, at, id).await }
        };
        self.store.schedule.call(work).await
    }

    async fn ask(&self, question: Question) -> Option<Answer> {
        self.store.way.ask(question, &self.store.schedule).await
    }

    fn tell(&self, question: Question) {
        self.store.way.tell(question, &self.store.schedule);
    }

    async fn reach(&self, _: GroupId) -> bool {
        true
    }

    async fn pause(&self) -> bool {
        let schedule = &self.store.schedule;
        schedule.others(50).await;
        !schedule.has_faults() || schedule.below(self.pauses_max) > 0
    }
}

/// All stores.
pub(super) fn stores(schedule: &Schedule, map: &Group<Edge>, ranges: &Weak<Ranges>) -> Vec<Store> {
    let oracles: Vec<_> = (0..STORES)
        .map(|place| {
            let (schedule, group) = (schedule.clone(), map.clone());
            Arc::new(Oracle::new(Map {
                place,
                schedule,
                group,
            }))
        })
        .collect();
    let store = |place| {
        let all = oracles.clone();
        let (for_ask, oracles, map) = (schedule.clone(), oracles.clone(), map.clone());
        let ask = move |count, reply: Box<dyn FnOnce(Option<Timestamp>) + Send>| {
            let known = map.leaders();
            let any = for_ask.below(STORES as u64) as usize;
            let oracle = known.get(any % known.len().max(1)).copied().unwrap_or(any);
            let (oracle, schedule) = (Arc::clone(&oracles[oracle]), for_ask.clone());
            for_ask.spawn(async move {
                let work = move || {
                    let oracle = Arc::clone(&oracle);
                    async move { oracle.draw(count).await }
                };
                reply(schedule.call(work).await.flatten());
            });
        };
        Store {
            place,
            schedule: schedule.clone(),
            numbers: Arc::new(Numbers::new(Box::new(ask))),
            oracles: all,
            way: Way {
                ranges: Weak::clone(ranges),
                from: place,
            },
        }
    };
    (0..STORES).map(store).collect()
}
