//! Estimates of how many rows satisfy a condition, and of how many values an expression has.
//!
//! Conditions on one table are evaluated on its sample. Joins and groups are estimated from the numbers of distinct values. The defaults for
//! a table without statistics favour its indexes, because it may be large.

mod bounds;
mod facts;
mod restriction;
mod selection;
mod table;
mod terms;

use std::collections::BTreeMap;

use flotilla_sql_types::{Type, Value};

use super::logical::{Group, Item, TableItem};
use super::plan::{Comparison, Expr, Key, Op};
use crate::schema::{Statistics, Table};
pub(crate) use facts::{Facts, Premises};
pub(super) use restriction::{Restriction, Test, restrictions};
pub(super) use terms::term_test;

const DEFAULT_ROWS: f64 = 10_000.0;
/// The rows of the system tables that do not grow with the number of tables.
const SMALL_ROWS: f64 = 4.0;
const DEFAULT_DISTINCT: f64 = 200.0;
const INDEXED_DISTINCT: f64 = 1_000.0;
/// A query tends to ask for the rare value of a flag.
const FLAG_DISTINCT: f64 = 10.0;
const NULL_SHARE: f64 = 0.05;
/// For `<` or `>`. Samples can only lower it, because two such conditions often form a narrow band.
const ORDERED_SHARE: f64 = 1.0 / 3.0;
/// New rows often lie beyond all sampled values.
const ORDERED_SHARE_MIN: f64 = 0.01;
/// For a pattern, or another function that returns a boolean.
const MATCH_SHARE: f64 = 0.05;

/// An empty table is probably about to be filled.
pub(super) fn statistics(table: &Table) -> Option<&Statistics> {
    table.statistics.as_ref().filter(|it| it.rows > 0)
}

pub(super) fn table_rows(table: &Table) -> f64 {
    let is_small = table.is_system()
        && matches!(
            &*table.name,
            "pg_namespace" | "pg_am" | "pg_collation" | "pg_roles" | "pg_database"
        );
    statistics(table).map_or(if is_small { SMALL_ROWS } else { DEFAULT_ROWS }, |it| {
        it.rows as f64
    })
}

fn stored_distinct(item: &TableItem, expr: &Expr) -> Option<f64> {
    let count = statistics(&item.table)?
        .distinct
        .get(item.column(expr)?.0)?;
    Some((*count as f64).max(1.0))
}

/// Estimates for the expressions of one `SELECT`.
pub(super) struct Estimator<'a> {
    pub(super) facts: &'a Facts<'a>,
    group: &'a Group,
    /// By slot, the distinct values in the subqueries that have been planned.
    pub(super) derived: BTreeMap<usize, f64>,
}

impl<'a> Estimator<'a> {
    pub(super) fn new(facts: &'a Facts<'a>, group: &'a Group) -> Self {
        Self {
            facts,
            group,
            derived: BTreeMap::new(),
        }
    }

