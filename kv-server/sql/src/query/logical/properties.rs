//! Facts that follow from the form of an expression or a query, and from the constraints of tables.

use flotilla_sql_types::{Type, Value, budget};

use super::{Computed, Group, Item, Select, TableItem};
use crate::query::plan::{Comparison, Expr, Key, Op, Subquery, SubqueryKind, key_family};
use crate::schema::Column;

/// A set of slots.
type Slots<'a> = &'a dyn Fn(usize) -> bool;

impl Expr {
    pub(crate) fn equal(ty: Type, left: Self, right: Self) -> Self {
        Self::Apply(Op::Compare(Comparison::Equal, ty), vec![left, right])
    }

    pub(crate) fn nodes(&self) -> usize {
        1 + self.operands().iter().map(Self::nodes).sum::<usize>()
    }

    pub(crate) fn height(&self) -> usize {
        1 + self.operands().iter().map(Self::height).max().unwrap_or(0)
    }

    /// A clone that counts against the statement's memory. Beyond the limit it is the error, which also fails the planning.
    pub(crate) fn copy(&self) -> Self {
        match budget::allocate(self.nodes() * size_of::<Self>()) {
            Ok(()) => self.clone(),
            Err(error) => Self::Apply(Op::Fail(error), Vec::new()),
        }
    }

    pub(crate) fn conjuncts(&self) -> &[Self] {
        match self {
            Self::Apply(Op::And, all) => all,
            _ => std::slice::from_ref(self),
        }
    }

    pub(crate) fn is_never_true(&self) -> bool {
        matches!(self, Self::Constant(Value::Null | Value::Bool(false)))
    }

    pub(crate) fn has_columns(&self) -> bool {
        self.reads(&|_| true)
    }

    pub(crate) fn has_parameters(&self) -> bool {
        self.any(&mut |expr| matches!(expr, Self::Parameter(_)))
    }

    pub(crate) fn has_captures(&self) -> bool {
        self.any(&mut |expr| matches!(expr, Self::Outer(_)))
    }

    pub(crate) fn has_correlated_subquery(&self) -> bool {
        self.any(
            &mut |expr| matches!(expr, Self::Apply(Op::Subquery(query), _) if query.is_correlated),
        )
    }

    /// Whether it reads some of these slots, and no others.
    pub(crate) fn reads_only(&self, slots: Slots<'_>) -> bool {
        self.reads(slots) && !self.reads(&|slot| !slots(slot))
    }

    /// Whether it may be evaluated more or less often than the statement says, at a small cost.
    pub(crate) fn is_movable(&self) -> bool {
        !self.is_volatile() && !self.has_correlated_subquery()
    }

    /// Whether some rows might make it fail, and others not. It ignores the limits of sizes and of the calendar.
    pub(crate) fn can_fail(&self) -> bool {
        let Self::Apply(op, operands) = self else {
            return false;
        };
        let is_safe = match op {
            Op::Compare(..) | Op::And | Op::Or | Op::Not | Op::IsNull | Op::Coalesce | Op::Case => {
                true
            }
            Op::Quantified(test, _) => matches!(**test, Op::Compare(..)),
            Op::Cast(cast) => {
                matches!(cast.from, Type::DATE | Type::TIMESTAMP)
                    || (cast.from.is_integer() && cast.to == Type::NUMERIC)
            }
            Op::Call(callee) => match callee.0.name {
                "+" | "-" | "*" => callee.0.result == Type::NUMERIC,
                "~~" | "!~~" | "~~*" | "!~~*" => !operands[1].has_columns(),
                name => matches!(name, "lower" | "upper"),
            },
            _ => false,
        };
        match is_safe {
            true => operands.iter().any(Self::can_fail),
            false => self.has_columns() || self.is_volatile() || self.is_failure(),
        }
    }

    /// For an equality between these slots and something else: the side over the slots, the other side, and their type.
    pub(crate) fn equates(&self, slots: Slots<'_>) -> Option<(&Self, &Self, Type)> {
        let Self::Apply(Op::Compare(Comparison::Equal, ty), sides) = self else {
            return None;
        };
        let at = (0..2).find(|at| sides[*at].reads_only(slots) && !sides[1 - at].reads(slots))?;
        (!self.is_volatile()).then(|| (&sides[at], &sides[1 - at], *ty))
    }

    /// Whether it is null whenever all of these slots are.
    pub(crate) fn is_strict(&self, nulls: Slots<'_>) -> bool {
        let has_null = || self.operands().iter().any(|it| it.is_strict(nulls));
        match self {
            Self::Constant(Value::Null) => true,
            Self::Column(slot, _) => nulls(*slot),
            Self::Apply(Op::Compare(..) | Op::Cast(_) | Op::Fit(..) | Op::Not, _) => has_null(),
            Self::Apply(Op::Address(_), operands) => operands[0].is_strict(nulls),
            Self::Apply(Op::Call(callee) | Op::AsciiCall(callee), _) => {
                callee.0.is_strict && has_null()
            }
            _ => false,
        }
    }

