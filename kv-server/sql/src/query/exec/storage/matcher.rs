//! Combines lists of postings into the keys of the rows that satisfy a search, in rounds of bounded size.
//!
//! A row that is in k of n lists is in one of any n - k + 1. In each round, the lists whose pages reach furthest are the rarest there, so
//! they *drive*: they supply the candidates, which the others only test. The work thus follows the rarest terms, without statistics.

use std::sync::Arc;

use flotilla_sql_store::batch::{Rows, Spans};
use flotilla_sql_store::{Direction, Pending};
use flotilla_sql_types::Result;
use flotilla_sql_types::inverted::{Search, Shape};

use super::postings::{PAGE_KEYS_MIN, Postings, Reading, Source};
use crate::query::exec::columns::{Sorter, Strings, sorted};
use crate::schema::keys::PREFIX_BYTES;
use crate::schema::{Table, keys};
use crate::txn::{Charge, Context};

/// A search with more lists is replaced by the union of enough of them.
const LISTS_MAX: usize = 256;
/// A longer disjunction of terms is read in one call and sorted.
const MERGED_TERMS_MAX: usize = 8;
/// The keys of one page, and of the pages of all lists.
const PAGE_KEYS_MAX: usize = 4096;
const ROUND_KEYS_MAX: usize = 32 << 10;
/// Before a cheap recheck, a conjunction stops after this many lists have rejected hardly any candidate.
const FUTILE_TESTS_MAX: usize = 2;

/// Up to where a node can list its rows without reading further.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nowhere,
    Key(Vec<u8>),
    End,
}

enum Node {
    List(Postings),
    AtLeast {
        count: usize,
        parts: Vec<Node>,
        may_guess: bool,
    },
    Not(Box<Node>),
}

pub(crate) struct Matcher {
    table: Arc<Table>,
    root: Node,
    /// The start of the next round, if there is one.
    from: Option<Vec<u8>>,
    page_keys_max: usize,
    rows: Rows,
    /// Whether its rows need no recheck.
    pub(crate) is_exact: bool,
    _memory: Option<Charge>,
}

fn is_long_union(count: usize, parts: &[Search]) -> bool {
    count == 1
        && parts.len() > MERGED_TERMS_MAX
        && parts
            .iter()
            .all(|it| matches!(it.shape, Shape::Term(_) | Shape::Range(_)))
}

fn list_count(search: &Search) -> usize {
    match &search.shape {
        Shape::AtLeast(count, parts) if !is_long_union(*count, parts) => {
            parts.iter().map(list_count).sum::<usize>().max(1)
        }
        Shape::Not(inner) => list_count(inner),
        _ => 1,
    }
}

/// Collects intervals of postings that include all rows of a bounded search.
fn intervals(search: &Search, all: &mut Vec<[Vec<u8>; 2]>) {
    let bound = |prefix: &[u8], is_after: bool| {
        if is_after {
            keys::after(prefix.to_vec()).into()
        } else {
            prefix.to_vec()
        }
    };
    match &search.shape {
        Shape::Term(term) => all.push([bound(term, false), bound(term, true)]),
        Shape::Range(bounds) => all.push(bounds.each_ref().map(|it| bound(&it.0, it.1))),
        Shape::AtLeast(count, parts) => {
            let drivers = parts
                .iter()
                .filter(|part| part.is_bounded())
                .take(parts.len() + 1 - count);
            drivers.for_each(|part| intervals(part, all));
        }
        Shape::Not(_) => {}
    }
}

impl Node {
    fn new(search: &Search, may_guess: bool, bytes: &mut usize, cx: &Context) -> Result<Self> {
        Ok(match &search.shape {
            Shape::Term(term) => Self::List(Postings::new(Source::Term(term.clone()))),
            Shape::Not(inner) => Self::Not(Box::new(Self::new(inner, false, bytes, cx)?)),
            Shape::AtLeast(count, parts) if !is_long_union(*count, parts) => Self::AtLeast {
                count: *count,
                may_guess: may_guess && *count == parts.len(),
                parts: parts
                    .iter()
                    .map(|part| Self::new(part, may_guess, bytes, cx))
                    .collect::<Result<_>>()?,
            },
            _ => Self::union(search, bytes, cx)?,
        })
    }

    fn union(search: &Search, bytes: &mut usize, cx: &Context) -> Result<Self> {
        let (mut all, mut unread) = (Vec::new(), Vec::new());
        intervals(search, &mut all);
        let storage = |at: &u32| all[*at as usize][0].get(..PREFIX_BYTES);
        for group in sorted(all.len(), &|at| &all[at][0])?.chunk_by(|a, b| storage(a) == storage(b))
        {
            let (mut spans, mut covered) = (Spans::new(Direction::Forward), &[][..]);
            for [start, end] in group.iter().map(|at| &all[*at as usize]) {
                spans.push(covered.max(start), end);
                covered = covered.max(end);
            }
            *bytes += spans.memory_size();
            unread.push(spans);
        }
        Ok(Self::List(Postings::new(Source::Sorted(
            unread,
            Box::new(Sorter::new(cx)),
            None,
        ))))
    }

