//! Opens a group that the log holds.

use std::collections::VecDeque;

use flotilla_machine::group::{OpenError, changes, check_fit, memberships};
use raft_log::{GroupInfo, Incarnation, Log};

use super::Group;
use crate::core::{Core, Effects, Initial, ValidConfig};
use crate::testing::{Bug, bug};
use crate::{GroupId, Index, StateMachine, Term};

/// What a group is opened with.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The core's settings.
    pub core: ValidConfig,
    /// Entries that stay in the log below the applied index, so that a member that lags needs no snapshot.
    /// Default 5,000.
    pub catch_up_entries: u64,
}

impl<S: StateMachine> Group<S> {
    /// Opens a group that the log holds. The log and the state machine must belong together, else this says how they
    /// differ and changes nothing.
    pub fn open(id: GroupId, config: GroupConfig, log: Log, machine: S) -> Result<Self, OpenError> {
        let info = log.group(id).ok_or(OpenError::NoGroup(id))?;
        let applied = machine.applied();
        check_fit(id, &log, &info, applied.index, applied.term)?;
        let memberships = memberships(id, &info, applied.membership)?;
        let membership = memberships
            .back()
            .expect("the base has a membership")
            .1
            .clone();
        let changes = changes(&log, id, applied.index.next(), info.last_index)?;
        let mut hard_state = info.hard_state;
        let commit = hard_state
            .commit
            .max(applied.index)
            .min(info.last_index)
            .max(info.base.index);
        hard_state.commit = commit;
        let core = Core::new(
            config.core,
            Initial {
                hard_state,
                base_index: info.base.index,
                base_term: info.base.term,
                last_index: info.last_index,
                terms: term_runs(&log, id, &info),
                applied: applied.index,
                membership,
                changes,
                incarnation: Incarnation {
                    guarded: info.incarnation.guarded && !bug(Bug::ForgetGuard),
                    ..info.incarnation
                },
            },
        );
        Ok(Self {
            id,
            core,
            log,
            machine,
            effects: Effects::default(),
            after_persist: VecDeque::new(),
            messages: Vec::new(),
            proposals: VecDeque::new(),
            reads: Vec::new(),
            changes: Vec::new(),
            unreadable: None,
            failure: None,
            pause: None,
            exposed: info.last_index,
            previews: Default::default(),
            rejections: super::Rejections::new(),
            repaired: None,
            events: Vec::new(),
            outputs: Vec::new(),
            commands: Vec::new(),
            commit,
            applied: applied.index,
            unknown_memberships_below: memberships.back().expect("the base has a membership").0,
            memberships,
            base: info.base,
            catch_up_entries: config.catch_up_entries,
            log_bytes: None,
            reader: None,
            restore: None,
            held: false,
            snapshots_needed: Vec::new(),
        })
    }
}

/// Run-length terms of the log, found by bisection because terms never decrease along it.
fn term_runs(log: &Log, group: GroupId, info: &GroupInfo) -> Vec<(Index, Term)> {
    let term_at = |index| {
        log.term_at(group, index)
            .expect("the log knows the terms of its entries")
    };
    let mut runs = Vec::new();
    let mut first = info.base.index.next();
    while first <= info.last_index {
        let term = term_at(first);
        runs.push((first, term));
        let (mut inside, mut beyond) = (first.0, info.last_index.0 + 1);
        while inside + 1 < beyond {
            let middle = inside + (beyond - inside) / 2;
            if term_at(Index(middle)) == term {
                inside = middle;
            } else {
                beyond = middle;
            }
        }
        first = Index(beyond);
    }
    runs
}
