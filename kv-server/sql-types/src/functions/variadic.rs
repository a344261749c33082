//! Calls that pass their last arguments as one array, after the word `VARIADIC`.

use super::call::Call;
use super::{Function, function};
use crate::{Error, Result, Type, Value, budget, code};

/// The names of these forms, by the number of arguments before the array. They differ from the names of the plain forms, because
/// `concat(a)` and `concat(VARIADIC a)` are different expressions.
const NAMES: [&str; 2] = [
    "concat* num_nulls* num_nonnulls* json_build_array* jsonb_build_array* json_build_object* jsonb_build_object*",
    "concat_ws* format* json_extract_path* jsonb_extract_path* json_extract_path_text* jsonb_extract_path_text*",
];

/// The form of a variadic function whose last argument is an array.
pub fn variadic(name: &str, arguments: &[Type]) -> Result<Function> {
    let unsupported = || Error::unsupported(format_args!("VARIADIC in this call of {name}"));
    let (array, fixed) = arguments.split_last().ok_or_else(unsupported)?;
    let mut names = NAMES.get(fixed.len()).ok_or_else(unsupported)?.split(' ');
    let own_name = names
        .find(|it| it.trim_end_matches('*') == name)
        .ok_or_else(unsupported)?;
    let literal = (*array == Type::UNKNOWN && name.contains("path")).then_some(Type::TEXT);
    let element = array.element().or(literal).ok_or_else(|| {
        Error::new(
            code::DATATYPE_MISMATCH,
            "VARIADIC argument must be an array",
        )
    })?;
    let mut plain = function(name, &[fixed, &[element]].concat())?;
    let last = &mut plain.arguments[fixed.len()];
    *last = last.array().ok_or_else(unsupported)?;
    Ok(Function {
        name: own_name,
        body: spread,
        ..plain
    })
}

fn spread(c: &Call<'_>) -> Result<Value> {
    let (name, last) = (c.name.trim_end_matches('*'), c.values.len() - 1);
    let elements = c.values[last]
        .as_array()
        .or((name == "format").then_some(&[]));
    let (Some(elements), Some(element)) = (elements, c.types[last].element()) else {
        return Ok(Value::Null);
    };
    budget::allocate(size_of_val(elements))?;
    let mut plain = function(name, &[&c.types[..last], &[element]].concat())?;
    plain.arguments.resize(last + elements.len(), element);
    plain.call(&[&c.values[..last], elements].concat(), c.context)
}
