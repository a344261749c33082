//! Expressions whose names and types are resolved.

use std::cmp::Ordering;
use std::sync::Arc;

use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::functions::{Function, Volatility};
use flotilla_sql_types::{Error, Modifier, Shape, Type, Value, budget, compare};

use super::{CatalogFunction, Node};
use crate::txn::{RoutineCall, SessionFunction};

/// An expression over the slots of a row. Equality ignores positions in the statement.
#[derive(Clone)]
pub(crate) enum Expr {
    Constant(Value),
    Column(usize, Position),
    /// `$1` is 0.
    Parameter(usize),
    /// A value of an enclosing query, by the id under which the subquery receives it.
    Outer(usize),
    /// The value of the innermost [`Op::Let`].
    Held,
    Apply(Op, Vec<Expr>),
}

/// The byte offset of a column reference, for errors.
#[derive(Clone, Copy)]
pub(crate) struct Position(pub(crate) usize);

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Constant(Value::Numeric(a)), Self::Constant(Value::Numeric(b))) => {
                a == b && a.scale() == b.scale()
            }
            (Self::Constant(a), Self::Constant(b)) => a == b,
            (Self::Column(a, _), Self::Column(b, _))
            | (Self::Parameter(a), Self::Parameter(b))
            | (Self::Outer(a), Self::Outer(b)) => a == b,
            (Self::Held, Self::Held) => true,
            (Self::Apply(a, ours), Self::Apply(b, theirs)) => a == b && ours == theirs,
            _ => false,
        }
    }
}

/// An operation on the operands of an [`Expr::Apply`].
#[derive(Clone, PartialEq)]
pub(crate) enum Op {
    Call(Callee),
    /// A call under the collation C, by [`super::ascii::call`].
    AsciiCall(Callee),
    /// Compares two values that have the key encoding of the type.
    Compare(Comparison, Type),
    Session(SessionFunction, Volatility),
    Catalog(&'static CatalogFunction),
    /// A function that a user has created.
    Routine(Arc<RoutineCall>),
    Cast(Cast),
    /// Raises the error of a constant expression. It has no operands.
    Fail(Error),
    /// Applies a modifier; the flag is set in an explicit cast.
    Fit(Type, Modifier, bool),
    And,
    Or,
    Not,
    IsNull,
    /// Whether all fields of a record are null, or with `false` none.
    FieldsAreNull(bool),
    /// `IS DISTINCT FROM`, given the operator `=`.
    Distinct(Box<Op>),
    /// Pairs of a condition and a result, then the default.
    Case,
    Coalesce,
    /// `GREATEST` or `LEAST`.
    Extreme(Ordering, Type),
    /// Evaluates each operand with the one before it as [`Expr::Held`], and returns the last.
    Let,
    Array,
    /// Makes arrays the rows of one with a further dimension: the operands, or if the flag is set, the elements of the only one.
    Stack(bool),
    Subscript,
    Slice,
    Record(Shape),
    /// A field of a record, by its position.
    Field(usize),
    /// `ctid`, from a row's key and then its columns, which have these types.
    Address(Arc<[Type]>),
    UserType(Arc<super::TypeOp>),
    /// `value operator ANY (array)`, or `ALL` if the flag is set.
    Quantified(Arc<Op>, bool),
    /// The operands are the left side of [`SubqueryKind::Quantified`], then the captured values.
    Subquery(Arc<Subquery>),
    /// The rows of an uncorrelated `IN` subquery as an array, from the same run as its test.
    SubqueryValues(Arc<Subquery>),
}

/// A resolved function.
#[derive(Clone)]
pub(crate) struct Callee(pub(crate) Arc<Function>);

impl PartialEq for Callee {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name && self.0.arguments == other.0.arguments
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Some(match name {
            "=" => Self::Equal,
            "<>" => Self::NotEqual,
            "<" => Self::Less,
            "<=" => Self::LessOrEqual,
            ">" => Self::Greater,
            ">=" => Self::GreaterOrEqual,
            _ => return None,
        })
    }

    pub(crate) fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }

    pub(crate) fn negated(self) -> Self {
        match self {
            Self::Equal => Self::NotEqual,
            Self::NotEqual => Self::Equal,
            Self::Less => Self::GreaterOrEqual,
            Self::LessOrEqual => Self::Greater,
            Self::Greater => Self::LessOrEqual,
            Self::GreaterOrEqual => Self::Less,
        }
    }

    /// The comparison with its operands exchanged.
    pub(crate) fn mirrored(self) -> Self {
        match self {
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
            Self::Equal | Self::NotEqual => self,
        }
    }
}

/// One of the types whose values compare and encode as those of `ty` do.
pub(crate) fn key_family(ty: Type) -> Type {
    match ty {
        Type::INT2 | Type::INT4 => Type::INT8,
        Type::FLOAT4 => Type::FLOAT8,
        _ if ty.is_composite() => Type::RECORD,
        Type::VARCHAR | Type::NAME => Type::TEXT,
        _ => ty,
    }
}

