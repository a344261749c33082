//! Each built-in of PostgreSQL either has the same signature here, or is refused with 0A000.

use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Result, Type, code, functions, reference};

fn exists(ty: Type) -> bool {
    Type::from_oid(ty.0).is_some()
}

/// Returns the type of an argument for a parameter. A missing type gets a literal.
fn argument(parameter: Type) -> Type {
    match reference::data_type(parameter).map_or("", |ty| ty.name) {
        "anyarray" | "anycompatiblearray" => Type::INT4_ARRAY,
        "any" | "anyelement" | "anynonarray" | "anycompatible" => Type::INT4,
        "anyenum" => Type::enumeration(1),
        _ if exists(parameter) => parameter,
        _ => Type::UNKNOWN,
    }
}

fn result(name: &str, arguments: &[Type]) -> Result<Type> {
    if !name.contains(char::is_alphabetic) {
        let (right, left) = arguments.split_last().expect("an operator has an operand");
        Ok(functions::operator(name, left.first().copied(), *right, false)?.result)
    } else if functions::is_aggregate(name) {
        Ok(functions::aggregate(name, arguments)?.result)
    } else if functions::is_table_function(name) {
        Ok(
            match functions::table_function(name, arguments)?.columns[..] {
                [(_, only)] => only,
                _ => Type::RECORD,
            },
        )
    } else {
        Ok(functions::function(name, arguments)?.result)
    }
}

#[test]
fn every_signature_of_postgresql_has_its_result_type_or_is_unsupported() {
    let mut signatures = Vec::new();
    for function in reference::FUNCTIONS.iter() {
        let mut parameters = function.parameters.clone();
        if function.variadic != Type(0) {
            *parameters.last_mut().unwrap() = function.variadic;
        }
        for count in parameters.len() - function.defaults..=parameters.len() {
            signatures.push((function.name, parameters[..count].to_vec(), function.result));
        }
    }
    signatures.extend(
        reference::OPERATORS
            .iter()
            .map(|it| (it.name, it.operands.clone(), it.result)),
    );
    assert!(signatures.len() > 4000);
    let mut faults = Vec::new();
    for (name, parameters, expected) in signatures {
        let arguments: Vec<_> = parameters.into_iter().map(argument).collect();
        // A literal may select another signature, or none in particular.
        let has_literal = arguments.contains(&Type::UNKNOWN);
        match result(name, &arguments).map_err(|error| error.code) {
            Ok(ty) if ty == argument(expected) || !exists(expected) => {}
            Err(code::FEATURE_NOT_SUPPORTED) => {}
            found if has_literal && found != Err(code::UNDEFINED_FUNCTION) => {}
            found => faults.push(format!(
                "{name}{arguments:?}: {found:?} instead of {expected}"
            )),
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn call_that_postgresql_also_lacks_is_undefined() {
    for (name, arguments) in [
        ("pg_no_such_function", &[][..]),
        ("to_tsvector", &[Type::INT4]),
        ("row_to_json", &[Type::RECORD, Type::INT4]),
        ("lower", &[Type::INT4]),
        ("+", &[Type::INET, Type::INET]),
        ("@@", &[Type::INT4, Type::INT4]),
    ] {
        assert_eq!(
            result(name, arguments).unwrap_err().code,
            code::UNDEFINED_FUNCTION,
            "{name}"
        );
    }
}

#[test]
fn every_cast_of_postgresql_between_implemented_types_has_its_context() {
    let contexts = [
        ("i", Coercion::Implicit),
        ("a", Coercion::Assignment),
        ("e", Coercion::Explicit),
    ];
    for it in reference::CASTS
        .iter()
        .filter(|it| exists(it.from) && exists(it.to))
    {
        let weakest = contexts
            .iter()
            .find(|context| cast::find(it.from, it.to, context.1).is_some());
        assert_eq!(
            weakest.map(|context| context.0),
            Some(it.context),
            "{} to {}",
            it.from,
            it.to
        );
    }
}

#[test]
fn every_type_of_postgresql_has_its_oid_or_is_unsupported() {
    for it in reference::TYPES.iter() {
        match Type::by_name(it.name, &[]) {
            Ok((ty, _)) => assert_eq!((ty, &*ty.to_string()), (it.ty, it.sql_name)),
            Err(error) => assert_eq!(error.code, code::FEATURE_NOT_SUPPORTED, "{}", it.name),
        }
    }
}
