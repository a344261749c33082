//! Stores with some ranges and the group of the map, and clients that ask any of them, several times and at once. Coordinators end at any
//! moment, and somebody else settles what they left.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use multiraft::ranged::{
    Answer, Change, Closed, Command, Done, Expected, Fate, Ground, Keys, Layout, Leader,
    MarkBudget, Numbers, Operation, Oracle, Outcome, Part, Question, Refusal, Request, RequestId,
    RequestName, Settled, Source, Span, StateError, Surroundings, Taken, Timestamp, Told, execute,
};
use raft_log::{GroupId, Term};

use super::check::{self, Told as Heard};
use super::group::{Group, Machine};
use super::schedule::{self, Schedule};
use super::state::{Moment, RangeState};

const STORES: usize = 3;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const STEPS_MAX: u64 = 3_000_000;

/// The state of the group of the map: where reservations end.
#[derive(Clone, Default)]
struct Edge(Timestamp);

impl Machine for Edge {
    type Command = Timestamp;

    fn apply(&mut self, edge: &Timestamp) -> bool {
        self.0 = self.0.max(*edge);
        true
    }
}

#[derive(Clone)]
struct Store {
    place: usize,
    schedule: Schedule,
    numbers: Arc<Numbers>,
    way: Way,
}

type Answered = Pin<Box<dyn Future<Output = Option<Answer>> + Send>>;

/// The way to the leaders of all ranges.
#[derive(Clone)]
struct Way(Arc<OnceLock<Weak<Ranges>>>);

/// A range, as each store has it.
type OfStores = Vec<Arc<Leader<Range>>>;

/// All ranges, by where they begin; each store may lead any of them.
struct Ranges {
    layout: Arc<Layout>,
    all: Vec<(GroupId, Group<RangeState>, OfStores)>,
}

impl Way {
    fn ranges(&self) -> Arc<Ranges> {
        self.0.get().unwrap().upgrade().unwrap()
    }

