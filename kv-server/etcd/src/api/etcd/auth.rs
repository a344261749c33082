//! The Auth service's calls: passwords are hashed and verified here, so that the log carries hashes only; users and roles
//! are read linearizably; all changes are commands.

use std::sync::Arc;
use std::time::SystemTime;

use super::{CommandResult, EtcdApi, Op, mismatch};
use crate::ApiError;
use crate::auth::{AuthState, Authenticator, Caller, Tokens, check_given, draw_prefix};
use crate::pb::command::{AssignToken, AuthCommand, auth_command::Op as AuthOp};
use crate::pb::etcdserverpb as pb;
use flotilla_keyspace::auth::{Access, has_no_password};
use tonic::Code;

/// How often a password is verified again because users or roles changed meanwhile.
const LOGIN_TRIES_MAX: u32 = 5;

type Header = Option<pb::ResponseHeader>;

pub(super) fn may_log_in(users: &crate::auth::AuthState, name: &str) -> bool {
    !users.is_locked(name) && !users.has_expired(name, now_us)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a password expires at a time of day"
)]
fn now_us() -> i64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |time| time.as_micros() as i64)
}

impl EtcdApi {
    pub(super) fn authenticator(&self) -> Result<&Arc<Authenticator>, ApiError> {
        let authenticator = self.admission.authenticator.as_ref();
        authenticator.ok_or(ApiError::NotImplemented("authentication"))
    }

