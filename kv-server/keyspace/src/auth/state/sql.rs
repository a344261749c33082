//! The part of the users that SQL manages. Each SQL role is a user, with a [`Record`] whose data only the SQL layer reads.
//!
//! This module is internal: any release may change it.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::fmt;

use bytes::Bytes;
use prost::Message;

use super::{AuthState, ROOT_ROLE, ROOT_USER, TokenNews, Touched, check_length};
use crate::Error;
use flotilla_proto::authpb::User;

const USER: char = 'u';
const DATABASE: char = 'd';

/// The attributes of a user or a database.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    /// `NOLOGIN`.
    #[prost(bool, tag = "2")]
    pub is_locked: bool,
    /// When the password expires, in microseconds since 1970.
    #[prost(int64, optional, tag = "3")]
    pub valid_until: Option<i64>,
    /// Tells a user without data from an earlier one of the same name.
    #[prost(uint64, tag = "4")]
    pub serial: u64,
}

/// Creates, changes, renames or deletes one user, or the record of one database.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Edit {
    #[prost(bool, tag = "1")]
    pub is_database: bool,
    /// The present name; `None` creates a user.
    #[prost(string, optional, tag = "2")]
    pub from: Option<String>,
    #[prost(message, required, tag = "3")]
    pub expected: Record,
    /// The new name; `None` deletes.
    #[prost(string, optional, tag = "4")]
    pub to: Option<String>,
    #[prost(message, required, tag = "5")]
    pub record: Record,
    /// A new SCRAM verifier; an empty one removes the password.
    #[prost(string, optional, tag = "6")]
    pub verifier: Option<String>,
    #[prost(bool, optional, tag = "7")]
    pub is_root: Option<bool>,
}

impl Edit {
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}{name}", if self.is_database { DATABASE } else { USER })
    }
}

/// Edits that take effect together. They fail with [`Error::AuthOldRevision`] if one finds another record than it expects.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Change {
    #[prost(message, repeated, tag = "1")]
    pub edits: Vec<Edit>,
}

/// It hides the verifiers.
impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Change({} edits)", self.edits.len())
    }
}

impl Change {
    /// Whether it only deletes users and records of databases.
    pub(crate) fn only_deletes(&self) -> bool {
        self.edits.iter().all(|edit| edit.to.is_none())
    }
}

pub(super) fn user_key(name: &str) -> String {
    format!("{USER}{name}")
}

impl AuthState {
    pub fn sql_user(&self, name: &str) -> Option<&Record> {
        self.sql
            .first_key_value()
            .and_then(|_| self.sql.get(&user_key(name)))
    }

    pub fn sql_databases(&self) -> impl Iterator<Item = (&str, &Record)> {
        self.sql
            .iter()
            .filter_map(|(key, record)| Some((key.strip_prefix(DATABASE)?, record)))
    }

    /// Whether a user's roles allow reading and writing a whole database, also while authentication is disabled.
    pub fn sql_permissions(&self, user: &str, database: &str) -> (bool, bool) {
        let Some(known) = self.users.get(user).filter(|_| !database.contains('/')) else {
            return (false, false);
        };
        let (held, start, end) = (
            self.permissions(known),
            format!("@sql:{database}/"),
            format!("@sql:{database}0"),
        );
        [&held.ranged_read, &held.ranged_write]
            .map(|keys| keys.covers(start.as_bytes(), end.as_bytes()))
            .into()
    }

    /// Whether a user may log in at no front end.
    pub fn is_locked(&self, user: &str) -> bool {
        self.sql_user(user).is_some_and(|record| record.is_locked)
    }

    /// Whether the password of a user is no longer valid.
    pub fn has_expired(&self, user: &str, now_us: impl FnOnce() -> i64) -> bool {
        self.sql_user(user)
            .and_then(|record| record.valid_until)
            .is_some_and(|end| end < now_us())
    }

    /// While authentication is enabled, root must be able to log in.
    pub(super) fn check_root_stays(&self) -> Result<(), Error> {
        let can_log_in = !self.is_locked(ROOT_USER) && !self.has_expired(ROOT_USER, || i64::MAX);
        match can_log_in && self.has_role(ROOT_USER, ROOT_ROLE) {
            true => Ok(()),
            false => Err(Error::Invalid("authentication needs a user root with SUPERUSER and LOGIN, whose password does not expire".to_owned())),
        }
    }

    /// Gives a new user a serial once SQL refers to users. Until then the state is that of older members.
    pub(super) fn number_user(&mut self, name: &str, touched: &mut Touched) {
        if !self.sql.is_empty() {
            self.put_sql(
                user_key(name),
                Record {
                    serial: self.revision,
                    ..Record::default()
                },
                touched,
            );
        }
    }

