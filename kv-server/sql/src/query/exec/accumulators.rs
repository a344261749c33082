//! The state of one aggregate call for many groups. The commonest aggregates have typed loops; the others call their function for each row.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::functions::{Accumulator, Aggregate};
use flotilla_sql_types::{Error, Numeric, Result, Type, Value, budget, code, compare};

use super::columns::{Column, Data, Unit};
use crate::query::plan::key_family;
use crate::txn::Context;

/// Whether adding this to an aggregate can take too long for a shared thread. It cannot be an attempt, because it changes the state.
pub(super) fn is_long_number(value: &Value) -> bool {
    const SHORT_BYTES_MAX: usize = 1 << 10;
    matches!(value, Value::Numeric(_)) && value.shallow_size() > SHORT_BYTES_MAX
}

/// `sum` or `avg` of integers or of `numeric`.
#[derive(Clone, Default)]
pub(super) struct Sum {
    /// The sum of the coefficients that have the scale of the first number.
    total: i128,
    pub(super) count: i64,
    scale: u16,
    /// The sum of the other numbers.
    rest: Option<Numeric>,
}

impl Sum {
    pub(super) fn computes(function: &Aggregate) -> bool {
        matches!(
            (function.name, function.result),
            ("sum" | "avg", Type::INT8 | Type::NUMERIC)
        )
    }

    #[inline]
    fn add_small(&mut self, unit: Unit, number: i64) -> bool {
        let scale = if let Unit::Numeric(scale) = unit {
            scale
        } else {
            0
        };
        let fits = scale == self.scale || self.count == 0;
        if fits {
            (self.total, self.count, self.scale) =
                (self.total + i128::from(number), self.count + 1, scale);
        }
        fits
    }

    pub(super) fn add(&mut self, value: &Value) -> Result<()> {
        if !Unit::of(value).is_some_and(|(unit, number)| self.add_small(unit, number))
            && let Value::Numeric(number) = value
        {
            value.spend()?;
            self.rest = Some(self.rest.as_ref().unwrap_or(&Numeric::ZERO).add(number)?);
            self.count += 1;
        }
        Ok(())
    }

    /// Takes a number out again; false for NaN and infinity. The scale of the sum stays.
    pub(super) fn remove(&mut self, value: &Value) -> Result<bool> {
        match (Unit::of(value), value) {
            (Some((Unit::Int, number)), _) => self.total -= i128::from(number),
            (Some((Unit::Numeric(scale), number)), _) if scale == self.scale => {
                self.total -= i128::from(number)
            }
            (_, Value::Numeric(number)) if number.is_finite() => {
                value.spend()?;
                self.rest = Some(self.rest.as_ref().unwrap_or(&Numeric::ZERO).sub(number)?);
            }
            _ => return Ok(false),
        }
        self.count -= 1;
        Ok(true)
    }

    fn heap_size(&self) -> usize {
        self.rest
            .clone()
            .map_or(0, |rest| Value::Numeric(rest).shallow_size())
    }

    pub(super) fn finish(&self, function: &Aggregate) -> Result<Value> {
        if self.count == 0 {
            return Ok(Value::Null);
        } else if function.result == Type::INT8 {
            return self
                .total
                .try_into()
                .map(Value::Int)
                .map_err(|_| out_of_range("bigint out of range"));
        }
        let mut sum = Numeric::from_scaled(self.total, self.scale);
        if let Some(rest) = &self.rest {
            sum = sum.add(rest)?;
        }
        Ok(Value::Numeric(if function.name == "avg" {
            sum.div(&self.count.into())?
        } else {
            sum
        }))
    }
}

fn out_of_range(message: &str) -> Error {
    Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, message)
}

/// One element for each group.
pub(super) enum States {
    Count(Vec<i64>),
    Sum(Vec<Sum>),
    /// Sums and counts.
    FloatSum(Vec<(f64, i64)>),
    /// `min` or `max`: the order in which the value so far stays.
    Extreme(Ordering, Vec<Value>),
    Other(Vec<Accumulator>),
}

impl States {
    pub(super) fn new(function: &Aggregate) -> Self {
        let is_plain = matches!(
            key_family(function.result),
            Type::INT8
                | Type::NUMERIC
                | Type::FLOAT8
                | Type::TEXT
                | Type::DATE
                | Type::TIMESTAMP
                | Type::TIMESTAMPTZ
        );
        match function.name {
            "count" => Self::Count(Vec::new()),
            _ if Sum::computes(function) => Self::Sum(Vec::new()),
            "sum" | "avg" if function.result == Type::FLOAT8 => Self::FloatSum(Vec::new()),
            "min" if is_plain => Self::Extreme(Ordering::Less, Vec::new()),
            "max" if is_plain => Self::Extreme(Ordering::Greater, Vec::new()),
            _ => Self::Other(Vec::new()),
        }
    }

