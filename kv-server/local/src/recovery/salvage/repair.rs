//! Repairs the keyspaces of a rewritten engine, and proves that the copy opens.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use flotilla_machine::HostError;
use raft_log::{GroupId, Log, NodeId};

use crate::config::{Config, DATA_GROUP, Observers};
use crate::driver::Local;
use crate::error::NodeError;
use crate::files::identity::Identity;
use crate::membership::peers::PeerBook;
use flotilla_engine::Engine;
use flotilla_engine::lsm::salvage::Hole;
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_keyspace::mvcc::{MAP_NAME, Store};
use flotilla_keyspace::salvage::{Loss, list_conditional_writes, repair};
use flotilla_keyspace::{FIRST_RANGE, MAP_GROUP, is_range};
use flotilla_proto::command::Keyspace;

const READ_BYTES: usize = 1 << 20;

/// Those of each group, still without the name of its keyspace.
pub(super) type Losses = BTreeMap<GroupId, Vec<Loss>>;

pub(super) fn keyspaces(
    dir: &Path,
    holes: &[Hole],
    log: &Log,
    peers: Option<&PeerBook>,
) -> Result<Losses, NodeError> {
    let engine = LsmEngine::open(dir, LsmOptions::default())?;
    let marks = engine.marks();
    let hosted: Vec<_> = marks
        .iter()
        .filter_map(|mark| registration(mark.group, peers?))
        .collect();
    let mut losses = Losses::new();
    for mark in marks {
        let (group, mut next) = (mark.group, mark.index.next());
        let hosted = if group == DATA_GROUP {
            &hosted[..]
        } else {
            &[]
        };
        let mut lost = repair(&engine, holes, mark, hosted)?;
        let Some(info) = log.group(group) else {
            continue;
        };
        next = next.max(info.base.index.next());
        // The entries of a range have no conditions.
        while !lost.is_empty() && !is_range(group) && next <= info.last_index {
            for entry in log.entries(group, next..info.last_index.next(), READ_BYTES)? {
                list_conditional_writes(&entry, &mut lost);
                next = entry.index.next();
            }
        }
        let mut seen = BTreeSet::new();
        lost.retain(|loss| seen.insert(loss.to_string()));
        losses.insert(group, lost);
    }
    // A flush waits for a full disk unless the engine is closing, and `close` would leave these changes to a log that lacks them.
    engine.begin_close();
    engine.persist()?;
    engine.close()?;
    Ok(losses)
}

/// What `PEERS` knows of a keyspace beside the default one: all but its name.
fn registration(group: GroupId, peers: &PeerBook) -> Option<Keyspace> {
    let known = peers
        .beginning(group)
        .filter(|_| group != DATA_GROUP && group < FIRST_RANGE)?;
    let ids = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect();
    Some(Keyspace {
        name: match group {
            MAP_GROUP => MAP_NAME.to_owned(),
            _ => format!("salvaged-{}", group.0),
        },
        group: group.0,
        creation: known.creation,
        voters: ids(&known.first.voters),
        learners: ids(&known.first.learners),
        kind: known.kind.into(),
    })
}

/// Replays and hashes every group of the copy. Returns the losses with the names of their keyspaces.
pub(super) fn verify(
    dir: &Path,
    identity: Option<Identity>,
    losses: Losses,
    replay: Replay,
) -> Result<Vec<Loss>, NodeError> {
    let groups: Vec<_> = losses.keys().copied().collect();
    let start = |Identity { name, .. }| {
        let config = Config {
            name,
            read_only: true,
            identity_file: Some(super::UNVERIFIED),
            ..Config::new(dir)
        };
        replay(config, &groups)
    };
    let verified = match identity.map(start).transpose() {
        // A member of a cluster cannot run without its peers.
        Err(NodeError::NotAlone { .. }) => None,
        verified => verified?,
    };
    let mut verified = verified.into_iter().flatten();
    let mut all = Vec::new();
    for (group, mut lost) in losses {
        let found = verified.next();
        let (name, is_sql) = found
            .flatten()
            .unwrap_or_else(|| (format!("of group {}", group.0), false));
        if lost.iter().any(|loss| loss.keys.is_some()) {
            if is_sql {
                lost.push(Loss::of("rows, index entries or tables are missing: drop and recreate the indexes, and check the foreign keys"));
            } else if group == MAP_GROUP {
                lost.push(Loss::of("ranged keyspaces and SQL databases may be missing or unusable: restore them from a backup"));
            }
        }
        for mut loss in lost {
            loss.keyspace.clone_from(&name);
            all.push(loss);
        }
    }

    Ok(all)
}

/// The name of a group's keyspace, and whether that is a SQL database. `None` if the copy lacks the group.
pub type Verified = Option<(String, bool)>;

/// Opens a copy read-only, and replays and hashes these groups.
pub type Replay = fn(Config, &[GroupId]) -> Result<Vec<Verified>, NodeError>;

/// The [`Replay`] for a copy that needs no node.
pub fn replay_alone(config: Config, groups: &[GroupId]) -> Result<Vec<Verified>, NodeError> {
    let local = Local::open(&config, Box::new(|_| ()), &Observers::default())?;
    let default = local.default_keyspace().keyspace().store.clone();
    let verify = |group: &GroupId| {
        let replica = local.replica(*group);
        replica.map_or(Ok(None), |replica| {
            verify_keyspace(
                replica.check_current(),
                *group,
                Some(&replica.keyspace().store),
                &default,
            )
        })
    };
    let verified = groups.iter().map(verify).collect();
    local.close().and(verified)
}

/// Hashes a keyspace whose replay has ended with this outcome. `registry` is the default keyspace.
pub fn verify_keyspace(
    replayed: Result<(), HostError>,
    group: GroupId,
    store: Option<&Store>,
    registry: &Store,
) -> Result<Verified, NodeError> {
    match replayed {
        // A large command does not fit into the memory of a read-only start. The rows before it are verified.
        Ok(()) | Err(HostError::NeedsSpace(_)) => {}
        Err(error) => return Err(NodeError::Host(error.to_string())),
    }
    if let Some(Err(error)) = store.map(Store::state_hash) {
        return Err(NodeError::NotRecoverable(format!(
            "the copy does not verify: {error}"
        )));
    }
    let registered = registry.keyspaces();
    let known = registered.values().find(|one| one.group == group.0);
    Ok(Some((
        known.map_or("default", |one| &one.name).to_owned(),
        false,
    )))
}
