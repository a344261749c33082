//! Rewrites: changes of a logical plan that keep its result, and that need no costs to be worthwhile.
//!
//! A rewrite changes one `SELECT`. The planner rewrites a nested query when it reaches it, so that it has received its conditions by then.
//! No result depends on a rewrite: `flotilla.disabled_rewrites` turns each off. `tests/plans` shows the effect of each.

mod conditions;
mod joins;
mod merge;
mod prune;
mod push;
mod subqueries;

use flotilla_sql_types::{Error, Result, budget, code};

use super::estimate::Facts;
use super::logical::{Item, Select, Statement};
use super::plan::Expr;
pub(super) use conditions::normalize;
pub(super) use push::{keep_first, push_condition};
pub(super) use subqueries::{ROWS_PER_RUN, reduce_to_set};

/// Rewrites add no items to a `SELECT` that has this many. That bounds the height of its plan.
const ITEMS_MAX: usize = 48;

type Rewrite = (&'static str, fn(&mut Select, &mut Rewriter<'_>));

/// One of these can make work for another, so they repeat until none reports progress.
const REPEATED: &[Rewrite] = &[
    ("simplify_conditions", conditions::simplify),
    ("factor_or", conditions::factor_or),
    ("prune_calls", prune::calls),
    ("move_having", push::having),
    ("inline_with", merge::inline_with),
    ("reduce_outer_joins", joins::reduce_outer),
    ("unnest_subqueries", subqueries::unnest),
    ("merge_subqueries", merge::derived_tables),
    ("remove_joins", joins::remove_unused),
];

const FINAL: &[Rewrite] = &[
    ("find_anti_joins", joins::find_anti),
    ("decorrelate", subqueries::decorrelate),
    ("derive_equalities", conditions::derive_equalities),
    ("project_or", conditions::project_or),
    ("prune_keys", prune::keys),
    ("push_conditions", push::conditions),
    ("push_limit", push::limit),
    ("limit_row_numbers", push::row_numbers),
    ("prune_columns", prune::columns),
];

pub(super) struct Rewriter<'a> {
    statement: &'a mut Statement,
    facts: &'a Facts<'a>,
    has_progressed: bool,
}

pub(super) fn rewrite(
    select: &mut Select,
    statement: &mut Statement,
    facts: &Facts<'_>,
) -> Result<()> {
    let disabled = parse_names(facts.settings().disabled_rewrites.as_deref())?;
    if is_trivial(select) {
        return Ok(());
    }
    let mut rewriter = Rewriter {
        statement,
        facts,
        has_progressed: false,
    };
    let mut apply = |rewrites: &[Rewrite]| {
        for (name, rewrite) in rewrites {
            if !disabled.contains(name) && !disabled.contains(&"all") {
                let before = rewriter
                    .statement
                    .rewrites
                    .as_ref()
                    .filter(|known| !known.contains(name))
                    .map(|_| select.outline());
                rewrite(select, &mut rewriter);
                if before.is_some_and(|before| before != select.outline()) {
                    rewriter
                        .statement
                        .rewrites
                        .get_or_insert_default()
                        .push(name);
                }
                budget::take_failure()?;
            }
        }
        budget::check().map(|()| std::mem::take(&mut rewriter.has_progressed))
    };
    while apply(REPEATED)? {}
    apply(FINAL).map(drop)
}

/// Whether it only compares columns of one table with values, so that no rewrite applies.
fn is_trivial(select: &Select) -> bool {
    let is_leaf = |expr: &Expr| expr.operands().is_empty();
    matches!(select.group.items[..], [] | [Item::Table(_)])
        && !select.is_grouped
        && select.windows.is_empty()
        && select.order.is_empty()
        && select.distinct.is_empty()
        && select.outputs.iter().all(is_leaf)
        && select
            .group
            .conditions
            .iter()
            .all(conditions::is_plain_comparison)
}

fn parse_names(list: Option<&str>) -> Result<Vec<&str>> {
    let Some(list) = list else {
        return Ok(Vec::new());
    };
    let known: Vec<_> = REPEATED.iter().chain(FINAL).map(|it| it.0).collect();
    let names: Vec<_> = list.split(',').map(str::trim).collect();
    match names
        .iter()
        .find(|name| **name != "all" && !known.contains(name))
    {
        None => Ok(names),
        Some(name) => {
            let message =
                format!("flotilla.disabled_rewrites names the unknown rewrite \"{name}\"");
            let hint = format!("Available values: {}.", known.join(", "));
            Err(Error::new(code::INVALID_PARAMETER_VALUE, message).hint(hint))
        }
    }
}
