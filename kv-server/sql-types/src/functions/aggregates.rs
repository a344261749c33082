//! Aggregates. All but `count` are null for a group without rows.

use super::arithmetic::{float, integer};
use super::call::{Body, Builtin, Call, Start, State, check_size, text};
use super::datetime::{combine_intervals, scale_interval};
use super::json::{build_array, build_object};
use super::transcendental::sqrt_to_scale;
use crate::{Error, Numeric, Result, Type, Value, compare};

const fn aggregate(signatures: &'static str, start: Start) -> Builtin {
    Builtin::new(signatures, Body::Aggregate(start))
}

pub(super) static BUILTINS: &[Builtin] = &[
    aggregate("count() int8; count(any) int8", || Box::new(Count(0))),
    aggregate(
        "sum(int2|int4|int8) int8|int8|numeric; avg(int) numeric",
        || Box::new(IntegerSum { sum: 0, count: 0 }),
    ),
    aggregate(
        "sum(float4|float8|numeric|interval) float4|float8|numeric|interval; \
         avg(float4|float8|numeric|interval) float8|float8|numeric|interval",
        || fold(sum),
    ),
    aggregate(
        "min max(int) int; min max(anyenum|inet|timetz|tid|citext) anyenum|inet|timetz|tid|citext; \
         min max(float4|float8|numeric|oid|text|bpchar|anyarray) \
                 float4|float8|numeric|oid|text|bpchar|anyarray; \
         min max(date|time|timestamp|timestamptz|interval) date|time|timestamp|timestamptz|interval",
        || fold(extreme),
    ),
    aggregate("bool_and every bool_or(bool) bool", || {
        fold(|c, so_far| {
            let decisive = Value::Bool(c.name == "bool_or");
            Ok(if *so_far == decisive {
                decisive
            } else {
                c.values[0].clone()
            })
        })
    }),
    aggregate("bit_and bit_or bit_xor(bit) bit", || {
        fold(|c, so_far| {
            super::bits::combine(
                c.name,
                so_far.as_str().ok_or_else(|| c.mismatch())?,
                c.text(0)?,
            )
        })
    }),
    aggregate("bit_and bit_or bit_xor(int) int", || {
        fold(|c, so_far| {
            let (so_far, next) = (so_far.as_int().ok_or_else(|| c.mismatch())?, c.int(0)?);
            Ok(Value::Int(match c.name {
                "bit_and" => so_far & next,
                "bit_or" => so_far | next,
                _ => so_far ^ next,
            }))
        })
    }),
    aggregate(
        "variance var_samp var_pop stddev stddev_samp stddev_pop(int2|int4|int8|numeric) numeric",
        || {
            Box::new(ExactSpread {
                count: 0,
                sum: Numeric::ZERO,
                squares: Numeric::ZERO,
            })
        },
    ),
    aggregate(
        "variance var_samp var_pop stddev stddev_samp stddev_pop(float4|float8) float8",
        || {
            Box::new(FloatSpread {
                count: 0.0,
                sum: 0.0,
                deviations: 0.0,
            })
        },
    ),
    aggregate(
        "regr_count(float8, float8) int8; \
         corr covar_pop covar_samp regr_avgx regr_avgy regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy(float8, float8) float8",
        || Box::new(Regression::default()),
    ),
    aggregate("string_agg(text|bytea, text|bytea) text|bytea", || {
        Box::new(Joined(None))
    }),
    aggregate(
        "array_agg(anynonarray) anyarray; array_agg(anyarray) anyarray; \
         json_agg(anyelement) json; jsonb_agg(anyelement) jsonb; \
         json_object_agg(any, any) json; jsonb_object_agg(any, any) jsonb",
        || {
            Box::new(Collected {
                values: Vec::new(),
                bytes: 0,
            })
        },
    )
    .with_nulls(),
    // The last argument is the one of `WITHIN GROUP`, and arrives in its order.
    aggregate(
        "mode(anyelement) anyelement; percentile_disc(float8, anyelement) anyelement; percentile_cont(float8, float8|interval) float8|interval",
        || Box::new(OrderedSet::default()),
    ),
];

#[derive(Default)]
struct OrderedSet {
    fraction: f64,
    values: Vec<Value>,
    bytes: usize,
}

impl State for OrderedSet {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        if c.values.len() > 1 {
            self.fraction = c.float(0)?;
        }
        if !(0.0..=1.0).contains(&self.fraction) {
            let message = format!("percentile value {} is not between 0 and 1", self.fraction);
            return Err(Error::new(crate::code::NUMERIC_VALUE_OUT_OF_RANGE, message));
        }
        if let Some(value) = c.values.last().filter(|value| !value.is_null()) {
            self.bytes += value.memory_size();
            self.values.push(value.clone());
        }
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        let (values, count) = (&self.values, self.values.len() as f64);
        let at = self.fraction * (count - 1.0);
        let (below, above) = (
            values.get(at.floor() as usize),
            values.get(at.ceil() as usize),
        );
        Ok(match (c.name, below, above) {
            (_, None, _) => Value::Null,
            ("mode", ..) => {
                let runs = values.chunk_by(|a, b| compare(c.result, a, b).is_eq());
                runs.rev()
                    .max_by_key(|run| run.len())
                    .map_or(Value::Null, |run| run[0].clone())
            }
            ("percentile_disc", ..) => {
                values[((self.fraction * count).ceil() as usize).saturating_sub(1)].clone()
            }
            (_, Some(value), _) if at.fract() == 0.0 => value.clone(),
            (_, Some(Value::Float(a)), Some(Value::Float(b))) => {
                Value::Float(a + at.fract() * (b - a))
            }
            (_, Some(Value::Interval(a)), Some(Value::Interval(b))) => {
                let step =
                    scale_interval(combine_intervals(*b, *a, -1)?, &|part| part * at.fract())?;
                Value::Interval(combine_intervals(step, *a, 1)?)
            }
            _ => return Err(c.mismatch()),
        })
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}

