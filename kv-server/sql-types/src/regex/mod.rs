//! PostgreSQL's advanced regular expressions, by "Regular Expression Matching Rules" in its manual.
//!
//! The match that starts first wins. It is the longest one, or the shortest if the pattern's first
//! quantifier is non-greedy. Only then is the match divided among the parts of the pattern, from
//! left to right. Libraries with Perl's rules give other matches and other groups.
//!
//! `parser` builds a tree, `nfa` an automaton from it, and `dfa` runs any fragment of that automaton
//! in either direction. One search takes linear time. Finding all matches, or the last iteration of
//! a group, can take quadratic time as in PostgreSQL, so every loop reports its work to [`budget`].
//!
//! Back references, lookaround, and the basic and extended syntaxes are refused with 0A000.

mod classes;
mod dfa;
pub(crate) mod legacy;
mod nfa;
mod outline;
mod parser;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use crate::{Error, Result, budget};
pub(crate) use classes::{is_alphanumeric, is_space};
use dfa::{Dfa, Scan};
use nfa::{Fragment, Part, Shape};
pub(crate) use outline::{Outline, outline};

const CACHED_PATTERNS_MAX: usize = 16;
/// A thread evicts older patterns above this size when it compiles one.
const CACHED_BYTES_MAX: usize = 8 << 20;
/// The most atoms, ranges of characters, or states of one pattern.
const ITEMS_MAX: usize = 200_000;
/// About how much memory one of them takes while a pattern is compiled.
const ITEM_BYTES: usize = 192;

thread_local! {
    /// The patterns that this thread compiled last.
    static COMPILED: RefCell<VecDeque<Rc<Regex>>> = const { RefCell::new(VecDeque::new()) };
}

fn check_items(count: usize) -> Result<()> {
    if count <= ITEMS_MAX {
        budget::spend(budget::STEP)?;
        return budget::reserve(count * ITEM_BYTES);
    }
    Err(Error::unsupported("a regular expression of this size")
        .hint("Split the pattern, or lower the counts of its repetitions."))
}

pub(crate) struct Regex {
    pattern: String,
    flags: String,
    root: Part,
    /// The number of capturing groups.
    pub(crate) groups: usize,
    /// Whether a match can start only at the start of the text.
    is_anchored: bool,
    dfa: RefCell<Dfa>,
}

impl Regex {
    /// Compiles a pattern, or finds it in the thread's cache. The flag `g` is ignored.
    pub(crate) fn compile(pattern: &str, flags: &str) -> Result<Rc<Self>> {
        let is_same = |regex: &&Rc<Self>| regex.pattern == pattern && regex.flags == flags;
        if let Some(found) = COMPILED.with_borrow(|cache| cache.iter().find(is_same).cloned()) {
            return Ok(found);
        }
        budget::spend(pattern.len())?;
        let tree = parser::parse(pattern, flags)?;
        let (nfa, root) = nfa::build(&tree.root)?;
        let regex = Rc::new(Self {
            pattern: pattern.to_owned(),
            flags: flags.to_owned(),
            root,
            groups: tree.groups,
            is_anchored: tree.root.is_anchored(),
            dfa: RefCell::new(Dfa::new(nfa, tree.sets, tree.has_classes)),
        });
        COMPILED.with_borrow_mut(|cache| {
            let mut bytes = 0;
            cache.truncate(CACHED_PATTERNS_MAX - 1);
            cache.retain(|old| {
                bytes += old.pattern.len() + old.flags.len() + old.dfa.borrow().size();
                bytes <= CACHED_BYTES_MAX
            });
            cache.push_front(regex.clone());
        });
        Ok(regex)
    }
}

/// A set of byte offsets, none of which is below `base`.
struct Offsets {
    base: usize,
    bits: Vec<u64>,
}

impl Offsets {
    fn contains(&self, offset: usize) -> bool {
        let at = offset - self.base;
        self.bits[at / 64] & (1 << (at % 64)) != 0
    }

    fn first_from(&self, offset: usize) -> Option<usize> {
        let at = offset - self.base;
        let mut mask = u64::MAX << (at % 64);
        (at / 64..self.bits.len()).find_map(|word| {
            let bits = self.bits[word] & std::mem::replace(&mut mask, u64::MAX);
            (bits != 0).then(|| self.base + word * 64 + bits.trailing_zeros() as usize)
        })
    }
}

/// The span of the whole match, and then of each group that took part in it.
pub(crate) type Groups = Vec<Option<Range<usize>>>;

