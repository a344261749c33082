//! A crash at every moment of one workload. The tests of failing calls and of damage use the same workload.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use flotilla_effort::pick;
use raft_log::vfs::sim::{BytewiseFs, CrashKind, Fault, Lie, LyingFs, Rng};

use super::*;
use crate::Change;
use crate::conformance::{delete, mark, put};
use crate::expiry::{Interval, NumberIn};
use crate::lsm::manifest::{ROOT, Root};

pub(super) const KINDS: [CrashKind; 2] = [CrashKind::Process, CrashKind::Power];
const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// Numbers below `count`: about `quick` or `ci` of them, and all in the long tier.
pub(super) fn sampled(count: usize, quick: usize, ci: usize) -> impl Iterator<Item = usize> {
    (0..count).step_by((count / pick(quick, ci, usize::MAX)) | 1)
}

/// A copy of the disk after a crash, with no limit on its space.
pub(super) fn crashed(fs: &SimFs, kind: CrashKind, seed: u64) -> SimFs {
    let fs = fs.fork(seed);
    fs.crash(kind);
    fs.set_capacity(None);
    fs
}

/// Everything that an engine holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    /// Ordered by group.
    pub(super) marks: Vec<Mark>,
    pub(super) rows: BTreeMap<Bytes, Bytes>,
}

impl Stored {
    pub(super) fn of(engine: &LsmEngine) -> Result<Self, EngineError> {
        Ok(Self {
            marks: engine.marks(),
            rows: contents(&*engine.snapshot())?,
        })
    }

    fn apply(&mut self, batch: &EngineBatch) {
        for (key, change) in &batch.changes {
            match change {
                Change::Put(value) => self.rows.insert(key.clone(), value.clone()),
                Change::Delete => self.rows.remove(key),
            };
        }
        if let Some(mark) = &batch.mark {
            self.marks.retain(|old| old.group != mark.group);
            self.marks.push(mark.clone());
            self.marks.sort_by_key(|mark| mark.group);
        }
    }

    fn index(&self, group: GroupId) -> Index {
        let mark = self.marks.iter().find(|mark| mark.group == group);
        mark.map_or(Index::ZERO, |mark| mark.index)
    }
}

#[derive(Clone)]
enum Call {
    Write(EngineBatch),
    RequestPersist,
    Persist,
    DropRange(&'static str, &'static str),
    Reclaim,
    Compress,
    Step,
}

#[derive(Default)]
struct Workload {
    calls: Vec<Call>,
    /// The state after each number of calls.
    states: Vec<Stored>,
}

static WORKLOAD: LazyLock<Workload> = LazyLock::new(Workload::build);

impl Workload {
    fn build() -> Self {
        let mut all = Self::default();
        all.states.push(Stored::default());
        let value = "v".repeat(40);
        let rows =
            |prefix: &str| Vec::from_iter((0..20).map(|n| put(&format!("{prefix}{n:02}"), &value)));
        all.write(rows("a"));
        all.add(Call::Persist, 1);

        // Two drops leave an extent without rows, which a merge trims.
        all.write(vec![put("t0", "v"), put("t9", "v")]);
        all.add(Call::DropRange("t0", "t1"), 1);
        all.add(Call::DropRange("t5", "u"), 1);
        all.add(Call::Reclaim, 1);
        all.add(Call::Step, 6);

        // These rows overlap nothing, so a merge moves their table.
        all.write(rows("m"));
        all.add(Call::Persist, 1);
        all.add(Call::Step, 4);

        let mut rng = Rng::new(1);
        for round in 0..30 {
            let mut changes = Vec::new();
            for _ in 0..8 {
                let key = format!(
                    "{}{:02}",
                    ["a", "k", "m"][rng.below(3) as usize],
                    rng.below(30)
                );
                let value = format!("{round}:{}", "x".repeat(rng.below(80) as usize));
                changes.push(if rng.chance(1, 4) {
                    delete(&key)
                } else {
                    put(&key, &value)
                });
            }
            if round % 3 == 0 {
                changes.push(put(&format!("b{:08}", round % 7), &value));
            }
            all.write(changes);
            match round {
                3 | 4 | 12 | 22 => all.add(Call::RequestPersist, 1),
                9 => all.add(Call::DropRange("a10", "k05"), 1),
                14 => all.write(Vec::new()),
                15 => all.add(Call::Compress, 1),
                17 => all.add(Call::Reclaim, 1),
                19 => all.add(Call::DropRange("k20", "m10"), 1),
                _ => {}
            }
            all.add(Call::Step, 2 + rng.below(3) as usize);
        }
        all.add(Call::Persist, 1);
        all
    }

