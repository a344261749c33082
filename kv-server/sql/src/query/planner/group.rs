//! Plans the items of `FROM` under their conditions, for a reader that may want an order or only the first rows.

use std::sync::Arc;

use flotilla_sql_types::{Result, budget};

use super::access::Reader;
use super::graph::Graph;
use super::{ALL, Planner, cost, generated, joins, shared};
use crate::query::estimate::Estimator;
use crate::query::logical::{Derived, Group, Item, Query};
use crate::query::plan::{
    Estimate, Expr, HashJoin, JoinKind, Key, NestedLoop, Node, Op, Source, Step,
};
use crate::query::rewrite::push_condition;
use crate::schema::routine::Language;

/// Planning a nested query twice at each level would take exponential time.
pub(super) const ALTERNATIVES_MAX: usize = 64;

/// What the steps above a group will do with its rows.
#[derive(Clone, Copy)]
pub(super) struct Goal<'k> {
    /// The order that they need. For one table of a join, only the first keys that it can provide.
    pub(super) keys: &'k [Key],
    /// The number of keys in the whole order.
    pub(super) length: usize,
    /// Whether the order only saves a hash table, so that a part of it is useless.
    pub(super) is_grouping: bool,
    /// They stop after this many rows, or after this many values of `counted` if that has keys.
    pub(super) rows: f64,
    pub(super) counted: &'k [Key],
    /// The share of the group's rows that this amounts to.
    pub(super) share: f64,
}

impl<'k> Goal<'k> {
    pub(super) const NONE: Self = Self::new(&[], ALL);

    pub(super) const fn new(keys: &'k [Key], rows: f64) -> Self {
        Self {
            keys,
            length: keys.len(),
            is_grouping: false,
            rows,
            counted: &[],
            share: 1.0,
        }
    }

    /// The goal for a group that returns this many rows.
    pub(super) fn among(self, rows: f64, estimator: &Estimator<'_>) -> Self {
        let all = if self.counted.is_empty() {
            rows
        } else {
            estimator.groups(self.counted, rows)
        };
        Self {
            share: (self.rows / all).min(1.0),
            ..self
        }
    }

    /// Whether a plan that is sorted by this many keys can beat one with a lower total cost.
    pub(super) fn accepts(&self, sorted: usize) -> bool {
        match self.length {
            0 => self.share < 1.0,
            length => sorted == length || (sorted > 0 && !self.is_grouping),
        }
    }

    /// The cost of reaching the goal with a plan that is sorted by this many keys.
    pub(super) fn cost(&self, plan: Estimate, sorted: usize, estimator: &Estimator<'_>) -> f64 {
        if sorted == self.length {
            plan.cost_of(self.share)
        } else if self.is_grouping {
            cost::grouping(plan, estimator.groups(self.counted, plan.rows)).total
        } else {
            let runs = estimator.groups(&self.keys[..sorted], plan.rows);
            cost::sort(plan, runs, plan.rows * self.share).cost_of(self.share)
        }
    }
}

pub(super) struct Candidate {
    pub(super) node: Node,
    /// The number of the goal's first keys by which its rows are sorted.
    pub(super) sorted: usize,
}

/// Plans the parts of one `SELECT`.
pub(super) struct Block<'b, 'a> {
    pub(super) planner: &'b mut Planner<'a>,
    pub(super) estimator: Estimator<'b>,
    /// For each slot, the number of references to it.
    pub(super) uses: Vec<usize>,
}

pub(super) fn runs_last(condition: &Expr) -> bool {
    let calls_plpgsql = condition.any(&mut |it| matches!(it, Expr::Apply(Op::Routine(call), _) if call.routine.language == Language::Plpgsql));
    calls_plpgsql || condition.has_correlated_subquery()
}

/// Plain comparisons come first, and PL/pgSQL and subqueries last. The others keep their order, because one may guard the next against an error.
pub(super) fn conjunction(conditions: &[&Expr]) -> Option<Expr> {
    if conditions.len() < 2 {
        return conditions.first().map(|only| only.copy());
    }
    let mut ranks = [const { Vec::new() }; 3];
    for condition in conditions {
        let rank = if runs_last(condition) {
            2
        } else {
            let has_call = condition
                .any(&mut |it| matches!(it, Expr::Apply(Op::Call(_), _)) && it.has_columns());
            usize::from(has_call || condition.can_fail() || condition.may_wait())
        };
        ranks[rank].push(condition.copy());
    }
    Expr::all(ranks.into_iter().flatten().collect())
}

/// Applies conditions that leave this many rows.
pub(super) fn filter(input: Node, conditions: &[&Expr], rows: f64) -> Node {
    let Some(condition) = conjunction(conditions) else {
        return input;
    };
    let estimate = input.estimate.streamed(cost::evaluation(&condition), rows);
    Step::Filter(Arc::new((input, condition))).costing(estimate)
}

