//! Traversals of logical plans. Those of a `SELECT` do not enter its nested queries.

use std::ops::Range;

use flotilla_sql_types::budget;

use super::{Group, Item, Query, Select, TableItem};
use crate::query::plan::{Expr, Key};

impl TableItem {
    pub(crate) fn slots(&self) -> Range<usize> {
        self.base..self.base + self.table.columns.len() + 1
    }
}

impl Item {
    pub(crate) fn groups(&self) -> &[Group] {
        match self {
            Self::Table(_) | Self::Derived(_) => &[],
            Self::Join(_, group) => std::slice::from_ref(group),
            Self::Full(sides, _) => &sides[..],
        }
    }

    pub(crate) fn groups_mut(&mut self) -> &mut [Group] {
        match self {
            Self::Table(_) | Self::Derived(_) => &mut [],
            Self::Join(_, group) => std::slice::from_mut(group),
            Self::Full(sides, _) => &mut sides[..],
        }
    }

    /// Whether the test holds for one of its tables and derived tables.
    pub(crate) fn any_leaf<'a>(&'a self, test: &mut dyn FnMut(&'a Self) -> bool) -> bool {
        match self.groups() {
            [] => test(self),
            groups => groups.iter().any(|group| group.any_leaf(test)),
        }
    }

    /// The slots of a table or a derived table.
    pub(crate) fn own_slots(&self) -> Range<usize> {
        match self {
            Self::Table(table) => table.slots(),
            Self::Derived(derived) => derived.slots.clone(),
            Self::Join(..) | Self::Full(..) => 0..0,
        }
    }

    pub(crate) fn fills(&self, slot: usize) -> bool {
        self.any_leaf(&mut |leaf| leaf.own_slots().contains(&slot))
    }

    /// Visits the slots that its expressions read.
    pub(crate) fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        match self {
            Self::Derived(derived) => derived
                .captures
                .iter()
                .for_each(|it| it.1.visit_columns(visit)),
            Self::Full(_, on) => on.iter().for_each(|it| it.visit_columns(visit)),
            Self::Table(_) | Self::Join(..) => {}
        }
        for group in self.groups() {
            group.visit_columns(visit);
        }
    }
}

impl Group {
    pub(crate) fn any_leaf<'a>(&'a self, test: &mut dyn FnMut(&'a Item) -> bool) -> bool {
        self.items.iter().any(|item| item.any_leaf(test))
    }

    /// Its tables and derived tables, also those within joins.
    pub(crate) fn leaves(&self) -> Vec<&Item> {
        let mut leaves = Vec::new();
        self.any_leaf(&mut |leaf| {
            leaves.push(leaf);
            false
        });
        leaves
    }

    pub(crate) fn fills(&self, slot: usize) -> bool {
        self.items.iter().any(|item| item.fills(slot))
    }

    /// The least range that includes its slots.
    pub(crate) fn slots(&self) -> Range<usize> {
        let ranges = self.leaves().into_iter().map(Item::own_slots);
        ranges
            .reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
            .unwrap_or_default()
    }

    pub(crate) fn visit_columns(&self, visit: &mut dyn FnMut(usize)) {
        for item in &self.items {
            item.visit_columns(visit);
        }
        for condition in &self.conditions {
            condition.visit_columns(visit);
        }
    }

    pub(crate) fn reads(&self, slots: &Range<usize>) -> bool {
        let mut is_read = false;
        self.visit_columns(&mut |slot| is_read |= slots.contains(&slot));
        is_read
    }

    /// Visits this group, and then those within it.
    pub(crate) fn for_each_group(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        visit(self);
        for item in &mut self.items {
            for group in item.groups_mut() {
                group.for_each_group(visit);
            }
        }
    }

    pub(crate) fn for_each_item(&mut self, visit: &mut dyn FnMut(&mut Item)) {
        self.for_each_group(&mut |group| group.items.iter_mut().for_each(&mut *visit));
    }

    pub(crate) fn for_each_expr(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        self.for_each_group(&mut |group| {
            group.conditions.iter_mut().for_each(&mut *visit);
            for item in &mut group.items {
                match item {
                    Item::Derived(derived) => {
                        derived.captures.iter_mut().for_each(|it| visit(&mut it.1))
                    }
                    Item::Full(_, on) => on.iter_mut().for_each(&mut *visit),
                    Item::Table(_) | Item::Join(..) => {}
                }
            }
        });
    }
}

fn visit_all(exprs: &mut [Expr], visit: &mut dyn FnMut(&mut Expr)) {
    exprs.iter_mut().for_each(visit);
}

