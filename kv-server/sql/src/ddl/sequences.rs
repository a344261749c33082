//! The definition of sequences, on their own and behind serial and identity columns.
//!
//! A change starts a new generation, whose state the transaction writes. Until the commit `nextval`
//! counts there, and a rollback returns to the old generation.

use std::mem::discriminant;
use std::sync::Arc;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, Name, QualifiedName, SequenceOption};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::{Error, Result, Type, code};

use super::drop::cascade;
use super::{alter, expressions, names, options, storages};
use crate::query::named_type;
use crate::schema::{Catalog, Column, Expression, Sequence, SequenceState, Table, keys};
use crate::txn::Context;

fn invalid(text: impl Into<String>) -> Error {
    Error::new(code::INVALID_PARAMETER_VALUE, text)
}

fn range(ty: Type) -> Result<(i64, i64)> {
    match ty {
        Type::INT2 => Ok((i16::MIN.into(), i16::MAX.into())),
        Type::INT4 => Ok((i32::MIN.into(), i32::MAX.into())),
        Type::INT8 => Ok((i64::MIN, i64::MAX)),
        _ => Err(invalid(
            "sequence type must be smallint, integer, or bigint",
        )),
    }
}

fn check_bounds(sequence: &Sequence, what: &str, value: i64) -> Result<()> {
    let problem = match (sequence.min, sequence.max) {
        (min, _) if value < min => format!("less than MINVALUE ({min})"),
        (_, max) if value > max => format!("greater than MAXVALUE ({max})"),
        _ => return Ok(()),
    };
    Err(invalid(format!(
        "{what} value ({value}) cannot be {problem}"
    )))
}

/// Applies the options that concern numbers. `state` is `None` for a new sequence. Returns the state to continue from.
fn configure(
    sequence: &mut Sequence,
    state: Option<SequenceState>,
    options: &[SequenceOption],
) -> Result<SequenceState> {
    // `Some(None)` asks for the default.
    let unset = state.is_none().then_some(None);
    let (mut min, mut max, mut start, mut restart) = (unset, unset, unset, unset);
    let old_range = range(sequence.ty)?;
    for (position, option) in options.iter().enumerate() {
        if (options[..position].iter()).any(|other| discriminant(other) == discriminant(option)) {
            return Err(options::redundant());
        }
        match *option {
            SequenceOption::As(ref name) => sequence.ty = named_type(name)?.0,
            SequenceOption::Increment(0) => return Err(invalid("INCREMENT must not be zero")),
            SequenceOption::Increment(step) => sequence.step = step,
            SequenceOption::MinValue(value) => min = Some(value),
            SequenceOption::MaxValue(value) => max = Some(value),
            SequenceOption::Start(value) => start = Some(Some(value)),
            SequenceOption::Restart(value) => restart = Some(value),
            SequenceOption::Cycle(cycles) => sequence.cycles = cycles,
            SequenceOption::Cache(size @ ..1) => {
                return Err(invalid(format!("CACHE ({size}) must be greater than zero")));
            }
            SequenceOption::Cache(_) | SequenceOption::OwnedBy(_) | SequenceOption::Name(_) => {}
        }
    }
    let ((least, greatest), ascends) = (range(sequence.ty)?, sequence.step > 0);
    sequence.max = match max {
        Some(max) => max.unwrap_or(if ascends { greatest } else { -1 }),
        None if sequence.max == old_range.1 => greatest,
        None => sequence.max,
    };
    sequence.min = match min {
        Some(min) => min.unwrap_or(if ascends { 1 } else { least }),
        None if sequence.min == old_range.0 => least,
        None => sequence.min,
    };
    let (min, max) = (sequence.min, sequence.max);
    for (what, value) in [("MAXVALUE", max), ("MINVALUE", min)] {
        if !(least..=greatest).contains(&value) {
            let ty = sequence.ty.format(-1);
            let text = format!("{what} ({value}) is out of range for sequence data type {ty}");
            return Err(invalid(text));
        }
    }
    if min >= max {
        let text = format!("MINVALUE ({min}) must be less than MAXVALUE ({max})");
        return Err(invalid(text));
    }
    if let Some(start) = start {
        sequence.start = start.unwrap_or(if ascends { min } else { max });
    }
    check_bounds(sequence, "START", sequence.start)?;
    let state = state.filter(|_| restart.is_none());
    let state = state.unwrap_or(SequenceState {
        last: restart.flatten().unwrap_or(sequence.start),
        is_called: false,
    });
    check_bounds(sequence, "RESTART", state.last)?;
    Ok(state)
}

