//! What happened: the newest 1,000 events in memory, and more of them in the file `EVENTS`, so that last night can be read after a
//! restart.
//!
//! Each event is a line of JSON. A file that is full becomes `EVENTS.old`, in the place of the one before. Nothing is synced, and a file
//! that cannot be written is left as it is: its loss harms nobody. The files are read only when somebody asks for earlier events.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use raft_log::vfs::{OpenMode, SharedVfs, VfsFile};

use super::backups::{self, Backups};
use crate::support::clock::today;

/// Events in memory.
const KEPT: usize = 1_000;
/// Bytes of each of the two files.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Characters of a text.
const TEXT_MAX: usize = 1_000;
const FILE: &str = "EVENTS";
const OLD: &str = "EVENTS.old";

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// When, by the clock of the member that tells.
    pub at: SystemTime,
    /// What it is about: `leader`, `member`, `access`, `link`, `alert`, `alert-end`, `snapshot`, `compaction`, `backup`, `pause`, `start`, `stop`.
    /// There may be more some day.
    pub kind: String,
    /// A sentence.
    pub text: String,
}

impl Event {
    fn line(&self) -> String {
        let at = self.at.duration_since(SystemTime::UNIX_EPOCH);
        let mut line = format!(
            "{{\"at\":{:.3},\"kind\":",
            at.unwrap_or_default().as_secs_f64()
        );
        quote(&self.kind, &mut line);
        line.push_str(",\"text\":");
        quote(&self.text, &mut line);
        line.push_str("}\n");
        line
    }

    /// Reads a line that [`Event::line`] made; none for any other.
    fn read(line: &str) -> Option<Self> {
        let (at, rest) = line.strip_prefix("{\"at\":")?.split_once(",\"kind\":")?;
        let at = Duration::try_from_secs_f64(at.parse().ok()?).ok()?;
        let (kind, rest) = unquote(rest)?;
        let (text, rest) = unquote(rest.strip_prefix(",\"text\":")?)?;
        let at = SystemTime::UNIX_EPOCH.checked_add(at)?;
        (rest == "}").then_some(Self { at, kind, text })
    }
}

/// A text as a string of JSON.
fn quote(text: &str, into: &mut String) {
    into.push('"');
    for one in text.chars() {
        match one {
            '"' | '\\' => into.extend(['\\', one]),
            ..' ' => write!(into, "\\u{:04x}", u32::from(one))
                .expect("writing to a string does not fail"),
            _ => into.push(one),
        }
    }
    into.push('"');
}

/// Takes off a string that [`quote`] made.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut rest = text.strip_prefix('"')?.chars();
    let mut found = String::new();
    loop {
        let one = match rest.next()? {
            '"' => return Some((found, rest.as_str())),
            '\\' => match rest.next()? {
                'u' => {
                    let (digits, after) = rest.as_str().split_at_checked(4)?;
                    rest = after.chars();
                    char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
                }
                escaped => escaped,
            },
            plain => plain,
        };
        found.push(one);
    }
}

/// The events of a member.
pub struct Events {
    vfs: SharedVfs,
    dir: PathBuf,
    state: Mutex<State>,
    /// Set once the events of earlier runs are in memory.
    backups: OnceLock<Backups>,
    /// Held while a file is written, so that no other thread has to wait for the disk.
    file: Mutex<Option<(Box<dyn VfsFile>, u64)>>,
}

#[derive(Default)]
struct State {
    kept: VecDeque<Event>,
    /// How many there have ever been in this run.
    count: u64,
    /// Lines that are in no file yet.
    unwritten: String,
    /// The lines that this run has added to the files.
    written: usize,
}

impl Events {
    /// Those of a data directory, with what earlier runs left there.
    pub fn open(vfs: &SharedVfs, dir: &Path) -> Self {
        Self {
            backups: OnceLock::new(),
            vfs: SharedVfs::clone(vfs),
            dir: dir.to_owned(),
            state: Mutex::default(),
            file: Mutex::new(None),
        }
    }

