//! Plans the clauses of one `SELECT` above its `FROM` and `WHERE`, and tells those which order would save work.

use std::mem::take;
use std::sync::Arc;

use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Result, Value};

use super::group::{ALTERNATIVES_MAX, Block, Goal};
use super::{ALL, Planned, Planner, UNKNOWN_ROWS, append, cost, graph, point};
use crate::query::estimate::Estimator;
use crate::query::logical::{Computed, Group, Item, Query, Select};
use crate::query::plan::{
    Aggregate, AggregateCall, Estimate, Expr, Key, Limit, Lock, Node, Project, Sort, Step, Window,
};
use crate::query::rewrite::{keep_first, push_condition, rewrite};

/// The assumed value of a `LIMIT` or an `OFFSET` that is not known yet.
const UNKNOWN_LIMIT: f64 = 100.0;

/// A plan, and the keys by which its rows are sorted.
struct Stream {
    node: Node,
    order: Vec<Key>,
}

fn window_order(window: &Window) -> Vec<Key> {
    [&window.partition[..], &window.order].concat()
}

fn has_expr(keys: &[Key], key: &Key) -> bool {
    keys.iter()
        .any(|other| other.expr == key.expr && other.ty == key.ty)
}

impl Planner<'_> {
    pub(super) fn select(
        &mut self,
        mut select: Box<Select>,
        wanted: f64,
        is_in_from: bool,
    ) -> Result<Planned> {
        if self.statement.subqueries.is_empty()
            && let Some(node) = point::plan(&mut select)
        {
            return Ok(Planned {
                node,
                distinct: Vec::new(),
            });
        }
        rewrite(&mut select, self.statement, self.facts)?;
        let (tallest, mut height) = (take(&mut self.memo.height), 2 * select.windows.len());
        select
            .group
            .for_each_item(&mut |item| height += usize::from(item.groups().is_empty()));
        if !self.statement.subqueries.is_empty() {
            let mut outcome = Ok(());
            select.for_each_expr(&mut |expr| {
                if outcome.is_ok() {
                    outcome = self.plan_subqueries(expr);
                }
            });
            outcome?;
        }
        select.group.for_each_group(&mut graph::divide);
        let (uses, group) = (select.uses(), take(&mut select.group));
        let mut block = Block {
            estimator: Estimator::new(self.facts, &group),
            planner: self,
            uses,
        };
        let input = block.clauses(&mut select, &group, wanted)?;
        let (outputs, rows) = (select.outputs, input.estimate.rows);
        let distinct = match is_in_from {
            true => outputs
                .iter()
                .map(|it| block.estimator.distinct(it).min(rows))
                .collect(),
            false => Vec::new(),
        };
        self.memo.height = tallest.max(self.memo.height + height);
        let estimate = input
            .estimate
            .streamed(outputs.iter().map(cost::evaluation).sum(), rows);
        Ok(Planned {
            node: Step::Project(Arc::new(Project { input, outputs })).costing(estimate),
            distinct,
        })
    }
}

impl Block<'_, '_> {
    fn row_count(&self, clause: Option<&Expr>, default: f64) -> f64 {
        let facts = self.estimator.facts;
        clause.map_or(default, |expr| match facts.size(expr) {
            Some(count) => count.max(0.0),
            None if facts.peek(expr).is_some() => default,
            None => UNKNOWN_LIMIT,
        })
    }

    fn clauses(&mut self, select: &mut Select, group: &Group, wanted: f64) -> Result<Node> {
        let (offset, count) = (
            self.row_count(select.offset.as_ref(), 0.0),
            self.row_count(select.count.as_ref(), ALL),
        );
        let wanted = offset + count.min(wanted);
        let stream = match &select.windows[..] {
            _ if select.is_grouped => self.aggregate(select, group, wanted)?,
            [] => self.stream(
                group,
                Goal {
                    counted: &select.distinct,
                    ..Goal::new(&select.order, wanted)
                },
            )?,
            [first, others @ ..] => {
                let keys = window_order(first);
                let streams =
                    others.is_empty() && !keys.is_empty() && keys.starts_with(&select.order);
                self.stream(group, Goal::new(&keys, if streams { wanted } else { ALL }))?
            }
        };
        let computed = match select.locks.is_empty() {
            true => Vec::new(),
            false => select.before_sorting.values.clone(),
        };
        let mut node = self.arrange(select, stream, wanted);
        node = lock(node, select, computed);
        if select.is_limited() {
            let ties = if select.has_ties {
                take(&mut select.order)
            } else {
                Vec::new()
            };
            node = limit(
                Limit {
                    input: node,
                    count: select.count.take(),
                    ties,
                    offset: select.offset.take(),
                },
                offset,
                count,
            );
        }
        Ok(node)
    }

