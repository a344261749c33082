//! `/v1/agent/leave` and `/v1/agent/force-leave`. Their callers expect a server to stop counting towards the majority, so neither
//! reports success for a stopped member that remains a voter.

use flotilla_keyspace::consul::{ConsulKeyspace, SERF_HEALTH};

use super::files;
use crate::answer::{Answer, Failure, Outcome};
use crate::operator::remove_member;
use crate::operator::servers::servers;
use crate::permission::{Access, Resource};
use crate::request::Call;

/// Stops a single-node server. A member of a cluster refuses.
pub(super) async fn leave<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    let agent = &call.server.agent;
    call.caller
        .check(Resource::Agent, &agent.node, Access::Write)?;
    if servers(&call.server, &call.datacenter).len() > 1 {
        return Err(Failure::internal(format!(
            "flotilla: a member cannot leave its cluster by itself: remove it with `consul operator raft remove-peer -id {}`, or stop it with SIGTERM to keep it a member",
            agent.id
        )));
    }
    files::leave(call).await
}

/// Removes a failed member from the cluster. The leader then removes its node from the catalog, so `?prune` changes nothing.
pub(super) async fn force_leave<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Write)?;
    let name = call.name_or("Missing node name")?;
    let datacenter = &call.datacenter;
    datacenter.fresh().await?;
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
    remove_member(&call.server, server.member).await
}
