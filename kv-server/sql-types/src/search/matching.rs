//! Decides whether a query matches a document, or a part of one.

use super::query::{Node, Operator, Query, Term};
use super::vector;
use crate::budget;
use crate::error::Result;

/// The places at which an operand matches. Outside of a phrase it matches everywhere or nowhere.
#[derive(Default)]
struct Matches {
    /// The positions of their last words, in ascending order.
    ends: Vec<u64>,
    /// Whether it matches at all other positions instead.
    is_negated: bool,
    /// The distance between the first and the last word.
    width: u64,
    /// Whether it depends on a lexeme without positions.
    is_unknown: bool,
}

impl Matches {
    fn everywhere(holds: bool) -> Self {
        Self {
            is_negated: holds,
            ..Self::default()
        }
    }

    fn at(mut ends: Vec<u64>) -> Self {
        ends.sort_unstable();
        ends.dedup();
        Self {
            ends,
            ..Self::default()
        }
    }

    fn unknown() -> Self {
        Self {
            is_unknown: true,
            ..Self::default()
        }
    }

    fn is_none(&self) -> bool {
        self.ends.is_empty() && !self.is_negated && !self.is_unknown
    }

    fn holds(&self) -> bool {
        !self.is_none() && !self.is_unknown
    }

    fn combine(self, operator: Operator, right: Self) -> Self {
        let join = |a: bool, b: bool| {
            if operator == Operator::Or {
                a || b
            } else {
                a && b
            }
        };
        if !join(!self.is_none(), !right.is_none()) {
            return Self::default();
        } else if self.is_unknown || right.is_unknown {
            return Self::unknown();
        }
        let [ours, theirs] =
            [&self, &right].map(|side| if side.is_none() { 0 } else { side.width });
        // The operands of `&` and `|` start at the same position.
        let (width, shift) = match operator {
            Operator::Phrase(distance) => (ours + u64::from(distance) + theirs, 0),
            _ => (ours.max(theirs), ours.saturating_sub(theirs)),
        };
        let mut a = self.ends.iter().map(|end| end + width - ours).peekable();
        let mut b = right.ends.iter().map(|end| end + shift).peekable();
        let mut both = Self {
            width,
            ..Self::everywhere(join(self.is_negated, right.is_negated))
        };
        while let Some(&end) = a.peek().into_iter().chain(b.peek()).min() {
            let (in_a, in_b) = (a.next_if_eq(&end).is_some(), b.next_if_eq(&end).is_some());
            if join(in_a != self.is_negated, in_b != right.is_negated) != both.is_negated {
                both.ends.push(end);
            }
        }
        both
    }
}

/// Finds a term, given the position of its node and whether its positions matter.
type Find<'f> = &'f dyn Fn(&Term<'_>, usize, bool) -> Result<Matches>;

impl Query<'_> {
    fn evaluate(&self, find: Find<'_>) -> Result<bool> {
        let (mut stack, _frame) = (Vec::<Matches>::new(), budget::frame());
        for (at, (node, &is_in_phrase)) in self.nodes.iter().zip(&self.is_in_phrase).enumerate() {
            let mut pop = || {
                let operand = stack.pop().expect("an operator has operands");
                budget::free(size_of::<Matches>() + 8 * operand.ends.capacity());
                operand
            };
            let mut found = match node {
                Node::Term(term) => find(term, at, is_in_phrase)?,
                Node::Operator(Operator::Not) => {
                    let inner = pop();
                    Matches {
                        is_negated: !inner.is_negated,
                        ..inner
                    }
                }
                Node::Operator(operator) => {
                    let right = pop();
                    pop().combine(*operator, right)
                }
            };
            if !is_in_phrase {
                found = Matches::everywhere(found.holds());
            }
            budget::allocate(size_of::<Matches>() + 8 * found.ends.capacity())?;
            stack.push(found);
        }
        Ok(stack.pop().is_some_and(|root| root.holds()))
    }

    /// The operator `@@`.
    pub(crate) fn matches(&self, vector: &[u8]) -> Result<bool> {
        let entries = vector::listed(vector)?;
        self.evaluate(&|term, _, needs_positions| {
            let mut ends = Vec::new();
            for entry in term.find(&entries) {
                budget::spend(budget::STEP + 8 * entry.positions().len())?;
                let mut accepted = entry.positions().filter(|it| term.accepts(*it));
                match (needs_positions, entry.is_stripped()) {
                    (true, true) => return Ok(Matches::unknown()),
                    (true, false) => ends.extend(accepted.map(|it| u64::from(it.number()))),
                    (false, false) if accepted.next().is_none() => {}
                    (false, _) => return Ok(Matches::everywhere(true)),
                }
            }
            Ok(Matches::at(ends))
        })
    }

    /// Whether it matches if its terms occur only at these positions, which are listed by node.
    pub(super) fn matches_at(&self, positions: &[Vec<u64>]) -> Result<bool> {
        self.evaluate(&|_, at, needs_positions| {
            Ok(match needs_positions {
                true => Matches::at(positions[at].clone()),
                false => Matches::everywhere(!positions[at].is_empty()),
            })
        })
    }
}
