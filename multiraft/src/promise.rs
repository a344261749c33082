//! An answer that somebody waits for.
//!
//! [`Reply`] is a function that callers give, to be called exactly once. Inside this crate it is a [`Promise`], which calls it at
//! the latest when it is dropped: a request that is forgotten, or goes down with the host, leaves nobody waiting.

use crate::{HostError, Reply};

/// A [`Reply`] that is called at the latest when it is dropped.
pub(crate) struct Promise<T> {
    reply: Option<Reply<T>>,
    is_under_way: bool,
}

impl<T> Promise<T> {
    /// For a request that has had no effect yet.
    pub(crate) fn new(reply: Reply<T>) -> Self {
        Self {
            reply: Some(reply),
            is_under_way: false,
        }
    }

    /// Nobody waits for the answer.
    pub(crate) fn to_nobody() -> Self {
        Self {
            reply: None,
            is_under_way: false,
        }
    }

    /// Says whether the request may take effect though it has no answer: then the outcome is unknown when this is dropped. Else the
    /// answer is [`HostError::Stopped`].
    pub(crate) fn set_under_way(&mut self, is_under_way: bool) {
        self.is_under_way = is_under_way;
    }

    /// Calls the reply.
    pub(crate) fn answer(mut self, answer: Result<T, HostError>) {
        if let Some(reply) = self.reply.take() {
            reply(answer);
        }
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply(Err(if self.is_under_way {
                HostError::OutcomeUnknown
            } else {
                HostError::Stopped
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn promise_is_answered_once_also_when_it_is_forgotten() {
        let (sender, answers) = channel();
        let promise = || {
            let sender = sender.clone();
            Promise::new(Box::new(move |answer| sender.send(answer).unwrap()))
        };
        promise().answer(Ok(1));
        drop(promise());
        let mut begun = promise();
        begun.set_under_way(true);
        drop(begun);
        let expected = [
            Ok(1),
            Err(HostError::Stopped),
            Err(HostError::OutcomeUnknown),
        ];
        assert_eq!(answers.try_iter().collect::<Vec<_>>(), expected);
    }
}
