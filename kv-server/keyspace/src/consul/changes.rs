//! Recent changes of a keyspace of Consul's kind, for all who wait for one: which indexes changed which topics.
//!
//! Written by the applying thread once a change is visible, read by one [`Follower`] per RPC thread. It does nothing per query that
//! waits.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;

use super::Subject;
use crate::testing::{Bug, bug};
use crate::watch::{End, EventBudget, KeyRange, Recent, Source, Subscription};

/// Changes that are remembered at most.
const CHANGES_MAX: usize = 65_536;
/// Bytes that they take at most, about.
const BYTES_MAX: usize = 16 << 20;
/// Topics of one change; past it, it concerns everybody.
pub(crate) const TOPICS_MAX: usize = 4_096;
/// The cost of a change and of a topic beside its bytes.
const OVERHEAD_BYTES: usize = 112;
/// Topics that are looked at for one question. Past it, the state is the quicker way to an answer.
const LOOKED_AT_MAX: usize = 1_024;

/// One applied entry that changed something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The index that it gave to what it changed.
    pub index: u64,
    /// The topics, in order; none when there are too many to name, or when a snapshot took the place of the state.
    pub topics: Option<Vec<Bytes>>,
}

impl Change {
    /// Whether it may have changed a subject.
    #[must_use]
    pub fn concerns(&self, subject: &Subject) -> bool {
        let range = subject.topics();
        let named = |topics: &Vec<Bytes>| topics.iter().any(|topic| range.contains(topic));
        self.topics.as_ref().is_none_or(named)
    }

    fn bytes(&self) -> usize {
        let topics = self.topics.iter().flatten();
        topics
            .map(|topic| topic.len() + OVERHEAD_BYTES)
            .sum::<usize>()
            + OVERHEAD_BYTES
    }
}

#[derive(Debug, Default)]
struct Ring {
    changes: VecDeque<Arc<Change>>,
    /// The newest change of each topic that is in the ring: clients that wait for quiet things ask again and again from long ago.
    topics: BTreeMap<Bytes, u64>,
    /// The newest change that concerns everybody.
    everybody: u64,
    bytes: usize,
    /// All changes above this index are in the ring.
    from: u64,
    newest: u64,
    /// Counts the changes that have left the ring.
    gone: u64,
    is_closed: bool,
}

impl Ring {
    fn evict_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max || self.changes.len() > CHANGES_MAX {
            let oldest = self
                .changes
                .pop_front()
                .expect("a ring without changes is small");
            self.bytes -= oldest.bytes();
            for topic in oldest.topics.iter().flatten() {
                if self.topics.get(topic) == Some(&oldest.index) {
                    self.topics.remove(topic);
                }
            }
            self.from = oldest.index;
            self.gone += 1;
        }
    }
}

impl Recent for Changes {
    fn held_bytes(&self) -> usize {
        self.lock().bytes
    }

    fn shrink_to(&self, bytes: usize) {
        let mut ring = self.lock();
        ring.evict_to(bytes);
        let room = 4 * ring.changes.len();
        ring.changes.shrink_to(room);
    }
}

/// See the module.
pub struct Changes {
    ring: Mutex<Ring>,
    signal: Source<()>,
    budget: OnceLock<Arc<EventBudget>>,
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Changes")
            .field("newest", &self.newest())
            .finish_non_exhaustive()
    }
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            ring: Mutex::default(),
            signal: Source::new(()),
            budget: OnceLock::new(),
        }
    }
}

impl Changes {
    /// Counts its memory against a budget that other keyspaces share. Only the first call counts.
    pub fn share(self: &Arc<Self>, budget: &Arc<EventBudget>) {
        if self.budget.set(Arc::clone(budget)).is_ok() {
            budget.join(Arc::<Self>::downgrade(self));
        }
    }

    /// Remembers changes above an index, at which the state stands.
    pub fn begin(&self, index: u64) {
        let mut ring = self.lock();
        (ring.from, ring.newest) = (index, index);
    }

