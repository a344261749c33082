//! The keys of a map in its keyspace, and the writes outside of transactions that depend on its types.
//!
//! The rows of a map are at `.m/NAME/KEY`, with `/` and `%` percent-encoded in the name, so no map's prefix contains another's. The key
//! `.m/NAME` is its *descriptor*, which names its types as text.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use flotilla_keyspace::txn::{Commit, Put, Span, TxnOp, put_span, put_write};

use crate::keys::{Keys, prefix};
use crate::proposal::{Proposal, Totals};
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
    prefix([descriptor_key, b"/"].concat())
}

/// A map as one program has declared it, and what that program has seen of it.
#[derive(Debug)]
pub(crate) struct Handle {
    /// The id of its keyspace in this process.
    keyspace: u64,
    pub(crate) key: Bytes,
    pub(crate) descriptor: String,
    /// The mod revision of the descriptor when it was last read; 0 if it has never existed.
    pub(crate) seen: AtomicI64,
    /// A revision at which the map existed with these types. If it is still the newest, a write needs no lookup of the descriptor.
    pub(crate) valid_at: AtomicI64,
}

impl Handle {
    pub(crate) fn new(keyspace: u64, name: &str, types: &str) -> Arc<Self> {
        Arc::new(Self {
            keyspace,
            key: descriptor_key(name).into(),
            descriptor: [MAGIC, types].concat(),
            seen: AtomicI64::new(0),
            valid_at: AtomicI64::new(0),
        })
    }

    pub(crate) fn is_like(&self, other: &Self) -> bool {
        (self.keyspace, &self.key, &self.descriptor)
            == (other.keyspace, &other.key, &other.descriptor)
            && self.seen.load(Relaxed) == other.seen.load(Relaxed)
    }

    pub(crate) fn error(&self, kind: ErrorKind, what: impl std::fmt::Display) -> Error {
        Error::new(kind, format!("the map {:?} {what}", name_of(&self.key)))
    }

    /// Compares the stored descriptor with the declared types. Returns whether the map exists.
    pub(crate) fn is_stored_as(&self, stored: Option<&Entry>) -> Result<bool> {
        let Some(stored) = stored else {
            return Ok(false);
        };
        let Some(types) = stored.value.strip_prefix(MAGIC.as_bytes()) else {
            return Err(self.is_occupied());
        };
        if stored.value != self.descriptor {
            let (stored, declared) = (
                String::from_utf8_lossy(types),
                &self.descriptor[MAGIC.len()..],
            );
            return Err(self.error(
                ErrorKind::Invalid,
                format!("is stored with {stored:?}, but declared with {declared:?}; declare the stored types, or copy its rows to a new map"),
            ));
        }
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
            format!(
                "cannot be used, because plain keys exist at or below {key}; choose another name"
            ),
        )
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

    /// Reads the descriptor before a write, and creates the map if this handle has never seen it.
    pub(crate) fn refresh(&self, db: &Db) -> Result<()> {
        while !self.accept(db.entry(&self.key)?)? {
            self.check_never_seen()?;
            db.transact(|txn| txn.create_map(self))?;
        }
        Ok(())
    }
}

/// The command for writes with ascending keys and for range deletions, on the condition that the maps still have their types.
pub(crate) fn commit(
    db: &Db,
    maps: &[Arc<Handle>],
    writes: &[(&[u8], Put<&[u8]>)],
    ranges: &[&Span],
) -> Result<Proposal> {
    db.require_level()?;
    // One buffer holds the three lists.
    let sizes = writes
        .iter()
        .map(|(key, put)| key.len() + put.map_or(0, |put| put.0.len()) + 4);
    let (mut lists, mut totals) = (
        Vec::with_capacity(sizes.sum::<usize>() + 64),
        Totals::default(),
    );
    let mut revision = maps.first().map_or(0, |map| map.valid_at.load(Relaxed));
    for map in maps {
        if map.keyspace != db.keyspace_parts().id {
            return Err(map.error(
                ErrorKind::Invalid,
                "belongs to another keyspace than the batch; get both from the same `Db`",
            ));
        }
        if map.seen.load(Relaxed) == 0 {
            map.refresh(db)?;
        }
        put_span(
            &mut lists,
            map.seen.load(Relaxed).cast_unsigned(),
            &map.key,
            &[],
        );
        revision *= i64::from(map.valid_at.load(Relaxed) == revision);
    }
    let keys_end = lists.len();
    ranges.iter().for_each(|range| range.encode(&mut lists));
    let deleted_bytes = lists.len() - keys_end;
    for (key, put) in writes {
        totals.add(key, *put)?;
        put_write(&mut lists, key, *put);
    }
    let mut lists = Bytes::from(lists);
    let commit = Commit {
        revision,
        keys: lists.split_to(keys_end),
        deleted: lists.split_to(deleted_bytes),
        writes: lists,
        ..Commit::default()
    };
    let demand = totals.demand(&commit);
    Ok(Proposal::of_txn(&TxnOp::Commit(commit), demand))
}
