//! Ranged keyspaces on a member: the ranges that it holds, the map of all of them, and the way to their leaders.
//!
//! The protocol is [`multiraft::ranged`]; this gives it real groups, members and time. Any member takes any request, and asks the leaders
//! of the ranges. There is nothing of it, and no thread, before the first ranged keyspace.

mod begin;
mod client;
mod counts;
mod create;
mod executor;
mod ground;
mod growth;
mod hashed;
mod history;
mod map;
mod split;
mod way;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::forward::CallReply;
use multiraft::ranged::{
    Done, Layout, Leader, MarkBudget, Numbers, Operation, Oracle, Part, Refusal, Request,
    RequestName, Surroundings as _, Timestamp, execute,
};
use prost::Message;
use raft_log::{GroupId, Log, NodeId};

use super::clock::{now, today};
use super::config::DATA_GROUP;
use super::keyspace::NodeContext;
use client::Client;
use executor::Executor;
use flotilla_engine::Engine;
use flotilla_keyspace::ScanPool;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeStore, RangeView};
use flotilla_keyspace::mvcc::{KvStateMachine, MAP_NAME, Store};
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces, Transaction};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::range::Range;
use flotilla_proto::v1::{self as pb, CreateRequest, RangedKeyspace};
use ground::{Draws, MapPlace, Place, RangePlace};
use map::Map;

/// Ranges that have marks of single keys at a time, at 64 KiB each.
const MARKED_RANGES: usize = 512;
const SCAN_THREADS: usize = 2;
const SCANS_QUEUED_MAX: usize = 1_024;
/// What a request takes beside two elections.
const PATIENCE: Duration = Duration::from_secs(5);
/// A member that was not heard for longer gets no lead.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A range on this store.
#[derive(Clone)]
pub(super) struct Member {
    leader: Arc<Leader<RangePlace>>,
}

/// All ranged keyspaces, as this member reaches them. Cheap to clone.
#[derive(Clone)]
pub struct Ranges(Arc<Inner>);

pub(super) struct Inner {
    log: Log,
    /// The default keyspace, in which the map is registered.
    registry: Arc<Store>,
    counts: counts::Counts,
    engine: Arc<dyn Engine>,
    handle: HostHandle<KvStateMachine>,
    executor: Executor,
    draws: Draws,
    scans: Arc<ScanPool>,
    budget: MarkBudget,
    members: RwLock<BTreeMap<GroupId, Member>>,
    /// Ranges that may have an open split, for each of which a task runs.
    splitting: Mutex<BTreeSet<GroupId>>,
    map: RwLock<Option<Arc<Map>>>,
    /// The one range of the map.
    of_map: Arc<Layout>,
    /// The map was written after it was read.
    is_map_old: AtomicBool,
    is_trimming: AtomicBool,
    /// A client has asked something since the last round of `history`.
    is_used: AtomicBool,
    patience: Duration,
    /// Asks for the map, which begins with the first keyspace.
    want_map: Box<dyn Fn() + Send + Sync>,
    /// Tells that there are other ranges.
    map_changed: Box<dyn Fn() + Send + Sync>,
}

impl Inner {
    fn member(&self, range: GroupId) -> Option<Member> {
        let members = self.members.read().unwrap_or_else(PoisonError::into_inner);
        members.get(&range).cloned()
    }

    /// The applied state of a range that this store holds.
    fn view(&self, range: GroupId) -> Option<RangeView> {
        self.member(range)?.leader.ground().place.store.view().ok()
    }

    fn members(&self) -> Vec<Member> {
        let members = self.members.read().unwrap_or_else(PoisonError::into_inner);
        members.values().cloned().collect()
    }

    /// The leader of a range, if that is this store.
    fn led(self: &Arc<Self>, range: GroupId) -> Option<Arc<Leader<RangePlace>>> {
        let member = self.member(range)?;
        let leads = member.leader.ground().place.leads();
        leads.then_some(member.leader)
    }

