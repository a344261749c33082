//! Operators and functions of arrays.

use super::call::{Builtin, Call, append, array, count, scalar, text};
use crate::text::printed;
use crate::{Error, Result, Type, Value, budget, code, compare, shape};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "|| array_cat(anycompatiblearray, anycompatiblearray) anycompatiblearray",
        |c| {
            if c.values.iter().all(Value::is_null) {
                return Ok(Value::Null);
            }
            concatenate(c)
        },
    )
    .with_nulls(),
    scalar(
        "|| array_append(anycompatiblearray, anycompatible) anycompatiblearray",
        |c| {
            shape::like(
                array(&mut flat(c, 0, APPEND)?.iter().chain(&c.values[1..]).cloned())?,
                &c.values[0],
            )
        },
    )
    .with_nulls(),
    scalar(
        "|| array_prepend(anycompatible, anycompatiblearray) anycompatiblearray",
        |c| {
            shape::like(
                array(&mut c.values[..1].iter().chain(flat(c, 1, APPEND)?).cloned())?,
                &c.values[1],
            )
        },
    )
    .with_nulls(),
    scalar("@>(anyarray, anyarray) bool", |c| {
        Ok(Value::Bool(shared(c, 1)? == c.array(1)?.len()))
    }),
    scalar("<@(anyarray, anyarray) bool", |c| {
        Ok(Value::Bool(shared(c, 0)? == c.array(0)?.len()))
    }),
    scalar("&&(anyarray, anyarray) bool", |c| {
        Ok(Value::Bool(shared(c, 0)? > 0))
    }),
    scalar("cardinality(anyarray) int4", |c| count(c.array(0)?.len())),
    scalar("array_length(anyarray, int4) int4", |c| {
        dimension(c, &count)
    }),
    scalar("array_upper(anyarray, int4) int4", |c| {
        dimension(c, &|length| {
            Ok(Value::Int(c.first_index(c.int(1)?) + length as i64 - 1))
        })
    }),
    scalar("array_lower(anyarray, int4) int4", |c| {
        dimension(c, &|_| Ok(Value::Int(c.first_index(c.int(1)?))))
    }),
    scalar("array_ndims(anyarray) int4", |c| {
        dimension(c, &|_| count(shape::lengths(&c.values[0]).len()))
    }),
    scalar("array_dims(anyarray) text", |c| {
        let shift = -i64::from(c.types[0].is_vector());
        dimension(c, &|_| text(&shape::bounds_text(&c.values[0], shift)))
    }),
    scalar(
        "array_fill(anyelement, _int4) anyarray; array_fill(anyelement, _int4, _int4) anyarray",
        fill,
    )
    .with_nulls(),
    scalar(
        "array_position(anycompatiblearray, anycompatible) int4; \
         array_position(anycompatiblearray, anycompatible, int4) int4",
        |c| {
            let all = flat(c, 0, SEARCH)?;
            if all.is_empty() || (c.values[1].is_null() && !all.contains(&Value::Null)) {
                return Ok(Value::Null);
            }
            let start = c.int_or(2, i64::MIN).map_err(|_| {
                Error::new(
                    code::NULL_VALUE_NOT_ALLOWED,
                    "initial position must not be null",
                )
            })?;
            Ok(positions(c)?
                .find(|&at| at >= start)
                .map_or(Value::Null, Value::Int))
        },
    )
    .with_nulls(),
    scalar(
        "array_positions(anycompatiblearray, anycompatible) _int4",
        |c| unless_null(c, &mut positions(c)?.map(Value::Int)),
    )
    .with_nulls(),
    scalar(
        "array_remove(anycompatiblearray, anycompatible) anycompatiblearray; \
         array_replace(anycompatiblearray, anycompatible, anycompatible) anycompatiblearray",
        |c| {
            let ty = comparable(c)?;
            let replace = |element| match compare(ty, element, &c.values[1]).is_eq() {
                true => c.values.get(2),
                false => Some(element),
            };
            let all = if c.values.len() > 2 {
                elements(c, 0)
            } else {
                flat(c, 0, REMOVE)?
            };
            let replaced = unless_null(c, &mut all.iter().filter_map(replace).cloned())?;
            shape::like(replaced, &c.values[0])
        },
    )
    .with_nulls(),
    scalar("trim_array(anyarray, int4) anyarray", |c| {
        let (length, trimmed) = (
            shape::lengths(&c.values[0])
                .first()
                .map_or(0, |it| *it as i64),
            c.int(1)?,
        );
        if !(0..=length).contains(&trimmed) {
            let message = format!("number of elements to trim must be between 0 and {length}");
            return Err(Error::new(code::ARRAY_SUBSCRIPT_ERROR, message));
        }
        let lower = shape::lower_bounds(&c.values[0])
            .first()
            .copied()
            .unwrap_or(1);
        Ok(shape::slice(
            &c.values[0],
            &[[lower, lower + length - trimmed - 1]],
        ))
    }),
    scalar("array_to_string(anyarray, text) text", join).stable(),
    scalar("array_to_string(anyarray, text, text) text", join)
        .with_nulls()
        .stable(),
];

