//! Turns queued batches into writes and syncs: one write and one sync for all that is queued in one segment.
//!
//! One thread at a time holds the writer's role; `mod.rs` hands it out. Nothing here completes a ticket.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use super::footer::{FOOTER_GAP, Footer};
use super::format::{
    BATCH_HEADER, BatchHeader, BodyEncoder, SEGMENT_DATA, SegmentHeader, salt, zero_pieces,
};
use super::manifest::Manifest;
use super::segment::{self, Prepared};
use super::syncs::Syncs;
use super::votes::{Slot, Votes};
use crate::testing::{Bug, bug};
use crate::vfs::{OpenMode, SharedVfs, VfsFile, is_out_of_files, is_out_of_space};
use crate::{GroupId, LogError, StoreId};

/// Larger writes gain too little from zeros ahead of them.
const SMALL_WRITE_BYTES: usize = 16 << 10;

/// Work for the writing thread, between a write and its sync.
pub(super) type Meanwhile<'a> = Option<&'a mut dyn FnMut()>;

/// What the queue holds, in order.
#[derive(Debug)]
pub(super) enum Item {
    Batch {
        seq: u64,
        offset: u64,
        body: Vec<u8>,
        records: u32,
        votes: Vec<Slot>,
        /// Groups that begin here.
        created: Vec<GroupId>,
        /// Groups that end here.
        ended: Vec<GroupId>,
        /// Its ticket may complete before a sync.
        is_deferrable: bool,
        /// The stamp of the record `Closed`, if it is that.
        closed: Option<u32>,
    },
    /// Go on in a new segment, whose checkpoint sums up everything up to `seq`.
    Rotate {
        segment: u64,
        size: u64,
        seq: u64,
        body: Vec<u8>,
        records: u32,
        /// Whether to write zeros if no file is ready.
        zeros: bool,
        /// Of the segment that ends; `None` once it is written.
        seal: Option<Seal>,
    },
    /// The segment ends here for this run.
    Seal(Seal),
}

impl Item {
    /// A batch that changes no vote slot.
    pub(super) fn plain(seq: u64, offset: u64, body: BodyEncoder, is_deferrable: bool) -> Self {
        Self::Batch {
            seq,
            offset,
            body: body.bytes,
            records: body.records,
            votes: Vec::new(),
            created: Vec::new(),
            ended: Vec::new(),
            is_deferrable,
            closed: None,
        }
    }

    /// The record `Closed` of the last run, which may exist only in the kernel's cache.
    pub(super) fn closed(seq: u64, offset: u64, stamp: u32) -> Self {
        let mut item = Self::plain(seq, offset, BodyEncoder::default(), false);
        if let Self::Batch { closed, .. } = &mut item {
            *closed = Some(stamp);
        }
        item
    }

    /// Whether it touches only the current segment, and claims nothing about earlier batches.
    fn is_plain(&self) -> bool {
        matches!(self, Self::Batch { votes, created, .. } if votes.is_empty() && created.is_empty())
    }
}

/// What the footer of a segment will hold.
#[derive(Debug)]
pub(super) struct Seal {
    pub(super) index: Vec<u8>,
    /// Where the segment's last batch ends.
    pub(super) end: u64,
    /// The segment ends early, and gives its unused space back.
    pub(super) frees_rest: bool,
}

/// The file that is ready to become the next segment; filled in the background.
#[derive(Debug)]
pub(super) struct Next {
    pub(super) ready: Mutex<Option<Prepared>>,
}

/// A new segment that is durable under its name. Nothing may be acknowledged in it before the manifest names it.
#[derive(Debug)]
pub(super) struct Unnamed {
    file: Arc<dyn VfsFile>,
    chain: u32,
    defers: bool,
}

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) vfs: SharedVfs,
    pub(super) dir: PathBuf,
    pub(super) store: StoreId,
    pub(super) votes: Votes,
    pub(super) manifest: Manifest,
    pub(super) segment: u64,
    /// The segment's first sequence and length in bytes.
    pub(super) first_seq: u64,
    pub(super) size: u64,
    /// The end of the segment's written zeros; the rest is only allocated. `u64::MAX` if the writer adds none.
    pub(super) filled: u64,
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) chain: u32,
    pub(super) written_seq: u64,
    pub(super) synced: Arc<Syncs>,
    /// Deferrable batches need no sync.
    pub(super) defers: bool,
    /// The newest header says so, and recovery therefore cuts whatever a power loss leaves of the next batch.
    pub(super) has_announced: bool,
    /// The newest batch that something on disk proves to be synced.
    pub(super) proven_seq: u64,
    /// Segments that the manifest has dropped, and that a reader or another program still had open.
    pub(super) unremoved: Vec<u64>,
    pub(super) backlog: VecDeque<Item>,
    /// The segment of the backlog's first item, while the manifest has no space to name it.
    pub(super) unnamed: Option<Unnamed>,
    pub(super) buffer: Vec<u8>,
    pub(super) syncs: u64,
    pub(super) bytes: u64,
}

