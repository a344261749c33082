//! The type `jsonb`: parsed JSON with exact numbers and unique, sorted keys.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::budget;
use crate::code;
use crate::error::{Error, Result};
use crate::json::{self, Scanner};
use crate::numeric::Numeric;

/// The most digits of all numbers in a parsed value. A short number such as `1e99999` has many.
const DIGITS_MAX: usize = 64 << 20;
/// An element with the header of its allocation, and its share of the vector that collects it.
const ELEMENT_BYTES: usize = size_of::<Jsonb>() + 16;
const GROWTH_BYTES: usize = 2 * size_of::<Jsonb>();

/// A `jsonb`. A clone copies no content. It displays and compares as in PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Jsonb {
    /// JSON's `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A finite number.
    Number(Numeric),
    /// A string.
    String(Arc<str>),
    /// An array.
    Array(Arc<[Jsonb]>),
    /// An object. Invariant: the keys are unique, and sorted by length, then by bytes.
    Object(Arc<[(Arc<str>, Jsonb)]>),
}

fn compare_keys(a: &str, b: &str) -> Ordering {
    (a.len(), a).cmp(&(b.len(), b))
}

impl Jsonb {
    /// Parses JSON. Fails with 22P02, 22P05 for `\u0000`, 22003, 54000 or 54001.
    pub fn parse(text: &str) -> Result<Self> {
        let _frame = budget::frame();
        budget::allocate(2 * text.len())?;
        let mut scanner = Scanner::new(text);
        let value = Self::read(&mut scanner, &mut 0)?;
        scanner.finish().map(|()| value)
    }

    fn read(scanner: &mut Scanner<'_>, digits: &mut usize) -> Result<Self> {
        Ok(match scanner.peek() {
            Some(b'[') => {
                let mut elements = Vec::new();
                scanner.container(&mut |scanner, _| {
                    budget::allocate(ELEMENT_BYTES + GROWTH_BYTES)?;
                    Self::read(scanner, digits).map(|e| elements.push(e))
                })?;
                budget::free(elements.len() * GROWTH_BYTES);
                Self::Array(elements.into())
            }
            Some(b'{') => {
                let mut pairs = Vec::new();
                scanner.container(&mut |scanner, key| {
                    budget::allocate(2 * (ELEMENT_BYTES + GROWTH_BYTES))?;
                    pairs.push((json::unquote_shared(key)?, Self::read(scanner, digits)?));
                    Ok(())
                })?;
                let order = |a: &(Arc<str>, Self), b: &(Arc<str>, Self)| compare_keys(&a.0, &b.0);
                if pairs.is_sorted_by(|a, b| order(a, b).is_lt()) {
                    budget::free(pairs.len() * 2 * GROWTH_BYTES);
                    return Ok(Self::Object(pairs.into()));
                }
                budget::sort_by(&mut pairs, &order)?;
                budget::free(pairs.len() * 2 * GROWTH_BYTES);
                Self::object(pairs)
            }
            _ => match scanner.scalar()? {
                "null" => Self::Null,
                "true" => Self::Bool(true),
                "false" => Self::Bool(false),
                token if token.starts_with('"') => Self::String(json::unquote_shared(token)?),
                token => {
                    let number = token
                        .parse::<i64>()
                        .map_or_else(|_| Numeric::parse(token), |whole| Ok(whole.into()))?;
                    budget::allocate(number.heap_size())?;
                    *digits += number.magnitude().max(0) as usize + usize::from(number.scale());
                    if *digits > DIGITS_MAX {
                        let message =
                            format!("the numbers of a jsonb value exceed {DIGITS_MAX} digits");
                        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
                    }
                    Self::Number(number)
                }
            },
        })
    }

    /// Creates an object. Of equal keys, the last one counts.
    pub(crate) fn object(mut pairs: Vec<(Arc<str>, Self)>) -> Self {
        pairs.sort_by(|a, b| compare_keys(&a.0, &b.0));
        pairs.dedup_by(|later, kept| {
            let is_duplicate = later.0 == kept.0;
            if is_duplicate {
                std::mem::swap(later, kept);
            }
            is_duplicate
        });
        Self::Object(pairs.into())
    }

