//! The parser `default`, which splits a text into words, numbers, addresses, paths and markup.
//!
//! A URL or a hyphenated word is one token, and its parts follow as further tokens. Each scanning method takes the offset at which it
//! starts, and returns the offset at which its match ends.

use std::cell::Cell;

use unicode_normalization::char::is_combining_mark;

use crate::error::Result;
use crate::{budget, regex};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    AsciiWord = 1,
    Word,
    NumWord,
    Email,
    Url,
    Host,
    Scientific,
    Version,
    NumPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    NumHyphenated,
    AsciiHyphenated,
    Hyphenated,
    UrlPath,
    File,
    Decimal,
    Signed,
    Unsigned,
    Entity,
}

/// The rows of `ts_token_type`.
#[rustfmt::skip]
pub(crate) const KINDS: [(Kind, &str, &str); 23] = [
    (Kind::AsciiWord, "asciiword", "Word, all ASCII"),
    (Kind::Word, "word", "Word, all letters"),
    (Kind::NumWord, "numword", "Word, letters and digits"),
    (Kind::Email, "email", "Email address"),
    (Kind::Url, "url", "URL"),
    (Kind::Host, "host", "Host"),
    (Kind::Scientific, "sfloat", "Scientific notation"),
    (Kind::Version, "version", "Version number"),
    (Kind::NumPart, "hword_numpart", "Hyphenated word part, letters and digits"),
    (Kind::Part, "hword_part", "Hyphenated word part, all letters"),
    (Kind::AsciiPart, "hword_asciipart", "Hyphenated word part, all ASCII"),
    (Kind::Blank, "blank", "Space symbols"),
    (Kind::Tag, "tag", "XML tag"),
    (Kind::Protocol, "protocol", "Protocol head"),
    (Kind::NumHyphenated, "numhword", "Hyphenated word, letters and digits"),
    (Kind::AsciiHyphenated, "asciihword", "Hyphenated word, all ASCII"),
    (Kind::Hyphenated, "hword", "Hyphenated word, all letters"),
    (Kind::UrlPath, "url_path", "URL path"),
    (Kind::File, "file", "File or path name"),
    (Kind::Decimal, "float", "Decimal notation"),
    (Kind::Signed, "int", "Signed integer"),
    (Kind::Unsigned, "uint", "Unsigned integer"),
    (Kind::Entity, "entity", "XML entity"),
];

impl Kind {
    pub(super) fn has_parts(self) -> bool {
        matches!(
            self,
            Self::Url | Self::NumHyphenated | Self::AsciiHyphenated | Self::Hyphenated
        )
    }
}

/// Chooses among the kinds for ASCII letters, for any letters, and for letters with digits.
fn classify(word: &str, [ascii, letters, digits]: [Kind; 3]) -> Kind {
    match word.bytes().any(|it| it.is_ascii_digit()) {
        true => digits,
        false if word.is_ascii() => ascii,
        false => letters,
    }
}

pub(crate) fn split<'a>(
    text: &'a str,
    has_ascii_locale: bool,
    emit: &mut dyn FnMut(Kind, &'a str) -> Result<()>,
) -> Result<()> {
    let mut scanner = Scanner {
        text,
        has_ascii_locale,
        is_in_script: false,
        work: Cell::new(0),
    };
    let mut at = 0;
    while at < text.len() {
        let (kind, end) = scanner.token(at);
        budget::spend(budget::STEP + scanner.work.take())?;
        let token = &text[at..end];
        emit(kind, token)?;
        at = end;
        if kind == Kind::Url {
            let (host, path) = token.split_at(token.find('/').expect("a URL has a path"));
            emit(Kind::Host, host)?;
            emit(Kind::UrlPath, path)?;
        } else if kind.has_parts() {
            for (number, part) in token.split('-').enumerate() {
                budget::spend(budget::STEP)?;
                if number > 0 {
                    emit(Kind::Blank, "-")?;
                }
                emit(
                    classify(part, [Kind::AsciiPart, Kind::Part, Kind::NumPart]),
                    part,
                )?;
            }
            // This hyphen is not the sign of a number.
            if scanner.byte(at) == b'-' && scanner.word_end(at + 1) > at + 1 {
                emit(Kind::Blank, "-")?;
                at += 1;
            }
        }
    }
    Ok(())
}

struct Scanner<'a> {
    text: &'a str,
    /// In the locale C, all characters beyond ASCII count as letters.
    has_ascii_locale: bool,
    /// The content of `<script>` and `<style>` is blank.
    is_in_script: bool,
    /// The bytes that it has looked at. A failed match can read far beyond the token.
    work: Cell<usize>,
}

