//! Decides whether the file `member/snap/db` has all writes of the WAL beside it.
//!
//! etcd commits to that file in batches, and records the index of the last applied entry with each. After a crash the WAL can hold
//! acknowledged writes above that index. The import cannot apply them, so it looks for them. It does not verify the WAL's checksums.
//!
//! etcd 3.4 records the index only with changes of keys, users and roles. So a compaction, a grant or a revocation above the index counts
//! as applied if the database shows its effect.

use std::io;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use raft_log::vfs::{OpenMode, Vfs, VfsFile};

use super::damaged;
use flotilla_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest};

/// Types of records.
pub(super) const ENTRY: i64 = 2;
pub(super) const SNAPSHOT: i64 = 5;
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// The field of `InternalRaftRequest` that every request of the v3 API has.
pub(super) const HEADER: u32 = 100;

/// Whether a field of `InternalRaftRequest` names a request that changes nothing which the import needs: a read, an alarm, a lease
/// checkpoint, a login, or a change of the cluster's version or of a member's attributes.
fn is_harmless(field: u32) -> bool {
    matches!(
        field,
        3 | 10 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900
    )
}

/// `walpb.Record`.
#[derive(Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

/// `raftpb.Entry`; a kind other than 0 is a change of membership.
#[derive(Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// `walpb.Snapshot`.
#[derive(Message)]
pub(super) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
}

/// The parts of `InternalRaftRequest` whose effect the import can look up.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "7")]
    compaction: Option<CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revocation: Option<LeaseRevokeRequest>,
}

/// The state of the database.
#[derive(Clone, Copy, Default)]
pub(super) struct Applied<'a> {
    pub(super) index: u64,
    pub(super) floor: i64,
    /// The ids of the leases, as unsigned numbers in order.
    pub(super) leases: &'a [u64],
}

impl Applied<'_> {
    /// Whether an entry's data is a request that would change nothing any more.
    fn includes(&self, data: &[u8]) -> bool {
        let has = |lease: i64| self.leases.binary_search(&lease.cast_unsigned()).is_ok();
        Request::decode(data).is_ok_and(|request| {
            request
                .compaction
                .is_some_and(|to| to.revision <= self.floor)
                || request.grant.is_some_and(|lease| has(lease.id))
                || request.revocation.is_some_and(|lease| !has(lease.id))
        })
    }
}

/// Whether an entry's data is a client's request that may write. Data that cannot be decoded counts as one.
fn may_write(mut data: &[u8]) -> bool {
    let mut has_header = false;
    while !data.is_empty() {
        let Ok((field, wire)) = decode_key(&mut data) else {
            return true;
        };
        if skip_field(wire, field, &mut data, DecodeContext::default()).is_err() {
            return true;
        }
        if is_harmless(field) {
            return false;
        }
        has_header |= field == HEADER;
    }
    has_header
}

/// The end of the log, compared with the database's index.
#[derive(Default)]
pub(super) struct Tail<'a> {
    pub(super) applied: Applied<'a>,
    /// The index of the last entry or snapshot so far.
    last: u64,
    /// The first index above `applied` that is a write, or that the WAL does not have.
    missing: Option<u64>,
}

impl Tail<'_> {
    /// Reads one file of the WAL.
    pub(super) fn read(&mut self, file: &dyn VfsFile) -> io::Result<()> {
        let (len, mut at) = (file.len()?, 0);
        while at < len {
            let torn = || damaged(at, "expected a complete record");
            let mut frame = [0; 8];
            if len - at < 8 {
                return Err(torn());
            }
            file.read_exact_at(&mut frame, at)?;
            let bytes = u64::from_le_bytes(frame) & (u64::MAX >> 8);
            if frame == [0; 8] {
                // etcd preallocates the rest.
                break;
            }
            if bytes > RECORD_BYTES_MAX.min(len - at - 8) {
                return Err(torn());
            }
            let mut record = vec![0; bytes as usize];
            file.read_exact_at(&mut record, at + 8)?;
            self.add(record.into()).map_err(|_| torn())?;
            at += 8 + bytes + u64::from(frame[7] & 7);
        }
        Ok(())
    }

    fn add(&mut self, record: Bytes) -> Result<(), prost::DecodeError> {
        let record = Record::decode(record)?;
        let known = self.last.max(self.applied.index);
        if record.kind == SNAPSHOT {
            let index = Snapshot::decode(record.data)?.index;
            if index > known {
                self.missing.get_or_insert(known + 1);
            }
            self.last = self.last.max(index);
        } else if record.kind == ENTRY {
            let Entry { kind, index, data } = Entry::decode(record.data)?;
            // A new leader's entry replaces those from its index on.
            self.missing.take_if(|missing| *missing >= index);
            if index.saturating_sub(1) > known {
                self.missing.get_or_insert(known + 1);
            } else if index > self.applied.index
                && kind == 0
                && may_write(&data)
                && !self.applied.includes(&data)
            {
                self.missing.get_or_insert(index);
            }
            self.last = index;
        }
        Ok(())
    }
}

/// Checks that the WAL in `dir` reaches the database's index, and has no write that the database lacks.
pub(super) fn check(vfs: &dyn Vfs, dir: &Path, state: Applied<'_>) -> io::Result<()> {
    let applied = state.index;
    let within = |path: &Path, error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    };
    let names = vfs.list(dir).map_err(|error| within(dir, error))?;
    // A file's name has its number and its first index.
    let first_index = |name: &String| {
        let (_, index) = name.strip_suffix(".wal")?.split_once('-')?;
        Some((u64::from_str_radix(index, 16).ok()?, dir.join(name)))
    };
    let files: Vec<_> = names.iter().filter_map(first_index).collect();
    let start = files.iter().rposition(|(first, _)| *first <= applied + 1);
    let Some(start) = start else {
        let text = format!("it has no file that continues the database's index {applied}");
        return Err(within(dir, io::Error::other(text)));
    };
    let mut tail = Tail {
        applied: state,
        last: files[start].0.saturating_sub(1),
        missing: None,
    };
    for (_, path) in &files[start..] {
        let file = vfs.open(path, OpenMode::Read);
        let read = file.and_then(|file| tail.read(&*file));
        read.map_err(|error| within(path, error))?;
    }
    let text = match tail.missing {
        Some(index) => {
            format!("entry {index} may be a write that the database, at index {applied}, lacks")
        }
        None if tail.last < applied => {
            format!(
                "it ends at index {}, before the database's {applied}",
                tail.last
            )
        }
        None => return Ok(()),
    };
    Err(within(dir, io::Error::other(text)))
}
