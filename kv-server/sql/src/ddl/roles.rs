//! `CREATE`, `ALTER` and `DROP ROLE`, memberships, and the stored settings of roles and databases.

use flotilla_sql_syntax::ast::Name;
use flotilla_sql_syntax::ast::roles::{Class, Grant, RoleCommand, RoleName, RoleOption, Setting};
use flotilla_sql_types::calendar::UNIX_EPOCH_US;
use flotilla_sql_types::{Error, Result, Type, Value, code, from_text, scram};

use super::{grants, names, owners};
use crate::schema::properties;
use crate::schema::roles::{
    ALL_DATABASES, BOOTSTRAP, DATABASE_OWNER, GUEST, Membership, PUBLIC, Role, stored_oid,
};
use crate::txn::{Access, Context, Severity, settings};

pub(super) const INVALID_GRANT_OPERATION: &str = "0LP01";

/// Every member keeps all roles in memory.
const ROLES_MAX: usize = 10_000;
/// The most bytes of a role's comment, and of its stored settings for one database.
const TEXT_BYTES_MAX: usize = 8 << 10;

fn tag(command: &RoleCommand) -> &'static str {
    use RoleCommand as C;
    match command {
        C::Create(..) => "CREATE ROLE",
        C::Configure {
            role: None,
            database: Some(_),
            ..
        } => "ALTER DATABASE",
        C::Alter(..) | C::Rename(..) | C::Expel(..) | C::Configure { .. } => "ALTER ROLE",
        C::Comment(..) => "COMMENT",
        C::Drop { .. } => "DROP ROLE",
        C::Membership(grant) if grant.is_revoke => "REVOKE ROLE",
        C::Membership(_) => "GRANT ROLE",
        C::Privileges(grant, ..) if grant.is_revoke => "REVOKE",
        C::Privileges(..) => "GRANT",
        C::Defaults { .. } => "ALTER DEFAULT PRIVILEGES",
        C::SetRoutineOwner(Class::Function, ..) => "ALTER FUNCTION",
        C::SetRoutineOwner(Class::Procedure, ..) => "ALTER PROCEDURE",
        C::SetRoutineOwner(..) => "ALTER ROUTINE",
        C::ReassignOwned(..) => "REASSIGN OWNED",
        C::DropOwned { .. } => "DROP OWNED",
    }
}

/// Returns the command tag.
pub(super) async fn run(cx: &mut Context, command: &RoleCommand) -> Result<String> {
    use RoleCommand as C;
    cx.refresh_roles().await?;
    cx.check_writable(tag(command))?;
    cx.start_using_roles()?;
    match command {
        C::Create(name, options) => create(cx, &name.text, options)?,
        C::Alter(name, options) => alter(cx, name, options)?,
        C::Rename(name, to) => rename(cx, name, &to.text)?,
        C::Comment(name, text) => {
            let role = managed(cx, name)?;
            check_length(text.as_ref().map_or(0, String::len))?;
            save(
                cx,
                Role {
                    comment: text.clone().filter(|it| !it.is_empty()),
                    ..role
                },
            )?;
        }
        C::Drop { roles, if_exists } => {
            for name in roles {
                Box::pin(remove(cx, name, *if_exists)).await?;
            }
        }
        C::Configure {
            role,
            database,
            name,
            value,
        } => {
            if let Some(database) = database {
                cx.database_argument(&Value::text(&database.text)).await?;
            }
            configure(
                cx,
                role.as_ref(),
                database.as_ref().map_or(ALL_DATABASES, |it| &it.text),
                name.as_deref(),
                value,
            )?;
        }
        C::Expel(role, members) => change_members(
            cx,
            role,
            members,
            &Grant {
                is_revoke: true,
                ..Grant::default()
            },
        )?,
        C::Membership(grant) => {
            for (role, columns) in &grant.granted {
                if !columns.is_empty() {
                    return Err(Error::new(
                        INVALID_GRANT_OPERATION,
                        "column names cannot be included in GRANT/REVOKE ROLE",
                    ));
                }
                change_members(cx, &RoleName::Named(role.clone()), &grant.grantees, grant)?;
            }
        }
        C::Privileges(grant, class, targets) => {
            Box::pin(grants::run(cx, grant, *class, targets)).await?
        }
        C::Defaults {
            roles,
            schemas,
            grant,
            class,
        } => Box::pin(grants::alter_defaults(cx, roles, schemas, grant, *class)).await?,
        C::SetRoutineOwner(_, name, owner) => {
            Box::pin(owners::set_of_routine(cx, name, owner)).await?
        }
        C::ReassignOwned(roles, to) => Box::pin(owners::reassign(cx, roles, to)).await?,
        C::DropOwned { roles, is_cascade } => {
            Box::pin(owners::drop_owned(cx, roles, *is_cascade)).await?
        }
    }
    Ok(tag(command).to_owned())
}

