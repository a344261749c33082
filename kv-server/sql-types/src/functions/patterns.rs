//! `LIKE`, `SIMILAR TO` and regular expressions.
//!
//! Regular expressions are translated for the crate `regex`, which matches in linear time. It has no
//! back references and no lookaround. Of alternatives it takes the first that matches, where
//! PostgreSQL takes the longest; whether a text matches is the same.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use regex::{Captures, Regex, RegexBuilder};

use super::call::{
    Body, Builtin, Call, Rows, append, array, check_size, count, invalid, scalar, text,
};
use super::series::rows_of;
use super::strings::{lower, slice};
use crate::{Error, Result, Value, code};

const CACHED_PATTERNS_MAX: usize = 16;
const COMPILED_BYTES_MAX: usize = 4 << 20;

thread_local! {
    /// The patterns that this thread compiled last, each with its flags.
    static COMPILED: RefCell<VecDeque<(String, String, Rc<Regex>)>> =
        const { RefCell::new(VecDeque::new()) };
}

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("~~ !~~(text|bpchar|name, text) bool", |c| {
        verdict(c, like(c, c.text(0)?, c.text(1)?)?)
    }),
    scalar("~~* !~~*(text|bpchar|name, text) bool", |c| {
        let folded = |at| {
            c.text(at)
                .map(|text| text.chars().map(lower).collect::<String>())
        };
        verdict(c, like(c, &folded(0)?, &folded(1)?)?)
    }),
    scalar("like_escape(text, text) text", like_escape),
    scalar(
        "similar_to_escape(text) text; similar_to_escape(text, text) text",
        |c| {
            text(&similar_to_regex(
                c.text(0)?,
                escape_letter(c.text_or(1, "\\"))?,
            )?)
        },
    ),
    scalar("~ !~ ~* !~*(text|bpchar|name, text) bool", |c| {
        let flags = if c.name.ends_with('*') { "i" } else { "" };
        verdict(c, compile(c.text(1)?, flags)?.is_match(c.text(0)?))
    }),
    scalar(
        "regexp_like(text, text) bool; regexp_like(text, text, text) bool",
        |c| Ok(Value::Bool(without_global(c, 2)?.is_match(c.text(0)?))),
    ),
    scalar(
        "regexp_match(text, text) _text; regexp_match(text, text, text) _text",
        |c| {
            without_global(c, 2)?
                .captures(c.text(0)?)
                .map_or(Ok(Value::Null), |found| groups(&found))
        },
    ),
    scalar(
        "regexp_count(text, text) int4; regexp_count(text, text, int4) int4",
        |c| {
            let start = c.int_or(2, 1)?;
            if start <= 0 {
                return Err(invalid(format!(
                    "invalid value for parameter \"start\": {start}"
                )));
            }
            let rest = slice(c.text(0)?, start as usize - 1..usize::MAX);
            count(
                matches(
                    &*compile(c.text(1)?, "")?,
                    c.text(0)?,
                    c.text(0)?.len() - rest.len(),
                )
                .count(),
            )
        },
    ),
    scalar("regexp_substr(text, text) text", |c| {
        let found = compile(c.text(1)?, "")?.find(c.text(0)?);
        Ok(found.map_or(Value::Null, |found| Value::text(found.as_str())))
    }),
    scalar("substring(text, text) text", |c| {
        first_group(c.text(0)?, c.text(1)?)
    }),
    scalar("substring(text, text, text) text", |c| {
        first_group(
            c.text(0)?,
            &similar_to_regex(c.text(1)?, escape_letter(c.text(2)?)?)?,
        )
    }),
    scalar(
        "regexp_replace(text, text, text) text; regexp_replace(text, text, text, text) text",
        replace,
    ),
    scalar(
        "regexp_split_to_array(text, text) _text; regexp_split_to_array(text, text, text) _text",
        split,
    ),
    Builtin::new(
        "regexp_split_to_table(text, text) text; regexp_split_to_table(text, text, text) text",
        Body::Table(|c| Ok(rows_of(split(c)?))),
    ),
    Builtin::new(
        "regexp_matches(text, text) _text; regexp_matches(text, text, text) _text",
        Body::Table(all_matches),
    ),
];

fn verdict(c: &Call<'_>, is_match: bool) -> Result<Value> {
    Ok(Value::Bool(is_match != c.name.starts_with('!')))
}

