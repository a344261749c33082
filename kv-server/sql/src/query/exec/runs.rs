//! Runs a correlated subquery, or the inner side of a nested loop, for many outer rows at once, so that they share their calls to the store.
//!
//! The plan starts from a batch with one row for each *run*. Every row carries the number of its run and the values that the run has
//! captured. Scans become lookups, sorts and groups get the number as their first key, and the runs stay in order.
//!
//! This is only an attempt. After an error in a value, or if the result grows large, the caller runs the plan row by row instead.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_sql_types::{Error, Result, Type, budget, code};

use super::columns::{
    BATCH_ROWS, Batch, Column, Keys, RUN_SLOT, Slots, Unit, all_rows, capture_slot, is_carried,
    pick, write_value,
};
use super::input::{Input, Next, Operator, Setup, key_columns};
use super::project::{Item, project};
use super::{loops, rows, sources};
use crate::query::plan::{self, Expr, JoinKind, Key, Step};
use crate::txn::{Charge, Context, Reservation};

/// The result of all runs may have the bytes of this many batches.
const BATCHES_MAX: usize = 2;
/// A run that has not found enough rows tries again with this many times the keys.
const GROWTH: usize = 4;
/// An incremental sort reads twice the keys of each run and this many more, to find the end of its last group.
const TIED_KEYS: usize = 8;

#[derive(Clone)]
pub(super) struct Runs {
    /// One for each run. Invariant: [`RUN_SLOT`] has their positions.
    pub(super) rows: Batch,
    pub(super) cutoff: Option<Arc<Cutoff>>,
}

/// Stops the first scan of each run early. The run then returns only the first of its rows.
pub(super) struct Cutoff {
    pub(super) keys: usize,
    stopped: Arc<Mutex<Vec<u32>>>,
}

impl Cutoff {
    pub(super) fn stopped(&self) -> MutexGuard<'_, Vec<u32>> {
        self.stopped.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The input of an incremental sort, without the last group of each run that was stopped, since that may lack rows.
pub(super) struct WholeGroups {
    plan: Arc<plan::Sort>,
    cutoff: Arc<Cutoff>,
    input: Input,
    /// The last group so far.
    open: Batch,
    memory: Option<Charge>,
}

impl WholeGroups {
    /// `input` has computed the keys.
    pub(super) fn of(input: Input, plan: &Arc<plan::Sort>, setup: &Setup) -> Input {
        let Some(cutoff) = setup.runs.as_ref().and_then(|runs| runs.cutoff.clone()) else {
            return input;
        };
        Input::of(Box::new(Self {
            plan: plan.clone(),
            cutoff,
            input,
            open: Batch::default(),
            memory: None,
        }))
    }
}

impl Operator for WholeGroups {
    fn next<'a>(&'a mut self, cx: &'a mut Context, _: usize) -> Next<'a> {
        Box::pin(async move {
            let batch = self.input.next(cx, BATCH_ROWS).await?;
            let mut rows = std::mem::take(&mut self.open);
            batch.iter().for_each(|batch| rows.append(batch));
            if rows.len == 0 {
                return Ok(None);
            }
            let keys = key_columns(&self.plan.keys[..self.plan.presorted], 0, &rows);
            let starts = Keys::new(&keys, rows.len)?.changes(None);
            let run_at = |row: u32| keys[0].column.int(row as usize) as u32;
            let stopped: HashSet<u32> = self.cutoff.stopped().iter().copied().collect();
            let mut kept = Vec::with_capacity(rows.len);
            for (at, &start) in starts.iter().enumerate() {
                let (run, end) = (run_at(start), starts.get(at + 1).copied());
                if end.is_none() && batch.is_some() {
                    self.open = rows.slice(start as usize..rows.len);
                } else if !stopped.contains(&run) || end.is_some_and(|end| run_at(end) == run) {
                    kept.extend(start..end.unwrap_or(rows.len as u32));
                }
            }
            if self.open.size() > BATCHES_MAX * cx.batch_bytes() {
                return Err(too_large());
            }
            self.memory = cx.hold(self.open.size())?;
            Ok(Some(rows.gather(&kept)))
        })
    }
}

/// The run of each row.
pub(super) fn numbers(batch: &Batch) -> Vec<u32> {
    let column = batch.column(RUN_SLOT);
    (0..batch.len).map(|row| column.int(row) as u32).collect()
}

fn numbered(mut batch: Batch, numbers: &[u32]) -> Batch {
    let numbers = numbers.iter().copied().map(i64::from).collect();
    batch.set(
        RUN_SLOT,
        Column::of_ints(Unit::Int, numbers, Vec::new()).into(),
    );
    batch
}

fn too_large() -> Error {
    Error::new(
        code::OUT_OF_MEMORY,
        "the runs of a subquery do not fit in memory together",
    )
}

/// Starts a step that works differently for many runs, or else prepares `setup` for the usual operator.
pub(super) fn start(setup: &mut Setup) -> Option<Box<dyn Operator>> {
    let runs = setup.runs.as_mut()?;
    let by_run = |keys: &[Key]| [&[Key::new(Expr::column(RUN_SLOT), Type::INT8)], keys].concat();
    match (&setup.node.step, &runs.cutoff) {
        (Step::Sort(plan), Some(cutoff)) if plan.presorted > 0 => {
            let (keys, stopped) = (2 * cutoff.keys + TIED_KEYS, cutoff.stopped.clone());
            Arc::make_mut(runs).cutoff = Some(Arc::new(Cutoff { keys, stopped }));
        }
        (Step::Sort(_) | Step::Aggregate(_), _) => Arc::make_mut(runs).cutoff = None,
        _ => {}
    }
    setup.node.step = match &setup.node.step {
        Step::Seed => return Some(Box::new(sources::Seed(Some(runs.rows.clone())))),
        Step::Scan(_) => {
            let join = plan::NestedLoop {
                outer: Step::Seed.into(),
                inner: setup.node.clone(),
                kind: JoinKind::Inner,
                fallback: None,
            };
            let cutoff = runs.cutoff.clone();
            return Some(loops::NestedLoop::start(&Arc::new(join), setup.clone()).cut_off(cutoff));
        }
        Step::Source(plan) => {
            return Some(Box::new(Source {
                plan: plan.clone(),
                runs: runs.clone(),
                setup: setup.clone(),
                input: None,
            }));
        }
        Step::Limit(plan) => {
            return Some(Box::new(Limit {
                plan: plan.clone(),
                setup: setup.clone(),
            }));
        }
        Step::Project(plan) => {
            let rows = &mut Arc::make_mut(runs).rows;
            rows.columns.retain(|column| is_carried(column.0));
            Step::Project(plan.clone())
        }
        Step::Sort(plan) => Step::Sort(Arc::new(plan::Sort {
            input: plan.input.clone(),
            keys: by_run(&plan.keys),
            presorted: 1 + plan.presorted,
            ..**plan
        })),
        Step::Unique(plan) => Step::Unique(Arc::new((plan.0.clone(), by_run(&plan.1)))),
        Step::Aggregate(plan) if !plan.keys.is_empty() => {
            Step::Aggregate(Arc::new(plan::Aggregate {
                input: plan.input.clone(),
                keys: by_run(&plan.keys),
                calls: plan.calls.clone(),
                is_sorted: plan.is_sorted,
                sets: None,
            }))
        }
        _ => return None,
    };
    None
}

/// The rows of all runs, and the positions of those of each.
pub(super) struct Results {
    pub(super) rows: Batch,
    pub(super) by_run: Vec<Vec<u32>>,
    /// The number of rows that the last [`attempt`] has added.
    pub(super) new_rows: usize,
    /// The runs by the values of their outer rows, and about the bytes of this map.
    known: (HashMap<Vec<u8>, u32>, usize),
    memory: Reservation,
}

impl Results {
    fn size(&self) -> usize {
        self.rows.size() + self.rows.len * size_of::<u32>() + self.known.1
    }

