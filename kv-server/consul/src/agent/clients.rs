//! A member's side of client agents: which node a forwarded request acts for, and the routes below `/v1/flotilla/agent`.
//!
//! An agent holds its node by a claim, the same kind of document by which a member holds its own. So a node has one holder, and a request
//! with the agent's header can never act for a member's node.

use std::sync::Arc;

use flotilla_keyspace::consul::liveness::{AGENT_TTL, agent_id, is_alive, release, set_health};
use flotilla_keyspace::consul::{
    Catalog, Check, CheckOperation, Document, DocumentOperation, Kind, Node, Op, PASSING,
    SERF_HEALTH, Subject, Verb,
};
use http::{Method, StatusCode};
use prost::Message;
use tokio::time::timeout;

use super::keeper::set_result;
use crate::agent_state::definition::Alias;
use crate::agent_state::heartbeats::HEARTBEAT_WAIT;
use crate::agent_state::local::stand_in;
use crate::agent_state::owner::Owner;
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::{remove_check, remove_service, set_node};
use crate::json;
use crate::permission::{Access, Resource};
use crate::probe::{self, OUTPUT_MAX, Status};
use crate::protocol::{self, Changes, CheckResult, Heartbeat, Identity, PROTOBUF, Renewal, Rows};
use crate::refusal;
use crate::request::{Call, JSON_MAX};
use crate::route::{Route, get, put, route};
use crate::server::{Consul, Datacenter};

/// The body of [`Changes`]: a full batch of results, each with the longest id and output.
const CHANGES_BYTES_MAX: usize = 4 << 20;

/// Routes below `/v1/agent/` that do not depend on the agent's node.
const WITHOUT_NODE: [&str; 5] = ["members", "version", "join/", "force-leave/", "connect/"];
/// Routes below `/v1/agent/` that act for the agent's node. The agent serves all others itself.
const FOR_NODE: [&str; 6] = [
    "service",
    "checks",
    "check/register",
    "check/deregister/",
    "health/",
    "maintenance",
];

pub(super) fn routes() -> Vec<Route> {
    vec![
        put(protocol::ALIVE, alive),
        route(Method::DELETE, protocol::ALIVE, leave),
        get(protocol::ROWS, rows),
        put(protocol::ROWS, change),
        get(protocol::PERMIT, permit),
        get(protocol::ALIAS, alias),
    ]
}

fn cluster_id(server: &Consul) -> String {
    let id = server.cluster.cluster_id();
    id.map(|id| format!("{id:x}")).unwrap_or_default()
}

/// The datacenter of an agent.
///
/// # Errors
/// 421 if this member does not serve it, or belongs to another cluster.
pub(crate) fn datacenter<'a>(
    server: &'a Consul,
    identity: &Identity,
) -> Result<&'a Arc<Datacenter>, Failure> {
    if !identity.cluster.is_empty() && identity.cluster != cluster_id(server) {
        return Err(Failure::new(
            StatusCode::MISDIRECTED_REQUEST,
            protocol::OTHER_CLUSTER,
        ));
    }
    server.datacenter(&identity.datacenter).ok_or_else(|| {
        let served: Vec<_> = server.datacenters.iter().map(|one| &one.name).collect();
        let text = format!(
            "flotilla: this server serves the datacenters {served:?}, not {:?}; set the agent's datacenter",
            identity.datacenter
        );
        Failure::new(StatusCode::MISDIRECTED_REQUEST, text)
    })
}

/// Whether a route needs proof that the agent holds its node. Other routes use its name at most for sorting and filtering, which any caller
/// can ask for.
///
/// # Errors
/// 403 for a route that would act on this member.
pub(crate) fn needs_node(pattern: &str) -> Result<bool, Failure> {
    let is_in = |rest: &str, all: &[&str]| all.iter().any(|start| rest.starts_with(start));
    match pattern.strip_prefix("/v1/agent/") {
        Some(rest) if is_in(rest, &WITHOUT_NODE) => Ok(false),
        Some(rest) if is_in(rest, &FOR_NODE) => Ok(true),
        Some(_) => Err(Failure::forbidden(
            "flotilla: a client agent serves this route itself; send the request without X-Flotilla-Agent",
        )),
        None => Ok(["/v1/session/create", protocol::ROWS].contains(&pattern)),
    }
}

