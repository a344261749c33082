//! A write that is under way.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flotilla_keyspace::mvcc::{CommandOutput, CommandResult};
use flotilla_keyspace::reply::Receiver;
use flotilla_machine::HostError;

use crate::holder::{Queued, Waits};
use crate::shared::Shared;
use crate::wait::block_on;
use crate::{Error, Result};

/// The outcome of a write that was submitted: a future for any runtime, or none.
///
/// The write goes on when this is dropped.
#[must_use = "the write is not known to be durable until this completes"]
pub struct Pending<T> {
    state: State<T>,
    shared: Arc<Shared>,
    /// The only conditions of a batch are the types of its maps.
    is_batch: bool,
}

enum State<T> {
    /// Refused before it began, or without anything to do.
    Known(Option<Result<T>>),
    Waiting {
        answer: Receiver<std::result::Result<CommandOutput, HostError>>,
        /// Set if it had to wait for the write lock.
        queued: Option<Arc<Queued>>,
        finish: fn(CommandResult) -> T,
    },
}

impl<T> Pending<T> {
    pub(crate) fn known(shared: Arc<Shared>, result: Result<T>) -> Self {
        let state = State::Known(Some(result));
        Self {
            state,
            shared,
            is_batch: false,
        }
    }

    pub(crate) fn waiting(
        shared: Arc<Shared>,
        answer: Receiver<std::result::Result<CommandOutput, HostError>>,
        queued: Option<Arc<Queued>>,
        finish: fn(CommandResult) -> T,
    ) -> Self {
        let state = State::Waiting {
            answer,
            queued,
            finish,
        };
        Self {
            state,
            shared,
            is_batch: false,
        }
    }

    pub(crate) fn of_batch(self) -> Self {
        Self {
            is_batch: true,
            ..self
        }
    }

    fn watch(&self, waits: Waits) {
        if let State::Waiting {
            queued: Some(queued),
            ..
        } = &self.state
        {
            queued.watch(waits);
        }
    }

    /// Blocks this thread until the write is as durable as after [`Db::write`](crate::Db::write).
    /// Not for the threads of an async runtime, where this is awaited instead.
    ///
    /// # Errors
    /// As for [`Db::write`](crate::Db::write).
    pub fn wait(self) -> Result<T>
    where
        T: Unpin,
    {
        self.watch(Waits::Thread);
        block_on(self)
    }
}

impl<T: Unpin> Future for Pending<T> {
    type Output = Result<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        this.watch(Waits::Task);
        match &mut this.state {
            State::Known(result) => {
                let polled_again = || {
                    Err(Error::new(
                        crate::ErrorKind::Invalid,
                        "polled after completion",
                    ))
                };
                Poll::Ready(result.take().unwrap_or_else(polled_again))
            }
            State::Waiting {
                answer,
                queued,
                finish,
            } => Pin::new(answer).poll(context).map(|answer| {
                let output = match answer {
                    Ok(Ok(Err(flotilla_keyspace::Error::Conflict))) if this.is_batch => {
                        Err(Error::new(
                            crate::ErrorKind::Missing,
                            "a map of the batch was dropped, or another member has just recorded its layout, so nothing was written; open it again",
                        ))
                    }
                    Ok(Ok(output)) => output.map_err(Error::from),
                    Ok(Err(error)) => {
                        let refusal = queued.as_deref().and_then(Queued::refusal);
                        Err(refusal.unwrap_or_else(|| this.shared.explain(error)))
                    }
                    // The host ended without a word: the write may be in the log.
                    Err(_) => Err(this.shared.explain(HostError::OutcomeUnknown)),
                };
                output.map(*finish)
            }),
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
