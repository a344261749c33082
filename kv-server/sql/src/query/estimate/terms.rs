//! Matches conditions with GIN indexes, and estimates them from the frequencies of terms in the table's sample.

use flotilla_sql_types::inverted::{Class, Search, Shape};
use flotilla_sql_types::{Type, budget};

use super::Estimator;
use super::facts::is_computable;
use super::table::{fill, sampled_value};
use crate::query::logical::TableItem;
use crate::query::plan::{Comparison, Expr, Op, TermTest, key_family};
use crate::schema::TermCounts;

/// For an operand or a term of which nothing is known.
const DEFAULT_SHARE: f64 = 0.005;
/// A plan for a commoner operand may not use the index, so it must not serve other operands.
const REUSED_SHARE_MAX: f64 = 0.005;
/// The sample lacks the terms of long values. It is trusted from this many terms on.
const KNOWN_TERMS_MIN: usize = 2;

/// The name of an operator, and that of its commutator if it has one.
fn names(op: &Op) -> Option<[&'static str; 2]> {
    const PAIRS: [[&str; 2]; 9] = [
        ["=", "="],
        ["<", ">"],
        ["<=", ">="],
        ["@>", "<@"],
        ["&&", "&&"],
        ["@@", "@@"],
        ["%", "%"],
        ["<%", "%>"],
        ["<<%", "%>>"],
    ];
    let mut pairs = PAIRS.into_iter().flat_map(|[a, b]| [[a, b], [b, a]]);
    match op {
        Op::Compare(comparison, _) => {
            pairs.find(|it| Comparison::by_name(it[0]) == Some(*comparison))
        }
        Op::Call(callee) | Op::AsciiCall(callee) => pairs
            .find(|it| it[0] == callee.0.name)
            .or(Some([callee.0.name, ""])),
        _ => None,
    }
}

fn subject(item: &TableItem, index: usize, part: usize) -> Expr {
    let column = item.table.indexes[index].parts[part].column();
    column.map_or_else(
        || item.indexes[index].parts[part].clone(),
        |at| Expr::column(item.base + at),
    )
}

/// The test by which one of a table's indexes answers a condition.
pub(crate) fn term_test(item: &TableItem, index: usize, condition: &Expr) -> Option<TermTest> {
    let parts = item.table.indexes[index]
        .is_inverted()
        .then_some(&item.table.indexes[index].parts)?;
    let (op, is_list, sides) = match (condition, condition.operands()) {
        (Expr::Apply(Op::Quantified(op, false), _), [a, b]) => (&**op, true, [a, b]),
        (Expr::Apply(op, _), [a, b]) => (op, false, [a, b]),
        _ => return None,
    };
    let is_known = |it: &Expr| !it.reads(&|slot| item.slots().contains(&slot)) && !it.is_volatile();
    let side = (0..if is_list { 1 } else { 2 }).find(|side| is_known(sides[1 - side]))?;
    let (operator, ty) = match op {
        Op::Compare(_, ty) => (names(op)?[side], *ty),
        Op::Call(callee) | Op::AsciiCall(callee) => (names(op)?[side], callee.0.arguments[side]),
        _ => return None,
    };
    let family = |ty: Type| key_family(ty.element().unwrap_or(ty));
    let part = (0..parts.len()).find(|&at| {
        let (class, subject) = (parts[at].class(), subject(item, index, at));
        let fits = match sides[side] {
            given if *given == subject => {
                class == Class::Trigrams || family(ty) == family(parts[at].ty)
            }
            Expr::Apply(Op::Cast(cast), inner) => {
                class == Class::Trigrams && cast.to == Type::TEXT && inner[0] == subject
            }
            _ => false,
        };
        fits && class.operators().contains(&operator)
    })?;
    Some(TermTest {
        index,
        part,
        operator,
        operand: sides[1 - side].copy(),
        is_list,
    })
}

fn share(search: &Search, counts: &TermCounts, class: Class) -> f64 {
    let of_rows = |rows: u32| (f64::from(rows).max(0.2) / counts.rows as f64).min(1.0);
    match &search.shape {
        _ if budget::spend(budget::STEP).is_err() => 1.0,
        Shape::Term(term) => of_rows(counts.terms.get(term).copied().unwrap_or(0)),
        Shape::Range([(start, _), (end, _)]) => {
            let within = counts
                .terms
                .range(start.clone()..)
                .take_while(|it| it.0 < end || it.0.starts_with(end));
            of_rows(within.take(counts.rows).map(|it| it.1).sum())
        }
        Shape::Not(inner) => 1.0 - share(inner, counts, class),
        Shape::AtLeast(count, parts) => {
            let shares = parts.iter().map(|part| share(part, counts, class));
            match count {
                0 => 1.0,
                1 => 1.0 - shares.map(|it| 1.0 - it).product::<f64>(),
                _ if class != Class::Trigrams => shares.product(),
                // The trigrams of a word occur together.
                _ => shares.fold(1.0, f64::min),
            }
        }
    }
}

impl Estimator<'_> {
    /// The share of rows that a test finds; `None` if the index is of no use for its operand.
    pub(crate) fn term_share(&self, item: &TableItem, test: &TermTest) -> Option<f64> {
        let (Some(operand), Some(cx)) = (
            self.facts.peek(&test.operand),
            self.facts.session_for(&test.operand),
        ) else {
            return Some(DEFAULT_SHARE);
        };
        let (index, subject) = (
            &item.table.indexes[test.index],
            subject(item, test.index, test.part),
        );
        let (part, slots, mut row) = (&index.parts[test.part], subject.columns(), Vec::new());
        let counts = self
            .facts
            .sample(&item.table)
            .filter(|_| is_computable(&subject))
            .and_then(|sample| {
                let counts = sample.term_counts((index.oid, test.part), &mut |stored| {
                    fill(item, stored, &slots, &mut row)?;
                    let value = sampled_value(&subject, &row, cx)?;
                    part.class().terms(part.ty, &value, &cx.types)
                });
                counts.ok().filter(|it| it.terms.len() >= KNOWN_TERMS_MIN)
            });
        let _frame = budget::frame();
        let search = test
            .search(&item.table, &operand, &cx.types)
            .ok()
            .filter(Search::is_bounded);
        let found = search.map(|search| {
            counts.map_or(DEFAULT_SHARE, |counts| {
                share(&search, &counts, part.class())
            })
        });
        if found.is_none_or(|share| share > REUSED_SHARE_MAX) {
            self.facts.require(&test.operand);
        }
        found
    }

    /// The share that satisfies a condition, if a GIN index answers it.
    pub(super) fn indexed_share(&self, item: &TableItem, condition: &Expr) -> Option<f64> {
        let test =
            (0..item.table.indexes.len()).find_map(|index| term_test(item, index, condition))?;
        self.term_share(item, &test)
    }
}
