//! A shortcut for the commonest statement, which names one row by its primary key. The search would find the same plan.

use std::mem::take;
use std::sync::Arc;

use flotilla_sql_store::Direction;

use super::cost;
use super::index::width;
use super::select::lock;
use crate::query::logical::{Item, Select};
use crate::query::plan::{
    Access, Comparison, Estimate, Expr, Node, Op, Probe, Project, Scan, Step, key_family,
};

/// The plan, if the only conditions give values to the key's columns in their order. It then takes the parts of `select`.
pub(super) fn plan(select: &mut Select) -> Option<Node> {
    let has_clauses = select.is_grouped
        || select.is_limited()
        || !select.windows.is_empty()
        || !select.before_sorting.is_empty()
        || !select.order.is_empty()
        || !select.distinct.is_empty();
    let ([Item::Table(item)], conditions, false) = (
        &select.group.items[..],
        &select.group.conditions,
        has_clauses,
    ) else {
        return None;
    };
    let key = item
        .table
        .primary_key
        .as_ref()
        .filter(|key| key.parts.len() == conditions.len())?;
    let mut equal = Vec::with_capacity(conditions.len());
    for (part, condition) in key.parts.iter().zip(conditions) {
        match (condition, condition.operands()) {
            (
                Expr::Apply(Op::Compare(Comparison::Equal, ty), _),
                [
                    Expr::Column(slot, _),
                    value @ (Expr::Constant(_) | Expr::Parameter(_)),
                ],
            ) if *slot == item.base + part.column()? && *ty == key_family(part.ty) => {
                equal.push(Probe::Value(value.clone()))
            }
            _ => return None,
        }
    }
    let mut columns = Vec::with_capacity(select.outputs.len());
    for expr in select.outputs.iter().chain(select.recheck.exprs()) {
        expr.visit_columns(&mut |slot| columns.push(slot - item.base));
    }
    columns.sort_unstable();
    columns.dedup();
    let needs_key = columns
        .pop_if(|at| *at == item.table.columns.len())
        .is_some()
        || !select.locks.is_empty();
    let estimate = Estimate {
        rows: 1.0,
        width: width(&item.table, &columns),
        startup: cost::SEEK,
        total: cost::SEEK + cost::NEXT_KEY,
    };
    let scan = Scan {
        table: item.table.clone(),
        alias: item.alias.clone(),
        base: item.base,
        columns,
        needs_key,
        access: Access {
            index: None,
            equal,
            is_unique: true,
            range: None,
            direction: Direction::Forward,
        },
        union: Vec::new(),
        inverted: None,
        is_index_only: false,
        filter: None,
    };
    let input = lock(
        Step::Scan(Arc::new(scan)).costing(estimate),
        select,
        Vec::new(),
    );
    let estimate = input.estimate;
    let outputs = take(&mut select.outputs);
    Some(Step::Project(Arc::new(Project { input, outputs })).costing(estimate))
}