pub(super) fn denied<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::new(code::INSUFFICIENT_PRIVILEGE, text))
}

fn check_length(bytes: usize) -> Result<()> {
    if bytes > TEXT_BYTES_MAX {
        return Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!(
                "the comment or the settings of a role can have at most {TEXT_BYTES_MAX} bytes"
            ),
        ));
    }
    Ok(())
}

pub(super) fn find<'a>(cx: &'a Context, name: &RoleName) -> Result<&'a Role> {
    cx.cancel.check()?;
    let oid = match name {
        RoleName::CurrentUser => cx.catalog().actor.oid,
        RoleName::SessionUser => cx.session_role(),
        RoleName::Named(name) => return cx.catalog().roles.find(&name.text),
    };
    cx.catalog()
        .roles
        .get(oid)
        .ok_or_else(|| Error::new(code::UNDEFINED_OBJECT, "the current role was dropped"))
}

/// Whether the current role is a superuser, or has an attribute.
pub(super) fn may(cx: &Context, attribute: fn(&Role) -> bool) -> bool {
    cx.access == Access::Root
        || find(cx, &RoleName::CurrentUser)
            .is_ok_and(|role| attribute(role) && !role.account.is_root)
}

/// Whether only a superuser may take a role over: it has rights outside of SQL, or can become a role that has.
fn is_privileged(cx: &Context, role: &Role) -> bool {
    let roles = &cx.catalog().roles;
    let mut all = roles
        .closure(role.oid, ALL_DATABASES, false)
        .into_iter()
        .filter_map(|oid| roles.get(oid));
    all.any(|it| it.account.is_root || it.account.has_roles || !it.is_native)
}

fn reserved(name: &str) -> Error {
    Error::new(
        code::RESERVED_NAME,
        format!("role name \"{name}\" is reserved"),
    )
}

/// A copy of a role that the current one may change.
fn managed(cx: &Context, name: &RoleName) -> Result<Role> {
    let role = find(cx, name)?;
    match cx.access {
        _ if role.is_predefined() => Err(reserved(role.name())),
        Access::Root => Ok(role.clone()),
        _ if is_privileged(cx, role) || role.replicates => denied(format!(
            "must be superuser to alter role \"{}\"",
            role.name()
        )),
        _ if may(cx, |it| it.creates_roles) => Ok(role.clone()),
        _ => denied("permission denied"),
    }
}

/// Like [`managed`], for what a role that was created in SQL may change about itself.
fn own_or_managed(cx: &Context, name: &RoleName) -> Result<Role> {
    match find(cx, name)? {
        role if role.oid == cx.catalog().actor.oid
            && role.is_native
            && role.is_stored
            && !role.account.is_root =>
        {
            Ok(role.clone())
        }
        _ => managed(cx, name),
    }
}

/// Returns the role's oid. A client that is no user becomes one.
fn save(cx: &mut Context, mut role: Role) -> Result<u32> {
    if role.oid == GUEST {
        role.oid = cx.catalog().roles.new_oid(cx.store().random());
    }
    let oid = role.oid;
    cx.stage_role(oid, Some(role)).map(|()| oid)
}

fn check_new_name(cx: &Context, name: &str) -> Result<()> {
    if matches!(name, "public" | "none") || name.starts_with("pg_") {
        Err(reserved(name))
    } else if cx.catalog().role(name).is_ok() {
        Err(Error::new(
            code::DUPLICATE_OBJECT,
            format!("role \"{name}\" already exists"),
        ))
    } else if name == "root" {
        cx.check_access(Access::Root)
    } else {
        Ok(())
    }
}

fn create(cx: &mut Context, name: &str, options: &[RoleOption]) -> Result<()> {
    if !may(cx, |it| it.creates_roles) {
        return denied("permission denied to create role");
    }
    check_new_name(cx, name)?;
    let roles = &cx.catalog().roles;
    if roles.all().count() >= ROLES_MAX {
        return Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("a cluster can have at most {ROLES_MAX} roles"),
        ));
    }
    apply(
        cx,
        Role::new(roles.new_oid(cx.store().random()), name),
        options,
    )
}

fn alter(cx: &mut Context, name: &RoleName, options: &[RoleOption]) -> Result<()> {
    match options {
        [RoleOption::Members(members)] => change_members(cx, name, members, &Grant::default()),
        [RoleOption::Password(_)] => apply(cx, own_or_managed(cx, name)?, options),
        _ => apply(cx, managed(cx, name)?, options),
    }
}

