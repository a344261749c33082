//! `has_table_privilege` and its relatives.
//!
//! A user has one [`Access`] to a whole database, so each privilege maps to the access that it needs.
//! Only root may ask about other users, as in etcd's API.

use flotilla_sql_types::{Error, Names, Result, Type, Value, code, reference};

use super::context::{Access, Context};
use crate::schema::keys::FIRST_OID;
use crate::schema::system::{Cell, DATABASE_OWNER, OWNER};
use crate::schema::{Space, wrong_kind};

/// Returns the access of a user, the first argument, to a database.
pub(crate) type Permissions = Box<dyn Fn(&str, &str) -> Access + Send + Sync>;

/// The kind of object that a function asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Securable {
    Table,
    AnyColumn,
    Column,
    Sequence,
    Schema,
    Database,
    Type,
    Function,
    Role,
}

/// Each signature without a user, with a user's name, and with a user's oid.
macro_rules! signatures {
    ($([$($object:ident),*]),*) => {
        &[$(
            &[$(Type::$object,)* Type::TEXT],
            &[Type::NAME, $(Type::$object,)* Type::TEXT],
            &[Type::OID, $(Type::$object,)* Type::TEXT],
        )*]
    };
}

impl Securable {
    pub(super) fn of_function(name: &str) -> Option<Self> {
        Some(match name {
            "has_table_privilege" => Self::Table,
            "has_any_column_privilege" => Self::AnyColumn,
            "has_column_privilege" => Self::Column,
            "has_sequence_privilege" => Self::Sequence,
            "has_schema_privilege" => Self::Schema,
            "has_database_privilege" => Self::Database,
            "has_type_privilege" => Self::Type,
            "has_function_privilege" => Self::Function,
            "pg_has_role" => Self::Role,
            _ => return None,
        })
    }

    pub(super) fn signatures(self) -> &'static [&'static [Type]] {
        match self {
            Self::Column => signatures!([TEXT, TEXT], [TEXT, INT2], [OID, TEXT], [OID, INT2]),
            Self::Role => signatures!([NAME], [OID]),
            _ => signatures!([TEXT], [OID]),
        }
    }

    /// Returns the least access that grants one of the privileges in a list.
    fn needed(self, list: &str) -> Result<Access> {
        let mut least = Access::Root;
        for text in list.split(',').map(str::trim) {
            let lower = text.to_ascii_lowercase();
            let (privilege, option) = lower.split_once(' ').unwrap_or((&lower, ""));
            let unknown = || {
                Error::new(
                    code::INVALID_PARAMETER_VALUE,
                    format!("unrecognized privilege type: \"{text}\""),
                )
            };
            let needed = match (self, privilege) {
                (Self::Type, "usage") | (Self::Function, "execute") => Access::None,
                (Self::Table | Self::AnyColumn | Self::Column | Self::Sequence, "select")
                | (Self::Schema, "usage")
                | (Self::Database, "connect")
                | (Self::Role, "usage" | "member") => Access::Read,
                (
                    Self::Table | Self::AnyColumn | Self::Column,
                    "insert" | "update" | "references",
                )
                | (Self::Table, "delete" | "truncate" | "trigger")
                | (Self::Sequence, "usage" | "update")
                | (Self::Schema, "create")
                | (Self::Database, "create" | "temp" | "temporary") => Access::Write,
                _ => return Err(unknown()),
            };
            match (self, option) {
                (_, "") => least = least.min(needed),
                (_, "with grant option") | (Self::Role, "with admin option") => {}
                _ => return Err(unknown()),
            }
        }
        Ok(least)
    }
}

impl Context {
    pub(crate) fn set_users(&mut self, mut names: Vec<String>, permissions: Permissions) {
        self.permissions = Some(permissions);
        names.retain(|name| *name != self.user);
        if *names != *self.catalog.other_users {
            self.set_catalog((*self.catalog).clone(), names.into());
        }
    }