    fn map(&self) -> Arc<Map> {
        let known = self.map.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = &*known
            && !self.is_map_old.load(Ordering::Acquire)
        {
            return Arc::clone(known);
        }
        drop(known);
        // One reads it at a time, so that an older state never takes the place of a newer one.
        let mut known = self.map.write().unwrap_or_else(PoisonError::into_inner);
        let is_old = self.is_map_old.swap(false, Ordering::AcqRel);
        if let Some(known) = known.as_ref().filter(|_| !is_old) {
            return Arc::clone(known);
        }
        let Some(member) = self.member(MAP_GROUP) else {
            return Arc::default();
        };
        match Map::read(&member.leader.ground().place.store) {
            Ok(map) => Arc::clone(known.insert(Arc::new(map))),
            Err(error) => {
                tracing::error!(%error, "the map of ranges cannot be read");
                self.is_map_old.store(true, Ordering::Release);
                known.clone().unwrap_or_default()
            }
        }
    }

    /// Whether the store of a member has given a sign of life lately.
    fn is_heard(&self, member: NodeId) -> bool {
        (self.handle.silent_for(member)).is_none_or(|silent| silent < SILENCE_MAX)
    }

    /// A number above those of all groups here. After a lost majority the map may not know that some are taken.
    fn unused_number(&self) -> GroupId {
        let marked = self.engine.marks().into_iter().map(|mark| mark.group);
        GroupId(
            marked
                .chain(self.log.groups())
                .max()
                .map_or(0, |last| last.0 + 1),
        )
    }

    fn history_of(&self, range: GroupId) -> u32 {
        let map = self.map();
        let row = map.of(range);
        row.map_or(history::HISTORY_SECONDS, |row| row.keyspace.history_seconds)
    }

    /// Answers what a member asks. Does not block.
    fn answer(self: &Arc<Self>, group: GroupId, op: Op, reply: CallReply) {
        let ranges = Arc::clone(self);
        self.executor.spawn(async move {
            let answer = ranges.carry_out(group, op).await;
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        });
    }

    /// None when this store does not lead: then another one is asked.
    async fn carry_out(
        self: &Arc<Self>,
        group: GroupId,
        op: Op,
    ) -> Option<flotilla_proto::peer::RangeAnswer> {
        let leader = self.led(group)?;
        // Each round of it draws a timestamp, which must not keep it going.
        if !matches!(op, Op::Draw(_)) {
            history::begin(self);
        }
        Some(match op {
            Op::Draw(count) => {
                let oracle = self.draws.oracle.get().filter(|_| group == MAP_GROUP)?;
                wire::drawn(Some(oracle.draw(count).await?))
            }
            Op::Read(read) => {
                let operations = wire::operations(read.operations)?;
                let at = Timestamp(read.timestamp);
                wire::told(leader.read(at, operations.into()).await)
            }
            Op::Take(part) => wire::taken(leader.take(wire::to_part(part)?).await),
            Op::Close(part) => {
                let Part {
                    at,
                    anchor,
                    request,
                    ..
                } = wire::to_part(part)?;
                let (id, request) = (request?.id, request?);
                let name = RequestName { anchor, id };
                wire::closed(leader.close(name, at, request).await)
            }
            Op::Split(key) => wire::plain(Ranges(Arc::clone(self)).divide(&leader, key).await),
            Op::Lead(to) => {
                self.handle.transfer(group, NodeId(to));
                wire::plain(Kind::Yes)
            }
            Op::Ask(question) => wire::answered(leader.answer(wire::to_question(question)?).await),
        })
    }
}

