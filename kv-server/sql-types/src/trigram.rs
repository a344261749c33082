//! The trigrams of the extension `pg_trgm`: the runs of three characters in words that are padded with spaces.

use crate::error::Result;
use crate::search::query::legacy_crc;
use crate::{budget, case, regex};

/// Three characters, or a hash of them unless they are ASCII. The numbers have the order of `show_trgm`.
pub(crate) type Trigram = u64;

const SIGNS: u8 = 0x80;

pub(crate) fn bytes(trigram: Trigram) -> [u8; 3] {
    [16, 8, 0].map(|shift| (trigram >> shift) as u8 ^ SIGNS)
}

fn pack(letters: [char; 3]) -> Trigram {
    let bytes = match letters.iter().all(char::is_ascii) {
        true => letters.map(|letter| letter as u8),
        false => {
            let [a, b, c, _] = legacy_crc(String::from_iter(letters).as_bytes()).to_le_bytes();
            [a, b, c]
        }
    };
    bytes
        .iter()
        .fold(0, |all, byte| all << 8 | Trigram::from(byte ^ SIGNS))
}

/// The trigrams of a text or a pattern, in their order.
pub(crate) struct Trigrams {
    all: Vec<Trigram>,
    /// The lengths of `all` at the ends of words.
    word_ends: Vec<usize>,
    /// The last two characters, as far as they are known.
    last: [Option<char>; 2],
    has_ascii_locale: bool,
}

impl Trigrams {
    pub(crate) fn new(has_ascii_locale: bool) -> Self {
        Self {
            all: Vec::new(),
            word_ends: Vec::new(),
            last: [None; 2],
            has_ascii_locale,
        }
    }

    pub(crate) fn of(text: &str, has_ascii_locale: bool) -> Result<Self> {
        let mut trigrams = Self::new(has_ascii_locale);
        [' ']
            .into_iter()
            .chain(text.chars())
            .chain([' '])
            .try_for_each(|letter| trigrams.push(Some(letter)))?;
        Ok(trigrams)
    }

    /// `None` stands for any text.
    pub(crate) fn push(&mut self, letter: Option<char>) -> Result<()> {
        let letter = letter.map(|it| match regex::is_alphanumeric(it) {
            true if it.is_ascii() => it.to_ascii_lowercase(),
            true if !self.has_ascii_locale => case::lower(it),
            _ => ' ',
        });
        if let ([Some(a), Some(b)], Some(c)) = (self.last, letter)
            && [b, c] != [' '; 2]
        {
            self.all.push(pack([a, b, c]));
            self.word_ends.extend((c == ' ').then_some(self.all.len()));
        }
        self.last = if letter == Some(' ') {
            [letter; 2]
        } else {
            [self.last[1], letter]
        };
        budget::allocate(3 * size_of::<Trigram>())
    }

    pub(crate) fn distinct(&self) -> Result<Vec<Trigram>> {
        let mut all = self.all.clone();
        budget::sort_by(&mut all, &Trigram::cmp)?;
        all.dedup();
        Ok(all)
    }

    pub(crate) fn similarity(&self, other: &Self) -> Result<f32> {
        let (ours, theirs) = (self.distinct()?, other.distinct()?);
        let shared = ours
            .iter()
            .filter(|it| theirs.binary_search(it).is_ok())
            .count();
        Ok(ratio(shared, ours.len() + theirs.len() - shared))
    }

    /// The greatest similarity with an extent of `text`, which consists of whole words if it is strict. As in PostgreSQL the search is
    /// greedy: the start of the extent never moves back.
    pub(crate) fn word_similarity(&self, text: &Self, is_strict: bool) -> Result<f32> {
        let (wanted, known) = (self.distinct()?, text.distinct()?);
        let is_wanted: Vec<bool> = known
            .iter()
            .map(|it| wanted.binary_search(it).is_ok())
            .collect();
        let is_bound =
            |at: usize| !is_strict || at == 0 || text.word_ends.binary_search(&at).is_ok();
        // The position in `known` of each trigram so far, the last occurrence of each, and the extent's other and wanted trigrams.
        let (mut numbers, mut last, mut counts) = (Vec::new(), vec![None; known.len()], [0; 2]);
        let score = |[other, shared]: [usize; 2]| ratio(shared, wanted.len() + other);
        let (mut start, mut best) = (0, 0_f32);
        for (end, trigram) in text.all.iter().enumerate() {
            budget::spend(budget::STEP)?;
            let number = known.partition_point(|it| it < trigram);
            numbers.push(number);
            counts[usize::from(is_wanted[number])] +=
                usize::from(last[number].replace(end) < Some(start));
            if !is_bound(end + 1) || !(is_strict || is_wanted[number]) {
                continue;
            }
            budget::spend(end - start)?;
            let mut rest = counts;
            for (at, &number) in numbers.iter().enumerate().skip(start) {
                if score(rest) > score(counts) && is_bound(at) {
                    (start, counts) = (at, rest);
                }
                rest[usize::from(is_wanted[number])] -= usize::from(last[number] == Some(at));
            }
            best = best.max(score(counts));
        }
        Ok(best)
    }
}

pub(crate) fn ratio(shared: usize, all: usize) -> f32 {
    shared as f32 / all.max(1) as f32
}

/// The position of an operator's or a function's threshold among the settings.
pub(crate) fn measure(name: &str) -> usize {
    match name {
        "%" | "<->" | "similarity" => 0,
        "<%" | "%>" | "<<->" | "<->>" | "word_similarity" => 1,
        _ => 2,
    }
}