/// After a mismatch only the last `%` takes another character, so nothing recurses.
fn like(c: &Call<'_>, whole: &str, pattern: &str) -> Result<bool> {
    let (mut rest, mut wanted) = (whole.chars(), pattern.chars());
    let mut last_percent = None;
    for step in 1u64.. {
        if step % (1 << 16) == 0 {
            c.context.host.check_cancel()?;
        }
        if rest.as_str().is_empty() {
            break;
        }
        let is_match = match wanted.next() {
            Some('%') if wanted.as_str().is_empty() => return Ok(true),
            Some('%') => {
                last_percent = Some((rest.clone(), wanted.clone()));
                true
            }
            Some('_') => rest.next().is_some(),
            Some('\\') if wanted.as_str().is_empty() => {
                let message = "LIKE pattern must not end with escape character";
                return Err(Error::new(code::INVALID_ESCAPE_SEQUENCE, message));
            }
            Some('\\') => wanted.next() == rest.next(),
            letter => letter == rest.next(),
        };
        if !is_match {
            let Some((from, after)) = &mut last_percent else {
                return Ok(false);
            };
            from.next();
            (rest, wanted) = (from.clone(), after.clone());
        }
    }
    Ok(wanted.all(|letter| letter == '%'))
}

fn escape_letter(escape: &str) -> Result<Option<char>> {
    if escape.chars().count() > 1 {
        return Err(
            Error::new(code::INVALID_ESCAPE_SEQUENCE, "invalid escape string")
                .hint("Escape string must be empty or one character."),
        );
    }
    Ok(escape.chars().next())
}

/// Rewrites a pattern so that its escape character is the backslash.
fn like_escape(c: &Call<'_>) -> Result<Value> {
    let escape = escape_letter(c.text(1)?)?;
    let (mut out, mut is_escaped) = (String::new(), false);
    for letter in c.text(0)?.chars() {
        let escapes = !is_escaped && Some(letter) == escape;
        if escapes || (letter == '\\' && !is_escaped) {
            out.push('\\');
        }
        out.extend((!escapes).then_some(letter));
        is_escaped = escapes;
    }
    text(&out)
}

fn similar_to_regex(pattern: &str, escape: Option<char>) -> Result<String> {
    let (mut out, mut letters) = (String::from("^(?:"), pattern.chars());
    let has_separator = escape.is_some_and(|escape| pattern.contains(&format!("{escape}\"")));
    let (mut is_in_class, mut separators) = (false, ["){1,1}?(", "){1,1}(?:"].into_iter());
    while let Some(letter) = letters.next() {
        match letter {
            _ if Some(letter) == escape => match letters.next() {
                Some('"') if !is_in_class => {
                    out += separators.next().ok_or_else(|| {
                        Error::new(
                            code::INVALID_USE_OF_ESCAPE_CHARACTER,
                            "SQL regular expression may not contain more than two \
                             escape-double-quote separators",
                        )
                    })?;
                }
                Some(escaped) => out.extend(['\\', escaped]),
                None => {}
            },
            '\\' => out += "\\\\",
            '[' | ']' => {
                is_in_class = letter == '[';
                out.push(letter);
            }
            _ if is_in_class => out.push(letter),
            // What precedes the first separator matches as little as it can.
            '%' if has_separator && separators.len() == 2 => out += ".*?",
            '%' => out += ".*",
            '_' => out.push('.'),
            '(' => out += "(?:",
            '.' | '^' | '$' => out.extend(['\\', letter]),
            _ => out.push(letter),
        }
    }
    Ok(out + ")$")
}

fn invalid_regex(reason: &str) -> Error {
    Error::new(
        code::INVALID_REGULAR_EXPRESSION,
        format!("invalid regular expression: {reason}"),
    )
}

