//! The writer's knowledge of each keyspace: how far its tail is saved, and which base it continues.

use std::ops::Range;

use crate::pb::record::Is;
use crate::pb::{Base, Cut, Keyspace, Kind, Moment, Position, Record, SavedKeyspace, Tail};
use crate::plan::label;
use crate::{Result, random};

pub(crate) struct Track {
    /// `at` is its position in the newest cut.
    pub(crate) keyspace: Keyspace,
    /// Zero after the tail was lost, until the next cut.
    pub(crate) stream: u64,
    pub(crate) end: Position,
    /// The end of the tail in the newest stored moment. A writer that crashes resumes there.
    stored: u64,
    pub(crate) base: Option<Base>,
    /// Why the tail or the base has failed last.
    pub(crate) problem: Option<String>,
    /// The base is due even though it is recent.
    pub(crate) wants_base: bool,
}

impl Track {
    fn at(&self) -> Position {
        self.keyspace.at.unwrap_or_default()
    }

    /// `recent_ms` has the dates of bases that may stay. The age of one from the future is unknown.
    pub(crate) fn needs_base(&self, recent_ms: &Range<u64>) -> bool {
        self.wants_base
            || self
                .base
                .is_none_or(|base| !recent_ms.contains(&base.time_ms))
    }
}

/// All keyspaces, in the order of the newest cut.
#[derive(Default)]
pub(crate) struct Tails(pub(crate) Vec<Track>);

impl Tails {
    pub(crate) fn resume(moment: &Moment, wants_base: bool) -> Self {
        let track = |saved: &SavedKeyspace| Track {
            keyspace: saved.keyspace.clone().unwrap_or_default(),
            stream: saved.stream,
            end: saved.end.unwrap_or_default(),
            stored: saved.end.unwrap_or_default().index,
            base: saved.base,
            problem: None,
            wants_base,
        };
        Self(moment.keyspaces.iter().map(track).collect())
    }

    /// Takes the keyspaces of a cut. The tail of a new one starts there, as does a lost one.
    pub(crate) fn follow(&mut self, cut: &mut Cut) -> Result<()> {
        let mut known = std::mem::take(&mut self.0);
        known.retain(|track| track.stream != 0);
        for keyspace in cut.keyspaces.drain(..) {
            let is_same = |track: &Track| {
                (track.keyspace.id, track.keyspace.kind) == (keyspace.id, keyspace.kind)
            };
            let end = keyspace.at.unwrap_or_default();
            self.0.push(match known.iter().position(is_same) {
                Some(place) => Track {
                    keyspace,
                    ..known.remove(place)
                },
                None => Track {
                    keyspace,
                    stream: random()?,
                    end,
                    stored: end.index,
                    base: None,
                    problem: None,
                    wants_base: false,
                },
            });
        }
        Ok(())
    }

    pub(crate) fn get(&mut self, stream: u64) -> Option<&mut Track> {
        self.0
            .iter_mut()
            .find(|track| track.stream == stream && stream != 0)
    }

    pub(crate) fn requests(&self) -> Vec<Tail> {
        let request = |track: &Track| Tail {
            stream: track.stream,
            keyspace: Some(Keyspace {
                at: Some(track.end),
                settings: None,
                ..track.keyspace.clone()
            }),
            hold: track.stored,
        };
        self.0
            .iter()
            .filter(|track| track.stream != 0)
            .map(request)
            .collect()
    }

    /// The oldest timestamp that a ranged keyspace may have to be read from.
    pub(crate) fn pin(&self) -> Option<u64> {
        let ranged = self
            .0
            .iter()
            .filter(|track| track.keyspace.kind() == Kind::Ranged && track.stream != 0);
        ranged.map(|track| track.stored).min()
    }

    /// Notes a record of a response, and returns whether the archive needs it. The loss of a tail is added to `losses`.
    pub(crate) fn take(&mut self, record: &Record, losses: &mut Vec<String>) -> bool {
        let Some(track) = self.get(record.stream) else {
            return false;
        };
        match &record.is {
            Some(Is::Entries(entries)) => {
                let end = entries.end.unwrap_or_default();
                let revision = end.revision.max(track.end.revision);
                track.end = Position { revision, ..end };
                return true;
            }
            Some(Is::Changes(changes)) => {
                if !changes.fragment {
                    track.end.index = changes.next.max(track.end.index);
                }
                return !changes.transactions.is_empty();
            }
            Some(Is::Lost(why)) => {
                losses.push(format!(
                    "{} needs a new base: {why}",
                    label(&track.keyspace)
                ));
                (track.stream, track.base) = (0, None);
            }
            // The cluster was set back, as by a copy of its disks. The tails of ranged keyspaces cannot detect that themselves.
            Some(Is::Diverged(why)) => {
                losses.push(format!(
                    "all keyspaces need a new base: {}: {why}",
                    label(&track.keyspace)
                ));
                (self.0.iter_mut()).for_each(|track| (track.stream, track.base) = (0, None));
            }
            Some(Is::Failed(why)) => track.problem = Some(why.clone()),
            _ => {}
        }
        false
    }

    /// Why the newest cut cannot be restored as a whole.
    pub(crate) fn defect(&self) -> Option<String> {
        self.0.iter().find_map(|track| {
            let what = match track.base {
                None => "has no base yet",
                Some(base) if base.at.unwrap_or_default().index > track.at().index => {
                    "has no base yet"
                }
                Some(_) if track.end.index < track.at().index => {
                    "is saved only up to an earlier point"
                }
                Some(_) => return None,
            };
            let why = track
                .problem
                .as_ref()
                .map_or_else(String::new, |why| format!(" ({why})"));
            Some(format!("{} {what}{why}", label(&track.keyspace)))
        })
    }

    /// The keyspaces for a moment. Without a complete cut, each is as new as its tail.
    pub(crate) fn saved(&self, is_complete: bool) -> Vec<SavedKeyspace> {
        let saved = |track: &Track| SavedKeyspace {
            keyspace: Some(Keyspace {
                at: Some(if is_complete { track.at() } else { track.end }),
                ..track.keyspace.clone()
            }),
            stream: track.stream,
            end: Some(track.end),
            base: track
                .base
                .filter(|base| base.at.unwrap_or_default().index <= track.end.index),
        };
        self.0.iter().map(saved).collect()
    }

    pub(crate) fn mark_stored(&mut self) {
        self.0
            .iter_mut()
            .for_each(|track| track.stored = track.end.index);
    }
}