fn set_attribute(cx: &mut Context, role: &mut Role, option: &RoleOption) -> Result<()> {
    use RoleOption as O;
    match *option {
        O::Superuser(true) | O::Replication(true) | O::BypassPolicies(true)
            if cx.access != Access::Root =>
        {
            return denied("must be superuser to give a role SUPERUSER, REPLICATION or BYPASSRLS");
        }
        O::Superuser(false) if role.oid == BOOTSTRAP => {
            return denied("the bootstrap user must be a superuser");
        }
        O::Superuser(is_on) => role.account.is_root = is_on,
        O::CreateDatabase(is_on) => role.creates_databases = is_on,
        O::CreateRole(is_on) => role.creates_roles = is_on,
        O::Inherit(is_on) => role.inherits = is_on,
        O::Login(is_on) => role.account.is_locked = !is_on,
        O::Replication(is_on) => role.replicates = is_on,
        O::BypassPolicies(is_on) => role.bypasses_policies = is_on,
        O::ConnectionLimit(limit @ ..-1) => {
            return Err(Error::new(
                code::INVALID_PARAMETER_VALUE,
                format!("invalid connection limit: {limit}"),
            ));
        }
        O::ConnectionLimit(limit) => role.connection_limit = limit.try_into().ok(),
        O::Password(Some(ref password)) if password.is_empty() => {
            cx.notice(
                Severity::Notice,
                code::SUCCESSFUL_COMPLETION,
                "empty string is not a valid password, clearing password".to_owned(),
            );
            role.account.verifier = None;
        }
        O::Password(ref password) => {
            let salt = [cx.store().random(), cx.store().random()].map(u64::to_be_bytes);
            role.account.verifier = password
                .as_ref()
                .map(|it| scram::verifier(it, salt.as_flattened()))
                .transpose()?;
        }
        O::ValidUntil(ref text) => {
            if let Value::Timestamp(at) = from_text(Type::TIMESTAMPTZ, text, &cx.types)? {
                role.account.valid_until = Some(if matches!(at, i64::MIN | i64::MAX) {
                    at
                } else {
                    at.saturating_sub(UNIX_EPOCH_US)
                });
            }
        }
        O::InRoles(_) | O::Members(_) | O::Admins(_) => {}
    }
    Ok(())
}

fn apply(cx: &mut Context, mut role: Role, options: &[RoleOption]) -> Result<()> {
    options
        .iter()
        .try_for_each(|option| set_attribute(cx, &mut role, option))?;
    let is_about_login = !role.account.is_locked
        && options
            .iter()
            .any(|it| matches!(it, RoleOption::Login(true) | RoleOption::Password(Some(_))));
    if is_about_login && cx.catalog().roles.is_open {
        let text = "authentication is off, so only local clients can connect, and they need no password for a role that has none; to turn it on, run `flotilla user add root` and `flotilla auth enable`";
        cx.notice(
            Severity::Notice,
            code::SUCCESSFUL_COMPLETION,
            text.to_owned(),
        );
    }
    let own = [RoleName::Named(Name {
        text: role.name().to_owned(),
        offset: 0,
    })];
    save(cx, role)?;
    for option in options {
        let grant = Grant {
            has_option: matches!(option, RoleOption::Admins(_)),
            ..Grant::default()
        };
        match option {
            RoleOption::InRoles(roles) => roles
                .iter()
                .try_for_each(|role| change_members(cx, role, &own, &grant))?,
            RoleOption::Members(members) | RoleOption::Admins(members) => {
                change_members(cx, &own[0], members, &grant)?
            }
            _ => {}
        }
    }
    Ok(())
}

/// `session` or `current`, if the session is using a role.
fn use_of(cx: &Context, role: &Role) -> Option<&'static str> {
    (role.oid == cx.catalog().actor.oid)
        .then_some("current")
        .or((role.oid == cx.session_role()).then_some("session"))
}

fn rename(cx: &mut Context, name: &RoleName, to: &str) -> Result<()> {
    let mut role = managed(cx, name)?;
    if let Some(user) = use_of(cx, &role) {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("{user} user cannot be renamed"),
        ));
    }
    check_new_name(cx, to)?;
    to.clone_into(&mut role.account.name);
    save(cx, role).map(drop)
}

async fn remove(cx: &mut Context, name: &RoleName, if_exists: bool) -> Result<()> {
    if !may(cx, |it| it.creates_roles) {
        return denied("permission denied to drop role");
    }
    let role = match find(cx, name) {
        Ok(role) => role.clone(),
        Err(error) => {
            return names::skip_missing(
                cx,
                if_exists && error.code == code::UNDEFINED_OBJECT,
                error,
            );
        }
    };
    if let Some(user) = use_of(cx, &role) {
        return Err(Error::new(
            code::OBJECT_IN_USE,
            format!("{user} user cannot be dropped"),
        ));
    }
    owners::check_not_built_in(&role, "drop")?;
    managed(cx, name)?;
    owners::check_unused(cx, &role).await?;
    let roles = cx.catalog().roles.clone();
    for (name, database) in &roles.databases {
        let mut database = database.clone();
        database.settings.retain(|it| it.0 != role.oid);
        cx.stage_database(name, database);
    }
    // Its members keep an entry without effect until their memberships change.
    cx.stage_role(role.oid, None)
}

