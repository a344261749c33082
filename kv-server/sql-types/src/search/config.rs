//! The built-in configurations and dictionaries, which turn tokens into lexemes.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use rust_stemmers::{Algorithm, Stemmer};

use super::tokens::{self, KINDS, Kind};
use super::vector::{Builder, LEXEME_BYTES_MAX, POSITIONS_MAX, Position};
use crate::error::{Error, Result};
use crate::{budget, case, code};

/// The oid of the parser `default`.
pub const PARSER: u32 = 3722;
/// As in PostgreSQL, a longer word is not stemmed.
const STEMMED_BYTES_MAX: usize = 1000;

const MISSING_LANGUAGES: &str = "arabic armenian basque catalan danish dutch finnish french german greek hindi hungarian indonesian \
    irish italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish";

static STOP_WORDS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let all = "a about above after again against all am an and any are as at be because been before being below between both but by can \
        did do does doing don down during each few for from further had has have having he her here hers herself him himself his how i \
        if in into is it its itself just me more most my myself no nor not now of off on once only or other our ours ourselves out over \
        own s same she should so some such t than that the their theirs them themselves then there these they this those through to too \
        under until up very was we were what when where which while who whom why will with you your yours yourself yourselves";
    let mut words = BTreeSet::new();
    words.extend(all.split(' '));
    words
});

/// Each line of the file has the hexadecimal code points that share a replacement, a colon, and that replacement.
static ACCENTS: LazyLock<BTreeMap<u32, &str>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    for (codes, plain) in include_str!("../catalogs/accents.txt")
        .lines()
        .filter_map(|line| line.split_once(':'))
    {
        all.extend(codes.split(' ').map(|code| {
            (
                u32::from_str_radix(code, 16).expect("the list is well-formed"),
                plain,
            )
        }));
    }
    all
});

/// The settings on which text search and trigrams depend.
#[derive(Clone, Copy)]
pub struct Settings {
    pub config: Config,
    /// For similarity, word similarity and strict word similarity.
    pub thresholds: [f64; 3],
}

impl Settings {
    pub const DEFAULT: Self = Self {
        config: Config::English,
        thresholds: [0.3, 0.6, 0.5],
    };
}

fn missing(kind: &str, name: &str, language: Option<&str>) -> Error {
    let object = format!("text search {kind} \"{name}\"");
    match MISSING_LANGUAGES
        .split(' ')
        .any(|known| Some(known) == language)
    {
        true => Error::unsupported(object).hint("The configurations are simple and english."),
        false => Error::new(code::UNDEFINED_OBJECT, format!("{object} does not exist")),
    }
}

/// Its number is its oid.
#[derive(Clone, Copy, PartialEq)]
pub enum Dictionary {
    Simple = 3765,
    EnglishStem = 15_010,
    Unaccent = 15_011,
}

impl Dictionary {
    const ALL: [Self; 3] = [Self::Simple, Self::EnglishStem, Self::Unaccent];

    pub fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::EnglishStem => "english_stem",
            Self::Unaccent => "unaccent",
        }
    }

    pub fn by_oid(oid: i64) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|it| *it as i64 == oid)
            .ok_or_else(|| missing("dictionary", &oid.to_string(), None))
    }

    /// Finds one of `pg_catalog`.
    pub fn by_name(name: &str) -> Result<Self> {
        let found = [Self::Simple, Self::EnglishStem]
            .into_iter()
            .find(|it| it.name() == name);
        found.ok_or_else(|| missing("dictionary", name, name.strip_suffix("_stem")))
    }

    /// The lexeme of a token. It is empty for a stop word.
    pub(crate) fn lexeme(self, token: &str, has_ascii_locale: bool) -> Result<Cow<'_, str>> {
        if self == Self::Unaccent {
            let mut plain = String::with_capacity(token.len());
            for letter in token.chars() {
                budget::spend(4)?;
                match (!letter.is_ascii())
                    .then(|| ACCENTS.get(&letter.into()))
                    .flatten()
                {
                    Some(replacement) => plain.push_str(replacement),
                    None => plain.push(letter),
                }
            }
            return Ok(plain.into());
        }
        let word = if has_ascii_locale {
            token.to_ascii_lowercase().into()
        } else {
            case::folded(token)
        };
        Ok(if self == Self::Simple || token.len() > STEMMED_BYTES_MAX {
            word
        } else if STOP_WORDS.contains(&*word) {
            "".into()
        } else {
            budget::spend(4 * budget::STEP)?;
            match Stemmer::create(Algorithm::English).stem(&word) {
                Cow::Owned(stem) => stem.into(),
                Cow::Borrowed(_) => word,
            }
        })
    }
}