/// Appends a batch to `out` and returns the chain value behind it.
pub(super) fn frame(out: &mut Vec<u8>, salt: u64, mut header: BatchHeader, body: &[u8]) -> u32 {
    let start = out.len();
    header.body_len = body.len() as u32;
    header.body_crc = crc32fast::hash(body);
    header.zeros = zero_pieces(header.offset.wrapping_add(BATCH_HEADER as u64), body);
    out.resize(start + BATCH_HEADER, 0);
    out.extend_from_slice(body);
    header.encode(salt, &mut out[start..start + BATCH_HEADER])
}

pub(super) fn header(
    seq: u64,
    offset: u64,
    synced_seq: u64,
    records: u32,
    chain: u32,
) -> BatchHeader {
    BatchHeader {
        seq,
        offset,
        synced_seq,
        body_len: 0,
        record_count: records,
        chain,
        body_crc: 0,
        zeros: 0,
        defers: false,
        closed: None,
        crc: 0,
    }
}

impl Writer {
    /// Writes and syncs up to the end of the backlog or of the segment. True when there may be more to do.
    ///
    /// A full disk leaves the backlog as it was, to be tried again.
    pub(super) fn step(
        &mut self,
        next: &Next,
        meanwhile: &mut Meanwhile<'_>,
    ) -> Result<bool, LogError> {
        if self.synced.seq() < self.written_seq && !self.backlog.iter().all(Item::is_plain) {
            self.sync(self.written_seq)?;
        }
        match self.backlog.front() {
            None => return Ok(false),
            Some(Item::Rotate { .. }) => {
                self.rotate(next)?;
                return Ok(true);
            }
            Some(Item::Seal(_)) => {
                if let Some(Item::Seal(seal)) = self.backlog.pop_front() {
                    self.seal(seal)?;
                }
                return Ok(true);
            }
            Some(Item::Batch { .. }) => {}
        }
        let (mut slots, mut over): (Vec<Slot>, Vec<GroupId>) = (Vec::new(), Vec::new());
        let (mut count, mut chain, mut first, mut last) = (0, self.chain, None, self.written_seq);
        let (proven, mut is_deferred) = (self.proof(), self.defers && self.has_announced);
        self.buffer.clear();
        let salt = salt(self.store, self.segment);
        let mut resumes = false;
        for item in &self.backlog {
            let Item::Batch {
                seq,
                offset,
                body,
                records,
                votes,
                created,
                ended,
                is_deferrable,
                closed,
            } = item
            else {
                break;
            };
            // No vote slot changes before `Closed` is superseded.
            if resumes && !item.is_plain() {
                break;
            }
            resumes |= closed.is_some();
            // The end of a group's earlier life must be synced before its slots are emptied, and they must be empty before
            // the new one begins: so that batch is the first of its write. Also after a life that never voted, which would
            // find the slot of the new one if the write is lost.
            let again = |id: &GroupId| {
                self.votes.has(*id)
                    || over.contains(id)
                    || slots.iter().any(|slot: &Slot| slot.group == *id)
            };
            if created.iter().any(again) && !bug(Bug::KeepDeadVotes) {
                if count > 0 {
                    break;
                }
                self.votes.clear(created)?;
                self.syncs += 1;
            }
            over.extend_from_slice(ended);
            // One slot is written once per sync, or a crash could tear both of its blocks.
            if votes
                .iter()
                .any(|vote| slots.iter().any(|slot| slot.group == vote.group))
            {
                break;
            }
            slots.extend_from_slice(votes);
            let synced = if bug(Bug::TrustUnsyncedTail) {
                *seq
            } else {
                proven
            };
            is_deferred &= is_deferrable;
            first.get_or_insert(*offset);
            chain = frame(
                &mut self.buffer,
                salt,
                BatchHeader {
                    defers: self.defers && closed.is_none(),
                    closed: *closed,
                    ..header(*seq, *offset, synced, *records, chain)
                },
                body,
            );
            (count, last) = (count + 1, *seq);
        }
        if !slots.is_empty() && !bug(Bug::ForgetVoteSlot) {
            self.votes.write(&slots)?;
            self.syncs += 1;
        }
        let at = first.expect("the front is a batch");
        let end = at + self.buffer.len() as u64;
        // On NFS a write may report, and so consume, the failure of an earlier one. So nothing may be unsynced while an error is ignored.
        let is_synced = self.synced.seq() == self.written_seq;
        if resumes {
            // The close gave most of the unused space back. Without space the log soon fails to prepare a segment, and reports that.
            let _ = self.file.allocate(self.size);
        }
        if end > self.filled && !is_deferred && is_synced && self.buffer.len() < SMALL_WRITE_BYTES {
            self.filled = segment::fill_ahead(&*self.file, end, self.size).unwrap_or(u64::MAX);
        }
        self.write_buffer(at)?;
        if !is_deferred {
            if let Some(work) = meanwhile.take() {
                self.file.start_writeback(at, end);
                work();
            }
            self.sync(last)?;
            self.proven_seq = proven;
        }
        self.bytes += self.buffer.len() as u64;
        (self.chain, self.written_seq, self.has_announced) = (chain, last, self.defers);
        self.backlog.drain(..count);
        if self.buffer.capacity() > 8 << 20 {
            self.buffer = Vec::new();
        }
        Ok(true)
    }

