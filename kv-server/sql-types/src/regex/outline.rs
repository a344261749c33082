//! The literal text that all matches of a pattern contain, for an index of trigrams.

use super::classes::Set;
use super::parser::{self, Constraint, Node};
use crate::case::lower;
use crate::error::Result;

pub(crate) enum Outline {
    /// A character in any case. A space also stands for the start or the end of a word.
    Letter(char),
    Unknown,
    Alternatives(Vec<Vec<Outline>>),
}

pub(crate) fn outline(pattern: &str, flags: &str) -> Result<Vec<Outline>> {
    let (tree, mut all) = (parser::parse(pattern, flags)?, Vec::new());
    add(&tree.root, &tree.sets, &mut all);
    Ok(all)
}

fn only_letter(set: &Set) -> Option<char> {
    let mut letters = set
        .ranges
        .iter()
        .map(|&(first, last)| char::from_u32(first).filter(|_| first == last).map(lower));
    let first = letters.next()?;
    first.filter(|_| set.class == 0 && !set.is_negated && letters.all(|other| other == first))
}

fn add(node: &Node, sets: &[Set], all: &mut Vec<Outline>) {
    let apart = |node| {
        let mut inner = Vec::new();
        add(node, sets, &mut inner);
        inner
    };
    match node {
        Node::Set(at) => {
            all.push(only_letter(&sets[*at as usize]).map_or(Outline::Unknown, Outline::Letter))
        }
        Node::Constraint(Constraint::NoBoundary) => {}
        Node::Constraint(_) => all.push(Outline::Letter(' ')),
        Node::Group(_, inner) => add(inner, sets, all),
        Node::Alternatives(branches) if branches.len() > 1 => {
            all.push(Outline::Alternatives(branches.iter().map(apart).collect()))
        }
        Node::Sequence(items) | Node::Alternatives(items) => {
            items.iter().for_each(|item| add(item, sets, all))
        }
        Node::Repeat {
            atom, quantifier, ..
        } => {
            if quantifier.min > 0 {
                add(atom, sets, all);
            }
            all.push(Outline::Unknown);
        }
    }
}
