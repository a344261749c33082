//! Backups of all keyspaces as an archive.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use flotilla_backup::{Archive, ArchiveFile, Directory, News, Plan, When, WriteOptions};

use crate::backup::{failed, restore_options};
use crate::{Db, Error, ErrorKind, Result};

impl Db {
    /// Saves all keyspaces and SQL databases of the directory as of one moment, to an archive in another directory. Reads and writes
    /// continue. Each call adds a moment, and saves only the changes if it can. `flotilla backup` reads the same archive.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use flotilla::Db;
    /// let db = Db::open(dir.path().join("first"))?;
    /// db.keyspace("users")?.put("a", "1")?;
    /// db.backup_all(dir.path().join("archive"))?;
    /// Db::restore_all(dir.path().join("archive"), dir.path().join("second"))?;
    /// let restored = Db::open(dir.path().join("second"))?;
    /// assert_eq!(restored.keyspace("users")?.get("a")?.as_deref(), Some(&b"1"[..]));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the archive belongs to another database; [`ErrorKind::NoSpace`] or [`ErrorKind::Other`] if it cannot be
    /// written; [`ErrorKind::Damaged`] for damaged data; [`ErrorKind::NoLeader`] if a keyspace is unavailable for 10 seconds.
    pub fn backup_all(&self, archive: impl AsRef<Path>) -> Result<()> {
        let member = self.shared().with_node(|node| Ok(node.backups()))?;
        let is_closed = || self.shared().check().is_err();
        let saved = flotilla_backup::write(
            &open(archive.as_ref()),
            &member,
            WriteOptions::default(),
            &is_closed,
            &log,
        );
        self.shared().check()?;
        saved.map(drop).map_err(of_archive)
    }

    /// Makes a directory from the newest moment of an archive, with its revisions and their history. The directory must not hold a
    /// database. After a crash, call it again. It restores the limit on history as [`Db::restore`] does.
    ///
    /// # Errors
    /// [`ErrorKind::Damaged`] for a damaged or missing object; [`ErrorKind::Invalid`] if there is no backup, or the directory holds a
    /// database.
    pub fn restore_all(archive: impl AsRef<Path>, dir: impl AsRef<Path>) -> Result<()> {
        let archive = open(archive.as_ref());
        let moment = archive.select(When::Latest, false, &|_| ());
        restore(
            moment.and_then(|moment| Plan::of_all(&archive, moment)),
            dir.as_ref(),
        )
    }

    /// Writes all keyspaces as one file. Returns false, and writes nothing, if the default keyspace is the only one.
    pub(crate) fn backup_with_others(&self, to: &mut dyn Write) -> Result<bool> {
        if self.shared().host.get().is_none() && self.store().keyspaces().is_empty() {
            return Ok(false);
        }
        let member = self.shared().with_node(|node| Ok(node.backups()))?;
        if !member.has_other_keyspaces() {
            return Ok(false);
        }
        let shared = self.with_ranges()?;
        self.forget_deleted_values();
        let saved = flotilla_backup::write_file(&member, to, &|| shared.check().is_err());
        shared.check()?;
        let reported = saved.and_then(|moment| flotilla_backup::report_file(&member, &moment));
        reported.map(|()| true).map_err(of_archive)
    }
}

/// Restores a file of several keyspaces.
pub(crate) fn restore_file(file: File, dir: &Path) -> Result<()> {
    let file = ArchiveFile::open(file, "the backup".to_owned());
    restore(file.and_then(|file| file.plan()), dir)
}

fn restore(plan: flotilla_backup::Result<Plan>, dir: &Path) -> Result<()> {
    let options = restore_options(dir.to_owned());
    let restored =
        plan.and_then(|plan| flotilla_backup::restore_directory(&plan, (&options, 0), &log));
    restored.map(drop).map_err(of_archive)
}

fn open(archive: &Path) -> Archive {
    Archive::new(Arc::new(Directory::new(archive)))
}

fn log(news: News<'_>) {
    if let News::Warning(text) = news {
        tracing::warn!("{text}");
    }
}

fn of_archive(error: flotilla_backup::Error) -> Error {
    use flotilla_backup::Error::{Damaged, DamagedSource, Io, Node, Refused, Unavailable};
    match error {
        Damaged(text) | DamagedSource(text) => Error::new(ErrorKind::Damaged, text),
        Unavailable(text) => Error::new(ErrorKind::NoLeader, text),
        Refused(text) => Error::new(ErrorKind::Invalid, text),
        Io(doing, error) => failed(&doing, &error),
        Node(error) => error.into(),
    }
}
