//! The functions that depend on the locale, under the collation C: only ASCII characters are letters.

use flotilla_sql_types::functions::Function;
use flotilla_sql_types::{Context, Error, Result, Value};

use super::Expr;

/// Whether the collation can change the result of a call. `rest` follows its first argument.
pub(crate) fn may_differ(name: &str, rest: &[Expr]) -> bool {
    let is_regex =
        matches!(name, "~" | "!~" | "~*" | "!~*" | "substring") || name.starts_with("regexp_");
    if !is_regex {
        return matches!(name, "lower" | "upper" | "initcap" | "~~*" | "!~~*");
    }
    let constants = rest.iter().map(|expr| match expr {
        Expr::Constant(value) => Some(value.clone()),
        _ => None,
    });
    let constants: Option<Vec<Value>> = constants.collect();
    constants.is_none_or(|rest| regex_may_differ(name, None, &rest))
}

/// Whether a regular expression may ask for the class or the case of a character outside of ASCII. `None` is any text.
fn regex_may_differ(name: &str, text: Option<&str>, rest: &[Value]) -> bool {
    let [Value::Text(pattern), options @ ..] = rest else {
        return false;
    };
    let has = |test: fn(char) -> bool| {
        text.is_none_or(|text| text.contains(|c: char| !c.is_ascii() && test(c)))
    };
    let escapes = |letters: &[u8]| {
        let mut pairs = pattern.as_bytes().windows(2);
        pairs.any(|pair| pair[0] == b'\\' && letters.contains(&pair[1]))
    };
    let mut flags = options
        .iter()
        .skip(usize::from(name == "regexp_replace"))
        .filter_map(Value::as_str);
    let ignores_case = name.ends_with('*')
        || pattern.trim_start_matches("***:").starts_with("(?")
        || flags.any(|flags| flags.contains('i'));
    (ignores_case && (!pattern.is_ascii() || escapes(b"uUx23")) && has(char::is_alphabetic))
        || (escapes(b"wWmMyY") && has(char::is_alphanumeric))
        || (escapes(b"sS") && has(char::is_whitespace))
        || (pattern.contains("[:") && has(|_| true))
}

pub(crate) fn unsupported_regex() -> Error {
    Error::unsupported("matching classes or cases of non-ASCII text under the collation C")
        .hint("List the characters, as in [A-Za-z], or add COLLATE \"C.utf8\".")
}

/// Calls a function for which [`may_differ`] holds. `LIKE` stands for `ILIKE`.
pub(crate) fn call(function: &Function, values: &[Value], types: &Context) -> Result<Value> {
    let [Value::Text(text), rest @ ..] = values else {
        return function.call(values, types);
    };
    let lower = |text: &str| Value::text(&text.to_ascii_lowercase());
    match (function.name, rest) {
        ("lower", _) => Ok(lower(text)),
        ("upper", _) => Ok(Value::text(&text.to_ascii_uppercase())),
        ("initcap", _) => {
            let mut is_in_word = false;
            let letters = text.chars().map(|letter| {
                match std::mem::replace(&mut is_in_word, letter.is_ascii_alphanumeric()) {
                    true => letter.to_ascii_lowercase(),
                    false => letter.to_ascii_uppercase(),
                }
            });
            Ok(Value::text(&letters.collect::<String>()))
        }
        ("~~" | "!~~", [Value::Text(pattern)]) => {
            function.call(&[lower(text), lower(pattern)], types)
        }
        (name, _) if regex_may_differ(name, Some(text), rest) => Err(unsupported_regex()),
        _ => function.call(values, types),
    }
}
