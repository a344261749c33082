//! Hashes the state of a keyspace when an entry asks for it, and reports to the leader, which sends its own to a member whose state
//! is wrong. One thread does it for all keyspaces, and runs while there is something to hash.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use multiraft::HostError;
use raft_log::{Index, NodeId};
use tracing::{debug, error, warn};

use crate::keyspaces::replica::GroupReplica;
use flotilla_keyspace::lease::{StateReports, StateSent, encode_call};
use flotilla_keyspace::mvcc::{CheckSink, KEYSPACES_MAX, StateCut, Store};
use flotilla_keyspace::upkeep::{StateChecks, Verdict};
use flotilla_keyspace::{Replica, ScanPool};
use flotilla_proto::peer::{StateHash, lease_call};

/// The thread.
pub(crate) struct Hasher {
    pool: ScanPool,
    stopped: Arc<AtomicBool>,
}

impl Hasher {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            pool: ScanPool::start("flotilla-check", 1, KEYSPACES_MAX + 1)?,
            stopped: Arc::default(),
        })
    }

    /// Lets it leave what it does.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Waits for the end; call it after the host was stopped.
    pub(crate) fn join(&self) {
        self.pool.close();
    }
}

/// Takes the states of a keyspace that are to be hashed. One waits at most: each keeps superseded values alive.
pub(crate) struct Cuts {
    hasher: Arc<Hasher>,
    next: Arc<Mutex<Next>>,
}

#[derive(Default)]
struct Next {
    cut: Option<StateCut>,
    /// Known once the host runs.
    reporter: Option<Reporter>,
    is_hashing: bool,
}

/// Tells the leader what was found.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) member: NodeId,
    pub(crate) replica: GroupReplica,
    pub(crate) reports: Arc<Reports>,
}

impl Cuts {
    pub(crate) fn new(hasher: Arc<Hasher>) -> Self {
        Self {
            hasher,
            next: Arc::default(),
        }
    }

    /// Hashes are reported from now on, also that of a state that was there before.
    pub(crate) fn report_by(&self, reporter: Reporter) {
        let mut next = lock(&self.next);
        next.reporter = Some(reporter);
        self.begin(&mut next);
    }

    fn begin(&self, next: &mut Next) {
        let Some(reporter) = next.reporter.clone().filter(|_| !next.is_hashing) else {
            return;
        };
        let (cuts, stopped) = (Arc::clone(&self.next), Arc::clone(&self.hasher.stopped));
        let hash_all = move || {
            while let Some(cut) = take(&cuts) {
                // Looked at after the cut: what is hashed is durable, then.
                if reporter.reports.is_silent() {
                    debug!("skipped hashing the state: it is being replaced");
                } else {
                    hash(cut, &reporter, &stopped);
                }
            }
        };
        let cuts = Arc::clone(&self.next);
        let work = move || {
            if catch_unwind(AssertUnwindSafe(hash_all)).is_err() {
                error!("hashing the state panicked; the next corruption check retries");
                let mut next = lock(&cuts);
                (next.cut, next.is_hashing) = (None, false);
            }
        };
        next.is_hashing = next.cut.is_some() && self.hasher.pool.try_begin(work);
        if !next.is_hashing {
            // There is no thread for it.
            next.cut = None;
        }
    }
}

impl CheckSink for Cuts {
    fn cut(&self, cut: StateCut) {
        let mut next = lock(&self.next);
        if next.cut.is_some() {
            return debug!("skipped hashing the state: the previous hash is still in progress");
        }
        next.cut = Some(cut);
        self.begin(&mut next);
    }
}

/// The next state to hash; without one the work ends.
fn take(next: &Mutex<Next>) -> Option<StateCut> {
    let mut next = lock(next);
    let cut = next.cut.take();
    next.is_hashing = cut.is_some();
    cut
}

/// No call leaves it half changed.
fn lock(next: &Mutex<Next>) -> MutexGuard<'_, Next> {
    next.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What members report, where the thread that looks after the member judges it.
pub(crate) struct Reports {
    checks: Mutex<StateChecks>,
    silent: AtomicBool,
}

impl Reports {
    pub(crate) fn new(checks: StateChecks) -> Self {
        Self {
            checks: Mutex::new(checks),
            silent: AtomicBool::new(false),
        }
    }

    /// Whether this member reports nothing of its own state: one that took the place of a wrong one and is not durable yet may
    /// be the wrong one again after a crash, and nobody must have called it right.
    pub(crate) fn be_silent(&self, silent: bool) {
        self.silent.store(silent, Ordering::SeqCst);
    }

    fn is_silent(&self) -> bool {
        self.silent.load(Ordering::SeqCst)
    }

    /// No call leaves it half changed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, StateChecks> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What this member does for the others' states while it leads.
pub(crate) struct Answers {
    pub(crate) member: NodeId,
    pub(crate) reports: Arc<Reports>,
    pub(crate) replica: GroupReplica,
    pub(crate) store: Arc<Store>,
}

impl StateReports for Answers {
    fn report(&self, member: NodeId, index: Index, hash: u64) {
        self.reports.lock().report(member, index, hash);
    }

    fn verdict(&self, member: NodeId, above: Index) -> Verdict {
        let status = self.replica.status();
        self.reports.lock().verdict(member, above, &status.voters)
    }

    fn send_state(&self, member: NodeId, above: Index, done: StateSent) {
        if self.store.is_corrupt(self.member.0) {
            // It is about to hand over.
            return done(None);
        }
        let reply = Box::new(move |sent: Result<bool, HostError>| match sent {
            Ok(begins) => done(Some(begins)),
            Err(error) => {
                debug!(%error, %member, "cannot send this member's state to a peer now");
                done(None);
            }
        });
        let GroupReplica { handle, group } = &self.replica;
        handle.send_state(*group, member, above, reply);
    }
}

fn hash(cut: StateCut, reporter: &Reporter, stopped: &AtomicBool) {
    let index = cut.index();
    let hash = match cut.hash(stopped) {
        Ok(Some(hash)) => hash,
        Ok(None) => return,
        // Whoever reads the same place meets the same error, and says so to its client.
        Err(error) => return warn!(%error, %index, "the state cannot be hashed"),
    };
    debug!(%index, hash = format!("{hash:016x}"), "hashed the state");
    let report = StateHash {
        member: reporter.member.0,
        index: index.0,
        hash,
    };
    let call = encode_call(lease_call::Op::StateHash(report));
    // One that is lost is waited for in vain; the next comparison comes.
    reporter.replica.call_leader(call, Box::new(|_| {}));
}
