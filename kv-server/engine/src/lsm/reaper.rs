//! The thread that drops what nobody reads any more: memtables, and the files of tables that were replaced.
//!
//! A large memtable takes milliseconds to free. A table's file is removed with its last reader, and where free space is
//! discarded each sync of the log waits for that: measured 4 to 10 ms for a table, one after the other for all that a
//! compaction replaced. So the file is open while its name goes, and is then shortened bit by bit. A power loss may bring the name
//! back: no version names the table by then, and the next open removes it unread.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use lsm_tree::Table;
use raft_log::vfs::{OpenMode, RealFs, SHORTEN_PAUSE, Vfs, VfsFile, shorten};

use super::shared::{Phase, Shared};
use super::view::View;

/// How often the views that someone still reads are looked at.
const REAP: Duration = Duration::from_millis(20);
/// Files that are shortened after one another; those beyond go at once.
const OPEN_MAX: usize = 128;

/// Drops the views that were replaced, once nobody reads them. It holds each from the moment it was replaced, so it is the last
/// to. Ends at a `None`.
pub(super) fn reap(shared: &Shared, retired: &Receiver<Option<Arc<View>>>) {
    let mut held: Vec<Arc<View>> = Vec::new();
    loop {
        let next = if held.is_empty() {
            retired.recv().map_err(|_| RecvTimeoutError::Disconnected)
        } else {
            retired.recv_timeout(REAP)
        };
        match next {
            Ok(Some(view)) => held.push(view),
            Err(RecvTimeoutError::Timeout) => (),
            Ok(None) | Err(RecvTimeoutError::Disconnected) => break,
        }
        for view in held.extract_if(.., |view| Arc::strong_count(view) == 1) {
            discard(shared, view);
        }
    }
    held.retain(|view| Arc::strong_count(view) > 1);
    held.push(shared.read().0);
    held.iter().for_each(|view| leave_files(view));
}

/// Leaves the files of a view that outlives the engine to the next open. Its last reader would remove them by name, and by then the
/// directory may have new tables of those names.
fn leave_files(view: &View) {
    for table in view.tables.iter() {
        table.is_deleted.store(false, Ordering::Release);
    }
}

fn discard(shared: &Shared, view: Arc<View>) {
    let replaced = replaced(shared, &view);
    drop(view);
    for (path, file) in replaced {
        // An engine uses no id of a table again. One that still has its name is read by somebody.
        while !path.exists() && !is_urgent(shared) && shorten(&*file) {
            std::thread::park_timeout(SHORTEN_PAUSE);
        }
    }
}

/// The files of tables that this view alone may hold, as far as they can be opened.
fn replaced(shared: &Shared, view: &View) -> Vec<(PathBuf, Box<dyn VfsFile>)> {
    if Arc::strong_count(&view.tables) > 1 {
        return Vec::new();
    }
    let newest = Arc::clone(&shared.lock().tables);
    let kept: BTreeSet<u64> = newest.iter().map(|table| table.id()).collect();
    let gone = view
        .tables
        .iter()
        .filter(|table| !kept.contains(&table.id()));
    let open = |table: &Table| {
        let file = RealFs::new().open(&table.path, OpenMode::ReadWrite).ok()?;
        Some((table.path.to_path_buf(), file))
    };
    gone.take(OPEN_MAX).filter_map(open).collect()
}

/// Somebody waits for the space, or for this thread.
fn is_urgent(shared: &Shared) -> bool {
    shared.out_of_space.load(Ordering::Acquire) || shared.lock().phase > Phase::Open
}
