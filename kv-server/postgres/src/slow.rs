//! A member's slowest statements of the last hour, for its web page.
//!
//! A fast statement costs two readings of the clock and a comparison. The list never holds a literal, a comment or the value of a
//! parameter, because these can be secrets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::registry::lock;

/// Shorter statements are not slow. The page's list of requests has the same threshold.
pub(crate) const SLOW: Duration = Duration::from_millis(10);
const STATEMENTS_MAX: usize = 20;
const AGE_US_MAX: i64 = 3_600_000_000;
const TEXT_BYTES_MAX: usize = 1_024;

/// A statement that took long, whether it succeeded or failed.
#[derive(Clone, Debug)]
pub struct SlowStatement {
    /// When it ended, in microseconds since 1970.
    pub end_us: i64,
    /// Its duration, including waits for locks and for the client.
    pub took: Duration,
    /// The database of its session.
    pub database: String,
    /// The start of its text, with `?` for each literal. Empty if the text is unknown.
    pub text: String,
}

/// The slowest first.
#[derive(Default)]
pub(crate) struct SlowStatements(Mutex<Vec<SlowStatement>>);

impl SlowStatements {
    pub(crate) fn record(&self, end_us: i64, took: Duration, database: &str, text: &str) {
        let mut all = lock(&self.0);
        all.retain(|one| end_us - one.end_us < AGE_US_MAX);
        if all
            .get(STATEMENTS_MAX - 1)
            .is_none_or(|last| last.took < took)
        {
            all.truncate(STATEMENTS_MAX - 1);
            all.push(SlowStatement {
                end_us,
                took,
                database: database.to_owned(),
                text: redact(text),
            });
            all.sort_by_key(|one| Reverse(one.took));
        }
    }

    pub(crate) fn list(&self, now_us: i64) -> Vec<SlowStatement> {
        let mut all = lock(&self.0).clone();
        all.retain(|one| now_us - one.end_us < AGE_US_MAX);
        all
    }
}

/// The texts of a session's prepared statements, which Execute does not repeat. It reuses its buffers, so only a new name allocates.
#[derive(Default)]
pub(crate) struct Texts {
    by_name: BTreeMap<String, String>,
    /// The number of names at which those of closed statements are removed.
    prune_at: usize,
    /// The newest portal, and its statement. Drivers execute a portal right after they bind it.
    portal: String,
    statement: String,
}

impl Texts {
    pub(crate) fn parsed(&mut self, name: &str, text: &str, exists: impl Fn(&str) -> bool) {
        // A few bytes more than the list shows, so that it can mark the cut.
        let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX + 4)];
        if let Some(known) = self.by_name.get_mut(name) {
            return text.clone_into(known);
        }
        if self.by_name.len() >= self.prune_at {
            self.by_name.retain(|name, _| exists(name));
            self.prune_at = 2 * self.by_name.len();
        }
        self.by_name.insert(name.to_owned(), text.to_owned());
    }

    pub(crate) fn bound(&mut self, portal: &str, statement: &str) {
        portal.clone_into(&mut self.portal);
        statement.clone_into(&mut self.statement);
    }

    /// Empty for any portal but the newest.
    pub(crate) fn of_portal(&self, portal: &str) -> &str {
        let text = self.by_name.get(&self.statement);
        text.filter(|_| portal == self.portal)
            .map_or("", String::as_str)
    }
}

/// The start of a text on one line, without comments, and with `?` for each literal.
fn redact(text: &str) -> String {
    let mut rest = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    let is_whole = rest.len() == text.len();
    let mut shown = String::new();
    while let Some((length, substitute)) = token(rest) {
        match substitute {
            Some(substitute) if shown.ends_with(substitute) => {}
            Some(substitute) => shown.push(substitute),
            None => shown.push_str(&rest[..length]),
        }
        rest = &rest[length..];
    }
    let cut = if is_whole && rest.is_empty() {
        ""
    } else {
        "…"
    };
    shown.trim().to_owned() + cut
}

/// The length of the first token, and what replaces it. `None` if there is none, or if its end is in doubt.
fn token(text: &str) -> Option<(usize, Option<char>)> {
    let run = |has: fn(u8) -> bool| text.bytes().skip(1).take_while(|byte| has(*byte)).count() + 1;
    let through = |end: &str, from: usize| Some(from + text[from..].find(end)? + end.len());
    Some(match text.as_bytes() {
        [] => return None,
        // Whether a backslash escapes the quote depends on the kind of string.
        [b'\'', ..] => {
            let length = through("'", 1).filter(|end| !text[..*end].ends_with("\\'"))?;
            (length, Some('?'))
        }
        [b'"', ..] => (through("\"", 1)?, None),
        [b'$', b'0'..=b'9', ..] => (run(|byte| byte.is_ascii_digit()), None),
        [b'$', ..] => {
            let tag = &text[..through("$", 1)?];
            (through(tag, tag.len())?, Some('?'))
        }
        [b'0'..=b'9', ..] => (run(|byte| byte.is_ascii_digit() || byte == b'.'), Some('?')),
        [b'-', b'-', ..] => (run(|byte| !b"\r\n".contains(&byte)), Some(' ')),
        // Comments can be nested.
        [b'/', b'*', ..] => {
            let length = through("*/", 2).filter(|end| !text[2..*end].contains("/*"))?;
            (length, Some(' '))
        }
        [first, ..] if is_letter(*first) => (
            run(|byte| is_letter(byte) || byte.is_ascii_digit() || byte == b'$'),
            None,
        ),
        [first, ..] => (1, first.is_ascii_whitespace().then_some(' ')),
    })
}

fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacted_text_has_no_literal_and_no_comment() {
        for (text, shown) in [
            (
                "SELECT é1, \"it's\", $1,\n  1.5",
                "SELECT é1, \"it's\", $1, ?",
            ),
            ("PASSWORD 'se''cret' -- secret\r, 'a\nb'", "PASSWORD ? , ?"),
            (
                "a$b, $$secret$$, $x$ $$ secret $x$ /* secret */ c",
                "a$b, ?, ? c",
            ),
            ("SELECT E'a\\' secret '", "SELECT E…"),
            ("SELECT /* /* */ secret */", "SELECT…"),
            ("SELECT /* /*/ secret */ */", "SELECT…"),
            ("SELECT 'secret", "SELECT…"),
            (&format!("SELECT '{}'", "€".repeat(400)), "SELECT…"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }

    #[test]
    fn list_keeps_the_slowest_statements_for_an_hour() {
        let slow = SlowStatements::default();
        for millis in 0..100 {
            slow.record(0, Duration::from_millis(millis * 7 % 100), "d", "");
        }
        let took = slow.list(0).into_iter().map(|one| one.took.as_millis());
        assert!(took.eq((80..100).rev()));
        assert!(slow.list(AGE_US_MAX).is_empty());
        slow.record(AGE_US_MAX, SLOW, "d", "");
        assert_eq!(slow.list(AGE_US_MAX).len(), 1);
    }

    #[test]
    fn texts_of_closed_statements_are_removed() {
        let mut texts = Texts::default();
        for name in 0..100 {
            texts.parsed(&name.to_string(), "SELECT", |name| name == "0");
        }
        assert_eq!(texts.by_name.len(), 2);
        texts.bound("p", "0");
        assert_eq!((texts.of_portal("p"), texts.of_portal("q")), ("SELECT", ""));
    }
}
