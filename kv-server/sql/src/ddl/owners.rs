//! `OWNER TO`, `REASSIGN OWNED`, `DROP OWNED`, and the search for all that refers to a role.

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::roles::RoleName;
use flotilla_sql_syntax::ast::routine::RoutineName;
use flotilla_sql_types::{Error, Result, Value, code};

use super::dependencies::{self, Item};
use super::roles::{self, denied};
use super::{grants, names, templates};
use crate::schema::acl::{Class, Security};
use crate::schema::keys::FIRST_OID;
use crate::schema::roles::{Database, Role, stored_oid};
use crate::schema::{Catalog, Object, Privileges};
use crate::txn::{Access, Context, LockName};

pub(super) fn check_member(cx: &Context, role: u32) -> Result<()> {
    let catalog = cx.catalog();
    match catalog.is_member(&catalog.actor, role) {
        true => Ok(()),
        false => denied(format!(
            "must be member of role \"{}\"",
            catalog.role_name(role).unwrap_or_default()
        )),
    }
}

/// Resolves the role to which the current one gives an object. Whoever may write the whole database can restore any dump of it, but
/// must not make a routine run with the rights of another.
pub(super) async fn new_owner(cx: &mut Context, name: &RoleName, is_routine: bool) -> Result<u32> {
    if roles::find(cx, name).is_err() {
        cx.refresh_roles().await?;
    }
    let role = roles::find(cx, name)?.oid;
    if is_routine || cx.catalog().actor.blanket < Access::Write {
        check_member(cx, role)?;
    }
    Ok(stored_oid(role))
}

/// Changes the owner of a locked object that the current role owns.
pub(super) async fn set(cx: &mut Context, object: &Object, name: &RoleName) -> Result<()> {
    if roles::find(cx, name)
        .is_ok_and(|role| stored_oid(role.oid) == cx.catalog().owner_of(object.oid()))
    {
        return Ok(());
    }
    let owner = new_owner(cx, name, Class::of(object) == Class::Routine).await?;
    let catalog = cx.catalog();
    if catalog
        .table_of_sequence(object)
        .is_some_and(|table| catalog.owner_of(table) != owner)
        && catalog.roles.is_native(owner)
    {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("cannot change owner of sequence \"{}\"", object.name()),
        )
        .hint("Change the owner of its table."));
    }
    match object.schema() {
        _ if catalog.actor.blanket >= Access::Write => {}
        0 => catalog.check_create(0)?,
        schema => {
            catalog.require_columns(&catalog.actor_of(owner), schema, Privileges::CREATE, &[])?
        }
    }
    let owner = cx.recorded_owner(owner)?;
    let sequences = cx
        .catalog()
        .owned_sequences(object.oid())
        .filter(|it| it.owner.is_some_and(|it| it.0 == object.oid()));
    let oids: Vec<_> = sequences.map(|it| it.oid).chain([object.oid()]).collect();
    for oid in oids {
        edit(cx, oid, &|security| security.set_owner(owner)).await?;
    }
    Ok(())
}

pub(super) async fn set_of_routine(
    cx: &mut Context,

    name: &RoutineName,
    owner: &RoleName,
) -> Result<()> {
    let oid = cx.catalog().find_routine(name)?.oid;
    cx.catalog().check_owner(oid)?;
    names::lock_oid(cx, oid, Mode::AccessExclusive).await?;
    cx.catalog().check_owner(oid)?;
    let object = cx
        .catalog()
        .object(oid)
        .cloned()
        .ok_or_else(|| cx.restart())?;
    set(cx, &object, owner).await
}

async fn edit(cx: &mut Context, oid: u32, change: &(dyn Fn(&mut Security) + Sync)) -> Result<()> {
    cx.checkpoint().await?;
    names::lock_descriptor(cx, oid).await?;
    let mut security = cx.catalog().security(oid).clone();
    change(&mut security);
    grants::remove_idle_defaults(&mut security, oid);
    cx.write_security(oid, &security).await
}

pub(super) fn of_database(cx: &Context, name: &str) -> Security {
    let database = cx.catalog().roles.database(name);
    Security::new(database.owner, database.acl.clone())
}

pub(super) fn stage_database(cx: &mut Context, name: &str, Security { owner, acl, .. }: Security) {
    let settings = cx.catalog().roles.database(name).settings.clone();
    cx.stage_database(
        name,
        Database {
            owner,
            acl,
            settings,
        },
    );
}

pub(super) fn check_of_database(cx: &Context, name: &str) -> Result<()> {
    match cx
        .catalog()
        .actor
        .owns(cx.catalog().roles.database(name).owner)
    {
        true => Ok(()),
        false => denied(format!("must be owner of database {name}")),
    }
}

pub(super) fn check_creates_databases(cx: &Context) -> Result<()> {
    if roles::may(cx, |role| role.creates_databases) {
        Ok(())
    } else {
        denied("permission denied to create database")
    }
}

