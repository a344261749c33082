//! `CREATE`, `ALTER` and `DROP DATABASE`. They take effect at once, outside any transaction.

use std::time::Duration;

use flotilla_sql_store::StoreErrorKind;
use flotilla_sql_syntax::ast::{NamedOption, OptionValue};
use flotilla_sql_types::{Error, Result, Value, code};

use super::options::{orders_by_bytes, simplified};
use super::{names, owners, templates};
use crate::schema::Locale;
use crate::schema::roles::{BOOTSTRAP, Database};
use crate::txn::settings::{duration_ms, invalid_value};
use crate::txn::{
    Access, Context, EMPTY_TEMPLATE, IMPLICIT_DATABASES, UNFINISHED_PREFIX, store_error,
};

/// A rename or a drop waits this long for sessions that are closing, as in PostgreSQL.
const SESSION_WAIT_US: i64 = 5_000_000;
const SESSION_POLL: Duration = Duration::from_millis(100);

/// Fails unless an option asks for what every database has.
fn check_option(option: &NamedOption) -> Result<()> {
    let (name, offset) = (&*option.name.text, option.name.offset);
    let OptionValue::Text(value) = &option.value else {
        return Ok(());
    };
    let is_given = match name {
        "encoding" => matches!(&*simplified(value), "utf8" | "unicode"),
        "locale" | "lc_collate" | "lc_ctype" => orders_by_bytes(value),
        "locale_provider" => value == "libc",

        "tablespace" => value == "pg_default",
        "connection_limit" => value == "-1",
        "allow_connections" => matches!(&**value, "true" | "on" | "1"),
        "is_template" => matches!(&**value, "false" | "off" | "0"),
        "owner" | "strategy" | "template" => true,
        "collation_version" | "icu_locale" | "oid" => false,
        _ => {
            let text = format!("option \"{name}\" not recognized");
            return Err(Error::new(code::SYNTAX_ERROR, text).at(offset));
        }
    };
    if !is_given {
        let option = name.to_uppercase();
        let feature = format!("CREATE DATABASE with {option} \"{value}\"");
        return Err(Error::unsupported(feature).at(offset));
    }
    Ok(())
}

async fn check_new_name(cx: &Context, name: &str) -> Result<()> {
    let invalid = |detail| {
        Err(Error::new(
            code::INVALID_NAME,
            format!("invalid database name \"{name}\""),
        )
        .detail(detail))
    };
    if name.contains('/') {
        invalid("Permissions on a database use the prefix @sql:NAME/, so a name has no slash.")
    } else if name.starts_with(UNFINISHED_PREFIX) {
        invalid("Such names are reserved for databases that are being created.")
    } else if cx.databases().await?.iter().any(|found| found.0 == name) {
        Err(Error::new(
            code::DUPLICATE_DATABASE,
            format!("database \"{name}\" already exists"),
        ))
    } else {
        Ok(())
    }
}

pub(super) async fn create(cx: &mut Context, name: &str, options: &[NamedOption]) -> Result<()> {
    cx.refresh_roles().await?;
    owners::check_creates_databases(cx)?;
    options.iter().try_for_each(check_option)?;
    let given = |name: &str| {
        options.iter().find_map(|option| match &option.value {
            OptionValue::Text(value) if option.name.text == name => Some(&**value),
            _ => None,
        })
    };
    let source = given("template").unwrap_or("template1");
    let Some((_, template)) = cx
        .databases()
        .await?
        .into_iter()
        .find(|found| found.0 == source)
    else {
        return Err(Error::new(
            code::INVALID_CATALOG_NAME,
            format!("template database \"{source}\" does not exist"),
        ));
    };
    if !matches!(source, "template0" | "template1") {
        owners::check_of_database(cx, source)?;
    }
    check_new_name(cx, name).await?;
    // A user of etcd's API who loses the role root must lose the databases too.
    let actor = &cx.catalog().actor;
    let creator = if actor.is_superuser() && !cx.catalog().roles.is_native(actor.oid) {
        BOOTSTRAP
    } else {
        actor.oid
    };
    let owner = given("owner").map_or(Ok(creator), |name| cx.catalog().role(name))?;
    owners::check_member(cx, owner)?;
    let owner = cx.recorded_owner(owner)?;
    // This takes effect with the commit, so only if the database was created.
    cx.stage_database(
        name,
        Database {
            owner,
            ..Database::default()
        },
    );
    let mut locale = cx.locale_of(template).await?;
    let was_ascii = locale.is_ascii();
    for (name, value) in [
        ("lc_collate", &mut locale.collate),
        ("lc_ctype", &mut locale.ctype),
    ] {
        if let Some(given) = given(name).or(given("locale")) {
            *value = given.replace("POSIX", "C");
        }
    }
    if template.is_some() && locale.is_ascii() != was_ascii {
        return Err(Error::new(
            code::INVALID_PARAMETER_VALUE,
            format!(
                "new LC_CTYPE ({}) is incompatible with that of the template database",
                locale.ctype
            ),
        )
        .hint("Use the same LC_CTYPE as in the template database, or use template0 as template."));
    }
    if template.is_none() && locale == Locale::default() {
        return cx
            .store()
            .create_database(name)
            .await
            .map(std::mem::drop)
            .map_err(store_error);
    }
    Box::pin(templates::create(cx, name, template, locale)).await
}

