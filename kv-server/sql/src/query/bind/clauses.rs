//! The clauses of a `SELECT` while they refer to its values by position.

use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Result, Type};

use super::grouping::{GroupingCall, Sets};
use crate::query::logical::{Computed, Select};
use crate::query::plan::{Expr, Key, SetCall};

/// A key of `ORDER BY`.
pub(super) struct Ordinal {
    pub(super) target: usize,
    pub(super) order: Order,
}

impl Ordinal {
    pub(super) fn ascending(target: usize) -> Self {
        Self {
            target,
            order: Order::ASCENDING,
        }
    }
}

#[derive(Default)]
pub(super) struct Clauses {
    /// The other clauses.
    pub(super) select: Box<Select>,
    pub(super) grouping: Vec<usize>,
    /// Empty without `GROUP BY`.
    pub(super) sets: Sets,
    pub(super) having: Option<Expr>,
    pub(super) order: Vec<Ordinal>,
    pub(super) distinct: Vec<usize>,
}

impl Clauses {
    /// The `SELECT` that returns the first `columns` targets.
    pub(super) fn finish(
        mut self,
        mut targets: Vec<(Expr, Type)>,
        columns: usize,
        mut sets: Vec<(usize, SetCall)>,
        groupings: &[GroupingCall],
    ) -> Result<Box<Select>> {
        // The set-returning functions within keys run before the rows are grouped.
        let mut read: Vec<usize> = self
            .grouping
            .iter()
            .flat_map(|at| targets[*at].0.columns())
            .collect();
        for (slot, set) in sets.iter().rev() {
            if read.contains(slot) {
                read.extend(set.arguments.iter().flat_map(Expr::columns));
            }
        }
        self.select.before_grouping.sets =
            sets.extract_if(.., |set| read.contains(&set.0)).collect();
        self.select.before_sorting.sets = sets;
        if self.sets.len() > 1 || !groupings.is_empty() {
            self.apply_sets(groupings, &mut targets)?;
        }
        let mut select = self.select;
        let mut key = |Ordinal { target, order }, computed: &mut Computed| {
            let (expr, ty): &mut (Expr, Type) = &mut targets[target];
            if expr.is_volatile() || expr.may_wait() {
                computed.values.push((
                    select.width,
                    std::mem::replace(expr, Expr::column(select.width)),
                ));
                select.width += 1;
            }
            Key {
                expr: expr.clone(),
                ty: *ty,
                order,
            }
        };
        for at in self.grouping {
            select
                .grouping
                .push(key(Ordinal::ascending(at), &mut select.before_grouping));
        }
        for ordinal in self.order {
            select.order.push(key(ordinal, &mut select.before_sorting));
        }
        for at in self.distinct {
            select
                .distinct
                .push(key(Ordinal::ascending(at), &mut select.before_sorting));
        }
        if let Some(having) = self.having {
            having.split_into(&mut select.having);
        }
        select.outputs = targets.into_iter().take(columns).map(|it| it.0).collect();
        Ok(select)
    }
}
