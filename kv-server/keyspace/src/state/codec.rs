//! The durable layout of a keyspace in the engine.
//!
//! A key is (table u8, group u64 BE, generation u32 BE, rest). Records start with a version byte; their numbers are
//! little-endian. The tables:
//!
//! | table | rest of the key | record |
//! |---|---|---|
//! | 1 version | escaped user key, inverted mod revision BE | create, version, lease, sub, and the value, or a tombstone |
//! | 2 revision | the last revision of one engine batch BE; see `revisions.rs` for large ones | the batch's revisions, each with its changes: flags, key, and what it supersedes |
//! | 3 latest | user key, live keys only; in snapshots and backups, see `canonical.rs` | mod, create, version, lease, length of the version's record |
//! | 4 lease keys | lease BE, user key | empty |
//! | 5 leases | lease BE | granted TTL, checkpoint, index of the grant |
//! | 7 duplicates | member BE | boot id, mark, bits of the sequences applied from the mark on |
//! | 8 members | member BE | what is known of the member, as an encoded `flotilla.PublishMember` |
//! | 9 alarms | alarm u32 BE, member BE | 1 when a member raised it by itself, else 0 |
//! | 10 removed | member BE | the request that removed it; its id is never given out again |
//! | 11 auth | nothing | whether authentication is enabled, and the revision of users and roles |
//! | 12 users | name | the user, as an encoded `authpb.User` |
//! | 13 roles | name | the role, as an encoded `authpb.Role` |
//! | 14 keyspaces | name | the keyspace, as an encoded `flotilla.Keyspace`; of the default one alone |
//! | 16 versions of a range | escaped user key, inverted timestamp BE; in snapshots, see `ranged/versions.rs` | a value, or a tombstone |
//! | 17 requests | escaped anchor, id | timestamp, hash, and whether it failed |
//! | 18 written | escaped user key, timestamp BE | empty |
//! | 19 undecided | escaped first key, timestamp BE | what an attempt wrote here, as an encoded `flotilla.range.Undecided` |
//! | 20 attempts | escaped anchor, timestamp BE | what becomes of an attempt, as an encoded `flotilla.range.Record` |
//! | 21 live keys of a range | user key | the newest version |
//! | 22 past of a range | as in table 16 | the versions that table 21 does not hold |
//! | 24 keys | epoch u32 BE, key | a key of Consul's kind, as an encoded `flotilla.consul.Entry` |
//! | 25 held keys | epoch u32 BE, session, key | empty |
//! | 26 catalog | epoch u32 BE, kind u8, name | a row of Consul's kind, see `consul/item.rs` |
//! | 27 live | user key, live keys only | the newest version, see `live.rs` |
//! | 28 lock | nothing | the replicated write lock, see `draft.rs` |
//! | 29 draft | index of the lock BE, user key | writes that an exclusive transaction has spilled |
//! | 30 deadline | nothing | where the keys with a deadline begin in table 4, see `tables/deadlines.rs` |
//! | 31 spent | lease BE | the milliseconds that have passed of the lease's checkpoint |
//!
//! Where the keyspace stands, a [`Meta`], is the record of the group's mark in the engine. Table 6 had it before.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_machine::Membership;
use raft_log::{GroupId, Index, NodeId};

pub(crate) use super::meta::{ConsulMeta, Meta, Past};
use super::types::{EventKind, LeaseInfo, RevisionEvents};
use crate::consul::end_of_prefix;
use flotilla_engine::EngineError;

pub(crate) const VERSION: u8 = 1;
pub(crate) const REVISION: u8 = 2;
pub(crate) const LATEST: u8 = 3;
pub(crate) const LEASE_KEY: u8 = 4;
pub(crate) const LEASE: u8 = 5;
pub(crate) const DUPLICATE: u8 = 7;
pub(crate) const MEMBER: u8 = 8;
pub(crate) const ALARM: u8 = 9;
pub(crate) const REMOVED: u8 = 10;
pub(crate) const AUTH: u8 = 11;
pub(crate) const USER: u8 = 12;
pub(crate) const ROLE: u8 = 13;
pub(crate) const KEYSPACE: u8 = 14;
pub(crate) const ENTRY: u8 = 24;
pub(crate) const HELD: u8 = 25;
pub(crate) const CATALOG: u8 = 26;
/// Only in the engine: it is not one of the canonical [`TABLES`].
pub(crate) const LIVE: u8 = 27;
pub(crate) const LOCK: u8 = 28;
pub(crate) const DRAFT: u8 = 29;
pub(crate) const DEADLINE: u8 = 30;
pub(crate) const SPENT: u8 = 31;

