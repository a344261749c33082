//! The machine and its store against maps that keep everything.

mod hash;
mod large;
mod merges;
mod rows;
mod split;
mod uploads;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::SnapshotState;
use flotilla_machine::{StateMachine, TickContext};
use multiraft::ranged::{
    Attempt, Change, Command, Keys, Record, RequestName, RequestRow, RequestState, Span, Timestamp,
    Version, View as _,
};
use raft_log::Entry;
use raft_log::{EntryKind, GroupId, Index, SnapshotRef, Term};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::mvcc::CommandResult;
use crate::state::live::stretch;
use flotilla_engine::Engine;
use flotilla_engine::memory::MemoryEngine;

const KEYS: [&[u8]; 6] = [b"a", b"a\0", b"a\0b", b"ab", b"b", b"\xff"];

struct Range {
    engine: Arc<dyn Engine>,
    machine: RangeMachine,
    store: Arc<RangeStore>,
    term: Term,
    tick: u64,
}

impl Range {
    fn open(engine: Arc<dyn Engine>) -> Self {
        Self::open_as(engine, FIRST_RANGE)
    }

    fn open_as(engine: Arc<dyn Engine>, group: GroupId) -> Self {
        let (machine, store) = RangeMachine::open(Arc::clone(&engine), group).unwrap();
        Self {
            engine,
            machine,
            store,
            term: Term(1),
            tick: 0,
        }
    }

    /// Whether the entry did what it says.
    fn apply(&mut self, named: Term, command: Command) -> bool {
        let outputs = self.apply_all(named, vec![command]);
        match outputs[..] {
            [Ok(CommandResult::Range(did))] => did,
            _ => panic!("{outputs:?}"),
        }
    }

    /// In one batch.
    fn apply_all(
        &mut self,
        named: Term,
        commands: Vec<Command>,
    ) -> Vec<crate::mvcc::CommandOutput> {
        self.apply_encoded(commands.into_iter().map(|one| encode(named, one)).collect())
    }

    fn apply_encoded(&mut self, payloads: Vec<Bytes>) -> Vec<crate::mvcc::CommandOutput> {
        let entry = |(index, payload)| Entry {
            index: Index(index),
            term: self.term,
            kind: EntryKind::Normal,
            payload,
        };
        let indexes = self.machine.applied().index.0 + 1..;
        let entries: Vec<_> = indexes.zip(payloads).map(entry).collect();
        let mut outputs = Vec::new();
        self.machine.apply(&entries, None, &mut outputs).unwrap();
        outputs
    }

    /// Lets it remove all that it may.
    fn rest(&mut self) {
        self.rest_with(&|| ());
    }

    /// The same for a machine with tasks.
    fn rest_with(&mut self, run_tasks: &dyn Fn()) {
        while let Some(next) = self.machine.next_deadline() {
            assert!(next < 100_000, "the walk does not end");
            run_tasks();
            // The walk waits for flushes, and this engine has no thread.
            if self.engine.is_behind() {
                self.engine.persist().unwrap();
            }
            self.tick = next;
            let context = TickContext {
                tick: self.tick,
                leading: None,
            };
            self.machine.tick(context, &mut Vec::new());
            assert!(self.machine.take_failure().is_none());
        }
        let (mut sweep, engine) = (Sweep::default(), self.engine.as_ref());
        loop {
            let keys = sweep.step(engine, Vec::new, 7).unwrap();
            if keys.is_empty() {
                return;
            }
            Sweep::remove(engine, keys).unwrap();
        }
    }

    fn scan(&self, span: &Span, below: Timestamp) -> Vec<(Bytes, Bytes)> {
        let mut found = Vec::new();
        let mut see = |Version { key, value, .. }: Version<&[u8]>| {
            found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        };
        let view = self.store.view().unwrap();
        view.scan(span, below, &mut see).unwrap();
        let mut rest = found.iter().rev();
        let mut see = |Version { key, value, .. }: Version<&[u8]>| {
            let expected = rest.next().map(|(key, value)| (&key[..], &value[..]));
            assert_eq!(Some((key, value)), expected, "backward");
            true
        };
        view.scan_backward(span, below, &mut see).unwrap();
        assert_eq!(rest.next(), None, "backward");
        // Every other key is read alone, and the keys between them as intervals.
        let (mut reader, mut start, mut sorted) =
            (view.sorted(below), span.start.to_vec(), Vec::new());
        reader.ascend_within(span);
        let mut see = |key: &[u8], _, value: &[u8]| {
            sorted.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        };
        for (key, _) in found.iter().rev().step_by(2).rev() {
            if start < *key {
                reader.scan((&start, key), false, &mut see).unwrap();
            }
            reader.get(key, &mut see).unwrap();
            start = [key, &[0][..]].concat();
        }
        assert_eq!(sorted, found, "sorted");
        found
    }