/// Returns the elements of an argument. Null has none.
fn elements<'a>(c: &Call<'a>, at: usize) -> &'a [Value] {
    c.values[at].as_array().unwrap_or_default()
}

fn unless_null(c: &Call<'_>, elements: &mut dyn Iterator<Item = Value>) -> Result<Value> {
    if c.values[0].is_null() {
        Ok(Value::Null)
    } else {
        array(elements)
    }
}

fn comparable(c: &Call<'_>) -> Result<Type> {
    let ty = c.element_type(0)?;
    if ty.is_ordered() {
        return Ok(ty);
    }
    let message = format!("could not identify an equality operator for type {ty}");
    Err(Error::new(code::UNDEFINED_FUNCTION, message))
}

/// Counts the elements of the argument `at` that the other argument has too. Null equals nothing.
fn shared(c: &Call<'_>, at: usize) -> Result<usize> {
    let ty = c.element_type(0)?;
    let mut others: Vec<&Value> = c
        .array(1 - at)?
        .iter()
        .filter(|other| !other.is_null())
        .collect();
    budget::sort_by(&mut others, &|a, b| compare(ty, a, b))?;
    let is_shared = |element: &&Value| {
        others
            .binary_search_by(|other| compare(ty, other, element))
            .is_ok()
    };
    Ok(c.array(at)?
        .iter()
        .take_while(|element| element.spend().is_ok())
        .filter(is_shared)
        .count())
}

/// Describes a dimension by its length. An empty array has no dimension.
fn dimension(c: &Call<'_>, describe: &dyn Fn(usize) -> Result<Value>) -> Result<Value> {
    length(c)?.map_or(Ok(Value::Null), describe)
}

/// The length of the dimension that the second argument names, or else of the first.
pub(super) fn length(c: &Call<'_>) -> Result<Option<usize>> {
    let at = usize::try_from(c.int_or(1, 1)? - 1).ok();
    Ok(at.and_then(|at| shape::lengths(&c.values[0]).get(at).copied()))
}

/// The code and the message for an array of several dimensions.
type Refusal = (&'static str, &'static str);
const APPEND: Refusal = (
    code::DATA_EXCEPTION,
    "argument must be empty or one-dimensional array",
);
const SEARCH: Refusal = (
    code::FEATURE_NOT_SUPPORTED,
    "searching for elements in multidimensional arrays is not supported",
);
const REMOVE: Refusal = (
    code::FEATURE_NOT_SUPPORTED,
    "removing elements from multidimensional arrays is not supported",
);

