//! Chooses how to read one table: all of it, intervals of one index, or a union of several indexes.

use std::sync::Arc;

use flotilla_sql_store::Direction;

use super::group::{Candidate, Goal, conjunction};
use super::index::{Intervals, width};
use super::{ALL, append, cost};
use crate::query::estimate::{Estimator, Restriction, restrictions, statistics, table_rows};
use crate::query::logical::TableItem;
use crate::query::plan::{Access, Estimate, Expr, Node, Op, Scan, Step, is_covered};
use crate::query::rewrite::normalize;

/// A small table may have grown since it was analyzed, so reading all of it costs at least this many rows.
const SCANNED_ROWS_MIN: f64 = 100.0;
/// A smaller table is not read through a whole index just because that is narrower.
const COVERED_ROWS_MIN: i64 = 1000;
const DEFAULT_ROW_BYTES: f64 = 100.0;
/// The rows that pass a filter may all come late. So this share of the rejected rows is assumed to precede them.
const LATE_SHARE: f64 = 0.002;
const UNION_PARTS_MAX: usize = 256;
/// A comparison of rows gets two scans if this many rows share a value of its first column.
const SPLIT_ROWS_MIN: f64 = 50.0;

/// A table, and the conditions on it. These may also read the seed.
pub(super) struct Reader<'r> {
    pub(super) estimator: &'r Estimator<'r>,
    /// For each slot, the number of references to it.
    pub(super) uses: &'r [usize],
    pub(super) item: &'r TableItem,
    pub(super) conditions: &'r [&'r Expr],
    restrictions: Vec<Restriction<'r>>,
    pub(super) rows: f64,
}

/// One way to read the table.
#[derive(Clone)]
pub(super) struct Way<'r> {
    pub(super) intervals: Intervals<'r>,
    pub(super) spans: f64,
    pub(super) keys: f64,
    /// The conditions that the scan must still test.
    pub(super) filter: Vec<&'r Expr>,
    pub(super) columns: Vec<usize>,
    pub(super) is_index_only: bool,
    pub(super) estimate: Estimate,
    /// The plan, if it rejects entries before it fetches their rows.
    pub(super) prefiltered: Option<Step>,
}