    fn hash(&self) -> u64 {
        self.store.view().unwrap().hash().unwrap()
    }

    /// Keys of the engine that belong to it.
    fn rows(&self) -> usize {
        use std::ops::Bound::Unbounded;
        self.engine.snapshot().range(Unbounded, Unbounded).count()
    }
}

type History = BTreeMap<Bytes, BTreeMap<Timestamp, Option<Bytes>>>;

fn expected(history: &History, span: &Span, below: Timestamp) -> Vec<(Bytes, Bytes)> {
    let of = |(key, versions): (&Bytes, &BTreeMap<Timestamp, Option<Bytes>>)| {
        let (_, value) = versions.range(..below).next_back()?;
        Some((key.clone(), value.clone()?))
    };
    let keys = history.iter().filter(|(key, _)| span.contains(key));
    keys.filter_map(of).collect()
}

/// The rows of live keys without a past.
fn rows_of(live: &[(Bytes, Bytes)]) -> usize {
    let is_apart =
        |(_, value): &&(Bytes, Bytes)| value.len() > crate::state::live::INLINE_BYTES_MAX;
    live.len() + live.iter().filter(is_apart).count()
}

fn span(random: &mut StdRng) -> Span {
    let mut key = || Bytes::from_static(KEYS[random.random_range(0..KEYS.len())]);
    let (start, end) = (key(), key());
    match start < end {
        true => Span { start, end },
        false => Span {
            start: end,
            end: Bytes::new(),
        },
    }
}

/// The selected seed, or else this tier's share of `full` seeds.
fn seeds(full: u64) -> std::ops::Range<u64> {
    let count = flotilla_effort::pick(full.div_ceil(50), full / 3, full);
    flotilla_effort::number("FLOTILLA_SEED").map_or(0..count, |seed| seed..seed + 1)
}

/// Writes come in any order of timestamps, the past is given up, and the state is opened again or comes from another member.
#[test]
fn state_is_that_of_maps_that_keep_everything() {
    for seed in seeds(60) {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut range = Range::open(Arc::new(MemoryEngine::new()));
        let (mut history, mut floor) = (History::new(), Timestamp::ZERO);
        let mut free: Vec<u64> = (1..400).collect();
        for _ in 0..120 {
            match random.random_range(0..20) {
                0 => {
                    let known = floor.0.max(random.random_range(0..free[0]));
                    floor = Timestamp(known);
                    let forgotten = floor;
                    assert!(range.apply(range.term, Command::Trim { floor, forgotten }));
                }
                1 => range.rest(),
                2 => range = Range::open(Arc::clone(&range.engine)),
                3 => range = copied(&range),
                _ => {
                    // Timestamps are drawn before they come, so some are late.
                    let at = free.remove(random.random_range(0..4));
                    let at = Timestamp(at);
                    if at <= floor {
                        continue;
                    }
                    let mut changes = Vec::new();
                    for key in KEYS.map(Bytes::from_static) {
                        if random.random_range(0..3) == 0 {
                            let value = Bytes::from(stretch(&at.0.to_string()));
                            let value = (random.random_range(0..4) > 0).then_some(value);
                            let versions = history.entry(key.clone()).or_default();
                            versions.insert(at, value.clone());
                            changes.push(Change { key, value });
                        }
                    }
                    let request = None;
                    assert!(range.apply(
                        range.term,
                        Command::Write {
                            at,
                            changes,
                            request
                        }
                    ));
                }
            }
            let below = Timestamp(random.random_range(floor.0 + 1..=free[0] + 4));
            let span = span(&mut random);
            let found = range.scan(&span, below);
            assert_eq!(
                found,
                expected(&history, &span, below),
                "{span:?} below {below}"
            );
            for key in KEYS.map(Bytes::from_static) {
                let version = range.store.view().unwrap().get(&key, below).unwrap();
                let end = [&key[..], &[0]].concat().into();
                let one = expected(&history, &Span { start: key, end }, below);
                let value = one.into_iter().next().map(|(_, value)| value);
                assert_eq!(version.map(|version| version.value), value);
            }
        }
        // What nobody can ask for is gone.
        let newest = Timestamp(1_000);
        let (floor, forgotten) = (newest, newest);
        range.apply(range.term, Command::Trim { floor, forgotten });
        range.rest();
        let live = expected(&history, &Span::default(), Timestamp::MAX);
        assert_eq!(range.rows(), rows_of(&live));
    }
}

