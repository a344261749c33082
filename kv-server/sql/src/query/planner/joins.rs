//! Searches for the order and the methods of joins, by dynamic programming over sets of relations.
//!
//! Each set keeps two plans: the cheapest for all of its rows, and the best for the goal's order and limit. A narrow search, which extends
//! only the most promising sets of each size, comes first. The full search follows if it costs less than running the first result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_sql_types::{Result, budget};

use super::access::Reader;
use super::graph::{Graph, Set, members};
use super::group::{ALTERNATIVES_MAX, Block, Candidate, Goal, filter, hash_join};
use super::{cost, generated};
use crate::query::estimate::statistics;
use crate::query::logical::{Item, Query};
use crate::query::plan::{
    Estimate, Expr, Fallback, JoinKind, Key, NestedLoop, Node, Probe, Step, key_family,
};

/// Up to this many relations the full search tries all connected sets, and also joins them with each other.
const EXHAUSTIVE_MAX: usize = 10;
/// From this many relations on a narrow search comes first.
const NARROW_MIN: usize = 5;
/// The sets of each size that the narrow search extends; and those of all sizes for the full search of a large graph.
const NARROW_SETS: usize = 2;
const WIDE_SETS: usize = 512;
/// A hash table without keys cannot continue on disk.
const KEYLESS_BYTES_MAX: f64 = 4e6;
/// A lookup must cost less than this, or than reading the whole relation. If the outer row selects no interval, than half of that.
const CHEAP_LOOKUP: f64 = 4.0;
/// A nested loop never switches to hashing before this many lookups and rows.
const FALLBACK_MIN: f64 = 500.0;

/// A plan for a set. It becomes a node only if it is chosen.
#[derive(Clone)]
struct Path {
    set: Set,
    estimate: Estimate,
    sorted: usize,
    method: Method,
}

/// The numbers are positions in [`Search::paths`].
#[derive(Clone)]
enum Method {
    Built(Node),
    Filter(usize),
    Loop(usize, Node),
    Hash {
        left: usize,
        right: usize,
        hashes_left: bool,
    },
}

#[derive(Clone, Copy)]
struct Best {
    rows: f64,
    /// The paths for all rows and for the goal, with their costs.
    paths: [Option<(usize, f64)>; 2],
}

impl Best {
    fn cheapest(&self) -> usize {
        self.paths[0].expect("every set has a plan").0
    }

    fn both(&self) -> impl Iterator<Item = usize> + use<> {
        let cheapest = self.cheapest();
        [cheapest]
            .into_iter()
            .chain(self.paths[1].map(|it| it.0).filter(|at| *at != cheapest))
    }
}

struct Search<'s, 'b, 'a> {
    block: &'s mut Block<'b, 'a>,
    graph: &'s Graph<'s>,
    goal: Goal<'s>,
    paths: Vec<Path>,
    best: BTreeMap<Set, Best>,
    /// The inner sides of nested loops, by their relation and the neighbours that precede it.
    lookups: BTreeMap<(usize, Set), Option<Node>>,
}

pub(super) fn search(
    block: &mut Block<'_, '_>,
    graph: &Graph<'_>,
    goal: Goal<'_>,
) -> Result<Candidate> {
    let goal = goal.among(graph.rows(graph.all()), &block.estimator);
    let mut search = Search {
        block,
        graph,
        goal,
        paths: Vec::new(),
        best: BTreeMap::new(),
        lookups: BTreeMap::new(),
    };
    let count = graph.relations.len();
    for at in 0..count {
        search.start(at)?;
        search.start_with_subquery(at)?;
    }
    let search_cost = 2.0 * f64::from(1 << count.min(EXHAUSTIVE_MAX));
    let chosen = match (count >= NARROW_MIN)
        .then(|| search.run(NARROW_SETS))
        .transpose()?
    {
        Some((path, cost)) if cost < search_cost => path,
        _ if count <= EXHAUSTIVE_MAX => search.run(usize::MAX)?.0,
        _ => search.run(WIDE_SETS / count)?.0,
    };
    Ok(Candidate {
        node: search.build(chosen),
        sorted: search.paths[chosen].sorted,
    })
}