    /// Writes the next batch without a sync, past an empty backlog. After an error it can be queued.
    pub(super) fn write_deferred(
        &mut self,
        seq: u64,
        offset: u64,
        body: &BodyEncoder,
    ) -> Result<(), LogError> {
        assert!(self.has_announced && seq == self.written_seq + 1);
        let header = BatchHeader {
            defers: true,
            ..header(seq, offset, self.proof(), body.records, self.chain)
        };
        self.buffer.clear();
        let chain = frame(
            &mut self.buffer,
            salt(self.store, self.segment),
            header,
            &body.bytes,
        );
        self.write_buffer(offset)?;
        self.bytes += self.buffer.len() as u64;
        (self.chain, self.written_seq) = (chain, seq);
        Ok(())
    }

    /// Ends the log with the record `Closed`, after all batches are synced. If it is lost, the next open only takes longer.
    pub(super) fn write_closed(&mut self, offset: u64, stamp: u32) -> Result<(), LogError> {
        assert!(self.backlog.is_empty() && self.synced.seq() == self.written_seq);
        let header = BatchHeader {
            closed: Some(stamp),
            ..header(
                self.written_seq + 1,
                offset,
                self.written_seq,
                0,
                self.chain,
            )
        };
        self.buffer.clear();
        frame(
            &mut self.buffer,
            salt(self.store, self.segment),
            header,
            &[],
        );
        self.write_buffer(offset)?;
        // It also proves the last batch, so that damage to that one is told from a torn write.
        self.file
            .start_writeback(offset, offset + BATCH_HEADER as u64);
        Ok(())
    }

    /// The batch that the next header names as synced.
    fn proof(&self) -> u64 {
        match bug(Bug::DeferredCountsAsSynced) {
            true => self.written_seq,
            false => self.synced.seq(),
        }
    }

    fn write_buffer(&self, offset: u64) -> Result<(), LogError> {
        self.file
            .write_all_at(&self.buffer, offset)
            .map_err(|error| LogError::io("cannot write a batch", &self.path(), error))
    }

    fn sync(&mut self, seq: u64) -> Result<(), LogError> {
        self.syncs += u64::from(self.synced.sync(&*self.file, seq, &|| self.path())?);
        Ok(())
    }

    /// The file at hand, for messages.
    fn path(&self) -> PathBuf {
        segment::segment_path(&self.dir, self.segment)
    }

    /// Writes the footer of the segment at hand, behind everything that was synced.
    fn seal(&mut self, seal: Seal) -> Result<(), LogError> {
        let footer = Footer {
            salt: salt(self.store, self.segment),
            first_seq: self.first_seq,
            last_seq: self.written_seq,
            end: seal.end,
            chain: self.chain,
        };
        let bytes = footer.encode(seal.index);
        let start = self.size.checked_sub(bytes.len() as u64);
        let Some(start) = start.filter(|start| *start >= seal.end + FOOTER_GAP) else {
            // Only a hint; the segment is scanned instead.
            return Ok(());
        };
        let path = segment::segment_path(&self.dir, self.segment);
        match self.file.write_all_at(&bytes, start) {
            // A file system that writes to another place has no room for it.
            Err(error) if is_out_of_space(&error) => return Ok(()),
            written => {
                written.map_err(|error| LogError::io("cannot write a footer", &path, error))?
            }
        }
        self.file
            .sync_data()
            .map_err(|error| LogError::io("cannot sync a footer", &path, error).latched())?;
        self.syncs += 1;
        self.proven_seq = self.written_seq;
        if seal.frees_rest {
            let _ = self.file.discard_zeros(seal.end, start);
        }
        Ok(())
    }