    /// The groups take turns.
    fn write(&mut self, changes: Vec<(Bytes, Change)>) {
        let writes = self
            .calls
            .iter()
            .filter(|call| matches!(call, Call::Write(_)))
            .count();
        let batch = EngineBatch {
            changes: changes.into_iter().collect(),
            mark: Some(mark(GROUPS[writes % GROUPS.len()], writes as u64 + 1)),
        };
        self.add(Call::Write(batch), 1);
    }

    fn add(&mut self, call: Call, times: usize) {
        let mut state = self.states.last().unwrap().clone();
        match &call {
            Call::Write(batch) => state.apply(batch),
            Call::DropRange(from, to) => state
                .rows
                .retain(|key, _| key[..] < *from.as_bytes() || key[..] >= *to.as_bytes()),
            _ => {}
        }
        self.calls.extend(std::iter::repeat_n(call, times));
        self.states.extend(std::iter::repeat_n(state, times));
    }
}

/// The number of calls in the workload.
pub(super) fn calls() -> usize {
    WORKLOAD.calls.len()
}

/// The state after the whole workload.
pub(super) fn last_state() -> &'static Stored {
    &WORKLOAD.states[calls()]
}

/// What a crash may leave. The default allows only an empty engine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// The least and the greatest number of calls whose effects survive.
    calls: (usize, usize),
    durable: [Index; 3],
}

impl Promise {
    /// Opens the engine, and returns what it holds if that keeps the promise.
    pub(super) fn recover(&self, fs: &SimFs) -> Result<Stored, String> {
        let engine = open(fs, small()).map_err(|error| error.to_string())?;
        let found = Stored::of(&engine).map_err(|error| error.to_string())?;
        let is_whole = WORKLOAD.states[self.calls.0..=self.calls.1].contains(&found);
        let is_recent = GROUPS
            .into_iter()
            .zip(self.durable)
            .all(|(group, durable)| {
                found.index(group) >= durable && engine.durable_index(group) == found.index(group)
            });
        if is_whole && is_recent {
            Ok(found)
        } else {
            Err(format!("expected {self:?}, found {found:?}"))
        }
    }

    /// If the blocks of `ROOT` differ, the older one must keep the promise too: it counts when the newer one rots.
    fn check_older_block(&self, fs: &SimFs, case: &str) {
        let dir = Path::new(DIR).join(FORMAT.to_string());
        if let Ok([Some(first), Some(second)]) = Root::read(fs, &dir)
            && first != second
        {
            let (fs, newer) = (fs.fork(0), u64::from(second.generation > first.generation));
            fs.corrupt(dir.join(ROOT), 4096 * newer + 10, 1).unwrap();
            self.recover(&fs)
                .unwrap_or_else(|error| panic!("{case}, the newer block rots: {error}"));
        }
    }

    /// Crashes a copy of the disk and recovers. What the recovery finds must survive a power loss, and the engine must go on from it.
    pub(super) fn check(&self, fs: &SimFs, kind: CrashKind, seed: u64, case: &str) {
        let case = format!("{case}, {kind:?}, seed {seed}");
        let fs = crashed(fs, kind, seed);
        self.check_older_block(&fs, &case);
        let found = self.recover(&fs).expect(&case);
        let again = self.recover(&crashed(&fs, CrashKind::Power, seed));
        assert_eq!(again.as_ref(), Ok(&found), "{case}");
        assert_keeps_working(&fs, found, &case);
    }
}

/// Opens an engine that holds `expected`, and checks that a further batch becomes durable and that no unused file remains.
pub(super) fn assert_keeps_working(fs: &SimFs, mut expected: Stored, case: &str) {
    let engine = open(fs, small()).expect(case);
    let batch = EngineBatch {
        changes: [put("k15", "later"), delete("a01")].into(),
        mark: Some(mark(GROUPS[0], 1000)),
    };
    expected.apply(&batch);
    engine.write(batch).expect(case);
    engine.persist().expect(case);
    settle(&engine, Duration::ZERO);
    assert_no_leftovers(fs, &engine, case);
    let engine = open(&crashed(fs, CrashKind::Power, 0), small()).expect(case);
    assert_eq!(Stored::of(&engine).expect(case), expected, "{case}");
}

/// The run and the table of each extent that readers see.
pub(super) fn placement(engine: &LsmEngine) -> BTreeSet<(u64, u64)> {
    let mut found = BTreeSet::new();
    for run in &engine.shared.view.load_full().base.runs {
        found.extend(run.extents.iter().map(|extent| (run.id, extent.table.id)));
    }
    found
}

