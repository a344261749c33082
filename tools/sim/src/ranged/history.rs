//! All requests and their answers, and the three checkers that judge them.
//!
//! - *Requests*: each took effect once at most; at the timestamp that it was told, if it was told so; and never, if it was told otherwise.
//! - *Order*: the requests that took effect, replayed by timestamp, explain every answer, and that order fits real time.
//! - *Bank*: the accounts add up to zero in every answer that has all of them.
//!
//! Timestamps are the witness of the order, so nothing is searched.

use std::collections::BTreeMap;

use bytes::Bytes;
use flotilla_keyspace::ranged::{RangedError, Transaction};
use multiraft::ranged::{Done, Expected, Keys, Operation, Outcome, Pairs, Refusal, Timestamp};
use raft_log::vfs::sim::Rng;

use super::feeds::Changes;
use super::settings::pick;
use super::workload::{audit, balance};
use super::world::Tally;

/// The timestamps at which requests took effect, by their numbers.
pub(super) type Effects = BTreeMap<usize, Vec<Timestamp>>;

pub(super) struct Request {
    transaction: Transaction,
    /// The timestamp of the read that its digests are from.
    read_at: Timestamp,
    copies: Vec<Copy>,
}

struct Copy {
    /// The newest timestamp that any client had been told when this copy was sent.
    after: Timestamp,
    /// `None` while it is under way, and for ever if its coordinator is gone.
    answer: Option<Result<Done, RangedError>>,
}

/// The beginning or the end of a copy: the request, the copy, and whether it is the end.
type Step = (usize, usize, bool);

#[derive(Default)]
pub(super) struct History {
    requests: Vec<Request>,
    /// The timestamps of all answers.
    told: Vec<Timestamp>,
    newest: Timestamp,
    /// Requests that are to be sent again, each after so many milliseconds.
    pub(super) wanted_copies: Vec<(usize, u64)>,
    /// Steps that are not in the trace yet.
    pub(super) untold: Vec<Step>,
}

impl Request {
    pub(super) fn new(transaction: Transaction, read_at: Timestamp) -> Self {
        Self {
            transaction,
            read_at,
            copies: Vec::new(),
        }
    }

    fn writes(&self) -> bool {
        let mut operations = self.transaction.operations.iter();
        operations.any(|operation| operation.writes_from().is_some())
    }

    fn answers(&self) -> impl Iterator<Item = &Done> {
        (self.copies.iter()).filter_map(|copy| copy.answer.as_ref()?.as_ref().ok())
    }
}