/// Rewrites what PostgreSQL's advanced regular expressions spell differently.
fn translate(pattern: &str, flags: &str) -> Result<String> {
    // Options at the start of the pattern override the flags.
    let options = pattern
        .strip_prefix("(?")
        .and_then(|rest| rest.split_once(')'));
    let options = options
        .map(|(options, _)| options)
        .filter(|options| options.bytes().all(|byte| byte.is_ascii_lowercase()));
    let case = flags
        .chars()
        .chain(options.unwrap_or_default().chars())
        .rfind(|flag| matches!(flag, 'i' | 'c'));
    let (mut out, mut letters) = (String::new(), pattern.chars());
    // The length of `out` where the members of the open bracket expression start.
    let mut class = None;
    while let Some(letter) = letters.next() {
        let rest = letters.as_str();
        match (letter, class) {
            ('\\', _) => match letters
                .next()
                .ok_or_else(|| invalid_regex("invalid escape \\ sequence"))?
            {
                '1'..='9' => {
                    return Err(Error::unsupported(
                        "a back reference in a regular expression",
                    ));
                }
                'y' => out += r"\b",
                'Y' => out += r"\B",
                'm' => out += r"\b{start}",
                'M' => out += r"\b{end}",
                'Z' => out += r"\z",
                'b' => out += r"\x08",
                'B' => out += r"\\",
                'e' => out += r"\x1B",
                'p' | 'P' | 'z' => return Err(invalid_regex("invalid escape \\ sequence")),
                known if known.is_ascii_alphanumeric() => out.extend(['\\', known]),
                plain => out += &format!("\\x{{{:x}}}", u32::from(plain)),
            },
            ('[', None) => {
                out.push('[');
                out.extend(rest.starts_with('^').then(|| letters.next()).flatten());
                class = Some(out.len());
            }
            ('[', Some(_)) if rest.starts_with(':') => {
                let (name, after) = rest[1..]
                    .split_once(":]")
                    .ok_or_else(|| invalid_regex("brackets [] not balanced"))?;
                out += named_class(match name {
                    "upper" | "lower" if case == Some('i') => "alpha",
                    _ => name,
                })?;
                letters = after.chars();
            }
            (']', Some(start)) if out.len() > start => {
                out.push(']');
                class = None;
            }
            ('[' | ']' | '&' | '~' | '#' | ' ', Some(_)) => out.extend(['\\', letter]),
            ('(', None)
                if ["?=", "?!", "?<=", "?<!"]
                    .iter()
                    .any(|start| rest.starts_with(start)) =>
            {
                return Err(Error::unsupported("lookaround in a regular expression"));
            }
            ('{', None) if !rest.starts_with(|first: char| first.is_ascii_digit()) => out += r"\{",
            _ => out.push(letter),
        }
    }
    Ok(out)
}

fn named_class(name: &str) -> Result<&'static str> {
    Ok(match name {
        "alpha" => r"\p{Alphabetic}",
        "alnum" => r"\p{Alphabetic}0-9",
        "lower" => r"\p{Lowercase}",
        "upper" => r"\p{Uppercase}",
        "space" => r"\s",
        "word" => r"\w",
        "print" => r"\P{Cc}",
        "graph" => r"[^\p{Cc}\s]",
        "ascii" => "[:ascii:]",
        "blank" => "[:blank:]",
        "cntrl" => "[:cntrl:]",
        "digit" => "[:digit:]",
        "punct" => "[:punct:]",
        "xdigit" => "[:xdigit:]",
        _ => return Err(invalid_regex("invalid character class")),
    })
}

fn compile(pattern: &str, flags: &str) -> Result<Rc<Regex>> {
    COMPILED.with_borrow_mut(|cache| {
        if let Some(found) = cache
            .iter()
            .find(|entry| entry.0 == pattern && entry.1 == flags)
        {
            return Ok(found.2.clone());
        }
        let source = if flags.contains('q') {
            regex::escape(pattern)
        } else {
            translate(pattern, flags)?
        };
        let mut builder = RegexBuilder::new(&source);
        builder
            .dot_matches_new_line(true)
            .size_limit(COMPILED_BYTES_MAX);
        for flag in flags.chars() {
            match flag {
                'g' | 'q' => &mut builder,
                'i' | 'c' => builder.case_insensitive(flag == 'i'),
                'x' | 't' => builder.ignore_whitespace(flag == 'x'),
                'm' | 'n' | 'p' | 's' | 'w' => builder
                    .multi_line(matches!(flag, 'm' | 'n' | 'w'))
                    .dot_matches_new_line(matches!(flag, 's' | 'w')),
                'b' | 'e' => {
                    return Err(Error::unsupported(format_args!(
                        "regular expression option \"{flag}\""
                    )));
                }
                _ => {
                    return Err(invalid(format!(
                        "invalid regular expression option: \"{flag}\""
                    )));
                }
            };
        }
        let regex = Rc::new(builder.build().map_err(|error| {
            let message = error.to_string();
            invalid_regex(message.rsplit("error: ").next().unwrap_or(&message))
        })?);
        cache.truncate(CACHED_PATTERNS_MAX - 1);
        cache.push_front((pattern.to_owned(), flags.to_owned(), regex.clone()));
        Ok(regex)
    })
}

