//! The cluster's users, which are SQL's roles. They are stored apart from the databases, and all front ends share them.
//!
//! This module is internal: any release may change it.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::Reply;

/// Returns whether a user, the first argument, may read and may write all of a database.
pub type Permissions = Arc<dyn Fn(&str, &str) -> (bool, bool) + Send + Sync>;

/// A user.
#[derive(Clone, Default, PartialEq)]
pub struct Account {
    pub name: String,
    /// Tells a user without data from an earlier one of the same name; 0 for one that is older than all roles.
    pub serial: u64,
    pub is_root: bool,
    /// Whether it holds roles of etcd's API.
    pub has_roles: bool,
    pub is_locked: bool,
    /// In microseconds since 1970.
    pub valid_until: Option<i64>,
    /// The SCRAM verifier of its password; empty for a password without one.
    pub verifier: Option<String>,
    /// The other attributes, in the encoding of the SQL layer; empty until that changes the user.
    pub data: Bytes,
}

/// All users as of one moment.
#[derive(Clone, Default)]
pub struct Accounts {
    pub version: u64,
    /// Whether authentication is disabled.
    pub is_open: bool,
    pub users: Vec<Account>,
    /// The owners, privileges and settings of databases, by name.
    pub databases: BTreeMap<String, Bytes>,
    pub permissions: Option<Permissions>,
}

/// The expected and the new state of something.
#[derive(Clone)]
pub enum Edit {
    User(Option<Account>, Option<Account>),
    /// Empty data stands for no record.
    Database {
        name: String,
        old: Bytes,
        new: Bytes,
    },
}

/// The users as one member reaches them.
pub trait Directory: Send + Sync {
    /// The [`Accounts::version`] that this member has applied. It is cheap.
    fn version(&self) -> u64;

    fn accounts(&self) -> Accounts;

    /// Waits until this member has applied all changes that were acknowledged before the call.
    fn catch_up(&self) -> Reply<'_, ()>;

    /// Applies all edits or none. Fails with `Conflict` if one finds another state than it expects, or its new name is taken.
    fn change(&self, edits: Vec<Edit>) -> Reply<'_, ()>;
}
