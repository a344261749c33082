//! The users of a store in memory.

use std::sync::PoisonError;

use super::{MemoryStore, done, error};
use crate::accounts::{Accounts, Directory, Edit};
use crate::{Reply, StoreErrorKind};

impl MemoryStore {
    /// Changes the users, as another front end would.
    pub fn edit_accounts<T>(&self, edit: impl FnOnce(&mut Accounts) -> T) -> T {
        let accounts = &mut self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .accounts;
        accounts.version += 1;
        edit(accounts)
    }
}

fn edited(mut all: Accounts, edits: Vec<Edit>) -> Option<Accounts> {
    for edit in &edits {
        if let Edit::User(Some(old), _) = edit {
            all.users
                .remove(all.users.iter().position(|user| user == old)?);
        }
    }
    for edit in edits {
        match edit {
            Edit::User(_, Some(new)) if all.users.iter().any(|user| user.name == new.name) => {
                return None;
            }
            Edit::User(_, new) => all.users.extend(new),
            Edit::Database { name, old, new } => {
                if ![&old, &new].contains(&&all.databases.remove(&name).unwrap_or_default()) {
                    return None;
                }
                all.databases
                    .extend((!new.is_empty()).then_some((name, new)));
            }
        }
    }
    Some(all)
}

impl Directory for MemoryStore {
    fn version(&self) -> u64 {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .accounts
            .version
    }

    fn accounts(&self) -> Accounts {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .accounts
            .clone()
    }

    fn catch_up(&self) -> Reply<'_, ()> {
        done(Ok(()))
    }

    fn change(&self, edits: Vec<Edit>) -> Reply<'_, ()> {
        let changed = self.edit_accounts(|all| edited(all.clone(), edits).map(|new| *all = new));
        done(changed.ok_or_else(|| error(StoreErrorKind::Conflict)))
    }
}
