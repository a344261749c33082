//! What the disk and the log's own thread are up to, as of now. Kept under the log's lock.

use crate::LogError;

/// Whether there is space for what is written next.
#[derive(Debug, Default)]
pub(super) enum Disk {
    #[default]
    Available,
    /// The next segment cannot be prepared, for this reason. The one at hand has room for what is queued.
    NoNext(LogError),
    /// What is queued does not fit the segment at hand, and there is no space for another, for this reason.
    Full(LogError),
}

impl Disk {
    /// Why the next segment cannot be prepared, if it cannot.
    pub(super) fn shortage(&self) -> Option<&LogError> {
        match self {
            Self::Available => None,
            Self::NoNext(why) | Self::Full(why) => Some(why),
        }
    }

    /// True when what is queued has to wait for space.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Full(_))
    }

    /// The writer went on, or had no space, for the reason given.
    pub(super) fn wrote(&mut self, full: Option<&LogError>) {
        *self = match (full, std::mem::take(self)) {
            (Some(why), _) => Self::Full(why.clone()),
            (None, Self::Full(why)) => Self::NoNext(why),
            (None, other) => other,
        };
    }

    /// The next segment is there; what is queued may wait for one still.
    pub(super) fn has_next(&mut self) {
        if !self.is_full() {
            *self = Self::Available;
        }
    }

    /// There is no space for the next segment.
    pub(super) fn has_no_next(&mut self, why: LogError) {
        *self = match self {
            Self::Full(_) => Self::Full(why),
            Self::Available | Self::NoNext(_) => Self::NoNext(why),
        };
    }
}

/// The log's own thread. A log without one is awake until it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Thread {
    /// It works, or looks again soon: nobody has to wake it.
    Awake,
    /// It waits for work; the first to wake it says so here, so that nobody else does.
    Asleep,
    /// The same, without a deadline, so the thread may have ended. A writer that leaves a batch unproven wakes it once, to count the idle time.
    Dozing,
    /// The log is closed, and the thread ends.
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn disk_is_full_until_a_write_goes_through_and_short_until_a_segment_is_there() {
        let why = |text: &str| LogError::new(ErrorKind::Full, text);
        let told = |disk: &Disk| disk.shortage().map(ToString::to_string);
        let mut disk = Disk::default();
        disk.has_no_next(why("one"));
        assert_eq!((disk.is_full(), told(&disk)), (false, Some("one".into())));
        disk.wrote(None);
        assert_eq!(told(&disk), Some("one".into()), "in the segment at hand");
        disk.wrote(Some(&why("two")));
        disk.has_next();
        disk.has_no_next(why("three"));
        assert_eq!((disk.is_full(), told(&disk)), (true, Some("three".into())));
        disk.wrote(None);
        assert_eq!((disk.is_full(), told(&disk)), (false, Some("three".into())));
        disk.has_next();
        assert_eq!(told(&disk), None);
    }
}
