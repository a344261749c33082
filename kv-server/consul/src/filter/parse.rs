//! Reads the text of a filter. It knows no fields.

use std::iter::Peekable;
use std::vec::IntoIter;

use crate::quoted;

/// Bytes of an expression. URLs are seldom longer.
const BYTES_MAX: usize = 64 << 10;
/// How deep parentheses and negations may stand in each other.
const DEPTH_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Expression {
    All(Vec<Expression>),
    Any(Vec<Expression>),
    Not(Box<Expression>),
    Match(Match),
}

#[derive(Debug)]
pub(super) struct Match {
    pub(super) selector: Vec<String>,
    pub(super) operator: Operator,
    pub(super) is_negated: bool,
    pub(super) value: String,
}

/// `in` and `contains` are one operator, written from either side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    In,
    Matches,
    Empty,
}

impl Operator {
    pub(super) fn name(self, is_negated: bool) -> &'static str {
        match (self, is_negated) {
            (Self::Equal, false) => "Equal",
            (Self::Equal, true) => "Not Equal",
            (Self::In, false) => "In",
            (Self::In, true) => "Not In",
            (Self::Matches, false) => "Matches",
            (Self::Matches, true) => "Not Matches",
            (Self::Empty, false) => "Is Empty",
            (Self::Empty, true) => "Is Not Empty",
        }
    }
}

#[derive(Debug)]
enum Kind {
    /// Names with dots or keys in brackets between them. Keywords and bare values are such, too.
    Name(Vec<String>),
    Number(String),
    Quoted(String),
    Sign(&'static str),
    End,
}

#[derive(Debug)]
struct Token {
    kind: Kind,
    /// The number of the character at which it begins, from 1.
    at: usize,
}

impl Token {
    fn is(&self, keyword: &str) -> bool {
        match &self.kind {
            Kind::Name(names) => names.len() == 1 && names[0] == keyword,
            Kind::Sign(sign) => *sign == keyword,
            _ => false,
        }
    }

    fn expected(&self, what: &str) -> String {
        let found = match &self.kind {
            Kind::Name(names) => format!("{:?}", names.join(".")),
            Kind::Number(text) | Kind::Quoted(text) => format!("{text:?}"),
            Kind::Sign(sign) => format!("{sign:?}"),
            Kind::End => "the end".to_owned(),
        };
        format!("character {}: expected {what}, found {found}", self.at)
    }
}

pub(super) fn parse(text: &str) -> Result<Expression, String> {
    if text.len() > BYTES_MAX {
        return Err(format!("the expression is longer than {BYTES_MAX} bytes"));
    }
    let mut tokens = Tokens(scan(text)?.into_iter().peekable());
    let expression = tokens.any(0)?;
    let last = tokens.next();
    match last.kind {
        Kind::End => Ok(expression),
        _ => Err(last.expected("\"and\", \"or\" or the end")),
    }
}

/// Splits off all tokens at once: a filter is short.
fn scan(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let (mut rest, mut at) = (text, 1);
    loop {
        let token = rest.trim_start_matches([' ', '\t', '\r', '\n']);
        at += rest.len() - token.len();
        rest = token;
        let wrong = |why: &str| format!("character {at}: {why}");
        let Some(first) = rest.chars().next() else {
            let kind = Kind::End;
            tokens.push(Token { kind, at });
            return Ok(tokens);
        };
        let sign = ["(", ")", "==", "!="]
            .into_iter()
            .find(|sign| rest.starts_with(sign));
        let (kind, used) = if let Some(sign) = sign {
            (Kind::Sign(sign), sign.len())
        } else if first.is_ascii_alphabetic() {
            let (names, used) = selector(rest).map_err(wrong)?;
            (Kind::Name(names), used)
        } else if first == '"' || first == '`' {
            let (text, used) = quoted(rest).map_err(|why| wrong(&why))?;
            (Kind::Quoted(text), used)
        } else if first == '-' || first.is_ascii_digit() {
            let used = number(rest).ok_or_else(|| {
                wrong("invalid number; a value with other characters needs quotes")
            })?;
            (Kind::Number(rest[..used].to_owned()), used)
        } else {
            let why = format!("unexpected {first:?}; values with such characters need quotes");
            return Err(wrong(&why));
        };
        tokens.push(Token { kind, at });
        at += rest[..used].chars().count();
        rest = &rest[used..];
    }
}

/// The length of a name that text begins with, in bytes.
fn name(text: &str) -> Option<usize> {
    let is_name = text.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_other = |next: char| !next.is_ascii_alphanumeric() && next != '_';
    is_name.then(|| text.find(is_other).unwrap_or(text.len()))
}

fn selector(text: &str) -> Result<(Vec<String>, usize), &'static str> {
    let mut used = name(text).expect("it begins with a letter");
    let mut names = vec![text[..used].to_owned()];
    loop {
        let rest = &text[used..];
        let length = if let Some(rest) = rest.strip_prefix('.') {
            let length =
                name(rest).ok_or("a name must follow the dot; use [\"…\"] for other keys")?;
            names.push(rest[..length].to_owned());
            1 + length
        } else if let Some(inner) = rest.strip_prefix('[') {
            let key = inner.trim_start();
            let (name, length) = quoted(key).map_err(|_why| "invalid index: write [\"key\"]")?;
            names.push(name);
            let end = key[length..].trim_start();
            let end = end.strip_prefix(']').ok_or("a bracket is not closed")?;
            rest.len() - end.len()
        } else {
            return Ok((names, used));
        };
        used += length;
    }
}

