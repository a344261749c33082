//! The syntax of JSON paths.

use std::sync::Arc;

use super::{COMPARISON, LAST_LEVEL, Node, OPERATORS, Path, Step, regex_flags};
use crate::regex::Regex;
use crate::{Error, Jsonb, Numeric, Result, budget, code, json};

/// The greatest height of a tree, in which each accessor is a level. It bounds the recursion of all code that walks one.
const HEIGHT_MAX: usize = 100;
/// The normalized text can have a pair of parentheses for each level.
const NESTING_MAX: usize = 2 * HEIGHT_MAX + 2;
const METHODS: [&str; 7] = [
    "abs", "ceiling", "double", "floor", "keyvalue", "size", "type",
];

struct Parser<'a> {
    /// Between tokens it starts with no blank or comment.
    rest: &'a str,
    nesting: usize,
    filters: usize,
    subscripts: usize,
}

/// A node and its height.
type Tree = (Node, usize);

pub(crate) fn parse(text: &str) -> Result<Path> {
    budget::allocate(8 * text.len())?;
    let mut parser = Parser {
        rest: text,
        nesting: 0,
        filters: 0,
        subscripts: 0,
    };
    parser.advance(0);
    if parser.rest.is_empty() {
        return Err(Error::invalid_text("jsonpath", text));
    }
    let is_strict = !parser.keyword("lax") && parser.keyword("strict");
    let root = parser.expression(0)?.0;
    parser.require(parser.rest.is_empty())?;
    Ok(Path { is_strict, root })
}

/// Whether a character continues a word.
fn is_letter(letter: char) -> bool {
    !letter.is_ascii_whitespace() && !"?%$.[]{}()|&!=<>@#,*:-+/\"".contains(letter)
}

fn too_deep() -> Error {
    Error::new(
        "54001",
        format!("a JSON path is nested more than {HEIGHT_MAX} levels deep"),
    )
}

fn above(node: Node, height: usize) -> Result<Tree> {
    budget::allocate(4 * size_of::<Step>())?;
    if height < HEIGHT_MAX {
        Ok((node, height + 1))
    } else {
        Err(too_deep())
    }
}