pub(super) async fn set_of_database(cx: &mut Context, name: &str, owner: &RoleName) -> Result<()> {
    cx.refresh_roles().await?;
    cx.database_argument(&Value::text(name)).await?;
    let owner = stored_oid(roles::find(cx, owner)?.oid);
    if owner != cx.catalog().roles.database(name).owner {
        check_of_database(cx, name)?;
        check_member(cx, owner)?;
        check_creates_databases(cx)?;
        let (owner, mut security) = (cx.recorded_owner(owner)?, of_database(cx, name));
        security.set_owner(owner);
        stage_database(cx, name, security);
    }
    Ok(())
}

pub(super) fn check_not_built_in(role: &Role, action: &str) -> Result<()> {
    if role.oid < FIRST_OID {
        return Err(Error::new(
            code::DEPENDENT_OBJECTS_STILL_EXIST,
            format!(
                "cannot {action} role {} because it is required by the database system",
                role.name()
            ),
        ));
    }
    Ok(())
}

/// The objects that a role owns, or in whose privileges it occurs.
fn mentions(catalog: &Catalog, role: u32) -> Vec<u32> {
    catalog
        .secured()
        .filter(|it| it.1.roles().contains(&role))
        .map(|it| it.0.oid())
        .collect()
}

/// Fails if anything in any database refers to a role.
pub(super) async fn check_unused(cx: &mut Context, role: &Role) -> Result<()> {
    const LINES_MAX: usize = 100;
    let line = |security: &Security, name| {
        format!(
            "{} {name}",
            if security.owner == role.oid {
                "owner of"
            } else {
                "privileges for"
            }
        )
    };
    cx.lock(
        &[(LockName::Role(role.oid), Mode::AccessExclusive)],
        Wait::Queue,
    )
    .await?;
    cx.advance().await?;
    let (catalog, mut lines) = (cx.catalog().clone(), Vec::new());
    for oid in mentions(&catalog, role.oid).into_iter().take(LINES_MAX) {
        let mut security = catalog.security(oid).clone();
        security.defaults.clear();
        lines.push(match security.roles().contains(&role.oid) {
            true => line(&security, Item::Object(oid).describe(&catalog)),
            false => "default privileges".to_owned(),
        });
    }
    for (name, id) in cx.databases().await? {
        cx.checkpoint().await?;
        let security = of_database(cx, &name);
        lines.extend(
            security
                .roles()
                .contains(&role.oid)
                .then(|| line(&security, format!("database {name}"))),
        );
        if let Some(id) = id.filter(|id| Some(*id) != cx.database) {
            match mentions(
                templates::enter(&cx.shared, id, &name).await?.catalog(),
                role.oid,
            )
            .len()
            {
                0 => {}
                1 => lines.push(format!("1 object in database {name}")),
                count => lines.push(format!("{count} objects in database {name}")),
            }
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    let text = format!(
        "role \"{}\" cannot be dropped because some objects depend on it",
        role.name()
    );
    Err(Error::new(code::DEPENDENT_OBJECTS_STILL_EXIST, text)
        .detail(lines.join("\n"))
        .hint("Run REASSIGN OWNED and DROP OWNED in each of those databases."))
}

/// A role whose privileges the current one has.
fn inherited<'a>(cx: &'a Context, name: &RoleName, verb: &str) -> Result<&'a Role> {
    let role = roles::find(cx, name)?;
    if cx.catalog().actor.owns(role.oid) {
        Ok(role)
    } else {
        denied(format!("permission denied to {verb} objects"))
    }
}

/// Changes the databases, and the objects of this one, that refer to a role.
async fn edit_all(
    cx: &mut Context,
    role: u32,
    change: &(dyn Fn(&mut Security) + Sync),
) -> Result<()> {
    for oid in mentions(cx.catalog(), role) {
        edit(cx, oid, change).await?;
    }
    for name in cx.catalog().roles.clone().databases.keys() {
        let mut security = of_database(cx, name);
        change(&mut security);
        stage_database(cx, name, security);
    }
    Ok(())
}

pub(super) async fn reassign(cx: &mut Context, from: &[RoleName], to: &RoleName) -> Result<()> {
    let new = stored_oid(inherited(cx, to, "reassign")?.oid);
    for name in from {
        let role = inherited(cx, name, "reassign")?;
        check_not_built_in(role, "reassign the objects of")?;
        let old = role.oid;
        edit_all(cx, old, &|security| {
            if security.owner == old {
                security.set_owner(new);
            }
        })
        .await?;
    }
    Ok(())
}

pub(super) async fn drop_owned(
    cx: &mut Context,
    names: &[RoleName],
    is_cascade: bool,
) -> Result<()> {
    let mut owned = Vec::new();
    for name in names {
        let role = inherited(cx, name, "drop")?;
        check_not_built_in(role, "drop the objects of")?;
        let role = role.oid;
        let revoke = |security: &mut Security| {
            if security.owner != role {
                security
                    .lists_mut()
                    .for_each(|list| list.retain(|item| item.grantee != role));
                security.prune();
            }
            security.defaults.retain(|it| it.role != role);
            security
                .defaults
                .iter_mut()
                .for_each(|it| it.acl.retain(|item| item.grantee != role));
        };
        edit_all(cx, role, &revoke).await?;
        owned.extend(
            cx.catalog()
                .secured()
                .filter(|it| it.1.owner == role)
                .map(|it| Item::Object(it.0.oid())),
        );
    }
    dependencies::remove(cx, &owned, is_cascade).await
}
