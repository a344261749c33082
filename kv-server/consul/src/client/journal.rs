//! The client agent's durable records: one small file per record, and a copy of each.
//!
//! A file is the line `flotilla-agent 1 SHA-256` followed by the content, which is JSON. A write replaces both files by renames, so a crash
//! leaves the old or the new content. [`Journal::open`] restores a damaged or missing file from the other one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use flotilla_keyspace::sha256::Sha256;
use raft_log::vfs::{OpenMode, SharedVfs, VfsLock, is_out_of_files, is_out_of_space, never_began};
use tracing::{error, warn};

use crate::live::lock;

const MAGIC: &str = "flotilla-agent";
const VERSION: &str = "1";
const LOCK: &str = "LOCK";
const COPY: &str = ".copy";
const TEMPORARY: &str = ".tmp";
/// A longer file is damaged.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A directory of records, locked by this process.
pub(super) struct Journal {
    vfs: SharedVfs,
    dir: PathBuf,
    state: Mutex<State>,
    _lock: Box<dyn VfsLock>,
}

#[derive(Default)]
struct State {
    /// The digests of the records whose files are both durable.
    durable: BTreeMap<String, String>,
    /// A sync of the directory has failed, so a later one proves nothing.
    has_failed: bool,
}

/// The records that [`Journal::open`] found.
#[derive(Default)]
pub(super) struct Found {
    pub(super) records: BTreeMap<String, Vec<u8>>,
    /// The names of records without an intact file.
    pub(super) damaged: BTreeSet<String>,
}

/// The SHA-256 of some bytes, in hexadecimal.
pub(super) fn digest(bytes: &[u8]) -> String {
    let mut hasher = Sha256::new();
    hasher.update(bytes);
    hasher
        .finalize()
        .iter()
        .fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
}

