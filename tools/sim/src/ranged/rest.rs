//! The checker *rest*: the state that a cluster has to reach once clients and faults have ended.
//!
//! No range has an undecided value, an upload, a record, an open split or a move. Each store holds the groups that the map gives it, and nothing of any
//! other: no log, snapshot or row. The replicas of a range have the same rows.
//!
//! Rows are read by the layout of `docs/internals/format.md`, and given to ranges by their keys. So the claims that the product keeps have no say.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_engine::Engine as _;
use flotilla_engine::expiry::split_short_header;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeMachine, RangeView};
use flotilla_proto::range::Range;
use multiraft::ranged::{Keys, Span, Timestamp, View as _};
use prost::Message as _;
use raft_log::{GroupId, Index, NodeId};

use super::history::Effects;
use super::post::name;
use super::store::{Process, Store};
use super::workload::{BANK, SIDE, receipt_of};
use super::world::World;

/// The table of the newest values, and that of all other versions.
const LIVE: u8 = 21;
const PAST: u8 = 22;
/// The first byte of a live row that contains its value. Any other live row refers to a version in the table of the past.
const INLINE: u8 = 0;
/// Bytes of table, group and generation, with which each key of the engine begins.
const PREFIX: usize = 13;

/// Returns the reason why the cluster is not at rest, unless a condition holds.
macro_rules! require {
    ($condition:expr, $($reason:tt)+) => {
        if !$condition {
            return Err(format!($($reason)+));
        }
    };
}

/// A range as the map has it.
struct Placed {
    keyspace: String,
    bounds: Span,
    row: Range,
}

type Map = BTreeMap<GroupId, Placed>;

/// Table, key without its home, and value.
type Row = (u8, Bytes, Bytes);

fn process(store: &Store) -> &Process {
    store.up.as_ref().expect("all stores run in peace")
}

/// The state of a range in the engine of a store.
pub(super) fn view(store: &Store, group: GroupId) -> RangeView {
    let opened = RangeMachine::open(Arc::new(store.engine.clone()), group);
    let view = opened.expect("an engine in memory can be read").1.view();
    view.expect("an engine in memory can be read")
}

fn read_map(store: &Store) -> Map {
    let (mut map, start, end) = (Map::new(), "r/".into(), "r0".into());
    let scanned = view(store, MAP_GROUP).scan(&Span { start, end }, Timestamp::MAX, &mut |found| {
        let mut parts = found.key[2..].splitn(2, |byte| *byte == b'/');
        let (keyspace, start) = parts.next().zip(parts.next()).expect("a name, then a key");
        let row = Range::decode(found.value).expect("the row of a range");
        let (start, end) = (Bytes::copy_from_slice(start), row.end.clone());
        let placed = Placed {
            keyspace: String::from_utf8_lossy(keyspace).into_owned(),
            bounds: Span { start, end },
            row,
        };
        map.insert(GroupId(placed.row.number), placed);
        true
    });
    scanned.expect("an engine in memory can be read");
    map
}

/// The groups that a store is to hold.
fn groups_of(map: &Map, id: NodeId) -> Vec<GroupId> {
    let held = map
        .iter()
        .filter(|(_, range)| range.row.replicas.iter().any(|one| one.member == id.0));
    [MAP_GROUP]
        .into_iter()
        .chain(held.map(|(group, _)| *group))
        .collect()
}

fn check_groups(store: &Store, map: &Map) -> Result<(), String> {
    let (id, Process { handle, disk, .. }) = (store.id, process(store));
    let wanted = groups_of(map, id);
    let names = |groups: &[GroupId]| groups.iter().copied().map(name).collect::<Vec<_>>();
    // A range that has left keeps an empty mark.
    let marks = store.engine.marks().into_iter();
    let marked = marks
        .filter(|mark| mark.index > Index::ZERO)
        .map(|mark| mark.group)
        .collect();
    for (part, groups) in [
        ("host", handle.groups()),
        ("log", disk.log.groups()),
        ("engine", marked),
    ] {
        require!(
            groups == wanted,
            "the {part} of store {id} has {:?}, and the map gives it {:?}",
            names(&groups),
            names(&wanted)
        );
    }
    for file in disk.snapshots.list().expect("the disk is there") {
        let group = file.group;
        require!(
            wanted.contains(&group),
            "store {id} keeps a snapshot of {}",
            name(group)
        );
    }
    Ok(())
}

fn check_replica(store: &Store, group: GroupId, map: &Map) -> Result<(), String> {
    let replica = format!("{} on store {}", name(group), store.id);
    let status = process(store).handle.status(group).unwrap_or_default();
    let is_served =
        status.leader.is_some() && !status.guarded && status.applied == status.last_index;
    require!(is_served, "{replica} is {status:?}");
    let view = view(store, group);
    let standing = view.standing();
    require!(
        standing.split.is_none(),
        "{replica} has an open split: {standing:?}"
    );
    require!(view.sealed_for().is_none(), "{replica} is sealed");
    let undecided = view.undecided(&Keys::Span(Span::default()), Timestamp::MAX);
    let undecided = undecided.expect("they are in memory");
    require!(
        undecided.is_empty() && standing.undecided == 0,
        "{replica} has undecided values: {undecided:?}"
    );
    require!(view.uploads().is_none(), "{replica} has uploads");
    let records = view.attempts().expect("an engine in memory can be read");
    require!(records.is_empty(), "{replica} has records: {records:?}");
    let Some(Placed { bounds, row, .. }) = map.get(&group) else {
        return Ok(());
    };
    let voters: BTreeSet<_> = status.voters.iter().map(|id| id.0).collect();
    require!(
        voters == row.replicas.iter().map(|one| one.member).collect() && status.learners.is_empty(),
        "{replica} is {status:?}, and the map has {row:?}"
    );
    require!(
        standing.bounds == *bounds || !standing.has_begun,
        "{replica} has {:?}, and the map has {bounds:?}",
        standing.bounds
    );
    Ok(())
}

