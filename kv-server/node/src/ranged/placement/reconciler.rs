//! Makes this store hold the replicas that the map names for it, and no others. `docs/internals/durability.md` says what a crash after each step leaves.
//!
//! It acts only on a map that a majority has confirmed: the one that a start finds may be older than the logs, and would bring back a replica
//! that has left, or destroy one that has come.
//!
//! A round examines only the ranges whose rows or replicas have changed, and those that are waiting for a split.
//!
//! A replica is known by the creation of its log. One that the map does not expect here goes: off the host, out of the log, and then its mark is
//! emptied, which leaves its rows to the sweep.
//!
//! The right half of a split begins with the state that its parent gave it, so it waits while the parent is here and has not come to the split.
//! If a snapshot took the parent beyond the split, or the parent is not here, the half begins empty and gets a snapshot too. An empty member
//! cannot be elected, since a split ends only after a majority has an entry of the new log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{Split, View as _};
use raft_log::{ErrorKind, GroupId, NodeId, Record, WriteBatch};
use raft_node::core::Membership;
use tracing::{info, warn};

use super::state::{Placement, lock};
use super::sweeping;
use crate::ranged::map::{self, Map, Touched};
use crate::ranged::seam::Beginning;
use flotilla_engine::{EngineError, Trouble};
use flotilla_keyspace::mvcc::range::{FIRST_RANGE, MAP_GROUP, marks};
use flotilla_keyspace::testing::{Bug, is_on};
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::IdentityError;

/// Until work that could not be done is tried again.
const PAUSE: Duration = Duration::from_millis(200);

/// Some ranges on this store, as of one look.
struct Look {
    groups: BTreeSet<GroupId>,
    /// The creation of each log.
    logs: BTreeMap<GroupId, u64>,
    /// The home of each state.
    homes: BTreeMap<GroupId, GroupId>,
    /// The open splits, by their left halves.
    splits: Vec<(GroupId, Split)>,
}

/// The difference between that and a map.
#[derive(Default)]
struct Plan {
    /// Their logs and their states go.
    gone: Vec<GroupId>,
    /// They begin, as far as they have not, and join the host.
    new: Vec<(GroupId, Beginning)>,
    /// Some of those need their marks durable first.
    needs_marks: bool,
    /// They depend on a split, so the next round examines them again.
    waiting: Vec<GroupId>,
}

/// Why a round ends early.
enum Halt {
    /// It is tried again.
    Later,
    Failed(NodeError),
}

impl<E: Into<NodeError>> From<E> for Halt {
    fn from(error: E) -> Self {
        let error = error.into();
        let passes = match &error {
            NodeError::Identity(error) => !matches!(error, IdentityError::Unsynced { .. }),
            NodeError::Log(error) => error.kind() == ErrorKind::Full,
            NodeError::Engine(error) => matches!(error.trouble(), Trouble::Full | Trouble::Passing),
            _ => false,
        };
        if !passes {
            return Self::Failed(error);
        }
        warn!(%error, "cannot start or remove a replica yet; retrying");
        Self::Later
    }
}

/// The map or the ranges of this store have changed.
pub(super) fn wish(placement: &Arc<Placement>) {
    // Without the map everything would seem to be gone.
    if placement.shared.held(MAP_GROUP).is_some() {
        placement.wish(&placement.tasks.reconciling, run);
    }
}

async fn run(placement: Arc<Placement>) {
    while placement.tasks.reconciling.next_round() {
        let mut pause = PAUSE;
        while let Err(halt) = placement.hold().await {
            if let Halt::Failed(error) = halt {
                let reason = format!("cannot start or remove a replica: {error}");
                return placement.shared.disk.member.fail(reason);
            }
            if !placement.shared.runtime.sleep(pause).await {
                return;
            }
            pause = (2 * pause).min(10 * PAUSE);
        }
    }
}

fn members(voters: Vec<NodeId>, learners: Vec<NodeId>) -> Membership {
    Membership {
        learners,
        ..Membership::of_voters(voters)
    }
}

impl Placement {
    async fn hold(self: &Arc<Self>) -> Result<(), Halt> {
        // Reading the map collects its changes.
        self.shared.applied_map().map_err(|_| Halt::Later)?;
        let touched = std::mem::take(&mut *lock(&self.unreconciled));
        if touched.all {
            // This is a start, or a snapshot has replaced the directory.
            sweeping::wish(self);
        }
        let waiting = self.reconcile(&touched).await;
        let mut next = lock(&self.unreconciled);
        let waiting = waiting.inspect_err(|_| next.add(&touched))?;
        next.ranges.extend(waiting);
        Ok(())
    }

