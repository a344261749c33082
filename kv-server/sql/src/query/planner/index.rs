//! Matches one index with the restrictions on its table, and with a wanted order.

use std::borrow::Cow;

use flotilla_sql_store::Direction;
use flotilla_sql_types::key::keeps_order;
use flotilla_sql_types::{Type, Value, compare};

use crate::query::estimate::{Facts, Restriction, Test};
use crate::query::logical::TableItem;
use crate::query::plan::{Access, Comparison, Expr, Key, Op, Probe, key_family};
use crate::schema::{Index, Part, Table};

/// The most spans that several lists may give together.
const COMBINATIONS_MAX: usize = 1024;

/// The intervals of an index that hold all rows which pass some restrictions.
#[derive(Clone)]
pub(super) struct Intervals<'r> {
    item: &'r TableItem,
    /// A position in `Table::indexes`, or `None` for the rows themselves.
    pub(super) position: Option<usize>,
    /// A value or a list for each of the first `equal` parts, then the bounds of the next one.
    pub(super) used: Vec<&'r Restriction<'r>>,
    equal: usize,
    /// For a bound that depends on an outer row, a second one on the same side. Each lookup takes the tighter of them.
    second_bounds: [Option<&'r Restriction<'r>>; 2],
}

/// 0 for a lower bound and 1 for an upper one, with its value and whether it is inclusive.
fn as_bound(test: &Test) -> Option<(usize, &Expr, bool)> {
    match test {
        Test::Compare(Comparison::Greater, value) => Some((0, value, false)),
        Test::Compare(Comparison::GreaterOrEqual, value) => Some((0, value, true)),
        Test::Compare(Comparison::Less, value) => Some((1, value, false)),
        Test::Compare(Comparison::LessOrEqual, value) => Some((1, value, true)),
        _ => None,
    }
}

fn can_combine(first: &Restriction<'_>, second: &Restriction<'_>) -> bool {
    let (Some(a), Some(b)) = (first.test.operand(), second.test.operand()) else {
        return false;
    };
    (a.has_columns() || a.has_captures())
        && a != b
        && first.is_exact
        && second.is_exact
        && !a.may_wait()
        // The filter might never evaluate it, so it must not fail.
        && b.operands().is_empty()
}

/// The greatest length that a list can have in any run.
fn length_max(test: &Test) -> Option<usize> {
    match test {
        Test::AnyOf(Expr::Constant(Value::Array(values))) => Some(values.len().max(1)),
        Test::AnyOf(Expr::Apply(Op::Array, values)) => Some(values.len().max(1)),
        Test::AnyOf(_) => Some(usize::MAX),
        _ => None,
    }
}

/// The assumed bytes of some columns.
pub(super) fn width(table: &Table, columns: &[usize]) -> f64 {
    let bytes = |at: &usize| {
        if has_fixed_size(table.columns[*at].ty) {
            8
        } else {
            32
        }
    };
    columns.iter().map(bytes).sum::<u32>().into()
}

fn has_fixed_size(ty: Type) -> bool {
    matches!(
        key_family(ty),
        Type::INT8
            | Type::FLOAT8
            | Type::OID
            | Type::BOOL
            | Type::UUID
            | Type::DATE
            | Type::TIME
            | Type::TIMESTAMP
            | Type::TIMESTAMPTZ
    )
}

