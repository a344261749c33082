//! `LIKE`, `SIMILAR TO`, and the functions that take a regular expression.

use std::ops::Range;

use super::call::{
    Body, Builtin, Call, Rows, append, array, check_size, count, invalid, scalar, text,
};
use super::series::rows_of;
use crate::case::lower;
use crate::regex::{self, Groups, Regex, legacy};
use crate::{Error, Result, Value, budget, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("~~ !~~(text|bpchar|name, text) bool", |c| {
        verdict(c, like(c, c.text(0)?, c.text(1)?)?)
    }),
    scalar(
        "~~* !~~*(text|bpchar|name, text) bool; ~~ !~~ ~~* !~~*(citext, citext|text) bool",
        |c| verdict(c, like(c, &folded(c, 0)?, &folded(c, 1)?)?),
    ),
    scalar("like_escape(text, text) text", like_escape),
    scalar(
        "similar_to_escape(text) text; similar_to_escape(text, text) text",
        |c| text(&similar_to_regex(c, 0)?),
    ),
    scalar(
        "~ !~ ~* !~*(text|bpchar|name, text) bool; ~ !~ ~* !~*(citext, citext|text) bool",
        |c| {
            let flags = if c.name.contains('*') { "i" } else { "" };
            verdict(c, search(c, c.text(1)?, flags, 1)?.is_match()?)
        },
    ),
    scalar(
        "regexp_like(text, text) bool; regexp_like(text, text, text) bool",
        |c| without_global(c, 2, 1)?.is_match().map(Value::Bool),
    ),
    scalar(
        "regexp_match(text, text) _text; regexp_match(text, text, text) _text",
        first_match,
    ),
    scalar(
        "regexp_count(text, text) int4; regexp_count(text, text, int4) int4; \
         regexp_count(text, text, int4, text) int4",
        |c| {
            let mut search = without_global(c, 3, parameter(c, 2, "start", 1)?)?;
            let mut matches = 0;
            while search.find()?.is_some() {
                matches += 1;
            }
            count(matches)
        },
    ),
    scalar(
        "regexp_substr(text, text) text; regexp_substr(text, text, int4) text; \
         regexp_substr(text, text, int4, int4) text; regexp_substr(text, text, int4, int4, text) text; \
         regexp_substr(text, text, int4, int4, text, int4) text",
        |c| Ok(part(c.text(0)?, selected_span(c, 4)?)),
    ),
    scalar(
        "regexp_instr(text, text) int4; regexp_instr(text, text, int4) int4; \
         regexp_instr(text, text, int4, int4) int4; regexp_instr(text, text, int4, int4, int4) int4; \
         regexp_instr(text, text, int4, int4, int4, text) int4; \
         regexp_instr(text, text, int4, int4, int4, text, int4) int4",
        |c| {
            let (whole, side) = (c.text(0)?, parameter(c, 4, "endoption", 0)?);
            if side > 1 {
                return Err(invalid_parameter("endoption", side as i64));
            }
            let offset = selected_span(c, 5)?.map(|span| [span.start, span.end][side]);
            count(offset.map_or(0, |offset| whole[..offset].chars().count() + 1))
        },
    ),
    scalar("substring(text, text) text", |c| first_group(c, c.text(1)?)),
    scalar("substring(text, text, text) text", |c| {
        first_group(c, &similar_to_regex(c, 1)?)
    }),
    scalar(
        "regexp_replace(text, text, text) text; regexp_replace(text, text, text, text) text",
        |c| {
            let flags = c.text_or(3, "");
            replace(c, flags, 1, (!flags.contains('g')).into())
        },
    ),
    scalar(
        "regexp_replace(text, text, text, int4) text; regexp_replace(text, text, text, int4, int4) text; \
         regexp_replace(text, text, text, int4, int4, text) text",
        |c| {
            let nth = if c.has(4) {
                parameter(c, 4, "n", 0)?
            } else {
                1
            };
            replace(c, c.text_or(5, ""), parameter(c, 3, "start", 1)?, nth)
        },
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

fn folded(c: &Call<'_>, at: usize) -> Result<String> {
    let whole = c.text(at)?;
    if whole.is_ascii() {
        return Ok(whole.to_ascii_lowercase());
    }
    whole
        .chars()
        .map(|letter| budget::spend(1).map(|()| lower(letter)))
        .collect()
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
        budget::spend(1)?;
        let escapes = !is_escaped && Some(letter) == escape;
        if escapes || (letter == '\\' && !is_escaped) {
            out.push('\\');
        }
        out.extend((!escapes).then_some(letter));
        is_escaped = escapes;
    }
    text(&out)
}

/// Translates the argument `at`, whose escape character is the next argument.
fn similar_to_regex(c: &Call<'_>, at: usize) -> Result<String> {
    let escape = escape_letter(c.text_or(at + 1, "\\"))?;
    if c.is_legacy() {
        return legacy::similar_to_regex(c.text(at)?, escape);
    }
    let (mut out, mut letters) = (String::from("^(?:"), c.text(at)?.chars());
    let mut separators = ["){1,1}?(", "){1,1}(?:"].into_iter();
    // The number of open brackets, and the offset in `out` of the outermost one.
    let (mut depth, mut bracket) = (0, 0);
    while let Some(letter) = letters.next() {
        check_size(out.len())?;
        match letter {
            _ if Some(letter) == escape => match letters.next() {
                Some('"') if depth == 0 => {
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
            '[' => {
                if depth == 0 {
                    bracket = out.len();
                }
                depth += 1;
                out.push(letter);
            }
            ']' if depth > 0 && !matches!(&out[bracket..], "[" | "[^") => {
                depth -= 1;
                out.push(letter);
            }
            _ if depth > 0 => out.push(letter),
            '%' => out += ".*",
            '_' => out.push('.'),
            '(' => out += "(?:",
            '.' | '^' | '$' => out.extend(['\\', letter]),
            _ => out.push(letter),
        }
    }
    Ok(out + ")$")
}

fn invalid_parameter(name: &str, value: i64) -> Error {
    invalid(format!("invalid value for parameter \"{name}\": {value}"))
}

/// Returns an optional argument whose default is also its minimum.
fn parameter(c: &Call<'_>, at: usize, name: &str, min: i64) -> Result<usize> {
    match c.int_or(at, min)? {
        value if value < min => Err(invalid_parameter(name, value)),
        value => Ok(value as usize),
    }
}

enum Search<'a> {
    Current(regex::Search<'a>),
    Legacy(legacy::Search<'a>),
}

impl<'a> Search<'a> {
    fn text(&self) -> &'a str {
        match self {
            Self::Current(it) => it.text,
            Self::Legacy(it) => it.text,
        }
    }

    fn group_count(&self) -> usize {
        match self {
            Self::Current(it) => it.regex.groups,
            Self::Legacy(it) => it.regex.captures_len() - 1,
        }
    }

    fn is_match(&mut self) -> Result<bool> {
        match self {
            Self::Current(it) => it.is_match(),
            Self::Legacy(it) => Ok(it.regex.is_match(it.text)),
        }
    }

    fn find(&mut self) -> Result<Option<Range<usize>>> {
        match self {
            Self::Current(it) => it.find(),
            Self::Legacy(it) => it.find(),
        }
    }

    fn groups(&mut self, found: Range<usize>) -> Result<Groups> {
        match self {
            Self::Current(it) => it.groups(found),
            Self::Legacy(it) => Ok(it.groups(&found)),
        }
    }
}

/// Searches the first argument from the character `start`, which counts from 1.
fn search<'a>(c: &Call<'a>, pattern: &str, flags: &str, start: usize) -> Result<Search<'a>> {
    let whole = c.text(0)?;
    let mut rest = whole.chars();
    let is_beyond = start > 1 && rest.nth(start - 2).is_none();
    let from = whole.len() - rest.as_str().len() + usize::from(is_beyond);
    Ok(if c.is_legacy() {
        let regex = legacy::compile(pattern, flags)?;
        Search::Legacy(legacy::Search {
            regex,
            text: whole,
            next: from.min(whole.len()),
        })
    } else {
        Search::Current(regex::Search::new(
            Regex::compile(pattern, flags)?,
            whole,
            from,
        ))
    })
}

fn without_global<'a>(c: &Call<'a>, flags_at: usize, start: usize) -> Result<Search<'a>> {
    let flags = c.text_or(flags_at, "");
    if flags.contains('g') {
        return Err(invalid(format!(
            "{}() does not support the \"global\" option",
            c.name
        )));
    }
    search(c, c.text(1)?, flags, start)
}