/// The text of a quoted string and the length with its quotes. Nothing is escaped between back-ticks.
fn quoted(text: &str) -> Result<(String, usize), String> {
    let unclosed = || "unterminated string".to_owned();
    if let Some(raw) = text.strip_prefix('`') {
        let end = raw.find('`').ok_or_else(unclosed)?;
        return Ok((raw[..end].to_owned(), end + 2));
    }
    let inner = text.strip_prefix('"').ok_or("expected a quoted string")?;
    let mut is_escaped = false;
    let end = inner.find(|next: char| {
        let is_end = next == '"' && !is_escaped;
        is_escaped = next == '\\' && !is_escaped;
        is_end
    });
    let end = end.ok_or_else(unclosed)?;
    let text = quoted::unescape(&inner[..end]).map_err(|escape| {
        format!("unknown escape {escape} in a string; between back-ticks nothing is escaped")
    })?;
    Ok((text, end + 2))
}

/// The length of a decimal number, if nothing else is in the way.
fn number(text: &str) -> Option<usize> {
    let is_end = |next: char| next.is_ascii_whitespace() || next == ')';
    let length = text.find(is_end).unwrap_or(text.len());
    let digits = text[..length].trim_start_matches('-');
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let are_digits =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_number = length <= digits.len() + 1
        && are_digits(whole)
        && are_digits(fraction)
        && (whole == "0" || !whole.starts_with('0'));
    is_number.then_some(length)
}

struct Tokens(Peekable<IntoIter<Token>>);

impl Tokens {
    fn next(&mut self) -> Token {
        let is_end = matches!(self.peek().kind, Kind::End);
        let at = self.peek().at;
        // The end stays.
        let next = if is_end { None } else { self.0.next() };
        next.unwrap_or(Token {
            kind: Kind::End,
            at,
        })
    }

    fn peek(&mut self) -> &Token {
        self.0.peek().expect("the end is never taken")
    }

    fn take(&mut self, keyword: &str) -> bool {
        let is_next = self.peek().is(keyword);
        if is_next {
            self.next();
        }
        is_next
    }

    fn any(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.all(depth)?];
        while self.take("or") {
            parts.push(self.all(depth)?);
        }
        Ok(one_or(parts, Expression::Any))
    }

    fn all(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.one(depth)?];
        while self.take("and") {
            parts.push(self.one(depth)?);
        }
        Ok(one_or(parts, Expression::All))
    }

    fn one(&mut self, depth: usize) -> Result<Expression, String> {
        if depth > DEPTH_MAX {
            let at = self.peek().at;
            return Err(format!(
                "character {at}: nested deeper than {DEPTH_MAX} levels"
            ));
        }
        if self.take("not") {
            return Ok(Expression::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            let end = self.next();
            return if end.is(")") {
                Ok(inner)
            } else {
                Err(end.expected("\")\""))
            };
        }
        self.comparison().map(Expression::Match)
    }

    fn comparison(&mut self) -> Result<Match, String> {
        let left = self.next();
        if let Kind::Quoted(value) | Kind::Number(value) = left.kind {
            let is_negated = self.take("not");
            if !self.take("in") {
                return Err(self.peek().expected("\"in\" after a value"));
            }
            return self.within(value, is_negated);
        }
        let Kind::Name(selector) = left.kind else {
            return Err(left.expected("a field or a value"));
        };
        let operator = self.next();
        let (operator, is_negated) = if operator.is("==") || operator.is("!=") {
            (Operator::Equal, operator.is("!="))
        } else if operator.is("is") {
            let is_negated = self.take("not");
            if !self.take("empty") {
                return Err(self.peek().expected("\"empty\""));
            }
            return Ok(Match {
                selector,
                operator: Operator::Empty,
                is_negated,
                value: String::new(),
            });
        } else {
            let is_negated = operator.is("not");
            let operator = if is_negated { self.next() } else { operator };
            if operator.is("in") {
                return self.within(selector.join("."), is_negated);
            }
            if operator.is("contains") {
                (Operator::In, is_negated)
            } else if operator.is("matches") {
                (Operator::Matches, is_negated)
            } else {
                return Err(operator.expected("an operator"));
            }
        };
        let value = self.next();
        let value = match value.kind {
            Kind::Quoted(text) | Kind::Number(text) => text,
            Kind::Name(names) => names.join("."),
            _ => return Err(value.expected("a value")),
        };
        Ok(Match {
            selector,
            operator,
            is_negated,
            value,
        })
    }

    /// The field behind `in`.
    fn within(&mut self, value: String, is_negated: bool) -> Result<Match, String> {
        let field = self.next();
        let Kind::Name(selector) = field.kind else {
            return Err(field.expected("a field"));
        };
        Ok(Match {
            selector,
            operator: Operator::In,
            is_negated,
            value,
        })
    }
}

fn one_or(mut parts: Vec<Expression>, many: fn(Vec<Expression>) -> Expression) -> Expression {
    if parts.len() == 1 {
        parts.remove(0)
    } else {
        many(parts)
    }
}
