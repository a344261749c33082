//! The built-in functions, operators, casts and languages, as PostgreSQL lists them.
//!
//! The lists include those that are not implemented, whose use fails with 0A000.

use flotilla_sql_types::reference::{CASTS, FUNCTIONS, Function, OPERATORS};
use flotilla_sql_types::{Result, Value};

use super::{Cell, INFORMATION_SCHEMA, PG_CATALOG, Rows, row};

/// The oid, the name and the validator of each language.
const LANGUAGES: [(u32, &str, u32); 3] =
    [(12, "internal", 2246), (13, "c", 2247), (14, "sql", 2248)];

pub(super) fn describe(rows: &mut Rows) -> Result<()> {
    match &*rows.table.name {
        "pg_proc" => FUNCTIONS.iter().try_for_each(|it| function(it, rows))?,
        "pg_operator" => {
            for it in OPERATORS.iter() {
                let is_prefix = it.operands.len() == 1;
                row!(
                    rows,
                    pg_operator,
                    oid = it.oid,
                    oprname = it.name,
                    oprkind = if is_prefix { "l" } else { "b" },
                    oprleft = if is_prefix { 0 } else { it.operands[0].0 },
                    oprright = it.operands.last().map(|ty| ty.0),
                    oprresult = it.result.0,
                    oprcom = it.commutator,
                    oprnegate = it.negator,
                    oprcode = it.function
                );
            }
        }
        "pg_cast" => {
            for it in CASTS.iter() {
                row!(
                    rows,
                    pg_cast,
                    oid = it.oid,
                    castsource = it.from.0,
                    casttarget = it.to.0,
                    castfunc = it.function,
                    castcontext = it.context,
                    castmethod = it.method
                );
            }
        }
        "pg_language" => {
            for (oid, name, validator) in LANGUAGES {
                row!(
                    rows,
                    pg_language,
                    oid = oid,
                    lanname = name,
                    lanpltrusted = name == "sql",
                    lanvalidator = validator
                );
            }
        }
        _ => {}
    }
    Ok(())
}

fn function(it: &Function, rows: &mut Rows) -> Result<()> {
    row!(
        rows,
        pg_proc,
        oid = it.oid,
        proname = it.name,
        pronamespace = if it.name.starts_with("_pg_") {
            INFORMATION_SCHEMA
        } else {
            PG_CATALOG
        },
        prolang = it.language,
        provariadic = it.variadic.0,
        prokind = it.kind,
        proisstrict = it.is_strict,
        proretset = it.returns_set,
        provolatile = it.volatility,
        proparallel = it.parallel,
        pronargs = it.parameters.len(),
        pronargdefaults = it.defaults,
        prorettype = it.result.0,
        proargtypes = Value::Array(it.parameters.iter().map(|ty| ty.0.cell()).collect())
    );
    Ok(())
}
