//! `has_table_privilege` and its relatives.

use flotilla_sql_types::{Error, Names, Result, Type, Value, code, reference};

use super::context::{Access, Context};
use crate::schema::acl::{Class, Held};
use crate::schema::keys::FIRST_OID;
use crate::schema::roles::{Actor, PUBLIC};
use crate::schema::system::Cell;
use crate::schema::{Privileges, SYSTEM_COLUMNS, Space, wrong_kind};

/// Stands for `MEMBER` among the privileges on a role.
const MEMBER: Privileges = Privileges::CREATE;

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

    /// Parses a list of privileges, of which one is enough.
    fn wanted(self, list: &str) -> Result<Held> {
        let valid = match self {
            Self::Table => Class::Table,
            Self::AnyColumn | Self::Column => Class::Column,
            Self::Sequence => Class::Sequence,
            Self::Schema => Class::Schema,
            Self::Database => Class::Database,
            Self::Type | Self::Role => Class::Type,
            Self::Function => Class::Routine,
        }
        .all();
        let mut wanted = Held::default();
        for text in list.split(',').map(str::trim) {
            let lower = text.to_ascii_lowercase();
            let (name, option) = lower.split_once(' ').unwrap_or((&lower, ""));
            let privilege = match (self, name) {
                (Self::Role, "member") => Some(MEMBER),
                (Self::Table, "rule") => Some(Privileges::NONE),
                _ => Privileges::by_name(name).filter(|it| valid.has(*it)),
            };
            match (privilege, option, self) {
                (Some(it), "", _) => wanted.granted |= it,
                (Some(it), "with grant option", _)
                | (Some(it), "with admin option", Self::Role) => wanted.options |= it,
                _ => {
                    return Err(Error::new(
                        code::INVALID_PARAMETER_VALUE,
                        format!("unrecognized privilege type: \"{text}\""),
                    ));
                }
            }
        }
        Ok(wanted)
    }
}

impl Context {
    /// Resolves a role's name or oid. As in etcd's API, a user who was not created in SQL learns nothing about other such users.
    fn role_argument(&self, role: &Value) -> Result<u32> {
        let (roles, own) = (&self.catalog.roles, self.catalog.actor.oid);
        let oid = role
            .as_str()
            .map_or(Ok(role.as_int().unwrap_or(0) as u32), |name| {
                self.catalog.role(name)
            });
        if !roles.is_native(own)
            && role.as_str().is_some()
            && !matches!(oid, Ok(oid) if oid == own || oid < FIRST_OID || roles.is_native(oid))
        {
            self.check_access(Access::Root)?;
        }
        oid
    }

    /// An unknown name is an error, and an unknown oid gives null.
    pub(super) async fn has_privilege(&self, kind: Securable, values: &[Value]) -> Result<Value> {
        let (user, values) = values.split_at(values.len() - kind.signatures()[0].len());
        let role = match user.first() {
            None => self.catalog.actor.oid,
            Some(user) if user.as_str() == Some("public") && kind != Securable::Role => PUBLIC,
            Some(user) => self.role_argument(user)?,
        };
        let (roles, actor) = (&self.catalog.roles, self.actor(role, &self.database_name));
        let held = match kind {
            Securable::Database => self
                .database_argument(&values[0])
                .await?
                .map(|(name, _)| roles.on_database(&self.actor(role, &name), &name)),
            Securable::Role => {
                let other = self.role_argument(&values[0])?;
                Some(Held {
                    granted: Privileges::USAGE.only_if(actor.inherits(other))
                        | MEMBER.only_if(self.catalog.is_member(&actor, other)),
                    options: (Privileges::USAGE | MEMBER).only_if(roles.is_admin(&actor, other)),
                })
            }
            _ => self.held_on_argument(&actor, kind, values)?,
        };
        let wanted = kind.wanted(values.last().and_then(Value::as_str).unwrap_or_default())?;
        Ok(held
            .map(|held| held.granted.has(wanted.granted) || held.options.has(wanted.options))
            .cell())
    }

    fn held_on_argument(
        &self,
        actor: &Actor,
        kind: Securable,
        values: &[Value],
    ) -> Result<Option<Held>> {
        let catalog = self.catalog();
        let oid = match (values[0].as_str(), kind) {
            (None, _) => values[0].as_int().unwrap_or(0),
            (Some(name), Securable::Schema) => catalog.schema(name)?.into(),
            (Some(name), Securable::Type) => catalog.number(Type::REGTYPE, name)?,
            (Some(name), Securable::Function) => catalog.number(Type::REGPROCEDURE, name)?,
            (Some(name), _) => catalog.number(Type::REGCLASS, name)?,
        } as u32;
        let built_in = |class: Class| Held {
            granted: class.all(),
            options: class.all().only_if(actor.is_superuser()),
        };
        let (held, class) = (catalog.held(actor, oid), catalog.object(oid).map(Class::of));
        Ok(match (kind, catalog.relation_name(oid)) {
            (Securable::Schema, _) => catalog
                .object(oid)
                .filter(|it| it.space() == Space::Schemas)
                .map(|_| held),
            (Securable::Type, _) => {
                match catalog.type_descriptor(oid).map(|oid| catalog.object(oid)) {
                    Some(Some(object)) if Class::of(object) == Class::Type => {
                        Some(catalog.held(actor, object.oid()))
                    }
                    Some(object) => object.map(|_| built_in(Class::Type)),
                    None => catalog.type_by_oid(oid).map(|_| built_in(Class::Type)),
                }
            }
            (Securable::Function, _) if class == Some(Class::Routine) => Some(held),
            (Securable::Function, _) => reference::function(oid).map(|_| built_in(Class::Routine)),
            (_, None) => None,
            (Securable::Sequence, Some((_, name))) if class != Some(Class::Sequence) => {
                return Err(wrong_kind(name, "a sequence"));
            }
            (Securable::AnyColumn, _) => Some(catalog.held_on_column(actor, oid, None)),
            (Securable::Column, _) => match (
                catalog
                    .table_by_oid(oid)
                    .filter(|it| !it.columns.is_empty()),
                &values[1],
            ) {
                // The columns of indexes, sequences and system views have no descriptors.
                (None, _) | (_, Value::Int(-6..0)) => Some(held),
                (_, Value::Text(name)) if SYSTEM_COLUMNS.contains(&&**name) => Some(held),
                (_, Value::Text(name)) if name.starts_with("........pg.dropped.") => None,
                (Some(table), Value::Text(name)) => {
                    Some(catalog.held_on_column(actor, oid, Some(table.find_column(name)?)))
                }
                (Some(table), number) => table
                    .live_columns()
                    .find(|it| number.as_int() == Some(it.0 as i64 + 1))
                    .map(|it| catalog.held_on_column(actor, oid, Some(it.0))),
            },
            _ => Some(held),
        })
    }
}
