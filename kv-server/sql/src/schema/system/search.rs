//! The rows of the system tables for text search, GIN and the members of extensions.

use flotilla_sql_types::search::{Config, Dictionary, PARSER};
use flotilla_sql_types::{Result, Type, Value, functions};

use super::rows::{data_type, depend};
use super::{Cell, EXTENSIONS, PG_CATALOG, Rows, row};
use crate::schema::Named;
use crate::schema::extensions::{self, GinClass};

const GIN: u32 = 2742;
// The oids of system tables.
const TYPE: u32 = 1247;
const PROC: u32 = 1255;
const OPCLASS: u32 = 2616;
const EXTENSION: u32 = 3079;
const DICTIONARY: u32 = 3600;
const TEMPLATE: u32 = 3764;
/// From here on, each extension has 50 oids for its functions.
const FIRST_FUNCTION: u32 = 15_200;

/// pg_dump leaves the members of an extension to `CREATE EXTENSION`.
fn member(rows: &mut Rows, extension: Option<&Named>, class: u32, oid: u32) -> Result<()> {
    extension.map_or(Ok(()), |it| {
        depend(rows, (class, oid, 0), (EXTENSION, it.oid, 0), "e")
    })
}

fn dictionary(rows: &mut Rows, extension: Option<&Named>, it: Dictionary) -> Result<()> {
    // Only the functions of `simple` are in `pg_proc`, so they stand for all.
    let (template, name, options): (u32, _, _) = match it {
        Dictionary::Simple => (3727, "simple", None),
        Dictionary::EnglishStem => (
            15_020,
            "snowball",
            Some("language = 'english', stopwords = 'english'"),
        ),
        Dictionary::Unaccent => (15_021, "unaccent", Some("rules = 'unaccent'")),
    };
    let schema = extension.map_or(PG_CATALOG, |it| it.schema);
    row!(
        rows,
        pg_ts_template,
        oid = template,
        tmplname = name,
        tmplnamespace = schema,
        tmplinit = 3725,
        tmpllexize = 3726
    );
    row!(
        rows,
        pg_ts_dict,
        oid = it as u32,
        dictname = it.name(),
        dictnamespace = schema,
        dicttemplate = template,
        dictinitoption = options
    );
    member(rows, extension, TEMPLATE, template)?;
    member(rows, extension, DICTIONARY, it as u32)
}

fn gin_classes(rows: &mut Rows, extension: Option<&Named>) -> Result<()> {
    for class in GinClass::all().filter(|class| class.extension == extension.map(|it| it.oid)) {
        row!(
            rows,
            pg_opclass,
            oid = class.oid,
            opcmethod = GIN,
            opcname = format!("{}_ops", class.stem),
            opcnamespace = extension.map_or(PG_CATALOG, |it| it.schema),
            opcintype = class.input.0,
            opcdefault = class.is_default()
        );
        member(rows, extension, OPCLASS, class.oid)?;
    }
    Ok(())
}

pub(super) fn built_in(rows: &mut Rows) -> Result<()> {
    row!(
        rows,
        pg_am,
        oid = GIN,
        amname = "gin",
        amhandler = 333,
        amtype = "i"
    );
    row!(
        rows,
        pg_ts_parser,
        oid = PARSER,
        prsname = "default",
        prsnamespace = PG_CATALOG,
        prsstart = 3717,
        prstoken = 3718,
        prsend = 3719,
        prsheadline = 3720,
        prslextype = 3721
    );
    for config in Config::ALL {
        row!(
            rows,
            pg_ts_config,
            oid = config as u32,
            cfgname = config.name(),
            cfgnamespace = PG_CATALOG,
            cfgparser = PARSER
        );
        for (kind, dictionary) in config.mappings() {
            row!(
                rows,
                pg_ts_config_map,
                mapcfg = config as u32,
                maptokentype = kind,
                mapdict = dictionary as u32
            );
        }
    }
    dictionary(rows, None, Dictionary::Simple)?;
    dictionary(rows, None, Dictionary::EnglishStem)?;
    gin_classes(rows, None)
}

pub(super) const CITEXT_CLASSES: [(u32, &str, u32); 2] = [
    (15_002, "citext_ops", Type::CITEXT.0),
    (15_003, "citext_pattern_ops", Type::CITEXT.0),
];

pub(super) fn members(extension: &Named, rows: &mut Rows) -> Result<()> {
    let owner = Some(extension);
    for (known, first) in EXTENSIONS
        .iter()
        .zip((FIRST_FUNCTION..).step_by(50))
        .filter(|it| it.0.0 == extension.name)
    {
        let all = known.2.iter().flat_map(|name| {
            functions::signatures(name)
                .into_iter()
                .map(move |it| (*name, it))
        });
        for ((name, (parameters, result, volatility)), oid) in all.zip(first..) {
            row!(
                rows,
                pg_proc,
                oid = oid,
                proname = name,
                pronamespace = extension.schema,
                prolang = 13,
                proisstrict = true,
                provolatile = ["i", "s", "v"][volatility as usize],
                proparallel = "s",
                pronargs = parameters.len(),
                prorettype = result.0,
                proargtypes = Value::Array(parameters.iter().map(|ty| ty.0.cell()).collect())
            );
            member(rows, owner, PROC, oid)?;
        }
    }
    match extension.oid {
        extensions::CITEXT => {
            for (oid, name, ty) in CITEXT_CLASSES {
                row!(
                    rows,
                    pg_opclass,
                    oid = oid,
                    opcname = name,
                    opcnamespace = extension.schema,
                    opcintype = ty,
                    opcdefault = name == "citext_ops"
                );
                member(rows, owner, OPCLASS, oid)?;
            }
            data_type(rows, Type::CITEXT, extension.schema, "citext")?;
            member(rows, owner, TYPE, Type::CITEXT.0)
        }
        extensions::UNACCENT => dictionary(rows, owner, Dictionary::Unaccent),
        _ => gin_classes(rows, owner),
    }
}
