//! `/v1/agent/leave` and `/v1/agent/force-leave`. Their callers expect a server to stop counting towards the majority, so neither
//! reports success for a stopped member that remains a voter.

use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::auth::protection::Permit;
use flotilla_keyspace::consul::SERF_HEALTH;
use flotilla_proto::peer::member_call::Op;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::files;
use crate::answer::{Answer, Failure, Outcome};
use crate::operator::servers::servers;
use crate::operator::{change_members, permit, remove_member};
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::server::{Consul, LEADER_WAIT};

/// The leader refuses a removal until the other voters have been connected for five seconds, so a leave retries a little longer.
const ATTEMPTS: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The gRPC code with which the leader refuses to remove a member that it does not know.
const NOT_FOUND: u32 = 5;

/// Removes this member from its cluster; the node then stops by itself, once no group needs its vote. The last voter only stops.
pub(super) async fn leave(call: Call) -> Outcome {
    let node = &call.server.agent.node;
    call.caller.check(Resource::Agent, node, Access::Write)?;
    let permit = permit(&call)?;
    // In a task of its own, so that a client that hangs up does not interrupt the steps.
    let server = Arc::clone(&call.server);
    let left = tokio::spawn(async move { remove_self(&server, permit).await }).await;
    match left.map_err(|error| Failure::internal(format!("flotilla: cannot leave: {error}")))?? {
        true => Ok(Answer::nothing()),
        false => {
            wait_until_alone(&call.server).await?;
            files::leave(call).await
        }
    }
}

/// Waits until no datacenter needs the vote of a member that has left. That member stops soon, and does not return with its data.
async fn wait_until_alone(server: &Consul) -> Result<(), Failure> {
    for _ in 0..ATTEMPTS {
        let mut datacenters = server.datacenters.iter();
        if datacenters.all(|one| one.keyspace.status().voters.len() <= 1) {
            return Ok(());
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(Failure::internal(
        "flotilla: another member is still joining or leaving; retry when it has finished",
    ))
}

/// Returns false if this member is the last voter.
async fn remove_self(server: &Consul, permit: Permit) -> Result<bool, Failure> {
    let me = server.membership.status().node;
    let is_last = || server.membership.status().voters == [me];
    if is_last() {
        return Ok(false);
    }
    // Without a leader the request fails here, with a known outcome.
    let fresh = timeout(LEADER_WAIT, server.membership.fresh()).await;
    fresh.map_err(|_| Failure::no_leader())??;
    note_leaving(server, true).await?;
    info!("leaving the cluster");
    let mut refusal = String::new();
    for _ in 0..ATTEMPTS {
        if is_last() {
            return note_leaving(server, false).await.map(|()| false);
        }
        let changed = change_members(server, permit, Op::Remove(me.0)).await;
        let changed = changed.map_err(|failure| {
            Failure::internal(format!(
                "{}; this member may still be removed, and stops in that case",
                failure.text
            ))
        })?;
        match changed {
            // An earlier or concurrent request may have removed it.
            Err(error) if error.code != NOT_FOUND => refusal = error.text,
            _ => return Ok(true),
        }
        sleep(RETRY_PAUSE).await;
    }
    note_leaving(server, false).await?;
    Err(Failure::internal(format!(
        "flotilla: this member cannot leave now ({refusal}): start or remove the members that are down, or stop it with SIGTERM to keep it a member"
    )))
}

async fn note_leaving(server: &Consul, is_leaving: bool) -> Result<(), Failure> {
    let cluster = Arc::clone(&server.cluster);
    let noted = spawn_blocking(move || cluster.note_leaving(is_leaving)).await;
    Ok(noted.map_err(|error| Failure::internal(format!("flotilla: cannot leave: {error}")))??)
}

/// Removes a failed client agent, or a failed member from the cluster. The leader then removes its node from the catalog, so `?prune` changes nothing.
pub(super) async fn force_leave(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Write)?;
    let name = call.name_or("Missing node name")?;
    let datacenter = &call.datacenter;
    datacenter.fresh().await?;
    if let Some(outcome) = super::clients::force_leave(&call, name).await {
        return outcome;
    }
    let permit = permit(&call)?;
    let servers = servers(&call.server, datacenter);
    let named = |name: &str| servers.iter().find(|server| server.node == name);
    // In the list of WAN members, the datacenter follows the name.
    let of_wan = || {
        named(
            name.strip_suffix(datacenter.name.as_str())?
                .strip_suffix('.')?,
        )
    };
    let Some(server) = named(name).or_else(of_wan) else {
        return Err(Failure::internal(format!(
            "agent: No node found with name '{name}'"
        )));
    };
    if server.is_self {
        // As in Consul, where a running agent refutes the claim that it has left.
        return Ok(Answer::nothing());
    }
    // Without the check, nothing is known about the member's health.
    let catalog = datacenter.keyspace.catalog();
    if server.is_alive || catalog.check(&server.node, SERF_HEALTH).is_none() {
        return Err(Failure::internal(format!(
            "flotilla: {name:?} is not marked as failed: retry once it is, or remove it with `consul operator raft remove-peer -id {}`",
            server.id
        )));
    }
    remove_member(&call.server, permit, server.member).await
}