    /// Adds groups up to a number, and returns the bytes that all of them take at least.
    pub(super) fn resize(&mut self, function: &Aggregate, groups: usize) -> usize {
        fn resize<T>(states: &mut Vec<T>, groups: usize, new: impl FnMut() -> T) -> usize {
            states.resize_with(groups, new);
            size_of_val(&**states)
        }
        match self {
            Self::Count(counts) => resize(counts, groups, || 0),
            Self::Sum(sums) => resize(sums, groups, Sum::default),
            Self::FloatSum(sums) => resize(sums, groups, || (-0.0, 0)),
            Self::Extreme(_, values) => resize(values, groups, Value::default),
            Self::Other(states) => 5 * resize(states, groups, || function.start()),
        }
    }

    /// Adds each row to its group, and returns by how many bytes the states grew.
    pub(super) fn add(
        &mut self,
        function: &Aggregate,
        groups: &[i64],
        arguments: &[Arc<Column>],
        cx: &Context,
    ) -> Result<isize> {
        let star = Column::constant(Value::Bool(true), groups.len());
        let column = arguments.first().map_or(&star, |column| column);
        let rows = groups.iter().map(|group| *group as usize).enumerate();
        let (present, mut grown) = (rows.clone().filter(|(row, _)| !column.is_null(*row)), 0);
        match self {
            Self::Count(counts) => present.for_each(|(_, group)| counts[group] += 1),
            Self::Sum(sums) => {
                let ints = column.ints();
                for (row, group) in present {
                    let sum = &mut sums[group];
                    if !ints
                        .as_ref()
                        .is_some_and(|(unit, numbers)| sum.add_small(*unit, numbers[row]))
                    {
                        grown -= sum.heap_size() as isize;
                        sum.add(&column.value(row))?;
                        grown += sum.heap_size() as isize;
                    }
                }
            }
            Self::FloatSum(sums) => {
                let floats = column.floats();
                for (row, group) in present {
                    let number = floats
                        .as_ref()
                        .map_or_else(|| column.value(row).as_float().unwrap_or(0.0), |it| it[row]);
                    let (sum, count) = sums[group];
                    if (sum + number).is_infinite() && sum.is_finite() && number.is_finite() {
                        return Err(out_of_range("value out of range: overflow"));
                    }
                    sums[group] = (sum + number, count + 1);
                }
            }
            Self::Extreme(stays, values) => {
                for (row, group) in present {
                    let best = &mut values[group];
                    let is_replaced = match (column.data(), &*best, Unit::of(best)) {
                        (_, Value::Null, _) => true,
                        (Data::Ints(unit, numbers), _, Some(best)) if *unit == best.0 => {
                            numbers[row].cmp(&best.1) == *stays
                        }
                        (_, Value::Text(best), _) => {
                            column.bytes(row).cmp(best.as_bytes()) == *stays
                        }
                        // Of equal values PostgreSQL keeps the last.
                        _ => compare(function.result, best, &column.value(row)) != *stays,
                    };
                    if is_replaced {
                        grown -= std::mem::replace(best, column.value(row)).shallow_size() as isize;
                        grown += best.shallow_size() as isize;
                    }
                }
            }
            Self::Other(states) => {
                let mut values = Vec::new();
                for (row, group) in rows {
                    budget::spend(budget::STEP)?;
                    values.clear();
                    values.extend(arguments.iter().map(|column| column.value(row)));
                    grown -= states[group].size() as isize;
                    function.add(&mut states[group], &values, &cx.types)?;
                    grown += states[group].size() as isize;
                }
            }
        }
        Ok(grown)
    }

    /// Frees the states of groups that have been returned, and returns by how many bytes they shrank.
    pub(super) fn release(&mut self, function: &Aggregate, groups: Range<usize>) -> isize {
        let Self::Other(states) = self else { return 0 };
        let shrink = |state: &mut Accumulator| {
            std::mem::replace(state, function.start()).size() as isize - state.size() as isize
        };
        states[groups].iter_mut().map(shrink).sum()
    }

    pub(super) fn finish(&self, function: &Aggregate, group: usize, cx: &Context) -> Result<Value> {
        Ok(match self {
            Self::Count(counts) => Value::Int(counts[group]),
            Self::Sum(sums) => sums[group].finish(function)?,
            Self::FloatSum(sums) => match sums[group] {
                (_, 0) => Value::Null,
                (sum, count) if function.name == "avg" => Value::Float(sum / count as f64),
                (sum, _) => Value::Float(sum),
            },
            Self::Extreme(_, values) => values[group].clone(),
            Self::Other(states) => function.finish(&states[group], &cx.types)?,
        })
    }
}
