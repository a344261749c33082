//! The definition of a column: its name, its type, its default and its identity.

use flotilla_sql_syntax::ast::{self, ColumnDefinition, TypeName};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, code};

use super::expressions::{self, Usage};
use super::{options, sequences};
use crate::query::{Binder, Expr};
use crate::schema::{Column, Identity, SYSTEM_COLUMNS, Table};
use crate::txn::Context;

/// The most columns of a table, the dropped ones included.
const COLUMNS_MAX: usize = 1600;

/// The integer type behind `serial` and its relatives.
fn serial_type(name: &TypeName) -> Result<Option<Type>> {
    let ty = match &*name.name {
        "smallserial" | "serial2" => Type::INT2,
        "serial" | "serial4" => Type::INT4,
        "bigserial" | "serial8" => Type::INT8,
        _ => return Ok(None),
    };
    let error = if name.is_array {
        let text = "array of serial is not implemented";
        Error::new(code::FEATURE_NOT_SUPPORTED, text)
    } else if !name.modifiers.is_empty() {
        let text = format!(
            "type modifier is not allowed for type \"{}\"",
            ty.format(-1)
        );
        Error::new(code::SYNTAX_ERROR, text)
    } else {
        return Ok(Some(ty));
    };
    Err(error.at(name.offset))
}

/// Fails for the name of a system column.
pub(super) fn check_name(name: &str) -> Result<()> {
    if SYSTEM_COLUMNS.contains(&name) {
        let text = format!("column name \"{name}\" conflicts with a system column name");
        return Err(Error::new(code::DUPLICATE_COLUMN, text));
    }
    Ok(())
}

/// Fails for a type that no stored value has.
pub(super) fn check_type(column: &str, ty: Type) -> Result<()> {
    if matches!(
        ty.element().unwrap_or(ty),
        Type::VOID | Type::UNKNOWN | Type::RECORD
    ) {
        let text = format!("column \"{column}\" has pseudo-type {}", ty.name());
        return Err(Error::new(code::INVALID_TABLE_DEFINITION, text));
    }
    Ok(())
}

/// Appends a column to a table, and returns its position.
pub(super) fn push(table: &mut Table, column: Column) -> Result<usize> {
    let name = &column.name;
    if table.columns.len() >= COLUMNS_MAX {
        let text = format!("tables can have at most {COLUMNS_MAX} columns");
        return Err(Error::new(code::TOO_MANY_COLUMNS, text));
    }
    if table.position(name).is_some() {
        let text = format!("column \"{name}\" specified more than once");
        return Err(Error::new(code::DUPLICATE_COLUMN, text));
    }
    check_name(name)?;
    check_type(name, column.ty)?;
    table.columns.push(column);
    Ok(table.columns.len() - 1)
}

/// Appends a column with its name and type. [`define`] adds the rest, which may refer to later columns.
pub(super) fn declare(
    cx: &Context,
    table: &mut Table,
    definition: &ColumnDefinition,
) -> Result<usize> {
    let (ty, modifier) = match serial_type(&definition.ty)? {
        Some(ty) => (ty, NO_MODIFIER),
        None => cx.catalog().named_type(&definition.ty)?,
    };

    let mut column = Column::new(&definition.name.text, ty, modifier);
    column.is_not_null = definition.is_not_null;
    let inherited = cx.catalog().domain_collation(modifier).map(str::to_owned);
    column.collation = options::collation(definition.collation.as_ref(), ty)?.or(inherited);
    push(table, column)
}

