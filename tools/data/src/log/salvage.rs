//! `flotilla log salvage`: what can be trusted of a damaged data directory, in a new one.
//!
//! The log is copied record by record by `raft_log::log::salvage`; snapshots that the log refers to and that verify are
//! copied as they are. The engine's files come along where the log does not make up the state by itself: because it was
//! compacted, or because what is damaged in it is in the engine's state already. `IDENTITY` comes last, so that a copy that was cut short is refused by every start.

use std::cell::RefCell;
use std::fmt::Write;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use kv_server::engine::{EngineError, Trouble};
use kv_server::mvcc::Survey;
use kv_server::node::survey;
use raft_log::log::salvage::{Covered, Report, Salvaged, salvage};
use raft_log::snapshot::Catalog;
use raft_log::vfs::{RealFs, SharedVfs};
use raft_log::{GroupId, Index, LogOptions, SnapshotRef};
use serde_json::json;

use super::verify::Owner;
use super::{Dir, INTO_STRING, failure_of, segments};
use crate::failure::{Failure, print};
use crate::output;
use flotilla_cli_common::table::columns;

/// Flags of `flotilla log salvage`.
#[derive(Args, Debug)]
pub(super) struct SalvageArgs {
    #[command(flatten)]
    dir: Dir,
    /// The new data directory; it must be empty or not exist
    #[arg(long)]
    to: PathBuf,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &SalvageArgs) -> Result<(), Failure> {
    segments(&args.dir)?;
    refuse_used(&args.dir.data_dir, &args.to)?;
    let vfs: SharedVfs = Arc::new(RealFs::new());
    let _locks = lock(&args.dir.data_dir)?;
    copy(args, &vfs).map_err(|failure| {
        let partial = args.to.exists();
        failure.map(|text| match partial {
            true => format!("{text}; {} is incomplete, remove it", args.to.display()),
            false => text,
        })
    })
}

fn copy(args: &SalvageArgs, vfs: &SharedVfs) -> Result<(), Failure> {
    let (from, to) = (&args.dir.data_dir, &args.to);
    let owner = Owner::of(vfs, from, &args.dir.log())?;
    let catalog = Catalog::new(Arc::clone(vfs), from.join("snap"), Some(owner.store));
    let found = RefCell::new(Vec::new());
    let has_snapshot = |group: GroupId, snapshot: &SnapshotRef| {
        let good = catalog.verify(group, snapshot).is_ok();
        if good {
            found.borrow_mut().push(catalog.file_of(group, snapshot));
        }
        good
    };
    let engine = RefCell::new(Copied::default());
    let covered = |group: GroupId| engine.borrow_mut().covered(from, to, group);
    let options = LogOptions::new(args.dir.log(), owner.store);
    let report = salvage(vfs, &options, &to.join("log"), &has_snapshot, &covered)
        .map_err(|error| failure_of(&error))?;
    let mut copied = copy_snapshots(from, to, &found.into_inner())?;
    let compacted = |told: &Salvaged| told.base > Index::ZERO;
    copied.extend(
        engine
            .into_inner()
            .settle(from, to, report.groups.iter().any(compacted))?,
    );
    if from.join("PEERS").exists() {
        copied.push(copy_file(from, to, Path::new("PEERS"))?);
    }
    if owner.damage.is_none() {
        copied.push(copy_file(from, to, Path::new("IDENTITY"))?);
    }
    sync_dir(to)?;
    print(&if args.json {
        to_json(args, &report, &owner, &copied)
    } else {
        to_text(args, &report, &owner, &copied)
    })?;
    if let Some(loss) = loss(&report) {
        // The copy is complete even if standard error is closed.
        let _ = io::Write::write_all(&mut io::stderr(), format!("warning: {loss}\n").as_bytes());
    }
    Ok(())
}

/// States what the copy lacks, if it may lack anything.
fn loss(report: &Report) -> Option<String> {
    let entries = report.groups.iter().map(|told| told.known.0 - told.last.0);
    let counts = [
        (entries.sum(), "entry", "entries"),
        (report.batches_not_copied, "batch", "batches"),
    ];
    let lost = counts.into_iter().filter(|(count, ..)| *count > 0);
    let lost: Vec<_> = lost
        .map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }))
        .collect();
    if lost.is_empty() {
        let text = "the old directory is damaged, so the copy may lack data; read the notes";
        return report.is_loss().then(|| text.to_owned());
    }
    Some(format!(
        "DATA WAS LOST: at least {} of the log could not be copied; acknowledged writes, and keyspaces created with them, may be missing",
        lost.join(" and ")
    ))
}

/// The engine's directory, copied when something depends on it.
#[derive(Default)]
struct Copied {
    files: Option<Vec<PathBuf>>,
    survey: Survey,
    /// Why the copy could not be opened, if the cause was a full disk.
    no_space: Option<EngineError>,
}

