//! Lists the keyspaces, and cuts them at one instant. `ranged/keyspaces/cut.rs` has the protocol.

use std::time::Duration;

use raft_log::GroupId;
use raft_log::sort::ColdSort;

use super::{Backups, CallError, Result, sleep, unavailable};
use crate::health::backups::DEFAULT;
use crate::ranged::CutError;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::membership::levels::Level;
use flotilla_local::membership::roster::Roster;
use flotilla_local::support::clock::today;
use flotilla_machine::wait::block_on;
use flotilla_proto::backup::{Cut, Keyspace, Kind, Member, Position};
use flotilla_proto::command::KeyspaceKind;

/// Attempts of one call. Writers run between two of them.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

impl Backups {
    /// The cluster and its keyspaces, without positions.
    pub(super) fn describe(&self) -> Result<Cut> {
        let mut keyspaces = vec![Keyspace {
            name: DEFAULT.to_owned(),
            id: DATA_GROUP.0,
            ..crate::recovery::archive::to_archive(self.context.saved_retention)
        }];
        self.catch_up(&keyspaces[0])?;
        let registered = self.registry.keyspaces();
        keyspaces.extend(registered.values().filter_map(|one| {
            let kind = match one.kind() {
                KeyspaceKind::Etcd => Kind::Etcd,
                KeyspaceKind::Consul => Kind::Consul,
                KeyspaceKind::Map => return None,
            };
            Some(Keyspace {
                name: one.name.clone(),
                kind: kind.into(),
                id: one.group,
                ..Keyspace::default()
            })
        }));
        keyspaces.cold_sort_by_key(|one| one.id);
        keyspaces.extend(block_on(self.ranges.open_keyspaces())?);
        let members = Roster::of(&self.registry, &self.peers).members.into_iter();
        let members = members.map(|one| Member {
            id: one.id.0,
            name: one.name,
            store: match one.id == self.context.member {
                true => self.store,
                false => one.store.map_or(0, |store| store.0),
            },
        });
        let is_unfinished = self.ranges.lacks_restored_keyspaces();
        Ok(Cut {
            cluster: self.cluster,
            members: members.collect(),
            time_ms: u64::try_from(today().as_millis()).unwrap_or(u64::MAX),
            timestamp: 0,
            keyspaces,
            level: Level::NEWEST.0,
            unfinished: self.context.unfinished.clone().filter(|_| is_unfinished),
        })
    }

    pub(super) fn cut(&self) -> Result<Cut> {
        let mut changed = String::new();
        for _ in 0..ATTEMPTS_MAX {
            match self.try_cut()? {
                Ok(cut) => return Ok(cut),
                Err(name) => changed = name,
            }
            sleep(ATTEMPT_PAUSE);
        }
        Err(CallError::Unavailable(format!(
            "{changed} changed during each of {ATTEMPTS_MAX} attempts to cut"
        )))
    }

    /// The inner error names the part that changed meanwhile.
    fn try_cut(&self) -> Result<std::result::Result<Cut, String>> {
        let before = self.describe()?;
        let linear = before
            .keyspaces
            .iter()
            .filter(|one| one.kind() != Kind::Ranged);
        let groups: Vec<_> = linear.map(|one| GroupId(one.id)).collect();
        let keyspace = |group: GroupId| before.keyspaces.iter().find(|one| one.id == group.0);
        let instant = match block_on(self.ranges.cut(&groups)) {
            Ok(instant) => instant,
            Err(CutError::Changed(group)) => {
                let name = keyspace(group).map_or("", |one| &one.name);
                return Ok(Err(format!("the keyspace {name:?}")));
            }
            Err(CutError::Unavailable(group, error)) => {
                let no_oracle =
                    CallError::Unavailable("the range directory has no leader".to_owned());
                return Err(keyspace(group).map_or(no_oracle, |one| unavailable(one, error)));
            }
        };
        let mut cut = self.describe()?;
        if cut.keyspaces != before.keyspaces {
            return Ok(Err("the list of keyspaces".to_owned()));
        }
        let ranged = Position {
            index: instant.timestamp.0,
            ..Position::default()
        };
        for (place, keyspace) in cut.keyspaces.iter_mut().enumerate() {
            keyspace.at = Some(instant.positions.get(place).copied().unwrap_or(ranged));
        }
        cut.timestamp = instant.timestamp.0;
        cut.time_ms = u64::try_from(instant.time.as_millis()).unwrap_or(u64::MAX);
        Ok(Ok(cut))
    }
}
