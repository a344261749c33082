//! Expressions that a descriptor stores: their validation, their text, and the objects that they name.
//!
//! A descriptor stores text, which each session binds again. So the text must mean the same in every
//! time zone, at every time, and after the table is renamed.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, ExprKind, StoredExpr};
use flotilla_sql_syntax::{parse_name, quote_identifier};
use flotilla_sql_types::calendar::DAY_US;
use flotilla_sql_types::{self as types, Error, Result, TimeZone, Type, code, from_text, to_text};

use super::names;
use crate::query::{Binder, Expr, Scope};
use crate::schema::{Catalog, Column, Expression, Table};
use crate::txn::Context;

/// The most literals of one expression that are fixed to their meaning. Each costs a parse of the whole.
const FIXED_LITERALS_MAX: usize = 256;

/// The place of an expression in a descriptor.
#[derive(Clone, Copy)]
pub(super) enum Usage<'a> {
    Default(&'a Column),
    Generated(&'a Column),
    Check,
    Index,
    Predicate,
}

impl Usage<'_> {
    /// The place as PostgreSQL's messages name it, in the plural.
    fn clause(self) -> &'static str {
        match self {
            Self::Default(_) => "DEFAULT expressions",
            Self::Generated(_) => "column generation expressions",
            Self::Check => "check constraints",
            Self::Index => "index expressions",
            Self::Predicate => "index predicates",
        }
    }
}

/// For an error whose position refers to a stored text, not to the statement.
pub(super) fn without_position(mut error: Error) -> Error {
    error.position = None;
    error
}

fn walk(expr: &ast::Expr, visit: &mut dyn FnMut(&ast::Expr)) {
    visit(expr);
    expr.for_each_child(&mut |child| walk(child, visit));
}

/// The names of the columns that an expression reads, sorted and distinct.
pub(super) fn columns(expr: &ast::Expr) -> Vec<String> {
    let mut names = Vec::new();
    walk(expr, &mut |expr| {
        if let ExprKind::Column(parts) = &expr.kind {
            names.extend(parts.last().cloned());
        }
    });
    names.sort_unstable();
    names.dedup();
    names
}

/// Whether an expression reads a column.
pub(super) fn reads(expression: &Expression, column: &str) -> bool {
    columns(&expression.ast).iter().any(|name| name == column)
}

