//! The calls of [`RangedKeyspaces`]: transactions, administration and restores.
//!
//! A restore creates its keyspace *closed*, in one transaction on the range directory, so no member ever sees the keyspace without that
//! mark. The last step replaces the mark with a new timestamp, from which the keyspace serves. Reads and retried requests from before
//! that timestamp are refused, because a backup has neither old versions nor request ids. A crash of the client leaves the keyspace
//! closed, and the next restore replaces it.

use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{Done, Operation, Refusal, Span, Surroundings as _, Timestamp};
use raft_log::sort::ColdSort;
use raft_log::{GroupId, NodeId};

use super::names::backup_name;
use super::{create, quota};
use crate::ranged::map::{self, Map, Row, being_restored};
use crate::ranged::placement::split;
use crate::ranged::routing::hashed;
use crate::ranged::size::{Count, MEASURE_WAIT};
use crate::ranged::upgrade::Confirmers;
use crate::ranged::{Ranges, feed};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::{Feed, RangedError, RangedKeyspaces, Transaction};
use flotilla_local::membership::levels::Level;
use flotilla_proto::range::Keyspace;
use flotilla_proto::v1::{
    AffectedRange, ConfigureRequest, CreateRequest, Database, KeyspaceQuota, MemberZone,
    OverviewResponse, RangedKeyspace, RestoreResponse,
};

fn superseded(name: &str) -> RangedError {
    RangedError::Invalid(format!(
        "this restore of {name:?} has ended: the keyspace was dropped or opened, or another restore replaced it"
    ))
}

/// The keyspace that a restore created.
fn row_of<'a>(map: &'a Map, name: &str, restore: u64) -> Result<&'a Row, RangedError> {
    let row = map.keyspaces.get(name);
    let row = row.filter(|row| row.keyspace.creation == restore && row.opened.is_some());
    row.ok_or_else(|| superseded(name))
}

/// Refuses a request about a time before the keyspace existed, or before its restore finished.
pub(super) fn check_past(row: &Row, transaction: &Transaction) -> Result<(), Refusal> {
    let start = row.history_start();
    if transaction.at != Timestamp::ZERO && transaction.at <= start {
        return Err(Refusal::History(start));
    }
    match (row.opened, transaction.id) {
        (Some(opened), Some(id)) if id.since <= opened => Err(Refusal::Expired),
        _ => Ok(()),
    }
}

impl RangedKeyspaces for Ranges {
    async fn execute(
        &self,
        transaction: Transaction,
    ) -> Result<(Done, Vec<AffectedRange>), RangedError> {
        let writes = (transaction.operations.iter()).any(|one| one.writes_from().is_some());
        self.shared.check_usable(writes)?;
        // Each further round takes another drop and another keyspace of that name.
        loop {
            let name = &transaction.keyspace;
            let map = self.shared.map_with(name).await?;
            let row = &map.keyspaces[name];
            if row.is_closed() {
                // Another member may just have finished the restore.
                let fresh = self.shared.fresh().await?;
                match fresh.keyspaces.get(name).is_some_and(Row::is_closed) {
                    true => return Err(being_restored(name)),
                    false => continue,
                }
            }
            if let Some(database) = row.database.as_ref().filter(|_| writes) {
                return Err(RangedError::Invalid(format!(
                    "the keyspace {name:?} is the SQL database {database:?}; write to it with SQL"
                )));
            }
            let is_put = |one: &Operation| matches!(one, Operation::Put(..));
            if row.is_full() && transaction.operations.iter().any(is_put) {
                self.shared.check_quota(row.keyspace.creation).await?;
            }
            if let Some(done) = self.execute_in(row, &transaction).await? {
                return Ok(done);
            }
        }
    }

    async fn create(&self, request: CreateRequest) -> Result<RangedKeyspace, RangedError> {
        Ok(self.add_keyspace(request, create::Purpose::Plain).await?.0)
    }

    async fn split(&self, name: &str, key: Bytes) -> Result<(), RangedError> {
        if key.is_empty() || key.len() > split::KEY_BYTES_MAX {
            let text = format!("a split key must have 1 to {} bytes", split::KEY_BYTES_MAX);
            return Err(RangedError::Invalid(text));
        }
        let is_hashed = self.shared.map_with(name).await?.keyspaces[name]
            .keyspace
            .hashed;
        let key = if is_hashed { hashed::place(&key) } else { key };
        self.placement.split_as(name, key, false).await.map(drop)
    }

