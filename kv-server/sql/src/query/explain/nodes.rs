//! Gives the steps of a plan PostgreSQL's names. Filters and projections become part of their input, as they are there.

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::{Result, budget};

use super::expressions::{Label, joined};
use super::scans::{function_name, numbered_columns};
use super::{Builder, Item, Property, Run, Subject};
use crate::query::plan::{
    Actual, Aggregate, Builtin, Estimate, Expr, HashJoin, JoinKind, Key, Limit, NestedLoop, Node,
    Project, Recursive, SetCall, SetOperation, Sort, SortMethod, Step, Window, WindowFunction,
};

/// The memory of an item with its lines, apart from expressions.
const ITEM_BYTES: usize = 4096;

impl Item {
    pub(super) fn new(kind: &'static str) -> Self {
        Self {
            kind,
            title: kind.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn with(mut self, relationship: &'static str, child: Self) -> Self {
        self.children.push(Self {
            relationship,
            ..child
        });
        self
    }

    pub(super) fn detail(&mut self, name: &'static str, text: String) {
        self.details
            .extend((!text.is_empty()).then_some((name, Property::Text(text))));
    }

    fn key_list(&mut self, name: &'static str, keys: Vec<String>) {
        self.details
            .extend((!keys.is_empty()).then_some((name, Property::List(keys))));
    }

    /// An item that returns the rows of this one.
    fn below(self, kind: &'static str) -> Self {
        let parent = Self {
            estimate: self.estimate,
            actual: self.actual,
            outputs: self.outputs.clone(),
            ..Self::new(kind)
        };
        parent.with("Outer", self)
    }

    fn grouped(self, title: &str, strategy: &str) -> Self {
        Self {
            title: title.to_owned(),
            identity: vec![
                ("Strategy", strategy.into()),
                ("Partial Mode", "Simple".into()),
            ],
            ..self.below("Aggregate")
        }
    }

    fn join(method: &'static str, kind: JoinKind, outer: Self, inner: Self) -> Self {
        let name = match kind {
            JoinKind::Inner => "Inner",
            JoinKind::Left => "Left",
            JoinKind::Right => "Right",
            JoinKind::Full => "Full",
            JoinKind::Semi => "Semi",
            JoinKind::Anti => "Anti",
            JoinKind::RightSemi => "Right Semi",
            JoinKind::RightAnti => "Right Anti",
        };
        let mut item = outer.below(method);
        if kind != JoinKind::Inner {
            item.title = format!("{} {name} Join", method.trim_end_matches(" Join"));
        }
        item.identity.push(("Join Type", name.into()));
        item.outputs.extend_from_slice(&inner.outputs);
        item.with("Inner", inner)
    }
}

fn window_function_name(function: &WindowFunction) -> &'static str {
    match function {
        WindowFunction::Aggregate(aggregate) => aggregate.name,
        WindowFunction::Builtin(builtin) => match builtin {
            Builtin::RowNumber => "row_number",
            Builtin::Rank => "rank",
            Builtin::DenseRank => "dense_rank",
            Builtin::PercentRank => "percent_rank",
            Builtin::CumeDist => "cume_dist",
            Builtin::Ntile => "ntile",
            Builtin::Lag => "lag",
            Builtin::Lead => "lead",
            Builtin::FirstValue => "first_value",
            Builtin::LastValue => "last_value",
            Builtin::NthValue => "nth_value",
        },
    }
}

impl Builder<'_> {
    pub(super) fn statement(&mut self, subject: Subject<'_>, run: Run) -> Result<Item> {
        let whole = |rows| Actual {
            loops: 1,
            rows,
            startup_us: run.time_us,
            total_us: run.time_us,
            ..Actual::default()
        };
        let (plan, rows) = match subject {
            Subject::Query(plan) => (Some(plan), run.returned),
            Subject::Write(_, _, plan) => (plan, run.written),
        };
        let mut input = Item::new("Result");
        input.estimate.rows = 1.0;
        if let Some(plan) = plan {
            input = self.query(&plan.root)?;
        }
        // Every write locks its rows.
        if matches!(subject, Subject::Write("UPDATE" | "DELETE", ..))
            && input.kind == "LockRows"
            && input.children.len() == 1
        {
            input = input.children.remove(0);
        }
        // A statement about one key runs without operators.
        if input.actual.loops == 0 {
            input.actual = whole(rows);
        }
        let Subject::Write(command, table, _) = subject else {
            return Ok(input);
        };
        let operation = command[..1].to_owned() + &command[1..].to_ascii_lowercase();
        let mut item = Item {
            identity: vec![("Operation", operation.as_str().into())],
            title: operation,
            estimate: Estimate {
                rows: 0.0,
                width: 0.0,
                ..input.estimate
            },
            actual: whole(run.returned),
            ..Item::new("ModifyTable")
        };
        self.on_table(&mut item, table, &table.name);
        Ok(item.with("Outer", input))
    }