/// The user's key in the key of a row. No key of a run has a zero byte.
fn user_key(rest: &[u8]) -> &[u8] {
    rest.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// All rows of a store's engine, by the ranges that hold their keys.
fn rows_of(store: &Store, map: &Map) -> Result<BTreeMap<GroupId, Vec<Row>>, String> {
    let id = store.id;
    let mut rows: BTreeMap<_, _> = groups_of(map, id)
        .into_iter()
        .map(|group| (group, Vec::new()))
        .collect();
    let mut homes = BTreeMap::new();
    for pair in store
        .engine
        .snapshot()
        .range(Bound::Unbounded, Bound::Unbounded)
    {
        let (key, value) = pair.expect("an engine in memory can be read");
        let (home, rest) = (key.slice(1..PREFIX), key.slice(PREFIX..));
        let keyspace = if rest.starts_with(b"S") { SIDE } else { BANK };
        let holds =
            |range: &Placed| range.keyspace == keyspace && range.bounds.contains(user_key(&rest));
        let owner = match home.starts_with(&MAP_GROUP.0.to_be_bytes()) {
            true => Some(MAP_GROUP),
            false => map
                .iter()
                .find(|(_, range)| holds(range))
                .map(|(group, _)| *group),
        };
        let Some((owner, own)) = owner.and_then(|owner| Some((owner, rows.get_mut(&owner)?)))
        else {
            return Err(format!("store {id} has a row without an owner: {key:?}"));
        };
        let (first, floor) = homes
            .entry(owner)
            .or_insert_with(|| (home.clone(), view(store, owner).standing().floor));
        require!(
            *first == home,
            "store {id} has rows of {} in two homes: {key:?}",
            name(owner)
        );
        // Each engine drops expired versions at its own pace, and a snapshot has no headers.
        match split_short_header(&value).filter(|_| key[0] == PAST) {
            Some((until, _)) if until <= floor.0 => {}
            Some((_, plain)) => own.push((PAST, rest, value.slice_ref(plain))),
            None => own.push((key[0], rest, value)),
        }
    }
    Ok(rows)
}

/// The rows of each range, if all of its replicas have the same.
fn common_rows(
    stores: &[Store],
    map: &Map,
) -> Result<BTreeMap<GroupId, (NodeId, Vec<Row>)>, String> {
    let mut common = BTreeMap::new();
    for store in stores {
        for (group, rows) in rows_of(store, map)? {
            let (first, known) = common
                .entry(group)
                .or_insert_with(|| (store.id, rows.clone()));
            require!(
                *known == rows,
                "{} differs on stores {first} and {}, first in {:?}",
                name(group),
                store.id,
                (known.iter().find(|row| !rows.contains(row)))
                    .or(rows.iter().find(|row| !known.contains(row)))
            );
        }
    }
    Ok(common)
}

/// The timestamp of the version that a row stores, if it stores one.
fn version_in((table, rest, value): &Row) -> Option<Timestamp> {
    match (*table, &value[..]) {
        (LIVE, [INLINE, record @ ..]) => {
            let at = record.first_chunk().expect("a live row has a timestamp");
            Some(Timestamp(u64::from_le_bytes(*at)))
        }
        (PAST, _) => {
            let inverted = rest.last_chunk().expect("a version ends in its timestamp");
            Some(Timestamp(!u64::from_be_bytes(*inverted)))
        }
        _ => None,
    }
}

/// Checks all but the rows.
pub(super) fn check_ranges(stores: &[Store]) -> Result<(), String> {
    let map = read_map(&stores[0]);
    for (group, Placed { row, .. }) in &map {
        require!(
            row.r#move.is_none(),
            "{} is still moving: {row:?}",
            name(*group)
        );
    }
    for store in stores {
        check_groups(store, &map)?;
        for group in groups_of(&map, store.id) {
            check_replica(store, group, &map)?;
        }
    }
    Ok(())
}

fn look(stores: &[Store]) -> Result<Effects, String> {
    check_ranges(stores)?;
    let mut effects = Effects::new();
    let common = common_rows(stores, &read_map(&stores[0]))?;
    let of_ranges = common.iter().filter(|(group, _)| **group != MAP_GROUP);
    for row in of_ranges.flat_map(|(_, (_, rows))| rows) {
        if let Some((number, at)) = receipt_of(user_key(&row.1)).zip(version_in(row)) {
            effects.entry(number).or_default().push(at);
        }
    }
    Ok(effects)
}

impl World {
    /// Waits for rest, and returns the effects that the receipts show then.
    pub(super) fn come_to_rest(&mut self) -> Effects {
        self.wait_for(|world| look(&world.stores))
    }
}
