//! Backups as one file, made while the database is in use. `archive` writes and reads the files that have several keyspaces.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_engine::{EngineError, Trouble};
use flotilla_keyspace::mvcc::is_archive_file;
use flotilla_local::config::{Config, DATA_GROUP};
use flotilla_local::recovery::restore::{RestoreOptions, restore_backup};
use flotilla_local::support::testing::{Bug, is_on};
use raft_log::vfs::{RealFs, SharedVfs};

use crate::{Db, Error, ErrorKind, Result};

impl Db {
    /// Writes the whole database as of one moment: all keyspaces and SQL databases, with their history and leases. Reads and writes
    /// continue. `flotilla snapshot restore` reads the file as well. On a handle of [`Db::keyspace`] it saves only that keyspace.
    ///
    /// Returns the revision of the moment. A file of several keyspaces may also have later revisions that were written during the call.
    ///
    /// A file that is cut short is refused by [`Db::restore`]. Sync it before you rely on it.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let revision = db.put("a", "1")?;
    /// let mut backup = Vec::new(); // or a file
    /// assert_eq!(db.backup(&mut backup)?, revision);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::NoSpace`] or [`ErrorKind::Other`] if `to` fails; [`ErrorKind::Invalid`] in a build without `sharding` if there are other
    /// keyspaces; and as for [`Db::get`].
    pub fn backup(&self, mut to: impl Write) -> Result<i64> {
        if self.keyspace_parts().group == DATA_GROUP {
            self.fresh()?;
            let revision = self.store().revision();
            if self.backup_with_others(&mut to)? {
                return Ok(revision);
            }
        }
        self.backup_keyspace(to)
    }

    /// Only an archive can hold several keyspaces.
    #[cfg(not(feature = "sharding"))]
    fn backup_with_others(&self, _: &mut dyn Write) -> Result<bool> {
        let text = "the directory has several keyspaces; enable the feature `sharding` to save them in one file, or call `backup_keyspace` for each";
        match self.keyspaces()?.len() {
            1 => Ok(false),
            _ => Err(Error::new(ErrorKind::Invalid, text)),
        }
    }

    /// As [`Db::backup`], for the keyspace of this handle alone. It becomes the default keyspace of the restored directory.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// db.keyspace("cache")?.put("a", "not in the backup")?;
    /// db.backup_keyspace(Vec::new())?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::NoSpace`] or [`ErrorKind::Other`] if `to` fails, and as for [`Db::get`].
    pub fn backup_keyspace(&self, mut to: impl Write) -> Result<i64> {
        self.forget_deleted_values();
        self.fresh()?;
        let (mut backup, default) = (self.store().backup()?, self.first());
        if !self.store().auth_enabled() && default.store().auth_enabled() {
            backup = backup.guarded_by(default.store().backup()?);
        }
        if !is_on(Bug::BackupBeforeSync) {
            self.sync()?;
        }
        let source = self.keyspace_parts().source;
        let mut write = || -> io::Result<()> {
            let content = backup.content_len()?;
            backup.write(source, content, &mut to)?;
            to.flush()
        };
        write().map_err(|error| match error.downcast::<EngineError>() {
            Ok(error) if error.trouble() == Trouble::Damage => {
                Error::caused(ErrorKind::Damaged, error)
            }
            Ok(error) => Error::caused(ErrorKind::Failed, error),
            Err(error) => failed("write the backup", &error),
        })?;
        self.shared().check()?;
        (self.shared().data.events).backup_of(self.first().store(), self.keyspace_parts().group);
        Ok(backup.revision())
    }

    /// Makes a directory from a backup. It must not hold a database. After a crash, the directory is missing, complete, or refused as an
    /// interrupted restore.
    ///
    /// The database keeps as much [history](crate::Options::history) as the saved one. Backups of a server, and those of release
    /// `c788dfb1` and earlier, have no such limit: their copy keeps all history until you set one.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use flotilla::Db;
    /// let db = Db::open(dir.path().join("first"))?;
    /// db.put("a", "1")?;
    /// let mut backup = Vec::new();
    /// db.backup(&mut backup)?;
    /// Db::restore(&backup[..], dir.path().join("second"))?;
    /// assert_eq!(Db::open(dir.path().join("second"))?.get("a")?.as_deref(), Some(&b"1"[..]));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Damaged`] for a backup that is cut short or not as it was written; [`ErrorKind::Invalid`] when the directory holds a database.
    pub fn restore(mut backup: impl Read, dir: impl AsRef<Path>) -> Result<()> {
        let vfs: SharedVfs = Arc::new(RealFs::new());
        let dir = vfs.absolute(dir.as_ref());
        let dir = dir.map_err(|error| failed("find the directory", &error))?;
        // It is read twice: to see whether it is whole, and to take it up.
        let parent = match vfs.list(&dir) {
            // The parent of a mount point may be read-only.
            Ok(_) => dir.as_path(),
            Err(_) => dir.parent().unwrap_or(&dir),
        };
        let mut kept = || -> io::Result<File> {
            vfs.create_dir_all(parent)?;
            let mut kept = tempfile::tempfile_in(parent)?;
            io::copy(&mut backup, &mut kept)?;
            Ok(kept)
        };
        let kept = kept()
            .map_err(|error| failed(&format!("copy the backup to {}", parent.display()), &error))?;
        let open = || -> io::Result<Box<dyn Read + Send>> {
            let mut file = kept.try_clone()?;
            file.rewind()?;
            Ok(Box::new(io::BufReader::new(file)))
        };
        let mut start = Vec::new();
        let read = open().and_then(|file| file.take(8).read_to_end(&mut start));
        read.map_err(|error| failed("read the backup", &error))?;
        if is_archive_file(&start) {
            #[cfg(feature = "sharding")]
            return crate::archive::restore_file(kept, &dir);
            #[cfg(not(feature = "sharding"))]
            return Err(Error::new(
                ErrorKind::Invalid,
                "this backup has all keyspaces: enable the feature `sharding` to restore it",
            ));
        }
        restore_backup(&vfs, &open, &restore_options(dir))?;
        Ok(())
    }
}

pub(crate) fn restore_options(data_dir: PathBuf) -> RestoreOptions {
    let alone = Config::new(data_dir);
    RestoreOptions {
        data_dir: alone.data_dir,
        name: alone.name,
        initial: alone.initial,
        initial_token: alone.initial_token,
        peer_urls: alone.peer_urls,
        check_hash: true,
        bump_revision: 0,
        mark_compacted: false,
    }
}

pub(crate) fn failed(what: &str, error: &io::Error) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::NoSpace,
        _ => ErrorKind::Other,
    };
    Error::new(kind, format!("cannot {what}: {error}"))
}

#[cfg(all(test, not(feature = "sharding")))]
mod tests {
    use super::*;

    #[test]
    fn backup_of_all_keyspaces_is_refused_with_the_name_of_the_feature() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("restored");
        let error = Db::restore(&flotilla_keyspace::mvcc::ARCHIVE_HEADER[..], &dir).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains("`sharding`"), "{error}");
        assert!(!dir.exists());
    }
}
