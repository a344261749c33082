//! The functions that read the catalog.

use flotilla_sql_syntax::ast::ExprKind;
use flotilla_sql_types::functions::choose;
use flotilla_sql_types::{Error, NO_MODIFIER, Names, Result, Type, Value, code, reference};

use super::routines::{self, of_routine};
use super::{Style, definitions, show_expression, show_view};
use crate::query::bind::Binder;
use crate::query::plan::{CatalogCall as Call, CatalogFunction};
use crate::schema::keys::TEMPORARY;
use crate::schema::system::Cell;
use crate::schema::{CONSTRAINT, Expression, Object, Space};

impl Binder<'_> {
    /// Resolves a call, and gives the types of its arguments; `None` if no catalog function has that name.
    pub(crate) fn catalog_function(
        name: &str,
        arguments: &[Type],
    ) -> Option<Result<(&'static CatalogFunction, &'static [Type])>> {
        let function = FUNCTIONS
            .iter()
            .chain(super::rights::FUNCTIONS)
            .find(|function| function.names.split_whitespace().any(|known| known == name))?;
        Some(
            choose(name, function.signatures, arguments)
                .map(|chosen| (function, function.signatures[chosen])),
        )
    }
}

impl Call<'_> {
    pub(super) fn int(&self, at: usize) -> Option<i64> {
        self.values.get(at).and_then(Value::as_int)
    }

    pub(super) fn text(&self, at: usize) -> &str {
        self.values
            .get(at)
            .and_then(Value::as_str)
            .unwrap_or_default()
    }

    pub(super) fn oid(&self) -> u32 {
        self.int(0).unwrap_or(0) as u32
    }

    /// The first argument as the oid or the name of a relation.
    fn relation(&self) -> Result<u32> {
        self.int(0)
            .map_or_else(
                || self.cx.catalog().number(Type::REGCLASS, self.text(0)),
                Ok,
            )
            .map(|oid| oid as u32)
    }

    fn address(&self, side: usize) -> Result<Value> {
        self.cx.addresses[side].map_or(Ok(Value::Null), |it| {
            flotilla_sql_types::from_text(
                Type::INET,
                &it.ip().to_canonical().to_string(),
                &self.cx.types,
            )
        })
    }

    fn port(&self, side: usize) -> Value {
        self.cx.addresses[side]
            .map(|it| u32::from(it.port()))
            .cell()
    }

    fn style(&self) -> Style {
        if self.values.last().and_then(Value::as_bool) == Some(true) {
            Style::Pretty
        } else {
            Style::Plain
        }
    }

    pub(super) fn lookup(&self, ty: Type) -> Result<Value> {
        match self.cx.catalog().number(ty, self.text(0)) {
            Err(error)
                if matches!(error.code, code::SYNTAX_ERROR | code::FEATURE_NOT_SUPPORTED) =>
            {
                Err(error)
            }
            found => Ok(found.ok().cell()),
        }
    }
}

pub(super) const fn function(
    names: &'static str,
    signatures: &'static [&'static [Type]],
    result: Type,
    body: fn(&Call<'_>) -> Result<Value>,
) -> CatalogFunction {
    CatalogFunction {
        names,
        signatures,
        result,
        body,
    }
}

const BOOL: Type = Type::BOOL;
const INT4: Type = Type::INT4;
const NAME: Type = Type::NAME;
const OID: Type = Type::OID;
const TEXT: Type = Type::TEXT;