struct Count(i64);

impl State for Count {
    fn add(&mut self, _: &Call<'_>) -> Result<()> {
        self.0 += 1;
        Ok(())
    }

    fn finish(&self, _: &Call<'_>) -> Result<Value> {
        Ok(Value::Int(self.0))
    }
}

struct IntegerSum {
    sum: i128,
    count: i64,
}

impl State for IntegerSum {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        self.sum += i128::from(c.int(0)?);
        self.count += 1;
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        match c.result {
            _ if self.count == 0 => Ok(Value::Null),
            Type::INT8 => integer(c, self.sum.try_into().ok()),
            _ => sum_or_mean(c, Value::Numeric(Numeric::from_i128(self.sum)), self.count),
        }
    }
}

/// An aggregate whose state is one value, which starts as that of the first row.
struct Fold {
    so_far: Value,
    count: i64,
    step: fn(&Call<'_>, &Value) -> Result<Value>,
}

fn fold(step: fn(&Call<'_>, &Value) -> Result<Value>) -> Box<dyn State> {
    Box::new(Fold {
        so_far: Value::Null,
        count: 0,
        step,
    })
}

impl State for Fold {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        self.so_far = if self.count == 0 {
            c.values[0].clone()
        } else {
            (self.step)(c, &self.so_far)?
        };
        self.count += 1;
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        sum_or_mean(c, self.so_far.clone(), self.count)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.so_far.memory_size()
    }
}

fn sum(c: &Call<'_>, so_far: &Value) -> Result<Value> {
    match so_far {
        Value::Float(sum) if sum.is_infinite() => Ok(Value::Float(sum + c.float(0)?)),
        Value::Float(sum) => float(c, sum + c.float(0)?, true),
        Value::Numeric(sum) => sum.add(c.numeric(0)?).map(Value::Numeric),
        Value::Interval(sum) => combine_intervals(*sum, c.interval(0)?, 1).map(Value::Interval),
        _ => Err(c.mismatch()),
    }
}

fn sum_or_mean(c: &Call<'_>, sum: Value, count: i64) -> Result<Value> {
    match sum {
        _ if c.name != "avg" => Ok(sum),
        Value::Float(sum) => Ok(Value::Float(sum / count as f64)),
        Value::Numeric(sum) => sum.div(&count.into()).map(Value::Numeric),
        Value::Interval(sum) => {
            scale_interval(sum, &|part| part / count as f64).map(Value::Interval)
        }
        _ => Ok(sum),
    }
}

fn extreme(c: &Call<'_>, so_far: &Value) -> Result<Value> {
    if !c.result.is_ordered() {
        let message = format!(
            "could not identify a comparison function for type {}",
            c.result
        );
        return Err(Error::new(crate::code::UNDEFINED_FUNCTION, message));
    }
    let order = compare(c.result, so_far, &c.values[0]);
    // Of equal values PostgreSQL keeps the last, but of `character` the first.
    let stays = (order.is_eq() && c.result == Type::BPCHAR)
        || if c.name == "min" {
            order.is_lt()
        } else {
            order.is_gt()
        };
    Ok(if stays { so_far } else { &c.values[0] }.clone())
}

struct ExactSpread {
    count: i64,
    sum: Numeric,
    squares: Numeric,
}

fn exact_argument(c: &Call<'_>) -> Result<Numeric> {
    match c.values[0] {
        Value::Int(number) => Ok(number.into()),
        _ => c.numeric(0).cloned(),
    }
}

impl State for ExactSpread {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        let number = &exact_argument(c)?;
        // The sum of the squares must neither be rounded nor overflow.
        if number.scale() > 8_191 || number.magnitude() > 65_500 {
            return Err(crate::Error::unsupported(format_args!(
                "{} of a number with this many digits",
                c.name
            )));
        }
        self.count += 1;
        self.sum = self.sum.add(number)?;
        self.squares = self.squares.add(&number.mul(number)?)?;
        Ok(())
    }