fn flat<'a>(c: &Call<'a>, at: usize, (code, message): Refusal) -> Result<&'a [Value]> {
    match shape::is_shaped(&c.values[at]) && shape::lengths(&c.values[at]).len() > 1 {
        true => Err(Error::new(code, message)),
        false => Ok(elements(c, at)),
    }
}

/// An array with one dimension less than the other becomes a row of it.
fn concatenate(c: &Call<'_>) -> Result<Value> {
    let joined = array(&mut elements(c, 0).iter().chain(elements(c, 1)).cloned())?;
    if !c.values.iter().any(shape::is_shaped) {
        return Ok(joined);
    }
    // The first of those with the most dimensions gives the lower bounds.
    let mut both = [1, 0].map(|at| (shape::lengths(&c.values[at]), at));
    both.sort_by_key(|it| it.0.len());
    let [(fewer, _), (mut lengths, model)] = both;
    let lower = shape::lower_bounds(&c.values[model]);
    let other = shape::lower_bounds(&c.values[1 - model]);
    let has_same_rows = other.ends_with(&lower[1..]);
    lengths[0] += match &fewer[..] {
        [] => 0,
        row if *row == lengths[1..] && has_same_rows => 1,
        [count, row @ ..] if *row == lengths[1..] && has_same_rows => *count,
        _ => {
            return Err(Error::new(
                code::ARRAY_SUBSCRIPT_ERROR,
                "cannot concatenate incompatible arrays",
            ));
        }
    };
    shape::bounded(
        joined.as_array().unwrap_or_default().to_vec(),
        &lengths,
        &lower,
    )
}

fn fill(c: &Call<'_>) -> Result<Value> {
    const WRONG: Refusal = (
        code::ARRAY_SUBSCRIPT_ERROR,
        "wrong number of array subscripts",
    );
    let numbers = |at: usize| {
        let all = flat(c, at, WRONG)?
            .iter()
            .map(Value::as_int)
            .collect::<Option<Vec<_>>>();
        all.filter(|_| !c.values[at].is_null()).ok_or_else(|| {
            Error::new(
                code::NULL_VALUE_NOT_ALLOWED,
                "dimension values cannot be null",
            )
        })
    };
    let (given, lower) = (numbers(1)?, if c.has(2) { numbers(2)? } else { Vec::new() });
    if c.has(2) && lower.len() != given.len() {
        return Err(Error::new(WRONG.0, WRONG.1));
    }
    shape::check_dimensions(given.len())?;
    let lengths: Vec<_> = given
        .iter()
        .map(|it| usize::try_from(*it).unwrap_or(usize::MAX))
        .collect();
    let count = shape::count(&lengths).unwrap_or(usize::MAX);
    let all = array(&mut std::iter::repeat_n(c.values[0].clone(), count))?;
    shape::bounded(
        all.as_array().unwrap_or_default().to_vec(),
        &lengths,
        &lower,
    )
}

fn positions<'a>(c: &Call<'a>) -> Result<impl Iterator<Item = i64> + 'a> {
    let (ty, wanted) = (comparable(c)?, &c.values[1]);
    let numbered = (c.first_index(1)..).zip(flat(c, 0, SEARCH)?);
    Ok(numbered
        .filter(move |pair| compare(ty, pair.1, wanted).is_eq())
        .map(|pair| pair.0))
}

fn join(c: &Call<'_>) -> Result<Value> {
    let (Some(all), Some(separator)) = (c.values[0].as_array(), c.values[1].as_str()) else {
        return Ok(Value::Null);
    };
    let (ty, null) = (c.element_type(0)?, c.values.get(2).and_then(Value::as_str));
    let parts = all.iter().filter_map(|element| match element {
        Value::Null => null.map(str::to_owned).map(Ok),
        _ => Some(printed(ty, element, c.context)),
    });
    let mut out = String::new();
    for (at, part) in parts.enumerate() {
        append(&mut out, if at == 0 { "" } else { separator })?;
        append(&mut out, &part?)?;
    }
    text(&out)
}
