//! Notices when another program deletes, replaces or truncates a file of a store. Writes and syncs succeed on such a file, so nothing else
//! does.
//!
//! [`RealFs`](super::RealFs) reports each change of a name that it makes itself. Any other difference between the table and the disk is
//! somebody else's work.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How many files one check examines beside those that are open for writing. The next check continues behind them.
const CLOSED_PER_CHECK: usize = 256;

/// The result of `stat` for a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attributes {
    pub(super) id: (u64, u64),
    pub(super) changed: (i64, i64),
    pub(super) len: u64,
}

/// The last attributes of a file. Each handle that may write it holds a clone, and locks it while it shortens the file or adds its
/// first byte.
pub(super) type Seen = Arc<Mutex<Attributes>>;

/// `None` if the name is gone.
pub(super) type Lookup<'a> = &'a dyn Fn(&Path) -> io::Result<Option<Attributes>>;

pub(super) struct Tracked {
    pub(super) dir: PathBuf,
    /// Takes a path relative to `dir`.
    is_needed: fn(&Path) -> bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<PathBuf, Seen>,
    /// The names that calls in flight may change.
    changing: Vec<PathBuf>,
    /// The position among the closed files at which the next check starts.
    next: usize,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tracked {
    pub(super) fn new(dir: &Path, is_needed: fn(&Path) -> bool) -> Self {
        Self {
            dir: dir.to_owned(),
            is_needed,
            state: Mutex::default(),
        }
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        path.strip_prefix(&self.dir).is_ok_and(self.is_needed)
    }

    /// Tracks the file that has this name now. A file that is open for writing keeps its place, so that its replacement is noticed.
    pub(super) fn add(&self, path: &Path, lookup: Lookup<'_>) -> Option<Seen> {
        if !self.covers(path) {
            return None;
        }
        let files = &mut lock(&self.state).files;
        let found = lookup(path).ok()??;
        let seen = (files.entry(path.to_owned())).or_insert_with(|| Arc::new(Mutex::new(found)));
        if Arc::strong_count(seen) == 1 {
            *lock(seen) = found;
        }
        Some(Arc::clone(seen))
    }

    /// Runs a call that removes the name `from`, or moves it to `to`. Checks skip both names meanwhile.
    pub(super) fn change(
        &self,
        (from, to): (&Path, Option<&Path>),
        lookup: Lookup<'_>,
        call: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let names = || [from].into_iter().chain(to);
        (lock(&self.state).changing).extend(names().map(Path::to_owned));
        let result = call();
        let mut state = lock(&self.state);
        for name in names() {
            let at = state.changing.iter().position(|one| one == name);
            state.changing.swap_remove(at.expect("it was added above"));
        }
        // A call may take effect and still report an error.
        if result.is_err() && !matches!(lookup(from), Ok(None)) {
            return result;
        }
        let moved = state.files.remove(from);
        let Some(to) = to else { return result };
        if moved.is_none() {
            // It may be a directory.
            state.files.retain(|path, _| !path.starts_with(from));
        }
        if result.is_ok() || moved.is_some() {
            state.files.remove(to);
            let found = || Some(Arc::new(Mutex::new(lookup(to).ok()??)));
            let moved = self.covers(to).then(|| moved.or_else(found)).flatten();
            state.files.extend(moved.map(|seen| (to.to_owned(), seen)));
        }
        result
    }

    /// Returns a file that is no longer the tracked one, and what happened to it.
    pub(super) fn check(&self, lookup: Lookup<'_>) -> Option<(PathBuf, &'static str)> {
        let state = &mut *lock(&self.state);
        let (turn, mut closed) = (state.next..state.next + CLOSED_PER_CHECK, 0);
        for (path, seen) in &state.files {
            let is_open = Arc::strong_count(seen) > 1;
            let is_due = is_open || turn.contains(&closed);
            closed += usize::from(!is_open);
            if is_due
                && !state.changing.iter().any(|name| path.starts_with(name))
                && let Ok(mut seen) = seen.try_lock()
                && let Ok(found) = lookup(path)
                && let Err(what) = seen.update(found, is_open)
            {
                return Some((path.clone(), what));
            }
        }
        state.next = if turn.end < closed { turn.end } else { 0 };
        None
    }
}

impl Attributes {
    fn update(&mut self, found: Option<Self>, is_open: bool) -> Result<(), &'static str> {
        let found = found.ok_or("deleted")?;
        // FAT, SMB and FUSE may give a closed file a new inode number.
        if found.id != self.id && (is_open || found.changed != self.changed) {
            return Err("replaced");
        }
        // The checksums of a closed file report its truncation as damage, which the store may be able to repair.
        if is_open && found.len < self.len {
            return Err("truncated");
        }
        *self = found;
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests play another program")]
mod tests {
    use std::fs;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::super::{OpenMode, RealFs, Vfs};
    use super::*;

