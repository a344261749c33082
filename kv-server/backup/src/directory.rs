//! An archive in a directory, and the other file operations that `Vfs` lacks.
#![expect(
    clippy::disallowed_methods,
    reason = "`Vfs` cannot publish a file only if its name is free"
)]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_log::vfs::{RealFs, Vfs, os};
use tempfile::NamedTempFile;

use crate::archive::{DATA, Sizes, Storage};
use crate::objects::OBJECT_BYTES_MAX;
use crate::replay::SCRATCH_PREFIX;

/// Its files have mode 0600, and the directories that it creates have 0700.
#[derive(Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// The first write creates the directory.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }
}

/// Creates a directory with its parents, durably.
pub(crate) fn create(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    create(parent)?;
    match os::create_private_dir(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && !dir.is_dir() => {
            Err(ErrorKind::NotADirectory.into())
        }
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => RealFs::new().sync_dir(parent),
    }
}

/// Removes the files of a restore that was interrupted before it had written `IDENTITY`, unless that restore still runs.
pub(crate) fn clear_interrupted_restore(dir: &Path) -> io::Result<()> {
    let marker = dir.join("RESTORING");
    let Some(_lock) = marker
        .exists()
        .then(|| RealFs::new().lock(&dir.join("LOCK")))
        .transpose()?
    else {
        return Ok(());
    };
    if dir.join("IDENTITY").exists() || !marker.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_name().to_str().unwrap_or_default() {
            "UNFINISHED" => fs::remove_file(entry.path())?,
            name if ["log", "snap"].contains(&name) || name.starts_with(SCRATCH_PREFIX) => {
                fs::remove_dir_all(entry.path())?
            }
            _ => {}
        }
    }
    RealFs::new().sync_dir(dir)?;
    fs::remove_file(marker)
}

/// Whether the file system has neither hard links nor a rename that spares its target, as exFAT through FUSE.
fn lacks_links(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    // Windows has such a rename on every file system.
    cfg!(unix) && matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported)
}

/// Gives a file a name in `folder` if that is free. All writers on such a file system lock the folder for this.
fn publish_locked(file: NamedTempFile, folder: &Path, path: &Path) -> io::Result<()> {
    let lock = File::open(folder)?;
    lock.lock().map_err(|error| {
        let text = format!(
            "the file system has neither hard links nor locks, which keep two writers apart; use another one: {error}"
        );
        io::Error::new(ErrorKind::Unsupported, text)
    })?;
    let published = path.try_exists().and_then(|is_taken| match is_taken {
        true => Err(ErrorKind::AlreadyExists.into()),
        false => file.persist(path).map(drop).map_err(|failed| failed.error),
    });
    // A child process that is just starting has a copy of the descriptor. After a failure its close ends the lock.
    let _ = lock.unlock();
    published
}

/// tempfile passes paths to Windows as they are, and only verbatim ones may exceed 260 characters. `canonicalize` would make one too, but
/// Wine and some drivers fail it.
fn long(dir: &Path) -> io::Result<PathBuf> {
    use std::path::{Component, Prefix};
    if !cfg!(windows) {
        return Ok(dir.to_owned());
    }
    let dir = std::path::absolute(dir)?;
    let (mut parts, mut verbatim) = (dir.components(), std::ffi::OsString::from(r"\\?\"));
    let Some(Component::Prefix(prefix)) = parts.next() else {
        return Ok(dir);
    };
    match prefix.kind() {
        Prefix::Disk(_) => verbatim.push(prefix.as_os_str()),
        Prefix::UNC(server, share) => verbatim.push(Path::new("UNC").join(server).join(share)),
        _ => return Ok(dir),
    }
    verbatim.push(parts.as_path());
    Ok(verbatim.into())
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl Storage for Directory {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        let Some(file) = unless_missing(File::open(self.0.join(name)))? else {
            return Ok(None);
        };
        let length = file.metadata()?.len().min(OBJECT_BYTES_MAX);
        let mut content = Vec::with_capacity(usize::try_from(length).unwrap_or(0));
        file.take(OBJECT_BYTES_MAX).read_to_end(&mut content)?;
        Ok(Some(content.into()))
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        let (folder, file) = name.split_once('/').ok_or(ErrorKind::InvalidInput)?;
        if self.0.join("IDENTITY").exists() {
            return Err(io::Error::other(
                "that is a data directory; keep the archive elsewhere, best on another disk",
            ));
        }
        let (folder, data) = (self.0.join(folder), self.0.join(DATA));
        create(&folder)?;
        create(&data)?;
        let publish = || {
            // The name starts with a moment's number, so the writer of that moment removes a file that a crash has left.
            let mut temporary = tempfile::Builder::new()
                .prefix(file)
                .tempfile_in(long(&data)?)?;
            temporary.write_all(&content)?;
            temporary.as_file().sync_all()?;
            let (path, mut left) = (long(&folder)?.join(file), Some(temporary));
            os::retried(|| {
                let temporary = left.take().expect("a failed attempt returns it");
                match temporary.persist_noclobber(&path) {
                    Ok(_) => Ok(()),
                    Err(failed) if lacks_links(&failed.error) => {
                        publish_locked(failed.file, &folder, &path)
                    }
                    Err(failed) => {
                        left = Some(failed.file);
                        Err(failed.error)
                    }
                }
            })
        };
        // That writer may also remove the file of this one, which has lost the race but does not know it yet.
        match unless_missing(publish())
            .transpose()
            .unwrap_or_else(publish)
        {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            published => published
                .and_then(|()| RealFs::new().sync_dir(&folder))
                .map(|()| true),
        }
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for entry in unless_missing(fs::read_dir(self.0.join(folder)))?
            .into_iter()
            .flatten()
        {
            let name = entry?.file_name().to_string_lossy().into_owned();
            found.extend(names.contains(&name.as_str()).then_some(name));
        }
        found.sort_unstable();
        Ok(found)
    }

    fn list_sizes(&self, folder: &str, names: Range<&str>) -> io::Result<Sizes> {
        let with_size = |name: String| {
            // A size of zero makes the caller read the object, which reports the error.
            let size = fs::metadata(self.0.join(folder).join(&name)).map_or(0, |file| file.len());
            (name, Some(size))
        };
        Ok(self
            .list(folder, names)?
            .into_iter()
            .map(with_size)
            .collect())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        let delete =
            |name| unless_missing(os::retried(|| fs::remove_file(self.0.join(name)))).map(drop);
        names.iter().try_for_each(delete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_many_writers_gets_a_name_without_hard_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("object");
        let publish = |writer: u8| {
            let mut file = NamedTempFile::new_in(&dir).unwrap();
            file.write_all(&[writer]).unwrap();
            let published = publish_locked(file, dir.path(), &path);
            let lost = |error: &io::Error| assert_eq!(error.kind(), ErrorKind::AlreadyExists);
            published.inspect_err(lost).ok().map(|()| writer)
        };
        let winners: Vec<u8> = std::thread::scope(|scope| {
            let all = [0, 1, 2, 3].map(|writer| scope.spawn(move || publish(writer)));
            Vec::from_iter(all.into_iter().filter_map(|one| one.join().unwrap()))
        });
        assert_eq!(fs::read(&path).unwrap(), winners);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }
}
