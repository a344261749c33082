//! The record `Closed`, after which an open writes nothing.
//!
//! An ordinary open rewrites its files, because after a kill or a failed sync it can read bytes that are not on the disk. `Closed` is a mark
//! that is written after a run in which every write was synced, the owner's too. It needs no sync itself: if it is lost, the next open only
//! takes the long way. Three rules keep it true:
//!
//! - **No file changes while it is last.** The log first syncs a later batch, and its owner calls [`Barrier::before_change`].
//! - **It may exist only in the cache.** So the first write starts with it again, is never deferred, and does not name it as synced.
//! - **It does not vouch for a copy,** which nobody has synced. Its stamp covers the directory's path, and attributes that no copy keeps.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use super::format::BATCH_HEADER;
use super::handle::{has_ample_space, pin};
use super::size::segment_bytes_min;
use super::state::Thread;
use super::writer::Item;
use super::{Core, Log, LogOptions, Shared, Ticket, recovery, renewal};
use crate::vfs::{OpenMode, SharedVfs, VfsFile};
use crate::{ErrorKind, LogError};

/// The room for `Closed`, and for the mark that supersedes it.
const CLOSED_BYTES: u64 = 2 * BATCH_HEADER as u64;
/// A resumed log writes this much before it adds zeros to its segment, which a run with a few writes does not repay.
const UNFILLED_BYTES: u64 = 16 << 10;

/// Whether the log ends with `Closed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ending {
    /// It has not, since the open.
    #[default]
    Open,
    /// It does, with this stamp, and this run has queued nothing. The log's position is before the record.
    Resumed(u32),
    /// It does until this batch is synced.
    Superseded(u64),
    /// This run has written the record, or is about to.
    Closed,
}

impl Core {
    pub(super) fn is_untouched(&self) -> bool {
        matches!(self.ending, Ending::Resumed(_))
    }

    /// Precedes everything that is queued. In a resumed log, the first call queues `Closed` again, and a mark.
    pub(super) fn supersede_closed(&mut self) {
        if let Ending::Resumed(stamp) = self.ending {
            self.queue
                .push(Item::closed(self.next_seq, self.offset, stamp));
            self.next_seq += 1;
            self.offset += BATCH_HEADER as u64;
            self.ending = Ending::Superseded(self.next_seq);
            self.push_mark();
        }
    }
}

/// A copy has a new segment file. A copy over the old files changes the manifest, which the log leaves alone while `Closed` is last.
fn stamp(vfs: &SharedVfs, dir: &Path, segment: &dyn VfsFile) -> Option<u32> {
    let segment = segment.origin()?;
    let manifest = (vfs.open(&dir.join("MANIFEST"), OpenMode::Read).ok()?).origin()?;
    let mut hasher = crc32fast::Hasher::new();
    for word in [
        segment.inode,
        segment.born,
        manifest.inode,
        manifest.changed,
    ] {
        hasher.update(&word.to_le_bytes());
    }
    // The rename of a directory may not be durable either.
    hasher.update(dir.as_os_str().as_encoded_bytes());
    Some(hasher.finalize())
}

impl Log {
    /// Opens a log that [`Log::close_cleanly`] has ended, without a write, a sync or a thread. In every other case, and after any error, it
    /// returns `None`, and [`Log::open`] has to recover the log or to say what is wrong.
    #[doc(hidden)]
    #[must_use]
    pub fn resume(vfs: SharedVfs, mut options: LogOptions) -> Option<Self> {
        options.dir = vfs.absolute(&options.dir).ok()?;
        let dir = &options.dir;
        if !has_ample_space(&vfs, &options) || renewal::is_pending(&*vfs, dir).ok()? {
            return None;
        }
        let lock = vfs.lock(&dir.join("LOCK")).ok()?;
        let vfs = pin(vfs, dir).ok()?;
        let (found, stamp) = recovery::resume(&vfs, &options, &|file| stamp(&vfs, dir, file))?;
        let filled = found.offset + UNFILLED_BYTES;
        let log = Self::start(vfs, options, lock, found, true);
        (log.0.writer.lock().unwrap_or_else(PoisonError::into_inner)).filled = filled;
        let mut core = log.0.core();
        core.ending = Ending::Resumed(stamp);
        let has_room = core.fits(CLOSED_BYTES, 0, 0);
        drop(core);
        has_room.then_some(log)
    }