/// Writes the descriptor of a sequence that is new or locked.
pub(super) async fn save(cx: &mut Context, sequence: &Sequence) -> Result<()> {
    cx.put(keys::descriptor(sequence.oid), sequence.encode())?;
    cx.reload_catalog().await
}

async fn new_sequence(cx: &mut Context, name: String, ty: Type) -> Result<Sequence> {
    Ok(Sequence {
        oid: storages::new_id(cx).await?,
        name,
        ty,
        ..Sequence::of_ids()
    })
}

/// Applies the options of `CREATE SEQUENCE` or `ALTER SEQUENCE`, and saves the result as a new generation.
async fn define(
    cx: &mut Context,
    mut sequence: Sequence,
    state: Option<SequenceState>,
    options: &[SequenceOption],
) -> Result<()> {
    if state.is_some() {
        cx.delete(sequence.state_key())?;
        sequence.generation = sequence.generation.wrapping_add(1);
    }
    let state = configure(&mut sequence, state, options)?;
    for option in options {
        if let SequenceOption::OwnedBy(owner) = option {
            set_owner(cx, &mut sequence, owner.as_ref()).await?;
        }
    }
    cx.put(sequence.state_key(), state.encode())?;
    save(cx, &sequence).await
}

async fn set_owner(
    cx: &mut Context,
    sequence: &mut Sequence,
    owner: Option<&(QualifiedName, Name)>,
) -> Result<()> {
    if let Some((table, _)) = identity_of(cx.catalog(), sequence) {
        let (name, table) = (&sequence.name, &table.name);
        let text = "cannot change ownership of identity sequence";
        let detail = format!("Sequence \"{name}\" is linked to table \"{table}\".");
        return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text).detail(detail));
    }
    sequence.owner = None;
    if let Some((table, column)) = owner {
        let table = names::lock_table(cx, table, Mode::AccessShare).await?;
        sequence.owner = Some((table.oid, table.find_column(&column.text)?));
    }
    Ok(())
}

fn refuse_name(options: &[SequenceOption]) -> Result<()> {
    if options.iter().any(|o| matches!(o, SequenceOption::Name(_))) {
        let text = "invalid sequence option SEQUENCE NAME";
        return Err(Error::new(code::SYNTAX_ERROR, text));
    }
    Ok(())
}

pub(super) async fn create(cx: &mut Context, create: &ast::Sequence) -> Result<()> {
    names::check(cx, &create.name)?;
    refuse_name(&create.options)?;
    let name = &create.name.name;
    if !names::reserve(cx, None, name, create.is_conditional).await? {
        return Ok(());
    }
    let sequence = new_sequence(cx, name.clone(), Type::INT8).await?;
    define(cx, sequence, None, &create.options).await
}

/// Creates the sequence of a serial or identity column, and makes it the column's default.
pub(super) async fn create_for_column(
    cx: &mut Context,
    table: &mut Table,
    position: usize,
    options: &[SequenceOption],
) -> Result<()> {
    let mut chosen = None;
    for option in options {
        match option {
            SequenceOption::Name(name) => chosen = Some(name),
            SequenceOption::As(_) | SequenceOption::OwnedBy(_) => return Err(options::redundant()),
            _ => {}
        }
    }
    let column = &table.columns[position];
    let name = match chosen {
        Some(name) => {
            names::check(cx, name)?;
            names::reserve(cx, Some(table), &name.name, false).await?;
            name.name.clone()
        }
        None => names::generate(cx, table, &column.name, "seq").await?,
    };
    let mut sequence = new_sequence(cx, name, column.ty).await?;
    sequence.owner = Some((table.oid, position));
    let column = &mut table.columns[position];
    column.default = Some(expressions::next_value(&sequence.name)?);
    column.is_not_null = true;
    Box::pin(define(cx, sequence, None, options)).await
}

pub(super) async fn alter(cx: &mut Context, alter: &ast::Sequence) -> Result<()> {
    let found = names::lock_existing(
        cx,
        &alter.name,
        Mode::ShareRowExclusive,
        alter.is_conditional,
    );
    if found.await?.is_none() {
        return Ok(());
    }
    let oid = cx.catalog().sequence(None, &alter.name.name)?.oid;
    alter_by_oid(cx, oid, &alter.options).await
}