    /// The only table that an expression reads.
    pub(super) fn table_of(&self, expr: &Expr) -> Option<&'a TableItem> {
        let mut found = None;
        self.group.any_leaf(&mut |leaf| {
            if let Item::Table(item) = leaf
                && expr.reads_only(&|slot| item.slots().contains(&slot))
            {
                found = Some(item);
            }
            found.is_some()
        });
        found
    }

    /// The number of values of an expression, before any condition.
    pub(super) fn distinct(&self, expr: &Expr) -> f64 {
        let Some(item) = self.table_of(expr) else {
            return match expr {
                Expr::Column(slot, _) => {
                    self.derived.get(slot).copied().unwrap_or(DEFAULT_DISTINCT)
                }
                _ => self.computed_distinct(expr),
            };
        };
        let rows = table_rows(&item.table);
        let assumed = || match item.column(expr) {
            None if expr.as_column() == Some(item.slots().end - 1) => rows,
            _ if item.has_unique_key(&|slot, _| expr.as_column() == Some(slot)) => rows,
            Some((_, column))
                if item.table.is_system()
                    && (column.name.ends_with("namespace") || column.ty == Type::CHAR) =>
            {
                SMALL_ROWS
            }
            Some((_, column)) if item.table.is_system() && column.ty == Type::NAME => rows,
            Some((_, column)) if column.ty == Type::BOOL => FLAG_DISTINCT,
            _ if statistics(&item.table).is_none() && item.is_indexed(expr) => INDEXED_DISTINCT,
            Some(_) => DEFAULT_DISTINCT,
            None => self.computed_distinct(expr),
        };
        stored_distinct(item, expr)
            .unwrap_or_else(assumed)
            .min(rows)
    }

    fn computed_distinct(&self, expr: &Expr) -> f64 {
        match expr {
            Expr::Apply(Op::Compare(..) | Op::And | Op::Or | Op::Not | Op::IsNull, _) => 2.0,
            _ => expr
                .operands()
                .iter()
                .map(|it| self.distinct(it))
                .fold(1.0, f64::max),
        }
    }

    /// The number of groups among this many rows.
    pub(super) fn groups(&self, keys: &[Key], rows: f64) -> f64 {
        let mut by_table = BTreeMap::new();
        for key in keys {
            let item = self.table_of(&key.expr);
            let count = by_table
                .entry(item.map_or(usize::MAX, |it| it.base))
                .or_insert(1.0);
            *count = f64::min(
                *count * self.distinct(&key.expr),
                item.map_or(rows, |it| table_rows(&it.table)),
            );
        }
        by_table.values().product::<f64>().min(rows).max(1.0)
    }

    /// The share of rows in which an expression is not null.
    fn present(&self, expr: &Expr) -> f64 {
        let item = self
            .table_of(expr)
            .filter(|item| item.column(expr).is_some_and(|it| !it.1.is_not_null));
        let column = item.and_then(|item| self.distribution(item, expr));
        column.map_or(1.0, |it| it.present.max(1) as f64 / it.len() as f64)
    }

    /// The share of pairs in which two skewed columns of different tables have the same common value.
    fn common_pairs(&self, a: &Expr, b: &Expr) -> Option<f64> {
        let table = |expr: &Expr| {
            let slot = expr.as_column()?;
            self.table_of(expr)
                .filter(|item| !item.has_unique_key(&|key, _| key == slot))
        };
        let (ours, theirs) = (table(a)?, table(b)?);
        (ours.base != theirs.base).then(|| {
            Some(
                self.distribution(ours, a)?
                    .common_pairs(&*self.distribution(theirs, b)?),
            )
        })?
    }

    /// For `<` or `>` between columns of different tables, the share of the pairs of sampled rows that satisfies it.
    fn ordered_pairs(&self, condition: &Expr) -> Option<f64> {
        use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
        let (Expr::Apply(Op::Compare(test, _), _), [a @ Expr::Column(..), b @ Expr::Column(..)]) =
            (condition, condition.operands())
        else {
            return None;
        };
        let (low, high) = match test {
            Less | LessOrEqual => (a, b),
            Greater | GreaterOrEqual => (b, a),
            _ => return None,
        };
        let ours = self.table_of(low)?;
        let theirs = self.table_of(high).filter(|it| it.base != ours.base)?;
        let share = self
            .distribution(ours, low)?
            .ordered_pairs(&*self.distribution(theirs, high)?)?;
        Some(share.max(ORDERED_SHARE_MIN))
    }

    /// The share of rows, or of pairs of rows, that satisfies a condition, estimated from its form.
    pub(super) fn share(&self, condition: &Expr) -> f64 {
        let Expr::Apply(op, operands) = condition else {
            return match condition {
                Expr::Constant(value) => f64::from(*value == Value::Bool(true)),
                _ => 0.5,
            };
        };
        let equal = |a, b| 1.0 / self.distinct(a).max(self.distinct(b));
        match (op, &operands[..]) {
            (Op::And, all) => all.iter().map(|it| self.share(it)).product(),
            (Op::Or, any) => 1.0 - any.iter().map(|it| 1.0 - self.share(it)).product::<f64>(),
            (Op::Not, [negated]) => (1.0 - self.share(negated)).max(NULL_SHARE),
            (Op::IsNull, _) => NULL_SHARE,
            (Op::Compare(Comparison::Equal, _), [a, b]) => {
                (equal(a, b) * self.present(a) * self.present(b))
                    .max(self.common_pairs(a, b).unwrap_or(0.0))
            }
            (Op::Compare(Comparison::NotEqual, _) | Op::Distinct(_), [a, b]) => {
                (1.0 - equal(a, b)).max(0.5)
            }
            (Op::Compare(..), _) => self
                .ordered_pairs(condition)
                .map_or(ORDERED_SHARE, |it| it.min(ORDERED_SHARE)),
            (Op::Quantified(_, false), [value, array]) => {
                (self.length(array) / self.distinct(value)).min(0.9)
            }
            (Op::Quantified(_, true), _) => 0.9,
            (Op::Call(callee) | Op::AsciiCall(callee), _) if callee.0.name.starts_with('!') => {
                1.0 - MATCH_SHARE
            }
            (Op::Call(_) | Op::AsciiCall(_), _) => MATCH_SHARE,
            _ => 0.5,
        }
    }
}