    /// Returns the access of a role to a database.
    pub(super) fn access_of(&self, role: u32, database: &str) -> Access {
        match (self.catalog().role_name(role), &self.permissions) {
            _ if role == OWNER
                && (database == self.database_name || self.access == Access::Root) =>
            {
                self.access
            }
            (Some(user), Some(permissions)) if role != DATABASE_OWNER.0 => {
                permissions(user, database)
            }
            _ => Access::None,
        }
    }

    /// Resolves a role's name or oid, without telling anyone but root whether another user exists.
    fn role_argument(&self, role: &Value) -> Result<u32> {
        let oid = match role.as_str() {
            Some(name) => self.catalog().role(name),
            None => Ok(role.as_int().unwrap_or(0) as u32),
        };
        if !matches!(oid, Ok(..FIRST_OID)) {
            self.check_access(Access::Root)?;
        }
        oid
    }

    /// An unknown name is an error, and an unknown oid gives null.
    pub(super) async fn has_privilege(&self, kind: Securable, values: &[Value]) -> Result<Value> {
        let (user, values) = values.split_at(values.len() - kind.signatures()[0].len());
        let role = match user.first() {
            None => OWNER,
            Some(user) if user.as_str() == Some("public") && kind != Securable::Role => 0,
            Some(user) => self.role_argument(user)?,
        };
        let access = self.access_of(role, &self.database_name);
        let access = match kind {
            Securable::Database => self
                .database_argument(&values[0])
                .await?
                .map(|found| self.access_of(role, &found.0)),
            Securable::Role => {
                let other = self.role_argument(&values[0])?;
                let is_member = other == role || (role, other) == (OWNER, DATABASE_OWNER.0);
                Some(match access {
                    Access::Root => access,
                    _ if is_member => Access::Read,
                    _ => Access::None,
                })
            }
            _ => self
                .object_argument(kind, values)?
                .map(|is_system| match access {
                    Access::Write if is_system => Access::Read,
                    _ => access,
                }),
        };
        let needed = kind.needed(values.last().and_then(Value::as_str).unwrap_or_default())?;
        Ok(access.map(|access| access >= needed).cell())
    }

    /// Returns whether the object belongs to the system, if it exists.
    fn object_argument(&self, kind: Securable, values: &[Value]) -> Result<Option<bool>> {
        let catalog = self.catalog();
        let oid = match (values[0].as_str(), kind) {
            (None, _) => values[0].as_int().unwrap_or(0),
            (Some(name), Securable::Schema) => catalog.schema(name)?.into(),
            (Some(name), Securable::Type) => catalog.number(Type::REGTYPE, name)?,
            (Some(name), Securable::Function) => catalog.number(Type::REGPROCEDURE, name)?,
            (Some(name), _) => catalog.number(Type::REGCLASS, name)?,
        } as u32;
        let exists = match (kind, catalog.relation_name(oid)) {
            (Securable::Schema, _) => {
                let schema = catalog
                    .object(oid)
                    .filter(|object| object.space() == Space::Schemas);
                return Ok(
                    schema.map(|schema| catalog.creation_schema(Some(schema.name())).is_err())
                );
            }
            (Securable::Type, _) => {
                let ty = Type(oid).element().unwrap_or(Type(oid));
                reference::data_type(ty).is_some() || catalog.object(ty.0).is_some()
            }
            (Securable::Function, _) => reference::function(oid).is_some(),
            (Securable::Sequence, Some((_, name))) if catalog.sequence_by_oid(oid).is_none() => {
                return Err(wrong_kind(name, "a sequence"));
            }
            (Securable::Column, Some(_)) => match (catalog.table_by_oid(oid), values[1].as_str()) {
                // The columns of indexes, sequences and system views have no descriptors.
                (None, _) => true,
                (Some(table), _) if table.is_system() && table.view.is_some() => true,
                (Some(table), Some(name)) => table.find_column(name).map(|_| true)?,
                (Some(table), None) => {
                    let position = usize::try_from(values[1].as_int().unwrap_or(0) - 1).ok();
                    position
                        .and_then(|at| table.columns.get(at))
                        .is_some_and(|column| !column.is_dropped)
                }
            },
            (_, relation) => relation.is_some(),
        };
        Ok(exists.then_some(oid < FIRST_OID))
    }
}
