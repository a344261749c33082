//! The system tables about roles.

use std::collections::BTreeSet;

use flotilla_sql_types::acl::Item;
use flotilla_sql_types::calendar::UNIX_EPOCH_US;
use flotilla_sql_types::{Result, Type, Value};

use super::context::{Access, Context};
use super::system::database_oid;
use crate::schema::acl::{self, Class};
use crate::schema::keys::FIRST_OID;
use crate::schema::roles::{ALL_DATABASES, PUBLIC, Role};
use crate::schema::system::{Cell, PG_CATALOG, Rows, row};
use crate::schema::{Kind, Object, Space, derived_oid};

const PG_AUTHID: u32 = 1260;

fn texts(entries: &[String]) -> Option<Value> {
    (!entries.is_empty()).then(|| Value::Array(entries.iter().map(Cell::cell).collect()))
}

/// The oid of an object's system table, and its own there.
fn address(object: &Object) -> (u32, u32) {
    let class = match (object, object.space()) {
        (Object::Table(table), _) if table.kind == Kind::Composite => {
            return (1247, Type::row_of(table.oid).0);
        }
        (_, Space::Relations) => 1259,
        (_, Space::Types) => 1247,
        (_, Space::Schemas) => 2615,
        (_, Space::Extensions) => 3079,
        (_, Space::Routines) => 1255,
    };
    (class, object.oid())
}

/// Adds the rows of `pg_shdepend` for an object in a database.
fn depend(
    rows: &mut Rows,
    database: u32,
    (class, oid): (u32, u32),
    owner: u32,
    acl: &[Item],
) -> Result<()> {
    let mut roles = BTreeSet::from([owner]);
    acl.iter()
        .for_each(|item| roles.extend([item.grantee, item.grantor]));
    for &role in roles.range(FIRST_OID..) {
        row!(
            rows,
            pg_shdepend,
            dbid = database,
            classid = class,
            objid = oid,
            refclassid = PG_AUTHID,
            refobjid = role,
            deptype = if role == owner { "o" } else { "a" }
        );
    }
    Ok(())
}

impl Context {
    /// A list as `aclitem[]`, without the grants to users that another front end has deleted.
    pub(crate) fn acl_value(&self, acl: &[Item]) -> Value {
        let (catalog, mut shown) = (&self.catalog, Vec::new());
        for item in acl {
            let grantor = catalog.shown_role(item.grantor);
            let grantee = if item.grantee == item.grantor {
                grantor
            } else {
                item.grantee
            };
            if grantee == PUBLIC || catalog.roles.get(grantee).is_some() {
                acl::add(
                    &mut shown,
                    Item {
                        grantee,
                        grantor,
                        ..*item
                    },
                );
            }
        }
        Value::Array(shown.iter().map(|item| item.value(&self.types)).collect())
    }

    /// As in etcd's API, only root can list the users with which SQL has nothing to do.
    fn visible_roles(&self) -> Vec<&Role> {
        let (catalog, database) = (
            &self.catalog,
            self.catalog.roles.database(&self.database_name),
        );
        let mut known = BTreeSet::from([catalog.actor.oid, self.session_role(), database.owner]);
        catalog.secured().for_each(|it| known.extend(it.1.roles()));
        let is_visible = |role: &&Role| {
            self.access == Access::Root
                || role.is_native
                || role.oid < FIRST_OID
                || !role.memberships.is_empty()
                || known.contains(&role.oid)
        };
        catalog.roles.all().filter(is_visible).collect()
    }