    /// Returns the ranges that have to wait.
    async fn reconcile(self: &Arc<Self>, touched: &Touched) -> Result<Vec<GroupId>, Halt> {
        // The look comes first: then the map is no older than anything that it found.
        let held = self.look(touched)?;
        let plan = self.plan(&held, &self.shared.map())?;
        if plan.gone.is_empty() && plan.new.is_empty() {
            return Ok(plan.waiting);
        }
        if !is_on(Bug::BeginsByStaleMap) {
            self.shared.catch_up(MAP_GROUP).await.ok_or(Halt::Later)?;
        }
        let map = self.shared.applied_map().map_err(|_| Halt::Later)?;
        let mut plan = self.plan(&held, &map)?;
        let busy = self.leave(&plan.gone).await;
        plan.gone.retain(|group| !busy.contains(group));
        plan.new.retain(|(group, _)| !busy.contains(group));
        self.destroy(plan.gone).await?;
        self.begin(plan.new, plan.needs_marks).await?;
        busy.is_empty().then_some(plan.waiting).ok_or(Halt::Later)
    }

    fn look(&self, touched: &Touched) -> Result<Look, EngineError> {
        let (log, engine, mut groups) = (
            &self.shared.disk.log,
            self.shared.disk.engine.as_ref(),
            touched.ranges.clone(),
        );
        if touched.all {
            let (map, states) = (self.shared.map(), marks::states(engine)?);
            groups.extend(map.numbers().chain(map.merges.keys().copied()));
            groups.extend(
                log.groups()
                    .into_iter()
                    .chain(states.iter().map(|(group, _)| *group)),
            );
        }
        groups.retain(|group| *group >= FIRST_RANGE);
        let logs = groups
            .iter()
            .filter_map(|id| Some((*id, log.group(*id)?.base.creation)));
        let splitting = self.splitting().clone().into_iter();
        let open = |left| Some((left, self.shared.view(left)?.standing().split.clone()?));
        let mut look = Look {
            logs: logs.collect(),
            splits: splitting.filter_map(open).collect(),
            homes: BTreeMap::new(),
            groups,
        };
        for group in &look.groups {
            look.homes
                .extend(marks::home(engine, *group)?.map(|home| (*group, home)));
        }
        Ok(look)
    }

    /// Whether a range with a log has its rows in a home.
    fn is_home_used(&self, home: GroupId) -> Result<bool, EngineError> {
        let states = marks::states(self.shared.disk.engine.as_ref())?;
        Ok(states
            .iter()
            .any(|(group, other)| *other == home && self.shared.disk.log.group(*group).is_some()))
    }

    /// Whether this store keeps the log or the state that it has of a range.
    fn stays(&self, held: &Look, map: &Map, group: GroupId) -> Result<bool, EngineError> {
        Ok(
            match (held.logs.get(&group), held.homes.get(&group), map.of(group)) {
                (None, None, _) => true,
                _ if map.is_retired(group) => false,
                (Some(creation), _, Some(row)) => {
                    row.creation_on(group, self.shared.me) == Some(*creation)
                }
                // The new range of a split or a merge, unless its keyspace was dropped.
                (Some(creation), _, None) => map
                    .keyspaces
                    .values()
                    .any(|row| row.creation(group) == *creation),
                (None, _, Some(row)) => {
                    row.creation_on(group, self.shared.me) == Some(row.creation(group))
                }
                // Its parent has the split open, or applies it again after a crash.
                (None, Some(home), None) => {
                    held.splits.iter().any(|(_, split)| split.range == group)
                        || self.is_home_used(*home)?
                }
            },
        )
    }

    fn plan(&self, held: &Look, map: &Map) -> Result<Plan, EngineError> {
        let (me, mut plan) = (self.shared.me, Plan::default());
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        for &group in &held.groups {
            if !self.stays(held, map, group)? {
                plan.gone.push(group);
            } else if map.of(group).is_none()
                && (held.logs.contains_key(&group) || held.homes.contains_key(&group))
            {
                plan.waiting.push(group);
            }
            if let Some(merge) = map.merges.get(&group)
                && let Some(row) = map.created(merge.creation)
                && merge.range.voters.contains(&me.0)
                && !self.shared.handle.has(group)
            {
                let first = members(ids(&merge.range.voters), Vec::new());
                plan.new.push((
                    group,
                    Beginning {
                        creation: row.creation(group),
                        first,
                        later: None,
                    },
                ));
            }
            let wanted = map
                .of(group)
                .and_then(|row| row.range(group).zip(row.creation_on(group, me)));
            let Some(((start, range), creation)) = wanted else {
                continue;
            };
            if self.shared.handle.has(group) && held.logs.get(&group) == Some(&creation) {
                continue;
            }
            let later = map::replica(range, me).filter(|replica| replica.number != 0);
            if later.is_none() && self.will_split(range.parent, start) {
                plan.waiting.push(group);
                continue;
            }
            plan.needs_marks |= later.is_some() || range.parent != 0;
            let first = members(ids(&range.voters), ids(&range.learners));
            plan.new.push((
                group,
                Beginning {
                    creation,
                    first,
                    later,
                },
            ));
        }
        for (left, split) in &held.splits {
            let first = members(split.voters.clone(), split.learners.clone());
            let is_new = !self.shared.handle.has(split.range)
                && map.of(split.range).is_none()
                && !map.is_retired(split.range);
            if let Some(row) = map.of(*left).filter(|_| is_new && first.contains(me)) {
                let beginning = Beginning {
                    creation: row.creation(split.range),
                    first,
                    later: None,
                };
                plan.needs_marks = true;
                plan.new.push((split.range, beginning));
            }
        }
        Ok(plan)
    }

