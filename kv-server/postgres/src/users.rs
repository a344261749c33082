//! Users and their permissions. They are those of the default keyspace; a database `NAME` is the key prefix `@sql:NAME/` in roles.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::auth::{AuthState, Identity};
use flotilla_sql::Access;
use flotilla_sql_store::Pending;
use flotilla_sql_types::{Error, Result, code};

/// The users of a cluster, as one member knows them.
pub trait Users: Send + Sync {
    /// Waits, for a bounded time, until this member has applied all changes that were acknowledged before the call.
    fn read_barrier(&self) -> Pending<'_, Result<(), String>>;

    /// Users and roles as last applied.
    fn state(&self) -> Arc<AuthState>;

    /// A number that changes after each change of the state. It is read for every message.
    fn changes(&self) -> u64;

    /// Checks a password against a bcrypt hash, on another thread. Without a hash it takes as long, and is false.
    fn verify(&self, password: String, hash: Option<Bytes>) -> Pending<'_, Result<bool, String>>;
}

/// How the client of a session was admitted.
#[derive(Clone)]
pub(crate) struct Login {
    /// `None` if authentication was disabled at the login.
    pub(crate) user: Option<Arc<str>>,
    /// Whether the client is served while authentication is disabled: it is local, or has a verified certificate.
    pub(crate) is_trusted: bool,
}

/// Fails if a session has to end.
pub(crate) fn check_session(state: &AuthState, login: &Login) -> Result<()> {
    let reason = match &login.user {
        _ if !state.is_enabled() && login.is_trusted => return Ok(()),
        _ if !state.is_enabled() => "authentication was disabled",
        Some(user) if state.user(user).is_some() => return Ok(()),
        Some(_) => "its user was deleted",
        None => "authentication was enabled",
    };
    Err(Error::new(
        code::ADMIN_SHUTDOWN,
        format!("terminating connection because {reason}"),
    ))
}

/// The permissions of a user in a database. Writing needs both permissions, because statements that write also read.
pub(crate) fn access(state: &AuthState, user: Option<&Arc<str>>, database: &str) -> Access {
    let who = user.map(|user| Identity {
        user: Arc::clone(user),
        revision: state.revision(),
    });
    let (start, end) = (format!("@sql:{database}/"), format!("@sql:{database}0"));
    let (who, start, end) = (who.as_ref(), start.as_bytes(), end.as_bytes());
    if state.check_root(who).is_ok() {
        Access::Root
    } else if database.contains('/') || state.check_ranged_read(who, start, end).is_err() {
        Access::None
    } else if state.check_ranged_write(who, start, end).is_err() {
        Access::Read
    } else {
        Access::Write
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabling_authentication_ends_only_the_sessions_of_other_hosts() {
        for is_trusted in [false, true] {
            let user = Some("app".into());
            let checked = check_session(&AuthState::default(), &Login { user, is_trusted });
            assert_eq!(checked.is_ok(), is_trusted);
        }
    }
}