impl Scanner<'_> {
    /// 0 at the end.
    fn byte(&self, at: usize) -> u8 {
        self.text.as_bytes().get(at).copied().unwrap_or(0)
    }

    fn letter(&self, at: usize) -> char {
        self.text[at..].chars().next().unwrap_or('\0')
    }

    fn skip(&self, at: usize, test: impl Fn(char) -> bool) -> usize {
        let length = self.text[at..]
            .find(|it| !test(it))
            .unwrap_or(self.text.len() - at);
        self.work.set(self.work.get() + length + 1);
        at + length
    }

    fn is_alphanumeric(&self, letter: char) -> bool {
        regex::is_alphanumeric(letter) || (self.has_ascii_locale && !letter.is_ascii())
    }

    fn word_end(&self, at: usize) -> usize {
        self.skip(at, |it| {
            self.is_alphanumeric(it) || (!it.is_ascii() && is_combining_mark(it))
        })
    }

    fn digits(&self, at: usize) -> Option<usize> {
        self.byte(at)
            .is_ascii_digit()
            .then(|| self.skip(at, |it| it.is_ascii_digit()))
    }

    fn after(&self, at: usize, sign: u8) -> Option<usize> {
        (self.byte(at) == sign).then_some(at + 1)
    }

    fn token(&mut self, at: usize) -> (Kind, usize) {
        let first = self.letter(at);
        let found = match first {
            '<' => self.tag(at).map(|end| (Kind::Tag, end)),
            _ if self.is_in_script => None,
            '-' | '+' => self.digits(at + 1).map(|end| match self.number(end) {
                Some((Kind::Version, _)) => (Kind::Blank, at + 1),
                number => number.unwrap_or((Kind::Signed, end)),
            }),
            '&' => self.entity(at + 1).map(|end| (Kind::Entity, end)),
            '.' if !matches!(self.byte(at + 1), b'.' | b'/') => None,
            '.' | '~' => self.file(at),
            '/' => self.file(at + 1),
            _ if self.is_alphanumeric(first) => Some(
                self.address(at, true)
                    .unwrap_or_else(|| self.word_or_number(at)),
            ),
            _ => None,
        };
        let is_blank = |it| {
            it != '<'
                && (self.is_in_script
                    || !(matches!(it, '-' | '+' | '&' | '/') || self.is_alphanumeric(it)))
        };
        found.unwrap_or_else(|| (Kind::Blank, self.skip(at + first.len_utf8(), is_blank)))
    }

    fn exponent(&self, at: usize) -> Option<usize> {
        let at = self.after(at, b'e').or(self.after(at, b'E'))?;
        self.digits(at + usize::from(matches!(self.byte(at), b'+' | b'-')))
    }

    /// The rest of a number after its first digits.
    fn number(&self, mut at: usize) -> Option<(Kind, usize)> {
        let mut dots = 0;
        while let Some(end) = self.after(at, b'.').and_then(|at| self.digits(at)) {
            (at, dots) = (end, dots + 1);
        }
        match (dots, self.exponent(at)) {
            (2.., _) => Some((Kind::Version, at)),
            (_, Some(end)) => Some((Kind::Scientific, end)),
            (1, None) => Some((Kind::Decimal, at)),
            _ => None,
        }
    }

    /// A host, whose last label has only letters. Unless it is the end of an email address, it can also start one, or a URL.
    fn address(&self, start: usize, is_whole: bool) -> Option<(Kind, usize)> {
        let label = |at| self.skip(at, |it| it.is_ascii_alphanumeric());
        let (mut end, mut host) = (label(start), None);
        if end == start
            || self
                .digits(start)
                .and_then(|at| self.exponent(at))
                .is_some()
        {
            return None;
        }
        while matches!(self.byte(end), b'.' | b'-' | b'_')
            && self.byte(end + 1).is_ascii_alphanumeric()
        {
            let next = label(end + 1);
            if self.byte(end) == b'.'
                && next - end > 2
                && self.text[end + 1..next]
                    .bytes()
                    .all(|it| it.is_ascii_alphabetic())
            {
                host = Some(next);
            }
            end = next;
        }
        if is_whole && let Some(email) = self.email(end) {
            return Some(email);
        }
        let end = self
            .after(host?, b':')
            .and_then(|at| self.digits(at))
            .or(host)?;
        let path = self.after(end, b'/').filter(|_| is_whole);
        Some(
            match path.map(|at| {
                self.skip(at, |it| {
                    it.is_ascii_graphic() && !"\"<>\\^`{|}".contains(it)
                })
            }) {
                Some(path) if path > end + 1 => (Kind::Url, path),
                _ => (Kind::Host, end),
            },
        )
    }

    fn email(&self, at: usize) -> Option<(Kind, usize)> {
        Some((Kind::Email, self.address(self.after(at, b'@')?, false)?.1))
    }

    fn word_or_number(&self, start: usize) -> (Kind, usize) {
        let (digits, end) = (self.digits(start), self.word_end(start));
        if let Some(number) = digits.and_then(|at| self.number(at)) {
            return number;
        }
        let kind = match digits == Some(end) {
            true => Kind::Unsigned,
            false => classify(
                &self.text[start..end],
                [Kind::AsciiWord, Kind::Word, Kind::NumWord],
            ),
        };
        let longer = match (self.byte(end), kind) {
            (b'-', Kind::AsciiWord | Kind::Word | Kind::NumWord) => self.hyphenated(start, end),
            (b'/', Kind::AsciiWord | Kind::NumWord | Kind::Unsigned) => self.file(end + 1),
            (b'.', Kind::AsciiWord | Kind::NumWord) if self.starts_name(end + 1) => {
                self.file(end + 1)
            }
            (b'@', Kind::NumWord) => self.email(end),
            (b':', Kind::AsciiWord) if self.text[end..].starts_with("://") => {
                Some((Kind::Protocol, end + 3))
            }
            _ => None,
        };
        longer.unwrap_or((kind, end))
    }

    fn hyphenated(&self, start: usize, first: usize) -> Option<(Kind, usize)> {
        let mut end = first;
        while let Some(at) = self.after(end, b'-')
            && self.is_alphanumeric(self.letter(at))
            && self.digits(at) != Some(self.word_end(at))
        {
            end = self.word_end(at);
        }
        let kinds = [Kind::AsciiHyphenated, Kind::Hyphenated, Kind::NumHyphenated];
        (end > first).then(|| (classify(&self.text[start..end], kinds), end))
    }

    fn starts_name(&self, at: usize) -> bool {
        self.byte(at).is_ascii_alphanumeric() || self.byte(at) == b'_'
    }

    /// The rest of a path, from the start of a component. It ends after a name or `..`.
    fn file(&self, mut at: usize) -> Option<(Kind, usize)> {
        let mut found = None;
        loop {
            let start = at;
            self.work.set(self.work.get() + 2);
            if self.text[at..].starts_with("..") {
                at += 2;
                if matches!(self.byte(at), 0 | b'/') || regex::is_space(self.letter(at)) {
                    found = Some((Kind::File, at));
                }
            } else {
                at += usize::from(matches!(self.byte(at), b'.' | b'~'));
                let mut name = Some(at);
                while let Some(first) = name.filter(|at| self.starts_name(*at)) {
                    at = self.skip(first, |it| {
                        it.is_ascii_alphanumeric() || matches!(it, '_' | '-')
                    });
                    (found, name) = (Some((Kind::File, at)), self.after(at, b'.'));
                }
            }
            if at == start || self.byte(at) != b'/' {
                return found;
            }
            at += 1;
        }
    }

    fn xml_name(&self, at: usize) -> Option<usize> {
        let starts = self.byte(at).is_ascii_alphabetic() || matches!(self.byte(at), b':' | b'_');
        starts.then(|| self.skip(at, |it| self.is_alphanumeric(it) || ":_.-".contains(it)))
    }

    fn entity(&self, at: usize) -> Option<usize> {
        let end = match [self.byte(at), self.byte(at + 1)] {
            [b'#', b'x' | b'X'] if self.byte(at + 2).is_ascii_hexdigit() => {
                self.skip(at + 2, |it| it.is_ascii_hexdigit())
            }
            [b'#', _] => self.digits(at + 1)?,
            _ => self.xml_name(at)?,
        };
        self.after(end, b';')
    }

    fn tag(&mut self, start: usize) -> Option<usize> {
        let name = match [1, 2, 3].map(|ahead| self.byte(start + ahead)) {
            [b'!', b'-', b'-'] => {
                let length = self.text[start + 4..].find("-->");
                self.work
                    .set(self.work.get() + length.unwrap_or(self.text.len() - start));
                return Some(start + length? + "<!---->".len());
            }
            [b'!', b'D' | b'd', _] | [b'?', b'x', _] => return self.attributes(start + 3),
            [b'/', first, _] if first.is_ascii_alphabetic() => start + 2,
            _ => start + 1,
        };
        let end = self.xml_name(name)?;
        if self.byte(end) != b'>' && !regex::is_space(self.letter(end)) {
            return self.after(self.after(end, b'/')?, b'>');
        }
        if ["script", "style"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(&self.text[name..end]))
        {
            self.is_in_script = name == start + 1;
        }
        self.attributes(end)
    }

    fn attributes(&self, mut at: usize) -> Option<usize> {
        loop {
            at = self.skip(at, |it| {
                it.is_ascii_alphanumeric() || "=-_#/:.&?%~".contains(it) || regex::is_space(it)
            });
            let quote @ ('"' | '\'') = self.letter(at) else {
                return self.after(at, b'>');
            };
            let is_escaped = Cell::new(false);
            let end = self.skip(at + 1, |it| {
                is_escaped.replace(it == '\\' && !is_escaped.get()) || it != quote
            });
            at = self.after(end, quote as u8)?;
        }
    }
}
