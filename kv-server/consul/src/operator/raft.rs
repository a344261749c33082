//! `/v1/operator/raft`: who leads and who votes.

use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::auth::protection::{Credential, Permit};
use flotilla_proto::peer::{MemberAnswer, MemberCall, MemberError, member_call};
use http::Method;
use prost::Message;
use raft_log::NodeId;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::servers::{Server, servers};
use crate::answer::{Answer, Failure, Outcome};
use crate::permission::{Access, Resource};
use crate::request::{Call, Consistency, secret};
use crate::route::{Route, get, route};
use crate::server::{Consul, Datacenter, LEADER_WAIT};

/// Between two looks at who leads.
const POLL: Duration = Duration::from_millis(10);

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/v1/operator/raft/configuration", configuration),
        route(Method::POST, "/v1/operator/raft/transfer-leader", transfer),
        route(Method::DELETE, "/v1/operator/raft/peer", remove),
    ]
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Vec<RaftServer>,
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftServer {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    leader: bool,
    protocol_version: &'static str,
    voter: bool,
    last_index: u64,
}

async fn configuration(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Read)?;
    if call.consistency()? != Consistency::Stale {
        call.datacenter.fresh().await?;
    }
    let last_index = call.datacenter.keyspace.status().last_index.0;
    let servers = servers(&call.server, &call.datacenter);
    let servers = servers.into_iter().map(|server| RaftServer {
        id: server.id,
        node: server.node,
        address: server.address,
        leader: server.is_leader,
        protocol_version: "3",
        voter: server.is_voter,
        last_index,
    });
    Ok(Answer::json(&Configuration {
        servers: servers.collect(),
        // Consul fills it for no client.
        index: 0,
    }))
}

async fn transfer(call: Call) -> Outcome {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Transferred {
        success: bool,
    }

    call.caller.check(Resource::Operator, "", Access::Write)?;
    let servers = servers(&call.server, &call.datacenter);
    let leader = servers.iter().find(|server| server.is_leader);
    let leader = leader.ok_or_else(Failure::no_leader)?;
    let wanted = call.parameters.get("id").filter(|id| !id.is_empty());
    let mut others = servers
        .iter()
        .filter(|server| server.is_voter && !server.is_leader);
    let to = match &wanted {
        Some(id) if leader.id.eq_ignore_ascii_case(id) => leader,
        Some(id) => {
            let found = others.find(|server| server.id.eq_ignore_ascii_case(id));
            found.ok_or_else(|| {
                Failure::internal(format!("cannot find peer: {id:?} is not a voter"))
            })?
        }
        None => {
            let alive = others.find(|server| server.is_alive);
            alive.ok_or(Failure::internal(
                "cannot find peer: no other member can become the leader",
            ))?
        }
    };
    if !leader.is_self && to != leader {
        let text = format!(
            "flotilla: send this request to the leader, {}",
            leader.address
        );
        return Err(Failure::internal(text));
    }
    let success = hand_over(&call.datacenter, to.member).await;
    if !success {
        let text = format!("leadership was not taken over by {}", to.node);
        return Err(Failure::internal(text));
    }
    Ok(Answer::json(&Transferred { success }))
}

/// Waits until another member leads, or it is clear that it does not.
async fn hand_over(datacenter: &Datacenter, to: NodeId) -> bool {
    let keyspace = &datacenter.keyspace;
    let moved = async {
        let mut has_begun = false;
        loop {
            let group = keyspace.status();
            if group.leader == Some(to) {
                return true;
            }
            if group.transferring == Some(to) {
                has_begun = true;
            } else if !has_begun {
                // One that finds no room in the host's inbox is not kept.
                keyspace.hand_over(to);
            } else if group.leader.is_some() {
                return false;
            }
            sleep(POLL).await;
        }
    };
    timeout(LEADER_WAIT, moved).await.unwrap_or(false)
}

/// Removes a member from the whole cluster: all of its keyspaces have the same members.
async fn remove(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Write)?;
    let permit = permit(&call)?;
    let get = |name: &str| call.parameters.get(name).filter(|value| !value.is_empty());
    let (address, id) = (get("address"), get("id"));
    let is_meant = |server: &&Server| match (&address, &id) {
        (Some(address), None) => server.address == **address,
        (None, Some(id)) => server.id.eq_ignore_ascii_case(id),
        _ => false,
    };
    if address.is_some() == id.is_some() {
        return Err(Failure::bad(
            "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove",
        ));
    }
    let servers = servers(&call.server, &call.datacenter);
    let meant = servers.iter().find(is_meant).ok_or_else(|| {
        let name = address.or(id).unwrap_or_default();
        Failure::internal(format!("{name:?} was not found in the Raft configuration"))
    })?;
    remove_member(&call.server, permit, meant.member).await
}

/// Whether a secret that the ACLs have accepted identifies its sender. A default policy of `allow` accepts strangers too.
pub(super) fn is_credential(server: &Consul, secret: &str) -> bool {
    server.authority.is_some() && !["", "anonymous"].contains(&secret)
}

/// Refuses a caller who may not change the members. The handler has checked the ACL rule of its route.
pub(crate) fn permit(call: &Call) -> Result<Permit, Failure> {
    // The default token of the server or of a client agent is not the caller's.
    let credential = match secret(&call.headers, &call.parameters) {
        _ if call.headers.contains_key(crate::protocol::ANONYMOUS) => Credential::Anonymous,
        Some(secret) if is_credential(&call.server, &secret) => Credential::Token,
        _ if call.is_certified => Credential::ClientCertificate,
        _ => Credential::Anonymous,
    };
    let permit = call.server.cluster.protections().permit(credential);
    permit.map_err(|text| Failure::forbidden(format!("Permission denied: {text}")))
}

/// Asks the leader of the default keyspace to remove a member.
pub(crate) async fn remove_member(server: &Consul, permit: Permit, member: NodeId) -> Outcome {
    let changed = change_members(server, permit, member_call::Op::Remove(member.0)).await?;
    changed
        .map(|()| Answer::nothing())
        .map_err(|refusal| Failure::internal(refusal.text))
}

/// Asks the leader of the default keyspace for a change of the members. The inner error is the leader's refusal; after the outer one the
/// outcome is unknown.
pub(crate) async fn change_members(
    server: &Consul,
    _: Permit,
    op: member_call::Op,
) -> Result<Result<(), MemberError>, Failure> {
    let call = MemberCall {
        request: random_id()?,
        op: Some(op),
    };
    let asked = server.membership.ask_leader(call.encode_to_vec().into());
    let answer: Bytes = timeout(LEADER_WAIT, asked).await.map_err(|_| {
        Failure::internal(
            "flotilla: the leader of the default keyspace did not change the members in time",
        )
    })??;
    let answer = MemberAnswer::decode(answer).map_err(|error| {
        Failure::internal(format!(
            "flotilla: cannot decode the leader's response: {error}"
        ))
    })?;
    Ok(answer.error.map_or(Ok(()), Err))
}

/// A random number other than 0.
pub(super) fn random_id() -> Result<u64, Failure> {
    let drawn = getrandom::u64().map(|id| id.max(1));
    drawn.map_err(|error| Failure::internal(format!("cannot generate a random id: {error}")))
}