    /// Whether a condition cannot hold if all of these slots are null.
    pub(crate) fn rejects_nulls(&self, nulls: Slots<'_>) -> bool {
        let Self::Apply(op, operands) = self else {
            return self.is_strict(nulls);
        };
        match (op, &operands[..]) {
            (Op::And, all) => all.iter().any(|it| it.rejects_nulls(nulls)),
            (Op::Or, any) => any.iter().all(|it| it.rejects_nulls(nulls)),
            (Op::Not, [Self::Apply(Op::IsNull, value)]) => value[0].is_strict(nulls),
            (Op::Quantified(test, is_all), [value, array]) => {
                let has_elements = match array {
                    Self::Constant(Value::Array(all)) => !all.is_empty(),
                    _ => matches!(array, Self::Apply(Op::Array, all) if !all.is_empty()),
                };
                (!is_all || has_elements)
                    && matches!(**test, Op::Compare(..))
                    && value.is_strict(nulls)
            }
            (Op::Subquery(query), [value, ..]) => {
                matches!(&query.kind, SubqueryKind::Quantified { tests, is_all: false } if matches!(tests[0], Op::Compare(..)))
                    && value.is_strict(nulls)
            }
            _ => self.is_strict(nulls),
        }
    }

    /// A condition on these slots alone that follows from this one.
    pub(crate) fn projected(&self, slots: Slots<'_>) -> Option<Self> {
        let parts = self.operands().iter().map(|it| it.projected(slots));
        match self {
            Self::Apply(Op::And, _) => Self::all(parts.flatten().collect()),
            Self::Apply(Op::Or, _) => Some(Self::Apply(Op::Or, parts.collect::<Option<_>>()?)),
            _ => (self.reads_only(slots) && self.is_movable()).then(|| self.copy()),
        }
    }
}

impl Subquery {
    /// For an ordering comparison with `ANY` or `ALL`: whether the greatest or the least value decides it, and their type.
    pub(crate) fn deciding_extreme(&self) -> Option<(Comparison, Type)> {
        use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
        let SubqueryKind::Quantified { tests, is_all } = &self.kind else {
            return None;
        };
        match (&tests[..], is_all) {
            ([Op::Compare(Less | LessOrEqual, ty)], false)
            | ([Op::Compare(Greater | GreaterOrEqual, ty)], true) => Some((Greater, *ty)),
            ([Op::Compare(Greater | GreaterOrEqual, ty)], false)
            | ([Op::Compare(Less | LessOrEqual, ty)], true) => Some((Less, *ty)),
            _ => None,
        }
    }
}

impl TableItem {
    /// The column that an expression is, and its position.
    pub(crate) fn column(&self, expr: &Expr) -> Option<(usize, &Column)> {
        let position = expr.as_column()?.checked_sub(self.base)?;
        Some((position, self.table.columns.get(position)?))
    }

    /// Whether the test holds for the slot and the type of each column of a unique index.
    pub(crate) fn has_unique_key(&self, test: &dyn Fn(usize, Type) -> bool) -> bool {
        self.table.all_indexes().any(|index| {
            let mut parts = index.parts.iter();
            index.is_unique
                && index.predicate.is_none()
                && !index.is_filling
                && parts.all(|part| {
                    part.column()
                        .is_some_and(|at| test(self.base + at, part.ty))
                })
        })
    }

    /// Whether the keys include its primary key.
    pub(crate) fn is_identified_by(&self, keys: &[Key]) -> bool {
        let is_key = |at: usize| {
            let ty = key_family(self.table.columns[at].ty);
            keys.iter()
                .any(|key| key.expr.as_column() == Some(self.base + at) && key_family(key.ty) == ty)
        };
        self.table
            .primary_key
            .as_ref()
            .is_some_and(|primary| primary.columns().all(is_key))
    }

    /// Whether an index starts with this column or expression.
    pub(crate) fn is_indexed(&self, expr: &Expr) -> bool {
        match self.column(expr) {
            Some((at, _)) => self
                .table
                .all_indexes()
                .any(|index| index.parts[0].column() == Some(at)),
            None => self.indexes.iter().any(|index| index.parts[0] == *expr),
        }
    }
}

impl Group {
    /// Whether an expression is a `NOT NULL` column of a table outside of the group's outer joins.
    pub(crate) fn is_never_null(&self, expr: &Expr) -> bool {
        self.items.iter().any(|item| {
            matches!(item, Item::Table(table) if table.column(expr).is_some_and(|it| it.1.is_not_null))
        })
    }
}

impl Computed {
    pub(crate) fn is_empty(&self) -> bool {
        self.sets.is_empty() && self.values.is_empty()
    }
}

impl Select {
    pub(crate) fn is_limited(&self) -> bool {
        self.count.is_some() || self.offset.is_some()
    }

    /// Whether it has a result row for each row of its group, before `OFFSET` and `LIMIT`, and computes it from that row alone.
    pub(crate) fn maps_rows(&self) -> bool {
        !self.is_grouped
            && self.windows.is_empty()
            && self.before_sorting.is_empty()
            && self.distinct.is_empty()
            && self.locks.is_empty()
    }

    /// Whether it only joins, filters and projects.
    pub(crate) fn is_simple(&self) -> bool {
        self.maps_rows() && self.order.is_empty() && !self.is_limited()
    }
}
