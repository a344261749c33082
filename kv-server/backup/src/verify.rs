//! Checks a whole archive: the chain of its moments, every object, and that each base replays with its tail.

use std::collections::BTreeSet;
use std::path::Path;

use flotilla_proto::v1::{CreateRequest, KeyChange};

use crate::archive::{ALL, Archive, DATA, MOMENTS, Start, number_in};
use crate::inventory::{Inventory, moment_of};
use crate::objects::Fetcher;
use crate::pb::{Kind, Span};
use crate::plan::Plan;
use crate::replay::{RangedTarget, write_unchanged};
use crate::{Error, News, Observer, Result};

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Verified {
    /// The moments that were read.
    pub moments: u64,
    /// The data objects that were read.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The bases that were replayed.
    pub bases: u64,
    /// One line for each damaged, missing or foreign object.
    pub damage: Vec<String>,
    /// The objects that belong to no moment. No restore reads them.
    pub strays: Vec<String>,
}

struct Discard;

impl RangedTarget for Discard {
    fn begin(&mut self, _: CreateRequest) -> Result<()> {
        Ok(())
    }

    fn change(&mut self, _: KeyChange) -> Result<()> {
        Ok(())
    }
}

/// Reads the whole archive. It replays in a temporary directory below `scratch`.
///
/// # Errors
/// Of the storage and of that directory; no moment is readable, or none is complete. Other damage is in the result.
pub fn verify(archive: &Archive, scratch: &Path, observer: Observer<'_>) -> Result<Verified> {
    Ok(verify_and_list(archive, scratch, observer)?.0)
}

/// As [`verify`], and also returns the moments that the damage does not affect.
///
/// # Errors
/// The same.
pub fn verify_and_list(
    archive: &Archive,
    scratch: &Path,
    observer: Observer<'_>,
) -> Result<(Verified, Vec<Span>)> {
    let (tip, mut found) = (archive.existing_tip()?, Verified::default());
    let head = tip.readable()?;
    head.check_level()?;
    let mut inventory = Inventory::read(archive, &tip)?;
    let objects = std::mem::take(&mut inventory.objects);
    let (is_whole, all) = (
        inventory.damage.is_empty(),
        objects.iter().map(|object| object.bytes).sum(),
    );
    for (object, frames) in Fetcher::new(archive, objects.iter().cloned()) {
        match frames {
            Err(Error::Damaged(text)) => {
                inventory.mark(&object.streams, moment_of(&object.name), text)
            }
            frames => drop(frames?),
        }
        (found.objects, found.bytes) = (found.objects + 1, found.bytes + object.bytes);
        observer(News::Progress(
            "checking the archive",
            found.bytes,
            Some(all),
        ));
    }
    let listed: BTreeSet<_> = objects.iter().map(|object| object.name.clone()).collect();
    for folder in [MOMENTS, DATA] {
        for name in archive.list(folder, ALL)? {
            let is_ours = match number_in(&name) {
                None => false,
                Some(_) if folder == MOMENTS => name.len() == 20 || Start::parse(&name).is_some(),
                // A writer may be at work, or may not have removed old data yet.
                Some(number) => {
                    !is_whole
                        || !(head.first..=head.number).contains(&number)
                        || listed.contains(&format!("{DATA}/{name}"))
                }
            };
            found
                .strays
                .extend((!is_ours).then(|| format!("{folder}/{name}")));
        }
    }
    for (number, part) in std::mem::take(&mut inventory.bases).into_values() {
        if !inventory.is_intact(&part, number) {
            continue;
        }
        // The same objects as a restore of that moment reads.
        let place = |number| objects.partition_point(|object| moment_of(&object.name) < number);
        let plan = Plan {
            archive: archive.clone(),
            moment: archive.moment(number)?,
            parts: Vec::new(),
            objects: objects[place(part.base.first.min(number))..place(number + 1)].to_vec(),
        };
        let replayed = match part.keyspace.kind() {
            Kind::Ranged => plan.replay_ranged(&part, &mut Discard, observer),
            _ => plan.replay_log(&part, scratch, observer, |replay| {
                write_unchanged(replay, &mut std::io::sink())
            }),
        };
        match replayed {
            Err(Error::Damaged(text)) => inventory.mark(&[part.base.stream], part.base.first, text),
            replayed => replayed?,
        }
        found.bases += 1;
    }
    let restorable = inventory.restorable(&head.spans);
    (found.moments, found.damage) = (inventory.moments, inventory.damage);
    if restorable.is_empty() && found.damage.is_empty() {
        return Err(Error::Refused(format!(
            "{} has only partial moments, because {}; run `flotilla backup save`",
            archive.location(),
            head.defect
        )));
    }
    Ok((found, restorable))
}
