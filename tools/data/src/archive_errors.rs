//! Gives each error of a backup archive its exit code.

use flotilla_backup::Error;

use crate::failure::Failure;

pub(crate) fn failure(error: Error) -> Failure {
    match error {
        Error::Damaged(text) | Error::DamagedSource(text) => Failure::Damaged(text),
        Error::Node(error) => crate::failure::failure_of(error),
        error => Failure::Failed(error.to_string()),
    }
}
