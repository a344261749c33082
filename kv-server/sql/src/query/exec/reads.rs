//! The expressions that each step evaluates, from which an operator knows the slots that it needs of its inputs.

use super::columns::Slots;
use super::json;
use super::project::Item;
use crate::query::plan::{Key, Node, Step};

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

/// Adds the slots that a step reads of its inputs or its seed.
pub(super) fn add_step(step: &Step, slots: &mut Slots) {
    add_read(step, false, slots);
}

/// `is_repeated`: the step sees each row many times, so a search of `jsonb` costs more than parsing it once.
fn add_read(step: &Step, is_repeated: bool, slots: &mut Slots) {
    step.visit_exprs(&mut |expr| {
        let is_repeated = match step {
            Step::Window(_) => true,
            Step::HashJoin(join) => {
                is_repeated || (join.condition.as_ref()).is_some_and(|it| std::ptr::eq(it, expr))
            }
            _ => is_repeated,
        };
        // An evaluation row by row cannot search the text.
        match is_repeated || expr.is_volatile() {
            true => expr.visit_columns(&mut |slot| slots.insert(slot)),
            false => json::add_slots(expr, slots),
        }
    });
    match step {
        Step::Lock(plan) => plan
            .targets
            .iter()
            .for_each(|target| slots.insert(target.key_slot())),
        Step::NestedLoop(plan) => {
            add_seeded(&plan.inner, slots);
            if let Some(fallback) = &plan.fallback {
                add_step(&Step::HashJoin(fallback.join.clone()), slots);
            }
        }
        _ => {}
    }
}

/// Adds all slots that a node and its inputs may read of their seed.
pub(super) fn add_seeded(node: &Node, slots: &mut Slots) {
    match &node.step {
        Step::Project(_) => return,
        Step::Source(_) => {}
        Step::NestedLoop(plan) => add_seeded(&plan.outer, slots),
        step => step.visit_inputs(&mut |input| add_seeded(input, slots)),
    }
    add_read(&node.step, true, slots);
}
