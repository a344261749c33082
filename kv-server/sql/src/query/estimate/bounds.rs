//! Bounds in a column's own type, for patterns and for comparisons with another type.
//!
//! They may include too much, so a scan still tests the condition. They are expressions, so a plan serves all values of its parameters.

use flotilla_sql_types::calendar::DAY_US;
use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::{Result, Type, Value};

use super::facts::{Facts, is_pinnable};
use super::restriction::Test;
use crate::query::plan::{CatalogCall, CatalogFunction, Comparison, Expr, Op};

const fn function(
    names: &'static str,
    result: Type,
    body: fn(&CatalogCall<'_>) -> Result<Value>,
) -> CatalogFunction {
    CatalogFunction {
        names,
        signatures: &[],
        result,
        body,
    }
}

static LIKE_PREFIX: CatalogFunction = function("like_prefix", Type::TEXT, |call| {
    Ok(like_prefix(text(call)))
});
static REGEX_PREFIX: CatalogFunction = function("regex_prefix", Type::TEXT, |call| {
    Ok(regex_prefix(text(call)))
});
static PREFIX_END: CatalogFunction =
    function("prefix_end", Type::TEXT, |call| Ok(prefix_end(text(call))));
static EARLIEST: CatalogFunction = function("earliest_local_time", Type::TIMESTAMP, |call| {
    Ok(local_time(call, false))
});
static LATEST: CatalogFunction = function("latest_local_time", Type::TIMESTAMP, |call| {
    Ok(local_time(call, true))
});
static NEAREST: CatalogFunction = function("nearest_bigint", Type::INT8, |call| {
    Ok(nearest_integer(&call.values[0]))
});

fn call(function: &'static CatalogFunction, argument: Expr) -> Expr {
    Expr::Apply(Op::Catalog(function), vec![argument])
}

fn text<'a>(call: &CatalogCall<'a>) -> &'a str {
    call.values[0].as_str().unwrap_or_default()
}

fn like_prefix(pattern: &str) -> Value {
    let (mut prefix, mut letters) = (String::new(), pattern.chars());
    while let Some(letter) = letters.next().filter(|letter| !matches!(letter, '%' | '_')) {
        prefix.extend(if letter == '\\' {
            letters.next()
        } else {
            Some(letter)
        });
    }
    Value::text(&prefix)
}

/// It understands `^abc`, and the `^(abc)$` of psql.
fn regex_prefix(pattern: &str) -> Value {
    let rest = pattern
        .strip_prefix('^')
        .filter(|rest| !rest.contains('|'))
        .unwrap_or_default();
    let enclosed = rest
        .strip_prefix('(')
        .and_then(|rest| rest.strip_suffix(")$"));
    let rest = enclosed
        .filter(|inner| !inner.contains(')'))
        .unwrap_or(rest);
    let after =
        rest.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || "_-/@:, ".contains(it));
    // A quantifier can make the last letter optional, also from behind a comment.
    let optional = usize::from(after.starts_with(['*', '?', '{', '(']));
    Value::text(&rest[..(rest.len() - after.len()).saturating_sub(optional)])
}

/// A text above all that start with a prefix, or null if there is none.
fn prefix_end(prefix: &str) -> Value {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            end.push(next);
            return Value::text(&end);
        }
    }
    Value::Null
}

/// Near a change of the zone's offset, local times are not in the order of their instants. So this takes the extreme offset nearby.
fn local_time(call: &CatalogCall<'_>, is_latest: bool) -> Value {
    let Value::Timestamp(instant) = call.values[0] else {
        return Value::Null;
    };
    let unbounded = if is_latest { i64::MAX } else { i64::MIN };
    let local = |shift: i64| {
        call.cx
            .types
            .time_zone
            .to_local(instant.checked_add(shift)?)
            .ok()?
            .checked_sub(shift)
    };
    if instant == i64::MIN || instant == i64::MAX {
        return Value::Timestamp(instant);
    }
    let [a, b, c] = [-DAY_US, 0, DAY_US].map(|shift| local(shift).unwrap_or(unbounded));
    Value::Timestamp(if is_latest {
        a.max(b).max(c)
    } else {
        a.min(b).min(c)
    })
}

fn nearest_integer(value: &Value) -> Value {
    let Value::Numeric(number) = value else {
        return Value::Null;
    };
    let extreme = if *number < 0_i64.into() {
        i64::MIN
    } else {
        i64::MAX
    };
    Value::Int(
        number
            .is_finite()
            .then(|| number.to_i64())
            .flatten()
            .unwrap_or(extreme),
    )
}

/// The bounds of the texts that match a pattern, if it has a fixed start.
pub(super) fn of_pattern(op: &Op, pattern: &Expr, facts: &Facts<'_>) -> Vec<Test> {
    if let (Op::Call(callee), Expr::Constant(Value::Text(text))) = (op, pattern)
        && callee.0.name == "~~"
        && callee.0.arguments[0] != Type::BPCHAR
        && !text.contains(['%', '_', '\\'])
    {
        return vec![Test::Compare(Comparison::Equal, pattern.clone())];
    }
    let start = match op {
        _ if !is_pinnable(pattern) => return Vec::new(),
        Op::Call(callee) if callee.0.name == "~~" => call(&LIKE_PREFIX, pattern.clone()),
        Op::Call(callee) if matches!(callee.0.name, "starts_with" | "^@") => pattern.clone(),
        Op::Call(callee) | Op::AsciiCall(callee) if callee.0.name == "~" => {
            call(&REGEX_PREFIX, pattern.clone())
        }
        _ => return Vec::new(),
    };
    let end = call(&PREFIX_END, start.clone());
    if facts.require(&end.clone().not_null()) != Some(Value::Bool(true)) {
        return Vec::new();
    }
    let folded = |bound: Expr| match pattern.has_parameters() {
        true => bound,
        false => facts.peek(&bound).map_or(bound, Expr::Constant),
    };
    vec![
        Test::Compare(Comparison::GreaterOrEqual, folded(start)),
        Test::Compare(Comparison::Less, folded(end)),
    ]
}

/// The bounds of a value, given a comparison of its cast.
pub(super) fn before_cast(cast: Cast, comparison: Comparison, value: &Expr) -> Vec<Test> {
    let [mut low, mut high] = match (cast.from, cast.to) {
        (Type::DATE | Type::TIMESTAMP, Type::TIMESTAMPTZ) => {
            [&EARLIEST, &LATEST].map(|it| call(it, value.clone()))
        }
        (Type::DATE, Type::TIMESTAMP) => [value.clone(), value.clone()],
        (from, Type::NUMERIC) if from.is_integer() => {
            [&NEAREST; 2].map(|it| call(it, value.clone()))
        }
        _ => return Vec::new(),
    };
    if cast.from == Type::DATE {
        let to_date = Cast {
            from: Type::TIMESTAMP,
            to: Type::DATE,
        };
        [low, high] = [low, high].map(|bound| Expr::Apply(Op::Cast(to_date), vec![bound]));
    }
    if comparison == Comparison::Equal && low == high {
        return vec![Test::Compare(comparison, low)];
    }
    let (low, high) = (
        Test::Compare(Comparison::GreaterOrEqual, low),
        Test::Compare(Comparison::LessOrEqual, high),
    );
    match comparison {
        Comparison::Equal => vec![low, high],
        Comparison::NotEqual => Vec::new(),
        Comparison::Greater | Comparison::GreaterOrEqual => vec![low],
        Comparison::Less | Comparison::LessOrEqual => vec![high],
    }
}
