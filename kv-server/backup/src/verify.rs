//! Checks a whole archive: the chain of its moments, every object, and that each base replays with its tail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use flotilla_proto::v1::{CreateRequest, KeyChange};

use crate::archive::{ALL, Archive, DATA, MOMENTS, number_in};
use crate::objects::Fetcher;
use crate::pb::Kind;
use crate::plan::{Part, Plan};
use crate::replay::RangedTarget;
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

impl Verified {
    /// Notes damage, and passes any other error on.
    fn note<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(Error::Damaged(text)) => {
                self.damage.push(text);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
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
/// Of the storage and of that directory; the newest moment is damaged. Other damage is in the result.
pub fn verify(archive: &Archive, scratch: &Path, observer: Observer<'_>) -> Result<Verified> {
    let (head, mut found) = (archive.head()?, Verified::default());
    let oldest = head.spans.first().map_or(head.first, |span| span.first);
    // The last moment of each base has the longest tail.
    let (mut objects, mut bases) = (Vec::new(), BTreeMap::new());
    archive.chain(head.first..=head.number, &mut |stored| {
        let Some(stored) = found.note(stored)? else {
            return Ok(());
        };
        found.moments += 1;
        let parts = stored
            .keyspaces
            .iter()
            .filter(|_| stored.number >= oldest)
            .filter_map(Part::of);
        bases.extend(parts.map(|part| (part.base.stream, part)));
        objects.extend(stored.moment.objects);
        Ok(())
    })?;
    let (is_whole, all) = (
        found.damage.is_empty(),
        objects.iter().map(|object| object.bytes).sum(),
    );
    for (object, frames) in Fetcher::new(archive, objects.iter().cloned()) {
        found.note(frames)?;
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
                Some(_) if folder == MOMENTS => name.len() == 20,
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
    if !found.damage.is_empty() {
        return Ok(found);
    }
    let plan = Plan {
        archive: archive.clone(),
        moment: head,
        parts: bases.into_values().collect(),
        objects,
    };
    for part in &plan.parts {
        found.note(match part.keyspace.kind() {
            Kind::Ranged => plan.replay_ranged(part, &mut Discard, observer),
            _ => plan.replay_log(part, scratch, observer, |_| Ok(())),
        })?;
        found.bases += 1;
    }
    Ok(found)
}