impl Search<'_, '_, '_> {
    fn entry(&mut self, set: Set) -> &mut Best {
        self.best.entry(set).or_insert_with(|| Best {
            rows: self.graph.rows(set),
            paths: [None; 2],
        })
    }

    fn goal_cost(&self, path: &Path) -> f64 {
        self.goal
            .cost(path.estimate, path.sorted, &self.block.estimator)
    }

    /// Keeps a path if it is the best of its set in some respect.
    fn offer(&mut self, path: Path) {
        let costs = [
            Some(path.estimate.total),
            self.goal
                .accepts(path.sorted)
                .then(|| self.goal_cost(&path)),
        ];
        let (at, mut is_kept) = (self.paths.len(), false);
        for (best, cost) in self.entry(path.set).paths.iter_mut().zip(costs) {
            // Rounding must not decide between equal plans: the first follows the order of the statement.
            if let Some(cost) =
                cost.filter(|cost| best.is_none_or(|best| *cost < best.1 * (1.0 - 1e-12)))
            {
                (*best, is_kept) = (Some((at, cost)), true);
            }
        }
        if is_kept {
            self.paths.push(path);
        }
    }

    fn offer_node(&mut self, set: Set, node: Node, sorted: usize) {
        self.offer(Path {
            set,
            estimate: node.estimate,
            sorted,
            method: Method::Built(node),
        });
    }

    /// Offers the plans of one relation.
    fn start(&mut self, at: usize) -> Result<()> {
        let relation = &self.graph.relations[at];
        let Some(node) = relation.node.as_ref().filter(|_| !relation.is_lateral) else {
            return Ok(());
        };
        let keys: Vec<Key> = self
            .goal
            .keys
            .iter()
            .map_while(|key| self.key_for(at, key))
            .collect();
        let goal = Goal {
            keys: &keys,
            ..self.goal
        };
        // If the matches came late, a join without keys would compare all pairs.
        if self.graph.edges.iter().all(|edge| edge.sides.is_some())
            && let Some(plan) = self.block.sorted_relation(node, goal)
        {
            self.offer_node(1 << at, plan.node, plan.sorted);
        }
        if let Some(Item::Table(table)) = relation.item {
            if self.goal.accepts(keys.len()) {
                let reader = Reader::new(
                    &self.block.estimator,
                    &self.block.uses,
                    table,
                    &relation.local,
                    Some(node.estimate.rows),
                );
                let (cheapest, best) = reader.plan(goal);
                for candidate in [cheapest].into_iter().chain(best) {
                    self.offer_node(1 << at, candidate.node, candidate.sorted);
                }
                return Ok(());
            }
        } else if let Some(item) = relation.item
            && let Some(best) =
                self.block
                    .sorted_derived(item, &relation.local, goal, node.estimate.rows)?
        {
            self.offer_node(1 << at, best.node, best.sorted);
        }
        self.offer_node(1 << at, node.clone(), 0);
        Ok(())
    }

    /// A key over one relation that equals this key in all rows of the result.
    fn key_for(&self, at: usize, key: &Key) -> Option<Key> {
        let is_own = |slot| self.graph.owner(slot) == 1 << at;
        if key.expr.reads_only(&is_own) && !key.expr.is_volatile() {
            return Some(key.clone());
        }
        let mut equalities = self
            .graph
            .edges
            .iter()
            .filter_map(|edge| edge.condition.equates(&is_own));
        let (own, ..) =
            equalities.find(|(_, other, ty)| **other == key.expr && *ty == key_family(key.ty))?;
        Some(Key {
            expr: own.clone(),
            ..*key
        })
    }

    /// Offers to run a semi join backwards: each distinct key of the subquery looks up the rows that have it.
    fn start_with_subquery(&mut self, at: usize) -> Result<()> {
        let (graph, semi) = (self.graph, &self.graph.relations[at]);
        let (JoinKind::Semi, Some(node), false, true) = (
            semi.kind,
            &semi.node,
            semi.is_lateral,
            semi.requires.is_power_of_two(),
        ) else {
            return Ok(());
        };
        let key = |it: &&Expr| {
            it.equates(&|slot| graph.owner(slot) == 1 << at)
                .map(|(own, _, ty)| Key::new(own.copy(), ty))
        };
        let (target, set) = (
            semi.requires.trailing_zeros() as usize,
            semi.requires | 1 << at,
        );
        let Some(keys) = semi
            .on
            .iter()
            .map(key)
            .collect::<Option<Vec<_>>>()
            .filter(|_| graph.relations[target].is_free())
        else {
            return Ok(());
        };
        let (groups, rows) = (
            self.block.estimator.groups(&keys, node.estimate.rows),
            graph.rows(set),
        );
        if let Some(inner) = self.plan_lookup(target, &semi.on, rows / groups)? {
            let outer = Step::Unique(Arc::new((node.clone(), keys)))
                .costing(cost::grouping(node.estimate, groups));
            let estimate = self.loop_estimate(outer.estimate, &inner, JoinKind::Inner, rows);
            self.offer_node(
                set,
                self.nested_loop(outer, inner, target, &semi.on)
                    .costing(estimate),
                0,
            );
        }
        Ok(())
    }

    /// Extends at most `width` sets of each size. Returns the best path for all relations, and its cost.
    fn run(&mut self, width: usize) -> Result<(usize, f64)> {
        let graph = self.graph;
        let mut levels = vec![Vec::new()];
        for size in 1..graph.relations.len() {
            levels.push(self.sets_of_size(size, width));
            for &set in &levels[size] {
                budget::spend(budget::STEP * graph.relations.len() * (1 + graph.edges.len()))?;
                let (mut ready, mut connected) = (0, 0);
                for at in members(graph.all() & !set)
                    .filter(|at| graph.relations[*at].requires & !set == 0)
                {
                    ready |= 1 << at;
                    connected |= Set::from(graph.relations[at].neighbours & set != 0) << at;
                }
                // A product with one row costs nothing, and may complete the key of an index.
                let allows_product = connected == 0 || self.is_one_row(set);
                for at in members(if allows_product { ready } else { connected }) {
                    self.extend(set, at)?;
                }
            }
            for small in (2..=size.div_ceil(2)).filter(|_| width == usize::MAX) {
                for &left in &levels[size + 1 - small] {
                    for &right in levels[small].iter().filter(|right| left & **right == 0) {
                        budget::spend(budget::STEP * graph.edges.len())?;
                        if graph.edges_between(left, right).next().is_some() {
                            self.hash(left, right);
                        }
                    }
                }
            }
        }
        let costs = self.best[&graph.all()]
            .both()
            .map(|at| (at, self.goal_cost(&self.paths[at])));
        Ok(costs
            .min_by(|a, b| a.1.total_cmp(&b.1))
            .expect("every set has a plan"))
    }

    /// Whether a unique key proves it. A product that relies on an estimate can be far too large.
    fn is_one_row(&self, set: Set) -> bool {
        let Method::Built(Node {
            step: Step::Scan(scan),
            ..
        }) = &self.paths[self.best[&set].cheapest()].method
        else {
            return false;
        };
        scan.union.is_empty()
            && scan.access.is_unique
            && !scan
                .access
                .equal
                .iter()
                .any(|it| matches!(it, Probe::AnyOf(_) | Probe::Addresses(_)))
    }

    fn sets_of_size(&self, size: usize, width: usize) -> Vec<Set> {
        let mut sets: Vec<Set> = self
            .best
            .keys()
            .copied()
            .filter(|set| set.count_ones() as usize == size)
            .collect();
        if size == 1 {
            sets.retain(|set| self.graph.relations[set.trailing_zeros() as usize].is_free());
        } else if sets.len() > width {
            // Each row will cost about a lookup in the next join. Positive floats sort as their bits do.
            let promise = |set: &Set| {
                let Best { rows, paths } = self.best[set];
                let costs = paths.iter().zip([1.0, self.goal.share]);
                let costs = costs
                    .filter_map(|(path, share)| Some(path.as_ref()?.1 + rows * share * cost::SEEK));
                (costs.fold(f64::MAX, f64::min).to_bits(), *set)
            };
            let ranked: BTreeSet<_> = sets.iter().map(promise).collect();
            sets = ranked.into_iter().take(width).map(|it| it.1).collect();
        }
        sets
    }

    /// Offers the ways to join one more relation.
    fn extend(&mut self, left: Set, at: usize) -> Result<()> {
        let (relation, set) = (&self.graph.relations[at], left | 1 << at);
        let (rows, inner) = (self.entry(set).rows, self.lookup(left, at)?);
        for outer in self.best[&left].both() {
            let Path {
                estimate, sorted, ..
            } = self.paths[outer];
            let (estimate, method) = match &inner {
                Some(inner) => (
                    self.loop_estimate(estimate, inner, relation.kind, rows),
                    Method::Loop(outer, inner.clone()),
                ),
                None if relation.item.is_none() => (
                    estimate.streamed(cost::evaluations(&relation.on), rows),
                    Method::Filter(outer),
                ),
                None => break,
            };
            self.offer(Path {
                set,
                estimate,
                sorted,
                method,
            });
        }
        if relation.item.is_some() && !relation.is_lateral {
            self.hash(left, 1 << at);
        }
        Ok(())
    }

    fn loop_estimate(&self, outer: Estimate, inner: &Node, kind: JoinKind, rows: f64) -> Estimate {
        let is_avoided = self.block.estimator.facts.settings().avoids_loops;
        cost::nested_loop(outer, inner, kind, rows).delayed(f64::from(is_avoided) * cost::DISABLED)
    }

    /// The kind of a join with this right side.
    fn kind(&self, right: Set) -> JoinKind {
        match right.is_power_of_two() {
            true => self.graph.relations[right.trailing_zeros() as usize].kind,
            false => JoinKind::Inner,
        }
    }

    /// Offers to hash either side.
    fn hash(&mut self, left: Set, right: Set) {
        let (set, kind) = (left | right, self.kind(right));
        let (rows, sides) = (self.entry(set).rows, [self.best[&left], self.best[&right]]);
        let [left_rows, right_rows] = sides.map(|side| self.paths[side.cheapest()].estimate.rows);
        let tests = if kind == JoinKind::Inner {
            let (mut has_key, mut passing, mut cost, mut keys) = (false, 1.0, cost::ROW, 0.0);
            for edge in self.graph.edges_between(left, right) {
                let is_key = |[a, b]: [Set; 2]| {
                    (a & left == 0 && b & right == 0) || (a & right == 0 && b & left == 0)
                };
                match edge.sides.filter(|sides| is_key(*sides)) {
                    Some(sides) => {
                        let rows_of = |at: usize| {
                            if sides[at] & left == 0 {
                                right_rows
                            } else {
                                left_rows
                            }
                        };
                        let costs = edge
                            .condition
                            .operands()
                            .iter()
                            .map(cost::evaluation)
                            .enumerate();
                        (has_key, keys) = (
                            true,
                            keys + costs.map(|(at, cost)| cost * rows_of(at)).sum::<f64>(),
                        );
                    }
                    None => (passing, cost) = (passing * edge.share, cost + edge.cost),
                }
            }
            keys + cost
                * (left_rows * right_rows).min(if has_key { rows / passing } else { f64::MAX })
        } else {
            let relation = &self.graph.relations[right.trailing_zeros() as usize];
            let partners = if relation.has_key {
                relation.matches.max(1.0).min(2.0 * relation.wanted())
            } else {
                right_rows
            };
            left_rows * partners * (cost::ROW + cost::evaluations(&relation.on))
        };
        let penalty =
            f64::from(self.block.estimator.facts.settings().avoids_hashing) * cost::DISABLED;
        for hashes_left in [false, true] {
            let hashed = sides[usize::from(!hashes_left)].cheapest();
            for streamed in sides[usize::from(hashes_left)].both() {
                let Path {
                    estimate,
                    mut sorted,
                    ..
                } = self.paths[streamed];
                let mut estimate =
                    cost::hash_join(estimate, self.paths[hashed].estimate, tests, rows)
                        .delayed(penalty);
                if hashes_left && kind != JoinKind::Inner {
                    let inputs = [streamed, hashed].map(|at| self.paths[at].estimate);
                    (estimate, sorted) = (cost::right_join(estimate, inputs, kind), 0);
                }
                let (left, right) = if hashes_left {
                    (hashed, streamed)
                } else {
                    (streamed, hashed)
                };
                self.offer(Path {
                    set,
                    estimate,
                    sorted,
                    method: Method::Hash {
                        left,
                        right,
                        hashes_left,
                    },
                });
            }
        }
    }

    /// The plan that finds the rows of a relation for one row of `left`, if that is of any use.
    fn lookup(&mut self, left: Set, at: usize) -> Result<Option<Node>> {
        let (graph, relation) = (self.graph, &self.graph.relations[at]);
        if relation.is_lateral {
            return Ok(relation.node.clone());
        }
        let left = left
            & if relation.kind == JoinKind::Inner {
                relation.neighbours
            } else {
                0
            };
        if let Some(known) = self.lookups.get(&(at, left)) {
            return Ok(known.clone());
        }
        let node = match relation.kind {
            JoinKind::Inner => self.plan_lookup(
                at,
                &graph.conditions_between(left, 1 << at),
                graph.rows(left | 1 << at) / graph.rows(left),
            ),
            _ => self.plan_lookup(at, &relation.on, relation.matches),
        };
        Ok(self.lookups.entry((at, left)).or_insert(node?).clone())
    }

    fn plan_lookup(&mut self, at: usize, on: &[&Expr], rows: f64) -> Result<Option<Node>> {
        let relation = &self.graph.relations[at];
        let (Some(item), Some(whole), false) = (relation.item, &relation.node, on.is_empty())
        else {
            return Ok(None);
        };
        let (block, conditions) = (&mut *self.block, [&relation.local[..], on].concat());
        let parts = if let Item::Join(_, group) = item {
            &group.items[..]
        } else {
            std::slice::from_ref(item)
        };
        let node = match parts {
            _ if conditions.iter().any(|it| it.is_never_true()) => return Ok(None),
            [Item::Table(table)] => {
                Reader::new(
                    &block.estimator,
                    &block.uses,
                    table,
                    &conditions,
                    Some(rows.max(1.0)),
                )
                .plan(Goal::NONE)
                .0
                .node
            }
            [Item::Full(..)] => return Ok(None),
            [Item::Derived(derived)]
                if matches!(
                    derived.query,
                    Query::Values(_) | Query::Function(_) | Query::Common(_) | Query::WorkTable(_)
                ) =>
            {
                return Ok(None);
            }
            _ if block.planner.memo.alternatives >= ALTERNATIVES_MAX || is_volatile(item) => {
                return Ok(None);
            }
            _ => {
                block.planner.memo.alternatives += 1;
                block.item(item, &conditions, relation.wanted())?
            }
        };
        // A semi join without keys may find its match long before the end of a scan.
        let cost = if relation.has_key {
            node.estimate.total
        } else {
            cost::lookup(&node, relation.kind)
        };
        let is_forced = block.estimator.facts.settings().avoids_hashing;
        let share = if probes_by_outer_row(&node) { 1.0 } else { 0.5 };
        Ok((is_forced || cost < CHEAP_LOOKUP.max(share * whole.estimate.total)).then_some(node))
    }

    /// A loop that switches to hashing once its lookups have cost as much as that, in case the outer side has far more rows than estimated.
    fn nested_loop(&self, outer: Node, inner: Node, at: usize, on: &[&Expr]) -> Step {
        let (relation, mut fallback) = (&self.graph.relations[at], None);
        let kind = relation.kind;
        if let (Some(item), Some(whole), false) =
            (relation.item, &relation.node, relation.is_lateral)
            && !item.any_leaf(
                &mut |leaf| matches!(leaf, Item::Table(it) if statistics(&it.table).is_none()),
            )
        {
            let join = hash_join(
                [generated(Step::Seed, 1.0), whole.clone()],
                kind,
                on,
                &|slot| item.fills(slot),
            );
            let lookups = cost::hash_table(whole.estimate) / cost::lookup(&inner, kind);
            let work = lookups * (1.0 + inner.estimate.rows.min(relation.wanted()));
            let repeats_scan = matches!(&inner.step, Step::Scan(scan) if scan.can_look_up())
                && !probes_by_outer_row(&inner)
                && whole.estimate.rows * whole.estimate.width <= KEYLESS_BYTES_MAX;
            // The statistics of one table know its common values, but not those that a join selects.
            let is_guessed = matches!(kind, JoinKind::Semi | JoinKind::Anti)
                && !matches!(item, Item::Table(_))
                && relation.has_key;
            fallback =
                (repeats_scan || relation.is_reduced || !join.inner_keys.is_empty()).then(|| {
                    Fallback {
                        join: Arc::new(join),
                        work: (2.0 * work).max(FALLBACK_MIN),
                        match_share: is_guessed.then_some(relation.matches),
                    }
                });
        }
        Step::NestedLoop(Arc::new(NestedLoop {
            outer,
            inner,
            kind,
            fallback,
        }))
    }

    fn build(&self, path: usize) -> Node {
        let Path {
            set,
            estimate,
            method,
            ..
        } = &self.paths[path];
        let first = match method {
            Method::Built(node) => return node.clone(),
            Method::Filter(left) | Method::Loop(left, _) | Method::Hash { left, .. } => *left,
        };
        let (input, left) = (self.build(first), self.paths[first].set);
        let right = set & !left;
        let (at, kind) = (right.trailing_zeros() as usize, self.kind(right));
        let (relation, between) = (
            &self.graph.relations[at],
            self.graph.conditions_between(left, right),
        );
        let (on, after) =
            match kind != JoinKind::Inner || (right.is_power_of_two() && relation.is_lateral) {
                true => (&relation.on[..], &between[..]),
                false => (&between[..], &[][..]),
            };
        let rows = if after.is_empty() {
            estimate.rows
        } else {
            (input.estimate.rows * relation.factor).max(estimate.rows)
        };
        let step = match method {
            Method::Built(_) | Method::Filter(_) => return filter(input, on, estimate.rows),
            Method::Loop(_, inner) => self.nested_loop(input, inner.clone(), at, on),
            Method::Hash {
                right: second,
                hashes_left,
                ..
            } => {
                let (nodes, kind, hashed) = match hashes_left {
                    true => ([self.build(*second), input], mirrored(kind), left),
                    false => ([input, self.build(*second)], kind, right),
                };
                Step::HashJoin(Arc::new(hash_join(nodes, kind, on, &|slot| {
                    self.graph.owner(slot) & hashed != 0
                })))
            }
        };
        filter(
            step.costing(Estimate { rows, ..*estimate }),
            after,
            estimate.rows,
        )
    }
}

fn probes_by_outer_row(lookup: &Node) -> bool {
    matches!(&lookup.step, Step::Scan(scan) if scan.access.probed().any(Expr::has_columns))
}

/// Whether it matters how often an item runs.
fn is_volatile(item: &Item) -> bool {
    item.any_leaf(&mut |leaf| matches!(leaf, Item::Derived(derived) if derived.is_volatile))
}

/// The kind of the same join with its sides exchanged.
fn mirrored(kind: JoinKind) -> JoinKind {
    match kind {
        JoinKind::Left => JoinKind::Right,
        JoinKind::Semi => JoinKind::RightSemi,
        JoinKind::Anti => JoinKind::RightAnti,
        _ => kind,
    }
}
