//! The interval of the keys that start with a prefix.

use bytes::Bytes;

/// The first key behind all that begin so; none if there can be none.
#[must_use]
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}