    /// The latest backup of each keyspace. The first call reads the events of earlier runs.
    pub fn backups(&self) -> &Backups {
        self.backups.get_or_init(|| {
            let _no_writes = self.file.lock().unwrap_or_else(PoisonError::into_inner);
            let mut all = VecDeque::new();
            for name in [OLD, FILE] {
                let text = read(&self.vfs, &self.dir.join(name)).unwrap_or_default();
                all.extend(text.lines().filter_map(Event::read));
            }
            let mut state = self.state();
            // Those of this run are in memory, with their exact times.
            all.truncate(
                all.len()
                    .saturating_sub(state.written.min(state.kept.len())),
            );
            all.append(&mut state.kept);
            let backups = Backups::of_events(all.iter());
            all.drain(..all.len().saturating_sub(KEPT));
            state.kept = all;
            backups
        })
    }

    /// Notes something that happened now. It does not wait for the disk.
    pub fn note(&self, kind: &str, text: impl Into<String>) {
        let mut text = text.into();
        if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
            text.truncate(end);
        }
        let event = Event {
            at: SystemTime::UNIX_EPOCH + today(),
            kind: kind.to_owned(),
            text,
        };
        let mut state = self.state();
        // On a disk that takes nothing the newest lines are lost.
        if (state.unwritten.len() as u64) < FILE_BYTES_MAX {
            state.unwritten.push_str(&event.line());
        }
        if state.kept.len() == KEPT {
            state.kept.pop_front();
        }
        state.kept.push_back(event);
        state.count += 1;
    }

    /// Notes the start of a run.
    pub fn note_start(&self) {
        self.note(
            "start",
            format!("started version {}", env!("CARGO_PKG_VERSION")),
        );
    }

    /// Those that are younger than a moment, the oldest first.
    pub fn since(&self, moment: SystemTime) -> Vec<Event> {
        self.backups();
        let state = self.state();
        let young = state.kept.iter().filter(|event| event.at > moment);
        young.cloned().collect()
    }

    /// Records that a client has read a whole backup of the keyspace with this label.
    pub fn backup_read(&self, label: &str) {
        self.note(backups::EVENT, self.backups().complete(label));
    }

    /// The same for the keyspace of a group. `registry` is the default keyspace.
    pub fn backup_of(&self, registry: &flotilla_keyspace::mvcc::Store, group: raft_log::GroupId) {
        backups::label_of_group(registry, group).inspect(|label| self.backup_read(label));
    }

    /// Those that came after so many, and how many there are now.
    pub fn after(&self, count: u64) -> (u64, Vec<Event>) {
        let state = self.state();
        let new = usize::try_from(state.count.saturating_sub(count)).unwrap_or(usize::MAX);
        let known = state.kept.len().saturating_sub(new);
        (state.count, state.kept.range(known..).cloned().collect())
    }

    /// Writes what is in no file yet. Whoever calls it may wait for the disk.
    pub fn write(&self) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let lines = std::mem::take(&mut self.state().unwritten);
        if lines.is_empty() {
            return;
        }
        let written = self.append(&mut file, lines.as_bytes());
        if let Err(error) = written {
            // Opened anew next time: somebody may have removed it, or made room.
            *file = None;
            tracing::debug!(%error, "cannot write the events file");
        } else {
            self.state().written += lines.lines().count();
        }
    }

    fn append(
        &self,
        file: &mut Option<(Box<dyn VfsFile>, u64)>,
        lines: &[u8],
    ) -> std::io::Result<()> {
        let path = self.dir.join(FILE);
        if file.is_none() {
            *file = Some(match self.vfs.open(&path, OpenMode::ReadWrite) {
                Ok(found) => {
                    let len = found.len()?;
                    // A line that a crash cut short ends here.
                    found.write_all_at(b"\n", len)?;
                    (found, len + 1)
                }
                Err(_) => (self.vfs.open(&path, OpenMode::CreateNew)?, 0),
            });
        }
        if file.as_ref().is_some_and(|(_, len)| *len >= FILE_BYTES_MAX) {
            *file = None;
            self.vfs.rename(&path, &self.dir.join(OLD))?;
            *file = Some((self.vfs.open(&path, OpenMode::CreateNew)?, 0));
        }
        let (file, len) = file.as_mut().expect("it was opened just now");
        file.write_all_at(lines, *len)?;
        *len += lines.len() as u64;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The text of a file, of which more than there can be is not read.
fn read(vfs: &SharedVfs, path: &Path) -> Option<String> {
    let file = vfs.open(path, OpenMode::Read).ok()?;
    let len = file.len().ok()?.min(3 * FILE_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).ok()?];
    file.read_exact_at(&mut bytes, 0).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raft_log::vfs::SimFs;

    use super::*;

    fn disk() -> (SharedVfs, PathBuf) {
        let vfs: SharedVfs = Arc::new(SimFs::new(1));
        let dir = PathBuf::from("/data");
        vfs.create_dir_all(&dir).unwrap();
        (vfs, dir)
    }

    fn texts(events: &Events) -> Vec<String> {
        let all = events.since(SystemTime::UNIX_EPOCH);
        all.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn events_are_there_after_a_restart_and_damaged_lines_are_passed_over() {
        let (vfs, dir) = disk();
        let events = Events::open(&vfs, &dir);
        let strange = "tab\t, \"quotes\", a \\ and an é\u{202e}";
        events.note("start", strange);
        events.write();
        events.note("leader", "a leads in term 1");
        events.write();
        let path = dir.join(FILE);
        let file = vfs.open(&path, OpenMode::ReadWrite).unwrap();
        let len = file.len().unwrap();
        file.write_all_at(
            b"{\"at\":1e999,\"kind\":\"x\",\"text\":\"\\uzzzz\"}\n\xff\xfe\n{\"at\":",
            len,
        )
        .unwrap();
        let again = Events::open(&vfs, &dir);
        assert_eq!(texts(&again), [strange, "a leads in term 1"]);
        let (count, new) = again.after(0);
        assert_eq!((count, new.len()), (0, 0));
        again.note("stop", "SIGTERM");
        assert_eq!(again.after(count).1[0].kind, "stop");
        again.write();
        assert_eq!(texts(&Events::open(&vfs, &dir)).len(), 3);
    }

    #[test]
    fn two_files_have_the_newest_events_and_memory_a_thousand() {
        let (vfs, dir) = disk();
        let events = Events::open(&vfs, &dir);
        for number in 0..4_000 {
            events.note("alert", format!("{number} {}", "x".repeat(900)));
            events.write();
        }
        let sizes = [FILE, OLD].map(|name| {
            vfs.open(&dir.join(name), OpenMode::Read)
                .unwrap()
                .len()
                .unwrap()
        });
        assert!(
            sizes.iter().all(|len| *len < FILE_BYTES_MAX + 2_000),
            "{sizes:?}"
        );
        assert_eq!(vfs.list(&dir).unwrap().len(), 2);
        for events in [events, Events::open(&vfs, &dir)] {
            let texts = texts(&events);
            assert_eq!(texts.len(), KEPT);
            assert!(texts[0].starts_with("3000 ") && texts[999].starts_with("3999 "));
        }
    }

    #[test]
    fn last_backup_is_known_after_a_restart_however_much_happened_since() {
        let (vfs, dir) = disk();
        let events = Events::open(&vfs, &dir);
        events.backup_read("dc1 (Consul)");
        (0..2 * KEPT).for_each(|_| events.note("alert", "x"));
        events.write();
        let again = Events::open(&vfs, &dir);
        assert!(
            again
                .since(SystemTime::UNIX_EPOCH)
                .iter()
                .all(|event| event.kind == "alert")
        );
        assert!(again.backups().of("dc1 (Consul)").at.is_some());
        assert_eq!(again.backups().of(backups::DEFAULT).at, None);
    }

    #[test]
    fn file_that_cannot_be_written_costs_nothing_but_itself() {
        let (vfs, _) = disk();
        let events = Events::open(&vfs, Path::new("/missing"));
        events.note("start", "here");
        events.write();
        events.write();
        assert_eq!(texts(&events), ["here"]);
    }
}
