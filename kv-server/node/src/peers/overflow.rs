//! The `group` lines of ranges that do not fit into `PEERS`. They are in the files `ranges/NUMBER`, each for a fixed interval of range
//! numbers, so that starting or removing a replica rewrites a bounded number of lines. Only the repair of a damaged log needs them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use raft_log::GroupId;
use raft_log::vfs::Vfs;
use raft_node::core::Membership;

use super::{Content, FILE_BYTES_MAX, GroupBootstrap, IdentityError, decode, encode, text};

pub(crate) const DIRECTORY: &str = "ranges";
/// The lines in `PEERS` above which ranges overflow, and the range numbers per file.
pub(super) const LINES: usize = 128;

fn file_of(group: GroupId) -> String {
    format!("{:016x}", group.0 - group.0 % LINES as u64)
}

fn read(vfs: &dyn Vfs, path: &Path) -> Result<Content, IdentityError> {
    let content = text::read(vfs, path, FILE_BYTES_MAX)?;
    content.map_or(Ok(Content::default()), |content| decode(&content, path))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Io {
        context: format!("cannot access {}", path.display()),
        source,
    }
}

pub(super) fn get(
    vfs: &dyn Vfs,
    data: &Path,
    group: GroupId,
) -> Result<Option<GroupBootstrap>, IdentityError> {
    Ok(read(vfs, &data.join(DIRECTORY).join(file_of(group)))?
        .groups
        .remove(&group))
}

/// Writes or removes lines, durably.
pub(super) fn note(
    vfs: &dyn Vfs,
    data: &Path,
    lines: Vec<(GroupId, Option<GroupBootstrap>)>,
) -> Result<(), IdentityError> {
    let (dir, mut files) = (data.join(DIRECTORY), BTreeMap::<_, Vec<_>>::new());
    for line in lines {
        files.entry(file_of(line.0)).or_default().push(line);
    }
    for (name, lines) in files {
        let path = dir.join(&name);
        let mut content = read(vfs, &path)?;
        let (is_new, mut is_changed) = (content.groups.is_empty(), false);
        for (group, line) in lines {
            is_changed |= content.groups.remove(&group).is_some() || line.is_some();
            content.groups.extend(line.map(|line| (group, line)));
        }
        if !is_changed {
            continue;
        }
        if is_new {
            vfs.create_dir_all(&dir)
                .and_then(|()| vfs.sync_dir(data))
                .map_err(failed(&dir))?;
        }
        match content.groups.is_empty() {
            // A line that returns after a crash matches no log.
            true => vfs.remove(&path).map_err(failed(&path))?,
            false => text::write(vfs, &dir, &name, &encode(&content))?,
        }
    }
    Ok(())
}

/// The names of all files.
fn files(vfs: &dyn Vfs, data: &Path) -> Result<Vec<String>, IdentityError> {
    let dir = data.join(DIRECTORY);
    let mut names = match vfs.list(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(failed(&dir))?,
    };
    names.retain(|name| u64::from_str_radix(name, 16).is_ok());
    Ok(names)
}

/// Gives all groups the same first members.
pub(super) fn set_first(
    vfs: &dyn Vfs,
    data: &Path,
    first: &Membership,
) -> Result<(), IdentityError> {
    let dir = data.join(DIRECTORY);
    for name in files(vfs, data)? {
        let mut content = read(vfs, &dir.join(&name))?;
        content
            .groups
            .values_mut()
            .for_each(|line| line.first = first.clone());
        text::write(vfs, &dir, &name, &encode(&content))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_log::NodeId;
    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::CrashKind;

    use super::super::{FIRST_RANGE, KeyspaceKind, PeerBook};
    use super::*;

    #[test]
    fn lines_beyond_the_limit_survive_a_power_loss_and_go_with_their_ranges() {
        let (fs, dir) = (SimFs::new(1), Path::new("/"));
        let groups = || (0..1_000).map(|nth| GroupId(FIRST_RANGE.0 + nth));
        let line = |group: GroupId| {
            Some(GroupBootstrap {
                creation: group.0,
                first: Membership::of_voters([NodeId(group.0)]),
                kind: KeyspaceKind::Map,
            })
        };
        let book = PeerBook::create(&fs.shared(), dir, &[]).unwrap();
        book.note_groups(groups().map(|group| (group, line(group))))
            .unwrap();
        fs.crash(CrashKind::Power);
        let book = PeerBook::open(&fs.shared(), dir).unwrap().unwrap();
        assert_eq!(book.lock().groups.len(), LINES);
        for group in groups().step_by(37) {
            assert_eq!(book.find_beginning(group).unwrap(), line(group));
        }
        book.note_groups(groups().map(|group| (group, None)))
            .unwrap();
        assert!(
            files(fs.shared().as_ref(), dir).unwrap().is_empty() && book.lock().groups.is_empty()
        );
    }
}