    fn put_sql(&mut self, key: String, record: Record, touched: &mut Touched) {
        touched.sql.insert(key.clone());
        self.sql.insert(key, record);
    }

    pub(super) fn take_sql(&mut self, key: &str, touched: &mut Touched) -> Record {
        let old = self.sql.remove(key);
        touched.sql.extend(old.as_ref().map(|_| key.to_owned()));
        old.unwrap_or_default()
    }

    pub(crate) fn change_sql(
        &mut self,
        Change { edits }: &Change,
        touched: &mut Touched,
        news: &mut Vec<TokenNews>,
    ) -> Result<(), Error> {
        let (mut new, mut changed, mut ended) = (self.clone(), Touched::default(), Vec::new());
        // All old names go first, because users may exchange them.
        for (edit, name) in edits
            .iter()
            .filter_map(|edit| Some((edit, edit.from.as_ref()?)))
        {
            let found = new.take_sql(&edit.key(name), &mut changed);
            let is_expected = match edit.is_database {
                true => found == edit.expected || found == edit.record,
                false => found == edit.expected && new.users.remove(name).is_some(),
            };
            if !is_expected {
                return Err(Error::AuthOldRevision);
            } else if !edit.is_database {
                new.verifiers.remove(name);
                changed.users.insert(name.clone());
                let ends_logins = edit.to != edit.from
                    || edit.verifier.is_some()
                    || (edit.record.is_locked && !found.is_locked);
                ended.extend(ends_logins.then(|| TokenNews::Invalidated(name.clone())));
            }
        }
        for (edit, name) in edits
            .iter()
            .filter_map(|edit| Some((edit, edit.to.as_ref()?)))
        {
            check_length(name)?;
            new.put_sql(edit.key(name), edit.record.clone(), &mut changed);
            if !edit.is_database {
                new.put_edited_user(self, edit, name, &mut changed)?;
            }
        }
        if new.enabled {
            new.check_root_stays()?;
        }
        // A new revision ends all signed tokens, so the attributes that only SQL reads keep the old one.
        if !ended.is_empty() || edits.iter().any(|edit| edit.is_root.is_some()) {
            new.bump(&mut changed);
        }
        (*self, *touched) = (new, changed);
        news.append(&mut ended);
        Ok(())
    }

    fn put_edited_user(
        &mut self,
        old: &Self,
        edit: &Edit,
        name: &str,
        touched: &mut Touched,
    ) -> Result<(), Error> {
        if self.users.contains_key(name) {
            return Err(Error::AuthOldRevision);
        }
        let from = edit.from.as_deref().unwrap_or_default();
        let mut user = User {
            name: name.to_owned().into(),
            ..old.user(from).cloned().unwrap_or_default()
        };
        if let Some(verifier) = &edit.verifier {
            (user.password, user.options) = (verifier.clone().into(), None);
        }
        match (
            user.roles
                .binary_search_by(|role| role.as_str().cmp(ROOT_ROLE)),
            edit.is_root,
        ) {
            (Err(at), Some(true)) => user.roles.insert(at, ROOT_ROLE.to_owned()),
            (Ok(at), Some(false)) => drop(user.roles.remove(at)),
            _ => {}
        }
        self.set_verifier(
            name,
            edit.verifier
                .as_deref()
                .or(old.verifier(from))
                .unwrap_or_default(),
        );
        self.put_user(name, user, touched);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(state: &mut AuthState, names: &[(Option<&str>, Option<&str>)]) -> Result<(), Error> {
        let edit = |&(from, to): &(Option<&str>, Option<&str>)| Edit {
            from: from.map(str::to_owned),
            to: to.map(str::to_owned),
            verifier: to
                .filter(|_| from.is_none())
                .map(|name| format!("SCRAM-SHA-256$é{name}")),
            ..Edit::default()
        };
        let change = Change {
            edits: names.iter().map(edit).collect(),
        };
        state.change_sql(&change, &mut Touched::default(), &mut Vec::new())
    }

    #[test]
    fn change_takes_effect_as_a_whole_and_passwords_follow_their_users() {
        let (mut state, a, b) = (AuthState::default(), Some("a"), Some("b"));
        apply(&mut state, &[(None, a), (None, b)]).unwrap();
        assert!(matches!(
            apply(&mut state, &[(a, None), (None, b)]),
            Err(Error::AuthOldRevision)
        ));
        apply(&mut state, &[(a, b), (b, a)]).unwrap();
        assert_eq!(state.verifier("b"), Some("SCRAM-SHA-256$éa"));
        apply(&mut state, &[(b, None)]).unwrap();
        assert!(
            state.users().eq(["a"])
                && state.verifier("b").is_none()
                && state.sql_user("b").is_none()
        );
    }
}
