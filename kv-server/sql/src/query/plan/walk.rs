//! Traversals of physical plans, and the properties that follow from them.

use flotilla_sql_types::functions::Volatility;

use super::{
    Access, Estimate, Expr, JoinKind, Key, Node, Op, Probe, Scan, SetCall, SetFunction, Step,
};

/// A run that costs more reads whole batches by itself.
const BATCHED_COST_MAX: f64 = 500.0;
/// Below a limit, a run reads all matches of each outer row of its joins.
const LIMITED_MATCHES_MAX: f64 = 64.0;

/// Without a limit, an incremental sort reads the whole input of each run.
const SORTED_COST_MAX: f64 = 10.0;

impl Access {
    /// The values of the first parts, and then the bounds.
    pub(crate) fn probed(&self) -> impl Iterator<Item = &Expr> {
        let equal = self.equal.iter().filter_map(|probe| match probe {
            Probe::Value(expr) | Probe::AnyOf(expr) | Probe::Addresses(expr) => Some(expr),
            Probe::Null => None,
        });
        equal.chain(self.range.iter().flatten().flatten().map(|bound| &bound.0))
    }
}

impl Scan {
    /// The outer values and parameters with which the filter compares each row. If one of them is null, no row passes.
    pub(crate) fn compared_values(&self) -> impl Iterator<Item = &Expr> {
        let conditions = self.filter.iter().flat_map(Expr::conjuncts);
        conditions
            .filter(|it| matches!(it, Expr::Apply(Op::Compare(..), _)))
            .flat_map(Expr::operands)
            .filter(|side| match side {
                Expr::Column(slot, _) => !(self.base..=self.key_slot()).contains(slot),
                _ => matches!(side, Expr::Outer(_) | Expr::Parameter(_)),
            })
    }

    /// Whether one operator can serve many outer rows. Unions and buckets need a merge for each.
    pub(crate) fn can_look_up(&self) -> bool {
        self.union.is_empty()
            && self.inverted.is_none()
            && (!self.access.equal.is_empty()
                || self.index().is_none_or(|index| index.buckets().is_none()))
    }
}

fn visit_keys(keys: &[Key], visit: &mut dyn FnMut(&Expr)) {
    keys.iter().for_each(|key| visit(&key.expr));
}

impl Step {
    /// Visits the expressions that the step itself evaluates.
    pub(crate) fn visit_exprs(&self, visit: &mut dyn FnMut(&Expr)) {
        match self {
            Self::Project(plan) => plan.outputs.iter().for_each(visit),
            Self::Values(rows) => rows.iter().flatten().for_each(visit),
            Self::Function(call) => call.arguments.iter().for_each(visit),
            Self::Scan(plan) => plan
                .union
                .iter()
                .chain([&plan.access])
                .flat_map(Access::probed)
                .chain(&plan.filter)
                .for_each(visit),
            Self::Source(plan) => plan.captures.iter().for_each(|it| visit(&it.1)),
            Self::Filter(plan) => visit(&plan.1),
            Self::Compute(plan) => plan.1.iter().for_each(|it| visit(&it.1)),
            Self::ProjectSet(plan) => plan
                .1
                .iter()
                .flat_map(|set| &set.1.arguments)
                .for_each(visit),
            Self::HashJoin(plan) => {
                visit_keys(&plan.outer_keys, visit);
                visit_keys(&plan.inner_keys, visit);
                plan.condition.iter().for_each(visit);
            }
            Self::Aggregate(plan) => {
                visit_keys(&plan.keys, visit);
                plan.calls
                    .iter()
                    .flat_map(|call| call.exprs())
                    .for_each(visit);
            }
            Self::Window(plan) => {
                let limits = plan
                    .1
                    .calls
                    .iter()
                    .flat_map(|call| call.frame.limits.iter().flatten());
                limits
                    .flat_map(|(key, limit)| [&key.expr, limit])
                    .chain(plan.1.exprs())
                    .for_each(visit);
            }
            Self::Sort(plan) => visit_keys(&plan.keys, visit),
            Self::Unique(plan) => visit_keys(&plan.1, visit),
            Self::Lock(plan) => {
                let computed = plan.computed.iter().map(|it| &it.1);
                plan.recheck.exprs().chain(computed).for_each(visit);
            }
            Self::Limit(plan) => {
                visit_keys(&plan.ties, visit);
                plan.count.iter().chain(&plan.offset).for_each(visit);
            }
            Self::Common(_)
            | Self::WorkTable(_)
            | Self::With(_)
            | Self::SetOperation(_)
            | Self::Recursive(_)
            | Self::Append(_)
            | Self::Seed
            | Self::NestedLoop(_) => {}
        }
    }

    /// Whether the test holds for one of its expressions, or for a part of one.
    fn any_expr(&self, test: &mut dyn FnMut(&Expr) -> bool) -> bool {
        let mut is_found = false;
        self.visit_exprs(&mut |expr| is_found = is_found || expr.any(test));
        is_found
    }

