//! Reads of keys, for any thread. Their index comes from the same view as the keys: a removal raises it as well, though it leaves no row.
//!
//! The index of a list is that of its newest key, but no row has that index for a folder. So a list of names that skips a large folder
//! has the index of the whole keyspace. That index never falls, because a folder shrinks only by a removal, which raises every list's index.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raft_log::Index;

use super::commands::run;
use super::keys::{decode, held};
use super::work::{Stop, Work};
use super::{EPOCH, PREFIX};
use crate::Error;
use crate::consul::{
    Answer, Catalog, Changes, Entry, KeyQuery, KeyVerb, KeysRead, Op, Operation, Operations, Verb,
    end_of_prefix,
};
use crate::mvcc::read::{Fail, Read};
use crate::state::admission::may_add;
use crate::state::codec::{ENTRY, HELD};
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::tables::leases::Leases;
use flotilla_engine::EngineError;

/// A list that is read at once has fewer keys, and about so many bytes.
const AT_ONCE_KEYS: usize = 64;
const AT_ONCE_BYTES: usize = 64 << 10;
/// The keys of a folder that a list of names reads before it seeks past the rest.
const FOLDER_KEYS_MAX: usize = 32;
/// How often it is tried to see keys and catalog of one moment, while somebody writes.
const LOOKS_MAX: usize = 1_000;

impl Store {
    /// Everything of a keyspace of Consul's kind but its keys.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.consul().catalog()
    }

    /// The newest changes in a keyspace of Consul's kind. Whoever stops the node closes them, so that nobody waits any more.
    #[must_use]
    pub fn changes(&self) -> &Arc<Changes> {
        &self.consul().changes
    }

    /// The entry that wrote last to an archive that is being restored, in a keyspace of Consul's kind; none while no rows wait to be put in
    /// force.
    #[must_use]
    pub fn unfinished_restore(&self) -> Option<Index> {
        let filled = self.consul().restores.filled.load(Ordering::Relaxed);
        (filled > 0).then_some(Index(filled))
    }

    /// Whether rows may be left that restores have replaced.
    #[must_use]
    pub fn has_leftovers(&self) -> bool {
        let restores = &self.consul().restores;
        restores.has_leftovers.load(Ordering::Relaxed)
    }

    /// Reads keys of Consul's kind.
    ///
    /// # Errors
    /// A keyspace of another kind; an internal error when the engine fails.
    pub fn keys(&self, query: &KeyQuery) -> Result<KeysRead, Error> {
        let read = self.read_keys(query, usize::MAX, usize::MAX)?;
        Ok(read.expect("it has no bound"))
    }

    /// The same if it is a short list.
    pub(crate) fn few_keys(&self, query: &KeyQuery) -> Result<Option<KeysRead>, Error> {
        self.read_keys(query, AT_ONCE_KEYS, AT_ONCE_BYTES)
    }

    /// Visits the keys with a prefix in order, from one view and without collecting them, until `visit` returns false.
    ///
    /// # Errors
    /// As for [`Self::keys`].
    pub fn scan_keys(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(Bytes, Entry) -> bool,
    ) -> Result<(), Error> {
        let opened = self.open_keys()?;
        let meta = opened.meta.consul.expect("the kind was looked at");
        let (from, to) = opened.keys.tree(meta.epoch, prefix);
        for pair in opened.snapshot.scan(&from, &to) {
            let (key, record) = pair.map_err(Fail::Engine)?;
            let entry = decode(record).map_err(Fail::Engine)?.entry;
            if !visit(key.slice(PREFIX + EPOCH..), entry) {
                break;
            }
        }
        Ok(())
    }

    /// The keys that sessions hold as locks, the first so many by session.
    ///
    /// # Errors
    /// A keyspace of another kind; an internal error when the engine fails.
    pub fn locks(&self, most: usize) -> Result<Vec<(String, Bytes)>, Error> {
        let opened = self.open_keys()?;
        let meta = opened.meta.consul.expect("the kind was looked at");
        let from = opened.keys.in_epoch(HELD, meta.epoch, b"");
        let end = end_of_prefix(&from).expect("a key begins with the number of its table");
        let rows = opened.snapshot.scan(&from, &end).take(most);
        let locks = rows.map(|row| held(&row?.0.slice(from.len()..)));
        let locks: Result<_, EngineError> = locks.collect();
        Ok(locks.map_err(Fail::Engine)?)
    }

    /// Runs operations that only read, without a command: all of them see one moment.
    ///
    /// # Errors
    /// An operation that writes; a keyspace of another kind; an internal error when the engine fails.
    pub fn look(&self, list: Operations) -> Result<Answer, Error> {
        if !list.operations.iter().all(only_reads) {
            let text = "a read-only request cannot contain a write operation".to_owned();
            return Err(Error::Invalid(text));
        }
        let is_key = |operation: &Operation| matches!(operation.op, Some(Op::Key(_)));
        let has_keys = list.operations.iter().any(is_key);
        let has_both = has_keys && !list.operations.iter().all(is_key);
        for _ in 0..LOOKS_MAX {
            let catalog = self.catalog();
            let opened = self.open_keys()?;
            // The writer publishes one after the other. Each by itself is of one moment.
            if has_both && opened.meta.revision.unsigned_abs() != catalog.index {
                std::thread::yield_now();
                continue;
            }
            let (leases, at) = (Leases::default(), (opened.keys, &opened.meta));
            let mut work = Work::new(&opened.snapshot, at, &leases, &catalog, opened.meta.index);
            return Ok(run(&mut work, list, false)?);
        }
        Err(Error::TooManyRequests)
    }

    /// Whether operations would make the keyspace larger, by a trial of those that store something. Results of known health checks do
    /// not count.
    pub(crate) fn would_grow(&self, list: &Operations) -> Result<bool, Error> {
        let (catalog, opened) = (self.catalog(), self.open_keys()?);
        let (leases, at) = (Leases::default(), (opened.keys, &opened.meta));
        let mut work = Work::new(&opened.snapshot, at, &leases, &catalog, opened.meta.index);
        let all = list.operations.iter().filter_map(|one| one.op.as_ref());
        for op in all.filter(|op| may_add(op)) {
            match op {
                Op::CreateSession(_) | Op::Restore(_) => return Ok(true),
                Op::Check(_) if !work.may_grow(op) => continue,
                _ => {}
            }
            match work.execute(op.clone(), &mut Vec::new()) {
                Ok(()) if work.grown() > 0 => return Ok(true),
                Ok(()) => {}
                // An operation that the trial leaves out may make this one succeed.
                Err(Stop::Refused(_)) => return Ok(list.operations.len() > 1),
                Err(Stop::Failed(error)) => return Err(Fail::from(error).into()),
            }
        }
        Ok(false)
    }

    /// A view of a keyspace of Consul's kind.
    pub(super) fn open_keys(&self) -> Result<Opened, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        if opened.meta.consul.is_none() {
            let text = "this is not a Consul keyspace".to_owned();
            return Err(Error::Invalid(text));
        }
        Ok(opened)
    }

    fn read_keys(
        &self,
        query: &KeyQuery,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<Option<KeysRead>, Error> {
        let opened = self.open_keys()?;
        let read = read(&opened, query, keys_max, bytes_max);
        Ok(read.map_err(Fail::Engine)?)
    }
}

