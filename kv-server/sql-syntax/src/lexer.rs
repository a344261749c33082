//! Finds the tokens of a text. It copies nothing, and it never fails: a fault is a token too, so
//! the parser reports the first error in the text, and a script can be split in spite of faults.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An identifier or keyword without quotes.
    Word,
    QuotedName,
    String,
    BitString,
    /// Only digits.
    Integer,
    Decimal,
    Parameter,
    Operator,
    Punctuation,
    Fault(Fault),
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    OpenString,
    OpenDollarString,
    OpenName,
    OpenComment,
    EmptyName,
    NumberJunk,
    ParameterJunk,
    LongOperator,
}

impl Fault {
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::OpenString => "unterminated quoted string",
            Self::OpenDollarString => "unterminated dollar-quoted string",
            Self::OpenName => "unterminated quoted identifier",
            Self::OpenComment => "unterminated /* comment",
            Self::EmptyName => "zero-length delimited identifier",
            Self::NumberJunk => "trailing junk after numeric literal",
            Self::ParameterJunk => "trailing junk after parameter",
            Self::LongOperator => "operator too long",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token {
    pub(crate) kind: Kind,
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// The longest identifier or operator, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 63;

/// An iterator over the tokens of a text, without [`Kind::End`].
pub(crate) struct Lexer<'a> {
    text: &'a str,
    at: usize,
    /// The end of a run of `+` and `-` that was cut from an operator, so it is scanned only once.
    signs_end: usize,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self {
            text,
            at: 0,
            signs_end: 0,
        }
    }

    fn byte(&self, ahead: usize) -> u8 {
        self.text
            .as_bytes()
            .get(self.at + ahead)
            .copied()
            .unwrap_or(0)
    }

    fn skip_while(&mut self, is_wanted: fn(u8) -> bool) {
        while self.at < self.text.len() && is_wanted(self.byte(0)) {
            self.at += 1;
        }
    }

    /// Skips a comment, with those inside it. Returns whether it ends.
    fn block_comment(&mut self) -> bool {
        let mut depth = 0_usize;
        while self.at < self.text.len() {
            match (self.byte(0), self.byte(1)) {
                (b'/', b'*') => depth += 1,
                (b'*', b'/') => depth -= 1,
                _ => {
                    self.at += 1;
                    continue;
                }
            }
            self.at += 2;
            if depth == 0 {
                return true;
            }
        }
        false
    }

    fn token(&mut self) -> Kind {
        match (
            self.byte(0).to_ascii_lowercase(),
            self.byte(1),
            self.byte(2),
        ) {
            (b'\'', ..) => self.string(1, false, Kind::String),
            (b'e', b'\'', _) => self.string(2, true, Kind::String),
            (b'n', b'\'', _) => self.string(2, false, Kind::String),
            (b'b' | b'x', b'\'', _) => self.string(2, false, Kind::BitString),
            (b'u', b'&', b'\'') => self.string(3, false, Kind::String),
            (b'u', b'&', b'"') => self.quoted_name(3),
            (b'"', ..) => self.quoted_name(1),
            (b'0'..=b'9', ..) | (b'.', b'0'..=b'9', _) => self.number(),
            (b'$', b'0'..=b'9', _) => {
                self.at += 1;
                self.skip_while(|byte| byte.is_ascii_digit());
                self.without_junk(Kind::Parameter, Fault::ParameterJunk)
            }
            (b'$', ..) => self.dollar_string(),
            (b':', b':' | b'=', _) | (b'.', b'.', _) => {
                self.at += 2;
                Kind::Punctuation
            }
            (first, ..) if starts_word(first) => {
                self.skip_while(continues_word);
                Kind::Word
            }
            (first, ..) if is_operator(first) => self.operator(),
            _ => {
                self.at += 1;
                Kind::Punctuation
            }
        }
    }

    fn string(&mut self, prefix: usize, has_escapes: bool, kind: Kind) -> Kind {
        self.at += prefix;
        while self.at < self.text.len() {
            match (self.byte(0), self.byte(1)) {
                (b'\\', _) if has_escapes => self.at += 2,
                (b'\'', b'\'') => self.at += 2,
                (b'\'', _) => {
                    self.at += 1;
                    match continuation(&self.text.as_bytes()[self.at..]) {
                        Some(length) => self.at += length,
                        None => return kind,
                    }
                }
                _ => self.at += 1,
            }
        }
        self.at = self.text.len();
        Kind::Fault(Fault::OpenString)
    }

