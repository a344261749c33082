//! The join graph of a group: its relations, the conditions between them, and the number of rows of any set of them.

use flotilla_sql_types::{Result, budget};

use super::group::Block;
use super::{ALL, cost};
use crate::query::estimate::table_rows;
use crate::query::logical::{Group, Item};
use crate::query::plan::{Comparison, Expr, JoinKind, Node, Op};

/// A set of relations, with one bit for each.
pub(super) type Set = u64;

/// A graph has room for this many items, and for this many conditions whose place the search chooses.
const ITEMS_MAX: usize = 60;
const FILTERS_MAX: usize = 4;
/// The share that passes an `OR` whose parts have been applied to the single tables already.
const PROJECTED_OR_SHARE: f64 = 0.4;
/// Statistics cannot show that every row has a match, and a query that asks expects some without.
const UNMATCHED_SHARE_MIN: f64 = 0.1;

pub(super) fn members(mut set: Set) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = set.trailing_zeros() as usize;
        set &= set.checked_sub(1)?;
        Some(at)
    })
}

/// Nests the first items of a group that is too large for a graph.
pub(super) fn divide(group: &mut Group) {
    if group.items.len() > ITEMS_MAX {
        let rest = group.items.split_off(group.items.len() - (ITEMS_MAX - 1));
        let items = std::mem::replace(&mut group.items, rest);
        group.items.insert(
            0,
            Item::Join(
                JoinKind::Inner,
                Group {
                    items,
                    conditions: Vec::new(),
                },
            ),
        );
    }
}

pub(super) struct Relation<'q> {
    /// `None` for a condition with a subquery. It is a semi join with nothing, so that it can wait for the joins that reject rows.
    pub(super) item: Option<&'q Item>,
    pub(super) kind: JoinKind,
    /// The relations that must be joined before it, and those with which it shares a condition.
    pub(super) requires: Set,
    pub(super) neighbours: Set,
    /// The conditions on it alone, and those by which a left, semi or anti join matches rows.
    pub(super) local: Vec<&'q Expr>,
    pub(super) on: Vec<&'q Expr>,
    /// Whether one of `on` can be the key of a hash join.
    pub(super) has_key: bool,
    /// Its plan under `local`. If it is lateral, the plan needs an outer row, and includes `on`.
    pub(super) node: Option<Node>,
    pub(super) is_lateral: bool,
    /// Whether that plan returns only the [deciding rows](Block::deciding_rows).
    pub(super) is_reduced: bool,
    /// The rows that match an outer row, and the factor by which the join changes the number of rows.
    pub(super) matches: f64,
    pub(super) factor: f64,
}

/// A condition that applies as soon as some relations are joined.
pub(super) struct Edge<'q> {
    pub(super) condition: &'q Expr,
    pub(super) relations: Set,
    /// For an equality, the relations of each side.
    pub(super) sides: Option<[Set; 2]>,
    /// For an equality of two columns, their positions in [`Graph::columns`].
    columns: Option<[usize; 2]>,
    pub(super) share: f64,
    pub(super) cost: f64,
}

pub(super) struct Graph<'q> {
    items: &'q [Item],
    pub(super) relations: Vec<Relation<'q>>,
    pub(super) edges: Vec<Edge<'q>>,
    /// The positions of the edges, by descending share.
    by_share: Vec<usize>,
    columns: Vec<usize>,
    /// Pairs of relations that are joined by several columns, with the factor by which those are more often equal than by chance.
    correlations: Vec<(Set, f64)>,
}

impl<'q> Relation<'q> {
    fn new(item: Option<&'q Item>, kind: JoinKind) -> Self {
        Self {
            item,
            kind,
            requires: 0,
            neighbours: 0,
            local: Vec::new(),
            on: Vec::new(),
            has_key: false,
            node: None,
            is_lateral: false,
            is_reduced: false,
            matches: 1.0,
            factor: 1.0,
        }
    }

    /// Whether a plan can start with it.
    pub(super) fn is_free(&self) -> bool {
        self.kind == JoinKind::Inner && self.requires == 0
    }

    /// The rows that a nested loop reads of it for one outer row.
    pub(super) fn wanted(&self) -> f64 {
        if matches!(self.kind, JoinKind::Semi | JoinKind::Anti) {
            1.0
        } else {
            ALL
        }
    }

