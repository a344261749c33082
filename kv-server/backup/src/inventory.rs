//! Finds the moments that damaged and missing objects affect, for `list`, `verify` and writers.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use crate::archive::{ALL, Archive, MOMENTS, Sizes, Stored, Tip, number_in};
use crate::error::unless_damaged;
use crate::pb::{Moment, Object, Span};
use crate::plan::{Part, Plan};
use crate::{Error, News, Observer, Result, now};

/// [`list`] reads this many of the newest moments. Of the older ones it reads a selection, unless it finds damage.
const RECENT: u64 = 1_000;
/// A writer waits this many times as long as a check of its objects took before it starts the next.
const PATROL_PAUSE_FACTOR: u32 = 30;
/// The moments that one such check reads again.
const PATROL_READS: usize = 4;

/// The restorable moments of an archive.
#[derive(Debug)]
#[non_exhaustive]
pub struct Listing {
    /// The newest readable moment. Its spans omit the moments that the damage affects.
    pub head: Stored,
    /// One line for each damaged or missing object.
    pub damage: Vec<String>,
}

/// The first moment and the streams that the restore of one keyspace reads.
type Need = (u64, [u64; 2]);

fn need(part: &Part) -> Need {
    (part.base.first, [part.base.stream, part.tail])
}

/// The content of all moments, and the damage that is known so far.
#[derive(Default)]
pub(crate) struct Inventory {
    /// The number, the date and the needs of each complete moment.
    complete: Vec<(u64, u64, Rc<[Need]>)>,
    pub(crate) moments: u64,
    pub(crate) objects: Vec<Object>,
    /// The last moment of each base, which has the longest tail.
    pub(crate) bases: BTreeMap<u64, (u64, Part)>,
    pub(crate) damage: Vec<String>,
    unreadable: BTreeSet<u64>,
    /// The stream and the moment of each damaged object.
    broken: BTreeSet<(u64, u64)>,
}

impl Inventory {
    pub(crate) fn read(archive: &Archive, tip: &Tip) -> Result<Self> {
        let (head, mut found) = (tip.readable()?, Self::default());
        let mut number = head.first;
        archive.chain(head.first..=tip.number, &mut |stored| {
            let stored = stored.or_else(|error| match error {
                Error::Damaged(text) => {
                    found.damage.push(text);
                    let own = archive.own_moment(number)?;
                    // Only its link is broken, so the previous moment is the foreign one.
                    found.unreadable.insert(number - 1);
                    Ok(own)
                }
                error => Err(error),
            });
            match unless_damaged(stored)? {
                Some(stored) => found.add(stored, head.oldest()),
                None => found.unreadable.extend([number]),
            }
            number += 1;
            Ok(())
        })?;
        Ok(found)
    }

    fn add(&mut self, stored: Stored, oldest: u64) {
        self.moments += 1;
        if stored.number >= oldest {
            let parts: Vec<_> = stored.keyspaces.iter().filter_map(Part::of).collect();
            let needs: Rc<[Need]> = parts.iter().map(need).collect();
            if stored.defect.is_empty() {
                let same = self.complete.last().filter(|(.., last)| *last == needs);
                let needs = same.map_or(needs, |(.., last)| Rc::clone(last));
                self.complete.push((stored.number, stored.time_ms(), needs));
            }
            for part in parts {
                self.bases.insert(part.base.stream, (stored.number, part));
            }
        }
        self.objects.extend(stored.moment.objects);
    }

    /// Records that these streams cannot be read past a moment.
    pub(crate) fn mark(&mut self, streams: &[u64], number: u64, text: String) {
        self.broken
            .extend(streams.iter().map(|stream| (*stream, number)));
        self.damage.push(text);
    }

    pub(crate) fn is_intact(&self, part: &Part, number: u64) -> bool {
        self.has(need(part), number)
    }

    fn has(&self, (first, streams): Need, number: u64) -> bool {
        let first = first.min(number);
        let is_whole = |stream: &u64| {
            self.broken
                .range((*stream, first)..=(*stream, number))
                .next()
                .is_none()
        };
        self.unreadable.range(first..=number).next().is_none() && streams.iter().all(is_whole)
    }

    /// These spans without the moments that the damage affects.
    pub(crate) fn restorable(&self, spans: &[Span]) -> Vec<Span> {
        let starts: BTreeSet<_> = spans.iter().map(|span| span.first).collect();
        let mut left = Vec::new();
        for (number, time_ms, needs) in &self.complete {
            if needs.iter().all(|need| self.has(*need, *number)) {
                crate::dates::append(&mut left, *number, *time_ms, !starts.contains(number));
            }
        }
        left
    }
}

/// The number of the moment that lists an object.
pub(crate) fn moment_of(name: &str) -> u64 {
    name.rsplit('/').next().and_then(number_in).unwrap_or(0)
}