pub(super) async fn alter_by_oid(
    cx: &mut Context,
    oid: u32,
    options: &[SequenceOption],
) -> Result<()> {
    refuse_name(options)?;
    names::lock_oid(cx, oid, Mode::ShareRowExclusive).await?;
    let sequence = cx.catalog().sequence_by_oid(oid).cloned();
    let sequence = sequence.ok_or_else(|| cx.restart())?;
    // Reading the state uses up a number, which a rollback would show as a gap.
    let state = if options
        .iter()
        .any(|o| matches!(o, SequenceOption::Restart(_)))
    {
        let (last, is_called) = (sequence.start, false);
        SequenceState { last, is_called }
    } else {
        cx.sequence_state(&sequence).await?
    };
    Box::pin(define(cx, Sequence::clone(&sequence), Some(state), options)).await
}

/// The oid of an identity column's sequence.
pub(super) fn of_identity(catalog: &Catalog, column: &Column) -> Result<u32> {
    let mut names = (column.default.iter()).flat_map(|e| expressions::sequences(&e.ast));
    let name = names.next();
    let name = name.ok_or_else(|| Error::corrupt("an identity column has no sequence"))?;
    Ok(catalog.sequence(None, &name.name)?.oid)
}

/// The table and the position of the identity column that a sequence serves.
pub(super) fn identity_of<'a>(
    catalog: &'a Catalog,
    sequence: &Sequence,
) -> Option<(&'a Arc<Table>, usize)> {
    let (table, position) = sequence.owner?;
    let table = catalog.table_by_oid(table)?;
    let column = (table.columns.get(position)).filter(|column| column.identity.is_some())?;
    (of_identity(catalog, column) == Ok(sequence.oid)).then_some((table, position))
}

/// Locks the sequences that the columns of a locked table own, and returns their oids.
pub(super) async fn lock_owned(cx: &mut Context, table: &Table) -> Result<Vec<u32>> {
    let owned = |catalog: &Catalog| -> Vec<u32> {
        let all = catalog.sequences();
        let owned = all.filter(|s| s.owner.is_some_and(|(owner, _)| owner == table.oid));
        owned.map(|sequence| sequence.oid).collect()
    };
    for oid in owned(cx.catalog()) {
        names::lock_oid(cx, oid, Mode::AccessExclusive).await?;
    }
    Ok(owned(cx.catalog()))
}

fn uses(expression: &Expression, sequence: &str) -> bool {
    let names = expressions::sequences(&expression.ast);
    names.iter().any(|name| name.name == sequence)
}

/// Locks the tables whose expressions name a locked sequence, and returns them.
pub(super) async fn lock_users(cx: &mut Context, sequence: &str) -> Result<Vec<Table>> {
    let users = |catalog: &Catalog| {
        // The other expressions are immutable, so they name no sequence.
        let users = catalog.tables().filter(|table| {
            let defaults = table.columns.iter().flat_map(|column| &column.default);
            let checks = table.checks.iter().map(|check| &check.expression);
            defaults.chain(checks).any(|e| uses(e, sequence))
        });
        users.map(|table| Table::clone(table)).collect::<Vec<_>>()
    };
    for table in users(cx.catalog()) {
        names::lock_oid(cx, table.oid, Mode::AccessExclusive).await?;
    }
    Ok(users(cx.catalog()))
}

/// Drops a sequence, which goes with `subject`. `CASCADE` also drops the defaults and checks that name it.
pub(super) async fn remove(
    cx: &mut Context,
    oid: u32,
    subject: &str,
    is_cascade: bool,
) -> Result<()> {
    names::lock_oid(cx, oid, Mode::AccessExclusive).await?;
    let Some(sequence) = cx.catalog().sequence_by_oid(oid).cloned() else {
        return Ok(());
    };
    let (name, mut dependents) = (&sequence.name, Vec::new());
    let mut users = lock_users(cx, name).await?;
    for table in &mut users {
        for position in 0..table.columns.len() {
            let default = table.columns[position].default.take_if(|e| uses(e, name));
            if default.is_some() {
                dependents.push(format!(
                    "default value for {}",
                    alter::describe(table, position)
                ));
            }
        }
        let quoted = quote_identifier(&table.name);
        let checks = table.checks.extract_if(.., |c| uses(&c.expression, name));
        dependents.extend(checks.map(|c| format!("constraint {} on table {quoted}", c.name)));
    }
    let base = format!("sequence {}", quote_identifier(name));
    cascade(cx, subject, &base, &dependents, is_cascade)?;
    for table in &users {
        storages::save(cx, table).await?;
    }
    cx.delete(sequence.state_key())?;
    cx.delete(keys::descriptor(oid))?;
    cx.reload_catalog().await
}
