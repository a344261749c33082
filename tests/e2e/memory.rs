//! Directories in memory, for tests that slow a disk down themselves or judge how long things take. A disk that other tests keep busy
//! would add causes of its own.

use std::io;

use rustix::fs::{StatVfsMountFlags, statvfs};
use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";
/// Room for all of these tests at once.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// A temporary directory in memory, or a usual one where there is too little of it.
pub(crate) fn tempdir() -> io::Result<TempDir> {
    let has_room = statvfs(MEMORY).is_ok_and(|found| {
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        free >= FREE_BYTES_MIN && !found.f_flag.contains(StatVfsMountFlags::RDONLY)
    });
    match has_room {
        true => tempfile::tempdir_in(MEMORY),
        false => tempfile::tempdir(),
    }
}