/// Verifies that an agent holds its node.
///
/// # Errors
/// 403 if the agent's token lacks `node:write`. 500 if the agent does not hold the node.
pub(crate) async fn verify(
    server: &Consul,
    datacenter: &Datacenter,
    identity: &Identity,
) -> Result<(), Failure> {
    authorize(server, datacenter, identity).await?;
    if holds(&datacenter.keyspace.catalog(), identity) {
        return Ok(());
    }
    datacenter.fresh().await?;
    match holds(&datacenter.keyspace.catalog(), identity) {
        true => Ok(()),
        false => Err(Failure::internal(format!(
            "flotilla: this agent has not registered the node {:?}, or another agent or a server holds that name; see the agent's log",
            identity.node
        ))),
    }
}

async fn authorize(
    server: &Consul,
    datacenter: &Datacenter,
    identity: &Identity,
) -> Result<(), Failure> {
    let agent = server
        .caller(identity.token.as_str().into(), &datacenter.name)
        .await;
    let may = agent.and_then(|agent| agent.check(Resource::Node, &identity.node, Access::Write));
    may.map_err(|failure| match failure.status {
        StatusCode::FORBIDDEN => Failure::forbidden(format!(
            "flotilla: the client agent needs a token with node:write on {:?} in acl.tokens.agent: {failure}",
            identity.node
        )),
        _ => failure,
    })
}

fn claim_of<'a>(catalog: &'a Catalog, node: &str) -> Option<&'a Document> {
    catalog
        .document(Kind::Member, node.as_bytes())
        .map(|claim| &**claim)
}

fn holds(catalog: &Catalog, identity: &Identity) -> bool {
    claim_of(catalog, &identity.node).and_then(agent_id) == Some(&identity.id)
}

/// Whether an agent holds its node, and the node is alive.
pub(crate) fn is_registered(own: &Datacenter, identity: &Identity) -> bool {
    let catalog = own.keyspace.catalog();
    holds(&catalog, identity) && is_alive(&catalog, &identity.node)
}

/// The authorised agent of a request to one of its own routes.
async fn agent_of(call: &Call) -> Result<Identity, Failure> {
    let identity = Identity::of(&call.headers)?.ok_or_else(only_agents)?;
    authorize(&call.server, &call.datacenter, &identity).await?;
    Ok(identity)
}

fn only_agents() -> Failure {
    Failure::bad("flotilla: only client agents call this route")
}

/// The node of a request that [`verify`] has verified.
fn client_of(call: &Call) -> Result<&Owner, Failure> {
    // The proof holds for the agent's own datacenter.
    let client = call
        .client
        .as_deref()
        .filter(|_| !call.parameters.has("dc"));
    client.ok_or_else(only_agents)
}

async fn commit(datacenter: &Datacenter, operations: Vec<Op>) -> Result<(), Failure> {
    if operations.is_empty() {
        return Ok(());
    }
    let done = datacenter.commit(operations).await?;
    // Most often a row has changed meanwhile, so the agent retries.
    done.map_err(|refusals| Failure::internal(refusal::failure(&refusals).text))?;
    datacenter.fresh().await
}

async fn alive(mut call: Call) -> Outcome {
    let body = call.body(JSON_MAX).await?;
    let renewed = timeout(HEARTBEAT_WAIT, renew(&call, &body)).await;
    Ok(Answer::json(&renewed.map_err(|_| Failure::no_leader())??))
}

async fn renew(call: &Call, body: &[u8]) -> Result<Renewal, Failure> {
    let (server, datacenter) = (&call.server, &call.datacenter);
    let (identity, keyspace) = (agent_of(call).await?, &datacenter.keyspace);
    let known = call.parameters.number("unchanged", "Invalid index")?;
    let register = || {
        let heartbeat: Heartbeat = json::read(body)?;
        if let Some(access) = server.live.peer_access() {
            crate::gossip_key::check_address(access, &heartbeat.address)?;
        }
        let node = Node {
            name: identity.node.clone(),
            id: identity.id.clone(),
            address: heartbeat.address,
            tagged_addresses: heartbeat.tagged_addresses,
            meta: heartbeat.meta,
            ..Node::default()
        };
        registration(&keyspace.catalog(), &node)
    };
    // An agent that is refused must not keep the holder of the name alive. It sends no index.
    if known.is_none() && register().is_err() {
        datacenter.fresh().await?;
        register()?;
    }
    let renewed = datacenter
        .heartbeats
        .renew(keyspace, &server.cluster, &identity.node)
        .await?;
    if renewed.refused.contains(&identity.node) {
        return Err(Failure::internal(
            "flotilla: the leader is marking this node as failed, because its heartbeats were late",
        ));
    }
    let (subject, catalog) = (Subject::Node(identity.node.clone()), keyspace.catalog());
    let index = catalog.index_of(&subject);
    if known != Some(index) || !holds(&catalog, &identity) {
        // The index is from before the comparison, so the next heartbeat compares again if anything has changed since.
        commit(datacenter, register()?).await?;
    }
    let default_policy = server.authority.as_ref().map_or("", |authority| {
        if authority.options().allows_by_default {
            "allow"
        } else {
            "deny"
        }
    });
    Ok(Renewal {
        index,
        servers: renewed.servers.clone(),
        default_policy: default_policy.to_owned(),
        cluster: cluster_id(server),
    })
}