    /// One of those that take themselves for the leader; another one at times.
    fn leader(&self, range: GroupId, schedule: &Schedule) -> Arc<Leader<Range>> {
        let ranges = self.ranges();
        let mut all = ranges.all.iter();
        let (_, group, leaders) = all.find(|(number, ..)| *number == range).unwrap();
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
            let range = way.ranges().layout.holder(question.key()).unwrap();
            let leader = way.leader(range, &schedule);
            let work = move || {
                let (leader, question) = (Arc::clone(&leader), question.clone());
                async move { leader.answer(question).await }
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
struct Range {
    store: Store,
    group: Group<RangeState>,
    bounds: Span,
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
        if self.store.schedule.fault(3) {
            return settled(Fate::Full(multiraft::ranged::Full::Queue));
        }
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

/// What a copy of a request sees.
struct Client {
    store: Store,
    pauses_max: u64,
}

impl Surroundings for Client {
    async fn draw(&self) -> Option<Timestamp> {
        self.store.numbers.draw().await
    }

    fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.store.way.ranges().layout)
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
            async move { leader.take(part).await }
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

fn key(schedule: &Schedule) -> Bytes {
    Bytes::from(KEYS[schedule.below(KEYS.len() as u64) as usize])
}

fn span(schedule: &Schedule) -> Span {
    let (one, other) = (key(schedule), key(schedule));
    let start = one.clone().min(other.clone());
    let end = match one.max(other) {
        end if end == start => Bytes::new(),
        end => end,
    };
    Span { start, end }
}

/// Operations that only read.
fn reads(schedule: &Schedule) -> Vec<Operation> {
    let keys_max = 1 + schedule.below(4) as usize;
    let one = |_| match schedule.chance(60) {
        true => Operation::Get(key(schedule)),
        false => Operation::Scan {
            span: span(schedule),
            keys_max,
        },
    };
    (0..1 + schedule.below(3)).map(one).collect()
}

/// Operations of which one writes a value that no other request writes.
fn writes(schedule: &Schedule, number: usize) -> Vec<Operation> {
    let mark = Bytes::from(format!("{number}"));
    let marked = key(schedule);
    let mut operations = vec![Operation::Put(marked.clone(), mark.clone())];
    for key in KEYS
        .map(Bytes::from)
        .into_iter()
        .filter(|key| *key != marked)
    {
        match schedule.below(10) {
            0 | 1 => operations.push(Operation::Put(key, mark.clone())),
            2 => operations.push(Operation::Delete(key)),
            3 => {
                let end = [&key[..], b"\0"].concat().into();
                let span = Span { start: key, end };
                operations.push(Operation::DeleteSpan(span));
            }
            _ => {}
        }
    }
    if schedule.chance(40) {
        operations.extend(reads(schedule));
    }
    if schedule.chance(20) {
        let keys = Keys::One(key(schedule));
        let expected = Expected::Present(schedule.chance(70));
        operations.push(Operation::Check(keys, expected));
    }
    operations
}

/// Reads first, and writes only if that is as it was.
async fn checks_of(client: &Client, heard: &check::Ears) -> Vec<Operation> {
    let schedule = &client.store.schedule;
    let operations: Arc<[Operation]> = reads(schedule).into();
    let read = Request {
        operations: Arc::clone(&operations),
        id: None,
        at: Timestamp::ZERO,
    };
    let begun = schedule.now();
    let told = execute(client, &read).await;
    heard.hear(Heard::new(None, &read, begun, schedule.now(), told.clone()));
    let Ok(Done { outcomes, .. }) = told else {
        return Vec::new();
    };
    let all = operations.iter().zip(outcomes);
    let digests = all.filter_map(|(operation, outcome)| {
        let Outcome::Found(found) = outcome else {
            return None;
        };
        let keys = match operation {
            Operation::Scan { span, .. } => {
                let end = match found.next.is_empty() {
                    true => span.end.clone(),
                    false => found.next,
                };
                let start = span.start.clone();
                Keys::Span(Span { start, end })
            }
            Operation::Get(key) => Keys::One(key.clone()),
            _ => return None,
        };
        Some(Operation::Check(keys, Expected::Digest(found.digest)))
    });
    digests.collect()
}

/// Runs one seed, and judges it.
pub(super) fn run(seed: u64) {
    let schedule = Schedule::new(seed);
    let map = Group::new(&schedule, STORES);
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
    let way = Way(Arc::default());
    let store = |place| {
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
            way: way.clone(),
        }
    };
    let stores: Vec<_> = (0..STORES).map(store).collect();
    let ranges = Arc::new(Ranges::new(&schedule, &stores));
    let _ = way.0.set(Arc::downgrade(&ranges));
    let heard = check::Ears::default();
    let client = || Client {
        store: stores[schedule.below(STORES as u64) as usize].clone(),
        pauses_max: 3 + schedule.below(100),
    };

    let mut left = 4 + schedule.below(28) as usize;
    // All at once, or one after the other while leaders change.
    let pace = [3, 10, 40][schedule.below(3) as usize];
    // A leader needs some time before it serves, and a deposed one must have served to do harm.
    let elections = [3, 10, 60][schedule.below(3) as usize];
    let mut is_over = false;
    schedule.run(STEPS_MAX, || {
        if left > 0 && schedule.below(1_000) < pace {
            left -= 1;
            begin(&schedule, left, &client, &heard);
        }
        let (_, group, leaders) = &ranges.all[schedule.below(ranges.all.len() as u64) as usize];
        let leader = &leaders[schedule.below(STORES as u64) as usize];
        if schedule.has_faults() {
            match schedule.below(10_000) {
                at if at < elections => group.elect(),
                at if (100..100 + elections / 2).contains(&at) => map.elect(),
                200..240 => trim(&schedule, leader),
                300..350 => leader.rest(),
                400..410 => tidy(&schedule, leader),
                _ => {}
            }
        }
        ranges.all.iter().for_each(|(_, group, _)| group.step());
        map.step();
        if left == 0 && schedule.now() > 3_000 && schedule.has_faults() {
            schedule.end_faults();
        }
        if left == 0 && !schedule.has_faults() && !is_over && ranges.are_quiet() {
            if !ranges.are_clean() {
                if schedule.below(500) == 0 {
                    tidy(&schedule, leader);
                }
                return false;
            }
            // Requests may still be under way; the last look comes behind them.
            is_over = heard.expected() == 0;
            if is_over {
                let (client, heard) = (client(), heard.clone());
                heard.expect();
                schedule.spawn(async move { look(&client, &heard).await });
            }
        }
        is_over
    });
    check::judge(&heard, &ranges.history());
}

impl Ranges {
    /// One or more, which begin at any of the keys.
    fn new(schedule: &Schedule, stores: &[Store]) -> Self {
        let mut starts = vec![Bytes::new()];
        let more = KEYS[1..].iter().filter(|_| schedule.chance(45));
        starts.extend(more.map(|key| Bytes::from(*key)));
        let ends = starts[1..].iter().cloned().chain([Bytes::new()]);
        let budget = MarkBudget::new(4);
        let range = |(number, (start, end)): (u64, (&Bytes, Bytes))| {
            let group = Group::<RangeState>::new(schedule, STORES);
            let leader = |store: &Store| {
                let range = Range {
                    store: store.clone(),
                    group: group.clone(),
                    bounds: Span {
                        start: start.clone(),
                        end: end.clone(),
                    },
                };
                Arc::new(Leader::new(range, budget.clone()))
            };
            let leaders = stores.iter().map(leader).collect();
            (GroupId(number), group, leaders)
        };
        let all: Vec<_> = (1 << 32..)
            .zip(starts.iter().zip(ends))
            .map(range)
            .collect();
        let numbers = all.iter().map(|(number, ..)| *number);
        let layout = Arc::new(starts.iter().cloned().zip(numbers).collect());
        Self { layout, all }
    }

    fn are_quiet(&self) -> bool {
        self.all.iter().all(|(_, group, _)| group.is_quiet())
    }

    /// Nothing without a decision is left, and no record.
    fn are_clean(&self) -> bool {
        self.all.iter().all(|(_, group, _)| {
            let state = group.state(0);
            state.undecided.is_empty() && state.records.is_empty()
        })
    }

    /// All that took effect anywhere.
    fn history(&self) -> BTreeMap<Timestamp, Vec<Change>> {
        let mut history = BTreeMap::<_, Vec<_>>::new();
        for (_, group, _) in &self.all {
            for (at, changes) in &group.state(0).history {
                history
                    .entry(*at)
                    .or_default()
                    .extend(changes.iter().cloned());
            }
        }
        history
    }
}

/// One request, and at times a second copy of it.
fn begin(schedule: &Schedule, number: usize, client: &impl Fn() -> Client, heard: &check::Ears) {
    heard.expect();
    let (first, second, heard) = (client(), client(), heard.clone());
    let schedule = schedule.clone();
    let is_read = schedule.chance(30);
    schedule.clone().spawn(async move {
        if is_read {
            return look(&first, &heard).await;
        }
        let since = loop {
            if let Some(since) = first.draw().await {
                break since;
            }
        };
        let mut operations = match schedule.chance(40) {
            true => checks_of(&first, &heard).await,
            false => Vec::new(),
        };
        operations.extend(writes(&schedule, number));
        let id = schedule.chance(60).then(|| RequestId {
            id: [u8::try_from(number).unwrap(); 16],
            hash: 7,
            since,
        });
        let request = Request {
            operations: operations.into(),
            id,
            at: Timestamp::ZERO,
        };
        if id.is_some() && schedule.chance(60) {
            heard.expect();
            let (request, heard, schedule) = (request.clone(), heard.clone(), schedule.clone());
            schedule.clone().spawn(async move {
                schedule.others(900).await;
                tell(&second, number, &request, &heard).await;
            });
        }
        tell(&first, number, &request, &heard).await;
    });
}

/// One copy of a request. Whoever coordinates it may end at any moment.
async fn tell(client: &Client, number: usize, request: &Request, heard: &check::Ears) {
    let schedule = &client.store.schedule;
    let begun = schedule.now();
    let steps = match schedule.fault(20) {
        true => schedule.below(150),
        false => u64::MAX,
    };
    let told = schedule::mortal(execute(client, request), steps).await;
    heard.hear(Heard::new(
        Some(number),
        request,
        begun,
        schedule.now(),
        told.unwrap_or(Err(Refusal::Unknown)),
    ));
    heard.expected_came();
}

async fn look(client: &Client, heard: &check::Ears) {
    let schedule = &client.store.schedule;
    let request = Request {
        operations: reads(schedule).into(),
        id: None,
        at: Timestamp::ZERO,
    };
    let begun = schedule.now();
    let told = execute(client, &request).await;
    if !schedule.has_faults() {
        assert!(!matches!(told, Err(Refusal::NoLeader)), "nobody answers");
    }
    heard.hear(Heard::new(None, &request, begun, schedule.now(), told));
    heard.expected_came();
}

/// Gives up a part of the past.
fn trim(schedule: &Schedule, leader: &Arc<Leader<Range>>) {
    let (leader, schedule) = (Arc::clone(leader), schedule.clone());
    schedule.clone().spawn(async move {
        let Some(now) = leader.ground().draw().await else {
            return;
        };
        let back = |most| Timestamp(now.0.saturating_sub(schedule.below(most)));
        let (floor, forgotten) = (back(40), back(40));
        leader.trim(floor, forgotten).await;
    });
}

/// Ends what coordinators left.
fn tidy(schedule: &Schedule, leader: &Arc<Leader<Range>>) {
    let leader = Arc::clone(leader);
    schedule.spawn(async move {
        if let Some(now) = leader.ground().draw().await {
            leader.tidy(now).await;
        }
    });
}
