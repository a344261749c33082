//! Typed loops for the commonest operations.
//!
//! A kernel never fails. It returns `None` for a layout that it does not know and for a result out of range, and the caller then calls the
//! function for each row. So the functions alone define results and errors.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use flotilla_sql_types::calendar::{DAY_US, timestamp_to_date};
use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::functions::Function;
use flotilla_sql_types::{TimeZone, Type, Value, budget};
use memchr::memmem::Finder;

use super::columns::{
    Column, Data, Kind, ORDINARY_DAYS, SCALE_MAX, Strings, Unit, all_rows, unpadded,
};
use crate::query::plan::{Comparison, Op};

/// A longer pattern of `LIKE` is not compiled for each batch.
const PATTERN_BYTES_MAX: usize = 256;

pub(super) fn apply(op: &Op, operands: &[Arc<Column>], zone: &TimeZone) -> Option<Column> {
    match (op, operands) {
        (Op::Compare(_, Type::CITEXT | Type::TSQUERY), _) => None,
        (Op::Compare(comparison, ty), [a, b]) => compare(*comparison, *ty, a, b),
        (Op::IsNull, [a]) => Some(booleans((0..a.len()).map(|row| a.is_null(row)), &[])),
        (Op::Not, [a]) => Some(booleans(a.ints()?.1.iter().map(|it| *it == 0), &[a])),
        (Op::Cast(cast), [a]) => convert(*cast, a, zone),
        (Op::Call(callee), _) => call(&callee.0, operands),
        _ => None,
    }
}

/// The results of an operation that is null where an operand is.
fn booleans(results: impl Iterator<Item = bool>, operands: &[&Column]) -> Column {
    Column::of_ints(
        Unit::Bool,
        results.map(i64::from).collect(),
        Column::nulls_of(operands),
    )
}

fn call(function: &Function, operands: &[Arc<Column>]) -> Option<Column> {
    let number = |column: &Column| usize::try_from(column.as_constant()?.as_int()?).ok();
    match (function.name, function.result, operands) {
        ("+" | "-" | "*" | "/", Type::FLOAT8, [a, b]) => on_floats(function.name, a, b),
        ("+" | "-" | "*" | "/" | "%", _, [a, b]) => on_ints(function, a, b),
        ("~~" | "!~~" | "~~*" | "!~~*", _, [a, b]) => {
            like(function.name, a, b.as_constant()?.as_str()?)
        }
        ("lower" | "upper", Type::TEXT, [a]) => {
            let mut strings = ascii(a)?.clone();
            match function.name {
                "lower" => strings.buffer.make_ascii_lowercase(),
                _ => strings.buffer.make_ascii_uppercase(),
            }
            Some(Column::of_strings(
                Kind::Text,
                strings,
                Column::nulls_of(&[a]),
            ))
        }
        ("length" | "char_length", _, [a]) => {
            let (strings, ty) = (ascii(a)?, function.arguments[0]);
            let lengths = (0..a.len()).map(|row| unpadded(ty, strings.get(row)).len() as i64);
            Some(Column::of_ints(
                Unit::Int,
                lengths.collect(),
                Column::nulls_of(&[a]),
            ))
        }
        ("substr" | "substring", Type::TEXT, [a, from, count]) => {
            let (start, count) = (number(from)?.checked_sub(1)?, number(count)?);
            Some(parts(ascii(a)?, a, &|text| {
                &text[start.min(text.len())..(start + count).min(text.len())]
            }))
        }
        _ => None,
    }
}

fn ascii(column: &Column) -> Option<&Strings> {
    match column.data() {
        Data::Strings(Kind::Text, strings) if strings.buffer.is_ascii() => Some(strings),
        _ => None,
    }
}

fn parts(strings: &Strings, column: &Column, part: &dyn Fn(&[u8]) -> &[u8]) -> Column {
    let mut parts = Strings::with_capacity(strings.len(), strings.buffer.len());
    (0..strings.len()).for_each(|row| parts.push(part(strings.get(row))));
    Column::of_strings(Kind::Text, parts, Column::nulls_of(&[column]))
}

/// The integers of both columns in one unit.
fn aligned<'a>(a: &'a Column, b: &'a Column) -> Option<(Unit, [Cow<'a, [i64]>; 2])> {
    let ((ours, mut a), (theirs, mut b)) = (a.ints()?, b.ints()?);
    let (Unit::Numeric(ours), Unit::Numeric(theirs)) = (ours, theirs) else {
        return (ours == theirs).then_some((ours, [a, b]));
    };
    if ours != theirs {
        let factor = 10_i64.checked_pow(ours.abs_diff(theirs).into())?;
        for number in if ours < theirs {
            a.to_mut()
        } else {
            b.to_mut()
        } {
            *number = number.checked_mul(factor)?;
        }
    }
    Some((Unit::Numeric(ours.max(theirs)), [a, b]))
}

