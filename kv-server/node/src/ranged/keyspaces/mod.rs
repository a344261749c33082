//! Ranged keyspaces as front ends see them.

mod backup;
mod calls;
pub(super) mod create;
pub(super) mod cut;
pub(super) mod names;
pub(super) mod quota;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Pending;
use multiraft::ranged::{Done, Operation, Refusal, Request, Surroundings as _, execute};
use raft_log::{GroupId, NodeId};

use super::map::{DEFAULT_REPLICAS, wanted_replicas};
use super::map::{Map, Row};
use super::placement::Places;
use super::routing::ahead::Page;
use super::routing::client::Client;
use super::routing::hashed;
use super::{Ranges, Shared, history};
use backup::UNFINISHED;
use calls::check_past;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::{RangedError, Transaction};
use flotilla_proto::range::Range;
use flotilla_proto::v1::{self as pb, RangedKeyspace};

/// The result of a transaction, and the ranges that it touched.
type Executed = (Done, Vec<pb::AffectedRange>);

impl Shared {
    /// Asks the stores for their leads, if this one does not hold all ranges of a keyspace, or of all keyspaces.
    #[inline(never)]
    pub(super) fn learn_leaders<'a>(
        &'a self,
        map: &'a Map,
        only: Option<&'a Row>,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            let is_here = |range: &Range| super::map::replica(range, self.me).is_some();
            let is_asked = |row: &&Row| {
                row.keyspace.replicas != 0 && only.is_none_or(|only| std::ptr::eq(only, *row))
            };
            let is_known = |row: &Row| {
                row.ranges
                    .values()
                    .all(|range| is_here(range) && range.r#move.is_none())
            };
            if !map.keyspaces.values().filter(is_asked).all(is_known) {
                self.survey(only).await;
            }
        })
    }

    /// Waits until this store has the map as it is now; there is none before the first keyspace.
    #[inline(never)]
    pub(super) fn fresh(self: &Arc<Self>) -> Pending<'_, Result<Arc<Map>, RangedError>> {
        Box::pin(async move {
            let no_leader = || RangedError::Refused(MAP_GROUP, Refusal::NoLeader);
            if self.held(MAP_GROUP).is_none() {
                // Another member may just have made the first keyspace.
                self.catch_up_with_members().await.ok_or_else(no_leader)?;
                if !self.disk.member.is_map_registered() {
                    return Ok(Arc::default());
                }
                let client = self.client(None);
                while self.held(MAP_GROUP).is_none() {
                    client.pause_for_map().await?;
                }
            }
            self.catch_up(MAP_GROUP).await.ok_or_else(no_leader)?;
            (self.applied_map()).map_err(|error| {
                RangedError::NotReady(format!("cannot read the range directory: {error}"))
            })
        })
    }

    /// Refuses clients under the CORRUPT alarm, and writes to a read-only data directory.
    pub(super) fn check_usable(&self, writes: bool) -> Result<(), RangedError> {
        if self.disk.member.is_corrupt() {
            return Err(RangedError::Corrupt);
        }
        if writes && self.disk.member.is_read_only() {
            let text = "the data directory is open read-only; open it for writing";
            return Err(RangedError::Invalid(text.to_owned()));
        }
        Ok(())
    }

    /// A map that has a keyspace.
    pub(super) async fn map_with(self: &Arc<Self>, name: &str) -> Result<Arc<Map>, RangedError> {
        let mut map = self.map();
        if !map.keyspaces.contains_key(name) {
            // It may be new.
            map = self.fresh().await?;
        }
        match map.keyspaces.contains_key(name) {
            true => Ok(map),
            false if self.lacks_restored_keyspaces() => {
                Err(RangedError::NotReady(UNFINISHED.to_owned()))
            }
            false => Err(RangedError::NoKeyspace(name.to_owned())),
        }
    }

    /// Whether the cluster was restored from a backup, and still lacks that backup's ranged keyspaces.
    pub(super) fn lacks_restored_keyspaces(&self) -> bool {
        self.disk.member.is_restored_in_part() && !self.map().is_restored
    }

    pub(super) fn is_member(&self, id: NodeId) -> bool {
        self.disk.member.stores().iter().any(|one| one.id == id)
    }

    /// False when the map is not as the checks among the operations say.
    #[inline(never)]
    pub(super) fn commit<'a>(
        &'a self,
        client: &'a Client<'a>,
        operations: Vec<Operation>,
    ) -> Pending<'a, Result<bool, RangedError>> {
        Box::pin(async move {
            let done = client.change_map(operations).await;
            let done = done.map_err(|refusal| RangedError::Refused(MAP_GROUP, refusal))?;
            Ok(done.is_committed)
        })
    }

    /// Waits until the map is there.
    pub(super) async fn begin_map(&self, client: &Client<'_>) -> Result<(), RangedError> {
        if self.held(MAP_GROUP).is_none() {
            self.disk.member.want_map();
        }
        while self.held(MAP_GROUP).is_none() {
            if !client.pause().await {
                let text = "the range directory has not started yet, perhaps because a disk is full or the cluster has no leader; \
                    the member's log names the cause";
                return Err(RangedError::NotReady(text.to_owned()));
            }
        }
        Ok(())
    }
}