static FUNCTIONS: &[CatalogFunction] = &[
    function("current_schema", &[&[]], NAME, |c| {
        Ok(c.cx
            .catalog()
            .path
            .first()
            .map(|schema| c.cx.catalog().schema_name(*schema))
            .cell())
    }),
    function("current_schemas", &[&[BOOL]], Type::NAME_ARRAY, |c| {
        let catalog = c.cx.catalog();
        let is_implicit = |schema: u32| {
            c.values[0] == Value::Bool(true) && (schema != TEMPORARY || c.cx.has_temporary())
        };
        let schemas = catalog
            .searched()
            .filter(|schema| catalog.path.contains(schema) || is_implicit(*schema));
        Ok(Value::Array(
            schemas
                .map(|schema| catalog.schema_name(schema).cell())
                .collect(),
        ))
    }),
    function("pg_my_temp_schema", &[&[]], OID, |c| {
        Ok(if c.cx.has_temporary() { TEMPORARY } else { 0 }.cell())
    }),
    function("format_type", &[&[OID, INT4]], TEXT, |c| {
        let name = match (reference::type_from_oid(c.oid()), c.int(1)) {
            (Some(Type::BPCHAR), Some(-1)) => "bpchar".to_owned(),
            (Some(Type::BIT), Some(-1)) => "\"bit\"".to_owned(),
            (Some(ty), modifier) => c.cx.catalog().format_type(
                ty,
                modifier.map_or(NO_MODIFIER, |modifier| modifier.max(-1) as i32),
            ),
            (None, _) if c.oid() == 0 => "-".to_owned(),
            (None, _) => match c.cx.catalog().type_by_oid(c.oid()) {
                Some((ty, modifier)) => c.cx.catalog().format_type(ty, modifier),
                None => "???".to_owned(),
            },
        };
        Ok(name.cell())
    }),
    function("_pg_char_max_length", &[&[OID, INT4]], INT4, |c| {
        let bias = match Type(c.oid()) {
            Type::VARCHAR | Type::BPCHAR => 4,
            Type::BIT | Type::VARBIT => 0,
            _ => return Ok(Value::Null),
        };
        Ok(c.int(1)
            .filter(|modifier| *modifier >= 0)
            .map(|modifier| modifier - bias)
            .cell())
    }),
    function(
        "pg_get_expr",
        &[&[Type::NODE_TREE, OID], &[Type::NODE_TREE, OID, BOOL]],
        TEXT,
        expression,
    ),
    function(
        "pg_get_indexdef",
        &[&[OID], &[OID, INT4, BOOL]],
        TEXT,
        |c| {
            let found =
                c.cx.catalog()
                    .owner(c.oid())
                    .and_then(|table| Some((table, table.index_by_oid(c.oid())?)));
            let number = c
                .int(1)
                .map_or(0, |number| usize::try_from(number).unwrap_or(usize::MAX));
            found
                .map(|(table, index)| definitions::index(c.cx, table, index, number, c.style()))
                .transpose()
                .map(Cell::cell)
        },
    ),
    function("pg_get_constraintdef", &[&[OID], &[OID, BOOL]], TEXT, |c| {
        let table = c.cx.catalog().owner(c.oid());
        table
            .map(|table| definitions::constraint(c.cx, table, c.oid(), c.style()))
            .transpose()
            .map(Cell::cell)
    }),
    function(
        "pg_get_viewdef",
        &[&[OID], &[OID, BOOL], &[TEXT], &[TEXT, BOOL]],
        TEXT,
        |c| {
            let view =
                c.cx.catalog()
                    .table_by_oid(c.relation()?)
                    .filter(|table| table.view.is_some());
            view.map(|view| show_view(c.cx, view, c.style()))
                .transpose()
                .map(Cell::cell)
        },
    ),
    function("pg_get_serial_sequence", &[&[TEXT, TEXT]], TEXT, |c| {
        let (catalog, oid) = (c.cx.catalog(), c.relation()?);
        let position = catalog
            .table_by_oid(oid)
            .map(|table| table.find_column(c.text(1)))
            .transpose()?;
        let sequence = catalog
            .owned_sequences(oid)
            .find(|sequence| sequence.owner.map(|owner| owner.1) == position);
        Ok(sequence
            .map(|sequence| catalog.qualified(sequence.schema, &sequence.name))
            .cell())
    }),
    // These three serve the functions and views that are defined in SQL.
    function("flotilla_fail", &[&[TEXT, TEXT]], TEXT, |c| {
        let code = reference::condition_codes(c.text(0)).pop();
        Err(Error::new(
            code.unwrap_or(code::INVALID_PARAMETER_VALUE),
            c.text(1),
        ))
    }),
    function("flotilla_channels", &[&[]], Type::TEXT_ARRAY, |c| {
        Ok(c.cx.listed_channels())
    }),
    function("flotilla_is_encrypted", &[&[]], BOOL, |c| {
        Ok(c.cx.is_encrypted.cell())
    }),
    function("flotilla_key", &[&[Type::BYTEA]], TEXT, |c| {
        Ok(c.values[0]
            .as_bytes()
            .and_then(|key| c.cx.describe_key(key))
            .cell())
    }),
    function("row_security_active", &[&[OID], &[TEXT]], BOOL, |c| {
        let catalog = c.cx.catalog();
        Ok(catalog.hides_rows(&catalog.actor, c.relation()?).cell())
    }),
    function(
        "pg_describe_object",
        &[&[OID, OID, INT4]],
        TEXT,
        describe_object,
    ),
    function("pg_get_userbyid", &[&[OID]], NAME, |c| {
        let name = c.cx.catalog().role_name(c.oid());
        Ok(name.map_or_else(|| format!("unknown (OID={})", c.oid()).cell(), Cell::cell))
    }),
    function("pg_get_functiondef", &[&[OID]], TEXT, |c| {
        of_routine(c, &routines::definition)
    }),
    function("pg_get_function_result", &[&[OID]], TEXT, |c| {
        of_routine(c, &routines::result)
    }),
    function("pg_get_function_sqlbody", &[&[OID]], TEXT, |c| {
        of_routine(c, &routines::stored_body)
    }),
    function("pg_get_function_arguments", &[&[OID]], TEXT, |c| {
        of_routine(c, &|cx, it| {
            routines::parameters(cx, it.1, false, true).map(Some)
        })
    }),
    function("pg_get_function_identity_arguments", &[&[OID]], TEXT, |c| {
        of_routine(c, &|cx, it| {
            routines::parameters(cx, it.1, false, false).map(Some)
        })
    }),
    function("pg_get_function_arg_default", &[&[OID, INT4]], TEXT, |c| {
        let at = (c.int(1).unwrap_or(0) - 1) as usize;
        of_routine(c, &|cx, it| {
            it.1.parameters
                .get(at)
                .map_or(Ok(None), |it| routines::default(cx, it))
        })
    }),
    function("pg_function_is_visible", &[&[OID]], BOOL, |c| {
        let is_visible =
            c.cx.catalog()
                .routine(c.oid())
                .map(|it| c.cx.catalog().is_routine_visible(it.0));
        Ok(is_visible
            .or(reference::function(c.oid()).map(|_| true))
            .cell())
    }),
    function("pg_get_triggerdef", &[&[OID], &[OID, BOOL]], TEXT, |c| {
        let found =
            c.cx.catalog()
                .owner(c.oid())
                .and_then(|table| Some((table, table.trigger(c.oid())?)));
        found
            .map(|(table, it)| routines::trigger(c.cx, table, it, c.style()))
            .transpose()
            .map(Cell::cell)
    }),
    function("current_query", &[&[]], TEXT, |c| {
        Ok(c.cx
            .current_query()
            .map_or(Value::Null, |text| Value::text(&text)))
    }),
    function("inet_client_addr", &[&[]], Type::INET, |c| c.address(0)),
    function("inet_server_addr", &[&[]], Type::INET, |c| c.address(1)),
    function("inet_client_port", &[&[]], INT4, |c| Ok(c.port(0))),
    function("inet_server_port", &[&[]], INT4, |c| Ok(c.port(1))),
    function("pg_trigger_depth", &[&[]], INT4, |c| {
        Ok(c.cx.routines.trigger_depth.cell())
    }),
    function("pg_get_ruledef", &[&[OID], &[OID, BOOL]], TEXT, |c| match c
        .cx
        .catalog()
        .table_by_oid(c.oid())
    {
        Some(table) if table.view.is_some() => {
            Err(Error::unsupported("the rule of a view").hint("Use pg_get_viewdef."))
        }
        _ => Ok(Value::Null),
    }),
    // The system tables of these objects have no rows.
    function(
        "pg_get_partkeydef pg_get_statisticsobjdef pg_get_statisticsobjdef_columns \
         pg_get_partition_constraintdef",
        &[&[OID], &[OID, BOOL]],
        TEXT,
        |_| Ok(Value::Null),
    ),
    function("pg_tablespace_location", &[&[OID]], TEXT, |_| Ok("".cell())),
    function(
        "pg_relation_is_publishable",
        &[&[Type::REGCLASS]],
        BOOL,
        |_| Ok(false.cell()),
    ),
    function("pg_is_other_temp_schema", &[&[OID]], BOOL, |_| {
        Ok(false.cell())
    }),
    function("pg_table_is_visible", &[&[OID]], BOOL, |c| {
        let catalog = c.cx.catalog();
        Ok(catalog
            .relation_name(c.oid())
            .map(|(schema, name)| catalog.is_visible(Space::Relations, schema, name))
            .cell())
    }),
    function("pg_type_is_visible", &[&[OID]], BOOL, |c| {
        let (catalog, ty) = (c.cx.catalog(), Type(c.oid()));
        Ok(
            match catalog
                .type_descriptor(ty.0)
                .and_then(|oid| catalog.object(oid))
            {
                Some(it) => catalog
                    .is_visible(it.space(), it.schema(), it.name())
                    .cell(),
                None => Type::from_oid(ty.0).map(|ty| !ty.is_user_defined()).cell(),
            },
        )
    }),
    // All of these are built in.
    function(
        "pg_collation_is_visible pg_opclass_is_visible pg_operator_is_visible \
         pg_opfamily_is_visible pg_conversion_is_visible pg_statistics_obj_is_visible pg_ts_config_is_visible \
         pg_ts_dict_is_visible pg_ts_parser_is_visible pg_ts_template_is_visible",
        &[&[OID]],
        BOOL,
        |_| Ok(true.cell()),
    ),
    function("obj_description", &[&[OID], &[OID, NAME]], TEXT, |c| {
        let (catalog, oid) = (c.cx.catalog(), Type(c.oid()).relation().unwrap_or(c.oid()));
        let key = (
            oid,
            if c.text(1) == "pg_constraint" {
                CONSTRAINT
            } else {
                0
            },
        );
        Ok(match catalog.object(oid) {
            Some(Object::Table(table)) => table.comments.get(&key),
            Some(Object::Sequence(sequence)) => sequence.comment.as_ref(),
            Some(Object::Named(named)) => named.comment.as_ref(),
            None => catalog.owner(oid).and_then(|table| {
                table
                    .trigger(oid)
                    .map_or(table.comments.get(&key), |it| it.comment.as_ref())
            }),
        }
        .cell())
    }),
    function("col_description", &[&[OID, INT4]], TEXT, |c| {
        let key = (c.oid(), c.int(1).unwrap_or(0) as u32);
        Ok(c.cx
            .catalog()
            .table_by_oid(c.oid())
            .and_then(|table| table.comments.get(&key))
            .cell())
    }),
    function("to_regclass", &[&[TEXT]], Type::REGCLASS, |c| {
        c.lookup(Type::REGCLASS)
    }),
    function("to_regtype", &[&[TEXT]], Type::REGTYPE, |c| {
        c.lookup(Type::REGTYPE)
    }),
    function("to_regnamespace", &[&[TEXT]], Type::REGNAMESPACE, |c| {
        c.lookup(Type::REGNAMESPACE)
    }),
    function("to_regproc", &[&[TEXT]], Type::REGPROC, |c| {
        c.lookup(Type::REGPROC)
    }),
    function("to_regprocedure", &[&[TEXT]], Type::REGPROCEDURE, |c| {
        c.lookup(Type::REGPROCEDURE)
    }),
    function("to_regoper", &[&[TEXT]], Type::REGOPER, |c| {
        c.lookup(Type::REGOPER)
    }),
    function("to_regoperator", &[&[TEXT]], Type::REGOPERATOR, |c| {
        c.lookup(Type::REGOPERATOR)
    }),
    function("to_regcollation", &[&[TEXT]], Type::REGCOLLATION, |c| {
        c.lookup(Type::REGCOLLATION)
    }),
    function("pg_char_to_encoding", &[&[NAME]], INT4, |c| {
        Ok(Value::Int(if c.text(0).eq_ignore_ascii_case("UTF8") {
            6
        } else {
            -1
        }))
    }),
    function("pg_encoding_to_char", &[&[INT4]], NAME, |c| {
        Ok(if c.oid() == 6 { "UTF8" } else { "" }.cell())
    }),
    function(
        "pg_client_encoding getdatabaseencoding",
        &[&[]],
        NAME,
        |_| Ok("UTF8".cell()),
    ),
    function("pg_size_pretty", &[&[Type::INT8]], TEXT, |c| {
        let (size, units) = (
            i128::from(c.int(0).unwrap_or(0)),
            ["bytes", "kB", "MB", "GB", "TB", "PB"],
        );
        let scaled = |unit: usize| (size.abs() * 2 + (1 << (10 * unit))) >> (10 * unit + 1);
        let unit = (0..5).find(|unit| scaled(*unit) < 10_240).unwrap_or(5);
        Ok(format!("{} {}", scaled(unit) * size.signum(), units[unit]).cell())
    }),
];

