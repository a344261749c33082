//! The definitions of routines and triggers, as `pg_get_functiondef`, `pg_get_triggerdef` and their relatives print them.

use flotilla_sql_syntax::ast::routine::{Mode, fires};
use flotilla_sql_syntax::ast::{self, Argument, ExprKind, QueryBody, SelectItem, StatementKind};
use flotilla_sql_syntax::{parse, quote_identifier};
use flotilla_sql_types::{Error, Result, Value, reference};

use super::expressions::quoted;
use super::{Printer, Style, names, show_expression};
use crate::query::bind::{Binder, COLLATED, Scope, column_name};
use crate::query::plan::CatalogCall;
use crate::schema::routine::{Language, Parameter, Routine, Trigger, polymorphism};
use crate::schema::system::Cell;
use crate::schema::{BY_OID, Column, FoundRoutine, Named, Space, Table};
use crate::txn::Context;
use crate::txn::settings::schemas;

impl Printer<'_> {
    /// Arguments, with their names and `VARIADIC`.
    pub(super) fn call_arguments(&mut self, arguments: &[Argument]) -> String {
        self.list(arguments, ", ", |printer, argument| {
            let Argument {
                name,
                is_variadic,
                value,
            } = argument;
            let name = name
                .as_ref()
                .map(|name| format!("{} => ", quote_identifier(name)))
                .unwrap_or_default();
            format!(
                "{}{name}{}",
                if *is_variadic { "VARIADIC " } else { "" },
                printer.argument(value)
            )
        })
    }

    pub(super) fn user_call(&mut self, call: &ast::Call, named: &Named) -> String {
        self.uses.insert(named.oid);
        let name = match self.style {
            Style::Stored => format!(
                "{}.\"{}\".{}",
                if self.notes.collated.contains(&call.name.offset) {
                    COLLATED
                } else {
                    BY_OID
                },
                named.oid,
                quote_identifier(&call.name.name)
            ),
            _ => self.catalog.routine_name(named),
        };
        let first = self
            .notes
            .variadic
            .get(&call.name.offset)
            .filter(|_| self.style != Style::Stored);
        let (fixed, collected) = call
            .arguments
            .split_at(first.copied().unwrap_or(call.arguments.len()));
        let mut arguments = self.call_arguments(fixed);
        if !collected.is_empty() {
            let elements = self.list(collected, ", ", |printer, it| printer.argument(&it.value));
            arguments.extend((!fixed.is_empty()).then_some(", "));
            arguments += &format!("VARIADIC ARRAY[{elements}]");
        }
        format!("{name}({arguments})")
    }

    /// A function in `FROM`, if it has a column definition list, or is a user's. That needs aliases, as it and its columns can be renamed.
    pub(super) fn routine_source(&mut self, item: &ast::FromItem) -> Option<String> {
        let ast::FromItem::Function {
            call,
            alias,
            column_types,
            with_ordinality,
        } = item
        else {
            return None;
        };
        if column_types.is_empty() {
            let columns = self.notes.results.get(&call.offset)?;
            let dropped = (self.style == Style::Stored).then_some("?");
            let columns = names(columns.iter().filter_map(|it| it.as_deref().or(dropped)));
            let columns = if columns.is_empty() {
                columns
            } else {
                format!("({columns})")
            };
            let alias =
                quote_identifier(alias.as_ref().map_or(column_name(call), |it| &it.name.text));
            let ordinality = if *with_ordinality {
                " WITH ORDINALITY"
            } else {
                ""
            };
            return Some(format!("{}{ordinality} {alias}{columns}", self.top(call)));
        }
        let (alias, mut columns) = (alias.as_ref()?, Vec::new());
        for (name, ty) in alias.columns.iter().zip(column_types) {
            let (ty, modifier) = self.catalog.named_type(ty).ok()?;
            columns.push(format!(
                "{} {}",
                quote_identifier(&name.text),
                self.type_name(ty, modifier)
            ));
        }
        Some(format!(
            "{} {}({})",
            self.top(call),
            quote_identifier(&alias.name.text),
            columns.join(", ")
        ))
    }

    /// A parameter of the routine whose body this is. The stored form has its number.
    pub(super) fn parameter(&self, expr: &ast::Expr) -> Option<String> {
        let ((slot, field), (label, routine)) = (
            self.notes.variables.get(&expr.offset)?,
            self.notes.body_of.as_ref()?,
        );
        let name = &routine.parameters[*slot].name;
        let text = if self.style == Style::Stored || name.is_empty() {
            format!(
                "${}",
                routine.parameters[..=*slot]
                    .iter()
                    .filter(|it| it.mode.is_input())
                    .count()
            )
        } else if self.notes.columns.is_empty() && self.notes.tables.is_empty() {
            quote_identifier(name).into_owned()
        } else {
            format!("{}.{}", quote_identifier(label), quote_identifier(name))
        };
        Some(field.as_ref().map_or(text.clone(), |field| {
            format!("({text}).{}", quote_identifier(field))
        }))
    }
}

