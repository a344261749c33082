//! A session's notifications, and the news that it may have lost one or an advisory lock.
//!
//! The connection's task collects them whatever else it waits for. A holder of an advisory lock must learn of its loss also during a long
//! statement or a `COPY`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use flotilla_sql_store::{Connection, Event};
use flotilla_sql_types::{Error, Result, code};

use crate::encode::Output;
use crate::registry::lock;

/// Notifications that may wait for the end of a transaction, or for the socket.
const NOTIFICATION_BYTES_MAX: usize = 8 << 20;

/// Tells an event from the other reasons to wake the task. All sessions share the mutex behind a poll, so polls have to be rare.
struct Signal {
    is_raised: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_raised.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

pub(crate) struct Events {
    source: Arc<dyn Connection>,
    signal: Arc<Signal>,
    notifications: Mutex<Output>,
}

impl Events {
    /// `task` wakes the connection's task.
    pub(crate) fn new(source: Arc<dyn Connection>, task: Waker) -> Self {
        let is_raised = AtomicBool::new(true);
        Self {
            source,
            signal: Arc::new(Signal { is_raised, task }),
            notifications: Mutex::default(),
        }
    }

    /// As [`Self::collect`], if an event has woken the task.
    pub(crate) fn collect_if_woken(&self) -> Result<()> {
        match self.signal.is_raised.swap(false, Ordering::SeqCst) {
            true => self.collect(),
            false => Ok(()),
        }
    }

    /// Takes the events that have arrived. An error ends the connection.
    pub(crate) fn collect(&self) -> Result<()> {
        let waker = Waker::from(Arc::clone(&self.signal));
        // The connection's task and a thread of the pool can both be here. One lock around all polls keeps the order of the events.
        let mut waiting = lock(&self.notifications);
        while let Poll::Ready(event) = self.source.poll_event(&mut Context::from_waker(&waker)) {
            let reason = match &event {
                Event::Notification(one) if waiting.bytes.len() <= NOTIFICATION_BYTES_MAX => {
                    waiting.notification(one.sender, &one.channel, &one.payload);
                    continue;
                }
                Event::Notification(_) => "the session is more than 8 MiB of notifications behind",
                Event::Lost(reason) => reason,
            };
            let text = format!("terminating connection: {reason}");
            return Err(Error::new(code::ADMIN_SHUTDOWN, text));
        }
        Ok(())
    }

    /// The messages of the collected notifications.
    pub(crate) fn take_notifications(&self) -> Vec<u8> {
        std::mem::take(&mut lock(&self.notifications).bytes)
    }
}
