//! The users of the default keyspace, as SQL's roles.

use std::sync::Arc;

use multiraft::HostError;

use super::RangedStore;
use super::errors::of_error;
use flotilla_keyspace::auth::sql::{self, Record};
use flotilla_keyspace::{Error, mvcc};
use flotilla_local::config::DATA_GROUP;
use flotilla_proto::command::Caller;
use flotilla_sql_store::accounts::{Account, Accounts, Directory, Edit};
use flotilla_sql_store::{Reply, StoreError, StoreErrorKind as Kind};

const ROOT: &str = "root";
const CHANGE_BYTES_MAX: usize = 1 << 20;

fn record(account: &Account) -> Record {
    Record {
        data: account.data.clone(),
        is_locked: account.is_locked,
        valid_until: account.valid_until,
        serial: account.serial,
    }
}

fn encoded(edit: Edit) -> sql::Edit {
    match edit {
        Edit::User(old, new) => {
            let [from, to] = [&old, &new].map(|account| account.as_ref().map(|it| it.name.clone()));
            let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
            sql::Edit {
                is_database: false,
                from,
                to,
                expected: record(&old),
                record: record(&new),
                is_root: (old.is_root != new.is_root).then_some(new.is_root),
                verifier: (old.verifier != new.verifier).then(|| new.verifier.unwrap_or_default()),
            }
        }
        Edit::Database { name, old, new } => sql::Edit {
            is_database: true,
            to: (!new.is_empty()).then(|| name.clone()),
            from: Some(name),
            expected: Record {
                data: old,
                ..Record::default()
            },
            record: Record {
                data: new,
                ..Record::default()
            },
            ..sql::Edit::default()
        },
    }
}

fn refusal(error: Error) -> StoreError {
    let kind = match &error {
        Error::AuthOldRevision => Kind::Conflict,
        Error::Invalid(_) => Kind::Invalid,
        Error::Group(HostError::Busy | HostError::NotLeader(_)) => Kind::Unavailable,
        Error::Group(HostError::NoSpace) | Error::NoSpace => Kind::NoSpace,
        _ => Kind::OutcomeUnknown,
    };
    StoreError::new(kind, format!("cannot change the roles: {error}"))
}

impl RangedStore {
    pub(super) fn users(&self) -> Option<&mvcc::Store> {
        self.0.ranges.shared.disk.member.users()
    }
}

impl Directory for RangedStore {
    fn version(&self) -> u64 {
        self.users().map_or(0, mvcc::Store::auth_changes)
    }

    fn accounts(&self) -> Accounts {
        // The state may be newer than the version, which only costs another call.
        let version = self.version();
        let state = self.users().map(mvcc::Store::auth).unwrap_or_default();
        let account = |name: &str| {
            let (user, record) = (
                state.user(name)?,
                state.sql_user(name).cloned().unwrap_or_default(),
            );
            Some(Account {
                name: name.to_owned(),
                serial: record.serial,
                is_root: state.has_role(name, ROOT),
                has_roles: !user.roles.is_empty(),
                is_locked: record.is_locked,
                valid_until: record.valid_until,
                data: record.data,
                verifier: (!user.password.is_empty())
                    .then(|| state.verifier(name).unwrap_or_default().to_owned()),
            })
        };
        Accounts {
            version,
            is_open: !state.is_enabled(),
            users: state.users().filter_map(account).collect(),
            databases: state
                .sql_databases()
                .map(|(name, record)| (name.to_owned(), record.data.clone()))
                .collect(),
            permissions: Some(Arc::new(move |user, database| {
                state.sql_permissions(user, database)
            })),
        }
    }

    fn catch_up(&self) -> Reply<'_, ()> {
        Box::pin(async {
            let caught_up = self.0.ranges.shared.catch_up_with_members().await;
            caught_up.ok_or_else(|| {
                StoreError::new(
                    Kind::Unavailable,
                    "the default keyspace, which has the roles, is unavailable",
                )
            })
        })
    }

    fn change(&self, edits: Vec<Edit>) -> Reply<'_, ()> {
        Box::pin(async move {
            self.0.ranges.shared.check_usable(true).map_err(of_error)?;
            let change = sql::Change {
                edits: edits.into_iter().map(encoded).collect(),
            };
            let payload = mvcc::change_roles(
                Caller {
                    user: ROOT.to_owned(),
                    revision: 1,
                },
                change,
            );
            if payload.len() > CHANGE_BYTES_MAX {
                return Err(StoreError::new(
                    Kind::TooLarge,
                    "a transaction can change at most 1 MiB of roles and their settings",
                ));
            }
            let output = self.0.ranges.shared.asked(|handle, reply| {
                handle.propose(DATA_GROUP, payload, Box::new(|output| reply(Ok(output))))
            });
            let output = output.await.unwrap_or(Err(HostError::OutcomeUnknown));
            output
                .map_err(Error::Group)
                .and_then(|result| result)
                .map_err(refusal)?;
            // The change has taken effect even if this member cannot apply it yet.
            let _ = self.catch_up().await;
            Ok(())
        })
    }
}