    fn stream(&mut self, group: &Group, goal: Goal<'_>) -> Result<Stream> {
        let plan = self.group(group, goal)?;
        // Keys that are computed later have no order yet.
        let known = goal.keys[..plan.sorted]
            .iter()
            .take_while(|key| !key.expr.reads(&|slot| !group.fills(slot)));
        Ok(Stream {
            node: plan.node,
            order: known.cloned().collect(),
        })
    }

    /// Applies windows, set-returning functions, `DISTINCT` and `ORDER BY`.
    fn arrange(&self, select: &mut Select, mut stream: Stream, wanted: f64) -> Node {
        for window in take(&mut select.windows) {
            stream = self.sort(stream, &window_order(&window), ALL);
            if let Step::Sort(sort) = &mut stream.node.step
                && let Some(sort) = Arc::get_mut(sort)
            {
                sort.feeds_window = true;
            }
            let input = stream.node.estimate;
            let partitions = self.estimator.groups(&window.partition, input.rows);
            let estimate = input
                .streamed(cost::NEXT_KEY * window.calls.len() as f64, input.rows)
                .blocked(1.0 / partitions);
            stream.node = Step::Window(Arc::new((stream.node, window))).costing(estimate);
        }
        let cheap = self.cheap_keys(select, &stream.node, wanted);
        stream = self.sort(stream, cheap, ALL);
        stream.node = compute(stream.node, take(&mut select.before_sorting));
        if !select.distinct.is_empty() {
            let keys = take(&mut select.distinct);
            // With `DISTINCT ON`, the order may decide which row stays.
            if !select
                .order
                .iter()
                .all(|key| has_expr(&keys, key) || self.is_determined(key, &keys))
            {
                stream = self.sort(stream, &select.order, ALL);
            }
            let estimate = cost::grouping(
                stream.node.estimate,
                self.estimator.groups(&keys, stream.node.estimate.rows),
            );
            stream.node = Step::Unique(Arc::new((stream.node, keys))).costing(estimate);
        }
        self.sort(stream, &select.order, wanted).node
    }

    /// Whether a key is a column of a table whose primary key is among `keys`.
    fn is_determined(&self, key: &Key, keys: &[Key]) -> bool {
        self.estimator
            .table_of(&key.expr)
            .is_some_and(|item| item.column(&key.expr).is_some() && item.is_identified_by(keys))
    }

    fn sort(&self, stream: Stream, keys: &[Key], wanted: f64) -> Stream {
        let presorted = keys
            .iter()
            .zip(&stream.order)
            .take_while(|(a, b)| a == b && !a.expr.is_volatile())
            .count();
        if presorted == keys.len() {
            return stream;
        }
        Stream {
            node: self.sorted(stream.node, keys, presorted, wanted),
            order: keys.to_vec(),
        }
    }

    /// Sorts rows that are in the order of the first `presorted` keys, for a reader that stops after `wanted` rows.
    pub(super) fn sorted(&self, input: Node, keys: &[Key], presorted: usize, wanted: f64) -> Node {
        if presorted == keys.len() {
            return input;
        }
        let estimate = cost::sort(
            input.estimate,
            self.estimator
                .groups(&keys[..presorted], input.estimate.rows),
            wanted,
        );
        let sort = Sort {
            input,
            keys: keys.to_vec(),
            presorted,
            feeds_window: false,
        };
        Step::Sort(Arc::new(sort)).costing(estimate)
    }