    fn remove(&mut self, c: &Call<'_>) -> Result<bool> {
        let number = &exact_argument(c)?;
        self.count -= 1;
        self.sum = self.sum.sub(number)?;
        self.squares = self.squares.sub(&number.mul(number)?)?;
        Ok(number.is_finite())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        let freedom = self.count - i64::from(!c.name.ends_with("_pop"));
        if freedom <= 0 {
            return Ok(Value::Null);
        }
        let count = Numeric::from(self.count);
        let numerator = count.mul(&self.squares)?.sub(&self.sum.mul(&self.sum)?)?;
        if numerator.is_zero() {
            return Ok(Value::Numeric(Numeric::ZERO));
        }
        let variance = numerator.div(&count.mul(&freedom.into())?)?;
        if c.name.starts_with("var") {
            return Ok(Value::Numeric(variance));
        }
        sqrt_to_scale(&variance, variance.scale().into()).map(Value::Numeric)
    }
}

/// The method of Youngs and Cramer, which PostgreSQL uses too.
struct FloatSpread {
    count: f64,
    sum: f64,
    deviations: f64,
}

impl State for FloatSpread {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        let number = c.float(0)?;
        self.count += 1.0;
        self.sum += number;
        let distance = number * self.count - self.sum;
        self.deviations += distance * distance / (self.count * (self.count - 1.0)).max(1.0);
        float(c, self.deviations, true).map(drop)
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        let freedom = self.count - f64::from(!c.name.ends_with("_pop"));
        Ok(match self.deviations / freedom {
            _ if freedom <= 0.0 => Value::Null,
            variance if c.name.starts_with("var") => Value::Float(variance),
            variance => Value::Float(variance.sqrt()),
        })
    }
}

/// The count, and the sums of the values and of the products of their deviations. The first argument is y.
#[derive(Default)]
struct Regression([f64; 6]);

impl State for Regression {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        let ([count, sum_x, sum_y, xx, yy, xy], [Value::Float(y), Value::Float(x)]) =
            (&mut self.0, c.values)
        else {
            return Ok(());
        };
        (*count, *sum_x, *sum_y) = (*count + 1.0, *sum_x + x, *sum_y + y);
        let (dx, dy, scale) = (
            x * *count - *sum_x,
            y * *count - *sum_y,
            1.0 / (*count * (*count - 1.0)).max(1.0),
        );
        (*xx, *yy, *xy) = (
            *xx + dx * dx * scale,
            *yy + dy * dy * scale,
            *xy + dx * dy * scale,
        );
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        let [count, sum_x, sum_y, xx, yy, xy] = self.0;
        Ok(Value::Float(match c.name.trim_start_matches("regr_") {
            "count" => return Ok(Value::Int(count as i64)),
            _ if count == 0.0 => return Ok(Value::Null),
            "avgx" => sum_x / count,
            "avgy" => sum_y / count,
            "sxx" => xx,
            "syy" => yy,
            "sxy" => xy,
            "covar_pop" => xy / count,
            "covar_samp" if count > 1.0 => xy / (count - 1.0),
            "corr" if xx != 0.0 && yy != 0.0 => xy / (xx * yy).sqrt(),
            "slope" if xx != 0.0 => xy / xx,
            "intercept" if xx != 0.0 => (sum_y - sum_x * xy / xx) / count,
            "r2" if xx != 0.0 && yy == 0.0 => 1.0,
            "r2" if xx != 0.0 => xy * xy / (xx * yy),
            _ => return Ok(Value::Null),
        }))
    }
}

struct Joined(Option<Vec<u8>>);

impl State for Joined {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        let part = |at: usize| {
            let value: &Value = &c.values[at];
            value
                .as_str()
                .map(str::as_bytes)
                .or(value.as_bytes())
                .unwrap_or_default()
        };
        let separator = if self.0.is_some() { part(1) } else { &[] };
        let joined = self.0.get_or_insert_default();
        check_size(joined.len() + separator.len() + part(0).len())?;
        joined.extend_from_slice(separator);
        joined.extend_from_slice(part(0));
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        match self.0.as_deref() {
            None => Ok(Value::Null),
            Some(joined) if c.result == Type::BYTEA => Ok(Value::Bytes(joined.into())),
            Some(joined) => text(crate::utf8(joined)?),
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.0.as_ref().map_or(0, Vec::capacity)
    }
}

/// The arguments of all rows, one after the other.
struct Collected {
    values: Vec<Value>,
    bytes: usize,
}

impl State for Collected {
    fn add(&mut self, c: &Call<'_>) -> Result<()> {
        self.bytes += c.values.iter().map(Value::memory_size).sum::<usize>();
        check_size(self.bytes)?;
        self.values.extend_from_slice(c.values);
        Ok(())
    }

    fn finish(&self, c: &Call<'_>) -> Result<Value> {
        let types: Vec<Type> = c
            .types
            .iter()
            .copied()
            .cycle()
            .take(self.values.len())
            .collect();
        let all = Call::new(c.name, &self.values, &types, c.result, c.context);
        match c.types.len() {
            _ if self.values.is_empty() => Ok(Value::Null),
            _ if c.name == "array_agg" && c.types[0].element().is_some() => {
                crate::shape::stack(&self.values, true)
            }
            _ if c.name == "array_agg" => Ok(Value::Array(self.values[..].into())),
            1 => build_array(&all),
            _ => build_object(&all, " "),
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}
