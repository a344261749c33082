//! Renews leases and reads their remaining time, at this member or at the leader.

use flotilla_machine::HostError;
use raft_log::Term;

use super::LocalKeyspace;
use crate::Error;
use crate::lease::{Renewal, clear_checkpoint};
use crate::mvcc::{Backlog, LeaseInfo};

enum LeaseCall {
    KeepAlive,
    TimeToLive,
}

impl LocalKeyspace {
    #[cfg(feature = "full")]
    async fn ask_about(&self, id: i64, call: LeaseCall) -> Result<i64, Error> {
        use crate::lease::{decode_answer, encode_call};
        use flotilla_proto::peer::lease_call::Op;

        let op = match call {
            LeaseCall::KeepAlive => Op::KeepAlive(id),
            LeaseCall::TimeToLive => Op::TimeToLive(id),
        };
        let answer = self.ask_leader(encode_call(op)).await?;
        decode_answer(answer).ok_or_else(|| {
            Error::Internal("cannot decode the leader's response to a lease request".to_owned())
        })
    }

    /// This build has no other member to ask.
    #[cfg(not(feature = "full"))]
    async fn ask_about(&self, _: i64, _: LeaseCall) -> Result<i64, Error> {
        Err(HostError::NotLeader(None).into())
    }

    /// Whether the deadlines of this member count. It may still believe that it leads, so the terms are compared.
    fn counts_leases(&self) -> bool {
        let lessor = &self.parts.state.lessor;
        lessor.leads_in(Term(self.parts.replica.term()))
    }

    pub(super) fn other_leads(&self) -> Result<bool, Error> {
        let group = self.parts.replica.status();
        let leader = group.leader.ok_or(HostError::NotLeader(None))?;
        Ok(leader != group.node)
    }

    /// A lease, if it exists.
    #[must_use]
    pub fn lease(&self, id: i64) -> Option<LeaseInfo> {
        self.store().lease(id)
    }

    /// The seconds that a lease has left, as the leader counts them; none when nobody says.
    pub async fn lease_left(&self, id: i64) -> Result<Option<i64>, Error> {
        self.check_sound()?;
        if self.counts_leases() {
            let left = self.parts.state.lessor.time_to_live(id);
            return Ok(left.map(|(_, left)| left));
        }
        if !self.other_leads()? {
            return Ok(None);
        }
        let left = self.ask_about(id, LeaseCall::TimeToLive).await?;
        Ok((left >= 0).then_some(left))
    }

    /// Renews a lease after a read barrier. Returns its TTL in seconds, 0 if there is no such lease, and none while a new leader does not
    /// count leases yet.
    async fn keep_alive(&self, id: i64) -> Result<Option<i64>, Error> {
        self.check_sound()?;
        let mut settled = 0;
        while self.counts_leases() {
            match self.parts.state.lessor.renew(id, settled) {
                Renewal::Renewed { ttl } => return Ok(Some(ttl)),
                Renewal::NotFound => return Ok(Some(0)),
                Renewal::Unsettled { granted, seen } => {
                    self.commit(clear_checkpoint(id, granted.0)).await?;
                    settled = seen;
                }
                Renewal::NotLeading => break,
            }
        }
        if self.other_leads()? {
            let ttl = self.ask_about(id, LeaseCall::KeepAlive).await?;
            return Ok(Some(ttl));
        }
        // Nothing ticks the lessor of a group that has no leases and nothing to do.
        Ok(self.lease(id).is_none().then_some(0))
    }

    /// Renews a lease or a session, without waiting for entries that leave it alone. The caller checks the permission. Returns the TTL in
    /// seconds, 0 if there is no such lease, and none while a new leader does not count leases yet: the caller then retries.
    pub async fn renew_lease(&self, id: i64) -> Result<Option<i64>, Error> {
        self.check_sound()?;
        if self.parts.replica.read_now()
            && self.counts_leases()
            && let Renewal::Renewed { ttl } = self.parts.state.lessor.renew(id, 0)
        {
            return Ok(Some(ttl));
        }
        match self.preview(Backlog::is_empty).await {
            Ok(true) => self.keep_alive(id).await,
            // The host repeats the call until a leader responds, which may be this member.
            Ok(false) | Err(HostError::NotLeader(_)) => {
                self.ask_about(id, LeaseCall::KeepAlive).await.map(Some)
            }
            Err(error) => Err(error.into()),
        }
    }
}
