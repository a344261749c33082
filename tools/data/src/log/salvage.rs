//! `flotilla log salvage`: what can be trusted of a damaged data directory, in a new one.
//!
//! The node's `salvage` makes the copy, and this module prints its report.

use std::fmt::Write;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use flotilla_node::salvage::{Salvage, Salvaged};
use raft_log::vfs::{RealFs, SharedVfs};
use serde_json::json;

use super::verify::Owner;
use super::{Dir, INTO_STRING, segments};
use crate::failure::{Failure, failure_of, print, warn};
use flotilla_cli_common::table::columns;

/// Flags of `flotilla log salvage`.
#[derive(Args, Debug)]
pub(super) struct SalvageArgs {
    #[command(flatten)]
    dir: Dir,
    /// The new data directory; it must be empty or not exist
    #[arg(long)]
    to: PathBuf,
    /// Exit with 0, and not with 3, if the copy has lost data
    #[arg(long)]
    accept_loss: bool,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &SalvageArgs) -> Result<(), Failure> {
    segments(&args.dir)?;
    let from = &args.dir.data_dir;
    let salvage = Salvage::new(from, &args.to).map_err(failure_of)?;
    let vfs: SharedVfs = Arc::new(RealFs::new());
    let owner = Owner::of(&vfs, from, &args.dir.log())?;
    let done = salvage
        .run(owner.store, flotilla_node::salvage::replay)
        .map_err(|error| {
            failure_of(error).map(|text| match args.to.exists() {
                true => format!("{text}; {} is incomplete, remove it", args.to.display()),
                false => text,
            })
        })?;
    print(&match args.json {
        true => to_json(args, &done, &owner),
        false => to_text(args, &done, &owner),
    })?;
    if let Some(loss) = done.loss_of_log() {
        warn(&loss);
    }
    if !done.lost.is_empty() {
        warn(
            "DATA WAS LOST: parts of the storage engine's tables could not be copied; the report lists them",
        );
    }
    if !done.is_loss() || args.accept_loss {
        return Ok(());
    }
    Err(Failure::Damaged(format!(
        "{} has all that could be saved, but may lack data; --accept-loss exits with 0 despite that",
        args.to.display()
    )))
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

fn damage(done: &Salvaged) -> Vec<String> {
    let of_log = done.log.damage.iter().map(ToString::to_string);
    of_log.chain(done.engine_damage.iter().cloned()).collect()
}

/// What is worth a word besides the groups.
fn notes(args: &SalvageArgs, done: &Salvaged, owner: &Owner) -> Vec<String> {
    let report = &done.log;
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
    let engine = done.copied.iter().filter(|name| name.starts_with("engine"));
    match engine.count() {
        0 => {}
        count => notes.push(format!(
            "the log does not begin at its first entry, so {count} files of the engine were copied: what came before is \
             in them"
        )),
    }
    if !done.lost.is_empty() {
        notes.push(
            "the copy differs from what earlier backups continue: back it up to a new archive"
                .to_owned(),
        );
    } else if !done.engine_damage.is_empty() {
        notes.push("the damage in the engine cost no data".to_owned());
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
    if done.is_loss() {
        notes.push(
            "what is lost may be more than is known here, and may have been acknowledged: a member of a cluster must \
             not go on with this copy, remove it and add it again"
                .to_owned(),
        );
        notes.push(format!(
            "the loss may include users or `auth enable`, so a server serves the copy only on Unix sockets until you delete {}",
            args.to.join("SALVAGED").display()
        ));
    }
    notes.push(format!(
        "{} opens and verifies; {} was not changed",
        args.to.display(),
        args.dir.data_dir.display()
    ));
    notes
}

fn to_text(args: &SalvageArgs, done: &Salvaged, owner: &Owner) -> String {
    let report = &done.log;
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
    for damage in damage(done) {
        writeln!(out, "damage: {damage}").expect(INTO_STRING);
    }
    for loss in &done.lost {
        writeln!(out, "lost: {loss}").expect(INTO_STRING);
    }
    for note in notes(args, done, owner) {
        writeln!(out, "note: {note}").expect(INTO_STRING);
    }
    out
}

fn to_json(args: &SalvageArgs, done: &Salvaged, owner: &Owner) -> String {
    let report = &done.log;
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
    let lost = done.lost.iter().map(|loss| {
        let keys = loss.keys.as_ref();
        json!({
            "keyspace": loss.keyspace,
            "from": keys.map(|(from, _)| from.escape_ascii().to_string()),
            "to": keys.map(|(_, to)| to.escape_ascii().to_string()),
            "what": loss.what,
        })
    });
    let value = json!({
        "loss": done.is_loss(),
        "batches_not_copied": report.batches_not_copied,
        "groups": groups.collect::<Vec<_>>(),
        "damage": damage(done),
        "lost": lost.collect::<Vec<_>>(),
        "copied": done.copied,
        "notes": notes(args, done, owner),
    });
    format!("{value}\n")
}
