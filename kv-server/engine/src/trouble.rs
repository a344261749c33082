//! What an error of the file system says: try again, wait for room, stop, or call the files damaged.
//!
//! One place decides this for flushes, compactions, dropped tables, reads and opens. Nothing here knows what failed: a caller
//! that has to treat a sync differently from other calls says so itself.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};
use std::time::Duration;

use raft_log::vfs::{is_out_of_files, is_out_of_space};

/// What to make of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The same call may work in a moment: it was interrupted, found no descriptor or
    /// memory free, or lacked a right that somebody took and may give back.
    Passing,
    /// The disk, or a quota on it, is full.
    Full,
    /// The files are not those that were written: one is missing, or a checksum or a format is wrong.
    Damage,
    /// Anything else, such as an error of the device. The files may be whole.
    Final,
}

impl Trouble {
    /// Classifies an error. One that is not an [`io::Error`] describes damage.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        error.downcast_ref().map_or(Self::Damage, Self::of_io)
    }

    fn of_io(error: &io::Error) -> Self {
        if is_out_of_files(error) || raft_log::vfs::os::is_held(error) {
            return Self::Passing;
        }
        if is_out_of_space(error) {
            return Self::Full;
        }
        match error.kind() {
            ErrorKind::Interrupted
            | ErrorKind::WouldBlock
            | ErrorKind::OutOfMemory
            | ErrorKind::PermissionDenied => Self::Passing,
            ErrorKind::NotFound
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidData
            | ErrorKind::InvalidInput
            | ErrorKind::UnexpectedEof => Self::Damage,
            _ => Self::Final,
        }
    }
}

/// The source of an error that concerns only one table.
#[derive(Debug)]
pub(crate) struct TableDamage {
    pub(crate) table: u64,
    pub(crate) text: String,
}

impl fmt::Display for TableDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for TableDamage {}

/// How often something is repeated; with the pauses between, that takes a second. The thread that decides for all groups reads too,
/// when it applies: others may lead meanwhile, where giving up would end the member.
const REPEATS_MAX: u32 = 11;

/// Bounds the retries of an operation without side effects, such as a read.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    repeats: u32,
}

impl Patience {
    /// True when the failed attempt is to be repeated now: at once for the first time, then after longer and longer pauses.
    #[expect(
        clippy::disallowed_methods,
        reason = "the operating system does not tell when it has a descriptor or memory again"
    )]
    pub(crate) fn allows(&mut self, trouble: Trouble) -> bool {
        if trouble != Trouble::Passing || self.repeats == REPEATS_MAX {
            return false;
        }
        if let Some(doublings) = self.repeats.checked_sub(1) {
            std::thread::sleep(Duration::from_millis(1 << doublings));
        }
        self.repeats += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn errors_are_told_apart() {
        let code = |errno: Errno| io::Error::from_raw_os_error(errno.raw_os_error());
        let table = [
            (code(Errno::INTR), Trouble::Passing),
            (code(Errno::MFILE), Trouble::Passing),
            (code(Errno::NFILE), Trouble::Passing),
            (code(Errno::NOMEM), Trouble::Passing),
            (code(Errno::NOSPC), Trouble::Full),
            (code(Errno::DQUOT), Trouble::Full),
            (code(Errno::NOENT), Trouble::Damage),
            (ErrorKind::UnexpectedEof.into(), Trouble::Damage),
            (code(Errno::IO), Trouble::Final),
            (code(Errno::ACCESS), Trouble::Passing),
            (code(Errno::ROFS), Trouble::Final),
        ];
        for (error, expected) in table {
            assert_eq!(Trouble::of(&error), expected, "{error}");
        }
        assert_eq!(Trouble::of(&std::fmt::Error), Trouble::Damage);
    }

    #[test]
    fn patience_ends_and_is_for_what_passes_alone() {
        let mut patience = Patience::default();
        assert!(!patience.allows(Trouble::Full));
        assert!(!patience.allows(Trouble::Final));
        let begun = (0..100).take_while(|_| patience.allows(Trouble::Passing));
        assert_eq!(begun.count(), REPEATS_MAX as usize);
    }
}