impl Parser<'_> {
    fn advance(&mut self, bytes: usize) {
        self.rest = self.rest[bytes..].trim_ascii_start();
        while let Some((_, rest)) = self
            .rest
            .strip_prefix("/*")
            .and_then(|rest| rest.split_once("*/"))
        {
            self.rest = rest.trim_ascii_start();
        }
    }

    fn eat(&mut self, symbol: &str) -> bool {
        self.rest
            .starts_with(symbol)
            .then(|| self.advance(symbol.len()))
            .is_some()
    }

    fn keyword(&mut self, word: &str) -> bool {
        let found = self.rest.split_at_checked(word.len());
        let found = found.filter(|(start, rest)| {
            start.eq_ignore_ascii_case(word) && !rest.starts_with(is_letter)
        });
        found.inspect(|_| self.advance(word.len())).is_some()
    }

    fn unexpected(&self) -> Error {
        let place = self
            .rest
            .chars()
            .next()
            .map_or("end".to_owned(), |next| format!("or near \"{next}\""));
        Error::new(
            code::SYNTAX_ERROR,
            format!("syntax error at {place} of jsonpath input"),
        )
    }

    fn require(&self, holds: bool) -> Result<()> {
        if holds {
            Ok(())
        } else {
            Err(self.unexpected())
        }
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        let is_there = if token.starts_with(is_letter) {
            self.keyword(token)
        } else {
            self.eat(token)
        };
        self.require(is_there)
    }

    /// A word or a quoted string. Both can have JavaScript's escapes, which this respells as JSON's.
    fn name(&mut self) -> Result<Arc<str>> {
        let is_quoted = self.rest.starts_with('"');
        self.rest = &self.rest[usize::from(is_quoted)..];
        let mut token = String::from('"');
        while let Some(letter) = self
            .rest
            .chars()
            .next()
            .filter(|&it| is_letter(it) || (is_quoted && it != '"'))
        {
            budget::spend(budget::STEP)?;
            self.rest = &self.rest[letter.len_utf8()..];
            if letter != '\\' {
                token.push(letter);
                continue;
            }
            match self.escape().ok_or_else(|| self.unexpected())? {
                unit @ ..=0xFFFF => token += &format!("\\u{unit:04x}"),
                wide => token.push(char::from_u32(wide).ok_or_else(|| self.unexpected())?),
            }
        }
        self.require(if is_quoted {
            !self.rest.is_empty()
        } else {
            token.len() > 1
        })?;
        self.advance(is_quoted.into());
        Ok(json::unquote(&(token + "\""))?.into())
    }

    fn escape(&mut self) -> Option<u32> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        let digits;
        (digits, self.rest) = match (letter, self.rest.strip_prefix('{')) {
            ('u', Some(rest)) => rest.split_once('}')?,
            ('u', None) => self.rest.split_at_checked(4)?,
            ('x', _) => self.rest.split_at_checked(2)?,
            _ => {
                return Some(
                    "btnvfr"
                        .find(letter)
                        .map_or(letter.into(), |at| at as u32 + 8),
                );
            }
        };
        u32::from_str_radix(digits, 16)
            .ok()
            .filter(|_| digits.len() <= 6 && !digits.starts_with('+'))
    }

    fn string(&mut self) -> Result<Arc<str>> {
        self.require(self.rest.starts_with('"'))?;
        self.name()
    }

    fn digits_end(&self, start: usize) -> usize {
        start
            + self.rest[start..]
                .bytes()
                .take_while(u8::is_ascii_digit)
                .count()
    }

    fn number(&mut self) -> Result<Numeric> {
        let mut end = if self.rest.starts_with('0') {
            1
        } else {
            self.digits_end(0)
        };
        if self.rest[end..].starts_with('.') {
            end = self.digits_end(end + 1);
        }
        self.require(!matches!(&self.rest[..end], "" | "."))?;
        if let Some(rest) = self.rest[end..].strip_prefix(['e', 'E']) {
            let start = end + 1 + usize::from(rest.starts_with(['+', '-']));
            end = self.digits_end(start);
            self.require(end > start)?;
        }
        self.require(!self.rest[end..].starts_with(is_letter))?;
        let number = Numeric::parse(&self.rest[..end])?;
        budget::allocate(8 * number.heap_size())?;
        self.advance(end);
        Ok(number)
    }

    /// An expression whose operators have at least this precedence.
    fn expression(&mut self, least: usize) -> Result<Tree> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(too_deep());
        }
        let mut left = self.prefixed()?;
        loop {
            left = if least <= COMPARISON && self.keyword("like_regex") {
                self.like_regex(left)?
            } else if let Some((name, precedence)) = self.operator(least) {
                let right = match name {
                    "starts with" => self.prefix()?,
                    _ => self.expression(precedence + 1)?,
                };
                let sides = [left.0, right.0];
                self.require(
                    sides
                        .iter()
                        .all(|side| side.is_predicate() == (precedence < COMPARISON)),
                )?;
                above(Node::Binary(name, sides.into()), left.1.max(right.1))?
            } else {
                self.nesting -= 1;
                return Ok(left);
            };
        }
    }

    fn operator(&mut self, least: usize) -> Option<(&'static str, usize)> {
        (least..OPERATORS.len()).find_map(|precedence| {
            let found = OPERATORS[precedence].iter().find(|name| match **name {
                "starts with" => self.keyword("starts"),
                "!=" => self.eat("!=") || self.eat("<>"),
                name => self.eat(name),
            });
            Some((*found?, precedence))
        })
    }

    /// The rest of `starts with`.
    fn prefix(&mut self) -> Result<Tree> {
        self.expect("with")?;
        let node = self.leaf()?;
        self.require(matches!(
            node,
            Node::Variable(_) | Node::Literal(Jsonb::String(_))
        ))?;
        above(node, 0)
    }

    fn like_regex(&mut self, (node, height): Tree) -> Result<Tree> {
        const FLAGS: &str = "ismxq";
        let pattern = self.string()?;
        let given = if self.keyword("flag") {
            self.string()?
        } else {
            "".into()
        };
        self.require(!node.is_predicate() && given.chars().all(|flag| FLAGS.contains(flag)))?;
        let flags: String = FLAGS.chars().filter(|flag| given.contains(*flag)).collect();
        if flags.ends_with('x') {
            return Err(Error::unsupported("the XQuery flag \"x\""));
        }
        Regex::compile(&pattern, &regex_flags(&flags))?;
        above(Node::LikeRegex(node.into(), pattern, flags), height)
    }

    fn value(&mut self, least: usize) -> Result<Tree> {
        let tree = self.expression(least)?;
        self.require(!tree.0.is_predicate()).map(|()| tree)
    }

    fn parenthesized(&mut self, is_predicate: Option<bool>) -> Result<Tree> {
        self.expect("(")?;
        let tree = self.expression(0)?;
        self.require(is_predicate != Some(!tree.0.is_predicate()))?;
        self.expect(")").map(|()| tree)
    }

    fn exists(&mut self) -> Result<Tree> {
        let (node, height) = self.parenthesized(Some(false))?;
        above(Node::Exists(node.into()), height)
    }

    fn prefixed(&mut self) -> Result<Tree> {
        if self.eat("!") {
            let (node, height) = if self.keyword("exists") {
                self.exists()
            } else {
                self.parenthesized(Some(true))
            }?;
            above(Node::Not(node.into()), height)
        } else if self.keyword("exists") {
            self.exists()
        } else if let Some(sign) = ["+", "-"].into_iter().find(|sign| self.eat(sign)) {
            match self.value(OPERATORS.len())? {
                (Node::Literal(Jsonb::Number(number)), _) => above(
                    Node::Literal(Jsonb::Number(if sign == "-" {
                        number.neg()
                    } else {
                        number
                    })),
                    0,
                ),
                (node, height) => above(Node::Sign(sign, node.into()), height),
            }
        } else {
            let tree = if self.rest.starts_with('(') {
                self.parenthesized(None)
            } else {
                above(self.leaf()?, 0)
            }?;
            if tree.0.is_predicate() && self.keyword("is") {
                self.expect("unknown")?;
                return above(Node::IsUnknown(tree.0.into()), tree.1);
            }
            self.accessors(tree)
        }
    }

    fn leaf(&mut self) -> Result<Node> {
        let misplaced = |message| Err(Error::new(code::SYNTAX_ERROR, message));
        if let Some(name) = self
            .rest
            .strip_prefix('$')
            .filter(|rest| rest.starts_with(|it| it == '"' || is_letter(it)))
        {
            self.rest = name;
            self.name().map(Node::Variable)
        } else if self.eat("$") {
            Ok(Node::Root)
        } else if self.eat("@") {
            if self.filters > 0 {
                Ok(Node::Current)
            } else {
                misplaced("@ is not allowed in root expressions")
            }
        } else if self.keyword("last") {
            if self.subscripts > 0 {
                Ok(Node::Last)
            } else {
                misplaced("LAST is allowed only in array subscripts")
            }
        } else if let Some(word) = ["null", "true", "false"]
            .into_iter()
            .find(|word| self.rest.starts_with(word) && self.keyword(word))
        {
            Jsonb::parse(word).map(Node::Literal)
        } else if self.rest.starts_with('"') {
            self.name().map(Jsonb::String).map(Node::Literal)
        } else {
            self.number().map(Jsonb::Number).map(Node::Literal)
        }
    }

    fn accessors(&mut self, (mut node, mut height): Tree) -> Result<Tree> {
        loop {
            let (step, inner) = if self.eat(".") {
                (self.member()?, 0)
            } else if self.eat("[") {
                self.subscripts += 1;
                let elements = if self.eat("*") {
                    (Step::AllElements, 0)
                } else {
                    self.elements()?
                };
                self.subscripts -= 1;
                self.expect("]").map(|()| elements)?
            } else if self.eat("?") {
                self.filters += 1;
                let (condition, inner) = self.parenthesized(Some(true))?;
                self.filters -= 1;
                (Step::Filter(condition), inner)
            } else {
                return Ok((node, height));
            };
            match &mut node {
                Node::Access(_, steps) => steps.push(step),
                _ => node = Node::Access(node.into(), vec![step]),
            }
            // The evaluation of a step runs within that of the steps before it.
            (node, height) = above(node, height + inner)?;
        }
    }

    fn elements(&mut self) -> Result<(Step, usize)> {
        let (mut all, mut height) = (Vec::new(), 0);
        while all.is_empty() || self.eat(",") {
            let from = self.value(0)?;
            let (to, other) = self
                .keyword("to")
                .then(|| self.value(0))
                .transpose()?
                .unzip();
            height = height.max(from.1).max(other.unwrap_or(0));
            all.push((from.0, to));
        }
        Ok((Step::Elements(all), height))
    }

    fn level(&mut self) -> Result<u32> {
        if self.keyword("last") {
            return Ok(LAST_LEVEL);
        }
        let end = self.digits_end(0);
        let level: i32 = self.rest[..end].parse().map_err(|_| self.unexpected())?;
        self.advance(end);
        Ok(level.cast_unsigned())
    }

    /// The accessor after a dot.
    fn member(&mut self) -> Result<Step> {
        if self.eat("**") {
            if !self.eat("{") {
                return Ok(Step::Descendants(0, LAST_LEVEL));
            }
            let first = self.level()?;
            let last = if self.keyword("to") {
                self.level()?
            } else {
                first
            };
            return self.expect("}").map(|()| Step::Descendants(first, last));
        } else if self.eat("*") {
            return Ok(Step::AllMembers);
        }
        self.require(self.digits_end(0) == 0)?;
        let (is_quoted, name) = (self.rest.starts_with('"'), self.name()?);
        if is_quoted || !self.eat("(") {
            return Ok(Step::Member(name));
        }
        let step = match METHODS
            .into_iter()
            .find(|method| name.eq_ignore_ascii_case(method))
        {
            Some(method) => Step::Method(method),
            None if name.eq_ignore_ascii_case("datetime") => Step::Datetime(
                self.rest
                    .starts_with('"')
                    .then(|| self.name())
                    .transpose()?,
            ),
            None => return Err(self.unexpected()),
        };
        self.expect(")").map(|()| step)
    }
}