impl History {
    pub(super) fn next_number(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn add(&mut self, request: Request) -> usize {
        self.requests.push(request);
        self.requests.len() - 1
    }

    /// A copy of a request is sent. Returns its number among the copies too.
    pub(super) fn begin(&mut self, number: usize) -> (Transaction, usize) {
        let request = &mut self.requests[number];
        let (after, copy) = (self.newest, request.copies.len());
        request.copies.push(Copy {
            after,
            answer: None,
        });
        self.untold.push((number, copy, false));
        (request.transaction.clone(), copy)
    }

    pub(super) fn end(&mut self, number: usize, copy: usize, answer: Result<Done, RangedError>) {
        if let Ok(done) = &answer {
            self.told.push(done.at);
            self.newest = self.newest.max(done.at);
        }
        self.requests[number].copies[copy].answer = Some(answer);
        self.untold.push((number, copy, true));
    }

    /// Zero before the first answer.
    pub(super) fn newest_timestamp(&self) -> Timestamp {
        self.newest
    }

    /// That of any answer so far; zero before the first.
    pub(super) fn any_timestamp(&self, rng: &mut Rng) -> Timestamp {
        match self.told.is_empty() {
            true => Timestamp::ZERO,
            false => pick(rng, &self.told),
        }
    }

    pub(super) fn story(&self, (number, copy, is_end): Step) -> String {
        let request = &self.requests[number];
        match is_end {
            true => format!("request {number}.{copy}: {:?}", request.copies[copy].answer),
            false => format!("request {number}.{copy}: {:?}", request.transaction),
        }
    }

    /// Returns the committed changes.
    ///
    /// # Panics
    /// At the first violation.
    pub(super) fn judge(&self, effects: &Effects, tally: &Tally) -> Changes {
        for (number, request) in self.requests.iter().enumerate() {
            let effects = effects.get(&number).map_or(&[][..], Vec::as_slice);
            check_effects(number, request, effects);
            check_real_time(number, request, effects);
            request.answers().for_each(|done| check_bank(request, done));
            for copy in &request.copies {
                tally.count(kind_of(copy));
            }
        }
        let order: BTreeMap<_, _> = effects
            .iter()
            .map(|(number, at)| (at[0], *number))
            .collect();
        assert_eq!(
            order.len(),
            effects.len(),
            "order: two requests share a timestamp"
        );
        let mut model = Model::default();
        for (at, number) in order {
            let request = &self.requests[number];
            assert!(
                model.checks_hold(request, at),
                "order: request {number} took effect at {at}, where one of its checks does not hold"
            );
            model.apply(&request.transaction.operations, at);
        }
        for (number, request) in self.requests.iter().enumerate() {
            (request.answers()).for_each(|done| model.check_answer(number, request, done));
        }
        model.changes()
    }
}

fn kind_of(copy: &Copy) -> &'static str {
    match &copy.answer {
        None => "requests that lost their coordinator",
        Some(Ok(done)) if done.is_replayed => "requests replayed",
        Some(Ok(done)) if done.is_committed => "requests done",
        Some(Ok(_)) => "requests whose check failed",
        Some(Err(RangedError::Refused(_, refusal))) => match refusal {
            Refusal::Conflict(_) => "requests in conflict",
            Refusal::Unknown => "requests of unknown outcome",
            Refusal::Expired => "requests expired",
            Refusal::History(_) => "requests below the floor",
            Refusal::NoLeader => "requests without a leader",
            other => panic!("requests: a valid request is refused: {other:?}"),
        },
        Some(Err(other)) => panic!("requests: a valid request is refused: {other}"),
    }
}

fn check_effects(number: usize, request: &Request, effects: &[Timestamp]) {
    assert!(
        effects.len() <= 1,
        "requests: {number} took effect at {effects:?}"
    );
    let mut may_have = false;
    for copy in request.copies.iter().filter(|_| request.writes()) {
        match &copy.answer {
            Some(Ok(done)) if done.is_committed => {
                let at = done.at;
                assert!(
                    effects == [at],
                    "requests: {number} was told {at}, and took effect at {effects:?}"
                );
                may_have = true;
            }
            Some(Ok(_) | Err(RangedError::Refused(_, Refusal::Conflict(_)))) => assert!(
                effects.is_empty(),
                "requests: {number} took effect, and was told that a check failed"
            ),
            None | Some(Err(RangedError::Refused(_, Refusal::Unknown))) => may_have = true,
            Some(Err(_)) => {}
        }
    }
    assert!(
        may_have || effects.is_empty(),
        "requests: {number} took effect, and all its copies were told that nothing was done"
    );
}

/// A copy may hear of an earlier one, so a request begins with its first copy.
fn check_real_time(number: usize, request: &Request, effects: &[Timestamp]) {
    let (asked, after) = (request.transaction.at, request.copies[0].after);
    for at in request
        .answers()
        .map(|done| done.at)
        .chain(effects.iter().copied())
    {
        match asked {
            Timestamp::ZERO => assert!(
                at > after,
                "order: request {number} has {at}, and began after {after} was told"
            ),
            _ => assert_eq!(
                at, asked,
                "order: request {number} is answered as of another time"
            ),
        }
    }
}

fn check_bank(request: &Request, done: &Done) {
    let audit = audit();
    if !request.transaction.operations.starts_with(&audit) {
        return;
    }
    let found = done
        .outcomes
        .iter()
        .take(audit.len())
        .filter_map(|outcome| match outcome {
            Outcome::Found(found) => found.pairs.first(),
            _ => None,
        });
    let sum: i64 = found.map(|(_, value)| balance(value)).sum();
    assert!(
        sum == 0,
        "bank: the accounts add up to {sum} at {}",
        done.at
    );
}

/// All versions of all keys, the oldest first. A deletion has no value.
#[derive(Default)]
struct Model(BTreeMap<Bytes, Vec<(Timestamp, Option<Bytes>)>>);

