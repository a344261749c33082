//! Backups of all keyspaces as of one moment: the archive, its writer, and restores. `flotilla backup` and the library share this code.
//!
//! An archive has a *base* of each keyspace, the *tail* of its changes since then, and a chain of *moments* that name both. All code here is
//! a client of a [`Cluster`] and of a [`Storage`]. `docs/manual/backup.md` is the manual, and `docs/internals/format.md` has the layout.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod archive;
mod bases;
mod dates;
mod directory;
mod error;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod inventory;
mod objects;
mod plan;
mod replay;
mod restore;
mod retention;
mod select;
mod tails;
mod verify;
mod writer;

use std::time::{Duration, Instant, SystemTime};

pub use archive::Sizes;
pub use archive::{Archive, Storage, Stored, When};
pub use directory::Directory;
pub use error::{Error, Result};
pub use file::{ArchiveFile, FileIndex, report_file, write_file};
pub use flotilla_keyspace::mvcc::is_archive_file;
pub use flotilla_node::backup::{CallError, Sink};
pub use flotilla_proto::backup as pb;
pub use inventory::{Listing, list};
pub use plan::{Plan, label};
pub use restore::{BUMP, Restored, finish, restore_directory, restore_keyspace};
pub use retention::{Keep, prune};
pub use verify::verify_and_list;
pub use verify::{Verified, verify};
pub use writer::{WriteOptions, write};

use pb::record::Is;
use pb::request::Op;

/// Any member of a cluster.
pub trait Cluster: Sync {
    /// Sends one request, and passes the records of its response to the sink.
    ///
    /// # Errors
    /// Of the member, of the way to it, and of the sink.
    fn call(&self, op: Op, sink: Sink<'_>) -> std::result::Result<(), CallError>;
}

impl Cluster for flotilla_node::backup::Backups {
    fn call(&self, op: Op, sink: Sink<'_>) -> std::result::Result<(), CallError> {
        Self::call(self, op, sink)
    }
}

/// A report about work in progress.
#[derive(Debug)]
pub enum News<'a> {
    /// The task has processed so many stored bytes, of a total if that is known.
    Progress(&'a str, u64, Option<u64>),
    /// The operator should know this, but the work continues.
    Warning(&'a str),
    /// The writer has stored this moment.
    Stored(&'a pb::Moment),
}

/// Receives the reports.
pub type Observer<'a> = &'a (dyn Fn(News<'_>) + Sync);

impl dyn Cluster + '_ {
    /// The last record of the response.
    fn ask(&self, op: Op) -> Result<Option<Is>> {
        let mut last = None;
        self.call(op, &mut |record| {
            last = record.is;
            Ok(())
        })?;
        Ok(last)
    }
}

fn cut_in(response: Option<Is>) -> Result<pb::Cut> {
    match response {
        Some(Is::Cut(cut)) => Ok(cut),
        _ => Err(Error::Unavailable(
            "the member's response has no cut".to_owned(),
        )),
    }
}

/// Never zero.
fn random() -> Result<u64> {
    let number = getrandom::u64()
        .map_err(|error| Error::Refused(format!("cannot get a random number: {error}")))?;
    Ok(number.max(1))
}

#[expect(
    clippy::disallowed_methods,
    reason = "a client paces its requests; nothing that is stored depends on it"
)]
fn now() -> Instant {
    Instant::now()
}

#[expect(
    clippy::disallowed_methods,
    reason = "moments have dates; `dates` limits what a wrong one can do"
)]
fn today_ms() -> u64 {
    ms(SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default())
}

/// The usual size of a buffer, or this part of the process's memory limit if that is less. At least 1 MiB.
fn share_of_memory(parts: u64, usual: u64) -> u64 {
    flotilla_node::memory_limit().map_or(usual, |limit| (limit / parts).clamp(1 << 20, usual))
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn sleep(time: Duration) {
    flotilla_machine::wait::block_within(std::future::pending::<()>(), time);
}

fn sha256(bytes: &[u8]) -> bytes::Bytes {
    let mut hash = flotilla_keyspace::sha256::Sha256::new();
    hash.update(bytes);
    bytes::Bytes::copy_from_slice(&hash.finalize())
}
