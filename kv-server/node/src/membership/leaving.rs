//! The file `LEAVING`: this member has requested its own removal.
//!
//! A member that an operator removes must stay out, but one that has left joins again at its next start. The member writes this file before
//! it sends the request, so that it can tell the two apart after a crash at any point.

use std::io::ErrorKind;
use std::path::Path;

use raft_log::NodeId;
use raft_log::vfs::SharedVfs;

use flotilla_local::error::NodeError;
use flotilla_local::files::text;
use flotilla_local::support::random::random_u64;

pub(crate) const FILE_NAME: &str = "LEAVING";
const KIND: &str = "flotilla-leaving";
const FILE_BYTES_MAX: u64 = 4_096;

/// The content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaving {
    pub(crate) member: NodeId,
    /// Random. It tells the request of this run from that of an earlier one.
    pub(crate) request: u64,
    /// The removal is known to have happened.
    pub(crate) is_removed: bool,
}

impl Leaving {
    /// Records a new request, durably.
    pub(crate) fn begin(vfs: &SharedVfs, dir: &Path, member: NodeId) -> Result<(), NodeError> {
        let leaving = Self {
            member,
            request: random_u64()?,
            is_removed: false,
        };
        leaving.write(vfs, dir)
    }

    pub(crate) fn write(self, vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
        let state = if self.is_removed {
            "removed"
        } else {
            "requested"
        };
        let line = format!("{:016x} {:016x} {state}\n", self.member.0, self.request);
        Ok(text::write(
            vfs.as_ref(),
            dir,
            FILE_NAME,
            &text::seal(KIND, &line),
        )?)
    }

    /// Reads the file; none without it.
    pub(crate) fn read(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, NodeError> {
        let path = dir.join(FILE_NAME);
        let Some(content) = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)? else {
            return Ok(None);
        };
        let mut words = text::unseal(&content, KIND, &path)?.split_whitespace();
        let mut decode = || {
            Some(Self {
                member: NodeId(u64::from_str_radix(words.next()?, 16).ok()?),
                request: u64::from_str_radix(words.next()?, 16).ok()?,
                is_removed: words.next()? == "removed",
            })
        };
        let damaged = || {
            text::damaged(
                &path,
                "expected a line `<member> <request> <state>`".to_owned(),
            )
        };
        Ok(Some(decode().ok_or_else(damaged)?))
    }

    /// Removes the file, durably.
    pub(crate) fn remove(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
        let file = dir.join(FILE_NAME);
        let removed = match vfs.remove(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => vfs.sync_dir(dir),
        };
        removed.map_err(|error| NodeError::io("cannot remove", &file, error))
    }
}