impl Ranges {
    /// For a host that runs. `want_map` asks for the group of the map, and `map_changed` is called when there are other ranges.
    pub(super) fn start(
        handle: &HostHandle<KvStateMachine>,
        context: &NodeContext,
        registry: Arc<Store>,
        want_map: Box<dyn Fn() + Send + Sync>,
        map_changed: Box<dyn Fn() + Send + Sync>,
    ) -> std::io::Result<Self> {
        let for_numbers = handle.clone();
        let ask = move |count, reply: Box<dyn FnOnce(Option<Timestamp>) + Send>| {
            let answered = move |answer: Result<Bytes, _>| {
                let drawn = answer.ok().and_then(wire::hear);
                let first = drawn.map(|heard| heard.at);
                reply(first.filter(|first| *first > Timestamp::ZERO));
            };
            for_numbers.call_leader(MAP_GROUP, wire::call(Op::Draw(count)), Box::new(answered));
        };
        let scans = ScanPool::start_named("flotilla-range", SCAN_THREADS, SCANS_QUEUED_MAX)?;
        Ok(Self(Arc::new(Inner {
            log: context.log.clone(),
            registry,
            counts: counts::Counts::default(),
            engine: Arc::clone(&context.engine),
            splitting: Mutex::default(),
            handle: handle.clone(),
            executor: Executor::default(),
            draws: Draws {
                numbers: Arc::new(Numbers::new(Box::new(ask))),
                oracle: Arc::new(OnceLock::new()),
            },
            scans: Arc::new(scans),
            budget: MarkBudget::new(MARKED_RANGES),
            members: RwLock::default(),
            map: RwLock::default(),
            of_map: Arc::new([(Bytes::new(), MAP_GROUP)].into_iter().collect()),
            is_map_old: AtomicBool::new(true),
            is_trimming: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            patience: PATIENCE + 2 * Duration::from_millis(context.config.election_ms),
            want_map,
            map_changed,
        })))
    }

    /// Serves a range, or the map, whose group has joined the host.
    pub(super) fn add(&self, group: GroupId, store: Arc<RangeStore>) {
        let ranges = &self.0;
        let place = Place {
            handle: ranges.handle.clone(),
            group,
            store,
        };
        let leader = Leader::new(
            RangePlace {
                place: place.clone(),
                draws: ranges.draws.clone(),
                scans: Arc::clone(&ranges.scans),
                ranges: Arc::downgrade(ranges),
            },
            ranges.budget.clone(),
        );
        let leader = Arc::new(leader);
        let mut members = ranges
            .members
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        members.insert(group, Member { leader });
        drop(members);
        if group != MAP_GROUP {
            return self.follow_splits(group, &place.store);
        }
        let of_store = Arc::downgrade(ranges);
        let newest = move || {
            let members = of_store
                .upgrade()
                .map_or_else(Vec::new, |ranges| ranges.members());
            let views = members
                .iter()
                .map(|member| member.leader.ground().place.store.view());
            let newest = views.flatten().map(|view| view.newest());
            newest.max().unwrap_or_default()
        };
        let weak = Arc::downgrade(ranges);
        place.store.on_change(Box::new(move || {
            if let Some(ranges) = weak.upgrade() {
                ranges.is_map_old.store(true, Ordering::Release);
                (ranges.map_changed)();
            }
        }));
        let oracle = Oracle::new(MapPlace {
            place,
            newest: Box::new(newest),
            has_caught_up: AtomicBool::new(false),
            began: (today(), now()),
        });
        // The map joins the host once.
        let _ = ranges.draws.oracle.set(Arc::new(oracle));
        (ranges.map_changed)();
    }

    /// Answers what a member asks of a leader.
    pub(super) fn answer(&self, group: GroupId, op: Op, reply: CallReply) {
        self.0.answer(group, op, reply);
    }

    /// Ends the thread; requests that are under way have no answer then.
    pub(super) fn stop(&self) {
        self.0.executor.stop();
        self.0.scans.close();
    }

    /// For a request to a keyspace, or to the map.
    fn client(&self, keyspace: Option<String>) -> Client {
        Client {
            ranges: Arc::clone(&self.0),
            keyspace,
            began: now(),
        }
    }

