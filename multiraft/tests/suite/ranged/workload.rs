//! Clients that ask any store, several times and at once. Their coordinators end at any moment.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{
    Done, Expected, Keys, Operation, Outcome, Refusal, Request, RequestId, Span, Surroundings,
    Timestamp, execute,
};

use super::check::{self, Told as Heard};
use super::schedule::{self, Schedule};
use super::store::Client;

pub(super) const KEYS: [&str; 4] = ["a", "b", "c", "d"];

pub(super) fn key(schedule: &Schedule) -> Bytes {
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

/// One request, and at times a second copy of it.
pub(super) fn begin(
    schedule: &Schedule,
    number: usize,
    client: &impl Fn() -> Client,
    heard: &check::Ears,
) {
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

/// One copy of a request. Its coordinator may end at any moment.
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

pub(super) async fn look(client: &Client, heard: &check::Ears) {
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
