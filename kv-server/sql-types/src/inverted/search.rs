//! Conditions on the terms of a row.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use xxhash_rust::xxh3::xxh3_64;

pub type Term = Vec<u8>;

/// A longer term continues with a hash.
const TERM_BYTES_MAX: usize = 128;
/// Bounds the recursion of all code that walks a search.
const DEPTH_MAX: usize = 16;

pub(super) fn shortened(mut term: Term) -> Term {
    if term.len() > TERM_BYTES_MAX {
        term = [&term[..TERM_BYTES_MAX], &xxh3_64(&term).to_be_bytes()].concat();
    }
    term
}

pub enum Shape {
    Term(Term),
    /// Any term between two bounds. A bound is a prefix, and whether it lies after the terms with that prefix.
    Range([(Term, bool); 2]),
    /// At least this many of the parts hold.
    AtLeast(usize, Vec<Search>),
    Not(Box<Search>),
}

pub struct Search {
    pub shape: Shape,
    /// Whether the operator holds for all rows that it finds.
    pub is_exact: bool,
    depth: usize,
}

impl Search {
    pub(super) fn term(term: Term) -> Self {
        Self {
            is_exact: term.len() <= TERM_BYTES_MAX,
            shape: Shape::Term(shortened(term)),
            depth: 0,
        }
    }

    /// A range that needs no recheck unless a bound is long.
    pub fn range(mut bounds: [(Term, bool); 2]) -> Self {
        let mut is_exact = true;
        for (bound, is_end) in bounds
            .iter_mut()
            .zip([false, true])
            .filter(|it| it.0.0.len() > TERM_BYTES_MAX)
        {
            bound.0.truncate(TERM_BYTES_MAX);
            (bound.1, is_exact) = (is_end, false);
        }
        Self {
            shape: Shape::Range(bounds),
            is_exact,
            depth: 0,
        }
    }

    pub(super) fn compared(operator: &str, term: Term) -> Self {
        match operator {
            "<" | "<=" => Self::range([(Vec::new(), false), (term, operator == "<=")]),
            ">" | ">=" => Self::range([(term, operator == ">"), (Vec::new(), true)]),
            _ => Self::term(term),
        }
    }

    pub fn everything() -> Self {
        Self {
            shape: Shape::AtLeast(0, Vec::new()),
            is_exact: false,
            depth: 0,
        }
    }

    pub(super) fn at_least(count: usize, parts: Vec<Self>) -> Self {
        let depth = parts.iter().map(|part| part.depth + 1).max().unwrap_or(0);
        if count == 0 || depth > DEPTH_MAX {
            return Self::everything();
        }
        Self {
            is_exact: parts.iter().all(|part| part.is_exact),
            shape: Shape::AtLeast(count, parts),
            depth,
        }
    }

    pub fn all(parts: Vec<Self>) -> Self {
        parts
            .into_iter()
            .reduce(|all, part| all.join(part, true))
            .unwrap_or_else(Self::everything)
    }

    pub fn any(parts: Vec<Self>) -> Self {
        parts
            .into_iter()
            .reduce(|any, part| any.join(part, false))
            .unwrap_or_else(|| Self::at_least(1, Vec::new()))
    }

    /// A conjunction or a disjunction. A chain of either becomes one list.
    pub(super) fn join(self, other: Self, needs_both: bool) -> Self {
        let is_exact = self.is_exact && other.is_exact;
        let needed = |parts: &[Self]| if needs_both { parts.len() } else { 1 };
        let [mut a, mut b] = [self, other].map(|side| match side.shape {
            Shape::AtLeast(count, parts) if count == needed(&parts) => (side.depth, parts),
            _ => (side.depth + 1, vec![side]),
        });
        if a.1.len() < b.1.len() {
            (a, b) = (b, a);
        }
        a.1.append(&mut b.1);
        match a.0.max(b.0) {
            depth @ ..=DEPTH_MAX => Self {
                shape: Shape::AtLeast(needed(&a.1), a.1),
                is_exact,
                depth,
            },
            _ => Self::everything(),
        }
    }

    pub(super) fn negated(self) -> Self {
        match self.is_exact && self.depth < DEPTH_MAX {
            true => Self {
                is_exact: true,
                depth: self.depth + 1,
                shape: Shape::Not(Box::new(self)),
            },
            false => Self::everything(),
        }
    }

    pub fn lossy(self) -> Self {
        Self {
            is_exact: false,
            ..self
        }
    }

    /// Whether each row that it finds has one of its terms that are not negated.
    pub fn is_bounded(&self) -> bool {
        match &self.shape {
            Shape::Term(_) | Shape::Range(_) => true,
            Shape::AtLeast(count, parts) => {
                parts.iter().filter(|part| !part.is_bounded()).count() < *count
            }
            Shape::Not(_) => false,
        }
    }

    /// Puts a prefix before all terms, so that searches in different indexes can be combined.
    pub fn qualify(&mut self, prefix: &[u8]) {
        let extend = |term: &mut Term| *term = [prefix, &term[..]].concat();
        match &mut self.shape {
            Shape::Term(term) => extend(term),
            Shape::Range(bounds) => bounds.iter_mut().for_each(|bound| extend(&mut bound.0)),
            Shape::AtLeast(_, parts) => parts.iter_mut().for_each(|part| part.qualify(prefix)),
            Shape::Not(inner) => inner.qualify(prefix),
        }
    }
}