/// The successive matches of a pattern in a text. All offsets count bytes.
pub(crate) struct Search<'a> {
    pub(crate) regex: Rc<Regex>,
    pub(crate) text: &'a str,
    /// The next match starts here or later. It exceeds the text's length after the last match.
    next: usize,
    starts: Option<Offsets>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(regex: Rc<Regex>, text: &'a str, from: usize) -> Self {
        Self {
            regex,
            text,
            next: from,
            starts: None,
        }
    }

    /// Returns whether the pattern matches anywhere in the text.
    pub(crate) fn is_match(&mut self) -> Result<bool> {
        let scan = Scan::forward(self.regex.root.fragment, self.regex.is_anchored);
        let mut is_match = false;
        self.scan(scan, 0..self.text.len(), &mut |_| {
            is_match = true;
            false
        })?;
        Ok(is_match)
    }

    /// Returns the next match. An empty match may directly follow one that is not empty.
    pub(crate) fn find(&mut self) -> Result<Option<Range<usize>>> {
        let (regex, limit) = (self.regex.clone(), self.text.len());
        let start = if regex.is_anchored || self.next > limit {
            (self.next == 0).then_some(0)
        } else {
            let starts = match self.starts.take() {
                Some(starts) => starts,
                None => self.starts(regex.root.fragment, self.next..limit, false)?,
            };
            self.starts.insert(starts).first_from(self.next)
        };
        let Some(start) = start else { return Ok(None) };
        let Some(end) = self.end(&regex.root, start..limit, &|_| true)? else {
            return Ok(None);
        };
        self.next = end.max(start + 1);
        Ok(Some(start..end))
    }

    /// Divides a match among the groups.
    pub(crate) fn groups(&mut self, found: Range<usize>) -> Result<Groups> {
        let regex = self.regex.clone();
        budget::spend(regex.groups)?;
        let mut groups = vec![None; regex.groups + 1];
        groups[0] = Some(found.clone());
        self.divide(&regex.root, found, &mut groups)?;
        Ok(groups)
    }

    /// Assigns the groups of a part that matches exactly `span`.
    fn divide(&mut self, part: &Part, span: Range<usize>, groups: &mut Groups) -> Result<()> {
        let lost = || Error::internal("a regular expression does not match its own match");
        let Range { mut start, end } = span;
        match &part.shape {
            Shape::Plain => {}
            Shape::Group(number, inner) => {
                groups[*number] = Some(span.clone());
                self.divide(inner, span, groups)?;
            }
            Shape::Alternatives(branches) => {
                for branch in branches {
                    if self.end(branch, start..end, &|at| at == end)?.is_some() {
                        return self.divide(branch, span, groups);
                    }
                }
                return Err(lost());
            }
            Shape::Sequence(items) => {
                for item in items {
                    let rest = part.fragment.after(item.fragment.exit);
                    let middle = if rest.entry == rest.exit {
                        end
                    } else {
                        let starts = self.starts(rest, start..end, true)?;
                        self.end(item, start..end, &|at| starts.contains(at))?
                            .ok_or_else(lost)?
                    };
                    self.divide(item, start..middle, groups)?;
                    start = middle;
                }
            }
            // A greedy body prefers one empty iteration to none.
            Shape::Loop(body, _) if start == end => {
                if !body.is_lazy() && self.end(body, start..end, &|_| true)?.is_some() {
                    self.divide(body, span, groups)?;
                }
            }
            Shape::Loop(body, rests) => {
                let mut starts = self.starts(part.fragment.after(rests[0]), span, true)?;
                for iteration in 1.. {
                    let fits = |at| at > start && starts.contains(at);
                    let middle = self.end(body, start..end, &fits)?.ok_or_else(lost)?;
                    if middle == end {
                        break;
                    }
                    start = middle;
                    if let Some(&rest) = rests.get(iteration) {
                        starts = self.starts(part.fragment.after(rest), start..end, true)?;
                    }
                }
                self.divide(body, start..end, groups)?;
            }
        }
        Ok(())
    }

    /// Matches a part at the start of `span`, and returns its preferred end among those that fit.
    fn end(
        &mut self,
        part: &Part,
        span: Range<usize>,
        fits: &dyn Fn(usize) -> bool,
    ) -> Result<Option<usize>> {
        let (mut end, is_lazy) = (None, part.is_lazy());
        self.scan(Scan::forward(part.fragment, true), span, &mut |at| {
            if fits(at) {
                end = Some(at);
            }
            !is_lazy || end.is_none()
        })?;
        Ok(end)
    }

    /// Returns the starts of a fragment's matches in `span`. Anchored matches end with `span`.
    fn starts(
        &mut self,
        fragment: Fragment,
        span: Range<usize>,
        is_anchored: bool,
    ) -> Result<Offsets> {
        let (base, mut bits) = (span.start, vec![0; span.len() / 64 + 1]);
        budget::spend(bits.len())?;
        self.scan(Scan::backward(fragment, is_anchored), span, &mut |at| {
            bits[(at - base) / 64] |= 1 << ((at - base) % 64);
            true
        })?;
        Ok(Offsets { base, bits })
    }

    fn scan(
        &mut self,
        scan: Scan,
        span: Range<usize>,
        visit: &mut dyn FnMut(usize) -> bool,
    ) -> Result<()> {
        let mut dfa = self.regex.dfa.borrow_mut();
        dfa.run(scan, self.text, span, visit)
    }
}
