//! Threads that read and write archives, and the streams between them and clients.
//!
//! Archives are compressed, hashed and read from disk, which would hold up all others on an RPC thread. A client that does not read
//! or write for a minute is given up: its view of the state keeps superseded rows from being reclaimed.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::Builder;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_http::{BoxError, Received};
use flotilla_keyspace::consul::archive;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::runtime::{Builder as RuntimeBuilder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::file::{Meta, read_state};
use crate::answer::Failure;

/// Archives that are written or read at a time.
pub(crate) const ARCHIVES_MAX: usize = 2;
/// How long one more waits for room: a client can have all of an archive before its thread has ended.
const ROOM_WAIT: Duration = Duration::from_secs(5);
/// Bytes of a part on its way to a client.
const PART_BYTES: usize = 32 << 10;
/// Parts that wait, in either direction.
const PARTS_MAX: usize = 8;
/// How long a client may leave them.
const STALLED: Duration = Duration::from_secs(60);
/// Bytes of an upload at most.
const UPLOAD_MAX: u64 = 64 << 30;

/// The archives under way.
#[derive(Debug)]
pub(crate) struct Archives {
    room: Arc<Semaphore>,
    /// Where uploads are until they are restored.
    directory: PathBuf,
}

fn failed(what: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::internal(format!("flotilla: {what}: {error}"))
}

impl Default for Archives {
    /// Uploads are where the system has its temporary files; `TMPDIR` names another place.
    fn default() -> Self {
        Self {
            room: Arc::new(Semaphore::new(ARCHIVES_MAX)),
            directory: std::env::temp_dir(),
        }
    }
}

impl Archives {
    pub(crate) async fn room(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let room = Arc::clone(&self.room).acquire_owned();
        let text = "flotilla: too many snapshot saves or restores are in progress";
        let full = || Failure::new(StatusCode::TOO_MANY_REQUESTS, text);
        let room = timeout(ROOM_WAIT, room).await;
        room.ok().and_then(Result::ok).ok_or_else(full)
    }

    /// Writes an archive on a thread of its own, as fast as the client reads.
    pub(crate) async fn begin(
        &self,
        write: impl FnOnce(&mut Parts) -> io::Result<()> + Send + 'static,
    ) -> Result<Sent, Failure> {
        let room = self.room().await?;
        let runtime = RuntimeBuilder::new_current_thread().enable_time().build();
        let runtime =
            runtime.map_err(|error| failed("cannot start a thread for the archive", &error))?;
        let (sender, receiver) = mpsc::channel(PARTS_MAX);
        let mut parts = Parts {
            part: BytesMut::with_capacity(PART_BYTES),
            sender,
            runtime,
        };
        spawn(move || {
            let _room = room;
            let written = write(&mut parts).and_then(|()| parts.flush());
            if let Err(error) = written {
                tracing::warn!(%error, "an archive download was interrupted");
                // So that the client does not take it for whole.
                drop(parts.send(Err(error.into())));
            }
        })?;
        Ok(Sent(receiver))
    }

    /// Writes an upload to disk, and verifies it.
    pub(crate) async fn spool(
        &self,
        body: &mut Received,
        verify: fn(&File) -> io::Result<Meta>,
    ) -> Result<Upload, Failure> {
        let room = self.room().await?;
        let directory = self.directory.clone();
        let (sender, parts) = mpsc::channel(PARTS_MAX);
        let (done, verified) = oneshot::channel();
        spawn(move || {
            let spooled = spool(&directory, parts).and_then(|mut file| {
                let meta = verify(&file)?;
                file.rewind()?;
                Ok(Upload { file, meta, room })
            });
            // Only a request that was given up does not hear it.
            let _ = done.send(spooled);
        })?;
        receive(body, sender).await?;
        let upload = verified
            .await
            .map_err(|error| failed("cannot process the archive", &error))?;
        upload.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                Failure::bad(format!("failed to read snapshot file: {error}"))
            }
            _ => failed("cannot store the archive", &error),
        })
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let thread = Builder::new().name("flotilla-archive".to_owned());
    let spawned = thread.spawn(work);
    spawned
        .map(drop)
        .map_err(|error| failed("cannot start a thread for the archive", &error))
}

/// The file has no name, so that nothing is left of it.
fn spool(directory: &Path, mut parts: mpsc::Receiver<Bytes>) -> io::Result<File> {
    let mut file = tempfile::tempfile_in(directory)?;
    while let Some(part) = parts.blocking_recv() {
        file.write_all(&part)?;
    }
    file.rewind()?;
    Ok(file)
}

async fn receive(body: &mut Received, parts: mpsc::Sender<Bytes>) -> Result<(), Failure> {
    let mut length = 0;
    loop {
        let frame = timeout(STALLED, body.frame()).await;
        let frame = frame.map_err(|_| Failure::bad("received no archive data for a minute"))?;
        let Some(frame) = frame else { return Ok(()) };
        let frame = frame.map_err(|error| Failure::bad(format!("Failed to read body: {error}")))?;
        let Ok(part) = frame.into_data() else {
            continue;
        };
        length += part.len() as u64;
        if length > UPLOAD_MAX {
            let text = format!("the archive is too large, max size: {UPLOAD_MAX} bytes");
            return Err(Failure::large(text));
        }
        // The thread has ended, and says why.
        if parts.send(part).await.is_err() {
            return Ok(());
        }
    }
}

/// An archive on disk.
#[derive(Debug)]
pub(crate) struct Upload {
    file: File,
    pub(crate) meta: Meta,
    room: OwnedSemaphorePermit,
}

impl Upload {
    /// Its rows, in pieces that fit into log entries.
    pub(crate) fn chunks(self) -> Result<mpsc::Receiver<io::Result<Bytes>>, Failure> {
        let (sender, chunks) = mpsc::channel(1);
        spawn(move || {
            let _room = self.room;
            let read = read_state(&self.file, |state| {
                for chunk in archive::chunks(state) {
                    // The request that restores it was given up.
                    if sender.blocking_send(Ok(chunk?)).is_err() {
                        break;
                    }
                }
                Ok(())
            });
            if let Err(error) = read {
                let _ = sender.blocking_send(Err(error));
            }
        })?;
        Ok(chunks)
    }
}

/// Gathers parts for a client, and sends each when it is full.
pub(crate) struct Parts {
    part: BytesMut,
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
    runtime: Runtime,
}

impl Parts {
    /// Sends the rest, and waits until the client has taken every part. Returns false if it disconnects or stalls first.
    pub(crate) fn are_all_taken(&mut self) -> io::Result<bool> {
        self.flush()?;
        let empty = async { timeout(STALLED, self.sender.reserve_many(PARTS_MAX)).await };
        Ok(matches!(self.runtime.block_on(empty), Ok(Ok(_))))
    }

    fn send(&self, part: Result<Bytes, BoxError>) -> io::Result<()> {
        let sent = async { timeout(STALLED, self.sender.send(part)).await };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::other("the client disconnected")),
            Err(_) => Err(io::Error::other("the client did not read for a minute")),
        }
    }
}

impl Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..written]);
        if self.part.len() == PART_BYTES {
            self.flush()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.part.is_empty() {
            return Ok(());
        }
        let next = BytesMut::with_capacity(PART_BYTES);
        let part = std::mem::replace(&mut self.part, next);
        self.send(Ok(part.freeze()))
    }
}

/// An archive on its way to a client.
pub(crate) struct Sent(mpsc::Receiver<Result<Bytes, BoxError>>);

impl Body for Sent {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let part = self.0.poll_recv(context);
        part.map(|part| part.map(|part| part.map(Frame::data)))
    }
}