impl Model {
    /// Key, value and timestamp of the keys that are there just before a timestamp.
    fn find(&self, keys: &Keys, below: Timestamp) -> Vec<(&Bytes, &Bytes, Timestamp)> {
        let (Keys::One(first) | Keys::Span(multiraft::ranged::Span { start: first, .. })) = keys;
        let all = self.0.range::<Bytes, _>(first..);
        let found = all
            .take_while(|(key, _)| keys.contain(key))
            .filter_map(|(key, versions)| {
                let (at, value) = versions.iter().rfind(|(at, _)| *at < below)?;
                Some((key, value.as_ref()?, *at))
            });
        found.collect()
    }

    fn apply(&mut self, operations: &[Operation], at: Timestamp) {
        for operation in operations {
            let changes = match operation {
                Operation::Put(key, value) => vec![(key.clone(), Some(value.clone()))],
                Operation::Delete(key) => vec![(key.clone(), None)],
                Operation::DeleteSpan(span) => {
                    let found = self.find(&Keys::Span(span.clone()), at).into_iter();
                    found.map(|(key, ..)| (key.clone(), None)).collect()
                }
                _ => Vec::new(),
            };
            for (key, value) in changes {
                self.0.entry(key).or_default().push((at, value));
            }
        }
    }

    /// All versions, except deletions of absent keys.
    fn changes(&self) -> Changes {
        let mut changes = Changes::new();
        for (key, versions) in &self.0 {
            let mut exists = false;
            for (at, value) in versions {
                if std::mem::replace(&mut exists, value.is_some()) || exists {
                    changes.insert((*at, key.clone()), value.clone());
                }
            }
        }
        changes
    }

    fn holds(&self, request: &Request, keys: &Keys, expected: &Expected, at: Timestamp) -> bool {
        let found = self.find(keys, at);
        match expected {
            Expected::Value(value) => found.first().is_some_and(|found| found.1 == value),
            Expected::Present(present) => found.is_empty() != *present,
            Expected::Digest(_) => found == self.find(keys, request.read_at),
        }
    }

    fn checks_hold(&self, request: &Request, at: Timestamp) -> bool {
        (request.transaction.operations.iter()).all(|operation| match operation {
            Operation::Check(keys, expected) => self.holds(request, keys, expected, at),
            _ => true,
        })
    }

    fn check_answer(&self, number: usize, request: &Request, done: &Done) {
        let (operations, at) = (&request.transaction.operations, done.at);
        assert!(
            self.checks_hold(request, at) == done.is_committed,
            "order: the checks of request {number} at {at} do not explain {done:?}"
        );
        // An answer may come without outcomes when they could not be read again.
        if done.outcomes.is_empty() && request.writes() {
            return;
        }
        assert_eq!(
            done.outcomes.len(),
            operations.len(),
            "order: outcomes of request {number}"
        );
        for (operation, outcome) in operations.iter().zip(&done.outcomes) {
            let found = operation
                .reads()
                .map(|keys| self.find(&keys, at))
                .unwrap_or_default();
            let are = |told: &Pairs, most: usize| {
                let first = found.iter().take(most);
                let pairs = first.map(|(key, value, _)| (&key[..], &value[..]));
                pairs.eq(told.iter())
            };
            let is_explained = match (operation, outcome) {
                (Operation::Get(_), Outcome::Found(told)) => are(&told.pairs, 1),
                (Operation::Scan { keys_max, .. }, Outcome::Found(told)) => {
                    let next = found.get(*keys_max).map(|(key, ..)| (*key).clone());
                    are(&told.pairs, *keys_max) && told.next == next.unwrap_or_default()
                }
                (Operation::DeleteSpan(_), Outcome::Deleted(count)) => found.len() as u64 == *count,
                (Operation::Check(keys, expected), Outcome::Holds(holds)) => {
                    self.holds(request, keys, expected, at) == *holds
                }
                (Operation::Put(..) | Operation::Delete(_), Outcome::Written) => true,
                _ => false,
            };
            assert!(
                is_explained,
                "order: request {number} at {at} is told {outcome:?} for {operation:?}, where there is {found:?}"
            );
        }
    }
}
