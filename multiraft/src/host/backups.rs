//! The host's part in backups: it defers proposals while a backup cuts all groups at one instant, and keeps the log for the backup's reader.

use std::collections::BTreeMap;

use raft_log::{GroupId, Index, Term};
use raft_node::StateMachine;
use raft_node::core::Role;

use super::HostCore;
use crate::HostError;
use crate::forward::ForwardMessage;
use crate::inbox::Request;

/// The longest pause: 50 ms.
const PAUSE_TICKS: u64 = 5;
/// Deferred proposals of one group. One more ends its pause.
const DEFERRED_MAX: usize = 16_384;
/// A reader keeps the log for a minute, and within this many bytes.
const READER_SECONDS: u64 = 60;
const READER_BYTES_MAX: u64 = 1 << 30;
const TICKS_PER_SECOND: u64 = 100;

struct Pause<O> {
    until: u64,
    deferred: Vec<Request<O>>,
}

/// The groups that defer proposals.
pub(super) struct Pauses<O>(BTreeMap<GroupId, Pause<O>>);

impl<O> Default for Pauses<O> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<O> Pauses<O> {
    /// Keeps a proposal to a paused group, and returns any other request.
    #[inline]
    pub(super) fn defer(&mut self, request: Request<O>) -> Option<Request<O>> {
        if self.0.is_empty() {
            return Some(request);
        }
        let (Request::Propose { group, .. }
        | Request::Forward {
            group,
            message: ForwardMessage::Propose { .. },
            ..
        }) = &request
        else {
            return Some(request);
        };
        let Some(pause) = self.0.get_mut(group) else {
            return Some(request);
        };
        pause.deferred.push(request);
        if pause.deferred.len() > DEFERRED_MAX {
            pause.until = 0;
        }
        None
    }

    /// Ends the pauses that are over. Their proposals go before the new requests.
    #[inline]
    pub(super) fn release(&mut self, now: u64, requests: &mut Vec<Request<O>>) {
        if self.0.is_empty() {
            return;
        }
        let ended = self.0.extract_if(.., |_, pause| pause.until <= now);
        let deferred: Vec<_> = ended.flat_map(|(_, pause)| pause.deferred).collect();
        requests.splice(..0, deferred);
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.0.values().map(|pause| pause.until).min()
    }
}

/// For each group: the lowest index that a reader named, by the second in which that request expires.
#[derive(Default)]
pub(super) struct Readers(BTreeMap<GroupId, BTreeMap<u64, Index>>);

impl Readers {
    pub(super) fn add(&mut self, now: u64, group: GroupId, after: Index) {
        let (second, holds) = (now / TICKS_PER_SECOND, self.0.entry(group).or_default());
        holds.retain(|until, _| *until > second);
        let lowest = holds.entry(second + READER_SECONDS).or_insert(after);
        *lowest = after.min(*lowest);
    }

    /// The index after which a group keeps its entries, and the limit in bytes.
    pub(super) fn of(&self, now: u64, group: GroupId) -> Option<(Index, u64)> {
        let holds = self.0.get(&group)?.range(now / TICKS_PER_SECOND + 1..);
        Some((holds.map(|(_, after)| *after).min()?, READER_BYTES_MAX))
    }
}

impl<S: StateMachine> HostCore<S> {
    /// A second request does not extend a pause, so that no caller can starve the writers.
    pub(super) fn pause(
        &mut self,
        now: u64,
        group: GroupId,
        pause: bool,
    ) -> Result<(Term, Index), HostError> {
        let status = self.slot(group).group.status();
        let leads = status.role == Role::Leader;
        if pause && leads {
            self.pauses.0.entry(group).or_insert(Pause {
                until: now + PAUSE_TICKS,
                deferred: Vec::new(),
            });
        } else if let Some(pause) = self.pauses.0.get_mut(&group) {
            pause.until = 0;
        }
        match leads {
            true => Ok((status.term, status.last_index)),
            false => Err(HostError::NotLeader(status.leader)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Promise;

    const GROUP: GroupId = GroupId(1);

    fn proposal(group: GroupId, payload: &'static str) -> Request<()> {
        Request::Propose {
            group,
            payload: payload.into(),
            reply: Promise::new(Box::new(|_| ())),
            stays: false,
        }
    }

    #[test]
    fn paused_group_defers_only_its_proposals_and_releases_them_in_order() {
        let mut pauses = Pauses::default();
        let deferred = Vec::new();
        pauses.0.insert(GROUP, Pause { until: 5, deferred });
        assert!(pauses.defer(proposal(GROUP, "a")).is_none());
        assert!(pauses.defer(proposal(GROUP, "b")).is_none());
        assert!(pauses.defer(proposal(GroupId(2), "other")).is_some());
        assert!(pauses.defer(Request::Hasten { group: GROUP }).is_some());
        let mut requests = vec![proposal(GROUP, "c")];
        pauses.release(4, &mut requests);
        assert_eq!((requests.len(), pauses.deadline()), (1, Some(5)));
        pauses.release(5, &mut requests);
        let payloads = requests.iter().flat_map(|request| match request {
            Request::Propose { payload, .. } => payload.to_vec(),
            _ => Vec::new(),
        });
        assert_eq!(payloads.collect::<Vec<_>>(), b"abc");
        assert_eq!(pauses.deadline(), None);
    }

    #[test]
    fn lowest_reader_holds_the_log_for_a_minute() {
        let mut readers = Readers::default();
        readers.add(0, GROUP, Index(7));
        readers.add(50, GROUP, Index(9));
        readers.add(3_000, GROUP, Index(20));
        let held = |now| readers.of(now, GROUP).map(|(index, _)| index.0);
        assert_eq!([5_999, 6_000, 9_000].map(held), [Some(7), Some(20), None]);
    }
}
