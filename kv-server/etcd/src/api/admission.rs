//! The way into a keyspace, for calls and watches alike: which member serves them, and on whose behalf. Commands are judged again
//! where they are applied.

use std::sync::Arc;
use std::time::Duration;

use crate::ApiError;
use crate::auth::{Authenticator, Caller};
use flotilla_keyspace::LocalKeyspace;
use flotilla_keyspace::auth::Access;

/// Looks for a leader in a row that find none until it counts as lost; one per election timeout.
pub(crate) const LEADER_LOST_LOOKS: u32 = 3;

/// The needs of a call, of the member that is asked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// It votes, or will as soon as it holds the log.
    pub(crate) voter: bool,
    /// It knows a leader. A caller that asks for one is refused, rather than kept waiting.
    pub(crate) leader: bool,
}

impl Needs {
    /// Refuses the call if the member lacks something.
    pub(crate) fn check(
        self,
        is_learner: impl FnOnce() -> bool,
        has_leader: impl FnOnce() -> bool,
    ) -> Result<(), ApiError> {
        if self.voter && is_learner() {
            return Err(ApiError::NotSupportedForLearner);
        }
        if self.leader && !has_leader() {
            return Err(ApiError::NoLeader);
        }
        Ok(())
    }
}

/// A keyspace, and what knows its users.
#[derive(Clone)]
pub(crate) struct Admission {
    pub(crate) keyspace: LocalKeyspace,
    pub(crate) authenticator: Option<Arc<Authenticator>>,
    /// That of the default keyspace, if this is another one.
    pub(crate) default: Option<Arc<Self>>,
}

impl Admission {
    /// True when this member knows a leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.keyspace.status().leader.is_some()
    }

    /// The default keyspace, while its users protect this one, which has no authentication of its own. Only its root is admitted then.
    pub(crate) fn guardian(&self) -> Option<&Self> {
        let default = self.default.as_deref()?;
        (!self.keyspace.auth_enabled() && default.keyspace.auth_enabled()).then_some(default)
    }

    /// A number that changes with the users and roles that decide here.
    pub(crate) fn auth_changes(&self) -> u64 {
        let default = self.default.as_ref();
        self.keyspace.auth_changes() + default.map_or(0, |default| default.keyspace.auth_changes())
    }

    /// Waits until this member knows the caller, if anybody can, for at most about `patience`.
    pub(crate) async fn catch_up(&self, caller: &Caller, patience: Duration) {
        let own = self.guardian().unwrap_or(self);
        if let Some(authenticator) = &own.authenticator {
            let applied = || own.keyspace.status().applied.0;
            let users = own.keyspace.users();
            authenticator
                .catch_up(caller, &users, applied, patience)
                .await;
        }
    }

    /// What the caller may do in this keyspace. Refuses a token that is not known.
    pub(crate) fn access(&self, caller: &Caller) -> Result<Access, ApiError> {
        let Some(guardian) = self.guardian() else {
            return self.identify(caller);
        };
        guardian.identify(caller)?.root()?;
        Ok(Access::default())
    }

    /// Finds the caller among this keyspace's own users.
    pub(crate) fn identify(&self, caller: &Caller) -> Result<Access, ApiError> {
        if !self.keyspace.auth_enabled() {
            return Ok(Access::default());
        }
        let authenticator = self.authenticator.as_ref();
        let authenticator = authenticator.ok_or(ApiError::NotImplemented("authentication"))?;
        let users = self.keyspace.users();
        let who = authenticator.identify_now(caller, &users)?;
        Ok(Access::new(users, who))
    }
}
