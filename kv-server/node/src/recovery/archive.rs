//! Makes a data directory from a moment of an archive.

use std::path::Path;

use flotilla_keyspace::mvcc::Retention;
use flotilla_local::error::NodeError;
use flotilla_local::files::history::{from_line, to_line};
use flotilla_local::files::identity::Identity;
use flotilla_local::recovery::restore::{
    self, RestoreOptions, RestoredKeyspace, Source, WriteKeyspace,
};
use flotilla_proto::backup::{Cut, Keyspace, Unfinished};
use flotilla_proto::v1::CreateRequest;
use raft_log::vfs::SharedVfs;

use super::unfinished;

/// Makes a directory with several keyspaces, the default one first. Call [`restore::check_restore`] before.
///
/// `hash` identifies the backup, `former` describes its cluster, and `moment` is present if it has ranged keyspaces too.
pub fn restore_keyspaces(
    vfs: &SharedVfs,
    options: &RestoreOptions,
    (hash, former, moment): (&[u8], &Cut, Option<&Unfinished>),
    keyspaces: &[RestoredKeyspace],
    write: WriteKeyspace<'_>,
) -> Result<Identity, NodeError> {
    let add_files = |dir: &Path| {
        moment.map_or(Ok(()), |moment| {
            unfinished::write(vfs.as_ref(), dir, moment)
        })
    };
    let members = former.members.iter();
    let source = Source {
        hash,
        members: members.map(|one| (one.id, one.name.as_str())).collect(),
        retention: from_archive(former.keyspaces.first()),
        add_files: &add_files,
    };
    restore::restore_keyspaces(vfs, options, &source, keyspaces, write)
}

/// The default keyspace as an archive describes it. The released messages may get no field, so its settings hold the retention.
pub(crate) fn to_archive(kept: Retention) -> Keyspace {
    let settings = CreateRequest {
        name: to_line(kept),
        ..CreateRequest::default()
    };
    Keyspace {
        settings: (kept != Retention::All).then_some(settings),
        ..Keyspace::default()
    }
}

fn from_archive(default: Option<&Keyspace>) -> Retention {
    let kept = default.and_then(|keyspace| from_line(&keyspace.settings.as_ref()?.name));
    kept.unwrap_or(Retention::All)
}
