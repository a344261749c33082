//! The queue of *events*: the checks and actions of constraints, and the `AFTER` triggers.
//!
//! As in PostgreSQL they share one queue, in the order of the rows that caused them. `write::events` fires them at the end of the statement,
//! and moves the deferred ones to a second queue for the commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_types::{Result, Value, budget};

use super::context::Context;
use super::spill::{Records, Spill, damaged, read_values, write_value};
use crate::schema::{Table, Timing};

/// The reason for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// A child got these values. Its key follows them.
    Written,
    /// A row got these values in a deferrable unique index.
    Indexed,
    /// The parent with these values was deleted.
    Deleted,
    /// The parent with these values got others, which follow.
    Updated,
    /// A user's trigger fires.
    Trigger,
}

pub(crate) struct Event {
    /// The oid of the constraint or the trigger, and that of the table whose change caused the event.
    pub(crate) oid: u32,
    pub(crate) table: u32,
    pub(crate) cause: Cause,
    pub(crate) timing: Timing,
    /// For [`Cause::Written`], the [version](Context::write_version) of the row.
    pub(crate) version: u64,
    pub(crate) values: Vec<Value>,
}

impl Event {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.oid.to_le_bytes());
        out.extend(self.table.to_le_bytes());
        out.extend([self.cause as u8, self.timing as u8]);
        out.extend(self.version.to_le_bytes());
        self.values.iter().for_each(|value| write_value(value, out));
    }

    /// Returns the event without its values, and their bytes.
    fn read_header(record: &[u8]) -> Option<(Self, &[u8])> {
        use Cause::{Deleted, Indexed, Trigger, Updated, Written};
        use Timing::{InitiallyDeferred, InitiallyImmediate, NotDeferrable};
        let (oid, rest) = record.split_first_chunk()?;
        let (table, rest) = rest.split_first_chunk()?;
        let (&[cause, timing], rest) = rest.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        let event = Self {
            oid: u32::from_le_bytes(*oid),
            table: u32::from_le_bytes(*table),
            cause: *[Written, Indexed, Deleted, Updated, Trigger].get(usize::from(cause))?,
            timing: *[NotDeferrable, InitiallyImmediate, InitiallyDeferred]
                .get(usize::from(timing))?,
            version: u64::from_le_bytes(*version),
            values: Vec::new(),
        };
        Some((event, rest))
    }
}

/// Events in the order in which they fire. A copy shares them, so each savepoint keeps one.
#[derive(Clone, Default)]
pub(crate) struct Events {
    pub(crate) records: Records,
    /// Each table and cause that occurs.
    pub(crate) sources: Vec<(u32, Cause)>,
    /// Whether some of them may have to wait for the commit.
    pub(crate) has_deferrable: bool,
    /// The constraints against which all rows must be checked first.
    pub(crate) validations: Vec<u32>,
}

impl Events {
    pub(crate) fn push(&mut self, event: &Event, spill: &Spill) -> Result<()> {
        self.note(event);
        budget::reserve(event.values.iter().map(Value::memory_size).sum())?;
        self.records.push(&|out| event.write(out), spill)
    }

    fn note(&mut self, event: &Event) {
        self.has_deferrable |= event.timing.is_deferrable();
        if !self.sources.contains(&(event.table, event.cause)) {
            self.sources.push((event.table, event.cause));
        }
    }

    pub(crate) fn pop(&mut self) -> Result<Option<Event>> {
        let mut popped = None;
        self.records.pop(&mut |record| {
            let (event, values) = Event::read_header(record).ok_or_else(damaged)?;
            let values = read_values(values)?;
            popped = Some(Event { values, ..event });
            Ok(())
        })?;
        Ok(popped)
    }

    /// Whether a parent has lost its key.
    pub(crate) fn has_lost_parent(&self) -> bool {
        let is_lost = |it: &(u32, Cause)| matches!(it.1, Cause::Deleted | Cause::Updated);
        self.sources.iter().any(is_lost)
    }
}

#[derive(Clone, Default)]
pub(super) struct Queue {
    due: Events,
    deferred: Events,
    /// Whether `SET CONSTRAINTS` may have made deferred events due.
    has_new_modes: bool,
    /// Whether `SET CONSTRAINTS` has deferred a constraint, by its oid; 0 stands for all.
    modes: Option<Arc<BTreeMap<u32, bool>>>,
}