    /// `locals` has the `local` conditions of all relations.
    fn plan(&mut self, block: &mut Block<'_, '_>, locals: &[&Expr]) -> Result<()> {
        let Some(item) = self.item else {
            self.factor = block.share(&self.on).max(UNMATCHED_SHARE_MIN);
            return Ok(());
        };
        let node = match self.is_lateral {
            true => block.item(item, &[&self.local[..], &self.on].concat(), self.wanted())?,
            false => block.item(item, &self.local, ALL)?,
        };
        // `covered` is the share of outer rows whose keys occur in the relation at all.
        let (mut keyed, mut others, mut covered, mut least) = (1.0, 1.0, 1.0_f64, 1.0_f64);
        for condition in self.on.iter().filter(|_| !self.is_lateral) {
            let estimator = &block.estimator;
            let share = estimator.join_share(condition, locals);
            match condition.equates(&|slot| item.fills(slot)) {
                Some((own, other, _)) => {
                    let rows = estimator
                        .table_of(own)
                        .map_or(node.estimate.rows, |it| table_rows(&it.table));
                    covered = covered.min(estimator.distinct(own) / estimator.distinct(other));
                    (keyed, least, self.has_key) =
                        (keyed * share, least.min(share).min(1.0 / rows), true);
                }
                None => others *= share,
            }
        }
        self.matches = node.estimate.rows * least.max(keyed) * others;
        self.factor = match self.kind {
            JoinKind::Left => (self.matches + 1.0 - covered.min(self.matches)).max(1.0),
            JoinKind::Semi => covered.min(self.matches),
            JoinKind::Anti => (1.0 - covered.min(self.matches)).max(UNMATCHED_SHARE_MIN),
            _ => self.matches,
        };
        let reduced = match self.is_lateral {
            true => None,
            false => block.deciding_rows(item, &self.local, &self.on)?,
        };
        self.is_reduced = reduced.is_some();
        self.node = reduced.or(Some(node));
        Ok(())
    }

    /// Whether its own conditions leave one value of an expression.
    fn fixes(&self, expr: &Expr) -> bool {
        self.local
            .iter()
            .any(|it| it.equates(&|_| true).is_some_and(|found| found.0 == expr))
    }
}

impl<'q> Graph<'q> {
    pub(super) fn new(
        block: &mut Block<'_, '_>,
        items: &'q [Item],
        conditions: &[&'q Expr],
    ) -> Result<Self> {
        let mut graph = Self {
            items,
            relations: Vec::new(),
            edges: Vec::new(),
            by_share: Vec::new(),
            columns: Vec::new(),
            correlations: Vec::new(),
        };
        items.iter().for_each(|item| graph.add_item(item));
        let mut between = Vec::new();
        for &condition in conditions {
            budget::spend(budget::STEP * items.len())?;
            let set = graph.read_by(condition).max(1);
            let first = set.trailing_zeros() as usize;
            if is_costly_filter(condition, &graph)
                && graph.relations.len() < items.len() + FILTERS_MAX
            {
                let filter = Relation::new(None, JoinKind::Semi);
                graph.relations.push(Relation {
                    requires: set,
                    neighbours: set,
                    on: vec![condition],
                    ..filter
                });
            } else if set.is_power_of_two() && graph.relations[first].kind == JoinKind::Inner {
                graph.relations[first].local.push(condition);
            } else {
                between.push((condition, set));
            }
        }
        let locals = graph.relations.iter().flat_map(|it| &it.local);
        let locals: Vec<&Expr> = locals.copied().collect();
        graph
            .relations
            .iter_mut()
            .try_for_each(|relation| relation.plan(block, &locals))?;
        for (condition, set) in between {
            budget::spend(budget::STEP * graph.edges.len())?;
            let share = block.estimator.join_share(condition, &locals);
            graph.add_edge(condition, set, share);
        }
        graph.find_correlations();
        Ok(graph)
    }

    /// The relation that fills a slot; the empty set for a slot of the seed.
    pub(super) fn owner(&self, slot: usize) -> Set {
        self.items
            .iter()
            .position(|item| item.fills(slot))
            .map_or(0, |at| 1 << at)
    }

    fn read_by(&self, expr: &Expr) -> Set {
        let mut set = 0;
        expr.visit_columns(&mut |slot| set |= self.owner(slot));
        set
    }

    fn add_item(&mut self, item: &'q Item) {
        let others: Set = !(1 << self.relations.len());
        let (kind, parts, conditions) = match item {
            Item::Join(kind, group) => (*kind, &group.items[..], &group.conditions[..]),
            _ => (JoinKind::Inner, std::slice::from_ref(item), &[][..]),
        };
        let mut relation = Relation::new(Some(item), kind);
        for part in parts {
            part.visit_columns(&mut |slot| relation.requires |= self.owner(slot) & others);
        }
        relation.is_lateral = relation.requires != 0;
        for condition in conditions {
            let read = self.read_by(condition) & others;
            relation.requires |= read;
            match read == 0 && !condition.is_volatile() {
                true => relation.local.push(condition),
                false => relation.on.push(condition),
            }
        }
        relation.neighbours = relation.requires;
        self.relations.push(relation);
    }

    fn add_edge(&mut self, condition: &'q Expr, relations: Set, share: f64) {
        let mut edge = Edge {
            condition,
            relations,
            sides: None,
            columns: None,
            share,
            cost: cost::evaluation(condition),
        };
        match condition {
            Expr::Apply(Op::Compare(Comparison::Equal, _), sides) => {
                edge.sides = Some([self.read_by(&sides[0]), self.read_by(&sides[1])]);
                if sides
                    .iter()
                    .all(|side| members(relations).any(|at| self.relations[at].fixes(side)))
                {
                    edge.share = 1.0;
                }
                if let [Expr::Column(a, _), Expr::Column(b, _)] = sides[..] {
                    edge.columns = Some([self.column(a), self.column(b)]);
                }
            }
            Expr::Apply(Op::Or, _) => {
                let is_applied = |at: usize| {
                    let part = condition.projected(&|slot| self.items[at].fills(slot));
                    part.is_some_and(|part| self.relations[at].local.contains(&&part))
                };
                if members(relations).all(is_applied) {
                    edge.share = share.max(PROJECTED_OR_SHARE);
                }
            }
            _ => {}
        }
        for at in members(relations) {
            self.relations[at].neighbours |= relations & !(1 << at);
        }
        let rank = self
            .by_share
            .partition_point(|at| self.edges[*at].share >= edge.share);
        self.by_share.insert(rank, self.edges.len());
        self.edges.push(edge);
    }

    fn column(&mut self, slot: usize) -> usize {
        self.columns
            .iter()
            .position(|known| *known == slot)
            .unwrap_or_else(|| {
                self.columns.push(slot);
                self.columns.len() - 1
            })
    }

    /// Several columns are assumed to be a key of the smaller relation, to which the other one refers.
    fn find_correlations(&mut self) {
        for edge in self.edges.iter().filter(|edge| edge.columns.is_some()) {
            let pair = edge.relations;
            if self.correlations.iter().any(|known| known.0 == pair) {
                continue;
            }
            let mut seen = Vec::new();
            let is_new = |it: &&Edge<'_>| {
                let Some([a, b]) = it.columns.filter(|_| it.relations == pair) else {
                    return false;
                };
                let is_new = !seen.contains(&a) || !seen.contains(&b);
                seen.extend([a, b]);
                is_new
            };
            let shares = self.edges.iter().filter(is_new).map(|it| it.share);
            let (product, least) = shares.fold((1.0, 1.0), |(product, least), share| {
                (product * share, share.min(least))
            });
            let size = |at: usize| match &self.items[at] {
                Item::Table(item) => table_rows(&item.table),
                _ => cost::ROWS_MAX,
            };
            let keys = members(pair).map(size).fold(cost::ROWS_MAX, f64::min);
            self.correlations.push((
                pair,
                (least.min(1.0 / keys) / product).clamp(1.0, cost::ROWS_MAX),
            ));
        }
        self.correlations.retain(|it| it.1 > 1.0);
    }

