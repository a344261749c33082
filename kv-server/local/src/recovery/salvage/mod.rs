//! Copies what verifies of a stopped data directory into a new one, and lists what is lost.
//!
//! The log is copied record by record, with the snapshots that it refers to. The engine comes along if the log does not start at its first
//! entry: file by file if it verifies, and otherwise row by row, after which `repair` makes its keyspaces consistent. `IDENTITY` comes last,
//! so that every start refuses an unfinished copy. A copy that has lost anything gets the file `SALVAGED` before that.

mod repair;

use std::cell::{LazyCell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_log::log::salvage::{Covered, Report, salvage};
use raft_log::snapshot::Catalog;
use raft_log::vfs::{OpenMode, RealFs, SharedVfs, Vfs, VfsLock};
use raft_log::{GroupId, Index, Log, LogOptions, SnapshotRef, StoreId};

use crate::error::NodeError;
use crate::files::identity::{Identity, IdentityError};
use crate::files::overlay::Overlay;
use crate::files::salvaged;
use crate::membership::peers::PeerBook;
use crate::membership::peers::overflow;
use flotilla_engine::EngineError;
use flotilla_engine::lsm::{self, inspect};
use flotilla_keyspace::mvcc::Survey;
pub use flotilla_keyspace::salvage::Loss;
pub use repair::{Replay, Verified, replay_alone, verify_keyspace};

const COPY_BYTES: usize = 1 << 20;
/// The name of `IDENTITY` until the copy has passed its last check.
const UNVERIFIED: &str = "IDENTITY.unverified";

/// The result of a salvage.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// What became of the log.
    pub log: Report,
    /// The files that were copied as they are.
    pub copied: Vec<PathBuf>,
    /// The first error of each damaged file of the engine.
    pub engine_damage: Vec<String>,
    /// What the keyspaces have lost with that damage.
    pub lost: Vec<Loss>,
}

impl Salvaged {
    /// Whether the copy may lack anything.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        self.log.is_loss() || !self.lost.is_empty()
    }

    /// States what the copy of the log lacks, if it may lack anything.
    #[must_use]
    pub fn loss_of_log(&self) -> Option<String> {
        let entries = self
            .log
            .groups
            .iter()
            .map(|told| told.known.0 - told.last.0);
        let counts = [
            (entries.sum(), "entry", "entries"),
            (self.log.batches_not_copied, "batch", "batches"),
        ];
        let lost = counts.into_iter().filter(|(count, ..)| *count > 0);
        let lost: Vec<_> = lost
            .map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }))
            .collect();
        if lost.is_empty() {
            let text = "the old directory is damaged, so the copy may lack data";
            return self.log.is_loss().then(|| text.to_owned());
        }
        Some(format!(
            "DATA WAS LOST: at least {} of the log could not be copied; acknowledged writes, and keyspaces created with them, may be missing",
            lost.join(" and ")
        ))
    }
}

/// A salvage that has locked its source, and has written nothing yet.
pub struct Salvage<'a> {
    vfs: SharedVfs,
    from: &'a Path,
    to: &'a Path,
    _locks: Vec<Box<dyn VfsLock>>,
}

