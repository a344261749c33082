//! Opens the snapshots of a data directory.

use std::sync::Arc;

use raft_log::snapshot::{SnapshotOptions, SnapshotStore};
use raft_log::vfs::SharedVfs;
use raft_log::{Log, StoreId};
use tracing::info;

use crate::config::Config;
use crate::error::NodeError;
use crate::files::vacancy::has_files;

/// Bytes of a snapshot that are written until they are synced. A sync of the log waits behind twice as many.
const SNAPSHOT_SYNC_BYTES: u64 = 2 << 20;

/// The snapshots of a directory; their files agree with the log then.
pub fn open_snapshots(
    vfs: &SharedVfs,
    config: &Config,
    log: &Log,
    store: StoreId,
) -> Result<SnapshotStore, NodeError> {
    let dir = config.data_dir.join("snap");
    let refers = |group| log.group(group).is_some_and(|info| info.snapshot.is_some());
    if log.groups().into_iter().any(refers) && !has_files(vfs, &dir)? {
        // A new directory would give numbers again that the log and the engine know already.
        return Err(NodeError::SnapshotsLost { dir });
    }
    let options = SnapshotOptions {
        sync_bytes: SNAPSHOT_SYNC_BYTES,
        // As many as the balancer sends to one store.
        receives_max: 16,
        ..SnapshotOptions::new(dir, store)
    };
    let snapshots = SnapshotStore::open_with(Arc::clone(vfs), options)?;
    let report = snapshots.recover(log)?;
    let is_news =
        !(report.removed.is_empty() && report.unusable.is_empty() && report.spared.is_empty());
    if is_news {
        info!(%report, "snapshots opened");
    }
    Ok(snapshots)
}
