//! The operator of a run: it creates the keyspaces, and asks any store for splits, moves, leads, drains and a drop.
//!
//! Under faults any order may fail, or take effect later. The checkers ask only that the cluster comes to rest.

use bytes::Bytes;
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces as _};
use flotilla_node::ranged::Ranges;
use flotilla_proto::v1::{CreateRequest, Range};
use multiraft::ranged::Span;
use raft_log::vfs::sim::Rng;
use raft_log::{GroupId, NodeId};

use super::SECOND;
use super::faults::Fault;
use super::post::name;
use super::runtime::Spawner;
use super::settings::{Settings, Theme, pick, place_of};
use super::workload::{self, BANK, SIDE};
use super::world::{Event, Tally, World};
use crate::oracle::Shared;

/// Keys at which the bank may be split: with the two ranges of the second keyspace there are eight at most.
const PLACES: usize = 5;
/// Where the second keyspace may be split.
const SIDE_PLACE: Bytes = Bytes::from_static(b"S1");
/// The shortest history that a keyspace may have.
const HISTORY_SECONDS: u32 = 180;
/// How often a move back is asked for: the store is no target until it has left.
const RETURNS_MAX: u32 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    Split,
    /// A split that stays open for a while, during which one replica lags.
    SlowSplit,
    Move,
    MoveAndReturn,
    /// The same while another replica hears nothing of it, and then only the one that has returned.
    ReturnToLaggard,
    Lead,
    LeadAndReturn,
    Drain,
    /// Of two neighbours or more.
    Merge,
    /// Of the second keyspace.
    Drop,
}

/// News of the operator's tasks for the world.
enum News {
    Story(String),
    /// A range is about to be changed, on these stores.
    Target(GroupId, Vec<NodeId>),
    /// A fault that is to come after so many milliseconds.
    Fault(u64, Fault),
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Operator {
    stores: Vec<NodeId>,
    /// The keyspace of the clients, and the keys at which it may be split.
    pub(super) keyspace: &'static str,
    pub(super) places: Vec<Bytes>,
    news: Shared<Vec<News>>,
    tally: Tally,
}

impl Operator {
    pub(super) fn new(rng: &mut Rng, settings: &Settings, tally: &Tally) -> Self {
        Self {
            stores: settings.ids().collect(),
            keyspace: BANK,
            places: (0..PLACES).map(|_| workload::split_key(rng)).collect(),
            news: Shared::default(),
            tally: tally.clone(),
        }
    }
}

/// One order under way, at one store.
struct Session {
    operator: Operator,
    ranges: Ranges,
    spawner: Spawner,
    rng: Rng,
}

impl Session {
    async fn carry_out(mut self, order: Order) -> Option<()> {
        let main = self.operator.keyspace;
        let keyspace = pick(&mut self.rng, &[main, main, main, main, main, SIDE]);
        let listed = self.ranges.list(keyspace).await.ok()?;
        let ranges = &listed.first()?.ranges;
        let range = pick(&mut self.rng, ranges);
        match order {
            Order::Split => self.split(keyspace, ranges, false).await,
            Order::SlowSplit => self.split(keyspace, ranges, true).await,
            Order::ReturnToLaggard => self.return_to_laggard(keyspace, &range).await,
            Order::Move => self.move_away(keyspace, &range).await.map(drop),
            Order::MoveAndReturn => self.move_and_return(keyspace, &range).await,
            Order::Lead => self.lead(keyspace, &range).await,
            Order::LeadAndReturn => {
                self.lead(keyspace, &range).await?;
                self.linger(100).await;
                let (group, to) = (GroupId(range.number), NodeId(range.leader));
                self.note("leads", self.ranges.lead(keyspace, group, to).await)
            }
            Order::Merge => self.merge(keyspace, ranges).await,
            Order::Drain => {
                let store = pick(&mut self.rng, &self.operator.stores);
                self.say(format!("drain {store}"));
                self.note("drains", self.ranges.drain(store, true).await);
                self.linger(3 * SECOND).await;
                self.note("drains ended", self.ranges.drain(store, false).await)
            }
            Order::Drop => self.note("keyspaces dropped", self.ranges.drop_keyspace(SIDE).await),
        }
    }

