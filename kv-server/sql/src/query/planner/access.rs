//! Chooses how to read one table: an index, equal values for its first parts, and a range.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_store::Direction;
use flotilla_sql_types::{Type, Value};

use crate::query::plan::{
    Access, Comparison, Expr, Key, Node, Op, Probe, Scan, SubqueryKind, key_family,
};
use crate::schema::{Index, Part, Table};

/// The number of rows that a table without statistics is assumed to have.
const TABLE_ROWS: f64 = 10_000.0;
/// A small table may have grown since it was analyzed, so it keeps using its indexes.
const TABLE_ROWS_MIN: f64 = 100.0;

/// A table in `FROM`.
pub(crate) struct TableItem {
    pub(crate) table: Arc<Table>,
    pub(crate) alias: Option<String>,
    /// The slot of its first column.
    pub(crate) base: usize,
    /// One entry for each of `table.indexes`, or none if they have no expressions and predicates.
    pub(crate) indexes: Vec<BoundIndex>,
}

/// The expressions of an index, over the slots of its [`TableItem`].
pub(crate) struct BoundIndex {
    pub(crate) parts: Vec<Expr>,
    pub(crate) predicate: Option<Expr>,
}

/// The order in which a query needs its rows.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wanted<'a> {
    pub(crate) keys: &'a [Key],
    /// Whether it reads only the first ones.
    pub(crate) is_limited: bool,
}

/// One way to read a table.
pub(crate) struct Path {
    pub(crate) access: Access,
    /// The positions of the conditions that hold for all rows that it reads.
    exact: Vec<usize>,
    pub(crate) rows: f64,
    pub(crate) is_ordered: bool,
}

impl Path {
    fn cost(&self, wanted: Wanted<'_>) -> f64 {
        let reads = if self.access.index.is_some() {
            2.0
        } else {
            1.0
        };
        // A sort is expensive, because it can run out of memory.
        let order = match (self.is_ordered, wanted.is_limited) {
            _ if wanted.keys.is_empty() => 1.0,
            (true, true) => 0.1,
            (true, false) => 1.0,
            (false, _) => 2.1,
        };
        self.rows * reads * order
    }

    /// The conditions that the scan must still test.
    pub(crate) fn remaining(&self, mut conditions: Vec<Expr>) -> Option<Expr> {
        let mut positions = 0..;
        conditions.retain(|_| positions.next().is_some_and(|at| !self.exact.contains(&at)));
        Expr::all(conditions)
    }
}

/// One part of an index, for which conditions are searched.
struct Subject<'a> {
    expr: Expr,
    part: &'a Part,
    /// The slots of the table.
    slots: Range<usize>,
}

