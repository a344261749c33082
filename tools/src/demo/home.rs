//! The directory of a demo. It goes with the demo, also when that is killed: each process that uses it holds a lock on one file of it,
//! and the last one removes it. If all of them were killed, the next demo does.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::statvfs;
use rustix::process::getuid;

use crate::failure::Failure;
use crate::output::create_dirs;

const PREFIX: &str = "flotilla-demo-";
/// Only directories that are to go have it.
const LOCK: &str = "demo.lock";
const LEAVING_MAX: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// Attempts to remove a directory.
const REMOVALS_MAX: usize = 100;
/// What a member has to have for its log, and for some minutes of load.
const MEMBER_MIB: u64 = 64;

/// The directory, as the demo or one of its members has it.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) path: PathBuf,
    lock: Option<File>,
}

impl Home {
    /// A new one that goes with the demo. Those that killed demos left go now.
    pub(super) fn temporary() -> Result<Self, Failure> {
        sweep(&std::env::temp_dir());
        let made = || {
            let path = tempfile::Builder::new().prefix(PREFIX).tempdir()?.keep();
            // It gets its name when it is locked: another demo could take the directory for one that was left.
            let (new, lock) = (path.join("demo.new"), path.join(LOCK));
            let file = File::create(&new)?;
            file.lock_shared()?;
            fs::rename(new, lock)?;
            Ok(Self {
                path,
                lock: Some(file),
            })
        };
        made().map_err(|error: io::Error| {
            let dir = std::env::temp_dir();
            Failure::failed(format!("creating a directory in {}", dir.display()), error)
        })
    }

    /// One that stays.
    pub(super) fn kept(dir: &Path) -> Result<Self, Failure> {
        let failed = |error| Failure::failed(format!("using {}", dir.display()), error);
        create_dirs(dir).map_err(failed)?;
        if fs::read_dir(dir).map_err(failed)?.next().is_some() {
            return Err(Failure::Usage(format!(
                "--keep: {} is not empty; specify a new directory",
                dir.display()
            )));
        }
        Ok(Self {
            path: std::path::absolute(dir).map_err(failed)?,
            lock: None,
        })
    }

    /// The one that a member's data directory is in.
    pub(super) fn of_member(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.parent().unwrap_or(data_dir).to_owned();
        let lock = match File::open(path.join(LOCK)) {
            Ok(file) => {
                file.lock_shared()?;
                Some(file)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(Self { path, lock })
    }

    /// Refuses a disk without room for so many members: they would wait for it, and nothing would happen.
    pub(super) fn check_room(&self, members: usize) -> Result<(), Failure> {
        let needed = MEMBER_MIB * members as u64;
        // Where the system does not tell, the members find out.
        let Ok(disk) = statvfs(&self.path) else {
            return Ok(());
        };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize) >> 20;
        match free >= needed {
            true => Ok(()),
            false => Err(Failure::Failed(format!(
                "{} has {free} MiB of free space, and the demo needs {needed}: free some space, or choose another directory with TMPDIR or --keep",
                self.path.display()
            ))),
        }
    }

    /// True for one that stays after the demo.
    pub(super) fn stays(&self) -> bool {
        self.lock.is_none()
    }

    /// The demo has ended, and all of its members do. Each looks until one of them has removed the directory: the system takes a moment to
    /// give up the locks of a process that was killed.
    pub(super) fn leave_with_all(&mut self) {
        if self.lock.take().is_none() {
            return;
        }
        let begun = Instant::now();
        while self.path.join(LOCK).exists() && begun.elapsed() < LEAVING_MAX {
            remove_unused(&self.path);
            thread::sleep(LOOK_EVERY);
        }
    }

    /// This process uses it no more. The last one removes it.
    pub(super) fn leave(&mut self) {
        if let Some(lock) = self.lock.take() {
            drop(lock);
            remove_unused(&self.path);
        }
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Removes a directory of a demo unless somebody uses it.
fn remove_unused(dir: &Path) {
    let lock = File::open(dir.join(LOCK));
    if !lock.is_ok_and(|lock| lock.try_lock().is_ok()) {
        return;
    }
    // A member that ends may still write.
    for _ in 0..REMOVALS_MAX {
        if fs::remove_dir_all(dir).is_ok() || !dir.exists() {
            return;
        }
    }
    // So the next demo knows it.
    drop(File::create(dir.join(LOCK)));
}

/// Removes the directories of this user's demos that were killed.
fn sweep(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_one = entry.file_name().to_string_lossy().starts_with(PREFIX);
        let is_ours = |found: fs::Metadata| found.is_dir() && found.uid() == getuid().as_raw();
        if is_one && entry.metadata().is_ok_and(is_ours) {
            remove_unused(&entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_process_that_leaves_removes_the_directory() {
        let mut demo = Home::temporary().unwrap();
        let dir = demo.path.clone();
        fs::create_dir(dir.join("a")).unwrap();
        let mut member = Home::of_member(&dir.join("a")).unwrap();
        sweep(&std::env::temp_dir());
        assert!(demo.check_room(0).is_ok() && demo.check_room(1 << 40).is_err());
        demo.leave();
        assert!(dir.join("a").exists());
        member.leave();
        assert!(!dir.exists());
    }

    #[test]
    fn directory_that_nobody_uses_is_removed_by_the_next_demo_and_one_to_keep_is_not() {
        let left = Home::temporary().unwrap();
        let dir = left.path.clone();
        // As if it had been killed.
        left.lock.as_ref().unwrap().unlock().unwrap();
        drop(Home::temporary().unwrap());
        assert!(!dir.exists());

        let kept = tempfile::tempdir().unwrap();
        let path = kept.path().join("demo");
        drop(Home::kept(&path).unwrap());
        assert!(path.exists());
        fs::write(path.join("file"), "").unwrap();
        assert!(matches!(Home::kept(&path), Err(Failure::Usage(_))));
    }
}
