//! The operations on domains and composite values.

use std::sync::Arc;

use flotilla_sql_types::{Error, Shape, Type};

use super::{Expr, Op};

/// The expressions within an operation read its operands as their row, and need no session.
#[derive(PartialEq)]
pub(crate) enum TypeOp {
    /// Raises the error if the operand is false.
    Assert(Error),
    /// Evaluates the expression, and returns the first operand.
    Check(Expr),
    /// Evaluates the expression for each element of an array, and returns the array.
    CheckElements(Expr),
    /// Replaces a part of the first operand by the second. The subscripts follow.
    Replace(Vec<PathStep>),
    /// Within a value of the type `outer`, gives those of the type `changed` new fields, each from its former position.
    Reshape {
        outer: Type,
        changed: Type,
        shape: Shape,
        sources: Vec<Option<usize>>,
    },
}

#[derive(PartialEq)]
pub(crate) enum PathStep {
    Field(Shape, usize),
    Element,
}

impl TypeOp {
    pub(crate) fn on(self, operands: Vec<Expr>) -> Expr {
        Expr::Apply(Op::UserType(Arc::new(self)), operands)
    }

    pub(super) fn is_immutable(&self) -> bool {
        match self {
            Self::Check(expr) | Self::CheckElements(expr) => expr.is_immutable(),
            Self::Assert(_) | Self::Replace(_) | Self::Reshape { .. } => true,
        }
    }
}
