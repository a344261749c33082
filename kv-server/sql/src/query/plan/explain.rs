//! The text of `EXPLAIN`: the tree of nodes under PostgreSQL's names, without costs or conditions.

use std::collections::BTreeSet;

use flotilla_sql_store::Direction;
use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_syntax::quote_identifier;

use super::{Expr, Node, Op, Plan, Probe, Scan};

impl Plan {
    pub(crate) fn explain(&self) -> Vec<String> {
        let mut text = Text::default();
        text.node(&self.root, 0, Vec::new());
        text.lines
    }
}

#[derive(Default)]
struct Text {
    lines: Vec<String>,
    /// The ids of the subqueries and common table expressions that have been printed.
    printed: BTreeSet<usize>,
}

impl Text {
    /// Prints a node whose name starts at the column `indent`, and the subqueries within `exprs`.
    fn node<'a>(&mut self, node: &'a Node, indent: usize, mut exprs: Vec<&'a Expr>) {
        let (name, inputs) = describe(node, &mut exprs);
        let Some(name) = name else {
            return self.node(inputs[0], indent, exprs);
        };
        let arrow = if indent == 0 { "" } else { "->  " };
        self.lines.push(format!("{arrow:>indent$}{name}"));
        if let Node::Common(common) = node {
            self.subplan(
                common.id,
                &format!("CTE {}", common.name),
                &common.node,
                indent,
            );
        }
        for expr in exprs {
            expr.any(&mut |expr| {
                if let Expr::Apply(Op::Subquery(query) | Op::SubqueryValues(query), _) = expr {
                    let title = if query.is_correlated {
                        "SubPlan"
                    } else {
                        "InitPlan"
                    };
                    self.subplan(query.id, title, &query.node, indent);
                }
                false
            });
        }
        for input in inputs {
            self.node(input, indent + 6, Vec::new());
        }
    }

    fn subplan(&mut self, id: usize, title: &str, node: &Node, indent: usize) {
        if self.printed.insert(id) {
            self.lines.push(format!("{:indent$}  {title}", ""));
            self.node(node, indent + 8, Vec::new());
        }
    }
}

/// The name and the inputs of a node. One without a name is shown as part of its only input.
fn describe<'a>(node: &'a Node, exprs: &mut Vec<&'a Expr>) -> (Option<String>, Vec<&'a Node>) {
    let named = |name: &str, inputs| (Some(name.to_owned()), inputs);
    match node {
        Node::Project(project) => {
            exprs.extend(&project.outputs);
            (None, vec![&project.input])
        }
        Node::Filter(filter) => {
            exprs.push(&filter.1);
            (None, vec![&filter.0])
        }
        Node::Compute(compute) => {
            exprs.extend(compute.1.iter().map(|(_, expr)| expr));
            (None, vec![&compute.0])
        }
        Node::With(with) => (None, vec![&with.1]),
        Node::Source(source) => {
            let (kind, inputs) = match &source.input {
                Node::Function(_) => ("Function", vec![]),
                Node::WorkTable(_) => ("WorkTable", vec![]),
                Node::Common(_) => return (None, vec![&source.input]),
                input if source.alias.is_empty() => return (None, vec![input]),
                input => ("Subquery", vec![input]),
            };
            named(
                &format!("{kind} Scan on {}", quote_identifier(&source.alias)),
                inputs,
            )
        }
        Node::Scan(scan) => {
            exprs.extend(&scan.filter);
            exprs.extend(scan.access.equal.iter().filter_map(|probe| match probe {
                Probe::Value(expr) | Probe::AnyOf(expr) => Some(expr),
                Probe::Null => None,
            }));
            named(&scan_name(scan), vec![])
        }
        Node::Values(_) => named("Values Scan on \"*VALUES*\"", vec![]),
        Node::Function(_) => named("Function Scan", vec![]),
        Node::WorkTable(_) => named("WorkTable Scan", vec![]),
        Node::Common(common) => named(
            &format!("CTE Scan on {}", quote_identifier(&common.name)),
            vec![],
        ),
        Node::SetOperation(set) => {
            let name = match (set.operator, set.is_all) {
                (SetOperator::Union, _) => "HashAggregate",
                (SetOperator::Intersect, false) => "SetOp Intersect",
                (SetOperator::Intersect, true) => "SetOp Intersect All",
                (SetOperator::Except, false) => "SetOp Except",
                (SetOperator::Except, true) => "SetOp Except All",
            };
            named(name, vec![&set.left, &set.right])
        }
        Node::Recursive(union) => named("Recursive Union", vec![&union.first, &union.step]),
        Node::Append(inputs) => named("Append", inputs.iter().collect()),
        Node::Seed => named("Result", vec![]),
        Node::ProjectSet(project) => named("ProjectSet", vec![&project.0]),
        Node::NestedLoop(join) => {
            let name = if join.keeps_outer {
                "Nested Loop Left Join"
            } else {
                "Nested Loop"
            };
            named(name, vec![&join.outer, &join.inner])
        }
        Node::HashJoin(join) => {
            exprs.extend(&join.condition);
            let name = match (join.inner_keys.is_empty(), join.keeps_outer) {
                _ if join.keeps_inner => "Hash Full Join",
                (true, false) => "Nested Loop",
                (true, true) => "Nested Loop Left Join",
                (false, false) => "Hash Join",
                (false, true) => "Hash Left Join",
            };
            named(name, vec![&join.outer, &join.inner])
        }
        Node::Aggregate(aggregate) => {
            let name = if aggregate.keys.is_empty() {
                "Aggregate"
            } else {
                "HashAggregate"
            };
            named(name, vec![&aggregate.input])
        }
        Node::Window(window) => named("WindowAgg", vec![&window.0]),
        Node::Sort(sort) => named("Sort", vec![&sort.0]),
        Node::Unique(unique) => named("Unique", vec![&unique.0]),
        Node::Lock(lock) => named("LockRows", vec![&lock.input]),
        Node::Limit(limit) => named("Limit", vec![&limit.input]),
    }
}

fn scan_name(scan: &Scan) -> String {
    let access = &scan.access;
    let is_backward = access.direction == Direction::Backward;
    let is_whole = access.index.is_none() && access.equal.is_empty() && access.range.is_none();
    let mut name = match scan.index().filter(|_| is_backward || !is_whole) {
        Some(index) => {
            let backward = if is_backward { " Backward" } else { "" };
            format!(
                "Index Scan{backward} using {}",
                quote_identifier(&index.name)
            )
        }
        None => "Seq Scan".to_owned(),
    };
    name += &format!(" on {}", quote_identifier(&scan.table.name));
    if let Some(alias) = &scan.alias {
        name += &format!(" {}", quote_identifier(alias));
    }
    name
}