    fn append(&mut self, mut later: Self) {
        later
            .by_run
            .iter_mut()
            .flatten()
            .for_each(|row| *row += self.rows.len as u32);
        self.by_run.append(&mut later.by_run);
        self.rows.append(&later.rows);
    }
}

/// Up to `count` rows of each run, for a step that starts from these rows.
async fn collect(setup: &Setup, starts: &Batch, count: usize, cx: &mut Context) -> Result<Results> {
    let mut all = Results {
        rows: Batch::default(),
        by_run: vec![Vec::new(); starts.len],
        new_rows: 0,
        known: Default::default(),
        memory: cx.reservation(),
    };
    let (mut pending, mut keys) = (all_rows(starts.len), count);
    while count > 0 && !pending.is_empty() {
        let cutoff = (keys < BATCH_ROWS * BATCH_ROWS).then(|| {
            Arc::new(Cutoff {
                keys,
                stopped: Arc::default(),
            })
        });
        let runs = Runs {
            rows: numbered(starts.gather(&pending), &all_rows(pending.len())),
            cutoff: cutoff.clone(),
        };
        let mut input = Input::start(Setup {
            runs: Some(Arc::new(runs)),
            ..setup.clone()
        });
        pending
            .iter()
            .for_each(|run| all.by_run[*run as usize].clear());
        while let Some(batch) = input.next(cx, BATCH_ROWS).await? {
            let (owners, mut kept) = (
                pick(&pending, &numbers(&batch)),
                Vec::with_capacity(batch.len),
            );
            for (row, run) in (0..).zip(&owners) {
                let own = &mut all.by_run[*run as usize];
                if own.len() < count {
                    own.push((all.rows.len + kept.len()) as u32);
                    kept.push(row);
                }
            }
            all.rows.append(&numbered(batch, &owners).gather(&kept));
            if all.rows.size() > BATCHES_MAX * cx.batch_bytes() {
                return Err(too_large());
            }
            all.memory.grow_to(all.rows.size())?;
        }
        pending = cutoff.map_or(Vec::new(), |cutoff| pick(&pending, &cutoff.stopped()));
        pending.retain(|run| all.by_run[*run as usize].len() < count);
        keys = keys.saturating_mul(GROWTH);
    }
    Ok(all)
}

/// Runs a step once for each different row of `outer`. Returns up to `count` rows of each run, and the run of each outer row.
/// It reuses the runs of an `earlier` call for the same step while those are small.
pub(super) async fn attempt(
    setup: &Setup,
    outer: &Batch,
    count: usize,
    earlier: Option<Results>,
    cx: &mut Context,
) -> Result<Option<(Results, Vec<u32>)>> {
    if outer.gathered_max(cx) < outer.len {
        return Ok(None);
    }
    let mut earlier = earlier.filter(|it| it.size() <= cx.batch_bytes());
    let (mut known, mut bytes) = earlier
        .as_mut()
        .map(|it| std::mem::take(&mut it.known))
        .unwrap_or_default();
    let (mut firsts, mut runs) = (Vec::new(), Vec::with_capacity(outer.len));
    known.reserve(outer.len);
    for row in 0..outer.len {
        let (mut key, next) = (Vec::with_capacity(32), known.len() as u32);
        for (slot, column) in &outer.columns {
            key.extend(slot.to_le_bytes());
            write_value(&column.value(row), &mut key);
        }
        runs.push(*known.entry(key).or_insert_with_key(|key| {
            firsts.push(row as u32);
            bytes += key.capacity() + 3 * size_of::<Vec<u8>>();
            next
        }));
    }
    match Box::pin(collect(setup, &outer.gather(&firsts), count, cx)).await {
        Ok(mut results) => {
            results
                .rows
                .columns
                .retain(|column| !is_carried(column.0) && outer.get(column.0).is_none());
            let new_rows = results.rows.len;
            if let Some(mut all) = earlier {
                all.append(results);
                results = all;
            }
            (results.known, results.new_rows) = ((known, bytes), new_rows);
            Ok(results
                .memory
                .grow_to(results.size())
                .ok()
                .map(|()| (results, runs)))
        }
        // These classes of errors come from a value, which the statement may never reach.
        Err(error) if may_be_needless(&error) => {
            budget::release();
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Whether an error may come from work that running the subquery row by row would not do.
pub(super) fn may_be_needless(error: &flotilla_sql_types::Error) -> bool {
    matches!(
        &error.code[..2],
        "0A" | "21" | "22" | "23" | "3F" | "42" | "53" | "54" | "P0"
    )
}

struct Limit {
    plan: Arc<plan::Limit>,
    setup: Setup,
}

impl Operator for Limit {
    fn next<'a>(&'a mut self, cx: &'a mut Context, _: usize) -> Next<'a> {
        Box::pin(async move {
            let Some(runs) = self.setup.runs.take() else {
                return Ok(None);
            };
            let [offset, count] = rows::limits(&self.plan, &self.setup.seed, cx).await?;
            self.setup.node = self.plan.input.clone();
            let all = collect(&self.setup, &runs.rows, offset.saturating_add(count), cx).await?;
            let rows: Vec<u32> = all
                .by_run
                .iter()
                .flat_map(|own| own.iter().skip(offset))
                .copied()
                .collect();
            Ok(Some(all.rows.gather(&rows)))
        })
    }
}

/// A subquery in `FROM`. Each run starts one run of it.
struct Source {
    plan: Arc<plan::Source>,
    setup: Setup,
    runs: Arc<Runs>,
    input: Option<Input>,
}

impl Source {
    async fn start(&self, cx: &mut Context) -> Result<Input> {
        let items: Vec<Item<'_>> = self
            .plan
            .captures
            .iter()
            .map(|it| Item::from(&it.1))
            .collect();
        let (values, mut runs) = (
            project(&items, &self.runs.rows, &self.setup.seed, cx).await?,
            Runs::clone(&self.runs),
        );
        if values.len < runs.rows.len {
            return Err(too_large());
        }
        for ((id, _), (_, column)) in self.plan.captures.iter().zip(values.columns) {
            runs.rows.set(capture_slot(*id), column);
        }
        Ok(Input::start(Setup {
            node: self.plan.input.clone(),
            seed: Batch::new(1),
            needed: Slots::all(),
            runs: Some(Arc::new(runs)),
        }))
    }
}

impl Operator for Source {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let input = match self.input.take() {
                Some(input) => input,
                None => self.start(cx).await?,
            };
            let want = want.min(self.runs.rows.gathered_max(cx));
            let Some(mut batch) = self.input.insert(input).next(cx, want).await? else {
                return Ok(None);
            };
            let outer = self.runs.rows.gather(&numbers(&batch));
            batch.columns.retain(|column| !is_carried(column.0));
            batch
                .columns
                .iter_mut()
                .for_each(|column| column.0 += self.plan.base);
            // For a subquery this number only shows that there is a row.
            if let Some(slot) = self.plan.ordinality {
                batch.set(slot, outer.column(RUN_SLOT));
            }
            Ok(Some(outer.beside(batch).only(&self.setup.needed)))
        })
    }
}
