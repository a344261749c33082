//! Operators with one input: projection, filter, sort, duplicate removal and limit.

use std::sync::Arc;

use flotilla_sql_types::{Error, Result, code};

use super::columns::{BATCH_ROWS, Batch, FirstRows, KEY_SLOT, Keys, Sorter, TEMPORARY_SLOTS};
use super::input::{Adjacent, Input, Next, Operator, Setup, key_columns};
use super::project::{conjuncts, filter, project, scalar};
use super::runs::WholeGroups;
use super::{actual, count_removed, reads};
use crate::query::plan::{self, Expr, Key, Node, Step};
use crate::txn::Context;

/// Runs a projection, or computes the keys and arguments of another operator.
pub(super) struct Compute {
    setup: Setup,
    input: Input,
    is_inner: bool,
    /// The number of rows whose results are expected to fill a batch.
    rows_max: usize,
}

impl Compute {
    pub(super) fn new(setup: Setup, input: Input, is_inner: bool) -> Self {
        Self {
            setup,
            input,
            is_inner,
            rows_max: BATCH_ROWS,
        }
    }

    async fn compute(&mut self, batch: Batch, cx: &mut Context) -> Result<Option<Batch>> {
        let Setup {
            node,
            seed,
            needed,
            runs,
        } = &self.setup;
        let mut results = project(
            &reads::computed(&node.step, self.is_inner),
            &batch,
            seed,
            cx,
        )
        .await?;
        self.input.unread(batch.len - results.len, cx);
        self.rows_max = cx.batch_bytes() * results.len / results.size().max(1);
        for (slot, _) in &mut results.columns {
            *slot = match &node.step {
                Step::Project(_) => break,
                Step::Compute(plan) => plan.1[*slot].0,
                _ => TEMPORARY_SLOTS + *slot,
            };
        }
        Ok(Some(match node.step {
            Step::Project(_) if runs.is_none() => results,
            _ => batch.only(needed).slice(0..results.len).beside(results),
        }))
    }

    pub(super) fn start(input: &Node, setup: Setup) -> Box<Self> {
        let input = setup.input(input);
        Box::new(Self::new(setup, input, false))
    }
}

impl Operator for Compute {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let Some(batch) = self.input.next(cx, want.min(self.rows_max)).await? else {
                return Ok(None);
            };
            self.compute(batch, cx).await
        })
    }

    fn limit(&mut self, rows: usize) {
        self.input.limit(rows);
    }
}

pub(super) struct Filter {
    plan: Arc<(Node, Expr)>,
    input: Input,
    setup: Setup,
}

impl Filter {
    pub(super) fn start(plan: &Arc<(Node, Expr)>, setup: Setup) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            input: setup.input(&plan.0),
            setup,
        })
    }
}

impl Operator for Filter {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let ahead = self.input.ahead(want, cx);
            let Some(batch) = self.input.next(cx, ahead).await? else {
                return Ok(None);
            };
            let (rows, done) = filter(
                conjuncts(Some(&self.plan.1)),
                &batch,
                &self.setup.seed,
                want,
                cx,
            )
            .await?;
            self.input.unread(batch.len - done, cx);
            count_removed(cx, &self.setup.node, done - rows.len());
            Ok(Some(batch.only(&self.setup.needed).gather(&rows)))
        })
    }
}

/// Sorts all rows, or a few groups at a time if the first keys are in order. Under a limit it holds about twice as many rows as the limit.
pub(super) struct Sort {
    plan: Arc<plan::Sort>,
    input: Input,
    setup: Setup,
    groups: Adjacent,
    rows_max: usize,
    sorted: Option<Sorter>,
}

impl Sort {
    pub(super) fn start(plan: &Arc<plan::Sort>, setup: Setup) -> Box<Self> {
        let input = setup
            .input(&plan.input)
            .for_unordered_window(plan.feeds_window && plan.presorted == 0);
        let input = WholeGroups::of(setup.computing(input, false), plan, &setup);
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            groups: Adjacent::default(),
            rows_max: usize::MAX,
            sorted: None,
        })
    }
}

impl Operator for Sort {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            if let Some(sorter) = &mut self.sorted
                && let Some(batch) = sorter.take(cx)?
            {
                return Ok(Some(batch.without(KEY_SLOT)));
            }
            let (keys, presorted) = (&self.plan.keys, self.plan.presorted);
            let sorter = self.sorted.insert(Sorter::new(cx));
            sorter.rows_max = self.rows_max;
            sorter.shuffles_ties = self.plan.feeds_window && presorted == 0;
            while let Some(batch) = match presorted {
                0 => self.input.next(cx, BATCH_ROWS).await?,
                _ => self
                    .groups
                    .next(&mut self.input, &keys[..presorted], want + 1, cx)
                    .await?
                    .map(|it| it.0),
            } {
                sorter.push(
                    &key_columns(keys, 0, &batch),
                    batch.only(&self.setup.needed),
                    cx,
                )?;
                if presorted > 0 && !self.groups.is_open() {
                    break;
                }
            }
            let first = sorter.take(cx)?;
            if let Some(actual) = actual(cx, self.setup.node.id()) {
                actual.sort = actual.sort.max(Some(sorter.usage()));
            }
            Ok(first.map(|batch| batch.without(KEY_SLOT)))
        })
    }

    fn limit(&mut self, rows: usize) {
        self.rows_max = rows;
    }
}