/// `pg_describe_object`, whose first argument is the oid of a catalog.
fn describe_object(c: &Call<'_>) -> Result<Value> {
    let (catalog, oid) = (c.cx.catalog(), c.int(1).unwrap_or(0) as u32);
    let named =
        |ty: Type| Some(catalog.text(ty, oid.into())).filter(|name| *name != oid.to_string());
    let relation = || {
        let noun = catalog.object(oid).map_or("index", Object::noun);
        let whole = format!("{noun} {}", named(Type::REGCLASS)?);
        let Some(position) = c.int(2).filter(|it| *it != 0) else {
            return Some(whole);
        };
        let column = catalog
            .table_by_oid(oid)?
            .columns
            .get(usize::try_from(position - 1).ok()?)?;
        Some(format!("column {} of {whole}", column.name))
    };
    let of_table = |noun: &str, name: &str, table: u32| {
        format!(
            "{noun} {name} on table {}",
            catalog.text(Type::REGCLASS, table.into())
        )
    };
    let (owner, own) = (catalog.owner(oid), catalog.object(oid).map(Object::name));
    Ok(
        match catalog.table_by_oid(c.oid()).map_or("", |it| &it.name) {
            "pg_class" => relation(),
            "pg_type" => named(Type::REGTYPE).map(|name| format!("type {name}")),
            "pg_proc" => named(Type::REGPROCEDURE).map(|name| format!("function {name}")),
            "pg_namespace" => own.map(|name| format!("schema {name}")),
            "pg_extension" => own.map(|name| format!("extension {name}")),
            "pg_authid" => catalog.role_name(oid).map(|name| format!("role {name}")),
            "pg_trigger" => {
                owner.and_then(|it| Some(of_table("trigger", &it.trigger(oid)?.name, it.oid)))
            }
            "pg_constraint" => owner.and_then(|it| {
                Some(of_table(
                    "constraint",
                    it.constraints().find(|one| one.0 == oid)?.1,
                    it.oid,
                ))
            }),
            other => {
                return Err(Error::unsupported(format_args!(
                    "describing an object of the catalog \"{other}\""
                )));
            }
        }
        .cell(),
    )
}

/// `pg_get_expr`. The tree of an index has several expressions.
fn expression(c: &Call<'_>) -> Result<Value> {
    let invalid = || Error::new(code::INVALID_PARAMETER_VALUE, "input is not an expression");
    let (place, text) = c.text(0).split_once(':').ok_or_else(invalid)?;
    let (number, domain) = place.split_once('@').unwrap_or((place, ""));
    let oid = domain.parse().unwrap_or(c.int(1).unwrap_or(0) as u32);
    let no_table = std::sync::Arc::default();
    let Some(table) =
        c.cx.catalog()
            .table_by_oid(oid)
            .or((oid == 0).then_some(&no_table))
    else {
        return Ok(Value::Null);
    };
    let column = number
        .parse::<usize>()
        .ok()
        .and_then(|number| table.columns.get(number.checked_sub(1)?));
    let ExprKind::Row(exprs) = Expression::parse(&format!("ROW({text})"), Vec::new())?
        .ast
        .kind
    else {
        return Err(invalid());
    };
    let texts = exprs
        .iter()
        .map(|expr| show_expression(c.cx, table, expr, column, c.style()));
    Ok(texts.collect::<Result<Vec<_>>>()?.join(", ").cell())
}