/// A query within an expression.
#[derive(Clone)]
pub(crate) struct Subquery {
    /// Unique within the statement.
    pub(crate) id: usize,
    pub(crate) kind: SubqueryKind,
    /// The planner sets it. Until then the logical plan has the query under this id.
    pub(crate) node: Node,
    /// The ids of the [`Expr::Outer`] values that the last operands supply.
    pub(crate) captures: Vec<usize>,
    /// If not, it runs at most once per statement.
    pub(crate) is_correlated: bool,
    pub(crate) is_volatile: bool,
    /// Whether it may run for many rows at once. The planner sets it.
    pub(crate) is_batched: bool,
    /// Whether its reader treats null like false.
    pub(crate) is_condition: bool,
    /// For an `EXISTS` that scans a table in each run: an uncorrelated `IN` with the same value, and the runs that cost as much as that.
    pub(crate) hashed: Option<Arc<(Expr, usize)>>,
}

impl PartialEq for Subquery {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

#[derive(Clone)]
pub(crate) enum SubqueryKind {
    /// Its value, or the values of several columns as an array.
    Scalar,
    Exists,
    Array,
    /// One operator per column, all of which must hold for a row.
    Quantified {
        tests: Vec<Op>,
        is_all: bool,
    },
}

impl Op {
    pub(crate) fn may_wait(&self) -> bool {
        matches!(
            self,
            Self::Routine(_) | Self::Session(..) | Self::Subquery(_) | Self::SubqueryValues(_)
        )
    }

    pub(crate) fn volatility(&self) -> Volatility {
        match self {
            Self::Call(callee) => callee.0.volatility,
            Self::Session(_, volatility) => *volatility,
            Self::Routine(call) => call.routine.volatility,
            Self::Cast(cast) if !cast.is_immutable() => Volatility::Stable,
            Self::Distinct(test) => test.volatility(),
            Self::UserType(op) if !op.is_immutable() => Volatility::Stable,
            Self::Quantified(test, _) => test.volatility(),
            Self::Subquery(query) if query.is_correlated && query.is_volatile => {
                Volatility::Volatile
            }
            Self::Catalog(_) | Self::Subquery(_) | Self::SubqueryValues(_) => Volatility::Stable,
            _ => Volatility::Immutable,
        }
    }
}

impl Expr {
    pub(crate) fn column(slot: usize) -> Self {
        Self::Column(slot, Position(0))
    }

    pub(crate) fn as_column(&self) -> Option<usize> {
        match self {
            Self::Column(slot, _) => Some(*slot),
            _ => None,
        }
    }

    /// The element that it appends to the array in a slot.
    pub(crate) fn appended_to(&self, slot: usize) -> Option<&Self> {
        let (Self::Apply(Op::Call(callee), _), [array, element]) = (self, self.operands()) else {
            return None;
        };
        let appends = matches!(callee.0.name, "||" | "array_append")
            && callee.0.result.element() == Some(callee.0.arguments[1]);
        (appends && array.as_column() == Some(slot)).then_some(element)
    }