impl Subject<'_> {
    /// Whether a value can be computed before the scan.
    fn is_known(&self, expr: &Expr) -> bool {
        !expr.reads(&|slot| self.slots.contains(&slot)) && !expr.is_volatile()
    }

    fn is_equality(&self, op: &Op) -> bool {
        *op == Op::Compare(Comparison::Equal, key_family(self.part.ty))
    }

    /// The condition as a comparison of this part with a known value.
    fn comparison<'e>(&self, condition: &'e Expr) -> Option<(Comparison, &'e Expr)> {
        let Expr::Apply(Op::Compare(comparison, ty), sides) = condition else {
            return None;
        };
        let found = match &sides[..] {
            _ if *ty != key_family(self.part.ty) => return None,
            [a, b] if *a == self.expr => (*comparison, b),
            [a, b] if *b == self.expr => (comparison.mirrored(), a),
            _ => return None,
        };
        self.is_known(found.1).then_some(found)
    }

    /// The value that the condition, or one of its conjuncts, requires this part to have.
    fn required<'e>(&self, condition: &'e Expr) -> Option<&'e Expr> {
        match (condition, self.comparison(condition)) {
            (_, Some((Comparison::Equal, value))) => Some(value),
            (Expr::Apply(Op::And, all), _) => all.iter().find_map(|e| self.required(e)),
            _ => None,
        }
    }

    /// The one value that the condition allows.
    fn value(&self, condition: &Expr) -> Option<Probe> {
        match condition {
            _ if *condition == self.expr => Some(Probe::Value(Expr::bool(true))),
            Expr::Apply(Op::Not, value) if value[0] == self.expr => {
                Some(Probe::Value(Expr::bool(false)))
            }
            Expr::Apply(Op::IsNull, value) if value[0] == self.expr => {
                self.part.order.is_nullable.then_some(Probe::Null)
            }
            _ => self.required(condition).cloned().map(Probe::Value),
        }
    }

    /// An array of the values that the condition allows, and whether they all satisfy it.
    fn list(&self, condition: &Expr) -> Option<(Expr, bool)> {
        let Expr::Apply(op, operands) = condition else {
            return None;
        };
        match (op, &operands[..]) {
            (Op::Quantified(test, false), [value, array])
                if self.is_equality(test) && *value == self.expr && self.is_known(array) =>
            {
                Some((array.clone(), true))
            }
            (Op::Subquery(query), [value]) if *value == self.expr && !query.is_correlated => {
                let SubqueryKind::Quantified {
                    tests,
                    is_all: false,
                } = &query.kind
                else {
                    return None;
                };
                let array = Expr::Apply(Op::SubqueryValues(query.clone()), Vec::new());
                self.is_equality(&tests[0]).then_some((array, true))
            }
            (Op::Or, branches) => {
                let values = branches.iter().map(|branch| self.required(branch).cloned());
                Some((
                    Expr::Apply(Op::Array, values.collect::<Option<_>>()?),
                    false,
                ))
            }
            _ => None,
        }
    }

    /// The bounds that the conditions give, if they exclude nulls.
    fn range(&self, conditions: &[Expr]) -> Option<[Option<(Expr, bool)>; 2]> {
        let mut range: Option<[Option<(Expr, bool)>; 2]> = None;
        for condition in conditions {
            let bound = |value: &Expr, is_inclusive| Some((value.clone(), is_inclusive));
            let found = match self.comparison(condition) {
                Some((Comparison::Greater, value)) => [bound(value, false), None],
                Some((Comparison::GreaterOrEqual, value)) => [bound(value, true), None],
                Some((Comparison::Less, value)) => [None, bound(value, false)],
                Some((Comparison::LessOrEqual, value)) => [None, bound(value, true)],
                _ if self.is_not_null(condition) => [None, None],
                _ => match self.like_range(condition) {
                    Some(found) => found,
                    None => continue,
                },
            };
            for (known, found) in range.get_or_insert_default().iter_mut().zip(found) {
                *known = known.take().or(found);
            }
        }
        range
    }

    fn is_not_null(&self, condition: &Expr) -> bool {
        matches!(condition, Expr::Apply(Op::Not, negated)
            if matches!(&negated[0], Expr::Apply(Op::IsNull, value) if value[0] == self.expr))
    }

    /// The range of the strings that start as a constant pattern of `LIKE` does.
    fn like_range(&self, condition: &Expr) -> Option<[Option<(Expr, bool)>; 2]> {
        let Expr::Apply(Op::Call(callee), operands) = condition else {
            return None;
        };
        let [value, Expr::Constant(Value::Text(pattern))] = &operands[..] else {
            return None;
        };
        if callee.0.name != "~~" || *value != self.expr || key_family(self.part.ty) != Type::TEXT {
            return None;
        }
        let prefix = pattern.split(['%', '_', '\\']).next()?;
        let mut after = prefix.to_owned();
        let next = char::from_u32(u32::from(after.pop()?) + 1)?;
        after.push(next);
        let text = |text: &str| Expr::Constant(Value::text(text));
        Some([Some((text(prefix), true)), Some((text(&after), false))])
    }
}

impl TableItem {
    pub(crate) fn slots(&self) -> Range<usize> {
        self.base..self.base + self.table.columns.len() + 1
    }

