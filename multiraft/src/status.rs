//! What other threads see of a group, without asking the host thread.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use raft_log::{Index, NodeId, Term};

use crate::{GroupStatus, HostError, Promise};

/// A group's state as the host thread last published it, and the readers that wait for it to advance.
///
/// A sole voter needs no round to read: whatever was acknowledged before the read began was committed here. So a reader
/// loads `serving` first, then `commit`, and waits until `applied` has reached that commit. The order of the loads is
/// the argument: all that was acknowledged when `serving` was seen lies at or below the commit loaded after it.
#[derive(Default)]
pub(crate) struct Published {
    serving: AtomicBool,
    commit: AtomicU64,
    applied: AtomicU64,
    term: AtomicU64,
    learns: AtomicBool,
    /// The tick at which this member campaigns, and how many it waits; 0 while it waits for no leader.
    campaigns_at: AtomicU64,
    patience: AtomicU64,
    waiting: AtomicUsize,
    waiters: Mutex<Vec<(Index, Promise<()>)>>,
    /// With the voters from before a change that is in progress.
    status: Mutex<(GroupStatus, Vec<NodeId>)>,
    /// The members that elected this one, the last time that it began to lead.
    elected_by: Mutex<Vec<NodeId>>,
}

impl Published {
    /// Host thread: publishes the commit index before anything that depends on it leaves the process.
    pub(crate) fn set_commit(&self, serving: bool, commit: Index) {
        self.commit.store(commit.0, Ordering::SeqCst);
        self.serving.store(serving, Ordering::SeqCst);
    }

    /// Host thread: publishes the rest and releases the readers that waited for it. `elected_by` is asked when this member begins
    /// to lead.
    pub(crate) fn set_status(
        &self,
        mut status: GroupStatus,
        former_voters: Vec<NodeId>,
        elected_by: impl FnOnce() -> Vec<NodeId>,
    ) {
        let applied = status.applied;
        self.term.store(status.term.0, Ordering::Relaxed);
        let learns = status.learners.contains(&status.node);
        self.learns.store(learns, Ordering::Relaxed);
        self.applied.store(applied.0, Ordering::SeqCst);
        {
            let (published, former) = &mut *lock(&self.status);
            let begins = status.leader.is_some() && status.leader != published.leader;
            if begins && status.leader == Some(status.node) {
                *lock(&self.elected_by) = elected_by();
            }
            status.leader_changes = published.leader_changes + u64::from(begins);
            (*published, *former) = (status, former_voters);
        }
        if self.waiting.load(Ordering::SeqCst) > 0 {
            // The index that readers wait for falls when the state machine pauses.
            self.release(if self.read_now() {
                Index(u64::MAX)
            } else {
                applied
            });
        }
    }

    /// Host thread: publishes when this member campaigns, with the ticks that it waits in all.
    pub(crate) fn set_campaign(&self, campaign: Option<(u64, u64)>) {
        let (at, patience) = campaign.unwrap_or_default();
        self.patience.store(patience, Ordering::Relaxed);
        self.campaigns_at.store(at, Ordering::Relaxed);
    }

    pub(crate) fn campaign(&self) -> Option<(u64, u64)> {
        let at = self.campaigns_at.load(Ordering::Relaxed);
        (at > 0).then(|| (at, self.patience.load(Ordering::Relaxed)))
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub(crate) fn learns(&self) -> bool {
        self.learns.load(Ordering::Relaxed)
    }

    pub(crate) fn leader(&self) -> Option<(NodeId, bool)> {
        let (status, _) = &*lock(&self.status);
        status.leader.map(|leader| (leader, leader == status.node))
    }

    pub(crate) fn status(&self) -> GroupStatus {
        lock(&self.status).0.clone()
    }

    pub(crate) fn counts_on(&self, member: NodeId) -> bool {
        let (status, former) = &*lock(&self.status);
        status.voters.contains(&member) || former.contains(&member)
    }

    pub(crate) fn voting_term(&self) -> Option<Term> {
        let (status, _) = &*lock(&self.status);
        (!status.guarded).then_some(status.term)
    }

    pub(crate) fn leads_with(&self, member: NodeId, term: Term) -> bool {
        let (status, former) = &*lock(&self.status);
        let GroupStatus { node, voters, .. } = status;
        let is_majority = voters.len() <= 3
            && voters.contains(node)
            && voters.contains(&member)
            && member != *node;
        status.leader == Some(*node) && status.term == term && former.is_empty() && is_majority
    }

    pub(crate) fn elected_by(&self) -> Vec<NodeId> {
        lock(&self.elected_by).clone()
    }

    /// True when a read of local state is linearizable now.
    pub(crate) fn read_now(&self) -> bool {
        self.serving.load(Ordering::SeqCst)
            && self.commit.load(Ordering::SeqCst) <= self.applied.load(Ordering::SeqCst)
    }

    /// Calls `done` once a read of local state is linearizable; gives it back when that takes a round of the group.
    pub(crate) fn read(&self, done: Promise<()>) -> Option<Promise<()>> {
        if !self.serving.load(Ordering::SeqCst) {
            return Some(done);
        }
        let commit = Index(self.commit.load(Ordering::SeqCst));
        if commit.0 <= self.applied.load(Ordering::SeqCst) {
            done.answer(Ok(()));
            return None;
        }
        lock(&self.waiters).push((commit, done));
        self.waiting.fetch_add(1, Ordering::SeqCst);
        // The host may have published between the load and the push.
        let applied = Index(self.applied.load(Ordering::SeqCst));
        if commit <= applied {
            self.release(applied);
        }
        None
    }

    /// The host has stopped: so hear all readers that wait.
    pub(crate) fn stop(&self) {
        self.serving.store(false, Ordering::SeqCst);
        self.fail_readers(&HostError::Stopped);
    }

    pub(crate) fn fail_readers(&self, error: &HostError) {
        let waiters = std::mem::take(&mut *lock(&self.waiters));
        self.waiting.fetch_sub(waiters.len(), Ordering::SeqCst);
        for (_, done) in waiters {
            done.answer(Err(error.clone()));
        }
    }

    fn release(&self, applied: Index) {
        let ready: Vec<_> = {
            let mut waiters = lock(&self.waiters);
            let (ready, waiting) = waiters.drain(..).partition(|(index, _)| *index <= applied);
            *waiters = waiting;
            ready
        };
        self.waiting.fetch_sub(ready.len(), Ordering::SeqCst);
        for (_, done) in ready {
            done.answer(Ok(()));
        }
    }
}

/// A panic of another holder leaves nothing half done in these fields.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
