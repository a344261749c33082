//! Creates a lone directory with one sync of each file and directory.
//!
//! 1. The empty file `CREATING` is made durable. From then on the other files of the store count for nothing.
//! 2. The open writes them as usual, but without their syncs.
//! 3. All of them are synced.
//! 4. `CREATING` gets the identity, is synced, and becomes `IDENTITY`.
//!
//! So `CREATING` lacks an identity only in a directory that has never acknowledged a write. The next open then removes the files.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_log::vfs::{Hooks, OpenMode, SharedVfs, Vfs, VfsFile};

use crate::error::NodeError;
use crate::files::directory::{remove, sync_contents, sync_dir};
use crate::files::identity::{FORMAT_VERSION, Identity};
use crate::files::text;
use crate::files::vacancy::{CREATING, FORMING, RESTORING, names};

/// What a creation writes beside the lock. Each directory comes before its parent.
const FILES: [&str; 2] = ["HISTORY", "PEERS"];
const DIRECTORIES: [&str; 4] = ["log", "snap", "engine/4", "engine"];
/// The names in those directories, also with `.tmp`.
const NAMES_BELOW: [&str; 11] = [
    "0000000000000001.seg",
    "LOCK",
    "MANIFEST",
    "next",
    "votes",
    "4",
    "next-version",
    "reserve",
    "version",
    "1.edits",
    "ROOT",
];

/// A creation, and whether it still leaves out syncs.
#[derive(Clone, Debug)]
pub(crate) struct Creation(Arc<AtomicBool>);

impl Creation {
    /// Starts one if the locked directory has none of a store's files.
    pub(crate) fn begin(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, NodeError> {
        let all = [&FILES[..], &DIRECTORIES, &["IDENTITY", FORMING, RESTORING]].concat();
        if (names(vfs, dir)?.iter()).any(|name| all.contains(&name.as_str())) {
            return Ok(None);
        }
        let marker = dir.join(CREATING);
        (vfs.open(&marker, OpenMode::CreateNew))
            .map_err(|error| NodeError::io("cannot create", &marker, error))?;
        sync_dir(vfs, dir)?;
        Ok(Some(Self(Arc::new(true.into()))))
    }

    /// A file system that leaves out all syncs until [`Self::finish`].
    pub(crate) fn wrap(&self, inner: SharedVfs) -> SharedVfs {
        Arc::new(Unsynced {
            inner,
            creation: self.clone(),
        })
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }

    /// Makes the directory durable, with this identity.
    pub(crate) fn finish(
        &self,
        vfs: &SharedVfs,
        dir: &Path,
        identity: &Identity,
    ) -> Result<(), NodeError> {
        // Whoever has left out a sync has written before this.
        self.0.store(false, Ordering::SeqCst);
        sync_contents(vfs, dir)?;
        publish(vfs, dir, identity.encode(FORMAT_VERSION).as_bytes())
    }
}

/// Step 4.
fn publish(vfs: &SharedVfs, dir: &Path, identity: &[u8]) -> Result<(), NodeError> {
    let marker = dir.join(CREATING);
    let write = || {
        let file = vfs.open(&marker, OpenMode::ReadWrite)?;
        file.write_all_at(identity, 0)?;
        file.sync_data()?;
        drop(file);
        vfs.rename(&marker, &dir.join("IDENTITY"))
    };
    write().map_err(|error| NodeError::io("cannot write", &marker, error))?;
    sync_dir(vfs, dir)
}

/// Refuses a file that no creation writes: somebody may have added it, or copied a database here.
fn check_own(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    for below in DIRECTORIES.map(|name| dir.join(name)) {
        let is_foreign = |name: &String| !NAMES_BELOW.contains(&name.trim_end_matches(".tmp"));
        if let Some(name) = names(vfs, &below)?.into_iter().find(is_foreign) {
            let remedy = "it has not written that file; move the file away, or complete the copy that it belongs to";
            let error = io::Error::new(ErrorKind::AlreadyExists, remedy);
            return Err(NodeError::io(
                "cannot undo the interrupted creation of a database at",
                &below.join(name),
                error,
            ));
        }
    }
    Ok(())
}

/// Completes or undoes an interrupted creation in a locked directory, if there is one.
pub(crate) fn recover(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let marker = dir.join(CREATING);
    let Some(content) = text::read(vfs.as_ref(), &marker, 4_096)? else {
        return Ok(());
    };
    let top = names(vfs, dir)?;
    if !top
        .iter()
        .any(|name| name == "IDENTITY" || name == RESTORING)
    {
        if Identity::decode(&content, &marker).is_ok() {
            return publish(vfs, dir, &content);
        }
        check_own(vfs, dir)?;
        (FILES.iter()).try_for_each(|name| remove(vfs, &dir.join(name)))?;
        for below in DIRECTORIES.map(|name| dir.join(name)) {
            (names(vfs, &below)?.iter()).try_for_each(|name| remove(vfs, &below.join(name)))?;
            match vfs.remove_dir(&below) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(NodeError::io("cannot remove", &below, error));
                }
                _ => {}
            }
        }
        sync_dir(vfs, dir)?;
    }
    remove(vfs, &marker)?;
    sync_dir(vfs, dir)
}

#[derive(Clone, Debug)]
struct Unsynced {
    inner: SharedVfs,
    creation: Creation,
}

impl Hooks for Unsynced {
    fn inner(&self) -> &dyn Vfs {
        &*self.inner
    }

    fn on_create_dir_all(&self, path: &Path) -> io::Result<()> {
        if !self.creation.is_unfinished() {
            return self.inner.create_dir_all(path);
        }
        match (self.inner.create_dir(path), path.parent()) {
            (Err(error), _) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            (Err(error), Some(parent)) if error.kind() == ErrorKind::NotFound => {
                (self.inner.create_dir(parent)).and_then(|()| self.inner.create_dir(path))
            }
            (created, _) => created,
        }
    }

    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        match self.creation.is_unfinished() {
            true => Ok(()),
            false => self.inner.sync_dir(path),
        }
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        if !self.creation.is_unfinished() {
            return file.sync_data();
        }
        // The disk writes while the open continues, and one commit of its journal then covers all files.
        file.start_writeback(0, file.len()?);
        Ok(())
    }
}