/// Gives a declared column its default, its identity or its generation expression.
pub(super) async fn define(
    cx: &mut Context,
    table: &mut Table,
    position: usize,
    definition: &ColumnDefinition,
) -> Result<()> {
    if serial_type(&definition.ty)?.is_some() {
        let problem = match definition {
            _ if definition.default.is_some() => "multiple default values specified",
            _ if definition.identity.is_some() => "both default and identity specified",
            _ if definition.generated.is_some() => {
                "both default and generation expression specified"
            }
            _ => return sequences::create_for_column(cx, table, position, &[]).await,
        };
        let (column, table) = (&definition.name.text, &table.name);
        let text = format!("{problem} for column \"{column}\" of table \"{table}\"");
        return Err(Error::new(code::SYNTAX_ERROR, text));
    }
    if let Some(identity) = &definition.identity {
        return add_identity(cx, table, position, identity).await;
    }
    if let Some(default) = &definition.default {
        return set_default(cx, table, position, &default.expr);
    }
    if let Some(generated) = &definition.generated {
        let usage = Usage::Generated(&table.columns[position]);
        let (expression, ..) = expressions::define(cx, table, &generated.expr, usage)?;
        if expression
            .columns()
            .iter()
            .any(|name| table.position(name).is_none())
        {
            let text = "cannot use whole-row variable in column generation expression";
            return Err(Error::new(code::INVALID_OBJECT_DEFINITION, text));
        }
        table.columns[position].generated = Some(expression);
    }
    Ok(())
}

pub(super) fn set_default(
    cx: &Context,
    table: &mut Table,
    position: usize,
    default: &ast::Expr,
) -> Result<()> {
    let usage = Usage::Default(&table.columns[position]);
    let (expression, ..) = expressions::define(cx, table, default, usage)?;
    // PostgreSQL omits a null, unless a function must convert it or apply a modifier.
    let column = &table.columns[position];
    let is_null = (column.modifier == NO_MODIFIER || column.ty == Type::INTERVAL)
        && match &default.kind {
            ast::ExprKind::Cast { value, to } => {
                matches!(value.kind, ast::ExprKind::Null)
                    && cx.catalog().named_type(to)? == (column.ty, column.modifier)
            }
            kind => matches!(kind, ast::ExprKind::Null),
        };
    table.columns[position].default = (!is_null).then_some(expression);
    Ok(())
}

/// The bound default of a column, if it has one.
pub(super) fn bind_default(cx: &Context, table: &Table, position: usize) -> Result<Option<Expr>> {
    let column = &table.columns[position];
    let Some(default) = &column.default else {
        return Binder::new(cx.catalog(), &cx.types, Vec::new()).domain_default(column);
    };
    let usage = Usage::Default(column);
    let (_, bound, _) = expressions::bind(cx.catalog(), &cx.types, table, &default.ast, usage)?;
    Ok(Some(bound))
}

pub(super) fn identity_kind(is_always: bool) -> Option<Identity> {
    Some(match is_always {
        true => Identity::Always,
        false => Identity::ByDefault,
    })
}

pub(super) async fn add_identity(
    cx: &mut Context,
    table: &mut Table,
    position: usize,
    identity: &ast::Identity,
) -> Result<()> {
    check_identity_type(table.columns[position].ty)?;
    table.columns[position].identity = identity_kind(identity.is_always);
    sequences::create_for_column(cx, table, position, &identity.options).await
}

pub(super) fn check_identity_type(ty: Type) -> Result<()> {
    if !matches!(ty, Type::INT2 | Type::INT4 | Type::INT8) {
        let text = "identity column type must be smallint, integer, or bigint";
        return Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
    }
    Ok(())
}

/// The positions of the generated columns that read a column.
pub(super) fn generated_from(table: &Table, name: &str) -> Vec<usize> {
    let reads = |column: &Column| (column.generated.iter()).any(|e| e.reads(name));
    let readers = table.live_columns().filter(|(_, column)| reads(column));
    readers.map(|(position, _)| position).collect()
}

/// Fails if a generated column reads another.
pub(super) fn check_generated(table: &Table) -> Result<()> {
    for (_, column) in table.live_columns() {
        let name = &column.name;
        if column.generated.is_some() && !generated_from(table, name).is_empty() {
            let text =
                format!("cannot use generated column \"{name}\" in column generation expression");
            let detail = "A generated column cannot reference another generated column.";
            return Err(Error::new(code::INVALID_OBJECT_DEFINITION, text).detail(detail));
        }
    }
    Ok(())
}