/// Versions of keys of a range, the requests that it knows, what was written in the past that can be read, which of it has no decision, and
/// attempts that write in other ranges as well.
pub(crate) const RANGE_VERSION: u8 = 16;
pub(crate) const RANGE_REQUEST: u8 = 17;
pub(crate) const RANGE_WRITTEN: u8 = 18;
pub(crate) const RANGE_UNDECIDED: u8 = 19;
pub(crate) const RANGE_ATTEMPT: u8 = 20;
/// Only in the engine, in place of [`RANGE_VERSION`].
#[cfg(feature = "full")]
pub(crate) const RANGE_LIVE: u8 = 21;
#[cfg(feature = "full")]
pub(crate) const RANGE_PAST: u8 = 22;
/// The pieces of uploads.
pub(crate) const RANGE_PIECE: u8 = 15;
/// The headers of those pieces, and the intervals that dense writes have in place of rows in [`RANGE_WRITTEN`].
pub(crate) const RANGE_EXTENT: u8 = 23;

/// What the rows of a table are about. It decides which of them a member counts, how members compare them, and whether a new
/// cluster takes them out of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableKind {
    /// Versions of keys and the revisions that made them. Compaction removes them on each member at its own pace, so members
    /// compare only what can still be read.
    History,
    /// What clients hold now.
    Data,
    /// Users and roles.
    Access,
    /// The members of this cluster, and what they do for each other.
    Cluster,
    /// Work in progress. A restore drops it.
    Transient,
}

/// All tables, in the order in which a snapshot has them. `docs/internals/format.md` lists the numbers, of which none is given out twice.
pub(crate) const TABLES: [(u8, TableKind); 20] = [
    (VERSION, TableKind::History),
    (REVISION, TableKind::History),
    (LATEST, TableKind::Data),
    (LEASE_KEY, TableKind::Data),
    (LEASE, TableKind::Data),
    (DUPLICATE, TableKind::Cluster),
    (MEMBER, TableKind::Cluster),
    (ALARM, TableKind::Cluster),
    (REMOVED, TableKind::Cluster),
    (AUTH, TableKind::Access),
    (USER, TableKind::Access),
    (ROLE, TableKind::Access),
    (KEYSPACE, TableKind::Cluster),
    (ENTRY, TableKind::Data),
    (HELD, TableKind::Data),
    (CATALOG, TableKind::Data),
    (LOCK, TableKind::Transient),
    (DRAFT, TableKind::Transient),
    (DEADLINE, TableKind::Data),
    (SPENT, TableKind::Transient),
];

/// The tables of a range's snapshot.
pub(crate) const RANGE_TABLES: [(u8, TableKind); 7] = [
    (RANGE_VERSION, TableKind::History),
    (RANGE_REQUEST, TableKind::Cluster),
    (RANGE_WRITTEN, TableKind::History),
    (RANGE_UNDECIDED, TableKind::Cluster),
    (RANGE_ATTEMPT, TableKind::Cluster),
    (RANGE_EXTENT, TableKind::History),
    (RANGE_PIECE, TableKind::Data),
];

impl TableKind {
    /// The kind of a table; none for a number that no table has.
    pub(crate) fn of(table: u8) -> Option<Self> {
        let known = TABLES
            .iter()
            .chain(&RANGE_TABLES)
            .find(|(number, _)| *number == table);
        known.map(|(_, kind)| *kind)
    }

    /// Whether a new cluster takes the rows out of a backup.
    pub(crate) fn is_restored(self) -> bool {
        match self {
            Self::History | Self::Data | Self::Access => true,
            Self::Cluster | Self::Transient => false,
        }
    }

    /// Whether the rows count towards the quota.
    pub(crate) fn is_counted(self) -> bool {
        matches!(self, Self::History | Self::Data)
    }
}

