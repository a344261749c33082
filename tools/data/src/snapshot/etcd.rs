//! `flotilla snapshot status|restore` for etcd's own files: a snapshot, or `member/snap/db`.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use flotilla_keyspace::import::{Import, Report};
use flotilla_keyspace::mvcc::is_bolt;
use raft_log::vfs::RealFs;

use crate::failure::warn;

/// Whether a path names a regular file in etcd's format. It leaves errors to the reader of backups, and reads nothing from a pipe.
pub(super) fn is_etcd_file(path: &Path) -> bool {
    let mut start = [0; 32];
    path.is_file()
        && File::open(path).is_ok_and(|file| file.read_at(&mut start, 0).is_ok())
        && is_bolt(&start)
}

/// Reads a file, with temporary files in `spill` or its nearest parent that exists. The returned lock keeps etcd from opening the file.
pub(super) fn read(path: &Path, spill: &Path) -> io::Result<(Import, File)> {
    // The WAL lies beside the file itself, not beside a link to it.
    let path = path.canonicalize()?;
    let lock = File::open(&path)?;
    // etcd needs file locks, so it cannot be running on a file system that has none.
    if let Err(TryLockError::WouldBlock) = lock.try_lock_shared() {
        return Err(io::Error::other(
            "the file is locked, probably by a running etcd: stop etcd, or run `etcdctl snapshot save` and use that snapshot",
        ));
    }
    let dir = spill.ancestors().find(|dir| dir.is_dir());
    let dir = dir.unwrap_or(Path::new("."));
    let spill = || tempfile::tempfile_in(dir);
    let import = Import::read(&RealFs::new(), &path, &spill)?;
    Ok((import, lock))
}

/// Prints the warnings. Fails if the file may be damaged or lack writes, unless the operator has accepted that.
pub(super) fn accept(report: &Report, skip_checks: bool) -> io::Result<()> {
    if !skip_checks && !report.doubts.is_empty() {
        let text = format!(
            "{}; `flotilla snapshot restore --skip-hash-check` imports the file as it is",
            report.doubts.join("; ")
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let texts = report.doubts.iter().chain(&report.warnings);
    texts.for_each(|text| warn(text));
    Ok(())
}

/// A line about the leases and the access control in a file.
pub(super) fn summary(report: &Report) -> String {
    let auth = match report.is_auth_enabled {
        true => "enabled",
        false => "disabled",
    };
    format!(
        "etcd's data: {} leases, {} users, {} roles, authentication {auth}\n",
        report.info.leases, report.users, report.roles
    )
}