    fn quoted_name(&mut self, prefix: usize) -> Kind {
        self.at += prefix;
        let first = self.at;
        loop {
            self.skip_while(|byte| byte != b'"');
            if self.at == self.text.len() {
                return Kind::Fault(Fault::OpenName);
            }
            self.at += 1;
            match self.byte(0) {
                b'"' => self.at += 1,
                _ if self.at == first + 1 => return Kind::Fault(Fault::EmptyName),
                _ => return Kind::QuotedName,
            }
        }
    }

    fn dollar_string(&mut self) -> Kind {
        let start = self.at;
        self.at += 1;
        self.skip_while(|byte| byte != b'$' && continues_word(byte));
        if self.byte(0) != b'$' {
            self.at = start + 1;
            return Kind::Punctuation;
        }
        self.at += 1;
        let delimiter = &self.text[start..self.at];
        match self.text[self.at..].find(delimiter) {
            Some(length) => {
                self.at += length + delimiter.len();
                Kind::String
            }
            None => {
                self.at = self.text.len();
                Kind::Fault(Fault::OpenDollarString)
            }
        }
    }

    fn number(&mut self) -> Kind {
        let mut kind = Kind::Integer;
        self.skip_while(|byte| byte.is_ascii_digit());
        if self.byte(0) == b'.' && self.byte(1) != b'.' {
            kind = Kind::Decimal;
            self.at += 1;
            self.skip_while(|byte| byte.is_ascii_digit());
        }
        let digits = if matches!(self.byte(1), b'+' | b'-') {
            2
        } else {
            1
        };
        if matches!(self.byte(0), b'e' | b'E') && self.byte(digits).is_ascii_digit() {
            kind = Kind::Decimal;
            self.at += digits;
            self.skip_while(|byte| byte.is_ascii_digit());
        }
        self.without_junk(kind, Fault::NumberJunk)
    }

    fn without_junk(&mut self, kind: Kind, fault: Fault) -> Kind {
        if !starts_word(self.byte(0)) {
            return kind;
        }
        self.skip_while(continues_word);
        Kind::Fault(fault)
    }

    fn operator(&mut self) -> Kind {
        let start = self.at;
        self.at += 1;
        if start < self.signs_end {
            return Kind::Operator;
        }
        while is_operator(self.byte(0))
            && !matches!((self.byte(0), self.byte(1)), (b'-', b'-') | (b'/', b'*'))
        {
            self.at += 1;
        }
        // An operator made of the standard's characters does not end in a sign: `a=-1` is `a = -1`.
        let run = &self.text[start..self.at];
        if run.bytes().all(|byte| b"+-*/<>=".contains(&byte)) {
            self.signs_end = self.at;
            self.at = start + run.trim_end_matches(['+', '-']).len().max(1);
        }
        match &self.text[start..self.at] {
            "=>" => Kind::Punctuation,
            name if name.len() > NAME_BYTES_MAX => Kind::Fault(Fault::LongOperator),
            _ => Kind::Operator,
        }
    }
}

impl Iterator for Lexer<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        while self.at < self.text.len() {
            let start = self.at;
            let kind = match (self.byte(0), self.byte(1)) {
                (first, _) if first.is_ascii_whitespace() => {
                    self.at += 1;
                    continue;
                }
                (b'-', b'-') => {
                    self.skip_while(|byte| !matches!(byte, b'\n' | b'\r'));
                    continue;
                }
                (b'/', b'*') => {
                    if self.block_comment() {
                        continue;
                    }
                    Kind::Fault(Fault::OpenComment)
                }
                _ => self.token(),
            };
            return Some(Token {
                kind,
                start,
                end: self.at,
            });
        }
        None
    }
}

/// Two strings with a line break between them are one. Given the bytes after a closing quote,
/// returns how many there are up to the contents of such a second string.
pub(crate) fn continuation(rest: &[u8]) -> Option<usize> {
    let (mut has_break, mut in_comment) = (false, false);
    for (index, byte) in rest.iter().enumerate() {
        match byte {
            b'\n' | b'\r' => (has_break, in_comment) = (true, false),
            _ if in_comment || byte.is_ascii_whitespace() => {}
            b'-' if rest.get(index + 1) == Some(&b'-') => in_comment = true,
            b'\'' if has_break => return Some(index + 1),
            _ => break,
        }
    }
    None
}

fn starts_word(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

fn continues_word(byte: u8) -> bool {
    starts_word(byte) || byte.is_ascii_digit() || byte == b'$'
}

fn is_operator(byte: u8) -> bool {
    matches!(byte, b'+' | b'-' | b'*' | b'/' | b'<' | b'>' | b'=')
        || matches!(
            byte,
            b'~' | b'!' | b'@' | b'#' | b'%' | b'^' | b'&' | b'|' | b'`' | b'?'
        )
}