    /// Describes a node with slots of its own, and leaves its columns in `self.columns`.
    pub(super) fn query(&mut self, node: &Node) -> Result<Item> {
        let slots = std::mem::take(&mut self.slots);
        let item = self.node(node);
        self.slots = slots;
        item
    }

    fn node(&mut self, node: &Node) -> Result<Item> {
        budget::spend(budget::STEP)?;
        let (waiting, actual) = (self.subplans.len(), self.actuals.get(&node.id()).copied());
        let mut item = self.step(&node.step, actual.unwrap_or_default())?;
        item.estimate = node.estimate;
        item.estimate.rows = node.estimate.rows.max(1.0);
        item.actual = actual.unwrap_or(item.actual);
        item.children.extend(self.subplans.drain(waiting..));
        item.children.sort_by_key(|child| {
            (
                child.relationship != "InitPlan",
                child.relationship == "SubPlan",
            )
        });
        if !self.options.is_verbose {
            item.outputs = Vec::new();
        }
        budget::allocate(
            ITEM_BYTES
                + item
                    .outputs
                    .iter()
                    .map(|text| size_of::<String>() + text.len())
                    .sum::<usize>(),
        )?;
        Ok(item)
    }

    /// Each case is a call, so that a deep plan needs little stack.
    fn step(&mut self, step: &Step, actual: Actual) -> Result<Item> {
        match step {
            Step::Project(project) => self.project(project),
            Step::Values(rows) => self.values(rows),
            Step::Function(call) => self.function(call),
            Step::Common(common) => self.common(common),
            Step::WorkTable(_) => {
                self.columns = self.work_table.clone();
                Ok(Item::new("WorkTable Scan"))
            }
            Step::With(with) => self.node(&with.1),
            Step::SetOperation(set) => self.set_operation(set),
            Step::Recursive(union) => self.recursive(union),
            Step::Append(inputs) => self.append(&mut inputs.iter()),
            Step::Seed => Ok(Item::new("Result")),
            Step::Scan(scan) => self.scan(scan, actual),
            Step::Source(source) => self.source(source),
            Step::Filter(filter) => self.filtered(&filter.0, &filter.1, actual),
            Step::Compute(compute) => self.compute(&compute.0, &compute.1),
            Step::ProjectSet(project) => self.project_set(&project.0, &project.1),
            Step::NestedLoop(join) => self.nested_loop(join),
            Step::HashJoin(join) => self.hash_join(join),
            Step::Aggregate(aggregate) => self.aggregate(aggregate),
            Step::Window(window) => self.window(&window.0, &window.1),
            Step::Sort(sort) => self.sort(sort, actual),
            Step::Unique(unique) => self.unique(&unique.0, &unique.1),
            Step::Lock(lock) => self.above(&lock.input, "LockRows"),
            Step::Limit(limit) => self.limit(limit),
        }
    }

    fn above(&mut self, input: &Node, kind: &'static str) -> Result<Item> {
        self.node(input).map(|input| input.below(kind))
    }

    fn define(&mut self, item: &mut Item, slot: usize, label: Label) {
        item.outputs.push(self.shown(&label));
        self.slots.insert(slot, label);
    }

    fn project(&mut self, project: &Project) -> Result<Item> {
        let mut item = self.node(&project.input)?;
        self.columns = project
            .outputs
            .iter()
            .map(|output| self.label(output))
            .collect::<Result<_>>()?;
        item.outputs = self.columns.iter().map(|label| self.shown(label)).collect();
        Ok(item)
    }

    fn values(&mut self, rows: &[Vec<Expr>]) -> Result<Item> {
        rows.iter().try_for_each(|row| self.find_subplans(row))?;
        self.columns = numbered_columns(rows.first().map_or(0, Vec::len));
        Ok(Item::new("Values Scan"))
    }

    /// The columns keep the names that they have in the first input.
    fn append(&mut self, inputs: &mut dyn Iterator<Item = &Node>) -> Result<Item> {
        let (mut item, mut first) = (Item::new("Append"), None);
        for input in inputs {
            let member = self.node(input)?;
            first.get_or_insert_with(|| (self.columns.clone(), self.slots.clone()));
            item.estimate.rows += member.estimate.rows;
            item.estimate.total += member.estimate.total;
            item.estimate.width = member.estimate.width;
            item.actual.loops = item.actual.loops.max(member.actual.loops);
            item.actual.rows += member.actual.rows;
            item.actual.total_us += member.actual.total_us;
            item = item.with("Member", member);
        }
        let Some((columns, slots)) = first else {
            item = Item::new("Result");
            item.detail("One-Time Filter", "false".to_owned());
            return Ok(item);
        };
        self.columns = columns;
        self.slots.extend(slots);
        Ok(item)
    }

