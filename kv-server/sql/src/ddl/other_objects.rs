//! `DROP` of objects that no statement can create, such as policies and built-in functions. It always fails, or skips them.

use flotilla_sql_syntax::ast::OtherObject;
use flotilla_sql_syntax::ast::routine::{Parameter, RoutineName, TypeReference};
use flotilla_sql_types::{Error, Result, code, reference};

use super::names;
use crate::schema::wrong_kind;
use crate::txn::Context;

pub(super) async fn drop(
    cx: &mut Context,
    kind: &str,
    objects: &[OtherObject],
    if_exists: bool,
) -> Result<()> {
    const MISSING: [&str; 4] = [
        code::UNDEFINED_OBJECT,
        code::UNDEFINED_FUNCTION,
        code::UNDEFINED_TABLE,
        code::INVALID_SCHEMA_NAME,
    ];
    for object in objects {
        cx.checkpoint().await?;
        let (Ok(error) | Err(error)) = obstacle(cx, kind, object, if_exists);
        names::skip_missing(
            cx,
            if_exists && MISSING.contains(&error.code),
            error.without_position(),
        )?;
    }
    Ok(())
}

/// The reason why an object of a kind that users cannot create cannot be dropped. It fails if a part of the object's name is missing.
fn obstacle(cx: &Context, kind: &str, object: &OtherObject, is_notice: bool) -> Result<Error> {
    let (catalog, schema, name) = (
        cx.catalog(),
        object.name.schema.as_deref(),
        &*object.name.name,
    );
    names::check(cx, object.table.as_ref().unwrap_or(&object.name))?;
    let subject = match (kind, &object.table) {
        (_, Some(table)) => {
            catalog.relation(table.schema.as_deref(), &table.name)?;
            if (kind, name) == ("rule", "_RETURN") {
                return Ok(Error::unsupported("dropping the rule of a view"));
            }
            format!("{kind} \"{name}\" for relation \"{}\"", table.name)
        }
        ("aggregate", _) => {
            return routine_obstacle(cx, kind, object, is_notice);
        }

        ("foreign table", _) if catalog.relation(schema, name).is_ok() => {
            return Ok(wrong_kind(name, "a foreign table"));
        }
        _ => format!("{kind} \"{name}\""),
    };
    Ok(Error::new(
        code::UNDEFINED_OBJECT,
        format!("{subject} does not exist"),
    ))
}

/// The reason why a routine that no user can have created cannot be dropped.
pub(super) fn built_in_obstacle(
    cx: &Context,
    routine: &RoutineName,
    is_notice: bool,
) -> Result<Error> {
    let input = |it: &Parameter| match &it.ty {
        TypeReference::Named(name) if it.mode.is_input() => Some(name.clone()),
        _ => None,
    };
    let parameters = routine
        .parameters
        .as_ref()
        .map(|all| all.iter().filter_map(input).collect());
    routine_obstacle(
        cx,
        routine.kind,
        &OtherObject {
            name: routine.name.clone(),
            table: None,
            parameters,
        },
        is_notice,
    )
}

fn routine_obstacle(
    cx: &Context,
    kind: &str,
    object: &OtherObject,
    is_notice: bool,
) -> Result<Error> {
    let (catalog, name, mut types) = (cx.catalog(), &*object.name.name, Vec::new());
    for given in object.parameters.iter().flatten() {
        types.push(catalog.parameter_type(given)?);
    }
    let list: Vec<_> = types
        .iter()
        .map(|ty| catalog.format_type(*ty, -1))
        .collect();
    let subject = format!(
        "{kind} {name}({})",
        list.join(if is_notice { "," } else { ", " })
    );
    let is_built_in = matches!(object.name.schema.as_deref(), None | Some("pg_catalog"))
        && reference::functions_named(name)
            .iter()
            .any(|known| object.parameters.is_none() || known.parameters == types);
    let reason = match catalog.extension_of(name).flatten() {
        Some(extension) => format!("extension {} requires it", extension.name()),
        None if is_built_in => "it is required by the database system".to_owned(),
        None => {
            return Ok(Error::new(
                code::UNDEFINED_FUNCTION,
                format!("{subject} does not exist"),
            ));
        }
    };
    Ok(Error::new(
        code::DEPENDENT_OBJECTS_STILL_EXIST,
        format!("cannot drop {subject} because {reason}"),
    ))
}
