//! Validates the definition of a GIN index.

use flotilla_sql_syntax::ast::{CreateIndex, NamedOption};
use flotilla_sql_types::{Error, Result, Type, code};

use super::options;
use crate::schema::Catalog;
use crate::schema::extensions::GinClass;

/// Fails for the clauses that GIN and BRIN lack.
pub(super) fn check_clauses(create: &CreateIndex, method: &str) -> Result<()> {
    let feature = match &create.elements {
        _ if create.is_unique => "unique indexes",
        _ if !create.include.is_empty() => "included columns",
        all if all.iter().any(|it| it.is_descending) => "ASC/DESC options",
        all if all.iter().any(|it| it.nulls_first) => "NULLS FIRST/LAST options",
        _ => return Ok(()),
    };
    Err(Error::new(
        code::FEATURE_NOT_SUPPORTED,
        format!("access method \"{method}\" does not support {feature}"),
    ))
}

/// Resolves the operator class of a part. Returns its name without the schema, unless it is the type's default.
pub(super) fn class(catalog: &Catalog, ty: Type, given: Option<&str>) -> Result<Option<String>> {
    let (schema, name) = given
        .and_then(|it| it.rsplit_once('.'))
        .map_or((None, given), |it| (Some(it.0), Some(it.1)));
    let exists = |class: &GinClass| match (class.extension, schema) {
        (Some(oid), Some(_)) => catalog.has_extension(oid, schema),
        (Some(oid), None) => catalog.object(oid).is_some(),
        (None, _) => schema.is_none(),
    };
    match (GinClass::find(ty, name).filter(exists), given) {
        (Some(class), Some(given)) if !class.accepts(ty) => Err(Error::new(
            code::DATATYPE_MISMATCH,
            format!("operator class \"{given}\" does not accept data type {ty}"),
        )),
        (Some(class), _) => Ok(name
            .filter(|_| GinClass::find(ty, None).is_none_or(|it| it.oid != class.oid))
            .map(str::to_owned)),
        (None, Some(given)) => Err(Error::new(
            code::UNDEFINED_OBJECT,
            format!("operator class \"{given}\" does not exist for access method \"gin\""),
        )),
        (None, None) => {
            let message =
                format!("data type {ty} has no default operator class for access method \"gin\"");
            Err(Error::new(code::UNDEFINED_OBJECT, message)
                .hint("The extensions pg_trgm and btree_gin have further operator classes."))
        }
    }
}

/// Both parameters only tune PostgreSQL's pending list, whose work the storage engine's memtable does here.
pub(super) fn parameters(given: &[NamedOption]) -> Result<Vec<String>> {
    let entry = |option: &NamedOption| {
        let (name, value) = (&*option.name.text, options::text(option).unwrap_or("true"));
        let message = match name {
            "fastupdate" if options::flag(option).is_err() => {
                format!("invalid value for boolean option \"{name}\": {value}")
            }
            "gin_pending_list_limit" if !matches!(value.parse::<i32>(), Ok(64..)) => {
                format!("value {value} out of bounds for option \"{name}\"")
            }
            "fastupdate" | "gin_pending_list_limit" => return Ok(format!("{name}={value}")),
            _ => format!("unrecognized parameter \"{name}\""),
        };
        Err(Error::new(code::INVALID_PARAMETER_VALUE, message))
    };
    given.iter().map(entry).collect()
}
