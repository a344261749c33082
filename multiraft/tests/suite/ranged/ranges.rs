//! All ranges of a run, their splits, and the map of them that each store knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use multiraft::ranged::{Change, Layout, Leader, MarkBudget, Span, Split, Timestamp};
use raft_log::GroupId;

use super::group::Group;
use super::schedule::Schedule;
use super::state::RangeState;
use super::store::{Edge, Range, STORES, Store, stores};
use super::workload::KEYS;

/// The group of a range, and the range as each store has it.
type Replicas = Arc<(Group<RangeState>, Vec<Arc<Leader<Range>>>)>;

pub(super) struct Ranges {
    schedule: Schedule,
    pub(super) map: Group<Edge>,
    pub(super) stores: Vec<Store>,
    budget: MarkBudget,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    all: BTreeMap<GroupId, Replicas>,
    starts: BTreeMap<Bytes, GroupId>,
    /// Each store hears of a split in its own time.
    layouts: [Arc<Layout>; STORES],
    numbers: u64,
    /// Attempts of which some leader has said that they never take effect, whether or not anybody heard it.
    denied: BTreeSet<Timestamp>,
    /// Parts of which a leader has said that they are absent or aborted, by first key and attempt.
    barred: BTreeSet<(Bytes, Timestamp)>,
}

impl Ranges {
    /// One or more, which begin at any of the keys.
    pub(super) fn new(schedule: &Schedule) -> Arc<Self> {
        let map = Group::new(schedule, STORES, &Arc::default());
        let ranges = Arc::new_cyclic(|ranges| Self {
            schedule: schedule.clone(),
            stores: stores(schedule, &map, ranges),
            map,
            budget: MarkBudget::new(4),
            state: Mutex::default(),
        });
        let ends = KEYS[1..].iter().filter(|_| schedule.chance(35));
        let mut start = Bytes::new();
        for end in ends.chain(&[""]).map(|key| Bytes::from(*key)) {
            let start = std::mem::replace(&mut start, end.clone());
            ranges.add(ranges.number(), Span { start, end }, &Arc::default());
        }
        (0..STORES).for_each(|store| ranges.tell_map(store));
        ranges
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn number(&self) -> GroupId {
        let mut state = self.lock();
        state.numbers += 1;
        GroupId(state.numbers)
    }

    fn add(&self, number: GroupId, bounds: Span, first: &Arc<RangeState>) {
        let group = Group::new(&self.schedule, STORES, first);
        let leader = |store: &Store| {
            let (store, group, bounds) = (store.clone(), group.clone(), bounds.clone());
            Arc::new(Leader::new(
                Range {
                    store,
                    group,
                    bounds,
                },
                self.budget.clone(),
            ))
        };
        let leaders = self.stores.iter().map(leader).collect();
        let mut state = self.lock();
        state.all.insert(number, Arc::new((group, leaders)));
        state.starts.insert(bounds.start, number);
    }

    fn tell_map(&self, store: usize) {
        let mut state = self.lock();
        state.layouts[store] = Arc::new(state.starts.clone().into_iter().collect());
    }

    pub(super) fn layout(&self, store: usize) -> Arc<Layout> {
        Arc::clone(&self.lock().layouts[store])
    }

    pub(super) fn get(&self, range: GroupId) -> Replicas {
        Arc::clone(&self.lock().all[&range])
    }

    fn all(&self) -> Vec<Replicas> {
        self.lock().all.values().cloned().collect()
    }

    pub(super) fn any(&self) -> Replicas {
        let state = self.lock();
        let place = self.schedule.below(state.all.len() as u64) as usize;
        Arc::clone(state.all.values().nth(place).unwrap())
    }

    pub(super) fn split(&self, leader: &Arc<Leader<Range>>, key: Bytes) {
        let (leader, range) = (Arc::clone(leader), self.number());
        let (voters, learners) = (Vec::new(), Vec::new());
        self.schedule.spawn(async move {
            leader
                .split(Split {
                    key,
                    range,
                    voters,
                    learners,
                })
                .await;
        });
    }

    /// One thing happens in each group. A right half begins as soon as any store has applied its split.
    pub(super) fn step(&self) {
        let any_store = || self.schedule.below(STORES as u64) as usize;
        for range in self.all() {
            let (group, leaders) = &*range;
            group.step();
            let left = group.newest();
            let (Some(split), Some(right)) = (&left.standing.split, &left.right) else {
                continue;
            };
            let number = split.range;
            if !self.lock().all.contains_key(&number) {
                self.add(number, right.standing.bounds.clone(), right);
            } else if self.schedule.chance(1) {
                let leader = Arc::clone(&leaders[any_store()]);
                self.schedule
                    .spawn(async move { leader.end_split(number).await });
            }
        }
        self.map.step();
        if self.schedule.below(300) == 0 {
            self.tell_map(any_store());
        }
    }

    pub(super) fn are_quiet(&self) -> bool {
        self.all().iter().all(|range| range.0.is_quiet())
    }

    /// Nothing without a decision is left, no record, and no open split.
    pub(super) fn are_clean(&self) -> bool {
        self.all().iter().all(|range| {
            let state = range.0.newest();
            state.undecided.is_empty() && state.records.is_empty() && state.standing.split.is_none()
        })
    }

    pub(super) fn deny(&self, at: Timestamp) {
        self.lock().denied.insert(at);
    }

    pub(super) fn bar(&self, first: &Bytes, at: Timestamp) {
        self.lock().barred.insert((first.clone(), at));
    }

    pub(super) fn is_barred(&self, first: &Bytes, at: Timestamp) -> bool {
        self.lock().barred.contains(&(first.clone(), at))
    }

    pub(super) fn assert_settled(&self, at: Timestamp) {
        let is_open = |range: &Replicas| range.0.newest().undecided.contains_key(&at);
        assert!(
            !self.all().iter().any(is_open),
            "the record of {at} goes before its values"
        );
    }

    /// All that took effect anywhere.
    pub(super) fn history(&self) -> BTreeMap<Timestamp, Vec<Change>> {
        let mut history = BTreeMap::<_, Vec<_>>::new();
        for range in self.all() {
            for (at, changes) in &range.0.newest().history {
                assert!(
                    !self.lock().denied.contains(at),
                    "{at} took effect after a final no"
                );
                history
                    .entry(*at)
                    .or_default()
                    .extend(changes.iter().cloned());
            }
        }
        history
    }
}
