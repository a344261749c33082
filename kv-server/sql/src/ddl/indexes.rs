//! The definition of indexes and constraints. Nothing here reads or writes rows.

use flotilla_sql_syntax::ast::{
    self, Constraint, ConstraintKind, CreateIndex, ExprKind, IndexElement, Name,
};
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Error, Result, Type, code};

use super::expressions::{self, Usage};
use super::{columns, foreign_keys, gin, names, options, rename, storages};
use crate::schema::{
    Check, Expression, Index, Part, Source, Table, Timing, extensions, refuse_system_column, system,
};
use crate::txn::{Context, Severity};

const PARTS_MAX: usize = 32;
/// The most indexes of a table. It bounds the size of one row's entries.
const INDEXES_MAX: usize = 256;
const CHECKS_MAX: usize = 2048;

/// Fails for a type without an order.
pub(super) fn check_ordered(ty: Type) -> Result<()> {
    if ty.is_ordered() {
        return Ok(());
    }
    let name = ty.format(-1);
    let text =
        format!("data type {name} has no default operator class for access method \"btree\"");
    Err(Error::new(code::UNDEFINED_OBJECT, text).hint(
        "You must specify an operator class for the index or define a default operator class for the data type.",
    ))
}

/// Fails for a part that PostgreSQL's BRIN lacks, because it could not load the dump.
fn check_summarized(part: &Part) -> Result<()> {
    let ty = part.ty;
    let text = match &part.operator_class {
        Some(name) => {
            format!("operator class \"{name}\" does not exist for access method \"brin\"")
        }
        None if ty.element().is_some()
            || ty.is_user_defined()
            || matches!(
                ty,
                Type::BOOL | Type::JSONB | Type::TSVECTOR | Type::TSQUERY
            ) =>
        {
            format!("data type {ty} has no default operator class for access method \"brin\"")
        }
        None => return Ok(()),
    };
    Err(Error::new(code::UNDEFINED_OBJECT, text))
}

/// The expressions of an index, its predicate included.
pub(super) fn expressions_of(index: &mut Index) -> impl Iterator<Item = &mut Expression> {
    let parts = index.parts.iter_mut();
    let parts = parts.filter_map(|part| match &mut part.source {
        Source::Expression(expression) => Some(expression),
        Source::Column(_) => None,
    });
    parts.chain(&mut index.predicate)
}

/// A unique index without a name or a storage.
async fn new_index(cx: &mut Context, table: &Table, parts: Vec<Part>) -> Result<Index> {
    if parts.len() > PARTS_MAX {
        let text = format!("cannot use more than {PARTS_MAX} columns in an index");
        return Err(Error::new(code::TOO_MANY_COLUMNS, text));
    }
    if table.indexes.len() >= INDEXES_MAX {
        let text = format!("tables can have at most {INDEXES_MAX} indexes");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
    }
    parts.iter().try_for_each(|part| check_ordered(part.ty))?;
    Ok(Index {
        oid: storages::new_id(cx, table.schema).await?,
        storage: table.storage,
        parts,
        is_unique: true,
        ..Index::default()
    })
}

/// Strings are ordered by their bytes, as the pattern classes order them.
fn ordering_class(cx: &Context, ty: Type, given: &str) -> Result<String> {
    let name = match (given.rsplit_once('.'), extensions::of_type(ty)) {
        (Some((schema, name)), Some(oid)) if cx.catalog().has_extension(oid, Some(schema)) => name,
        _ => given,
    };
    match system::operator_class(ty, Some(name)) {
        Some(_) => Ok(name.to_owned()),
        None => Err(Error::unsupported(format_args!(
            "operator class \"{given}\""
        ))),
    }
}

fn part(cx: &Context, table: &Table, element: &IndexElement, is_inverted: bool) -> Result<Part> {
    if let ExprKind::Column(names) = &element.key.expr.kind
        && let [name] = &names[..]
        && table.position(name).is_none()
    {
        refuse_system_column(name)?;
        let text = format!("column \"{name}\" does not exist");
        return Err(Error::new(code::UNDEFINED_COLUMN, text));
    }
    let (expression, bound, ty) = expressions::define(cx, table, &element.key.expr, Usage::Index)?;
    columns::check_type(element.key.expr.label().unwrap_or("expr"), ty)?;
    let operator_class = match element.operator_class.as_ref().map(|name| &*name.text) {
        given if is_inverted => gin::class(cx.catalog(), ty, given)?,
        given => given.map(|name| ordering_class(cx, ty, name)).transpose()?,
    };
    let has_type = |position: &usize| table.columns.get(*position).is_some_and(|c| c.ty == ty);
    let column = bound.as_column().filter(has_type);
    Ok(Part {
        source: column.map_or(Source::Expression(expression), Source::Column),
        ty,
        order: Order {
            is_descending: element.is_descending,
            nulls_first: element.nulls_first,
            is_nullable: true,
        },
        collation: options::collation(element.collation.as_ref(), ty)?,
        operator_class,
    })
}

