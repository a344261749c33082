//! Files that the tools write. They are for their owner alone, since a backup holds secrets and a shell's umask does not know
//! that. A pipe or a device takes the bytes and stays as it is; a symbolic link stays, and the file that it names is written.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// For the owner alone.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
/// Symbolic links in a row, as Linux has it.
const LINKS_MAX: usize = 40;

/// Opens a file to write it anew, as a shell's `>` does. One that was open to others is for its owner alone from then on.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    let file = options.mode(FILE_MODE).open(path)?;
    if file.metadata()?.is_file() {
        file.set_permissions(fs::Permissions::from_mode(FILE_MODE))?;
    }
    Ok(file)
}

/// Makes a directory, and those above it that are missing.
pub fn create_dirs(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIR_MODE)
        .create(path)
}

/// A file that is there under its name only once it is complete: what had the name before stays until then. Pipes and
/// devices cannot be replaced, so they get the bytes as they come.
#[derive(Debug)]
pub struct Output {
    /// The file to write to.
    pub file: File,
    replaces: Option<Replaced>,
}

#[derive(Debug)]
struct Replaced {
    /// Where it is written meanwhile.
    part: PathBuf,
    /// The name that it gets.
    target: PathBuf,
}

impl Output {
    /// Opens a file of this name. A named pipe waits here until somebody reads it.
    pub fn open(path: &Path) -> io::Result<Self> {
        let target = match fs::metadata(path) {
            Ok(found) if found.is_dir() => return Err(Errno::ISDIR.into()),
            Ok(found) if found.is_file() => fs::canonicalize(path)?,
            Ok(_) => {
                let file = OpenOptions::new().write(true).open(path)?;
                return Ok(Self {
                    file,
                    replaces: None,
                });
            }
            Err(error) if error.kind() == ErrorKind::NotFound => behind_links(path)?,
            Err(error) => return Err(error),
        };
        let mut name = target.file_name().ok_or(Errno::ISDIR)?.to_owned();
        name.push(".part");
        let part = target.with_file_name(name);
        Ok(Self {
            file: open_part(&part)?,
            replaces: Some(Replaced { part, target }),
        })
    }

    /// Whether a pipe or a device takes the bytes.
    pub fn is_stream(&self) -> bool {
        self.replaces.is_none()
    }

    /// Makes what was written durable, and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let Some(Replaced { part, target }) = &self.replaces else {
            return Ok(());
        };
        self.file.sync_all()?;
        fs::rename(part, target)?;
        File::open(parent(target))?.sync_all()
    }

    /// Removes what was written, as far as it can be removed.
    pub fn discard(self) {
        if let Some(Replaced { part, .. }) = &self.replaces {
            // Where it stays it is in nobody's way: the next one writes it anew.
            let _ = fs::remove_file(part);
        }
    }
}

/// One that an earlier process left behind is written anew; one that another process writes now is refused.
fn open_part(part: &Path) -> io::Result<File> {
    loop {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let nofollow = rustix::fs::OFlags::NOFOLLOW.bits();
        let options = options.mode(FILE_MODE).custom_flags(nofollow.cast_signed());
        let file = options.open(part)?;
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let text = format!("another process is writing {}", part.display());
            return Err(io::Error::new(ErrorKind::WouldBlock, text));
        }
        // The other process may have finished in between: then this is its file, under its final name.
        let is_same = fs::symlink_metadata(part).is_ok_and(|named| {
            file.metadata()
                .is_ok_and(|opened| (named.dev(), named.ino()) == (opened.dev(), opened.ino()))
        });
        if is_same {
            file.set_permissions(fs::Permissions::from_mode(FILE_MODE))?;
            file.set_len(0)?;
            return Ok(file);
        }
    }
}

/// Where a file of this name would be made: a symbolic link may name one that is not there yet.
fn behind_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = parent(&path).join(target),
            Err(_) => return Ok(path),
        }
    }
    Err(Errno::LOOP.into())
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::fs::{FileTypeExt, symlink};

    use super::*;

    fn write(path: &Path, text: &str) {
        let mut output = Output::open(path).unwrap();
        output.file.write_all(text.as_bytes()).unwrap();
        output.finish().unwrap();
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn file_that_is_written_is_private_and_replaces_the_old_one_when_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        // Left behind by a process that was killed, longer than the new content.
        fs::write(dir.path().join("backup.part"), "left behind").unwrap();
        let mut output = Output::open(&path).unwrap();
        output.file.write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        let second = Output::open(&path).unwrap_err();
        assert_eq!(second.kind(), ErrorKind::WouldBlock);
        output.finish().unwrap();
        assert_eq!(
            (fs::read(&path).unwrap(), mode(&path)),
            (b"new".into(), 0o600)
        );
        let discarded = Output::open(&path).unwrap();
        discarded.discard();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

        let report = dir.path().join("report");
        for _ in 0..2 {
            drop(create(&report).unwrap());
            assert_eq!(mode(&report), 0o600);
            fs::set_permissions(&report, fs::Permissions::from_mode(0o644)).unwrap();
        }
        create_dirs(&dir.path().join("a/b")).unwrap();
        assert_eq!(mode(&dir.path().join("a")), 0o700);
        assert_eq!(mode(&dir.path().join("a/b")), 0o700);
    }

    #[test]
    fn symbolic_link_stays_and_the_file_that_it_names_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("disk")).unwrap();
        symlink("disk/backup", at("link")).unwrap();
        symlink("link", at("latest")).unwrap();
        for text in ["to a file that is not there yet", "to one that is"] {
            write(&at("latest"), text);
            assert_eq!(fs::read_to_string(at("disk/backup")).unwrap(), text);
            assert_eq!(fs::read_link(at("latest")).unwrap(), Path::new("link"));
            assert_eq!(fs::read_link(at("link")).unwrap(), Path::new("disk/backup"));
        }
        symlink("round", at("round")).unwrap();
        assert!(Output::open(&at("round")).is_err());
        assert!(Output::open(&at("disk")).is_err());
    }

    #[test]
    fn named_pipe_gets_the_bytes_and_stays_a_pipe() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&path).status();
        assert!(made.unwrap().success());
        symlink("pipe", dir.path().join("link")).unwrap();
        for name in ["pipe", "link"] {
            let from = path.clone();
            let reader = std::thread::spawn(move || {
                let mut text = String::new();
                File::open(from).unwrap().read_to_string(&mut text).unwrap();
                text
            });
            write(&dir.path().join(name), "through");
            assert_eq!(reader.join().unwrap(), "through");
            assert!(fs::metadata(&path).unwrap().file_type().is_fifo());
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
