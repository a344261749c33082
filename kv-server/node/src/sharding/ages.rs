//! The file `AGES`: timestamps of ranged keyspaces with their ages, by which history expires across restarts.
//!
//! The file is advisory. Without it, or with an older copy, a member only keeps the history longer than required.

use std::path::Path;
use std::time::Duration;

use multiraft::ranged::Timestamp;
use raft_log::vfs::Vfs;

use flotilla_local::files::identity::IdentityError;
use flotilla_local::files::text;

const FILE_NAME: &str = "AGES";
const KIND: &str = "flotilla-ages";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Replaces the file, durably.
pub(super) fn write(
    vfs: &dyn Vfs,
    dir: &Path,
    ages: &[(Duration, Timestamp)],
) -> Result<(), IdentityError> {
    let line = |(age, at): &(Duration, Timestamp)| format!("{:016x} {}\n", at.0, age.as_millis());
    let lines: String = ages.iter().map(line).collect();
    text::write(vfs, dir, FILE_NAME, &text::seal(KIND, &lines))
}

/// Returns nothing if the file does not exist.
pub(super) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<(Duration, Timestamp)>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let Some(content) = text::read(vfs, &path, FILE_BYTES_MAX)? else {
        return Ok(Vec::new());
    };
    let decode = |line: &str| {
        let (at, age) = line.split_once(' ')?;
        let at = Timestamp(u64::from_str_radix(at, 16).ok()?);
        Some((Duration::from_millis(age.parse().ok()?), at))
    };
    let ages: Option<_> = text::unseal(&content, KIND, &path)?
        .lines()
        .map(decode)
        .collect();
    ages.ok_or_else(|| text::damaged(&path, "expected lines `<timestamp> <age>`".to_owned()))
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::{CrashKind, Fault};

    use super::*;

    #[test]
    fn written_ages_read_back_and_damage_is_reported() {
        let (fs, dir) = (SimFs::new(1), Path::new(""));
        assert_eq!(read(&fs, dir).unwrap(), []);
        let ages = [
            (Duration::from_millis(10_500), Timestamp(7)),
            (Duration::ZERO, Timestamp(u64::MAX)),
        ];
        write(&fs, dir, &ages).unwrap();
        assert_eq!(read(&fs, dir).unwrap(), ages);
        text::write(&fs, dir, FILE_NAME, &text::seal(KIND, "7\n")).unwrap();
        assert!(read(&fs, dir).is_err());
    }

    #[test]
    fn failed_write_is_reported_and_leaves_the_old_ages_or_the_new_ones() {
        let old = [(Duration::from_secs(1), Timestamp(7))];
        let new = [(Duration::from_secs(11), Timestamp(7))];
        for fault in [Fault::Write, Fault::Sync, Fault::SyncDir] {
            let (fs, dir) = (SimFs::new(1), Path::new(""));
            write(&fs, dir, &old).unwrap();
            fs.fail_next(fault);
            let error = write(&fs, dir, &new).unwrap_err();
            assert!(error.to_string().contains(FILE_NAME), "{error}");
            for kind in [CrashKind::Process, CrashKind::Power] {
                let crashed = fs.fork(1);
                crashed.crash(kind);
                let found = read(&crashed, dir).unwrap();
                assert!(found == old || found == new, "{fault:?}: {found:?}");
            }
            // The member keeps running, and saves again in a later round.
            write(&fs, dir, &new).unwrap();
            assert_eq!(read(&fs, dir).unwrap(), new);
        }
    }
}