/// Finds the restorable moments. It checks the sizes of data objects, and does not read them.
///
/// # Errors
/// Of the storage; the archive has no readable moment.
pub fn list(archive: &Archive) -> Result<Listing> {
    let tip = archive.existing_tip()?;
    let mut head = tip.readable()?.clone();
    let sizes = archive.data_sizes(head.first)?;
    if tip.damage.is_none() && unless_damaged(spot_check(archive, &head, &sizes))?.is_some() {
        let damage = Vec::new();
        return Ok(Listing { head, damage });
    }
    let mut found = Inventory::read(archive, &tip)?;
    for object in std::mem::take(&mut found.objects) {
        match archive.check_sizes(&sizes, std::slice::from_ref(&object)) {
            Err(Error::Damaged(text)) => found.mark(&object.streams, moment_of(&object.name), text),
            checked => checked?,
        }
    }
    head.moment.spans = found.restorable(&head.spans);
    let damage = found.damage;
    Ok(Listing { head, damage })
}

/// Two weeks of `follow` are 120,000 moments. Most of them have one data object, and need not be read if that exists.
fn spot_check(archive: &Archive, head: &Stored, sizes: &Sizes) -> Result<()> {
    archive.check_listing(head)?;
    let mut counts = BTreeMap::<u64, usize>::new();
    sizes
        .keys()
        .for_each(|name| *counts.entry(moment_of(name)).or_default() += 1);
    let is_unusual = |number: &u64| head.number - number < RECENT || counts.get(number) != Some(&1);
    let mut selected: BTreeSet<_> = (head.first..=head.number).filter(is_unusual).collect();
    // The first moment of each base joins the selection, and so does the one before it, which leads to the previous base.
    let mut waiting: Vec<_> = selected.iter().copied().collect();
    while !waiting.is_empty() {
        archive.read_each(
            &mut std::mem::take(&mut waiting).into_iter(),
            &mut |stored| {
                let stored = stored?;
                let bases = stored.keyspaces.iter().filter_map(|saved| saved.base);
                let starts = bases.flat_map(|base| [base.first.saturating_sub(1), base.first]);
                waiting
                    .extend(starts.filter(|start| *start >= head.first && selected.insert(*start)));
                archive.check_sizes(sizes, &stored.objects)
            },
        )?;
    }
    Ok(())
}

/// The moment that a writer's next one follows, and the objects that it needs. After damage it has no keyspaces, so all get new bases.
pub(crate) fn resume(
    archive: &Archive,
    observer: Observer<'_>,
) -> Result<(Option<Stored>, Vec<Object>)> {
    let Some(tip) = archive.tip(0)? else {
        return Ok((None, Vec::new()));
    };
    let (mut head, damage) = match (tip.head, tip.damage) {
        (Some(head), None) => {
            match Plan::of_all(archive, head.clone())
                .and_then(|plan| plan.check_listing().map(|()| plan))
            {
                Err(Error::Damaged(text)) => (head, text),
                plan => return Ok((Some(head), plan?.objects)),
            }
        }
        (readable, damage) => {
            let mut moment = match readable {
                Some(head) => head.moment,
                None => {
                    // The writer removes everything before `first`, and read errors may be temporary.
                    let names = archive.list(MOMENTS, ALL)?;
                    let lowest = names.iter().find_map(|name| number_in(name));
                    Moment {
                        first: lowest.unwrap_or(1).max(1),
                        ..Moment::default()
                    }
                }
            };
            moment.number = tip.number;
            (
                Stored {
                    moment,
                    sha256: bytes::Bytes::new(),
                },
                damage.unwrap_or_default(),
            )
        }
    };
    observer(News::Warning(&format!("{damage}; saving new bases")));
    head.moment.keyspaces.clear();
    head.moment.defect = damage;
    Ok((Some(head), Vec::new()))
}

/// Checks for a running writer that the objects on which it builds still exist.
pub(crate) struct Patrol {
    objects: Vec<Object>,
    due_at: Instant,
    /// The moment that it has read last.
    cursor: u64,
}

impl Patrol {
    pub(crate) fn new(objects: Vec<Object>) -> Self {
        Self {
            objects,
            due_at: now(),
            cursor: 0,
        }
    }

    /// Adds the objects of a new moment.
    pub(crate) fn add(&mut self, stored: &Stored) {
        self.objects.extend_from_slice(&stored.objects);
    }

    pub(crate) fn is_due(&self) -> bool {
        now() >= self.due_at
    }

    pub(crate) fn check(&mut self, archive: &Archive, head: &Stored) -> Result<()> {
        let (began, first) = (now(), head.needs_from());
        // The objects of a base in flight belong to no keyspace of the moment yet.
        if head.defect.is_empty() {
            self.objects
                .retain(|object| moment_of(&object.name) >= first);
        }
        let from = self
            .objects
            .first()
            .map_or(first, |object| moment_of(&object.name));
        archive.check_sizes(&archive.data_sizes(from)?, &self.objects)?;
        archive.check_moment_names(first..head.number + 1)?;
        for _ in (first..=head.number).take(PATROL_READS) {
            let is_inside = (first..head.number).contains(&self.cursor);
            self.cursor = if is_inside { self.cursor + 1 } else { first };
            archive.moment(self.cursor)?;
        }
        self.due_at = now() + (now() - began) * PATROL_PAUSE_FACTOR;
        Ok(())
    }
}