impl Copied {
    /// What the engine holds of a group. It is opened where it was copied to, as opening it writes.
    fn covered(&mut self, from: &Path, to: &Path, group: GroupId) -> Option<Covered> {
        if self.files.is_none() {
            let copied = copy_all(from, to, Path::new("engine")).ok()?;
            if copied.is_empty() {
                return None;
            }
            self.files = Some(copied);
            match survey(&to.join("engine")) {
                Ok(survey) => self.survey = survey,
                Err(error) if error.trouble() == Trouble::Full => self.no_space = Some(error),
                // One that cannot be opened covers nothing, and does not keep the log from being copied.
                Err(_) => {}
            }
        }
        let applied = self.survey.applied.get(&group)?;
        let applied = Some(applied).filter(|applied| applied.index > Index::ZERO)?;
        let membership = applied.membership.as_ref();
        Some(Covered {
            index: applied.index,
            term: applied.term,
            membership: membership.map(|(_, members)| members.encode()),
        })
    }

    /// Leaves the engine's files where the log begins behind its first entry, and else none: then the engine is rebuilt
    /// from the log.
    fn settle(self, from: &Path, to: &Path, needed: bool) -> Result<Vec<PathBuf>, Failure> {
        let name = Path::new("engine");
        if let Some(error) = self.no_space {
            // With more space the engine could cover entries that the copy of the log lacks.
            return Err(Failure::failed("cannot open the copy of the engine", error));
        }
        if let Some(files) = self.files {
            // The survey migrates a copy of an older format. That one is copied again, so that it matches `IDENTITY`.
            if needed && files.iter().all(|file| to.join(file).exists()) {
                return Ok(files);
            }
            let path = to.join(name);
            fs::remove_dir_all(&path).map_err(|error| {
                Failure::failed(format!("cannot remove {}", path.display()), error)
            })?;
        }
        match needed {
            true => copy_all(from, to, name),
            false => Ok(Vec::new()),
        }
    }
}

/// Never in place, and never over something.
fn refuse_used(from: &Path, to: &Path) -> Result<(), Failure> {
    let refuse = |why: &str| Err(Failure::Failed(format!("{}: {why}", to.display())));
    // A new volume has this folder.
    let is_used = |entry: io::Result<fs::DirEntry>| {
        !entry.is_ok_and(|entry| entry.file_name() == "lost+found")
    };
    match fs::read_dir(to).map(|mut entries| entries.any(is_used)) {
        Ok(true) => return refuse("the new directory must be empty or not exist"),
        Ok(false) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return refuse(&error.to_string()),
    }
    let absolute = |path: &Path| {
        std::path::absolute(path).map_err(|error| Failure::failed(path.display(), error))
    };
    let (from, to) = (absolute(from)?, absolute(to)?);
    // What is there already is compared by where it really is.
    let real = |path: &Path| {
        let there = path
            .ancestors()
            .find_map(|part| fs::canonicalize(part).ok());
        there.unwrap_or_else(|| path.to_owned())
    };
    if to.starts_with(&from) || real(&to).starts_with(real(&from)) {
        return refuse("the new directory must not be inside the old one");
    }
    Ok(())
}

/// Keeps a server from starting on the directory, and fails if one is running. The locks are shared, so the directory may be read-only. A
/// directory that was never locked has no lock files, and gets none.
pub(crate) fn lock(data_dir: &Path) -> Result<Vec<File>, Failure> {
    let paths = [data_dir.join("LOCK"), data_dir.join("log/LOCK")];
    let locked = paths.iter().filter(|path| path.exists()).map(|path| {
        let failed = |error| Failure::failed(format!("cannot lock {}", path.display()), error);
        let file = File::open(path).map_err(failed)?;
        match file.try_lock_shared() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(Failure::Failed(format!(
                "{} is in use by another process; stop it first",
                data_dir.display()
            ))),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    });
    locked.collect()
}

/// The snapshots, and the counter without which they are refused.
fn copy_snapshots(from: &Path, to: &Path, files: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    let mut names: Vec<&Path> = files
        .iter()
        .filter_map(|path| path.strip_prefix(from).ok())
        .collect();
    let counter = Path::new("snap/NUMBERS");
    if from.join(counter).exists() {
        names.push(counter);
    }
    names.iter().map(|name| copy_file(from, to, name)).collect()
}

/// A directory with all that is in it.
fn copy_all(from: &Path, to: &Path, name: &Path) -> Result<Vec<PathBuf>, Failure> {
    let path = from.join(name);
    let failed = |error| Failure::failed(format!("cannot list {}", path.display()), error);
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed)?,
    };
    let mut copied = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let name = name.join(entry.file_name());
        if entry.file_type().map_err(failed)?.is_dir() {
            copied.extend(copy_all(from, to, &name)?);
        } else {
            copied.push(copy_file(from, to, &name)?);
        }
    }
    Ok(copied)
}

