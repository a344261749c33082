//! Removes files that no state names, and frees flushed memtables, once no snapshot reads them.
//!
//! On a file system that discards free space, the removal of a table delays each sync of the log by 4 to 10 ms. So the reaper keeps the file
//! open while it removes the name, and then shortens it step by step. A power loss may bring the name back; the next start removes it unread.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raft_log::vfs::{OpenMode, SHORTEN_PAUSE, VfsFile, shorten};

use super::files::{Files, TABLE_SUFFIX, lock};
use super::memtable::Memtable;

/// How long the reaper waits for the readers of a flushed memtable. After that the last reader frees it.
const MEMTABLE_WAIT: Duration = Duration::from_millis(50);
/// How long it waits after a removal has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Files that wait to be shortened. Further ones are removed in one piece.
const SHORTENING_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Reaper {
    /// The reaper drops these last, so that no short read or write spends milliseconds on it. Each has the time of its flush.
    pub(super) memtables: Vec<(Memtable, Duration)>,
    /// Files that nobody reads.
    pub(super) paths: Vec<PathBuf>,
    shortening: VecDeque<Box<dyn VfsFile>>,
    shorten_at: Duration,
    retry_at: Duration,
    /// The last attempt left a file, and has logged that.
    is_failing: bool,
}

impl Reaper {
    /// Does what is due, and returns when to call again. If the space `is_needed`, it frees all that it can at once.
    pub(super) fn step(
        &mut self,
        files: &Files,
        now: Duration,
        is_needed: bool,
    ) -> Option<Duration> {
        self.memtables.retain(|(memtable, since)| {
            let is_held = Arc::strong_count(&memtable.rows) > 1;
            if is_held {
                memtable.pin();
            }
            is_held && now < *since + MEMTABLE_WAIT
        });
        let unread = std::mem::take(&mut *lock(&files.unread));
        (self.paths).extend(unread.into_iter().map(|id| files.path(id, TABLE_SUFFIX)));
        if now >= self.retry_at {
            for path in std::mem::take(&mut self.paths) {
                let has_time = !is_needed
                    && files.vfs.removes_open_files()
                    && self.shortening.len() < SHORTENING_MAX;
                let file = has_time.then(|| files.vfs.open(&path, OpenMode::ReadWrite));
                match files.vfs.try_remove(&path) {
                    Ok(()) => self.shortening.extend(file.and_then(Result::ok)),
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    Err(error) => {
                        if !std::mem::replace(&mut self.is_failing, true) {
                            tracing::warn!(%error, path = %path.display(), "cannot remove an unused file; retrying later");
                        }
                        self.paths.push(path);
                        self.retry_at = now + RETRY_PAUSE;
                    }
                }
            }
            self.is_failing = !self.paths.is_empty();
        }
        if is_needed {
            self.shortening.clear();
        }
        while let Some(file) = self.shortening.front().filter(|_| now >= self.shorten_at) {
            if shorten(&**file) {
                self.shorten_at = now + SHORTEN_PAUSE;
            } else {
                self.shortening.pop_front();
            }
        }
        let deadlines = [
            (!self.shortening.is_empty()).then_some(self.shorten_at),
            (self.memtables.first()).map(|(_, since)| *since + MEMTABLE_WAIT),
            (!self.paths.is_empty()).then_some(self.retry_at),
        ];
        deadlines.into_iter().flatten().min()
    }
}
