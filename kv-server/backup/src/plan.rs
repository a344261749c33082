//! The keyspaces of a restore, and the objects that they need.

use std::collections::BTreeSet;

use crate::archive::{Archive, Stored};
use crate::objects::{Fetcher, Records};
use crate::pb::{Base, Keyspace, Kind, Object, Position, SavedKeyspace};
use crate::{Error, News, Observer, Result};

/// The name by which commands refer to a keyspace.
#[must_use]
pub fn label(keyspace: &Keyspace) -> String {
    match keyspace.database.is_empty() {
        true => keyspace.name.clone(),
        false => format!("sql:{}", keyspace.database),
    }
}

/// One keyspace of a plan.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// `at` is the state to restore.
    pub(crate) keyspace: Keyspace,
    pub(crate) base: Base,
    pub(crate) tail: u64,
    /// The replay stops at this revision, before `at`.
    pub(crate) revision: Option<i64>,
}

impl Part {
    pub(crate) fn of(saved: &SavedKeyspace) -> Option<Self> {
        Some(Self {
            keyspace: saved.keyspace.clone()?,
            base: saved.base?,
            tail: saved.stream,
            revision: None,
        })
    }

    pub(crate) fn at(&self) -> Position {
        self.keyspace.at.unwrap_or_default()
    }

    /// The revision or the timestamp of its base.
    fn start(&self) -> u64 {
        let at = self.base.at.unwrap_or_default();
        match self.keyspace.kind() {
            Kind::Ranged => at.index,
            _ => at.revision.unsigned_abs(),
        }
    }
}

/// A restore that is ready to start.
pub struct Plan {
    pub(crate) archive: Archive,
    /// The moment that it restores.
    pub moment: Stored,
    pub(crate) parts: Vec<Part>,
    pub(crate) objects: Vec<Object>,
}

/// A ranged keyspace may have the name of an etcd or Consul keyspace. `ranged:NAME` selects it.
fn find<'a>(moment: &'a Stored, name: &str) -> Option<&'a SavedKeyspace> {
    let is_it = |keyspace: &Keyspace| match name.strip_prefix("ranged:") {
        Some(name) => keyspace.kind() == Kind::Ranged && keyspace.name == name,
        None => label(keyspace) == name,
    };
    moment
        .keyspaces
        .iter()
        .find(|saved| saved.keyspace.as_ref().is_some_and(is_it))
}

fn part_in(moment: &Stored, name: &str) -> Result<Part> {
    let number = moment.number;
    let Some(saved) = find(moment, name) else {
        let all: Vec<_> = moment
            .keyspaces
            .iter()
            .filter_map(|saved| saved.keyspace.as_ref().map(label))
            .collect();
        return Err(Error::Refused(format!(
            "moment {number} has no keyspace {name:?}, only {}; --at selects an earlier moment",
            all.join(", ")
        )));
    };
    Part::of(saved)
        .ok_or_else(|| Error::Refused(format!("moment {number} has no base of {name:?}")))
}

impl Plan {
    /// All keyspaces of a moment that have a base.
    ///
    /// # Errors
    /// A moment that they need is damaged or missing.
    pub fn of_all(archive: &Archive, moment: Stored) -> Result<Self> {
        let parts = moment.keyspaces.iter().filter_map(Part::of).collect();
        Self::load(archive, moment, parts)
    }

    /// One keyspace of a moment.
    ///
    /// # Errors
    /// The same, or the moment lacks the keyspace.
    pub fn of_keyspace(archive: &Archive, moment: Stored, name: &str) -> Result<Self> {
        let part = part_in(&moment, name)?;
        Self::load(archive, moment, vec![part])
    }

