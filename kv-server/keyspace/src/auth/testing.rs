//! Users and roles as tests make them, here and in front ends.
#![allow(missing_docs, reason = "for tests only")]
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use bytes::Bytes;
use raft_log::Index;

use super::state::{TokenNews, Touched};
use super::{AuthState, Identity};
use crate::Error;
use flotilla_proto::command::auth_command::Op;
use flotilla_proto::etcdserverpb as pb;
#[cfg(test)]
use flotilla_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    command::AssignToken,
};

/// Of nothing in particular.
pub(crate) const HASHED: &str = "aGFzaA==";

pub(crate) fn user_add(name: &str) -> Op {
    Op::UserAdd(pb::AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: HASHED.to_owned(),
        ..Default::default()
    })
}

#[cfg(test)]
pub(crate) fn user_without_password(name: &str) -> Op {
    Op::UserAdd(pb::AuthUserAddRequest {
        name: name.to_owned(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    })
}

#[cfg(test)]
pub(crate) fn user_delete(name: &str) -> Op {
    let name = name.to_owned();
    Op::UserDelete(pb::AuthUserDeleteRequest { name })
}

#[cfg(test)]
pub(crate) fn change_password(name: &str) -> Op {
    Op::UserChangePassword(pb::AuthUserChangePasswordRequest {
        name: name.to_owned(),
        hashed_password: HASHED.to_owned(),
        ..Default::default()
    })
}

#[cfg(test)]
pub(crate) fn role_add(name: &str) -> Op {
    let name = name.to_owned();
    Op::RoleAdd(pb::AuthRoleAddRequest { name })
}

#[cfg(test)]
pub(crate) fn role_delete(name: &str) -> Op {
    let role = name.to_owned();
    Op::RoleDelete(pb::AuthRoleDeleteRequest { role })
}

pub(crate) fn grant_role(user: &str, role: &str) -> Op {
    let (user, role) = (user.to_owned(), role.to_owned());
    Op::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
}

#[cfg(test)]
pub(crate) fn revoke_role(name: &str, role: &str) -> Op {
    let (name, role) = (name.to_owned(), role.to_owned());
    Op::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
}

#[cfg(test)]
pub(crate) fn grant(role: &str, kind: Type, key: &str, end: &str) -> Op {
    let perm = Permission {
        perm_type: kind.into(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
    };
    Op::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(perm),
    })
}

pub fn revoke(role: &str, key: &str, end: &str) -> Op {
    Op::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
    })
}

pub fn enable() -> Op {
    Op::Enable(pb::AuthEnableRequest {})
}

#[cfg(test)]
pub(crate) fn disable() -> Op {
    Op::Disable(pb::AuthDisableRequest {})
}

#[cfg(test)]
pub(crate) fn assign(user: &str, revision: u64) -> Op {
    Op::AssignToken(AssignToken {
        user: user.to_owned(),
        prefix: "abc".to_owned(),
        revision,
    })
}

#[derive(Default)]
/// Users and roles, and what the last command made of them.
pub struct World {
    pub state: AuthState,
    pub(super) touched: Touched,
    pub(super) news: Vec<TokenNews>,
}

impl World {
    /// With root and the role, disabled.
    #[must_use]
    pub fn with_root() -> Self {
        let mut world = Self::default();
        for op in [user_add("root"), grant_role("root", "root")] {
            world.run(op).unwrap();
        }
        world
    }

    #[must_use]
    pub fn enabled() -> Self {
        let mut world = Self::with_root();
        world.run(enable()).unwrap();
        world
    }

    /// What a command gives; the revision moves by one at most, and not for one that fails.
    pub fn run(&mut self, op: Op) -> Result<String, Error> {
        let before = self.state.revision();
        (self.touched, self.news) = (Touched::default(), Vec::new());
        let (touched, news) = (&mut self.touched, &mut self.news);
        let result = self.state.execute(&op, Index(9), touched, news);
        let moved = self.state.revision() - before;
        assert!(moved <= 1, "{op:?}");
        if result.is_err() {
            assert_eq!((moved, &self.touched), (0, &Touched::default()), "{op:?}");
            assert!(self.news.is_empty(), "{op:?}");
        }
        result
    }

    pub fn moves(&mut self, op: Op) -> u64 {
        let before = self.state.revision();
        self.run(op).unwrap();
        self.state.revision() - before
    }

    #[must_use]
    pub fn who(&self, user: &str) -> Option<Identity> {
        Some(Identity {
            user: user.into(),
            revision: self.state.revision(),
        })
    }
}