    pub(super) fn list_roles(&self, rows: &mut Rows) -> Result<()> {
        let roles = &self.catalog.roles;
        for role in self.visible_roles() {
            for it in role
                .memberships
                .iter()
                .filter(|it| roles.get(it.role).is_some())
            {
                row!(
                    rows,
                    pg_auth_members,
                    roleid = it.role,
                    member = role.oid,
                    grantor = it.grantor,
                    admin_option = it.is_admin
                );
            }
            if let Some(text) = &role.comment {
                row!(
                    rows,
                    pg_shdescription,
                    objoid = role.oid,
                    classoid = PG_AUTHID,
                    description = text
                );
            }
            let mut cells = match &*rows.table.name {
                "pg_roles" => vec![
                    ("rolpassword", "********".cell()),
                    (
                        "rolconfig",
                        texts(roles.database(ALL_DATABASES).settings_of(role.oid)).cell(),
                    ),
                ],
                "pg_authid" => {
                    // Also a superuser's view does not pass the verifiers on.
                    self.check_access(Access::Root)?;
                    vec![(
                        "rolpassword",
                        role.account
                            .verifier
                            .as_ref()
                            .filter(|it| !it.is_empty())
                            .cell(),
                    )]
                }
                _ => continue,
            };
            let is_superuser = self.actor(role.oid, &self.database_name).is_superuser();
            let is_root = is_superuser && !role.is_native;
            let end = role.account.valid_until.map(|at| {
                Value::Timestamp(if matches!(at, i64::MIN | i64::MAX) {
                    at
                } else {
                    at + UNIX_EPOCH_US
                })
            });
            cells.extend([
                ("oid", role.oid.cell()),
                ("rolname", role.name().cell()),
                ("rolsuper", is_superuser.cell()),
                ("rolinherit", role.inherits.cell()),
                ("rolcreaterole", (role.creates_roles || is_root).cell()),
                ("rolcreatedb", (role.creates_databases || is_root).cell()),
                ("rolcanlogin", (!role.account.is_locked).cell()),
                ("rolreplication", role.replicates.cell()),
                ("rolbypassrls", role.bypasses_policies.cell()),
                (
                    "rolconnlimit",
                    role.connection_limit.map_or(-1, i64::from).cell(),
                ),
                ("rolvaliduntil", end.cell()),
            ]);
            rows.add(cells)?;
        }
        Ok(())
    }

    pub(super) fn list_uses_of_roles(&self, rows: &mut Rows) -> Result<()> {
        const PG_DATABASE: u32 = 1262;
        const PG_DEFAULT_ACL: u32 = 826;
        let (roles, own) = (&self.catalog.roles, database_oid(&self.database_name));
        for (name, database) in &roles.databases {
            let oid = if name == ALL_DATABASES {
                0
            } else {
                database_oid(name)
            };
            depend(
                rows,
                0,
                (PG_DATABASE, oid),
                database.owner,
                database.acl.as_deref().unwrap_or_default(),
            )?;
            for (role, entries) in database
                .settings
                .iter()
                .filter(|it| it.0 == PUBLIC || roles.get(it.0).is_some())
            {
                row!(
                    rows,
                    pg_db_role_setting,
                    setdatabase = oid,
                    setrole = *role,
                    setconfig = texts(entries)
                );
            }
        }
        for (object, security) in self.catalog.secured() {
            depend(
                rows,
                own,
                address(object),
                security.owner,
                security.acl.as_deref().unwrap_or_default(),
            )?;
            let schema = if object.oid() == PG_CATALOG {
                0
            } else {
                object.oid()
            };
            for it in security
                .defaults
                .iter()
                .filter(|it| roles.get(it.role).is_some())
            {
                let letter = match it.class {
                    Class::Sequence => "S",
                    Class::Routine => "f",
                    Class::Type => "T",
                    Class::Schema => "n",
                    _ => "r",
                };
                let oid = derived_oid(&format!("{schema}{letter}{}", it.role));
                row!(
                    rows,
                    pg_default_acl,
                    oid = oid,
                    defaclrole = it.role,
                    defaclnamespace = schema,
                    defaclobjtype = letter,
                    defaclacl = self.acl_value(&it.acl)
                );
                depend(rows, own, (PG_DEFAULT_ACL, oid), it.role, &it.acl)?;
            }
        }
        Ok(())
    }
}
