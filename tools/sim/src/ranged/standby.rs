//! "One member may fail" is a promise. Under random faults, moves, snapshots, uploads and replacements, the test stops a store whenever
//! the product's health check says that one may fail. Every group must then commit again at once, with the entries that the other stores already hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use flotilla_effort::pick;
use flotilla_node::health::Standbys;
use multiraft::{GroupStatus, TICK_MS};
use raft_log::vfs::sim::{CrashKind, Rng};
use raft_log::{GroupId, Index, NodeId};

use super::SECOND;
use super::faults::Crash;
use super::settings::{ELECTION_TICKS, Settings, id_of, place_of};
use super::world::{Event, World};
use crate::run::{is_complete, total_of_seeds};

const ELECTION_MS: u64 = ELECTION_TICKS * TICK_MS;
/// As in a server: one look in each window, with the host's answer of a moment before.
const WINDOW_MS: u64 = ELECTION_MS + 10;
/// Followers wait up to two timeouts before they campaign, and a split vote costs as much again.
const FAILOVER_MS: u64 = 8 * ELECTION_MS;

fn status(world: &World, store: NodeId, group: GroupId) -> Option<GroupStatus> {
    let process = world.stores[place_of(store)].up.as_ref()?;
    process.handle.status(group)
}

/// The status of each group at its newest leader, if it has one.
fn leaders(world: &World) -> BTreeMap<GroupId, Option<GroupStatus>> {
    let mut all = BTreeMap::<GroupId, Option<GroupStatus>>::new();
    for process in world.stores.iter().filter_map(|store| store.up.as_ref()) {
        for group in process.handle.groups() {
            let (known, own) = (all.entry(group).or_default(), process.handle.status(group));
            let own = own.filter(|own| own.leader == Some(own.node));
            if own.as_ref().map(|own| own.term) > known.as_ref().map(|known| known.term) {
                *known = own;
            }
        }
    }
    all
}

/// The health monitors of all stores, by store and boot.
#[derive(Default)]
struct Monitors(BTreeMap<(usize, u64), Standbys>);

impl Monitors {
    fn lagging(&mut self, world: &World) -> BTreeSet<NodeId> {
        let mut lagging = BTreeSet::new();
        for (place, store) in world.stores.iter().enumerate() {
            let Some(process) = &store.up else {
                lagging.insert(store.id);
                continue;
            };
            let [now, window] = [world.now, ELECTION_MS].map(Duration::from_millis);
            let standbys = self.0.entry((place, store.boot)).or_default();
            lagging.extend(standbys.look(&process.handle, now, window).lagging);
        }
        lagging
    }
}

/// Stops a store. `due` has the commit indexes of three windows ago.
fn stop_one(
    world: &mut World,
    groups: &BTreeMap<GroupId, GroupStatus>,
    due: &BTreeMap<GroupId, Index>,
) {
    let victim = id_of(world.rng.below(world.stores.len() as u64) as usize);
    for (group, leader) in groups {
        let due = due.get(group).copied().unwrap_or_default();
        let holds = |id: &&NodeId| {
            **id != victim && status(world, **id, *group).is_some_and(|own| own.last_index >= due)
        };
        let holders = leader.voters.iter().filter(holds).count();
        assert!(
            2 * holders > leader.voters.len(),
            "without {victim}, {holders} voters of {group} hold entry {due:?}: {leader:?}"
        );
    }
    // A fault that began within the last two windows is a second failure, which the check cannot know yet. Peace alone leaves pauses.
    world.make_peace();
    for process in world.stores.iter_mut().filter_map(|it| it.up.as_mut()) {
        (process.host_paused_until, process.tasks_paused_until) = (0, 0);
    }
    let crash = Crash {
        kind: CrashKind::Power,
        keep: 0,
        // It may return empty, as a new member does, or after placement has replaced its replicas.
        loses_engine: world.rng.chance(1, 3),
        down_ms: FAILOVER_MS + 1 + world.rng.below(3 * SECOND),
    };
    world.crash(place_of(victim), crash);
    let (deadline, mut waiting) = (world.now + FAILOVER_MS, groups.clone());
    while !waiting.is_empty() {
        if let Some((group, before)) = waiting.first_key_value().filter(|_| world.now >= deadline) {
            let now = before.voters.iter().map(|id| status(world, *id, *group));
            panic!(
                "{group} commits nothing without {victim}: {:#?}",
                Vec::from_iter(now)
            );
        }
        world.run_until(world.now + TICK_MS);
        let now = leaders(world);
        // A group that is gone was dropped or merged.
        waiting.retain(|group, before| {
            now.get(group).is_some_and(|leader| {
                leader.as_ref().is_none_or(|leader| {
                    leader.applied < before.last_index && leader.applied < leader.last_index
                })
            })
        });
    }
    world.tally.count("stores stopped on a promise");
}

fn run(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let settings = Settings {
        replicas: 3,
        fault_ms_max: 3 * SECOND,
        stalls: 0,
        dead_ms: SECOND,
        ..Settings::draw(&mut rng).uploading(&mut rng)
    };
    let mut world = World::with_settings(settings, rng, false);
    (0..world.stores.len()).for_each(|store| world.start(store));
    world.create_keyspaces();
    let (mut monitors, mut commits) = (Monitors::default(), VecDeque::new());
    let (end, mut before) = (
        world.now + 15 * SECOND,
        BTreeMap::<GroupId, GroupStatus>::new(),
    );
    while world.now < end {
        if !std::mem::replace(&mut world.has_trouble, true) {
            world.at(world.now, Event::Clients);
            world.at(world.now, Event::Trouble);
        }
        world.run_until(world.now + WINDOW_MS - 5);
        monitors.lagging(&world);
        world.run_until(world.now + 5);
        let (lagging, all) = (monitors.lagging(&world), leaders(&world));
        let led = all
            .iter()
            .filter_map(|(group, leader)| Some((*group, leader.clone()?)));
        let led: BTreeMap<_, _> = led.collect();
        for (group, old) in std::mem::replace(&mut before, led.clone()) {
            let is_replaced = |id: &NodeId| {
                status(&world, *id, group).is_none()
                    && lagging.contains(id)
                    && led.get(&group).is_some_and(|new| !new.voters.contains(id))
            };
            if old.voters.iter().any(is_replaced) {
                world.tally.count("replicas of stopped stores replaced");
            }
        }
        commits.push_front(
            led.iter()
                .map(|(group, one)| (*group, one.commit))
                .collect(),
        );
        commits.truncate(4);
        // `status --strict` fails while any member is down or lags, or any group lacks a leader or a replica.
        let is_healthy = lagging.is_empty()
            && led.len() == all.len()
            && led.values().all(|one| one.voters.len() >= 3);
        if !is_healthy {
            world.tally.count("looks that promised nothing");
        } else if commits.len() == 4 && world.fuses.is_empty() && world.rng.chance(1, 3) {
            stop_one(&mut world, &led, &commits[3]);
            commits.clear();
        }
    }
    world
}

#[test]
fn every_group_commits_after_the_failure_that_the_health_check_allowed() {
    let total = total_of_seeds(1, pick(1, 4, 60), |seed| {
        let world = run(seed);
        let coverage = world.report().coverage;
        world.end();
        coverage
    });
    eprintln!("{total:#?}");
    for thing in [
        "stores stopped on a promise",
        "looks that promised nothing",
        "replicas of stopped stores replaced",
    ] {
        assert!(total.contains_key(thing) || !is_complete(), "no {thing}");
    }
}
