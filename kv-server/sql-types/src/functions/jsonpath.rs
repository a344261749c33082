//! The operators and functions that take a JSON path.

mod eval;
mod moment;

use eval::{Query, is_suppressible};

use super::call::{Body, Builtin, Call, Rows, check_size, invalid, scalar};
use crate::jsonpath::parse;
use crate::{Error, Jsonb, Result, Value, budget};

/// The variables and `silent` are optional.
macro_rules! signatures {
    ($names:literal, $result:literal) => {
        concat!(
            $names,
            "(jsonb, jsonpath) ",
            $result,
            ";",
            $names,
            "(jsonb, jsonpath, jsonb) ",
            $result,
            ";",
            $names,
            "(jsonb, jsonpath, jsonb, bool) ",
            $result
        )
    };
}

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("@?(jsonb, jsonpath) bool", exists),
    scalar("@@(jsonb, jsonpath) bool", matches),
    scalar(signatures!("jsonb_path_exists", "bool"), exists),
    scalar(signatures!("jsonb_path_exists_tz", "bool"), exists).stable(),
    scalar(signatures!("jsonb_path_match", "bool"), matches),
    scalar(signatures!("jsonb_path_match_tz", "bool"), matches).stable(),
    scalar(signatures!("jsonb_path_query_array", "jsonb"), array),
    scalar(signatures!("jsonb_path_query_array_tz", "jsonb"), array).stable(),
    scalar(signatures!("jsonb_path_query_first", "jsonb"), first),
    scalar(signatures!("jsonb_path_query_first_tz", "jsonb"), first).stable(),
    Builtin::new(signatures!("jsonb_path_query", "jsonb"), Body::Table(rows)),
    Builtin::new(
        signatures!("jsonb_path_query_tz", "jsonb"),
        Body::Table(rows),
    )
    .stable(),
];

fn is_silent(c: &Call<'_>) -> bool {
    c.name.starts_with('@') || c.values.get(3) == Some(&Value::Bool(true))
}

fn run(c: &Call<'_>, body: &mut dyn FnMut(&Query<'_>) -> Result<()>) -> Result<()> {
    let (path, empty) = (parse(c.text(1)?)?, Jsonb::Object([].into()));
    let variables = if c.has(2) { c.jsonb(2)? } else { &empty };
    if !matches!(variables, Jsonb::Object(_)) {
        return Err(invalid("\"vars\" argument is not an object"));
    }

    match body(&Query::new(
        &path,
        c.jsonb(0)?,
        variables,
        c.name.ends_with("_tz"),
        c.context,
    )) {
        Err(error) if is_silent(c) && is_suppressible(&error) => Ok(()),
        result => result,
    }
}

fn exists(c: &Call<'_>) -> Result<Value> {
    let mut result = Value::Null;
    run(c, &mut |query| {
        query.has_items().map(|has| result = Value::Bool(has))
    })?;
    Ok(result)
}

fn items(c: &Call<'_>) -> Result<Vec<Jsonb>> {
    let (mut all, mut total) = (Vec::new(), 0);
    // A path can repeat a large part of the document many times.
    let push = &mut |item: Jsonb| {
        let bytes = size_of::<Jsonb>() + item.heap_size();
        total += bytes;
        all.push(item);
        budget::spend(bytes).and_then(|()| check_size(total))
    };
    run(c, &mut |query| query.for_each(push))?;
    Ok(all)
}

fn matches(c: &Call<'_>) -> Result<Value> {
    match items(c)?[..] {
        [Jsonb::Bool(holds)] => Ok(Value::Bool(holds)),
        [Jsonb::Null] => Ok(Value::Null),
        _ if is_silent(c) => Ok(Value::Null),
        _ => Err(Error::new("22038", "single boolean result is expected")),
    }
}

fn array(c: &Call<'_>) -> Result<Value> {
    Jsonb::Array(items(c)?.into()).checked().map(Value::Jsonb)
}

fn first(c: &Call<'_>) -> Result<Value> {
    Ok(items(c)?
        .into_iter()
        .next()
        .map_or(Value::Null, Value::Jsonb))
}

fn rows(c: &Call<'_>) -> Result<Rows> {
    Ok(Box::new(
        items(c)?
            .into_iter()
            .map(|item| Ok(vec![Value::Jsonb(item)])),
    ))
}