pub(super) struct Unique {
    plan: Arc<(Node, Vec<Key>)>,
    input: Input,
    setup: Setup,
    first: FirstRows,
    /// Set if the input is sorted by the keys, and so needs no hash table.
    is_sorted: bool,
    last: Option<Keys>,
}

impl Unique {
    pub(super) fn start(plan: &Arc<(Node, Vec<Key>)>, setup: Setup) -> Box<Self> {
        let covers = |a: &[Key], b: &[Key]| a.iter().all(|a| b.iter().any(|b| a.expr == b.expr));
        let is_sorted = matches!(&plan.0.step, Step::Sort(sort)
            if sort.keys.get(..plan.1.len()).is_some_and(|first| covers(first, &plan.1) && covers(&plan.1, first)));
        let input = setup.computing(setup.input(&plan.0), false);
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            first: FirstRows::default(),
            is_sorted,
            last: None,
        })
    }
}

impl Operator for Unique {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let ahead = self.input.ahead(want, cx);
            let Some(batch) = self.input.next(cx, ahead).await? else {
                return self.first.rest(cx);
            };
            let (keys, batch) = (
                key_columns(&self.plan.1, 0, &batch),
                batch.only(&self.setup.needed),
            );
            if !self.is_sorted {
                return self.first.offer(keys, &batch, cx).map(Some);
            }
            let before = self.last.take();
            Ok(Some(
                batch.gather(
                    &self
                        .last
                        .insert(Keys::new(&keys, batch.len)?)
                        .changes(before.as_ref()),
                ),
            ))
        })
    }
}

/// The offset and the count.
pub(super) async fn limits(
    plan: &plan::Limit,
    seed: &Batch,
    cx: &mut Context,
) -> Result<[usize; 2]> {
    let clauses = [
        (
            &plan.offset,
            "OFFSET",
            code::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
        ),
        (
            &plan.count,
            "LIMIT",
            code::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
        ),
    ];
    let mut numbers = [0, usize::MAX];
    for (at, (expr, clause, code)) in clauses.into_iter().enumerate() {
        if let Some(expr) = expr
            && let Some(number) = scalar(expr, seed, cx).await?.as_int()
        {
            numbers[at] = number
                .try_into()
                .map_err(|_| Error::new(code, format!("{clause} must not be negative")))?;
        }
    }
    Ok(numbers)
}

pub(super) struct Limit {
    plan: Arc<plan::Limit>,
    input: Input,
    setup: Setup,
    /// How many rows may still be returned, once the offset has been skipped.
    left: Option<usize>,
    /// The keys of the last batch, while ties may follow.
    last: Option<Keys>,
}

impl Limit {
    pub(super) fn start(plan: &Arc<plan::Limit>, setup: Setup) -> Box<Self> {
        let input = setup.computing(setup.input(&plan.input), false);
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            left: None,
            last: None,
        })
    }

    /// Skips the offset, and returns the count.
    async fn skip(&mut self, cx: &mut Context) -> Result<usize> {
        let [mut offset, count] = limits(&self.plan, &self.setup.seed, cx).await?;
        if self.plan.ties.is_empty() {
            self.input.limit(count.saturating_add(offset));
        }
        self.input.offset(offset);
        while offset > 0
            && count > 0
            && let Some(batch) = self.input.next(cx, offset).await?
        {
            offset -= batch.len;
        }
        Ok(count)
    }
}

impl Operator for Limit {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let left = match self.left {
                Some(left) => left,
                None => self.skip(cx).await?,
            };
            if left == 0 && self.last.is_none() {
                return Ok(None);
            }
            // Ties come one by one.
            let Some(batch) = self.input.next(cx, want.min(left).max(1)).await? else {
                return Ok(None);
            };
            self.left = Some(left.saturating_sub(batch.len));
            if !self.plan.ties.is_empty() {
                let keys = Keys::new(&key_columns(&self.plan.ties, 0, &batch), batch.len)?;
                if left == 0 && !keys.changes(self.last.as_ref()).is_empty() {
                    return Ok(None);
                }
                self.last = Some(keys);
            }
            Ok(Some(batch.only(&self.setup.needed)))
        })
    }
}