/// 1 knew less of a change and of a key: what it supersedes, and the length of the record.
pub(crate) const FORMAT: u8 = 2;
const OTHER_FORMAT: &str =
    "a record's format version is not 2: a different version of the program wrote it";
/// Table, group and generation.
pub(crate) const PREFIX: usize = 13;
/// What a version's key has beside prefix and user key: the end of that, and the revision. Zeros in the key take more.
const VERSION_KEY_BYTES: usize = 10;

pub(crate) fn damaged(what: &'static str) -> EngineError {
    EngineError {
        context: "decode a record of the key-value store".to_owned(),
        source: what.into(),
    }
}

/// Builds engine keys of one keyspace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub(crate) group: GroupId,
    pub(crate) generation: u32,
}

impl Keys {
    fn start(self, table: u8, generation: u32, rest: usize) -> BytesMut {
        let mut key = BytesMut::with_capacity(PREFIX + rest);
        self.put_prefix(&mut key, table, generation);
        key
    }

    pub(crate) fn put_prefix(self, out: &mut BytesMut, table: u8, generation: u32) {
        out.extend_from_slice(&self.prefix(table, generation));
    }

    #[inline]
    fn prefix(self, table: u8, generation: u32) -> [u8; PREFIX] {
        let mut prefix = [table; PREFIX];
        prefix[1..9].copy_from_slice(&self.group.0.to_be_bytes());
        prefix[9..].copy_from_slice(&generation.to_be_bytes());
        prefix
    }

    /// The first key of a table.
    pub(crate) fn first(self, table: u8) -> Bytes {
        self.start(table, self.generation, 0).freeze()
    }

    /// The bound behind the last key of a table.
    pub(crate) fn end(self, table: u8) -> Bytes {
        self.start(table, self.generation + 1, 0).freeze()
    }

    /// The key of a table with what comes after group and generation.
    pub(crate) fn with_rest(self, table: u8, rest: &[u8]) -> Bytes {
        let mut key = self.start(table, self.generation, rest.len());
        key.put_slice(rest);
        key.freeze()
    }

    /// The first key of an epoch in a table of Consul's kind.
    pub(crate) fn epoch(self, table: u8, epoch: u32) -> Bytes {
        self.in_epoch(table, epoch, b"")
    }

    /// The key of such a table with what comes after the epoch.
    pub(crate) fn in_epoch(self, table: u8, epoch: u32, rest: &[u8]) -> Bytes {
        let mut key = self.start(table, self.generation, 4 + rest.len());
        key.put_u32(epoch);
        key.put_slice(rest);
        key.freeze()
    }

    /// The bounds of the keys of Consul's kind that begin so.
    pub(crate) fn tree(self, epoch: u32, prefix: &[u8]) -> (Bytes, Bytes) {
        let from = self.in_epoch(ENTRY, epoch, prefix);
        let end = end_of_prefix(&from).expect("it begins with the number of the table");
        (from, end)
    }

    /// The newest version of `key` at or below `revision` sorts first from here on.
    pub(crate) fn version(self, key: &[u8], revision: i64) -> Bytes {
        let mut out = BytesMut::with_capacity(PREFIX + key.len() + VERSION_KEY_BYTES);
        self.put_version(&mut out, key, revision);
        out.freeze()
    }

    pub(crate) fn put_version(self, out: &mut BytesMut, key: &[u8], revision: i64) {
        self.put_prefix(out, VERSION, self.generation);
        escape(key, out);
        out.put_u64(!(revision.max(0).unsigned_abs()));
    }

    /// As [`Keys::version`], in a piece of `room`.
    pub(crate) fn version_in(self, room: &mut BytesMut, key: &[u8], revision: i64) -> Bytes {
        room.reserve(PREFIX + key.len() + VERSION_KEY_BYTES);
        self.put_version(room, key, revision);
        room.split().freeze()
    }

    /// The bound behind the oldest version of `key`.
    pub(crate) fn version_end(self, key: &[u8]) -> Bytes {
        let mut out = self.start(VERSION, self.generation, key.len() + 13);
        escape(key, &mut out);
        out.put_u64(u64::MAX);
        out.put_u8(0);
        out.freeze()
    }

