//! The queue of checks of foreign keys and deferrable unique constraints. They run at the end of the statement, or at the commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_types::{Result, Value};

use super::context::Context;
use super::spill::Records;
use crate::schema::{Table, Timing};

/// The reason for a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// A row of the constraint's table got these values.
    Written,
    /// Any row of the constraint's table may violate it. There are no values.
    AllRows,
    /// The parent with these values was deleted.
    Deleted,
    /// The parent with these values got others, which follow.
    Updated,
}

#[derive(Clone)]
pub(crate) struct ConstraintCheck {
    /// The oid of the constraint.
    pub(crate) constraint: u32,
    pub(crate) cause: Cause,
    pub(crate) values: Vec<Value>,
}

/// The values of the checks with one constraint and cause.
pub(crate) type Group = ((u32, Cause), Records);

/// A copy shares the values, so each savepoint keeps one.
#[derive(Clone, Default)]
pub(super) struct Queue {
    immediate: Vec<Group>,
    deferred: Vec<Group>,
    /// Whether `SET CONSTRAINTS` has deferred a constraint, by its oid; 0 stands for all.
    modes: Option<Arc<BTreeMap<u32, bool>>>,
}

impl Queue {
    /// The memory that a copy does not share.
    pub(super) fn copied_bytes(&self) -> usize {
        let modes = self.modes.as_ref().map_or(0, |modes| modes.len());
        (self.immediate.len() + self.deferred.len()) * size_of::<Group>() + modes * size_of::<u64>()
    }
}

impl Context {
    /// Whether writes to a table cause the checks and actions of a constraint. In PostgreSQL these are triggers, which can be suspended.
    pub(crate) fn fires(&self, table: &Table, constraint: u32) -> bool {
        !self.settings().is_replica && !table.is_disabled(constraint)
    }

    pub(crate) fn is_deferred(&self, constraint: u32, timing: Timing) -> bool {
        let modes = self.txn.state.constraints.modes.as_ref();
        let mode = modes.and_then(|modes| modes.get(&constraint).or(modes.get(&0)));
        timing.is_deferrable() && mode.copied().unwrap_or(timing == Timing::InitiallyDeferred)
    }

    pub(crate) fn queue_check(&mut self, check: ConstraintCheck, timing: Timing) -> Result<()> {
        let is_deferred = self.is_deferred(check.constraint, timing);
        let queue = &mut self.txn.state.constraints;
        let groups = match is_deferred {
            true => &mut queue.deferred,
            false => &mut queue.immediate,
        };
        let name = (check.constraint, check.cause);
        let at = groups
            .iter()
            .rposition(|group| group.0 == name)
            .unwrap_or_else(|| {
                groups.push((name, Records::default()));
                groups.len() - 1
            });
        groups[at].1.push_row(&check.values, &self.spill)
    }

    /// Queues a check of all rows, for the end of the statement.
    pub(crate) fn queue_validation(&mut self, constraint: u32) {
        let group = ((constraint, Cause::AllRows), Records::default());
        self.txn.state.constraints.immediate.push(group);
    }

    pub(crate) fn has_due_checks(&self) -> bool {
        !self.txn.state.constraints.immediate.is_empty() || self.routines.due.is_some()
    }

    pub(super) fn replace_due_checks(&mut self, checks: Vec<Group>) -> Vec<Group> {
        std::mem::replace(&mut self.txn.state.constraints.immediate, checks)
    }

    pub(crate) fn has_deferred_work(&self) -> bool {
        !self.txn.state.constraints.deferred.is_empty()
            || self.txn.state.deferred_triggers.is_some()
    }

    /// Makes the deferred triggers due, or if there are none the deferred checks. What they defer in turn waits for the next call.
    pub(crate) fn end_deferral(&mut self) {
        let state = &mut self.txn.state;
        match state.deferred_triggers.take() {
            Some(deferred) => {
                let due = self.routines.due.get_or_insert_default();
                (due.events, due.tables) = (deferred.events, deferred.tables);
            }
            None => state
                .constraints
                .immediate
                .append(&mut state.constraints.deferred),
        }
    }

    pub(crate) fn take_due_checks(&mut self) -> Vec<Group> {
        std::mem::take(&mut self.txn.state.constraints.immediate)
    }

    pub(crate) fn deferred_checks(&self) -> impl Iterator<Item = (u32, Cause)> {
        self.txn
            .state
            .constraints
            .deferred
            .iter()
            .map(|group| group.0)
    }

    /// `SET CONSTRAINTS`, for all if there are no oids. The checks that are no longer deferred become due.
    pub(crate) fn set_constraints(&mut self, oids: &[u32], is_deferred: bool) {
        let queue = &mut self.txn.state.constraints;
        let modes = Arc::make_mut(queue.modes.get_or_insert_default());
        if oids.is_empty() {
            *modes = [(0, is_deferred)].into();
        }
        modes.extend(oids.iter().map(|oid| (*oid, is_deferred)));
        if !is_deferred {
            if self.txn.state.deferred_triggers.is_some() {
                self.routines.due.get_or_insert_default().includes_deferred = true;
            }
            let is_due = |((oid, _), _): &mut Group| oids.is_empty() || oids.contains(oid);
            queue
                .immediate
                .extend(queue.deferred.extract_if(.., is_due));
        }
    }
}
