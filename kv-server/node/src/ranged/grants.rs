//! Makes the grants of roles follow a ranged keyspace or an SQL database through a rename or a drop.
//!
//! Roles name a keyspace, and live in another Raft group than the range directory, so no command can change both. The member therefore
//! revokes the grants before it frees a name, and grants them again after a rename. A crash in between leaves users without access, and
//! never with access to another keyspace.

use bytes::Bytes;
use multiraft::HostError;

use super::Shared;
use flotilla_keyspace::ranged::RangedError;
use flotilla_keyspace::{Error, mvcc};
use flotilla_local::config::DATA_GROUP;
use flotilla_proto::authpb::Permission;
use flotilla_proto::command::{AuthCommand, Caller, Command, auth_command::Op, command};
use flotilla_proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
};

/// A role with one of its permissions.
type Grant = (String, Permission);

impl Shared {
    /// The current grants on a keyspace, or on a database as `sql:NAME`.
    pub(super) async fn grants_on(&self, name: &str) -> Result<Vec<Grant>, RangedError> {
        let Some(users) = self.disk.member.users() else {
            return Ok(Vec::new());
        };
        let text = "the default keyspace, which has the roles, is unavailable";
        let caught_up = self.catch_up_with_members().await;
        caught_up.ok_or_else(|| RangedError::NotReady(text.to_owned()))?;
        Ok(users.auth().grants_on(name))
    }

    /// Returns whether there were any.
    pub(super) async fn revoke_grants(&self, name: &str) -> Result<bool, RangedError> {
        let grants = self.grants_on(name).await?;
        let has_grants = !grants.is_empty();
        for (role, held) in grants {
            let request = AuthRoleRevokePermissionRequest {
                role: role.clone(),
                key: held.key,
                range_end: held.range_end,
            };
            let revoked = self.change_role(Op::RoleRevokePermission(request)).await;
            revoked.map_err(|error| {
                RangedError::NotReady(format!(
                    "cannot revoke the grant on {name} from the role {role:?}: {error}; try again"
                ))
            })?;
        }
        Ok(has_grants)
    }

    /// Gives roles the grants that they had on `from`, on `to`.
    pub(super) async fn restore_grants(
        &self,
        grants: Vec<Grant>,
        from: &str,
        to: &str,
    ) -> Result<(), RangedError> {
        let (old, new) = (format!("@{from}/"), format!("@{to}/"));
        let moved = |key: &Bytes| match key.strip_prefix(old.as_bytes()) {
            Some(rest) => [new.as_bytes(), rest].concat().into(),
            None if key.is_empty() || from == to => key.clone(),
            None => Bytes::from(format!("@{to}0")),
        };
        for (role, held) in grants {
            let request = AuthRoleGrantPermissionRequest {
                name: role.clone(),
                perm: Some(Permission {
                    key: moved(&held.key),
                    range_end: moved(&held.range_end),
                    ..held
                }),
            };
            let granted = self.change_role(Op::RoleGrantPermission(request)).await;
            granted.map_err(|error| {
                RangedError::NotReady(format!(
                    "the role {role:?}, and perhaps others, lost the grant on {to}: {error}; run \"flotilla role grant\" again"
                ))
            })?;
        }
        Ok(())
    }

    /// Succeeds also if somebody has deleted the role or revoked the permission meanwhile.
    async fn change_role(&self, op: Op) -> Result<(), Error> {
        let root = Caller {
            user: "root".to_owned(),
            revision: 1,
        };
        let op = command::Op::Auth(AuthCommand { op: Some(op) });
        let payload = mvcc::call(root, &Command::from(op));
        let output = self.asked(|handle, reply| {
            handle.propose(DATA_GROUP, payload, Box::new(|output| reply(Ok(output))))
        });
        match output.await.unwrap_or(Err(HostError::OutcomeUnknown))? {
            Ok(_) | Err(Error::RoleNotFound | Error::PermissionNotGranted) => {}
            Err(error) => return Err(error),
        }
        // The change has taken effect even if this member cannot apply it yet.
        let _ = self.catch_up_with_members().await;
        Ok(())
    }
}
