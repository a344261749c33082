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
                return replace(&values[0], path, &values[1], &values[2..]);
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
                Value::Array(all.iter().map(|it| self.reshape(element, it)).collect())
            }
            _ => value.clone(),
        }
    }
}

pub(crate) fn replace(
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
            values[*at] = replace(&values[*at], rest, new, subscripts)?;
            Ok(record(shape.clone(), values))
        }
        [PathStep::Element, rest @ ..]
            if shape::is_nested(whole) || rest.first() == Some(&PathStep::Element) =>
        {
            let count = path
                .iter()
                .take_while(|it| **it == PathStep::Element)
                .count();
            let ((own, later), lengths) = (subscripts.split_at(count), shape::lengths(whole));
            let refuse = |message| Err(Error::new(code::ARRAY_SUBSCRIPT_ERROR, message));
            let Some(at) = shape::position(whole, own) else {
                return match lengths.len() {
                    _ if own.iter().any(Value::is_null) => {
                        replace(&Value::Null, &path[..1], new, &[Value::Null])
                    }
                    0 if count > shape::DIMENSIONS_MAX
                        || own.iter().any(|it| *it != Value::Int(1)) =>
                    {
                        Err(Error::unsupported("an array whose lower bound is not 1"))
                    }
                    0 => Ok(shape::shaped(
                        vec![replace(&Value::Null, &path[count..], new, later)?],
                        &vec![1; count],
                    )),
                    found if found == count => refuse("array subscript out of range"),
                    _ => refuse("wrong number of array subscripts"),
                };
            };
            let mut values = whole.as_array().unwrap_or_default().to_vec();
            budget::spend(values.len())?;
            values[at] = replace(&values[at], &path[count..], new, later)?;
            Ok(shape::shaped(values, &lengths))
        }
        [PathStep::Element, rest @ ..] => {
            let old = whole.as_array().unwrap_or_default();
            let number = match subscripts[0].as_int() {
                None => {
                    return Err(Error::new(
                        code::NULL_VALUE_NOT_ALLOWED,
                        "array subscript in assignment must not be null",
                    ));
                }
                Some(number) if number < 1 || (old.is_empty() && number > 1) => {
                    return Err(Error::unsupported("an array whose lower bound is not 1"));
                }
                Some(number @ ..=SUBSCRIPT_MAX) => number as usize,
                Some(_) => {
                    return Err(Error::new(
                        code::PROGRAM_LIMIT_EXCEEDED,
                        format!("array size exceeds the maximum allowed ({SUBSCRIPT_MAX})"),
                    ));
                }
            };
            let length = old.len().max(number);
            budget::spend(length)?;
            budget::reserve(2 * length * size_of::<Value>())?;
            let mut values = old.to_vec();
            values.resize(length, Value::Null);
            values[number - 1] = replace(&values[number - 1], rest, new, &subscripts[1..])?;
            Ok(Value::Array(values.into()))
        }
    }
}