fn compare(comparison: Comparison, ty: Type, a: &Column, b: &Column) -> Option<Column> {
    let verdicts =
        [Ordering::Less, Ordering::Equal, Ordering::Greater].map(|order| comparison.holds(order));
    let holds = |order: Ordering| verdicts[(order as i8 + 1) as usize];
    if let (Data::Strings(..), _) | (_, Data::Strings(..)) = (a.data(), b.data()) {
        let constant = b.as_constant().map(|_| unpadded(ty, b.bytes(0)));
        let test = |row| {
            let (a, b) = (
                unpadded(ty, a.bytes(row)),
                constant.unwrap_or_else(|| unpadded(ty, b.bytes(row))),
            );
            match verdicts[0] == verdicts[2] {
                true => verdicts[usize::from(a.first() == b.first() && a == b)],
                false => holds(a.cmp(b)),
            }
        };
        return Some(booleans((0..a.len()).map(test), &[a, b]));
    }
    if let Some((_, [x, y])) = aligned(a, b) {
        return Some(booleans(
            x.iter().zip(&*y).map(|(x, y)| holds(x.cmp(y))),
            &[a, b],
        ));
    }
    let order = |(x, y): (&f64, &f64)| {
        x.partial_cmp(y)
            .unwrap_or_else(|| x.is_nan().cmp(&y.is_nan()))
    };
    Some(booleans(
        a.floats()?.iter().zip(&*b.floats()?).map(order).map(holds),
        &[a, b],
    ))
}

fn checked(
    a: &[i64],
    b: &[i64],
    nulls: &[bool],
    op: impl Fn(i64, i64) -> Option<i64>,
) -> Option<Vec<i64>> {
    let mut results = vec![0; a.len()];
    for (row, ((result, a), b)) in results.iter_mut().zip(a).zip(b).enumerate() {
        *result = op(*a, *b).or_else(|| nulls.get(row)?.then_some(0))?;
    }
    Some(results)
}

/// Whether all numbers are certain to be values of a type.
fn fits(ty: Type, numbers: &[i64]) -> bool {
    let most: i64 = match ty {
        Type::INT8 | Type::NUMERIC => return true,
        Type::INT4 => i32::MAX.into(),
        Type::INT2 => i16::MAX.into(),
        Type::DATE => ORDINARY_DAYS,
        _ => return false,
    };
    numbers.iter().all(|number| (-most..=most).contains(number))
}

fn on_ints(function: &Function, a: &Column, b: &Column) -> Option<Column> {
    let (unit, [x, y]) = match (function.name, a.ints()?, b.ints()?) {
        (_, (Unit::Int, x), (Unit::Int, y)) if function.result.is_integer() => (Unit::Int, [x, y]),
        ("*", (Unit::Numeric(s), x), (Unit::Numeric(t), y)) if s + t <= SCALE_MAX => {
            (Unit::Numeric(s + t), [x, y])
        }
        ("+" | "-", (Unit::Numeric(_), _), _) => aligned(a, b)?,
        ("+" | "-", (Unit::Date, x), (Unit::Int, y)) if fits(Type::DATE, &x) => {
            (Unit::Date, [x, y])
        }
        ("-", (Unit::Date, x), (Unit::Date, y)) if fits(Type::DATE, &x) && fits(Type::DATE, &y) => {
            (Unit::Int, [x, y])
        }
        _ => return None,
    };
    let nulls = Column::nulls_of(&[a, b]);
    let results = match function.name {
        "+" => checked(&x, &y, &nulls, i64::checked_add),
        "-" => checked(&x, &y, &nulls, i64::checked_sub),
        "*" => checked(&x, &y, &nulls, i64::checked_mul),
        "/" => checked(&x, &y, &nulls, i64::checked_div),
        _ => checked(&x, &y, &nulls, i64::checked_rem),
    }?;
    fits(function.result, &results).then(|| Column::of_ints(unit, results, nulls))
}

fn on_floats(name: &str, a: &Column, b: &Column) -> Option<Column> {
    let (mut results, nulls) = (a.floats()?.into_owned(), Column::nulls_of(&[a, b]));
    for (row, (x, &y)) in results.iter_mut().zip(&*b.floats()?).enumerate() {
        let (result, may_be_zero) = match name {
            "+" => (*x + y, true),
            "-" => (*x - y, true),
            "*" => (*x * y, *x == 0.0 || y == 0.0),
            _ => (*x / y, *x == 0.0),
        };
        if (!result.is_finite() || (result == 0.0 && !may_be_zero)) && nulls.get(row) != Some(&true)
        {
            return None;
        }
        *x = result;
    }
    Some(Column::of_floats(results, nulls))
}