    async fn lead(&self, name: &str, range: GroupId, to: NodeId) -> Result<(), RangedError> {
        self.placement.hand_over(name, range, to).await
    }

    async fn move_replica(
        &self,
        name: &str,
        range: GroupId,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), RangedError> {
        self.placement.move_range(name, range, (from, to)).await
    }

    async fn drain(&self, member: NodeId, is_drained: bool) -> Result<(), RangedError> {
        self.placement.set_drained(member, is_drained).await
    }

    async fn take_turn(&self, name: &str, holder: u128, keys: &[Bytes], wait: Duration) {
        self.shared.take_turn(name, holder, keys, wait).await;
    }

    fn end_turn(&self, holder: u128) {
        self.shared.turns.end(holder);
    }

    fn watch(&self, name: &str, span: Span, from: Timestamp) -> Feed {
        self.watch_within(name, span, from, feed::BUFFER_BYTES)
    }

    fn backup_read(&self, name: &str) {
        let name = backup_name(name, self.database_of(name).as_deref());
        self.shared.disk.member.backup_read(&name);
    }

    fn database_of(&self, keyspace: &str) -> Option<String> {
        self.shared.map().keyspaces.get(keyspace)?.database.clone()
    }

    fn drained(&self) -> Vec<NodeId> {
        let drained = self.shared.map().drained.clone().into_iter();
        drained.filter(|id| self.shared.is_member(*id)).collect()
    }

    async fn drop_keyspace(&self, name: &str) -> Result<(), RangedError> {
        self.placement.remove_keyspace(name, None).await
    }

    async fn list(&self, name: &str) -> Result<Vec<RangedKeyspace>, RangedError> {
        let map = self.shared.fresh().await?;
        if !name.is_empty() && !map.keyspaces.contains_key(name) {
            return Err(RangedError::NoKeyspace(name.to_owned()));
        }
        self.shared
            .learn_leaders(&map, map.keyspaces.get(name))
            .await;
        let rows = map
            .keyspaces
            .iter()
            .filter(|(known, _)| name.is_empty() || name == *known);
        Ok(rows.map(|(name, row)| self.describe(name, row)).collect())
    }

    async fn begin_restore(&self, request: CreateRequest) -> Result<RestoreResponse, RangedError> {
        create::validate(&request)?;
        let name = &request.name;
        let is_open = |map: &Map| map.keyspaces.get(name).is_some_and(|row| !row.is_closed());
        if is_open(&*self.shared.fresh().await?) {
            return Ok(RestoreResponse {
                obstacle: "the keyspace exists already".to_owned(),
                ..RestoreResponse::default()
            });
        }
        let client = self.shared.client(None);
        while let Some(operations) = self.shared.fresh().await?.drop_closed(name) {
            if !self.shared.commit(&client, operations).await? {
                client.pause_for_map().await?;
            }
        }
        let (_, restore) = self.add_keyspace(request, create::Purpose::Restore).await?;
        Ok(RestoreResponse {
            restore,
            ..RestoreResponse::default()
        })
    }

    async fn fill(&self, restore: u64, transaction: Transaction) -> Result<(), RangedError> {
        let (name, map) = (&transaction.keyspace, self.shared.fresh().await?);
        let row = row_of(&map, name, restore)?;
        if !row.is_closed() {
            return Err(superseded(name));
        }
        let done = self.execute_in(row, &transaction).await?;
        done.map(drop).ok_or_else(|| superseded(name))
    }

    async fn finish_restore(
        &self,
        name: &str,
        restore: u64,
        database: Option<&str>,
    ) -> Result<(), RangedError> {
        if let Some(database) = database {
            self.check_new_database(database)?;
        }
        let client = self.shared.client(None);
        loop {
            let map = self.shared.fresh().await?;
            let row = row_of(&map, name, restore)?;
            if !row.is_closed() {
                let is_same = row.database.as_deref() == database;
                return is_same.then_some(()).ok_or_else(|| superseded(name));
            }
            let mut mark = Vec::new();
            if let Some(database) = database {
                if map.has_database(database) || row.keyspace.hashed {
                    return Err(RangedError::Invalid(format!(
                        "cannot open {name:?} as the database {database:?}: that name is taken, or the keyspace is hashed"
                    )));
                }
                mark.extend(map::mark_database(&row.keyspace, database));
            }
            let is_opened = match client.draw().await {
                Some(now) => {
                    self.shared
                        .commit(&client, [row.open(now), mark].concat())
                        .await?
                }
                None => false,
            };
            if is_opened {
                return Ok(());
            }
            client.pause_for_map().await?;
        }
    }

