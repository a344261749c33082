//! Continues in the last segment of a log that ends with the record `Closed`. It verifies what any open does, and changes nothing.

use std::sync::Arc;

use super::super::LogOptions;
use super::super::inspect::segment_ids;
use super::super::manifest::Manifest;
use super::super::segment::segment_path;
use super::super::size::segment_bytes_min;
use super::super::votes::Votes;
use super::scan::load_used;
use super::{Recovered, judge_loaded};
use crate::vfs::{OpenMode, SharedVfs, VfsFile};

/// Returns the state just before the record, and its stamp. `None` after any error, and if anything has to be written or reported.
/// `stamp_of` computes the stamp that the record must have in this segment.
pub(in super::super) fn resume(
    vfs: &SharedVfs,
    options: &LogOptions,
    stamp_of: &dyn Fn(&dyn VfsFile) -> Option<u32>,
) -> Option<(Recovered, u32)> {
    let (dir, store) = (&options.dir, options.store_id);
    let segment = *segment_ids(&**vfs, dir).ok()?.last()?;
    let file = vfs.open(&segment_path(dir, segment), OpenMode::ReadWrite);
    let file: Arc<dyn VfsFile> = Arc::from(file.ok()?);
    // A clean close leaves a short segment. A long one would be read twice.
    let size = (file.len().ok()).filter(|len| *len <= 4 * segment_bytes_min(options))?;
    let stamp = stamp_of(&*file)?;
    let mut plan = judge_loaded(vfs, options, false, load_used).ok()?;
    let (closed, top, contents) = (
        plan.closed?,
        plan.survey.headers.last()?,
        plan.survey.manifest?,
    );
    let is_clean = closed.stamp == stamp
        && closed.is_last_write
        && (plan.next.proven, plan.next.seq) == (closed.seq - 1, closed.seq - 1)
        && (top.id, contents.newest) == (segment, segment)
        && plan.survey.struck.is_empty()
        && plan.report.notes.is_empty();
    if !is_clean {
        return None;
    }
    let votes = Votes::resume(vfs, dir, store, plan.found_slots, &plan.slots)?;
    let mut manifest = Manifest::resume(vfs, dir, store, contents);
    if plan.files.len() > 1 {
        // A purge must not wait for a descriptor.
        manifest.file.get().ok()?;
    }
    plan.files.insert(segment, Arc::clone(&file));
    let recovered = Recovered {
        groups: plan.groups,
        files: plan.files,
        votes,
        manifest,
        segment,
        first_seq: top.first_seq,
        size,
        offset: closed.offset,
        seq: plan.next.proven,
        chain: plan.next.chain,
        file,
        waits: false,
        report: plan.report,
    };
    Some((recovered, stamp))
}
