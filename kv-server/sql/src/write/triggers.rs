//! Fires triggers.
//!
//! `BEFORE` and `INSTEAD OF` triggers run at once. An `AFTER` trigger becomes an event, which waits for the end of the statement or of the
//! transaction. [`super::events`] fires it.

use std::sync::Arc;

use flotilla_sql_syntax::ast::Truncate;
use flotilla_sql_syntax::ast::routine::fires::{
    AFTER, BEFORE, DELETE, INSERT, INSTEAD, ROW, TRUNCATE, UPDATE,
};
use flotilla_sql_types::composite::record;
use flotilla_sql_types::{Error, Result, Value, code};

use super::{Row, search_trigger};
use crate::ddl;
use crate::query::stored::TableRules;
use crate::schema::keys::FIRST_OID;
use crate::schema::routine::SUPPRESS_REDUNDANT_UPDATES;
use crate::schema::{Kind, Table};
use crate::txn::{Cause, Changed, Context, Event, Firing, Purpose, RoutineCall};

/// The old and the new version of a row, by the positions of the table's columns.
type Versions<'a> = [Option<&'a [Value]>; 2];

fn event_of(rows: Versions<'_>) -> u8 {
    match rows {
        [None, _] => INSERT,
        [_, None] => DELETE,
        _ => UPDATE,
    }
}

fn live(table: &Table, row: &[Value]) -> Row {
    table
        .live_columns()
        .map(|(at, _)| row[at].clone())
        .collect()
}

/// The positions of the enabled triggers for a moment and an event.
fn enabled(
    rules: &TableRules,
    moment: u8,
    event: u8,
    cx: &Context,
) -> impl Iterator<Item = usize> + use<> {
    let own_state = if cx.settings().is_replica { b'R' } else { b'O' };
    let all = rules.table.triggers.iter().enumerate().filter(|(_, it)| {
        it.is_for(moment, event)
            && [own_state, b'A'].contains(&it.state)
            && (event != UPDATE
                || it.columns.is_empty()
                || it.columns.iter().any(|at| rules.assigns(*at)))
    });
    all.map(|it| it.0).collect::<Vec<_>>().into_iter()
}

/// Evaluates `WHEN`.
async fn applies(
    rules: &TableRules,
    trigger: usize,
    rows: Versions<'_>,
    cx: &mut Context,
) -> Result<bool> {
    let Some(condition) = &rules.trigger_conditions[trigger] else {
        return Ok(true);
    };
    let width = rules.table.columns.len();
    let mut both = Vec::with_capacity(2 * (width + 1));
    for (row, count) in rows.into_iter().zip(1..) {
        both.extend_from_slice(row.map_or(&[], |row| &row[..width]));
        both.resize(count * (width + 1), Value::Null);
    }
    condition.is_true(&both, cx).await
}

/// Calls a user's trigger function with the live columns of `OLD` and `NEW`.
async fn fire(firing: Firing, rows: [Option<Row>; 2], cx: &mut Context) -> Result<Value> {
    let (catalog, trigger) = (cx.catalog(), &firing.table.triggers[firing.trigger]);
    let Some(found) = catalog.routine(trigger.function) else {
        return Err(misplaced(&trigger.name));
    };
    let (call, fields) = (
        Arc::new(RoutineCall::new(found, &Ok)?),
        catalog.fields_of(&firing.table),
    );
    let arguments =
        rows.map(|row| row.map_or(Value::Null, |row| record(fields.shape.clone(), row)));
    Ok(cx
        .invoke(&call, arguments.into(), Purpose::Trigger(firing))
        .await?
        .value)
}

fn misplaced(trigger: &str) -> Error {
    Error::new(
        "39P01",
        format!("the built-in function of trigger \"{trigger}\" cannot be fired for this event"),
    )
}

fn firing(table: &Arc<Table>, trigger: usize, event: u8) -> Firing {
    Firing {
        table: table.clone(),
        trigger,
        event,
        transitions: Default::default(),
    }
}

/// The position of the [`Changed`] to which further changes of a kind are added.
fn open_changes(cx: &Context, table: u32, event: u8) -> Option<usize> {
    let all = &cx.routines.due.as_ref()?.changed;
    all.iter()
        .rposition(|it| (it.table, it.event) == (table, event))
        .filter(|at| !all[*at].is_closed)
}

fn changed(cx: &mut Context, at: Option<usize>) -> Option<&mut Changed> {
    cx.routines.due.as_mut()?.changed.get_mut(at?)
}

/// Whether a statement with this event would now fire triggers `BEFORE STATEMENT`.
pub(super) fn fires_before_statement(table: &Table, event: u8, cx: &Context) -> bool {
    table.triggers.iter().any(|it| it.is_for(BEFORE, event))
        && open_changes(cx, table.oid, event).is_none()
}

