//! What the transport tells of itself: counters per member, for metrics and for people; and whom it does not know.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use raft_log::NodeId;
use tokio::time::Instant;

use super::Refusal;

#[derive(Debug, Default)]
pub(super) struct Counters {
    reach: Mutex<Reach>,
    bytes_sent: AtomicU64,
    bytes_received: AtomicU64,
    messages_dropped: AtomicU64,
    links: AtomicU64,
    /// Why a link could not be made, one for each end that can begin one.
    refusals: Mutex<[Option<Refusal>; 2]>,
    trips: AtomicU64,
    slow_trips: AtomicU64,
    /// In microseconds; 0 for none.
    newest_trip: AtomicU64,
    snapshots_taken: AtomicU64,
    /// Since one was taken.
    snapshots_failed: AtomicU64,
}

/// How messages can be sent to a member.
#[derive(Debug, Default)]
struct Reach {
    is_direct: bool,
    is_relayed: bool,
    /// Since when one of the two has held.
    since: Option<Instant>,
}

/// A round trip that took longer is slow.
pub(crate) const SLOW_TRIP: Duration = Duration::from_millis(150);

/// Who began a link that could not be made.
#[derive(Clone, Copy, Debug)]
pub(super) enum Begun {
    /// This member.
    Here,
    /// The other one.
    There,
}