/// The same state on another member.
fn copied(range: &Range) -> Range {
    let mut other = Range::open(Arc::new(MemoryEngine::new()));
    if range.machine.applied().index > Index::ZERO {
        install(range, &mut other, 7);
    }
    other
}

fn install(range: &Range, other: &mut Range, number: u64) {
    let applied = range.machine.applied();
    let mut content = Vec::new();
    range.machine.cut().write(&mut content).unwrap();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    other.machine.install_in_steps_of(100);
    let content = Box::new(std::io::Cursor::new(content));
    other.machine.begin_install(&snapshot, content).unwrap();
    while !other.machine.install_step().unwrap() {}
    assert_eq!(other.machine.applied(), applied);
    other.term = range.term;
}

#[test]
fn entry_of_another_term_does_nothing_and_requests_are_known_until_they_are_forgotten() {
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    let (anchor, id, hash) = (Bytes::from("a"), [3; 16], 9);
    let write = |at| Command::Write {
        at: Timestamp(at),
        changes: vec![Change {
            key: anchor.clone(),
            value: Some("1".into()),
        }],
        request: Some((id, hash)),
    };
    range.term = Term(5);
    assert!(!range.apply(Term(4), write(10)));
    assert_eq!(range.scan(&Span::default(), Timestamp::MAX), []);
    assert!(range.apply(Term(5), write(11)));
    let name = RequestName {
        anchor: anchor.clone(),
        id,
    };
    let known = |range: &Range| range.store.view().unwrap().request(&name).unwrap();
    let row = RequestRow {
        at: Timestamp(11),
        hash,
        state: RequestState::Done,
    };
    assert_eq!(known(&range), Some(row));
    let view = range.store.view().unwrap();
    assert!(
        view.has(&anchor, Timestamp(11)).unwrap() && !view.has(&anchor, Timestamp(10)).unwrap()
    );
    let other = RequestName {
        anchor: anchor.clone(),
        id: [4; 16],
    };
    let (at, name_of_other) = (Timestamp(12), other.clone());
    range.apply(
        Term(5),
        Command::Fail {
            at,
            name: name_of_other,
            hash,
        },
    );
    let failed = range
        .store
        .view()
        .unwrap()
        .request(&other)
        .unwrap()
        .unwrap();
    assert_eq!((failed.at, failed.state), (at, RequestState::Failed));
    let (floor, forgotten) = (Timestamp(5), Timestamp(11));
    range.apply(Term(5), Command::Trim { floor, forgotten });
    // At once, though the row is removed later.
    assert_eq!(known(&range), None);
    range.rest();
    assert_eq!(
        range.store.view().unwrap().request(&other).unwrap(),
        Some(failed)
    );
}

/// An attempt over several ranges, as the range of its anchor sees it; opened again, and copied to another member, at each step.
#[test]
fn erase_removes_all_rows_of_its_interval_once_nobody_can_read_them() {
    let term = Term(1);
    let span = |start: &'static str, end: &'static str| Span {
        start: start.into(),
        end: end.into(),
    };
    let changes = |keys: &[&'static str], length| {
        keys.iter()
            .map(|key| Change {
                key: (*key).into(),
                value: (length > 0).then(|| vec![7; length].into()),
            })
            .collect()
    };
    let write = |at, keys, length| {
        encode(
            term,
            Command::Write {
                at: Timestamp(at),
                changes: changes(keys, length),
                request: None,
            },
        )
    };
    let trim = encode(
        term,
        Command::Trim {
            floor: Timestamp(10),
            forgotten: Timestamp::ZERO,
        },
    );
    let erase = |term, span, floor| encode_erase(term, span, Timestamp(floor));
    let attempt = Attempt {
        anchor: "z".into(),
        at: Timestamp(20),
    };
    let steps = [
        (encode(term, Command::Begin(span("", "m"))), true),
        (write(1, &["a", "b", "b\0", "ba", "c"], 1), true),
        (write(2, &["b", "ba"], 100_000), true),
        (write(3, &["b\0"], 0), true),
        (erase(term, span("b", "c"), 10), false),
        (trim, true),
        (erase(term, span("b", "n"), 10), false),
        (erase(Term(2), span("b", "c"), 10), false),
        (
            encode(
                term,
                Command::Stage {
                    attempt,
                    changes: changes(&["bb"], 1),
                    record: None,
                },
            ),
            true,
        ),
        (erase(term, span("b", "c"), 10), false),
        (
            encode(
                term,
                Command::Settle {
                    at: Timestamp(20),
                    is_committed: true,
                },
            ),
            true,
        ),
        (erase(term, span("b", "c"), 10), true),
    ];
    for batch in [1, steps.len()] {
        let mut range = Range::open(Arc::new(MemoryEngine::new()));
        for steps in steps.chunks(batch) {
            let outputs = range.apply_encoded(steps.iter().map(|step| step.0.clone()).collect());
            for (output, (_, does)) in outputs.iter().zip(steps) {
                assert!(matches!(output, Ok(CommandResult::Range(did)) if did == does));
            }
        }
        let mut copy = copied(&range);
        for range in [&mut range, &mut copy] {
            let kept = range.scan(&span("", "m"), Timestamp(11));
            assert_eq!(
                kept.iter().map(|pair| &pair.0).collect::<Vec<_>>(),
                ["a", "c"]
            );
            range.rest();
            assert_eq!(range.rows(), 2);
        }
    }
}

