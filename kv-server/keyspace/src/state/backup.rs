//! A backup: all applied state of one consistent moment as one file, which a client gets as a stream.
//!
//! A header of 64 bytes, the content of a keyspace's snapshot (`snapshot.rs`), zeros up to a multiple of 512 bytes, and
//! the SHA-256 of all before it. So its length leaves 32 when it is divided by 512, which is how etcd's tools know that a
//! checksum is there. `docs/internals/format.md` has the table.
//!
//! The length has to be known before the first byte is sent. So the state is walked twice, and nothing is held in memory
//! or on disk meanwhile but the view of it.

use std::io::{self, Read, Write};

use flotilla_machine::Membership;
use raft_log::{Index, Term};

use super::codec::{LATEST, LEASE, Meta, TableKind, VERSION};
use super::snapshot::{Content, KvCut, Pairs};
use super::store::Retention;
use crate::sha256::Sha256;
use flotilla_engine::EngineError;
use flotilla_machine::Cut;

const MAGIC: &[u8; 8] = b"FLOTBAK\x01";
/// The version of a header with a retention. A backup that keeps all history has version 1, which every release reads.
const VERSION_WITH_RETENTION: u8 = 2;
/// The place of the retention in the header: its kind, and its limit.
const RETENTION: std::ops::Range<usize> = 39..48;
/// The number at offset 16 of etcd's files.
pub(crate) const BOLT_MAGIC: u32 = 0xed0c_daed;
/// Bytes of the header.
const HEADER_LEN: u64 = 64;
/// The header's checksum lies behind what it is of.
const HEADER_CRC_AT: usize = 32;
/// The file without its checksum is a multiple of this.
const BLOCK: u64 = 512;
/// Bytes of the checksum at the end.
const HASH_LEN: u64 = 32;

/// The state of a keyspace as of one moment, to be written as a backup. Holding it keeps superseded values from being
/// reclaimed.
pub struct Backup {
    pub(crate) cut: KvCut,
    pub(crate) revision: i64,
    pub(crate) retention: Retention,
    pub(crate) guardian: Option<KvCut>,
}

/// Whose state a backup is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSource {
    /// The cluster.
    pub cluster: u64,
    /// The member that made it.
    pub member: u64,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup")
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

/// Counts, and forgets.
struct Count(u64);

