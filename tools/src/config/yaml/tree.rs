//! A YAML document as a tree, with its aliases and merge keys (`<<`) resolved. An alias shares its node, so it costs no memory.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, Span, StrInput};

use super::super::found::Mistake;

/// Levels of nesting. A configuration has three.
const DEPTH_MAX: usize = 16;

pub(super) enum Node {
    Scalar { text: String, is_plain: bool },
    Sequence(Vec<Rc<Node>>),
    Mapping(Vec<Pair>),
}

#[derive(Clone)]
pub(super) struct Pair {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Rc<Node>,
}

impl Node {
    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Scalar { text, is_plain }
            if text.is_empty() || *is_plain && matches!(text.as_str(), "~" | "null" | "Null" | "NULL"))
    }
}

/// The pairs of the only mapping in a file.
pub(super) fn read(text: &str) -> Result<Vec<Pair>, Mistake> {
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
    };
    let mut pairs = Vec::new();
    loop {
        match reader.next()? {
            (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
            (Event::StreamEnd, _) => return Ok(pairs),
            (Event::MappingStart(..), _) if pairs.is_empty() => pairs = reader.mapping(1)?,
            (Event::Scalar(text, ..), _) if text.is_empty() => {}
            (_, line) => {
                return Err(Mistake::new(
                    line,
                    "expected one mapping of `key: value` pairs",
                ));
            }
        }
    }
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
}

impl<'a> Reader<'a> {
    /// The next event, with its line.
    fn next(&mut self) -> Result<(Event<'a>, usize), Mistake> {
        match self.events.next() {
            Some(Ok((event, Span { start, .. }))) => Ok((event, start.line())),
            Some(Err(error)) => Err(Mistake::new(error.marker().line(), error.info())),
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    /// The node that begins with this event.
    fn node(
        &mut self,
        (event, line): (Event<'a>, usize),
        depth: usize,
    ) -> Result<Rc<Node>, Mistake> {
        if depth > DEPTH_MAX {
            return Err(Mistake::new(line, "the value is nested too deeply"));
        }
        let (node, anchor) = match event {
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                return node.ok_or_else(|| {
                    Mistake::new(line, "an alias refers to the value that contains it")
                });
            }
            Event::Scalar(text, style, anchor, _) => {
                let (text, is_plain) = (text.into_owned(), style == ScalarStyle::Plain);
                (Node::Scalar { text, is_plain }, anchor)
            }
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break (Node::Sequence(items), anchor),
                        event => items.push(self.node(event, depth + 1)?),
                    }
                }
            }
            Event::MappingStart(anchor, _) => (Node::Mapping(self.mapping(depth + 1)?), anchor),
            _ => return Err(Mistake::new(line, "expected a value")),
        };
        let node = Rc::new(node);
        // The parser numbers anchors from 1.
        if anchor > 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    /// A mapping's own keys override merged ones, and earlier merged keys override later ones.
    fn mapping(&mut self, depth: usize) -> Result<Vec<Pair>, Mistake> {
        let (mut pairs, mut merged) = (Vec::new(), Vec::new());
        loop {
            let (key, line) = match self.next()? {
                (Event::Scalar(key, ..), line) => (key.into_owned(), line),
                (Event::MappingEnd, _) => break,
                (_, line) => return Err(Mistake::new(line, "expected a key, such as `name: a`")),
            };
            let event = self.next()?;
            let value = self.node(event, depth)?;
            match (key.as_str(), &*value) {
                ("<<", Node::Sequence(all)) => {
                    merged.extend(all.iter().map(|one| (Rc::clone(one), line)))
                }
                ("<<", _) => merged.push((value, line)),
                _ => pairs.push(Pair { key, line, value }),
            }
        }
        let mut keys: BTreeSet<String> = pairs.iter().map(|pair| pair.key.clone()).collect();
        for (node, line) in merged {
            let Node::Mapping(more) = &*node else {
                return Err(Mistake::new(
                    line,
                    "<<: expected a mapping, or a list of mappings",
                ));
            };
            pairs.extend(
                more.iter()
                    .filter(|pair| keys.insert(pair.key.clone()))
                    .cloned(),
            );
        }
        Ok(pairs)
    }
}