    fn set_operation(&mut self, set: &SetOperation) -> Result<Item> {
        let input = self.append(&mut [&set.left, &set.right].into_iter())?;
        let name = match set.operator {
            SetOperator::Union => {
                let mut item = input.grouped("HashAggregate", "Hashed");
                item.key_list(
                    "Group Key",
                    self.columns.iter().map(|label| self.shown(label)).collect(),
                );
                return Ok(item);
            }
            SetOperator::Intersect => "Intersect",
            SetOperator::Except => "Except",
        };
        let command = name.to_owned() + if set.is_all { " All" } else { "" };
        Ok(Item {
            title: format!("HashSetOp {command}"),
            identity: vec![
                ("Strategy", "Hashed".into()),
                ("Command", Property::Text(command)),
            ],
            ..input.below("SetOp")
        })
    }

    fn recursive(&mut self, union: &Recursive) -> Result<Item> {
        let item = self.above(&union.first, "Recursive Union")?;
        // The first term's expressions do not describe the later rows.
        let numbered = numbered_columns(self.columns.len())
            .into_iter()
            .zip(&self.columns);
        let columns = numbered.map(|(number, own)| {
            if own.relation.is_some() {
                own.clone()
            } else {
                number
            }
        });
        let outer = std::mem::replace(&mut self.work_table, columns.collect());
        let step = self.node(&union.step)?;
        self.columns = std::mem::replace(&mut self.work_table, outer);
        Ok(item.with("Inner", step))
    }

    pub(super) fn filter(
        &mut self,
        item: &mut Item,
        condition: Option<&Expr>,
        actual: Actual,
    ) -> Result<()> {
        if let Some(condition) = condition {
            item.detail("Filter", self.expr(condition, None)?);
            if actual.removed > 0 {
                let removed =
                    Property::number(actual.removed as f64 / actual.loops.max(1) as f64, 0);
                item.details.push(("Rows Removed by Filter", removed));
            }
        }
        Ok(())
    }

    fn filtered(&mut self, input: &Node, condition: &Expr, actual: Actual) -> Result<Item> {
        let mut item = self.node(input)?;
        let can_filter = item.kind.ends_with("Scan")
            || ["Nested Loop", "Hash Join", "Aggregate", "Result"].contains(&item.kind);
        if !can_filter || item.details.iter().any(|(name, _)| *name == "Filter") {
            item = item.below("Result");
        }
        self.filter(&mut item, Some(condition), actual)?;
        Ok(item)
    }

    fn compute(&mut self, input: &Node, values: &[(usize, Expr)]) -> Result<Item> {
        let mut item = self.node(input)?;
        for (slot, expr) in values {
            let label = self.label(expr)?;
            self.define(&mut item, *slot, label);
        }
        Ok(item)
    }

    fn project_set(&mut self, input: &Node, calls: &[(usize, SetCall)]) -> Result<Item> {
        let mut item = self.above(input, "ProjectSet")?;
        for (slot, call) in calls {
            let text = format!(
                "{}({})",
                function_name(call),
                self.list(&call.arguments, &[])?
            );
            self.define(&mut item, *slot, Label::computed(text, None));
        }
        Ok(item)
    }

    fn nested_loop(&mut self, join: &NestedLoop) -> Result<Item> {
        let item = Item::join(
            "Nested Loop",
            join.kind,
            self.node(&join.outer)?,
            self.node(&join.inner)?,
        );
        match &join.fallback {
            Some(fallback) if self.actuals.contains_key(&fallback.join.inner.id()) => {
                self.with_fallback(item, &fallback.join)
            }
            _ => Ok(item),
        }
    }

    fn with_fallback(&mut self, item: Item, join: &HashJoin) -> Result<Item> {
        let slots = self.slots.clone();
        let mut hash = self.above(&join.inner, "Hash")?;
        self.slots = slots;
        hash.subplan_name = Some("SubPlan for the remaining rows".to_owned());
        Ok(item.with("SubPlan", hash))
    }

