//! A deterministic automaton that is built while it runs, in a cache of bounded size.
//!
//! A state is a set of the NFA's states, and what constraints must know of the last character.
//! Constraints also look at the next character, so each transition says whether a match ends
//! *before* its character.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use super::classes::{Kind, Set, WIDE_KINDS, WORD, is_in};
use super::nfa::{Fragment, Label, Nfa};
use super::parser::Constraint;
use crate::{Result, budget};

const CACHE_BYTES_MAX: usize = 2 << 20;

/// A transition is the offset of its target's row in the table, with these flags.
const MATCHES: u32 = 1 << 30;
const FAILS: u32 = 1 << 31;
const UNKNOWN: u32 = u32::MAX;

/// A row has a column for each ASCII character, then this one for the end of the text, and then
/// one for each group of other characters that the pattern cannot distinguish.
const END_COLUMN: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scan {
    fragment: Fragment,
    is_backward: bool,
    /// Whether matches start only where the scan starts.
    is_anchored: bool,
}

impl Scan {
    pub(super) fn forward(fragment: Fragment, is_anchored: bool) -> Self {
        Self {
            fragment,
            is_backward: false,
            is_anchored,
        }
    }

    pub(super) fn backward(fragment: Fragment, is_anchored: bool) -> Self {
        Self {
            fragment,
            is_backward: true,
            is_anchored,
        }
    }

    /// Swaps a pair between the order of the text and the order of the scan.
    fn order<T>(self, a: T, b: T) -> (T, T) {
        if self.is_backward { (b, a) } else { (a, b) }
    }
}

/// What is at one side of a position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Nothing,
    Newline,
    Word,
    Other,
}

