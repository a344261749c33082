//! The built-in functions that are defined in SQL: those of `functions.sql`, and PostgreSQL's functions behind operators and types.
//!
//! Each is a routine without a descriptor. Its oid, signature, strictness and volatility are PostgreSQL's. Stored definitions call it by name.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use flotilla_sql_syntax::ast::routine::Mode;
use flotilla_sql_types::functions::{self, Volatility};
use flotilla_sql_types::reference::{self, FUNCTIONS, Function, OPERATORS, TYPES};
use flotilla_sql_types::{NO_MODIFIER, Type};

use super::{PG_CATALOG, TABLES};
use crate::schema::routine::{Language, Parameter, Routine, polymorphism};
use crate::schema::{Definition, Expression, FoundRoutine, Named};

/// A paragraph of `functions.sql`, or its like.
#[derive(Clone, Default)]
struct Source {
    defaults: &'static str,
    columns: &'static str,
    body: String,
}

static BY_NAME: LazyLock<BTreeMap<&str, Vec<Arc<Named>>>> = LazyLock::new(|| {
    let (mut sources, mut all) = (written(), BTreeMap::<_, Vec<_>>::new());
    for (oid, body) in generated() {
        sources.entry(oid).or_insert(Source {
            body,
            ..Source::default()
        });
    }
    for (oid, source) in sources {
        if let Some(function) = reference::function(oid) {
            all.entry(function.name)
                .or_default()
                .extend(routine(function, source));
        }
    }
    all
});

/// The functions of a name that are defined in SQL.
pub(crate) fn defined(name: &str) -> impl Iterator<Item = FoundRoutine<'static>> + use<> {
    let all = BY_NAME.get(name).into_iter().flatten();
    all.filter_map(|named| Some((named, named.routine()?)))
}

fn written() -> BTreeMap<u32, Source> {
    let mut sources = BTreeMap::new();
    let text = include_str!("functions.sql")
        .split_once("\n\n")
        .map_or("", |it| it.1);
    for definition in text.split(";\n") {
        let Some((head, body)) = definition.split_once(":= ") else {
            continue;
        };
        let (head, columns) = head.trim().split_once(" RETURNS ").unwrap_or((head, ""));
        let (patterns, defaults) = head.split_once(" DEFAULT ").unwrap_or((head, ""));
        let lines = patterns.lines().filter(|line| !line.starts_with("--"));
        for pattern in lines.flat_map(str::split_whitespace) {
            for function in FUNCTIONS.iter().filter(|it| matches(pattern, it)) {
                let source = || Source {
                    defaults,
                    columns,
                    body: body.to_owned(),
                };
                sources.entry(function.oid).or_insert_with(source);
            }
        }
    }
    sources
}

fn matches(pattern: &str, function: &Function) -> bool {
    let (name, types) = pattern.split_once('(').unwrap_or((pattern, ""));
    let is_type = |(wanted, ty): (&str, &Type)| {
        wanted == "_" || reference::data_type(*ty).is_some_and(|it| it.name == wanted)
    };
    let wanted = || types.trim_end_matches(')').split(',');
    name.strip_suffix('*').map_or_else(
        || function.name == name,
        |prefix| function.name.starts_with(prefix),
    ) && (types.is_empty()
        || wanted().count() == function.parameters.len()
            && wanted().zip(&function.parameters).all(is_type))
}

/// The functions of operators, and those that convert a type from text, to text and to its binary form.
fn generated() -> Vec<(u32, String)> {
    let mut all = Vec::new();
    for it in OPERATORS.iter() {
        let left = it
            .operands
            .first()
            .filter(|_| it.operands.len() > 1)
            .copied();
        let right = it.operands[it.operands.len() - 1];
        let is_known = |ty: &Type| Type::from_oid(ty.0).is_some();
        if it.operands.iter().all(is_known)
            && functions::operator(it.name, left, right, false).is_ok()
        {
            let body = left.map_or(format!("{} $1", it.name), |_| format!("$1 {} $2", it.name));
            all.push((it.function, body));
        }
    }
    for it in TYPES.iter() {
        let [input, output, _, send, ..] = it.functions;
        if Type::from_oid(it.ty.0).is_some() {
            all.push((output, "format('%s', $1)".to_owned()));
        }
        if it.ty != Type::VOID
            && Type::from_oid(it.ty.0).is_some()
            && (it.ty.is_vector() || it.ty.element().is_none())
        {
            let cast = format!("$1::pg_catalog.\"{}\"", it.name);
            let with_modifier = format!(
                "CASE WHEN $3 < 0 THEN {cast} ELSE flotilla_fail('feature_not_supported', 'a type modifier is not supported here')::\"{}\" END",
                it.name
            );
            let has_modifier = reference::function(input).is_some_and(|it| it.parameters.len() > 1);
            all.push((input, if has_modifier { with_modifier } else { cast }));
            all.push((send, "flotilla_send($1)".to_owned()));
        }
    }
    all.retain(|(oid, _)| {
        reference::function(*oid).is_some_and(|it| functions::signatures(it.name).is_empty())
    });
    all
}

/// The type that stands for one of PostgreSQL's in a signature.
fn implemented(ty: Type) -> Option<Type> {
    match (ty.0, reference::data_type(ty).map_or("", |it| it.name)) {
        (71, _) => Some(Type::row_of(1247)),
        (75, _) => Some(Type::row_of(1249)),
        (_, "cstring" | "unknown" | "pg_lsn") => Some(Type::TEXT),
        (_, "xid") => Some(Type::OID),
        (_, "xid8") => Some(Type::INT8),
        (_, "any") => Some(Type(2283)),
        _ => polymorphism(ty).map(|_| ty).or(Type::from_oid(ty.0)),
    }
}

/// `None` if the function needs a type that does not exist here.
fn routine(function: &Function, source: Source) -> Option<Arc<Named>> {
    let parameter = |name: &str, mode, ty| Parameter {
        name: name.to_owned(),
        mode,
        ty: (ty, NO_MODIFIER),
        default: None,
    };
    let inputs = function
        .parameters
        .iter()
        .map(|ty| Some(parameter("", Mode::In, implemented(*ty)?)));
    let mut parameters: Vec<_> = inputs.collect::<Option<_>>()?;
    for (parameter, default) in parameters
        .iter_mut()
        .rev()
        .zip(source.defaults.split_whitespace().rev())
    {
        parameter.default = Some(Expression::parse(default, Vec::new()).ok()?);
    }
    if let Some((table, _)) = TABLES.iter().find(|it| it.0.name == source.columns) {
        parameters.extend(
            table
                .columns
                .iter()
                .map(|it| parameter(&it.name, Mode::Out, it.ty)),
        );
    }
    for (name, ty) in source
        .columns
        .split_whitespace()
        .filter_map(|it| it.split_once(':'))
    {
        parameters.push(parameter(name, Mode::Out, Type::by_name(ty, &[]).ok()?.0));
    }
    let routine = Routine {
        parameters,
        result: (implemented(function.result)?, NO_MODIFIER),
        returns_set: function.returns_set,
        is_strict: function.is_strict,
        volatility: match function.volatility {
            "i" => Volatility::Immutable,
            "s" => Volatility::Stable,
            _ => Volatility::Volatile,
        },
        ..Routine::new(Language::Return, format!("SELECT {};", source.body))
    };
    let definition = Definition::Routine(Arc::new(routine));
    Some(Arc::new(Named::new(
        function.oid,
        PG_CATALOG,
        function.name,
        definition,
    )))
}