    /// The number of distinct values, if the expression is one of its columns and has statistics.
    fn distinct(&self, expr: &Expr) -> Option<f64> {
        let position = expr.as_column()?.checked_sub(self.base)?;
        let statistics = self.table.statistics.as_ref().filter(|it| it.rows > 0)?;
        statistics.distinct.get(position).map(|count| *count as f64)
    }

    /// The estimated rows that satisfy the conditions; `None` without statistics.
    pub(super) fn matches(&self, conditions: &[Expr]) -> Option<f64> {
        let rows = self.table.statistics.as_ref()?.rows as f64;
        let divisor = |condition: &Expr| match condition {
            Expr::Apply(Op::Compare(Comparison::Equal, _), sides) => sides
                .iter()
                .find_map(|side| self.distinct(side))
                .unwrap_or(200.0)
                .max(1.0),
            _ => 3.0,
        };
        let by_index = self.path(conditions, Wanted::default()).rows;
        Some(
            (rows / conditions.iter().map(divisor).product::<f64>())
                .min(by_index)
                .max(1.0),
        )
    }

    /// The parts of an index; `position` is that in `table.indexes`.
    fn subjects<'a>(
        &'a self,
        index: &'a Index,
        position: Option<usize>,
    ) -> impl Iterator<Item = Subject<'a>> {
        let bound = position.and_then(|position| self.indexes.get(position));
        index.parts.iter().enumerate().map_while(move |(at, part)| {
            let expr = match part.column() {
                Some(column) => Expr::column(self.base + column),
                None => bound?.parts[at].clone(),
            };
            Some(Subject {
                expr,
                part,
                slots: self.slots(),
            })
        })
    }

    /// The cheapest path. The conditions may read the table's slots and those of the seed.
    pub(crate) fn path(&self, conditions: &[Expr], wanted: Wanted<'_>) -> Path {
        let mut best = self.index_path(None, conditions, wanted);
        for position in 0..self.table.indexes.len() {
            if best.rows <= 1.0 {
                break;
            }
            let predicate = self
                .indexes
                .get(position)
                .and_then(|i| i.predicate.as_ref());
            if self.table.indexes[position].is_filling
                || predicate.is_some_and(|predicate| !is_implied(predicate, conditions))
            {
                continue;
            }
            let mut path = self.index_path(Some(position), conditions, wanted);
            if predicate.is_some() {
                path.rows = (path.rows / 10.0).max(1.0);
            }
            if path.cost(wanted) < best.cost(wanted) {
                best = path;
            }
        }
        best
    }

    fn index_path(&self, position: Option<usize>, conditions: &[Expr], wanted: Wanted<'_>) -> Path {
        let access = Access {
            index: position,
            equal: Vec::new(),
            is_unique: false,
            range: None,
            direction: Direction::Forward,
        };
        let is_ordered = wanted.keys.is_empty();
        let mut path = Path {
            access,
            exact: Vec::new(),
            rows: self
                .table
                .statistics
                .as_ref()
                .map_or(TABLE_ROWS, |it| TABLE_ROWS_MIN.max(it.rows as f64)),
            is_ordered,
        };
        let index = position.map(|at| &self.table.indexes[at]);
        let Some(index) = index.or(self.table.primary_key.as_ref()) else {
            return path;
        };
        let (mut has_list, mut has_null) = (false, false);
        for subject in self.subjects(index, position) {
            let numbered = || conditions.iter().enumerate();
            if let Some((at, probe)) = numbered().find_map(|(at, c)| Some((at, subject.value(c)?)))
            {
                has_null |= matches!(probe, Probe::Null);
                path.access.equal.push(probe);
                path.exact.push(at);
            } else if !has_list
                && let Some((at, (array, is_exact))) =
                    numbered().find_map(|(at, c)| Some((at, subject.list(c)?)))
            {
                // A second list would multiply the number of spans.
                has_list = true;
                path.access.equal.push(Probe::AnyOf(array));
                path.exact.extend(is_exact.then_some(at));
            } else {
                path.access.range = subject.range(conditions);
                let bounds = path.access.range.iter().flatten().flatten().count();
                path.rows /= [1.0, 3.0, 10.0][bounds];
                break;
            }
            let is_first = path.access.equal.len() == 1;
            path.rows /= match self.distinct(&subject.expr) {
                // Of few values, a query tends to ask for the rare one.
                Some(distinct) => distinct.max(3.0),
                None if is_first && subject.part.ty != Type::BOOL => 200.0,
                None => 3.0,
            };
        }
        path.access.is_unique = index.is_unique
            && path.access.equal.len() == index.parts.len()
            && (!has_null || index.nulls_are_equal);
        path.rows = if path.access.is_unique {
            1.0
        } else {
            path.rows.max(2.0)
        };
        if has_list {
            path.rows *= 5.0;
        }
        if path.access.is_unique && !has_list {
            path.is_ordered = true;
        } else if !path.is_ordered
            && let Some(direction) = self.direction(index, &path.access, wanted.keys)
        {
            (path.access.direction, path.is_ordered) = (direction, true);
        }
        path
    }

    /// The direction in which a scan returns rows in the order of `keys`, if there is one.
    fn direction(&self, index: &Index, access: &Access, keys: &[Key]) -> Option<Direction> {
        let mut subjects: Vec<_> = self.subjects(index, access.index).collect();
        // Entries with equal values are in the order of their rows.
        let primary = self
            .table
            .primary_key
            .as_ref()
            .filter(|primary| access.index.is_some() && primary.buckets().is_none());
        subjects.extend(
            primary
                .into_iter()
                .flat_map(|primary| self.subjects(primary, None)),
        );
        let is_fixed =
            |at: usize| matches!(access.equal.get(at), Some(Probe::Value(_) | Probe::Null));
        let (mut next, mut is_backward) = (0, None);
        for key in keys {
            let is_key = |subject: &Subject<'_>| {
                subject.expr == key.expr && key_family(subject.part.ty) == key_family(key.ty)
            };
            let mut numbered = subjects.iter().enumerate();
            if numbered.any(|(at, subject)| (at < next || is_fixed(at)) && is_key(subject)) {
                continue;
            }
            while is_fixed(next) {
                next += 1;
            }
            let Some(subject) = subjects.get(next) else {
                // After the whole primary key no two rows are equal.
                if access.index.is_some() {
                    primary?;
                }
                break;
            };
            let order = subject.part.order;
            let is_reversed = order.is_descending != key.order.is_descending;
            let has_no_nulls = !order.is_nullable
                || next < access.equal.len() + usize::from(access.range.is_some())
                || subject
                    .part
                    .column()
                    .is_some_and(|at| self.table.columns[at].is_not_null);
            let nulls_fit = (order.nulls_first != is_reversed) == key.order.nulls_first;
            if !is_key(subject)
                || *is_backward.get_or_insert(is_reversed) != is_reversed
                || !(has_no_nulls || nulls_fit)
            {
                return None;
            }
            next += 1;
        }
        Some(if is_backward == Some(true) {
            Direction::Backward
        } else {
            Direction::Forward
        })
    }

    /// The scan of a path. `needed` tells for each slot whether the query reads it.
    pub(crate) fn scan(&self, path: Path, conditions: Vec<Expr>, needed: &[bool]) -> Node {
        let count = self.table.columns.len();
        Node::Scan(Arc::new(Scan {
            table: self.table.clone(),
            alias: self.alias.clone(),
            base: self.base,
            columns: (0..count).filter(|at| needed[self.base + at]).collect(),
            needs_key: needed[self.base + count],
            filter: path.remaining(conditions),
            access: path.access,
        }))
    }
}

fn is_implied(predicate: &Expr, conditions: &[Expr]) -> bool {
    match predicate {
        Expr::Apply(Op::And, all) => all.iter().all(|part| is_implied(part, conditions)),
        _ => conditions
            .iter()
            .any(|condition| condition.implies(predicate)),
    }
}