/// Adds the index of `CREATE INDEX` to a table. Returns false if `IF NOT EXISTS` applies.
pub(super) async fn add_index(
    cx: &mut Context,
    table: &mut Table,
    create: &CreateIndex,
) -> Result<bool> {
    let method = create.method.as_ref().map(|method| &*method.text);
    let is_inverted = method == Some("gin");
    match method {
        Some(method @ ("brin" | "gin")) => gin::check_clauses(create, method)?,
        None | Some("btree") => {}
        Some("hash") if !create.is_unique && create.elements.len() == 1 => {}
        Some(method @ ("gist" | "hash" | "spgist")) => {
            return Err(Error::unsupported(format_args!(
                "index method \"{method}\""
            )));
        }
        Some(method) => {
            let text = format!("access method \"{method}\" does not exist");
            return Err(Error::new(code::UNDEFINED_OBJECT, text));
        }
    }

    let (mut parts, mut labels) = (Vec::new(), Vec::<String>::new());
    for element in create.elements.iter().take(PARTS_MAX + 1) {
        parts.push(part(cx, table, element, is_inverted)?);
        let word = element.key.expr.label().unwrap_or("expr");
        let numbered = (1..).map(|number| format!("{word}{number}"));
        let mut candidates = [word.to_owned()].into_iter().chain(numbered);
        labels.extend(candidates.find(|label| !labels.contains(label)));
    }
    let mut index = new_index(cx, table, parts).await?;
    index.is_unique = create.is_unique;
    index.options = match method {
        Some("brin") => {
            index.parts.iter().try_for_each(check_summarized)?;
            [
                vec![Index::BRIN.to_owned()],
                options::brin_parameters(&create.options)?,
            ]
            .concat()
        }
        Some("gin") => [
            vec![Index::GIN.to_owned()],
            gin::parameters(&create.options)?,
        ]
        .concat(),
        _ => options::parameters(&create.options)?,
    };
    index.is_hash = method == Some("hash");
    for Name { text, .. } in &create.include {
        index.included.push(table.find_column(text)?);
        labels.push(text.clone());
    }
    index.nulls_are_equal = create.nulls_not_distinct;
    if let Some(predicate) = &create.predicate {
        let (predicate, ..) = expressions::define(cx, table, &predicate.expr, Usage::Predicate)?;
        index.predicate = Some(predicate);
    }
    index.name = match &create.name {
        None => names::generate(cx, table, &labels.join("_"), "idx").await?,
        Some(Name { text, .. }) => {
            if !names::reserve_beside(cx, table, text, create.if_not_exists).await? {
                return Ok(false);
            }
            text.clone()
        }
    };
    index.storage = storages::allocate(cx, table.schema).await?;
    table.indexes.push(index);
    Ok(true)
}

/// Fails if a table has a constraint with a name.
pub(super) fn check_constraint_name(table: &Table, name: &str) -> Result<()> {
    if table.constraint(name).is_some() {
        let table = &table.name;
        let text = format!("constraint \"{name}\" for relation \"{table}\" already exists");
        return Err(Error::new(code::DUPLICATE_OBJECT, text));
    }
    Ok(())
}

/// Adds a constraint to a table.
pub(super) async fn add_constraint(
    cx: &mut Context,
    table: &mut Table,
    constraint: &Constraint,
) -> Result<()> {
    let timing = Timing::new(constraint.is_deferrable, constraint.is_initially_deferred);
    let refuse = |feature| Err(Error::unsupported(feature).at(constraint.offset));
    let (columns, parameters, nulls_are_equal) = match &constraint.kind {
        ConstraintKind::ForeignKey(key) => {
            return Box::pin(foreign_keys::add(cx, table, constraint, key)).await;
        }
        ConstraintKind::Check(condition) => {
            return add_check(cx, table, constraint, &condition.expr).await;
        }
        ConstraintKind::PrimaryKey { .. } if timing.is_deferrable() => {
            return refuse("a DEFERRABLE primary key");
        }
        ConstraintKind::OfIndex(..) if timing.is_deferrable() => {
            return refuse("a DEFERRABLE constraint with USING INDEX");
        }
        ConstraintKind::OfIndex(index, is_primary) => {
            return adopt(cx, table, constraint, &index.text, *is_primary).await;
        }
        ConstraintKind::PrimaryKey { columns, options } => (columns, options, false),
        ConstraintKind::Unique {
            columns,
            nulls_not_distinct,
            options,
        } => (columns, options, *nulls_not_distinct),
    };
    let is_primary = matches!(constraint.kind, ConstraintKind::PrimaryKey { .. });
    if is_primary && table.primary_key.is_some() {
        let name = &table.name;
        let text = format!("multiple primary keys for table \"{name}\" are not allowed");
        return Err(Error::new(code::INVALID_TABLE_DEFINITION, text).at(constraint.offset));
    }

    let parts = key_parts(table, columns, is_primary).map_err(|e| e.at(constraint.offset))?;
    let mut index = new_index(cx, table, parts).await?;
    (index.is_constraint, index.nulls_are_equal) = (true, nulls_are_equal);
    (index.is_unique, index.timing, index.options) = (
        !timing.is_deferrable(),
        timing,
        options::parameters(parameters)?,
    );
    if timing.is_deferrable() {
        cx.queue_validation(index.oid);
    }
    index.name = match &constraint.name {
        Some(Name { text, .. }) => {
            names::reserve_beside(cx, table, text, false).await?;
            check_constraint_name(table, text)?;
            text.clone()
        }
        None if is_primary => names::generate(cx, table, "", "pkey").await?,
        None => {
            let columns: Vec<_> = columns.iter().map(|name| &*name.text).collect();
            names::generate(cx, table, &columns.join("_"), "key").await?
        }
    };
    if is_primary {
        for position in index.parts.iter().filter_map(Part::column) {
            table.columns[position].is_not_null = true;
        }
        table.primary_key = Some(index);
    } else {
        index.storage = storages::allocate(cx, table.schema).await?;
        table.indexes.push(index);
    }
    Ok(())
}

