//! `flotilla snapshot status|restore` for a file with several keyspaces, which is an archive.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use flotilla_backup::{ArchiveFile, News, is_archive_file, label, restore_directory};
use flotilla_cli_common::text::shell_word;
use flotilla_keyspace::mvcc::BackupInfo;
use flotilla_node::RestoreOptions;

use crate::archive_errors::failure;
use crate::failure::{Failure, print, warn};

/// Whether a path names a regular file of this kind. It reads nothing from a pipe.
pub(crate) fn is_file_of_all(path: &Path) -> bool {
    let mut start = [0; 8];
    path.is_file()
        && File::open(path).is_ok_and(|file| file.read_exact_at(&mut start, 0).is_ok())
        && is_archive_file(&start)
}

pub(crate) fn open_file(path: &Path) -> Result<Arc<ArchiveFile>, Failure> {
    let file = File::open(path).map_err(|error| Failure::of_file(path, &error))?;
    ArchiveFile::open(file, path.display().to_string()).map_err(failure)
}

/// The summary of the default keyspace, and the names of all. `content` is read only if `path` is a pipe.
pub(super) fn inspect(
    path: &Path,
    mut content: impl Read,
) -> Result<(BackupInfo, Vec<String>), Failure> {
    let file = if path.is_file() {
        open_file(path)?
    } else {
        let copy = tempfile::tempfile()
            .and_then(|mut copy| io::copy(&mut content, &mut copy).map(|_| copy))
            .map_err(|error| Failure::failed("copying the backup to a temporary file", error))?;
        ArchiveFile::open(copy, path.display().to_string()).map_err(failure)?
    };
    let (info, moment) = file.inspect(&std::env::temp_dir()).map_err(failure)?;
    let saved = moment.keyspaces.iter();
    let names = saved.filter_map(|saved| saved.keyspace.as_ref().map(label));
    Ok((info, names.collect()))
}

pub(super) fn restore(path: &Path, options: &RestoreOptions) -> Result<(), Failure> {
    let plan = open_file(path)?.plan().map_err(failure)?;
    let observer = |news: News<'_>| {
        if let News::Warning(text) = news {
            warn(text);
        }
    };
    let restored = restore_directory(&plan, (options, 0), &observer).map_err(failure)?;
    let names: Vec<_> = restored
        .keyspaces
        .iter()
        .map(|(one, _)| label(one))
        .collect();
    let mut text = format!(
        "restored {} to {}\n",
        names.join(", "),
        options.data_dir.display()
    );
    if !restored.pending.is_empty() {
        let names: Vec<_> = restored.pending.iter().map(label).collect();
        text += &format!(
            "start all members, and then restore {} with: flotilla backup restore {} --finish\n",
            names.join(", "),
            shell_word(&path.to_string_lossy())
        );
    }
    print(&text)
}