impl<'r> Reader<'r> {
    /// It estimates the rows that satisfy the conditions, unless the caller knows them.
    pub(super) fn new(
        estimator: &'r Estimator<'r>,
        uses: &'r [usize],
        item: &'r TableItem,
        conditions: &'r [&'r Expr],
        rows: Option<f64>,
    ) -> Self {
        let restrictions = restrictions(item, conditions, estimator.facts);
        let rows = rows.unwrap_or_else(|| estimator.filtered_rows(item, conditions, &restrictions));
        Self {
            estimator,
            uses,
            item,
            conditions,
            restrictions,
            rows,
        }
    }

    /// The cheapest scan for all rows, and the best one for the goal if there is any.
    pub(super) fn plan(&self, goal: Goal<'_>) -> (Candidate, Option<Candidate>) {
        let primary = Intervals::new(
            self.item,
            None,
            &self.restrictions,
            usize::MAX,
            self.estimator.facts,
        );
        if primary.is_one_row() {
            return (self.candidate(self.way(primary), goal), None);
        }
        if let Some(candidate) = self.by_addresses() {
            return (candidate, None);
        }
        let mut all = self.intervals(&self.restrictions, self.conditions);
        if let Some(at) = all.iter().position(Intervals::is_one_row) {
            return (self.candidate(self.way(all.swap_remove(at)), goal), None);
        }
        all.retain(|it| self.may_help(it) || it.order(goal.keys).0 > 0);
        let mut ways: Vec<Way<'_>> = all.into_iter().map(|it| self.way(it)).collect();
        for at in 0..ways.len() {
            let direction = ways[at].intervals.order(goal.keys).1;
            let variants = self.prefiltered(&ways[at], direction, &ways);
            ways.extend(variants);
        }
        let cheapest =
            least(&ways, &|way| Some(way.estimate.total)).expect("a table can be scanned");
        let best = least(&ways, &|way| {
            let sorted = way.intervals.order(goal.keys).0;
            goal.accepts(sorted)
                .then(|| goal.cost(self.in_order(way, goal), sorted, self.estimator))
        });
        let mut ways: Vec<_> = ways.into_iter().map(Some).collect();
        let mut take = |at: usize| ways[at].take().map(|way| self.candidate(way, goal));
        let (mut cheapest, mut best) = (
            take(cheapest).expect("it is taken first"),
            best.and_then(take),
        );
        for condition in self.conditions {
            if let Some(node) = self.union(condition, cheapest.node.estimate.total) {
                best = best.or(Some(std::mem::replace(
                    &mut cheapest,
                    Candidate { node, sorted: 0 },
                )));
            }
        }
        if let Some(found) = self.inverted(goal) {
            let merit = |it: &Candidate| {
                goal.accepts(it.sorted)
                    .then(|| goal.cost(it.node.estimate, it.sorted, self.estimator))
            };
            let other = match found.node.estimate.total < cheapest.node.estimate.total {
                true => std::mem::replace(&mut cheapest, found),
                false => found,
            };
            if merit(&other).is_some_and(|cost| {
                best.as_ref()
                    .and_then(merit)
                    .is_none_or(|known| cost < known)
            }) {
                best = Some(other);
            }
        }
        (cheapest, best)
    }

    fn predicate(&self, position: Option<usize>) -> &'r [Expr] {
        position
            .and_then(|at| self.item.indexes.get(at))
            .map_or(&[], |index| &index.predicate)
    }

    /// Whether an index has all rows that satisfy the conditions.
    pub(super) fn has_rows_for(&self, position: Option<usize>, conditions: &[&Expr]) -> bool {
        let is_implied = |part: &Expr| {
            conditions.iter().any(|it| it.implies(part))
                || conditions.iter().any(|it| self.implies_now(it, part))
        };
        let avoided = &self.estimator.facts.settings().avoided_storages;
        let index = position.map(|at| &self.item.table.indexes[at]);
        index.is_none_or(|index| !index.is_filling && !avoided.contains(&index.storage))
            && self.predicate(position).iter().all(is_implied)
    }

    /// The intervals in each index that has all rows which satisfy the conditions. A long list can cost more than it saves.
    pub(super) fn intervals<'s>(
        &'s self,
        found: &'s [Restriction<'s>],
        conditions: &[&Expr],
    ) -> Vec<Intervals<'s>> {
        let (indexes, mut all) = (&self.item.table.indexes, Vec::new());
        for position in [None].into_iter().chain((0..indexes.len()).map(Some)) {
            if position.is_some_and(|at| indexes[at].is_inverted())
                || !self.has_rows_for(position, conditions)
            {
                continue;
            }
            let mut lists_max = Some(usize::MAX);
            while let Some(lists) = lists_max {
                let intervals =
                    Intervals::new(self.item, position, found, lists, self.estimator.facts);
                lists_max = intervals.lists().count().checked_sub(1);
                all.push(intervals);
            }
        }
        all
    }

    /// Whether a condition implies a predicate in normal form, given the values of its parameters.
    fn implies_now(&self, condition: &Expr, predicate: &Expr) -> bool {
        let (Expr::Apply(op @ (Op::Compare(..) | Op::Quantified(..)), _), [subject, value]) =
            (condition, condition.operands())
        else {
            return false;
        };
        predicate.any(&mut |part| part == subject)
            && self.estimator.facts.pin(value).is_some_and(|value| {
                let known = Expr::Apply(op.clone(), vec![subject.clone(), Expr::Constant(value)]);
                normalize(known, false, &|_| None).implies(predicate)
            })
    }

    /// Whether intervals are worth an estimate, apart from their order.
    fn may_help(&self, intervals: &Intervals<'_>) -> bool {
        let is_large = statistics(&self.item.table).is_some_and(|it| it.rows >= COVERED_ROWS_MIN);
        intervals.position.is_none()
            || !intervals.used.is_empty()
            || !self.predicate(intervals.position).is_empty()
            || (is_large && self.covers(intervals, &self.columns(&[])))
            || (is_large
                && self
                    .entry_conditions(intervals, self.conditions)
                    .is_some_and(|all| !all.is_empty()))
    }

    fn needs_key(&self) -> bool {
        self.uses[self.item.slots().end - 1] > 0
    }

    fn covers(&self, intervals: &Intervals<'_>, columns: &[usize]) -> bool {
        let index = intervals.index().filter(|_| {
            intervals.position.is_some() && !self.needs_key() && !self.item.table.is_system()
        });
        index.is_some_and(|index| {
            columns
                .iter()
                .all(|at| is_covered(&self.item.table, index, *at))
        })
    }

    /// The columns that something other than these conditions reads.
    pub(super) fn columns(&self, ensured: &[&Expr]) -> Vec<usize> {
        let is_read = |at: &usize| {
            let (slot, mut saved) = (self.item.base + at, 0);
            for condition in ensured {
                condition.visit_columns(&mut |read| saved += usize::from(read == slot));
            }
            self.uses[slot] > saved
        };
        (0..self.item.table.columns.len()).filter(is_read).collect()
    }

    /// The numbers of spans and of keys.
    pub(super) fn size(&self, intervals: &Intervals<'_>) -> (f64, f64) {
        let spans = intervals
            .lists()
            .map(|it| self.estimator.length(it))
            .product::<f64>()
            .max(1.0);
        if intervals.is_unique() {
            return (spans, spans);
        }
        let (rows, predicate) = (
            table_rows(&self.item.table),
            self.predicate(intervals.position),
        );
        if intervals.used.is_empty() && predicate.is_empty() {
            return (spans, rows.max(SCANNED_ROWS_MIN));
        }
        let share = self.estimator.joint_share(self.item, &intervals.used, &[]);
        let partial = self.estimator.share_of_all(self.item, predicate);
        let overlaps = predicate
            .iter()
            .any(|it| it.any(&mut |part| intervals.used.iter().any(|it| it.subject == part)));
        (
            spans,
            rows * if overlaps {
                share.min(partial)
            } else {
                share * partial
            },
        )
    }

    /// The cost of finding the row of one of this many entries.
    fn fetch_cost(&self, intervals: &Intervals<'_>, keys: f64) -> f64 {
        if statistics(&self.item.table).is_none_or(|it| it.rows <= cost::CACHED_ROWS_MAX) {
            return cost::SEEK;
        }
        let first = intervals
            .index()
            .and_then(|index| index.parts[0].column())
            .filter(|_| keys > 2.0);
        match first.and_then(|at| self.estimator.is_clustered(self.item, at)) {
            Some(true) => cost::NEAR_FETCH,
            _ => cost::FAR_FETCH,
        }
    }

    /// The cost of one of this many keys, with its row.
    pub(super) fn key_cost(
        &self,
        intervals: &Intervals<'_>,
        keys: f64,
        is_index_only: bool,
    ) -> f64 {
        let known = statistics(&self.item.table)
            .map(|it| f64::from(it.row_bytes))
            .filter(|bytes| *bytes > 0.0);
        let row = known.unwrap_or(DEFAULT_ROW_BYTES) * cost::ROW_BYTE;
        cost::NEXT_KEY
            + match intervals.position {
                None => row,
                Some(_) if is_index_only => 0.0,
                Some(_) => self.fetch_cost(intervals, keys) + row,
            }
    }

    pub(super) fn estimate(
        &self,
        reading: f64,
        keys: f64,
        filter: &[&Expr],
        columns: &[usize],
    ) -> Estimate {
        let mut total = reading + self.rows * cost::COLUMN * columns.len() as f64;
        for condition in filter {
            // Subqueries run last, on the rows that have passed the rest.
            let rows = if condition.has_correlated_subquery() {
                keys.min(3.0 * self.rows)
            } else {
                keys
            };
            total += rows * cost::evaluation(condition);
        }

        let estimate = Estimate {
            rows: self.rows,
            width: width(&self.item.table, columns),
            startup: cost::SEEK,
            total,
        };
        estimate.blocked(if filter.is_empty() {
            0.0
        } else {
            LATE_SHARE * (1.0 - self.rows / keys).max(0.0)
        })
    }

    fn way<'s>(&'s self, intervals: Intervals<'s>) -> Way<'s> {
        let predicate = self.predicate(intervals.position);
        let (ensured, filter): (Vec<&Expr>, Vec<&Expr>) = self
            .conditions
            .iter()
            .partition(|it| intervals.ensures(it) || predicate.contains(it));
        let columns = self.columns(&ensured);
        let is_index_only = self.covers(&intervals, &columns);
        let (spans, keys) = self.size(&intervals);
        let keys = if filter.is_empty() && !intervals.used.is_empty() {
            self.rows
        } else {
            keys.max(self.rows)
        };
        let reading = spans * cost::SEEK + keys * self.key_cost(&intervals, keys, is_index_only);
        let mut estimate = self.estimate(reading, keys, &filter, &columns);
        if intervals.position.is_none()
            && intervals.used.is_empty()
            && self.estimator.facts.settings().avoids_scans
        {
            estimate = estimate.delayed(cost::DISABLED);
        }
        Way {
            intervals,
            filter,
            spans,
            keys,
            prefiltered: None,
            columns,
            is_index_only,
            estimate,
        }
    }

    /// The estimate, corrected by where in the scan's order the sample has its first passing row.
    fn in_order(&self, way: &Way<'_>, goal: Goal<'_>) -> Estimate {
        let (intervals, mut barren) = (&way.intervals, None);
        if goal.rows != ALL
            && intervals.used.iter().all(|it| it.test.operand().is_none())
            && self.predicate(intervals.position).is_empty()
            && !way.filter.is_empty()
            && let Some(column) = intervals
                .index()
                .and_then(|index| index.parts[0].column().zip(Some(index.parts[0].order)))
        {
            let is_descending =
                column.1.is_descending != (intervals.order(goal.keys).1 == Direction::Backward);
            let subject = Expr::column(self.item.base + column.0);
            barren =
                self.estimator
                    .barren_share(self.item, &self.restrictions, &subject, is_descending);
        }
        // The rows that fail a condition on the index's first column are neighbours, and may come first.
        if barren.is_none()
            && goal.length == 0
            && intervals.position.is_some()
            && intervals.used.is_empty()
            && let Some(first) = intervals.index().and_then(|index| index.parts[0].column())
            && way
                .filter
                .iter()
                .any(|it| it.reads_only(&|slot| slot == self.item.base + first))
        {
            barren = Some((1.0 - self.rows / way.keys).max(0.0) / 2.0);
        }
        way.estimate.blocked(barren.unwrap_or(0.0))
    }

    pub(super) fn scan(&self, access: Access, filter: &[&Expr], columns: Vec<usize>) -> Scan {
        Scan {
            table: self.item.table.clone(),
            alias: self.item.alias.clone(),
            base: self.item.base,
            columns,
            needs_key: self.needs_key(),
            access,
            union: Vec::new(),
            inverted: None,
            is_index_only: false,
            filter: conjunction(filter),
        }
    }

    fn candidate(&self, way: Way<'_>, goal: Goal<'_>) -> Candidate {
        let (sorted, direction) = way.intervals.order(goal.keys);
        let estimate = if goal.accepts(sorted) {
            self.in_order(&way, goal)
        } else {
            way.estimate
        };
        if let Some(step) = way.prefiltered {
            return Candidate {
                node: step.costing(estimate),
                sorted,
            };
        }
        let node = |access, filter, columns, is_index_only| {
            Step::Scan(Arc::new(Scan {
                is_index_only,
                ..self.scan(access, filter, columns)
            }))
            .costing(estimate)
        };
        let split = way
            .filter
            .iter()
            .find_map(|it| way.intervals.split(it, direction));
        let node = match split.filter(|it| {
            table_rows(&self.item.table) >= SPLIT_ROWS_MIN * self.estimator.distinct(it.0)
        }) {
            Some((_, parts)) => {
                let columns = self.columns(&[]);
                let is_index_only = self.covers(&way.intervals, &columns);
                let parts = parts
                    .map(|access| node(access, self.conditions, columns.clone(), is_index_only));
                append(parts.into()).step.costing(estimate)
            }
            None => node(
                way.intervals.access(direction),
                &way.filter,
                way.columns,
                way.is_index_only,
            ),
        };
        Candidate { node, sorted }
    }

    /// Reads each branch of an `OR` through an index, if that costs less than `cost_max`.
    fn union(&self, condition: &'r Expr, cost_max: f64) -> Option<Node> {
        let Expr::Apply(Op::Or, branches) = condition else {
            return None;
        };
        if branches.len() > UNION_PARTS_MAX || self.conditions.len() > UNION_PARTS_MAX {
            return None;
        }
        let (mut parts, mut reading, mut keys) = (Vec::new(), 0.0, 0.0);
        for branch in branches {
            let mut conditions = Vec::from_iter(branch.conjuncts());
            let mut found = restrictions(self.item, &conditions, self.estimator.facts);
            found.extend(
                self.restrictions
                    .iter()
                    .filter(|it| !std::ptr::eq(it.condition, condition))
                    .cloned(),
            );
            conditions.extend(self.conditions);
            let all = self.intervals(&found, &conditions);
            let costs = all.iter().map(|intervals| {
                let (spans, keys) = self.size(intervals);
                (
                    intervals,
                    keys,
                    (spans + 1.0) * cost::SEEK
                        + keys * self.key_cost(intervals, keys, false).max(cost::SEEK),
                )
            });
            let best = costs
                .min_by(|a, b| a.2.total_cmp(&b.2))
                .filter(|best| reading + best.2 < cost_max)?;
            parts.push(best.0.access(Direction::Forward));
            (keys, reading) = (keys + best.1, reading + best.2);
        }
        let columns = self.columns(&[]);
        let estimate = self
            .estimate(reading, keys, self.conditions, &columns)
            .blocked(cost::NEXT_KEY / cost::SEEK);
        let first = self.scan(parts.remove(0), self.conditions, columns);
        (estimate.total < cost_max).then(|| {
            Step::Scan(Arc::new(Scan {
                union: parts,
                ..first
            }))
            .costing(estimate)
        })
    }
}

/// The position of the first way with the least cost.
fn least(ways: &[Way<'_>], cost_of: &dyn Fn(&Way<'_>) -> Option<f64>) -> Option<usize> {
    let costs = ways
        .iter()
        .enumerate()
        .filter_map(|(at, way)| Some((at, cost_of(way)?)));
    costs.min_by(|a, b| a.1.total_cmp(&b.1)).map(|it| it.0)
}