    fn rotate(&mut self, next: &Next) -> Result<(), LogError> {
        let Some(Item::Rotate { seal, seq, .. }) = self.backlog.front_mut() else {
            unreachable!("the caller looked");
        };
        assert_eq!(
            *seq,
            self.synced.seq(),
            "everything before a new segment is synced"
        );
        if let Some(seal) = seal.take() {
            self.seal(seal)?;
        }
        let Some(Item::Rotate {
            segment,
            size,
            seq,
            body,
            records,
            zeros,
            ..
        }) = self.backlog.front()
        else {
            unreachable!("the caller looked");
        };
        if self.unnamed.is_some() {
            return self.enter(*segment, *seq);
        }
        let mut ready = next.ready.lock().unwrap_or_else(PoisonError::into_inner);
        if ready.is_none() {
            let made = segment::prepare(
                &*self.vfs,
                &self.dir.join("next.tmp"),
                *size,
                if *zeros { *size } else { 0 },
            );
            *ready = Some(made.map_err(LogError::or_waits)?);
        }
        let prepared = ready.as_mut().expect("made above");
        // What fails from here on for want of space is tried again, and then everything that was not synced is written again.
        if prepared.size < *size {
            prepared.extend(*size)?;
        }
        let top = SegmentHeader {
            store: self.store,
            id: *segment,
            predecessor: self.segment,
            first_seq: seq + 1,
            synced_seq: *seq,
            chain: self.chain,
            len: prepared.size,
        };
        let mut out = Vec::new();
        let chain = frame(
            &mut out,
            top.salt(),
            BatchHeader {
                defers: self.defers,
                ..header(*seq, SEGMENT_DATA, *seq, *records, self.chain)
            },
            body,
        );
        let file = publish(&self.vfs, &self.dir, prepared, &top, &out)
            .map_err(LogError::or_waits_for_release)?;
        (self.size, self.filled) = (prepared.size, prepared.filled);
        *ready = None;
        drop(ready);
        self.bytes += out.len() as u64;
        let defers = self.defers;
        self.unnamed = Some(Unnamed {
            file,
            chain,
            defers,
        });
        self.enter(*segment, *seq)
    }

    /// Names the new segment in the manifest, and continues in it.
    fn enter(&mut self, segment: u64, seq: u64) -> Result<(), LogError> {
        self.manifest.name(segment, seq)?;
        let new = self.unnamed.take().expect("the caller has published it");
        (self.segment, self.file, self.chain) = (segment, new.file, new.chain);
        (self.first_seq, self.proven_seq) = (seq + 1, seq);
        self.has_announced = new.defers;
        self.syncs += 3;
        self.backlog.pop_front();
        Ok(())
    }
}

/// Gives a prepared file its header and first batches, syncs it, and then its name. Until the file has its name, a full disk is
/// no failure, even if only the sync reports it: nothing depends on the file yet.
pub(super) fn publish(
    vfs: &SharedVfs,
    dir: &std::path::Path,
    prepared: &Prepared,
    top: &SegmentHeader,
    batches: &[u8],
) -> Result<Arc<dyn VfsFile>, LogError> {
    let path = segment::segment_path(dir, top.id);
    let failed = |what: &'static str| {
        let path = path.clone();
        move |error| LogError::io(what, &path, error)
    };
    prepared
        .file
        .write_all_at(batches, SEGMENT_DATA)
        .map_err(failed("cannot write a segment"))?;
    prepared
        .file
        .write_all_at(&top.encode(), 0)
        .map_err(failed("cannot write a segment"))?;
    prepared
        .file
        .sync_data()
        .map_err(failed("cannot sync a segment"))?;
    vfs.rename(&prepared.path, &path)
        .map_err(failed("cannot rename a segment"))?;
    vfs.sync_dir(dir)
        .map_err(|error| failed("cannot sync the log's directory")(error).latched())?;
    match vfs.open(&path, OpenMode::ReadWrite) {
        Err(error) if is_out_of_files(&error) || crate::vfs::os::is_held(&error) => {
            Ok(Arc::clone(&prepared.file))
        }
        opened => Ok(Arc::from(opened.map_err(failed("cannot open a segment"))?)),
    }
}