    /// The number of groups in all grouping sets.
    fn groups(&self, select: &Select, keys: &[Key], rows: f64) -> f64 {
        let Some(sets) = &select.sets else {
            return self.estimator.groups(keys, rows);
        };
        let computed = |key: &Key| {
            select
                .before_grouping
                .values
                .iter()
                .find(|it| key.expr.as_column() == Some(it.0))
        };
        let values: Vec<_> = keys
            .iter()
            .map(|key| {
                (
                    key.expr.as_column(),
                    self.estimator
                        .distinct(computed(key).map_or(&key.expr, |it| &it.1)),
                )
            })
            .collect();
        let groups = |absent: &Vec<usize>| {
            let present = values
                .iter()
                .filter(|it| it.0.is_none_or(|slot| absent.binary_search(&slot).is_err()));
            present.map(|it| it.1).product::<f64>().min(rows)
        };
        sets.absent.iter().map(groups).sum()
    }

    /// The plan up to `HAVING`.
    fn aggregate(&mut self, select: &mut Select, group: &Group, wanted: f64) -> Result<Stream> {
        let (keys, calls) = (take(&mut select.grouping), take(&mut select.aggregates));
        // One order may serve both `GROUP BY` and `ORDER BY`.
        let is_grouped_by = |key: &&Key| has_expr(&keys, key) || self.is_determined(key, &keys);
        let mut order: Vec<Key> = select
            .order
            .iter()
            .take_while(is_grouped_by)
            .cloned()
            .collect();
        let is_shared = !keys.is_empty()
            && select.sets.is_none()
            && select.windows.is_empty()
            && (order.len() == select.order.len() || keys.iter().all(|key| has_expr(&order, key)));
        if !is_shared {
            order.clear();
        }
        for key in &keys {
            if !has_expr(&order, key) {
                order.push(Key {
                    order: order.last().map_or(key.order, |last| last.order),
                    ..key.clone()
                });
            }
        }
        let having = Vec::from_iter(&select.having);
        let wanted = if is_shared {
            wanted / self.share(&having).max(f64::EPSILON)
        } else {
            ALL
        };
        let mut stream = self.stream(
            group,
            Goal {
                is_grouping: true,
                counted: &keys,
                ..Goal::new(&order, wanted)
            },
        )?;
        if keys.is_empty()
            && let Some(node) = self.extremes(group, &calls)?
            && node.estimate.total < stream.node.estimate.total
        {
            stream.node = node;
        }
        let is_sorted = !keys.is_empty() && stream.order.len() == order.len();
        let (rows, groups) = (
            stream.node.estimate.rows,
            self.groups(select, &keys, stream.node.estimate.rows),
        );
        let input = compute(stream.node, take(&mut select.before_grouping));
        let copies = select.sets.as_ref().map_or(1, |sets| sets.absent.len()) as f64;
        let per_row: f64 = calls
            .iter()
            .map(|call| cost::ROW + call.exprs().map(cost::evaluation).sum::<f64>())
            .sum();
        let mut estimate = match is_sorted || keys.is_empty() {
            true => input
                .estimate
                .streamed(per_row, groups)
                .blocked(1.0 / groups),
            false => cost::grouping(
                input.estimate.streamed(copies * per_row, copies * rows),
                groups,
            )
            .blocked(1.0),
        };
        estimate.width += 8.0 * calls.len() as f64;
        let node = Step::Aggregate(Arc::new(Aggregate {
            input,
            keys,
            calls,
            is_sorted,
            sets: select.sets.take(),
        }))
        .costing(estimate);
        Ok(Stream {
            node: self.filter(node, &having),
            order: if is_sorted { order } else { Vec::new() },
        })
    }