/// A join whose keys are the equalities between its sides. `is_inner` tells the slots that `inner` fills.
pub(super) fn hash_join(
    [outer, inner]: [Node; 2],
    kind: JoinKind,
    conditions: &[&Expr],
    is_inner: &dyn Fn(usize) -> bool,
) -> HashJoin {
    let (mut outer_keys, mut inner_keys, mut rest) = (Vec::new(), Vec::new(), Vec::new());
    for condition in conditions {
        match condition.equates(is_inner) {
            Some((own, other, ty)) => {
                inner_keys.push(Key::new(own.copy(), ty));
                outer_keys.push(Key::new(other.copy(), ty));
            }
            None => rest.push(*condition),
        }
    }
    HashJoin {
        outer,
        inner,
        kind,
        outer_keys,
        inner_keys,
        condition: conjunction(&rest),
    }
}

impl Block<'_, '_> {
    pub(super) fn share(&self, conditions: &[&Expr]) -> f64 {
        conditions
            .iter()
            .map(|it| self.estimator.share(it))
            .product()
    }

    pub(super) fn filter(&self, input: Node, conditions: &[&Expr]) -> Node {
        let rows = input.estimate.rows * self.share(conditions);
        filter(input, conditions, rows)
    }

    pub(super) fn group(&mut self, group: &Group, goal: Goal<'_>) -> Result<Candidate> {
        self.items(&group.items, Vec::from_iter(&group.conditions), goal)
    }

    /// Slots that none of the items fills come from the seed.
    pub(super) fn items(
        &mut self,
        items: &[Item],
        mut conditions: Vec<&Expr>,
        goal: Goal<'_>,
    ) -> Result<Candidate> {
        budget::spend(budget::STEP * conditions.len())?;
        let seed = || generated(Step::Seed, 1.0);
        if items.is_empty() {
            return Ok(Candidate {
                node: filter(seed(), &conditions, 1.0),
                sorted: goal.length,
            });
        }
        let gate: Vec<_> = conditions
            .extract_if(.., |it| !it.has_columns() && !it.is_volatile())
            .collect();
        let mut plan = match items {
            [Item::Table(table)] => {
                let reader = Reader::new(&self.estimator, &self.uses, table, &conditions, None);
                let is_own = |key: &&Key| {
                    !key.expr.reads(&|slot| !table.slots().contains(&slot))
                        && !key.expr.is_volatile()
                };
                let keys = &goal.keys[..goal.keys.iter().take_while(is_own).count()];
                let goal = Goal {
                    keys,
                    ..goal.among(reader.rows, &self.estimator)
                };
                let cost = |it: &Candidate| goal.cost(it.node.estimate, it.sorted, &self.estimator);
                match reader.plan(goal) {
                    (cheapest, Some(best)) if cost(&best) <= cost(&cheapest) => best,
                    (cheapest, _) => cheapest,
                }
            }
            [item] => {
                let reads_first =
                    goal.length == 0 && goal.counted.is_empty() && conditions.is_empty();
                let node =
                    self.item(item, &conditions, if reads_first { goal.rows } else { ALL })?;
                let goal = goal.among(node.estimate.rows, &self.estimator);
                match self.sorted_derived(item, &conditions, goal, node.estimate.rows)? {
                    Some(best)
                        if goal.cost(best.node.estimate, best.sorted, &self.estimator)
                            < goal.cost(node.estimate, 0, &self.estimator) =>
                    {
                        best
                    }
                    _ => Candidate { node, sorted: 0 },
                }
            }
            _ => {
                let volatile: Vec<_> = conditions.extract_if(.., |it| it.is_volatile()).collect();
                let graph = Graph::new(self, items, &conditions)?;
                let Candidate { node, sorted } = joins::search(self, &graph, goal)?;
                Candidate {
                    node: self.filter(node, &volatile),
                    sorted,
                }
            }
        };
        if let [item] = items {
            plan = self.sort_before_subqueries(plan, item, &conditions, goal)?;
        }
        if !gate.is_empty() {
            let outer = filter(seed(), &gate, 1.0);
            let estimate = if gate.iter().any(|it| it.is_never_true()) {
                outer.estimate
            } else {
                plan.node.estimate
            };
            let join = NestedLoop {
                outer,
                inner: plan.node,
                kind: JoinKind::Inner,
                fallback: None,
            };
            plan.node = Step::NestedLoop(Arc::new(join)).costing(estimate);
        }
        Ok(plan)
    }

    /// The rows of one item that satisfy conditions. For the right side of a join, these replace its own.
    pub(super) fn item(&mut self, item: &Item, conditions: &[&Expr], wanted: f64) -> Result<Node> {
        let items = match item {
            Item::Table(_) => std::slice::from_ref(item),
            Item::Join(_, group) => &group.items,
            Item::Derived(derived) => return self.derived(derived, conditions, wanted),
            Item::Full(sides, on) => {
                let node = self.full_join(sides, &Vec::from_iter(on))?;
                return Ok(self.filter(node, conditions));
            }
        };
        Ok(self
            .items(items, conditions.to_vec(), Goal::new(&[], wanted))?
            .node)
    }

