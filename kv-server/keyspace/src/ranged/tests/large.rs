//! Each command of a range that touches many keys, on the real engine with a tiny limit. The reference applies it on the caller's thread.

use flotilla_effort::pick;
use flotilla_machine::Pause;
use raft_log::vfs::sim::{CrashKind, SimFs};

use super::*;
use crate::state::rig::{Queue, small_engine};

const MANY: usize = 30;
const LIMIT: usize = 4;
const TERM: Term = Term(1);

/// Puts short and long values, or deletes.
fn changes(prefix: &str, count: usize, puts: bool) -> Vec<Change> {
    let change = |n: usize| Change {
        key: format!("{prefix}{n:02}").into(),
        value: puts.then(|| stretch(&"v".repeat(n % 5)).into()),
    };
    (0..count).map(change).collect()
}

fn write(at: u64, changes: Vec<Change>) -> Bytes {
    let (at, request) = (Timestamp(at), Some(([at as u8; 16], 1)));
    encode(
        TERM,
        Command::Write {
            at,
            changes,
            request,
        },
    )
}

/// Each case's name, its log, and how many of its entries run in a task.
fn cases() -> Vec<(&'static str, Vec<Entry>, usize)> {
    let at = Timestamp(20);
    let attempt = || Attempt {
        anchor: "k00".into(),
        at,
    };
    let stage = || {
        let record = Some(Record {
            parts: [Span::default()].into(),
            request: None,
            is_committed: None,
        });
        let (attempt, changes) = (attempt(), changes("k", MANY, false));
        encode(
            TERM,
            Command::Stage {
                attempt,
                changes,
                record,
            },
        )
    };
    let decide = |is_committed| {
        encode(
            TERM,
            Command::Decide {
                attempt: attempt(),
                is_committed,
            },
        )
    };
    let abort = encode(
        TERM,
        Command::Settle {
            at,
            is_committed: false,
        },
    );
    let trim = || {
        encode(
            TERM,
            Command::Trim {
                floor: at,
                forgotten: at,
            },
        )
    };
    let erase = encode_erase(
        TERM,
        Span {
            start: "k".into(),
            end: "l".into(),
        },
        at,
    );
    let small = (20..30).map(|at| write(at, changes("k", LIMIT, true)));
    let cases = [
        ("load", vec![write(20, changes("n", MANY, true))], 1),
        ("update", vec![write(20, changes("k", MANY, true))], 1),
        ("late update", vec![write(5, changes("k", MANY, true))], 1),
        (
            "delete and trim",
            vec![write(20, changes("k", MANY, false)), trim()],
            1,
        ),
        (
            "update while trimming",
            vec![trim(), write(21, changes("k", MANY, true))],
            1,
        ),
        ("commit", vec![stage(), decide(true)], 1),
        ("abort", vec![stage(), decide(false)], 2),
        ("abort of a part", vec![stage(), abort], 2),
        ("many small writes", small.collect(), 0),
        ("dropped table", vec![trim(), erase], 0),
    ];
    let log = |(name, commands, large): (_, Vec<Bytes>, usize)| {
        let setup = vec![
            encode(TERM, Command::Begin(Span::default())),
            write(10, changes("k", MANY, true)),
        ];
        let payloads = [setup, commands, vec![write(40, changes("z", 1, true))]].concat();
        let entry = |(index, payload)| Entry {
            index: Index(index),
            term: TERM,
            kind: EntryKind::Normal,
            payload,
        };
        (name, (1..).zip(payloads).map(entry).collect(), large + 1)
    };
    cases.map(log).into()
}

/// The hash and the number of rows after a log.
fn reference(entries: &[Entry]) -> (u64, usize) {
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    range.machine.apply(entries, None, &mut Vec::new()).unwrap();
    range.rest();
    (range.hash(), range.rows())
}

/// Applies the rest of a log as the host does, and calls `after_turn` after each step. Returns the number of tasks.
fn drive(range: &mut Range, entries: &[Entry], after_turn: &dyn Fn(&Range)) -> usize {
    let (queue, mut tasks) = (Arc::<Queue>::default(), 0);
    range.machine.run_large_on(queue.clone(), Some(LIMIT));
    while let rest @ [_, ..] = &entries[range.machine.applied().index.0 as usize..] {
        let (is_large, mut outputs) = (range.machine.pause() == Some(Pause::Working), Vec::new());
        if is_large {
            let before = range.hash();
            queue.run_all();
            range.rest_with(&|| queue.run_all());
            assert_eq!(range.hash(), before, "visible too early");
            tasks += 1;
        }
        assert_eq!(range.machine.pause(), None);
        let rows = range
            .machine
            .apply_some(rest, None, &mut outputs, &|| false)
            .unwrap();
        assert!(
            is_large || rows <= 5 * LIMIT,
            "{rows} rows on the host thread"
        );
        assert!(
            outputs
                .iter()
                .all(|one| *one == Ok(CommandResult::Range(true)))
        );
        after_turn(range);
    }
    range.rest_with(&|| queue.run_all());
    tasks
}

#[test]
fn large_entry_leaves_the_host_thread_with_the_same_result_also_on_a_full_disk() {
    for (name, entries, large) in cases() {
        for capacity in [None, Some(1)] {
            let fs = SimFs::new(1);
            let mut range = Range::open(small_engine(&fs));
            fs.set_capacity(capacity);
            assert_eq!(drive(&mut range, &entries, &|_| ()), large, "{name}");
            assert_eq!((range.hash(), range.rows()), reference(&entries), "{name}");
        }
    }
}

/// Opens a sample of the disk's images after a power loss.
fn crashed(fs: &SimFs) -> impl Iterator<Item = Range> {
    let images = fs.take_images();
    let stride = (images.len() / pick(3, 10, usize::MAX)) | 1;
    images.into_iter().step_by(stride).map(|image| {
        image.crash(CrashKind::Power);
        Range::open(small_engine(&image))
    })
}

#[test]
fn replay_after_a_crash_at_any_point_reaches_the_same_state() {
    for (name, entries, _) in cases() {
        let (fs, expected) = (SimFs::new(1), reference(&entries));
        let mut range = Range::open(small_engine(&fs));
        fs.keep_images();
        drive(&mut range, &entries, &|range| {
            range.engine.persist().unwrap()
        });
        for mut range in crashed(&fs) {
            drive(&mut range, &entries, &|_| ());
            assert_eq!((range.hash(), range.rows()), expected, "{name}");
        }
    }
}

#[test]
fn rows_of_a_dropped_range_go_in_steps_through_crashes_and_on_a_full_disk() {
    for capacity in [None, Some(1)] {
        let fs = SimFs::new(1);
        let mut range = Range::open(small_engine(&fs));
        drive(&mut range, &cases()[1].1, &|_| ());
        let (engine, mut sweep) = (range.engine.as_ref(), Sweep::default());
        marks::clear(engine, FIRST_RANGE, FIRST_RANGE).unwrap();
        engine.persist().unwrap();
        fs.keep_images();
        fs.set_capacity(capacity);
        while let before @ 1.. = range.rows() {
            Sweep::remove(engine, sweep.step(engine, Vec::new, MANY).unwrap()).unwrap();
            assert_eq!(range.rows(), before.saturating_sub(MANY));
            assert_eq!(engine.try_persist().is_ok(), capacity.is_none());
        }
        for mut range in crashed(&fs) {
            range.rest();
            assert_eq!(range.rows(), 0);
        }
    }
}
