//! The queue of checks of foreign keys and deferrable unique constraints. They run at the end of the statement, or at the commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_types::Value;
use rpds::VectorSync;

use super::context::Context;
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

/// A copy takes constant time between statements, so each savepoint keeps one.
#[derive(Clone, Default)]
pub(super) struct Queue {
    immediate: Vec<ConstraintCheck>,
    deferred: Option<VectorSync<ConstraintCheck>>,
    /// Whether `SET CONSTRAINTS` has deferred a constraint, by its oid; 0 stands for all.
    modes: Option<Arc<BTreeMap<u32, bool>>>,
}

impl Context {
    /// Whether writes to a table cause the checks and actions of a constraint. In PostgreSQL these are triggers, which can be suspended.
    pub(crate) fn fires(&self, table: &Table, constraint: u32) -> bool {
        !self.settings().is_replica && !table.is_disabled(constraint)
    }

    pub(crate) fn queue_check(&mut self, check: ConstraintCheck, timing: Timing) {
        let queue = &mut self.txn.state.constraints;
        let mode = queue
            .modes
            .as_ref()
            .and_then(|modes| modes.get(&check.constraint).or(modes.get(&0)));
        if timing.is_deferrable() && mode.copied().unwrap_or(timing == Timing::InitiallyDeferred) {
            queue.deferred.get_or_insert_default().push_back_mut(check);
        } else {
            queue.immediate.push(check);
        }
    }

    /// Queues a check of all rows, for the end of the statement unless `timing` defers it.
    pub(crate) fn queue_validation(&mut self, constraint: u32, timing: Timing) {
        let (cause, values) = (Cause::AllRows, Vec::new());
        self.queue_check(
            ConstraintCheck {
                constraint,
                cause,
                values,
            },
            timing,
        );
    }

    pub(crate) fn has_due_checks(&self) -> bool {
        !self.txn.state.constraints.immediate.is_empty()
    }

    pub(crate) fn take_due_checks(&mut self) -> Vec<ConstraintCheck> {
        std::mem::take(&mut self.txn.state.constraints.immediate)
    }

    pub(crate) fn deferred_checks(&self) -> impl Iterator<Item = &ConstraintCheck> {
        self.txn.state.constraints.deferred.iter().flatten()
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
            for check in queue.deferred.take().iter().flatten().cloned() {
                match oids.is_empty() || oids.contains(&check.constraint) {
                    true => queue.immediate.push(check),
                    false => queue.deferred.get_or_insert_default().push_back_mut(check),
                }
            }
        }
    }
}
