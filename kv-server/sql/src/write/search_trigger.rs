//! The built-in trigger functions `tsvector_update_trigger` and `tsvector_update_trigger_column`.

use flotilla_sql_types::search::{Analyzer, Config};
use flotilla_sql_types::{Error, Result, Type, Value, code};

use crate::schema::{Catalog, Table};
use crate::txn::Context;

/// The oid of the function whose second argument names a column instead of a configuration.
const BY_COLUMN: u32 = 3753;

/// Sets a `tsvector` in a row that is about to be written. As in PostgreSQL, an update does so only if it assigns one of the sources.
pub(crate) fn fire(
    function: u32,
    table: &Table,
    arguments: &[String],
    row: &mut [Value],
    cx: &Context,
) -> Result<()> {
    let ([target, config, sources @ ..], 3..) = (arguments, arguments.len()) else {
        return Err(Error::internal(
            "tsvector_update_trigger: arguments must be tsvector_field, ts_config, text_field1, ...)",
        ));
    };
    let column = |role: &str, name: &str, types: &[Type], kind: &str| match table.position(name) {
        Some(at) if types.contains(&table.columns[at].ty) => Ok(at),
        Some(_) => Err(Error::new(
            code::DATATYPE_MISMATCH,
            format!("column \"{name}\" is not of {kind} type"),
        )),
        None => Err(Error::new(
            code::UNDEFINED_COLUMN,
            format!("{role}column \"{name}\" does not exist"),
        )),
    };
    let target = column("tsvector ", target, &[Type::TSVECTOR], "tsvector")?;
    let config = if function == BY_COLUMN {
        let oid = row[column("configuration ", config, &[Type::REGCONFIG], "regconfig")?].as_int();
        let is_null = || {
            Error::new(
                code::NULL_VALUE_NOT_ALLOWED,
                format!("configuration column \"{config}\" must not be null"),
            )
        };
        Config::by_oid(oid.ok_or_else(is_null)?)?
    } else if config.contains('.') {
        Catalog::search_config(config)?
    } else {
        let message =
            format!("text search configuration name \"{config}\" must be schema-qualified");
        return Err(Error::new(code::INVALID_PARAMETER_VALUE, message));
    };
    let mut texts = Vec::with_capacity(sources.len());
    for name in sources {
        texts.extend(
            row[column(
                "",
                name,
                &[Type::TEXT, Type::VARCHAR, Type::CITEXT],
                "a character",
            )?]
            .as_str(),
        );
    }
    let analyzer = Analyzer {
        config,
        has_ascii_locale: cx.catalog().has_ascii_locale,
    };
    row[target] = Value::Bytes(analyzer.vector(&texts)?);
    Ok(())
}
