//! Compiles the regular expressions that clients send in filters, events and prepared queries.
//!
//! Clients write Go's syntax (RE2), which this module translates for the `regex` crate. In Go, `\d`, `\s`, `\w` and `\b` are ASCII,
//! `\Q...\E` quotes text, a brace that starts no repetition is a literal, and classes have no nesting and no set operators. Syntax that
//! Go refuses is passed on unchanged.

use std::fmt::Write;

use regex::{Regex, RegexBuilder};

/// Large classes in all patterns of one [`Compiler`]. `regex` expands and case-folds each of them before its size limit applies.
const LARGE_CLASSES_MAX: usize = 32;
/// A range of more characters is a large class.
const SMALL_RANGE_MAX: u32 = 4_096;

/// Compiles the patterns of one request, which share a bound on the work.
#[derive(Default)]
pub(crate) struct Compiler {
    large_classes: usize,
}

/// What a character or an escape stands for.
enum Atom {
    Literal(char),
    /// A class in the syntax of `regex`, and whether it is large inside another class.
    Class(String, bool),
    /// Anything else, in the syntax of `regex`.
    Other(String),
}

impl Compiler {
    /// Compiles a pattern to at most `bytes_max` bytes.
    ///
    /// # Errors
    /// The pattern is invalid or too large.
    pub(crate) fn compile(&mut self, pattern: &str, bytes_max: usize) -> Result<Regex, String> {
        let translated = self.translate(pattern);
        if self.large_classes > LARGE_CLASSES_MAX {
            return Err(format!(
                "more than {LARGE_CLASSES_MAX} large character classes"
            ));
        }
        let built = RegexBuilder::new(&translated).size_limit(bytes_max).build();
        // The earlier lines of a syntax error quote the translation, which the client does not know.
        built.map_err(|error| {
            error
                .to_string()
                .lines()
                .last()
                .unwrap_or_default()
                .to_owned()
        })
    }

    fn translate(&mut self, mut rest: &str) -> String {
        let mut out = String::with_capacity(rest.len());
        loop {
            if let Some(quoted) = rest.strip_prefix(r"\Q") {
                let (text, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
                out.push_str(&regex::escape(text));
                rest = after;
                continue;
            }
            match take(&mut rest) {
                None => return out,
                Some('\\') => match self.escape(&mut rest) {
                    Atom::Literal(literal) => push_literal(&mut out, literal),
                    Atom::Class(text, _) | Atom::Other(text) => out.push_str(&text),
                },
                Some('[') => self.class(&mut rest, &mut out),
                Some('{') if !is_repetition(rest) => out.push_str(r"\{"),
                Some(other) => out.push(other),
            }
        }
    }

    /// Translates a class whose `[` was taken. One that is not closed stays so, and `regex` refuses it.
    fn class(&mut self, rest: &mut &str, out: &mut String) {
        out.push('[');
        if let Some(after) = rest.strip_prefix('^') {
            out.push('^');
            *rest = after;
        }
        let mut is_first = true;
        loop {
            if !std::mem::take(&mut is_first)
                && let Some(after) = rest.strip_prefix(']')
            {
                *rest = after;
                return out.push(']');
            }
            let low = match named_class(rest).or_else(|| self.member(rest)) {
                None => return,
                Some(Atom::Literal(low)) => low,
                Some(Atom::Class(text, is_large)) => {
                    self.large_classes += usize::from(is_large);
                    out.push_str(&text);
                    continue;
                }
                Some(Atom::Other(text)) => {
                    out.push_str(&text);
                    continue;
                }
            };
            push_literal(out, low);
            if let Some(after) = rest
                .strip_prefix('-')
                .filter(|after| !after.starts_with(']'))
            {
                *rest = after;
                out.push('-');
                match self.member(rest) {
                    None => return,
                    Some(Atom::Literal(high)) => {
                        self.large_classes += usize::from(
                            u32::from(high).saturating_sub(low.into()) > SMALL_RANGE_MAX,
                        );
                        push_literal(out, high);
                    }
                    // No range ends in a class, so `regex` refuses it.
                    Some(Atom::Class(..)) => out.push_str(r"\d"),
                    Some(Atom::Other(text)) => {
                        self.large_classes += 1;
                        out.push_str(&text);
                    }
                }
            }
        }
    }

    fn member(&mut self, rest: &mut &str) -> Option<Atom> {
        Some(match take(rest)? {
            '\\' => self.escape(rest),
            literal => Atom::Literal(literal),
        })
    }

    /// Translates an escape whose backslash was taken.
    fn escape(&mut self, rest: &mut &str) -> Atom {
        let Some(letter) = take(rest) else {
            return Atom::Other("\\".to_owned());
        };
        let ascii = |members: &str| match letter.is_ascii_uppercase() {
            true => Atom::Class(format!("[^{members}]"), true),
            false => Atom::Class(format!("[{members}]"), false),
        };
        let unchanged = || Atom::Other(format!("\\{letter}"));
        match letter {
            'd' | 'D' => ascii("0-9"),
            's' | 'S' => ascii(r"\t\n\f\r "),
            'w' | 'W' => ascii("0-9A-Za-z_"),
            'b' | 'B' => Atom::Other(format!(r"(?-u:\{letter})")),
            'p' | 'P' => {
                self.large_classes += 1;
                let name = argument(rest, 1);
                let negated = name.strip_prefix('^');
                let letter = if (letter == 'P') == negated.is_some() {
                    'p'
                } else {
                    'P'
                };
                Atom::Class(format!(r"\{letter}{{{}}}", negated.unwrap_or(name)), false)
            }
            'x' => {
                let digits = argument(rest, 2);
                let code = u32::from_str_radix(digits, 16)
                    .ok()
                    .and_then(char::from_u32);
                code.map_or_else(|| Atom::Other(format!(r"\x{{{digits}}}")), Atom::Literal)
            }
            '0'..='7' => {
                let more = rest
                    .bytes()
                    .take(2)
                    .take_while(|byte| (b'0'..=b'7').contains(byte));
                let (digits, after) = rest.split_at(more.count());
                *rest = after;
                let code = u32::from_str_radix(&format!("{letter}{digits}"), 8).ok();
                // A single digit other than zero would be a backreference.
                let code = code.filter(|_| letter == '0' || !digits.is_empty());
                code.and_then(char::from_u32)
                    .map_or_else(unchanged, Atom::Literal)
            }
            'a' => Atom::Literal('\x07'),
            'f' => Atom::Literal('\x0c'),
            'n' => Atom::Literal('\n'),
            'r' => Atom::Literal('\r'),
            't' => Atom::Literal('\t'),
            'v' => Atom::Literal('\x0b'),
            _ if letter.is_ascii() && !letter.is_ascii_alphanumeric() => Atom::Literal(letter),
            _ => unchanged(),
        }
    }
}

fn take(rest: &mut &str) -> Option<char> {
    let first = rest.chars().next()?;
    *rest = &rest[first.len_utf8()..];
    Some(first)
}

/// Takes the text between braces, or else `length` characters.
fn argument<'a>(rest: &mut &'a str, length: usize) -> &'a str {
    let text = *rest;
    let (argument, after) = match text.strip_prefix('{') {
        // The opening brace stays in an argument that is not closed, so `regex` refuses it.
        Some(inner) => inner.split_once('}').unwrap_or((text, "")),
        None => text.split_at(text.chars().take(length).map(char::len_utf8).sum()),
    };
    *rest = after;
    argument
}