    /// Starts a round, and puts the drivers first.
    fn seek<'a>(
        &'a mut self,
        from: &'a [u8],
        reading: &'a mut Reading<'_>,
    ) -> Pending<'a, Result<Reach>> {
        Box::pin(async move {
            let (drivers, parts) = match self {
                Self::List(list) => {
                    return Ok(list
                        .seek(from, reading)
                        .await?
                        .map_or(Reach::End, |key| Reach::Key(key.to_vec())));
                }
                Self::Not(_) | Self::AtLeast { count: 0, .. } => return Ok(Reach::Nowhere),
                Self::AtLeast { count, parts, .. } if *count > parts.len() => {
                    return Ok(Reach::End);
                }
                Self::AtLeast { count, parts, .. } => (parts.len() + 1 - *count, parts),
            };
            let mut reaches = Vec::with_capacity(parts.len());
            while reaches.len() < parts.len() && reaches.get(drivers - 1) != Some(&Reach::End) {
                let reach = parts[reaches.len()].seek(from, reading).await?;
                let place = reaches.partition_point(|known| *known >= reach);
                parts[place..=reaches.len()].rotate_right(1);
                reaches.insert(place, reach);
            }
            Ok(reaches.swap_remove(drivers - 1))
        })
    }

    /// Appends its rows up to a key within its reach.
    fn take<'a>(
        &'a mut self,
        last: Option<&'a [u8]>,
        out: &'a mut Strings,
        reading: &'a mut Reading<'_>,
    ) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            match self {
                Self::List(list) => list.take(last, out),
                Self::Not(_) => unreachable!("a negation reaches nowhere"),
                Self::AtLeast {
                    count,
                    parts,
                    may_guess,
                } => {
                    let (mut all, drivers) = (Strings::default(), parts.len() + 1 - *count);
                    for driver in &mut parts[..drivers] {
                        driver.take(last, &mut all, reading).await?;
                    }
                    let (order, key) = (sorted(all.len(), &|at| all.get(at))?, |at: &u32| {
                        all.get(*at as usize)
                    });
                    let (mut keys, mut lacking) =
                        (Vec::with_capacity(all.len()), Vec::with_capacity(all.len()));
                    for same in order.chunk_by(|a, b| drivers > 1 && key(a) == key(b)) {
                        keys.push(key(&same[0]));
                        lacking.push(count.saturating_sub(same.len()));
                    }
                    let passed =
                        tally(&mut parts[drivers..], &keys, lacking, *may_guess, reading).await?;
                    keys.iter()
                        .zip(passed)
                        .filter(|it| it.1)
                        .for_each(|it| out.push(it.0));
                }
            }
            Ok(())
        })
    }

    fn test<'a>(
        &'a mut self,
        keys: &'a [&'a [u8]],
        reading: &'a mut Reading<'_>,
    ) -> Pending<'a, Result<Vec<bool>>> {
        Box::pin(async move {
            match self {
                Self::List(list) => list.test(keys, reading).await,
                Self::Not(inner) => Ok(inner
                    .test(keys, reading)
                    .await?
                    .into_iter()
                    .map(|has| !has)
                    .collect()),
                Self::AtLeast {
                    count,
                    parts,
                    may_guess,
                } => tally(parts, keys, vec![*count; keys.len()], *may_guess, reading).await,
            }
        })
    }
}

/// Whether each key is in as many of the parts as it lacks.
async fn tally(
    parts: &mut [Node],
    keys: &[&[u8]],
    mut lacking: Vec<usize>,
    may_guess: bool,
    reading: &mut Reading<'_>,
) -> Result<Vec<bool>> {
    let (mut open, mut left, mut futile) = (Vec::from_iter(0..keys.len()), parts.len(), 0);
    for part in parts {
        open.retain(|at| (1..=left).contains(&lacking[*at]));
        if open.is_empty() || (may_guess && (futile == FUTILE_TESTS_MAX || open.len() <= left)) {
            break;
        }
        let asked: Vec<&[u8]> = open.iter().map(|at| keys[*at]).collect();
        let found = part.test(&asked, reading).await?;
        open.iter()
            .zip(&found)
            .for_each(|(at, has)| lacking[*at] -= usize::from(*has));
        futile += usize::from(found.iter().filter(|has| !**has).count() * 4 < found.len());
        left -= 1;
    }
    Ok(lacking.into_iter().map(|count| count <= left).collect())
}

impl Matcher {
    /// The search must be bounded.
    pub(crate) fn new(
        table: &Arc<Table>,
        search: &Search,
        is_recheck_cheap: bool,
        cx: &Context,
    ) -> Result<Self> {
        let (lists, mut bytes) = (list_count(search), 0);
        Ok(Self {
            table: table.clone(),
            root: match lists {
                ..=LISTS_MAX => {
                    Node::new(search, is_recheck_cheap && !search.is_exact, &mut bytes, cx)?
                }
                _ => Node::union(search, &mut bytes, cx)?,
            },
            from: Some(Vec::new()),
            page_keys_max: (ROUND_KEYS_MAX / lists).clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX),
            rows: Rows::default(),
            is_exact: search.is_exact && lists <= LISTS_MAX,
            _memory: cx.hold(bytes)?,
        })
    }

    /// The keys of the next rows without their storage, possibly none.
    pub(crate) async fn next(&mut self, cx: &mut Context) -> Result<Option<Strings>> {
        let Some(from) = self.from.take() else {
            return Ok(None);
        };
        let reading = &mut Reading {
            table: &self.table,
            page_keys_max: self.page_keys_max,
            rows: &mut self.rows,
            cx,
        };
        let last = match self.root.seek(&from, reading).await? {
            Reach::Nowhere => unreachable!("the search is bounded"),
            Reach::Key(key) => Some(key),
            Reach::End => None,
        };
        let mut found = Strings::default();
        self.root.take(last.as_deref(), &mut found, reading).await?;
        self.from = last.map(|last| [&last[..], &[0]].concat());
        Ok(Some(found))
    }
}