fn part(whole: &str, span: Option<Range<usize>>) -> Value {
    span.map_or(Value::Null, |span| Value::text(&whole[span]))
}

/// Returns a group of the match `nth`, which counts from 1. Without groups, group 1 is the whole match.
fn nth_span(search: &mut Search<'_>, nth: usize, group: usize) -> Result<Option<Range<usize>>> {
    for _ in 1..nth {
        if search.find()?.is_none() {
            return Ok(None);
        }
    }
    Ok(match search.find()? {
        Some(found) if group > usize::from(search.group_count() == 0) => {
            search.groups(found)?.get(group).cloned().flatten()
        }
        found => found,
    })
}

/// Returns the span that the arguments of `regexp_substr` or `regexp_instr` select.
fn selected_span(c: &Call<'_>, flags_at: usize) -> Result<Option<Range<usize>>> {
    let (start, nth) = (parameter(c, 2, "start", 1)?, parameter(c, 3, "n", 1)?);
    let group = parameter(c, flags_at + 1, "subexpr", 0)?;
    nth_span(&mut without_global(c, flags_at, start)?, nth, group)
}

fn first_group(c: &Call<'_>, pattern: &str) -> Result<Value> {
    let span = nth_span(&mut search(c, pattern, "", 1)?, 1, 1)?;
    Ok(part(c.text(0)?, span))
}

