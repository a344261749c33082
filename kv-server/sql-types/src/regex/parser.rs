//! The syntax of advanced regular expressions, by "Regular Expression Details" in PostgreSQL's manual.

use super::check_items;
use super::classes::{ALPHA, Class, DIGIT, SPACE, Set, WORD, is_in};
use crate::case::{lower, upper};
use crate::{Error, Result, budget, code};

/// Bounds the recursion of every function that walks the tree.
const DEPTH_MAX: usize = 100;
/// As in PostgreSQL.
const COUNT_MAX: u32 = 255;
const CODE_MAX: u32 = 0x7fff_fffe;
/// No character beyond the first two planes has a case.
const CASED_MAX: u32 = 0x1_ffff;

const BAD_ESCAPE: &str = "invalid escape \\ sequence";
const BAD_OPERAND: &str = "quantifier operand invalid";
const BAD_RANGE: &str = "invalid character range";
const BAD_COUNT: &str = "invalid repetition count(s)";
const BAD_BRACKETS: &str = "brackets [] not balanced";
const BAD_PARENTHESES: &str = "parentheses () not balanced";

/// A condition on the characters at both sides of a position.
#[derive(Clone, Copy)]
pub(super) enum Constraint {
    TextStart,
    TextEnd,
    LineStart,
    LineEnd,
    WordStart,
    WordEnd,
    Boundary,
    NoBoundary,
}

#[derive(Clone, Copy)]
pub(super) struct Quantifier {
    pub(super) min: u32,
    pub(super) max: Option<u32>,
    /// `None` for `{m}`, which has the greediness of its atom.
    pub(super) is_lazy: Option<bool>,
}

pub(super) enum Node {
    /// An index into [`Tree::sets`].
    Set(u32),
    Constraint(Constraint),
    Group(usize, Box<Node>),
    Sequence(Vec<Node>),
    Alternatives(Vec<Node>),
    Repeat {
        atom: Box<Node>,
        quantifier: Quantifier,
        has_groups: bool,
    },
}

impl Node {
    pub(super) fn is_anchored(&self) -> bool {
        match self {
            Self::Constraint(Constraint::TextStart) => true,
            Self::Group(_, inner) => inner.is_anchored(),
            Self::Sequence(items) => items.first().is_some_and(Self::is_anchored),
            Self::Alternatives(branches) => branches.iter().all(Self::is_anchored),
            _ => false,
        }
    }
}

pub(super) struct Tree {
    pub(super) root: Node,
    pub(super) sets: Vec<Set>,
    pub(super) groups: usize,
    /// Whether the pattern depends on the classes of characters.
    pub(super) has_classes: bool,
}

#[derive(Default)]
struct Options {
    ignores_case: bool,
    is_literal: bool,
    is_expanded: bool,
    /// `.` and `[^…]` do not match a newline.
    stops_at_newline: bool,
    /// `^` and `$` match at each line.
    anchors_lines: bool,
}