    /// If all calls are `min` or `max` and an index has the order of each, a plan that reads only the first row in each of these orders.
    fn extremes(&mut self, group: &Group, calls: &[AggregateCall]) -> Result<Option<Node>> {
        let is_extreme = |call: &AggregateCall| {
            matches!(call.function.name, "min" | "max") && call.filter.is_none()
        };
        if calls.is_empty()
            || !calls.iter().all(is_extreme)
            || group.items.len() != 1
            || group.conditions.iter().any(Expr::is_volatile)
        {
            return Ok(None);
        }
        let mut parts = Vec::new();
        for call in calls {
            let order = Order {
                is_descending: call.function.name == "max",
                ..Order::ASCENDING
            };
            let keys = [Key {
                expr: call.arguments[0].copy(),
                ty: call.function.arguments[0],
                order,
            }];
            let is_present = call.arguments[0].copy().not_null();
            if !matches!(group.items[0], Item::Table(_)) {
                match self.first_of_each_part(group, &keys[0], &is_present)? {
                    Some(node) => parts.push(node),
                    None => return Ok(None),
                }
                continue;
            }
            is_present.visit_columns(&mut |slot| self.uses[slot] += 1);
            let conditions = group.conditions.iter().chain([&is_present]).collect();
            let plan = self.items(&group.items, conditions, Goal::new(&keys, 1.0))?;
            if plan.sorted == 0 {
                return Ok(None);
            }
            parts.push(first_rows(plan.node, 1));
        }
        Ok(Some(append(parts)))
    }

    /// If the group is only a `UNION ALL`, a plan for the first row of each part that satisfies a condition.
    fn first_of_each_part(
        &mut self,
        group: &Group,
        key: &Key,
        condition: &Expr,
    ) -> Result<Option<Node>> {
        let ([Item::Derived(derived)], []) = (&group.items[..], &group.conditions[..]) else {
            return Ok(None);
        };
        if !matches!(derived.query, Query::Append(_))
            || derived.is_volatile
            || !key
                .expr
                .as_column()
                .is_some_and(|slot| derived.columns().contains(&slot))
            || self.planner.memo.alternatives >= ALTERNATIVES_MAX
        {
            return Ok(None);
        }
        self.planner.memo.alternatives += 1;
        let mut derived = derived.clone();
        if !push_condition(&mut derived, condition, self.planner.statement) {
            return Ok(None);
        }
        keep_first(
            &mut derived.query,
            std::slice::from_ref(key),
            derived.slots.start,
            1,
        );
        self.item(&Item::Derived(derived), &[], ALL).map(Some)
    }
}

pub(super) fn lock(input: Node, select: &mut Select, computed: Vec<(usize, Expr)>) -> Node {
    if select.locks.is_empty() {
        return input;
    }
    let estimate = input.estimate.streamed(cost::SEEK, input.estimate.rows);
    let lock = Lock {
        input,
        targets: take(&mut select.locks),
        recheck: take(&mut select.recheck),
        computed,
        is_distinct: select.locks_once,
    };
    Step::Lock(Arc::new(lock)).costing(estimate)
}

pub(super) fn first_rows(input: Node, count: u8) -> Node {
    let step = Limit {
        input,
        count: Some(Expr::Constant(Value::Int(count.into()))),
        offset: None,
        ties: Vec::new(),
    };
    limit(step, 0.0, count.into())
}

fn limit(limit: Limit, offset: f64, count: f64) -> Node {
    let input = limit.input.estimate;
    Step::Limit(Arc::new(limit)).costing(Estimate {
        rows: count.min(input.rows - offset).max(1.0),
        startup: input.cost_of(offset / input.rows),
        total: input.cost_of((offset + count) / input.rows),
        ..input
    })
}

/// Runs the set-returning functions whose arguments have none, then the next ones, and at last computes the values.
fn compute(mut node: Node, Computed { mut sets, values }: Computed) -> Node {
    while !sets.is_empty() {
        let pending: Vec<usize> = sets.iter().map(|set| set.0).collect();
        let waits = |expr: &Expr| expr.reads(&|slot| pending.contains(&slot));
        let ready = sets
            .extract_if(.., |set| !set.1.arguments.iter().any(waits))
            .collect();
        let estimate = node
            .estimate
            .streamed(UNKNOWN_ROWS * cost::ROW, UNKNOWN_ROWS * node.estimate.rows);
        node = Step::ProjectSet(Arc::new((node, ready))).costing(estimate);
    }
    if values.is_empty() {
        return node;
    }
    let estimate = node.estimate.streamed(
        values.iter().map(|it| cost::evaluation(&it.1)).sum(),
        node.estimate.rows,
    );
    Step::Compute(Arc::new((node, values))).costing(estimate)
}
