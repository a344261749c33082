//! Bounds on the memory of a plan, and on the stack that running it takes.
//!
//! A short text can have a large plan, because views, `*` and the columns of joins stand for more than they say.

use flotilla_sql_syntax::ast;
use flotilla_sql_types::{Error, Result, budget, code};

use crate::query::plan::Expr;

/// An operation with its resolved function.
const OPERATION_BYTES: usize = 192;
/// A column of a relation with its name.
pub(super) const FIELD_BYTES: usize = 128;
/// The operators of a query or of an item of `FROM`.
const OPERATOR_BYTES: usize = 512;
/// The height of a copied expression, and that of a plan. In an optimised build they fit in the usual stack of 2 MiB.
const EXPRESSION_HEIGHT_MAX: usize = 400;
const PLAN_HEIGHT_MAX: usize = 600;

fn too_deep(detail: String) -> Error {
    Error::new(code::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
        .detail(detail)
        .hint("Store a part of the result in a temporary table.")
}

pub(super) fn check_height(height: usize) -> Result<()> {
    if height > PLAN_HEIGHT_MAX {
        return Err(too_deep(format!(
            "A plan can nest {PLAN_HEIGHT_MAX} joins, windows and subqueries."
        )));
    }
    Ok(())
}

/// Counts a new expression without its operands.
pub(super) fn count_node(expr: &Expr, is_literal: bool) -> Result<()> {
    budget::allocate(
        size_of::<Expr>()
            + match expr {
                Expr::Constant(value) if is_literal => value.shallow_size(),
                Expr::Apply(..) => OPERATION_BYTES,
                _ => 0,
            },
    )
}

/// Counts the operands of a copy of an expression.
pub(super) fn count_copy(expr: &Expr) -> Result<()> {
    fn count(expr: &Expr, height: usize) -> Result<()> {
        if height > EXPRESSION_HEIGHT_MAX {
            return Err(too_deep(format!(
                "An expression can have {EXPRESSION_HEIGHT_MAX} levels, with those of the columns that it uses."
            )));
        }
        budget::allocate(size_of_val(expr.operands()))?;
        expr.operands()
            .iter()
            .try_for_each(|operand| count(operand, height + 1))
    }
    count(expr, 1)
}

/// About the bytes of a syntax tree, without its subqueries.
pub(super) fn tree_size(expr: &ast::Expr) -> usize {
    let mut bytes = 2 * size_of::<ast::Expr>();
    if let ast::ExprKind::String(text) | ast::ExprKind::Numeric(text) = &expr.kind {
        bytes += text.len();
    }
    expr.for_each_child(&mut |child| bytes += tree_size(child));
    bytes
}

/// How many operators of the query that is being bound can call each other.
#[derive(Default)]
pub(super) struct Height {
    own: usize,
    /// The greatest height of its subqueries so far, and the sum of all.
    tallest: usize,
    sum: usize,
}

impl Height {
    pub(super) fn add(&mut self, operators: usize) -> Result<()> {
        self.own += operators;
        check_height(self.own + self.tallest)?;
        budget::allocate(operators * OPERATOR_BYTES)
    }

    /// Notes that the subqueries so far are those of `WITH`, each of which may read the one before it.
    pub(super) fn end_with(&mut self) {
        (self.own, self.tallest) = (self.own + self.sum, 0);
    }

    /// Ends a query, and continues with the one around it.
    pub(super) fn leave(&mut self, outer: Self) -> Result<()> {
        self.add(1)?;
        let height = self.own + self.tallest;
        *self = Self {
            own: outer.own,
            tallest: outer.tallest.max(height),
            sum: outer.sum + height,
        };
        Ok(())
    }
}
