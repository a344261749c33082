//! A transaction's changes of roles, and of the owners, privileges and settings of databases.
//!
//! These are stored apart from the database, so a transaction that changes both commits in steps. It creates its new roles first, since
//! its descriptors may refer to them, and deletes them again if the database refuses the commit. The other changes follow the commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_store::accounts::{Account, Edit};
use flotilla_sql_store::{Pending, StoreErrorKind};
use flotilla_sql_types::{Error, Result, code};

use super::context::Context;
use super::shared::store_error;
use crate::schema::roles::{ALL_DATABASES, Database, Role, Roles};

/// The most roles that one transaction changes.
const ROLES_MAX: usize = 2000;

/// The committed and the new state of each role and database.
#[derive(Clone, Default)]
pub(super) struct RoleChanges {
    roles: BTreeMap<u32, (Option<Account>, Option<Role>)>,
    databases: BTreeMap<String, (Option<Database>, Option<Database>)>,
}

fn stored_account(roles: &Roles, oid: u32) -> Option<Account> {
    roles
        .get(oid)
        .filter(|role| role.is_stored)
        .map(|role| role.account.clone())
}

fn conflict() -> Error {
    Error::new(
        code::SERIALIZATION_FAILURE,
        "could not serialize access due to a concurrent change of roles",
    )
}

impl RoleChanges {
    pub(super) fn count(&self) -> usize {
        self.roles.len() + self.databases.len()
    }

    pub(super) fn apply(&self, roles: &mut Roles) {
        self.roles.keys().for_each(|oid| roles.remove(*oid));
        self.roles
            .values()
            .filter_map(|it| it.1.clone())
            .for_each(|role| roles.put(role));
        for (name, (_, new)) in &self.databases {
            match new {
                Some(new) => roles.databases.insert_mut(name.clone(), new.clone()),
                None => drop(roles.databases.remove_mut(name)),
            }
        }
    }

    /// The edits that can precede the database's commit, and the others. Fails if another transaction has changed the same.
    fn edits(&self, committed: &Roles) -> Result<[Vec<Edit>; 2]> {
        let mut edits = [Vec::new(), Vec::new()];
        for (oid, (old, new)) in &self.roles {
            let holder = new
                .as_ref()
                .and_then(|new| committed.find(new.name()).ok())
                .filter(|role| role.is_stored);
            if stored_account(committed, *oid) != *old
                || holder.is_some_and(|role| !self.roles.contains_key(&role.oid))
            {
                return Err(conflict());
            }
            edits[usize::from(old.is_some() || holder.is_some())]
                .push(Edit::User(old.clone(), new.as_ref().map(Role::encode)));
        }
        for (name, (old, new)) in &self.databases {
            let (found, is_mark) = (
                committed.databases.get(name),
                old.is_none() && *new == Some(Database::default()),
            );
            if found == old.as_ref() {
                let [old, new] =
                    [old, new].map(|it| it.as_ref().map(Database::encode).unwrap_or_default());
                edits[usize::from(!is_mark)].push(Edit::Database {
                    name: name.clone(),
                    old,
                    new,
                });
            } else if !is_mark {
                return Err(conflict());
            }
        }
        Ok(edits)
    }
}

impl Context {
    /// Precedes the first reference to a role. From then on the cluster tells a new user from a deleted one of the same name.
    pub(crate) fn start_using_roles(&mut self) -> Result<()> {
        if self.store().directory().is_none() {
            return Err(Error::unsupported("a role or a privilege in this store"));
        }
        self.stage_database(
            ALL_DATABASES,
            self.catalog.roles.database(ALL_DATABASES).clone(),
        );
        Ok(())
    }

    /// Creates, changes or deletes a role as of the commit.
    pub(crate) fn stage_role(&mut self, oid: u32, new: Option<Role>) -> Result<()> {
        let changes = Arc::make_mut(self.txn.state.role_changes.get_or_insert_default());
        if changes.roles.len() == ROLES_MAX && !changes.roles.contains_key(&oid) {
            return Err(Error::new(
                code::PROGRAM_LIMIT_EXCEEDED,
                format!("a transaction can change at most {ROLES_MAX} roles"),
            ));
        }
        let entry = changes
            .roles
            .entry(oid)
            .or_insert_with(|| (stored_account(&self.authority.committed, oid), None));
        entry.1 = new.map(|role| Role {
            is_stored: true,
            ..role
        });
        self.refresh_catalog();
        Ok(())
    }

    /// Changes the owner, the privileges or the settings of a database as of the commit.
    pub(crate) fn stage_database(&mut self, name: &str, new: Database) {
        let new = (name == ALL_DATABASES || new != Database::default()).then_some(new);
        let old = self.catalog.roles.databases.get(name);
        if old != new.as_ref() {
            let changes = Arc::make_mut(self.txn.state.role_changes.get_or_insert_default());
            changes
                .databases
                .entry(name.to_owned())
                .or_insert_with(|| (old.cloned(), None))
                .1 = new;
            self.refresh_catalog();
        }
    }

    async fn change_directory(&mut self, edits: Vec<Edit>) -> Result<()> {
        if let Some(directory) = self.store().directory().filter(|_| !edits.is_empty()) {
            directory
                .change(edits)
                .await
                .map_err(|error| match error.kind {
                    StoreErrorKind::Conflict => conflict(),
                    _ => store_error(error),
                })?;
        }
        self.follow_roles()
    }

    /// Commits the changes so far on their own, in a statement that is alone in its transaction.
    pub(crate) async fn commit_roles_now(&mut self) -> Result<()> {
        let changes = self.txn.state.role_changes.take().unwrap_or_default();
        self.change_directory(changes.edits(&self.authority.committed)?.concat())
            .await
    }

    #[inline(never)]
    pub(super) fn commit_with_roles(
        &mut self,
        changes: Arc<RoleChanges>,
    ) -> Pending<'_, Result<()>> {
        Box::pin(async move {
            self.refresh_roles().await?;
            let [first, rest] = changes.edits(&self.authority.committed)?;
            if !self.has_writes() {
                self.try_commit().await?;
                return self.change_directory([first, rest].concat()).await;
            }
            self.change_directory(first.clone()).await?;
            let Err(error) = self.try_commit().await else {
                let text = "the transaction has committed, but perhaps without its changes of existing roles and of databases";
                return self
                    .change_directory(rest)
                    .await
                    .map_err(|error| partial(text, &error));
            };
            let created = first.into_iter().filter_map(|edit| match edit {
                Edit::User(_, new) if error.code != code::STATEMENT_COMPLETION_UNKNOWN => {
                    Some(Edit::User(new, None))
                }
                _ => None,
            });
            let created = created.collect();
            Err(match self.change_directory(created).await {
                Ok(()) => error,
                Err(_) => partial(
                    "the transaction was rolled back, but the roles that it created may remain",
                    &error,
                ),
            })
        })
    }
}

fn partial(text: &str, cause: &Error) -> Error {
    Error::new(code::STATEMENT_COMPLETION_UNKNOWN, text)
        .detail(cause.message.clone())
        .hint("Check pg_roles and pg_database, and repeat the statements that are missing.")
}
