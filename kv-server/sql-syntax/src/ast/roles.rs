//! The statements about roles, owners and privileges.

use crate::ast::routine::RoutineName;
use crate::ast::{Name, QualifiedName};

#[derive(Clone, Debug)]
pub enum RoleName {
    /// The name of a role, or `public`.
    Named(Name),
    /// Also `CURRENT_ROLE`.
    CurrentUser,
    SessionUser,
}

#[derive(Clone, Debug)]
pub enum RoleCommand {
    Create(Name, Vec<RoleOption>),
    Alter(RoleName, Vec<RoleOption>),
    Rename(RoleName, Name),
    Comment(RoleName, Option<String>),
    Drop {
        roles: Vec<RoleName>,
        if_exists: bool,
    },
    /// `ALTER ROLE ... SET` or `ALTER DATABASE ... SET`. An absent part means all.
    Configure {
        role: Option<RoleName>,
        database: Option<Name>,
        name: Option<String>,
        value: Setting,
    },
    /// `ALTER GROUP ... DROP USER`.
    Expel(RoleName, Vec<RoleName>),
    Membership(Grant),
    Privileges(Grant, Class, Targets),
    Defaults {
        roles: Vec<RoleName>,
        schemas: Vec<Name>,
        grant: Grant,
        class: Class,
    },
    SetRoutineOwner(Class, RoutineName, RoleName),
    ReassignOwned(Vec<RoleName>, RoleName),
    DropOwned {
        roles: Vec<RoleName>,
        is_cascade: bool,
    },
}

#[derive(Clone, Debug)]
pub enum Setting {
    /// Without values it is reset.
    Values(Vec<String>),
    Current,
}

#[derive(Clone, Debug)]
pub enum RoleOption {
    Superuser(bool),
    CreateDatabase(bool),
    CreateRole(bool),
    Inherit(bool),
    Login(bool),
    Replication(bool),
    BypassPolicies(bool),
    ConnectionLimit(i64),
    Password(Option<String>),
    ValidUntil(String),
    InRoles(Vec<RoleName>),
    Members(Vec<RoleName>),
    Admins(Vec<RoleName>),
}

/// `GRANT` or `REVOKE`, without its objects.
#[derive(Clone, Debug, Default)]
pub struct Grant {
    pub is_revoke: bool,
    /// Privileges, `all`, or roles; each with its columns.
    pub granted: Vec<(Name, Vec<Name>)>,
    pub grantees: Vec<RoleName>,
    /// `WITH GRANT OPTION` or `GRANT OPTION FOR`; for roles, `ADMIN`.
    pub has_option: bool,
    pub grantor: Option<RoleName>,
    pub is_cascade: bool,
}

/// The word before the objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Table,
    Sequence,
    Function,
    Procedure,
    Routine,
    Type,
    Domain,
    Schema,
    Database,
}

#[derive(Clone, Debug)]
pub enum Targets {
    Named(Vec<QualifiedName>),
    Routines(Vec<RoutineName>),
    InSchemas(Vec<Name>),
}