impl Write for Count {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Hashes what it passes on.
struct Hashed<W> {
    out: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.out.write(bytes)?;
        self.hash.update(&bytes[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Backup {
    /// The revision of the moment.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// For a keyspace that only the root of the default keyspace may use. Its file gets that user and enabled authentication, so that
    /// the restored copy is closed too.
    #[must_use]
    pub fn guarded_by(self, default: Self) -> Self {
        let guardian = Some(default.cut);
        Self { guardian, ..self }
    }

    /// The index and the term of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> (Index, Term) {
        (self.cut.meta.index, self.cut.meta.term)
    }

    /// Writes only the content, which needs no length. It includes the draft, because later log entries may commit it.
    pub fn write_content(&self, out: &mut dyn Write) -> io::Result<()> {
        self.cut.write(out)
    }

    /// Bytes of the content; takes as long as writing it.
    ///
    /// # Errors
    /// Of reading the state.
    pub fn content_len(&self) -> io::Result<u64> {
        let mut count = Count(0);
        self.cut.write_without(
            Some(TableKind::Transient),
            self.guardian.as_ref(),
            &mut count,
        )?;
        Ok(count.0)
    }

    /// Writes the whole file. `content_len` is what [`Self::content_len`] said.
    ///
    /// # Errors
    /// Of the writer, and of reading the state.
    pub fn write(
        &self,
        source: BackupSource,
        content_len: u64,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let mut out = Hashed {
            out,
            hash: Sha256::new(),
        };
        out.write_all(&header(source, content_len, self.retention))?;
        self.cut
            .write_without(Some(TableKind::Transient), self.guardian.as_ref(), &mut out)?;
        let padding = padded(content_len) - HEADER_LEN - content_len;
        let zeros = [0; BLOCK as usize];
        out.write_all(&zeros[..usize::try_from(padding).expect("less than a block")])?;
        let Hashed { out, hash } = out;
        out.write_all(&hash.finalize())
    }
}

/// Bytes of a backup, its checksum included.
#[must_use]
pub fn backup_len(content_len: u64) -> u64 {
    padded(content_len) + HASH_LEN
}

fn padded(content_len: u64) -> u64 {
    (HEADER_LEN + content_len).next_multiple_of(BLOCK)
}

fn header(
    source: BackupSource,
    content_len: u64,
    retention: Retention,
) -> [u8; HEADER_LEN as usize] {
    let mut header = [0; HEADER_LEN as usize];
    header[..8].copy_from_slice(MAGIC);
    header[8..16].copy_from_slice(&content_len.to_le_bytes());
    header[16..24].copy_from_slice(&source.cluster.to_le_bytes());
    header[24..32].copy_from_slice(&source.member.to_le_bytes());
    let limit = match retention {
        Retention::All => None,
        Retention::Revisions(count) => Some((1, count.to_le_bytes())),
        Retention::Bytes(bytes) => Some((2, bytes.to_le_bytes())),
    };
    let mut stored = Vec::new();
    if let Some((kind, limit)) = limit {
        stored = [&[kind][..], &limit].concat();
        header[7] = VERSION_WITH_RETENTION;
        header[RETENTION].copy_from_slice(&stored);
    }
    let crc = crc32fast::hash(&[&header[..HEADER_CRC_AT], &stored].concat());
    header[HEADER_CRC_AT..HEADER_CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    header
}

/// What a backup is found to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// Whose state it is.
    pub source: BackupSource,
    /// Bytes of the whole file.
    pub file_len: u64,
    /// The SHA-256 of all but itself.
    pub hash: [u8; 32],
    /// The applied index of the moment.
    pub index: Index,
    /// The term of the entry at that index.
    pub term: Term,
    /// The revision.
    pub revision: i64,
    /// The compaction floor; -1 before the first compaction.
    pub compact_revision: i64,
    /// Live keys.
    pub keys: u64,
    /// Versions of keys, deletions included.
    pub versions: u64,
    /// Leases.
    pub leases: u64,
}

impl BackupInfo {
    /// The summary of a file before anything is counted.
    pub(crate) fn empty(source: BackupSource, file_len: u64) -> Self {
        Self {
            source,
            file_len,
            hash: [0; 32],
            index: Index::ZERO,
            term: Term::ZERO,
            revision: 0,
            compact_revision: 0,
            keys: 0,
            versions: 0,
            leases: 0,
        }
    }
}

/// How a backup is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreChange {
    /// The members that go on from it.
    pub membership: Membership,
    /// Revisions to skip, so that none is given a second time that clients of the old cluster may have seen.
    pub bump_revision: i64,
    /// Whether all that was is marked as compacted, so that watchers begin anew.
    pub mark_compacted: bool,
}

impl RestoreChange {
    pub(crate) fn apply(&self, meta: &mut Meta) {
        meta.membership = Some((meta.index, self.membership.clone()));
        meta.revision += self.bump_revision;
        if let Some(consul) = &mut meta.consul {
            // Clients may have seen later indexes than those of the rows.
            consul.floor = meta.revision.unsigned_abs();
        }
        if self.mark_compacted {
            meta.compact = meta.revision;
        }
    }
}

/// Reads a backup from its beginning.
pub struct BackupReader {
    /// What remains of the file, hashed as it is read.
    file: HashedRead,
    content_len: u64,
    source: BackupSource,
    retention: Retention,
}

impl std::fmt::Debug for BackupReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

struct HashedRead {
    from: Box<dyn Read + Send>,
    hash: Sha256,
    len: u64,
}

impl Read for HashedRead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.from.read(buffer)?;
        self.hash.update(&buffer[..n]);
        self.len += n as u64;
        Ok(n)
    }
}

/// The start of a file with all keyspaces, which `flotilla-backup` writes and reads.
pub const ARCHIVE_HEADER: &[u8; 8] = b"FLOTBAK\x03";

/// Whether a file that starts with these bytes has all keyspaces.
#[must_use]
pub fn is_archive_file(start: &[u8]) -> bool {
    start.starts_with(ARCHIVE_HEADER)
}

/// Whether a file that starts with these bytes is a bbolt file, as etcd's snapshots are, of either byte order.
#[must_use]
pub fn is_bolt(start: &[u8]) -> bool {
    let magic = start.get(16..20);
    magic
        .is_some_and(|magic| magic == BOLT_MAGIC.to_le_bytes() || magic == BOLT_MAGIC.to_be_bytes())
}

/// Why a backup is of no use.
fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Turns an error in a backup's content into `InvalidData`; a failed read keeps its kind, since the file may be whole.
fn unusable(error: EngineError) -> io::Error {
    let cause = error.source.downcast_ref::<io::Error>();
    match cause.map(io::Error::kind) {
        None | Some(io::ErrorKind::UnexpectedEof) => damaged(error.to_string()),
        Some(kind) => io::Error::new(kind, error),
    }
}