/// Fires the triggers `BEFORE STATEMENT` for a set of events, unless an earlier part of the statement has done so.
pub(crate) async fn before_statement(
    rules: &TableRules,
    events: u8,
    cx: &mut Context,
) -> Result<()> {
    let table = &rules.table;
    for event in [INSERT, UPDATE, DELETE, TRUNCATE] {
        let is_needed = table
            .triggers
            .iter()
            .any(|it| it.kind & event & events != 0 && !it.is_for(BEFORE | ROW, event));
        if !is_needed || open_changes(cx, table.oid, event).is_some() {
            continue;
        }
        cx.routines
            .due
            .get_or_insert_default()
            .changed
            .push(Changed {
                table: table.oid,
                event,
                transitions: Default::default(),
                round: 0,
                is_closed: false,
            });
        for trigger in enabled(rules, BEFORE, event, cx) {
            if applies(rules, trigger, [None, None], cx).await? {
                fire(firing(table, trigger, event), [None, None], cx).await?;
            }
        }
    }
    Ok(())
}

/// Queues the triggers `AFTER STATEMENT`.
pub(crate) async fn after_statement(
    rules: &TableRules,
    events: u8,
    cx: &mut Context,
) -> Result<()> {
    for event in [DELETE, UPDATE, INSERT, TRUNCATE] {
        let Some(changed) = changed(cx, open_changes(cx, rules.table.oid, event & events)) else {
            continue;
        };
        changed.round += 1;
        let round = Value::Int(changed.round);
        for trigger in enabled(rules, AFTER, event, cx) {
            if applies(rules, trigger, [None, None], cx).await? {
                queue(
                    &rules.table,
                    trigger,
                    event,
                    [round.clone(), Value::Null],
                    cx,
                )?;
            }
        }
    }
    Ok(())
}

/// Fires the triggers `BEFORE ROW` or `INSTEAD OF`, which may change the new row. Returns false if one skips the row.
pub(super) async fn before_row(
    rules: &TableRules,
    old: Option<&[Value]>,
    new: &mut Option<Row>,
    cx: &mut Context,
) -> Result<bool> {
    let (table, event) = (&rules.table, event_of([old, new.as_deref()]));
    for (value, _) in new
        .iter_mut()
        .flatten()
        .zip(&table.columns)
        .filter(|it| it.1.generated.is_some())
    {
        *value = Value::Null;
    }
    for at in enabled(
        rules,
        ROW | if table.kind == Kind::View {
            INSTEAD
        } else {
            BEFORE
        },
        event,
        cx,
    ) {
        if !applies(rules, at, [old, new.as_deref()], cx).await? {
            continue;
        }
        match (table.triggers[at].function, old, new.as_deref_mut()) {
            (SUPPRESS_REDUNDANT_UPDATES, Some(old), Some(new)) => {
                if table
                    .live_columns()
                    .all(|(at, column)| column.is_identical(&old[at], &new[at]))
                {
                    return Ok(false);
                }
            }
            (function @ ..FIRST_OID, _, Some(new)) if function != SUPPRESS_REDUNDANT_UPDATES => {
                let arguments = &table.triggers[at].arguments;
                if event == INSERT
                    || arguments
                        .iter()
                        .skip(2)
                        .any(|name| table.position(name).is_none_or(|at| rules.assigns(at)))
                {
                    cx.cancel.pause_if_long().await?;
                    search_trigger::fire(function, table, arguments, new, cx)?;
                }
            }
            (_, _, mut new) => {
                let rows = [old, new.as_deref()].map(|row| row.map(|row| live(table, row)));
                let Value::Record(returned) = fire(firing(table, at, event), rows, cx).await?
                else {
                    return Ok(false);
                };
                if let Some(new) = &mut new {
                    table
                        .live_columns()
                        .zip(Arc::unwrap_or_clone(returned).values)
                        .for_each(|((at, _), value)| new[at] = value);
                }
            }
        }
    }
    Ok(true)
}

/// Adds a written row to the transition tables, and queues the triggers `AFTER ROW`. It queues and removes the checks that precede them.
pub(super) async fn after_row(
    rules: &TableRules,
    rows: Versions<'_>,
    checks: &mut &[Event],
    cx: &mut Context,
) -> Result<()> {
    let (table, event) = (&rules.table, event_of(rows));
    for (age, row) in rows.into_iter().enumerate() {
        if let Some(row) = row
            && table
                .triggers
                .iter()
                .any(|it| it.kind & event != 0 && [&it.old_table, &it.new_table][age].is_some())
            && let Some(at) = open_changes(cx, table.oid, event)
            && let Some(due) = &mut cx.routines.due
        {
            due.changed[at].transitions[age].push_row(&live(table, row), &cx.spill)?;
        }
    }
    for trigger in enabled(rules, AFTER | ROW, event, cx) {
        while let [check, rest @ ..] = *checks
            && name_of(check) < table.triggers[trigger].name.as_str()
        {
            cx.queue_event(check)?;
            *checks = rest;
        }
        if applies(rules, trigger, rows, cx).await? {
            let data = rows
                .map(|row| row.map_or(Value::Null, |row| Value::Array(live(table, row).into())));
            queue(table, trigger, event, data, cx)?;
        }
    }
    Ok(())
}

