//! Hash tables for `IN`, `= ANY` and `<> ALL`, if the list is long and the same for all rows.

use std::sync::Arc;

use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Result, Type, Value, budget};

use super::columns::{BATCH_ROWS, Column, KeyColumn, KeyTable, Keys};
use super::kernels::membership;
use crate::query::plan::{Comparison, Expr, Op};
use crate::txn::{Charge, Context};

/// A shorter list is searched from its start.
pub(super) const HASHED_ELEMENTS_MIN: usize = 16;

/// What a run of a statement knows about the list of an [`Op::Quantified`].
pub(super) struct List {
    /// Keeps the [`id`] from being reused.
    _test: Arc<Op>,
    /// `None` if the list needs a linear search.
    pub(super) set: Option<Set>,
}

pub(super) struct Set {
    ty: Type,
    keys: KeyTable,
    has_null: bool,
    _memory: Charge,
}

/// The copies of a condition share their test, but a rewrite can give each another array.
pub(super) fn id(test: &Arc<Op>, array: &Expr) -> [usize; 2] {
    [Arc::as_ptr(test).addr(), std::ptr::from_ref(array).addr()]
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
            set: None,
        };
        // Records of different shapes have no common encoding.
        if let (Op::Compare(Comparison::Equal, ty), false)
        | (Op::Compare(Comparison::NotEqual, ty), true) = (&**test, is_all)
            && *ty != Type::RECORD
            && is_invariant(array)
        {
            let (mut keys, mut memory) = (KeyTable::default(), cx.cancel.charge(0)?);
            for part in elements.chunks(BATCH_ROWS) {
                budget::spend(part.len() * budget::STEP)?;
                let mut column = Column::default();
                part.iter().for_each(|element| column.push(element.clone()));
                keys.insert(&Keys::new(
                    &[KeyColumn::new(column.into(), *ty)],
                    part.len(),
                )?);
                memory.resize(keys.size())?;
            }
            list.set = Some(Set {
                ty: *ty,
                keys,
                has_null: elements.iter().any(Value::is_null),
                _memory: memory,
            });
        }
        Ok(list)
    }
}

impl Set {
    pub(super) fn search(&self, values: Arc<Column>, is_all: bool) -> Result<Column> {
        let missing = self
            .keys
            .missing(&[KeyColumn::new(values.clone(), self.ty)], values.len())?;
        Ok(membership(&values, &missing, self.has_null, is_all))
    }
}