impl Journal {
    /// Creates or opens a journal. It needs no free space to open one that exists.
    ///
    /// # Errors
    /// Another process has it, it cannot be read, or a newer version wrote it.
    pub(super) fn open(vfs: SharedVfs, dir: &Path) -> Result<(Self, Found), String> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::WouldBlock => format!(
                "another agent is using {}; stop it, or set another data_dir",
                dir.display()
            ),
            _ => format!(
                "cannot open {}: {error}; check the disk, the permissions and data_dir",
                dir.display()
            ),
        };
        vfs.create_dir_all(dir).map_err(failed)?;
        let journal = Self {
            _lock: vfs.lock(&dir.join(LOCK)).map_err(failed)?,
            vfs,
            dir: dir.to_owned(),
            state: Mutex::default(),
        };
        // An earlier process may have crashed between a rename and its sync.
        journal.vfs.sync_dir(dir).map_err(failed)?;
        let mut names = BTreeSet::new();
        for file in journal.vfs.list(dir).map_err(failed)? {
            let name = file.strip_suffix(COPY).unwrap_or(&file);
            if file.ends_with(TEMPORARY) {
                journal.vfs.remove(&dir.join(&file)).map_err(failed)?;
            } else if name != LOCK && !name.contains(['.', '~']) {
                names.insert(name.to_owned());
            }
        }
        let mut found = Found::default();
        for name in names {
            match journal.recover(&name)? {
                Some(content) => drop(found.records.insert(name, content)),
                None => drop(found.damaged.insert(name)),
            }
        }
        Ok((journal, found))
    }

    /// The path of a record, for messages.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn files(&self, name: &str, suffix: &str) -> [PathBuf; 2] {
        ["", COPY].map(|copy| self.dir.join(format!("{name}{copy}{suffix}")))
    }

    fn recover(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let [first, second] = self.files(name, "").map(|path| self.read(&path));
        let (first, second, path) = (first?, second?, self.path(name));
        let is_whole = first == second;
        let Some(content) = first.or(second) else {
            error!(file = %path.display(), "a journal file and its copy are both damaged");
            return Ok(None);
        };
        if is_whole {
            lock(&self.state)
                .durable
                .insert(name.to_owned(), digest(&content));
        } else {
            warn!(file = %path.display(), "a journal file or its copy is damaged or incomplete; restoring it from the other one");
            if let Err(error) = self.put(name, &content) {
                warn!("{error}");
            }
        }
        Ok(Some(content))
    }

    /// None for a file that is missing or damaged.
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        let read = self.vfs.open(path, OpenMode::Read).and_then(|file| {
            let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
            file.read_exact_at(&mut bytes, 0).map(|()| bytes)
        });
        let bytes = match read {
            Ok(bytes) => bytes,
            Err(error) if error.kind() != io::ErrorKind::NotFound && never_began(&error) => {
                return Err(format!(
                    "cannot read {}: {error}; check its permissions and the limit of open files",
                    path.display()
                ));
            }
            Err(_) => return Ok(None),
        };
        let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
            return Ok(None);
        };
        let (head, content) = (String::from_utf8_lossy(&bytes[..end]), &bytes[end + 1..]);
        match head.split(' ').collect::<Vec<_>>()[..] {
            [MAGIC, version, sum] if sum == checksum(version, content) => match version {
                VERSION => Ok(Some(content.to_vec())),
                _ => Err(format!(
                    "{} has the format {version}, which this version cannot read; run a newer version",
                    path.display()
                )),
            },
            _ => Ok(None),
        }
    }

    /// Writes a record durably, unless it is unchanged.
    ///
    /// # Errors
    /// The reason and the remedy. The next start may find the old or the new content.
    pub(super) fn put(&self, name: &str, content: &[u8]) -> Result<(), String> {
        let (mut state, digest) = (lock(&self.state), digest(content));
        if state.durable.get(name) == Some(&digest) {
            return Ok(());
        }
        let head = format!("{MAGIC} {VERSION} {}\n", checksum(VERSION, content));
        let bytes = [head.as_bytes(), content].concat();
        let temporary = self.files(name, TEMPORARY);
        let written = self.change(&mut state, name, || {
            for path in &temporary {
                self.unlink(path)?;
                let file = self.vfs.open(path, OpenMode::CreateNew)?;
                file.write_all_at(&bytes, 0)?;
                file.sync_data()?;
            }
            let mut renames = temporary.iter().zip(self.files(name, ""));
            renames.try_for_each(|(from, to)| self.vfs.rename(from, &to))
        });
        match written {
            Ok(()) => drop(state.durable.insert(name.to_owned(), digest)),
            // The next write or start removes those that stay.
            Err(_) => temporary.iter().for_each(|path| drop(self.unlink(path))),
        }
        written
    }

    /// Removes a record durably, if it exists.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub(super) fn remove(&self, name: &str) -> Result<(), String> {
        let files = self.files(name, "");
        let unlink = || files.iter().try_for_each(|path| self.unlink(path));
        self.change(&mut lock(&self.state), name, unlink)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        match self.vfs.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn change(
        &self,
        state: &mut State,
        name: &str,
        change: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), String> {
        let path = self.path(name);
        if state.has_failed {
            return Err(format!(
                "cannot write {}, because an earlier sync has failed; check the disk and restart the agent",
                path.display()
            ));
        }
        state.durable.remove(name);
        let sync = |()| {
            self.vfs
                .sync_dir(&self.dir)
                .inspect_err(|_| state.has_failed = true)
        };
        change().and_then(sync).map_err(|error| {
            let remedy = if is_out_of_space(&error) {
                "free space on the agent's disk and retry"
            } else if is_out_of_files(&error) {
                "raise the agent's limit of open files and retry"
            } else {
                "check the agent's disk and permissions"
            };
            format!("cannot write {}: {error}; {remedy}", path.display())
        })
    }
}