    pub(super) fn all(&self) -> Set {
        Set::MAX >> (Set::BITS as usize - self.relations.len())
    }

    /// The rows of a join of relations, in any order. An equality that follows from others does not count.
    pub(super) fn rows(&self, set: Set) -> f64 {
        let mut rows = members(set)
            .map(|at| self.relations[at].factor)
            .product::<f64>()
            .min(f64::MAX);
        let mut classes: Vec<usize> = (0..self.columns.len()).collect();
        for edge in self
            .by_share
            .iter()
            .map(|at| &self.edges[*at])
            .filter(|edge| edge.relations & !set == 0)
        {
            if let Some([a, b]) = edge.columns {
                let (a, b) = (classes[a], classes[b]);
                if a == b {
                    continue;
                }
                classes
                    .iter_mut()
                    .filter(|class| **class == a)
                    .for_each(|class| *class = b);
            }
            rows *= edge.share;
        }
        let correlations = self.correlations.iter().filter(|it| it.0 & !set == 0);
        correlations
            .fold(rows, |rows, it| rows * it.1)
            .clamp(1.0, cost::ROWS_MAX)
    }

    /// The edges that a join of two sets applies. A condition on the right side of a left join alone applies after that join.
    pub(super) fn edges_between(&self, left: Set, right: Set) -> impl Iterator<Item = &Edge<'q>> {
        self.edges.iter().filter(move |edge| {
            let read = edge.relations;
            read & !(left | right) == 0
                && read & right != 0
                && (read & left != 0 || right.is_power_of_two())
        })
    }

    pub(super) fn conditions_between(&self, left: Set, right: Set) -> Vec<&'q Expr> {
        self.edges_between(left, right)
            .map(|edge| edge.condition)
            .collect()
    }
}

/// Whether a condition runs a subquery for each row, and neither an index nor a hash join can use its result.
fn is_costly_filter(condition: &Expr, graph: &Graph<'_>) -> bool {
    let is_probe = |item: &Item| match (item, condition.equates(&|slot| item.fills(slot))) {
        (Item::Table(table), Some((own, ..))) => table.is_indexed(own),
        _ => false,
    };
    let is_key = || {
        matches!(condition, Expr::Apply(Op::Compare(Comparison::Equal, _), sides)
            if matches!([graph.read_by(&sides[0]), graph.read_by(&sides[1])], [a, b] if a != 0 && b != 0 && a & b == 0))
    };
    condition.has_correlated_subquery() && !graph.items.iter().any(is_probe) && !is_key()
}
