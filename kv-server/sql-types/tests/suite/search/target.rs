//! The fuzz target for text search and the operator classes of GIN. `tests/fuzz` runs it under libFuzzer.

use std::sync::Arc;

use flotilla_sql_types::inverted::{Class, Search, Shape, Term};
use flotilla_sql_types::{
    Context, Host, Result, Type, Value, from_binary, from_text, functions, to_text, utf8,
    write_binary,
};

struct FixedHost;

impl Host for FixedHost {
    fn now_us(&self) -> i64 {
        0
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
}

type Typed = (Type, Value);

fn call(name: &str, arguments: &[&Typed], cx: &Context) -> Option<Typed> {
    let (types, values): (Vec<_>, Vec<_>) = arguments.iter().copied().cloned().unzip();
    let function = functions::function(name, &types).expect("the function exists");
    let result = function
        .call(&values, cx)
        .inspect_err(|error| assert_ne!(error.code, "XX000"));
    Some((function.result, result.ok()?))
}

fn finds(search: &Search, terms: &[Term]) -> bool {
    match &search.shape {
        Shape::Term(term) => terms.contains(term),
        Shape::Range([(prefix, _), _]) => terms.iter().any(|term| term.starts_with(prefix)),
        Shape::AtLeast(count, parts) => {
            parts.iter().filter(|part| finds(part, terms)).count() >= *count
        }
        Shape::Not(inner) => !finds(inner, terms),
    }
}

fn check_index(
    class: Class,
    operator: &str,
    row: &Typed,
    operand: &Typed,
    cx: &Context,
) -> Option<()> {
    let holds = call(operator, &[row, operand], cx)?.1 == Value::Bool(true);
    let search = class.search(row.0, operator, &operand.1, cx).ok()?;
    let is_found = finds(&search, &class.terms(row.0, &row.1, cx).ok()?);
    assert!(
        is_found == holds || (is_found && !search.is_exact),
        "{row:?} {operator} {operand:?}"
    );
    Some(())
}

/// The lines of the input are a document, a query, and the options of a headline.
pub(crate) fn run(data: &[u8]) {
    let (cx, mut lines) = (
        &Context::new(Arc::new(FixedHost)),
        data.split(|byte| *byte == b'\n'),
    );
    let lines: [&[u8]; 3] =
        std::array::from_fn(|_| lines.next().filter(|it| it.len() < 400).unwrap_or_default());
    let [document, query, options] =
        &lines.map(|line| (Type::TEXT, Value::text(utf8(line).unwrap_or_default())));
    let parsed = |ty, line| {
        utf8(line)
            .and_then(|text| from_text(ty, text, cx))
            .or_else(|_| from_binary(ty, line))
            .ok()
            .map(|it| (ty, it))
    };
    let vectors = [
        parsed(Type::TSVECTOR, lines[0]),
        call("to_tsvector", &[document], cx),
    ];
    let web = call("websearch_to_tsquery", &[query], cx).expect("any text is a web search");
    let queries = [
        parsed(Type::TSQUERY, lines[1]),
        call("to_tsquery", &[query], cx),
        Some(web),
    ];
    for (ty, value) in vectors.iter().chain(&queries).flatten() {
        let (text, mut binary) = (to_text(*ty, value, cx), Vec::new());
        assert_eq!(
            from_text(*ty, &text, cx).map(|copy| to_text(*ty, &copy, cx)),
            Ok(text)
        );
        write_binary(*ty, value, &mut binary);
        assert_eq!(from_binary(*ty, &binary).as_ref(), Ok(value));
    }
    for query in queries.iter().flatten() {
        call("querytree", &[query], cx);
        call("ts_headline", &[document, query, options], cx);
        for vector in vectors.iter().flatten() {
            call("ts_rank", &[vector, query], cx);
            call("ts_rank_cd", &[vector, query], cx);
            check_index(Class::Lexemes, "@@", vector, query, cx);
        }
    }
    for operator in Class::Trigrams.operators() {
        check_index(Class::Trigrams, operator, document, query, cx);
    }
    for (operator, ty) in [
        ("@>", Type::JSONB),
        ("?", Type::TEXT),
        ("@?", Type::JSONPATH),
        ("@@", Type::JSONPATH),
    ] {
        if let Some((row, operand)) = parsed(Type::JSONB, lines[0]).zip(parsed(ty, lines[1])) {
            check_index(Class::Json, operator, &row, &operand, cx);
        }
    }
}
