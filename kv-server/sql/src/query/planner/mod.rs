//! The planner: places conditions, and chooses the order and the method of joins.
//!
//! Inner joins are ordered greedily, by the estimated rows of each item given those before it. An
//! item that an index can reach from them runs in a nested loop, unless statistics show that reading all of it is cheaper; any other is
//! hashed.

mod access;
mod select;

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Error, Value, budget};

use super::plan::{
    AggregateCall, Comparison, Expr, HashJoin, Key, Limit, NestedLoop, Node, Op, Source,
};
pub(super) use access::{BoundIndex, TableItem, Wanted};
pub(super) use select::{Ordinal, Select};

/// The number of rows that a subquery or a function is assumed to return.
const SOURCE_ROWS: f64 = 40.0;

/// A lookup in a nested loop costs as much as scanning and hashing this many rows.
const LOOKUP_ROWS: f64 = 4.0;

/// The joins so far.
struct Outer {
    node: Node,
    /// The estimated rows that will be read of it, if all its tables have statistics.
    rows: Option<f64>,
    /// Its slots, if it may become the hashed side: then the join does not keep its order.
    slots: Option<Range<usize>>,
}

/// An item of `FROM`. Its slots are contiguous.
pub(crate) enum Item {
    Table(TableItem),
    Source(Arc<Source>, Range<usize>),
    Outer(Box<OuterJoin>),
}

/// Items under inner joins, and the conditions on them.
#[derive(Default)]
pub(crate) struct Group {
    pub(super) items: Vec<Item>,
    pub(super) conditions: Vec<Expr>,
}

/// A left or a full join. A right join has its sides exchanged.
pub(crate) struct OuterJoin {
    pub(super) preserved: Group,
    pub(super) nullable: Group,
    pub(super) conditions: Vec<Expr>,
    pub(super) is_full: bool,
}

fn hull(a: Range<usize>, b: Range<usize>) -> Range<usize> {
    a.start.min(b.start)..a.end.max(b.end)
}

fn reads(expr: &Expr, slots: &Range<usize>) -> bool {
    expr.reads(&|slot| slots.contains(&slot))
}

impl Item {
    fn slots(&self) -> Range<usize> {
        match self {
            Self::Table(table) => table.slots(),
            Self::Source(_, slots) => slots.clone(),
            Self::Outer(join) => hull(join.preserved.slots(), join.nullable.slots()),
        }
    }

    /// Visits the slots that the item's own expressions read.
    fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        match self {
            Self::Table(_) => {}
            Self::Source(source, _) => {
                source
                    .captures
                    .iter()
                    .for_each(|(_, expr)| expr.visit_columns(visit));
            }
            Self::Outer(join) => {
                join.preserved.visit_columns(visit);
                join.nullable.visit_columns(visit);
                join.conditions
                    .iter()
                    .for_each(|expr| expr.visit_columns(visit));
            }
        }
    }

    /// The slots of other items to which it refers by `LATERAL`.
    fn lateral_slots(&self) -> Vec<usize> {
        let (own, mut slots) = (self.slots(), Vec::new());
        self.visit_columns(&mut |slot| slots.extend((!own.contains(&slot)).then_some(slot)));
        slots
    }

    /// The estimated rows that satisfy the conditions; `None` without statistics.
    fn matches(&self, conditions: &[Expr]) -> Option<f64> {
        match self {
            Self::Table(table) => table.matches(conditions),
            Self::Source(..) => None,
            Self::Outer(join) => join.preserved.matches(),
        }
    }

    /// The estimated rows that the item reads, given conditions over its slots and the seed.
    fn rows(&self, conditions: &[Expr]) -> f64 {
        match self {
            Self::Table(table) => table.path(conditions, Wanted::default()).rows,
            Self::Source(..) => SOURCE_ROWS,
            Self::Outer(join) if join.is_full => join.preserved.rows(&[]),
            Self::Outer(join) => {
                let nullable = join.nullable.slots();
                let usable = conditions.iter().filter(|c| !reads(c, &nullable));
                join.preserved.rows(&usable.cloned().collect::<Vec<_>>())
            }
        }
    }
}

impl Group {
    pub(super) fn append(&mut self, mut other: Self) {
        self.items.append(&mut other.items);
        self.conditions.append(&mut other.conditions);
    }

    pub(super) fn slots(&self) -> Range<usize> {
        self.items
            .iter()
            .map(Item::slots)
            .reduce(hull)
            .unwrap_or_default()
    }

