//! The record of a group's mark in the engine.

use bytes::{BufMut, Bytes};
use flotilla_machine::Membership;
use raft_log::{GroupId, Index, Term};

use super::codec::{FORMAT, Fields, damaged, put_membership};
use super::expiry::{Expiry, deleted_at};
use flotilla_engine::{EngineError, Mark};
use flotilla_proto::command::KeyspaceKind;

/// Where a keyspace of Consul's kind stands beside its revision, which is the index of its newest change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsulMeta {
    /// Rows of others are not the state.
    pub(crate) epoch: u32,
    /// The index of the last removal of a key.
    pub(crate) gone: u64,
    /// No answer has a lower index: the state was restored at it.
    pub(crate) floor: u64,
    /// The epoch to which an archive is being written; 0 for none.
    pub(crate) filling: u32,
}

impl ConsulMeta {
    const FIRST: Self = Self {
        epoch: 1,
        gone: 0,
        floor: 0,
        filling: 0,
    };
}

/// The history that a member has of an etcd keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Past {
    /// The newest revision has kept its history, or nothing is known.
    #[default]
    Kept,
    /// The newest revision has forgotten, but older versions may be left. A deletion without a tombstone would uncover them, so forgetting
    /// commands still write tombstones and revision records. The compaction removes those of the floor too.
    Dropping,
    /// There is no revision record, and no version other than the long values of live keys.
    Gone,
}

/// Where a keyspace stands; written with every batch, as the record of the group's mark.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Meta {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) revision: i64,
    /// Reads below it fail; -1 before the first compaction.
    pub(crate) compact: i64,
    /// What lies below it is gone from the engine as well.
    pub(crate) compact_finished: i64,
    pub(crate) creation: u64,
    pub(crate) generation: u32,
    pub(crate) membership: Option<(Index, Membership)>,
    /// What the keyspace takes, see `size.rs`; none in a snapshot, after a blind write, and in records from before it was counted.
    pub(crate) bytes: Option<u64>,
    /// Of Consul's kind alone.
    pub(crate) consul: Option<ConsulMeta>,
    /// Of etcd's kind alone, if its engine lets rows expire.
    pub(crate) expiry: Option<Expiry>,
    pub(crate) past: Past,
    /// No row of a map has its value apart, as formats up to 11 stored the long ones.
    pub(crate) has_inline_maps: bool,
}

/// The size of a keyspace that is not counted, where something follows it.
const NOT_COUNTED: u64 = u64::MAX;
/// The length tells an [`Expiry`] from a [`ConsulMeta`].
const EXPIRY_BYTES: usize = 16;
/// The flags in the last byte, which exists only if one of them is set. All other optional fields have even lengths.
const DROPPING: u8 = 1;
const GONE: u8 = 2;
const INLINE_MAPS: u8 = 4;

impl Meta {
    /// That of a keyspace before its first batch.
    pub(crate) fn new(kind: KeyspaceKind) -> Self {
        Self {
            index: Index::ZERO,
            term: Term::ZERO,
            revision: 1,
            compact: -1,
            compact_finished: -1,
            creation: 0,
            generation: 0,
            membership: None,
            bytes: Some(0),
            consul: (kind == KeyspaceKind::Consul).then_some(ConsulMeta::FIRST),
            expiry: None,
            past: Past::Kept,
            has_inline_maps: false,
        }
    }

    /// The same without the fields in which members may differ, apart from the progress of the compaction.
    pub(crate) fn shared(&self) -> Self {
        Self {
            generation: 0,
            bytes: None,
            expiry: None,
            past: Past::Kept,
            has_inline_maps: false,
            ..self.clone()
        }
    }

    pub(crate) fn kind(&self) -> KeyspaceKind {
        match self.consul {
            Some(_) => KeyspaceKind::Consul,
            None => KeyspaceKind::Etcd,
        }
    }

    /// The floor of expired versions.
    pub(crate) fn expired(&self) -> u64 {
        self.expiry.map_or(0, |expiry| expiry.floor)
    }

    /// A pair that is counted came into being.
    pub(crate) fn grow(&mut self, bytes: usize) {
        self.bytes = self.bytes.map(|all| all + bytes as u64);
    }

