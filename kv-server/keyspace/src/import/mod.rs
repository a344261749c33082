//! The import from etcd: turns etcd's snapshot, or the file `member/snap/db` of a stopped etcd, into the content of a keyspace's snapshot.
//!
//! [`Import::read`] verifies the whole file before the caller writes anything. etcd orders its changes by revision, and a snapshot orders
//! them by key. So the import sorts the keys with the offsets of their values, and [`Import::write_restored`] copies each value straight
//! from etcd's file. Memory holds the sorters' buffers, one page, one bit for each page, the ids of leases, and the keys of one revision.
//!
//! The import leaves out etcd's members and alarms, as a restore of any backup does. Equal files give equal content, so all members of a
//! new cluster can import one file.

mod bolt;
mod buckets;
mod keys;
mod sorter;
#[cfg(any(test, feature = "fuzzing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod wal;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use raft_log::vfs::{OpenMode, Vfs, VfsFile};

use crate::sha256::Sha256;
use crate::state::backup::{BackupInfo, BackupSource, RestoreChange};
use crate::state::codec::Meta;
use crate::state::snapshot::Pairs;
use bolt::Bolt;
use buckets::Scan;
use flotilla_proto::command::KeyspaceKind;
use sorter::Sorted;
pub use sorter::Spill;

/// Bytes of the SHA-256 that follows the pages in a snapshot.
const HASH_BYTES: u64 = 32;
/// A snapshot's pages are a multiple of this.
const BLOCK_BYTES: u64 = 512;

fn damaged(offset: u64, text: impl Display) -> io::Error {
    let text = format!("offset {offset}: {text}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The findings about a file.
#[derive(Clone, Debug)]
pub struct Report {
    /// The same summary as for a backup. etcd's file does not name its cluster or member, so both are 0.
    pub info: BackupInfo,
    /// The version of etcd's cluster; empty if the file has none.
    pub version: String,
    /// The number of users.
    pub users: u64,
    /// The number of roles.
    pub roles: u64,
    /// Whether clients must log in.
    pub is_auth_enabled: bool,
    /// Reasons why the file may be damaged or lack writes. The caller must refuse it unless the operator accepts them.
    pub doubts: Vec<String>,
    /// Everything that the import leaves out or changes, and that clients could notice.
    pub warnings: Vec<String>,
}

/// A file of etcd that was read and sorted.
pub struct Import {
    /// The findings.
    pub report: Report,
    file: Box<dyn VfsFile>,
    versions: Sorted,
    /// The rows of all other tables, each under its table's number and its key.
    rows: Sorted,
}

impl Import {
    /// Reads and verifies a file. The caller makes sure that no etcd has it open.
    ///
    /// # Errors
    /// `InvalidData`, with the offset, for a file that is damaged or not etcd's. Other kinds for data beyond Flotilla's limits, and for
    /// failed IO.
    pub fn read(vfs: &dyn Vfs, path: &Path, spill: Spill<'_>) -> io::Result<Self> {
        let file = vfs.open(path, OpenMode::Read)?;
        let file_len = file.len()?;
        let has_hash = file_len % BLOCK_BYTES == HASH_BYTES;
        let len = file_len - if has_hash { HASH_BYTES } else { 0 };
        let bolt = Bolt::open(&*file, len)?;
        // This sequential pass also fills the page cache for the walk.
        let hash = hash_of(&*file, len)?;
        let source = BackupSource {
            cluster: 0,
            member: 0,
        };
        let mut report = Report {
            info: BackupInfo::empty(source, file_len),
            version: String::new(),
            users: 0,
            roles: 0,
            is_auth_enabled: false,
            doubts: Vec::new(),
            warnings: Vec::new(),
        };
        report.info.hash = hash;
        let mut scan = Scan::read(bolt, &mut report, spill)?;
        if has_hash {
            let mut found = [0; HASH_BYTES as usize];
            file.read_exact_at(&mut found, len)?;
            if found != hash {
                let text = "expected the SHA-256 of the preceding bytes, found a different hash";
                report.doubts.insert(0, damaged(len, text).to_string());
            }
        } else {
            let applied = wal::Applied {
                index: scan.applied,
                floor: report.info.compact_revision,
                leases: &scan.leases,
            };
            report
                .doubts
                .extend(check_stopped(vfs, path, applied).err());
        }
        let versions = std::mem::take(&mut scan.versions).finish(spill)?;
        keys::derive_rows(&versions, &mut scan, &mut report, spill)?;
        let rows = scan.rows.finish(spill)?;
        Ok(Self {
            report,
            file,
            versions,
            rows,
        })
    }

    /// Writes the content of a snapshot, as [`crate::mvcc::BackupReader::write_restored`] does for a backup.
    ///
    /// # Errors
    /// Of reading and writing; `InvalidData` if the file has changed since it was read.
    pub fn write_restored(&self, change: &RestoreChange, out: &mut dyn Write) -> io::Result<()> {
        let info = &self.report.info;
        let mut meta = Meta {
            index: info.index,
            term: info.term,
            revision: info.revision,
            compact: info.compact_revision,
            compact_finished: info.compact_revision,
            ..Meta::new(KeyspaceKind::Etcd)
        };
        change.apply(&mut meta);
        let mut pairs = Pairs::begin(&meta, out)?;
        keys::write_versions(
            &self.versions,
            &*self.file,
            info.compact_revision,
            &mut pairs,
        )?;
        keys::write_rows(&self.rows, &mut pairs)?;
        pairs.end()
    }
}

fn hash_of(file: &dyn VfsFile, len: u64) -> io::Result<[u8; 32]> {
    const BUFFER_BYTES: u64 = 256 << 10;
    let (mut hash, mut buffer) = (Sha256::new(), Vec::new());
    for at in (0..len).step_by(BUFFER_BYTES as usize) {
        buffer.resize(BUFFER_BYTES.min(len - at) as usize, 0);
        file.read_exact_at(&mut buffer, at)?;
        hash.update(&buffer);
    }
    Ok(hash.finalize())
}

/// Accepts a file without a hash only as the `snap/db` of an etcd that has applied its whole WAL.
fn check_stopped(vfs: &dyn Vfs, path: &Path, applied: wal::Applied<'_>) -> Result<(), String> {
    let member = path
        .ancestors()
        .nth(2)
        .filter(|_| path.ends_with("snap/db"));
    let Some(member) = member else {
        return Err("the file does not end with a SHA-256, and is not `member/snap/db` in etcd's data directory".to_owned());
    };
    wal::check(vfs, &member.join("wal"), applied).map_err(|error| {
        format!("the WAL does not prove that this file has all writes ({error}): start etcd and run `etcdctl snapshot save`")
    })
}
