//! Compares with `calls.out`, which `record-calls` writes from PostgreSQL. A line has a name, the
//! types of the arguments, their values and the answer, separated by tabs.

use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Context, Result, Type, Value, from_text, functions, to_text};

use super::context;

fn values(texts: &[&str], types: &[Type], targets: &[Type], cx: &Context) -> Result<Vec<Value>> {
    let convert = |((&text, &from), &to)| match text {
        "NULL" => Ok(Value::Null),
        _ => cast::find(from, to, Coercion::Implicit)
            .expect("resolution chooses implicit casts")
            .apply(from_text(from, &text.replace('␤', "\n"), cx)?, cx),
    };
    texts.iter().zip(types).zip(targets).map(convert).collect()
}

fn call(name: &str, types: &[Type], texts: &[&str], cx: &Context) -> Result<(Type, Vec<Value>)> {
    if let Some(name) = name.strip_prefix("agg:") {
        let aggregate = functions::aggregate(name, types)?;
        let mut state = aggregate.start();
        for row in texts.chunks(types.len()) {
            aggregate.add(
                &mut state,
                &values(row, types, &aggregate.arguments, cx)?,
                cx,
            )?;
        }
        return Ok((aggregate.result, vec![aggregate.finish(&state, cx)?]));
    }
    if let Some(name) = name.strip_prefix("rows:") {
        let function = functions::table_function(name, types)?;
        let rows = function.call(&values(texts, types, &function.arguments, cx)?, cx)?;
        let firsts: Result<_> = rows.map(|row| Ok(row?.remove(0))).collect();
        return Ok((function.columns[0].1, firsts?));
    }
    let function = match *types {
        _ if name.starts_with(char::is_alphabetic) => functions::function(name, types)?,
        [left, right] => functions::operator(name, Some(left), right, false)?,
        _ => functions::operator(name, None, types[0], false)?,
    };
    let result = function.call(&values(texts, types, &function.arguments, cx)?, cx)?;
    Ok((function.result, vec![result]))
}

fn answer(name: &str, types: &str, texts: &[&str]) -> String {
    let cx = context();
    let named = |name| Type::by_name(name, &[]).expect("the types exist").0;
    match call(
        name,
        &types.split(' ').map(named).collect::<Vec<_>>(),
        texts,
        &cx,
    ) {
        Err(error) => format!("ERROR {}", error.code),
        Ok((_, rows)) if rows.is_empty() => "no rows".to_owned(),
        Ok((ty, rows)) => {
            let printed = rows.iter().map(|value| match value {
                Value::Null => format!("{ty} NULL"),
                _ => format!("{ty} {}", to_text(ty, value, &cx).replace('\n', "\\n")),
            });
            printed.collect::<Vec<_>>().join("; ")
        }
    }
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "a developer's larger sample is a file"
)]
fn recorded_calls_get_the_answers_of_postgresql() {
    let sample = std::env::var_os("CALLS").map(|path| std::fs::read_to_string(path).unwrap());
    let lines: Vec<_> = sample
        .as_deref()
        .unwrap_or(include_str!("../calls.out"))
        .lines()
        .collect();
    assert!(lines.len() > 1500);
    let mut differences = Vec::new();
    for line in lines {
        let [name, types, texts @ .., expected] = &line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("malformed line: {line}");
        };
        let found = answer(name, types, texts);
        if found != *expected {
            differences.push(format!("{line}\tfound {found}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn result_beyond_the_limit_is_refused() {
    let long = "a".repeat(10_000);
    for (name, types, texts) in [
        ("repeat", "text int4", &["abc", "2000000000"][..]),
        ("lpad", "text int4", &["a", "2000000000"]),
        ("format", "text text", &["%2000000000s", "a"]),
        ("replace", "text text text", &[&long, "a", &long]),
        (
            "regexp_replace",
            "text text text text",
            &[&long, "a", &long, "g"],
        ),
    ] {
        assert_eq!(answer(name, types, texts), "ERROR 54000", "{name}");
    }
}

#[test]
fn regular_expression_that_needs_backtracking_is_unsupported() {
    for pattern in [r"(a)\1", "a(?=b)", "(?<!a)b"] {
        assert_eq!(answer("~", "text text", &["ab", pattern]), "ERROR 0A000");
    }
}
