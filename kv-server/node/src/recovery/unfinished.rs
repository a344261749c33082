//! The file `UNFINISHED`: the directory was restored from a moment of a backup, whose ranged keyspaces have to be filled in online.
//!
//! The row `restored` of the range directory overrides it, so one transaction ends that state for all members.

use std::path::Path;

use flotilla_proto::backup::Unfinished;
use raft_log::vfs::{SharedVfs, Vfs};

use flotilla_local::error::NodeError;
use flotilla_local::files::directory;
use flotilla_local::files::identity::IdentityError;
use flotilla_local::files::text;

const FILE_NAME: &str = "UNFINISHED";
const KIND: &str = "flotilla-unfinished";

pub(crate) fn write(vfs: &dyn Vfs, dir: &Path, moment: &Unfinished) -> Result<(), IdentityError> {
    let sha256: String = moment
        .sha256
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let line = format!("{} {sha256}\n", moment.moment);
    text::write(vfs, dir, FILE_NAME, &text::seal(KIND, &line))
}

/// The moment that the file names; none without the file.
pub fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Unfinished>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let Some(content) = text::read(vfs, &path, 4_096)? else {
        return Ok(None);
    };
    let decode = |line: &str| {
        let (moment, hex) = line.trim_end().split_once(' ')?;
        let byte = |at: usize| u8::from_str_radix(hex.get(2 * at..2 * at + 2)?, 16).ok();
        Some(Unfinished {
            moment: moment.parse().ok()?,
            sha256: (0..32).map(byte).collect::<Option<_>>()?,
        })
    };
    let moment = decode(text::unseal(&content, KIND, &path)?);
    let damaged = || text::damaged(&path, "expected a line `<moment> <sha256>`".to_owned());
    moment.map(Some).ok_or_else(damaged)
}

/// Removes the file, durably.
pub fn remove(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    directory::remove(vfs, &dir.join(FILE_NAME))?;
    directory::sync_dir(vfs, dir)
}