    async fn split(&mut self, keyspace: &str, ranges: &[Range], is_slow: bool) -> Option<()> {
        let places = match keyspace {
            SIDE => vec![SIDE_PLACE],
            _ => self.operator.places.clone(),
        };
        let is_new = |key: &Bytes| ranges.iter().all(|range| range.start != key);
        let key = places.into_iter().find(is_new)?;
        let range = ranges.iter().rfind(|range| range.start < key)?;
        if is_slow {
            let laggard = place_of(NodeId(pick(&mut self.rng, &range.replicas)));
            self.cause(
                0,
                Fault::Deaf(laggard, GroupId(range.number), 3 * SECOND / 2),
            );
            self.cause(0, Fault::MuteNewGroups(5 * SECOND / 2));
        }
        self.announce(range, &[], format!("split at {key:?}"));
        self.note("splits", self.ranges.split(keyspace, key).await)
    }

    async fn merge(&mut self, keyspace: &str, ranges: &[Range]) -> Option<()> {
        let first = self.rng.below(ranges.len().max(2) as u64 - 1) as usize;
        let sources = &ranges[first..ranges.len().min(first + pick(&mut self.rng, &[2, 2, 3]))];
        let span = Span {
            start: sources[0].start.clone(),
            end: sources[1..].last()?.end.clone(),
        };
        let source = pick(&mut self.rng, sources);
        match self.rng.below(6) {
            // The leader of a source continues without knowing how the merge has ended.
            0 | 1 if source.leader != 0 => {
                let ms = self.rng.below(200);
                self.cause(ms, Fault::Stale(place_of(NodeId(source.leader)), SECOND));
            }
            2 => self.announce(&source, &[], "a source".to_owned()),
            _ => {}
        }
        self.say(format!("merge {span:?}"));
        self.note("merges", self.ranges.merge(keyspace, span).await.map(drop))
    }

    /// Returns the source and the target.
    async fn move_away(&mut self, keyspace: &str, range: &Range) -> Option<(NodeId, NodeId)> {
        let (from, to) = (
            pick(&mut self.rng, &range.replicas),
            self.free_store(range)?,
        );
        self.move_replica(keyspace, range, (NodeId(from), to), "moves")
            .await?;
        Some((NodeId(from), to))
    }

    async fn move_and_return(&mut self, keyspace: &str, range: &Range) -> Option<()> {
        let (left, taken) = self.move_away(keyspace, range).await?;
        let mut replicas: Vec<_> = range.replicas.iter().copied().map(NodeId).collect();
        replicas.retain(|store| *store != left);
        replicas.push(taken);
        let way = (pick(&mut self.rng, &replicas), left);
        for _ in 0..RETURNS_MAX {
            let moved = self.move_replica(keyspace, range, way, "returns").await;
            if moved.is_some() {
                break;
            }
            self.linger(200).await;
        }
        Some(())
    }

    /// The laggard still counts the returned replica among its voters, and the two are a majority of those. If it led, it believes that it
    /// still does.
    async fn return_to_laggard(&mut self, keyspace: &str, range: &Range) -> Option<()> {
        let (group, mut rest) = (GroupId(range.number), range.clone());
        let laggard = NodeId(pick(&mut self.rng, &range.replicas));
        rest.replicas.retain(|id| *id != laggard.0);
        let free = self
            .free_store(range)
            .filter(|_| !rest.replicas.is_empty())?;
        let leaving = NodeId(pick(&mut self.rng, &rest.replicas));
        self.cause(0, Fault::Rift(group, vec![laggard], 3 * SECOND));
        if laggard.0 == range.leader {
            self.cause(0, Fault::Freeze(place_of(laggard), 3 * SECOND));
        }
        self.move_replica(keyspace, &rest, (leaving, free), "moves")
            .await?;
        self.cause(0, Fault::Rift(group, vec![laggard, leaving], 2 * SECOND));
        let ms = self.rng.below(SECOND / 2);
        self.cause(ms, Fault::Thaw(place_of(laggard)));
        self.move_replica(keyspace, &rest, (free, leaving), "returns")
            .await
    }

    /// A store that does not hold a range.
    fn free_store(&mut self, range: &Range) -> Option<NodeId> {
        let mut free = self.operator.stores.clone();
        free.retain(|store| !range.replicas.contains(&store.0));
        (!free.is_empty()).then(|| pick(&mut self.rng, &free))
    }

    fn cause(&self, after_ms: u64, fault: Fault) {
        self.operator.news.get().push(News::Fault(after_ms, fault));
    }