fn read(
    opened: &Opened,
    query: &KeyQuery,
    keys_max: usize,
    bytes_max: usize,
) -> Result<Option<KeysRead>, EngineError> {
    let keys = opened.keys;
    let meta = opened.meta.consul.expect("the kind was looked at");
    let least = meta.floor.max(1);
    let (prefix, separator) = match query {
        KeyQuery::One(key) => {
            let record = opened
                .snapshot
                .get(&keys.in_epoch(ENTRY, meta.epoch, key))?;
            let found = record.map(decode).transpose()?.map(|found| found.entry);
            let index = found.as_ref().map_or(meta.gone, |entry| entry.modify_index);
            return Ok(Some(KeysRead {
                entries: found
                    .map(|entry| (key.clone(), entry))
                    .into_iter()
                    .collect(),
                index: index.max(least),
            }));
        }
        KeyQuery::Tree(prefix) => (prefix, None),
        KeyQuery::Names { prefix, separator } => (prefix, Some(separator)),
    };
    let mut answer = KeysRead {
        entries: Vec::new(),
        index: meta.gone.max(least),
    };
    let (from, to) = keys.tree(meta.epoch, prefix);
    let (mut seen, mut bytes, mut in_folder) = (0_usize, 0, 0);
    let mut pairs = opened.snapshot.scan(&from, &to);
    while let Some(pair) = pairs.next() {
        let (key, record) = pair?;
        seen += 1;
        bytes += key.len() + record.len();
        if seen > keys_max || bytes > bytes_max {
            return Ok(None);
        }
        let key = key.slice(PREFIX + EPOCH..);
        let entry = decode(record)?.entry;
        answer.index = answer.index.max(entry.modify_index);
        let Some(separator) = separator else {
            answer.entries.push((key, entry));
            continue;
        };
        let name = cut(key, prefix.len(), separator);
        if answer.entries.last().is_none_or(|(last, _)| *last != name) {
            answer.entries.push((name, Entry::default()));
            in_folder = 1;
        } else if in_folder < FOLDER_KEYS_MAX {
            in_folder += 1;
        } else {
            answer.index = answer.index.max(opened.meta.revision.unsigned_abs());
            let (_, next) = keys.tree(meta.epoch, &name);
            pairs = opened.snapshot.scan(&next, &to);
        }
    }
    Ok(Some(answer))
}

/// The name up to the first separator behind the prefix, and with it.
fn cut(key: Bytes, prefix: usize, separator: &[u8]) -> Bytes {
    if separator.is_empty() {
        return key;
    }
    let mut places = key[prefix..].windows(separator.len());
    match places.position(|place| place == separator) {
        Some(at) => key.slice(..prefix + at + separator.len()),
        None => key,
    }
}

/// Whether an operation changes nothing, whatever there is.
fn only_reads(operation: &Operation) -> bool {
    use KeyVerb::{CheckIndex, CheckNotExists, CheckSession, Get, GetOrEmpty, GetTree};
    let gets = |verb: i32| verb == Verb::Get as i32;
    match &operation.op {
        Some(Op::Key(op)) => KeyVerb::try_from(op.verb).is_ok_and(|verb| {
            let reads = [
                Get,
                GetOrEmpty,
                GetTree,
                CheckIndex,
                CheckSession,
                CheckNotExists,
            ];
            reads.contains(&verb)
        }),
        Some(Op::Node(op)) => gets(op.verb),
        Some(Op::Service(op)) => gets(op.verb),
        Some(Op::Check(op)) => gets(op.verb),
        Some(Op::Document(op)) => gets(op.verb),
        Some(Op::CreateSession(_) | Op::DestroySession(_) | Op::Restore(_)) | None => false,
    }
}