/// One file, durably; its name below the data directory.
fn copy_file(from: &Path, to: &Path, name: &Path) -> Result<PathBuf, Failure> {
    let target = to.join(name);
    let dir = target.parent().unwrap_or(to);
    let copy = || -> io::Result<()> {
        output::create_dirs(dir)?;
        let mut copied = output::create(&target)?;
        io::copy(&mut File::open(from.join(name))?, &mut copied)?;
        copied.sync_all()
    };
    copy().map_err(|error| Failure::failed(format!("cannot copy {}", name.display()), error))?;
    // Up to the data directory, as parents may be new too.
    for dir in dir.ancestors().take_while(|dir| dir.starts_with(to)) {
        sync_dir(dir)?;
    }
    Ok(name.to_owned())
}

fn sync_dir(dir: &Path) -> Result<(), Failure> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| Failure::failed(format!("cannot sync {}", dir.display()), error))
}

/// What is worth a word besides the groups.
fn notes(args: &SalvageArgs, report: &Report, owner: &Owner, copied: &[PathBuf]) -> Vec<String> {
    let mut notes = Vec::new();
    for told in &report.groups {
        if let Some(reason) = &told.reason {
            let first = told.last.next();
            let gone = format!("entries {first} to {} are lost", told.known);
            notes.push(format!("{}: {gone}: {reason}", told.group));
        }
        if let Some(snapshot) = &told.dropped_snapshot {
            notes.push(format!(
                "{}: the snapshot at index {} is missing or does not verify, and is not referred to any more",
                told.group, snapshot.index
            ));
        }
    }
    let engine = copied.iter().filter(|name| name.starts_with("engine"));
    match engine.count() {
        0 => {}
        count => notes.push(format!(
            "the log does not begin at its first entry, so {count} files of the engine were copied: what came before is \
             in them"
        )),
    }
    if let Some(damage) = &owner.damage {
        notes.push(format!(
            "{damage}; the copy has none, and no server starts on it without"
        ));
    }
    if !report.damage.is_empty() {
        notes.push(
            "a loss is counted as far as what can be read tells of it: damage may have hidden more, and nothing behind a \
             batch that does not verify is kept"
                .to_owned(),
        );
    }
    if report.is_loss() {
        notes.push(
            "what is lost may be more than is known here, and may have been acknowledged: a member of a cluster must \
             not go on with this copy, remove it and add it again"
                .to_owned(),
        );
    }
    notes.push(format!(
        "{} opens and verifies; {} was not changed",
        args.to.display(),
        args.dir.data_dir.display()
    ));
    notes
}

fn to_text(args: &SalvageArgs, report: &Report, owner: &Owner, copied: &[PathBuf]) -> String {
    let mut out = String::new();
    // Behind damage there may have been more than is known.
    let or_more = if report.damage.is_empty() { "" } else { "+" };
    let rows = report.groups.iter().map(|told| {
        vec![
            told.group.0.to_string(),
            told.base.to_string(),
            told.last.to_string(),
            format!("{}{or_more}", told.known),
            (told.last.0 - told.base.0).to_string(),
            match told.known.0 - told.last.0 {
                0 if report.batches_not_copied > 0 => "unknown".to_owned(),
                lost => format!("{lost}{or_more}"),
            },
        ]
    });
    let header = ["GROUP", "BASE", "LAST", "WAS", "KEPT", "LOST"];
    columns(&mut out, &header, rows.collect());
    out.push('\n');
    for damage in &report.damage {
        writeln!(out, "damage: {damage}").expect(INTO_STRING);
    }
    for note in notes(args, report, owner, copied) {
        writeln!(out, "note: {note}").expect(INTO_STRING);
    }
    out
}

fn to_json(args: &SalvageArgs, report: &Report, owner: &Owner, copied: &[PathBuf]) -> String {
    let groups = report.groups.iter().map(|told| {
        json!({
            "group": told.group.0,
            "base_index": told.base.0,
            "last_index": told.last.0,
            "known_index": told.known.0,
            "lost": told.known.0 - told.last.0,
            "reason": told.reason,
            "dropped_snapshot": told.dropped_snapshot.as_ref().map(|snapshot| snapshot.index.0),
        })
    });
    let damage = report.damage.iter().map(ToString::to_string);
    let value = json!({
        "loss": report.is_loss(),
        "batches_not_copied": report.batches_not_copied,
        "groups": groups.collect::<Vec<_>>(),
        "damage": damage.collect::<Vec<_>>(),
        "copied": copied,
        "notes": notes(args, report, owner, copied),
    });
    format!("{value}\n")
}
