//! Constant folding, by PostgreSQL's rules, which decide whether an expression fails and with which error.
//!
//! An immutable operation on constants is computed at once. If it fails, its error replaces every expression around it, unless a constant
//! condition rules its branch out. The error is raised when that expression is evaluated.

use flotilla_sql_types::{Value, budget};

use flotilla_sql_types::functions::Volatility;

use super::Binder;
use crate::query::plan::{Expr, Op};

/// The most bytes by which computed constants may enlarge a plan.
const FOLDED_BYTES_MAX: usize = 4 << 20;

/// The position of the operand that an operation is certain to return, or whose error it raises.
fn deciding_operand(op: &Op, operands: &[Expr]) -> Option<usize> {
    let is_null = |operand: &Expr| matches!(operand, Expr::Constant(Value::Null));
    let failure = || operands.iter().position(Expr::is_failure);
    match op {
        Op::And | Op::Or => {
            let decisive = Expr::bool(*op == Op::Or);
            (operands.iter()).position(|operand| operand.is_failure() || *operand == decisive)
        }
        Op::Coalesce => {
            let is_final = |operand: &Expr| match operand {
                Expr::Constant(value) => !value.is_null(),
                _ => operand.is_failure(),
            };
            let at = operands.iter().position(is_final)?;
            (operands[at].is_failure() || operands[..at].iter().all(is_null)).then_some(at)
        }
        Op::Case => deciding_branch(operands),
        Op::Compare(..) | Op::Cast(_) => failure().or_else(|| operands.iter().position(is_null)),
        Op::Call(callee) if callee.0.is_strict => {
            failure().or_else(|| operands.iter().position(is_null))
        }
        _ => failure(),
    }
}

fn deciding_branch(operands: &[Expr]) -> Option<usize> {
    let (mut is_first, mut result) = (true, operands.len() - 1);
    for at in (0..operands.len() - 1).step_by(2) {
        match &operands[at] {
            Expr::Constant(Value::Bool(true)) => {
                result = at + 1;
                break;
            }
            Expr::Constant(_) => {}
            condition if condition.is_failure() => return Some(at),
            _ if operands[at + 1].is_failure() => return Some(at + 1),
            _ => is_first = false,
        }
    }
    (is_first || operands[result].is_failure()).then_some(result)
}

impl Binder<'_> {
    /// An operation, or its result if constants decide it.
    pub(super) fn apply(&self, op: Op, mut operands: Vec<Expr>) -> Expr {
        if let Some(at) = deciding_operand(&op, &operands) {
            return operands.swap_remove(at);
        }
        let is_constant = op.volatility() == Volatility::Immutable
            && operands
                .iter()
                .all(|operand| matches!(operand, Expr::Constant(_)));
        let expr = Expr::Apply(op, operands);
        if !is_constant || self.folded_bytes.get() > FOLDED_BYTES_MAX {
            return expr;
        }
        let value = match expr.eval_pure(&[], self.types) {
            Ok(value) => value,
            // A cancel or a lack of resources may not recur, and the plan may be cached.
            Err(error) if error.code.starts_with('5') && !error.code.starts_with("54") => {
                return expr;
            }
            Err(error) => return Expr::Apply(Op::Fail(error), Vec::new()),
        };
        let sizes = expr.operands().iter().map(|operand| match operand {
            Expr::Constant(value) => value.memory_size(),
            _ => 0,
        });
        let growth = value
            .memory_size()
            .saturating_sub(sizes.sum::<usize>() + size_of::<Value>());
        self.folded_bytes.set(self.folded_bytes.get() + growth);
        if self.folded_bytes.get() <= FOLDED_BYTES_MAX && budget::allocate(growth).is_ok() {
            Expr::Constant(value)
        } else {
            expr
        }
    }
}
