//! The parameters of a URL, and the decoding of its parts.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;

use crate::answer::Failure;
use crate::duration;

/// The parameters of a URL. They are looked up where they stand: most requests have few.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parameters(pub(crate) Uri);

impl Parameters {
    /// All of them, decoded, in order. One with an invalid escape is left out, as in Go.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
        let pairs = self.0.query().unwrap_or_default().split('&');
        pairs.filter(|pair| !pair.is_empty()).filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((text(name)?, text(value)?))
        })
    }

    /// All values of a parameter.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = Cow<'_, str>> {
        let named = self.iter().filter(move |(own, _)| own == name);
        named.map(|(_, value)| value)
    }

    /// The first value of a parameter.
    #[inline]
    pub(crate) fn get(&self, name: &str) -> Option<Cow<'_, str>> {
        self.0.query()?;
        self.all(name).next()
    }

    /// Whether a parameter is there, with any value or none.
    #[inline]
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether they make a blocking query.
    #[inline]
    pub(crate) fn blocks(&self) -> bool {
        self.has("index") || self.has("hash")
    }

    /// A duration; none if it is not there, or empty.
    ///
    /// # Errors
    /// 400 with the text.
    pub(crate) fn duration(
        &self,
        name: &str,
        wrong: &'static str,
    ) -> Result<Option<Duration>, Failure> {
        let value = self.get(name).filter(|value| !value.is_empty());
        let parse = |value: Cow<'_, str>| duration::parse(&value).ok_or(Failure::bad(wrong));
        value.map(parse).transpose()
    }

    /// A number; none if it is not there, or empty.
    ///
    /// # Errors
    /// 400 with the text.
    pub(crate) fn number(&self, name: &str, wrong: &'static str) -> Result<Option<u64>, Failure> {
        let value = self.get(name).filter(|value| !value.is_empty());
        let parse = |value: Cow<'_, str>| value.parse().map_err(|_| Failure::bad(wrong));
        value.map(parse).transpose()
    }
}

fn text(encoded: &str) -> Option<Cow<'_, str>> {
    let is_plain = !encoded.bytes().any(|byte| matches!(byte, b'%' | b'+'));
    if is_plain {
        return Some(encoded.into());
    }
    let bytes = unescape(encoded, true)?;
    // Leaving out a parameter that is not UTF-8 would drop a condition, such as a tag.
    Some(String::from_utf8_lossy(&bytes).into_owned().into())
}

/// Decodes a part of a path, once. None for a wrong escape.
pub(crate) fn decode(part: &str) -> Option<Bytes> {
    match part.contains('%') {
        true => unescape(part, false).map(Bytes::from),
        false => Some(Bytes::copy_from_slice(part.as_bytes())),
    }
}

fn unescape(encoded: &str, plus_is_space: bool) -> Option<Vec<u8>> {
    let mut bytes = encoded.bytes();
    let mut decoded = Vec::with_capacity(encoded.len());
    let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => (digit(bytes.next())? * 16 + digit(bytes.next())?) as u8,
            b'+' if plus_is_space => b' ',
            byte => byte,
        });
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(query: &'static str) -> Parameters {
        Parameters(format!("/?{query}").parse().unwrap())
    }

    #[test]
    fn parameters_are_found_by_their_presence_and_decoded_once() {
        let found = parameters("stale&index=&tag=a%2Bb&tag=c+d&wait=5%25&bad=%zz&%72aw=1");
        assert!(found.has("stale") && found.has("index") && found.has("raw"));
        assert!(!found.has("bad") && !found.has("consistent"));
        let tags: Vec<_> = found.all("tag").collect();
        assert_eq!(tags, ["a+b", "c d"]);
        assert_eq!(found.get("wait").unwrap(), "5%");
        assert_eq!(found.number("index", "Invalid index"), Ok(None));
        let wrong = found.duration("wait", "Invalid wait time").unwrap_err();
        assert_eq!(wrong, Failure::bad("Invalid wait time"));
    }

    #[test]
    fn names_in_paths_are_decoded_once_and_a_plus_stays() {
        assert_eq!(decode("a%2Fb%252F+//").unwrap(), "a/b%2F+//");
        assert_eq!(decode("%c3%A7").unwrap(), "ç");
        assert_eq!(decode("%c"), None);
        assert_eq!(decode("%zz"), None);
    }
}
