//! Entry points for the fuzz targets in `tests/fuzz`. A fuzzer cannot guess checksums, so these merge the input into one message of the
//! golden archive, and write that archive again. No input may cause a panic.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use bytes::Bytes;
use prost::Message;

use crate::objects::{Fetcher, Packer, unpack};
use crate::pb::{Moment, Record};
use crate::{Archive, Directory, Keep, Plan, Result, Storage, When};

/// Each moment, with the records of each of its objects.
static GOLDEN: LazyLock<[(Moment, Vec<Vec<Record>>); 2]> = LazyLock::new(|| {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let archive = Archive::new(Arc::new(Directory::new(dir)));
    [1, 2].map(|number| {
        let moment = archive.moment(number).expect("a golden moment").moment;
        let objects = Fetcher::new(&archive, moment.objects.clone());
        let objects = objects.map(|(_, frames)| records(frames.expect("a golden object")));
        (moment, objects.collect())
    })
});

/// Changes a moment, and then lists, selects, plans and prunes.
pub fn moments(data: &[u8]) {
    records(Bytes::copy_from_slice(data));
    let Some((place, change)) = data.split_first() else {
        return;
    };
    let Ok(archive) = changed(usize::from(*place) % GOLDEN.len(), change) else {
        return;
    };
    let _ = crate::list(&archive);
    for when in [When::Latest, When::Moment(1), When::Time(u64::MAX / 2)] {
        let plan = archive
            .select(when, true)
            .and_then(|moment| Plan::of_all(&archive, moment));
        let _ = plan.map(|plan| plan.omitted());
    }
    let _ = Plan::of_point(&archive, "default", 2);
    let _ = crate::prune(&archive, Keep::Age(std::time::Duration::ZERO), &|_| ());
}

/// Changes a moment or a record, and replays all keyspaces. Returns whether the archive is intact.
pub fn replay(data: &[u8]) -> bool {
    let Some((place, change)) = data.split_first() else {
        return false;
    };
    let objects = GOLDEN.iter().flat_map(|(_, objects)| objects);
    let places = GOLDEN.len() + objects.flatten().count();
    let verified = changed(usize::from(*place) % places, change)
        .and_then(|archive| crate::verify(&archive, &std::env::temp_dir(), &|_| ()));
    verified.is_ok_and(|verified| verified.bases > 0 && verified.damage.is_empty())
}

fn records(mut frames: Bytes) -> Vec<Record> {
    std::iter::from_fn(|| unpack(&mut frames)).collect()
}

/// The golden archive with a change to the message at this place. The moments come first, and then all records.
fn changed(place: usize, change: &[u8]) -> Result<Archive> {
    let storage = Arc::new(Memory::default());
    let archive = Archive::new(storage.clone());
    let (mut previous, mut record_place) = (Bytes::new(), GOLDEN.len());
    for (moment_place, (mut moment, objects)) in GOLDEN.iter().cloned().enumerate() {
        for (object, records) in moment.objects.iter_mut().zip(objects) {
            let mut packer = Packer::default();
            for mut record in records {
                if record_place == place {
                    // A malformed change still sets the fields before its fault.
                    let _ = record.merge(change);
                }
                record_place += 1;
                packer.push(&record);
            }
            let packed = packer.take().expect("the object is small");
            (object.bytes, object.checksum) = (packed.object.bytes, packed.object.checksum);
            storage
                .objects()
                .insert(object.name.clone(), packed.content);
        }
        moment.previous = previous;
        if moment_place == place {
            let _ = moment.merge(change);
        }
        moment.number = moment_place as u64 + 1;
        previous = archive
            .put_moment(moment)?
            .expect("the name is free")
            .sha256;
    }
    Ok(archive)
}

#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Bytes>>);

impl Memory {
    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().expect("nothing has panicked")
    }
}

impl Storage for Memory {
    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(self.objects().get(name).cloned())
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        Ok(*self
            .objects()
            .entry(name.to_owned())
            .or_insert(content.clone())
            == content)
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        let (objects, prefix) = (self.objects(), format!("{folder}/"));
        let inside = objects.keys().filter_map(|name| name.strip_prefix(&prefix));
        Ok(inside
            .filter(|name| names.contains(name))
            .map(str::to_owned)
            .collect())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        self.objects().retain(|name, _| !names.contains(name));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_intact_unless_the_input_changes_it() {
        assert!(replay(&[0]));
        let foreign = Record {
            stream: 1,
            is: None,
        };
        assert!(!replay(&[&[2], &foreign.encode_to_vec()[..]].concat()));
    }
}
