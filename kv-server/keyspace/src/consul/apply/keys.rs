//! Operations on keys. Sessions hold them as locks; a write without a session changes a key whoever holds it.

use bytes::Bytes;
use prost::Message;

use super::work::{Stop, Work, check_name};
use super::{EPOCH, PREFIX};
use crate::consul::{Entry, KeyOperation, KeyVerb, Row, Subject, Why, end_of_prefix};
use crate::mvcc::check::KEY_BYTES_MAX;
use crate::mvcc::read::Read;
use crate::state::codec::{ENTRY, HELD, damaged};
use crate::state::spill::KEY_COST;
use flotilla_engine::EngineError;

/// Bytes of the trees that one list reads, at most. All members read them, and nothing else is applied meanwhile.
const TREES_BYTES_MAX: usize = 64 << 20;

/// Keys that a deletion, or the end of a session, reads at a time.
const KEYS_AT_ONCE: usize = if cfg!(test) { 3 } else { 256 };

/// A key's record as it is, with its length.
pub(super) struct Found {
    pub(super) entry: Entry,
    pub(super) bytes: usize,
}

pub(super) fn decode(record: Bytes) -> Result<Found, EngineError> {
    let bytes = record.len();
    let entry = Entry::decode(record);
    let entry = entry.map_err(|_| damaged("the record of a key cannot be read"))?;
    Ok(Found { entry, bytes })
}

/// The session, as it stands in the keys of what sessions hold: no id is the beginning of another one's.
pub(super) fn holder(session: &str) -> Vec<u8> {
    let length = u16::try_from(session.len()).expect("ids of sessions have a bound");
    [&length.to_be_bytes(), session.as_bytes()].concat()
}

/// The session and the key of what a session holds, without the beginning that all of these rows have.
pub(super) fn held(row: &Bytes) -> Result<(String, Bytes), EngineError> {
    let parts = row
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(usize::from(u16::from_be_bytes(*length))));
    let named = parts.and_then(|(session, key)| Some((std::str::from_utf8(session).ok()?, key)));
    let (session, key) = named.ok_or_else(|| damaged("a lock has no session"))?;
    Ok((session.to_owned(), row.slice_ref(key)))
}

/// For the answer to an operation that does not read.
fn without_value(entry: &Entry) -> Entry {
    Entry {
        value: Bytes::new(),
        ..entry.clone()
    }
}