fn change_members(
    cx: &mut Context,
    role: &RoleName,
    members: &[RoleName],
    grant: &Grant,
) -> Result<()> {
    let (catalog, role) = (cx.catalog().clone(), find(cx, role)?.clone());
    let (name, is_admin) = (
        role.name(),
        catalog.roles.is_admin(&catalog.actor, role.oid),
    );
    let grantor = find(
        cx,
        grant
            .grantor
            .as_ref()
            .filter(|_| !grant.is_revoke)
            .unwrap_or(&RoleName::CurrentUser),
    )?
    .oid;

    match cx.access {
        Access::Root => {}
        _ if role.account.is_root => return denied("must be superuser to alter superusers"),
        _ if !is_admin && (!may(cx, |it| it.creates_roles) || is_privileged(cx, &role)) => {
            return denied(format!("must have admin option on role \"{name}\""));
        }
        _ if grantor != catalog.actor.oid => return denied("must be superuser to set grantor"),
        _ => {}
    }
    let new = Membership {
        role: stored_oid(role.oid),
        grantor: stored_oid(grantor),
        is_admin: grant.has_option,
    };
    for member in members {
        let (roles, mut member) = (cx.catalog().roles.clone(), find(cx, member)?.clone());
        if member.is_predefined() || role.oid == DATABASE_OWNER {
            return Err(Error::unsupported("this membership of a predefined role"));
        }
        let (memberships, account) = (&mut member.memberships, &member.account);
        memberships.retain(|it| roles.get(it.role).is_some());
        match (
            memberships.iter().position(|it| it.role == new.role),
            grant.is_revoke,
        ) {
            (Some(at), true) if grant.has_option => memberships[at].is_admin = false,
            (Some(at), true) => drop(memberships.remove(at)),
            (None, true) => {
                cx.notice(
                    Severity::Warning,
                    code::WARNING,
                    format!(
                        "role \"{}\" is not a member of role \"{name}\"",
                        account.name
                    ),
                );
                continue;
            }
            (Some(at), false) if new.is_admin && !memberships[at].is_admin => memberships[at] = new,
            (Some(_), false) => {
                cx.notice(
                    Severity::Notice,
                    code::SUCCESSFUL_COMPLETION,
                    format!(
                        "role \"{}\" is already a member of role \"{name}\"",
                        account.name
                    ),
                );
                continue;
            }
            (None, false)
                if roles
                    .closure(role.oid, ALL_DATABASES, false)
                    .contains(&member.oid) =>
            {
                return Err(Error::new(
                    INVALID_GRANT_OPERATION,
                    format!("role \"{name}\" is a member of role \"{}\"", account.name),
                ));
            }
            (None, false) => memberships.push(new),
        }
        save(cx, member)?;
    }
    Ok(())
}

fn configure(
    cx: &mut Context,
    role: Option<&RoleName>,
    database: &str,
    name: Option<&str>,
    value: &Setting,
) -> Result<()> {
    let role = match role.map(|role| own_or_managed(cx, role)).transpose()? {
        Some(role) if role.is_stored => role.oid,
        Some(role) => save(cx, role)?,
        None if database == ALL_DATABASES => cx.check_access(Access::Root).map(|()| PUBLIC)?,
        None => owners::check_of_database(cx, database).map(|()| PUBLIC)?,
    };
    let value = match (name, value) {
        (Some(name), Setting::Current) => Some(cx.show(name)?),
        (Some(name), Setting::Values(values)) => settings::joined(name, values)?,
        (None, _) => None,
    };
    if let Some((name, value)) = name.zip(value.as_ref()) {
        // The name must not hide another in its entry.
        if name.contains('=') {
            return Err(Error::new(
                code::INVALID_NAME,
                format!("invalid configuration parameter name \"{name}\""),
            ));
        }
        cx.validate_setting(name, value)?;
    }
    let mut record = cx.catalog().roles.database(database).clone();
    let mut entries = record.settings_of(role).to_vec();
    match name {
        Some(name) => properties::set(&mut entries, settings::spelling(name), value.as_deref()),
        None => entries.clear(),
    }
    check_length(entries.iter().map(String::len).sum())?;
    record.settings.retain(|it| it.0 != role);
    record
        .settings
        .extend((!entries.is_empty()).then_some((role, entries)));
    cx.stage_database(database, record);
    Ok(())
}
