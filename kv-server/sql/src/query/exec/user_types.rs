//! Evaluates the operations on domains and composite values.

use flotilla_sql_types::composite::record;
use flotilla_sql_types::shape;
use flotilla_sql_types::{Context, Error, Result, Type, Value, budget, code};

use super::eval::check_parts;
use crate::query::plan::{PathStep, TypeOp};

/// The highest subscript to which an assignment extends an array.
const SUBSCRIPT_MAX: i64 = 1 << 22;

impl TypeOp {
    pub(super) fn apply(&self, values: &[Value], types: &Context) -> Result<Value> {
        match self {
            Self::Assert(error) if values[0] == Value::Bool(false) => return Err(error.clone()),
            Self::Assert(_) => {}
            Self::Check(check) => drop(check.eval_pure(values, types)?),
            Self::CheckElements(check) => {
                for element in values[0].as_array().unwrap_or_default().chunks(1) {
                    budget::spend(budget::STEP)?;
                    check.eval_pure(element, types)?;
                }
            }
            Self::Replace(path) => {
                check_parts(&values[1..])?;
                return replace_part(&values[0], path, &values[1], &values[2..]);
            }
            Self::Reshape { outer, .. } => return Ok(self.reshape(*outer, &values[0])),
        }
        Ok(values[0].clone())
    }

    fn reshape(&self, ty: Type, value: &Value) -> Value {
        match (self, value, ty.element()) {
            (
                Self::Reshape {
                    changed,
                    shape,
                    sources,
                    ..
                },
                Value::Record(old),
                _,
            ) if ty == *changed => {
                let values = sources.iter().map(|at| {
                    at.and_then(|at| old.values.get(at).cloned())
                        .unwrap_or_default()
                });
                record(shape.clone(), values.collect())
            }
            (_, Value::Record(old), _) => {
                let values = old
                    .shape
                    .iter()
                    .zip(&old.values)
                    .map(|(field, value)| self.reshape(field.1, value));
                record(old.shape.clone(), values.collect())
            }
            (_, Value::Array(all), Some(element)) => {
                let elements = all.iter().map(|it| self.reshape(element, it));
                Value::Array(all.with_elements(elements.collect()))
            }
            _ => value.clone(),
        }
    }
}

pub(crate) fn replace_part(
    whole: &Value,
    path: &[PathStep],
    new: &Value,
    subscripts: &[Value],
) -> Result<Value> {
    match path {
        [] => Ok(new.clone()),
        [PathStep::Field(shape, at), rest @ ..] => {
            let mut values = match whole {
                Value::Record(old) => old.values.clone(),
                _ => Vec::new(),
            };
            values.resize(shape.len(), Value::Null);
            values[*at] = replace_part(&values[*at], rest, new, subscripts)?;
            Ok(record(shape.clone(), values))
        }
        [PathStep::Element, ..] => {
            let count = path
                .iter()
                .take_while(|it| **it == PathStep::Element)
                .count();
            let (own, later) = subscripts.split_at(count);
            let numbers = own.iter().map(Value::as_int).collect::<Option<Vec<_>>>();
            let numbers = numbers.ok_or_else(|| {
                Error::new(
                    code::NULL_VALUE_NOT_ALLOWED,
                    "array subscript in assignment must not be null",
                )
            })?;
            let (mut lengths, mut lower) = (shape::lengths(whole), shape::lower_bounds(whole));
            let old = whole.as_array().unwrap_or_default();
            let refuse = |message| Err(Error::new(code::ARRAY_SUBSCRIPT_ERROR, message));
            // The position of the element, and the nulls before the old ones.
            let (at, added) = match (shape::position(whole, own), &mut lengths[..]) {
                (Some(at), _) => (at, 0),
                (_, []) if count <= shape::DIMENSIONS_MAX => {
                    (lengths, lower) = (vec![1; count], numbers);
                    (0, 0)
                }
                (_, [length]) if count == 1 => {
                    let added = (lower[0] - numbers[0]).max(0) as usize;
                    lower[0] = lower[0].min(numbers[0]);
                    let at = (numbers[0] - lower[0]) as usize;
                    *length = (*length + added).max(at + 1);
                    (at, added)
                }
                (_, all) if all.len() == count => return refuse("array subscript out of range"),
                _ => return refuse("wrong number of array subscripts"),
            };
            let length: usize = lengths.iter().product();
            if length > SUBSCRIPT_MAX as usize {
                let message = format!("array size exceeds the maximum allowed ({SUBSCRIPT_MAX})");
                return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
            }
            budget::spend(length)?;
            budget::reserve(2 * length * size_of::<Value>())?;
            let mut values = [&vec![Value::Null; added], old].concat();
            values.resize(length, Value::Null);
            values[at] = replace_part(&values[at], &path[count..], new, later)?;
            shape::bounded(values, &lengths, &lower)
        }
    }
}