impl Work<'_> {
    pub(super) fn key(&mut self, op: KeyOperation, rows: &mut Vec<Row>) -> Result<(), Stop> {
        let verb = KeyVerb::try_from(op.verb).map_err(|_| Why::Empty("verb"))?;
        let key = op.key.clone();
        if !matches!(verb, KeyVerb::GetTree | KeyVerb::DeleteTree) {
            check_name("key", &key, KEY_BYTES_MAX)?;
        }
        match verb {
            KeyVerb::GetTree => {
                let mut read = self.read;
                for pair in self.tree(&key, &key) {
                    let (key, found) = pair?;
                    read += key.len() + found.bytes;
                    if read > TREES_BYTES_MAX {
                        return Err(Why::TooLong("answer").into());
                    }
                    rows.push(Row::Key(key, found.entry));
                }
                self.read = read;
                return Ok(());
            }
            KeyVerb::DeleteTree => return Ok(self.delete_tree(&key)?),
            _ => {}
        }
        let found = self.entry(&key)?;
        let entry = found.as_ref().map(|found| &found.entry);
        let index = entry.map(|entry| entry.modify_index);
        match verb {
            KeyVerb::Cas if index.unwrap_or(0) != op.index => return Err(Why::OtherIndex.into()),
            KeyVerb::Set | KeyVerb::Cas => {
                let session = entry.map_or_else(String::new, |entry| entry.session.clone());
                let entry = self.set(&op, found, session);
                rows.push(Row::Key(key, entry));
            }
            KeyVerb::Lock => {
                let session = op.session.clone();
                if self.catalog().session(&session).is_none() {
                    return Err(Why::NoSession(session).into());
                }
                match entry.map_or("", |entry| entry.session.as_str()) {
                    "" if self.catalog().is_delayed(&key) => return Err(Why::Delayed.into()),
                    holder if !holder.is_empty() && holder != session => {
                        return Err(Why::Locked.into());
                    }
                    _ => {}
                }
                let entry = self.set(&op, found, session);
                rows.push(Row::Key(key, entry));
            }
            KeyVerb::Unlock => {
                let holds = |entry: &Entry| !op.session.is_empty() && entry.session == op.session;
                if !entry.is_some_and(holds) {
                    return Err(Why::NotHeld.into());
                }
                let entry = self.set(&op, found, String::new());
                rows.push(Row::Key(key, entry));
            }
            KeyVerb::Get => {
                let found = found.ok_or(Why::Missing)?;
                rows.push(Row::Key(key, found.entry));
            }
            KeyVerb::GetOrEmpty => {
                let entry = found.map(|found| found.entry).unwrap_or_default();
                rows.push(Row::Key(key, entry));
            }
            KeyVerb::CheckIndex => {
                let (current, wanted) = (index.ok_or(Why::Missing)?, op.index);
                if current != wanted {
                    return Err(Why::NotAtIndex { current, wanted }.into());
                }
                rows.extend(entry.map(|entry| Row::Key(key, without_value(entry))));
            }
            KeyVerb::CheckSession => {
                let entry = entry.ok_or(Why::Missing)?;
                if entry.session != op.session {
                    let (current, wanted) = (entry.session.clone(), op.session);
                    return Err(Why::OtherHolder { current, wanted }.into());
                }
                rows.push(Row::Key(key, without_value(entry)));
            }
            KeyVerb::CheckNotExists if entry.is_some() => return Err(Why::Exists.into()),
            KeyVerb::DeleteCas if index.is_some_and(|index| index != op.index) => {
                return Err(Why::OtherIndex.into());
            }
            KeyVerb::Delete | KeyVerb::DeleteCas => {
                if let Some(found) = found {
                    self.delete_key(key, &found);
                }
            }
            KeyVerb::CheckNotExists | KeyVerb::GetTree | KeyVerb::DeleteTree => {}
        }
        Ok(())
    }

    /// A key as the entry has it so far.
    pub(super) fn entry(&self, key: &[u8]) -> Result<Option<Found>, EngineError> {
        let at = self.keys.in_epoch(ENTRY, self.meta.epoch, key);
        self.get(&at)?.map(decode).transpose()
    }

    fn delete_tree(&mut self, prefix: &[u8]) -> Result<(), EngineError> {
        let mut next = Some(prefix.to_vec());
        while let Some(from) = next {
            let mut doomed = Vec::new();
            for pair in self.tree(prefix, &from).take(KEYS_AT_ONCE) {
                let (key, mut found) = pair?;
                // Neither may keep the buffer with the value alive.
                found.entry.value = Bytes::new();
                doomed.push((Bytes::copy_from_slice(&key), found));
            }
            next = (doomed.get(KEYS_AT_ONCE - 1)).map(|(key, _)| [key, &[0][..]].concat());
            for (key, found) in doomed {
                self.delete_key(key, &found);
                self.relieve()?;
            }
        }
        Ok(())
    }

    /// The keys with a prefix, from `from` on.
    fn tree(
        &self,
        prefix: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Found), EngineError>> {
        let (_, to) = self.keys.tree(self.meta.epoch, prefix);
        let from = self.keys.in_epoch(ENTRY, self.meta.epoch, from);
        self.scan(&from, &to).map(|pair| {
            let (key, record) = pair?;
            self.spend(KEY_COST / 2 + key.len() + record.len())?;
            Ok((key.slice(PREFIX + EPOCH..), decode(record)?))
        })
    }

    /// Writes value and flags of a key, and the session that holds it then. Gives the entry without its value.
    fn set(&mut self, op: &KeyOperation, found: Option<Found>, session: String) -> Entry {
        let mut entry = Entry {
            create_index: self.index,
            modify_index: self.index,
            lock_index: 0,
            flags: op.flags,
            session,
            value: op.value.clone(),
        };
        if let Some(Found { entry: former, .. }) = &found {
            (entry.create_index, entry.lock_index) = (former.create_index, former.lock_index);
            let now = (entry.flags, &entry.session, &entry.value);
            if now == (former.flags, &former.session, &former.value) {
                // Clients that write whenever they wake would never rest.
                return without_value(former);
            }
        }
        let holder = found
            .as_ref()
            .map_or("", |found| found.entry.session.as_str());
        if !entry.session.is_empty() && holder != entry.session {
            entry.lock_index += 1;
        }
        let answer = without_value(&entry);
        self.put_entry(op.key.clone(), found.as_ref(), entry);
        answer
    }

    /// Writes a key, and which session holds it.
    pub(super) fn put_entry(&mut self, key: Bytes, found: Option<&Found>, entry: Entry) {
        let former = found.map_or("", |found| found.entry.session.as_str());
        if former != entry.session {
            self.hold(former, &key, false);
            self.hold(&entry.session, &key, true);
        }
        let at = self.keys.in_epoch(ENTRY, self.meta.epoch, &key);
        let record = entry.encode_to_vec();
        self.write(at, found.map(|found| found.bytes), Some(record.into()));
        self.tell(&Subject::Key(key));
    }

    pub(super) fn delete_key(&mut self, key: Bytes, found: &Found) {
        self.hold(&found.entry.session, &key, false);
        let at = self.keys.in_epoch(ENTRY, self.meta.epoch, &key);
        self.write(at, Some(found.bytes), None);
        self.meta.gone = self.index;
        self.tell(&Subject::Key(key));
    }

    /// Notes that a session holds a key, or holds it no longer.
    fn hold(&mut self, session: &str, key: &[u8], holds: bool) {
        if session.is_empty() {
            return;
        }
        let rest = [&holder(session), key].concat();
        let at = self.keys.in_epoch(HELD, self.meta.epoch, &rest);
        match holds {
            true => self.write(at, None, Some(Bytes::new())),
            false => self.write(at, Some(0), None),
        }
    }

    /// The next keys that a session holds after the key `after`, in order.
    pub(super) fn held(&self, session: &str, after: &[u8]) -> Result<Vec<Bytes>, EngineError> {
        let holder = holder(session);
        let from = self.keys.in_epoch(HELD, self.meta.epoch, &holder);
        let end = end_of_prefix(&from).expect("a key begins with the number of its table");
        let keys = self
            .scan(&[&from, after, &[0]].concat(), &end)
            .take(KEYS_AT_ONCE);
        keys.map(|pair| Ok(pair?.0.slice(from.len()..))).collect()
    }
}