/// It covers the version, so that damage to the version is not taken for a newer format.
fn checksum(version: &str, content: &[u8]) -> String {
    digest(&[version.as_bytes(), b"\n", content].concat())
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::sim::{CrashKind, Fault, SimFs};

    use super::*;

    fn open(fs: &SimFs) -> (Journal, Found) {
        Journal::open(fs.shared(), Path::new("/agent")).unwrap()
    }

    fn content(fs: &SimFs, name: &str) -> Option<String> {
        let (_, mut found) = open(fs);
        assert!(found.damaged.is_empty());
        found
            .records
            .remove(name)
            .map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn power_loss_at_any_call_keeps_the_acknowledged_record() {
        let steps = [Some("one"), Some("two"), None, Some("three")];
        for seed in 0..800 {
            let fs = SimFs::new(seed);
            let (journal, _) = open(&fs);
            fs.fail_after(seed % 50);
            let apply = |step: &&Option<&str>| match step {
                Some(text) => journal.put("a", text.as_bytes()).is_ok(),
                None => journal.remove("a").is_ok(),
            };
            let done = steps.iter().take_while(apply).count();
            drop(journal);
            fs.crash(CrashKind::Power);
            let acknowledged = done.checked_sub(1).and_then(|last| steps[last]);
            let found = content(&fs, "a");
            let is_allowed =
                found.as_deref() == acknowledged || steps.get(done) == Some(&found.as_deref());
            assert!(is_allowed, "seed {seed}: {found:?} after {done} steps");
            fs.crash(CrashKind::Power);
            assert_eq!(content(&fs, "a"), found, "seed {seed}");
        }
    }

    #[test]
    fn damage_to_any_byte_of_one_file_is_repaired_and_to_both_is_reported() {
        let fs = SimFs::new(1);
        open(&fs).0.put("a", b"content").unwrap();
        let whole = fs.read_file("/agent/a").unwrap();
        for offset in 0..whole.len() as u64 {
            for file in ["/agent/a", "/agent/a.copy"] {
                fs.corrupt(file, offset, 3).unwrap();
                assert_eq!(content(&fs, "a").as_deref(), Some("content"));
                assert_eq!(fs.read_file(file).unwrap(), whole);
            }
        }
        fs.write_file("/agent/a", b"").unwrap();
        fs.corrupt("/agent/a.copy", 20, 1).unwrap();
        let (_, found) = open(&fs);
        assert!(found.records.is_empty() && found.damaged.contains("a"));
    }

    #[test]
    fn full_disk_keeps_the_old_record_and_allows_a_start_and_a_removal() {
        let fs = SimFs::new(1);
        let (journal, _) = open(&fs);
        journal.put("a", b"old").unwrap();
        fs.set_capacity(Some(0));
        assert!(journal.put("a", b"new").unwrap_err().contains("free space"));
        drop(journal);
        assert_eq!(content(&fs, "a").as_deref(), Some("old"));
        open(&fs).0.remove("a").unwrap();
        assert_eq!(content(&fs, "a"), None);
    }

    #[test]
    fn failed_sync_of_the_directory_refuses_further_changes() {
        let fs = SimFs::new(1);
        let (journal, _) = open(&fs);
        journal.put("a", b"old").unwrap();
        fs.fail_next(Fault::SyncDir);
        journal.remove("a").unwrap_err();
        assert!(
            journal
                .remove("a")
                .unwrap_err()
                .contains("restart the agent")
        );
    }

    #[test]
    fn spent_descriptors_fail_only_the_changes_meanwhile() {
        let fs = SimFs::new(1);
        let (journal, _) = open(&fs);
        journal.put("a", b"old").unwrap();
        fs.set_out_of_files(true);
        assert!(
            journal
                .put("a", b"new")
                .unwrap_err()
                .contains("limit of open files")
        );
        fs.set_out_of_files(false);
        journal.put("a", b"new").unwrap();
        drop(journal);
        fs.crash(CrashKind::Power);
        assert_eq!(content(&fs, "a").as_deref(), Some("new"));
    }

    #[test]
    fn second_process_and_newer_format_are_refused() {
        let fs = SimFs::new(1);
        let refusal = || {
            Journal::open(fs.shared(), Path::new("/agent"))
                .err()
                .unwrap()
        };
        let first = open(&fs);
        assert!(refusal().contains("another agent"));
        drop(first);
        let newer = format!("{MAGIC} 2 {}\nx", checksum("2", b"x"));
        fs.write_file("/agent/a", newer.as_bytes()).unwrap();
        assert!(refusal().contains("newer version"));
    }
}
