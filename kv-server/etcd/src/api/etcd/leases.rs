//! Leases: their ids and shortest times, and keepalives.
//!
//! A keepalive needs a quorum contact, which those that come together share. It does not wait for a large command.

use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::{ApiOptions, CommandResult, EtcdApi, Op, expect_output, in_time};
use crate::ApiError;
use crate::pb::command::LeaseGrant;
use crate::pb::etcdserverpb as pb;

/// The longest time to live that etcd grants, in seconds.
pub(super) const LEASE_TTL_MAX: i64 = 9_000_000_000;
/// How often a new leader is asked until it counts leases; its lessor is ticked ten times a second.
const LEADING_POLL: Duration = Duration::from_millis(10);

/// One and a half election timeouts, in whole seconds, rounded up.
fn ttl_min(options: &ApiOptions) -> i64 {
    let seconds = (options.election_ms * 3).div_ceil(2_000);
    i64::try_from(seconds).unwrap_or(LEASE_TTL_MAX)
}

/// Positive, from the operating system: drawn before the proposal, so that applying stays deterministic.
fn random_lease_id() -> Result<i64, ApiError> {
    let drawn = SysRng.try_next_u64().map_err(|error| {
        let text = format!("flotilla: cannot generate a random lease id: {error}");
        ApiError::Other(Code::Internal, text)
    })?;
    Ok(((drawn >> 1).max(1)).cast_signed())
}

impl EtcdApi {
    /// Creates a lease.
    pub async fn lease_grant(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ApiError> {
        self.keyspace().check_sound()?;
        self.access().await?.known()?;
        if request.ttl > LEASE_TTL_MAX {
            return Err(ApiError::LeaseTtlTooLarge);
        }
        let id = match request.id {
            0 => random_lease_id()?,
            id => id,
        };
        let ttl = request.ttl.max(ttl_min(&self.options));
        let output = self.propose(Op::LeaseGrant(LeaseGrant { id, ttl })).await?;
        expect_output!(self, output, LeaseGrant)
    }

    /// Renews a lease, at the leader; the answer's TTL is 0 when there is no such lease.
    pub async fn lease_keep_alive(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, ApiError> {
        let id = request.id;
        self.as_caller().await?.may_renew(id).await?;
        let renewed = async {
            // As etcd: the header is from before the renewal, so that no answer shows a revision at which the lease is gone.
            let header = self.header();
            let ttl = async {
                loop {
                    if let Some(ttl) = self.keyspace().renew_lease(id).await? {
                        return Ok::<_, ApiError>(ttl);
                    }
                    sleep(LEADING_POLL).await;
                }
            };
            let ttl = in_time(timeout(self.options.request_timeout(), ttl).await)?;
            Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
        };
        // Sooner than a call gives up: a client that has to renew a lease asks another member while it is there.
        tokio::select! {
            biased;
            done = renewed => done.map_err(|error| match error {
                ApiError::Timeout if !self.has_leader() => ApiError::NoLeader,
                other => other,
            }),
            () = self.leader_lost() => Err(ApiError::NoLeader),
        }
    }

    /// The rest of a lease's time; -1 for one that does not exist.
    pub async fn lease_time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, ApiError> {
        self.linearizable().await?;
        let access = self.access().await?;
        access.known()?;
        let keyspace = self.keyspace().as_user(access);
        let (header, id) = (self.header(), request.id);
        let Some(lease) = keyspace.lease(id) else {
            return Ok(pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                ..Default::default()
            });
        };
        let keys = match request.keys {
            true => keyspace.lease_keys(id).await?,
            false => Vec::new(),
        };
        let left = timeout(self.options.request_timeout(), keyspace.lease_left(id));
        let left = in_time(left.await)?;
        Ok(pb::LeaseTimeToLiveResponse {
            header,
            id,
            ttl: left.or(lease.remaining_ttl).unwrap_or(lease.ttl),
            granted_ttl: lease.ttl,
            keys,
        })
    }
}
