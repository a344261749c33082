//! The write path of a [`Db`]: it admits a command, proposes it, and retries it where that is safe.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandResult, SpaceClaim};
use flotilla_keyspace::{Error as Refusal, reply};
use flotilla_proto::command::command::Op;
use multiraft::HostError;

use crate::db::{Db, committed};
use crate::health::timed;
use crate::pending::Pending;
use crate::proposal::Proposal;
use crate::room::{PAUSE, PAUSES_MAX};
use crate::{Error, ErrorKind, Result};

/// How often a command is made again because users or roles were changed meanwhile.
const ROLE_CHANGES_MAX: usize = 16;

impl Db {
    /// A command as the log has it, if it may have so many bytes, and there is room for what it adds. With `may_block` it waits while
    /// room is being made.
    pub(crate) fn payload(
        &self,
        proposal: &Proposal,
        may_block: bool,
    ) -> Result<(Bytes, Option<SpaceClaim>)> {
        self.shared().check_writable()?;
        let payload = self.keyspace_parts().with_caller(&proposal.command);
        let (bytes, most) = (payload.len(), self.shared().batch_bytes_max);
        if bytes > most {
            let text = format!(
                "the write has {bytes} bytes, at most {most} are allowed: see `Options::batch_bytes_max`"
            );
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
        self.keyspace_parts().trim_once();
        if let adds @ 1.. = proposal.demand.adds {
            self.keyspace_parts().prepare_room(adds);
            if may_block {
                self.keyspace_parts()
                    .wait_for_room(adds, &|| self.shared().check())?;
            }
        }
        let claim = match self.keyspace_parts().admit(proposal.demand)? {
            true => Some(self.store().claim_space_for(&proposal.command)?),
            false => None,
        };
        Ok((payload, claim))
    }

    /// Runs a command other than a put or a delete.
    pub(crate) fn run(&self, op: Op) -> Result<CommandResult> {
        self.execute(&Proposal::of(op))
    }

    /// Runs a command, on this thread as far as it can be.
    ///
    /// It waits while other writes fill the queue, and while the space that it lacks is being freed.
    pub(crate) fn execute(&self, proposal: &Proposal) -> Result<CommandResult> {
        let mut pauses = 0..PAUSES_MAX;
        let mut pause = || pauses.next().map(|_| crate::room::sleep(PAUSE)).is_some();
        let mut has_waited_for_space = false;
        loop {
            match self.try_run(proposal) {
                Err(error) if error.kind() == ErrorKind::Busy && pause() => {}
                Err(error) if error.kind() == ErrorKind::NoSpace && !has_waited_for_space => {
                    has_waited_for_space = true;
                    let keyspace = self.keyspace_parts();
                    while (keyspace.store.is_freeing_space() || keyspace.is_alarm_clearing())
                        && pause()
                    {
                        self.shared().check()?;
                    }
                }
                result => return result,
            }
        }
    }

    fn try_run(&self, proposal: &Proposal) -> Result<CommandResult> {
        self.shared().check()?;
        let keyspace = self.keyspace_parts();
        let mut may_retry_for_room = keyspace.makes_room();
        for _ in 0..ROLE_CHANGES_MAX {
            let (payload, _claim) = self.payload(proposal, true)?;
            let (output, took) = timed(|| keyspace.proposer.propose(keyspace.group, payload));
            self.shared().puts.observe(took);
            let explain = |error| match error {
                // The host notices freed space only in its next turn.
                HostError::NoSpace if keyspace.view.check_space(0).is_ok() => {
                    HostError::Busy.into()
                }
                error => self.shared().explain(error),
            };
            match output.map_err(explain)? {
                // Authentication was enabled, or users were changed, between the look at them and the command. Nothing was done.
                Err(Refusal::AuthOldRevision | Refusal::UserEmpty) => {}
                // The NOSPACE alarm was raised after the check of the quota. Nothing was done.
                Err(Refusal::NoSpace) if may_retry_for_room => may_retry_for_room = false,
                output => return Ok(output?),
            }
        }
        Err(Refusal::AuthOldRevision.into())
    }

    /// Runs a transaction. Its revision, or none when a compare did not hold.
    pub(crate) fn commit(&self, txn: &Proposal) -> Result<Option<i64>> {
        self.execute(txn).map(committed)
    }

    /// As [`Self::commit`], without blocking.
    pub(crate) fn submit_txn(&self, txn: &Proposal) -> Result<Pending<Option<i64>>> {
        self.shared().check()?;
        let payload = self.payload(txn, false)?;
        Ok(self.propose(payload, committed))
    }

    pub(crate) fn propose<T>(
        &self,
        (payload, claim): (Bytes, Option<SpaceClaim>),
        finish: fn(CommandResult) -> T,
    ) -> Pending<T> {
        let (sender, answer) = reply::channel();
        let reply = Box::new(move |output| {
            drop(claim);
            sender.send(output);
        });
        let keyspace = self.keyspace_parts();
        keyspace.handle.propose(keyspace.group, payload, reply);
        Pending::waiting(Arc::clone(self.shared()), answer, finish)
    }
}
