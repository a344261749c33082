//! Creates and renames SQL databases, which are keyspaces with a mark in the range directory.
//!
//! The mark has the SQL name, because the name of a keyspace allows only a few characters. One transaction on the directory writes the mark
//! with the keyspace, or with the end of its restore.

use flotilla_sql_store::{StoreError, StoreErrorKind};
use multiraft::ranged::{Refusal, Surroundings as _};
use raft_log::GroupId;

use super::errors::{no_database, of_error};
use crate::ranged::Ranges;
use crate::ranged::keyspaces::create::Purpose;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::v1::CreateRequest;

/// PostgreSQL's limit of an identifier.
const NAME_BYTES_MAX: usize = 63;
/// SQL fills the copy of a template under such a name, so its rename is a creation.
const UNFINISHED_PREFIX: &str = "pg_unfinished_";

impl Ranges {
    /// Checks the name of a new database, and that this member may create one.
    pub(in crate::ranged) fn check_new_database(&self, name: &str) -> Result<(), RangedError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(['/', '\0']) {
            return Err(RangedError::Invalid(format!(
                "the name of a database must have 1 to {NAME_BYTES_MAX} bytes, and no \"/\""
            )));
        }
        self.shared.check_usable(true)
    }

    pub(super) async fn rename_database(
        &self,
        creation: u64,
        from: &str,
        to: &str,
    ) -> Result<(), StoreError> {
        self.check_new_database(to).map_err(of_error)?;
        if from.starts_with(UNFINISHED_PREFIX) {
            return self.change_name(creation, from, to, &[]).await;
        }
        let names = [from, to].map(|name| format!("sql:{name}"));
        let grants = self.shared.grants_on(&names[0]).await.map_err(of_error)?;
        let renamed = self.change_name(creation, from, to, &names).await;
        let now = match &renamed {
            Ok(()) => Some(to.to_owned()),
            Err(_) if grants.is_empty() => None,
            Err(_) => {
                let map = self.shared.fresh().await.map_err(|error| {
                    of_error(RangedError::NotReady(format!(
                        "the rename was interrupted, and roles may have lost their grants on the database: {error}"
                    )))
                })?;
                map.created(creation).and_then(|row| row.database.clone())
            }
        };
        if let Some(now) = now.map(|name| format!("sql:{name}")) {
            let restored = self.shared.restore_grants(grants, &names[0], &now);
            restored.await.map_err(of_error)?;
        }
        renamed
    }

    /// Changes the name in the directory, after it has revoked the grants on `revoked`.
    async fn change_name(
        &self,
        creation: u64,
        from: &str,
        to: &str,
        revoked: &[String],
    ) -> Result<(), StoreError> {
        let client = self.shared.client(None);
        loop {
            let map = self.shared.fresh().await.map_err(of_error)?;
            let row = map.created(creation).ok_or_else(no_database)?;
            match row.database.as_deref() {
                Some(name) if name == to => return Ok(()),
                name if name != Some(from) => return Err(no_database()),
                _ if map.has_database(to) => {
                    return Err(StoreError::new(
                        StoreErrorKind::Exists,
                        format!("database {to:?} already exists"),
                    ));
                }
                _ => {}
            }
            for name in revoked {
                self.shared.revoke_grants(name).await.map_err(of_error)?;
            }
            let operations = map.rename_database(&row.keyspace, from, to);
            if self
                .shared
                .commit(&client, operations)
                .await
                .map_err(of_error)?
            {
                return Ok(());
            }
            client.pause_for_map().await.map_err(of_error)?;
        }
    }

    /// Returns the creation of the new keyspace; none if a database has that name.
    pub(super) async fn add_database(&self, name: &str) -> Result<Option<u64>, RangedError> {
        self.check_new_database(name)?;
        let client = self.shared.client(None);
        loop {
            let map = self.shared.fresh().await?;
            if map.has_database(name) {
                return Ok(None);
            }
            let mut names = (1..=map.keyspaces.len() + 1).map(|number| format!("sql-{number}"));
            let free = names.find(|name| !map.keyspaces.contains_key(name));
            let request = CreateRequest {
                name: free.expect("there are more names than keyspaces"),
                ..CreateRequest::default()
            };
            match self.add_keyspace(request, Purpose::Database(name)).await {
                // Another request has taken one of the two names.
                Err(RangedError::Exists(_)) if client.pause().await => {}
                Err(RangedError::Exists(_)) => {
                    return Err(RangedError::Refused(MAP_GROUP, Refusal::NoLeader));
                }
                added => {
                    let (keyspace, creation) = added?;
                    if let Some((range, oracle)) =
                        keyspace.ranges.first().zip(self.shared.leader(MAP_GROUP))
                        && range.leader != oracle.0
                    {
                        // Statements are faster with the range's leader beside the oracle, but work with any other.
                        let _ = self
                            .placement
                            .hand_over(&keyspace.name, GroupId(range.number), oracle)
                            .await;
                    }
                    return Ok(Some(creation));
                }
            }
        }
    }
}