/// Returns the groups of the next match, or the whole match of a pattern without groups.
fn next_groups(search: &mut Search<'_>) -> Result<Option<Value>> {
    let Some(found) = search.find()? else {
        return Ok(None);
    };
    let groups = search
        .groups(found)?
        .into_iter()
        .skip(search.group_count().min(1));
    array(&mut groups.map(|span| part(search.text(), span))).map(Some)
}

pub(super) fn first_match(c: &Call<'_>) -> Result<Value> {
    Ok(next_groups(&mut without_global(c, 2, 1)?)?.unwrap_or(Value::Null))
}

pub(super) fn all_matches(c: &Call<'_>) -> Result<Rows> {
    let (flags, mut all, mut size) = (c.text_or(2, ""), Vec::new(), 0);
    let (mut search, is_global) = (search(c, c.text(1)?, flags, 1)?, flags.contains('g'));
    while (is_global || all.is_empty())
        && let Some(row) = next_groups(&mut search)?
    {
        size += row.memory_size();
        check_size(size)?;
        all.push(row);
    }
    Ok(rows_of(Value::Array(all.into())))
}

/// Replaces the match `nth`, or all matches if that is 0.
pub(super) fn replace(c: &Call<'_>, flags: &str, start: usize, nth: usize) -> Result<Value> {
    let mut search = search(c, c.text(1)?, flags, start)?;
    let (whole, mut out, mut copied) = (search.text(), String::new(), 0);
    while let Some(found) = nth_span(&mut search, nth, 0)? {
        append(&mut out, &whole[copied..found.start])?;
        copied = found.end;
        let (mut rest, mut groups) = (c.text(2)?, Vec::new());
        while let Some((before, after)) = rest.split_once('\\') {
            budget::spend(1)?;
            let (part, skipped) = match after.bytes().next() {
                Some(digit @ b'1'..=b'9') => {
                    if groups.is_empty() {
                        groups = search.groups(found.clone())?;
                    }
                    let span = groups.get(usize::from(digit - b'0')).cloned().flatten();
                    (&whole[span.unwrap_or_default()], 1)
                }
                Some(b'&') => (&whole[found.clone()], 1),
                other => ("\\", usize::from(other == Some(b'\\'))),
            };
            append(&mut out, before)?;
            append(&mut out, part)?;
            rest = &after[skipped..];
        }
        append(&mut out, rest)?;
        if nth > 0 {
            break;
        }
    }
    append(&mut out, &whole[copied..])?;
    text(&out)
}

pub(super) fn split(c: &Call<'_>) -> Result<Value> {
    let mut search = without_global(c, 2, 1)?;
    let (whole, mut parts, mut start) = (search.text(), Vec::new(), 0);
    while let Some(separator) = search.find()? {
        // An empty match separates nothing at either end, or directly after another match.
        if separator.start < whole.len() && separator.end > start {
            check_size(parts.len() * size_of::<Value>())?;
            parts.push(start..separator.start);
            start = separator.end;
        }
    }
    parts.push(start..whole.len());
    array(&mut parts.into_iter().map(|span| Value::text(&whole[span])))
}
