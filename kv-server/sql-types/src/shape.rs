//! Arrays: their elements, and the lengths and lower bounds of their dimensions.

use std::ops::Deref;
use std::sync::Arc;

use crate::{Error, Result, Value, budget, code};

/// As in PostgreSQL.
pub const DIMENSIONS_MAX: usize = 6;

/// An SQL array. It dereferences to the elements of all its dimensions, in the order of their subscripts. A clone copies no content.
#[derive(Clone, Debug, PartialEq)]
pub struct Array {
    elements: Arc<[Value]>,
    /// `None` exactly if the array is empty, or has one dimension that starts at 1.
    dimensions: Option<Arc<Dimensions>>,
}

#[derive(Debug, PartialEq)]
struct Dimensions {
    lengths: Vec<usize>,
    lower_bounds: Vec<i64>,
}

impl Array {
    /// Whether it has several dimensions, or another lower bound than 1.
    #[inline]
    pub fn is_shaped(&self) -> bool {
        self.dimensions.is_some()
    }

    /// The first subscript, unless it has several dimensions.
    #[inline]
    pub fn first_subscript(&self) -> Option<i64> {
        match self.dimensions.as_deref() {
            None => Some(1),
            Some(Dimensions { lower_bounds, .. }) => {
                (lower_bounds.len() == 1).then(|| lower_bounds[0])
            }
        }
    }

    /// The elements. It first copies them if another value shares them.
    pub fn make_mut(&mut self) -> &mut [Value] {
        Arc::make_mut(&mut self.elements)
    }

    /// An array with the same dimensions, and as many other elements.
    pub fn with_elements(&self, elements: Arc<[Value]>) -> Self {
        assert_eq!(elements.len(), self.len(), "the dimensions must fit");
        Self {
            elements,
            dimensions: self.dimensions.clone(),
        }
    }

    pub(crate) fn is_sole_owner(&self) -> bool {
        Arc::strong_count(&self.elements) == 1
    }

    /// The bytes of memory that its dimensions take.
    pub(crate) fn dimensions_size(&self) -> usize {
        self.dimensions.as_deref().map_or(0, |it| {
            size_of::<Dimensions>() + size_of_val(&*it.lengths) + size_of_val(&*it.lower_bounds)
        })
    }

    /// An upper estimate of the bytes that bounds and inner braces add to its text.
    pub(crate) fn dimensions_text_size(&self) -> usize {
        const BOUNDS_BYTES: usize = "[-2147483648:-2147483648]=".len();
        self.dimensions.as_deref().map_or(0, |it| {
            it.lengths.len() * BOUNDS_BYTES + 2 * (it.lengths.len() - 1) * self.len()
        })
    }
}

impl Deref for Array {
    type Target = [Value];

    #[inline]
    fn deref(&self) -> &[Value] {
        &self.elements
    }
}

/// An array of one dimension that starts at 1.
impl<T: Into<Arc<[Value]>>> From<T> for Array {
    fn from(elements: T) -> Self {
        Self {
            elements: elements.into(),
            dimensions: None,
        }
    }
}

impl FromIterator<Value> for Array {
    fn from_iter<I: IntoIterator<Item = Value>>(elements: I) -> Self {
        Arc::<[Value]>::from_iter(elements).into()
    }
}

/// Whether a value is an array that [is shaped](Array::is_shaped).
#[inline]
pub fn is_shaped(value: &Value) -> bool {
    matches!(value, Value::Array(array) if array.is_shaped())
}

/// The lengths, and then the lower bounds.
fn numbers(array: &Value) -> Vec<i64> {
    let lengths = lengths(array).into_iter().map(|it| it as i64);
    lengths.chain(lower_bounds(array)).collect()
}

/// Appends to an array with at most one dimension. The caller checks that the last subscript fits.
pub fn extended(array: &Value, mut rest: Vec<Value>) -> Value {
    rest.splice(..0, array.as_array().unwrap_or_default().iter().cloned());
    let lengths = [rest.len()];
    build(rest, &lengths, &lower_bounds(array))
}

/// The length of each dimension. Null and an empty array have none.
pub fn lengths(array: &Value) -> Vec<usize> {
    match array {
        Value::Array(Array {
            dimensions: Some(it),
            ..
        }) => it.lengths.clone(),
        Value::Array(array) if !array.is_empty() => vec![array.len()],
        _ => Vec::new(),
    }
}

/// The first subscript of each dimension.
pub fn lower_bounds(array: &Value) -> Vec<i64> {
    match array {
        Value::Array(Array {
            dimensions: Some(it),
            ..
        }) => it.lower_bounds.clone(),
        Value::Array(array) if !array.is_empty() => vec![1],
        _ => Vec::new(),
    }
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
pub(crate) fn shaped(elements: Vec<Value>, lengths: &[usize]) -> Value {
    build(elements, lengths, &[])
}

/// The same with lower bounds. Missing ones are 1.
pub fn bounded(elements: Vec<Value>, lengths: &[usize], lower: &[i64]) -> Result<Value> {
    let is_valid = |(length, lower): (&usize, &i64)| {
        *lower >= i32::MIN.into() && lower + *length as i64 <= i32::MAX.into()
    };
    match lengths.iter().zip(lower).find(|it| !is_valid(*it)) {
        None => Ok(build(elements, lengths, lower)),
        Some((_, lower)) => Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("array lower bound is too large: {lower}"),
        )),
    }
}

fn build(elements: Vec<Value>, lengths: &[usize], lower: &[i64]) -> Value {
    let is_shaped = (lengths.len() > 1 || lower.iter().any(|it| *it != 1)) && !elements.is_empty();
    let dimensions = is_shaped.then(|| {
        let mut lower_bounds = lower.to_vec();
        lower_bounds.resize(lengths.len(), 1);
        Arc::new(Dimensions {
            lengths: lengths.to_vec(),
            lower_bounds,
        })
    });
    Value::Array(Array {
        elements: elements.into(),
        dimensions,
    })
}

/// Gives the elements of `flat` the dimensions of `model`. Their numbers of elements may differ only if that has one dimension.
pub(crate) fn like(flat: Value, model: &Value) -> Result<Value> {
    let Some(elements) = flat.as_array().filter(|_| is_shaped(model)) else {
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
        .map(|part| build(part.to_vec(), inner, &lower))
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
    Ok(build(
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
pub fn write_dimensions(array: &Value, out: &mut Vec<u8>) {
    let numbers = numbers(array);
    out.push((numbers.len() / 2) as u8);
    out.extend(
        numbers
            .iter()
            .flat_map(|it| (*it as i32 ^ i32::MIN).to_be_bytes()),
    );
}

/// Takes what [`write_dimensions`] wrote.
pub fn read_dimensions(next: &mut dyn FnMut() -> Option<u8>) -> Option<Vec<i64>> {
    let count = 2 * usize::from(next()?);
    let number =
        |_| Some((i32::from_be_bytes([next()?, next()?, next()?, next()?]) ^ i32::MIN).into());
    (0..count).map(number).collect()
}

/// An array with dimensions that were stored; none if they do not fit the elements.
pub fn restored(elements: Vec<Value>, dimensions: &[i64]) -> Option<Value> {
    let (lengths, lower) = dimensions.split_at(dimensions.len() / 2);
    let lengths: Vec<_> = lengths
        .iter()
        .map(|it| usize::try_from(*it).ok())
        .collect::<Option<_>>()?;
    (lengths.is_empty() || count(&lengths) == Some(elements.len()))
        .then(|| build(elements, &lengths, lower))
}