    /// A transaction on the map.
    async fn change_map(
        &self,
        client: &Client,
        operations: Vec<Operation>,
    ) -> Result<Done, Refusal> {
        let request = Request {
            operations: operations.into(),
            id: None,
            at: Timestamp::ZERO,
        };
        execute(client, &request).await
    }

    /// Waits until this store has applied all that a group has acknowledged.
    async fn catch_up(&self, group: GroupId) -> Option<()> {
        let (sender, receiver) = multiraft::reply::channel();
        self.0
            .handle
            .read_barrier(group, Box::new(move |done| sender.send(done)));
        receiver.await.ok()?.ok()
    }

    /// Waits until this store has the map as it is now; there is none before the first keyspace.
    async fn fresh(&self) -> Result<Arc<Map>, RangedError> {
        let no_leader = || RangedError::Refused(MAP_GROUP, Refusal::NoLeader);
        if self.0.member(MAP_GROUP).is_none() {
            // Another member may just have made the first keyspace.
            self.catch_up(DATA_GROUP).await.ok_or_else(no_leader)?;
            if !self.0.registry.keyspaces().contains_key(MAP_NAME) {
                return Ok(Arc::default());
            }
            let client = self.client(None);
            while self.0.member(MAP_GROUP).is_none() {
                if !client.pause().await {
                    return Err(no_leader());
                }
            }
        }
        self.catch_up(MAP_GROUP).await.ok_or_else(no_leader)?;
        Ok(self.0.map())
    }

    fn describe(&self, name: &str, row: &map::Row) -> RangedKeyspace {
        let range = |(start, range): (&Bytes, &Range)| {
            let status = self
                .0
                .handle
                .status(GroupId(range.number))
                .unwrap_or_default();
            let members = status.voters.iter().chain(&status.learners);
            pb::Range {
                number: range.number,
                start: start.clone(),
                end: range.end.clone(),
                epoch: range.epoch,
                leader: status.leader.map_or(0, |leader| leader.0),
                replicas: members.map(|id| id.0).collect(),
            }
        };
        RangedKeyspace {
            name: name.to_owned(),
            hashed: row.keyspace.hashed,
            history_seconds: row.keyspace.history_seconds,
            split_bytes: row.keyspace.split_bytes,
            split_requests: row.keyspace.split_requests,
            ranges: row.ranges.iter().map(range).collect(),
        }
    }

    /// The ranges that hold what operations are about.
    fn affected(&self, row: &map::Row, operations: &[Operation]) -> Vec<pb::AffectedRange> {
        let mut counts = BTreeMap::<GroupId, (u32, u32)>::new();
        for piece in operations
            .iter()
            .flat_map(|operation| row.layout.pieces(operation))
        {
            let (reads, writes) = counts.entry(piece.range).or_default();
            *reads += u32::from(piece.operation.reads().is_some());
            *writes += u32::from(piece.operation.writes_from().is_some());
        }
        let affected = counts.into_iter().filter_map(|(group, (reads, writes))| {
            let (start, range) = row.range(group)?;
            let leader = self.0.handle.leader(group);
            Some(pb::AffectedRange {
                range: range.number,
                start: start.clone(),
                end: range.end.clone(),
                epoch: range.epoch,
                leader: leader.map_or(0, |(leader, _)| leader.0),
                reads,
                writes,
            })
        });
        let mut affected: Vec<_> = affected.collect();
        affected.sort_by(|one, other| one.start.cmp(&other.start));
        affected
    }

    /// A map that has a keyspace.
    async fn map_with(&self, name: &str) -> Result<Arc<Map>, RangedError> {
        let mut map = self.0.map();
        if !map.keyspaces.contains_key(name) {
            // It may be new.
            map = self.fresh().await?;
        }
        match map.keyspaces.contains_key(name) {
            true => Ok(map),
            false => Err(RangedError::NoKeyspace(name.to_owned())),
        }
    }
}