    /// One keyspace at a revision or, if it is ranged, just after the transaction with a timestamp.
    ///
    /// # Errors
    /// The same, or the archive does not cover that point.
    pub fn of_point(archive: &Archive, name: &str, point: u64) -> Result<Self> {
        let tip = archive.existing_tip()?;
        let head = tip.readable()?.clone();
        let is_ranged = find(&head, name)
            .and_then(|saved| saved.keyspace.as_ref())
            .is_none_or(|one| one.kind() == Kind::Ranged);
        let wanted = point.saturating_add(is_ranged.into());
        let end = |moment: &Stored| match find(moment, name).and_then(|saved| saved.end) {
            Some(end) if is_ranged => end.index,
            Some(end) => end.revision.unsigned_abs(),
            // The keyspace is dropped, or not created yet.
            None if is_ranged => moment.cluster().timestamp,
            None => 0,
        };
        let uncovered = || {
            let unit = if is_ranged { "timestamp" } else { "revision" };
            let oldest = archive.moment(head.oldest());
            let oldest = oldest
                .ok()
                .and_then(|oldest| Some(Part::of(find(&oldest, name)?)?.start()));
            let from = oldest.map_or_else(String::new, |oldest| format!(" from {oldest}"));
            Error::Refused(format!(
                "{} does not have {name:?} at the {unit} {point}; apart from gaps, it reaches{from} to {}",
                archive.location(),
                end(&head).saturating_sub(is_ranged.into())
            ))
        };
        let before = archive.search(head.oldest()..=head.number, &|moment| end(moment) < wanted)?;
        let number = before.as_ref().map_or(head.oldest(), |one| one.number + 1);
        if number > tip.number {
            part_in(&head, name)?;
            return Err(uncovered());
        }
        // A moment after damaged ones serves if its own base is early enough.
        let is_usable = |one: &Stored| {
            one.number == number || part_in(one, name).is_ok_and(|part| part.start() <= wanted)
        };
        let moment = match archive
            .first_readable(&mut (number..=head.number))?
            .filter(is_usable)
        {
            Some(moment) => moment,
            None => archive.own_moment(number)?,
        };
        let mut part = part_in(&moment, name)?;
        part.keyspace.at = find(&moment, name).and_then(|saved| saved.end);
        // The moment may have a new base after the point.
        if part.start() > wanted {
            let older = before
                .as_ref()
                .and_then(|before| Part::of(find(before, name)?));
            part.base = older
                .filter(|older| older.tail == part.tail && older.start() <= wanted)
                .ok_or_else(uncovered)?
                .base;
        }
        match is_ranged {
            true => {
                part.keyspace.at = Some(Position {
                    index: wanted,
                    ..Position::default()
                })
            }
            false => part.revision = Some(i64::try_from(point).map_err(|_| uncovered())?),
        }
        Self::load(archive, moment, vec![part])
    }

    pub(crate) fn load(archive: &Archive, moment: Stored, parts: Vec<Part>) -> Result<Self> {
        moment.check_level()?;
        let first = parts
            .iter()
            .map(|part| part.base.first)
            .min()
            .unwrap_or(moment.number);
        // Otherwise the chain shows whether the moment belongs to the archive.
        if first == moment.number {
            archive.own_moment(first)?;
        }
        let streams: BTreeSet<_> = parts
            .iter()
            .flat_map(|part| [part.base.stream, part.tail])
            .collect();
        let mut objects = Vec::new();
        archive.chain(first..=moment.number, &mut |stored| {
            let stored = stored?.moment;
            let is_needed =
                |object: &Object| object.streams.iter().any(|one| streams.contains(one));
            objects.extend(
                stored
                    .objects
                    .iter()
                    .filter(|object| is_needed(object))
                    .cloned(),
            );
            Ok(())
        })?;
        Ok(Self {
            archive: archive.clone(),
            moment,
            parts,
            objects,
        })
    }

    /// Reads every object once, so that a restore finds damage before it writes.
    pub(crate) fn check(&self, observer: Observer<'_>) -> Result<()> {
        let (mut done, all) = (0, self.objects.iter().map(|object| object.bytes).sum());
        for (object, frames) in Fetcher::new(&self.archive, self.objects.iter().cloned()) {
            frames?;
            done += object.bytes;
            observer(News::Progress("checking the archive", done, Some(all)));
        }
        Ok(())
    }

    /// Checks that its objects exist and have their sizes.
    pub(crate) fn check_listing(&self) -> Result<()> {
        let sizes = self.archive.data_sizes(self.moment.needs_from())?;
        self.archive.check_sizes(&sizes, &self.objects)
    }

    pub(crate) fn records(&self, stream: u64) -> Records {
        Records::new(&self.archive, &self.objects, stream)
    }

    /// The keyspaces of a partial moment that have no base.
    #[must_use]
    pub fn omitted(&self) -> Vec<String> {
        let without = self
            .moment
            .keyspaces
            .iter()
            .filter(|saved| saved.base.is_none());
        without
            .filter_map(|saved| saved.keyspace.as_ref().map(label))
            .collect()
    }
}
