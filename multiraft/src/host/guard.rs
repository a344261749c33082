//! The guard of a log, as the host tells others of it: until its end is durable.
//!
//! A crash before that brings the guard back. Others promote a learner, or stop another member, on the word that it has ended, and would be
//! left without a majority that votes.

use raft_log::{Log, Ticket};

#[derive(Clone, Copy, Debug)]
pub(super) enum Guard {
    On,
    /// The record of its end is in this batch.
    Ending(Ticket),
    Off,
}

impl Guard {
    pub(super) fn is_off(self) -> bool {
        matches!(self, Self::Off)
    }

    /// Ends it once that is durable, and says so once. An error of the log is reported by the next turn.
    pub(super) fn ends(&mut self, log: &Log) -> bool {
        let is_durable = |ticket| log.is_durable(ticket).unwrap_or(false);
        let ends = matches!(*self, Self::Ending(ticket) if is_durable(ticket));
        if ends {
            *self = Self::Off;
        }
        ends
    }
}