fn without_global(c: &Call<'_>, flags_at: usize) -> Result<Rc<Regex>> {
    let flags = c.text_or(flags_at, "");
    if flags.contains('g') {
        return Err(invalid(format!(
            "{}() does not support the \"global\" option",
            c.name
        )));
    }
    compile(c.text(1)?, flags)
}

/// Unlike `Regex::captures_iter`, this also finds an empty match right after another match.
fn matches<'a>(
    regex: &'a Regex,
    whole: &'a str,
    start: usize,
) -> impl Iterator<Item = Captures<'a>> {
    let mut next = Some(start);
    std::iter::from_fn(move || {
        let found = regex.captures_at(whole, next?)?;
        let all = found.get(0)?;
        next = if all.is_empty() {
            whole[all.end()..]
                .chars()
                .next()
                .map(|letter| all.end() + letter.len_utf8())
        } else {
            Some(all.end())
        };
        Some(found)
    })
}

fn group(found: &Captures<'_>, at: usize) -> Value {
    found
        .get(at)
        .map_or(Value::Null, |part| Value::text(part.as_str()))
}

/// Returns the groups, or the whole match of a pattern without groups.
fn groups(found: &Captures<'_>) -> Result<Value> {
    array(&mut (usize::from(found.len() > 1)..found.len()).map(|at| group(found, at)))
}

fn first_group(whole: &str, pattern: &str) -> Result<Value> {
    let found = compile(pattern, "")?.captures(whole);
    Ok(found.map_or(Value::Null, |found| {
        group(&found, usize::from(found.len() > 1))
    }))
}

fn match_limit(flags: &str) -> usize {
    if flags.contains('g') { usize::MAX } else { 1 }
}

fn all_matches(c: &Call<'_>) -> Result<Rows> {
    let (regex, mut all, mut size) = (compile(c.text(1)?, c.text_or(2, ""))?, Vec::new(), 0);
    for found in matches(&regex, c.text(0)?, 0).take(match_limit(c.text_or(2, ""))) {
        c.context.host.check_cancel()?;
        let row = groups(&found)?;
        size += row.memory_size();
        check_size(size)?;
        all.push(row);
    }
    Ok(rows_of(Value::Array(all.into())))
}

fn replace(c: &Call<'_>) -> Result<Value> {
    let (whole, flags) = (c.text(0)?, c.text_or(3, ""));
    let (regex, mut out, mut copied) = (compile(c.text(1)?, flags)?, String::new(), 0);
    for found in matches(&regex, whole, 0).take(match_limit(flags)) {
        c.context.host.check_cancel()?;
        let Some(all) = found.get(0) else { continue };
        out += &whole[copied..all.start()];
        copied = all.end();
        let mut rest = c.text(2)?;
        while let Some((before, after)) = rest.split_once('\\') {
            let (part, skipped) = match after.bytes().next() {
                Some(digit @ b'1'..=b'9') => (
                    found
                        .get(usize::from(digit - b'0'))
                        .map_or("", |part| part.as_str()),
                    1,
                ),
                Some(b'&') => (all.as_str(), 1),
                other => ("\\", usize::from(other == Some(b'\\'))),
            };
            append(&mut out, before)?;
            append(&mut out, part)?;
            rest = &after[skipped..];
        }
        append(&mut out, rest)?;
    }
    text(&(out + &whole[copied..]))
}

fn split(c: &Call<'_>) -> Result<Value> {
    let (whole, regex, mut start) = (c.text(0)?, without_global(c, 2)?, 0);
    let separators = regex.find_iter(whole).map(|found| found.range());
    // An empty match at either end separates nothing.
    let separators = separators.filter(|found| found.start < whole.len() && found.end > 0);
    array(
        &mut separators
            .chain(std::iter::once(whole.len()..whole.len()))
            .map(|separator| {
                Value::text(&whole[std::mem::replace(&mut start, separator.end)..separator.start])
            }),
    )
}