impl BackupReader {
    /// Reads the header.
    ///
    /// # Errors
    /// Of reading; `InvalidData` for what is no backup.
    pub fn open(from: Box<dyn Read + Send>) -> io::Result<Self> {
        let mut file = HashedRead {
            from,
            hash: Sha256::new(),
            len: 0,
        };
        let mut found = [0; HEADER_LEN as usize];
        file.read_exact(&mut found)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => damaged(format!(
                    "expected a header of {HEADER_LEN} bytes, found {}",
                    file.len
                )),
                _ => error,
            })?;
        if !found.starts_with(&MAGIC[..7]) {
            let text = match is_bolt(&found) {
                true => {
                    "this is a snapshot of etcd: save it to a file with `etcdctl snapshot save`, and import that with `flotilla snapshot restore`"
                }
                false => {
                    "offset 0: expected FLOTBAK, the start of a flotilla backup, or the first page of etcd's snapshot"
                }
            };
            return Err(damaged(text.to_owned()));
        }
        if ![MAGIC[7], VERSION_WITH_RETENTION].contains(&found[7]) {
            return Err(damaged(format!(
                "offset 7: expected version 1 or 2, found {}: use the version of flotilla that made the backup, or a newer one",
                found[7]
            )));
        }
        let number = |at: usize| {
            let bytes = found[at..at + 8].try_into().expect("eight bytes");
            u64::from_le_bytes(bytes)
        };
        let (content_len, cluster, member) = (number(8), number(16), number(24));
        let source = BackupSource { cluster, member };
        let limit = number(RETENTION.start + 1);
        let retention = match (found[RETENTION.start], i64::try_from(limit)) {
            (1, Ok(count @ 1..)) => Retention::Revisions(count),
            (2, _) => Retention::Bytes(limit),
            _ => Retention::All,
        };
        if found != header(source, content_len, retention) {
            return Err(damaged(
                "offset 32: the header's checksum does not match".to_owned(),
            ));
        }
        Ok(Self {
            file,
            content_len,
            source,
            retention,
        })
    }

    /// How much history the saved database keeps.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Bytes of the content.
    #[must_use]
    pub fn content_len(&self) -> u64 {
        self.content_len
    }

    /// Reads all of it, and says what it is. Without `check_hash` the checksum at the end may be missing, or another one.
    ///
    /// # Errors
    /// Of reading; `InvalidData` with what is wrong.
    pub fn inspect(mut self, check_hash: bool) -> io::Result<BackupInfo> {
        let mut info = BackupInfo::empty(self.source, backup_len(self.content_len));
        let limited = (&mut self.file).take(self.content_len);
        count(limited, &mut info).map_err(unusable)?;
        let padding = padded(self.content_len) - self.file.len;
        let mut zeros = Vec::new();
        self.file.by_ref().take(padding).read_to_end(&mut zeros)?;
        if zeros.len() as u64 != padding || zeros.iter().any(|byte| *byte != 0) {
            let at = HEADER_LEN + self.content_len;
            return Err(damaged(format!("offset {at}: expected {padding} zeros")));
        }
        info.hash = self.file.hash.clone().finalize();
        let at = self.file.len;
        let mut end = Vec::new();
        self.file.from.take(HASH_LEN + 1).read_to_end(&mut end)?;
        if check_hash && end != info.hash {
            let found = match end.len() {
                32 => "a different hash".to_owned(),
                n => format!("{n} bytes"),
            };
            return Err(damaged(format!(
                "offset {at}: expected the SHA-256 of the preceding bytes, found {found}; `flotilla snapshot restore \
                 --skip-hash-check` skips this check"
            )));
        }
        Ok(info)
    }

    /// Writes the content as a new cluster takes it up: with its members, and without what was of the old ones: which
    /// commands they forwarded, what they published, their alarms, and the other keyspaces that they had. Index and term stay.
    ///
    /// # Errors
    /// Of the writer; `InvalidData` for a content that is damaged.
    pub fn write_restored(self, change: &RestoreChange, out: &mut dyn Write) -> io::Result<()> {
        copy_restored(&mut self.file.take(self.content_len), change, out)
    }
}

/// As [`BackupReader::write_restored`], for a snapshot's content alone.
///
/// # Errors
/// Of the reader and the writer, or the content is damaged.
pub fn copy_restored(
    from: &mut dyn Read,
    change: &RestoreChange,
    out: &mut dyn Write,
) -> io::Result<()> {
    let (content, mut meta) = Content::open(from).map_err(io::Error::other)?;
    change.apply(&mut meta);
    content.copy_restored(Pairs::begin(&meta, out)?)
}

fn count(from: impl Read, info: &mut BackupInfo) -> Result<(), EngineError> {
    let (mut content, meta) = Content::open(from)?;
    let Meta {
        index,
        term,
        revision,
        compact,
        ..
    } = meta;
    (info.index, info.term) = (index, term);
    (info.revision, info.compact_revision) = (revision, compact);
    while let Some((table, ..)) = content.next()? {
        match table {
            LATEST => info.keys += 1,
            VERSION => info.versions += 1,
            LEASE => info.leases += 1,
            _ => {}
        }
    }
    Ok(())
}
