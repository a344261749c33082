//! The SQL/JSON path language, by section 9.16.2 of PostgreSQL's manual. A value of `jsonpath` is its normalized text.

mod parser;

use std::fmt;
use std::sync::Arc;

pub(crate) use parser::parse;

use crate::{Jsonb, Result, budget};

/// The level `last` in `.**{…}`.
pub(crate) const LAST_LEVEL: u32 = u32::MAX;

pub(crate) struct Path {
    pub(crate) is_strict: bool,
    pub(crate) root: Node,
}

pub(crate) enum Node {
    Root,
    Current,
    Last,
    Literal(Jsonb),
    Variable(Arc<str>),
    Access(Box<Node>, Vec<Step>),
    /// `+` or `-`.
    Sign(&'static str, Box<Node>),
    /// One of [`OPERATORS`].
    Binary(&'static str, Box<[Node; 2]>),
    Not(Box<Node>),
    IsUnknown(Box<Node>),
    Exists(Box<Node>),
    /// The pattern, and its flags in the order `ismxq`.
    LikeRegex(Box<Node>, Arc<str>, String),
}

pub(crate) enum Step {
    Member(Arc<str>),
    AllMembers,
    /// Single subscripts and ranges.
    Elements(Vec<(Node, Option<Node>)>),
    AllElements,
    /// The first and the last level.
    Descendants(u32, u32),
    Filter(Node),
    Method(&'static str),
    Datetime(Option<Arc<str>>),
}

/// The binary operators by ascending precedence. The first three groups give truth values.
const OPERATORS: [&[&str]; 5] = [
    &["||"],
    &["&&"],
    &["==", "!=", "<=", ">=", "<", ">", "starts with"],
    &["+", "-"],
    &["*", "/", "%"],
];
const COMPARISON: usize = 2;

pub(crate) fn normalized(text: &str) -> Result<Arc<str>> {
    let _frame = budget::frame();
    Ok(parse(text)?.to_string().into())
}

/// Translates XQuery's flags to those of PostgreSQL's regular expressions.
pub(crate) fn regex_flags(flags: &str) -> String {
    let mode = match ['q', 's', 'm'].map(|flag| flags.contains(flag)) {
        [true, ..] => 'q',
        [_, true, true] => 'w',
        [_, true, false] => 's',
        [_, false, true] => 'n',
        [_, false, false] => 'p',
    };
    format!("{mode}{}", if flags.contains('i') { 'i' } else { 'c' })
}

fn quoted(text: &Arc<str>) -> Jsonb {
    Jsonb::String(text.clone())
}

impl Node {
    fn precedence(&self) -> usize {
        match self {
            Self::Binary(name, _) => OPERATORS
                .iter()
                .take_while(|group| !group.contains(name))
                .count(),
            Self::Sign(..) => OPERATORS.len(),
            _ => usize::MAX,
        }
    }

    pub(crate) fn is_predicate(&self) -> bool {
        matches!(
            self,
            Self::Not(_) | Self::IsUnknown(_) | Self::Exists(_) | Self::LikeRegex(..)
        ) || self.precedence() <= COMPARISON
    }

    fn is_operation(&self) -> bool {
        matches!(
            self,
            Self::Binary(..) | Self::Sign(..) | Self::LikeRegex(..)
        )
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, has_parentheses: bool) -> fmt::Result {
        if has_parentheses {
            write!(f, "({self})")
        } else {
            write!(f, "{self}")
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_strict { "strict " } else { "" })?;
        self.root.write(f, self.root.is_operation())
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operand = |node: &Self, f: &mut fmt::Formatter<'_>| {
            node.write(
                f,
                node.is_operation() && node.precedence() <= self.precedence(),
            )
        };
        match self {
            Self::Root => f.write_str("$"),
            Self::Current => f.write_str("@"),
            Self::Last => f.write_str("last"),
            Self::Literal(json) => write!(f, "{json}"),
            Self::Variable(name) => write!(f, "${}", quoted(name)),
            Self::Access(start, steps) => {
                start.write(
                    f,
                    start.is_operation()
                        || start.is_predicate()
                        || matches!(**start, Self::Literal(Jsonb::Number(_))),
                )?;
                steps.iter().try_for_each(|step| write!(f, "{step}"))
            }
            Self::Sign(sign, inner) => {
                f.write_str(sign)?;
                operand(inner, f)
            }
            Self::Binary(name, sides) => {
                operand(&sides[0], f)?;
                write!(f, " {name} ")?;
                operand(&sides[1], f)
            }
            Self::Not(inner) => write!(f, "!({inner})"),
            Self::IsUnknown(inner) => write!(f, "({inner}) is unknown"),
            Self::Exists(inner) => write!(f, "exists ({inner})"),
            Self::LikeRegex(inner, pattern, flags) => {
                operand(inner, f)?;
                write!(f, " like_regex {}", quoted(pattern))?;
                if flags.is_empty() {
                    Ok(())
                } else {
                    write!(f, " flag \"{flags}\"")
                }
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = |level: &u32| match *level {
            LAST_LEVEL => "last".to_owned(),
            _ => level.to_string(),
        };
        match self {
            Self::Member(key) => write!(f, ".{}", quoted(key)),
            Self::AllMembers => f.write_str(".*"),
            Self::Elements(subscripts) => {
                for (at, (from, to)) in subscripts.iter().enumerate() {
                    write!(f, "{}{from}", if at == 0 { '[' } else { ',' })?;
                    to.iter().try_for_each(|to| write!(f, " to {to}"))?;
                }
                f.write_str("]")
            }
            Self::AllElements => f.write_str("[*]"),
            Self::Descendants(0, LAST_LEVEL) => f.write_str(".**"),
            Self::Descendants(first, last) if first == last => write!(f, ".**{{{}}}", level(first)),
            Self::Descendants(first, last) => {
                write!(f, ".**{{{} to {}}}", level(first), level(last))
            }
            Self::Filter(condition) => write!(f, "?({condition})"),
            Self::Method(name) => write!(f, ".{name}()"),
            Self::Datetime(None) => f.write_str(".datetime()"),
            Self::Datetime(Some(template)) => write!(f, ".datetime({})", quoted(template)),
        }
    }
}