    fn tracking(dir: &Path) -> RealFs {
        let pinned = RealFs::new().pinned(dir).unwrap();
        pinned.tracking(|path| !path.ends_with("notes"))
    }

    #[test]
    fn own_changes_are_never_reported_while_checks_run() {
        let (dir, done) = (tempfile::tempdir().unwrap(), AtomicBool::new(false));
        let disk = tracking(dir.path());
        let [a, b, sub, moved] = ["a", "b", "sub", "moved"].map(|name| dir.path().join(name));
        std::thread::scope(|scope| {
            let checks = scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    assert_eq!(disk.foreign_change(), None);
                }
            });
            for _ in 0..500 {
                let file = disk.open(&a, OpenMode::CreateNew).unwrap();
                file.write_all_at(&[1; 100], 0).unwrap();
                disk.rename(&a, &b).unwrap();
                disk.rename(&a, &b).unwrap_err();
                let again = disk.open(&b, OpenMode::ReadWrite).unwrap();
                again.set_len(10).unwrap();
            }
            disk.remove(&b).unwrap();
            disk.create_dir_all(&sub).unwrap();
            disk.open(&sub.join("c"), OpenMode::CreateNew).unwrap();
            disk.rename(&sub, &moved).unwrap();
            done.store(true, Ordering::Relaxed);
            checks.join().unwrap();
        });
        assert_eq!(disk.foreign_change(), None);
    }

    #[test]
    fn foreign_change_of_an_open_file_is_reported_after_its_rename() {
        type Change = fn(&Path) -> io::Result<()>;
        let changes: [(&str, Change); 3] = [
            ("deleted", |path| fs::remove_file(path)),
            ("truncated", |path| fs::write(path, "")),
            ("replaced", |path| {
                fs::copy(path, path.with_extension("copy"))?;
                fs::rename(path.with_extension("copy"), path)
            }),
        ];
        for (what, change) in changes {
            let dir = tempfile::tempdir().unwrap();
            let disk = tracking(dir.path());
            let [a, b, notes] = ["a", "b", "notes"].map(|name| dir.path().join(name));
            let files = [&a, &notes].map(|path| disk.open(path, OpenMode::CreateNew).unwrap());
            files[0].write_all_at(b"data", 0).unwrap();
            disk.rename(&a, &b).unwrap();
            change(&notes).unwrap();
            fs::hard_link(&b, dir.path().join("link")).unwrap();
            assert_eq!(disk.foreign_change(), None);
            change(&b).unwrap();
            let _reopened = disk.open(&b, OpenMode::ReadWrite);
            assert_eq!(disk.foreign_change(), Some((b, what)));
        }
    }

    #[test]
    fn checks_take_turns_over_many_closed_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |n: usize| dir.path().join(format!("{n:04}"));
        (0..=CLOSED_PER_CHECK).for_each(|n| fs::write(path(n), "").unwrap());
        let disk = tracking(dir.path());
        disk.track_existing().unwrap();
        fs::remove_file(path(CLOSED_PER_CHECK)).unwrap();
        let found = [(); 2].map(|()| disk.foreign_change());
        assert_eq!(found, [None, Some((path(CLOSED_PER_CHECK), "deleted"))]);
    }
}
