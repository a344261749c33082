//! Removes old moments: `--keep`, and `flotilla backup prune`.
//!
//! A writer records the new start of the archive in its next moment. [`prune`] needs neither a cluster nor free space, so it records the
//! start in the name of an empty object, which the next writer absorbs.

use std::time::Duration;

use crate::archive::{ALL, Archive, MOMENTS, Start, Stored, padded};
use crate::error::unless_damaged;
use crate::pb::Span;
use crate::plan::Plan;
use crate::{Error, News, Observer, Result, dates, ms};

/// A longer step between two moments of a span is treated as a pause. An idle follower of `cafe73a3` starts no span at a jump.
const STEP_MAX_MS: u64 = 20 * 60_000;
/// One search splits this many spans at such steps. More of them are a schedule, and no jumps.
const SPLITS_MAX: usize = 8;

/// The moments that [`prune`] keeps.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Keep {
    /// Those that restore any time within this age.
    Age(Duration),
    /// The one with this number, and all later ones.
    From(u64),
}

/// The newest complete moment that is readable, and is known to have this age.
pub(crate) fn newest_of_age(
    archive: &Archive,
    head: &Stored,
    now_ms: u64,
    age: Duration,
) -> Result<Option<Stored>> {
    let mut spans = head.spans.clone();
    while let Some((place, until_ms)) = dates::horizon(&spans, now_ms, ms(age)) {
        let span = spans[place];
        let Some(old) = archive.search(span.first..=span.last, &|old| old.time_ms() <= until_ms)?
        else {
            return archive.readable_up_to(head, span.first - 1);
        };
        match archive.first_readable(&mut (old.number + 1..=span.last))? {
            Some(next)
                if next.time_ms().abs_diff(old.time_ms()) > STEP_MAX_MS
                    && spans.len() < head.spans.len() + SPLITS_MAX =>
            {
                (spans[place].last, spans[place].last_ms) = (old.number, old.time_ms());
                let (first, first_ms) = (next.number, next.time_ms());
                spans.insert(
                    place + 1,
                    Span {
                        first,
                        first_ms,
                        ..span
                    },
                );
            }
            _ => return archive.readable_up_to(head, old.number),
        }
    }
    Ok(None)
}

/// Removes the moments that are not kept, and the objects that only they need. It always keeps one moment that it has read in full.
/// Returns the number of removed objects. After a crash, call it again.
///
/// # Errors
/// Of the storage; the archive has no moment that can be restored.
pub fn prune(archive: &Archive, keep: Keep, observer: Observer<'_>) -> Result<usize> {
    let tip = archive.existing_tip()?;
    let head = tip.readable()?;
    let oldest = match keep {
        Keep::Age(age) => newest_of_age(archive, head, archive.now_ms(), age)?,
        Keep::From(number) if number > tip.number => {
            return Err(archive.lacks(&format!("no moment {number}")));
        }
        Keep::From(number) => archive.readable_up_to(head, number)?,
    };
    let Some(oldest) = oldest.filter(|oldest| oldest.needs_from() > head.first) else {
        // Earlier moments are left from an interrupted prune, unless the head belongs to another archive.
        let earlier = archive.list(MOMENTS, ALL.start..&padded(head.first))?;
        if !earlier.is_empty() {
            newest_intact(archive, head, observer)?;
        }
        return archive.remove_before(head.first);
    };
    let start = intact_start(archive, head, &oldest, observer)?;
    match archive.put_start(start) {
        // A crash in between leaves expired moments that `verify` reports as missing, until the next prune.
        Err(error) if error.is_full() => {
            let removed = archive.remove_before(start.first)?;
            archive.put_start(start).map(|()| removed)
        }
        recorded => recorded.and_then(|()| archive.remove_before(start.first)),
    }
}

/// The start at `oldest`, or an earlier one if no moment from there on can be read in full.
pub(crate) fn intact_start(
    archive: &Archive,
    head: &Stored,
    oldest: &Stored,
    observer: Observer<'_>,
) -> Result<Start> {
    let intact = newest_intact(archive, head, observer)?;
    if intact.number >= oldest.number {
        return Ok(Start::at(oldest));
    }
    observer(News::Warning(&format!(
        "keeping moment {}, because newer ones are damaged; run `flotilla backup save --new-base`",
        intact.number
    )));
    Ok(Start::at(&intact))
}

/// Tries the last moment of each generation of bases, newest first.
fn newest_intact(archive: &Archive, head: &Stored, observer: Observer<'_>) -> Result<Stored> {
    let mut last = head.number;
    while let Some(moment) = archive.readable_up_to(head, last)? {
        let checked = Plan::of_all(archive, moment.clone()).and_then(|plan| plan.check(observer));
        if unless_damaged(checked)?.is_some() {
            return Ok(moment);
        }
        last = moment.needs_from().saturating_sub(1);
    }
    Err(Error::Damaged(format!(
        "each base in {} has a damaged moment, so nothing was removed; run `flotilla backup verify`",
        archive.location()
    )))
}

/// Prunes a full archive. If that removes nothing, it returns the error with advice.
pub(crate) fn free_space(
    archive: &Archive,
    keep: Option<Duration>,
    full: Error,
    observer: Observer<'_>,
) -> Result<()> {
    let advice = match keep.map(|keep| prune(archive, Keep::Age(keep), observer)) {
        Some(Ok(1..)) => {
            observer(News::Warning(&format!(
                "{full}; retrying after the removal of expired moments"
            )));
            return Ok(());
        }
        Some(Err(error)) => format!("pruning failed too: {error}"),
        _ => "add space, or remove old moments with `flotilla backup prune`".to_owned(),
    };
    Err(match full {
        Error::Io(doing, error) => Error::Io(
            doing,
            std::io::Error::new(error.kind(), format!("{error}; {advice}")),
        ),
        error => error,
    })
}