    async fn move_replica(
        &self,
        keyspace: &str,
        range: &Range,
        (from, to): (NodeId, NodeId),
        kind: &'static str,
    ) -> Option<()> {
        self.announce(range, &[from, to], format!("move from {from} to {to}"));
        let group = GroupId(range.number);
        self.note(
            kind,
            self.ranges.move_replica(keyspace, group, from, to).await,
        )
    }

    async fn lead(&mut self, keyspace: &str, range: &Range) -> Option<()> {
        let others = range.replicas.iter().filter(|id| **id != range.leader);
        let others: Vec<_> = others.copied().map(NodeId).collect();
        let to = (!others.is_empty()).then(|| pick(&mut self.rng, &others))?;
        let group = GroupId(range.number);
        self.say(format!("{}: lead to {to}", name(group)));
        self.note("leads", self.ranges.lead(keyspace, group, to).await)
    }

    async fn linger(&mut self, ms_max: u64) {
        self.spawner.sleep(self.rng.below(ms_max)).await;
    }

    fn say(&self, story: String) {
        self.operator.news.get().push(News::Story(story));
    }

    fn announce(&self, range: &Range, others: &[NodeId], story: String) {
        let group = GroupId(range.number);
        self.say(format!("{} on {:?}: {story}", name(group), range.replicas));
        let replicas = range.replicas.iter().copied().map(NodeId);
        let stores = replicas.chain(others.iter().copied()).collect();
        self.operator.news.get().push(News::Target(group, stores));
    }

    /// Counts an order that was carried out.
    fn note(&self, kind: &'static str, outcome: Result<(), RangedError>) -> Option<()> {
        self.say(format!("{kind}: {outcome:?}"));
        self.operator.tally.add(kind, u64::from(outcome.is_ok()));
        outcome.ok()
    }
}

impl World {
    /// The bank, with two ranges or more, and a second keyspace that is there to be dropped.
    pub(super) fn create_keyspaces(&mut self) {
        let most = if self.settings.theme == Theme::Splits {
            1
        } else {
            3
        };
        let first = &self.operator.places[..=self.rng.below(most) as usize];
        let mut split_keys = first.to_vec();
        split_keys.sort_unstable();
        split_keys.dedup();
        let requests = [(BANK, split_keys), (SIDE, Vec::new())];
        let requests = requests.map(|(name, split_keys)| CreateRequest {
            name: name.to_owned(),
            split_keys,
            replicas: self.settings.replicas,
            history_seconds: HISTORY_SECONDS,
            ..CreateRequest::default()
        });
        let outcome = Shared::new(Err("the keyspaces are not created".to_owned()));
        let process = self.any_process().expect("all stores run");
        let (ranges, for_task) = (process.ranges.clone(), outcome.clone());
        process.executor.spawner.run(async move {
            for request in requests {
                let created = ranges.create(request).await;
                created.expect("a cluster without faults creates a keyspace");
            }
            *for_task.get() = Ok(());
        });
        self.wait_for(|_| outcome.get().clone());
    }

    /// Keeps ranges merging and splitting, with further requests at about the time of the seal.
    pub(super) fn reshape(&mut self) {
        let order = pick(&mut self.rng, &[Order::Merge, Order::Merge, Order::Split]);
        self.give_order(order);
        let ms = 1 + self.rng.below(SECOND / 2);
        self.at(self.now + ms, Event::Reshape);
        for _ in 0..2 {
            let ms = self.rng.below(150);
            self.at(self.now + ms, Event::Request);
        }
    }

    pub(super) fn give_order(&mut self, order: Order) {
        let (operator, rng) = (self.operator.clone(), self.rng.split());
        let Some(process) = self.any_process() else {
            return;
        };
        let session = Session {
            operator,
            ranges: process.ranges.clone(),
            spawner: process.executor.spawner.clone(),
            rng,
        };
        process.executor.spawner.run(async move {
            session.carry_out(order).await;
        });
    }

    /// Takes the news that tasks have left.
    pub(super) fn hear_tasks(&mut self) {
        let news = std::mem::take(&mut *self.operator.news.get());
        for one in news {
            match one {
                News::Story(story) => self.say(|| format!("operator: {story}")),
                News::Target(range, stores) => self.aim_at(range, &stores),
                News::Fault(ms, fault) => self.at(self.now + ms, Event::Fault(fault)),
            }
        }
        self.hear_clients();
    }
}
