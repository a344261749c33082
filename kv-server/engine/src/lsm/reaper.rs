//! Removes files that no state names, and frees flushed memtables, once no snapshot reads them.
//!
//! On a file system that discards free space, the removal of a table delays each sync of the log by 4 to 10 ms. So the reaper keeps the file
//! open while it removes the name, and then shortens it step by step. A power loss may bring the name back; the next start removes it unread.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raft_log::vfs::{OpenMode, SHORTEN_PAUSE, VfsFile, shorten};

use super::files::Files;
use super::memtable::Rows;
use super::table::Table;

/// How often the reaper looks at what snapshots still hold.
const LOOK_PERIOD: Duration = Duration::from_millis(50);
/// How long it waits after a removal has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Files that wait to be shortened. Further ones are removed in one piece.
const SHORTENING_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Reaper {
    pub(super) tables: Vec<Arc<Table>>,
    /// The reaper drops these last, so that no reader or writer spends milliseconds on it.
    pub(super) memtables: Vec<Arc<Rows>>,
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
        self.memtables.retain(|rows| Arc::strong_count(rows) > 1);
        let unread = self
            .tables
            .extract_if(.., |table| Arc::strong_count(table) == 1);
        self.paths.extend(unread.map(|table| table.path()));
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
        let is_held = !self.tables.is_empty() || !self.memtables.is_empty();
        let deadlines = [
            (!self.shortening.is_empty()).then_some(self.shorten_at),
            is_held.then_some(now + LOOK_PERIOD),
            (!self.paths.is_empty()).then_some(self.retry_at),
        ];
        deadlines.into_iter().flatten().min()
    }
}
