//! The functions of `citext`, which ignore case. Its operators are declared with those of `text`.

use super::call::{Body, Builtin, Call, Rows, scalar, text};
use super::patterns::{all_matches, first_match, replace, split};
use super::series::rows_of;
use super::strings::{position, translate};
use crate::{Result, Value, case};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "regexp_match(citext, citext) _text; regexp_match(citext, citext, text) _text",
        |c| first_match(&with(c, &flagged(c, 2))),
    ),
    scalar(
        "regexp_split_to_array(citext, citext) _text; regexp_split_to_array(citext, citext, text) _text",
        parts,
    ),
    Builtin::new(
        "regexp_split_to_table(citext, citext) text; regexp_split_to_table(citext, citext, text) text",
        Body::Table(|c| parts(c).map(rows_of)),
    ),
    Builtin::new(
        "regexp_matches(citext, citext) _text; regexp_matches(citext, citext, text) _text",
        Body::Table(matches),
    ),
    scalar(
        "regexp_replace(citext, citext, text) text; regexp_replace(citext, citext, text, text) text",
        |c| {
            let flags = flags(c, 3);
            replace(c, &flags, 1, (!flags.contains('g')).into())
        },
    ),
    scalar("replace(citext, citext, citext) text", |c| {
        replace(c, "qi", 1, 0)
    }),
    scalar("split_part(citext, citext, int4) text", |c| {
        let all = split(&with(
            c,
            &[c.values[0].clone(), c.values[1].clone(), Value::text("qi")],
        ))?;
        let at = usize::try_from(c.int(2)? - 1).ok();
        Ok(at
            .and_then(|at| all.as_array()?.get(at).cloned())
            .unwrap_or_default())
    }),
    scalar("strpos(citext, citext) int4", |c| {
        position(&with(c, &[folded(c, 0)?, folded(c, 1)?]))
    }),
    scalar("translate(citext, citext, text) text", |c| {
        let upper = text(&c.text(1)?.chars().map(case::upper).collect::<String>())?;
        let half = translate(&with(
            c,
            &[c.values[0].clone(), folded(c, 1)?, c.values[2].clone()],
        ))?;
        translate(&with(c, &[half, upper, c.values[2].clone()]))
    }),
];

fn with<'a>(c: &Call<'a>, values: &'a [Value]) -> Call<'a> {
    Call { values, ..*c }
}

fn folded(c: &Call<'_>, at: usize) -> Result<Value> {
    text(&case::folded(c.text(at)?))
}

/// The flag `c` overrides the default.
fn flags(c: &Call<'_>, at: usize) -> String {
    format!("i{}", c.text_or(at, ""))
}

fn flagged(c: &Call<'_>, at: usize) -> Vec<Value> {
    [&c.values[..at], &[Value::text(&flags(c, at))]].concat()
}

fn parts(c: &Call<'_>) -> Result<Value> {
    split(&with(c, &flagged(c, 2)))
}

fn matches(c: &Call<'_>) -> Result<Rows> {
    all_matches(&with(c, &flagged(c, 2)))
}
