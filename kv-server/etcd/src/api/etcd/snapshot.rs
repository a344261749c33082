//! A backup as a stream: on a thread of its own, part by part, as fast as the client reads.
//!
//! While it runs, a view of the state keeps superseded values from being reclaimed. So there are few at a time, and a
//! client that does not read is given up.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Code;
use tonic::codegen::BoxFuture;

use super::{STORAGE_VERSION, pb};
use crate::ApiError;
use crate::api::SnapshotParts;
use flotilla_keyspace::Error;
use flotilla_keyspace::mvcc::{Backup, BackupSource, backup_len};
use flotilla_keyspace::ranged::RangedError;

/// Bytes of a part, as etcd's.
const PART_BYTES: usize = 32 << 10;
/// Parts that wait for the client.
const PARTS_QUEUED_MAX: usize = 8;
/// Backups at a time; more are refused.
const STREAMS_MAX: usize = 2;
/// How long a client may leave the parts that wait.
const STALLED: Duration = Duration::from_secs(60);
/// Bytes of the checksum, which is a part by itself.
const HASH_BYTES: u64 = 32;

/// Saves all keyspaces of a cluster as one file.
pub trait AllKeyspaces: Send + Sync {
    /// Whether a backup of the default keyspace alone may leave something out.
    fn has_others(&self) -> bool;

    /// Whether a SQL database exists. It needs the leader of the range directory, if there is one.
    fn has_databases(&self) -> BoxFuture<bool, RangedError>;

    /// Writes the file, and blocks meanwhile.
    ///
    /// # Errors
    /// Of the cluster and of `out`.
    fn write(&self, out: &mut dyn Write) -> io::Result<OnRead>;
}

/// It is called when the client has the whole backup.
type OnRead = Box<dyn FnOnce()>;

/// The backups under way.
pub(super) struct Streams(Arc<Semaphore>);

impl Default for Streams {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

impl Streams {
    /// Begins one of what `take` gives; `read` is called when the client has all of it.
    pub(super) fn start(
        &self,
        take: impl FnOnce() -> Result<Backup, Error> + Send + 'static,
        source: BackupSource,
        read: impl FnOnce() + Send + 'static,
    ) -> Result<SnapshotParts, ApiError> {
        self.spawn(Box::new(move |parts| {
            stream(&take()?, source, parts).map_err(interrupted)?;
            Ok(Box::new(read))
        }))
    }

    /// Begins one of all keyspaces.
    pub(super) fn start_all(&self, all: Arc<dyn AllKeyspaces>) -> Result<SnapshotParts, ApiError> {
        self.spawn(Box::new(move |parts| {
            let read = all.write(parts).map_err(interrupted)?;
            parts.left = Some(0);
            parts.send().map_err(interrupted)?;
            Ok(read)
        }))
    }

    fn spawn(&self, write: WriteParts) -> Result<SnapshotParts, ApiError> {
        let permit = Arc::clone(&self.0).try_acquire_owned();
        let permit = permit.map_err(|_| ApiError::TooManyRequests)?;
        let failed = |error: io::Error| {
            let text = format!("flotilla: cannot start a thread for the backup: {error}");
            ApiError::Other(Code::Internal, text)
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .map_err(failed)?;
        let (sender, receiver) = mpsc::channel(PARTS_QUEUED_MAX);
        let work = move || {
            let _permit = permit;
            let mut parts = Parts {
                part: Vec::with_capacity(PART_BYTES),
                left: None,
                sender: &sender,
                runtime: &runtime,
            };
            match write(&mut parts) {
                Ok(read) => {
                    // Once there is room for as many parts as can wait, none waits.
                    let taken = sender.reserve_many(PARTS_QUEUED_MAX);
                    let taken = runtime.block_on(async { timeout(STALLED, taken).await });
                    if matches!(taken, Ok(Ok(_))) {
                        read();
                    }
                }
                Err(error) => {
                    let sent = async { timeout(STALLED, sender.send(Err(error))).await };
                    // A client that went away needs no reason.
                    let _ = runtime.block_on(sent);
                }
            }
        };
        let thread = Builder::new().name("flotilla-backup".to_owned());
        thread.spawn(work).map_err(failed)?;
        Ok(receiver)
    }
}

type WriteParts = Box<dyn FnOnce(&mut Parts<'_>) -> Result<OnRead, ApiError> + Send>;

fn interrupted(error: io::Error) -> ApiError {
    tracing::warn!(%error, "a backup was interrupted");
    let text = format!("flotilla: the backup was interrupted: {error}");
    ApiError::Other(Code::Internal, text)
}

fn stream(backup: &Backup, source: BackupSource, parts: &mut Parts<'_>) -> io::Result<()> {
    let content_len = backup.content_len()?;
    parts.left = Some(backup_len(content_len));
    backup.write(source, content_len, parts)?;
    if parts.left != Some(0) {
        return Err(io::Error::other(
            "the state is shorter than its measured size",
        ));
    }
    Ok(())
}

/// Gathers parts, and sends each when it is full.
struct Parts<'a> {
    part: Vec<u8>,
    /// Bytes that are to come, the checksum included. A file of all keyspaces has no known length.
    left: Option<u64>,
    sender: &'a mpsc::Sender<Result<pb::SnapshotResponse, ApiError>>,
    runtime: &'a Runtime,
}

impl Parts<'_> {
    fn send(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.part, Vec::with_capacity(PART_BYTES));
        let response = pb::SnapshotResponse {
            // As in etcd.
            header: None,
            remaining_bytes: self.left.map_or(1, |left| left.saturating_sub(HASH_BYTES)),
            blob: blob.into(),
            version: STORAGE_VERSION.to_owned(),
        };
        let sent = async { timeout(STALLED, self.sender.send(Ok(response))).await };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::other("the client disconnected")),
            Err(_) => Err(io::Error::other("the client did not read for a minute")),
        }
    }
}

impl Write for Parts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The checksum begins a part.
        let left = self.left.unwrap_or(u64::MAX);
        let until_hash = left.saturating_sub(HASH_BYTES);
        let section = if until_hash > 0 { until_hash } else { left };
        let room = u64::try_from(PART_BYTES - self.part.len()).expect("a part is small");
        let n = usize::try_from(room.min(section)).expect("a part is small");
        let n = n.min(bytes.len());
        if n == 0 && !bytes.is_empty() {
            return Err(io::Error::other(
                "the state is longer than its measured size",
            ));
        }
        self.part.extend_from_slice(&bytes[..n]);
        self.left = self.left.map(|left| left - n as u64);
        let ends = n as u64 == section;
        if ends || self.part.len() == PART_BYTES {
            self.send()?;
        }
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
