//! `ts_rank` and `ts_rank_cd`. The mix of single and double precision gives PostgreSQL's results to the last digit.

use super::query::{Node, Operator, Query, Term};
use super::vector::{self, Entry, POSITION_MAX, Position};
use crate::budget;
use crate::error::Result;

/// The factors of the weights from D to A.
pub(crate) type Weights = [f32; 4];
pub(crate) const DEFAULT_WEIGHTS: Weights = [0.1, 0.2, 0.4, 1.0];

// The bits of the argument `normalization`.
const BY_LOG_LENGTH: i64 = 1;
const BY_LENGTH: i64 = 2;
const BY_SPREAD: i64 = 4;
const BY_LEXEMES: i64 = 8;
const BY_LOG_LEXEMES: i64 = 16;
const BELOW_ONE: i64 = 32;

/// The sum of 1 / n².
const HARMONIC_LIMIT: f64 = 1.644_934_066_85;

/// The positions and their factors. A stripped lexeme counts as one light occurrence at the end.
fn occurrences(entry: Entry<'_>, weights: Weights) -> impl Iterator<Item = (u32, f32)> {
    let assumed = entry.is_stripped().then(|| Position::new(POSITION_MAX, 0));
    entry
        .positions()
        .chain(assumed)
        .map(move |it| (it.number(), weights[usize::from(it.weight())]))
}

fn word_count(entries: &[Entry<'_>]) -> f64 {
    entries
        .iter()
        .map(|entry| entry.positions().len().max(1))
        .sum::<usize>() as f64
}

fn bits(count: f64) -> f64 {
    (count + 1.0).ln() / std::f64::consts::LN_2
}

fn by_frequency(terms: &[&Term<'_>], entries: &[Entry<'_>], weights: Weights) -> Result<f32> {
    let mut rank = 0_f32;
    for entry in terms.iter().flat_map(|term| term.find(entries)) {
        budget::spend(budget::STEP + entry.positions().len())?;
        // Each further occurrence counts less, but the heaviest one counts fully.
        let (mut sum, mut heaviest) = (0.0, (-1.0, 0.0));
        for ((_, weight), number) in occurrences(*entry, weights).zip(1..) {
            let damped = weight / (number * number) as f32;
            sum += damped;
            if weight > heaviest.0 {
                heaviest = (weight, damped);
            }
        }
        rank = (f64::from(rank) + f64::from(heaviest.0 + sum - heaviest.1) / HARMONIC_LIMIT) as f32;
    }
    Ok(rank / terms.len() as f32)
}

fn by_proximity(terms: &[&Term<'_>], entries: &[Entry<'_>], weights: Weights) -> Result<f32> {
    let (mut rank, mut earlier) = (None, Vec::<Entry<'_>>::new());
    for found in terms.iter().map(|term| term.find(entries)) {
        for (ours, theirs) in found
            .iter()
            .flat_map(|ours| earlier.iter().map(|theirs| (*ours, *theirs)))
        {
            for (a, b) in occurrences(ours, weights)
                .flat_map(|a| occurrences(theirs, weights).map(move |b| (a, b)))
            {
                budget::spend(8)?;
                let nearness = match a.0.abs_diff(b.0) {
                    0 if !ours.is_stripped() && !theirs.is_stripped() => continue,
                    distance @ 1..=100 => {
                        (1.0 / (1.005 + 0.05 * (f64::from(distance) / 1.5 - 2.0).exp())) as f32
                    }
                    _ => 1e-30,
                };
                let pair = (a.1 * b.1 * nearness).sqrt();
                rank = Some(rank.map_or(pair, |rank: f32| {
                    (1.0 - (1.0 - f64::from(rank)) * (1.0 - f64::from(pair))) as f32
                }));
            }
        }
        earlier.extend(found.last());
    }
    Ok(rank.unwrap_or(1e-20))
}

pub(crate) fn rank(
    vector: &[u8],
    query: &Query<'_>,
    weights: Weights,
    normalization: i64,
) -> Result<f32> {
    let (entries, terms) = (vector::listed(vector)?, query.distinct_terms()?);
    let mut rank = match query.nodes.last().filter(|_| !entries.is_empty()) {
        None => return Ok(0.0),
        Some(Node::Operator(Operator::And | Operator::Phrase(_))) if terms.len() > 1 => {
            by_proximity(&terms, &entries, weights)?
        }
        Some(_) => by_frequency(&terms, &entries, weights)?,
    };
    let (words, lexemes) = (word_count(&entries), entries.len() as f64);
    for (bit, divisor) in [
        (BY_LOG_LENGTH, bits(words)),
        (BY_LENGTH, words),
        (BY_LEXEMES, lexemes),
        (BY_LOG_LEXEMES, bits(lexemes)),
    ] {
        if normalization & bit != 0 {
            rank = (f64::from(rank) / divisor) as f32;
        }
    }
    Ok(if normalization & BELOW_ONE != 0 {
        rank / (rank + 1.0)
    } else {
        rank
    })
}

/// A word of the document, and the node of a term that matches it.
type Hit<'a> = ((Position, &'a [u8]), usize);