pub(super) fn assert_no_leftovers(fs: &SimFs, engine: &LsmEngine, case: &str) {
    let (manifests, others): (BTreeSet<_>, BTreeSet<_>) = names(fs)
        .into_iter()
        .partition(|name| name.ends_with(".edits"));
    let tables = placement(engine)
        .into_iter()
        .map(|(_, table)| format!("{table}.tab"));
    let expected: BTreeSet<_> = tables.chain(["ROOT".to_owned()]).collect();
    assert_eq!((manifests.len(), others), (1, expected), "{case}");
}

/// An engine on its way through the workload.
pub(super) struct Runner {
    pub(super) engine: LsmEngine,
    /// The calls that have succeeded.
    done: usize,
    /// The value of `done` after the last call that waited for the disk.
    persisted: usize,
}

impl Runner {
    pub(super) fn open(vfs: SharedVfs) -> Result<Self, EngineError> {
        let engine = LsmEngine::open_stepped(vfs, Path::new(DIR), small())?;
        // These keys become history, and never expire.
        engine.expire_intervals_by(Box::new(|mark| {
            let floor = Interval {
                from: "b".into(),
                to: "c".into(),
                floor: 0,
                number_in: NumberIn::Key,
            };
            Vec::from_iter((mark.group == GROUPS[0]).then_some(floor))
        }));
        Ok(Self {
            engine,
            done: 0,
            persisted: 0,
        })
    }

    /// Makes calls until `end` of them have succeeded, or one fails. That one is then the next call.
    pub(super) fn run_to(&mut self, end: usize) -> Result<(), EngineError> {
        while self.done < end.min(calls()) {
            let (engine, call) = (&self.engine, &WORKLOAD.calls[self.done]);
            match call {
                Call::Write(batch) => engine.write(batch.clone())?,
                Call::RequestPersist => engine.request_persist()?,
                Call::Persist => engine.persist()?,
                Call::DropRange(from, to) => engine.drop_range(from.as_bytes(), to.as_bytes())?,
                Call::Compress => engine.compress_tables(),
                Call::Reclaim => engine.request_reclaim()?,
                Call::Step => _ = engine.step(Duration::from_millis(50 * self.done as u64))?,
            }
            self.done += 1;
            if matches!(call, Call::Persist | Call::DropRange(..)) {
                self.persisted = self.done;
            }
        }
        Ok(())
    }

    /// Holds from now until the next call has succeeded.
    pub(super) fn promise(&self) -> Promise {
        Promise {
            calls: (self.persisted, calls().min(self.done + 1)),
            durable: GROUPS.map(|group| self.engine.durable_index(group)),
        }
    }
}

/// Every state of the disk during the workload, from the creation on. `vfs` wraps `fs`.
fn images(
    fs: &SimFs,
    vfs: SharedVfs,
    after_open: impl FnOnce(),
) -> Result<Vec<(SimFs, Promise)>, EngineError> {
    let mut found = Vec::new();
    let mut note =
        |promise: Promise| found.extend(fs.take_images().into_iter().map(|image| (image, promise)));
    fs.keep_images();
    let mut runner = Runner::open(vfs)?;
    note(Promise::default());
    after_open();
    for end in 1..=calls() {
        let promise = runner.promise();
        runner.run_to(end)?;
        note(promise);
    }
    found.push((fs.fork(0), runner.promise()));
    Ok(found)
}

fn honest_images() -> Vec<(SimFs, Promise)> {
    let fs = SimFs::new(1);
    images(&fs, fs.shared(), || ()).unwrap()
}

/// Crashes at each moment of one call of the workload.
pub(super) fn check_call(call: u64) {
    let fs = SimFs::new(1);
    let mut runner = Runner::open(fs.shared()).unwrap();
    runner.run_to(call as usize).unwrap();
    let promise = runner.promise();
    fs.keep_images();
    runner.run_to(call as usize + 1).unwrap();
    for (image, seed) in fs.take_images().iter().zip(call..) {
        for kind in KINDS {
            promise.check(image, kind, seed, "one call");
        }
    }
    for kind in KINDS {
        runner.promise().check(&fs, kind, call, "after the call");
    }
}

