//! The keys of a map in its keyspace, and the writes outside of transactions that depend on its types.
//!
//! The rows of a map are at `.m/NAME/KEY`, with `/` and `%` percent-encoded in the name, so no map's prefix contains another's. The key
//! `.m/NAME` is its *descriptor*, which names its types as text, and has a hash of the layout of a struct in postcard's format.
//!
//! A descriptor is *incomplete* if it lacks that hash because an earlier release wrote it, or if a salvage has lost the types. The next put
//! completes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use flotilla_keyspace::txn::{LOST_DESCRIPTOR, Put, Span};

use crate::keys::{Keys, prefix};
use crate::proposal::Proposal;
use crate::{Db, Entry, Error, ErrorKind, Result};

pub(crate) const ROOT: &str = flotilla_keyspace::txn::MAP_ROOT;
/// Tells a descriptor from a key that a program has written there by itself.
pub(crate) const MAGIC: &str = "flotilla-map ";

pub(crate) fn descriptor_key(name: &str) -> String {
    match name.contains(['%', '/']) {
        true => [ROOT, &name.replace('%', "%25").replace('/', "%2F")].concat(),
        false => [ROOT, name].concat(),
    }
}

pub(crate) fn name_of(descriptor_key: &[u8]) -> String {
    let name = String::from_utf8_lossy(&descriptor_key[ROOT.len()..]);
    name.replace("%2F", "/").replace("%25", "%")
}

pub(crate) fn rows_of(descriptor_key: &[u8]) -> Keys {
    prefix([descriptor_key, b"/"].concat()).with_maps()
}

/// The parts of a descriptor's value.
#[derive(PartialEq)]
pub(crate) struct Descriptor<'a> {
    /// Empty if it has none.
    layout: &'a [u8],
    pub(crate) types: &'a [u8],
}

impl<'a> Descriptor<'a> {
    /// `None` for the value of a plain key.
    pub(crate) fn parse(value: &'a [u8]) -> Option<Self> {
        let types = value.strip_prefix(MAGIC.as_bytes())?;
        let split = types.strip_prefix(b"layout=").and_then(|rest| {
            let end = rest.iter().position(|byte| *byte == b' ')?;
            Some((&rest[..end], &rest[end + 1..]))
        });
        let (layout, types) = split.unwrap_or((&[], types));
        Some(Self { layout, types })
    }

    fn is_lost(&self) -> bool {
        self.types == &LOST_DESCRIPTOR.as_bytes()[MAGIC.len()..]
    }

    /// Whether nothing in this stored descriptor contradicts another one.
    pub(crate) fn admits(&self, other: &Self) -> bool {
        let is_unknown = self.layout.is_empty() || other.layout.is_empty();
        self.is_lost() || (self.types == other.types && (is_unknown || self.layout == other.layout))
    }
}

/// A map as one program has declared it, and what that program has seen of it.
#[derive(Debug)]
pub(crate) struct Handle {
    /// The id of its keyspace in this process.
    keyspace: u64,
    pub(crate) key: Bytes,
    types: String,
    /// Empty if the types have none.
    layout: String,
    /// The descriptor that it has read last was incomplete.
    is_incomplete: AtomicBool,
    /// The mod revision of the descriptor when it was last read; 0 if it has never existed.
    pub(crate) seen: AtomicI64,
    /// A revision at which the map existed with these types. If it is still the newest, a write needs no lookup of the descriptor.
    pub(crate) valid_at: AtomicI64,
}

impl Handle {
    pub(crate) fn new(keyspace: u64, name: &str, types: String, layout: String) -> Arc<Self> {
        Arc::new(Self {
            keyspace,
            key: descriptor_key(name).into(),
            types,
            layout,
            is_incomplete: AtomicBool::new(false),
            seen: AtomicI64::new(0),
            valid_at: AtomicI64::new(0),
        })
    }

    pub(crate) fn is_like(&self, other: &Self) -> bool {
        (self.keyspace, &self.key, self.declared())
            == (other.keyspace, &other.key, other.declared())
            && self.seen.load(Relaxed) == other.seen.load(Relaxed)
    }

    /// The key and the mod revision on which a write depends.
    fn condition(&self) -> (&[u8], i64) {
        (&self.key, self.seen.load(Relaxed))
    }