fn visit_keys(keys: &mut [Key], visit: &mut dyn FnMut(&mut Expr)) {
    keys.iter_mut().for_each(|key| visit(&mut key.expr));
}

impl Select {
    pub(crate) fn for_each_expr(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        self.group.for_each_expr(visit);
        for computed in [&mut self.before_grouping, &mut self.before_sorting] {
            for (_, call) in &mut computed.sets {
                visit_all(&mut call.arguments, visit);
            }
            for (_, value) in &mut computed.values {
                visit(value);
            }
        }
        for call in &mut self.aggregates {
            visit_all(&mut call.arguments, visit);
            visit_all(call.filter.as_mut_slice(), visit);
            visit_keys(&mut call.order, visit);
        }
        for window in &mut self.windows {
            visit_keys(&mut window.partition, visit);
            visit_keys(&mut window.order, visit);
            for call in &mut window.calls {
                visit_all(&mut call.arguments, visit);
                visit_all(call.filter.as_mut_slice(), visit);
                for (distance, _) in call.frame.bounds.iter_mut().flatten() {
                    visit(distance);
                }
                for (key, limit) in call.frame.limits.iter_mut().flatten() {
                    visit(&mut key.expr);
                    visit(limit);
                }
            }
        }
        visit_keys(&mut self.grouping, visit);
        visit_all(&mut self.having, visit);
        visit_keys(&mut self.order, visit);
        visit_keys(&mut self.distinct, visit);
        visit_all(&mut self.recheck.joined, visit);
        visit_keys(&mut self.recheck.matched, visit);
        visit_all(&mut self.recheck.conditions, visit);
        visit_all(self.offset.as_mut_slice(), visit);
        visit_all(self.count.as_mut_slice(), visit);
        visit_all(&mut self.outputs, visit);
    }

    fn for_each_select(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        visit(self);
        self.group.for_each_item(&mut |item| {
            if let Item::Derived(derived) = item {
                derived.query.for_each_select(visit);
            }
        });
    }

    /// Its expressions, and numbers that describe its structure. A rewrite that changes the query changes these.
    pub(crate) fn outline(&mut self) -> (Vec<Expr>, Vec<usize>) {
        let (mut exprs, mut numbers) = (Vec::new(), Vec::new());
        self.for_each_select(&mut |select| {
            select.for_each_expr(&mut |expr| exprs.push(expr.copy()));
            numbers.extend([
                exprs.len(),
                select.aggregates.len(),
                select.windows.iter().map(|it| it.calls.len()).sum(),
            ]);
            select.group.for_each_group(&mut |group| {
                numbers.extend([group.items.len(), group.conditions.len()]);
                numbers.extend(group.items.iter().map(|item| match item {
                    Item::Join(kind, _) => *kind as usize,
                    Item::Derived(derived) => matches!(derived.query, Query::Common(_)).into(),
                    Item::Table(_) | Item::Full(..) => usize::MAX,
                }));
            });
        });
        (exprs, numbers)
    }

    /// For each slot, the number of references to it.
    pub(crate) fn uses(&mut self) -> Vec<usize> {
        let mut uses = vec![0; self.width];
        self.for_each_expr(&mut |expr| expr.visit_columns(&mut |slot| uses[slot] += 1));
        for target in &self.locks {
            uses[target.key_slot()] += 1;
        }
        uses
    }
}

impl Query {
    /// A clone that counts against the statement's memory. Beyond the limit it is empty, and the planning fails.
    pub(crate) fn copy(&self) -> Self {
        let (mut copy, mut bytes) = (self.clone(), 0);
        copy.for_each_select(&mut |select| {
            bytes += size_of::<Select>();
            select.for_each_expr(&mut |expr| bytes += expr.nodes() * size_of::<Expr>());
        });
        budget::allocate(bytes).map_or(Self::EMPTY, |()| copy)
    }

    /// Visits its `SELECT`s, and those in their `FROM`.
    fn for_each_select(&mut self, visit: &mut dyn FnMut(&mut Select)) {
        let parts = match self {
            Self::Select(select) => return select.for_each_select(visit),
            Self::With(_, query) => std::slice::from_mut(&mut **query),
            Self::Append(parts) => parts,
            Self::SetOperation { sides: parts, .. } | Self::Recursive { terms: parts, .. } => {
                &mut parts[..]
            }
            Self::Values(_) | Self::Function(_) | Self::Common(_) | Self::WorkTable(_) => &mut [],
        };
        parts
            .iter_mut()
            .for_each(|part| part.for_each_select(visit));
    }
}
