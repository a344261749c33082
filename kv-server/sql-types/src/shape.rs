//! Arrays with several dimensions or other lower bounds than 1. This module is internal: any release may change it.
//!
//! Such an array is a [`Value::Array`] of all its elements, in the order of their subscripts, followed by one value that holds the lengths of
//! its dimensions and then their lower bounds. [`Value::as_array`] leaves that value out, so whatever ignores dimensions in PostgreSQL ignores
//! them here.

use crate::{Error, Result, Value, budget, code};

/// As in PostgreSQL.
pub const DIMENSIONS_MAX: usize = 6;
/// Precedes the lengths. No SQL value is a negative time.
const MARK: i64 = -1;

/// The elements, and the value with the lengths if there is one.
#[inline]
pub fn split(all: &[Value]) -> (&[Value], &[Value]) {
    match all.last() {
        Some(Value::Array(last)) if matches!(last.first(), Some(Value::Time(MARK))) => {
            all.split_at(all.len() - 1)
        }
        _ => (all, &[]),
    }
}

/// Whether a value is an array that has such a last value.
#[inline]
pub fn is_nested(value: &Value) -> bool {
    matches!(value, Value::Array(all) if !split(all).1.is_empty())
}

/// The lengths, and then the lower bounds.
fn numbers(array: &Value) -> Vec<i64> {
    let Value::Array(all) = array else {
        return Vec::new();
    };
    match split(all) {
        (_, [Value::Array(numbers)]) => numbers.iter().filter_map(Value::as_int).collect(),
        ([], _) => Vec::new(),
        (elements, _) => vec![elements.len() as i64, 1],
    }
}

/// The first subscript and the length of the array with this content, unless it has several dimensions.
#[inline]
pub fn only_dimension(all: &[Value]) -> Option<(i64, usize)> {
    match split(all) {
        (elements, [Value::Array(numbers)]) => match &numbers[..] {
            [_, _, Value::Int(first)] => Some((*first, elements.len())),
            _ => None,
        },
        (elements, _) => Some((1, elements.len())),
    }
}

/// Appends to an array with at most one dimension. The caller checks that the last subscript fits.
pub fn extended(array: &Value, mut rest: Vec<Value>) -> Value {
    rest.splice(..0, array.as_array().unwrap_or_default().iter().cloned());
    let lengths = [rest.len()];
    marked(rest, &lengths, &lower_bounds(array))
}

/// The length of each dimension. Null and an empty array have none.
pub fn lengths(array: &Value) -> Vec<usize> {
    let all = numbers(array);
    all[..all.len() / 2].iter().map(|it| *it as usize).collect()
}

/// The first subscript of each dimension.
pub fn lower_bounds(array: &Value) -> Vec<i64> {
    let mut all = numbers(array);
    all.split_off(all.len() / 2)
}

/// The bounds as text, such as `[0:1][1:3]`. `shift` is added to each.
pub(crate) fn bounds_text(array: &Value, shift: i64) -> String {
    let bounds = |(length, lower): (usize, i64)| {
        format!("[{}:{}]", lower + shift, lower + shift + length as i64 - 1)
    };
    lengths(array)
        .into_iter()
        .zip(lower_bounds(array))
        .map(bounds)
        .collect()
}

/// The number of elements of an array with these lengths, unless it overflows.
pub(crate) fn count(lengths: &[usize]) -> Option<usize> {
    lengths
        .iter()
        .try_fold(usize::from(!lengths.is_empty()), |all, it| {
            all.checked_mul(*it)
        })
}

/// Builds an array whose subscripts start at 1. The product of `lengths` must be the number of elements.
pub fn shaped(elements: Vec<Value>, lengths: &[usize]) -> Value {
    marked(elements, lengths, &[])
}

/// The same with lower bounds. Missing ones are 1.
pub fn bounded(elements: Vec<Value>, lengths: &[usize], lower: &[i64]) -> Result<Value> {
    let is_valid = |(length, lower): (&usize, &i64)| {
        *lower >= i32::MIN.into() && lower + *length as i64 <= i32::MAX.into()
    };
    match lengths.iter().zip(lower).find(|it| !is_valid(*it)) {
        None => Ok(marked(elements, lengths, lower)),
        Some((_, lower)) => Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("array lower bound is too large: {lower}"),
        )),
    }
}

fn marked(mut elements: Vec<Value>, lengths: &[usize], lower: &[i64]) -> Value {
    if (lengths.len() > 1 || lower.iter().any(|it| *it != 1)) && !elements.is_empty() {
        let lower = lower
            .iter()
            .copied()
            .chain(std::iter::repeat(1))
            .take(lengths.len());
        let numbers = lengths
            .iter()
            .map(|it| *it as i64)
            .chain(lower)
            .map(Value::Int);
        elements.push(Value::Array(
            [Value::Time(MARK)].into_iter().chain(numbers).collect(),
        ));
    }
    Value::Array(elements.into())
}

/// Gives the elements of `flat` the dimensions of `model`. Their numbers of elements may differ only if that has one dimension.
pub(crate) fn like(flat: Value, model: &Value) -> Result<Value> {
    let Some(elements) = flat.as_array().filter(|_| is_nested(model)) else {
        return Ok(flat);
    };
    let mut lengths = lengths(model);
    if let [only] = &mut lengths[..] {
        *only = elements.len();
    }
    bounded(elements.to_vec(), &lengths, &lower_bounds(model))
}