impl Options {
    /// Returns false for an unknown flag.
    fn set(&mut self, flag: char) -> Result<bool> {
        match flag {
            'i' | 'c' => self.ignores_case = flag == 'i',
            'x' | 't' => self.is_expanded = flag == 'x',
            'q' => self.is_literal = true,
            'm' | 'n' | 'p' | 's' | 'w' => {
                self.stops_at_newline = !matches!(flag, 's' | 'w');
                self.anchors_lines = !matches!(flag, 's' | 'p');
            }
            'b' | 'e' => {
                return Err(Error::unsupported(format_args!(
                    "regular expression option \"{flag}\""
                )));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

enum Escape {
    Code(u32),
    Class(Class),
    Constraint(Constraint),
    BackReference(u32),
}

fn invalid(reason: &str) -> Error {
    Error::new(
        code::INVALID_REGULAR_EXPRESSION,
        format!("invalid regular expression: {reason}"),
    )
}

pub(super) fn parse(pattern: &str, flags: &str) -> Result<Tree> {
    check_items((pattern.len() + flags.len()) / size_of::<char>())?;
    let mut options = Options::default();
    for flag in flags.chars().filter(|&flag| flag != 'g') {
        if !options.set(flag)? {
            let message = format!("invalid regular expression option: \"{flag}\"");
            return Err(Error::new(code::INVALID_PARAMETER_VALUE, message));
        }
    }
    if options.is_literal
        && (options.is_expanded || options.stops_at_newline || options.anchors_lines)
    {
        return Err(invalid("invalid argument to regex function"));
    }
    let mut parser = Parser {
        rest: pattern,
        options,
        sets: Vec::new(),
        groups: 0,
        nodes: 0,
        ranges: 0,
        has_classes: false,
    };
    parser.embedded_options()?;
    let root = if parser.options.is_literal {
        let letters = std::mem::take(&mut parser.rest).chars();
        Node::Sequence(
            letters
                .map(|letter| parser.literal(letter.into()))
                .collect::<Result<_>>()?,
        )
    } else {
        parser.alternatives(0)?
    };
    if !parser.rest.is_empty() {
        return Err(invalid(BAD_PARENTHESES));
    }
    Ok(Tree {
        root,
        sets: parser.sets,
        groups: parser.groups,
        has_classes: parser.has_classes,
    })
}

struct Parser<'a> {
    rest: &'a str,
    options: Options,
    sets: Vec<Set>,
    groups: usize,
    nodes: usize,
    ranges: usize,
    has_classes: bool,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn letter(&mut self, reason: &str) -> Result<char> {
        let letter = self.rest.chars().next().ok_or_else(|| invalid(reason))?;
        self.rest = &self.rest[letter.len_utf8()..];
        Ok(letter)
    }

    fn digit(&mut self, radix: u32) -> Option<u32> {
        let digit = self.rest.chars().next()?.to_digit(radix)?;
        self.rest = &self.rest[1..];
        Some(digit)
    }

    /// Consumes everything up to and including `end`, or all if it is absent.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let found = self.rest.split_once(end);
        self.rest = found.map_or("", |found| found.1);
        found.map(|found| found.0)
    }

    fn skip_space(&mut self) {
        while self.options.is_expanded {
            self.rest = self.rest.trim_start_matches(|letter| is_in(letter, SPACE));
            if !self.eat("#") {
                break;
            }
            self.until("\n");
        }
    }

    fn skip_comments(&mut self) {
        self.skip_space();
        while self.eat("(?#") {
            self.until(")");
            self.skip_space();
        }
    }

    fn embedded_options(&mut self) -> Result<()> {
        const BAD_OPTION: &str = "invalid embedded option";
        if self.options.is_literal || self.eat("***=") {
            self.options.is_literal = true;
            return Ok(());
        }
        self.eat("***:");
        if let Some(rest) = self.rest.strip_prefix("(?")
            && rest.starts_with(|letter| is_in(letter, ALPHA))
        {
            self.rest = rest;
            while !self.eat(")") {
                let flag = self.letter(BAD_OPTION)?;
                if !self.options.set(flag)? {
                    return Err(invalid(BAD_OPTION));
                }
            }
        }
        Ok(())
    }

    fn alternatives(&mut self, depth: usize) -> Result<Node> {
        let (mut branches, mut items) = (Vec::new(), Vec::new());
        loop {
            self.nodes += 1;
            check_items(self.nodes)?;
            self.skip_comments();
            if self.rest.is_empty() || self.rest.starts_with(')') {
                break;
            } else if self.eat("|") {
                branches.push(Node::Sequence(std::mem::take(&mut items)));
            } else {
                items.push(self.quantified_atom(depth)?);
            }
        }
        if branches.is_empty() {
            return Ok(Node::Sequence(items));
        }
        branches.push(Node::Sequence(items));
        Ok(Node::Alternatives(branches))
    }

    fn quantified_atom(&mut self, depth: usize) -> Result<Node> {
        let groups = self.groups;
        let atom = if self.eat("(") {
            self.group(depth + 1)
        } else {
            self.atom()
        }?;
        if let Node::Constraint(constraint) = atom {
            use Constraint::{Boundary, NoBoundary, WordEnd, WordStart};
            self.has_classes |= matches!(constraint, WordStart | WordEnd | Boundary | NoBoundary);
            return Ok(atom);
        }
        self.skip_comments();
        Ok(match self.quantifier()? {
            Some(quantifier) => Node::Repeat {
                atom: atom.into(),
                quantifier,
                has_groups: self.groups > groups,
            },
            None => atom,
        })
    }

    fn group(&mut self, depth: usize) -> Result<Node> {
        if depth > DEPTH_MAX {
            let feature =
                format!("a regular expression with more than {DEPTH_MAX} levels of parentheses");
            return Err(Error::unsupported(feature));
        }
        if ["?=", "?!", "?<=", "?<!"]
            .iter()
            .any(|start| self.eat(start))
        {
            return Err(Error::unsupported("lookaround in a regular expression"));
        }
        let captures = !self.eat("?:");
        self.groups += usize::from(captures);
        let (number, inner) = (self.groups, self.alternatives(depth)?);
        self.letter(BAD_PARENTHESES)?;
        Ok(if captures {
            Node::Group(number, inner.into())
        } else {
            inner
        })
    }

    fn quantifier(&mut self) -> Result<Option<Quantifier>> {
        let before = self.rest;
        let (min, max, is_range) = if self.eat("*") {
            (0, None, true)
        } else if self.eat("+") {
            (1, None, true)
        } else if self.eat("?") {
            (0, Some(1), true)
        } else if self.eat("{")
            && let Some(min) = self.count()?
        {
            let is_range = self.eat(",");
            let max = if is_range { self.count()? } else { Some(min) };
            if self.letter("braces {} not balanced")? != '}' || max.is_some_and(|max| max < min) {
                return Err(invalid(BAD_COUNT));
            }
            (min, max, is_range)
        } else {
            self.rest = before;
            return Ok(None);
        };
        let is_lazy = self.eat("?");
        Ok(Some(Quantifier {
            min,
            max,
            is_lazy: is_range.then_some(is_lazy),
        }))
    }

    fn count(&mut self) -> Result<Option<u32>> {
        let mut count = None;
        loop {
            self.skip_space();
            let Some(digit) = self.digit(10) else {
                return Ok(count);
            };
            count = Some(count.unwrap_or(0) * 10 + digit);
            if count > Some(COUNT_MAX) {
                return Err(invalid(BAD_COUNT));
            }
        }
    }

    fn atom(&mut self) -> Result<Node> {
        if self.quantifier()?.is_some() {
            return Err(invalid(BAD_OPERAND));
        }
        Ok(Node::Constraint(match self.letter(BAD_OPERAND)? {
            '^' if self.options.anchors_lines => Constraint::LineStart,
            '$' if self.options.anchors_lines => Constraint::LineEnd,
            '^' => Constraint::TextStart,
            '$' => Constraint::TextEnd,
            '[' if self.eat("[:<:]]") => Constraint::WordStart,
            '[' if self.eat("[:>:]]") => Constraint::WordEnd,
            '[' => return self.bracket(),
            '.' => {
                return self.set(Set {
                    is_negated: true,
                    ..Set::default()
                });
            }
            '\\' => match self.escape()? {
                Escape::Constraint(constraint) => constraint,
                Escape::Code(code) => return self.literal(code),
                Escape::Class(class) => {
                    return self.set(Set {
                        class,
                        ..Set::default()
                    });
                }
                Escape::BackReference(number) if number as usize > self.groups => {
                    return Err(invalid("invalid backreference number"));
                }
                Escape::BackReference(_) => {
                    return Err(Error::unsupported(
                        "a back reference in a regular expression",
                    ));
                }
            },
            letter => return self.literal(letter.into()),
        }))
    }

    fn set(&mut self, mut set: Set) -> Result<Node> {
        if set.is_negated && self.options.stops_at_newline {
            set.add('\n');
        }
        self.ranges += set.ranges.len();
        check_items(self.ranges)?;
        self.has_classes |= set.class != 0;
        self.sets.push(set);
        Ok(Node::Set(self.sets.len() as u32 - 1))
    }

    fn literal(&mut self, code: u32) -> Result<Node> {
        let mut set = Set::default();
        self.add_code(&mut set, code);
        self.set(set)
    }

    fn add_code(&self, set: &mut Set, code: u32) {
        match char::from_u32(code) {
            Some(letter) if self.options.ignores_case => {
                set.add(lower(letter));
                set.add(upper(letter));
            }
            _ => set.ranges.push((code, code)),
        }
    }

    fn add_range(&mut self, set: &mut Set, first: u32, last: u32) -> Result<()> {
        set.ranges.push((first, last));
        if self.options.ignores_case {
            for letter in (first..=last.min(CASED_MAX)).filter_map(char::from_u32) {
                budget::spend(1)?;
                for other in [lower(letter), upper(letter)] {
                    if !(first..=last).contains(&other.into()) {
                        set.add(other);
                    }
                }
            }
        }
        check_items(set.ranges.len())
    }

    fn bracket(&mut self) -> Result<Node> {
        let mut set = Set {
            is_negated: self.eat("^"),
            ..Set::default()
        };
        let is_dash = |rest: &str| rest.starts_with('-') && !rest.starts_with("-]");
        loop {
            if let Some(first) = self.member(&mut set)? {
                if is_dash(self.rest) {
                    self.eat("-");
                    let last = self.member(&mut set)?.filter(|&last| last >= first);
                    self.add_range(&mut set, first, last.ok_or_else(|| invalid(BAD_RANGE))?)?;
                } else {
                    self.add_code(&mut set, first);
                }
            }
            if is_dash(self.rest) {
                return Err(invalid(BAD_RANGE));
            }
            if self.eat("]") {
                return self.set(set);
            }
        }
    }

    /// Returns a member of a bracket expression that can bound a range. Adds any other to `set`.
    fn member(&mut self, set: &mut Set) -> Result<Option<u32>> {
        match self.letter(BAD_BRACKETS)? {
            '[' if self.eat(".") => return self.collating_element(".]").map(Some),
            '[' if self.eat("=") => {
                let code = self.collating_element("=]")?;
                self.add_code(set, code);
            }
            '[' if self.eat(":") => {
                let name = self.until(":]").ok_or_else(|| invalid(BAD_BRACKETS))?;
                if !set.add_named(name, self.options.ignores_case) {
                    return Err(invalid("invalid character class"));
                }
            }
            '\\' => match self.escape()? {
                Escape::Code(code) => return Ok(Some(code)),
                Escape::Class(class) => set.class |= class,
                _ => return Err(invalid(BAD_ESCAPE)),
            },
            letter => return Ok(Some(letter.into())),
        }
        Ok(None)
    }

    fn collating_element(&mut self, end: &str) -> Result<u32> {
        let mut letters = self
            .until(end)
            .ok_or_else(|| invalid(BAD_BRACKETS))?
            .chars();
        match (letters.next(), letters.next()) {
            (Some(letter), None) => Ok(letter.into()),
            (None, _) => Err(invalid("invalid collating element")),
            _ => Err(Error::unsupported(
                "a named character in a regular expression",
            )),
        }
    }

    fn escape(&mut self) -> Result<Escape> {
        if self.rest.starts_with(|first: char| first.is_ascii_digit()) {
            return self.numeric_escape();
        }
        Ok(match self.letter(BAD_ESCAPE)? {
            'a' => Escape::Code(0x07),
            'b' => Escape::Code(0x08),
            't' => Escape::Code(0x09),
            'n' => Escape::Code(0x0a),
            'v' => Escape::Code(0x0b),
            'f' => Escape::Code(0x0c),
            'r' => Escape::Code(0x0d),
            'e' => Escape::Code(0x1b),
            'B' => Escape::Code('\\'.into()),
            'c' => Escape::Code(u32::from(self.letter(BAD_ESCAPE)?) & 0x1f),
            'u' => Escape::Code(self.number(16, 4, 4)?),
            'U' => Escape::Code(self.number(16, 8, 8)?),
            'x' => Escape::Code(self.number(16, 1, COUNT_MAX)?),
            'd' => Escape::Class(DIGIT),
            'D' => Escape::Class(!DIGIT),
            's' => Escape::Class(SPACE),
            'S' => Escape::Class(!SPACE),
            'w' => Escape::Class(WORD),
            'W' => Escape::Class(!WORD),
            'A' => Escape::Constraint(Constraint::TextStart),
            'Z' => Escape::Constraint(Constraint::TextEnd),
            'm' => Escape::Constraint(Constraint::WordStart),
            'M' => Escape::Constraint(Constraint::WordEnd),
            'y' => Escape::Constraint(Constraint::Boundary),
            'Y' => Escape::Constraint(Constraint::NoBoundary),
            letter if letter.is_ascii_alphabetic() => return Err(invalid(BAD_ESCAPE)),
            letter => Escape::Code(letter.into()),
        })
    }

    /// One digit, or the number of a group, is a back reference. Other numbers are octal bytes.
    fn numeric_escape(&mut self) -> Result<Escape> {
        let digits = self.rest;
        let number = self.number(10, 1, 9)?;
        if !digits.starts_with('0') && number as usize <= self.groups.max(9) {
            return Ok(Escape::BackReference(number));
        }
        self.rest = digits;
        self.number(8, 1, if digits < "4" { 3 } else { 2 })
            .map(Escape::Code)
    }

    fn number(&mut self, radix: u32, digits_min: u32, digits_max: u32) -> Result<u32> {
        let (mut number, mut digits) = (0u32, 0);
        while digits < digits_max
            && let Some(digit) = self.digit(radix)
        {
            number = number.wrapping_mul(radix) + digit;
            digits += 1;
        }
        if digits < digits_min || number > CODE_MAX {
            return Err(invalid(BAD_ESCAPE));
        }
        Ok(number)
    }
}
