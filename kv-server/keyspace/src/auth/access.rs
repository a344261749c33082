//! The caller of a request, and the users and roles by which it was judged.

use std::sync::Arc;

use super::{AuthState, Identity};
use crate::Error;
use flotilla_proto::command;

/// A caller, as users and roles were when the request came; nothing while everybody may do everything.
#[derive(Clone, Debug, Default)]
pub struct Access {
    state: Option<Arc<AuthState>>,
    who: Option<Identity>,
    /// Authentication is disabled, but SQL would not admit the caller as a superuser.
    is_stranger_to_sql: bool,
}

impl Access {
    /// A user, or nobody, by these users and roles.
    #[must_use]
    pub fn new(state: Arc<AuthState>, who: Option<Identity>) -> Self {
        let state = Some(state);
        Self {
            state,
            who,
            ..Self::default()
        }
    }

    /// A user who was known before, or nobody, by the users and roles of now.
    #[must_use]
    pub fn again(state: Option<Arc<AuthState>>, user: Option<&Arc<str>>) -> Self {
        let revision = state.as_ref().map_or(0, |state| state.revision());
        let who = user.map(|user| Identity {
            user: Arc::clone(user),
            revision,
        });
        Self {
            state,
            who,
            ..Self::default()
        }
    }

    /// A caller while authentication is disabled. `is_trusted` says that it is local, or has a verified certificate.
    #[must_use]
    pub fn anonymous(users: &AuthState, is_trusted: bool) -> Self {
        Self {
            is_stranger_to_sql: !is_trusted || users.postgres_has_password(),
            ..Self::default()
        }
    }

    /// Refuses a caller who may not read SQL databases past their privileges.
    ///
    /// # Errors
    /// As [`Self::root`], and [`Error::Refused`] while authentication is disabled.
    pub fn databases(&self) -> Result<(), Error> {
        if self.is_stranger_to_sql {
            let text = "without authentication, only local clients can use a database outside SQL, and only while `postgres` has no \
                        password; run `flotilla auth enable`, and log in as root";
            return Err(Error::Refused(text.to_owned()));
        }
        self.root()
    }

    /// Refuses what `rule` refuses.
    ///
    /// # Errors
    /// Those of the rule.
    pub fn check(
        &self,
        rule: impl FnOnce(&AuthState, Option<&Identity>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match &self.state {
            Some(state) => rule(state, self.who.as_ref()),
            None => Ok(()),
        }
    }

    /// Refuses a caller who is nobody.
    ///
    /// # Errors
    /// [`Error::UserEmpty`].
    pub fn known(&self) -> Result<(), Error> {
        self.check(AuthState::check_known)
    }

    /// Refuses everybody but root.
    ///
    /// # Errors
    /// [`Error::PermissionDenied`], and as [`Self::known`].
    pub fn root(&self) -> Result<(), Error> {
        self.check(AuthState::check_root)
    }

    /// True when no permission is looked at.
    #[must_use]
    pub fn is_free(&self) -> bool {
        !self.is_stranger_to_sql && self.root().is_ok()
    }

    /// True when that is the user.
    #[must_use]
    pub fn is(&self, user: &str) -> bool {
        (self.who.as_ref()).is_some_and(|who| who.user.as_ref() == user)
    }

    /// True when the user holds the role.
    #[must_use]
    pub fn holds(&self, role: &str) -> bool {
        let (Some(state), Some(who)) = (&self.state, &self.who) else {
            return false;
        };
        state.has_role(&who.user, role)
    }

    /// The caller as a command carries it; none while everybody may do everything.
    #[must_use]
    pub fn caller(&self) -> Option<command::Caller> {
        (self.state.is_some()).then(|| Identity::caller(self.who.as_ref()))
    }

    /// The user, if it is one.
    #[must_use]
    pub fn who(&self) -> Option<&Identity> {
        self.who.as_ref()
    }
}