impl<'a> Salvage<'a> {
    /// # Errors
    /// `from` is in use, or `to` is inside it or not empty.
    pub fn new(from: &'a Path, to: &'a Path) -> Result<Self, NodeError> {
        let vfs: SharedVfs = Arc::new(RealFs::new());
        check_target(&*vfs, from, to)
            .map_err(|error| NodeError::NotRecoverable(format!("{}: {error}", to.display())))?;
        // These locks are shared, and create no file.
        let locks = ["LOCK", "log/LOCK"].map(|name| Overlay::new(0, 0).lock(&from.join(name)));
        let _locks = locks
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|error| NodeError::lock(from, error))?;
        Ok(Self {
            vfs,
            from,
            to,
            _locks,
        })
    }

    /// Makes the copy. `replay` verifies one whose engine had to be rewritten.
    ///
    /// # Errors
    /// No working copy can be made. The new directory then has no `IDENTITY`, unless its last sync failed.
    pub fn run(&self, store: StoreId, replay: Replay) -> Result<Salvaged, NodeError> {
        let Self { vfs, from, to, .. } = self;
        let catalog = Catalog::new(Arc::clone(vfs), from.join("snap"), Some(store));
        let snapshots = RefCell::new(Vec::new());
        let has_snapshot = |group: GroupId, snapshot: &SnapshotRef| {
            let is_good = catalog.verify(group, snapshot).is_ok();
            snapshots
                .borrow_mut()
                .extend(is_good.then(|| catalog.file_of(group, snapshot)));
            is_good
        };
        let engine = LazyCell::new(|| inspect::verify(vfs, &from.join("engine")));
        let survey = LazyCell::new(|| {
            let marks = engine
                .iter()
                .flatten()
                .flat_map(|report| report.marks.clone());
            // An engine that cannot be read covers nothing, and does not keep the log from being copied.
            Survey::of_marks(marks.collect()).unwrap_or_default()
        });
        let covered = |group| {
            let applied = survey.applied(group);
            (applied.index > Index::ZERO).then(|| Covered {
                index: applied.index,
                term: applied.term,
                membership: applied.membership.map(|(_, members)| members.encode()),
            })
        };
        let options = LogOptions::new(from.join("log"), store);
        let log = salvage(vfs, &options, &to.join("log"), &has_snapshot, &covered)?;
        let mut done = Salvaged {
            log,
            ..Salvaged::default()
        };
        let snapshots = snapshots.into_inner();
        let snapshots = snapshots
            .iter()
            .filter_map(|path| path.strip_prefix(from).ok());
        for name in
            snapshots.chain(["snap/NUMBERS", "PEERS", "HISTORY", "UNFINISHED"].map(Path::new))
        {
            self.copy(name, &mut done.copied)?;
        }
        self.copy(Path::new(overflow::DIRECTORY), &mut done.copied)?;
        let mut repaired = None;
        if done.log.groups.iter().any(|told| told.base > Index::ZERO) {
            let (log, _) = Log::open(Arc::clone(vfs), LogOptions::new(to.join("log"), store))?;
            repaired = self.copy_engine(&log, &engine, &survey, &mut done)?;
            log.close()?;
        }
        let identity = match Identity::read(&**vfs, from) {
            Err(IdentityError::Damaged { .. }) => None,
            identity => identity?,
        };
        let (name, unverified) = (Path::new("IDENTITY"), Path::new(UNVERIFIED));
        let has_identity = identity.is_some();
        if has_identity {
            self.copy_as(name, unverified, &mut done.copied)?;
        }
        if let Some(lost) = repaired {
            done.lost = repair::verify(to, identity, lost, replay)?;
        }
        if done.is_loss() || salvaged::exists(&**vfs, from)? {
            salvaged::write(&**vfs, to)?;
        }
        if has_identity {
            let renamed = vfs.rename(&to.join(unverified), &to.join(name));
            (renamed.and_then(|()| vfs.sync_dir(to)))
                .map_err(|error| NodeError::io("cannot finish", to, error))?;
        }
        Ok(done)
    }

    /// Returns the losses if the engine had to be rewritten.
    fn copy_engine(
        &self,
        log: &Log,
        found: &Result<Option<inspect::Report>, EngineError>,
        survey: &Survey,
        done: &mut Salvaged,
    ) -> Result<Option<repair::Losses>, NodeError> {
        let Self { vfs, from, to, .. } = self;
        let report = found.as_ref().ok().and_then(Option::as_ref);
        let errors = report
            .iter()
            .flat_map(|report| &report.findings)
            .map(|finding| &finding.error);
        done.engine_damage = errors
            .chain(found.as_ref().err())
            .map(ToString::to_string)
            .collect();
        let is_intact = report.is_some() && done.engine_damage.is_empty();
        let groups = log
            .groups()
            .into_iter()
            .filter_map(|id| Some((id, log.group(id)?)));
        let can_rebuild = groups.clone().all(|(id, info)| {
            info.snapshot.map_or(Index::ZERO, |snapshot| snapshot.index) >= info.base.index
                && survey.applied(id).index <= info.last_index
        });
        if !is_intact && can_rebuild {
            return Ok(None);
        }
        let peers = PeerBook::open(vfs, to)?;
        // A start refuses the log of a single node if it ends before the engine. A member of a cluster gets the rest from its peers.
        if let Some(peers) = peers.as_ref().filter(|peers| peers.ids().len() < 2) {
            for (id, info) in
                groups.filter(|(id, info)| survey.applied(*id).index > info.last_index)
            {
                crate::recovery::repair::restart(
                    log,
                    id,
                    info.base,
                    &survey.applied(id),
                    &peers.first(),
                )?;
            }
        }
        if is_intact {
            return self
                .copy(Path::new("engine"), &mut done.copied)
                .map(|()| None);
        }
        if report.is_some_and(|report| report.needs_migration) {
            return Err(NodeError::Engine(EngineError {
                context: "salvage an earlier format".to_owned(),
                source: format!("{}; restore a backup", done.engine_damage.join("; ")).into(),
            }));
        }
        let holes = lsm::salvage::copy(vfs, &from.join("engine"), &to.join("engine"))?;
        repair::keyspaces(&to.join("engine"), &holes, log, peers.as_ref()).map(Some)
    }

    /// Copies a file or a directory durably, if it exists.
    fn copy(&self, name: &Path, copied: &mut Vec<PathBuf>) -> Result<(), NodeError> {
        self.copy_as(name, name, copied)
    }

    fn copy_as(
        &self,
        name: &Path,
        new_name: &Path,
        copied: &mut Vec<PathBuf>,
    ) -> Result<(), NodeError> {
        let (vfs, source, target) = (&self.vfs, self.from.join(name), self.to.join(new_name));
        let failed = |error| NodeError::io("cannot copy", &source, error);
        let file = match vfs.open(&source, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                let children = vfs.list(&source).map_err(failed)?;
                return children
                    .iter()
                    .try_for_each(|child| self.copy(&name.join(child), copied));
            }
            file => file.map_err(failed)?,
        };
        let write = || {
            let dir = target.parent().unwrap_or(self.to);
            vfs.create_dir_all(dir)?;
            let new = vfs.open(&target, OpenMode::CreateNew)?;
            let (mut buffer, mut offset) = (vec![0; COPY_BYTES], 0);
            while let len @ 1.. = file.read_at(&mut buffer, offset)? {
                new.write_all_at(&buffer[..len], offset)?;
                offset += len as u64;
            }
            new.sync_data()?;
            vfs.sync_dir(dir)
        };
        write().map_err(failed)?;
        copied.push(name.to_owned());
        Ok(())
    }
}

/// A salvage never works in place, and overwrites nothing.
fn check_target(vfs: &dyn Vfs, from: &Path, to: &Path) -> io::Result<()> {
    match vfs.list(to) {
        // A new volume has this folder.
        Ok(names) if names.iter().any(|name| name != "lost+found") => {
            return Err(io::Error::other(
                "the new directory must be empty or not exist",
            ));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (from, to) = (vfs.absolute(from)?, vfs.absolute(to)?);
    let real = |path: &Path| {
        let existing = path.ancestors().find_map(|part| part.canonicalize().ok());
        existing.unwrap_or_else(|| path.to_owned())
    };
    match to.starts_with(&from) || real(&to).starts_with(real(&from)) {
        true => Err(io::Error::other(
            "the new directory must not be inside the old one",
        )),
        false => Ok(()),
    }
}
