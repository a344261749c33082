//! The definitions of indexes and constraints, as `pg_get_indexdef` and `pg_get_constraintdef` print them.

use flotilla_sql_syntax::ast::{ExprKind, ReferentialAction};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::Result;

use super::expressions::direction;
use super::{Style, names, show_expression};
use crate::schema::system::operator_class;
use crate::schema::{ForeignKey, Index, Part, Source, Space, Table, Timing};
use crate::txn::Context;

fn columns(table: &Table, positions: impl IntoIterator<Item = usize>) -> String {
    names(
        positions
            .into_iter()
            .map(|position| &*table.columns[position].name),
    )
}

fn key(cx: &Context, table: &Table, part: &Part, style: Style) -> Result<String> {
    match &part.source {
        Source::Column(position) => Ok(columns(table, [*position])),
        Source::Expression(expression) => {
            let text = show_expression(cx, table, &expression.ast, None, style)?;
            let is_call = matches!(
                expression.ast.kind,
                ExprKind::Call(_) | ExprKind::Coalesce(_) | ExprKind::NullIf(..)
            );
            Ok(if is_call { text } else { format!("({text})") })
        }
    }
}

fn included(table: &Table, index: &Index) -> String {
    match index.included[..] {
        [] => String::new(),
        _ => format!(" INCLUDE ({})", columns(table, index.included.clone())),
    }
}

/// The whole statement, or for a `number` above 0 only that column.
pub(super) fn index(
    cx: &Context,
    table: &Table,
    index: &Index,
    number: usize,
    style: Style,
) -> Result<String> {
    if let Some(at) = number.checked_sub(1) {
        return match index.parts.get(at) {
            Some(part) => key(cx, table, part, style),
            None => Ok(columns(
                table,
                index.included.get(at - index.parts.len()).copied(),
            )),
        };
    }
    let mut parts = Vec::new();
    for part in &index.parts {
        let mut text = key(cx, table, part, style)?;
        text.extend(
            part.collation
                .as_ref()
                .map(|name| format!(" COLLATE {}", quote_identifier(name))),
        );
        let class = part.operator_class.as_deref().filter(|name| {
            index.is_inverted()
                || operator_class(part.ty, Some(name)) != operator_class(part.ty, None)
        });
        text.extend(class.map(|name| {
            format!(
                " {}",
                cx.catalog().member_name(index.extension_of(part), name)
            )
        }));
        parts.push(text + direction(part.order.is_descending, part.order.nulls_first));
    }
    let on = match style {
        Style::Pretty => cx
            .catalog()
            .shown(Space::Relations, table.schema, &table.name),
        _ => cx.catalog().qualified(table.schema, &table.name),
    };
    let (unique, method) = (
        if index.is_unique || index.is_constraint {
            "UNIQUE "
        } else {
            ""
        },
        index.method().1,
    );
    let mut text = format!(
        "CREATE {unique}INDEX {} ON {on} USING {method} ({})",
        quote_identifier(&index.name),
        parts.join(", ")
    );
    text += &included(table, index);
    text += if index.nulls_are_equal {
        " NULLS NOT DISTINCT"
    } else {
        ""
    };
    let options = &index.options[usize::from(index.is_inverted() || index.is_brin())..];
    if !options.is_empty() {
        let options: Vec<_> = options
            .iter()
            .map(|option| match option.split_once('=') {
                Some((_, value)) if quote_identifier(value) == value => option.clone(),
                _ => option.replace('\'', "''").replacen('=', "='", 1) + "'",
            })
            .collect();
        text += &format!(" WITH ({})", options.join(", "));
    }
    if let Some(predicate) = &index.predicate {
        text += &format!(
            " WHERE {}",
            show_expression(cx, table, &predicate.ast, None, style)?
        );
    }
    Ok(text)
}

fn foreign_key(cx: &Context, table: &Table, key: &ForeignKey) -> Option<String> {
    let parent = cx.catalog().table_by_oid(key.parent)?;
    let name = cx
        .catalog()
        .shown(Space::Relations, parent.schema, &parent.name);
    let mut text = format!(
        "FOREIGN KEY ({}) REFERENCES {name}({})",
        columns(table, key.columns.clone()),
        columns(parent, key.referenced.clone())
    );
    text += if key.is_match_full { " MATCH FULL" } else { "" };
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != ReferentialAction::NoAction {
            text += &format!(
                " ON {event} {}",
                ["", "RESTRICT", "CASCADE", "SET NULL", "SET DEFAULT"][action as usize]
            );
        }
    }
    Some(text)
}

pub(super) fn constraint(
    cx: &Context,
    table: &Table,
    oid: u32,
    style: Style,
) -> Result<Option<String>> {
    let (text, timing, is_valid) =
        if let Some(check) = table.checks.iter().find(|check| check.oid == oid) {
            let condition = show_expression(cx, table, &check.expression.ast, None, style)?;
            (
                Some(format!("CHECK ({condition})")),
                Timing::NotDeferrable,
                check.is_valid,
            )
        } else if let Some(timing) = table.trigger(oid).and_then(|it| it.constraint) {
            (Some("TRIGGER".to_owned()), timing, true)
        } else if let Some(key) = table.foreign_key(oid) {
            (foreign_key(cx, table, key), key.timing, key.is_valid)
        } else if let Some(index) = table.index_by_oid(oid).filter(|index| index.is_constraint) {
            let kind = match index.nulls_are_equal {
                _ if index.storage == table.storage => "PRIMARY KEY",
                true => "UNIQUE NULLS NOT DISTINCT",
                false => "UNIQUE",
            };
            (
                Some(format!(
                    "{kind} ({}){}",
                    columns(table, index.columns()),
                    included(table, index)
                )),
                index.timing,
                true,
            )
        } else {
            return Ok(None);
        };
    let timing = ["", " DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"][timing as usize];
    Ok(text.map(|text| text + timing + if is_valid { "" } else { " NOT VALID" }))
}