    /// Pairs that are counted went.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        self.bytes = self.bytes.map(|all| all.saturating_sub(bytes as u64));
    }

    /// Ends a revision that keeps no history.
    #[inline]
    pub(crate) fn forget(&mut self) {
        self.compact = self.revision;
        if self.past != Past::Gone {
            self.past = Past::Dropping;
            return;
        }
        self.compact_finished = self.revision;
        if let Some(expiry) = &mut self.expiry {
            expiry.floor = deleted_at(self.revision);
        }
    }

    /// What the engine is given of it.
    pub(crate) fn mark(&self, group: GroupId) -> Mark {
        Mark {
            group,
            index: self.index,
            record: self.encode(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        // Each batch has a mark, and a slice is much faster to write to than a buffer that grows.
        let mut head = [FORMAT; 53];
        let mut rest = &mut head[1..];
        rest.put_u64_le(self.index.0);
        rest.put_u64_le(self.term.0);
        for number in [self.revision, self.compact, self.compact_finished] {
            rest.put_i64_le(number);
        }
        rest.put_u64_le(self.creation);
        rest.put_u32_le(self.generation);
        let past = match self.past {
            Past::Kept => 0,
            Past::Dropping => DROPPING,
            Past::Gone => GONE,
        };
        let flags = past | if self.has_inline_maps { INLINE_MAPS } else { 0 };
        let has_more = self.consul.is_some() || self.expiry.is_some() || flags != 0;
        // `Bytes` needs a second allocation unless the buffer is full, as it is for a lone database.
        let usual = head.len() + 1 + 8 + EXPIRY_BYTES + 1;
        let mut out = Vec::with_capacity(if self.membership.is_some() {
            128
        } else {
            usual
        });
        out.put_slice(&head);
        put_membership(&mut out, self.membership.as_ref());
        if let Some(bytes) = self.bytes.or(has_more.then_some(NOT_COUNTED)) {
            out.put_u64_le(bytes);
        }
        if let Some(expiry) = self.expiry {
            out.put_i64_le(expiry.since);
            out.put_u64_le(expiry.floor);
        }
        if let Some(consul) = self.consul {
            out.put_u32_le(consul.epoch);
            out.put_u64_le(consul.gone);
            out.put_u64_le(consul.floor);
            out.put_u32_le(consul.filling);
        }
        if flags != 0 {
            out.put_u8(flags);
        }
        out.into()
    }

    pub(crate) fn decode(record: Bytes) -> Result<Self, EngineError> {
        let mut fields = Fields::of(record)?;
        let mut meta = Self {
            index: Index(fields.u64()?),
            term: Term(fields.u64()?),
            revision: fields.i64()?,
            compact: fields.i64()?,
            compact_finished: fields.i64()?,
            creation: fields.u64()?,
            generation: fields.u32()?,
            membership: None,
            bytes: None,
            consul: None,
            expiry: None,
            past: Past::Kept,
            has_inline_maps: false,
        };
        meta.membership = fields.membership()?;
        if fields.data.len() % 2 == 1 {
            let flags = fields.data[fields.data.len() - 1];
            fields.data.truncate(fields.data.len() - 1);
            meta.has_inline_maps = flags & INLINE_MAPS != 0;
            meta.past = match flags & !INLINE_MAPS {
                0 => Past::Kept,
                DROPPING => Past::Dropping,
                GONE => Past::Gone,
                _ => return Err(damaged("a meta record has unknown flags")),
            };
        }
        if !fields.data.is_empty() {
            meta.bytes = Some(fields.u64()?).filter(|bytes| *bytes != NOT_COUNTED);
        }
        if fields.data.len() == EXPIRY_BYTES {
            let (since, floor) = (fields.i64()?, fields.u64()?);
            meta.expiry = Some(Expiry { since, floor });
        } else if !fields.data.is_empty() {
            meta.consul = Some(ConsulMeta {
                epoch: fields.u32()?,
                gone: fields.u64()?,
                floor: fields.u64()?,
                filling: fields.u32()?,
            });
        }
        Ok(meta)
    }
}