    pub(super) fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        self.items.iter().for_each(|item| item.visit_columns(visit));
        self.conditions
            .iter()
            .for_each(|expr| expr.visit_columns(visit));
    }

    /// Whether it refers to some of these slots.
    pub(super) fn reads(&self, slots: &Range<usize>) -> bool {
        let mut is_read = false;
        self.visit_columns(&mut |slot| is_read |= slots.contains(&slot));
        is_read
    }

    /// Whether `conditions` alone decide if a combination of rows belongs to the result.
    pub(super) fn is_plain(&self) -> bool {
        let is_plain =
            |item: &Item| !matches!(item, Item::Outer(_)) && item.lateral_slots().is_empty();
        self.items.iter().all(is_plain)
    }

    /// Like [`Item::matches`], for a group of one item.
    fn matches(&self) -> Option<f64> {
        match &self.items[..] {
            [item] => item.matches(&self.conditions),
            _ => None,
        }
    }

    /// The estimated rows of the item with which a plan would start.
    fn rows(&self, more: &[Expr]) -> f64 {
        let all = self.slots();
        let rows = self.items.iter().map(|item| {
            let own = item.slots();
            let is_other = |slot| all.contains(&slot) && !own.contains(&slot);
            let usable = self
                .conditions
                .iter()
                .chain(more)
                .filter(|c| !c.reads(&is_other));
            item.rows(&usable.cloned().collect::<Vec<_>>())
        });
        rows.fold(f64::MAX, f64::min)
    }
}

/// Plans the `FROM` and `WHERE` of one `SELECT`.
pub(super) struct Planner {
    /// For each slot, whether the query reads it.
    pub(super) needed: Vec<bool>,
}

impl Planner {
    /// The plan of a group, and whether its rows have the wanted order.
    pub(super) fn group(&self, group: Group, wanted: Wanted<'_>) -> (Node, bool) {
        if let Err(error) = budget::spend(budget::STEP * group.conditions.len()) {
            return interrupted(error);
        }
        let all = group.slots();
        let Group {
            mut items,
            mut conditions,
        } = group;
        let is_constant = |c: &mut Expr| !reads(c, &all) && !c.is_volatile();
        let gate: Vec<Expr> = conditions.extract_if(.., is_constant).collect();
        let (node, is_ordered) = match items.pop() {
            None => return (Node::Seed.filter(gate).filter(conditions), true),
            Some(item) if items.is_empty() => self.item(item, conditions, wanted),
            Some(item) => {
                items.push(item);
                self.inner_joins(items, conditions, wanted)
            }
        };
        if gate.is_empty() {
            return (node, is_ordered);
        }
        let join = NestedLoop {
            outer: Node::Seed.filter(gate),
            inner: node,
            keeps_outer: false,
        };
        (Node::NestedLoop(Arc::new(join)), is_ordered)
    }

    fn inner_joins(
        &self,
        mut items: Vec<Item>,
        mut conditions: Vec<Expr>,
        wanted: Wanted<'_>,
    ) -> (Node, bool) {
        let volatile: Vec<Expr> = conditions.extract_if(.., |c| c.is_volatile()).collect();
        let mut is_missing = vec![false; self.needed.len()];
        items
            .iter()
            .for_each(|item| is_missing[item.slots()].fill(true));
        let mut is_joined = vec![false; self.needed.len()];
        let (mut plan, mut is_ordered) = (None, false);
        // A limit may end the query after a few rows.
        let (mut rows, mut filled) = ((!wanted.is_limited).then_some(1.0), None);
        let has_order = !wanted.keys.is_empty();
        while !items.is_empty() {
            if let Err(error) = budget::check() {
                return interrupted(error);
            }
            let wanted = if plan.is_none() {
                wanted
            } else {
                Wanted::default()
            };
            let item = items.remove(next_item(
                &items,
                &conditions,
                &is_missing,
                &is_joined,
                wanted,
            ));
            let slots = item.slots();
            is_missing[slots.clone()].fill(false);
            let ready: Vec<_> = conditions
                .extract_if(.., |c| !c.reads(&|slot| is_missing[slot]))
                .collect();
            let matches = item.matches(&ready);
            plan = Some(match plan {
                None => {
                    let is_own = |key: &Key| !key.expr.reads(&|slot| is_missing[slot]);
                    let can_order = wanted.keys.iter().all(is_own);
                    let wanted = if can_order { wanted } else { Wanted::default() };
                    let (node, is_in_order) = self.item(item, ready, wanted);
                    is_ordered = can_order && is_in_order;
                    node
                }
                Some(outer) => {
                    let inner = Group {
                        items: vec![item],
                        conditions: Vec::new(),
                    };
                    let is_apart = |filled: &Range<usize>| {
                        filled.end <= slots.start || slots.end <= filled.start
                    };
                    let slots = filled
                        .clone()
                        .filter(|filled| is_apart(filled) && !(is_ordered && has_order));
                    self.join(
                        Outer {
                            node: outer,
                            rows,
                            slots,
                        },
                        &|slot| is_joined[slot],
                        inner,
                        ready,
                        false,
                    )
                }
            });
            rows = rows.zip(matches).map(|(rows, matches)| rows * matches);
            filled = Some(hull(filled.unwrap_or(slots.clone()), slots.clone()));
            is_joined[slots].fill(true);
        }
        (plan.unwrap_or(Node::Seed).filter(volatile), is_ordered)
    }

