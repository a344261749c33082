//! Sets of characters, and the character classes of the locale `C.UTF-8`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex_syntax::hir::{self, ClassUnicode, HirKind};

/// Characters of one kind belong to the same classes. Those after `Unassigned` occur only in ASCII.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Upper,
    Lower,
    /// A digraph such as `ǅ`, which is both upper and lower case.
    Title,
    Caseless,
    Space,
    Separator,
    Control,
    Punctuation,
    Unassigned,
    Digit,
    Underscore,
    ControlSpace,
}

/// The number of kinds beyond ASCII.
pub(super) const WIDE_KINDS: usize = Kind::Unassigned as usize + 1;

/// Disjoint ranges in ascending order, as their first character and their kind.
static KINDS: LazyLock<Vec<(char, Kind)>> = LazyLock::new(|| {
    // The first definition that contains a character applies.
    let definitions = [
        (r"[\u01C5\u01C8\u01CB\u01F2]", Kind::Title),
        (r"[\p{Uppercase}\p{Lt}]", Kind::Upper),
        (r"\p{Lowercase}", Kind::Lower),
        (r"[\p{Alphabetic}\p{Nd}]", Kind::Caseless),
        (r"[\p{Zs}--[\u00A0\u2007\u202F]]", Kind::Space),
        (r"[\p{Zl}\p{Zp}]", Kind::Separator),
        (r"\p{Cc}", Kind::Control),
        (r"\p{Assigned}", Kind::Punctuation),
        (r"\p{Any}", Kind::Unassigned),
    ];
    let (mut kinds, mut seen) = (BTreeMap::new(), ClassUnicode::empty());
    for (definition, kind) in definitions {
        let parsed = regex_syntax::parse(definition).map(hir::Hir::into_kind);
        let Ok(HirKind::Class(hir::Class::Unicode(mut class))) = parsed else {
            unreachable!("{definition} is a class");
        };
        class.difference(&seen);
        seen.union(&class);
        kinds.extend(class.iter().map(|range| (range.start(), kind)));
    }
    kinds.into_iter().collect()
});

impl Kind {
    pub(super) fn of(letter: char) -> Self {
        match letter {
            '\u{80}'.. => KINDS[KINDS.partition_point(|range| range.0 <= letter) - 1].1,
            'A'..='Z' => Self::Upper,
            'a'..='z' => Self::Lower,
            '0'..='9' => Self::Digit,
            '_' => Self::Underscore,
            ' ' => Self::Space,
            '\t'..='\r' => Self::ControlSpace,
            _ if letter.is_ascii_control() => Self::Control,
            _ => Self::Punctuation,
        }
    }

    const fn bit(self) -> Class {
        1 << self as u16
    }
}

/// One bit for each [`Kind`].
pub(super) type Class = u16;

const UPPER: Class = Kind::Upper.bit() | Kind::Title.bit();
const LOWER: Class = Kind::Lower.bit() | Kind::Title.bit();
const PUNCT: Class = Kind::Punctuation.bit() | Kind::Underscore.bit();
pub(super) const ALPHA: Class = UPPER | LOWER | Kind::Caseless.bit();
pub(super) const DIGIT: Class = Kind::Digit.bit();
pub(super) const WORD: Class = ALPHA | DIGIT | Kind::Underscore.bit();
pub(super) const SPACE: Class =
    Kind::Space.bit() | Kind::Separator.bit() | Kind::ControlSpace.bit();

pub(super) fn is_in(letter: char, class: Class) -> bool {
    class != 0 && Kind::of(letter).bit() & class != 0
}

#[inline]
pub(crate) fn is_alphanumeric(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || (!letter.is_ascii() && is_in(letter, ALPHA))
}

pub(crate) fn is_space(letter: char) -> bool {
    is_in(letter, SPACE)
}

/// The characters that one atom matches.
#[derive(Default)]
pub(super) struct Set {
    /// Code points, with both ends included. Escapes can name numbers that are no characters.
    pub(super) ranges: Vec<(u32, u32)>,
    pub(super) class: Class,
    pub(super) is_negated: bool,
}

impl Set {
    pub(super) fn contains(&self, letter: char) -> bool {
        let covers = |&(first, last): &(u32, u32)| (first..=last).contains(&letter.into());
        (self.ranges.iter().any(covers) || is_in(letter, self.class)) != self.is_negated
    }

    pub(super) fn add(&mut self, letter: char) {
        self.ranges.push((letter.into(), letter.into()));
    }

    /// Adds a class such as `alpha`. Returns false if no class has this name.
    pub(super) fn add_named(&mut self, name: &str, ignores_case: bool) -> bool {
        let (class, ranges): (_, &[_]) = match name {
            "upper" if !ignores_case => (UPPER, &[]),
            "lower" if !ignores_case => (LOWER, &[]),
            "alpha" | "upper" | "lower" => (ALPHA, &[]),
            "alnum" => (ALPHA | DIGIT, &[]),
            "word" => (WORD, &[]),
            "digit" => (DIGIT, &[]),
            "space" => (SPACE, &[]),
            "punct" => (PUNCT, &[]),
            "graph" => (WORD | PUNCT, &[]),
            "print" => (WORD | PUNCT | Kind::Space.bit(), &[]),
            "cntrl" => (Kind::Control.bit() | Kind::ControlSpace.bit(), &[]),
            "xdigit" => (DIGIT, &[('A', 'F'), ('a', 'f')]),
            "blank" => (0, &[('\t', '\t'), (' ', ' ')]),
            "ascii" => (0, &[('\0', '\x7f')]),
            _ => return false,
        };
        self.class |= class;
        for &(first, last) in ranges {
            self.ranges.push((first.into(), last.into()));
        }
        true
    }
}