    fn hash_join(&mut self, join: &HashJoin) -> Result<Item> {
        let (method, table) = match join.inner_keys.is_empty() {
            true => ("Nested Loop", "Materialize"),
            false => ("Hash Join", "Hash"),
        };
        let (outer, mut inner) = (self.node(&join.outer)?, self.above(&join.inner, table)?);
        (inner.estimate.startup, inner.actual.startup_us) =
            (inner.estimate.total, inner.actual.total_us);
        let (mut item, mut tests) = (Item::join(method, join.kind, outer, inner), Vec::new());
        for (a, b) in join.outer_keys.iter().zip(&join.inner_keys) {
            let test = format!(
                "({} = {})",
                self.expr(&a.expr, Some(a.ty))?,
                self.expr(&b.expr, Some(b.ty))?
            );
            tests.push(test);
        }
        item.detail("Hash Cond", joined(tests, "AND"));
        item.detail("Join Filter", self.list(join.condition.as_slice(), &[])?);
        Ok(item)
    }

    fn aggregate(&mut self, aggregate: &Aggregate) -> Result<Item> {
        let (title, strategy) = match (aggregate.keys.is_empty(), aggregate.is_sorted) {
            (true, _) => ("Aggregate", "Plain"),
            (_, true) => ("GroupAggregate", "Sorted"),
            (_, false) => ("HashAggregate", "Hashed"),
        };
        let mut item = self.node(&aggregate.input)?.grouped(title, strategy);
        item.outputs = self.keys(&aggregate.keys)?;
        if let Some(sets) = &aggregate.sets {
            let mut shown = Vec::new();
            for absent in &sets.absent {
                let is_present = |key: &Key| {
                    key.expr.as_column().is_none_or(|slot| {
                        slot != sets.number_slot && absent.binary_search(&slot).is_err()
                    })
                };
                let keys = aggregate
                    .keys
                    .iter()
                    .zip(&item.outputs)
                    .filter(|it| is_present(it.0));
                let text = keys.map(|it| &**it.1).collect::<Vec<_>>().join(", ");
                budget::allocate(text.len())?;
                shown.push(format!("({text})"));
            }
            item.key_list("Group Key", shown);
            item.outputs.remove(0);
            self.slots.insert(
                sets.number_slot,
                Label::computed("grouping set".to_owned(), None),
            );
        } else {
            item.key_list("Group Key", item.outputs.clone());
        }
        for call in &aggregate.calls {
            let mut text = format!(
                "{}({}",
                call.function.name,
                if call.is_distinct { "DISTINCT " } else { "" }
            );
            text += &self.list(&call.arguments, &call.function.arguments)?;
            text += if call.arguments.is_empty() { "*" } else { "" };
            if !call.order.is_empty() {
                text += &format!(" ORDER BY {}", self.keys(&call.order)?.join(", "));
            }
            if let Some(filter) = &call.filter {
                text += &format!(") FILTER (WHERE {}", self.expr(filter, None)?);
            }
            self.define(
                &mut item,
                call.slot,
                Label::computed(text + ")", Some(call.function.result)),
            );
        }
        Ok(item)
    }

    fn window(&mut self, input: &Node, window: &Window) -> Result<Item> {
        let mut item = self.above(input, "WindowAgg")?;
        for call in &window.calls {
            let text = format!(
                "{}({}) OVER (?)",
                window_function_name(&call.function),
                self.list(&call.arguments, &[])?
            );
            self.find_subplans(call.filter.as_slice())?;
            self.define(&mut item, call.slot, Label::computed(text, None));
        }
        Ok(item)
    }

    fn sort(&mut self, sort: &Sort, actual: Actual) -> Result<Item> {
        let mut item = self.above(
            &sort.input,
            if sort.presorted > 0 {
                "Incremental Sort"
            } else {
                "Sort"
            },
        )?;
        let keys = self.keys(&sort.keys)?;
        let presorted = keys.iter().take(sort.presorted).cloned().collect();
        item.key_list("Sort Key", keys);
        item.key_list("Presorted Key", presorted);
        if let Some((method, bytes)) = actual.sort.filter(|_| sort.presorted == 0) {
            // Tools know the three cases by the names of PostgreSQL's algorithms.
            let (method, space) = match method {
                SortMethod::InMemory => ("quicksort", "Memory"),
                SortMethod::TopN => ("top-N heapsort", "Memory"),
                SortMethod::External => ("external merge", "Disk"),
            };
            let used = Property::number(bytes.div_ceil(1024) as f64, 0);
            item.details.extend([
                ("Sort Method", method.into()),
                ("Sort Space Used", used),
                ("Sort Space Type", space.into()),
            ]);
        }
        Ok(item)
    }

    fn unique(&mut self, input: &Node, keys: &[Key]) -> Result<Item> {
        let mut item = self.above(input, "Unique")?;
        item.key_list("Group Key", self.keys(keys)?);
        Ok(item)
    }

    fn limit(&mut self, limit: &Limit) -> Result<Item> {
        self.find_subplans(limit.count.as_slice())?;
        self.find_subplans(limit.offset.as_slice())?;
        self.above(&limit.input, "Limit")
    }
}
