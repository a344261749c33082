//! Keeps the calls on plain keys away from maps, which are stored below `.m/`.
//!
//! A plain put there fails. Reads, deletions and watches skip only the maps that have a descriptor, because earlier releases and etcd's
//! clients may have written plain keys below `.m/`.

use bytes::Bytes;
use flotilla_keyspace::txn::descriptor_key_of;
use flotilla_proto::mvccpb::KeyValue;

use crate::handle::{MAGIC, ROOT, rows_of};
use crate::keys::Keys;
use crate::{Db, Entry, Error, ErrorKind, Result};

/// The first key after those below [`ROOT`].
const ROOT_END: &str = ".m0";

/// Whether a key is below `.m/`.
#[inline(always)]
pub(crate) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(ROOT.as_bytes())
}

impl Db {
    /// Whether this handle's calls must not reach the key if it belongs to a map.
    #[inline]
    pub(crate) fn guards(&self, key: &[u8]) -> bool {
        is_reserved(key) && !self.is_raw()
    }

    /// Precedes the put of a plain key.
    #[inline]
    pub(crate) fn check_put(&self, key: &[u8]) -> Result<()> {
        match self.guards(key) {
            true => Err(reserved(key)),
            false => Ok(()),
        }
    }
}

#[cold]
fn reserved(key: &[u8]) -> Error {
    let text = format!(
        "the key {} is below `.m/`, which is reserved for maps; choose another key, or write it through `Db::raw`",
        key.escape_ascii()
    );
    Error::new(ErrorKind::Invalid, text)
}

/// If a key belongs to a map, returns the adjacent keys that do too: all rows, or the descriptor alone. `get` reads a descriptor.
pub(crate) fn map_around<E: Into<Error>>(
    key: &[u8],
    get: impl FnOnce(&[u8]) -> std::result::Result<Option<KeyValue>, E>,
) -> Result<Option<Keys>> {
    let Some(descriptor) = descriptor_key_of(key) else {
        return Ok(None);
    };
    let stored = get(descriptor).map_err(Into::into)?;
    let exists = stored.is_some_and(|kv| kv.value.starts_with(MAGIC.as_bytes()));
    Ok(exists.then(|| match descriptor == key {
        true => Keys::one(key),
        false => rows_of(descriptor),
    }))
}

impl Keys {
    /// Whether a call has to leave maps out of this range.
    #[inline]
    pub(crate) fn skips_maps(&self) -> bool {
        !self.reaches_maps
            && self.from < ROOT_END.as_bytes()
            && self.to.as_ref().is_none_or(|to| *to > ROOT.as_bytes())
    }

    /// Splits a range that [skips maps](Self::skips_maps) into its parts before and after `.m/`, and the part below it.
    pub(crate) fn split_at_maps(&self) -> (impl Iterator<Item = Self> + use<>, Self) {
        let (root, end) = (Bytes::from(ROOT), Bytes::from(ROOT_END));
        let to = self.to.clone().unwrap_or(end.clone()).min(end.clone());
        let inside = Self::new(self.from.clone().max(root.clone()), Some(to));
        let outside = [
            Self::new(self.from.clone(), Some(root)),
            Self::new(end, self.to.clone()),
        ];
        (outside.into_iter().filter(|part| !part.is_empty()), inside)
    }

    /// Counts the keys of the range, given calls that count stored keys and list plain ones.
    pub(crate) fn count<I: Iterator<Item = Result<Entry>>>(
        self,
        count: &dyn Fn(Self) -> Result<u64>,
        list: impl FnOnce(Self) -> I,
    ) -> Result<u64> {
        if self.is_empty() {
            return Ok(0);
        }
        if !self.skips_maps() {
            return count(self);
        }
        let (outside, inside) = self.split_at_maps();
        (list(inside).map(|entry| entry.map(|_| 1)))
            .chain(outside.map(count))
            .sum()
    }
}
