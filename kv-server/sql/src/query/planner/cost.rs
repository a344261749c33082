//! The cost model. The unit is about a microsecond of processor time, with the data in memory.

use flotilla_sql_types::Type;

use crate::query::plan::{Estimate, Expr, JoinKind, Node, Op, Step, SubqueryKind};

/// Reading the next key of a span, each byte of its row, and decoding a column.
pub(super) const NEXT_KEY: f64 = 0.05;
pub(super) const ROW_BYTE: f64 = 0.0001;
pub(super) const COLUMN: f64 = 0.008;
/// Finding a key or the start of a span, as one of many in a call.
pub(super) const SEEK: f64 = 0.5;
/// Fetching a row that follows the previous one closely; and one at a random place of a table too large for the processor's caches.
pub(super) const NEAR_FETCH: f64 = 0.13;
pub(super) const FAR_FETCH: f64 = 0.9;
pub(super) const CACHED_ROWS_MAX: i64 = 20_000;
/// Starting a plan for one outer row, with a call to a range of its own.
const CALL: f64 = 5.0;
/// The same for one of many runs that share their calls.
const SHARED_CALL: f64 = 1.0;
/// Passing a row on.
pub(super) const ROW: f64 = 0.01;
const OPERATOR: f64 = 0.004;
const FUNCTION: f64 = 0.05;
/// Splitting a text into lexemes or trigrams.
const WORDS: f64 = 3.0;
const HASH_TABLE: f64 = 2.0;
const HASH_INSERT: f64 = 0.05;
const HASH_PROBE: f64 = 0.025;
const COMPARISON: f64 = 0.015;
/// Keeping a byte in memory; and writing it to a file and reading it again, which sorts and hash tables do from a size on.
const HELD_BYTE: f64 = 0.0005;
const SPILLED_BYTE: f64 = 0.005;
const SPILL_BYTES: f64 = 64e6;
/// An estimate of up to this many rows stands for at least one with this probability.
const FEW_ROWS: f64 = 3.0;
const FEW_ROWS_CHANCE: f64 = 0.98;
/// The penalty for a method that a setting has turned off.
pub(super) const DISABLED: f64 = 1e10;
/// Keeps products of row counts finite.
pub(super) const ROWS_MAX: f64 = 1e30;

impl Estimate {
    /// The cost of reading this share of the rows.
    pub(super) fn cost_of(&self, share: f64) -> f64 {
        self.startup + (self.total - self.startup) * share.min(1.0)
    }

    /// After a step that works on each row as it passes.
    pub(super) fn streamed(self, cost_per_row: f64, rows: f64) -> Self {
        let total = self.total + self.rows * cost_per_row;
        Self {
            rows: rows.clamp(1.0, ROWS_MAX),
            total,
            ..self
        }
    }

    /// After a step that reads this share of its input before it returns a row.
    pub(super) fn blocked(self, share: f64) -> Self {
        Self {
            startup: self.cost_of(share),
            ..self
        }
    }

    /// With work that precedes the first row.
    pub(super) fn delayed(self, cost: f64) -> Self {
        Self {
            startup: self.startup + cost,
            total: self.total + cost,
            ..self
        }
    }
}

/// One evaluation of an expression.
pub(super) fn evaluation(expr: &Expr) -> f64 {
    let Expr::Apply(op, operands) = expr else {
        return 0.0;
    };
    let own = match op {
        Op::Subquery(query) if query.is_correlated => {
            let run = query.node.estimate;
            let call = if query.is_batched { SHARED_CALL } else { CALL };
            call + match query.kind {
                SubqueryKind::Exists => run.cost_of(1.0 / run.rows),
                _ => run.total,
            }
        }
        Op::Compare(..) | Op::And | Op::Or | Op::Not | Op::IsNull => OPERATOR,
        Op::Call(callee)
            if callee.0.arguments.contains(&Type::TEXT)
                && matches!(
                    callee.0.name,
                    "to_tsvector" | "@@" | "%" | "<%" | "%>" | "<<%" | "%>>"
                ) =>
        {
            WORDS
        }
        _ => FUNCTION,
    };
    own + operands
        .iter()
        .filter(|it| it.has_columns())
        .map(evaluation)
        .sum::<f64>()
}

