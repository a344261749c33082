//! Decides who may have the data of all keyspaces: by a backup, or by becoming root of the default keyspace.
//!
//! While the default keyspace has authentication enabled, that is its root. Otherwise its port admits everybody, so the caller must
//! satisfy each protection that is on elsewhere, with [`Proofs`](crate::api::Proofs).

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Code;

use super::EtcdApi;
use super::auth::may_log_in;
use crate::ApiError;
use crate::auth::AuthState;

const CATCH_UP_POLL: Duration = Duration::from_millis(50);

/// Looks up whether a secret is a Consul token with `acl:write`.
pub type IsManagementToken =
    Box<dyn Fn(String) -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync>;

impl EtcdApi {
    /// Accepts Consul's management tokens as proofs from now on. Only the first call has an effect.
    pub fn accept_consul_tokens(&self, is_management_token: IsManagementToken) {
        self.is_management_token.get_or_init(|| is_management_token);
    }

    /// Refuses a caller who may not have all data that this port can reach.
    ///
    /// # Errors
    /// The refusal, which names the missing credential.
    pub async fn check_owner(&self) -> Result<(), ApiError> {
        self.learn_protections().await?;
        self.check_known_protections().await?;
        self.check_databases().await
    }

    /// Refuses an anonymous caller whom SQL would not admit as a superuser, if there is a database.
    pub(super) async fn check_databases(&self) -> Result<(), ApiError> {
        let users = self.keyspace().users();
        let Some(all) = self.all_keyspaces.as_ref().filter(|_| !users.is_enabled()) else {
            return Ok(());
        };
        let missing = if !self.transport.is_trusted() {
            "without authentication only local clients get SQL's data: run it on a member's machine"
        } else if users.postgres_has_password() && !self.is_root_of(vec![users]).await? {
            "`postgres` has a password: run `flotilla` with --user postgres"
        } else {
            return Ok(());
        };
        match all.has_databases().await {
            Ok(false) => Ok(()),
            Ok(true) => Err(refusal(missing)),
            Err(error) => {
                let text = format!("flotilla: cannot tell whether a SQL database exists: {error}");
                Err(ApiError::Other(Code::Unavailable, text))
            }
        }
    }

    /// Catches up before a decision on an anonymous caller. A new or lagging member would take a protected keyspace for an open one.
    pub(super) async fn learn_protections(&self) -> Result<(), ApiError> {
        if !self.options.changes_members || self.access().await?.who().is_some() {
            return Ok(());
        }
        self.linearizable().await?;
        let caught_up = async {
            while self.cluster.catch_up_others().await.is_err() {
                sleep(CATCH_UP_POLL).await;
            }
        };
        let text = "flotilla: this member cannot tell which keyspaces are protected, because one of them has no leader here; try again";
        (timeout(self.options.request_timeout(), caught_up).await)
            .map_err(|_| ApiError::Other(Code::Unavailable, text.to_owned()))
    }

    /// As [`Self::check_owner`], by what this member has applied. It needs no majority.
    pub(super) async fn check_known_protections(&self) -> Result<(), ApiError> {
        let access = self.access().await?;
        access.root()?;
        if access.who().is_some() || !self.options.changes_members {
            return Ok(());
        }
        let on = self.cluster.protections();
        let missing = if on.certificates && !self.transport.is_trusted() {
            "clients need certificates: present one, or connect on a member's machine through a loopback address or a Unix socket"
        } else if on.acls && !self.has_management_token().await {
            "Consul's ACLs are enabled: run `flotilla` with a management token in CONSUL_HTTP_TOKEN, against a member that serves Consul"
        } else if !self.is_root_of(self.cluster.other_users()).await? {
            "another keyspace has authentication enabled: run `flotilla` with a --user that has the role root in each such keyspace"
        } else {
            return Ok(());
        };
        Err(refusal(missing))
    }

    async fn has_management_token(&self) -> bool {
        match (self.is_management_token.get(), &self.proofs) {
            (Some(check), Some(proofs)) => check(proofs.consul_token.clone()).await,
            _ => false,
        }
    }

    async fn is_root_of(&self, keyspaces: Vec<Arc<AuthState>>) -> Result<bool, ApiError> {
        let Some(login) = self.proofs.as_ref().and_then(|all| all.login.as_ref()) else {
            return Ok(keyspaces.is_empty());
        };
        for users in keyspaces {
            let hash = users.user(&login.name).map(|user| user.password.clone());
            let passwords = self.authenticator()?.passwords();
            let is_verified = passwords.verify(login.password.clone(), hash).await?;
            if !is_verified
                || !may_log_in(&users, &login.name)
                || !users.has_role(&login.name, "root")
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn refusal(missing: &str) -> ApiError {
    let text = format!("flotilla: this request gives access to all keyspaces, and {missing}");
    ApiError::Other(Code::PermissionDenied, text)
}