    fn restoring(&self) -> Vec<String> {
        if self.shared.held(MAP_GROUP).is_none() {
            return Vec::new();
        }
        let map = self.shared.map();
        let closed = map.keyspaces.iter().filter(|(_, row)| row.is_closed());
        closed.map(|(name, _)| name.clone()).collect()
    }

    async fn databases(&self) -> Result<Vec<Database>, RangedError> {
        let map = self.shared.fresh().await?;
        let all = map.databases().map(|(name, keyspace, _)| Database {
            name: name.to_owned(),
            keyspace: keyspace.to_owned(),
        });
        let mut all: Vec<_> = all.collect();
        all.cold_sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    async fn overview(&self) -> Result<OverviewResponse, RangedError> {
        let map = self.shared.fresh().await?;
        let quotas = map.keyspaces.iter().filter_map(|(name, row)| {
            Some(KeyspaceQuota {
                keyspace: name.clone(),
                bytes: row.quota?.bytes,
                full: row.is_full(),
            })
        });
        let zones = map
            .zones
            .iter()
            .filter(|(id, _)| self.shared.is_member(**id));
        let zones = zones.map(|(id, zone)| MemberZone {
            member: id.0,
            zone: zone.clone(),
        });
        Ok(OverviewResponse {
            quotas: quotas.collect(),
            zones: zones.collect(),
        })
    }

    async fn configure(&self, request: ConfigureRequest) -> Result<(), RangedError> {
        let name = &request.keyspace;
        let asked = create::settings(&CreateRequest {
            history_seconds: request.history_seconds,
            replicas: request.replicas,
            ..CreateRequest::default()
        })?;
        let client = self.shared.client(None);
        loop {
            let map = self.shared.fresh().await?;
            let row = map.keyspaces.get(name);
            let row = row.ok_or_else(|| RangedError::NoKeyspace(name.clone()))?;
            let mut changed: Keyspace = row.keyspace;
            if request.history_seconds != 0 {
                changed.history_seconds = asked.history_seconds;
            }
            if request.replicas != 0 {
                if changed.replicas == 0 {
                    return Err(RangedError::Invalid(format!(
                        "the ranges of {name:?} are replicated on every member; to use fewer replicas, restore a backup of the keyspace"
                    )));
                }
                changed.replicas = asked.replicas;
                changed.has_fixed_replicas = self.fixes_replicas(asked.replicas).await?;
            }
            let mut operations = row.configure(name, &changed);
            if let Some(bytes) = request.quota_bytes {
                operations.extend(row.set_quota(quota::resized(row.quota, bytes)));
            }
            if self.shared.commit(&client, operations).await? {
                return Ok(());
            }
            client.pause_for_map().await?;
        }
    }

    async fn measure(&self, range: GroupId) -> Result<u64, RangedError> {
        if self.shared.fresh().await?.of(range).is_none() {
            return Err(RangedError::Invalid(format!("{} is not a range", range.0)));
        }
        let size = self.shared.size_of(range, Count::EXACT, MEASURE_WAIT).await;
        size.ok_or_else(|| {
            RangedError::NotReady(format!(
                "no replica of range {} reported its size; its member is unreachable or busy",
                range.0
            ))
        })
    }

    async fn merge(&self, name: &str, span: Span) -> Result<GroupId, RangedError> {
        self.placement.merge_span(name, span).await
    }

    async fn finish_upgrade(&self) -> Result<u32, RangedError> {
        let settled = self
            .shared
            .settle_level(Level::NEWEST, Confirmers::All)
            .await;
        settled
            .map(|()| Level::NEWEST.0)
            .map_err(|reason| RangedError::NotReady(format!("cannot finish the upgrade: {reason}")))
    }
}
