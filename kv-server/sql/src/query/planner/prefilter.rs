//! Rejects the entries of an index before their rows are fetched: by conditions on its later columns, or by intersection with another index.
//!
//! The plan is a nested loop from index-only scans to the rows. Those scans use slots beyond the `SELECT`'s own.

use std::sync::Arc;

use flotilla_sql_store::Direction;

use super::access::{Reader, Way};
use super::cost;
use super::group::hash_join;
use super::index::Intervals;
use crate::query::estimate::statistics;
use crate::query::plan::{
    Access, Estimate, Expr, JoinKind, NestedLoop, Node, Probe, Scan, Step, is_covered, key_family,
};

/// Fewer entries are not worth the additional steps.
const ENTRIES_MIN: f64 = 200.0;

impl Reader<'_> {
    /// The conditions that the entries of a secondary index decide; `None` unless they also have the primary key.
    pub(super) fn entry_conditions<'e>(
        &self,
        intervals: &Intervals<'_>,
        conditions: &[&'e Expr],
    ) -> Option<Vec<&'e Expr>> {
        let (table, base) = (&self.item.table, self.item.base);
        let index = &table.indexes[intervals.position?];
        let has = |at: usize| at < table.columns.len() && is_covered(table, index, at);
        let is_decided = |it: &&Expr| {
            it.reads_only(&|slot| slot.checked_sub(base).is_some_and(has))
                && !it.can_fail()
                && !it.may_wait()
        };
        let has_key = table.primary_key.as_ref()?.columns().all(has);
        has_key.then(|| conditions.iter().copied().filter(is_decided).collect())
    }

    fn key_columns(&self) -> Vec<usize> {
        self.item
            .table
            .primary_key
            .iter()
            .flat_map(|key| key.columns())
            .collect()
    }

    /// The first slot of the first or the second index-only scan.
    fn entry_base(&self, number: usize) -> usize {
        self.item.base + number * self.uses.len()
    }

    fn entries(&self, way: &Way<'_>, direction: Direction, number: usize) -> Option<Node> {
        let mut tests: Vec<Expr> = self
            .entry_conditions(&way.intervals, &way.filter)?
            .into_iter()
            .map(Expr::copy)
            .collect();
        let rows = (way.keys * self.estimator.share_of_all(self.item, &tests)).max(self.rows);
        let (base, mut columns) = (self.entry_base(number), self.key_columns());
        for test in &mut tests {
            test.visit_columns(&mut |slot| columns.push(slot - self.item.base));
            test.replace(&mut |part| Some(Expr::column(part.as_column()? - self.item.base + base)));
        }
        columns.sort_unstable();
        columns.dedup();
        let tests = Vec::from_iter(&tests);
        let reading = way.spans * cost::SEEK + way.keys * cost::NEXT_KEY;
        let estimate = Estimate {
            rows,
            ..self.estimate(reading, way.keys, &tests, &columns)
        };
        let scan = Scan {
            base,
            needs_key: false,
            is_index_only: true,
            ..self.scan(way.intervals.access(direction), &tests, columns)
        };
        Some(Step::Scan(Arc::new(scan)).costing(estimate))
    }

    /// The entries whose rows are also in the narrowest of the indexes that answer other conditions.
    fn intersect(&self, entries: &Node, way: &Way<'_>, all: &[Way<'_>]) -> Option<Node> {
        let is_other = |other: &&Way<'_>| {
            let Intervals { position, used, .. } = &other.intervals;
            position.is_some()
                && *position != way.intervals.position
                && !used.is_empty()
                && used.iter().all(|it| {
                    way.intervals
                        .used
                        .iter()
                        .all(|own| own.subject != it.subject)
                })
        };
        let other = all
            .iter()
            .filter(is_other)
            .min_by(|a, b| a.keys.total_cmp(&b.keys))?;
        let second = self.entries(other, Direction::Forward, 2)?;
        let share = second.estimate.rows / statistics(&self.item.table)?.rows as f64;
        let estimate = cost::hash_join(
            entries.estimate,
            second.estimate,
            0.0,
            (entries.estimate.rows * share).max(self.rows),
        );
        let equal = |at: usize| {
            let [ours, theirs] = [1, 2].map(|number| Expr::column(self.entry_base(number) + at));
            Expr::equal(key_family(self.item.table.columns[at].ty), ours, theirs)
        };
        let on: Vec<Expr> = self.key_columns().into_iter().map(equal).collect();
        let join = hash_join(
            [entries.clone(), second],
            JoinKind::Semi,
            &Vec::from_iter(&on),
            &|slot| slot >= self.entry_base(2),
        );
        Some(Step::HashJoin(Arc::new(join)).costing(estimate))
    }

    /// The variants of a way that fetch far fewer rows. They keep its order.
    pub(super) fn prefiltered<'s>(
        &self,
        way: &Way<'s>,
        direction: Direction,
        all: &[Way<'_>],
    ) -> Vec<Way<'s>> {
        let is_worth = !way.is_index_only
            && way.keys >= ENTRIES_MIN.max(2.0 * self.rows)
            && statistics(&self.item.table).is_some();
        // A comparison of rows bounds the scan instead.
        let is_split = || {
            way.filter
                .iter()
                .any(|it| way.intervals.split(it, direction).is_some())
        };
        let Some(entries) = (is_worth && !is_split())
            .then(|| self.entries(way, direction, 1))
            .flatten()
        else {
            return Vec::new();
        };
        let fetch = |outer: Node| {
            let equal = self
                .key_columns()
                .into_iter()
                .map(|at| Probe::Value(Expr::column(self.entry_base(1) + at)))
                .collect();
            let access = Access {
                index: None,
                equal,
                is_unique: true,
                range: None,
                direction: Direction::Forward,
            };
            let total = self.key_cost(&way.intervals, 1.0, false) + cost::evaluations(&way.filter);
            let inner = Step::Scan(Arc::new(self.scan(
                access,
                &way.filter,
                way.columns.clone(),
            )));
            let inner = inner.costing(Estimate {
                rows: 1.0,
                startup: cost::SEEK,
                total,
                ..way.estimate
            });
            let estimate = cost::nested_loop(outer.estimate, &inner, JoinKind::Inner, self.rows);
            let join = NestedLoop {
                outer,
                inner,
                kind: JoinKind::Inner,
                fallback: None,
            };
            Way {
                estimate,
                prefiltered: Some(Step::NestedLoop(Arc::new(join))),
                ..way.clone()
            }
        };
        let variants = self
            .intersect(&entries, way, all)
            .into_iter()
            .chain([entries]);
        variants
            .filter(|it| 2.0 * it.estimate.rows <= way.keys)
            .map(fetch)
            .collect()
    }
}
