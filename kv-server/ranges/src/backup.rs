//! Reports of completed backups. A backup of a ranged keyspace is a series of scans, so only the client knows when it has ended.

use flotilla_keyspace::Error;
use flotilla_keyspace::auth::Access;
use tonic::Request;

/// A `List` request with this metadata key reports a completed backup of the keyspace that it names. Older servers ignore the key.
const COMPLETED: &str = "flotilla-backup-completed";

pub(crate) fn is_report<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(COMPLETED)
}

/// Refuses a caller who may not read the whole keyspace.
pub(crate) fn check_access(access: &Access, keyspace: &str) -> Result<(), Error> {
    // `0` is the byte after the slash.
    let (start, end) = (format!("@{keyspace}/"), format!("@{keyspace}0"));
    access.check(|users, who| users.check_ranged_read(who, start.as_bytes(), end.as_bytes()))
}
