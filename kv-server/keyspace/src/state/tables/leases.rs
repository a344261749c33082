//! The leases, part of applied state: which there are, and what was recorded of the time that they have left. When one ends is the
//! lessor's to say, and what ends with it the writer's.

use std::collections::BTreeMap;

use bytes::BufMut;
use raft_log::Index;

use super::table::{Audience, Table};
use crate::Error;
use crate::mvcc::read::Read;
use crate::state::batch::{Batch, Rows};
use crate::state::codec::{self, Fields, Keys, LEASE, LEASE_BYTES, Meta, SPENT};
use crate::state::types::{LeaseInfo, LeaseNews};
use flotilla_engine::EngineError;
use flotilla_proto::command::{LeaseCheckpoint, LeaseGrant, lease_checkpoint};

/// The table, as the state machine keeps it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    known: BTreeMap<i64, LeaseInfo>,
    /// What happened since it was told.
    news: Vec<LeaseNews>,
    /// Table 31 may have rows.
    has_spent: bool,
}

impl Leases {
    pub(crate) fn contains(&self, id: i64) -> bool {
        self.known.contains_key(&id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// True while there is a lease of this id, granted by the entry at this index.
    pub(crate) fn is_granted(&self, id: i64, granted_index: u64) -> bool {
        let lease = self.known.get(&id);
        lease.is_some_and(|lease| lease.granted == Index(granted_index))
    }

    /// Adds a lease, granted by the entry at `index`.
    pub(crate) fn grant(
        &mut self,
        grant: &LeaseGrant,
        index: Index,
        batch: &mut Batch<'_>,
    ) -> Result<(), Error> {
        if self.contains(grant.id) {
            return Err(Error::LeaseExists);
        }
        let lease = LeaseInfo {
            id: grant.id,
            ttl: grant.ttl,
            remaining_ttl: None,
            granted: index,
        };
        let key = batch.rows.keys.lease(lease.id);
        batch.add(key, codec::encode_lease(&lease));
        self.known.insert(lease.id, lease);
        self.news.push(LeaseNews::Granted(lease));
        Ok(())
    }

    /// Removes a lease, to which nothing belongs any more.
    pub(crate) fn remove(&mut self, id: i64, batch: &mut Batch<'_>) {
        batch.remove(batch.rows.keys.lease(id), LEASE_BYTES);
        self.forget_spent(id, &mut batch.rows);
        self.known.remove(&id);
        self.news.push(LeaseNews::Revoked(id));
    }

    /// Returns to the published leases. Unlike a load, this does not restart their TTLs.
    pub(crate) fn roll_back(&mut self, published: Vec<LeaseInfo>) {
        self.known = published
            .into_iter()
            .map(|lease| (lease.id, lease))
            .collect();
        self.news.clear();
    }

    /// Records what leases have left.
    pub(crate) fn checkpoint(&mut self, request: &LeaseCheckpoint, rows: &mut Rows) {
        for item in &request.items {
            let lease = self.known.get_mut(&item.id);
            if let Some(lease) = lease.filter(|lease| lease.granted.0 == item.granted_index) {
                lease.remaining_ttl = (item.remaining_ttl > 0).then_some(item.remaining_ttl);
                rows.put(rows.keys.lease(lease.id), codec::encode_lease(lease));
                let news = LeaseNews::Checkpointed(lease.id, lease.remaining_ttl);
                self.news.push(news);
                self.forget_spent(item.id, rows);
            }
        }
    }

    /// Records a checkpoint in whole seconds, and how much of it has passed. The lease must exist.
    pub(crate) fn checkpoint_exactly(&mut self, id: i64, ms: u64, rows: &mut Rows) {
        let (seconds, granted_index) = (ms.div_ceil(1_000), self.known[&id].granted.0);
        let items = vec![lease_checkpoint::Item {
            id,
            granted_index,
            remaining_ttl: seconds.cast_signed(),
        }];
        self.checkpoint(&LeaseCheckpoint { items }, rows);
        let (spent, mut record) = (((1_000 - ms % 1_000) % 1_000) as u32, codec::record(4));
        record.put_u32_le(spent);
        rows.put(
            rows.keys.with_rest(SPENT, &id.to_be_bytes()),
            record.freeze(),
        );
        self.news.push(LeaseNews::Spent(id, spent));
        self.has_spent = true;
    }

    fn forget_spent(&self, id: i64, rows: &mut Rows) {
        if self.has_spent {
            rows.delete(rows.keys.with_rest(SPENT, &id.to_be_bytes()));
        }
    }
}

impl Table for Leases {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        let former = std::mem::take(&mut self.known).into_keys();
        self.news.extend(former.map(LeaseNews::Revoked));
        for pair in read.scan(&keys.first(LEASE), &keys.end(LEASE)) {
            let (key, record) = pair?;
            let lease = codec::decode_lease(&key, record)?;
            self.known.insert(lease.id, lease);
            self.news.push(LeaseNews::Granted(lease));
        }
        for pair in read.scan(&keys.first(SPENT), &keys.end(SPENT)) {
            let (key, record) = pair?;
            let id = key.last_chunk().map_or(0, |id| i64::from_be_bytes(*id));
            self.news
                .push(LeaseNews::Spent(id, Fields::of(record)?.u32()?));
            self.has_spent = true;
        }
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if self.news.is_empty() {
            return;
        }
        let news = std::mem::take(&mut self.news);
        audience.store.publish_leases(&news);
        let lessor = &audience.sinks.leases;
        for news in news {
            match news {
                LeaseNews::Granted(lease) => lessor.granted(lease),
                LeaseNews::Revoked(id) => lessor.revoked(id),
                LeaseNews::Checkpointed(id, rest) => lessor.checkpointed(id, rest),
                LeaseNews::Spent(id, ms) => lessor.spent(id, ms),
            }
        }
    }
}