    /// Tells of changes that are visible, in order.
    pub fn publish(&self, changes: impl IntoIterator<Item = Change>) {
        let mut ring = self.lock();
        let before = ring.bytes;
        for mut change in changes {
            if let Some(topics) = &mut change.topics {
                topics.sort_unstable();
                topics.dedup();
            }
            let many = change
                .topics
                .as_ref()
                .is_some_and(|all| all.len() > TOPICS_MAX);
            if many {
                change.topics = None;
            }
            ring.newest = change.index;
            ring.bytes += change.bytes();
            match &change.topics {
                Some(topics) => {
                    let topics = topics.iter().map(|topic| (topic.clone(), change.index));
                    ring.topics.extend(topics);
                }
                None => ring.everybody = change.index,
            }
            ring.changes.push_back(Arc::new(change));
            ring.evict_to(BYTES_MAX);
        }
        let grown = ring.bytes.saturating_sub(before);
        drop(ring);
        if let Some(budget) = self.budget.get() {
            budget.grow(grown);
        }
        self.signal.change(|()| ());
    }

    /// Ends all waits.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.signal.change(|()| ());
    }

    /// The index of the newest change.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    /// Whether a subject may have changed after an index; none if that is too long ago to be remembered. It costs no more for an index
    /// from long ago.
    #[must_use]
    pub fn changed_since(&self, subject: &Subject, index: u64) -> Option<bool> {
        let range = subject.topics();
        let ring = self.lock();
        if bug(Bug::WaitMissesChange) {
            return Some(false);
        }
        if index < ring.from {
            return None;
        }
        if ring.everybody > index {
            return Some(true);
        }
        let (first, end) = match &range {
            KeyRange::Point(topic) => {
                let changed = ring.topics.get(topic);
                return Some(changed.is_some_and(|changed| *changed > index));
            }
            KeyRange::Range(first, end) => (first, end),
        };
        let end = match end {
            End::Before(end) => Bound::Excluded(end),
            End::Open => Bound::Unbounded,
        };
        let bounds = (Bound::Included(first), end);
        let mut topics = ring.topics.range::<Bytes, _>(bounds);
        let mut first_ones = topics.by_ref().take(LOOKED_AT_MAX);
        if first_ones.any(|(_, changed)| *changed > index) {
            return Some(true);
        }
        if topics.next().is_none() {
            return Some(false);
        }
        // A large tree may have the index of the whole keyspace. Without this search, every write elsewhere would end a wait for it.
        let newest_first = ring.changes.iter().rev();
        let newer = newest_first.take_while(|change| change.index > index);
        let newer = newer.flat_map(|change| change.topics.iter().flatten());
        let mut newer = newer.enumerate();
        Some(newer.any(|(at, topic)| at >= LOOKED_AT_MAX || range.contains(topic)))
    }

    /// Follows the changes that come after this call.
    #[must_use]
    pub fn follow(self: &Arc<Self>) -> Follower {
        let signal = self.signal.subscribe();
        let ring = self.lock();
        let next = ring.gone + ring.changes.len() as u64;
        drop(ring);
        Follower {
            changes: Arc::clone(self),
            next,
            signal,
        }
    }

    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// News for a follower.
#[derive(Debug, PartialEq, Eq)]
pub enum News {
    /// These changes, in order.
    Changes(Vec<Arc<Change>>),
    /// More than is remembered: everything may have changed.
    Everything,
    /// There will be no more: this member stops.
    Closed,
}

/// A cursor into the changes.
#[derive(Debug)]
pub struct Follower {
    changes: Arc<Changes>,
    next: u64,
    signal: Subscription<()>,
}

impl Follower {
    /// Waits for what comes next. Can be dropped at any time.
    pub async fn next(&mut self) -> News {
        loop {
            if let Some(news) = self.take() {
                return news;
            }
            self.signal.changed().await;
        }
    }

