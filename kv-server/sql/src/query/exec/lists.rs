//! Binary search for `IN`, `= ANY` and `<> ALL`, if the list is long and the same for all rows.

use std::sync::Arc;

use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Result, Type, Value, budget, compare};

use crate::query::plan::{Comparison, Expr, Op};
use crate::txn::{Charge, Context};

/// A shorter list is searched from its start.
pub(super) const SORTED_ELEMENTS_MIN: usize = 32;

/// What a run of a statement knows about the list of an [`Op::Quantified`].
pub(super) struct List {
    /// Keeps the [`id`] from being reused.
    _test: Arc<Op>,
    /// The type and the elements, with nulls last; `None` if the list needs a linear search.
    sorted: Option<(Type, Vec<Value>, Charge)>,
}

pub(super) fn id(test: &Arc<Op>) -> usize {
    Arc::as_ptr(test).addr()
}

/// Whether an expression has one value throughout a run of its statement.
fn is_invariant(expr: &Expr) -> bool {
    !expr.any(&mut |part| match part {
        Expr::Constant(_) | Expr::Parameter(_) | Expr::Apply(Op::Cast(_), _) => false,
        Expr::Apply(Op::Subquery(query), _) => query.is_correlated,
        Expr::Apply(op, _) => op.volatility() != Volatility::Immutable,
        _ => true,
    })
}

impl List {
    /// `elements` are the current value of `array`.
    pub(super) fn new(
        test: &Arc<Op>,
        is_all: bool,
        array: &Expr,
        elements: &[Value],
        cx: &Context,
    ) -> Result<Self> {
        let mut list = Self {
            _test: test.clone(),
            sorted: None,
        };
        // Records of different shapes have no total order.
        if let (Op::Compare(Comparison::Equal, ty), false)
        | (Op::Compare(Comparison::NotEqual, ty), true) = (&**test, is_all)
            && *ty != Type::RECORD
            && is_invariant(array)
        {
            let memory = cx
                .cancel
                .charge(elements.iter().map(Value::memory_size).sum())?;
            let mut sorted = elements.to_vec();
            budget::sort_by(&mut sorted, &|a, b| compare(*ty, a, b))?;
            list.sorted = Some((*ty, sorted, memory));
        }
        Ok(list)
    }

    /// The result of the comparison, unless it needs a linear search.
    pub(super) fn search(&self, value: &Value, is_all: bool) -> Option<Value> {
        let (ty, sorted, _) = self.sorted.as_ref()?;
        Some(
            match sorted.binary_search_by(|element| compare(*ty, element, value)) {
                _ if value.is_null() => Value::Null,
                Ok(_) => Value::Bool(!is_all),
                Err(_) if sorted.last().is_some_and(Value::is_null) => Value::Null,
                Err(_) => Value::Bool(is_all),
            },
        )
    }
}