    /// Visits its inputs. A `WITH` query is no input of its references.
    pub(crate) fn visit_inputs(&self, visit: &mut dyn FnMut(&Node)) {
        match self {
            Self::Project(plan) => visit(&plan.input),
            Self::With(plan) => visit(&plan.1),
            Self::SetOperation(plan) => [&plan.left, &plan.right].into_iter().for_each(visit),
            Self::Recursive(plan) => [&plan.first, &plan.step].into_iter().for_each(visit),
            Self::Append(inputs) => inputs.iter().for_each(visit),
            Self::Source(plan) => visit(&plan.input),
            Self::Filter(plan) => visit(&plan.0),
            Self::Compute(plan) => visit(&plan.0),
            Self::ProjectSet(plan) => visit(&plan.0),
            Self::NestedLoop(plan) => [&plan.outer, &plan.inner].into_iter().for_each(visit),
            Self::HashJoin(plan) => [&plan.outer, &plan.inner].into_iter().for_each(visit),
            Self::Aggregate(plan) => visit(&plan.input),
            Self::Window(plan) => visit(&plan.0),
            Self::Sort(plan) => visit(&plan.input),
            Self::Unique(plan) => visit(&plan.0),
            Self::Lock(plan) => visit(&plan.input),
            Self::Limit(plan) => visit(&plan.input),
            Self::Values(_)
            | Self::Function(_)
            | Self::Common(_)
            | Self::WorkTable(_)
            | Self::Seed
            | Self::Scan(_) => {}
        }
    }
}

impl Node {
    /// Whether computing a row may lock it, or call a function such as `nextval`.
    pub(crate) fn has_effects(&self) -> bool {
        let is_volatile = |call: &SetCall| matches!(&call.function, SetFunction::Routine(it) if it.routine.volatility == Volatility::Volatile);
        let mut is_found = match &self.step {
            Step::Function(call) => is_volatile(call),
            Step::ProjectSet(plan) => plan.1.iter().any(|set| is_volatile(&set.1)),
            Step::Lock(_) => true,
            Step::Common(plan) => plan.has_effects,
            _ => false,
        };
        self.step
            .visit_exprs(&mut |expr| is_found |= expr.may_wait() && expr.is_volatile());
        self.step
            .visit_inputs(&mut |input| is_found = is_found || input.has_effects());
        is_found
    }

    /// Whether the executor runs it for many outer rows at once, if it reads all rows of a run or only the first.
    pub(crate) fn is_batched(&self, needs_one: bool) -> bool {
        let Estimate {
            rows,
            startup,
            total,
            ..
        } = self.estimate;
        let cost = if needs_one {
            startup + (total - startup) / rows
        } else {
            total
        };
        cost <= BATCHED_COST_MAX && self.can_batch(needs_one)
    }

    /// Its operators must keep the runs apart and in order, and it must be safe to repeat them after an error.
    fn can_batch(&self, is_limited: bool) -> bool {
        let is_varying = &mut |part: &Expr| matches!(part, Expr::Outer(_) | Expr::Column(..));
        let fits = match &self.step {
            Step::Seed => true,
            Step::Scan(plan) => plan.can_look_up() && !plan.table.is_system(),
            Step::Project(plan) => plan.input.can_batch(is_limited),
            Step::Filter(plan) => plan.0.can_batch(is_limited),
            Step::Compute(plan) => plan.0.can_batch(is_limited),
            Step::Unique(plan) => plan.0.can_batch(is_limited),
            Step::Source(plan) => {
                !plan.captures.iter().any(|it| it.1.may_wait()) && plan.input.can_batch(is_limited)
            }
            // Only the first scan of a run can stop early.
            Step::NestedLoop(plan) => {
                let is_filter = matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
                (!is_limited || is_filter || plan.inner.estimate.rows <= LIMITED_MATCHES_MAX)
                    && plan.outer.can_batch(is_limited)
                    && plan.inner.can_batch(is_filter)
            }
            Step::HashJoin(plan) => {
                let Step::Scan(scan) = &plan.inner.step else {
                    return false;
                };
                let is_foreign = &mut |part: &Expr| {
                    is_varying(part)
                        && part
                            .as_column()
                            .is_none_or(|slot| !(scan.base..=scan.key_slot()).contains(&slot))
                };
                matches!(
                    plan.kind,
                    JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti
                ) && !plan.inner.step.any_expr(is_foreign)
                    && !plan.inner_keys.iter().any(|key| key.expr.any(is_foreign))
                    && plan.inner.can_batch(false)
                    && plan.outer.can_batch(is_limited)
            }
            Step::Sort(plan) => {
                let must_stop = plan.presorted > 0 && plan.input.estimate.total > SORTED_COST_MAX;
                (is_limited || !must_stop) && plan.input.can_batch(must_stop)
            }
            Step::Aggregate(plan) => match &plan.input.step {
                Step::Append(parts) if plan.keys.is_empty() => {
                    parts.iter().all(|part| part.can_batch(false))
                }
                _ => {
                    plan.sets.is_none()
                        && !(plan.is_sorted && is_limited)
                        && plan.input.can_batch(false)
                }
            },
            Step::Limit(plan) => {
                plan.ties.is_empty()
                    && !self.step.any_expr(is_varying)
                    && plan.input.can_batch(true)
            }
            _ => false,
        };
        fits && !self
            .step
            .any_expr(&mut |part| matches!(part, Expr::Apply(op, _) if !op.can_repeat()))
    }
}

impl Op {
    fn can_repeat(&self) -> bool {
        match self {
            Self::Subquery(query) | Self::SubqueryValues(query) => query.is_batched,
            _ => !self.may_wait() && self.volatility() != Volatility::Volatile,
        }
    }
}
