//! Opens the engine, migrates one of an older format, or rebuilds one that is damaged.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raft_log::snapshot::{RestorePoint, SnapshotStore};
use raft_log::vfs::{RealFs, SharedVfs, Vfs, is_out_of_space};
use raft_log::{Index, Log};
use tracing::warn;

use crate::config::Config;
use crate::error::NodeError;
use crate::files::directory::Disks;
use crate::files::identity::{FORMAT_ENGINE, IdentityError, raise_format};
use crate::files::overlay::Overlay;
use flotilla_engine::lsm::{LsmEngine, LsmOptions, RESERVE};
use flotilla_engine::{Engine, EngineError, Trouble};
use flotilla_keyspace::mvcc::Survey;

/// Damaged engine directories that are kept for inspection.
const ASIDE_MAX: u32 = 8;

const KEPT: &str = "cannot rebuild the storage engine; starting with its suspect table";

/// Opens the engine. One that is damaged is moved aside, and the empty one that takes its place is filled from the
/// log, when the log begins with the first entry or follows a snapshot; else nothing is touched. An error that says nothing of the
/// files ends the start, and leaves them where they are.
///
/// An engine that opens is rebuilt too if a table in which an earlier run found damage is still damaged, unless there is an [`obstacle`].
pub(crate) fn open(
    disks: &Disks,
    config: &Config,
    log: &Log,
    snapshots: &SnapshotStore,
    options: LsmOptions,
) -> Result<Arc<dyn Engine>, NodeError> {
    let dir = config.data_dir.join("engine");
    let (error, is_usable) = match open_lsm(disks, &config.data_dir, options.clone()) {
        Ok(engine) => {
            let Err(error) = engine.verify_suspects() else {
                return Ok(Arc::new(engine));
            };
            if let Some(reason) = obstacle(&error, &engine, &disks.vfs, &dir, log, snapshots) {
                warn!(%error, %reason, "{KEPT}");
                return Ok(Arc::new(engine));
            }
            (error, true)
        }
        Err(error) => {
            let restorable = is_restorable(log, snapshots)?;
            (rebuildable(error, &dir, restorable)?, false)
        }
    };
    match move_aside(disks.engine.as_ref(), &config.data_dir, &dir) {
        Ok(aside) => {
            warn!(%error, moved_to = %aside, "the storage engine is damaged; rebuilding it from the log, or from a snapshot and the log");
        }
        Err(reason) if is_usable && dir.exists() => warn!(%error, %reason, "{KEPT}"),
        Err(reason) => return Err(reason),
    }
    Ok(open_claimed(disks, &config.data_dir, options)?)
}

/// Adds advice to the error of a start that has found damage in the engine twice.
pub(crate) fn not_rebuilt(error: NodeError) -> NodeError {
    let Some(EngineError { context, source }) = error.engine_damage() else {
        return error;
    };
    let text = format!(
        "{source}; the engine was not rebuilt: run `flotilla engine verify`, then replace the member, restore a backup, or copy the \
         intact data with `flotilla log salvage`"
    );
    NodeError::Engine(EngineError {
        context: context.clone(),
        source: text.into(),
    })
}

/// The error of a start whose host has failed for this cause.
pub fn replay_failed(engine: &dyn Engine, cause: String) -> NodeError {
    if engine.damage().is_none() {
        return NodeError::Host(cause);
    }
    let text = format!(
        "{cause}; the next start rebuilds the engine if it can; otherwise restore a backup, or copy the intact data with `flotilla log salvage`"
    );
    NodeError::Engine(EngineError {
        context: "replay the log".to_owned(),
        source: text.into(),
    })
}

/// Whether the log of each group begins with the first entry or follows a good snapshot.
pub fn is_restorable(log: &Log, snapshots: &SnapshotStore) -> Result<bool, NodeError> {
    let mut restorable = true;
    for group in log.groups() {
        let info = log.group(group);
        let complete = info.is_none_or(|info| info.base.index == Index::ZERO);
        restorable &= complete
            || matches!(
                snapshots.restore(log, group)?,
                RestorePoint::Snapshot { .. }
            );
    }
    Ok(restorable)
}

