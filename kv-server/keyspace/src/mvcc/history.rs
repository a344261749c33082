//! Reads of former revisions: the events since one, and a key before a change. Used by watches.

use std::sync::Arc;

use bytes::Bytes;

use super::read::{Fail, Read};
use crate::Error;
use crate::state::codec::{self, REVISION, RevisionChange};
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::types::{Event, EventKind, RevisionEvents};
use flotilla_engine::EngineError;
use flotilla_proto::mvccpb::KeyValue;

/// A stretch of history.
#[derive(Clone, Debug)]
pub struct History {
    /// Revisions in order; not dense only where a revision is newer than the snapshot.
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// Where to go on; above the store's revision when there is nothing more yet.
    pub next: i64,
}

impl Store {
    /// The events from revision `from` on, until about `bytes_max` bytes are gathered; at least one revision if there
    /// is any.
    ///
    /// # Errors
    /// [`Error::Compacted`] when `from` is below the compaction floor; the floor itself is allowed.
    pub fn history(&self, from: i64, bytes_max: usize) -> Result<History, Error> {
        let answer = || -> Result<History, Fail> {
            let opened = self.open()?;
            let meta = &opened.meta;
            if from < meta.compact {
                return Err(Error::Compacted.into());
            }
            let mut found = History {
                revisions: Vec::new(),
                next: from.max(meta.revision + 1),
            };
            let mut bytes = 0;
            let keys = opened.keys;
            let pairs = opened
                .snapshot
                .scan(&keys.revision(from), &keys.end(REVISION));
            for pair in pairs {
                for (revision, changes) in codec::decode_revisions(pair?.1)? {
                    if revision < from {
                        continue;
                    }
                    if bytes >= bytes_max && !found.revisions.is_empty() {
                        found.next = revision;
                        return Ok(found);
                    }
                    let events = events(&opened, revision, changes, &mut bytes)?;
                    found
                        .revisions
                        .push(Arc::new(RevisionEvents { revision, events }));
                }
            }
            Ok(found)
        };
        Ok(answer()?)
    }

    /// The key as it was before the change at `mod_revision`; none when it was absent or is compacted.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn kv_before(&self, key: &[u8], mod_revision: i64) -> Result<Option<KeyValue>, Error> {
        let answer = || -> Result<Option<KeyValue>, Fail> {
            let opened = self.open()?;
            let meta = &opened.meta;
            if mod_revision <= 1 || mod_revision - 1 < meta.compact {
                return Ok(None);
            }
            Ok(opened
                .view()
                .at(&Bytes::copy_from_slice(key), mod_revision - 1)?)
        };
        Ok(answer()?)
    }
}

fn events(
    opened: &Opened,
    revision: i64,
    changes: Vec<RevisionChange>,
    bytes: &mut usize,
) -> Result<Vec<Event>, EngineError> {
    let mut events = Vec::with_capacity(changes.len());
    for RevisionChange { kind, key, .. } in changes {
        let kv = match kind {
            EventKind::Delete => KeyValue {
                key,
                mod_revision: revision,
                ..KeyValue::default()
            },
            EventKind::Put => {
                let view = opened.view();
                match view.live(&key)? {
                    Some(live) if live.latest.modified == revision => view.current(key, live)?,
                    _ => view.stored_version(key, revision)?,
                }
            }
        };
        *bytes += kv.key.len() + kv.value.len() + 64;
        events.push(Event { kind, kv });
    }
    Ok(events)
}
