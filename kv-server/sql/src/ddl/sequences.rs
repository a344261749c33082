//! The definition of sequences, on their own and behind serial and identity columns.
//!
//! A change starts a new generation, whose state the transaction writes. Until the commit `nextval`
//! counts there, and a rollback returns to the old generation.

use std::mem::discriminant;
use std::sync::Arc;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, Name, ObjectKind, QualifiedName, SequenceOption};

use flotilla_sql_types::{Error, Result, Type, code};

use super::{expressions, names, options, storages};
use crate::schema::{Catalog, Column, Object, Sequence, SequenceState, Space, Table, wrong_kind};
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
    catalog: &Catalog,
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
            SequenceOption::As(ref name) => sequence.ty = catalog.named_type(name)?.0,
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
            SequenceOption::Cache(size) => sequence.cache = size,
            SequenceOption::OwnedBy(_) | SequenceOption::Name(_) => {}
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

async fn new_sequence(cx: &mut Context, schema: u32, name: String, ty: Type) -> Result<Sequence> {
    Ok(Sequence {
        oid: storages::new_id(cx, schema).await?,
        schema,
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
    let state = configure(cx.catalog(), &mut sequence, state, options)?;
    for option in options {
        if let SequenceOption::OwnedBy(owner) = option {
            set_owner(cx, &mut sequence, owner.as_ref()).await?;
        }
    }
    cx.put(sequence.state_key(), state.encode())?;
    storages::write(cx, Object::Sequence(Arc::new(sequence))).await
}

async fn set_owner(
    cx: &mut Context,
    sequence: &mut Sequence,
    owner: Option<&(QualifiedName, Name)>,
) -> Result<()> {
    if let Some(table) = sequence
        .owner
        .filter(|_| sequence.is_identity)
        .and_then(|owner| cx.catalog().table_by_oid(owner.0))
    {
        let (name, table) = (&sequence.name, &table.name);
        let text = "cannot change ownership of identity sequence";
        let detail = format!("Sequence \"{name}\" is linked to table \"{table}\".");
        return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text).detail(detail));
    }
    sequence.owner = None;
    if let Some((table, column)) = owner {
        let table = names::lock_table(cx, table, Mode::AccessShare).await?;
        let catalog = cx.catalog();
        if catalog.roles.is_native(catalog.actor.oid)
            && catalog.object(sequence.oid).is_some()
            && catalog.owner_of(sequence.oid) != catalog.owner_of(table.oid)
        {
            return Err(Error::new(
                code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "sequence must have same owner as table it is linked to",
            ));
        }
        if table.schema != sequence.schema {
            return Err(Error::new(
                code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "sequence must be in same schema as table it is linked to",
            ));
        }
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
    let schema = names::creation_schema(cx, &create.name)?;
    refuse_name(&create.options)?;
    let name = &create.name.name;
    if !names::reserve(
        cx,
        (Space::Relations, schema),
        None,
        name,
        create.is_conditional,
    )
    .await?
    {
        return Ok(());
    }
    let sequence = new_sequence(cx, schema, name.clone(), Type::INT8).await?;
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
            names::reserve_beside(cx, table, &name.name, false).await?;
            name.name.clone()
        }
        None => names::generate(cx, table, &column.name, "seq").await?,
    };
    let mut sequence = new_sequence(cx, table.schema, name, column.ty).await?;
    sequence.is_identity = column.identity.is_some();
    sequence.owner = Some((table.oid, position));
    let column = &mut table.columns[position];
    column.default = Some(expressions::next_value(sequence.oid)?);
    column.is_not_null = true;
    Box::pin(define(cx, sequence, None, options)).await
}

pub(super) async fn alter(cx: &mut Context, alter: &ast::Sequence) -> Result<()> {
    let found = names::lock_existing(
        cx,
        ObjectKind::Sequence,
        &alter.name,
        Mode::ShareRowExclusive,
        alter.is_conditional,
    );
    match found.await?.map(|found| found.object) {
        None => Ok(()),
        Some(Object::Sequence(sequence)) => alter_by_oid(cx, sequence.oid, &alter.options).await,
        Some(_) => Err(wrong_kind(&alter.name.name, "a sequence")),
    }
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
    let state = cx.sequence_state(&sequence).await?;
    Box::pin(define(cx, Sequence::clone(&sequence), Some(state), options)).await
}

/// The oid of an identity column's sequence.
pub(super) fn of_identity(column: &Column) -> Result<u32> {
    let oid = column
        .default
        .as_ref()
        .and_then(|default| default.uses.first());
    oid.copied()
        .ok_or_else(|| Error::corrupt("an identity column has no sequence"))
}