    fn item(&self, item: Item, mut conditions: Vec<Expr>, wanted: Wanted<'_>) -> (Node, bool) {
        let join = match item {
            Item::Table(table) => {
                let path = table.path(&conditions, wanted);
                let is_ordered = path.is_ordered;
                return (table.scan(path, conditions, &self.needed), is_ordered);
            }
            Item::Source(source, _) => {
                return (
                    Node::Source(source).filter(conditions),
                    wanted.keys.is_empty(),
                );
            }
            Item::Outer(join) => *join,
        };
        let OuterJoin {
            mut preserved,
            nullable,
            conditions: on,
            is_full,
        } = join;
        let (outer_slots, inner_slots) = (preserved.slots(), nullable.slots());
        let is_outer = |slot| outer_slots.contains(&slot);
        if is_full {
            let outer = self.group(preserved, Wanted::default()).0;
            let mut join = self.hash_join(outer, &is_outer, nullable, on);
            (join.keeps_outer, join.keeps_inner) = (true, true);
            return (
                Node::HashJoin(Arc::new(join)).filter(conditions),
                wanted.keys.is_empty(),
            );
        }
        let is_early = |c: &mut Expr| !reads(c, &inner_slots) && !c.is_volatile();
        preserved
            .conditions
            .extend(conditions.extract_if(.., is_early));
        let can_order = !wanted.keys.iter().any(|key| reads(&key.expr, &inner_slots));
        let wanted = if can_order { wanted } else { Wanted::default() };
        let rows = preserved.matches().filter(|_| !wanted.is_limited);
        let (node, is_ordered) = self.group(preserved, wanted);
        let node = self.join(
            Outer {
                node,
                rows,
                slots: None,
            },
            &is_outer,
            nullable,
            on,
            true,
        );
        (node.filter(conditions), can_order && is_ordered)
    }

    /// An inner or a left join. `is_outer` tells the slots that `outer` fills.
    fn join(
        &self,
        Outer {
            node: outer,
            rows,
            slots,
        }: Outer,
        is_outer: &dyn Fn(usize) -> bool,
        mut inner: Group,
        mut conditions: Vec<Expr>,
        keeps_outer: bool,
    ) -> Node {
        let is_local = |c: &mut Expr| !c.reads(is_outer) && !c.is_volatile();
        inner.conditions.extend(conditions.extract_if(.., is_local));
        let mut is_lateral = false;
        inner.visit_columns(&mut |slot| is_lateral |= is_outer(slot));
        let (reached, all, matches) = (inner.rows(&conditions), inner.rows(&[]), inner.matches());
        let has_key = conditions.iter().any(|c| matches!(c, Expr::Apply(Op::Compare(Comparison::Equal, _), sides) if sides.iter().all(|side| side.as_column().is_some())));
        let is_hash_cheaper = has_key
            && matches.is_some()
            && rows.is_some_and(|rows| rows * reached * LOOKUP_ROWS > all + rows);
        if is_lateral || (reached < all && !is_hash_cheaper) {
            inner.conditions.append(&mut conditions);
            let inner = self.group(inner, Wanted::default()).0;
            return Node::NestedLoop(Arc::new(NestedLoop {
                outer,
                inner,
                keeps_outer,
            }));
        }
        let mut join = HashJoin {
            keeps_outer,
            ..self.hash_join(outer, is_outer, inner, conditions)
        };
        if let (Some(slots), Some(rows), Some(matches)) = (slots, rows, matches)
            && rows < matches
        {
            std::mem::swap(&mut join.outer, &mut join.inner);
            std::mem::swap(&mut join.outer_keys, &mut join.inner_keys);
            join.inner_slots = slots;
        }
        Node::HashJoin(Arc::new(join))
    }