/// Binds a query of a body that is stored like a view.
pub(crate) fn bind_body<'a>(
    cx: &'a Context,
    name: &str,
    routine: &Routine,
    query: &ast::Query,
) -> Result<Binder<'a>> {
    let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new())
        .with_notes()
        .with_parameters_of(name, routine);
    binder.query(query, &[])?;
    if let Some(notes) = &mut binder.notes {
        notes.body_of = Some((name.to_owned(), routine.clone()));
    }
    Ok(binder)
}

/// Prints something of the routine whose oid is the first argument.
pub(super) fn of_routine(
    call: &CatalogCall<'_>,
    print: &dyn Fn(&Context, FoundRoutine<'_>) -> Result<Option<String>>,
) -> Result<Value> {
    let oid = call.values[0].as_int().unwrap_or(0) as u32;
    match (call.cx.catalog().routine(oid), reference::function(oid)) {
        (Some(found), _) => print(call.cx, found).map(Cell::cell),
        (None, Some(_)) => Err(Error::unsupported("the definition of a built-in function")),
        (None, None) => Ok(Value::Null),
    }
}

pub(super) fn default(cx: &Context, parameter: &Parameter) -> Result<Option<String>> {
    let column = polymorphism(parameter.ty.0)
        .is_none()
        .then(|| Column::new("", parameter.ty.0, parameter.ty.1));
    let Some(default) = &parameter.default else {
        return Ok(None);
    };
    match (&default.ast.kind, &column) {
        (ExprKind::Null, None) => Ok(Some("NULL::unknown".to_owned())),
        _ => show_expression(
            cx,
            &Table::default(),
            &default.ast,
            column.as_ref(),
            Style::Plain,
        )
        .map(Some),
    }
}

/// The parameters, or the columns of `RETURNS TABLE`.
pub(super) fn parameters(
    cx: &Context,
    routine: &Routine,
    of_table: bool,
    has_defaults: bool,
) -> Result<String> {
    let mut texts = Vec::new();
    for it in routine
        .parameters
        .iter()
        .filter(|it| (it.mode == Mode::Table) == of_table)
    {
        let mut text = [
            if routine.is_procedure { "IN " } else { "" },
            "OUT ",
            "INOUT ",
            "VARIADIC ",
            "",
        ][it.mode as usize]
            .to_owned();
        text.extend((!it.name.is_empty()).then(|| format!("{} ", quote_identifier(&it.name))));
        text += &cx.catalog().format_type(it.ty.0, it.ty.1);
        text.extend(
            default(cx, it)?
                .filter(|_| has_defaults)
                .map(|value| format!(" DEFAULT {value}")),
        );
        texts.push(text);
    }
    Ok(texts.join(", "))
}

pub(super) fn result(cx: &Context, (_, routine): FoundRoutine<'_>) -> Result<Option<String>> {
    let ty = cx.catalog().format_type(routine.result.0, routine.result.1);
    Ok(match parameters(cx, routine, true, false)? {
        _ if routine.is_procedure => None,
        columns if !columns.is_empty() => Some(format!("TABLE({columns})")),
        _ if routine.returns_set => Some(format!("SETOF {ty}")),
        _ => Some(ty),
    })
}

pub(super) fn stored_body(
    cx: &Context,
    (named, routine): FoundRoutine<'_>,
) -> Result<Option<String>> {
    if !routine.has_stored_body() {
        return Ok(None);
    }
    let mut text = "BEGIN ATOMIC\n".to_owned();
    for statement in
        parse(&routine.body, || false).map_err(|error| Error::new(error.code, error.message))?
    {
        let StatementKind::Query(query) = statement.kind else {
            continue;
        };
        let binder =
            bind_body(cx, &named.name, routine, &query).map_err(Error::without_position)?;
        let mut printer = binder.printer(Style::Plain, true)?;
        if let (Language::Return, QueryBody::Select(select)) = (routine.language, &query.body)
            && let [SelectItem::Expr { expr, .. }] = &select.items[..]
        {
            return Ok(Some(format!("RETURN {}", printer.top(expr))));
        }
        printer.indent = 1;
        text += &(printer.query(&query, &[]) + ";\n");
    }
    Ok(Some(text + "END"))
}

fn attributes(it: &Routine) -> String {
    let mut text = [" IMMUTABLE", " STABLE", ""][it.volatility as usize].to_owned();
    for (applies, words) in [
        (it.parallel == b's', " PARALLEL SAFE"),
        (it.parallel == b'r', " PARALLEL RESTRICTED"),
        (it.is_strict, " STRICT"),
        (it.is_security_definer, " SECURITY DEFINER"),
        (it.is_leakproof, " LEAKPROOF"),
        (
            it.cost != Routine::DEFAULT_COST,
            &format!(" COST {}", it.cost),
        ),
        (
            it.rows != Routine::DEFAULT_ROWS,
            &format!(" ROWS {}", it.rows),
        ),
    ] {
        text.extend(applies.then_some(words));
    }
    text.extend((!text.is_empty()).then_some("\n"));
    for (name, value) in &it.settings {
        let values = schemas(value)
            .filter(|all| name == "search_path" && !all.is_empty())
            .unwrap_or_else(|| vec![value.clone()]);
        text += &format!(
            " SET {} TO {}\n",
            quote_identifier(name),
            values
                .iter()
                .map(|it| quoted(it))
                .collect::<Vec<_>>()
                .join(", ")
        );
    }
    text
}

pub(super) fn definition(
    cx: &Context,
    found @ (named, routine): FoundRoutine<'_>,
) -> Result<Option<String>> {
    let (name, parameters) = (
        cx.catalog().qualified(named.schema, &named.name),
        parameters(cx, routine, false, true)?,
    );
    let mut text = format!(
        "CREATE OR REPLACE {} {name}({parameters})\n",
        routine.noun().to_ascii_uppercase()
    );
    text.extend(result(cx, found)?.map(|result| format!(" RETURNS {result}\n")));
    text += if routine.language == Language::Plpgsql {
        " LANGUAGE plpgsql\n"
    } else {
        " LANGUAGE sql\n"
    };
    let mut quote = format!("${}", routine.noun());
    let taken = routine
        .body
        .split(&quote)
        .skip(1)
        .map(|rest| rest.bytes().take_while(|it| *it == b'x').count() + 1)
        .max();
    quote += &"x".repeat(taken.unwrap_or(0));
    let body =
        stored_body(cx, found)?.unwrap_or_else(|| format!("AS {quote}${}{quote}$", routine.body));
    Ok(Some(text + &attributes(routine) + &body + "\n"))
}

pub(super) fn trigger(cx: &Context, table: &Table, it: &Trigger, style: Style) -> Result<String> {
    let catalog = cx.catalog();
    let shown = |table: &Table| catalog.shown(Space::Relations, table.schema, &table.name);
    let event = |&(event, word): &(u8, &str)| match event {
        fires::UPDATE if !it.columns.is_empty() => format!(
            "UPDATE OF {}",
            names(it.columns.iter().map(|at| &*table.columns[*at].name))
        ),
        _ => word.to_owned(),
    };
    let events: Vec<_> = fires::EVENTS
        .iter()
        .filter(|event| it.kind & event.0 != 0)
        .map(event)
        .collect();
    let on = if style == Style::Pretty {
        shown(table)
    } else {
        catalog.qualified(table.schema, &table.name)
    };
    let kind = it.constraint.map_or("", |_| "CONSTRAINT ");
    let mut text = format!(
        "CREATE {kind}TRIGGER {} {} {} ON {on} ",
        quote_identifier(&it.name),
        it.when(),
        events.join(" OR ")
    );
    text.extend(
        it.referenced
            .and_then(|oid| catalog.table_by_oid(oid))
            .map(|table| format!("FROM {} ", shown(table))),
    );
    let timings = [
        "NOT DEFERRABLE INITIALLY IMMEDIATE ",
        "DEFERRABLE INITIALLY IMMEDIATE ",
        "DEFERRABLE INITIALLY DEFERRED ",
    ];
    text.extend(it.constraint.map(|timing| timings[timing as usize]));
    text.extend(
        it.old_table
            .as_ref()
            .or(it.new_table.as_ref())
            .map(|_| "REFERENCING "),
    );
    for (age, name) in [("OLD", &it.old_table), ("NEW", &it.new_table)] {
        text.extend(
            name.as_ref()
                .map(|name| format!("{age} TABLE AS {} ", quote_identifier(name))),
        );
    }
    text += &format!("FOR EACH {} ", it.level());
    if let Some(condition) = &it.condition {
        let mut binder = Binder::new(catalog, &cx.types, Vec::new()).with_notes();
        binder
            .stored_condition(condition, &Scope::of_trigger(table))
            .map_err(Error::without_position)?;
        text += &format!(
            "WHEN ({}) ",
            binder.printer(style, true)?.top(&condition.ast)
        );
    }
    let built_in = || {
        reference::function(it.function)
            .map_or("", |function| function.name)
            .to_owned()
    };
    let function = catalog
        .routine(it.function)
        .map_or_else(built_in, |found| catalog.routine_name(found.0));
    Ok(format!(
        "{text}EXECUTE FUNCTION {function}({})",
        it.arguments
            .iter()
            .map(|it| quoted(it))
            .collect::<Vec<_>>()
            .join(", ")
    ))
}
