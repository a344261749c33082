//! A loss of power: a data directory as a disk would have it that kept what was synced, and of the rest what it liked.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Names of a directory with the numbers of their inodes.
type Names = Vec<(u64, String)>;

fn names(dir: &Path) -> Names {
    let Ok(entries) = fs::read_dir(dir) else {
        return Names::new();
    };
    let name = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.unwrap();
        let name = entry.file_name().display().to_string();
        (entry.metadata().unwrap().ino(), name)
    };
    entries.map(name).collect()
}

fn number(path: &Path) -> u64 {
    fs::metadata(path).unwrap().ino()
}

/// Notes all that is there as synced, in the form in which the library adds to it.
pub(crate) fn begin(data: &Path, synced: &Path) {
    fs::create_dir_all(synced).unwrap();
    if !data.exists() {
        return;
    }
    let mut text = String::new();
    for (number, name) in names(data) {
        let path = data.join(&name);
        text.push_str(&format!("{number} {name}\n"));
        if path.is_dir() {
            begin(&path, synced);
        } else {
            fs::copy(path, synced.join(number.to_string())).unwrap();
        }
    }
    fs::write(synced.join(format!("{}.d", number(data))), text).unwrap();
}

/// Puts the directory together anew. With an even seed it has what was synced, and nothing else; with an odd one half of the
/// files, and half of the lists of names, are as they were when the power went.
pub(crate) fn lose(data: &Path, synced: &Path, seed: u64) {
    // The power went before the first start had made it.
    if !data.exists() {
        return;
    }
    let before = data.with_extension("before");
    fs::rename(data, &before).unwrap();
    let mut disk = Disk {
        synced: synced.to_owned(),
        more: (!seed.is_multiple_of(2)).then(|| StdRng::seed_from_u64(seed)),
    };
    disk.give_back(number(&before), Some(&before), data);
    fs::remove_dir_all(&before).unwrap();
}

struct Disk {
    synced: PathBuf,
    /// Decides what is there although nobody synced it.
    more: Option<StdRng>,
}

impl Disk {
    fn has_more(&mut self) -> bool {
        let more = self.more.as_mut();
        more.is_some_and(|rng| rng.random_bool(0.5))
    }

    /// The file or directory with a number; `now` is where it was in the end, if it had a name there.
    fn give_back(&mut self, number: u64, now: Option<&Path>, target: &Path) {
        let listed = fs::read_to_string(self.synced.join(format!("{number}.d")));
        if listed.is_err() && !now.is_some_and(Path::is_dir) {
            let content = match now.filter(|_| self.has_more()) {
                Some(now) => fs::read(now).unwrap(),
                // The name may be durable, and nothing else.
                None => fs::read(self.synced.join(number.to_string())).unwrap_or_default(),
            };
            return fs::write(target, content).unwrap();
        }
        fs::create_dir_all(target).unwrap();
        let here = now.map(names).unwrap_or_default();
        let line = |line: &str| {
            let (number, name) = line.split_once(' ').unwrap();
            (number.parse().unwrap(), name.to_owned())
        };
        let listed: Names = listed.unwrap_or_default().lines().map(line).collect();
        let chosen = if self.has_more() {
            here.clone()
        } else {
            listed
        };
        for (number, name) in chosen {
            let found = here.iter().find(|(other, _)| *other == number);
            let now = now.zip(found).map(|(dir, (_, name))| dir.join(name));
            self.give_back(number, now.as_deref(), &target.join(name));
        }
    }
}