/// The operations that make the catalog show this node as alive and held by its agent; usually none.
///
/// # Errors
/// 409 if a server or a live agent has the name or the id.
fn registration(catalog: &Catalog, node: &Node) -> Result<Vec<Op>, Failure> {
    let conflict = |text: String| Failure::new(StatusCode::CONFLICT, format!("flotilla: {text}"));
    let (name, seconds) = (&node.name, AGENT_TTL.as_secs());
    let mut operations = Vec::new();
    let mut row = catalog.node(name);
    let mut claim = claim_of(catalog, name);
    if let Some(held) = claim {
        let Some(id) = agent_id(held) else {
            return Err(conflict(format!(
                "a server has the node name {name:?}; give this agent another node_name"
            )));
        };
        // A copy of a data directory has the same id, but its host has another address.
        let other = row.filter(|row| id != node.id || row.address != node.address);
        if let Some(other) = other.filter(|_| is_alive(catalog, name)) {
            return Err(conflict(format!(
                "the node name {name:?} is in use by a live agent at {} with the id {id}; give this agent another node_name. \
                 If that agent has stopped, the name is free within {seconds} s",
                other.address
            )));
        }
        if id != node.id {
            operations.extend(evict(catalog, name, held));
            (row, claim) = (None, None);
        }
    }
    // Reads ignore letter case, so they would show one of the two nodes only.
    let twin = catalog
        .node_in_any_case(name)
        .filter(|other| other.name != *name && other.id != node.id);
    if let Some(twin) =
        twin.filter(|twin| claim_of(catalog, &twin.name).is_some() && is_alive(catalog, &twin.name))
    {
        return Err(conflict(format!(
            "the node name {name:?} differs only in letter case from that of the live node {:?}; give this agent another node_name",
            twin.name
        )));
    }
    let has_id =
        |other: &&Arc<Node>| other.id.eq_ignore_ascii_case(&node.id) && other.name != *name;
    if let Some(other) = catalog.node_by_name_or_id(&node.id).filter(has_id) {
        let former = &other.name;
        let held = claim_of(catalog, former).filter(|held| agent_id(held) == Some(&node.id));
        let Some(held) = held.filter(|_| !is_alive(catalog, former)) else {
            return Err(conflict(format!(
                "the node {former:?} has this agent's id {}; if the data directory is a copy, start with an empty one. \
                 If this agent was renamed, it registers within {seconds} s",
                node.id
            )));
        };
        operations.extend(evict(catalog, former, held));
    }
    if claim.is_none() {
        let document = Some(Document {
            kind: Kind::Member.into(),
            name: name.clone().into(),
            body: node.id.clone().into(),
            ..Document::default()
        });
        // Without an index it is written only if there is none.
        let verb = Verb::Cas.into();
        operations.push(Op::Document(DocumentOperation { verb, document }));
    }
    let is_current = |row: &&Arc<Node>| {
        (&row.id, &row.address, &row.tagged_addresses, &row.meta)
            == (&node.id, &node.address, &node.tagged_addresses, &node.meta)
    };
    if row.filter(is_current).is_none() {
        operations.push(set_node(node.clone()));
    }
    if row.is_none() || !is_alive(catalog, name) {
        operations.push(set_health(name, PASSING));
    }
    Ok(operations)
}

/// Removes the node of a failed agent, unless that agent comes back first.
fn evict(catalog: &Catalog, node: &str, claim: &Document) -> Vec<Op> {
    let unchanged = catalog.check(node, SERF_HEALTH).map(|health| {
        let (verb, check) = (Verb::DeleteCas.into(), Some(Check::clone(health)));
        Op::Check(CheckOperation { verb, check })
    });
    unchanged.into_iter().chain(release(node, claim)).collect()
}