/// Takes a class such as `[:alpha:]` or `[:^alpha:]`.
fn named_class(rest: &mut &str) -> Option<Atom> {
    let inner = rest.strip_prefix("[:")?;
    let name = inner.strip_prefix('^').unwrap_or(inner);
    let after = name
        .trim_start_matches(|next: char| next.is_ascii_lowercase())
        .strip_prefix(":]")?;
    let class = Atom::Class(
        rest[..rest.len() - after.len()].to_owned(),
        inner.starts_with('^'),
    );
    *rest = after;
    Some(class)
}

/// Whether the text after a `{` is `n}`, `n,}` or `n,m}`.
fn is_repetition(text: &str) -> bool {
    let is_digit = |next: char| next.is_ascii_digit();
    let after = text.trim_start_matches(is_digit);
    let end = after.strip_prefix(',').unwrap_or(after);
    after.len() < text.len() && end.trim_start_matches(is_digit).starts_with('}')
}

fn push_literal(out: &mut String, literal: char) {
    let _ = write!(out, r"\x{{{:x}}}", u32::from(literal));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compile(pattern: &str) -> Result<Regex, String> {
        Compiler::default().compile(pattern, 1 << 20)
    }

    #[test]
    fn pattern_in_gos_syntax_matches_what_it_matches_in_go() {
        for (pattern, matching, other) in [
            (r"^\w{1,63}$", "web_1", "über"),
            (r"^[\w-]{1,30}$", "a-b", "a.b"),
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^\d\D\s\S\W$", "1a aü", "\u{663}a aü"),
            (r"\bber\b", "über", "uber"),
            (r"\Bber", "uber", "über"),
            (r"^\Qa-b.\E+$", "a-b..", "a-bc"),
            (r"\Q[a", "[a", "a"),
            (r"^a{$", "a{", "a"),
            (r"^{a}x{,2}y{2,}$", "{a}x{,2}yyy", "{a}xyy"),
            (r"^[+--]$", "-", "."),
            (r"^[]a[]+$", "]a[", "b"),
            (r"^[^]]$", "a", "]"),
            (r"^[a&&b~~]+$", "a&b~", "c"),
            (r"^[[:upper:][:^ascii:]\d]+$", "Aü1", "a"),
            (r"^\<\_\101\x42\x{43}\0\>$", "<_ABC\0>", "_ABC"),
            (r"^\pL\p{Greek}\p{^Greek}\P{^Greek}$", "üαaα", "üααα"),
            (r"(?i)^(?P<name>[a-c\t-\r]+)\z", "aB\n", "d"),
        ] {
            let compiled = compile(pattern).unwrap();
            assert!(compiled.is_match(matching), "{pattern} {matching}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }

    #[test]
    fn invalid_pattern_is_refused() {
        for pattern in [
            "[a", "[]", "[a-", r"[a-\d]", "[b-a]", "(", "a\\", r"\1", r"\p{L", r"\xg", "a{2,1}",
        ] {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn large_classes_are_counted_over_all_patterns_of_a_request() {
        for class in [r"\pN", r"[a\W]", r"[\x00-\x{10ffff}]", "[[:^alpha:]]"] {
            let mut compiler = Compiler::default();
            for _ in 0..LARGE_CLASSES_MAX {
                compiler.compile(class, 1 << 20).unwrap();
            }
            let error = compiler.compile(class, 1 << 20).unwrap_err();
            assert!(
                error.contains("large character classes"),
                "{class}: {error}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_translated_without_a_panic(pattern in r"[\[\]\\{}^:,\-QExpw017aé]{0,16}") {
            Compiler::default().translate(&pattern);
        }
    }
}
