//! Fires triggers.
//!
//! `BEFORE` and `INSTEAD OF` triggers run at once. An `AFTER` trigger becomes an *event*, which waits for the end of the statement or of the
//! transaction in a queue that can spill. At the end of a statement the foreign keys act first, and the events of their cascades follow
//! the statement's own.

use std::sync::Arc;

use flotilla_sql_syntax::ast::Truncate;
use flotilla_sql_syntax::routine::fires::{
    AFTER, BEFORE, DELETE, INSERT, INSTEAD, ROW, TRUNCATE, UPDATE,
};
use flotilla_sql_types::composite::record;
use flotilla_sql_types::{Error, Result, Value, code};

use super::{Row, constraints, search_trigger};
use crate::ddl;
use crate::query::stored::TableRules;
use crate::schema::keys::FIRST_OID;
use crate::schema::routine::SUPPRESS_REDUNDANT_UPDATES;
use crate::schema::{Kind, Table};
use crate::txn::{Changed, Context, Firing, Purpose, RoutineCall};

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

fn changed(cx: &mut Context, table: u32, event: u8) -> Option<&mut Changed> {
    cx.routines
        .due
        .as_mut()?
        .changed
        .iter_mut()
        .find(|it| (it.table, it.event) == (table, event))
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
        if !is_needed || changed(cx, table.oid, event).is_some() {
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
        let Some(changed) = changed(cx, rules.table.oid, event & events) else {
            continue;
        };
        changed.round += 1;
        let round = Value::Int(changed.round);
        for trigger in enabled(rules, AFTER, event, cx) {
            if applies(rules, trigger, [None, None], cx).await? {
                Event {
                    table: rules.table.clone(),
                    trigger,
                    event,
                    data: [round.clone(), Value::Null],
                }
                .queue(cx)?;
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

/// Adds a written row to the transition tables, and queues the triggers `AFTER ROW`.
pub(super) async fn after_row(
    rules: &TableRules,
    rows: Versions<'_>,
    cx: &mut Context,
) -> Result<()> {
    let (table, event) = (&rules.table, event_of(rows));
    for (age, row) in rows.into_iter().enumerate() {
        if let (Some(row), Some(due)) = (row, &mut cx.routines.due)
            && table
                .triggers
                .iter()
                .any(|it| it.kind & event != 0 && [&it.old_table, &it.new_table][age].is_some())
            && let Some(changed) = due
                .changed
                .iter_mut()
                .find(|it| (it.table, it.event) == (table.oid, event))
        {
            changed.transitions[age].push_row(&live(table, row), &cx.spill)?;
        }
    }
    for trigger in enabled(rules, AFTER | ROW, event, cx) {
        if applies(rules, trigger, rows, cx).await? {
            let data = rows
                .map(|row| row.map_or(Value::Null, |row| Value::Array(live(table, row).into())));
            Event {
                table: table.clone(),
                trigger,
                event,
                data,
            }
            .queue(cx)?;
        }
    }
    Ok(())
}

pub(super) fn already_modified(is_update: bool) -> Error {
    let verb = if is_update { "updated" } else { "deleted" };
    Error::new(code::TRIGGERED_DATA_CHANGE_VIOLATION, format!("tuple to be {verb} was already modified by an operation triggered by the current command"))
        .hint("Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.")
}

struct Event {
    table: Arc<Table>,
    trigger: usize,
    event: u8,
    /// The old and the new row as arrays. For a statement's trigger, the first is its [`Changed::round`].
    data: [Value; 2],
}

impl Event {
    fn queue(self, cx: &mut Context) -> Result<()> {
        let (trigger, [old, new]) = (&self.table.triggers[self.trigger], self.data);
        let row = [
            Value::Int(trigger.oid.into()),
            Value::Int(self.event.into()),
            old,
            new,
        ];
        if !cx.is_deferred(trigger.oid, trigger.constraint.unwrap_or_default()) {
            return cx
                .routines
                .due
                .get_or_insert_default()
                .events
                .push_row(&row, &cx.spill);
        }
        cx.check_unrestricted("fire deferred trigger")?;
        let mut deferred = cx.deferred_triggers().take().unwrap_or_default();
        if !deferred.tables.contains(&self.table.oid) {
            deferred.tables.push(self.table.oid);
        }
        let pushed = deferred.events.push_row(&row, &cx.spill);
        *cx.deferred_triggers() = Some(deferred);
        pushed
    }

    /// `None` if the transaction has dropped the trigger.
    fn read(row: Row, cx: &Context) -> Option<Self> {
        let [oid, event, old, new] = <[Value; 4]>::try_from(row).ok()?;
        let oid = oid.as_int()? as u32;
        let table = cx.catalog().owner(oid)?.clone();
        Some(Self {
            trigger: table.triggers.iter().position(|it| it.oid == oid)?,
            table,
            event: event.as_int()? as u8,
            data: [old, new],
        })
    }

    async fn fire(self, cx: &mut Context) -> Result<()> {
        let mut firing = firing(&self.table, self.trigger, self.event);
        if let Some(changed) = changed(cx, self.table.oid, self.event) {
            if self.data[0]
                .as_int()
                .is_some_and(|round| round != changed.round)
            {
                return Ok(());
            }
            firing.transitions = changed.transitions.clone();
        }
        // A deferred trigger has no statement whose view it could use.
        cx.routines.is_view_stale = self.table.triggers[self.trigger].constraint.is_some();
        let fired = fire(
            firing,
            self.data.map(|row| row.as_array().map(<[Value]>::to_vec)),
            cx,
        )
        .await;
        cx.routines.is_view_stale = false;
        fired.map(drop)
    }
}

async fn fire_due(cx: &mut Context) -> Result<()> {
    let due = cx.routines.due.get_or_insert_default();
    cx.routines.busy.extend(
        due.changed
            .iter()
            .map(|it| it.table)
            .chain(due.tables.drain(..)),
    );
    if due.includes_deferred
        && let Some(mut deferred) = cx.deferred_triggers().take()
    {
        cx.routines.busy.append(&mut deferred.tables);
        while let Some(row) = deferred.events.pop_row()? {
            cx.checkpoint().await?;
            Event::read(row, cx).map_or(Ok(()), |event| event.queue(cx))?;
        }
    }
    while let Some(row) = cx.routines.due.get_or_insert_default().events.pop_row()? {
        cx.checkpoint().await?;
        if let Some(event) = Event::read(row, cx) {
            event.fire(cx).await?;
        }
    }
    Ok(())
}

/// Ends a statement: runs the checks, the actions and the triggers that are due.
pub(crate) async fn enforce(cx: &mut Context) -> Result<()> {
    constraints::enforce(cx).await?;
    if cx.routines.due.is_none() {
        return Ok(());
    }
    let busy = cx.routines.busy.len();
    let fired = Box::pin(fire_due(cx)).await;
    cx.routines.busy.truncate(busy);
    cx.routines.due = None;
    fired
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