pub(crate) fn check_dimensions(count: usize) -> Result<()> {
    if count <= DIMENSIONS_MAX {
        return Ok(());
    }
    let message = format!(
        "number of array dimensions ({count}) exceeds the maximum allowed ({DIMENSIONS_MAX})"
    );
    Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message))
}

/// The parts of an array that have its last `dimensions` dimensions, which must be at least one.
pub fn parts(array: &Value, dimensions: usize) -> Vec<Value> {
    let all = lengths(array);
    let inner = &all[all.len().saturating_sub(dimensions)..];
    let parts = array
        .as_array()
        .unwrap_or_default()
        .chunks(inner.iter().product());
    let lower = lower_bounds(array).split_off(all.len() - inner.len());
    parts
        .map(|part| marked(part.to_vec(), inner, &lower))
        .collect()
}

/// The arrays that the first dimension consists of; none for an array of one dimension.
pub fn rows(array: &Value) -> Option<Vec<Value>> {
    let dimensions = lengths(array).len();
    (dimensions > 1).then(|| parts(array, dimensions - 1))
}

/// Makes equal arrays the rows of one with a further dimension. `array_agg` and `ARRAY(query)` *accumulate*, and refuse null and empty rows.
pub fn stack(rows: &[Value], accumulates: bool) -> Result<Value> {
    let inner = rows.first().map(lengths).unwrap_or_default();
    let lower = rows.first().map(lower_bounds).unwrap_or_default();
    check_dimensions(inner.len() + 1)?;
    let mut elements = Vec::new();
    for row in rows {
        let problem = match (accumulates, lengths(row)) {
            (true, _) if row.is_null() => {
                return Err(Error::new(
                    code::NULL_VALUE_NOT_ALLOWED,
                    "cannot accumulate null arrays",
                ));
            }
            (true, _) if inner.is_empty() => "cannot accumulate empty arrays",
            (_, lengths) if lengths == inner && lower_bounds(row) == lower => "",
            (true, _) => "cannot accumulate arrays of different dimensionality",
            (false, _) => {
                "multidimensional arrays must have array expressions with matching dimensions"
            }
        };
        if !problem.is_empty() {
            return Err(Error::new(code::ARRAY_SUBSCRIPT_ERROR, problem));
        }
        let more = row.as_array().unwrap_or_default();
        budget::spend(size_of_val(more))?;
        budget::reserve(3 * size_of::<Value>() * (elements.len() + more.len()))?;
        elements.extend_from_slice(more);
    }
    Ok(marked(
        elements,
        &[&[rows.len()], &inner[..]].concat(),
        &[&[1], &lower[..]].concat(),
    ))
}

/// The position among the elements that one subscript for each dimension selects.
pub fn position(array: &Value, subscripts: &[Value]) -> Option<usize> {
    let lengths = Some(lengths(array)).filter(|all| all.len() == subscripts.len())?;
    lengths
        .iter()
        .zip(subscripts.iter().zip(lower_bounds(array)))
        .try_fold(0, |outer, (length, (subscript, lower))| {
            let at = usize::try_from(subscript.as_int()? - lower).ok()?;
            (at < *length).then_some(outer * length + at)
        })
}

/// The part between the subscripts of each pair, for the first dimensions. Its subscripts start at 1.
pub fn slice(array: &Value, bounds: &[[i64; 2]]) -> Value {
    let (mut lengths, lower) = (lengths(array), lower_bounds(array));
    let mut parts = vec![array.as_array().unwrap_or_default()];
    if bounds.len() > lengths.len() {
        parts.clear();
    }
    for ((length, lower), [low, high]) in lengths.iter_mut().zip(lower).zip(bounds) {
        let [start, end] =
            [low - lower, high - lower + 1].map(|at| at.clamp(0, *length as i64) as usize);
        let rows = parts
            .iter()
            .flat_map(|part| part.chunks(part.len() / *length).take(end).skip(start));
        (parts, *length) = (rows.collect(), end.saturating_sub(start));
    }
    shaped(parts.concat(), &lengths)
}

/// Orders arrays by their number of dimensions, then by the lengths, and then by the lower bounds.
pub(crate) fn compare_dimensions(a: &Value, b: &Value) -> std::cmp::Ordering {
    let [a, b] = [a, b].map(numbers);
    a.len().cmp(&b.len()).then_with(|| a.cmp(&b))
}

/// Appends the number of dimensions, their lengths and their lower bounds, in a form that sorts as they do.
pub(crate) fn write_dimensions(array: &Value, out: &mut Vec<u8>) {
    let numbers = numbers(array);
    out.push((numbers.len() / 2) as u8);
    out.extend(
        numbers
            .iter()
            .flat_map(|it| (*it as i32 ^ i32::MIN).to_be_bytes()),
    );
}

/// Takes what [`write_dimensions`] wrote.
pub(crate) fn read_dimensions(next: &mut dyn FnMut() -> Option<u8>) -> Option<Vec<i64>> {
    let count = 2 * usize::from(next()?);
    let number =
        |_| Some((i32::from_be_bytes([next()?, next()?, next()?, next()?]) ^ i32::MIN).into());
    (0..count).map(number).collect()
}

/// An array with dimensions that were stored; none if they do not fit the elements.
pub(crate) fn restored(elements: Vec<Value>, dimensions: &[i64]) -> Option<Value> {
    let (lengths, lower) = dimensions.split_at(dimensions.len() / 2);
    let lengths: Vec<_> = lengths
        .iter()
        .map(|it| usize::try_from(*it).ok())
        .collect::<Option<_>>()?;
    (lengths.is_empty() || count(&lengths) == Some(elements.len()))
        .then(|| marked(elements, &lengths, lower))
}
