//! Compares with `types.out`, which `record-types` writes from PostgreSQL. A line has a kind, three
//! arguments and the answer, separated by tabs.

use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{
    Context, Error, Interval, Modifier, Numeric, Result, TimeZone, Type, Value, code, compare, fit,
    from_binary, from_text, json, to_text, utf8, write_binary,
};

use super::{context, hex};

fn type_of(text: &str) -> Result<(Type, Modifier)> {
    let mut parts = text.split(['(', ',', ')']);
    let name = parts.next().unwrap_or_default();
    Type::by_name(
        name,
        &parts
            .filter_map(|part| part.parse().ok())
            .collect::<Vec<_>>(),
    )
}

fn cast_forms(from: &str, to: &str, input: &str, cx: &Context) -> Result<String> {
    let ((from, _), (to, modifier)) = (type_of(from)?, type_of(to)?);
    let value = if from == Type::UNKNOWN {
        Value::Interval(Interval::parse(input, modifier)?)
    } else {
        let missing = || {
            Error::new(
                code::CANNOT_COERCE,
                format!("cannot cast type {from} to {to}"),
            )
        };
        let cast = cast::find(from, to, Coercion::Explicit).ok_or_else(missing)?;
        fit(
            to,
            modifier,
            cast.apply(from_text(from, input, cx)?, cx)?,
            true,
        )?
    };
    if value.is_null() {
        return Ok("NULL".to_owned());
    }
    let mut bytes = Vec::new();
    write_binary(to, &value, &mut bytes);
    let text = to_text(to, &value, cx);
    assert_eq!(to_text(to, &from_binary(to, &bytes)?, cx), text);
    Ok(format!("{text}\t{}", hex(&bytes)))
}

fn answer(kind: &str, [a, b, c]: [&str; 3], expected: &str, cx: &Context) -> Result<String> {
    Ok(match kind {
        "cast" => cast_forms(a, b, c, cx)?,
        "common" => cast::common_type("COALESCE", &[type_of(a)?.0, type_of(b)?.0])?.to_string(),
        "context" => {
            let (from, to) = (type_of(a)?.0, type_of(b)?.0);
            let all = [
                ("i", Coercion::Implicit),
                ("a", Coercion::Assignment),
                ("e", Coercion::Explicit),
            ];
            let weakest = all
                .iter()
                .find(|(_, coercion)| cast::find(from, to, *coercion).is_some());
            weakest.map_or("none", |found| found.0).to_owned()
        }
        "order" => {
            let ty = type_of(a)?.0;
            let values = expected
                .split('|')
                .map(|text| Ok((text, from_text(ty, text, cx)?)));
            let mut values = values.collect::<Result<Vec<_>>>()?;
            values.sort_by(|a, b| compare(ty, &a.1, &b.1));
            values
                .iter()
                .map(|value| value.0)
                .collect::<Vec<_>>()
                .join("|")
        }
        _ => {
            let (a, b) = (Numeric::parse(a)?, Numeric::parse(b)?);
            let result = match c {
                "+" => a.add(&b),
                "*" => a.mul(&b),
                "/" => a.div(&b),
                _ => a.rem(&b),
            };
            result?.to_string()
        }
    })
}

#[test]
fn recorded_cases_get_the_answers_of_postgresql() {
    let cx = context();
    let mut differences = Vec::new();
    let lines: Vec<_> = include_str!("../types.out").lines().collect();
    assert!(lines.len() > 4000);
    for line in lines {
        let [kind, a, b, c, expected] = line.splitn(5, '\t').collect::<Vec<_>>()[..] else {
            panic!("malformed line: {line}");
        };
        let found = answer(kind, [a, b, c], expected, &cx)
            .unwrap_or_else(|error| format!("ERROR {} {}", error.code, error.message));
        if found != expected {
            differences.push(format!("{line}\n    found {found}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn type_names_are_formatted_or_refused() {
    for (name, expected) in [
        ("varchar(10)", "character varying(10)"),
        ("_numeric(5,-2)", "numeric(5,-2)[]"),
        ("timestamptz(9)", "timestamp(6) with time zone"),
        ("interval(7176,2)", "interval day to second(2)"),
        ("interval(32767)", "interval"),
        ("varchar(0)", "22023"),
        ("numeric(1001)", "22023"),
        ("int4(1)", "42601"),
        ("macaddr", "0A000"),
        ("_money", "0A000"),
        ("nothing", "42704"),
    ] {
        let found = type_of(name).map_or_else(|e| e.code.to_owned(), |(ty, m)| ty.format(m));
        assert_eq!(found, expected);
    }
}

#[test]
fn input_beyond_a_limit_is_refused() {
    let cx = context();
    let refusal = |ty, text: &str| from_text(ty, text, &cx).unwrap_err().code;
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert!(from_text(Type::JSONB, &nested(json::DEPTH_MAX), &cx).is_ok());
    assert_eq!(refusal(Type::JSONB, &nested(json::DEPTH_MAX + 1)), "54001");
    assert_eq!(refusal(Type::JSON, &nested(100_000)), "54001");
    assert_eq!(
        refusal(Type::JSONB, &format!("[{}0]", "1e131000,".repeat(600))),
        "54000"
    );
    assert_eq!(refusal(Type::TEXT, "a\0"), "22021");
    assert_eq!(refusal(Type::INT4_ARRAY, "{{{{{{{1}}}}}}}"), "54000");
    assert!(
        utf8(b"a\xC3(")
            .unwrap_err()
            .message
            .ends_with("\"UTF8\": 0xc3 0x28")
    );
    assert_eq!(from_binary(Type::INT4, &[0; 3]).unwrap_err().code, "08P01");
    assert_eq!(from_binary(Type::INT4, &[0; 5]).unwrap_err().code, "22P03");
    let (ty, modifier) = type_of("varchar(2)").unwrap();
    assert_eq!(
        fit(ty, modifier, Value::text("abc"), false)
            .unwrap_err()
            .code,
        "22001"
    );
    assert_eq!(
        fit(ty, modifier, Value::text("ab "), false),
        Ok(Value::text("ab"))
    );
}

#[test]
fn settings_change_the_text_forms() {
    let mut cx = context();
    assert_eq!(
        to_text(
            Type::DATE,
            &from_text(Type::DATE, "today", &cx).unwrap(),
            &cx
        ),
        "2024-01-01"
    );
    let now = from_text(Type::TIMESTAMPTZ, "now", &cx).unwrap();
    for (setting, name, text) in [
        ("utc", "UTC", "2024-01-02 03:04:05+00"),
        ("asia/kolkata", "Asia/Kolkata", "2024-01-02 08:34:05+05:30"),
        ("-3", "<-03>+03", "2024-01-02 00:04:05-03"),
        ("GMT+02:00", "GMT+02:00", "2024-01-02 01:04:05-02"),
        (
            "INTERVAL '+01:30'",
            "<+01:30>-01:30",
            "2024-01-02 04:34:05+01:30",
        ),
    ] {
        cx.time_zone = TimeZone::parse(setting).unwrap();
        assert_eq!(
            (cx.time_zone.name(), &*to_text(Type::TIMESTAMPTZ, &now, &cx)),
            (name, text)
        );
    }
    assert_eq!(TimeZone::parse("Mars/Base").unwrap_err().code, "22023");
    cx.extra_float_digits = 0;
    assert_eq!(to_text(Type::FLOAT8, &Value::Float(0.1 + 0.2), &cx), "0.3");
}
