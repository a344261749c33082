//! The searches for a `tsquery`, and for the operators that trigrams answer.

use super::search::Search;
use crate::regex::{self, Outline};
use crate::search::query::{Node, Operator, Query};
use crate::trigram::{self, Trigrams};
use crate::{Context, Result, budget};

/// Further trigrams of a pattern would cost more to read than they save.
const REQUIRED_MAX: usize = 16;

pub(super) fn of_query(bytes: &[u8]) -> Result<Search> {
    let (query, mut stack) = (Query::decode(bytes)?, Vec::<Search>::new());
    for (node, is_in_phrase) in query.nodes.iter().zip(query.is_in_phrase) {
        budget::allocate(2 * size_of::<Search>())?;
        let mut pop = || stack.pop().expect("an operator has operands");
        let search = match node {
            Node::Term(term) => {
                let lexeme = term.lexeme.as_bytes();
                let search = match term.is_prefix {
                    true => Search::range([(lexeme.into(), false), (lexeme.into(), true)]),
                    false => Search::term([lexeme, &[0]].concat()),
                };
                // The index has neither positions nor weights.
                if is_in_phrase || term.weights != 0 {
                    search.lossy()
                } else {
                    search
                }
            }
            Node::Operator(Operator::Not) => pop().negated(),
            Node::Operator(operator) => {
                let right = pop();
                pop().join(right, *operator != Operator::Or)
            }
        };
        stack.push(search);
    }
    Ok(Search::any(stack))
}

fn terms(trigrams: &Trigrams, count_max: usize) -> Result<Vec<Search>> {
    let all = trigrams.distinct()?;
    budget::allocate(2 * size_of::<Search>() * all.len().min(count_max))?;
    // Those at the start of a word sort first, and are the commonest.
    Ok(all
        .into_iter()
        .rev()
        .take(count_max)
        .map(|it| Search::term(trigram::bytes(it).into()))
        .collect())
}

fn of_outline(
    outline: &mut dyn Iterator<Item = Outline>,
    has_ascii_locale: bool,
) -> Result<Search> {
    let (mut trigrams, mut parts) = (Trigrams::new(has_ascii_locale), Vec::new());
    for item in outline {
        trigrams.push(match item {
            Outline::Letter(letter) => Some(letter),
            Outline::Unknown => None,
            Outline::Alternatives(branches) => {
                let branches = branches
                    .into_iter()
                    .map(|it| of_outline(&mut it.into_iter(), has_ascii_locale));
                parts.push(Search::any(branches.collect::<Result<_>>()?));
                None
            }
        })?;
    }
    parts.extend(terms(&trigrams, REQUIRED_MAX)?);
    Ok(Search::all(parts))
}

pub(super) fn of_trigrams(operator: &str, text: &str, cx: &Context) -> Result<Search> {
    let has_ascii_locale = cx.has_ascii_locale();
    match operator {
        "=" => terms(&Trigrams::of(text, has_ascii_locale)?, REQUIRED_MAX).map(Search::all),
        "~" | "~*" => {
            let outline = regex::outline(text, if operator == "~*" { "i" } else { "" })?;
            of_outline(&mut outline.into_iter(), has_ascii_locale)
        }
        "~~" | "~~*" => {
            let mut letters = [' '].into_iter().chain(text.chars()).chain([' ']);
            let next = || match letters.next()? {
                '%' | '_' => Some(Outline::Unknown),
                '\\' => letters.next().map(Outline::Letter),
                letter => Some(Outline::Letter(letter)),
            };
            of_outline(&mut std::iter::from_fn(next), has_ascii_locale)
        }
        _ => {
            // No similarity exceeds the share of the operand's trigrams that a row has.
            let all = terms(&Trigrams::of(text, has_ascii_locale)?, usize::MAX)?;
            let threshold = cx.host.search_settings().thresholds[trigram::measure(operator)];
            let too_few = (0..=all.len())
                .take_while(|shared| f64::from(trigram::ratio(*shared, all.len())) < threshold);
            Ok(Search::at_least(too_few.count(), all))
        }
    }
}
