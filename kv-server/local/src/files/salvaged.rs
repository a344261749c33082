//! The file `SALVAGED`: a salvage has made this directory and lost data.
//!
//! The loss may include users, a revocation, or the switch that enables authentication, and nothing in the copy can tell. So the directory
//! stays off the network until an operator has checked it and deleted the file.

use std::io::ErrorKind;
use std::path::Path;

use raft_log::vfs::{OpenMode, Vfs};

use crate::error::NodeError;
use crate::files::text;

const FILE_NAME: &str = "SALVAGED";
const CONTENT: &str =
    "A salvage lost data. Check users, roles and ACLs, and then delete this file.\n";

pub(crate) fn write(vfs: &dyn Vfs, dir: &Path) -> Result<(), NodeError> {
    Ok(text::write(vfs, dir, FILE_NAME, CONTENT)?)
}

pub(crate) fn exists(vfs: &dyn Vfs, dir: &Path) -> Result<bool, NodeError> {
    let path = dir.join(FILE_NAME);
    match vfs.open(&path, OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(NodeError::io("cannot open", &path, error)),
    }
}

/// Refuses a member of a cluster, whose peers rely on the entries that it has acknowledged.
pub(crate) fn refuse_member(vfs: &dyn Vfs, dir: &Path) -> Result<(), NodeError> {
    if !exists(vfs, dir)? {
        return Ok(());
    }
    Err(NodeError::Initial(format!(
        "{} is a salvaged copy that has lost data, so it must not rejoin its cluster; replace the member, or run `flotilla recover` if \
         the majority is lost",
        dir.display()
    )))
}

/// Refuses to serve a salvaged copy at a TCP address.
pub fn refuse_network(vfs: &dyn Vfs, dir: &Path) -> Result<(), NodeError> {
    if !exists(vfs, dir)? {
        return Ok(());
    }
    Err(NodeError::Initial(format!(
        "{} is a salvaged copy that has lost data, so its access control may be off or outdated; check that through a Unix socket, as \
         with `flotilla server --listen-client-urls unix:///PATH`, and then delete {}",
        dir.display(),
        dir.join(FILE_NAME).display()
    )))
}