/// `USING INDEX`: turns a unique index into a constraint.
async fn adopt(
    cx: &mut Context,
    table: &mut Table,
    constraint: &Constraint,
    name: &str,
    is_primary: bool,
) -> Result<()> {
    let Some(position) = table.indexes.iter().position(|index| index.name == name) else {
        return Err(Error::new(
            code::UNDEFINED_OBJECT,
            format!("index \"{name}\" does not exist"),
        ));
    };
    let index = &mut table.indexes[position];
    let is_plain = index.expressions().next().is_none()
        && index.parts.iter().all(|part| {
            let class = |name| system::operator_class(part.ty, name);
            let declared = part
                .column()
                .and_then(|at| table.columns[at].collation.as_ref());
            part.order == Order::ASCENDING
                && class(part.operator_class.as_deref()) == class(None)
                && part.collation.as_ref().or(declared) == declared
        });
    if !index.is_unique || index.is_constraint || index.is_filling || !is_plain {
        let text = format!("index \"{name}\" cannot become a constraint");
        return Err(Error::new(code::WRONG_OBJECT_TYPE, text)
            .detail("That needs a valid unique index on plain columns, in the default order."));
    }
    index.is_constraint = true;
    if is_primary {
        if table.primary_key.is_some() {
            return Err(Error::new(
                code::INVALID_TABLE_DEFINITION,
                format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    table.name
                ),
            ));
        }
        let mut key = Index {
            storage: table.storage,
            ..table.indexes.remove(position)
        };
        key.parts
            .iter_mut()
            .for_each(|part| part.order = Order::NOT_NULL);
        key.columns()
            .for_each(|position| table.columns[position].is_not_null = true);
        table.primary_key = Some(key);
    }
    match &constraint.name {
        Some(new) if new.text != name => {
            let text = format!(
                "ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{name}\" to \"{}\"",
                new.text
            );
            cx.notice(Severity::Notice, code::SUCCESSFUL_COMPLETION, text);
            rename::constraint(cx, table, name, &new.text).await
        }
        _ => Ok(()),
    }
}

fn key_parts(table: &Table, columns: &[Name], is_primary: bool) -> Result<Vec<Part>> {
    let (kind, order) = match is_primary {
        true => ("primary key", Order::NOT_NULL),
        false => ("unique", Order::ASCENDING),
    };
    let mut parts: Vec<Part> = Vec::new();
    for Name { text: name, .. } in columns {
        let Some(position) = table.position(name) else {
            refuse_system_column(name)?;
            let text = format!("column \"{name}\" named in key does not exist");
            return Err(Error::new(code::UNDEFINED_COLUMN, text));
        };
        if parts.iter().any(|part| part.column() == Some(position)) {
            let text = format!("column \"{name}\" appears twice in {kind} constraint");
            return Err(Error::new(code::DUPLICATE_COLUMN, text));
        }
        let (source, ty) = (Source::Column(position), table.columns[position].ty);
        parts.push(Part::new(source, ty, order));
    }
    Ok(parts)
}

async fn add_check(
    cx: &mut Context,
    table: &mut Table,
    constraint: &Constraint,
    condition: &ast::Expr,
) -> Result<()> {
    if table.checks.len() >= CHECKS_MAX {
        let text = format!("tables can have at most {CHECKS_MAX} check constraints");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
    }
    let (expression, ..) = expressions::define(cx, table, condition, Usage::Check)?;
    let name = match (&constraint.name, &expression.columns()[..]) {
        (Some(name), _) => name.text.clone(),
        (None, [column]) => names::generate_for_constraint(cx.catalog(), table, column, "check"),
        (None, _) => names::generate_for_constraint(cx.catalog(), table, "", "check"),
    };
    let (oid, is_valid) = (
        storages::new_id(cx, table.schema).await?,
        !constraint.is_not_valid,
    );
    check_constraint_name(table, &name)?;
    let position = table.checks.partition_point(|check| check.name < name);
    table.checks.insert(
        position,
        Check {
            oid,
            name,
            expression,
            is_valid,
        },
    );
    Ok(())
}