    async fn propose_auth(&self, op: AuthOp) -> Result<pb::AuthenticateResponse, ApiError> {
        let command = AuthCommand { op: Some(op) };
        match self.propose(Op::Auth(command)).await? {
            CommandResult::Auth(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => Err(mismatch(&other)),
        }
    }

    /// Proposes what only root may change. Root may back up all keyspaces, so a stranger must not create root.
    pub(super) async fn change_auth(&self, op: AuthOp) -> Result<Header, ApiError> {
        self.authenticator()?;
        self.check_owner().await?;
        Ok(self.propose_auth(op).await?.header)
    }

    async fn fresh_access(&self) -> Result<Access, ApiError> {
        self.linearizable().await?;
        self.access().await
    }

    /// Users and roles, for root.
    pub(super) async fn auth_for_root(&self) -> Result<Arc<AuthState>, ApiError> {
        self.fresh_access().await?.root()?;
        Ok(self.keyspace().users())
    }

    /// Which of the two, and the revision of users and roles.
    pub(crate) async fn auth_status(
        &self,
        _request: pb::AuthStatusRequest,
    ) -> Result<pb::AuthStatusResponse, ApiError> {
        let state = self.auth_for_root().await?;
        Ok(pb::AuthStatusResponse {
            header: self.header(),
            enabled: state.is_enabled(),
            auth_revision: state.revision(),
        })
    }

    /// The roles of a user. Everybody may look at themselves.
    pub(crate) async fn user_get(
        &self,
        request: pb::AuthUserGetRequest,
    ) -> Result<pb::AuthUserGetResponse, ApiError> {
        let name = &request.name;
        let access = self.fresh_access().await?;
        if !access.is(name) {
            access.root()?;
        }
        let state = self.keyspace().users();
        let user = state.user(name).ok_or(ApiError::UserNotFound)?;
        Ok(pb::AuthUserGetResponse {
            header: self.header(),
            roles: user.roles.clone(),
        })
    }

    /// The permissions of a role. Everybody may look at the roles that they hold.
    pub(crate) async fn role_get(
        &self,
        request: pb::AuthRoleGetRequest,
    ) -> Result<pb::AuthRoleGetResponse, ApiError> {
        let name = &request.role;
        let access = self.fresh_access().await?;
        if !access.holds(name) {
            access.root()?;
        }
        let permissions = self.keyspace().users().permissions_of(name);
        Ok(pb::AuthRoleGetResponse {
            header: self.header(),
            perm: permissions.ok_or(ApiError::RoleNotFound)?,
        })
    }

    /// The hash of a new password. Who may not set one is refused before any work is done for it. A hash that comes
    /// without a password is taken as it is. The second result is a SCRAM verifier for SQL clients, or empty.
    async fn hashed(&self, password: String, given: String) -> Result<(String, String), ApiError> {
        self.access().await?.root()?;
        if password.is_empty() && !given.is_empty() {
            check_given(&given)?;
            return Ok((given, String::new()));
        }
        let passwords = self.authenticator()?.passwords();
        let hash = passwords.hash(password.clone()).await?;
        // SCRAM clients normalise other characters with SASLprep, whose tables we lack.
        if self.options.changes_members && password.is_ascii() {
            return Ok((hash, passwords.verifier(password).await?));
        }
        Ok((hash, String::new()))
    }

    pub(super) async fn add_user(
        &self,
        request: pb::AuthUserAddRequest,
    ) -> Result<Header, ApiError> {
        let (hashed_password, verifier) =
            match request.options.is_some_and(|options| options.no_password) {
                true => Default::default(),
                false => {
                    self.hashed(request.password, request.hashed_password)
                        .await?
                }
            };
        let request = pb::AuthUserAddRequest {
            name: request.name,
            password: verifier,
            options: request.options,
            hashed_password,
        };
        self.change_auth(AuthOp::UserAdd(request)).await
    }

    pub(super) async fn change_password(
        &self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Result<Header, ApiError> {
        // As etcd: who has got no password cannot log in, not even with none.
        let has_none = request.password.is_empty() && request.hashed_password.is_empty();
        let (hashed_password, verifier) = match has_none {
            true => Default::default(),
            false => {
                self.hashed(request.password, request.hashed_password)
                    .await?
            }
        };
        let request = pb::AuthUserChangePasswordRequest {
            hashed_password,
            name: request.name,
            password: verifier,
        };
        self.change_auth(AuthOp::UserChangePassword(request)).await
    }

    /// Verifies a password, and makes a token: by the log, so that every member learns of it, or signed, so that none has
    /// to. A password that was verified against users or roles that have changed since proves nothing, and is verified
    /// again.
    pub(super) async fn log_in(
        &self,
        request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, ApiError> {
        let authenticator = self.authenticator()?;
        let pb::AuthenticateRequest { name, password } = request;
        for _ in 0..LOGIN_TRIES_MAX {
            // A member that cannot apply its log still serves serializable reads, which need a token.
            let is_stuck = match self.linearizable().await {
                Ok(()) => false,
                Err(error @ ApiError::Other(..)) => {
                    let is_current = self.keyspace().are_users_current().await;
                    is_current.then_some(true).ok_or(error)?
                }
                Err(error) => return Err(error),
            };
            let state = self.keyspace().users();
            if !state.is_enabled() {
                return Err(ApiError::AuthNotEnabled);
            }
            let user = state.user(&name);
            if user.is_some_and(has_no_password) {
                // As etcd, which has no code for it.
                let text = "auth: authentication failed, password was given for no password user";
                return Err(ApiError::Other(Code::Unknown, text.to_owned()));
            }
            let hash = user.map(|user| user.password.clone());
            let verified = authenticator.passwords().verify(password.clone(), hash);
            if !verified.await? || !may_log_in(&state, &name) {
                tracing::info!(user = name, "refused a login");
                return Err(ApiError::AuthFailed);
            }
            let revision = state.revision();
            let table = match authenticator.tokens() {
                Tokens::Simple(table) => table,
                Tokens::Jwt(jwt) => {
                    let (jwt, user) = (jwt.clone(), name.clone());
                    let signed = authenticator
                        .passwords()
                        .run(move || jwt.sign(&user, revision));
                    return Ok(pb::AuthenticateResponse {
                        token: signed.await?,
                        header: self.header(),
                    });
                }
            };
            let assign = AssignToken {
                user: name.clone(),
                prefix: draw_prefix()?,
                revision,
            };
            if !is_stuck && self.logs_tokens() {
                match self
                    .nobody()
                    .propose_auth(AuthOp::AssignToken(assign))
                    .await
                {
                    Err(ApiError::AuthOldRevision) => continue,
                    Err(ApiError::NoSpace) => {}
                    outcome => return outcome,
                }
            }
            return Ok(pb::AuthenticateResponse {
                token: table.assign_local(&draw_prefix()?, &name, revision),
                header: self.header(),
            });
        }
        Err(ApiError::AuthOldRevision)
    }

    /// Whether a login goes through the log. With a full log a follower might never apply that entry, and a single node keeps the space
    /// for deletions. Their tokens are then valid only at this member.
    fn logs_tokens(&self) -> bool {
        let group = self.keyspace().status();
        let leads_others = group.leader == Some(group.node) && group.voters.len() > 1;
        leads_others || !self.cluster.lacks_room_for_logins()
    }

    /// For what is asked by who has no token yet, or one that counts no more.
    fn nobody(&self) -> Self {
        self.called_by(Caller::default())
    }

    /// Every call needs a user from now on.
    pub(crate) async fn auth_enable(
        &self,
        _request: pb::AuthEnableRequest,
    ) -> Result<pb::AuthEnableResponse, ApiError> {
        let op = AuthOp::Enable(pb::AuthEnableRequest {});
        let header = self.change_auth(op).await?;
        Ok(pb::AuthEnableResponse { header })
    }

    /// No call does any more.
    pub(crate) async fn auth_disable(
        &self,
        _request: pb::AuthDisableRequest,
    ) -> Result<pb::AuthDisableResponse, ApiError> {
        let op = AuthOp::Disable(pb::AuthDisableRequest {});
        let header = self.change_auth(op).await?;
        Ok(pb::AuthDisableResponse { header })
    }

    /// A token for a name and a password.
    pub(crate) async fn authenticate(
        &self,
        request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, ApiError> {
        let guardian = self.admission.guardian().and(self.default.as_deref());
        let mut response = guardian.unwrap_or(self).log_in(request).await?;
        if guardian.is_some() {
            response.header = self.header();
        }
        Ok(response)
    }

    /// A new user.
    pub(crate) async fn user_add(
        &self,
        request: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, ApiError> {
        let header = self.add_user(request).await?;
        Ok(pb::AuthUserAddResponse { header })
    }

    /// All users.
    pub(crate) async fn user_list(
        &self,
        _request: pb::AuthUserListRequest,
    ) -> Result<pb::AuthUserListResponse, ApiError> {
        let state = self.auth_for_root().await?;
        Ok(pb::AuthUserListResponse {
            header: self.header(),
            users: state.users().map(str::to_owned).collect(),
        })
    }

    /// A user is none any more.
    pub(crate) async fn user_delete(
        &self,
        request: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, ApiError> {
        let header = self.change_auth(AuthOp::UserDelete(request)).await?;
        Ok(pb::AuthUserDeleteResponse { header })
    }

    /// Another password; tokens of the user count no more.
    pub(crate) async fn user_change_password(
        &self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, ApiError> {
        let header = self.change_password(request).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    /// A user gets a role.
    pub(crate) async fn user_grant_role(
        &self,
        request: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, ApiError> {
        let header = self.change_auth(AuthOp::UserGrantRole(request)).await?;
        Ok(pb::AuthUserGrantRoleResponse { header })
    }

    /// A user loses a role.
    pub(crate) async fn user_revoke_role(
        &self,
        request: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, ApiError> {
        let header = self.change_auth(AuthOp::UserRevokeRole(request)).await?;
        Ok(pb::AuthUserRevokeRoleResponse { header })
    }

    /// A new role.
    pub(crate) async fn role_add(
        &self,
        request: pb::AuthRoleAddRequest,
    ) -> Result<pb::AuthRoleAddResponse, ApiError> {
        let header = self.change_auth(AuthOp::RoleAdd(request)).await?;
        Ok(pb::AuthRoleAddResponse { header })
    }

    /// All roles.
    pub(crate) async fn role_list(
        &self,
        _request: pb::AuthRoleListRequest,
    ) -> Result<pb::AuthRoleListResponse, ApiError> {
        let state = self.auth_for_root().await?;
        Ok(pb::AuthRoleListResponse {
            header: self.header(),
            roles: state.roles().map(str::to_owned).collect(),
        })
    }

    /// A role is none any more, of nobody.
    pub(crate) async fn role_delete(
        &self,
        request: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, ApiError> {
        let header = self.change_auth(AuthOp::RoleDelete(request)).await?;
        Ok(pb::AuthRoleDeleteResponse { header })
    }

    /// A role gets a permission, or another kind of one that it has.
    pub(crate) async fn role_grant_permission(
        &self,
        request: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, ApiError> {
        let header = self
            .change_auth(AuthOp::RoleGrantPermission(request))
            .await?;
        Ok(pb::AuthRoleGrantPermissionResponse { header })
    }

    /// A role loses a permission.
    pub(crate) async fn role_revoke_permission(
        &self,
        request: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, ApiError> {
        let header = self
            .change_auth(AuthOp::RoleRevokePermission(request))
            .await?;
        Ok(pb::AuthRoleRevokePermissionResponse { header })
    }
}