pub(super) fn evaluations(exprs: &[&Expr]) -> f64 {
    exprs.iter().copied().map(evaluation).sum()
}

/// Keeping one of this many rows.
fn holding(rows: f64, width: f64) -> f64 {
    width
        * if rows * width > SPILL_BYTES {
            SPILLED_BYTE
        } else {
            HELD_BYTE
        }
}

/// A sort of which `wanted` rows are read. Its input consists of `runs` parts that are in order among each other.
pub(super) fn sort(input: Estimate, runs: f64, wanted: f64) -> Estimate {
    let run = input.rows / runs;
    let kept = run.min(2.0 * wanted).max(1.0);
    let per_kept = COMPARISON * f64::from((kept as u64).ilog2() + 1) + holding(kept, input.width);
    input
        .streamed(
            2.0 * COMPARISON + per_kept * (kept / run).min(1.0),
            input.rows,
        )
        .blocked(1.0 / runs)
}

/// Finding the group of each row in a hash table.
pub(super) fn grouping(input: Estimate, groups: f64) -> Estimate {
    let per_group = HASH_INSERT + holding(groups, input.width);
    input.streamed(HASH_PROBE + per_group * groups / input.rows, groups)
}

pub(super) fn hash_table(input: Estimate) -> f64 {
    HASH_TABLE + input.total + input.rows * (HASH_INSERT + holding(input.rows, input.width))
}

/// An estimate of few rows can stand for none, which spares a join its inner side. So of two such sides the cheaper one goes first.
fn chance_of_rows(outer: Estimate) -> f64 {
    if outer.rows > FEW_ROWS {
        1.0
    } else {
        FEW_ROWS_CHANCE
    }
}

/// `tests` is the cost of the conditions for all pairs of rows that the join compares.
pub(super) fn hash_join(outer: Estimate, inner: Estimate, tests: f64, rows: f64) -> Estimate {
    let spills = inner.rows * inner.width > SPILL_BYTES;
    let probe = HASH_PROBE
        + if spills {
            outer.width * SPILLED_BYTE
        } else {
            0.0
        };
    // The first result needs a whole outer row, however many matches that row has.
    let joined = outer
        .blocked((1.0 / outer.rows - 1.0 / rows).max(0.0))
        .streamed(probe + (tests + rows * ROW) / outer.rows, rows);
    Estimate {
        width: outer.width + inner.width,
        ..joined.delayed(chance_of_rows(outer) * hash_table(inner))
    }
}

/// Corrects a [`hash_join`] that hashes its left side. Only a semi join can spare that side if it has no outer row.
pub(super) fn right_join(
    join: Estimate,
    [outer, inner]: [Estimate; 2],
    kind: JoinKind,
) -> Estimate {
    let discount = (1.0 - chance_of_rows(outer)) * hash_table(inner);
    join.delayed(f64::from(kind != JoinKind::Semi) * discount)
        .blocked(1.0)
}

/// One run of the inner side of a nested loop. The lookups of a scan share their calls.
pub(super) fn lookup(inner: &Node, kind: JoinKind) -> f64 {
    let call = match &inner.step {
        Step::Scan(scan) if scan.union.is_empty() && scan.inverted.is_none() => 0.0,
        _ if inner.is_batched(matches!(kind, JoinKind::Semi | JoinKind::Anti)) => SHARED_CALL,
        _ => CALL,
    };
    call + match kind {
        JoinKind::Semi | JoinKind::Anti => inner.estimate.cost_of(2.0 / inner.estimate.rows),
        _ => inner.estimate.total,
    }
}

pub(super) fn nested_loop(outer: Estimate, inner: &Node, kind: JoinKind, rows: f64) -> Estimate {
    let per_row = chance_of_rows(outer) * lookup(inner, kind) + ROW * rows / outer.rows;
    let joined = outer.streamed(per_row, rows);
    Estimate {
        width: outer.width + inner.estimate.width,
        startup: outer.cost_of(1.0 / outer.rows) + inner.estimate.startup,
        ..joined
    }
}
