//! `ts_headline`: chooses excerpts of a document around the *covers* of a query, its shortest parts that match.

use std::cmp::Reverse;

use super::config::Analyzer;
use super::query::Query;
use super::tokens::Kind;
use super::vector::POSITION_MAX;
use crate::error::{Error, Result};
use crate::reader::is_space;
use crate::{budget, code};

pub(crate) struct Options {
    words_min: i64,
    words_max: i64,
    short_bytes: i64,
    fragments_max: i64,
    shows_all: bool,
    start: String,
    stop: String,
    delimiter: String,
}

/// Takes a name or a value, which may be quoted.
fn item(rest: &mut &str, end: char) -> Option<String> {
    let text = rest.trim_start_matches(is_space);
    let text = text
        .strip_prefix('E')
        .filter(|it| it.starts_with('\''))
        .unwrap_or(text);
    let mut letters = text.chars();
    let (first, mut value) = (letters.next()?, String::new());
    if !matches!(first, '"' | '\'') {
        *rest = letters
            .as_str()
            .trim_start_matches(|it| it != end && !is_space(it));
        return Some(text[..text.len() - rest.len()].to_owned());
    }
    loop {
        let letter = letters.next()?;
        if (letter == first || (first, letter) == ('\'', '\\'))
            && letters.as_str().starts_with(letter)
        {
            letters.next();
        } else if letter == first {
            *rest = letters.as_str();
            return Some(value);
        }
        value.push(letter);
    }
}

fn assignment(rest: &mut &str) -> Option<(String, String)> {
    let name = item(rest, '=')?;
    *rest = rest.trim_start_matches(is_space).strip_prefix('=')?;
    Some((name, item(rest, ',')?))
}

impl Options {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let invalid = |message: &str| Err(Error::new(code::INVALID_PARAMETER_VALUE, message));
        let [start, stop, delimiter] = ["<b>", "</b>", " ... "].map(str::to_owned);
        let mut all = Self {
            words_min: 15,
            words_max: 35,
            short_bytes: 3,
            fragments_max: 0,
            shows_all: false,
            start,
            stop,
            delimiter,
        };
        let mut rest = text;
        while let Some(at) = rest.find(|it| it != ',' && !is_space(it)) {
            budget::spend(budget::STEP)?;
            rest = &rest[at..];
            let Some((name, value)) = assignment(&mut rest) else {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    format!("invalid parameter list format: \"{text}\""),
                ));
            };
            let number = || {
                value
                    .trim()
                    .parse::<i32>()
                    .map(i64::from)
                    .map_err(|_| Error::invalid_text("integer", &value))
            };
            match &*name.to_ascii_lowercase() {
                "minwords" => all.words_min = number()?,
                "maxwords" => all.words_max = number()?,
                "shortword" => all.short_bytes = number()?,
                "maxfragments" => all.fragments_max = number()?,
                "highlightall" => {
                    all.shows_all = matches!(
                        &*value.to_ascii_lowercase(),
                        "1" | "on" | "true" | "t" | "y" | "yes"
                    )
                }
                "startsel" => all.start = value,
                "stopsel" => all.stop = value,
                "fragmentdelimiter" => all.delimiter = value,
                _ => return invalid(&format!("unrecognized headline parameter: \"{name}\"")),
            }
        }
        match all {
            Self {
                shows_all: true, ..
            } => Ok(all),
            _ if all.words_min >= all.words_max => invalid("MinWords should be less than MaxWords"),
            Self { words_min: ..1, .. } => invalid("MinWords should be positive"),
            Self {
                short_bytes: ..0, ..
            } => invalid("ShortWord should be >= 0"),
            Self {
                fragments_max: ..0, ..
            } => invalid("MaxFragments should be >= 0"),
            _ => Ok(all),
        }
    }
}

/// A token. One that matches several terms is repeated for each, and as in PostgreSQL the copies count as words.
#[derive(Clone, Copy)]
struct Piece<'a> {
    text: &'a str,
    kind: Kind,
    position: u32,
    /// The node of the term that it matches.
    term: Option<usize>,
    is_copy: bool,
    is_shown: bool,
}

impl Piece<'_> {
    fn is_word(&self) -> bool {
        !matches!(self.kind, Kind::Blank | Kind::Tag) && !self.kind.has_parts()
    }

    fn is_hit(&self) -> bool {
        self.term.is_some() && !self.is_copy
    }
}