fn convert(Cast { from, to }: Cast, column: &Column, zone: &TimeZone) -> Option<Column> {
    let nulls = Column::nulls_of(&[column]);
    Some(match (column.data(), to) {
        (Data::Strings(_, strings), Type::TEXT | Type::VARCHAR) if from == Type::BPCHAR => {
            parts(strings, column, &|text| unpadded(from, text))
        }
        (Data::Ints(Unit::Date, days), Type::TIMESTAMP) if fits(from, days) => Column::of_ints(
            Unit::Timestamp,
            days.iter().map(|days| days * DAY_US).collect(),
            nulls,
        ),
        (Data::Ints(_, micros), Type::DATE) if from == Type::TIMESTAMP => Column::of_ints(
            Unit::Date,
            micros
                .iter()
                .map(|it| timestamp_to_date(*it).into())
                .collect(),
            nulls,
        ),
        (Data::Ints(_, micros), _)
            if [[from, to], [to, from]].contains(&[Type::TIMESTAMP, Type::TIMESTAMPTZ]) =>
        {
            let shift = |micros: &i64| match to {
                Type::TIMESTAMP => zone.to_local(*micros).ok(),
                _ => zone.to_utc(*micros).ok(),
            };
            let shifted = micros.iter().map(shift).collect::<Option<_>>()?;
            Column::of_ints(Unit::Timestamp, shifted, nulls)
        }
        _ if !from.is_integer() => return None,
        (Data::Ints(_, numbers), Type::NUMERIC) => {
            Column::of_ints(Unit::Numeric(0), numbers.clone(), nulls)
        }
        (Data::Ints(_, numbers), Type::FLOAT8) => {
            Column::of_floats(numbers.iter().map(|it| *it as f64).collect(), nulls)
        }
        (Data::Ints(_, numbers), Type::INT2 | Type::INT4) if fits(to, numbers) => column.clone(),
        _ => return None,
    })
}

/// The literal parts of a pattern, if `%` is the only wildcard between them.
fn literals(pattern: &str) -> Option<Vec<Vec<u8>>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], pattern.bytes());
    while let Some(byte) = bytes.next() {
        match byte {
            b'_' => return None,
            b'%' => parts.push(Vec::new()),
            b'\\' => parts.last_mut()?.push(bytes.next()?),
            _ => parts.last_mut()?.push(byte),
        }
    }
    Some(parts)
}

fn like(name: &str, column: &Column, pattern: &str) -> Option<Column> {
    let (is_negated, ignores_case) = (name.starts_with('!'), name.ends_with('*'));
    if pattern.len() > PATTERN_BYTES_MAX || (ignores_case && !pattern.is_ascii()) {
        return None;
    }
    budget::spend(column.size(0..column.len())).ok()?;
    let (mut parts, mut folded) = (literals(pattern)?, None);
    if ignores_case {
        parts
            .iter_mut()
            .for_each(|part| part.make_ascii_lowercase());
        folded
            .insert(ascii(column)?.clone())
            .buffer
            .make_ascii_lowercase();
    }
    let middle: Vec<_> = parts
        .get(1..parts.len() - 1)
        .unwrap_or_default()
        .iter()
        .map(Finder::new)
        .collect();
    let search = |mut text: &[u8]| {
        let [first, .., last] = &parts[..] else {
            return (text == parts[0]).then_some(());
        };
        if !first.is_empty() {
            text = text.strip_prefix(&first[..])?;
        }
        if !last.is_empty() {
            text = text.strip_suffix(&last[..])?;
        }
        for finder in &middle {
            text = &text[finder.find(text)? + finder.needle().len()..];
        }
        Some(())
    };
    let text = |row| {
        folded
            .as_ref()
            .map_or_else(|| column.bytes(row), |folded| folded.get(row))
    };
    Some(booleans(
        (0..column.len()).map(|row| search(text(row)).is_some() != is_negated),
        &[column],
    ))
}

/// The results of `IN`, or of `NOT IN` if `is_all` is set, given which values the list lacks.
pub(super) fn membership(values: &Column, missing: &[u32], has_null: bool, is_all: bool) -> Column {
    let (mut results, mut nulls) = (
        vec![i64::from(!is_all); values.len()],
        Column::nulls_of(&[values]),
    );
    missing
        .iter()
        .for_each(|row| results[*row as usize] = is_all.into());
    if has_null {
        nulls.resize(values.len(), false);
        missing.iter().for_each(|row| nulls[*row as usize] = true);
    }
    Column::of_ints(Unit::Bool, results, nulls)
}

/// `ANY` or `ALL` over a short list.
pub(super) fn quantified(
    test: &Op,
    is_all: bool,
    values: &Arc<Column>,
    elements: &[Value],
    zone: &TimeZone,
) -> Option<Column> {
    if elements.is_empty() {
        return Some(Column::constant(Value::Bool(is_all), values.len()));
    }
    let mut undecided = all_rows(values.len());
    for element in elements.iter().filter(|element| !element.is_null()) {
        budget::spend(values.len()).ok()?;
        let results = apply(
            test,
            &[
                values.clone(),
                Column::constant(element.clone(), values.len()).into(),
            ],
            zone,
        )?;
        undecided.retain(|row| results.int(*row as usize) == i64::from(is_all));
    }
    Some(membership(
        values,
        &undecided,
        elements.iter().any(Value::is_null),
        is_all,
    ))
}
