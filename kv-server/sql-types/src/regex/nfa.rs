//! The nondeterministic automaton of a pattern, and the parts among which a match is divided.

use super::check_items;
use super::parser::{Constraint, Node, Quantifier};
use crate::Result;

/// The states of a subexpression, which are numbered consecutively.
///
/// Invariant: the paths from `entry` to `exit` that stay between the two are the subexpression's matches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fragment {
    pub(super) entry: u32,
    pub(super) exit: u32,
}

impl Fragment {
    pub(super) fn after(self, entry: u32) -> Self {
        Self { entry, ..self }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Label {
    Empty,
    Set(u32),
    Constraint(Constraint),
}

/// An edge in two linked lists. The arrays are indexed by direction, with 0 for forward.
struct Edge {
    label: Label,
    target: [u32; 2],
    next: [u32; 2],
}

const NO_EDGE: u32 = u32::MAX;

pub(super) struct Nfa {
    /// The first edge of each state in each direction.
    states: Vec<[u32; 2]>,
    edges: Vec<Edge>,
}

#[derive(Clone, Copy, Default)]
struct Greediness {
    /// The preference of the first quantifier or alternation, if there is one.
    is_lazy: Option<bool>,
    /// Whether a later one has the other preference.
    is_mixed: bool,
}

impl Greediness {
    fn new(is_lazy: Option<bool>) -> Self {
        Self {
            is_lazy,
            is_mixed: false,
        }
    }

    fn then(self, next: Self) -> Self {
        let differs = self.is_lazy.zip(next.is_lazy).is_some_and(|(a, b)| a != b);
        Self {
            is_lazy: self.is_lazy.or(next.is_lazy),
            is_mixed: self.is_mixed || next.is_mixed || differs,
        }
    }
}

pub(super) struct Part {
    pub(super) fragment: Fragment,
    pub(super) shape: Shape,
    greediness: Greediness,
}

pub(super) enum Shape {
    /// It has no groups.
    Plain,
    Group(usize, Box<Part>),
    /// The items up to the last one that has groups.
    Sequence(Vec<Part>),
    Alternatives(Vec<Part>),
    /// An optional, repeated body, and the state that follows each iteration. The last state also
    /// follows all later iterations.
    Loop(Box<Part>, Vec<u32>),
}

impl Part {
    pub(super) fn is_lazy(&self) -> bool {
        self.greediness.is_lazy == Some(true)
    }

    fn has_groups(&self) -> bool {
        !matches!(self.shape, Shape::Plain)
    }
}

pub(super) fn build(root: &Node) -> Result<(Nfa, Part)> {
    let mut nfa = Nfa {
        states: vec![[NO_EDGE; 2]],
        edges: Vec::new(),
    };
    let part = nfa.append(root, true)?;
    Ok((nfa, part))
}

impl Nfa {
    pub(super) fn last_state(&self) -> u32 {
        self.states.len() as u32 - 1
    }

    pub(super) fn size(&self) -> usize {
        size_of_val(&*self.states) + size_of_val(&*self.edges)
    }

    pub(super) fn edges(
        &self,
        state: u32,
        is_backward: bool,
    ) -> impl Iterator<Item = (Label, u32)> {
        let direction = usize::from(is_backward);
        let mut at = self.states[state as usize][direction];
        std::iter::from_fn(move || {
            let edge = self.edges.get(at as usize)?;
            at = edge.next[direction];
            Some((edge.label, edge.target[direction]))
        })
    }

    fn link(&mut self, from: u32, label: Label, to: u32) {
        let at = self.edges.len() as u32;
        let next = [
            std::mem::replace(&mut self.states[from as usize][0], at),
            std::mem::replace(&mut self.states[to as usize][1], at),
        ];
        self.edges.push(Edge {
            label,
            target: [to, from],
            next,
        });
    }

    /// Adds a state with an edge from each of `sources`.
    fn add_state(&mut self, sources: &[u32], label: Label) -> Result<u32> {
        check_items(self.states.len())?;
        self.states.push([NO_EDGE; 2]);
        for &source in sources {
            self.link(source, label, self.last_state());
        }
        Ok(self.last_state())
    }

    fn part(&self, entry: u32, shape: Shape, greediness: Greediness) -> Part {
        Part {
            fragment: Fragment {
                entry,
                exit: self.last_state(),
            },
            shape,
            greediness,
        }
    }

    /// Appends a node at the last state. Only one copy of a repeated atom `captures`.
    fn append(&mut self, node: &Node, captures: bool) -> Result<Part> {
        match node {
            Node::Set(set) => self.step(Label::Set(*set)),
            Node::Constraint(constraint) => self.step(Label::Constraint(*constraint)),
            Node::Group(_, inner) if !captures => self.append(inner, false),
            Node::Group(number, inner) => self.append(inner, true).map(|inner| Part {
                fragment: inner.fragment,
                greediness: inner.greediness,
                shape: Shape::Group(*number, inner.into()),
            }),
            Node::Sequence(items) => self.sequence(items, captures),
            Node::Alternatives(branches) => self.alternatives(branches, captures),
            Node::Repeat {
                atom,
                quantifier,
                has_groups,
            } => {
                if captures && *has_groups && quantifier.min > 0 {
                    self.repeat_then_capture(atom, *quantifier)
                } else {
                    self.repeat(atom, *quantifier, captures)
                }
            }
        }
    }

    fn step(&mut self, label: Label) -> Result<Part> {
        let entry = self.last_state();
        self.add_state(&[entry], label)?;
        Ok(self.part(entry, Shape::Plain, Greediness::default()))
    }

    /// Neighbours without groups form one part as long as their greediness agrees.
    fn sequence(&mut self, nodes: &[Node], captures: bool) -> Result<Part> {
        let (entry, mut greediness) = (self.last_state(), Greediness::default());
        // With a state for each sequence, the limit on states also bounds the time to build them.
        self.step(Label::Empty)?;
        let (mut items, mut run) = (Vec::new(), None::<Part>);
        for (at, node) in nodes.iter().enumerate() {
            let mut item = self.append(node, captures)?;
            // PostgreSQL ignores a final `{1,1}` whose group has no greediness of its own.
            if let (Node::Repeat { quantifier, .. }, Shape::Sequence(copies)) = (node, &item.shape)
                && at + 1 == nodes.len()
                && quantifier.max == Some(1)
                && copies[1].greediness.is_lazy.is_none()
            {
                item.greediness = Greediness::default();
            }
            greediness = greediness.then(item.greediness);
            let first = run.as_ref().unwrap_or(&item);
            let joined = first.greediness.then(item.greediness);
            if item.has_groups() || joined.is_mixed {
                items.extend(run.take());
                items.push(item);
            } else {
                run = Some(self.part(first.fragment.entry, Shape::Plain, joined));
            }
        }
        while items.pop_if(|item| !item.has_groups()).is_some() {}
        let shape = if items.is_empty() {
            Shape::Plain
        } else {
            Shape::Sequence(items)
        };
        Ok(self.part(entry, shape, greediness))
    }

    fn alternatives(&mut self, nodes: &[Node], captures: bool) -> Result<Part> {
        let (entry, mut greediness) = (self.last_state(), Greediness::new(Some(false)));
        let (mut branches, mut exits) = (Vec::new(), Vec::new());
        for node in nodes {
            self.add_state(&[entry], Label::Empty)?;
            let branch = self.append(node, captures)?;
            greediness = greediness.then(branch.greediness);
            exits.push(branch.fragment.exit);
            branches.push(branch);
        }
        self.add_state(&exits, Label::Empty)?;
        let has_groups = branches.iter().any(Part::has_groups);
        let shape = if has_groups {
            Shape::Alternatives(branches)
        } else {
            Shape::Plain
        };
        Ok(self.part(entry, shape, greediness))
    }

    /// Builds `x{m,n}` as `x{m-1,n-1}x`, because the groups report the last iteration.
    fn repeat_then_capture(&mut self, atom: &Node, quantifier: Quantifier) -> Result<Part> {
        let (min, max) = (quantifier.min - 1, quantifier.max.map(|max| max - 1));
        let earlier = self.repeat(
            atom,
            Quantifier {
                min,
                max,
                ..quantifier
            },
            false,
        )?;
        let (entry, last) = (earlier.fragment.entry, self.append(atom, true)?);
        let greediness = Greediness::new(quantifier.is_lazy).then(last.greediness);
        let shape = if last.has_groups() {
            Shape::Sequence(vec![
                Part {
                    greediness,
                    ..earlier
                },
                last,
            ])
        } else {
            Shape::Plain
        };
        Ok(self.part(entry, shape, greediness))
    }

    fn repeat(&mut self, atom: &Node, quantifier: Quantifier, captures: bool) -> Result<Part> {
        let (entry, Quantifier { min, max, is_lazy }) = (self.last_state(), quantifier);
        let (mut body, mut exits) = (None, Vec::new());
        let copies = max.unwrap_or(min.max(1));
        for copy in 1..=copies {
            let (before, is_last) = (self.last_state(), copy == copies);
            exits.extend((copy > min).then_some(before));
            // The edge back gets a state of its own, outside the fragments of the body and of its neighbours.
            let loops = is_last && max.is_none();
            if loops {
                self.step(Label::Empty)?;
                self.step(Label::Empty)?;
            }
            body = Some(self.append(atom, captures && is_last)?);
            if loops {
                self.link(self.last_state(), Label::Empty, before + 1);
            }
        }
        exits.push(self.last_state());
        self.add_state(&exits, Label::Empty)?;
        let Some(body) = body else {
            return Ok(self.part(entry, Shape::Plain, Greediness::default()));
        };
        let greediness = Greediness::new(is_lazy).then(body.greediness);
        let shape = match max {
            _ if !body.has_groups() => Shape::Plain,
            Some(_) => Shape::Loop(body.into(), exits.split_off(1)),
            None => Shape::Loop(body.into(), vec![entry]),
        };
        Ok(self.part(entry, shape, greediness))
    }
}