    fn declared(&self) -> Descriptor<'_> {
        let (layout, types) = (self.layout.as_bytes(), self.types.as_bytes());
        Descriptor { layout, types }
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.is_incomplete.load(Relaxed)
    }

    /// Whether a put has to write the descriptor of the existing map first.
    #[inline]
    pub(crate) fn can_complete(&self, db: &Db) -> bool {
        self.is_incomplete.load(Relaxed) && (self.layout.is_empty() || db.knows_layouts())
    }

    /// The descriptor that the caller is about to write.
    pub(crate) fn take_descriptor(&self, db: &Db) -> String {
        let has_layout = !self.layout.is_empty() && db.knows_layouts();
        (self.is_incomplete).store(!has_layout && !self.layout.is_empty(), Relaxed);
        match has_layout {
            true => format!("{MAGIC}layout={} {}", self.layout, self.types),
            false => [MAGIC, &self.types].concat(),
        }
    }

    pub(crate) fn error(&self, kind: ErrorKind, what: impl std::fmt::Display) -> Error {
        Error::new(kind, format!("the map {:?} {what}", name_of(&self.key)))
    }

    /// Compares the stored descriptor with the declared types. Returns whether the map exists.
    pub(crate) fn is_stored_as(&self, stored: Option<&Entry>) -> Result<bool> {
        let Some(stored) = stored else {
            return Ok(false);
        };
        let stored = Descriptor::parse(&stored.value).ok_or_else(|| self.is_occupied())?;
        if !stored.admits(&self.declared()) {
            let (stored, declared) = (String::from_utf8_lossy(stored.types), &self.types);
            let what = match stored == **declared {
                true => "was written with another layout of its value: fields or variants differ in name, order or type; read it with \
                         the former type and copy its rows to a new map, or call `Db::adopt_map` if the old rows still mean the same"
                    .to_owned(),
                false => format!(
                    "is stored with {stored:?}, but declared with {declared:?}; declare the stored types, or copy its rows to a new map"
                ),
            };
            return Err(self.error(ErrorKind::Invalid, what));
        }
        let lacks_layout = stored.layout.is_empty() && !self.layout.is_empty();
        (self.is_incomplete).store(lacks_layout || stored.is_lost(), Relaxed);
        Ok(true)
    }

    /// The same for the newest committed descriptor, on which later writes then depend.
    pub(crate) fn accept(&self, stored: Option<Entry>) -> Result<bool> {
        let exists = self.is_stored_as(stored.as_ref())?;
        self.seen
            .fetch_max(stored.map_or(0, |stored| stored.changed), Relaxed);
        Ok(exists)
    }

    pub(crate) fn is_occupied(&self) -> Error {
        let key = self.key.escape_ascii();
        self.error(
            ErrorKind::Invalid,
            format!("cannot be used, because the plain key {key} exists; choose another name"),
        )
    }

    pub(crate) fn lacks_descriptor(&self) -> Error {
        let key = self.key.escape_ascii();
        let what = format!(
            "has rows, but the key {key} with their types is missing; declare the types with `Db::adopt_map` or `Db::adopt_blobs`, or \
             delete the rows with `Db::drop_map`"
        );
        self.error(ErrorKind::Invalid, what)
    }

    /// Follows a read that found no descriptor, and precedes a write.
    pub(crate) fn check_never_seen(&self) -> Result<()> {
        match self.seen.load(Relaxed) {
            0 => Ok(()),
            _ => Err(self.error(
                ErrorKind::Missing,
                "was dropped; open it again to create a new one",
            )),
        }
    }

    /// Reads the descriptor before a write, and completes it. Creates the map if this handle has never seen it.
    pub(crate) fn refresh(&self, db: &Db) -> Result<()> {
        loop {
            match self.accept(db.stored_entry(&self.key)?)? {
                true if !self.can_complete(db) => return Ok(()),
                true => {}
                false => self.check_never_seen()?,
            }
            db.transact(|txn| {
                if txn.stored_entry(&self.key)?.is_none() {
                    self.check_never_seen()?;
                }
                txn.create_map(self)
            })?;
        }
    }
}

/// The command for writes with ascending keys and for range deletions, on the condition that the maps still have their types.
pub(crate) fn commit(
    db: &Db,
    maps: &[Arc<Handle>],
    writes: &[(&[u8], Put<&[u8]>)],
    ranges: &[&Span],
    may_block: bool,
) -> Result<Proposal> {
    let sizes = writes
        .iter()
        .map(|(key, put)| key.len() + put.map_or(0, |put| put.0.len()));
    db.check_size(sizes.sum())?;
    let mut revision = maps.first().map_or(0, |map| map.valid_at.load(Relaxed));
    let may_ask =
        || may_block || db.keyspace_parts().is_alone() || db.shared().knows_layouts.load(Relaxed);
    for map in maps {
        if map.keyspace != db.keyspace_parts().id {
            return Err(map.error(
                ErrorKind::Invalid,
                "belongs to another keyspace than the batch; get both from the same `Db`",
            ));
        }
        // A deletion does not complete the descriptor, because a full disk refuses that.
        if map.seen.load(Relaxed) == 0
            || (map.is_incomplete.load(Relaxed)
                && writes.iter().any(|(_, put)| put.is_some())
                && (map.layout.is_empty() || may_ask())
                && map.can_complete(db))
        {
            map.refresh(db)?;
        } else if map.is_incomplete.load(Relaxed) {
            // Another handle may have completed the descriptor, and `submit` cannot retry. Nor may it wait for the leader.
            db.shared().check()?;
            map.accept(db.store().get(&map.key)?.map(Entry::from))?;
        }
        revision *= i64::from(map.valid_at.load(Relaxed) == revision);
    }
    let (one, many);
    let keys: &[_] = if let [map] = maps {
        one = [map.condition()];
        &one
    } else {
        many = Vec::from_iter(maps.iter().map(|map| map.condition()));
        &many
    };
    Proposal::commit((revision, keys), ranges, writes)
}

/// Whether a value is the descriptor of a map.
#[must_use]
pub fn is_descriptor(value: &[u8]) -> bool {
    Descriptor::parse(value).is_some()
}

/// Whether the rows of a map still read the same after a write replaces the stored value of `.m/NAME`.
#[must_use]
pub fn may_replace_descriptor(stored: &[u8], new: &[u8]) -> bool {
    let admits =
        |stored: Descriptor<'_>| Descriptor::parse(new).is_some_and(|new| stored.admits(&new));
    Descriptor::parse(stored).is_none_or(admits)
}