    pub(crate) fn revision(self, last: i64) -> Bytes {
        let mut out = self.start(REVISION, self.generation, 8);
        out.put_u64(last.max(0).unsigned_abs());
        out.freeze()
    }

    pub(crate) fn live(self, key: &[u8]) -> Bytes {
        self.with_rest(LIVE, key)
    }

    /// Calls `read` with [`Keys::live`].
    #[inline]
    pub(crate) fn with_live<T>(self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> T {
        self.with_key(LIVE, key, read)
    }

    /// The prefix of the user's key in the key of a live row.
    #[inline]
    pub(crate) fn live_prefix(self) -> [u8; PREFIX] {
        self.prefix(LIVE, self.generation)
    }

    /// Calls `read` with [`Keys::with_rest`]. It allocates only for a long key.
    #[inline]
    pub(crate) fn with_key<T>(self, table: u8, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> T {
        let mut buffer = [0; 128];
        let Some(row) = buffer.get_mut(..PREFIX + key.len()) else {
            return read(&self.with_rest(table, key));
        };
        row[..PREFIX].copy_from_slice(&self.prefix(table, self.generation));
        row[PREFIX..].copy_from_slice(key);
        read(row)
    }

    /// Appends [`Keys::with_rest`].
    #[inline]
    pub(crate) fn put_key(self, out: &mut BytesMut, table: u8, key: &[u8]) {
        self.put_prefix(out, table, self.generation);
        out.extend_from_slice(key);
    }

    /// The key of the canonical table 3, in a piece of `room`.
    pub(crate) fn latest_in(self, room: &mut BytesMut, key: &[u8]) -> Bytes {
        room.reserve(PREFIX + key.len());
        self.put_key(room, LATEST, key);
        room.split().freeze()
    }

    pub(crate) fn lease_key(self, lease: i64, key: &[u8]) -> Bytes {
        let mut out = self.start(LEASE_KEY, self.generation, key.len() + 8);
        out.put_i64(lease);
        out.put_slice(key);
        out.freeze()
    }

    /// The bound behind the last key of a lease: ids are positive, and so is what follows the largest but one.
    pub(crate) fn lease_keys_end(self, lease: i64) -> Bytes {
        match lease.cast_unsigned().checked_add(1) {
            Some(next) => self.lease_key(next.cast_signed(), b""),
            None => self.end(LEASE_KEY),
        }
    }

    pub(crate) fn lease(self, lease: i64) -> Bytes {
        let mut out = self.start(LEASE, self.generation, 8);
        out.put_i64(lease);
        out.freeze()
    }

    pub(crate) fn duplicate(self, member: NodeId) -> Bytes {
        let mut out = self.start(DUPLICATE, self.generation, 8);
        out.put_u64(member.0);
        out.freeze()
    }

    pub(crate) fn member(self, member: NodeId) -> Bytes {
        self.with_rest(MEMBER, &member.0.to_be_bytes())
    }

    pub(crate) fn alarm(self, (alarm, member): (i32, NodeId)) -> Bytes {
        let mut out = self.start(ALARM, self.generation, 12);
        out.put_i32(alarm);
        out.put_u64(member.0);
        out.freeze()
    }

    pub(crate) fn removed(self, member: NodeId) -> Bytes {
        self.with_rest(REMOVED, &member.0.to_be_bytes())
    }
}

/// Keeps the order and makes the end visible: a zero byte becomes 0x00 0xff, the end is 0x00 0x00.
pub(crate) fn escape(key: &[u8], out: &mut BytesMut) {
    if !key.contains(&0) {
        out.extend_from_slice(key);
        return out.extend_from_slice(&[0, 0]);
    }
    // Integer keys have many zeros, so a copy for each part between them would cost more than this loop.
    for part in key.chunks(32) {
        let (mut escaped, mut len) = ([0xff; 64], 0);
        for byte in part {
            escaped[len] = *byte;
            len += 1 + usize::from(*byte == 0);
        }
        out.put_slice(&escaped[..len]);
    }
    out.put_slice(&[0, 0]);
}

/// The length of [`Keys::version`].
pub(crate) fn version_key_bytes(key: &[u8]) -> usize {
    PREFIX + key.len() + key.iter().filter(|byte| **byte == 0).count() + VERSION_KEY_BYTES
}

/// Whether two engine keys differ only in the number at their end.
pub(crate) fn are_of_one_key(one: &[u8], other: &[u8]) -> bool {
    let key = ..one.len().saturating_sub(8);
    one.len() == other.len() && one[key] == other[key]
}

/// Splits a key of the alarm table into alarm and member.
pub(crate) fn split_alarm(key: &[u8]) -> Result<(i32, NodeId), EngineError> {
    let (alarm, member) = key[PREFIX..]
        .split_first_chunk::<4>()
        .and_then(|(alarm, member)| Some((*alarm, member.try_into().ok()?)))
        .ok_or_else(|| damaged("an alarm key has the wrong length"))?;
    let member = NodeId(u64::from_be_bytes(member));
    Ok((i32::from_be_bytes(alarm), member))
}

/// Splits a key of the version table into user key and mod revision. Without zero bytes in it nothing is copied.
pub(crate) fn split_version(key: &Bytes) -> Result<(Bytes, i64), EngineError> {
    let (key, number) = split_numbered(key)?;
    let revision =
        i64::try_from(!number).map_err(|_| damaged("a version's revision is out of range"))?;
    Ok((key, revision))
}

/// Splits an engine key into the user key that is escaped in it, and the number behind that.
pub(crate) fn split_numbered(key: &Bytes) -> Result<(Bytes, u64), EngineError> {
    let (plain, number) = read_numbered(key)?;
    let plain = match plain {
        Cow::Borrowed(plain) => key.slice(PREFIX..PREFIX + plain.len()),
        Cow::Owned(plain) => plain.into(),
    };
    Ok((plain, number))
}

/// The same, borrowed unless the user key has zero bytes.
#[inline]
pub(crate) fn read_numbered(key: &[u8]) -> Result<(Cow<'_, [u8]>, u64), EngineError> {
    let end = key.len().checked_sub(10).filter(|end| *end >= PREFIX);
    let end = end.ok_or_else(|| damaged("a version's key is too short"))?;
    let mut number = [0; 8];
    number.copy_from_slice(&key[end + 2..]);
    let number = u64::from_be_bytes(number);
    Ok((unescape(&key[PREFIX..end])?, number))
}

/// Reverses [`escape`], given its output without the two bytes of the end.
#[inline]
pub(crate) fn unescape(escaped: &[u8]) -> Result<Cow<'_, [u8]>, EngineError> {
    if !escaped.contains(&0) {
        return Ok(Cow::Borrowed(escaped));
    }
    let mut plain = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(byte) = bytes.next() {
        plain.push(*byte);
        if *byte == 0 && bytes.next() != Some(&0xff) {
            return Err(damaged("a version's key is not escaped"));
        }
    }
    Ok(Cow::Owned(plain))
}

/// Begins a record with room for so many bytes.
pub(crate) fn record(bytes: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(1 + bytes);
    out.put_u8(FORMAT);
    out
}

/// Reads little-endian numbers off a record.
pub(crate) struct Fields {
    pub(super) data: Bytes,
}

impl Fields {
    pub(crate) fn of(mut data: Bytes) -> Result<Self, EngineError> {
        if data.first() != Some(&FORMAT) {
            return Err(damaged(OTHER_FORMAT));
        }
        data.advance(1);
        Ok(Self { data })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], EngineError> {
        let found = self.data.first_chunk::<N>().copied();
        let found = found.ok_or_else(|| damaged("a record is too short"))?;
        self.data.advance(N);
        Ok(found)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, EngineError> {
        Ok(self.take::<1>()?[0])
    }

    pub(crate) fn u32(&mut self) -> Result<u32, EngineError> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, EngineError> {
        Ok(u64::from_le_bytes(self.take()?))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    pub(super) fn i64(&mut self) -> Result<i64, EngineError> {
        Ok(i64::from_le_bytes(self.take()?))
    }

    /// What was not read yet.
    pub(crate) fn rest(self) -> Bytes {
        self.data
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, EngineError> {
        let length = self.u32()? as usize;
        if length > self.data.len() {
            return Err(damaged("a record is too short"));
        }
        Ok(self.data.split_to(length))
    }
}

impl Fields {
    /// What [`put_membership`] wrote.
    pub(crate) fn membership(&mut self) -> Result<Option<(Index, Membership)>, EngineError> {
        if self.u8()? == 0 {
            return Ok(None);
        }
        let index = Index(self.u64()?);
        let mut list = || -> Result<Vec<NodeId>, EngineError> {
            (0..self.u32()?).map(|_| self.u64().map(NodeId)).collect()
        };
        let (voters, voters_outgoing, learners) = (list()?, list()?, list()?);
        let membership = Membership {
            voters,
            voters_outgoing,
            learners,
        };
        Ok(Some((index, membership)))
    }
}

/// The newest membership, with the index of its entry.
#[inline]
pub(crate) fn put_membership(out: &mut impl BufMut, membership: Option<&(Index, Membership)>) {
    out.put_u8(u8::from(membership.is_some()));
    let Some((index, membership)) = membership else {
        return;
    };
    out.put_u64_le(index.0);
    let Membership {
        voters,
        voters_outgoing,
        learners,
    } = membership;
    for list in [voters, voters_outgoing, learners] {
        out.put_u32_le(u32::try_from(list.len()).expect("members are a handful"));
        list.iter().for_each(|id| out.put_u64_le(id.0));
    }
}

/// The metadata of the newest version of a live key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Latest {
    pub(crate) modified: i64,
    pub(crate) created: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    /// Bytes of the version's record.
    pub(crate) bytes: u32,
}

impl Latest {
    /// Bytes of a record.
    pub(crate) const BYTES: usize = 37;

    /// The version of it, for the change that makes it old.
    pub(crate) fn superseded(self) -> Superseded {
        Superseded {
            revision: self.modified,
            bytes: self.bytes,
        }
    }

    /// In a piece of `room`.
    pub(crate) fn encode(self, room: &mut BytesMut) -> Bytes {
        room.reserve(Self::BYTES);
        room.put_u8(FORMAT);
        for number in [self.modified, self.created, self.version, self.lease] {
            room.put_i64_le(number);
        }
        room.put_u32_le(self.bytes);
        room.split().freeze()
    }

    pub(crate) fn decode(record: Bytes) -> Result<Self, EngineError> {
        let mut fields = Fields::of(record)?;
        Ok(Self {
            modified: fields.i64()?,
            created: fields.i64()?,
            version: fields.i64()?,
            lease: fields.i64()?,
            bytes: fields.u32()?,
        })
    }
}

const TOMBSTONE: u8 = 1;

/// A version record; the mod revision is in its key.
pub(crate) struct Version {
    pub(crate) tombstone: bool,
    pub(crate) created: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    /// Its place among the changes of its revision.
    pub(crate) sub: u32,
    pub(crate) value: Bytes,
}

/// Bytes of a version's record without its value, and of a tombstone.
pub(crate) const VERSION_BYTES: usize = 30;

/// Bytes of the record of a version with this value, which is shorter than a request.
pub(crate) fn version_bytes(value: &[u8]) -> u32 {
    u32::try_from(VERSION_BYTES + value.len()).expect("a request is shorter than 4 GiB")
}

/// In a piece of `room`.
pub(crate) fn encode_version(room: &mut BytesMut, latest: Latest, sub: u32, value: &[u8]) -> Bytes {
    put_version_record(room, latest, sub, value);
    room.split().freeze()
}

/// Appends that record.
pub(crate) fn put_version_record(room: &mut BytesMut, latest: Latest, sub: u32, value: &[u8]) {
    room.reserve(VERSION_BYTES + value.len());
    room.put_slice(&[FORMAT, 0]);
    for number in [latest.created, latest.version, latest.lease] {
        room.put_i64_le(number);
    }
    room.put_u32_le(sub);
    room.put_slice(value);
}

/// In a piece of `room`.
pub(crate) fn encode_tombstone(room: &mut BytesMut, sub: u32) -> Bytes {
    put_tombstone(room, sub);
    room.split().freeze()
}

/// Appends that record.
pub(crate) fn put_tombstone(room: &mut BytesMut, sub: u32) {
    room.reserve(VERSION_BYTES);
    room.put_slice(&[FORMAT, TOMBSTONE]);
    room.put_bytes(0, 24);
    room.put_u32_le(sub);
}

/// The value in the canonical record of a put.
#[inline]
pub(crate) fn version_value(record: &[u8]) -> Option<&[u8]> {
    record
        .get(VERSION_BYTES..)
        .filter(|_| record.starts_with(&[FORMAT, 0]))
}

/// Tells a tombstone without decoding the rest.
pub(crate) fn is_tombstone(record: &[u8]) -> Result<bool, EngineError> {
    match record {
        [FORMAT, kind, ..] => Ok(*kind == TOMBSTONE),
        _ => Err(damaged(OTHER_FORMAT)),
    }
}

impl Version {
    pub(crate) fn decode(record: Bytes) -> Result<Self, EngineError> {
        let mut fields = Fields::of(record)?;
        let tombstone = fields.u8()? == TOMBSTONE;
        let (created, version, lease) = (fields.i64()?, fields.i64()?, fields.i64()?);
        Ok(Self {
            tombstone,
            created,
            version,
            lease,
            sub: fields.u32()?,
            value: fields.data,
        })
    }
}

/// The version of a key that a change made old.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superseded {
    pub(crate) revision: i64,
    /// Of its record.
    pub(crate) bytes: u32,
}

/// One change as the revision table names it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RevisionChange {
    pub(crate) kind: EventKind,
    pub(crate) key: Bytes,
    /// None for a key that was not there.
    pub(crate) superseded: Option<Superseded>,
}

/// The flags of a change.
pub(super) const DELETES: u8 = 1;
pub(super) const SUPERSEDES: u8 = 2;
/// A longer revision record is never decoded as a whole.
pub(crate) const LARGE_RECORD_BYTES: usize = 1 << 20;

/// Appends the record of a batch's revisions; with the version that each of their events made old, in the same order.
pub(crate) fn put_revisions(
    out: &mut BytesMut,
    revisions: &[Arc<RevisionEvents>],
    superseded: &[Option<Superseded>],
) {
    out.put_u8(FORMAT);
    let mut superseded = superseded.iter();
    for one in revisions {
        out.put_i64_le(one.revision);
        out.put_u32_le(u32::try_from(one.events.len()).expect("the events fit into memory"));
        for event in &one.events {
            let superseded = superseded.next().copied().flatten();
            put_change(out, event.kind, &event.kv.key, superseded);
        }
    }
}

/// Encodes one change of a revision.
#[inline]
pub(crate) fn put_change(
    out: &mut BytesMut,
    kind: EventKind,
    key: &[u8],
    superseded: Option<Superseded>,
) {
    let mut flags = 0;
    if kind == EventKind::Delete {
        flags |= DELETES;
    }
    if superseded.is_some() {
        flags |= SUPERSEDES;
    }
    out.put_u8(flags);
    out.put_u32_le(u32::try_from(key.len()).expect("a key is shorter than a request"));
    out.put_slice(key);
    if let Some(Superseded { revision, bytes }) = superseded {
        out.put_i64_le(revision);
        out.put_u32_le(bytes);
    }
}

/// Bytes of a lease's record.
pub(crate) const LEASE_BYTES: usize = 25;

pub(crate) fn encode_lease(lease: &LeaseInfo) -> Bytes {
    let mut out = BytesMut::with_capacity(LEASE_BYTES);
    out.put_u8(FORMAT);
    out.put_i64_le(lease.ttl);
    out.put_i64_le(lease.remaining_ttl.unwrap_or(0));
    out.put_u64_le(lease.granted.0);
    out.freeze()
}

pub(crate) fn decode_lease(key: &[u8], record: Bytes) -> Result<LeaseInfo, EngineError> {
    let id = key
        .last_chunk::<8>()
        .ok_or_else(|| damaged("a lease's key is too short"))?;
    let mut fields = Fields::of(record)?;
    let ttl = fields.i64()?;
    let remaining = fields.i64()?;
    Ok(LeaseInfo {
        id: i64::from_be_bytes(*id),
        ttl,
        remaining_ttl: (remaining != 0).then_some(remaining),
        granted: Index(fields.u64()?),
    })
}