#[test]
fn workload_without_faults_does_every_kind_of_background_work() {
    let fs = SimFs::new(1);
    let mut runner = Runner::open(fs.shared()).unwrap();
    let (mut seen, first_names) = (BTreeSet::new(), names(&fs));
    for end in 1..=calls() {
        let (before, flushes) = (
            placement(&runner.engine),
            runner.engine.shared.lock().flushed_count,
        );
        runner.run_to(end).unwrap();
        let (after, state) = (placement(&runner.engine), runner.engine.shared.lock());
        seen.extend(
            state
                .base
                .runs
                .iter()
                .any(|run| run.is_history())
                .then_some("history"),
        );
        seen.extend((state.reclaims.completed > 1).then_some("reclaim"));
        seen.insert(match after.difference(&before).next() {
            _ if state.flushed_count > flushes => "flush",
            Some((_, table)) if before.iter().any(|(_, old)| old == table) => "move",
            Some(_) => "rewrite",
            None if after != before => "trim",
            None => "wait",
        });
    }
    let expected = [
        "flush", "history", "move", "reclaim", "rewrite", "trim", "wait",
    ];
    assert_eq!(Vec::from_iter(seen), expected);
    let is_gone = |name: &String| name.ends_with(".edits") && !names(&fs).contains(name);
    assert!(
        first_names.iter().any(is_gone),
        "the manifest was not rewritten"
    );
    assert_eq!(&Stored::of(&runner.engine).unwrap(), last_state());
}

#[test]
fn crash_at_any_moment_leaves_a_whole_batch_at_or_after_the_durable_index() {
    sweep(&honest_images());
}

#[test]
fn crash_under_windows_rules_does_too_and_the_same_files_are_removed() {
    let [usual, strict] = [false, true].map(|has_rules| {
        let fs = SimFs::new(1);
        fs.set_windows_rules(has_rules);
        (images(&fs, as_real(&fs), || ()).unwrap(), names(&fs))
    });
    assert_eq!(usual.1, strict.1);
    sweep(&strict.0);
}

fn sweep(images: &[(SimFs, Promise)]) {
    for at in sampled(images.len(), 16, 200) {
        let ((image, promise), case) = (&images[at], format!("image {at}"));
        promise.check(image, CrashKind::Process, at as u64, &case);
        for seed in 0..pick(1, 2, 8) {
            promise.check(image, CrashKind::Power, 8 * at as u64 + seed, &case);
        }
    }
}

#[test]
fn crash_during_the_recovery_leaves_a_whole_batch_too() {
    let images = honest_images();
    for at in sampled(images.len(), 3, 30) {
        let (image, promise) = &images[at];
        for first in KINDS {
            let fs = crashed(image, first, at as u64);
            fs.keep_images();
            let engine = open(&fs, small()).unwrap();
            let (found, opening) = (Stored::of(&engine).unwrap(), fs.take_images());
            // The request changes no row, but its first step removes the leftovers.
            engine.request_reclaim().unwrap();
            engine.step(Duration::ZERO).unwrap();
            for (nth, image) in opening
                .iter()
                .chain(&fs.take_images())
                .chain([&fs])
                .enumerate()
            {
                for second in KINDS {
                    let case = format!("image {at}, {first:?}, then image {nth}, {second:?}");
                    let again = promise
                        .recover(&crashed(image, second, (at + nth) as u64))
                        .expect(&case);
                    assert!(
                        nth < opening.len() || again == found,
                        "{case}: the state changed after an open"
                    );
                }
            }
        }
    }
}

#[test]
fn file_system_that_lies_is_noticed() {
    let lies = [
        Lie::SkipSync(".tab"),
        Lie::SkipSync(".edits"),
        Lie::SkipSync("ROOT"),
        Lie::SkipSync("version"),
        Lie::LateSync(".edits"),
        Lie::SkipSyncDir,
        Lie::RetrySync(".tab"),
        Lie::ShortWrite(".tab", 100),
        Lie::ShortWrite(".edits", 10),
        Lie::ShortWrite("ROOT", 10),
    ];
    for lie in lies {
        let fs = SimFs::new(1);
        let after_open = || {
            if matches!(lie, Lie::RetrySync(_)) {
                fs.fail_next(Fault::Sync);
            }
        };
        let Ok(images) = images(&fs, Arc::new(LyingFs::new(fs.shared(), lie)), after_open) else {
            assert!(
                matches!(lie, Lie::ShortWrite(..)),
                "{lie:?} shows only after a power loss"
            );
            continue;
        };
        let is_noticed = images.iter().zip(0..).any(|((image, promise), seed)| {
            promise
                .recover(&crashed(image, CrashKind::Power, seed))
                .is_err()
        });
        assert!(is_noticed, "{lie:?}");
    }
}

#[test]
fn file_system_that_moves_single_bytes_gives_the_same_state() {
    let fs = SimFs::new(1);
    let vfs: SharedVfs = Arc::new(BytewiseFs::new(fs.shared()));
    let mut runner = Runner::open(Arc::clone(&vfs)).unwrap();
    runner.run_to(pick(2, 40, usize::MAX)).unwrap();
    runner.engine.persist().unwrap();
    fs.crash(CrashKind::Power);
    let found = Stored::of(&Runner::open(vfs).unwrap().engine).unwrap();
    assert_eq!(found, WORKLOAD.states[runner.done]);
}