    fn hash_join(
        &self,
        outer: Node,
        is_outer: &dyn Fn(usize) -> bool,
        inner: Group,
        mut conditions: Vec<Expr>,
    ) -> HashJoin {
        let inner_slots = inner.slots();
        let (mut outer_keys, mut inner_keys) = (Vec::new(), Vec::new());
        conditions.retain(|condition| {
            let Expr::Apply(Op::Compare(Comparison::Equal, ty), sides) = condition else {
                return true;
            };
            let fits = |(a, b): &(&Expr, &Expr)| !reads(a, &inner_slots) && !b.reads(is_outer);
            let pairs = [(&sides[0], &sides[1]), (&sides[1], &sides[0])];
            let Some((a, b)) = pairs
                .into_iter()
                .find(fits)
                .filter(|_| !condition.is_volatile())
            else {
                return true;
            };
            outer_keys.push(Key::new(a.clone(), *ty));
            inner_keys.push(Key::new(b.clone(), *ty));
            false
        });
        HashJoin {
            outer,
            inner: self.group(inner, Wanted::default()).0,
            inner_slots,
            outer_keys,
            inner_keys,
            condition: Expr::all(conditions),
            keeps_outer: false,
            keeps_inner: false,
        }
    }

    /// If all calls are `min` or `max` and an index has the order of each, a plan that reads only
    /// the first row in each of these orders.
    pub(super) fn extremes(&self, group: &Group, calls: &[AggregateCall]) -> Option<Node> {
        let [Item::Table(table)] = &group.items[..] else {
            return None;
        };
        if calls.is_empty() || group.conditions.iter().any(Expr::is_volatile) {
            return None;
        }
        let first_row = |call: &AggregateCall| {
            let is_descending = match call.function.name {
                "min" if call.filter.is_none() => false,
                "max" if call.filter.is_none() => true,
                _ => return None,
            };
            let expr = call.arguments.first()?.clone();
            let count_node = &mut |_: &Expr| budget::allocate(size_of::<Expr>()).is_err();
            if group
                .conditions
                .iter()
                .any(|condition| condition.any(count_node))
            {
                return None;
            }
            let mut conditions = group.conditions.clone();
            conditions.push(expr.clone().not_null());
            let order = Order {
                is_descending,
                ..Order::ASCENDING
            };
            let keys = &[Key {
                expr,
                ty: call.function.arguments[0],
                order,
            }];
            let path = table.path(
                &conditions,
                Wanted {
                    keys,
                    is_limited: true,
                },
            );
            let input = path
                .is_ordered
                .then(|| table.scan(path, conditions, &self.needed))?;
            let count = Some(Expr::Constant(Value::Int(1)));
            Some(Node::Limit(Arc::new(Limit {
                input,
                count,
                offset: None,
                ties: Vec::new(),
            })))
        };
        calls
            .iter()
            .map(first_row)
            .collect::<Option<_>>()
            .map(Node::Append)
    }
}

/// Stands for the rest of a plan whose statement was cancelled.
fn interrupted(error: Error) -> (Node, bool) {
    (
        Node::Seed.filter(vec![Expr::Apply(Op::Fail(error), Vec::new())]),
        true,
    )
}

/// The position of the item to join next.
fn next_item(
    items: &[Item],
    conditions: &[Expr],
    is_missing: &[bool],
    is_joined: &[bool],
    wanted: Wanted<'_>,
) -> usize {
    let is_first = !is_joined.contains(&true);
    let mut best = (0, f64::MAX);
    for (position, item) in items.iter().enumerate() {
        if budget::check().is_err() {
            break;
        }
        if item.lateral_slots().iter().any(|slot| is_missing[*slot]) {
            continue;
        }
        let own = item.slots();
        let is_unknown = |slot| is_missing[slot] && !own.contains(&slot);
        let usable = conditions
            .iter()
            .filter(|c| reads(c, &own) && !c.reads(&is_unknown));
        let usable: Vec<Expr> = usable.cloned().collect();
        let mut cost = item.rows(&usable);
        let is_connected = usable.iter().any(|c| c.reads(&|slot| is_joined[slot]));
        if !is_first && !is_connected && cost > 1.0 {
            cost *= 1e6;
        }
        cost /= match item.matches(&usable) {
            Some(matches) => item.rows(&usable) / matches,
            // Each condition is assumed to reject some rows.
            None => 1.0 + usable.len() as f64 / 2.0,
        };
        if let Item::Table(table) = item
            && wanted.is_limited
            && !wanted.keys.is_empty()
            && table.path(&usable, wanted).is_ordered
        {
            cost /= 10.0;
        }
        if cost < best.1 {
            best = (position, cost);
        }
    }
    best.0
}