impl Queue {
    /// The memory that a copy does not share.
    pub(super) fn copied_bytes(&self) -> usize {
        let modes = self.modes.as_ref().map_or(0, |modes| modes.len());
        (self.due.sources.len() + self.deferred.sources.len() + modes) * size_of::<u64>()
    }

    fn is_deferred(&self, event: &Event) -> bool {
        let modes = self.modes.as_ref();
        let mode = modes.and_then(|modes| modes.get(&event.oid).or(modes.get(&0)));
        event.timing.is_deferrable()
            && mode
                .copied()
                .unwrap_or(event.timing == Timing::InitiallyDeferred)
    }
}

impl Context {
    /// Whether writes to a table cause the checks and actions of a constraint. In PostgreSQL these are triggers, which can be suspended.
    pub(crate) fn fires(&self, table: &Table, constraint: u32) -> bool {
        !self.settings().is_replica && !table.is_disabled(constraint)
    }

    pub(crate) fn queue_event(&mut self, event: &Event) -> Result<()> {
        if event.cause == Cause::Trigger && self.txn.state.constraints.is_deferred(event) {
            self.check_unrestricted("fire deferred trigger")?;
        }
        self.txn.state.constraints.due.push(event, &self.spill)
    }

    /// Queues a check of all rows, for the end of the statement.
    pub(crate) fn queue_validation(&mut self, constraint: u32) {
        self.due_events().validations.push(constraint);
    }

    /// Those that the statement has queued, and that have not begun to fire.
    pub(crate) fn due_events(&mut self) -> &mut Events {
        &mut self.txn.state.constraints.due
    }

    pub(crate) fn has_due_checks(&self) -> bool {
        let queue = &self.txn.state.constraints;
        !queue.due.records.is_empty()
            || !queue.due.validations.is_empty()
            || queue.has_new_modes
            || self.routines.due.is_some()
    }

    pub(crate) fn has_deferred_work(&self) -> bool {
        !self.txn.state.constraints.deferred.records.is_empty()
    }

    /// Makes the deferred events due. What they defer in turn waits for the next call.
    pub(crate) fn end_deferral(&mut self) {
        let queue = &mut self.txn.state.constraints;
        queue.due = std::mem::take(&mut queue.deferred);
        queue.due.has_deferrable = false;
    }

    /// Takes the events that fire now, and defers the others.
    pub(crate) async fn take_round(&mut self) -> Result<Events> {
        let queue = &mut self.txn.state.constraints;
        let (due, mut earlier) = (std::mem::take(&mut queue.due), Events::default());
        if std::mem::take(&mut queue.has_new_modes) {
            earlier = std::mem::take(&mut queue.deferred);
        } else if !due.has_deferrable {
            return Ok(due);
        }
        let (mut round, mut count) = (Events::default(), 0_usize);
        for mut records in [earlier.records, due.records] {
            while !records.is_empty() {
                let (queue, spill) = (&mut self.txn.state.constraints, &self.spill);
                records.pop(&mut |record| {
                    let (event, _) = Event::read_header(record).ok_or_else(damaged)?;
                    let events = match queue.is_deferred(&event) {
                        true => &mut queue.deferred,
                        false => &mut round,
                    };
                    events.note(&event);
                    events.records.push(&|out| out.extend(record), spill)
                })?;
                count += 1;
                if count.is_multiple_of(1024) {
                    self.checkpoint().await?;
                }
            }
        }
        Ok(round)
    }

    /// The causes of the deferred events that changes of a table have queued.
    pub(crate) fn deferred_causes(&self, table: u32) -> impl Iterator<Item = Cause> {
        let sources = &self.txn.state.constraints.deferred.sources;
        sources
            .iter()
            .filter(move |it| it.0 == table)
            .map(|it| it.1)
    }

    /// `SET CONSTRAINTS`, for all if there are no oids. The events that are no longer deferred fire at the end of the statement.
    pub(crate) fn set_constraints(&mut self, oids: &[u32], is_deferred: bool) {
        let queue = &mut self.txn.state.constraints;
        let modes = Arc::make_mut(queue.modes.get_or_insert_default());
        if oids.is_empty() {
            *modes = [(0, is_deferred)].into();
        }
        modes.extend(oids.iter().map(|oid| (*oid, is_deferred)));
        queue.has_new_modes |= !is_deferred && !queue.deferred.records.is_empty();
    }
}
