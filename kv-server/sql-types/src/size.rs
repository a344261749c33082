//! The sizes of values by which a session counts their memory.

use std::sync::Arc;

use crate::budget::{self, CHECK_WORK, STEP};
use crate::error::Result;
use crate::jsonb::Jsonb;
use crate::value::Value;

/// The header of a shared allocation.
const HEADER_BYTES: usize = 16;
/// No value of a fixed size has a longer text.
const SCALAR_TEXT_BYTES: usize = 80;
const NUMBER_TEXT_BYTES: usize = 24;

impl Value {
    /// The bytes of its own allocation, without those of its elements.
    #[inline]
    pub fn shallow_size(&self) -> usize {
        match self {
            Self::Numeric(number) | Self::Jsonb(Jsonb::Number(number)) => number.heap_size(),
            Self::Text(text) | Self::Jsonb(Jsonb::String(text)) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Jsonb(Jsonb::Array(all)) => size_of_val(&**all),
            Self::Jsonb(Jsonb::Object(all)) => size_of_val(&**all),
            Self::Array(all) => size_of_val(&**all) + all.dimensions_size(),
            Self::Record(record) => size_of_val(&*record.values),
            _ => 0,
        }
    }

    /// Counts the work of reading a value. Measuring a nested one would take as long as that work, so it always causes a check.
    #[inline]
    pub fn spend(&self) -> Result<()> {
        budget::spend(match self {
            Self::Array(_) | Self::Record(_) | Self::Jsonb(Jsonb::Array(_) | Jsonb::Object(_)) => {
                CHECK_WORK
            }
            _ => STEP + self.shallow_size(),
        })
    }

    /// Fails unless there is room to encode all of these. Each may be the same large value, which takes its memory only once.
    pub fn reserve_copies(values: &[Self]) -> Result<()> {
        let _frame = budget::frame();
        values
            .iter()
            .try_for_each(|value| budget::allocate(2 * value.memory_size()))
    }

    /// Whether it has an allocation that no other value shares.
    #[inline]
    pub fn is_sole_owner(&self) -> bool {
        match self {
            Self::Numeric(number) => number.is_sole_owner(),
            Self::Text(text) => Arc::strong_count(text) == 1,
            Self::Bytes(bytes) => Arc::strong_count(bytes) == 1,
            Self::Jsonb(json) => json.is_sole_owner(),
            Self::Array(all) => all.is_sole_owner(),
            Self::Record(record) => Arc::strong_count(record) == 1,
            _ => false,
        }
    }

    /// The bytes that dropping it would free. This does not visit shared parts, so it is no slower than building the value was.
    #[inline]
    pub fn owned_size(&self) -> usize {
        if self.is_sole_owner() {
            self.size_as_owner()
        } else {
            0
        }
    }

    fn size_as_owner(&self) -> usize {
        let parts = match self {
            Self::Jsonb(json) => return json.owned_size(),
            Self::Array(all) => &**all,
            Self::Record(record) => &record.values,
            _ => &[],
        };
        HEADER_BYTES + self.shallow_size() + parts.iter().map(Self::owned_size).sum::<usize>()
    }

    /// An upper estimate of the length of its text form and its binary form.
    #[inline]
    pub fn text_size(&self) -> usize {
        let (bytes, quotes) = match self {
            Self::Null | Self::Int(_) => (NUMBER_TEXT_BYTES, 0),
            Self::Text(text) => (text.len(), 0),
            _ => self.text_parts(),
        };
        bytes.saturating_add(quotes)
    }

    /// The ordinary bytes of the text, and the quotes and backslashes, which double with each enclosing array or record.
    fn text_parts(&self) -> (usize, usize) {
        let (parts, frame) = match self {
            Self::Array(all) => (&**all, 2 + all.dimensions_text_size()),
            Self::Record(record) => (&record.values[..], 2),
            Self::Jsonb(json) => return json.text_parts(),
            Self::Text(text) => return (text.len(), 0),
            Self::Bytes(_) | Self::Numeric(_) => return (32 + 2 * self.shallow_size(), 1),
            Self::Null | Self::Bool(_) | Self::Int(_) | Self::Float(_) => {
                return (NUMBER_TEXT_BYTES, 0);
            }
            _ => return (SCALAR_TEXT_BYTES, 0),
        };
        parts.iter().fold((frame, 0), |(bytes, quotes), part| {
            let (more, inner) = part.text_parts();
            let inner = part.as_str().map_or(inner, escapes);
            // With `bytea_output = escape`, each byte can have a backslash.
            let inner = inner + part.as_bytes().map_or(0, <[u8]>::len);
            (
                bytes + more + 4,
                quotes.saturating_add(inner.saturating_add(1).saturating_mul(2)),
            )
        })
    }
}

/// The characters that need an escape in JSON. These include those of arrays and records.
pub(crate) fn escapes(text: &str) -> usize {
    text.bytes()
        .filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\'))
        .count()
}

impl Jsonb {
    fn is_sole_owner(&self) -> bool {
        match self {
            Self::Null | Self::Bool(_) => false,
            Self::Number(number) => number.is_sole_owner(),
            Self::String(text) => Arc::strong_count(text) == 1,
            Self::Array(all) => Arc::strong_count(all) == 1,
            Self::Object(all) => Arc::strong_count(all) == 1,
        }
    }

    pub(crate) fn owned_size(&self) -> usize {
        let member =
            |(key, value): &(Arc<str>, Self)| HEADER_BYTES + key.len() + value.owned_size();
        HEADER_BYTES
            + match self {
                _ if !self.is_sole_owner() => return 0,
                Self::Array(all) => {
                    size_of_val(&**all) + all.iter().map(Self::owned_size).sum::<usize>()
                }
                Self::Object(all) => size_of_val(&**all) + all.iter().map(member).sum::<usize>(),
                _ => self.heap_size(),
            }
    }

    fn text_parts(&self) -> (usize, usize) {
        let add = |a: (usize, usize), b: (usize, usize)| (a.0 + b.0 + 2, a.1 + b.1);
        let string = |text: &str| {
            let escapes = escapes(text);
            (text.len() + 3 * escapes, 2 + 2 * escapes)
        };
        match self {
            Self::Null | Self::Bool(_) => (5, 0),
            Self::Number(number) => (
                3 + number.magnitude().max(0) as usize + usize::from(number.scale()),
                0,
            ),
            Self::String(text) => string(text),
            Self::Array(all) => all.iter().map(Self::text_parts).fold((2, 0), add),
            Self::Object(all) => all
                .iter()
                .map(|(key, value)| add(string(key), value.text_parts()))
                .fold((2, 0), add),
        }
    }
}

/// Runs a function or a cast. It may read its arguments and make three copies of them without reporting that.
#[inline]
pub(crate) fn metered<T>(arguments: &[Value], body: impl FnOnce() -> Result<T>) -> Result<T> {
    let _frame = budget::frame();
    admit(arguments)?;
    let result = body();
    budget::take_failure().and(result)
}

fn admit(arguments: &[Value]) -> Result<()> {
    for argument in arguments {
        if let bytes @ 1.. = argument.shallow_size() {
            budget::allocate(3 * bytes)?;
            argument.spend()?;
        }
    }
    Ok(())
}
