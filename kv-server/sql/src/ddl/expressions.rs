//! The validation of the expressions that a descriptor stores.

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{self as types, Category, Error, Result, Type, code};

use crate::query::{Binder, Expr, Op, Scope};
use crate::schema::keys::FIRST_OID;
use crate::schema::routine::{Language, Routine};
use crate::schema::{Catalog, Column, Expression, Table};
use crate::txn::Context;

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

fn walk(expr: &ast::Expr, visit: &mut dyn FnMut(&ast::Expr)) {
    visit(expr);
    expr.for_each_child(&mut |child| walk(child, visit));
}

/// The default of a serial or identity column.
pub(super) fn next_value(sequence: u32) -> Result<Expression> {
    Expression::parse(&format!("nextval('{sequence}'::regclass)"), vec![sequence])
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

/// PostgreSQL decides this after it has inlined the functions in SQL that are one expression, so their declared volatility does not count.
fn is_immutable(catalog: &Catalog, types: &types::Context, expr: &Expr, depth: usize) -> bool {
    const DEPTH_MAX: usize = 4;
    let is_inlined = |name: &str, routine: &Routine| {
        let statements = flotilla_sql_syntax::parse(&routine.body, || false).ok()?;
        let [
            ast::Statement {
                kind: ast::StatementKind::Query(query),
                ..
            },
        ] = &statements[..]
        else {
            return None;
        };
        let ast::QueryBody::Select(select) = &query.body else {
            return None;
        };
        let [ast::SelectItem::Expr { expr, .. }] = &select.items[..] else {
            return None;
        };
        let has_clauses = !select.from.is_empty()
            || select.filter.is_some()
            || select.having.is_some()
            || !select.group_by.is_empty()
            || !query.order_by.is_empty()
            || query.with.is_some()
            || query.limit.is_some()
            || query.offset.is_some();
        let mut binder = Binder::new(catalog, types, Vec::new())
            .with_notes()
            .with_parameters_of(name, routine);
        let body = binder
            .expression(expr, &Scope::empty(), "index expressions")
            .ok()?;
        // A cast to the result type may depend on a setting.
        let cast = [body.ty, routine.result.0];
        let is_plain =
            cast[0] == cast[1] || cast.iter().all(|ty| ty.category() == Category::String);
        Some(!has_clauses && is_plain && is_immutable(catalog, types, &body.expr, depth + 1))
    };
    !expr.any(&mut |part| match part {
        Expr::Parameter(_) | Expr::Outer(_) => depth == 0,
        Expr::Apply(op, _) if op.volatility() == Volatility::Immutable => false,
        Expr::Apply(Op::Routine(call), _) => {
            let (routine, is_plain) = (
                &call.routine,
                call.routine.settings.is_empty() && !call.routine.is_security_definer,
            );
            !(is_plain
                && call.named.oid >= FIRST_OID
                && !routine.is_polymorphic()
                && depth < DEPTH_MAX
                && routine.language != Language::Plpgsql
                && is_inlined(&call.named.name, routine) == Some(true))
        }
        _ => matches!(part, Expr::Apply(..)),
    })
}

/// Binds an expression over the columns of a table. Returns its stored form, its bound form and its type.
pub(super) fn bind(
    catalog: &Catalog,
    types: &types::Context,
    table: &Table,
    expr: &ast::Expr,
    usage: Usage<'_>,
) -> Result<(Expression, Expr, Type)> {
    let clause = usage.clause();
    let is_default = matches!(usage, Usage::Default(_));
    check_nodes(expr, clause.trim_end_matches('s'), !is_default)?;
    let mut binder = Binder::new(catalog, types, Vec::new()).with_notes();
    let typed = binder.expression(expr, &Scope::table(table, None), clause)?;
    if binder.has_domain_collations {
        let mut as_stored = Binder::new(catalog, types, Vec::new()).with_notes();
        as_stored.ignores_domain_collations = true;
        let stored = as_stored.expression(expr, &Scope::table(table, None), clause);
        if !stored.is_ok_and(|it| it.expr == typed.expr) {
            let feature = format!("relying on the collation of a domain in {clause}");
            return Err(Error::unsupported(feature).hint("Name the collation with COLLATE."));
        }
    }
    let mutable = match usage {
        Usage::Generated(_) => Some("generation expression is not immutable"),
        Usage::Index => Some("functions in index expression must be marked IMMUTABLE"),
        Usage::Predicate => Some("functions in index predicate must be marked IMMUTABLE"),
        Usage::Default(_) | Usage::Check => None,
    };
    if let Some(text) = mutable.filter(|_| !is_immutable(catalog, types, &typed.expr, 0)) {
        return Err(Error::new(code::INVALID_OBJECT_DEFINITION, text));
    }
    let (bound, ty) = match usage {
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
    };
    let stored = binder.stored_expression(expr)?;
    if stored.has_current_rules {
        return Ok((stored, bound, ty));
    }
    // All members must compute the same entries of an index.
    let text = match usage {
        Usage::Index | Usage::Predicate if depends_on_rules(catalog, types, table, expr) => {
            format!("{}({})", Expression::CURRENT_RULES, stored.text)
        }
        _ => format!("{}{}", Expression::COMPATIBLE_MARK, stored.text),
    };
    Ok((Expression::parse(&text, stored.uses)?, bound, ty))
}

/// Whether the legacy rules and the current ones may give an expression different values.
pub(super) fn depends_on_rules(
    catalog: &Catalog,
    types: &types::Context,
    table: &Table,
    expr: &ast::Expr,
) -> bool {
    let [legacy, current] = [true, false].map(|is_legacy| {
        let mut binder = Binder::new(catalog, types, Vec::new());
        let typed = binder.with_rules(is_legacy, |binder| {
            binder.expression(expr, &Scope::table(table, None), "index expressions")
        });
        typed.ok().map(|typed| typed.expr)
    });
    legacy.is_none() || legacy != current
}

/// Binds a stored expression under the current rules. One that only the legacy rules accept stays as it is.
pub(super) fn redefine(
    cx: &Context,
    table: &Table,
    old: &Expression,
    usage: Usage<'_>,
) -> Result<(Expression, Type)> {
    match define(cx, table, &old.ast, usage).map_err(Error::without_position) {
        Err(error)
            if !old.has_current_rules
                && [
                    code::INVALID_REGULAR_EXPRESSION,
                    code::FEATURE_NOT_SUPPORTED,
                    code::INVALID_TEXT_REPRESENTATION,
                ]
                .contains(&error.code) =>
        {
            let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new());
            let typed = binder
                .stored(old, &Scope::table(table, None))
                .map_err(|_| error)?;
            Ok((old.clone(), typed.ty))
        }
        bound => bound.map(|(new, _, ty)| (new, ty)),
    }
}

/// Like [`bind`], for an expression of a statement.
pub(super) fn define(
    cx: &Context,
    table: &Table,
    expr: &ast::Expr,
    usage: Usage<'_>,
) -> Result<(Expression, Expr, Type)> {
    cx.cancel.check()?;
    bind(cx.catalog(), &cx.types, table, expr, usage)
}
