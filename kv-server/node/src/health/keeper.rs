//! The thread that evaluates the health of a member with links once a second, because the others wait for its reports.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use flotilla_local::health::{LOOK_EVERY, Monitor};

use super::gather::Known;

/// The time that the host gets to report the progress of followers before a look.
const HOST_ANSWERS: Duration = Duration::from_millis(20);

/// The thread of a member that others hear of.
pub(crate) struct Keeper {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Keeper {
    #[cfg_attr(
        not(feature = "net"),
        expect(dead_code, reason = "only members with others need it")
    )]
    /// Looks once a second from now on.
    pub(crate) fn start(monitor: &Arc<Monitor>, known: Arc<Known>) -> io::Result<Self> {
        let (stop, stopped) = channel();
        let monitor = Arc::clone(monitor);
        let builder = std::thread::Builder::new().name("flotilla-health".to_owned());
        let thread = builder.spawn(move || {
            monitor.look();
            monitor.set_kept(true);
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                if known.lags().has_asked {
                    std::thread::park_timeout(HOST_ANSWERS);
                }
                monitor.look();
                known.sources.context.events.write();
            }
            monitor.set_kept(false);
        })?;
        Ok(Self { stop, thread })
    }

    pub(crate) fn stop(self) {
        // A thread that panicked hears nothing.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::error!("the health monitor thread panicked");
        }
    }
}
