//! The type `tsquery`. Its bytes are PostgreSQL's binary form. A decoded query is a list in postfix order, so nothing recurses.

use std::borrow::Cow;
use std::io::Write;
use std::sync::Arc;

use super::vector::{
    CONTENT_BYTES_MAX, Entry, Position, invalid_binary, read_lexeme, write_quoted,
};
use crate::error::{Error, Result};
use crate::reader::Reader;
use crate::{budget, code};

pub(super) const DISTANCE_MAX: u16 = 16_384;
const TERM: u8 = 1;
const OPERATOR: u8 = 2;

#[derive(Clone)]
pub(crate) struct Term<'a> {
    pub(crate) lexeme: Cow<'a, str>,
    /// A bit for each weight that matches; 0 stands for all.
    pub(crate) weights: u8,
    pub(crate) is_prefix: bool,
}

impl Term<'_> {
    pub(super) fn matches(&self, lexeme: &[u8]) -> bool {
        lexeme
            .strip_prefix(self.lexeme.as_bytes())
            .is_some_and(|rest| self.is_prefix || rest.is_empty())
    }

    pub(super) fn accepts(&self, position: Position) -> bool {
        self.weights == 0 || self.weights & 1 << position.weight() != 0
    }

    /// The entries of a vector whose lexemes it matches.
    pub(super) fn find<'e>(&self, entries: &'e [Entry<'e>]) -> &'e [Entry<'e>] {
        let rest =
            &entries[entries.partition_point(|entry| entry.lexeme < self.lexeme.as_bytes())..];
        &rest[..rest.partition_point(|entry| self.matches(entry.lexeme))]
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Operator {
    Not,
    And,
    Or,
    Phrase(u16),
}

impl Operator {
    pub(crate) fn phrase(distance: i64) -> Result<Self> {
        let distance = u16::try_from(distance)
            .ok()
            .filter(|it| *it <= DISTANCE_MAX);
        distance.map(Self::Phrase).ok_or_else(|| {
            let message = format!("distance in phrase operator must be an integer value between zero and {DISTANCE_MAX} inclusive");
            Error::new(code::INVALID_PARAMETER_VALUE, message)
        })
    }

    fn code(self) -> u8 {
        match self {
            Self::Not => 1,
            Self::And => 2,
            Self::Or => 3,
            Self::Phrase(_) => 4,
        }
    }

    pub(super) fn precedence(self) -> u8 {
        match self {
            Self::Or => 1,
            Self::And => 2,
            Self::Phrase(_) => 3,
            Self::Not => 4,
        }
    }

    fn arity(self) -> usize {
        if self == Self::Not { 1 } else { 2 }
    }
}

#[derive(Clone)]
pub(crate) enum Node<'a> {
    Term(Term<'a>),
    Operator(Operator),
}

#[derive(Default)]
pub(crate) struct Query<'a> {
    pub(crate) nodes: Vec<Node<'a>>,
    /// For each node, whether a phrase operator encloses it.
    pub(crate) is_in_phrase: Vec<bool>,
}

fn too_large() -> Error {
    Error::new(code::PROGRAM_LIMIT_EXCEEDED, "tsquery is too large")
}

pub(crate) fn encode(nodes: &[Node<'_>]) -> Result<Arc<[u8]>> {
    let mut out = Vec::from((nodes.len() as u32).to_be_bytes());
    for node in nodes.iter().rev() {
        match node {
            Node::Term(term) => {
                out.extend([TERM, term.weights, term.is_prefix.into()]);
                out.extend_from_slice(term.lexeme.as_bytes());
                out.push(0);
            }
            Node::Operator(operator) => {
                out.extend([OPERATOR, operator.code()]);
                if let Operator::Phrase(distance) = operator {
                    out.extend(distance.to_be_bytes());
                }
            }
        }
        if out.len() > CONTENT_BYTES_MAX {
            return Err(too_large());
        }
    }
    Ok(out.into())
}

/// Validates a query, and visits its nodes in reverse postfix order, each with whether a phrase encloses it.
pub(crate) fn walk<'a>(bytes: &'a [u8], visit: &mut dyn FnMut(Node<'a>, bool)) -> Result<()> {
    if bytes.len() > CONTENT_BYTES_MAX {
        return Err(too_large());
    }
    let (reader, mut visited) = (&mut Reader(bytes), 0);
    let count = reader.i32()?.cast_unsigned() as usize;
    let mut awaited = vec![false; count.min(1)];
    while let Some(is_in_phrase) = awaited.pop() {
        let node = match reader.array()? {
            [TERM, weights @ ..16] => {
                let is_prefix = reader.byte()? != 0;
                Node::Term(Term {
                    lexeme: read_lexeme(reader)?.into(),
                    weights,
                    is_prefix,
                })
            }
            [OPERATOR, 1] => Node::Operator(Operator::Not),
            [OPERATOR, 2] => Node::Operator(Operator::And),
            [OPERATOR, 3] => Node::Operator(Operator::Or),
            [OPERATOR, 4] => Node::Operator(Operator::phrase(
                u16::from_be_bytes(reader.array()?).into(),
            )?),
            _ => return Err(invalid_binary("invalid tsquery: unrecognized node")),
        };
        if let Node::Operator(operator) = node {
            awaited.resize(
                awaited.len() + operator.arity(),
                is_in_phrase || matches!(operator, Operator::Phrase(_)),
            );
        }
        visit(node, is_in_phrase);
        visited += 1;
    }
    if visited != count || !reader.0.is_empty() {
        return Err(invalid_binary("malformed tsquery: extra nodes"));
    }
    Ok(())
}

/// The variant of CRC-32 by which PostgreSQL orders the terms of queries, and abbreviates trigrams.
pub(crate) fn legacy_crc(bytes: &[u8]) -> u32 {
    let shift = |word: u32, _| word >> 1 ^ ((word & 1) * 0xEDB8_8320);
    !bytes.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc >> 24 ^ u32::from(*byte), shift) ^ crc << 8
    })
}

