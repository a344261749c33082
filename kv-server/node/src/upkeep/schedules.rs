//! The file `COMPACTION`: the compaction schedule of each keyspace, so that a retention by time outlasts restarts.
//!
//! The file is advisory. Without it, or with an older copy, a member only keeps history longer than required.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_log::GroupId;
use raft_log::vfs::SharedVfs;
use tracing::warn;

use flotilla_local::files::identity::IdentityError;
use flotilla_local::files::text;

const FILE_NAME: &str = "COMPACTION";
const KIND: &str = "flotilla-compaction";
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct Schedules {
    vfs: SharedVfs,
    dir: PathBuf,
    pub(crate) lines: BTreeMap<GroupId, String>,
}

impl Schedules {
    pub(crate) fn read(vfs: &SharedVfs, dir: &Path) -> Self {
        let path = dir.join(FILE_NAME);
        let read = || -> Result<_, IdentityError> {
            let content = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)?;
            let lines = content
                .as_ref()
                .map(|content| text::unseal(content, KIND, &path));
            let lines = lines.transpose()?.unwrap_or_default().lines();
            let lines = lines.filter_map(|line| line.split_once(' '));
            Ok(lines
                .filter_map(|(group, rest)| Some((GroupId(group.parse().ok()?), rest.to_owned())))
                .collect())
        };
        let lines = read().unwrap_or_else(|error| {
            warn!(%error, "ignoring the saved compaction schedule; history is kept longer");
            BTreeMap::new()
        });
        let (vfs, dir) = (Arc::clone(vfs), dir.to_owned());
        Self { vfs, dir, lines }
    }

    pub(super) fn write(&self) {
        let lines: String = (self.lines.iter())
            .map(|(group, line)| format!("{} {line}\n", group.0))
            .collect();
        if let Err(error) = text::write(
            self.vfs.as_ref(),
            &self.dir,
            FILE_NAME,
            &text::seal(KIND, &lines),
        ) {
            warn!(%error, "cannot save the compaction schedule; after a restart history is kept longer");
        }
    }
}
