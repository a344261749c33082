//! Restrictions: the intervals to which conditions confine the columns of a table. Indexes and sorted samples both answer them.

use flotilla_sql_types::{Type, budget};

use super::bounds;
use super::facts::Facts;
use crate::query::logical::TableItem;
use crate::query::plan::{Comparison, Expr, Op, SubqueryKind, key_family};

/// Its operand can be computed before the table is read.
#[derive(Clone, PartialEq)]
pub(crate) enum Test {
    Compare(Comparison, Expr),
    /// Equality with an element of an array.
    AnyOf(Expr),
    Null,
    NotNull,
}

impl Test {
    pub(crate) fn operand(&self) -> Option<&Expr> {
        match self {
            Self::Compare(_, operand) | Self::AnyOf(operand) => Some(operand),
            Self::Null | Self::NotNull => None,
        }
    }

    pub(crate) fn is_equality(&self) -> bool {
        matches!(self, Self::Compare(Comparison::Equal, _))
    }
}

#[derive(Clone)]
pub(crate) struct Restriction<'e> {
    /// The condition from which it follows.
    pub(crate) condition: &'e Expr,
    /// A column, or an expression of an index.
    pub(crate) subject: &'e Expr,
    pub(crate) test: Test,
    /// Whether the condition also follows from it.
    pub(crate) is_exact: bool,
}

/// Identifies a column or an expression of an index in the table's sample, and gives its type.
pub(super) fn identify(item: &TableItem, subject: &Expr) -> Option<((u32, usize), Type)> {
    if let Some((position, column)) = item.column(subject) {
        return Some(((0, position), column.ty));
    }
    item.indexes
        .iter()
        .zip(&item.table.indexes)
        .find_map(|(bound, index)| {
            let at = bound.parts.iter().position(|part| part == subject)?;
            Some(((index.oid, at), index.parts[at].ty))
        })
}

/// The restrictions that follow from conditions, in their order.
pub(crate) fn restrictions<'e>(
    item: &TableItem,
    conditions: &[&'e Expr],
    facts: &Facts<'_>,
) -> Vec<Restriction<'e>> {
    let mut found = Vec::new();
    for condition in conditions {
        Finder {
            item,
            facts,
            condition,
            found: &mut found,
        }
        .find();
    }
    found
}

struct Finder<'a, 'e> {
    item: &'a TableItem,
    facts: &'a Facts<'a>,
    condition: &'e Expr,
    found: &'a mut Vec<Restriction<'e>>,
}

impl<'e> Finder<'_, 'e> {
    fn is_known(&self, value: &Expr) -> bool {
        !value.reads(&|slot| self.item.slots().contains(&slot)) && !value.is_volatile()
    }

    /// Whether an expression is a subject that is sorted as this type is.
    fn is_subject(&self, expr: &Expr, ty: Type) -> bool {
        identify(self.item, expr).is_some_and(|it| key_family(it.1) == key_family(ty))
    }

    fn add(&mut self, subject: &'e Expr, test: Test, is_exact: bool) {
        let condition = self.condition;
        self.found.push(Restriction {
            condition,
            subject,
            test,
            is_exact,
        });
    }

    fn find(&mut self) {
        let condition = self.condition;
        let equals = |value| Test::Compare(Comparison::Equal, Expr::bool(value));
        if self.is_subject(condition, Type::BOOL) {
            return self.add(condition, equals(true), true);
        }
        let Expr::Apply(op, operands) = condition else {
            return;
        };
        let is_sorted = |value| identify(self.item, value).is_some_and(|it| it.1.is_ordered());
        match (op, &operands[..]) {
            (Op::Compare(comparison, ty), [a, b]) if self.is_known(b) => {
                self.compare(a, *comparison, b, *ty)
            }
            (Op::Compare(comparison, ty), [a, b]) if self.is_known(a) => {
                self.compare(b, comparison.mirrored(), a, *ty)
            }
            (Op::IsNull, [value]) if is_sorted(value) => self.add(value, Test::Null, true),
            (Op::Not, [Expr::Apply(Op::IsNull, value)]) if is_sorted(&value[0]) => {
                self.add(&value[0], Test::NotNull, true)
            }
            (Op::Not, [value]) if self.is_subject(value, Type::BOOL) => {
                self.add(value, equals(false), true)
            }
            (Op::Quantified(test, false), [value, array]) if self.is_known(array) => {
                self.list(value, test, array)
            }
            (Op::Subquery(query), [value]) if !query.is_correlated => {
                if let SubqueryKind::Quantified {
                    tests,
                    is_all: false,
                } = &query.kind
                {
                    self.list(
                        value,
                        &tests[0],
                        &Expr::Apply(Op::SubqueryValues(query.clone()), Vec::new()),
                    );
                }
            }
            (Op::Call(_) | Op::AsciiCall(_), [value, pattern])
                if self.is_subject(value, Type::TEXT) =>
            {
                for test in bounds::of_pattern(op, pattern, self.facts) {
                    self.add(value, test, false);
                }
            }
            (Op::Or, branches) => self.alternatives(branches),
            _ => {}
        }
    }

    fn compare(&mut self, subject: &'e Expr, comparison: Comparison, value: &Expr, ty: Type) {
        if self.is_subject(subject, ty) {
            self.add(subject, Test::Compare(comparison, value.clone()), true);
        } else if let Expr::Apply(Op::Cast(cast), inner) = subject
            && self.is_subject(&inner[0], cast.from)
        {
            for test in bounds::before_cast(*cast, comparison, value) {
                self.add(&inner[0], test, false);
            }
        }
    }

    fn list(&mut self, subject: &'e Expr, test: &Op, array: &Expr) {
        if matches!(test, Op::Compare(Comparison::Equal, ty) if self.is_subject(subject, *ty)) {
            self.add(subject, Test::AnyOf(array.clone()), true);
        }
    }

    /// Adds what all branches of `OR` say of one subject: a list of values, or a common bound as in `a > 1 OR (a = 1 AND b > 2)`.
    fn alternatives(&mut self, branches: &'e [Expr]) {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        let of_branch = |branch: &'e Expr| {
            restrictions(self.item, &Vec::from_iter(branch.conjuncts()), self.facts)
        };
        let all: Vec<_> = branches.iter().map(of_branch).collect();
        for first in all.first().into_iter().flatten() {
            let in_each = |fits: &dyn Fn(Comparison, &Expr) -> bool| -> Option<Vec<Expr>> {
                let value = |it: &Restriction<'_>| match &it.test {
                    Test::Compare(test, value)
                        if it.subject == first.subject && fits(*test, value) =>
                    {
                        Some(value.clone())
                    }
                    _ => None,
                };
                all.iter()
                    .map(|branch| {
                        budget::spend(branch.len())
                            .ok()
                            .and_then(|()| branch.iter().find_map(value))
                    })
                    .collect()
            };
            if let Some(values) = in_each(&|test, _| test == Equal) {
                self.add(
                    first.subject,
                    Test::AnyOf(Expr::Apply(Op::Array, values)),
                    false,
                );
                continue;
            }
            for tests in [[LessOrEqual, Less, Equal], [GreaterOrEqual, Greater, Equal]] {
                if let Some(mut values) = in_each(&|test, value| {
                    tests.contains(&test) && Some(value) == first.test.operand()
                }) {
                    self.add(
                        first.subject,
                        Test::Compare(tests[0], values.swap_remove(0)),
                        false,
                    );
                }
            }
        }
    }
}