/// The sequences that an expression names in literals, each with the offset of its literal.
pub(super) fn sequences(expr: &ast::Expr) -> Vec<ast::QualifiedName> {
    let mut names = Vec::new();
    walk(expr, &mut |expr| {
        if let ExprKind::Call(call) = &expr.kind
            && matches!(&*call.name.name, "nextval" | "currval" | "setval")
            && let Some(mut argument) = call.arguments.first()
        {
            if let ExprKind::Cast { value, to } = &argument.kind
                && to.name == "regclass"
            {
                argument = value;
            }
            if let ExprKind::String(text) = &argument.kind
                && let Ok(mut name) = parse_name(text)
            {
                name.offset = argument.offset;
                names.push(name);
            }
        }
    });
    names
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The default of a serial or identity column.
pub(super) fn next_value(sequence: &str) -> Result<Expression> {
    let name = literal(&quote_identifier(sequence));
    Expression::parse(&format!("nextval({name})"))
}

/// Replaces the string literal at an offset, if it has plain quotes.
fn replace_literal(text: &str, offset: usize, value: &str) -> Option<Expression> {
    let mut rest = text.get(offset..).filter(|rest| rest.starts_with('\''))?;
    while let Some(quoted) = rest.strip_prefix('\'') {
        rest = quoted.split_once('\'')?.1;
    }
    Expression::parse(&format!("{}{}{rest}", &text[..offset], literal(value))).ok()
}

/// Makes an expression name a sequence by its new name.
pub(super) fn rename_sequence(expression: &mut Expression, old: &str, new: &str) -> Result<()> {
    for name in sequences(&expression.ast).iter().rev() {
        if name.name == old {
            let renamed = replace_literal(&expression.text, name.offset, &quote_identifier(new));
            *expression = renamed.ok_or_else(|| {
                Error::unsupported(
                    "renaming a sequence that an escaped or dollar-quoted string names",
                )
            })?;
        }
    }
    Ok(())
}

/// Fails for the nodes that only a query can have. `place` is for the message.
pub(super) fn check_nodes(expr: &ast::Expr, place: &str, allows_columns: bool) -> Result<()> {
    let mut first = None;
    walk(expr, &mut |expr| {
        let refuse = |what: &str| {
            let text = format!("cannot use {what} in {place}");
            Error::new(code::FEATURE_NOT_SUPPORTED, text)
        };
        let error = match &expr.kind {
            ExprKind::Column(_) if !allows_columns => refuse("column reference"),
            ExprKind::AnyQuery { .. }
            | ExprKind::Exists(_)
            | ExprKind::Subquery(_)
            | ExprKind::ArrayQuery(_) => refuse("subquery"),
            ExprKind::Parameter(number) => {
                let text = format!("there is no parameter ${number}");
                Error::new(code::UNDEFINED_PARAMETER, text)
            }
            _ => return,
        };
        first.get_or_insert(error.at(expr.offset));
    });
    first.map_or(Ok(()), Err)
}

/// Binds an expression over the columns of a table. Returns it with its type.
pub(super) fn bind(
    catalog: &Catalog,
    types: &types::Context,
    table: &Table,
    expr: &ast::Expr,
    usage: Usage<'_>,
) -> Result<(Expr, Type)> {
    let clause = usage.clause();
    let is_default = matches!(usage, Usage::Default(_));
    check_nodes(expr, clause.trim_end_matches('s'), !is_default)?;
    let mut binder = Binder::new(catalog, types, Vec::new());
    let typed = binder.expression(expr, &Scope::table(table, None), clause)?;
    let mutable = match usage {
        Usage::Generated(_) => Some("generation expression is not immutable"),
        Usage::Index => Some("functions in index expression must be marked IMMUTABLE"),
        Usage::Predicate => Some("functions in index predicate must be marked IMMUTABLE"),
        Usage::Default(_) | Usage::Check => None,
    };
    if let Some(text) = mutable.filter(|_| !typed.expr.is_immutable()) {
        return Err(Error::new(code::INVALID_OBJECT_DEFINITION, text));
    }
    Ok(match usage {
        Usage::Default(column) | Usage::Generated(column) => {
            let assigned = binder.assign(typed, column).map_err(|mut error| {
                if error.code == code::DATATYPE_MISMATCH {
                    let text = &error.message;
                    error.message = text.replace("but expression", "but default expression");
                    error.position = None;
                }
                error
            });
            (assigned?, column.ty)
        }
        Usage::Check => (binder.coerce(typed, Type::BOOL, "CHECK")?, Type::BOOL),
        Usage::Predicate => (binder.coerce(typed, Type::BOOL, "WHERE")?, Type::BOOL),
        Usage::Index => {
            let typed = binder.resolved(typed)?;
            (typed.expr, typed.ty)
        }
    })
}

/// Validates an expression of a statement. Returns its stored form, its bound form and its type.
pub(super) async fn define(
    cx: &mut Context,
    table: &Table,
    stored: &StoredExpr,
    usage: Usage<'_>,
) -> Result<(Expression, Expr, Type)> {
    cx.checkpoint().await?;
    for name in sequences(&stored.expr) {
        // The lock makes `DROP SEQUENCE` wait until it can see this expression.
        let found = names::lock_existing(cx, &name, Mode::AccessShare, false).await;
        found.map_err(|error| error.at(name.offset))?;
    }
    let (catalog, types) = (cx.catalog(), &cx.types);
    let (bound, ty) = bind(catalog, types, table, &stored.expr, usage)?;
    let rebind = |types: &types::Context, expression: &Expression| {
        bind(catalog, types, table, &expression.ast, usage).is_ok_and(|(again, _)| again == bound)
    };
    let mut expression = unqualified(Expression::parse(&stored.text)?)?;
    let mut elsewhere = types.clone();
    elsewhere.time_zone = TimeZone::fixed(12_345);
    elsewhere.transaction_us += 400 * DAY_US + 1;
    // An expression with a NaN does not equal itself.
    if !rebind(&elsewhere, &expression) && rebind(types, &expression) {
        for (offset, text) in strings(&expression.ast)
            .into_iter()
            .rev()
            .take(FIXED_LITERALS_MAX)
        {
            cx.cancel.check()?;
            let fixed = [Type::TIMESTAMPTZ]
                .into_iter()
                .chain(Type::TIMESTAMPTZ.array());
            let mut fixed = fixed.filter_map(|ty| {
                let value = from_text(ty, &text, types).ok()?;
                replace_literal(&expression.text, offset, &to_text(ty, &value, types))
            });
            if let Some(fixed) = fixed.find(|fixed| rebind(types, fixed)) {
                expression = fixed;
            }
        }
        if !rebind(&elsewhere, &expression) {
            let error = Error::unsupported("storing this literal, which depends on the session,");
            let hint = "Write dates and times in full, with their offset, in plain quotes.";
            return Err(error.hint(hint).at(stored.expr.offset));
        }
    }
    Ok((expression, bound, ty))
}

/// The string literals of an expression with their offsets, in the order of the text.
fn strings(expr: &ast::Expr) -> Vec<(usize, String)> {
    let mut strings = Vec::new();
    walk(expr, &mut |expr| {
        if let ExprKind::String(text) = &expr.kind {
            strings.push((expr.offset, text.clone()));
        }
    });
    strings.sort_unstable();
    strings
}

/// Removes the table's name from references to its columns.
fn unqualified(expression: Expression) -> Result<Expression> {
    let mut references = Vec::new();
    walk(&expression.ast, &mut |expr| match &expr.kind {
        ExprKind::Column(names) if names.len() > 1 => references.push((expr.offset, names.clone())),
        _ => {}
    });
    if references.is_empty() {
        return Ok(expression);
    }
    references.sort_unstable();
    let mut text = expression.text;
    for (offset, names) in references.iter().rev() {
        let mut rest = &text[*offset..];
        for (position, name) in names.iter().enumerate() {
            let quoted = format!("\"{}\"", name.replace('"', "\"\""));
            let written = if rest.starts_with('"') { &quoted } else { name };
            let dot = if position + 1 < names.len() { "." } else { "" };
            let after = rest.split_at_checked(written.len());
            let after = after.filter(|(found, _)| found.eq_ignore_ascii_case(written));
            let after = after.and_then(|(_, after)| after.strip_prefix(dot));
            rest = after.ok_or_else(|| {
                Error::unsupported("this spelling of a qualified column in a table definition")
            })?;
        }
        let column = quote_identifier(&names[names.len() - 1]);
        text = format!("{} {column} {rest}", &text[..*offset]);
    }
    Expression::parse(text.trim())
}