fn holds(constraint: Constraint, (left, right): (Side, Side)) -> bool {
    let words = (left == Side::Word, right == Side::Word);
    match constraint {
        Constraint::TextStart => left == Side::Nothing,
        Constraint::TextEnd => right == Side::Nothing,
        Constraint::LineStart => left <= Side::Newline,
        Constraint::LineEnd => right <= Side::Newline,
        Constraint::WordStart => words == (false, true),
        Constraint::WordEnd => words == (true, false),
        Constraint::Boundary => words.0 != words.1,
        Constraint::NoBoundary => words.0 == words.1,
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct State {
    scan: Scan,
    behind: Side,
    /// In ascending order, without those that they reach by consuming nothing.
    members: Vec<u32>,
}

#[derive(Default)]
struct Cache {
    table: Vec<u32>,
    /// The state of each row.
    states: Vec<Rc<State>>,
    rows: BTreeMap<Rc<State>, u32>,
    first_rows: BTreeMap<(Scan, Side), u32>,
    bytes: usize,
}

pub(super) struct Dfa {
    nfa: Nfa,
    sets: Vec<Set>,
    /// The code points beyond ASCII at which a range of a set starts or ends, in ascending order.
    bounds: Vec<u32>,
    has_classes: bool,
    columns: usize,
    cache: Cache,
    /// For each state of the NFA, the value of `transitions` when it was last visited.
    visited: Vec<u64>,
    transitions: u64,
}

fn letter_at(text: &str, at: usize, is_backward: bool) -> Option<char> {
    if is_backward {
        text[..at].chars().next_back()
    } else {
        text[at..].chars().next()
    }
}

impl Dfa {
    pub(super) fn new(nfa: Nfa, sets: Vec<Set>, has_classes: bool) -> Self {
        let mut bounds = BTreeSet::new();
        for &(first, last) in sets.iter().flat_map(|set| &set.ranges) {
            bounds.extend([first, last + 1].into_iter().filter(|&bound| bound > 0x80));
        }
        let kinds = if has_classes { WIDE_KINDS } else { 1 };
        Self {
            visited: vec![0; nfa.last_state() as usize + 1],
            transitions: 0,
            columns: END_COLUMN + 1 + (bounds.len() + 1) * kinds,
            bounds: bounds.into_iter().collect(),
            nfa,
            sets,
            has_classes,
            cache: Cache::default(),
        }
    }

    /// Returns about how many bytes it holds.
    pub(super) fn size(&self) -> usize {
        self.cache.bytes
            + self.nfa.size()
            + size_of_val(&*self.visited)
            + 2 * size_of_val(&*self.sets)
    }

    /// Scans `span`, and passes the far end of each match to `visit` until that returns false.
    pub(super) fn run(
        &mut self,
        scan: Scan,
        text: &str,
        span: Range<usize>,
        visit: &mut dyn FnMut(usize) -> bool,
    ) -> Result<()> {
        let (mut at, limit) = scan.order(span.start, span.end);
        let mut row = self.first_row(scan, self.side(letter_at(text, at, !scan.is_backward)));
        loop {
            let (from, length) = (at, at.abs_diff(limit).min(budget::CHECK_WORK));
            if scan.is_backward {
                at -= self.skip(&mut row, text.as_bytes()[at - length..at].iter().rev());
            } else {
                at += self.skip(&mut row, text.as_bytes()[at..at + length].iter());
            }
            budget::spend(at.abs_diff(from) + 1)?;
            let letter = letter_at(text, at, scan.is_backward);
            let transition = match self.cache.table[row as usize + self.column(letter)] {
                UNKNOWN => self.add_transition(row, letter)?,
                known => known,
            };
            if (transition & MATCHES != 0 && !visit(at)) || transition & FAILS != 0 || at == limit {
                return Ok(());
            }
            row = transition & !MATCHES;
            let length = letter.map_or(0, char::len_utf8);
            at = if scan.is_backward {
                at - length
            } else {
                at + length
            };
        }
    }

    /// The fast path: follows known transitions without flags over ASCII, and counts them.
    fn skip<'a>(&self, row: &mut u32, bytes: impl Iterator<Item = &'a u8>) -> usize {
        let (table, mut count) = (&self.cache.table[..], 0);
        for &byte in bytes {
            if !byte.is_ascii() {
                break;
            }
            let transition = table[*row as usize + usize::from(byte)];
            if transition >= MATCHES {
                break;
            }
            (*row, count) = (transition, count + 1);
        }
        count
    }

    fn column(&self, letter: Option<char>) -> usize {
        let Some(letter) = letter else {
            return END_COLUMN;
        };
        if letter.is_ascii() {
            return letter as usize;
        }
        let interval = self
            .bounds
            .partition_point(|&bound| bound <= u32::from(letter));
        let kind = if self.has_classes {
            Kind::of(letter) as usize
        } else {
            0
        };
        END_COLUMN + 1 + kind * (self.bounds.len() + 1) + interval
    }

    fn side(&self, letter: Option<char>) -> Side {
        match letter {
            None => Side::Nothing,
            Some('\n') => Side::Newline,
            Some(letter) if self.has_classes && is_in(letter, WORD) => Side::Word,
            Some(_) => Side::Other,
        }
    }

    fn first_row(&mut self, scan: Scan, behind: Side) -> u32 {
        if let Some(&row) = self.cache.first_rows.get(&(scan, behind)) {
            return row;
        }
        let members = vec![scan.order(scan.fragment.entry, scan.fragment.exit).0];
        let row = self.row(Rc::new(State {
            scan,
            behind,
            members,
        }));
        self.cache.first_rows.insert((scan, behind), row);
        row
    }

    fn row(&mut self, state: Rc<State>) -> u32 {
        let cache = &mut self.cache;
        *cache.rows.entry(state).or_insert_with_key(|state| {
            let row = cache.table.len();
            cache.table.resize(row + self.columns, UNKNOWN);
            cache.states.push(state.clone());
            cache.bytes += (self.columns + state.members.capacity()) * size_of::<u32>();
            row as u32
        })
    }

    /// Computes and caches a transition. It empties a full cache, which invalidates all other rows.
    #[cold]
    fn add_transition(&mut self, mut row: u32, letter: Option<char>) -> Result<u32> {
        let state = self.cache.states[row as usize / self.columns].clone();
        if self.cache.bytes > CACHE_BYTES_MAX {
            self.cache = Cache::default();
            row = self.row(state.clone());
        }
        budget::spend(self.columns)?;
        budget::reserve(self.size())?;
        let (scan, ahead) = (state.scan, self.side(letter));
        let Fragment { entry, exit } = scan.fragment;
        let (start, goal) = scan.order(entry, exit);
        let (mut pending, mut members) = (state.members.clone(), Vec::new());
        self.transitions += 1;
        while let Some(member) = pending.pop() {
            if std::mem::replace(&mut self.visited[member as usize], self.transitions)
                == self.transitions
            {
                continue;
            }
            for (label, target) in self.nfa.edges(member, scan.is_backward) {
                budget::spend(1)?;
                match label {
                    _ if !(entry..=exit).contains(&target) => {}
                    Label::Constraint(constraint)
                        if !holds(constraint, scan.order(state.behind, ahead)) => {}
                    Label::Empty | Label::Constraint(_) => pending.push(target),
                    Label::Set(set) => {
                        let set = &self.sets[set as usize];
                        budget::spend(set.ranges.len())?;
                        if letter.is_some_and(|letter| set.contains(letter)) {
                            members.push(target);
                        }
                    }
                }
            }
        }
        members.extend((!scan.is_anchored).then_some(start));
        members.sort_unstable();
        let mut transition = if members.is_empty() || letter.is_none() {
            FAILS
        } else {
            self.row(Rc::new(State {
                scan,
                behind: ahead,
                members,
            }))
        };
        if self.visited[goal as usize] == self.transitions {
            transition |= MATCHES;
        }
        let column = self.column(letter);
        self.cache.table[row as usize + column] = transition;
        Ok(transition)
    }
}