impl Ranges {
    pub(super) fn describe(&self, name: &str, row: &Row) -> RangedKeyspace {
        let range = |(start, range): (&Bytes, &Range)| {
            let wish = range.r#move.unwrap_or_default();
            pb::Range {
                number: range.number,
                start: start.clone(),
                end: range.end.clone(),
                epoch: range.epoch,
                leader: self
                    .shared
                    .leader(GroupId(range.number))
                    .map_or(0, |id| id.0),
                replicas: self.shared.holders(range).iter().map(|id| id.0).collect(),
                moving_from: wish.from,
                moving_to: wish.to,
            }
        };
        let places = Places::current(&self.shared, &self.shared.map());
        let default = places.map_or(*DEFAULT_REPLICAS.start(), |all| all.default_replicas());
        RangedKeyspace {
            name: name.to_owned(),
            hashed: row.keyspace.hashed,
            history_seconds: row.keyspace.history_seconds,
            split_bytes: row.keyspace.split_bytes,
            split_requests: row.keyspace.split_requests,
            replicas: wanted_replicas(&row.keyspace, default) as u32,
            ranges: row.ranges.iter().map(range).collect(),
        }
    }

    /// The ranges that hold what operations are about.
    fn affected(&self, row: &Row, operations: &[Operation]) -> Vec<pb::AffectedRange> {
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
            Some(pb::AffectedRange {
                range: range.number,
                start: start.clone(),
                end: range.end.clone(),
                epoch: range.epoch,
                leader: self.shared.leader(group).map_or(0, |leader| leader.0),
                reads,
                writes,
            })
        });
        let mut affected: Vec<_> = affected.collect();
        affected.sort_by(|one, other| one.start.cmp(&other.start));
        affected
    }

    /// None when the keyspace was dropped, and the transaction has done nothing.
    #[inline(never)]
    pub(super) fn execute_in<'a>(
        &'a self,
        row: &'a Row,
        transaction: &'a Transaction,
    ) -> Pending<'a, Result<Option<Executed>, RangedError>> {
        Box::pin(async move {
            let Transaction {
                operations, id, at, ..
            } = transaction;
            let is_hashed = row.keyspace.hashed;
            let operations = match is_hashed {
                true => {
                    if !transaction.may_use_all && operations.iter().any(Operation::is_about_many) {
                        return Err(RangedError::Denied(
                        "an interval in a hashed keyspace requires permission for all of its keys"
                            .to_owned(),
                    ));
                    }
                    hashed::to_places(operations)?
                }
                false => Arc::clone(operations),
            };
            let (id, at) = (*id, *at);
            let request = Request { operations, id, at };
            history::begin(&self.shared);
            let client = self
                .shared
                .client(Some(row.keyspace.creation))
                .filling(row.is_closed());
            let done = match (
                check_past(row, transaction),
                Page::of(row.keyspace.creation, &request),
            ) {
                (Err(refusal), _) => Err(refusal),
                (Ok(()), Some(page)) => Box::pin(self.shared.scan(page)).await,
                (Ok(()), None) => execute(&client, &request).await,
            };
            self.shared.counts.ended(&done);
            let done = if is_hashed {
                hashed::to_keys(done)
            } else {
                done
            };
            // A split may have come meanwhile.
            let map = self.shared.map();
            let row = client.row(&map);
            let affected = row.map_or_else(Vec::new, |row| self.affected(row, &request.operations));
            match done {
                Ok(done) => Ok(Some((done, affected))),
                Err(Refusal::NoLeader) if row.is_none() => Ok(None),
                Err(refusal) => {
                    let leaderless = affected.iter().find(|range| range.leader == 0);
                    let range = leaderless.or(affected.first());
                    let range = range.map_or(MAP_GROUP, |range| GroupId(range.range));
                    // A page is read by a client of its own.
                    for one in &affected {
                        client.damage.check(&self.shared, GroupId(one.range));
                    }
                    let damage = client.damage.explain(&refusal);
                    Err(damage.unwrap_or(RangedError::Refused(range, refusal)))
                }
            }
        })
    }
}