impl Counters {
    pub(super) fn sent(&self, bytes: usize) {
        self.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn received(&self, bytes: usize) {
        self.bytes_received
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn dropped(&self) {
        self.messages_dropped.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn trip(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.newest_trip.store(micros.max(1), Ordering::Relaxed);
        self.trips.fetch_add(1, Ordering::Relaxed);
        if took > SLOW_TRIP {
            self.slow_trips.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A snapshot was on its way to the member.
    pub(super) fn carried(&self, is_taken: bool) {
        if is_taken {
            self.snapshots_taken.fetch_add(1, Ordering::Relaxed);
            self.snapshots_failed.store(0, Ordering::Relaxed);
        } else {
            self.snapshots_failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn figures(&self, id: NodeId) -> PeerFigures {
        let micros = self.newest_trip.load(Ordering::Relaxed);
        PeerFigures {
            id,
            trips: self.trips.load(Ordering::Relaxed),
            slow_trips: self.slow_trips.load(Ordering::Relaxed),
            newest_trip: (micros > 0).then(|| Duration::from_micros(micros)),
            snapshots_taken: self.snapshots_taken.load(Ordering::Relaxed),
            snapshots_failed: self.snapshots_failed.load(Ordering::Relaxed),
        }
    }

    fn change_reach(&self, change: impl FnOnce(&mut Reach)) {
        let mut reach = self.reach.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut reach);
        let since = reach.since.unwrap_or_else(Instant::now);
        reach.since = (reach.is_direct || reach.is_relayed).then_some(since);
    }

    pub(super) fn relayed(&self, is_relayed: bool) {
        self.change_reach(|reach| reach.is_relayed = is_relayed);
    }

    pub(super) fn linked(&self, linked: bool) {
        self.change_reach(|reach| reach.is_direct = linked);
        if linked {
            self.links.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Notes why there is no link, or that there is one; true when that is news.
    pub(super) fn refused(&self, begun: Begun, reason: Option<Refusal>) -> bool {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = &mut refusals[begun as usize];
        let is_news = *refusal != reason;
        *refusal = reason;
        is_news
    }

    pub(super) fn status(&self, id: NodeId, waiting: (usize, usize)) -> PeerStatus {
        let refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let linked = self
            .reach
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .since;
        PeerStatus {
            id,
            linked: linked.is_some(),
            linked_for: linked.map(|since| since.elapsed()),
            links: self.links.load(Ordering::Relaxed),
            bytes_sent: self.bytes_sent.load(Ordering::Relaxed),
            bytes_received: self.bytes_received.load(Ordering::Relaxed),
            messages_dropped: self.messages_dropped.load(Ordering::Relaxed),
            messages_waiting: waiting.0,
            bytes_waiting: waiting.1,
            refusal: refusals.iter().flatten().next().cloned(),
        }
    }
}

/// For how long a member that was added may be unknown to others: who asked for it and it itself hear of it first.
const STRANGE_MAX: Duration = Duration::from_secs(5);
/// Who did not call for so long begins anew.
const STRANGER_FORGOTTEN: Duration = Duration::from_secs(60);
/// Strangers that are told apart; of more the one that was silent for longest is forgotten.
const STRANGERS_MAX: usize = 16;

/// Since when one end of a link is not known at the other.
#[derive(Debug, Default)]
pub(super) struct Strangeness {
    since: Option<Instant>,
    told: bool,
}

impl Strangeness {
    /// It is so once more; true once, when that has lasted for too long to be passing.
    pub(super) fn lasts(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        let is_news = !self.told && now.duration_since(since) >= STRANGE_MAX;
        self.told |= is_news;
        is_news
    }
}

/// Who called and is not known, with the time of the last call.
#[derive(Debug, Default)]
pub(super) struct Strangers(Mutex<Vec<(NodeId, Instant, Strangeness)>>);

impl Strangers {
    /// As [`Strangeness::lasts`], for whoever called.
    pub(super) fn hear(&self, claimed: NodeId, now: Instant) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(_, called, _)| now.duration_since(*called) < STRANGER_FORGOTTEN);
        let known = all.iter().position(|(id, _, _)| *id == claimed);
        // The one that called last is the last.
        let (_, _, mut strangeness) = match known {
            Some(at) => all.remove(at),
            None => (claimed, now, Strangeness::default()),
        };
        let is_news = strangeness.lasts(now);
        if all.len() == STRANGERS_MAX {
            all.remove(0);
        }
        all.push((claimed, now, strangeness));
        is_news
    }
}

/// Numbers of the link to one member beside its [`PeerStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerFigures {
    /// The member.
    pub id: NodeId,
    /// Round trips that were measured.
    pub trips: u64,
    /// Those that took longer than `SLOW_TRIP`.
    pub slow_trips: u64,
    /// The newest one.
    pub newest_trip: Option<Duration>,
    /// Snapshots that the member has taken.
    pub snapshots_taken: u64,
    /// Snapshots since then that did not get to it.
    pub snapshots_failed: u64,
}

/// How the link to one member is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub id: NodeId,
    /// Messages can be sent to it, directly or through other members.
    pub linked: bool,
    /// For how long, without a break.
    pub linked_for: Option<Duration>,
    /// How often a link to it came up.
    pub links: u64,
    /// Bytes of messages sent to it.
    pub bytes_sent: u64,
    /// Bytes of messages received from it.
    pub bytes_received: u64,
    /// Messages that found no link, or no room.
    pub messages_dropped: u64,
    /// Messages that wait to be sent.
    pub messages_waiting: usize,
    /// Their bytes.
    pub bytes_waiting: usize,
    /// Why one of them cannot open a stream to the other.
    pub refusal: Option<Refusal>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stranger_is_told_of_once_when_it_stays_one() {
        let strangers = Strangers::default();
        let begin = Instant::now();
        let mut told = Vec::new();
        for second in 0..100 {
            let now = begin + Duration::from_secs(second);
            // One that calls all the time, one that stops soon, and one that begins again after a long time.
            if strangers.hear(NodeId(1), now) {
                told.push((1, second));
            }
            if second < 4 && strangers.hear(NodeId(2), now) {
                told.push((2, second));
            }
            if [0, 3, 90].contains(&second) && strangers.hear(NodeId(3), now) {
                told.push((3, second));
            }
        }
        assert_eq!(told, [(1, 5)]);
    }

    #[test]
    fn many_strangers_are_not_all_remembered() {
        let strangers = Strangers::default();
        let begin = Instant::now();
        for id in 0..100 {
            assert!(!strangers.hear(NodeId(id), begin));
        }
        assert_eq!(strangers.0.lock().unwrap().len(), STRANGERS_MAX);
        let later = begin + STRANGE_MAX;
        assert!(strangers.hear(NodeId(99), later));
        assert!(!strangers.hear(NodeId(0), later), "it was forgotten");
    }
}