#[test]
fn values_of_an_attempt_count_once_it_is_decided() {
    let all = || Keys::Span(Span::default());
    for (is_committed, is_copied) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut range = Range::open(Arc::new(MemoryEngine::new()));
        let mut apply = |command| {
            assert!(range.apply(range.term, command));
            range = match is_copied {
                true => copied(&range),
                false => Range::open(Arc::clone(&range.engine)),
            };
            range.store.view().unwrap()
        };
        let bounds = Span {
            start: Bytes::new(),
            end: "m".into(),
        };
        let view = apply(Command::Begin(bounds.clone()));
        assert_eq!(view.standing().bounds, bounds);
        apply(Command::Begin(Span::default()));
        let (id, hash, at) = ([3; 16], 9, Timestamp(10));
        let change = |key: &'static str| Change {
            key: key.into(),
            value: Some("1".into()),
        };
        let attempt = Attempt {
            anchor: "a".into(),
            at,
        };
        let parts = [("a", "c"), ("n", "o")].map(|(start, end)| Span {
            start: start.into(),
            end: end.into(),
        });
        let record = Record {
            parts: parts.into(),
            request: Some((id, hash)),
            is_committed: None,
        };
        let view = apply(Command::Stage {
            attempt: attempt.clone(),
            changes: vec![change("a"), change("b")],
            record: Some(record.clone()),
        });
        assert_eq!(
            (view.standing().bounds.clone(), view.standing().undecided),
            (bounds, 1)
        );
        assert_eq!(view.record(&attempt).unwrap(), Some(record));
        let undecided = view.undecided(&all(), Timestamp(11)).unwrap();
        let undecided: Vec<_> = undecided.into_iter().collect();
        assert_eq!(
            (&undecided[0].attempt, &undecided[0].first[..]),
            (&attempt, &b"a"[..])
        );
        assert!(view.undecided(&all(), at).unwrap().is_empty());
        assert!(
            view.undecided(&Keys::One("c".into()), Timestamp(11))
                .unwrap()
                .is_empty()
        );
        let name = RequestName {
            anchor: "a".into(),
            id,
        };
        let state = |view: &RangeView| view.request(&name).unwrap().map(|row| row.state);
        assert_eq!(state(&view), Some(RequestState::Open));
        // The first decision counts.
        for is_committed in [is_committed, !is_committed] {
            let attempt = attempt.clone();
            apply(Command::Decide {
                attempt,
                is_committed,
            });
        }
        let view = apply(Command::Forget(attempt.clone()));
        assert!(view.attempts().unwrap().is_empty() && view.standing().undecided == 0);
        assert_eq!(state(&view), is_committed.then_some(RequestState::Done));
        for key in ["a", "b"] {
            assert_eq!(view.has(&key.into(), at).unwrap(), is_committed);
        }
        // A range without the record hears of the decision.
        apply(Command::Stage {
            attempt: Attempt {
                anchor: "0".into(),
                at: Timestamp(20),
            },
            changes: vec![change("d")],
            record: None,
        });
        let view = apply(Command::Settle {
            at: Timestamp(20),
            is_committed,
        });
        assert_eq!(view.has(&"d".into(), Timestamp(20)).unwrap(), is_committed);
        assert_eq!(view.standing().undecided, 0);
    }
}
