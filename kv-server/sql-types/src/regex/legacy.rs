//! Patterns under the [legacy rules](crate::functions::legacy), which are those of the crate `regex`. Stored index entries depend on every
//! detail of this translation, so it must not change.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use regex::{Regex, RegexBuilder};

use super::{CACHED_PATTERNS_MAX, Groups};
use crate::{Error, Result, budget, code};

const COMPILED_BYTES_MAX: usize = 4 << 20;

thread_local! {
    /// The patterns that this thread compiled last, each with its flags.
    static COMPILED: RefCell<VecDeque<(String, String, Rc<Regex>)>> =
        const { RefCell::new(VecDeque::new()) };
}

pub(crate) fn similar_to_regex(pattern: &str, escape: Option<char>) -> Result<String> {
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
            // The part before the first separator matches as little as it can.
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

pub(crate) fn compile(pattern: &str, flags: &str) -> Result<Rc<Regex>> {
    COMPILED.with_borrow_mut(|cache| {
        if let Some(found) = cache
            .iter()
            .find(|entry| entry.0 == pattern && entry.1 == flags)
        {
            return Ok(found.2.clone());
        }
        super::check_items(pattern.len() / size_of::<char>())?;
        budget::reserve(COMPILED_BYTES_MAX)?;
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
                    return Err(Error::new(
                        code::INVALID_PARAMETER_VALUE,
                        format!("invalid regular expression option: \"{flag}\""),
                    ));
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

/// The successive matches of a pattern in a text.
pub(crate) struct Search<'a> {
    pub(crate) regex: Rc<Regex>,
    pub(crate) text: &'a str,
    /// The next match starts here or later.
    pub(crate) next: usize,
}

impl Search<'_> {
    pub(crate) fn find(&mut self) -> Result<Option<Range<usize>>> {
        let Some(rest) = self.text.get(self.next..) else {
            return Ok(None);
        };
        budget::spend(rest.len())?;
        let found = self.regex.find_at(self.text, self.next);
        Ok(found.map(|found| {
            let step = self.text[found.start()..]
                .chars()
                .next()
                .map_or(1, char::len_utf8);
            self.next = found.end().max(found.start() + step);
            found.range()
        }))
    }

    pub(crate) fn groups(&self, found: &Range<usize>) -> Groups {
        let captures = self.regex.captures_at(self.text, found.start);
        let groups = captures.iter().flat_map(regex::Captures::iter);
        groups.map(|group| Some(group?.range())).collect()
    }
}
