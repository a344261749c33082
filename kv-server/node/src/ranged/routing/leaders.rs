//! A cache of the leaders of ranges, which `way` fills.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_log::{GroupId, NodeId};

use flotilla_proto::peer::ReplicaReport;

/// The leaders of ranges, as their stores told.
#[derive(Default)]
pub(in crate::ranged) struct Leaders(Mutex<BTreeMap<GroupId, Told>>);

#[derive(Default)]
pub(super) struct Told {
    pub(super) leader: Option<NodeId>,
    pub(super) asked_at: Option<Instant>,
}

impl Leaders {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Told>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the ranges that are gone.
    pub(in crate::ranged) fn retain(&self, is_there: impl Fn(GroupId) -> bool) {
        self.lock().retain(|range, _| is_there(*range));
    }

    pub(super) fn hear(&self, from: NodeId, reports: &[ReplicaReport]) {
        let mut known = self.lock();
        for report in reports.iter().filter(|report| report.leads) {
            known.entry(GroupId(report.range)).or_default().leader = Some(from);
        }
    }
}
