//! The system information functions that need no session.

use super::call::{Body, Builtin, Call, Rows, append, check_size, scalar, text};
use crate::calendar::SECOND_US;
use crate::reference::EXTENSIONS;
use crate::{Interval, Result, Type, Value, budget, zone};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("oidvectortypes(oidvector) text", |c| {
        let mut out = String::new();
        for oid in c.array(0)?.iter().filter_map(Value::as_int) {
            budget::spend(16 * budget::STEP)?;
            let name = c.context.name(Type::REGTYPE, oid);
            out += if out.is_empty() { "" } else { ", " };
            append(
                &mut out,
                if name == oid.to_string() {
                    "???"
                } else {
                    &name
                },
            )?;
        }
        text(&out)
    })
    .stable(),
    scalar("flotilla_send(anyelement) bytea", |c| {
        let mut out = Vec::new();
        check_size(c.values[0].memory_size())?;
        crate::write_binary(c.types[0], &c.values[0], &mut out);
        Ok(Value::bytes(&out))
    }),
    Builtin::new(
        "pg_timezone_names() name:text, abbrev:text, utc_offset:interval, is_dst:bool",
        Body::Table(zones),
    )
    .stable(),
    Builtin::new(
        "pg_get_keywords() word:text, catcode:char, barelabel:bool, catdesc:text, baredesc:text",
        Body::Table(|_| {
            Ok(Box::new(
                include_str!("../catalogs/keywords.txt")
                    .lines()
                    .map(keyword),
            ))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_available_extensions() name:name, default_version:text, comment:text",
        Body::Table(|_| {
            let rows = EXTENSIONS.map(|(name, version, _, comment)| {
                Ok([name, version, comment].map(Value::text).into())
            });
            Ok(Box::new(rows.into_iter()))
        }),
    )
    .stable(),
];

fn keyword(line: &str) -> Result<Vec<Value>> {
    let (word, flags) = line.split_at(line.len() - 3);
    let (class, is_bare) = (&flags[1..2], flags.ends_with('t'));
    let of_class = match class {
        "U" => "unreserved",
        "C" => "unreserved (cannot be function or type name)",
        "T" => "reserved (can be function or type name)",
        _ => "reserved",
    };
    let of_label = if is_bare {
        "can be bare label"
    } else {
        "requires AS"
    };
    let [word, class, of_class, of_label] = [word, class, of_class, of_label].map(Value::text);
    Ok(vec![word, class, Value::Bool(is_bare), of_class, of_label])
}

fn zones(c: &Call<'_>) -> Result<Rows> {
    let mut rows: Vec<Result<Vec<Value>>> = Vec::new();
    for (name, abbreviation, seconds, is_dst) in zone::all_at(c.context.transaction_us)? {
        let offset = Interval {
            micros: i64::from(seconds) * SECOND_US,
            ..Interval::default()
        };
        rows.push(Ok(vec![
            Value::text(&name),
            Value::text(&abbreviation),
            Value::Interval(offset),
            Value::Bool(is_dst),
        ]));
    }
    Ok(Box::new(rows.into_iter()))
}