impl<'r> Intervals<'r> {
    /// It uses at most `lists_max` lists.
    pub(super) fn new(
        item: &'r TableItem,
        position: Option<usize>,
        restrictions: &'r [Restriction<'r>],
        mut lists_max: usize,
        facts: &Facts<'_>,
    ) -> Self {
        let mut found = Self {
            item,
            position,
            used: Vec::new(),
            equal: 0,
            second_bounds: [None; 2],
        };
        let mut spans = 1_usize;
        for (at, part) in found.parts().iter().enumerate() {
            let subject = found.subject(at, part);
            let own = || restrictions.iter().filter(|it| *it.subject == *subject);
            let value = own().find(|it| {
                it.test.is_equality() || (it.test == Test::Null && part.order.is_nullable)
            });
            let fits = |length: usize| {
                lists_max > 0 && (spans == 1 || spans.saturating_mul(length) <= COMBINATIONS_MAX)
            };
            if let Some(probe) =
                value.or_else(|| own().find(|it| length_max(&it.test).is_some_and(fits)))
            {
                if let Some(length) = length_max(&probe.test) {
                    (spans, lists_max) = (spans.saturating_mul(length), lists_max - 1);
                }
                found.used.push(probe);
                found.equal += 1;
                continue;
            }
            for side in (0..2).filter(|_| keeps_order(part.ty)) {
                let value = |it: &Restriction<'_>| facts.peek(it.test.operand()?);
                let tighter =
                    |a: &'r Restriction<'r>, b: &'r Restriction<'r>| match (value(a), value(b)) {
                        (Some(x), Some(y)) if compare(part.ty, &x, &y).is_lt() == (side == 0) => b,
                        (Some(_), None) => b,
                        _ => a,
                    };
                let mut bounds =
                    own().filter(|it| as_bound(&it.test).is_some_and(|bound| bound.0 == side));
                let Some(first) = bounds.clone().reduce(tighter) else {
                    continue;
                };
                found.used.push(first);
                found.second_bounds[side] = bounds.find(|second| can_combine(first, second));
            }
            found.used.extend(own().find(|it| it.test == Test::NotNull));
            break;
        }
        found
    }

    pub(super) fn index(&self) -> Option<&'r Index> {
        let table = &self.item.table;
        self.position
            .map_or(table.primary_key.as_ref(), |at| table.indexes.get(at))
    }

    fn parts(&self) -> &'r [Part] {
        self.index().map_or(&[], |index| &index.parts)
    }

    fn subject(&self, at: usize, part: &Part) -> Cow<'r, Expr> {
        match part.column() {
            Some(column) => Cow::Owned(Expr::column(self.item.base + column)),
            None => {
                let position = self.position.expect("a primary key has no expressions");
                Cow::Borrowed(&self.item.indexes[position].parts[at])
            }
        }
    }

    /// The arrays whose elements it looks up.
    pub(super) fn lists(&self) -> impl Iterator<Item = &'r Expr> {
        self.used.iter().filter_map(|it| match &it.test {
            Test::AnyOf(array) => Some(array),
            _ => None,
        })
    }

    /// Whether each interval is one key.
    pub(super) fn is_unique(&self) -> bool {
        self.index().is_some_and(|index| {
            index.is_unique
                && self.equal == index.parts.len()
                && (index.nulls_are_equal || self.used.iter().all(|it| it.test != Test::Null))
        })
    }

    pub(super) fn is_one_row(&self) -> bool {
        self.is_unique() && self.lists().next().is_none()
    }

    /// Whether all of its rows satisfy a condition. A scan widens a bound that is longer than a key.
    pub(super) fn ensures(&self, condition: &Expr) -> bool {
        let is_short = || {
            self.parts()[..=self.equal]
                .iter()
                .all(|part| has_fixed_size(part.ty))
        };
        let has_own_bounds = self.second_bounds.iter().all(Option::is_none);
        let mut used = self.used.iter().enumerate();
        used.any(|(at, it)| {
            it.is_exact
                && std::ptr::eq(it.condition, condition)
                && (at < self.equal || (has_own_bounds && is_short()))
        })
    }

    pub(super) fn access(&self, direction: Direction) -> Access {
        let probe = |it: &&Restriction<'_>| match &it.test {
            Test::Compare(_, value) => Probe::Value(value.copy()),
            Test::AnyOf(array) => Probe::AnyOf(array.copy()),
            Test::Null | Test::NotNull => Probe::Null,
        };
        let (equal, bounds) = self.used.split_at(self.equal);
        let mut range = [None, None];
        for (side, value, is_inclusive) in bounds.iter().filter_map(|it| as_bound(&it.test)) {
            range[side] = Some(
                match self.second_bounds[side].and_then(|it| as_bound(&it.test)) {
                    None => (value.copy(), is_inclusive),
                    Some((_, second, includes_second)) => {
                        let beats = [Comparison::Greater, Comparison::Less][side];
                        let op = Op::Compare(beats, key_family(self.parts()[self.equal].ty));
                        let test = Expr::Apply(op, vec![second.copy(), value.copy()]);
                        let tighter =
                            Expr::Apply(Op::Case, vec![test, second.copy(), value.copy()]);
                        (tighter, is_inclusive || includes_second)
                    }
                },
            );
        }
        Access {
            index: self.position,
            equal: equal.iter().map(probe).collect(),
            is_unique: self.is_unique(),
            range: (!bounds.is_empty()).then_some(range),
            direction,
        }
    }

    /// The number of first keys by which a scan can return its rows, and its direction. The keys read only this table.
    pub(super) fn order(&self, keys: &[Key]) -> (usize, Direction) {
        if keys.is_empty() || self.is_one_row() {
            return (keys.len(), Direction::Forward);
        }
        let table = &self.item.table;
        // Entries with equal values are in the order of their rows.
        let suffix = table
            .primary_key
            .as_ref()
            .filter(|key| self.position.is_some() && key.buckets().is_none());
        let parts: Vec<&Part> = self
            .parts()
            .iter()
            .chain(suffix.map_or(&[][..], |key| &key.parts))
            .collect();
        let ends_with_key = suffix.is_some() || (self.position.is_none() && !parts.is_empty());
        let is_fixed = |at: usize| at < self.equal && !matches!(self.used[at].test, Test::AnyOf(_));
        let (mut next, mut is_backward) = (0, None);
        let follows = |key: &&Key| {
            let is_key = |at: usize| {
                *self.subject(at, parts[at]) == key.expr
                    && key_family(parts[at].ty) == key_family(key.ty)
            };
            if (0..parts.len()).any(|at| (at < next || is_fixed(at)) && is_key(at)) {
                return true;
            }
            while is_fixed(next) {
                next += 1;
            }
            let Some(part) = parts.get(next) else {
                return ends_with_key;
            };
            let is_reversed = part.order.is_descending != key.order.is_descending;
            let has_no_nulls = !part.order.is_nullable
                || next < self.used.len().min(self.equal + 1)
                || part
                    .column()
                    .is_some_and(|at| table.columns[at].is_not_null);
            let nulls_fit = (part.order.nulls_first != is_reversed) == key.order.nulls_first;
            next += 1;
            is_key(next - 1)
                && keeps_order(part.ty)
                && (has_no_nulls || nulls_fit)
                && *is_backward.get_or_insert(is_reversed) == is_reversed
        };
        let sorted = keys.iter().take_while(follows).count();
        (
            sorted,
            if is_backward == Some(true) {
                Direction::Backward
            } else {
                Direction::Forward
            },
        )
    }

    /// Divides the intervals for `(a, b) > (x, y)` into `a = x AND b >= y`, and `a > x`. Returns `a`, and both in the order of the scan.
    pub(super) fn split(
        &self,
        condition: &'r Expr,
        direction: Direction,
    ) -> Option<(&'r Expr, [Access; 2])> {
        let [(comparison, first, ty), (next_comparison, second, next_ty)] =
            row_comparison(condition)?;
        let [part, next] = self.parts().get(self.equal..)?.first_chunk()?;
        let side = usize::from(comparison == Comparison::Less);
        let mut rest = self.access(direction);
        let bound = rest.range.as_mut()?[side].as_mut()?;
        let fits = (key_family(part.ty), key_family(next.ty)) == (ty, next_ty)
            && keeps_order(next.ty)
            && *self.subject(self.equal, part) == first[0]
            && *self.subject(self.equal + 1, next) == second[0]
            && bound.0 == first[1]
            && as_bound(&Test::Compare(next_comparison, Expr::Held))?.0 == side
            && !second[1].has_columns()
            && !condition.is_volatile()
            && self.lists().next().is_none();
        bound.1 = false;
        let (mut edge, mut range) = (rest.clone(), [None, None]);
        edge.equal.push(Probe::Value(first[1].clone()));
        range[side] = Some((second[1].clone(), true));
        edge.range = Some(range);
        let ascends = part.order.is_descending == (direction == Direction::Backward);
        fits.then(|| {
            (
                &first[0],
                if ascends == (side == 0) {
                    [edge, rest]
                } else {
                    [rest, edge]
                },
            )
        })
    }
}

/// The two comparisons of `CASE WHEN coalesce(a <> x, true) THEN a > x ELSE b > y END`, as which the binder compares two pairs.
fn row_comparison(condition: &Expr) -> Option<[(Comparison, &[Expr], Type); 2]> {
    use Expr::Apply;
    let (
        Apply(Op::Case, _),
        [
            Apply(Op::Coalesce, differs),
            Apply(Op::Compare(a, a_ty), first),
            Apply(Op::Compare(b, b_ty), second),
        ],
    ) = (condition, condition.operands())
    else {
        return None;
    };
    let is_guarded = matches!(&differs[0], Apply(Op::Compare(Comparison::NotEqual, ty), sides) if ty == a_ty && sides == first);
    is_guarded.then_some([(*a, first, *a_ty), (*b, second, *b_ty)])
}