/// Why an engine whose suspect table gave this error must not be replaced. It still serves other keys, so any doubt keeps it.
fn obstacle(
    error: &EngineError,
    engine: &LsmEngine,
    vfs: &SharedVfs,
    dir: &Path,
    log: &Log,
    snapshots: &SnapshotStore,
) -> Option<String> {
    if error.trouble() != Trouble::Damage {
        return Some("the table cannot be verified".to_owned());
    }
    let is_ahead = engine.marks().iter().any(|mark| {
        log.group(mark.group)
            .is_some_and(|info| info.last_index < mark.index)
    });
    if is_ahead {
        return Some("the log ends before the engine's applied index".to_owned());
    }
    // The old files stay, and the new engine needs room for its merges.
    let needed = engine.disk_bytes().saturating_mul(2);
    if !vfs.available(dir).is_ok_and(|free| free >= needed) {
        return Some(format!("a rebuild needs {needed} bytes of free disk space"));
    }
    match is_restorable(log, snapshots) {
        Ok(true) => None,
        Ok(false) => Some("the log and the snapshots do not reach back far enough".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

/// The file system of a read-only engine in `dir`.
fn overlay_of(disk: &RealFs, dir: &Path, limit: (u64, u64), options: &LsmOptions) -> Overlay {
    // With this much free space the engine accepts the log's tail, but starts no large merge.
    let overlay = Overlay::sharing(limit, options.memtable_bytes).on(disk);
    // An empty reserve makes the engine count as full until there is room to refill it, and here there never is. The file may not exist.
    let _ = overlay.remove(&dir.join(RESERVE));
    overlay
}

/// Opens the engine on an overlay with these limits, where it also migrates an older format. A damaged engine is not rebuilt.
pub(crate) fn open_read_only(
    disk: &RealFs,
    data_dir: &Path,
    limit: (u64, u64),
    options: LsmOptions,
) -> Result<Arc<dyn Engine>, NodeError> {
    let dir = data_dir.join("engine");
    let overlay = Arc::new(overlay_of(disk, &dir, limit, &options));
    match LsmEngine::open_in(overlay, &dir, options, &mut || Ok(())) {
        Ok(engine) => {
            if engine.verify_suspects().is_err() {
                engine.correct_pages();
            }
            Ok(Arc::new(engine.without_headroom()))
        }
        Err(error) if error.trouble() == Trouble::Damage => {
            let text = format!(
                "{error}; open the directory, or a copy of it, for writing, which rebuilds the engine if the log allows it"
            );
            Err(NodeError::Engine(EngineError {
                context: "open the engine read-only".to_owned(),
                source: Box::new(io::Error::new(io::ErrorKind::InvalidData, text)),
            }))
        }
        Err(error) => Err(NodeError::Engine(error)),
    }
}

/// Opens the engine of a locked data directory, and creates or migrates it if necessary. `IDENTITY` gets the engine's format before
/// the new files count, so older versions refuse the directory by its format.
pub fn open_claimed(
    disks: &Disks,
    data_dir: &Path,
    options: LsmOptions,
) -> Result<Arc<dyn Engine>, EngineError> {
    Ok(Arc::new(open_lsm(disks, data_dir, options)?))
}

fn open_lsm(disks: &Disks, data_dir: &Path, options: LsmOptions) -> Result<LsmEngine, EngineError> {
    let mut claim =
        || raise_format(disks.vfs.as_ref(), data_dir, FORMAT_ENGINE).map_err(claim_failed);
    let dir = data_dir.join("engine");
    let engine = LsmEngine::open_in(Arc::clone(&disks.engine), &dir, options, &mut claim)?;
    // An engine of format 4 needs no migration, and `LsmEngine::open` migrates one without a claim.
    claim()?;
    Ok(engine)
}

/// The result is never [`Trouble::Damage`], for which a sound engine would be moved aside.
fn claim_failed(error: IdentityError) -> EngineError {
    let kind = match &error {
        IdentityError::Io { source, .. } if is_out_of_space(source) => io::ErrorKind::StorageFull,
        IdentityError::Io { source, .. } if Trouble::of(source) == Trouble::Passing => {
            io::ErrorKind::WouldBlock
        }
        _ => io::ErrorKind::Other,
    };
    EngineError {
        context: "record the format of the data directory".to_owned(),
        source: Box::new(io::Error::new(kind, error)),
    }
}

/// What an engine's directory holds. Opening an engine cleans up in its directory and migrates an older format, so call this on a copy.
///
/// # Errors
/// The engine cannot be opened or read.
pub fn survey(dir: &Path) -> Result<Survey, EngineError> {
    // Nothing is written to it, so it need not be closed.
    let engine: Arc<dyn Engine> = Arc::new(LsmEngine::open(dir, LsmOptions::default())?);
    Survey::of(engine.as_ref())
}

/// What the engine holds before anything else of a start has looked at it; nothing when it is damaged, for then it is
/// rebuilt.
///
/// # Errors
/// It cannot be read, and may be whole.
pub(crate) fn survey_at_start(disks: &Disks, data_dir: &Path) -> Result<Survey, String> {
    let engine = open_claimed(disks, data_dir, LsmOptions::default());
    match engine.and_then(|engine| Survey::of(engine.as_ref())) {
        Ok(survey) => Ok(survey),
        Err(error) if error.trouble() == Trouble::Damage => Ok(Survey::default()),
        Err(error) => Err(error.to_string()),
    }
}

/// Gives the error back when a new engine, filled from the log, is the answer to it; else why the start ends here.
fn rebuildable(error: EngineError, dir: &Path, complete: bool) -> Result<EngineError, NodeError> {
    if error.trouble() != Trouble::Damage {
        Err(NodeError::Engine(error))
    } else if complete {
        Ok(error)
    } else {
        let dir = dir.to_owned();
        Err(NodeError::EngineLost { dir, cause: error })
    }
}

fn move_aside(disk: &dyn Vfs, data_dir: &Path, dir: &Path) -> Result<String, NodeError> {
    for number in 1..=ASIDE_MAX {
        let aside = data_dir.join(format!("engine.damaged-{number}"));
        if aside.exists() {
            continue;
        }
        // Up to 256 MiB without data. Where it cannot be removed, it goes along.
        let _ = disk.remove(&dir.join(RESERVE));
        disk.rename(dir, &aside)
            .map_err(|error| NodeError::io("cannot move aside", dir, error))?;
        disk.sync_dir(data_dir)
            .map_err(|error| NodeError::io("cannot sync", data_dir, error))?;
        return Ok(aside.display().to_string());
    }
    Err(NodeError::io(
        "there are already eight engine.damaged directories; remove them from",
        data_dir,
        io::ErrorKind::AlreadyExists.into(),
    ))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests prepare directories")]
mod tests {
    use std::fs;
    use std::io::{Error, ErrorKind};

    use raft_log::{NodeId, StoreId};

    use super::*;
    use crate::files::identity::{Identity, read_format};

    #[test]
    fn released_reserve_is_hidden_from_a_reader_and_stays_on_disk() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), RealFs::new());
        let create = raft_log::vfs::OpenMode::CreateNew;
        disk.open(&dir.path().join(RESERVE), create).unwrap();
        let overlay = overlay_of(&disk, dir.path(), (1 << 20, 0), &LsmOptions::default());
        assert!(overlay.list(dir.path()).unwrap().is_empty());
        assert_eq!(disk.list(dir.path()).unwrap(), [RESERVE]);
    }

    #[test]
    fn read_only_engine_with_little_memory_reports_no_full_disk() {
        let data = tempfile::tempdir().unwrap();
        survey(&data.path().join("engine")).unwrap();
        let options = LsmOptions {
            memtable_bytes: 1 << 20,
            ..LsmOptions::default()
        };
        let engine = open_read_only(&RealFs::new(), data.path(), (64 << 20, 0), options).unwrap();
        assert!(!engine.out_of_space());
        assert_eq!(engine.room_for_writes(), None);
    }

    /// A data directory of the first format, without an engine.
    fn directory() -> (tempfile::TempDir, SharedVfs) {
        let data = tempfile::tempdir().unwrap();
        let vfs: SharedVfs = Arc::new(RealFs::new());
        let identity = Identity {
            store: StoreId(7),
            cluster: 8,
            member: NodeId(9),
            name: "default".to_owned(),
            boot: 0,
        };
        identity.write(vfs.as_ref(), data.path()).unwrap();
        (data, vfs)
    }

    #[test]
    fn new_or_unclaimed_engine_is_opened_and_identity_gets_its_format() {
        let format_after_open = |exists| {
            let (data, vfs) = directory();
            if exists {
                survey(&data.path().join("engine")).unwrap();
            }
            let format = || read_format(vfs.as_ref(), data.path()).unwrap();
            assert_eq!(format(), Some(1));
            survey_at_start(&Disks::unpinned(&vfs), data.path()).unwrap();
            format()
        };
        assert_eq!(
            [false, true].map(format_after_open),
            [Some(FORMAT_ENGINE); 2]
        );
    }

    #[test]
    fn unwritable_identity_fails_the_open_and_is_no_damage_of_the_engine() {
        let (data, vfs) = directory();
        let obstacle = data.path().join("IDENTITY.tmp");
        fs::create_dir(&obstacle).unwrap();
        let open =
            || open_claimed(&Disks::unpinned(&vfs), data.path(), LsmOptions::default()).map(drop);
        let error = open().unwrap_err();
        assert_eq!(error.trouble(), Trouble::Final, "{error}");
        assert!(error.to_string().contains("IDENTITY"), "{error}");
        assert!(!data.path().join("engine/version").exists());
        fs::remove_dir(&obstacle).unwrap();
        open().unwrap();
    }

    fn failed(kind: ErrorKind) -> EngineError {
        EngineError {
            context: "open it".to_owned(),
            source: Box::new(Error::from(kind)),
        }
    }

    #[test]
    fn engine_moved_aside_takes_no_reserve_along() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("engine");
        fs::create_dir(&dir).unwrap();
        for name in ["version", RESERVE] {
            fs::write(dir.join(name), "x").unwrap();
        }
        let aside = move_aside(&RealFs::new(), data.path(), &dir).unwrap();
        let left = fs::read_dir(aside).unwrap();
        let names: Vec<_> = left.map(|file| file.unwrap().file_name()).collect();
        assert_eq!(names, ["version"]);
    }

    /// An engine that could not be read for want of permission was called lost, with the advice to restore a backup.
    #[test]
    fn engine_that_cannot_be_read_now_is_neither_lost_nor_rebuilt() {
        let dir = Path::new("engine");
        let kinds = [
            ErrorKind::PermissionDenied,
            ErrorKind::Interrupted,
            ErrorKind::Other,
        ];
        for (complete, kind) in [false, true]
            .into_iter()
            .flat_map(|c| kinds.map(|k| (c, k)))
        {
            let refused = rebuildable(failed(kind), dir, complete);
            let error = refused.expect_err("it may be whole");
            assert!(matches!(error, NodeError::Engine(_)), "{error}");
            assert!(!error.is_damage());
        }
        let lost = rebuildable(failed(ErrorKind::InvalidData), dir, false);
        assert!(matches!(lost, Err(NodeError::EngineLost { .. })));
        assert!(rebuildable(failed(ErrorKind::InvalidData), dir, true).is_ok());
    }
}
