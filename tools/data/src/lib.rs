//! The commands of the `flotilla` binary that loop over data: keys, SQL, backups, and the inspection of files.
//!
//! A release build optimises this package, but not the binary's own. The package is internal to the binary and has no stable interface.

pub mod allocator;
mod archive_errors;
pub mod backup;
pub mod engine;
pub mod keys;
pub mod log;
pub mod new_member;
pub mod ranges;
pub mod recover;
pub mod snapshot;
pub mod sql;

use flotilla_cli_common::{failure, output, text, user};
