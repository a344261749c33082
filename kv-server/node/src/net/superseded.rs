//! The file `SUPERSEDED`: this directory was created in the place of a member that had lost its data, and must not serve again.
//!
//! The former peers may be unreachable at the next start, so the evidence is durable.

use tracing::warn;

use flotilla_local::error::NodeError;
use flotilla_local::files::text;
use flotilla_local::membership::peers::PeerBook;

const FILE_NAME: &str = "SUPERSEDED";
const FILE_BYTES_MAX: u64 = 4096;

fn remedy(peers: &PeerBook) -> String {
    format!(
        "{} is not the directory that the cluster knows, and the cluster has none of its writes; correct the data directory, or run \
         `flotilla member replace` at another member, and join with an empty directory; to keep this directory instead, stop the \
         former members for good, and delete the file {FILE_NAME} in it",
        peers.directory().1.display()
    )
}

/// Records why the member stops. Returns the reason with its remedy.
pub(super) fn record(peers: &PeerBook, reason: &str) -> String {
    let (vfs, dir) = peers.directory();
    let content = text::seal("flotilla-superseded", "");
    if let Err(error) = text::write(vfs.as_ref(), dir, FILE_NAME, &content) {
        warn!(%error, "cannot mark the data directory as superseded; do not start this member again");
    }
    format!("{reason}: {}", remedy(peers))
}

/// Refuses a directory with that record.
pub(super) fn check(peers: &PeerBook) -> Result<(), NodeError> {
    let (vfs, dir) = peers.directory();
    match text::read(vfs.as_ref(), &dir.join(FILE_NAME), FILE_BYTES_MAX)? {
        Some(_) => Err(NodeError::Initial(remedy(peers))),
        None => Ok(()),
    }
}
