//! The part of ranged keyspaces in backups of a whole cluster. `crate::backup` calls it.

use bytes::Bytes;
use multiraft::ranged::{Operation, Outcome, Refusal, RequestId, Surroundings as _, Timestamp};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::ranged::map::{RESTORED, Row};
use crate::ranged::{MAP_GROUP, Ranges, history};
use flotilla_keyspace::mvcc::range::wire;
use flotilla_keyspace::ranged::{RangedError, Transaction};
use flotilla_proto::backup::{Fill, Keyspace, Kind};
use flotilla_proto::v1::{CreateRequest, Found, KeyChange, KeyValue};

/// Keys of a page of a base.
const PAGE_KEYS: usize = 5_000;

pub(super) const UNFINISHED: &str = "the cluster was restored without its ranged keyspaces and SQL databases; run \"flotilla backup restore \
    ARCHIVE --finish\" first";

fn gone(keyspace: &Keyspace) -> RangedError {
    let name = &keyspace.name;
    RangedError::Invalid(format!(
        "the keyspace {name:?} was dropped, or another restore replaced it"
    ))
}

impl Ranges {
    /// The open keyspaces, as a majority knows them.
    pub(crate) async fn open_keyspaces(&self) -> Result<Vec<Keyspace>, RangedError> {
        let map = self.shared.fresh().await?;
        let describe = |(name, row): (&String, &Row)| Keyspace {
            name: name.clone(),
            kind: Kind::Ranged.into(),
            id: row.keyspace.creation,
            at: None,
            settings: Some(CreateRequest {
                ranges: 0,
                split_keys: Vec::new(),
                ..self.stored_settings(name, row)
            }),
            database: row.database.clone().unwrap_or_default(),
            quota_bytes: row.quota.map_or(0, |quota| quota.bytes),
        };
        let open = map.keyspaces.iter().filter(|(_, row)| !row.is_closed());
        Ok(open.map(describe).collect())
    }

    /// The settings that do not depend on the size of this cluster.
    fn stored_settings(&self, name: &str, row: &Row) -> CreateRequest {
        CreateRequest {
            replicas: row.keyspace.replicas,
            ..self.describe(name, row).into_create_request()
        }
    }

    /// A new timestamp; zero if the cluster never had a ranged keyspace.
    pub(crate) async fn timestamp(&self) -> Option<Timestamp> {
        match self.shared.disk.member.is_map_registered() {
            true => self.shared.client(None).draw().await,
            false => Some(Timestamp::ZERO),
        }
    }

    /// Keeps the history of all keyspaces from a timestamp on. Zero releases the writer's pin.
    pub(crate) fn pin(&self, writer: u64, at: Timestamp) {
        self.shared
            .backup_pins
            .set(writer, at, self.shared.runtime.now());
        if at != Timestamp::ZERO {
            history::begin(&self.shared);
        }
    }

    /// The request that creates a keyspace like this one.
    pub(crate) async fn settings_of(
        &self,
        keyspace: &Keyspace,
    ) -> Result<CreateRequest, RangedError> {
        self.shared.check_usable(false)?;
        let map = self.shared.fresh().await?;
        let row = map.created(keyspace.id).ok_or_else(|| gone(keyspace))?;
        Ok(self.stored_settings(&keyspace.name, row))
    }

    /// A page of the keys at `keyspace.at`.
    pub(crate) async fn page(
        &self,
        keyspace: &Keyspace,
        start: Bytes,
    ) -> Result<Found, RangedError> {
        let (span, keys_max) = (wire::span(start, Bytes::new()), PAGE_KEYS);
        let transaction = Transaction {
            keyspace: keyspace.name.clone(),
            operations: [Operation::Scan { span, keys_max }].into(),
            id: None,
            at: Timestamp(keyspace.at.unwrap_or_default().index),
            may_use_all: true,
        };
        let map = self.shared.map();
        let row = map.created(keyspace.id).ok_or_else(|| gone(keyspace))?;
        let done = self.execute_in(row, &transaction).await?;
        let Some(Outcome::Found(found)) = done.and_then(|(mut done, _)| done.outcomes.pop()) else {
            return Err(gone(keyspace));
        };
        let pairs = found.pairs.into_shared();
        Ok(Found {
            pairs: pairs.map(|(key, value)| KeyValue { key, value }).collect(),
            digest: Bytes::new(),
            next: found.next,
        })
    }

    /// Writes to a closed keyspace, and returns the timestamp. The request id keeps a late copy from overwriting later changes.
    pub(crate) async fn fill_once(&self, fill: Fill) -> Result<Timestamp, RangedError> {
        let hash = xxh3_64(&fill.encode_to_vec());
        let id = fill.request_id[..].try_into();
        let id =
            id.map_err(|_| RangedError::Invalid("a request id must have 16 bytes".to_owned()))?;
        let (keyspace, since) = (fill.keyspace.unwrap_or_default(), Timestamp(fill.since));
        let operation = |KeyChange {
                             key,
                             value,
                             deleted,
                         }| match deleted {
            true => Operation::Delete(key),
            false => Operation::Put(key, value),
        };
        let mut keys: Vec<_> = fill.changes.iter().map(|change| &change.key).collect();
        keys.sort_unstable();
        if keys.is_empty() || keys.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(RangedError::Invalid(
                "a fill must write each of its keys once".to_owned(),
            ));
        }
        let transaction = Transaction {
            keyspace: keyspace.name.clone(),
            operations: fill.changes.into_iter().map(operation).collect(),
            id: Some(RequestId { id, hash, since }),
            at: Timestamp::ZERO,
            may_use_all: true,
        };
        let map = self.shared.fresh().await?;
        let row = map.created(keyspace.id).filter(|row| row.is_closed());
        let done = self
            .execute_in(row.ok_or_else(|| gone(&keyspace))?, &transaction)
            .await?;
        Ok(done.ok_or_else(|| gone(&keyspace))?.0.at)
    }

    /// Ends that state.
    pub(crate) async fn end_restore(&self) -> Result<(), RangedError> {
        let put = self
            .shared
            .put_rows(vec![Operation::Put(RESTORED, Bytes::new())])
            .await;
        put.ok_or(RangedError::Refused(MAP_GROUP, Refusal::NoLeader))?;
        self.shared.fresh().await.map(drop)
    }
}
