//! The rows of routines and triggers in the system tables.

use flotilla_sql_syntax::ast::routine::Mode;
use flotilla_sql_types::{Result, Value, reference};

use super::rows::{CLASS, PG_CONSTRAINT, array, comment, depend, depend_on, numbers, tree};
use super::{PG_CATALOG, Rows, row};
use crate::schema::routine::{Declared, Language, POLYMORPHIC, Routine, TRIGGER};
use crate::schema::{Column, Named, Table, Timing};

pub(super) const PG_PROC: u32 = 1255;
const PG_TRIGGER: u32 = 2620;
const SQL_LANGUAGE: u32 = 14;
const PLPGSQL_LANGUAGE: u32 = 12_998;

fn type_oid(rows: &Rows, (ty, modifier): Declared) -> u32 {
    rows.declared_type(&Column::new("", ty, modifier)).0
}

fn letter(byte: u8) -> String {
    char::from(byte).to_string()
}

pub(super) fn built_in(rows: &mut Rows) -> Result<()> {
    row!(
        rows,
        pg_language,
        oid = PLPGSQL_LANGUAGE,
        lanname = "plpgsql",
        lanispl = true,
        lanpltrusted = true
    );
    for known in POLYMORPHIC
        .iter()
        .map(|it| it.0)
        .chain([TRIGGER])
        .filter_map(reference::data_type)
    {
        row!(
            rows,
            pg_type,
            oid = known.ty.0,
            typname = known.name,
            typnamespace = PG_CATALOG,
            typlen = 4,
            typtype = "p",
            typcategory = "P",
            typinput = known.functions[0],
            typoutput = known.functions[1],
            typalign = known.alignment,
            typstorage = "p"
        );
    }
    Ok(())
}

pub(super) fn routine(named: &Named, it: &Routine, rows: &mut Rows) -> Result<()> {
    let (all, inputs) = (&it.parameters, it.input_types());
    let has_modes = all.iter().any(|it| it.mode != Mode::In);
    let oids = |types: &[_]| array(types.iter().map(|ty| type_oid(rows, *ty)));
    let (input_oids, all_oids) = (
        oids(&inputs),
        oids(&all.iter().map(|it| it.ty).collect::<Vec<_>>()),
    );
    let (result, variadic) = (
        type_oid(rows, it.result),
        all.iter()
            .find_map(|it| it.repeated())
            .map_or(0, |ty| type_oid(rows, ty)),
    );
    let defaults: Vec<_> = all
        .iter()
        .flat_map(|it| &it.default)
        .map(|it| it.unmarked())
        .collect();
    row!(
        rows,
        pg_proc,
        oid = named.oid,
        proname = &named.name,
        pronamespace = named.schema,
        prolang = if it.language == Language::Plpgsql {
            PLPGSQL_LANGUAGE
        } else {
            SQL_LANGUAGE
        },
        procost = Value::Float(it.cost.into()),
        prorows = Value::Float(if it.returns_set { it.rows.into() } else { 0.0 }),
        provariadic = variadic,
        prokind = &it.noun()[..1],
        prosecdef = it.is_security_definer,
        proleakproof = it.is_leakproof,
        proisstrict = it.is_strict,
        proretset = it.returns_set,
        provolatile = ["i", "s", "v"][it.volatility as usize],
        proparallel = letter(it.parallel),
        pronargs = inputs.len(),
        pronargdefaults = defaults.len(),
        prorettype = result,
        proargtypes = input_oids,
        proallargtypes = has_modes.then_some(all_oids),
        proargmodes = has_modes.then(|| array(
            all.iter()
                .map(|it| ["i", "o", "b", "v", "t"][it.mode as usize])
        )),
        proargnames = all
            .iter()
            .any(|it| !it.name.is_empty())
            .then(|| array(all.iter().map(|it| &it.name))),
        proargdefaults = (!defaults.is_empty()).then(|| format!("0:{}", defaults.join(", "))),
        prosrc = if it.has_stored_body() { "" } else { &it.body },
        prosqlbody = it.has_stored_body().then_some(&it.body),
        proconfig = (!it.settings.is_empty()).then(|| array(
            it.settings
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
        ))
    );
    let own = (PG_PROC, named.oid, 0);
    for &(table, number) in it
        .uses
        .iter()
        .filter(|it| ![0, crate::schema::CONSTRAINT].contains(&it.1))
    {
        depend(rows, own, (CLASS, table, number as usize), "n")?;
    }
    it.used()
        .into_iter()
        .try_for_each(|used| depend_on(rows, own, used))
}

pub(super) fn triggers(table: &Table, rows: &mut Rows) -> Result<()> {
    for it in &table.triggers {
        let (own, timing) = ((PG_TRIGGER, it.oid, 0), it.constraint.unwrap_or_default());
        let (is_deferrable, is_deferred) =
            (timing.is_deferrable(), timing == Timing::InitiallyDeferred);
        row!(
            rows,
            pg_trigger,
            oid = it.oid,
            tgrelid = table.oid,
            tgname = &it.name,
            tgfoid = it.function,
            tgtype = u32::from(it.kind),
            tgenabled = letter(it.state),
            tgconstrrelid = it.referenced.unwrap_or(0),
            tgconstraint = it.constraint.map_or(0, |_| it.oid),
            tgdeferrable = is_deferrable,
            tginitdeferred = is_deferred,
            tgnargs = it.arguments.len(),
            tgattr = numbers(it.columns.clone()),
            tgargs = Value::Bytes(
                it.arguments
                    .iter()
                    .flat_map(|text| text.bytes().chain([0]))
                    .collect()
            ),
            tgqual = it.condition.as_ref().map(|condition| tree(0, condition)),
            tgoldtable = it.old_table.as_ref(),
            tgnewtable = it.new_table.as_ref()
        );
        if it.constraint.is_some() {
            row!(
                rows,
                pg_constraint,
                oid = it.oid,
                conname = &it.name,
                connamespace = table.schema,
                contype = "t",
                condeferrable = is_deferrable,
                condeferred = is_deferred,
                conrelid = table.oid,
                connoinherit = true
            );
            depend(rows, (PG_CONSTRAINT, it.oid, 0), own, "i")?;
        }
        depend(rows, own, (CLASS, table.oid, 0), "a")?;
        it.used().try_for_each(|used| depend_on(rows, own, used))?;
        comment(rows, own, it.comment.as_ref())?;
    }
    Ok(())
}
