//! Entry points for the fuzz targets in `tests/fuzz`. A fuzzer cannot guess checksums, so these merge the input into one message of the
//! golden archive, and write that archive again. No input may cause a panic.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use bytes::Bytes;
use prost::Message;

use crate::objects::{Fetcher, Packer, unpack};
use crate::pb::{Moment, Object, Record};
use crate::{Archive, Directory, Keep, Plan, Result, Storage, When};

struct Golden {
    moments: [Moment; 2],
    objects: BTreeMap<String, Bytes>,
    /// All records, with the names of their objects.
    records: Vec<(String, Record)>,
}

static GOLDEN: LazyLock<Golden> = LazyLock::new(|| {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let archive = Archive::new(Arc::new(Directory::new(dir)));
    let moments = [1, 2].map(|number| archive.moment(number).expect("a golden moment").moment);
    let (mut objects, mut records) = (BTreeMap::new(), Vec::new());
    let listed = moments.iter().flat_map(|moment| moment.objects.clone());
    for (Object { name, .. }, frames) in Fetcher::new(&archive, listed) {
        let inside = unpack_all(frames.expect("a golden object"));
        records.extend(inside.map(|record| (name.clone(), record)));
        let content = archive.get(&name).ok().flatten();
        objects.insert(name, content.expect("it was just read"));
    }
    Golden {
        moments,
        objects,
        records,
    }
});

/// Changes a moment, and then lists, selects, plans and prunes.
pub fn moments(data: &[u8]) {
    unpack_all(Bytes::copy_from_slice(data)).for_each(drop);
    let Some((place, change)) = data.split_first() else {
        return;
    };
    let Ok(archive) = changed(usize::from(*place) % GOLDEN.moments.len(), change) else {
        return;
    };
    let _ = crate::list(&archive);
    for when in [When::Latest, When::Moment(1), When::Time(u64::MAX / 2)] {
        let plan = archive
            .select(when, true, &|_| ())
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
    let places = GOLDEN.moments.len() + GOLDEN.records.len();
    let verified = changed(usize::from(*place) % places, change)
        .and_then(|archive| crate::verify(&archive, &std::env::temp_dir(), &|_| ()));
    verified.is_ok_and(|verified| verified.bases > 0 && verified.damage.is_empty())
}

fn unpack_all(mut frames: Bytes) -> impl Iterator<Item = Record> {
    std::iter::from_fn(move || unpack(&mut frames))
}

/// The golden archive with a change to the message at this place. The moments come first, and then all records. A malformed change still
/// sets the fields before its fault.
fn changed(place: usize, change: &[u8]) -> Result<Archive> {
    let (mut moments, mut objects) = (GOLDEN.moments.clone(), GOLDEN.objects.clone());
    if let Some(place) = place.checked_sub(moments.len()) {
        let (mut records, mut packer) = (GOLDEN.records.clone(), Packer::new(16 << 20));
        let _ = records[place].1.merge(change);
        let name = &records[place].0;
        for (_, record) in records.iter().filter(|(object, _)| object == name) {
            packer.push(record);
        }
        let packed = packer.take().expect("the object is small");
        let mut listed = moments.iter_mut().flat_map(|moment| &mut moment.objects);
        let object = listed
            .find(|object| object.name == *name)
            .expect("it is listed");
        (object.bytes, object.checksum) = (packed.object.bytes, packed.object.checksum);
        objects.insert(name.clone(), packed.content);
    } else {
        let _ = moments[place].merge(change);
    }
    let archive = Archive::new(Arc::new(Memory(Mutex::new(objects))));
    let mut previous = Bytes::new();
    for (number, moment) in (1..).zip(moments) {
        let stored = archive.put_moment(Moment {
            number,
            previous,
            ..moment
        })?;
        previous = stored.expect("the name is free").sha256;
    }
    Ok(archive)
}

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
    use crate::Error;
    use crate::pb::Span;

    #[test]
    fn moment_that_refers_to_impossible_moments_is_damaged() {
        let numbers = [0, 1, 2, 3, u64::MAX];
        for (oldest, first, last) in (numbers.into_iter())
            .flat_map(|a| numbers.map(|b| (a, b)))
            .flat_map(|(a, b)| numbers.map(|c| (a, b, c)))
        {
            let spans = [(1, 1), (first, last)].map(|(first, last)| Span {
                first,
                last,
                ..Span::default()
            });
            let archive = changed(0, &[]).unwrap();
            archive.delete(&[crate::archive::moment_name(2)]).unwrap();
            let moment = Moment {
                first: oldest,
                spans: spans.to_vec(),
                ..GOLDEN.moments[1].clone()
            };
            archive.put_moment(moment).unwrap().unwrap();
            let is_possible = matches!((oldest, first, last), (1 | 2, 2, 2));
            match archive.moment(2) {
                Ok(_) if is_possible => {}
                Err(Error::Damaged(_)) if !is_possible => {}
                read => panic!("{oldest}, {first}..={last}: {read:?}"),
            }
            let _ = archive.select(When::Time(u64::MAX / 2), true, &|_| ());
        }
    }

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
