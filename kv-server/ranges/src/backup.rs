//! Reports of completed backups. A backup of a ranged keyspace is a series of scans, so only the client knows when it has ended.

use tonic::Request;

/// A `List` request with this metadata key reports a completed backup of the keyspace that it names.
const COMPLETED: &str = "flotilla-backup-completed";

pub(crate) fn is_report<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(COMPLETED)
}
