//! Arrays of several dimensions. This module is internal: any release may change it.
//!
//! Such an array is a [`Value::Array`] of all its elements, in the order of their subscripts, followed by one value that holds the length of
//! each dimension. [`Value::as_array`] leaves that value out, so whatever ignores dimensions in PostgreSQL ignores them here.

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

/// Whether a value is an array of several dimensions.
#[inline]
pub fn is_nested(value: &Value) -> bool {
    matches!(value, Value::Array(all) if !split(all).1.is_empty())
}

/// The length of each dimension. Null and an empty array have none.
pub fn lengths(array: &Value) -> Vec<usize> {
    let Value::Array(all) = array else {
        return Vec::new();
    };
    match split(all) {
        (_, [Value::Array(lengths)]) => lengths
            .iter()
            .filter_map(Value::as_int)
            .map(|it| it as usize)
            .collect(),
        (elements, _) => Vec::from_iter((!elements.is_empty()).then_some(elements.len())),
    }
}

/// The number of elements of an array with these lengths, unless it overflows.
pub(crate) fn count(lengths: &[usize]) -> Option<usize> {
    lengths
        .iter()
        .try_fold(usize::from(!lengths.is_empty()), |all, it| {
            all.checked_mul(*it)
        })
}

/// Builds an array. The product of `lengths` must be the number of elements.
pub fn shaped(mut elements: Vec<Value>, lengths: &[usize]) -> Value {
    if lengths.len() > 1 && !elements.is_empty() {
        let lengths = lengths.iter().map(|it| Value::Int(*it as i64));
        elements.push(Value::Array(
            [Value::Time(MARK)].into_iter().chain(lengths).collect(),
        ));
    }
    Value::Array(elements.into())
}

/// Gives the elements of `flat` the dimensions of `model`, which has as many.
pub(crate) fn like(flat: Value, model: &Value) -> Value {
    match (flat.as_array(), is_nested(model)) {
        (Some(elements), true) => shaped(elements.to_vec(), &lengths(model)),
        _ => flat,
    }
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
    parts.map(|part| shaped(part.to_vec(), inner)).collect()
}

/// The arrays that the first dimension consists of; none for an array of one dimension.
pub fn rows(array: &Value) -> Option<Vec<Value>> {
    is_nested(array).then(|| parts(array, lengths(array).len() - 1))
}

/// Makes equal arrays the rows of one with a further dimension. `array_agg` and `ARRAY(query)` *accumulate*, and refuse null and empty rows.
pub fn stack(rows: &[Value], accumulates: bool) -> Result<Value> {
    let inner = rows.first().map(lengths).unwrap_or_default();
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
            (_, lengths) if lengths == inner => "",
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
    Ok(shaped(elements, &[&[rows.len()], &inner[..]].concat()))
}

/// The position among the elements that one subscript for each dimension selects.
pub fn position(array: &Value, subscripts: &[Value]) -> Option<usize> {
    let lengths = Some(lengths(array)).filter(|all| all.len() == subscripts.len())?;
    lengths
        .iter()
        .zip(subscripts)
        .try_fold(0, |outer, (length, subscript)| {
            let at = usize::try_from(subscript.as_int()? - 1).ok()?;
            (at < *length).then_some(outer * length + at)
        })
}

/// The rows from `low` to `high` of the first dimension, counted from 1.
pub fn slice(array: &Value, low: i64, high: i64) -> Value {
    let mut lengths = lengths(array);
    let Some((first, inner)) = lengths.split_first_mut() else {
        return array.clone();
    };
    let [start, end] = [low - 1, high].map(|at| usize::try_from(at).unwrap_or(0).min(*first));
    let width: usize = inner.iter().product();
    *first = end.saturating_sub(start);
    let kept = array
        .as_array()
        .and_then(|all| all.get(start * width..end * width));
    shaped(kept.unwrap_or_default().to_vec(), &lengths)
}

/// Appends the number of dimensions and their lengths, in a form that sorts as they do.
pub(crate) fn write_lengths(array: &Value, out: &mut Vec<u8>) {
    let lengths = lengths(array);
    out.push(lengths.len() as u8);
    out.extend(lengths.iter().flat_map(|it| (*it as u32).to_be_bytes()));
}

/// Takes what [`write_lengths`] wrote.
pub(crate) fn read_lengths(bytes: &mut &[u8]) -> Option<Vec<usize>> {
    let count = usize::from(*bytes.split_off_first()?);
    let words = bytes.split_off(..4 * count)?.chunks_exact(4);
    words
        .map(|word| Some(u32::from_be_bytes(word.try_into().ok()?) as usize))
        .collect()
}

/// As [`shaped`], for lengths that were stored; none if they do not fit the elements.
pub(crate) fn restored(elements: Vec<Value>, lengths: &[usize]) -> Option<Value> {
    (lengths.is_empty() || count(lengths) == Some(elements.len()))
        .then(|| shaped(elements, lengths))
}
