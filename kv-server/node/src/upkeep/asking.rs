//! Questions whose answers are waited for with a limit: for a thread that has more to look after than the one answer.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::time::Duration;

/// Asks one question at a time. One whose answer did not come in time stays open, and no other is asked until the answer is there.
pub(crate) struct Asking<A> {
    patience: Duration,
    open: Option<Receiver<A>>,
}

/// Why there is no answer now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// It may come later.
    Late,
    /// Another question is open. This one was not asked.
    NotAsked,
    /// Nobody is there any more who could answer.
    Gone,
}

impl<A> Asking<A> {
    pub(crate) fn new(patience: Duration) -> Self {
        Self {
            patience,
            open: None,
        }
    }

    /// The next answer is waited for so long.
    pub(crate) fn wait_for(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// True while an answer is late.
    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Asks by `send`, and waits for the answer.
    pub(crate) fn ask(&mut self, send: impl FnOnce(Sender<A>)) -> Result<A, Unanswered> {
        if self.is_open() {
            return Err(Unanswered::NotAsked);
        }
        let (sender, answer) = channel();
        send(sender);
        answer.recv_timeout(self.patience).map_err(|why| match why {
            RecvTimeoutError::Disconnected => Unanswered::Gone,
            RecvTimeoutError::Timeout => {
                self.open = Some(answer);
                Unanswered::Late
            }
        })
    }

    /// Closes the open question once its answer is there.
    pub(crate) fn drop_late(&mut self) {
        (self.open).take_if(|answer| !matches!(answer.try_recv(), Err(TryRecvError::Empty)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_that_is_late_is_heard_later_and_nothing_else_is_asked_meanwhile() {
        let mut asking = Asking::new(Duration::from_millis(1));
        let mut sender = None;
        let late = asking.ask(|answer| sender = Some(answer));
        assert_eq!(late, Err(Unanswered::Late));
        asking.drop_late();
        let refused = asking.ask(|_| panic!("it is not asked"));
        assert_eq!(refused, Err(Unanswered::NotAsked));
        sender.unwrap().send(1).unwrap();
        asking.drop_late();
        let gone = asking.ask(drop);
        assert_eq!(gone, Err(Unanswered::Gone));
        assert!(!asking.is_open());
    }
}
