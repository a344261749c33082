//! Describes the nodes that read a relation: tables, indexes, functions and subqueries.

use flotilla_sql_store::Direction;
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::Result;

use super::expressions::{Label, joined};
use super::{Builder, Item, Property};
use crate::query::describe::{Style, show_expression};
use crate::query::plan::{Access, Actual, Common, Probe, Scan, SetCall, SetFunction, Source, Step};
use crate::schema::{self, Part, Table};

pub(super) fn function_name(call: &SetCall) -> &str {
    match &call.function {
        SetFunction::Builtin(function) => function.name,
        SetFunction::Ranges => "flotilla_ranges",
        SetFunction::Sequence => "sequence",
        SetFunction::Routine(call) => &call.named.name,
        SetFunction::Transition(..) => "transition table",
    }
}

pub(super) fn numbered_columns(count: usize) -> Vec<Label> {
    (1..=count)
        .map(|number| Label::computed(format!("column{number}"), None))
        .collect()
}

impl Item {
    /// Adds the object that it reads or writes.
    fn on(&mut self, property: &'static str, name: &str) {
        self.title += &format!(" on {}", quote_identifier(name));
        self.identity.push((property, name.into()));
    }

    fn alias(&mut self, alias: &str) {
        let quoted = format!(" {}", quote_identifier(alias));
        if self.title == self.kind {
            self.title += " on";
        }
        if !self.title.ends_with(&quoted) && !self.title.ends_with(&quoted.replacen(' ', ".", 1)) {
            self.title += &quoted;
        }
        self.identity.push(("Alias", alias.into()));
    }
}