    fn full_join(&mut self, sides: &[Group; 2], on: &[&Expr]) -> Result<Node> {
        let mut nodes = [
            self.group(&sides[0], Goal::NONE)?.node,
            self.group(&sides[1], Goal::NONE)?.node,
        ];
        let hashed = usize::from(nodes[0].estimate.rows >= nodes[1].estimate.rows);
        nodes.swap(hashed, 1);
        let (outer, inner) = (nodes[0].estimate, nodes[1].estimate);
        let rows = outer.rows * (inner.rows * self.share(on)).max(1.0);
        let join = hash_join(nodes, JoinKind::Full, on, &|slot| sides[hashed].fills(slot));
        Ok(Step::HashJoin(Arc::new(join)).costing(cost::hash_join(
            outer,
            inner,
            rows * cost::evaluations(on),
            rows,
        )))
    }

    /// Plans a subquery with this many rows again, in the order of the goal's first keys, if the reader stops early.
    pub(super) fn sorted_derived(
        &mut self,
        item: &Item,
        conditions: &[&Expr],
        goal: Goal<'_>,
        rows: f64,
    ) -> Result<Option<Candidate>> {
        let Item::Derived(derived) = item else {
            return Ok(None);
        };
        let Query::Select(select) = &derived.query else {
            return Ok(None);
        };
        let has_order = !select.order.is_empty() || select.is_limited();
        let inner_key = |(at, key): (usize, &Key)| {
            let expr = select
                .outputs
                .get(key.expr.as_column()?.checked_sub(derived.slots.start)?)?;
            let key = Key {
                expr: expr.copy(),
                ..*key
            };
            let is_free = if has_order {
                select.order.get(at) == Some(&key)
            } else {
                expr.reads_only(&|slot| select.group.fills(slot))
            };
            (is_free && expr.is_movable()).then_some(key)
        };
        let keys: Vec<Key> = goal.keys.iter().enumerate().map_while(inner_key).collect();
        let sorted = keys.len();
        if goal.share >= 1.0
            || sorted == 0
            || !goal.accepts(sorted)
            || derived.is_volatile
            || self.planner.memo.alternatives >= ALTERNATIVES_MAX
        {
            return Ok(None);
        }
        self.planner.memo.alternatives += 1;
        let mut derived = derived.clone();
        if let (Query::Select(select), false) = (&mut derived.query, has_order) {
            select.order = keys;
        }
        let node = self.derived(
            &derived,
            conditions,
            goal.share * rows / self.share(conditions).max(f64::EPSILON),
        )?;
        Ok(Some(Candidate { node, sorted }))
    }

    /// Conditions that read the seed move into the subquery, so that a nested loop reaches its indexes.
    fn derived(&mut self, derived: &Derived, conditions: &[&Expr], wanted: f64) -> Result<Node> {
        let slots = &derived.slots;
        let mut own = Derived::new(derived.query.copy(), &derived.alias, slots.clone());
        (own.is_numbered, own.captures) = (derived.is_numbered, derived.captures.clone());
        let mut conditions = conditions.to_vec();
        conditions.retain(|it| {
            derived.is_volatile
                || !it.reads(&|slot| !slots.contains(&slot))
                || !push_condition(&mut own, it, self.planner.statement)
        });
        // All runs of a correlated subquery share the rows of a part that reads nothing of them.
        let is_shared = self.planner.memo.is_repeated
            && own.captures.is_empty()
            && !derived.is_wrapped
            && !derived.is_volatile
            && matches!(own.query, Query::Select(_) | Query::SetOperation { .. });
        self.planner.memo.is_repeated &= !is_shared;
        let mut planned = self.planner.query(own.query, wanted, true)?;
        if is_shared {
            self.planner.memo.is_repeated = true;
            // The cost stays, because there may be only one run.
            let estimate = planned.node.estimate;
            planned.node = shared(
                self.planner.statement.new_id(),
                own.alias.clone(),
                planned.node,
            )
            .step
            .costing(estimate);
        }
        let estimate = planned.node.estimate;
        for (at, slot) in slots.clone().enumerate() {
            self.estimator
                .derived
                .entry(slot)
                .or_insert(planned.distinct.get(at).copied().unwrap_or(estimate.rows));
        }
        let source = Source {
            input: planned.node,
            alias: own.alias,
            base: slots.start,
            captures: own.captures,
            ordinality: slots
                .clone()
                .last()
                .filter(|slot| derived.is_numbered && self.uses[*slot] > 0),
        };
        Ok(self.filter(
            Step::Source(Arc::new(source)).costing(estimate),
            &conditions,
        ))
    }
}