/// The pieces from `start` to before `end`, with the numbers of words and hits that count for them.
#[derive(Clone, Copy)]
struct Excerpt {
    start: usize,
    end: usize,
    words: i64,
    hits: i64,
}

impl Excerpt {
    fn count(&mut self, piece: &Piece<'_>, sign: i64) {
        self.words += sign * i64::from(piece.is_word());
        self.hits += sign * i64::from(piece.is_hit());
    }

    fn append(&mut self, pieces: &[Piece<'_>]) {
        self.count(&pieces[self.end], 1);
        self.end += 1;
    }

    fn prepend(&mut self, pieces: &[Piece<'_>]) {
        self.start -= 1;
        self.count(&pieces[self.start], 1);
    }

    fn shorten(&mut self, pieces: &[Piece<'_>]) {
        self.end -= 1;
        self.count(&pieces[self.end], -1);
    }
}

struct Headline<'a> {
    pieces: Vec<Piece<'a>>,
    options: &'a Options,
}

impl Headline<'_> {
    /// Whether an excerpt should not start or end with a piece.
    fn is_weak(&self, at: usize) -> bool {
        use Kind::{Decimal, Entity, Protocol, Scientific, Signed, Unsigned, Version};
        let piece = &self.pieces[at];
        let is_symbol = matches!(
            piece.kind,
            Decimal | Entity | Protocol | Scientific | Signed | Unsigned | Version
        );
        !piece.is_hit()
            && (is_symbol
                || !piece.is_word()
                || piece.text.len() as i64 <= self.options.short_bytes)
    }

    /// The start and the end of the cover that begins at each hit, unless that is far longer than a headline.
    fn covers(&self, query: &Query<'_>) -> Result<Vec<(usize, usize)>> {
        let length_max = (10 * self.options.words_max)
            .max(100)
            .saturating_mul(self.options.fragments_max.max(1));
        let hits: Vec<_> = self
            .pieces
            .iter()
            .enumerate()
            .filter_map(|(at, it)| Some((at, it.term?)))
            .collect();
        let (mut covers, mut positions) = (Vec::new(), vec![Vec::new(); query.nodes.len()]);
        for (first, &(start, _)) in hits.iter().enumerate() {
            positions.iter_mut().for_each(Vec::clear);
            for &(at, term) in hits[first..]
                .iter()
                .take_while(|hit| ((hit.0 - start) as i64) < length_max)
            {
                positions[term].push(self.pieces[at].position.into());
                if query.matches_at(&positions)? {
                    covers.push((start, at + 1));
                    break;
                }
            }
        }
        Ok(covers)
    }

    fn first_words(&self, (start, end): (usize, usize), words: i64) -> Excerpt {
        let mut excerpt = Excerpt {
            start,
            end: start,
            words: 0,
            hits: 0,
        };
        while excerpt.end < end && excerpt.words < words {
            excerpt.append(&self.pieces);
        }
        excerpt
    }

    fn around(&self, cover: (usize, usize)) -> Excerpt {
        let (
            &Options {
                words_min,
                words_max,
                ..
            },
            pieces,
        ) = (self.options, &self.pieces);
        let mut it = self.first_words(cover, words_max);
        if it.words >= words_max {
            let mut last = it.end.min(cover.1 - 1);
            while it.words > words_min && last > it.start && self.is_weak(last) {
                it.count(&pieces[last], -1);
                (it.end, last) = (last, last - 1);
            }
            return it;
        }
        let is_short = |it: Excerpt, edge: usize| {
            it.words < words_max && (it.words < words_min || self.is_weak(edge))
        };
        while it.end < pieces.len() && is_short(it, it.end - 1) {
            it.append(pieces);
        }
        if it.words < words_min {
            while it.start > 0 && is_short(it, it.start) {
                it.prepend(pieces);
            }
        }
        it
    }

    fn show(&mut self, excerpt: Excerpt) {
        self.pieces[excerpt.start..excerpt.end]
            .iter_mut()
            .for_each(|piece| piece.is_shown = !piece.is_copy);
    }

    fn show_best(&mut self, covers: &[(usize, usize)]) -> Result<()> {
        let mut best = None;
        for &cover in covers {
            let it = self.around(cover);
            budget::spend(cover.1.max(it.end) - it.start)?;
            let merit = (it.end >= cover.1, it.hits, !self.is_weak(it.end - 1));
            best = best
                .filter(|(known, _)| *known >= merit)
                .or(Some((merit, it)));
        }
        best.into_iter().for_each(|best| self.show(best.1));
        Ok(())
    }

    /// Cuts the covers into parts that start and end with hits, and are short enough.
    fn fragments(&self, covers: &[(usize, usize)]) -> Result<Vec<Excerpt>> {
        let mut all = Vec::new();
        for &(mut start, end) in covers {
            while start < end {
                start = (start..end)
                    .find(|at| self.pieces[*at].is_hit())
                    .unwrap_or(end - 1);
                let mut it = self.first_words((start, end), self.options.words_max);
                budget::allocate(2 * size_of::<Excerpt>())?;
                budget::spend(it.end - start)?;
                it.end = end.min(it.end + 1);
                while it.end < end && !self.pieces[it.end - 1].is_hit() {
                    it.shorten(&self.pieces);
                }
                start = it.end;
                all.push(it);
            }
        }
        Ok(all)
    }

    /// Adds context on both sides.
    fn widened(&self, core: Excerpt) -> Excerpt {
        let (mut it, words_max, pieces) = (core, self.options.words_max, &self.pieces);
        while it.start > 0
            && it.words - core.words < (words_max - core.words) / 2
            && !pieces[it.start - 1].is_shown
        {
            it.prepend(pieces);
        }
        while it.start < core.start && self.is_weak(it.start) {
            it.count(&pieces[it.start], -1);
            it.start += 1;
        }
        while it.words < words_max && pieces.get(it.end).is_some_and(|next| !next.is_shown) {
            it.append(pieces);
        }
        while it.end > core.end && self.is_weak(it.end - 1) {
            it.shorten(pieces);
        }
        it
    }

    fn show_fragments(&mut self, covers: &[(usize, usize)]) -> Result<()> {
        let mut left = self.fragments(covers)?;
        for _ in 0..self.options.fragments_max {
            budget::spend(left.len())?;
            let Some(best) = left.iter().min_by_key(|it| (Reverse(it.hits), it.words)) else {
                break;
            };
            let shown = self.widened(*best);
            self.show(shown);
            left.retain(|it| it.end <= shown.start || it.start >= shown.end);
        }
        Ok(())
    }

    fn write(&self, out: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
        let (mut has_shown, mut follows) = (false, false);
        for piece in self.pieces.iter().filter(|piece| !piece.is_copy) {
            if piece.is_shown && has_shown && !follows {
                out(&self.options.delimiter)?;
            }
            (has_shown, follows) = (has_shown || piece.is_shown, piece.is_shown);
            match piece.kind {
                kind if !piece.is_shown || kind.has_parts() => {}
                Kind::Tag if !self.options.shows_all => out(" ")?,
                _ if piece.is_hit() => [&*self.options.start, piece.text, &*self.options.stop]
                    .into_iter()
                    .try_for_each(&mut *out)?,
                _ => out(piece.text)?,
            }
        }
        Ok(())
    }
}

pub(crate) fn write(
    text: &str,
    analyzer: Analyzer,
    query: &Query<'_>,
    options: &Options,
    out: &mut dyn FnMut(&str) -> Result<()>,
) -> Result<()> {
    let (mut pieces, _frame) = (Vec::new(), budget::frame());
    let is_shown = options.shows_all && options.fragments_max == 0;
    analyzer.tokens(text, &mut |token| {
        let mut terms = query
            .terms()
            .filter(|it| it.1.matches(token.lexeme.as_bytes()))
            .map(|it| it.0);
        let (position, before) = (token.position.min(POSITION_MAX), pieces.len());
        let piece = Piece {
            text: token.text,
            kind: token.kind,
            position,
            term: terms.next(),
            is_copy: false,
            is_shown,
        };
        pieces.push(piece);
        pieces.extend(terms.map(|term| Piece {
            term: Some(term),
            is_copy: true,
            ..piece
        }));
        budget::spend(query.nodes.len())?;
        budget::allocate(2 * size_of_val(&pieces[before..]))
    })?;
    let mut headline = Headline { pieces, options };
    if !is_shown {
        match (&headline.covers(query)?[..], options.fragments_max) {
            ([], _) | (_, ..0) => {
                headline.show(headline.first_words((0, headline.pieces.len()), options.words_min))
            }
            (covers, 0) => headline.show_best(covers)?,
            (covers, _) => headline.show_fragments(covers)?,
        }
    }
    headline.write(out)
}
