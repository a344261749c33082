//! Calls of window functions.

use flotilla_sql_syntax::ast::{Exclusion, FrameUnit};
use flotilla_sql_types::functions::Aggregate;

use super::{Expr, Key};

/// The calls that share one order of the rows.
#[derive(Clone)]
pub(crate) struct Window {
    pub(crate) partition: Vec<Key>,
    pub(crate) order: Vec<Key>,
    pub(crate) calls: Vec<WindowCall>,
}

impl Window {
    /// All that it evaluates for a row.
    pub(crate) fn exprs(&self) -> impl Iterator<Item = &Expr> {
        let keys = self
            .partition
            .iter()
            .chain(&self.order)
            .map(|key| &key.expr);
        self.calls
            .iter()
            .flat_map(|call| call.arguments.iter().chain(&call.filter))
            .chain(keys)
    }
}

#[derive(Clone)]
pub(crate) struct WindowCall {
    pub(crate) slot: usize,
    pub(crate) function: WindowFunction,
    pub(crate) arguments: Vec<Expr>,
    pub(crate) filter: Option<Expr>,
    pub(crate) frame: Frame,
}

impl WindowCall {
    /// How many rows it reads beyond the peers of the current one, if that has a bound.
    pub(crate) fn rows_ahead(&self) -> Option<i64> {
        use Builtin as B;
        let constant = |expr: &Expr| {
            if let Expr::Constant(value) = expr {
                value.as_int()
            } else {
                None
            }
        };
        let distance = || self.arguments.get(1).map_or(Some(1), constant);
        let ahead = match self.function {
            WindowFunction::Builtin(B::RowNumber | B::Rank | B::DenseRank) => 0,
            WindowFunction::Builtin(B::PercentRank | B::CumeDist | B::Ntile) => return None,
            WindowFunction::Builtin(B::Lag) => distance()?.checked_neg()?,
            WindowFunction::Builtin(B::Lead) => distance()?,
            _ if self.frame.limits[1].is_some() => return None,
            _ => {
                let (end, sign) = self.frame.bounds[1].as_ref()?;
                constant(end)?
                    .checked_mul(*sign)
                    .filter(|end| *end <= 0 || self.frame.unit == FrameUnit::Rows)?
            }
        };
        Some(ahead.max(0))
    }

    /// Whether both calls have the same result in one window.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        use WindowFunction::{Aggregate, Builtin};
        let is_same_function = match (&self.function, &other.function) {
            (Aggregate(a), Aggregate(b)) => a.name == b.name && a.arguments == b.arguments,
            (Builtin(a), Builtin(b)) => a == b,
            _ => false,
        };
        let [ours, theirs] = [self, other].map(|call| (&call.arguments, &call.filter, &call.frame));
        is_same_function && ours == theirs && !self.arguments.iter().any(Expr::is_volatile)
    }
}

#[derive(Clone)]
pub(crate) enum WindowFunction {
    Builtin(Builtin),
    Aggregate(Aggregate),
}

/// The functions that exist only over a window.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Builtin {
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    Ntile,
    Lag,
    Lead,
    FirstValue,
    LastValue,
    NthValue,
}

/// The rows of its partition that a call sees.
#[derive(Clone, PartialEq)]
pub(crate) struct Frame {
    pub(crate) unit: FrameUnit,
    /// The start and the end. `None` is unbounded. A distance has the sign by which it counts.
    pub(crate) bounds: [Option<(Expr, i64)>; 2],
    /// For a bound of `RANGE` with a distance: the sort key of the rows, and the key at that distance from the current row's.
    pub(crate) limits: [Option<(Key, Expr)>; 2],
    pub(crate) exclusion: Exclusion,
}
