//! Reads the history of an etcd keyspace for a snapshot or a backup, past damage in the part that is compacted.
//!
//! Compacted rows stay in the engine's tables until a merge drops them, so a scan passes their pages. After such a scan has met damage,
//! the retained versions are looked up one by one: the live rows and the retained revision records name all of them. A lookup that needs
//! the damaged page still fails, so the result is complete or an error.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::codec::{Keys, LIVE, Meta, PREFIX, REVISION, VERSION};
use super::live::Live;
use super::revisions::Record;
use super::types::EventKind;
use crate::mvcc::read::{Pairs, Read};
use flotilla_engine::{EngineError, Pair};

/// The memory for the keys of one round of lookups.
const NAMES_BYTES_MAX: usize = if cfg!(test) { 400 } else { 16 << 20 };
const NAME_OVERHEAD: usize = 64;

pub(super) struct Retained<'a> {
    read: &'a dyn Read,
    keys: Keys,
    /// The rows are those that a finished compaction to this revision leaves.
    pub(super) compacted: i64,
    /// Damage keeps the compaction from finishing, so a scan would return versions that it has not removed.
    is_stuck: bool,
}

impl<'a> Retained<'a> {
    pub(super) fn new(read: &'a dyn Read, keys: Keys, meta: &Meta) -> Self {
        let [from, to] = [meta.compact_finished, meta.compact].map(|at| keys.revision(at.max(0)));
        let error = read.scan(&from, &to).find_map(Result::err);
        let is_stuck = error.is_some_and(|error| error.is_table_damage());
        Self {
            read,
            keys,
            compacted: if is_stuck {
                meta.compact
            } else {
                meta.compact_finished
            },
            is_stuck,
        }
    }

    /// The engine keys of the first retained versions after `last`.
    fn names_after(&self, last: &[u8]) -> Result<BTreeSet<Bytes>, EngineError> {
        let (keys, mut names, mut bytes) = (self.keys, BTreeSet::new(), 0);
        let mut end = keys.end(VERSION);
        let mut add = |key: &[u8], revision| {
            let name = keys.version(key, revision);
            let size = name.len() + NAME_OVERHEAD;
            if *last < *name && name < end && names.insert(name) {
                bytes += size;
            }
            while bytes > NAMES_BYTES_MAX && names.len() > 1 {
                end = names.pop_last().expect("it is not empty");
                bytes -= end.len() + NAME_OVERHEAD;
            }
        };
        for pair in self.read.scan(&keys.first(LIVE), &keys.end(LIVE)) {
            let (row, record) = pair?;
            let live = Live::decode(record)?;
            if live.inline.is_none() {
                add(&row[PREFIX..], live.latest.modified);
            }
        }
        for pair in self.scan(&keys.first(REVISION), &keys.end(REVISION)) {
            let mut record = Record::of(pair?.1)?;
            while let Some((revision, change)) = record.next()? {
                if let Some(old) = change.superseded.filter(|_| revision > self.compacted) {
                    add(&change.key, old.revision);
                }
                if change.kind == EventKind::Delete && revision >= self.compacted {
                    add(&change.key, revision);
                }
            }
        }
        Ok(names)
    }

    fn versions(&self) -> Pairs<'_> {
        let scan_after = move |last: &[u8]| {
            let from = [last, &[0]].concat();
            (!self.is_stuck).then(|| self.read.scan(&from, &self.keys.end(VERSION)))
        };
        let (mut last, mut names) = (self.keys.first(VERSION), BTreeSet::<Bytes>::new());
        let mut scan = scan_after(&last);
        let mut next = move || -> Result<Option<Pair>, EngineError> {
            loop {
                match scan.as_mut().map(|rows| rows.next().transpose()) {
                    Some(Err(error)) if error.is_table_damage() => scan = None,
                    Some(row) => return Ok(row?.inspect(|row| last = row.0.clone())),
                    None => {}
                }
                if names.is_empty() {
                    names = self.names_after(&last)?;
                }
                let Some(name) = names.pop_first() else {
                    return Ok(None);
                };
                last = name.clone();
                if names.is_empty() {
                    scan = scan_after(&last);
                }
                if let Some(record) = self.read.get(&name)? {
                    return Ok(Some((name, record)));
                }
            }
        };
        Box::new(std::iter::from_fn(move || next().transpose()).fuse())
    }
}

impl Read for Retained<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.read.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        let is_all_versions = self.keys.first(VERSION) == from && self.keys.end(VERSION) == to;
        if self.compacted > 0 && is_all_versions {
            self.versions()
        } else if self.compacted > 0 && from.first() == Some(&REVISION) {
            self.read
                .scan(from.max(&self.keys.revision(self.compacted)), to)
        } else {
            self.read.scan(from, to)
        }
    }
}