impl RangedKeyspaces for Ranges {
    async fn execute(
        &self,
        transaction: Transaction,
    ) -> Result<(Done, Vec<pb::AffectedRange>), RangedError> {
        let Transaction {
            keyspace: name,
            operations,
            id,
            at,
            may_use_all,
        } = transaction;
        let is_hashed = self.map_with(&name).await?.keyspaces[&name].keyspace.hashed;
        let operations = match is_hashed {
            true => {
                if !may_use_all && operations.iter().any(Operation::is_about_many) {
                    return Err(RangedError::Denied(
                        "intervals of a hashed keyspace need the permission for all of its keys"
                            .to_owned(),
                    ));
                }
                hashed::to_places(&operations)?
            }
            false => operations,
        };
        let request = Request { operations, id, at };
        history::begin(&self.0);
        let done = execute(&self.client(Some(name.clone())), &request).await;
        self.0.counts.ended(&done);
        let done = if is_hashed {
            hashed::to_keys(done)
        } else {
            done
        };
        // A split may have come meanwhile.
        let map = self.0.map();
        let row = map.keyspaces.get(&name);
        let affected = row.map_or_else(Vec::new, |row| self.affected(row, &request.operations));
        let done = done.map_err(|refusal| {
            let leaderless = affected.iter().find(|range| range.leader == 0);
            let range = leaderless
                .or(affected.first())
                .map_or(MAP_GROUP.0, |range| range.range);
            RangedError::Refused(GroupId(range), refusal)
        })?;
        Ok((done, affected))
    }

    async fn create(&self, request: CreateRequest) -> Result<RangedKeyspace, RangedError> {
        self.add_keyspace(request).await
    }

    async fn split(&self, name: &str, key: Bytes) -> Result<(), RangedError> {
        if key.is_empty() || key.len() > split::KEY_BYTES_MAX {
            let text = format!(
                "a range begins at a key of 1 to {} bytes",
                split::KEY_BYTES_MAX
            );
            return Err(RangedError::Invalid(text));
        }
        let is_hashed = self.map_with(name).await?.keyspaces[name].keyspace.hashed;
        let key = if is_hashed { hashed::place(&key) } else { key };
        self.split_at(name, key).await.map(drop)
    }

    async fn lead(&self, name: &str, range: GroupId, to: NodeId) -> Result<(), RangedError> {
        let map = self.fresh().await?;
        let row = map.keyspaces.get(name);
        let row = row.ok_or_else(|| RangedError::NoKeyspace(name.to_owned()))?;
        let list = format!("\"flotilla ranges list {name} --json\" names them");
        if row.range(range).is_none() {
            let text = format!("{} is none of the ranges of {name:?}; {list}", range.0);
            return Err(RangedError::Invalid(text));
        }
        let client = self.client(None);
        while client.reach(range).await {
            let status = self.0.handle.status(range).unwrap_or_default();
            if !status.voters.contains(&to) {
                let text = format!("{:x} is none of the voters of the range; {list}", to.0);
                return Err(RangedError::Invalid(text));
            }
            if status.leader == Some(to) {
                return Ok(());
            }
            // The range takes no writes while it waits for the member, so one that is silent is not tried.
            if !self.0.is_heard(to) {
                let text = format!("member {:x} does not answer; start it first", to.0);
                return Err(RangedError::NotReady(text));
            }
            self.0.call(range, Op::Lead(to.0)).await;
            if !client.pause().await {
                break;
            }
        }
        Err(RangedError::Refused(range, Refusal::NoLeader))
    }

    async fn list(&self, name: &str) -> Result<Vec<RangedKeyspace>, RangedError> {
        let map = self.fresh().await?;
        if !name.is_empty() && !map.keyspaces.contains_key(name) {
            return Err(RangedError::NoKeyspace(name.to_owned()));
        }
        let rows = map
            .keyspaces
            .iter()
            .filter(|(known, _)| name.is_empty() || name == *known);
        Ok(rows.map(|(name, row)| self.describe(name, row)).collect())
    }
}