/// Fails unless the sessions of all members leave a database in time. With `is_forced` it ends them.
async fn wait_until_unused(cx: &mut Context, name: &str, is_forced: bool) -> Result<()> {
    let deadline_us = cx.store().clock_us() + SESSION_WAIT_US;
    loop {
        // A member that does not respond delays a count, so the last one must start after the deadline.
        let is_last = cx.store().clock_us() >= deadline_us;
        let detail = match cx.sessions_in(name, is_forced).await? {
            0 => return Ok(()),
            1 => "There is 1 other session using the database.".to_owned(),
            count => format!("There are {count} other sessions using the database."),
        };
        if is_last {
            let text = format!("database \"{name}\" is being accessed by other users");
            return Err(Error::new(code::OBJECT_IN_USE, text).detail(detail));
        }
        let pause = cx.store().sleep(SESSION_POLL);
        cx.cancel.interruptible(pause, 0).await?;
    }
}

pub(super) async fn rename(cx: &mut Context, name: &str, to: &str) -> Result<()> {
    cx.refresh_roles().await?;
    owners::check_creates_databases(cx)?;
    let found = cx.database_argument(&Value::text(name)).await?;
    owners::check_of_database(cx, name)?;
    check_new_name(cx, to).await?;
    if name == cx.database_name {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "current database cannot be renamed",
        ));
    }
    let Some((_, Some(database))) = found.filter(|_| !IMPLICIT_DATABASES.contains(&name)) else {
        return Err(Error::unsupported("renaming a built-in database")
            .hint("Copy it with CREATE DATABASE ... TEMPLATE."));
    };
    wait_until_unused(cx, name, false).await?;
    // The database has its privileges under either name, whenever this fails.
    cx.stage_database(to, cx.catalog().roles.database(name).clone());
    cx.commit_roles_now().await?;
    let renamed = cx.store().rename_database(database, name, to).await;
    match &renamed {
        Ok(()) => cx.stage_database(name, Database::default()),
        Err(error) if error.kind == StoreErrorKind::Exists => {
            cx.stage_database(to, Database::default())
        }
        Err(_) => {}
    }
    cx.commit_roles_now().await?;
    renamed.map_err(store_error)
}

/// Sets how long old versions stay readable. A number without a unit is in seconds.
pub(super) async fn set_history(cx: &mut Context, name: &str, value: Option<&str>) -> Result<()> {
    cx.check_access(Access::Root)?;
    let parse = |value: &str| {
        let seconds = duration_ms(value, "s").and_then(|ms| u32::try_from(ms / 1000).ok());
        seconds.ok_or_else(|| {
            invalid_value("flotilla.history", value)
                .hint("Give a duration, such as '30min' or '2d'.")
        })
    };
    let seconds = value.map(parse).transpose()?;
    if name == cx.database_name {
        cx.ensure_database().await?;
    }
    let all = cx.store().databases().await.map_err(store_error)?;
    let Some((_, database)) = all.into_iter().find(|(found, _)| found == name) else {
        return Err(Error::new(
            code::INVALID_CATALOG_NAME,
            format!("database \"{name}\" does not exist"),
        ));
    };
    let changed = cx.store().set_history(database, seconds).await;
    changed.map_err(|error| match error.kind {
        StoreErrorKind::Invalid => {
            invalid_value("flotilla.history", value.unwrap_or_default()).detail(error.message)
        }
        _ => store_error(error),
    })
}

/// A session that connects while this runs fails at its next statement.
pub(super) async fn drop(
    cx: &mut Context,
    name: &str,
    if_exists: bool,
    is_forced: bool,
) -> Result<()> {
    cx.refresh_roles().await?;
    if !cx.catalog().roles.is_native(cx.catalog().actor.oid)
        || cx.databases().await?.iter().any(|it| it.0 == name)
    {
        owners::check_of_database(cx, name)?;
    }
    if name == cx.database_name {
        let text = "cannot drop the currently open database";
        return Err(Error::new(code::OBJECT_IN_USE, text));
    }
    let all = cx.store().databases().await.map_err(store_error)?;
    match all.into_iter().find(|(found, _)| found == name) {
        Some((_, database)) => {
            owners::check_of_database(cx, name)?;
            wait_until_unused(cx, name, is_forced).await?;
            let dropped = cx.store().drop_database(database).await;
            cx.shared.forget_database(database);
            dropped.map_err(store_error)
        }
        None if IMPLICIT_DATABASES.contains(&name) => wait_until_unused(cx, name, is_forced).await,
        None if name == EMPTY_TEMPLATE => Err(Error::new(
            code::WRONG_OBJECT_TYPE,
            "cannot drop a template database",
        )),
        None => {
            let text = format!("database \"{name}\" does not exist");
            names::skip_missing(cx, if_exists, Error::new(code::INVALID_CATALOG_NAME, text))
        }
    }?;
    // This resets the owner, so it must follow the checks.
    cx.stage_database(name, Database::default());
    Ok(())
}
