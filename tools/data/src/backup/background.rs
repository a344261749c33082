//! The thread that does the network IO of a backup, so that it continues while the other threads compress, hash and write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use flotilla_cli_common::connect::runtime;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::failure::Failure;

/// Dropping it ends the thread.
pub(super) struct Background {
    /// Its `block_on` works on any other thread.
    pub(super) handle: Handle,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Background {
    pub(super) fn start() -> Result<Self, Failure> {
        let (runtime, (stop, stopped)) = (runtime()?, oneshot::channel());
        let handle = runtime.handle().clone();
        let work = move || {
            // The sender is dropped to end the thread. A pending lookup of a host name must not delay that.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new()
            .name("backup-io".to_owned())
            .spawn(work);
        let thread = thread.map_err(|error| Failure::failed("starting a thread", error))?;
        Ok(Self {
            handle,
            running: Some((stop, thread)),
        })
    }

    /// Returns a function that is true after SIGINT or SIGTERM. A second signal ends the process at once, which loses no stored moment.
    pub(super) fn catch_signals(&self) -> Result<impl Fn() -> bool + use<>, Failure> {
        let (_entered, is_caught) = (self.handle.enter(), Arc::new(AtomicBool::new(false)));
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let mut signals =
                signal(kind).map_err(|error| Failure::failed("catching signals", error))?;
            let is_caught = Arc::clone(&is_caught);
            self.handle.spawn(async move {
                while signals.recv().await.is_some() {
                    if is_caught.swap(true, Ordering::Relaxed) {
                        std::process::exit(1);
                    }
                }
            });
        }
        Ok(move || is_caught.load(Ordering::Relaxed))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic of the thread has printed its own message.
            drop(thread.join());
        }
    }
}
