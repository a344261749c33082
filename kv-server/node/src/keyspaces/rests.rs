//! What leases have left, recorded before leadership moves.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use multiraft::HostHandle;
use tracing::warn;

use crate::keyspaces::keyspace::Keyspace;
use flotilla_keyspace::lease::{Lessor, RECORD_RESTS_MAX};
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_local::support::clock::now;

/// The pause between two looks at a change of leadership that is under way.
pub(crate) const LEADER_POLL: Duration = Duration::from_millis(1);

/// Lets the next leader know what leases have left. Blocks until that is applied, but never longer than
/// [`RECORD_RESTS_MAX`]: what is missing then is what passed since each lease's last record.
pub(crate) fn record(mut lessors: Vec<Arc<Lessor>>) {
    let until = now() + RECORD_RESTS_MAX;
    lessors.iter().for_each(|lessor| lessor.record_rests());
    loop {
        lessors.retain(|lessor| !lessor.are_rests_recorded());
        if lessors.is_empty() {
            return;
        }
        if now() >= until {
            return warn!(
                "cannot checkpoint the remaining TTLs of leases: they will be extended by the time since the last checkpoint"
            );
        }
        std::thread::park_timeout(LEADER_POLL);
    }
}

/// The same to the millisecond, for the only member, which stops. Its program may run so briefly that whole seconds never add up.
pub(crate) fn record_exactly(keyspaces: &[Keyspace], handle: &HostHandle<KvStateMachine>) {
    let (sender, outcomes) = mpsc::channel();
    for keyspace in keyspaces {
        let (commands, _guard) = keyspace.stop_leases();
        for payload in commands {
            let sender = sender.clone();
            handle.propose(
                keyspace.group,
                payload,
                Box::new(move |done| drop(sender.send(done))),
            );
        }
    }
    drop(sender);
    // A lease whose record fails ends later, and never early.
    while outcomes.recv_timeout(RECORD_RESTS_MAX).is_ok() {}
}

#[cfg(test)]
mod tests {
    use raft_log::{Index, Term};
    use raft_node::TickContext;

    use super::*;
    use flotilla_keyspace::mvcc::{LeaseInfo, LeaseSink};

    /// A leader's lessor with a lease, of whose time some seconds are over.
    fn lessor() -> Arc<Lessor> {
        let lessor = Lessor::new();
        lessor.granted(LeaseInfo {
            id: 1,
            ttl: 60,
            remaining_ttl: None,
            granted: Index(1),
        });
        for tick in (0..500).step_by(10) {
            let leading = Some(Term(1));
            lessor.tick(TickContext { tick, leading }, &mut Vec::new());
        }
        Arc::new(lessor)
    }

    #[test]
    fn record_waits_until_it_is_applied() {
        let lessors = vec![lessor(), lessor()];
        let begun = now();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for lessor in &lessors {
                    while lessor.are_rests_recorded() && begun.elapsed() < RECORD_RESTS_MAX {
                        std::thread::yield_now();
                    }
                    lessor.checkpointed(1, Some(56));
                }
            });
            record(lessors.clone());
        });
        assert!(lessors.iter().all(|lessor| lessor.are_rests_recorded()));
    }

    #[test]
    fn record_that_nobody_makes_is_not_waited_for_long() {
        let lessor = lessor();
        let begun = now();
        record(vec![Arc::clone(&lessor), Arc::default()]);
        assert!(begun.elapsed() >= RECORD_RESTS_MAX);
        assert!(!lessor.are_rests_recorded());
    }
}