    /// Returns the value of a key, if this is an object that has it.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let Self::Object(pairs) = self else {
            return None;
        };
        pairs
            .binary_search_by(|pair| compare_keys(&pair.0, key))
            .ok()
            .map(|index| &pairs[index].1)
    }

    /// Returns the result of `jsonb_typeof`.
    pub(crate) fn type_name(&self) -> &'static str {
        ["null", "string", "number", "boolean", "array", "object"][usize::from(self.rank())]
    }

    /// Returns the place of this kind of value in the order of `jsonb`.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Null => 0,
            Self::String(_) => 1,
            Self::Number(_) => 2,
            Self::Bool(_) => 3,
            Self::Array(_) => 4,
            Self::Object(_) => 5,
        }
    }

    /// Returns whether this is `[]`, which as a whole value sorts before all others.
    pub(crate) fn is_empty_array(&self) -> bool {
        matches!(self, Self::Array(elements) if elements.is_empty())
    }

    /// Fails with 54001 above [`json::DEPTH_MAX`]. A function that nests values must call it.
    pub(crate) fn checked(self) -> Result<Self> {
        if self.depth() > json::DEPTH_MAX {
            Err(json::too_deep())
        } else {
            Ok(self)
        }
    }

    fn depth(&self) -> usize {
        match self {
            Self::Array(elements) => 1 + elements.iter().map(Self::depth).max().unwrap_or(0),
            Self::Object(pairs) => 1 + pairs.iter().map(|pair| pair.1.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    pub(crate) fn heap_size(&self) -> usize {
        let size = |value: &Self| size_of::<Self>() + value.heap_size();
        match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Number(number) => number.heap_size(),
            Self::String(text) => text.len(),
            Self::Array(elements) => elements.iter().map(size).sum(),
            Self::Object(pairs) => pairs.iter().map(|(k, v)| 32 + k.len() + size(v)).sum(),
        }
    }

    fn compare_nested(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::String(a), Self::String(b)) => a.cmp(b),
            (Self::Number(a), Self::Number(b)) => a.cmp(b),
            (Self::Bool(a), Self::Bool(b)) => a.cmp(b),
            (Self::Array(a), Self::Array(b)) => {
                let both = a.iter().zip(b.iter());
                both.fold(a.len().cmp(&b.len()), |order, (a, b)| {
                    order.then_with(|| a.compare_nested(b))
                })
            }
            (Self::Object(a), Self::Object(b)) => {
                a.iter()
                    .zip(b.iter())
                    .fold(a.len().cmp(&b.len()), |order, (a, b)| {
                        order.then_with(|| a.0.cmp(&b.0).then_with(|| a.1.compare_nested(&b.1)))
                    })
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }

    fn write(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Number(number) => out.push_str(&number.to_string()),
            Self::String(text) => json::write_string(text, out),
            Self::Array(elements) => {
                out.push('[');
                for (index, element) in elements.iter().enumerate() {
                    out.push_str(if index > 0 { ", " } else { "" });
                    element.write(out);
                }
                out.push(']');
            }
            Self::Object(pairs) => {
                out.push('{');
                for (index, (key, value)) in pairs.iter().enumerate() {
                    out.push_str(if index > 0 { ", " } else { "" });
                    json::write_string(key, out);
                    out.push_str(": ");
                    value.write(out);
                }
                out.push('}');
            }
        }
    }
}

impl Ord for Jsonb {
    fn cmp(&self, other: &Self) -> Ordering {
        other
            .is_empty_array()
            .cmp(&self.is_empty_array())
            .then_with(|| self.compare_nested(other))
    }
}

impl PartialOrd for Jsonb {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Jsonb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        self.write(&mut text);
        f.write_str(&text)
    }
}