    /// Whether the parent of a range is here, and still has the range's first key.
    fn will_split(&self, parent: u64, start: &Bytes) -> bool {
        let view = (parent != 0)
            .then(|| self.shared.view(GroupId(parent)))
            .flatten();
        view.is_some_and(|view| view.standing().has_begun && view.standing().bounds.contains(start))
    }

    /// Takes ranges off the host. Returns those that a snapshot keeps there for now.
    async fn leave(&self, groups: &[GroupId]) -> Vec<GroupId> {
        let mut busy = Vec::new();
        for group in groups
            .iter()
            .copied()
            .filter(|id| self.shared.handle.has(*id))
        {
            match self
                .shared
                .asked(|handle, reply| handle.leave(group, reply))
                .await
            {
                Some(()) => {
                    self.forget(group);
                    info!(%group, "removed a replica from this member");
                }
                None => busy.push(group),
            }
        }
        busy
    }

    async fn destroy(self: &Arc<Self>, groups: Vec<GroupId>) -> Result<(), Halt> {
        if groups.is_empty() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        for group in groups
            .iter()
            .filter(|id| self.shared.disk.log.group(**id).is_some())
        {
            batch.push(*group, Record::Destroy);
        }
        if !batch.is_empty() {
            let ticket = self.shared.disk.log.submit(batch)?;
            // The log shows the groups as gone already, so no other round may come before that is durable.
            loop {
                let log = self.shared.disk.log.clone();
                match self.work(move || Ok(log.wait(ticket)?)).await {
                    Err(Halt::Later) if self.shared.runtime.sleep(PAUSE).await => {}
                    waited => break waited?,
                }
            }
        }
        let (disk, gone) = (self.shared.disk.clone(), groups.clone());
        // The rows go also if that fails: on a full disk they are the room that is needed.
        let forgotten = self.work(move || disk.forget(&gone)).await;
        let cleared = self.shared.write_engine(move |engine| {
            (groups.into_iter()).try_for_each(|group| marks::clear(engine, group, group))
        });
        cleared.await.ok_or(Halt::Later)??;
        sweeping::wish(self);
        // A right half may have waited for one of them.
        wish(self);
        forgotten
    }

    async fn begin(
        self: &Arc<Self>,
        new: Vec<(GroupId, Beginning)>,
        needs_marks: bool,
    ) -> Result<(), Halt> {
        if new.is_empty() {
            return Ok(());
        }
        if needs_marks {
            self.settle_marks(&new).await?;
        }
        let disk = self.shared.disk.clone();
        let opened = self.work(move || {
            disk.begin(&new)?;
            let groups = new.iter().map(|(group, _)| disk.open(*group));
            groups.collect::<Result<Vec<_>, _>>()
        });
        for (opened, store) in opened.await? {
            let group = opened.id();
            let joined = self
                .shared
                .asked(|handle, reply| handle.join(opened, reply));
            joined.await.ok_or(Halt::Later)?;
            info!(%group, "started a replica");
            self.add(group, &store);
        }
        Ok(())
    }

    /// Sees to it that no crash and no split changes the state with which a log begins.
    async fn settle_marks(&self, new: &[(GroupId, Beginning)]) -> Result<(), Halt> {
        if self.shared.disk.engine.out_of_space() {
            return Err(Halt::Later);
        }
        let home = |how: &Beginning| how.later.map(|later| GroupId(later.number));
        let homes: Vec<_> = new.iter().map(|(id, how)| (*id, home(how))).collect();
        let written = self.shared.write_engine(move |engine| {
            homes.into_iter().try_for_each(|(group, home)| match home {
                Some(home) => marks::clear(engine, group, home),
                None => marks::reserve(engine, group),
            })
        });
        written.await.ok_or(Halt::Later)??;
        if is_on(Bug::RangeBeginsBeforePersist) {
            return Ok(());
        }
        let engine = Arc::clone(&self.shared.disk.engine);
        self.work(move || Ok(engine.persist()?)).await
    }

    async fn work<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, Halt> {
        Ok(self.shared.runtime.run(job).await.ok_or(Halt::Later)??)
    }
}