/// Its number is its oid.
#[derive(Clone, Copy, PartialEq)]
pub enum Config {
    Simple = 3748,
    English = 15_012,
}

impl Config {
    pub const ALL: [Self; 2] = [Self::Simple, Self::English];

    pub fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::English => "english",
        }
    }

    pub fn by_oid(oid: i64) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|it| *it as i64 == oid)
            .ok_or_else(|| missing("configuration", &oid.to_string(), None))
    }

    pub fn by_name(name: &str) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|it| it.name() == name)
            .ok_or_else(|| missing("configuration", name, Some(name)))
    }

    pub(crate) fn dictionary(self, kind: Kind) -> Option<Dictionary> {
        use Kind::{AsciiHyphenated, AsciiPart, AsciiWord, Hyphenated, Part, Word};
        match (self, kind) {
            (_, Kind::Blank | Kind::Tag | Kind::Protocol | Kind::Entity) => None,
            (Self::English, AsciiWord | Word | AsciiPart | Part | AsciiHyphenated | Hyphenated) => {
                Some(Dictionary::EnglishStem)
            }
            _ => Some(Dictionary::Simple),
        }
    }

    /// The numbers of the kinds of tokens that it indexes, and their dictionaries.
    pub fn mappings(self) -> impl Iterator<Item = (u32, Dictionary)> {
        KINDS
            .iter()
            .filter_map(move |&(kind, ..)| Some((kind as u32, self.dictionary(kind)?)))
    }
}

/// A configuration in the locale of a database.
#[derive(Clone, Copy)]
pub struct Analyzer {
    pub config: Config,
    pub has_ascii_locale: bool,
}

pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    pub(super) text: &'a str,
    /// Empty if the token is not indexed.
    pub(super) lexeme: Cow<'a, str>,
    pub(super) position: u32,
}

impl Analyzer {
    /// Returns the number of positions, which stop words have too. As in PostgreSQL, it skips tokens that are too long.
    pub(super) fn tokens<'a>(
        self,
        text: &'a str,
        emit: &mut dyn FnMut(Token<'a>) -> Result<()>,
    ) -> Result<u32> {
        let mut position = 0;
        tokens::split(text, self.has_ascii_locale, &mut |kind, text| {
            let lexeme = match self.config.dictionary(kind) {
                _ if text.len() > LEXEME_BYTES_MAX => return Ok(()),
                Some(dictionary) => {
                    position += 1;
                    dictionary.lexeme(text, self.has_ascii_locale)?
                }
                None => "".into(),
            };
            emit(Token {
                kind,
                text,
                lexeme,
                position,
            })
        })?;
        Ok(position)
    }

    pub(super) fn lexemes(
        self,
        text: &str,
        emit: &mut dyn FnMut(&str, u32) -> Result<()>,
    ) -> Result<u32> {
        self.tokens(text, &mut |token| match token.lexeme.len() {
            1..=LEXEME_BYTES_MAX => emit(&token.lexeme, token.position),
            _ => Ok(()),
        })
    }

    /// The `tsvector` of consecutive texts.
    pub fn vector(self, texts: &[&str]) -> Result<Arc<[u8]>> {
        let (mut document, _frame) = (Document::default(), budget::frame());
        texts
            .iter()
            .try_for_each(|text| document.add(text, self, 0))?;
        document.finish()
    }
}

#[derive(Default)]
pub(crate) struct Document {
    builder: Builder,
    length: u32,
}

impl Document {
    /// If the text has a lexeme, `gap` unused positions follow it.
    pub(crate) fn add(&mut self, text: &str, analyzer: Analyzer, gap: u32) -> Result<()> {
        let (before, mut after) = (self.length, 0);
        let count = analyzer.lexemes(text, &mut |lexeme, position| {
            after = gap;
            self.builder.add(
                lexeme.as_bytes(),
                &mut [Position::new(before + position, 0)].into_iter(),
            )
        })?;
        self.length += count + after;
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Arc<[u8]>> {
        self.builder.finish_with(POSITIONS_MAX - 1)
    }
}