    pub(crate) fn bool(value: bool) -> Self {
        Self::Constant(Value::Bool(value))
    }

    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::Apply(Op::Fail(_), _))
    }

    pub(crate) fn negated(self) -> Self {
        match self {
            Self::Constant(Value::Bool(value)) => Self::bool(!value),
            _ if self.is_failure() => self,
            _ => Self::Apply(Op::Not, vec![self]),
        }
    }

    pub(crate) fn not_null(self) -> Self {
        Self::Apply(Op::IsNull, vec![self]).negated()
    }

    /// The conjunction of conditions, if there are any.
    pub(crate) fn all(mut conditions: Vec<Self>) -> Option<Self> {
        match conditions.len() {
            0 | 1 => conditions.pop(),
            _ => Some(Self::Apply(Op::And, conditions)),
        }
    }

    /// Appends the conditions whose conjunction this is.
    pub(crate) fn split_into(self, conjuncts: &mut Vec<Self>) {
        match self {
            Self::Apply(Op::And, all) => all.into_iter().for_each(|e| e.split_into(conjuncts)),
            Self::Constant(Value::Bool(true)) => {}
            _ => conjuncts.push(self),
        }
    }

    pub(crate) fn operands(&self) -> &[Self] {
        match self {
            Self::Apply(_, operands) => operands,
            _ => &[],
        }
    }

    /// Whether the test holds for this expression or for one within it.
    pub(crate) fn any(&self, test: &mut dyn FnMut(&Self) -> bool) -> bool {
        test(self) || self.operands().iter().any(|operand| operand.any(test))
    }

    /// Whether the test holds for one of the slots that the expression reads.
    pub(crate) fn reads(&self, test: &dyn Fn(usize) -> bool) -> bool {
        self.any(&mut |expr| expr.as_column().is_some_and(test))
    }

    /// The position in the statement of the first column for which the test holds.
    pub(crate) fn find_column(&self, test: &dyn Fn(usize) -> bool) -> Option<usize> {
        match self {
            Self::Column(slot, position) => test(*slot).then_some(position.0),
            _ => self.operands().iter().find_map(|e| e.find_column(test)),
        }
    }

    /// Replaces the outermost expressions for which `substitute` returns another.
    pub(crate) fn replace(&mut self, substitute: &mut dyn FnMut(&Self) -> Option<Self>) {
        match (substitute(self), self) {
            (Some(other), expr) => *expr = other,
            (None, Self::Apply(_, operands)) => {
                operands
                    .iter_mut()
                    .for_each(|operand| operand.replace(substitute));
            }
            (None, _) => {}
        }
    }

    pub(crate) fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        match self {
            Self::Column(slot, _) => visit(*slot),
            _ => self.operands().iter().for_each(|e| e.visit_columns(visit)),
        }
    }

    /// The slots that the expression reads, in ascending order.
    pub(crate) fn columns(&self) -> Vec<usize> {
        let mut slots = Vec::new();
        self.visit_columns(&mut |slot| slots.push(slot));
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Whether the result depends on nothing but the row.
    pub(crate) fn is_immutable(&self) -> bool {
        !self.any(&mut |expr| match expr {
            Self::Parameter(_) | Self::Outer(_) => true,
            Self::Apply(op, _) => op.volatility() != Volatility::Immutable,
            _ => false,
        })
    }

    pub(crate) fn is_volatile(&self) -> bool {
        self.any(
            &mut |e| matches!(e, Self::Apply(op, _) if op.volatility() == Volatility::Volatile),
        )
    }

    /// Whether it has a subquery or a session function, so that its evaluation may wait.
    pub(crate) fn may_wait(&self) -> bool {
        self.any(&mut |expr| matches!(expr, Self::Apply(op, _) if op.may_wait()))
    }

    /// Whether `predicate` is certain to hold where this condition does.
    pub(crate) fn implies(&self, predicate: &Self) -> bool {
        match (self, predicate) {
            _ if budget::spend(budget::STEP).is_err() => false,
            _ if self == predicate => true,
            (_, Self::Apply(Op::And, all)) => all.iter().all(|p| self.implies(p)),
            (Self::Apply(Op::Or, any), _) => any.iter().all(|e| e.implies(predicate)),
            (Self::Apply(Op::And, all), _) => all.iter().any(|e| e.implies(predicate)),
            (_, Self::Apply(Op::Or, any)) => any.iter().any(|p| self.implies(p)),
            _ if self.as_truth().is_some() && self.as_truth() == predicate.as_truth() => true,
            (Self::Apply(Op::Compare(..), sides), Self::Apply(Op::Not, negated)) => {
                matches!(&negated[0], Self::Apply(Op::IsNull, value) if sides.contains(&value[0]))
            }
            _ => self.bound_implies(predicate) == Some(true),
        }
    }

    /// The boolean column that it tests, and the value for which it holds.
    fn as_truth(&self) -> Option<(usize, bool)> {
        match (self, self.operands()) {
            (Self::Apply(Op::Not, _), [column]) => Some((column.as_column()?, false)),
            (
                Self::Apply(Op::Compare(Comparison::Equal, _), _),
                [column, Self::Constant(Value::Bool(value))],
            ) => Some((column.as_column()?, *value)),
            _ => Some((self.as_column()?, true)),
        }
    }

    /// Decides [`Self::implies`] for two comparisons of one expression with constants.
    fn bound_implies(&self, predicate: &Self) -> Option<bool> {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        let (Self::Apply(Op::Compare(known, ty), ours), Self::Apply(op, theirs)) =
            (self, predicate)
        else {
            return None;
        };
        let ([subject, Self::Constant(a)], [other, Self::Constant(b)]) = (&ours[..], &theirs[..])
        else {
            return None;
        };
        if subject != other || a.is_null() || b.is_null() {
            return None;
        }
        match op {
            Op::Compare(wanted, other_type) if other_type == ty => {
                let order = compare(*ty, a, b);
                Some(match (known, wanted) {
                    (Equal, _)
                    | (LessOrEqual, Less | LessOrEqual)
                    | (GreaterOrEqual, Greater | GreaterOrEqual) => wanted.holds(order),
                    (Less, Less | LessOrEqual) => order.is_le(),
                    (Greater, Greater | GreaterOrEqual) => order.is_ge(),
                    _ => false,
                })
            }
            Op::Quantified(test, false) if *known == Equal && **test == Op::Compare(Equal, *ty) => {
                Some(b.as_array()?.iter().any(|b| compare(*ty, a, b).is_eq()))
            }
            _ => None,
        }
    }
}