/// The start of the name of PostgreSQL's trigger for a check. The triggers of a row fire in the order of their names.
fn name_of(check: &Event) -> &'static str {
    match check.cause {
        Cause::Written => "RI_ConstraintTrigger_c_",
        Cause::Indexed => "Unique_ConstraintTrigger_",
        _ => "RI_ConstraintTrigger_a_",
    }
}

pub(super) fn already_modified(is_update: bool) -> Error {
    let verb = if is_update { "updated" } else { "deleted" };
    Error::new(code::TRIGGERED_DATA_CHANGE_VIOLATION, format!("tuple to be {verb} was already modified by an operation triggered by the current command"))
        .hint("Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.")
}

/// The values of a trigger's event are the kind of change, the position of its [`Changed`], and `data`. That has the old and the new row as
/// arrays. For a statement's trigger, the first is its [`Changed::round`].
fn queue(
    table: &Table,
    trigger: usize,
    event: u8,
    [old, new]: [Value; 2],
    cx: &mut Context,
) -> Result<()> {
    let trigger = &table.triggers[trigger];
    // A constraint trigger has no transition tables, and may outlive the statement.
    let changes = open_changes(cx, table.oid, event).filter(|_| trigger.constraint.is_none());
    let changes = changes.map_or(Value::Null, |at| Value::Int(at as i64));
    cx.queue_event(&Event {
        oid: trigger.oid,
        table: table.oid,
        cause: Cause::Trigger,
        timing: trigger.constraint.unwrap_or_default(),
        version: 0,
        values: vec![Value::Int(event.into()), changes, old, new],
    })
}

/// Whether it is the event of a statement's trigger that a cascade has queued again.
pub(super) fn is_cancelled(event: &Event, cx: &Context) -> bool {
    match (event.cause, &event.values[..], &cx.routines.due) {
        (Cause::Trigger, [_, Value::Int(at), Value::Int(round), _], Some(due)) => {
            due.changed[*at as usize].round != *round
        }
        _ => false,
    }
}

/// Fires an `AFTER` trigger, unless the transaction has dropped it.
pub(super) async fn fire_event(event: Event, cx: &mut Context) -> Result<()> {
    let table = cx
        .catalog()
        .owner(event.oid)
        .filter(|_| !is_cancelled(&event, cx));
    let found = table.and_then(|table| {
        let at = table.triggers.iter().position(|it| it.oid == event.oid)?;
        Some((table.clone(), at))
    });
    let (Some((table, at)), Ok([Value::Int(kind), changes, old, new])) =
        (found, <[Value; 4]>::try_from(event.values))
    else {
        return Ok(());
    };
    let (trigger, mut firing) = (&table.triggers[at], firing(&table, at, kind as u8));
    if (trigger.old_table.is_some() || trigger.new_table.is_some())
        && let Some(changed) = changed(cx, changes.as_int().map(|at| at as usize))
    {
        (firing.transitions, changed.is_closed) = (changed.transitions.clone(), true);
    }
    // A deferred trigger has no statement whose view it could use.
    cx.routines.is_view_stale = trigger.constraint.is_some();
    let rows = [old, new].map(|row| row.as_array().map(<[Value]>::to_vec));
    let fired = fire(firing, rows, cx).await;
    cx.routines.is_view_stale = false;
    fired.map(drop)
}

/// `TRUNCATE`, with its triggers.
pub(crate) async fn truncate(cx: &mut Context, statement: &Truncate) -> Result<()> {
    cx.check_writable("TRUNCATE TABLE")?;
    let (tables, mut all) = (ddl::lock_truncated(cx, statement).await?, Vec::new());
    for table in tables.iter().filter(|table| !table.triggers.is_empty()) {
        let rules = TableRules::new(cx.catalog(), table, &cx.types)?;
        before_statement(&rules, TRUNCATE, cx).await?;
        all.push(rules);
    }
    for table in &tables {
        ddl::truncate(cx, table.oid, statement.restarts_identity).await?;
    }
    for rules in &all {
        after_statement(rules, TRUNCATE, cx).await?;
    }
    Ok(())
}