/// Removes the node of a failed client agent. None if no client agent has that name.
pub(super) async fn force_leave(call: &Call, node: &str) -> Option<Outcome> {
    let catalog = call.datacenter.keyspace.catalog();
    let claim = claim_of(&catalog, node).filter(|claim| agent_id(claim).is_some())?;
    let done = match is_alive(&catalog, node) {
        // As in Consul, where a running agent refutes the claim that it has left.
        true if call.owner().node == node => Ok(()),
        true => Err(Failure::internal(format!(
            "flotilla: {node:?} is not marked as failed: retry once it is, or run `consul leave` on its host"
        ))),
        false => commit(&call.datacenter, evict(&catalog, node, claim)).await,
    };
    Some(done.map(|()| Answer::nothing()))
}

async fn leave(call: Call) -> Outcome {
    let (identity, datacenter) = (agent_of(&call).await?, &call.datacenter);
    datacenter.fresh().await?;
    let catalog = datacenter.keyspace.catalog();
    if let Some(claim) = claim_of(&catalog, &identity.node).filter(|_| holds(&catalog, &identity)) {
        commit(datacenter, release(&identity.node, claim).into()).await?;
    }
    Ok(Answer::nothing())
}

async fn rows(call: Call) -> Outcome {
    let owner = client_of(&call)?;
    call.datacenter.fresh().await?;
    let catalog = call.datacenter.keyspace.catalog();
    let mut rows = Rows::default();
    for service in catalog.services_of(&owner.node) {
        if owner.service(&catalog, &service.id).is_none() {
            rows.foreign_services.push(service.id.clone());
        }
        rows.services.push((**service).clone());
    }
    for check in catalog
        .checks_of(&owner.node)
        .filter(|check| check.id != SERF_HEALTH)
    {
        if owner.check(&catalog, &check.id).is_none() {
            rows.foreign_checks.push(check.id.clone());
        }
        rows.checks.push((**check).clone());
    }
    Ok(Answer::bytes(PROTOBUF, rows.encode_to_vec()))
}

/// The agent's token suffices. If results needed the token of their service, a failed service would stay passing once that token expired.
async fn change(mut call: Call) -> Outcome {
    let changes: Changes = protocol::decode(&call.body(CHANGES_BYTES_MAX).await?)?;
    let node = &client_of(&call)?.node;
    let catalog = call.datacenter.keyspace.catalog();
    let check = |id: &str| catalog.check(node, id).filter(|_| id != SERF_HEALTH);
    let mut operations = Vec::new();
    for result in &changes.results {
        let status = Status::named(&result.status).unwrap_or(Status::Critical);
        let output = probe::text(result.output.as_bytes(), OUTPUT_MAX);
        operations
            .extend(check(&result.id).and_then(|row| set_result(row, status.name(), &output)));
    }
    let checks = changes
        .removed_checks
        .iter()
        .filter(|id| check(id).is_some());
    operations.extend(checks.map(|id| remove_check(node, id)));
    operations.extend(
        changes
            .removed_services
            .iter()
            .map(|id| remove_service(node, id)),
    );
    commit(&call.datacenter, operations).await?;
    Ok(Answer::nothing())
}

async fn permit(call: Call) -> Outcome {
    let given = |name| call.parameters.get(name).unwrap_or_default();
    let resource = match &*given("resource") {
        "agent" => Resource::Agent,
        "node" => Resource::Node,
        "operator" => Resource::Operator,
        "service" => Resource::Service,
        _ => return Err(only_agents()),
    };
    let access = match &*given("access") {
        "read" => Access::Read,
        _ => Access::Write,
    };
    call.caller.check(resource, &given("name"), access)?;
    Ok(Answer::nothing())
}

async fn alias(call: Call) -> Outcome {
    let given = |name| call.parameters.get(name).unwrap_or_default().into_owned();
    let alias = Alias {
        node: given("node"),
        service: given("service"),
    };
    let catalog = call.datacenter.keyspace.catalog();
    let own = &call.owner().node;
    let node = if alias.node.is_empty() {
        own
    } else {
        &alias.node
    };
    match catalog.service(node, &alias.service) {
        Some(service) => call
            .caller
            .check(Resource::Service, &service.name, Access::Read)?,
        None => call.caller.check(Resource::Node, node, Access::Read)?,
    }
    let outcome = stand_in(&alias, own, &catalog);
    let result = CheckResult {
        id: String::new(),
        status: outcome.status.name().to_owned(),
        output: outcome.output.to_string(),
    };
    Ok(Answer::bytes(PROTOBUF, result.encode_to_vec()))
}
