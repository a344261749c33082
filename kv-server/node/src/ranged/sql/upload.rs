//! A session's commit of any size: validates its writes, and passes them to the coordinator of an upload.

use std::pin::pin;

use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{Full, Refusal};

use super::RangedConnection;
use super::data::{check_lengths, disordered, of_check};
use super::errors::{of_error, of_refusal, stalled};
use crate::ranged::uploads::sender::Sender;
use flotilla_keyspace::ranged::RangedError;
use flotilla_sql_store::upload::Upload;
use flotilla_sql_store::{
    Check, Commit, Committed, Connection as _, DatabaseId, FIRST_STORAGE, Reply, StoreError,
    StoreErrorKind as Kind,
};

pub(super) struct SessionUpload<'a> {
    connection: &'a RangedConnection,
    database: DatabaseId,
    sender: Sender,
    last_key: Vec<u8>,
    /// The bytes of the rows and index entries that it puts.
    put_bytes: u64,
    has_checked_quota: bool,
}

impl<'a> SessionUpload<'a> {
    pub(super) fn new(connection: &'a RangedConnection, database: DatabaseId) -> Self {
        Self {
            connection,
            database,
            sender: Sender::new(&connection.data.ranges.shared, database.0),
            last_key: Vec::new(),
            put_bytes: 0,
            has_checked_quota: false,
        }
    }

    async fn send(&mut self, is_last: bool) -> Result<(), StoreError> {
        let (data, database) = (&self.connection.data, self.database);
        data.ranges.shared.check_usable(true).map_err(of_error)?;
        let map = data.map_with(database).await?;
        // Like any commit it may fill the database, but not if it is larger than the whole quota.
        if (map.created(database.0).and_then(|row| row.quota))
            .is_some_and(|quota| self.put_bytes > quota.bytes)
        {
            return Err(of_error(RangedError::OverQuota));
        }
        if (self.put_bytes > 0 || is_on(Bug::QuotaRefusesDeletions))
            && !std::mem::replace(&mut self.has_checked_quota, !is_on(Bug::QuotaCheckedAgain))
            && map.is_full(database.0)
        {
            data.ranges
                .shared
                .check_quota(database.0)
                .await
                .map_err(of_error)?;
        }
        match data
            .stalls
            .guard(&data.ranges.shared, pin!(self.sender.flush(is_last)))
            .await
        {
            Some(sent) => sent.map_err(|refusal| data.refused(&data.client(database), refusal)),
            None => Err(of_refusal(Refusal::Full(Full::Disk))),
        }
    }
}

impl Upload for SessionUpload<'_> {
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, StoreError> {
        if *key <= *self.last_key {
            return Err(disordered());
        }
        check_lengths(key, value)?;
        key.clone_into(&mut self.last_key);
        if let Some(value) = value.filter(|_| *key >= FIRST_STORAGE.to_be_bytes()[..]) {
            self.put_bytes += (key.len() + value.len()) as u64;
        }
        Ok(self.sender.push(key, value))
    }

    fn flush(&mut self) -> Reply<'_, ()> {
        Box::pin(self.send(false))
    }

    fn commit(&mut self, checks: Vec<Check>, changes_schema: bool) -> Reply<'_, Committed> {
        if self.last_key.is_empty() {
            return self.connection.commit(
                self.database,
                Commit {
                    writes: Vec::new(),
                    checks,
                    changes_schema,
                },
            );
        }
        let fence = self.connection.fence(changes_schema);
        Box::pin(async move {
            self.send(true).await?;
            let (data, checks) = (
                &self.connection.data,
                Vec::from_iter(checks.into_iter().map(of_check)),
            );
            let committed = pin!(self.sender.commit(&checks, Some(&fence)));
            let (done, operations) = match data
                .stalls
                .guard(&data.ranges.shared, committed)
                .await
                .ok_or_else(stalled)?
            {
                Ok((done, request)) => (Ok(done), request.operations),
                Err(Refusal::Expired) => {
                    let text = "a range has discarded the transaction's writes, because it could not reach this member; retry the transaction";
                    return Err(StoreError::new(Kind::LocksLost, text));
                }
                Err(refusal) => (Err(refusal), [].into()),
            };
            data.conclude(&data.client(self.database), &fence, &operations, done)
        })
    }
}
