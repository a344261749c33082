//! A configuration that was validated as a whole, with the place of each setting and notes on all that is not obeyed.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use multiraft::transport::PeerAccess;
use tracing::{info, warn};

use super::definitions::Registration;
use super::table::{self, Use};
use super::{Configuration, reader};

/// Where settings come from.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// A file, or the `.json` and `.hcl` files of a directory.
    Path(PathBuf),
    /// A file, or all files of a directory.
    AllFiles(PathBuf),
    /// HCL or JSON from the command line.
    Text {
        /// The flag, for messages.
        name: String,
        /// The settings.
        text: String,
    },
}

/// The last value that the sources give a key.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// The full name of the key, such as `tls.defaults.verify_incoming`.
    pub name: &'static str,
    /// The value as text. The `verify_` settings are `true` or `false`, and a minimum TLS version is `TLSv1_2` or `TLSv1_3`.
    pub value: String,
    pub(super) path: PathBuf,
    pub(super) line: Option<usize>,
}

impl Setting {
    /// `FILE:LINE`, or the flag.
    #[must_use]
    pub fn place(&self) -> String {
        place(&self.path, self.line)
    }
}

pub(super) fn place(path: &Path, line: Option<usize>) -> String {
    match line {
        Some(line) => format!("{}:{line}", path.display()),
        None => path.display().to_string(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// A valid key that nobody will miss.
    Unneeded,
    /// A valid key without effect.
    Ignored,
    /// Something that the operator should correct. `flotilla status` shows it.
    Problem,
}

/// A part of the configuration that is not obeyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) severity: Severity,
    /// The place, the key and the reason, on one line.
    pub(crate) text: String,
}

impl Note {
    pub(crate) fn new(severity: Severity, place: &str, text: &str) -> Self {
        let text = printable(&format!("{place}: {text}"));
        Self { severity, text }
    }

    pub(crate) fn log(&self) {
        match self.severity {
            Severity::Unneeded => info!("Consul's configuration: {}", self.text),
            _ => warn!("Consul's configuration: {}", self.text),
        }
    }
}

/// Escapes control characters, which keys and file names may contain.
fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for next in text.chars() {
        match next {
            '"' | '\'' | '\\' => escaped.push(next),
            _ => escaped.extend(next.escape_debug()),
        }
    }
    escaped
}

/// A valid configuration, which remembers its sources for a reload.
#[derive(Clone, Default)]
pub struct Checked {
    /// The settings and definitions.
    pub configuration: Configuration,
    /// `encrypt`, `encrypt_verify_incoming` and `serf_lan_allowed_cidrs`.
    pub peer_access: PeerAccess,
    pub(crate) sources: Vec<Source>,
    /// `http_config.block_endpoints`.
    pub(crate) blocked_endpoints: Vec<String>,
    pub(crate) registrations: Vec<Registration>,
    /// The notes about keys such as `servce`. Nobody knows what they define, so nothing that earlier files defined is removed.
    pub(crate) misspelt_definitions: Vec<String>,
    pub(crate) notes: Vec<Note>,
    /// The notes of the program that starts the server. They outlast a reload, like the settings that they are about.
    start_notes: Vec<Note>,
    /// `recursors`.
    pub(crate) recursors: Vec<String>,
    /// Keys that the table lists as ignored, but that this program obeys.
    obeyed: Vec<&'static str>,
    pub(super) settings: BTreeMap<&'static str, Setting>,
}

impl fmt::Debug for Checked {
    /// Without its parts, which contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checked").finish_non_exhaustive()
    }
}

impl Checked {
    /// Reads and validates the sources. A later one wins.
    ///
    /// # Errors
    /// One line for each unreadable file, wrong value, and protective setting that cannot be obeyed.
    pub fn read(sources: Vec<Source>) -> Result<Self, String> {
        reader::read(sources).map_err(|mistakes| {
            let lines = mistakes.iter().map(|mistake| {
                let place = place(&mistake.path, mistake.line);
                printable(&format!("{place}: {}", mistake.why))
            });
            lines.collect::<Vec<_>>().join("\n")
        })
    }

    /// The setting of a key, if a source has it.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&Setting> {
        self.settings.get(name)
    }

    /// All settings that the sources have, by name.
    pub fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.settings.values()
    }

    /// Notes that the program ignores a key, if a source has it.
    pub fn ignore(&mut self, name: &str, why: &str) {
        self.note(Severity::Ignored, name, &format!("ignored, because {why}"));
    }

    /// Withdraws the note that a key is ignored, also for later reloads.
    pub fn obey(&mut self, name: &'static str) {
        self.obeyed.push(name);
        if let Some(setting) = self.settings.get(name) {
            let start = printable(&format!("{}: {name}: ignored", setting.place()));
            self.notes.retain(|note| !note.text.starts_with(&start));
            self.start_notes
                .retain(|note| !note.text.starts_with(&start));
        }
    }

    /// Notes a problem with a key, if a source has it. `flotilla status` shows the note.
    pub fn warn(&mut self, name: &str, text: &str) {
        self.note(Severity::Problem, name, text);
    }

    fn note(&mut self, severity: Severity, name: &str, text: &str) {
        if let Some(setting) = self.settings.get(name) {
            let note = Note::new(severity, &setting.place(), &format!("{name}: {text}"));
            self.start_notes.push(note);
        }
    }

    /// Logs each key and definition that is not obeyed.
    pub fn log(&self) {
        self.start_notes.iter().for_each(Note::log);
        self.notes.iter().for_each(Note::log);
        let skipped = self.registrations.iter().flat_map(|one| &one.notes);
        skipped.for_each(Note::log);
    }

    /// Mistakes that the operator should correct, each with its place.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let of_definitions = self.registrations.iter().flat_map(|one| &one.notes);
        let notes = self.start_notes.iter().chain(&self.notes);
        let notes = notes.chain(of_definitions);
        let problems = notes.filter(|note| note.severity == Severity::Problem);
        problems.map(|note| note.text.clone()).collect()
    }

    /// Reads the sources again, for a server that was started with this configuration.
    ///
    /// # Errors
    /// As [`Self::read`]; also for each protective setting that has changed and needs a restart.
    pub(crate) fn read_again(&self) -> Result<Self, String> {
        let mut next = Self::read(self.sources.clone())?;
        next.start_notes.clone_from(&self.start_notes);
        for name in &self.obeyed {
            next.obey(name);
        }
        let mut refusals = Vec::new();
        for (name, usage) in table::keys() {
            let (old, new) = (self.settings.get(name), next.settings.get(name));
            let is_same = old.map(|one| &one.value) == new.map(|one| &one.value);
            let Some(place) = new.or(old).filter(|_| !is_same).map(Setting::place) else {
                continue;
            };
            let change = if new.is_some() { "changed" } else { "removed" };
            let text = format!("{name}: {change} since the start, which needs a restart");
            let note = Note::new(Severity::Problem, &place, &text);
            match usage {
                Use::Guard => refusals.push(note.text),
                Use::AtStart => next.notes.push(note),
                // A reload applies tokens.
                _ if self.obeyed.contains(&name)
                    && !name.ends_with("token")
                    && !name.starts_with("acl.tokens.") =>
                {
                    next.notes.push(note)
                }
                _ => {}
            }
        }
        match refusals.is_empty() {
            true => Ok(next),
            false => Err(refusals.join("\n")),
        }
    }
}
