//! `CREATE`, `ALTER` and `DROP DATABASE`. They take effect at once, outside any transaction.

use flotilla_sql_store::{DatabaseId, Mode, StoreErrorKind};
use flotilla_sql_syntax::ast::{NamedOption, OptionValue};
use flotilla_sql_types::{Error, Result, code};

use super::names;
use super::options::{orders_by_bytes, simplified};
use crate::schema::Locale;
use crate::txn::settings::{duration_ms, invalid_value};
use crate::txn::{Access, Context, store_error};

/// The database that exists before anything is stored.
const DEFAULT: &str = "postgres";

/// Fails unless an option asks for what every database has.
fn check_option(cx: &Context, option: &NamedOption) -> Result<()> {
    let (name, offset) = (&*option.name.text, option.name.offset);
    let OptionValue::Text(value) = &option.value else {
        return Ok(());
    };
    let is_given = match name {
        "encoding" => matches!(&*simplified(value), "utf8" | "unicode"),
        "locale" | "lc_collate" | "lc_ctype" => orders_by_bytes(value),
        "locale_provider" => value == "libc",
        "template" => matches!(&**value, "template0" | "template1"),
        "owner" => *value == cx.user,
        "tablespace" => value == "pg_default",
        "connection_limit" => value == "-1",
        "allow_connections" => matches!(&**value, "true" | "on" | "1"),
        "is_template" => matches!(&**value, "false" | "off" | "0"),
        "strategy" => true,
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

pub(super) async fn create(cx: &mut Context, name: &str, options: &[NamedOption]) -> Result<()> {
    cx.check_access(Access::Root)?;
    for option in options {
        check_option(cx, option)?;
    }
    if name.contains('/') {
        let text = format!("invalid database name \"{name}\"");
        let detail = "Permissions on a database use the prefix @sql:NAME/, so a name has no slash.";
        return Err(Error::new(code::INVALID_NAME, text).detail(detail));
    }
    let text = format!("database \"{name}\" already exists");
    let exists = Error::new(code::DUPLICATE_DATABASE, text);
    if name == DEFAULT {
        return Err(exists);
    }
    match cx.store().create_database(name).await {
        Ok(database) => match Box::pin(store_locale(cx, name, database, options)).await {
            Err(error) if cx.store().drop_database(database).await.is_err() => {
                Err(error.hint("The database may lack its locale. Drop it, and create it again."))
            }
            stored => stored,
        },
        Err(error) if error.kind == StoreErrorKind::Exists => Err(exists),
        Err(error) => Err(store_error(error)),
    }
}

async fn store_locale(
    cx: &Context,
    name: &str,
    database: DatabaseId,
    options: &[NamedOption],
) -> Result<()> {
    let given = |name: &str| {
        options.iter().find_map(|option| match &option.value {
            OptionValue::Text(value) if option.name.text == name => {
                Some(if value == "POSIX" { "C" } else { value })
            }
            _ => None,
        })
    };
    let mut locale = Locale::default();
    for (name, value) in [
        ("lc_collate", &mut locale.collate),
        ("lc_ctype", &mut locale.ctype),
    ] {
        if let Some(given) = given(name).or(given("locale")) {
            given.clone_into(value);
        }
    }
    if locale == Locale::default() {
        return Ok(());
    }
    let mut within = Context::new(cx.shared.clone(), &cx.user, name, 0);
    within.database = Some(database);
    within.begin();
    within.open_view().await?;
    names::lock_oid(&mut within, Locale::OID, Mode::AccessExclusive).await?;
    within
        .write_descriptor(Locale::OID, Some(&locale.into_descriptor()))
        .await?;
    within.commit().await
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

/// Other sessions of the database do not prevent this. Their next statement fails.
pub(super) async fn drop(cx: &mut Context, name: &str, if_exists: bool) -> Result<()> {
    cx.check_access(Access::Root)?;
    if name == cx.database_name {
        let text = "cannot drop the currently open database";
        return Err(Error::new(code::OBJECT_IN_USE, text));
    }
    let all = cx.store().databases().await.map_err(store_error)?;
    match all.into_iter().find(|(found, _)| found == name) {
        Some((_, database)) => {
            let dropped = cx.store().drop_database(database).await;
            cx.shared.forget_database(database);
            dropped.map_err(store_error)
        }
        None if name == DEFAULT => Ok(()),
        None => {
            let text = format!("database \"{name}\" does not exist");
            names::skip_missing(cx, if_exists, Error::new(code::INVALID_CATALOG_NAME, text))
        }
    }
}