impl Builder<'_> {
    fn unique_alias(&mut self, name: &str) -> String {
        let uses = self.aliases.entry(name.to_owned()).or_default();
        *uses += 1;
        match *uses - 1 {
            0 => name.to_owned(),
            earlier => format!("{name}_{earlier}"),
        }
    }

    pub(super) fn on_table(&self, item: &mut Item, table: &Table, alias: &str) {
        if self.options.is_verbose {
            let catalog = self.cx.catalog();
            item.title += &format!(" on {}", catalog.qualified(table.schema, &table.name));
            item.identity
                .push(("Relation Name", table.name.as_str().into()));
            item.identity
                .push(("Schema", catalog.schema_name(table.schema).into()));
        } else {
            item.on("Relation Name", &table.name);
        }
        item.alias(alias);
    }

    pub(super) fn scan(&mut self, scan: &Scan, actual: Actual) -> Result<Item> {
        let (table, access) = (&*scan.table, &scan.access);
        let alias = self.unique_alias(scan.alias.as_ref().unwrap_or(&table.name));
        let relation = Some(quote_identifier(&alias).into_owned());
        let columns = table
            .columns
            .iter()
            .map(|column| (&*column.name, Some(column.ty)));
        for (slot, (name, ty)) in (scan.base..).zip(columns.chain([("ctid", None)])) {
            let (relation, text) = (relation.clone(), quote_identifier(name).into_owned());
            self.slots.insert(slot, Label { relation, text, ty });
        }
        let is_backward = access.direction == Direction::Backward;
        let is_whole = access.index.is_none() && access.equal.is_empty() && access.range.is_none();
        // The filter repeats the condition of such a scan.
        let has_addresses = matches!(access.equal[..], [Probe::Addresses(_)]);
        let accesses = || {
            [access]
                .into_iter()
                .chain(&scan.union)
                .filter(|_| !has_addresses)
        };
        let mut item = Item::new("Seq Scan");
        if let Some(inverted) = &scan.inverted {
            let names = inverted.lookup.index_names(table);
            item = Item::new("Index Scan");
            item.title += &format!(
                " using {}",
                Vec::from_iter(names.iter().map(|name| quote_identifier(name))).join(", ")
            );
            item.identity.push(("Scan Direction", "Forward".into()));
            item.identity
                .push(("Index Name", names.join(", ").as_str().into()));
        } else if has_addresses {
            item = Item::new("Tid Scan");
        } else if !scan.union.is_empty() {
            item = Item::new("Custom Scan");
            item.title += " (Index Union)";
            item.identity
                .push(("Custom Plan Provider", "Index Union".into()));
            let names = accesses().filter_map(|access| Some(access.index_of(table)?.name.clone()));
            item.details
                .push(("Indexes", Property::List(names.collect())));
        } else if let Some(index) = scan.index().filter(|_| is_backward || !is_whole) {
            item = Item::new(if scan.is_index_only {
                "Index Only Scan"
            } else {
                "Index Scan"
            });
            item.title += if is_backward {
                " Backward using "
            } else {
                " using "
            };
            item.title += &quote_identifier(&index.name);
            item.identity.push((
                "Scan Direction",
                if is_backward { "Backward" } else { "Forward" }.into(),
            ));
            item.identity
                .push(("Index Name", index.name.as_str().into()));
        }
        self.on_table(&mut item, table, &alias);
        item.outputs = scan
            .columns
            .iter()
            .map(|at| self.shown(&self.slots[&(scan.base + at)]))
            .collect();
        self.scanned = relation;
        let conditions = accesses().map(|access| self.index_condition(scan, access));
        item.detail(
            "Index Cond",
            joined(conditions.collect::<Result<_>>()?, "OR"),
        );
        if let Some(condition) = scan.inverted.as_ref().and_then(|it| it.condition.as_ref()) {
            item.detail("Index Cond", self.expr(condition, None)?);
        }
        let rest = scan.inverted.as_ref().map_or(scan, |it| &it.exact);
        self.filter(&mut item, rest.filter.as_ref(), actual)?;
        self.scanned = None;
        Ok(item)
    }

    fn part(&self, scan: &Scan, part: &Part) -> Result<String> {
        match &part.source {
            schema::Source::Column(position) => {
                Ok(self.shown(&self.slots[&(scan.base + position)]))
            }
            schema::Source::Expression(expression) => {
                show_expression(self.cx, &scan.table, &expression.ast, None, Style::Plain)
            }
        }
    }

    fn index_condition(&mut self, scan: &Scan, access: &Access) -> Result<String> {
        let parts = access
            .index_of(&scan.table)
            .map_or(&[][..], |index| &index.parts);
        let mut tests = Vec::new();
        for (probe, part) in access.equal.iter().zip(parts) {
            let name = self.part(scan, part)?;
            tests.push(match probe {
                Probe::Value(value) => format!("({name} = {})", self.expr(value, Some(part.ty))?),
                Probe::Null => format!("({name} IS NULL)"),
                Probe::AnyOf(values) | Probe::Addresses(values) => {
                    format!("({name} = ANY ({}))", self.expr(values, part.ty.array())?)
                }
            });
        }
        if let Some((range, part)) = access.range.as_ref().zip(parts.get(access.equal.len())) {
            let name = self.part(scan, part)?;
            for (bound, sign) in range.iter().zip([">", "<"]) {
                if let Some((value, is_inclusive)) = bound {
                    let equals = if *is_inclusive { "=" } else { "" };
                    tests.push(format!(
                        "({name} {sign}{equals} {})",
                        self.expr(value, Some(part.ty))?
                    ));
                }
            }
            if range.iter().all(Option::is_none) {
                tests.push(format!("({name} IS NOT NULL)"));
            }
        }
        Ok(joined(tests, "AND"))
    }

    pub(super) fn function(&mut self, call: &SetCall) -> Result<Item> {
        let (mut item, name) = (Item::new("Function Scan"), function_name(call));
        item.on("Function Name", name);
        self.find_subplans(&call.arguments)?;
        self.columns = match &call.function {
            SetFunction::Builtin(function) => (function.columns.iter())
                .map(|(column, ty)| Label::computed(column.unwrap_or(name).to_owned(), Some(*ty)))
                .collect(),
            _ => Vec::new(),
        };
        Ok(item)
    }

    pub(super) fn common(&mut self, common: &Common) -> Result<Item> {
        let mut item = Item::new("CTE Scan");
        item.on("CTE Name", &common.name);
        if let Some(columns) = self.commons.get(&common.id) {
            self.columns = columns.clone();
            return Ok(item);
        }
        let mut plan = self.query(&common.node)?;
        plan.subplan_name = Some(format!("CTE {}", common.name));
        self.commons.insert(common.id, self.columns.clone());
        Ok(item.with("InitPlan", plan))
    }

    pub(super) fn source(&mut self, source: &Source) -> Result<Item> {
        for (id, expr) in &source.captures {
            let label = self.label(expr)?;
            self.captured.insert(*id, label);
        }
        let mut item = self.query(&source.input)?;
        let mut columns = std::mem::take(&mut self.columns);
        if !source.alias.is_empty() {
            let is_scan = matches!(
                source.input.step,
                Step::Function(_) | Step::Common(_) | Step::WorkTable(_) | Step::Values(_)
            );
            if !is_scan {
                item = Item::new("Subquery Scan").with("Subquery", item);
            }
            let alias = self.unique_alias(&source.alias);
            item.alias(&alias);
            // A computed column has no name in the plan, and keeps its expression.
            for label in columns
                .iter_mut()
                .filter(|label| !label.text.contains(['(', '\'']))
            {
                label.relation = Some(quote_identifier(&alias).into_owned());
            }
        }
        self.slots.extend((source.base..).zip(columns));
        let ordinality = |slot| (slot, Label::computed("ordinality".to_owned(), None));
        self.slots.extend(source.ordinality.map(ordinality));
        Ok(item)
    }
}