    /// Whether the log was resumed, and nothing was written since, here or behind a [`Barrier`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.0.core().is_untouched()
    }

    /// For the owner's other files.
    #[doc(hidden)]
    #[must_use]
    pub fn barrier(&self) -> Barrier {
        Barrier(Arc::clone(&self.0.0))
    }

    /// As [`Log::close`], but ends the log with `Closed` if it has had no failure and has space. The owner vouches that its other files are
    /// synced, and that none of their writes or syncs has failed in this run.
    #[doc(hidden)]
    pub fn close_cleanly(&self) -> Result<(), LogError> {
        let shared = &self.0.0;
        if self.is_untouched()
            || self.sync().and_then(|()| shared.drain()).is_err()
            || shared.stamp().is_none()
        {
            return self.close();
        }
        // Every open reads the last segment, and continues in it.
        let (core, least) = (shared.core(), segment_bytes_min(&shared.options));
        let is_long = core.size > 2 * least || core.offset > least / 2;
        drop(core);
        if is_long && self.shrink().is_err() {
            return self.close();
        }
        let alone = shared
            .shrinking
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut core = shared.core();
        if core.own == Thread::Closed || !core.may_close_cleanly() {
            drop((core, alone));
            return self.close();
        }
        core.ending = Ending::Closed;
        drop(core);
        shared.end_thread();
        let written = shared.sync().and_then(|()| {
            shared.leave();
            shared.write_closed()
        });
        shared.core().lock = None;
        written
    }
}

impl Core {
    fn may_close_cleanly(&self) -> bool {
        self.error.is_none()
            && self.disk.shortage().is_none()
            && self.unstruck.is_empty()
            && self.fits(CLOSED_BYTES, 0, 0)
    }
}

impl Shared {
    fn stamp(&self) -> Option<u32> {
        let file = Arc::clone(self.core().files.last_key_value()?.1);
        stamp(&self.vfs, &self.options.dir, &*file)
    }

    /// The last step of a close. If the log has met trouble during it, or another thread has written, it ends as after a kill.
    fn write_closed(&self) -> Result<(), LogError> {
        let stamp = self.stamp();
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let core = self.core();
        core.error.clone().map_or(Ok(()), Err)?;
        let is_synced = core.queue.is_empty()
            && writer.backlog.is_empty()
            && self.synced.seq() + 1 == core.next_seq;
        let Some(stamp) = stamp.filter(|_| is_synced && core.may_close_cleanly()) else {
            return Ok(());
        };
        match writer.write_closed(core.offset, stamp) {
            Err(error) if error.kind() == ErrorKind::Full => Ok(()),
            written => written,
        }
    }
}

/// Orders the changes of other files after the log's. It does not keep the log open.
#[derive(Clone)]
pub struct Barrier(Arc<Shared>);

impl std::fmt::Debug for Barrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Barrier({})", self.0.options.dir.display())
    }
}

impl Barrier {
    /// Returns once a batch after `Closed` is synced, and writes one if necessary.
    ///
    /// # Errors
    /// The log has failed, has no space for that batch, or was closed with the record as its last.
    pub fn before_change(&self) -> Result<(), LogError> {
        let mut core = self.0.core();
        if core.is_untouched() {
            core.healthy()?;
            core.supersede_closed();
        }
        match core.ending {
            // That batch is never deferred.
            Ending::Superseded(seq) => self.0.wait(core, Ticket(seq), None),
            Ending::Closed => Err(LogError::new(ErrorKind::Failed, "the log is closed")),
            Ending::Open | Ending::Resumed(_) => Ok(()),
        }
    }

    /// As [`Log::sync`].
    ///
    /// # Errors
    /// The sync has failed.
    pub fn sync(&self) -> Result<(), LogError> {
        self.0.sync()
    }

    /// As [`Log::is_untouched`].
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.0.core().is_untouched()
    }
}
