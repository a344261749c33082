//! The error for a call that no implemented signature fits: 0A000 if PostgreSQL would accept it.

use super::resolve::{self, Failure};
use crate::{Category, Error, Result, Type, reference};

/// Functions that `pg_proc` does not list: special syntax, and those of pgcrypto and uuid-ossp.
const UNLISTED: &str = "grouping xmlconcat xmlelement xmlforest xmlparse xmlpi xmlroot xmlserialize \
    armor dearmor decrypt decrypt_iv encrypt encrypt_iv uuid_generate_v1 uuid_generate_v1mc";

/// Returns the index of the list of parameters that a call of the function `name` means. Fails with
/// 0A000 if only PostgreSQL has such a list, with 42883 if none fits, and with 42725 if none is best.
pub fn choose(name: &str, candidates: &[&[Type]], arguments: &[Type]) -> Result<usize> {
    resolve::best(candidates, arguments, false)
        .map_err(|failure| function_error(failure, name, arguments))
}

pub(super) fn function_error(failure: Failure, name: &str, arguments: &[Type]) -> Error {
    let mut candidates = Vec::new();
    for function in reference::functions_named(name) {
        let (mut parameters, count) = (function.parameters.clone(), arguments.len());
        if function.variadic != Type(0) && count >= parameters.len() {
            parameters.pop();
            parameters.resize(count, function.variadic);
        } else if count + function.defaults >= parameters.len() {
            parameters.truncate(count);
        }
        candidates.push(parameters);
    }
    let is_cast = matches!(arguments, [from] if matches!(from.category(), Category::String | Category::Unknown))
        && reference::has_type(name);
    if is_cast
        || UNLISTED.split(' ').any(|unlisted| unlisted == name)
        || name.starts_with("pgp_")
        || resolves(&failure, candidates, arguments, false)
    {
        let types: Vec<String> = arguments.iter().map(Type::to_string).collect();
        return Error::unsupported(format_args!("function {name}({})", types.join(", ")));
    }
    resolve::function_error(failure, name, arguments)
}

pub(super) fn operator_error(
    failure: Failure,
    name: &str,
    arguments: &[Type],
    call: &str,
) -> Error {
    let operators = reference::OPERATORS
        .iter()
        .filter(|operator| operator.name == name);
    let candidates = operators
        .map(|operator| operator.operands.clone())
        .collect();
    if resolves(&failure, candidates, arguments, true) {
        return Error::unsupported(format_args!("operator {call}"));
    }
    resolve::operator_error(failure, call)
}

/// Returns whether PostgreSQL's signatures avoid the failure of the implemented ones.
fn resolves(
    failure: &Failure,
    mut candidates: Vec<Vec<Type>>,
    arguments: &[Type],
    is_operator: bool,
) -> bool {
    // `cast::find` does not know the casts to missing types, such as that from `time` to `timetz`.
    for parameters in &mut candidates {
        for (parameter, &argument) in parameters.iter_mut().zip(arguments) {
            let is_cast = |cast: &reference::Cast| {
                (cast.from, cast.to, cast.context) == (argument, *parameter, "i")
            };
            if matches!(failure, Failure::NoMatch) && reference::CASTS.iter().any(is_cast) {
                *parameter = argument;
            }
        }
    }
    let candidates: Vec<&[Type]> = candidates.iter().map(Vec::as_slice).collect();
    matches!(
        (failure, resolve::best(&candidates, arguments, is_operator)),
        (_, Ok(_)) | (Failure::NoMatch, Err(Failure::Ambiguous))
    )
}