/// The number of words that the query needs to match.
fn shortest(
    query: &Query<'_>,
    words: &mut dyn Iterator<Item = &&[Hit<'_>]>,
) -> Result<Option<usize>> {
    let mut positions = vec![Vec::new(); query.nodes.len()];
    for (hits, count) in words.zip(1..) {
        hits.iter()
            .for_each(|(word, node)| positions[*node].push(word.0.number().into()));
        if query.matches_at(&positions)? {
            return Ok(Some(count));
        }
    }
    Ok(None)
}

/// The cover density of Clarke, Cormack and Tudhope. A *cover* is a shortest part of the document that matches.
pub(crate) fn cover_density(
    vector: &[u8],
    query: &Query<'_>,
    weights: Weights,
    normalization: i64,
) -> Result<f32> {
    let (entries, mut hits) = (vector::listed(vector)?, Vec::<Hit<'_>>::new());
    for (node, term) in query.terms() {
        for entry in term.find(&entries) {
            budget::allocate(2 * size_of::<Hit<'_>>() * entry.positions().len().max(1))?;
            hits.extend(
                entry
                    .positions()
                    .filter(|it| term.accepts(*it))
                    .map(|it| ((it, entry.lexeme), node)),
            );
        }
    }
    if hits.is_empty() {
        return Ok(0.0);
    }
    budget::sort_by(&mut hits, &|a, b| a.0.cmp(&b.0))?;
    let words: Vec<_> = hits.chunk_by(|a, b| a.0 == b.0).collect();
    let (mut rest, mut rank, mut centers) = (&words[..], 0.0, Vec::new());
    while let Some(end) = shortest(query, &mut rest.iter())? {
        let count = shortest(query, &mut rest[..end].iter().rev())?.unwrap_or(end);
        let cover = &rest[end - count..end];
        let [first, last] = [0, count - 1].map(|at| cover[at][0].0.0.number() as usize);
        let inverse: f64 = cover
            .iter()
            .map(|hits| 1.0 / f64::from(weights[usize::from(hits[0].0.0.weight())]))
            .sum();
        let others = (last - first)
            .checked_sub(count - 1)
            .unwrap_or((count - 1) / 2);
        rank += count as f64 / inverse / (1 + others) as f64;
        centers.push((first + last) as f64 / 2.0);
        rest = &rest[end - count + 1..];
    }
    let nearness: f64 = centers
        .windows(2)
        .filter(|it| it[1] > it[0])
        .map(|it| 1.0 / (it[1] - it[0]))
        .sum();
    let spread = if nearness > 0.0 {
        centers.len() as f64 / nearness
    } else {
        1.0
    };
    let (words, lexemes) = (word_count(&entries), entries.len() as f64);
    let divisors = [
        (BY_LOG_LENGTH, (words + 1.0).ln()),
        (BY_LENGTH, words),
        (BY_SPREAD, spread),
        (BY_LEXEMES, lexemes),
        (BY_LOG_LEXEMES, bits(lexemes)),
    ];
    divisors
        .iter()
        .filter(|it| normalization & it.0 != 0)
        .for_each(|it| rank /= it.1);
    Ok(if normalization & BELOW_ONE != 0 {
        rank / (rank + 1.0)
    } else {
        rank
    } as f32)
}