    fn take(&mut self) -> Option<News> {
        let ring = self.changes.lock();
        let end = ring.gone + ring.changes.len() as u64;
        let news = if ring.is_closed {
            News::Closed
        } else if self.next == end {
            return None;
        } else if self.next < ring.gone {
            News::Everything
        } else {
            let first = usize::try_from(self.next - ring.gone).expect("the ring's bound fits");
            News::Changes(ring.changes.range(first..).cloned().collect())
        };
        self.next = end;
        Some(news)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn change(index: u64, key: &'static str) -> Change {
        let topics = Some(vec![Subject::Key(key.into()).topic()]);
        Change { index, topics }
    }

    fn next(follower: &mut Follower) -> Option<News> {
        match pin!(follower.next()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(news) => Some(news),
            Poll::Pending => None,
        }
    }

    #[test]
    fn changes_are_remembered_and_told_once() {
        let changes = Arc::new(Changes::default());
        changes.begin(7);
        let mut follower = changes.follow();
        assert_eq!(next(&mut follower), None);
        changes.publish([change(8, "a"), change(9, "b")]);
        let told = News::Changes(vec![change(8, "a").into(), change(9, "b").into()]);
        assert_eq!(next(&mut follower), Some(told));
        assert_eq!(next(&mut follower), None);
        let (a, tree) = (Subject::Key("a".into()), Subject::Tree("".into()));
        assert_eq!(changes.changed_since(&a, 6), None);
        assert_eq!(changes.changed_since(&a, 7), Some(true));
        assert_eq!(changes.changed_since(&a, 8), Some(false));
        assert_eq!(changes.changed_since(&tree, 8), Some(true));
        assert_eq!(changes.newest(), 9);
        changes.close();
        assert_eq!(next(&mut follower), Some(News::Closed));
    }

    #[test]
    fn change_of_too_many_topics_concerns_everybody_and_a_slow_follower_hears_so() {
        let changes = Arc::new(Changes::default());
        changes.begin(1);
        let mut follower = changes.follow();
        let topics = (0..=TOPICS_MAX).map(|n| Subject::Key(n.to_string().into()).topic());
        let topics = Some(topics.collect());
        changes.publish([Change { index: 2, topics }]);
        let other = Subject::Nodes;
        assert_eq!(changes.changed_since(&other, 1), Some(true));
        let many = CHANGES_MAX as u64;
        changes.publish((0..many).map(|n| change(3 + n, "a")));
        assert_eq!(next(&mut follower), Some(News::Everything));
        assert_eq!(changes.changed_since(&other, 1), None);
        assert_eq!(changes.changed_since(&other, 2), Some(false));
        let a = Subject::Key("a".into());
        assert_eq!(changes.changed_since(&a, many + 1), Some(true));
        assert_eq!(changes.changed_since(&a, many + 2), Some(false));
        assert_eq!(
            changes.lock().topics.len(),
            1,
            "one that left the ring is forgotten"
        );
    }

    /// Past a bound it may say that there was a change where there was none, and never the other way round.
    #[test]
    fn change_in_a_large_tree_is_never_missed() {
        let changes = Arc::new(Changes::default());
        changes.begin(1);
        let many = LOOKED_AT_MAX as u64;
        let key = |n: u64| Subject::Key(format!("t/{n:06}").into());
        let change = |n| Change {
            index: 2 + n,
            topics: Some(vec![key(n).topic()]),
        };
        changes.publish((0..many - 1).map(change));
        let tree = Subject::Tree("t/".into());
        assert_eq!(changes.changed_since(&tree, many), Some(false));
        assert_eq!(changes.changed_since(&tree, many - 1), Some(true));
        changes.publish([change(many), change(many + 1)]);
        assert_eq!(changes.changed_since(&tree, many + 2), Some(true));
        assert_eq!(changes.changed_since(&key(many + 1), many + 2), Some(true));
        assert_eq!(changes.changed_since(&key(many), many + 2), Some(false));
    }

    #[test]
    fn large_tree_is_unchanged_by_a_bounded_number_of_writes_elsewhere() {
        let changes = Arc::new(Changes::default());
        changes.begin(1);
        let many = LOOKED_AT_MAX as u64;
        let last = 2 * many;
        changes.publish((2..=last).map(|index| Change {
            index,
            topics: Some(vec![Subject::Key(format!("t/{index:06}").into()).topic()]),
        }));
        changes.publish((1..=many).map(|n| change(last + n, "u")));
        let tree = Subject::Tree("t/".into());
        assert_eq!(changes.changed_since(&tree, last), Some(false));
        assert_eq!(changes.changed_since(&tree, last - 1), Some(true));
        changes.publish([change(last + many + 1, "t/z")]);
        assert_eq!(changes.changed_since(&tree, last + many), Some(true));
    }
}
