//! The expressions that each step evaluates, from which an operator knows the slots that it needs of its inputs.

use super::columns::Slots;
use super::project::Item;
use crate::query::plan::{Access, Expr, Key, Node, Probe, Step};

fn items(keys: &[Key]) -> Vec<Item<'_>> {
    keys.iter().map(|key| (&key.expr).into()).collect()
}

/// What a step computes for every row of its input, or of the inner input of a join.
pub(super) fn computed(step: &Step, is_inner: bool) -> Vec<Item<'_>> {
    match step {
        Step::Project(plan) => plan.outputs.iter().map(Item::from).collect(),
        Step::Compute(plan) => plan.1.iter().map(|(_, expr)| expr.into()).collect(),
        Step::HashJoin(plan) if is_inner => items(&plan.inner_keys),
        Step::HashJoin(plan) => items(&plan.outer_keys),
        Step::Sort(plan) => items(&plan.keys),
        Step::Unique(plan) => items(&plan.1),
        Step::Limit(plan) => items(&plan.ties),
        Step::Window(plan) => [items(&plan.1.partition), items(&plan.1.order)].concat(),
        Step::Aggregate(plan) => {
            let mut all = items(&plan.keys);
            for call in &plan.calls {
                let guard = call.filter.as_ref().map(|_| all.len());
                all.extend(call.filter.iter().map(Item::from));
                let exprs = call
                    .arguments
                    .iter()
                    .chain(call.order.iter().map(|key| &key.expr));
                all.extend(exprs.map(|expr| Item { expr, guard }));
            }
            all
        }
        _ => Vec::new(),
    }
}

/// The values of the first parts, and then the bounds.
pub(super) fn probed(access: &Access) -> impl Iterator<Item = &Expr> {
    let equal = access.equal.iter().filter_map(|probe| match probe {
        Probe::Value(expr) | Probe::AnyOf(expr) => Some(expr),
        Probe::Null => None,
    });
    equal.chain(
        access
            .range
            .iter()
            .flatten()
            .flatten()
            .map(|bound| &bound.0),
    )
}

/// Adds the slots that a step reads of its inputs or its seed.
pub(super) fn add_step(step: &Step, slots: &mut Slots) {
    let add = &mut |expr: &Expr| expr.visit_columns(&mut |slot| slots.insert(slot));
    computed(step, false).iter().for_each(|item| add(item.expr));
    match step {
        Step::Scan(plan) => plan
            .union
            .iter()
            .chain([&plan.access])
            .flat_map(probed)
            .chain(&plan.filter)
            .for_each(add),
        Step::Source(plan) => plan.captures.iter().for_each(|capture| add(&capture.1)),
        Step::Filter(plan) => add(&plan.1),
        Step::ProjectSet(plan) => plan.1.iter().flat_map(|set| &set.1.arguments).for_each(add),
        Step::HashJoin(plan) => plan
            .inner_keys
            .iter()
            .map(|key| &key.expr)
            .chain(&plan.condition)
            .for_each(add),
        Step::Limit(plan) => plan.count.iter().chain(&plan.offset).for_each(add),
        Step::Window(plan) => {
            let limits = plan
                .1
                .calls
                .iter()
                .flat_map(|call| call.frame.limits.iter().flatten());
            limits
                .flat_map(|(key, limit)| [&key.expr, limit])
                .chain(plan.1.exprs())
                .for_each(add);
        }
        Step::Lock(plan) => {
            plan.recheck.iter().flatten().for_each(add);
            plan.targets
                .iter()
                .for_each(|target| slots.insert(target.key_slot()));
        }
        Step::NestedLoop(plan) => {
            add_seeded(&plan.inner, slots);
            if let Some((_, join)) = &plan.fallback {
                add_step(&Step::HashJoin(join.clone()), slots);
            }
        }
        _ => {}
    }
}

/// Adds all slots that a node and its inputs may read of their seed.
fn add_seeded(node: &Node, slots: &mut Slots) {
    let add = &mut |input: &Node| add_seeded(input, slots);
    match &node.step {
        Step::Project(_) => return,
        Step::Append(inputs) => inputs.iter().for_each(add),
        Step::With(plan) => add(&plan.1),
        Step::Filter(plan) => add(&plan.0),
        Step::Compute(plan) => add(&plan.0),
        Step::ProjectSet(plan) => add(&plan.0),
        Step::NestedLoop(plan) => add(&plan.outer),
        Step::HashJoin(plan) => [&plan.outer, &plan.inner].into_iter().for_each(add),
        Step::Aggregate(plan) => add(&plan.input),
        Step::Window(plan) => add(&plan.0),
        Step::Sort(plan) => add(&plan.input),
        Step::Unique(plan) => add(&plan.0),
        Step::Lock(plan) => add(&plan.input),
        Step::Limit(plan) => add(&plan.input),
        _ => {}
    }
    add_step(&node.step, slots);
}
