//! Prints queries, in the layout of `pg_get_viewdef`.

use flotilla_sql_syntax::ast::{
    self, CommonQuery, ExprKind, FromItem, GroupItem, JoinCondition, JoinKind, Query, QueryBody,
    SelectItem,
};
use flotilla_sql_syntax::quote_identifier;

use super::expressions::direction;
use super::{Printer, Style, aliases, names};
use crate::query::bind::column_name;
use crate::schema::{BY_OID, Space};

fn column_list(columns: &[ast::Name]) -> String {
    match columns {
        [] => String::new(),
        _ => format!("({})", names(columns.iter().map(|name| &*name.text))),
    }
}

fn alias(alias: Option<&ast::Alias>) -> String {
    alias.map_or(String::new(), |alias| {
        format!(
            " {}{}",
            quote_identifier(&alias.name.text),
            column_list(&alias.columns)
        )
    })
}

/// The list that names the columns of a query.
fn outputs(query: &Query) -> &[SelectItem] {
    match &query.body {
        QueryBody::Select(select) => &select.items,
        QueryBody::Values(_) => &[],
        QueryBody::SetOperation { left, .. } | QueryBody::Unions { first: left, .. } => {
            outputs(left)
        }
    }
}

impl Printer<'_> {
    pub(super) fn subquery(&mut self, query: &Query) -> String {
        self.indent += 8;
        let text = self.query(query, &[]);
        self.indent -= 8;
        format!("({text})")
    }

    /// `renamed` replaces the names of its columns.
    pub(super) fn query(&mut self, query: &Query, renamed: &[&str]) -> String {
        let mut text = query
            .with
            .as_ref()
            .map(|with| self.with(with))
            .unwrap_or_default();
        text += &self.body(&query.body, renamed);
        if !query.order_by.is_empty() {
            let items = query.order_by.iter().map(|item| {
                self.key(&item.expr, query) + direction(item.is_descending, item.nulls_first)
            });
            let items = items.collect::<Vec<_>>().join(", ");
            text += &format!("{}ORDER BY {items}", self.line(2));
        }
        let (limit, end) = if query.has_ties {
            ("FETCH FIRST", " ROWS WITH TIES")
        } else {
            ("LIMIT", "")
        };
        for (word, count, end) in [("OFFSET", &query.offset, ""), (limit, &query.limit, end)] {
            text.extend(count.as_ref().map(|count| {
                let is_bare = end.is_empty() || matches!(count.kind, ast::ExprKind::Integer(0..));
                let count = if is_bare {
                    self.top(count)
                } else {
                    format!("({})", self.top(count))
                };
                format!("{}{word} {count}{end}", self.line(1))
            }));
        }
        for locking in &query.locking {
            let strength =
                ["KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"][locking.strength as usize];
            let (of, tables) = (
                if locking.tables.is_empty() {
                    ""
                } else {
                    " OF "
                },
                names(locking.tables.iter().map(|name| &*name.text)),
            );
            text += &format!(
                "{}FOR {strength}{of}{tables}{}",
                self.line(1),
                ["", " SKIP LOCKED", " NOWAIT"][locking.wait as usize]
            );
        }
        text
    }

    fn with(&mut self, with: &ast::With) -> String {
        let tables = self.list(&with.tables, ", ", |printer, table| {
            let CommonQuery::Query(query) = &table.query else {
                return String::new();
            };
            let mode = table.is_materialized.map_or("", |is| {
                if is {
                    "MATERIALIZED "
                } else {
                    "NOT MATERIALIZED "
                }
            });
            let (query, line) = (printer.subquery(query), printer.line(8));
            let name = quote_identifier(&table.name.text);
            format!(
                "{name}{} AS {mode}({line}{}{line})",
                column_list(&table.columns),
                &query[1..query.len() - 1]
            )
        });
        format!(
            " WITH {}{tables}{}",
            if with.is_recursive { "RECURSIVE " } else { "" },
            self.line(0)
        )
    }

    fn body(&mut self, body: &QueryBody, renamed: &[&str]) -> String {
        let word = |operator: &str, is_all: bool, line: String| {
            format!("{line}{operator}{}{line}", if is_all { " ALL" } else { "" })
        };
        match body {
            QueryBody::Select(select) => self.select(select, renamed),
            QueryBody::Values(rows) => {
                format!(
                    " VALUES {}",
                    self.list(rows, ", ", |printer, row| format!(
                        "({})",
                        printer.list(row, ",", |printer, value| printer
                            .whole_row(value)
                            .unwrap_or_else(|| printer.top(value)))
                    ))
                )
            }
            QueryBody::SetOperation {
                operator,
                is_all,
                left,
                right,
            } => {
                let is_flat = match &left.body {
                    QueryBody::SetOperation {
                        operator: other, ..
                    } => other == operator,
                    _ => true,
                };
                let operator = word(
                    ["UNION", "INTERSECT", "EXCEPT"][*operator as usize],
                    *is_all,
                    self.line(0),
                );
                self.side(left, is_flat, renamed) + &operator + &self.side(right, false, renamed)
            }
            QueryBody::Unions { first, rest } => {
                let mut text = self.side(first, true, renamed);
                for (is_all, query) in rest {
                    text +=
                        &(word("UNION", *is_all, self.line(0)) + &self.side(query, false, renamed));
                }
                text
            }
        }
    }

    /// An operand of a set operation. `is_flat` says that another one needs no parentheses here.
    fn side(&mut self, query: &Query, is_flat: bool, renamed: &[&str]) -> String {
        let has_clauses = query.with.is_some()
            || !query.order_by.is_empty()
            || query.limit.is_some()
            || query.offset.is_some();
        let is_simple =
            is_flat || matches!(query.body, QueryBody::Select(_) | QueryBody::Values(_));
        let text = self.query(query, renamed);
        if is_simple && !has_clauses {
            text
        } else {
            format!("({text})")
        }
    }

    /// An item of `ORDER BY`. One that names an output is shown as its expression, since a view may have renamed that output.
    fn key(&mut self, expr: &ast::Expr, query: &Query) -> String {
        let is_select = matches!(query.body, QueryBody::Select(_));
        self.output_key(expr, outputs(query), is_select)
    }

    fn output_key(&mut self, expr: &ast::Expr, items: &[SelectItem], is_select: bool) -> String {
        let position = match &expr.kind {
            _ if self.style == Style::Stored || self.notes.columns.contains_key(&expr.offset) => None,
            ExprKind::Integer(number) => usize::try_from(number - 1).ok(),
            ExprKind::Column(name) => {
                items.iter().position(|item| matches!(item, SelectItem::Expr { alias: Some(alias), .. } if [&*alias.text] == name[..]))
            }
            _ => None,
        };
        match (position, position.and_then(|at| items.get(at))) {
            (_, Some(SelectItem::Expr { expr, .. }))
                if is_select && matches!(expr.kind, ExprKind::Column(_)) =>
            {
                self.top(expr)
            }
            (_, Some(SelectItem::Expr { expr, .. }))
                if is_select && !matches!(expr.kind, ExprKind::Integer(_)) =>
            {
                format!("({})", self.top(expr))
            }
            (Some(position), _) => (position + 1).to_string(),
            _ => self.top(expr),
        }
    }

    fn select_list(&mut self, items: &[SelectItem], renamed: &[&str]) -> String {
        let mut outputs: Vec<(String, String)> = Vec::new();
        for item in items {
            match item {
                SelectItem::Star { offset, .. } => {
                    let columns = self.notes.columns.get(offset).into_iter().flatten();
                    outputs.extend(columns.map(|note| (self.column(note), note.name.clone())));
                }
                SelectItem::Expr {
                    expr:
                        ast::Expr {
                            kind: ExprKind::AllFields(value),
                            ..
                        },
                    ..
                } => outputs.extend(self.fields(value, "*")),
                SelectItem::Expr { expr, alias } => {
                    let extra = if matches!(expr.kind, ExprKind::Case { .. }) {
                        8
                    } else {
                        0
                    };
                    self.indent += extra;
                    let value = self.top(expr);
                    self.indent -= extra;
                    outputs.push((
                        value,
                        alias
                            .as_ref()
                            .map_or(column_name(expr), |alias| &alias.text)
                            .to_owned(),
                    ));
                }
            }
        }
        let mut text = String::new();
        for (position, (value, name)) in outputs.iter().enumerate() {
            let name = quote_identifier(renamed.get(position).copied().unwrap_or(name));
            text += if position == 0 { "" } else { "," };
            text += &if value.starts_with('\n') {
                String::new()
            } else if position == 0 {
                " ".to_owned()
            } else {
                self.line(4)
            };
            let is_column = value
                .rsplit_once('.')
                .is_some_and(|(table, column)| column == name && !table.contains([' ', '(', ':']));
            text += value;
            let is_unnamed = self.indent > 0 && name == "\"?column?\"";
            if !(is_column || is_unnamed) || self.style == Style::Stored {
                text.extend([" AS ", &name]);
            }
        }
        text
    }

    fn group_item(&mut self, item: &GroupItem, outputs: &[SelectItem]) -> String {
        match item {
            GroupItem::Key(key) => self.group_key(key, outputs),
            GroupItem::Rollup { keys, .. } => format!("ROLLUP{}", self.group_keys(keys, outputs)),
            GroupItem::Cube { keys, .. } => format!("CUBE{}", self.group_keys(keys, outputs)),
            GroupItem::Sets { items, .. } => {
                let sets = items.iter().map(|set| match set {
                    GroupItem::Key(key) if !matches!(key.kind, ExprKind::Row(_)) => {
                        format!("({})", self.group_key(key, outputs))
                    }
                    _ => self.group_item(set, outputs),
                });
                format!("GROUPING SETS ({})", sets.collect::<Vec<_>>().join(", "))
            }
        }
    }

    fn group_key(&mut self, key: &ast::Expr, outputs: &[SelectItem]) -> String {
        match &key.kind {
            ExprKind::Row(keys) if !keys.iter().any(|it| matches!(it.kind, ExprKind::Star(_))) => {
                self.group_keys(keys, outputs)
            }
            _ => self.output_key(key, outputs, true),
        }
    }

    fn group_keys(&mut self, keys: &[ast::Expr], outputs: &[SelectItem]) -> String {
        let texts: Vec<_> = keys
            .iter()
            .map(|key| self.group_key(key, outputs))
            .collect();
        format!("({})", texts.join(", "))
    }

    fn select(&mut self, select: &ast::Select, renamed: &[&str]) -> String {
        let keys = |printer: &mut Self, keys: &[ast::Expr]| {
            keys.iter()
                .map(|key| printer.output_key(key, &select.items, true))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let mut text = match select.distinct.as_deref() {
            None => " SELECT".to_owned(),
            Some([]) => " SELECT DISTINCT".to_owned(),
            Some(on) => format!(" SELECT DISTINCT ON ({})", keys(self, on)),
        };
        text += &self.select_list(&select.items, renamed);
        if !select.from.is_empty() {
            text += &format!(
                "{}FROM {}",
                self.line(3),
                self.list(&select.from, &format!(",{}", self.line(4)), Self::source)
            );
        }
        text.extend(
            select
                .filter
                .as_ref()
                .map(|filter| format!("{}WHERE {}", self.line(2), self.top(filter))),
        );
        if !select.group_by.is_empty() {
            let items = select.group_by.iter();
            let is_distinct = select.has_distinct_sets
                && items.clone().any(|item| !matches!(item, GroupItem::Key(_)));
            text += &self.line(2);
            text += if is_distinct {
                "GROUP BY DISTINCT "
            } else {
                "GROUP BY "
            };
            let texts: Vec<_> = items
                .map(|item| self.group_item(item, &select.items))
                .collect();
            text += &texts.join(", ");
        }
        text.extend(
            select
                .having
                .as_ref()
                .map(|having| format!("{}HAVING {}", self.line(1), self.top(having))),
        );
        if !select.windows.is_empty() {
            let windows = self.list(&select.windows, ", ", |printer, (name, window)| {
                format!(
                    "{} AS {}",
                    quote_identifier(&name.text),
                    printer.window(window)
                )
            });
            text += &format!("{}WINDOW {windows}", self.line(2));
        }
        text
    }

    fn source(&mut self, item: &FromItem) -> String {
        if let Some(text) = self.routine_source(item) {
            return text;
        }
        match item {
            FromItem::Table { name, alias } => self.table(name, alias.as_ref()),
            FromItem::Subquery {
                query,
                alias: name,
                is_lateral,
            } => {
                format!(
                    "{}{}{}",
                    if *is_lateral { "LATERAL " } else { "" },
                    self.subquery(query),
                    alias(Some(name))
                )
            }
            FromItem::Function {
                call,
                alias: name,
                with_ordinality,
                ..
            } => {
                self.top(call)
                    + if *with_ordinality {
                        " WITH ORDINALITY"
                    } else {
                        ""
                    }
                    + &alias(name.as_ref())
            }
            FromItem::Join(join) => self.join(join),
        }
    }

    fn table(&self, name: &ast::QualifiedName, given: Option<&ast::Alias>) -> String {
        let Some(table) = self.notes.tables.get(&name.offset) else {
            return quote_identifier(&name.name).into_owned() + &alias(given);
        };
        let own = given.map_or(&name.name, |alias| &alias.name.text);
        let mut given_names = given
            .iter()
            .flat_map(|alias| &alias.columns)
            .map(|name| &*name.text);
        if self.style == Style::Stored {
            // The list is by position, so it has a place for each dropped column.
            let columns = table.columns.iter().map(|c| {
                if c.is_dropped {
                    "?"
                } else {
                    given_names.next().unwrap_or(&c.name)
                }
            });
            let columns = if table.columns.is_empty() {
                String::new()
            } else {
                format!("({})", names(columns))
            };
            return format!(
                "{BY_OID}.\"{}\" {}{columns}",
                table.oid,
                quote_identifier(own)
            );
        }
        let shown = self
            .catalog
            .shown(Space::Relations, table.schema, &table.name);
        if let (columns, true) = self.table_columns(table, given) {
            format!(
                "{shown} {}{}",
                quote_identifier(own),
                aliases::list(&columns)
            )
        } else if *own == table.name {
            shown
        } else {
            format!("{shown} {}", quote_identifier(own))
        }
    }

    fn join(&mut self, join: &ast::Join) -> String {
        let is_pretty = self.style == Style::Pretty;
        let merged = self
            .notes
            .merged
            .get(&std::ptr::from_ref(join).addr())
            .filter(|merged| !merged.is_empty());
        let (left, mut right) = (self.source(&join.left), self.source(&join.right));
        if is_pretty && matches!(&join.right, FromItem::Join(inner) if inner.alias.is_none()) {
            right = format!("({right})");
        }
        let kind = ["", "LEFT ", "RIGHT ", "FULL "][join.kind as usize];
        let (kind, condition) = match (&join.condition, merged) {
            (_, Some(merged)) => (
                kind,
                format!(" USING ({})", names(merged.iter().map(String::as_str))),
            ),
            (JoinCondition::On(test), _) if is_pretty => (kind, format!(" ON {}", self.top(test))),
            (JoinCondition::On(test), _) => (kind, format!(" ON ({})", self.top(test))),
            _ if join.kind == JoinKind::Inner => ("CROSS ", String::new()),
            _ => (kind, " ON TRUE".to_owned()),
        };
        let text = format!("{left}{}{kind}JOIN {right}{condition}", self.line(5));
        if is_pretty && join.alias.is_none() {
            text
        } else if let Some(alias) = join.alias.as_ref().filter(|_| self.style != Style::Stored)
            && let (columns, true) = self.join_columns(join)
        {
            let name = quote_identifier(&alias.name.text);
            format!("({text}) {name}{}", aliases::list(&columns))
        } else {
            format!("({text}){}", alias(join.alias.as_ref()))
        }
    }
}