/// Bytes that sort as queries do. As in PostgreSQL, weights and prefix marks do not count.
pub(crate) fn sort_key(bytes: &[u8]) -> Vec<u8> {
    let (mut key, mut length) = (Vec::new(), 0);
    // The operators whose operands are incomplete, and how many they lack.
    let mut open = Vec::new();
    let walked = walk(bytes, &mut |node, _| {
        let lexeme = match &node {
            Node::Term(term) => term.lexeme.as_bytes(),
            Node::Operator(operator) => {
                key.push(!operator.code());
                open.push((*operator, operator.arity() as u8));
                return;
            }
        };
        length += lexeme.len() as u32 + 1;
        key.push(u8::MAX);
        key.extend((legacy_crc(lexeme) ^ u32::MAX >> 1).to_be_bytes());
        key.extend_from_slice(lexeme);
        key.push(0);
        while let Some((operator, _)) = open.pop_if(|it| it.1 == 1) {
            if let Operator::Phrase(distance) = operator {
                key.extend((!distance).to_be_bytes());
            }
        }
        if let Some((_, lacking)) = open.last_mut() {
            *lacking -= 1;
        }
    });
    walked.map_or_else(
        |_| bytes.to_vec(),
        |()| [&bytes[..4], &length.to_be_bytes(), &key].concat(),
    )
}

impl<'a> Query<'a> {
    /// Like [`Self::read`], within the statement's budget.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self> {
        budget::allocate(bytes.len() * size_of::<Node<'_>>())?;
        Self::read(bytes)
    }

    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self> {
        let mut query = Self::default();
        walk(bytes, &mut |node, is_in_phrase| {
            query.nodes.push(node);
            query.is_in_phrase.push(is_in_phrase);
        })?;
        query.nodes.reverse();
        query.is_in_phrase.reverse();
        Ok(query)
    }

    /// The terms from right to left, with the positions of their nodes.
    pub(crate) fn terms(&self) -> impl Iterator<Item = (usize, &Term<'a>)> {
        self.nodes
            .iter()
            .enumerate()
            .rev()
            .filter_map(|(at, node)| match node {
                Node::Term(term) => Some((at, term)),
                Node::Operator(_) => None,
            })
    }

    /// One term for each lexeme, in their order.
    pub(crate) fn distinct_terms(&self) -> Result<Vec<&Term<'a>>> {
        let mut terms: Vec<_> = self.terms().map(|it| it.1).collect();
        budget::sort_by(&mut terms, &|a, b| a.lexeme.cmp(&b.lexeme))?;
        terms.dedup_by(|a, b| a.lexeme == b.lexeme);
        Ok(terms)
    }

    /// The nodes that remain without negations, for `querytree`.
    pub(crate) fn positive_part(self) -> Vec<Node<'a>> {
        let (mut kept, mut starts) = (Vec::new(), Vec::new());
        for node in self.nodes {
            let Node::Operator(operator) = node else {
                starts.push(kept.len());
                kept.push(node);
                continue;
            };
            let (left, right) = (
                starts[starts.len() - operator.arity()],
                starts[starts.len() - 1],
            );
            starts.truncate(starts.len() + 1 - operator.arity());
            if left < right && right < kept.len() {
                kept.push(node);
            } else if matches!(operator, Operator::Not | Operator::Or) {
                kept.truncate(left);
            }
        }
        kept
    }
}

pub(crate) fn write_text(nodes: &[Node<'_>], out: &mut Vec<u8>) -> std::io::Result<()> {
    enum Step {
        /// A node, and the least precedence that needs no parentheses.
        Operand(usize, u8),
        Sign(Operator),
        Close,
    }
    // The first node of each subtree.
    let mut starts: Vec<usize> = Vec::with_capacity(nodes.len());
    for (at, node) in nodes.iter().enumerate() {
        starts.push(match node {
            Node::Term(_) => at,
            Node::Operator(operator) => (0..operator.arity()).fold(at, |end, _| starts[end - 1]),
        });
    }
    let mut steps = Vec::from_iter(
        nodes
            .len()
            .checked_sub(1)
            .map(|root| Step::Operand(root, 0)),
    );
    while let Some(step) = steps.pop() {
        match step {
            Step::Close => out.extend(b" )"),
            Step::Sign(Operator::Not) => out.push(b'!'),
            Step::Sign(Operator::And) => out.extend(b" & "),
            Step::Sign(Operator::Or) => out.extend(b" | "),
            Step::Sign(Operator::Phrase(1)) => out.extend(b" <-> "),
            Step::Sign(Operator::Phrase(distance)) => write!(out, " <{distance}> ")?,
            Step::Operand(at, least) => match &nodes[at] {
                Node::Term(term) => {
                    write_quoted(&term.lexeme, out);
                    out.extend((term.is_prefix || term.weights != 0).then_some(b':'));
                    out.extend(term.is_prefix.then_some(b'*'));
                    out.extend((b'A'..=b'D').filter(|name| term.weights & 1 << (b'D' - name) != 0));
                }
                &Node::Operator(operator) => {
                    let own = operator.precedence();
                    if own < least {
                        out.extend(b"( ");
                        steps.push(Step::Close);
                    }
                    steps.push(Step::Operand(
                        at - 1,
                        own + u8::from(matches!(operator, Operator::Phrase(_))),
                    ));
                    steps.push(Step::Sign(operator));
                    if operator != Operator::Not {
                        steps.push(Step::Operand(starts[at - 1] - 1, own));
                    }
                }
            },
        }
    }
    Ok(())
}
