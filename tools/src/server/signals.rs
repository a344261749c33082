//! The signals that stop a server or make it reload.

use std::time::Duration;

use multiraft::Fatal;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tracing::info;

use crate::failure::{Cause, Failure};

/// SIGTERM and SIGINT, caught from its creation on; SIGHUP too, where it reloads.
pub(crate) struct Signals {
    runtime: Runtime,
    term: Signal,
    int: Signal,
    hup: Option<Signal>,
}

impl Signals {
    pub(crate) fn new(reloads: bool) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| {
                Failure::failed("starting the runtime that waits for signals", error)
            })?;
        let catch = |kind| {
            let _inside = runtime.enter();
            signal(kind).map_err(|error| Failure::failed("installing a signal handler", error))
        };
        let (term, int) = (
            catch(SignalKind::terminate())?,
            catch(SignalKind::interrupt())?,
        );
        let hup = reloads.then(|| catch(SignalKind::hangup()));
        let hup = hup.transpose()?;
        Ok(Self {
            runtime,
            term,
            int,
            hup,
        })
    }

    /// What [`Signals::wait`] would return, if it would at once.
    pub(crate) fn look(
        &mut self,
        failure: &mut mpsc::Receiver<Fatal>,
    ) -> Option<Result<(), Failure>> {
        let (term, int) = (&mut self.term, &mut self.int);
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = term.recv() => Some(Ok(())),
                _ = int.recv() => Some(Ok(())),
                Some(error) = failure.recv() => {
                    Some(Err(cannot_continue(&error)))
                }
                // Signals are seen by a runtime that rests.
                () = tokio::time::sleep(Duration::from_millis(1)) => None,
            }
        })
    }

    /// Blocks until a signal asks for a stop, or the node fails.
    pub(super) fn wait(
        self,
        failure: &mut mpsc::Receiver<Fatal>,
        reload: impl Fn(),
    ) -> Result<(), Failure> {
        self.wait_for_signal(failure, reload).map(drop)
    }

    /// As [`Self::wait`], and returns the name of the signal.
    pub(crate) fn wait_for_signal(
        self,
        failure: &mut mpsc::Receiver<Fatal>,
        reload: impl Fn(),
    ) -> Result<&'static str, Failure> {
        let Self {
            runtime,
            mut term,
            mut int,
            mut hup,
        } = self;
        let name = runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = term.recv() => return Ok("SIGTERM"),
                    _ = int.recv() => return Ok("SIGINT"),
                    _ = hung_up(&mut hup) => reload(),
                    Some(error) = failure.recv() => {
                        return Err(cannot_continue(&error));
                    }
                }
            }
        })?;
        info!(
            target: "flotilla::server",
            signal = name,
            "stopping: finishing requests in flight, refusing new ones"
        );
        Ok(name)
    }
}

fn cannot_continue(error: &Fatal) -> Failure {
    Failure::failed("the server cannot continue", error)
        .because((*error == Fatal::Removed).then_some(Cause::Removed))
}

async fn hung_up(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => std::future::pending().await,
    }
}
