//! `/v1/agent/self` and its relatives: this member, and the others as its clients see them.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use flotilla_keyspace::consul::liveness::{agent_id, is_alive};
use flotilla_keyspace::consul::{Catalog, Kind, Node, PASSING, SERF_HEALTH};
use rustix::system::uname;
use serde::Serialize;
use serde_json::{Value, json};

use super::keeper::{CONSUL, own_rows};
use crate::answer::{Answer, Outcome};
use crate::coordinate::Coordinate;
use crate::filter;
use crate::live::Live;
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::route::{Route, get};
use crate::selection::Selection;
use crate::server::{Agent, Consul, Datacenter};
use crate::status::leader_of;

/// States of members, in the numbers of the gossip that Consul's servers speak.
const ALIVE: u8 = 1;
const FAILED: u8 = 4;
const GOSSIP_PORT: i64 = 8301;

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/v1/agent/self", own),
        get("/v1/agent/members", members),
        get("/v1/agent/version", version),
        get("/v1/agent/host", host),
    ]
}

/// A member. The versions of protocols are those of a gossip that is not spoken; clients print them.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    addr: String,
    port: i64,
    tags: BTreeMap<&'static str, String>,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

impl Member {
    /// A client agent. It has no port for other members, so the list shows Consul's default.
    fn client(node: &Node, status: u8, datacenter: &str, agent: &Agent) -> Self {
        let mut member = Self::of(node, GOSSIP_PORT, status, datacenter, agent);
        member.tags.insert("role", "node".to_owned());
        member
            .tags
            .retain(|name, _| !["port", "raft_vsn"].contains(name));
        member
    }

    fn of(node: &Node, port: i64, status: u8, datacenter: &str, agent: &Agent) -> Self {
        let text = str::to_owned;
        let tags = [
            ("role", text(CONSUL)),
            ("dc", text(datacenter)),
            ("id", node.id.clone()),
            ("port", port.to_string()),
            ("build", format!("{}:flotilla", agent.version)),
            ("vsn", text("2")),
            ("vsn_min", text("2")),
            ("vsn_max", text("3")),
            ("raft_vsn", text("3")),
            ("segment", String::new()),
            ("acls", u8::from(agent.acl.is_some()).to_string()),
        ];
        Self {
            name: node.name.clone(),
            addr: node.address.clone(),
            port,
            tags: tags.into(),
            status,
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }
}

/// The members of the cluster are the nodes that serve Consul, each with the leader's verdict on its health.
fn all(catalog: &Catalog, datacenter: &str, agent: &Agent) -> Vec<Member> {
    let members = catalog.instances(CONSUL).filter_map(|service| {
        let node = catalog.node(&service.node)?;
        let health = catalog.check(&service.node, SERF_HEALTH);
        let is_alive = health.is_none_or(|check| check.status == PASSING);
        let status = if is_alive { ALIVE } else { FAILED };
        Some(Member::of(node, service.port, status, datacenter, agent))
    });
    members.collect()
}

/// The client agents, each with the leader's verdict on its health.
fn clients(catalog: &Catalog, datacenter: &str, agent: &Agent) -> Vec<Member> {
    let claims = catalog.documents(Kind::Member);
    let clients = claims
        .filter(|claim| agent_id(claim).is_some())
        .filter_map(|claim| {
            let node = catalog.node(std::str::from_utf8(&claim.name).ok()?)?;
            let status = if is_alive(catalog, &node.name) {
                ALIVE
            } else {
                FAILED
            };
            Some(Member::client(node, status, datacenter, agent))
        });
    clients.collect()
}

/// This member, also before it is in the catalog.
fn own_member(catalog: &Catalog, datacenter: &str, agent: &Agent) -> Member {
    let members = all(catalog, datacenter, agent).into_iter();
    let mut own = members.filter(|member| member.name == agent.node);
    own.next().unwrap_or_else(|| {
        let (node, _, service) = own_rows(agent);
        Member::of(&node, service.port, ALIVE, datacenter, agent)
    })
}

async fn members(call: Call) -> Outcome {
    let selection = Selection::of(&call, &filter::MEMBER)?;
    let (server, mut members) = (&call.server, Vec::new());
    if call.parameters.has("wan") {
        for datacenter in &server.datacenters {
            let name = &datacenter.name;
            for mut member in all(&datacenter.keyspace.catalog(), name, &server.agent) {
                member.name = format!("{}.{name}", member.name);
                members.push(member);
            }
        }
    } else {
        let catalog = call.datacenter.keyspace.catalog();
        members = all(&catalog, &call.datacenter.name, &server.agent);
        members.extend(clients(&catalog, &call.datacenter.name, &server.agent));
    }
    members.retain(|member| {
        call.caller.may(Resource::Node, &member.name, Access::Read) && selection.passes(member)
    });
    Ok(Answer::json(&members))
}

async fn own(call: Call) -> Outcome {
    let (server, datacenter) = (&call.server, &call.datacenter);
    let agent = &server.agent;
    call.caller
        .check(Resource::Agent, &agent.node, Access::Read)?;
    let member = own_member(&datacenter.keyspace.catalog(), &datacenter.name, agent);
    let (agent, stats) = (datacenter.current(agent), stats(server, datacenter));
    Ok(describe(
        &agent,
        &datacenter.name,
        &server.live,
        Some(member),
        stats,
    ))
}

/// `/v1/agent/self` of a client agent.
pub(crate) fn describe_client(
    agent: &Agent,
    datacenter: &str,
    live: &Live,
    stats: Value,
) -> Answer {
    describe(agent, datacenter, live, None, stats)
}

fn describe(
    agent: &Agent,
    datacenter: &str,
    live: &Live,
    server: Option<Member>,
    stats: Value,
) -> Answer {
    let is_server = server.is_some();
    let member =
        server.unwrap_or_else(|| Member::client(&own_rows(agent).0, ALIVE, datacenter, agent));
    let shortest = u64::try_from(agent.limits.session_ttl_min.as_nanos()).unwrap_or(u64::MAX);
    Answer::json(&json!({
        "Config": {
            "Datacenter": datacenter,
            "PrimaryDatacenter": datacenter,
            "NodeName": agent.node,
            "NodeID": agent.id,
            "Revision": "flotilla",
            "Server": is_server,
            "Version": agent.version,
            "BuildDate": "1970-01-01T00:00:00Z",
            "SessionTTLMin": shortest,
        },
        "DebugConfig": live.debug_config(agent, json!({
            "Datacenter": datacenter,
            "NodeName": agent.node,
            "NodeID": agent.id,
            "ServerMode": is_server,
            "HTTPPort": agent.ports.http,
            "HTTPSPort": agent.ports.https,
            "DNSPort": agent.ports.dns,
            "ServerPort": agent.ports.server,
            "AdvertiseAddrLAN": agent.address,
            "SerfAdvertiseAddrLAN": format!("tcp://{}:{}", agent.address, agent.ports.server),
            "SessionTTLMin": format!("{shortest}ns"),
        })),
        "Coord": Coordinate::default(),
        "Member": member,
        "Stats": stats,
        "Meta": agent.meta,
        "xDS": { "SupportedProxies": {}, "Port": -1, "Ports": { "Plaintext": -1, "TLS": -1 } },
    }))
}

/// Numbers for people, as texts.
fn stats(server: &Consul, datacenter: &Datacenter) -> Value {
    let status = datacenter.keyspace.status();
    let catalog = datacenter.keyspace.catalog();
    let is_leader = status.leader == Some(status.node);
    let peers = status.voters.len().saturating_sub(1);
    json!({
        "agent": {
            "checks": datacenter.local.owner.checks(&catalog).len().to_string(),
            "services": datacenter.local.owner.services(&catalog).count().to_string(),
        },
        "build": { "version": server.agent.version, "revision": "flotilla" },
        "consul": {
            "known_datacenters": server.datacenters.len().to_string(),
            "leader": is_leader.to_string(),
            "leader_addr": leader_of(server, datacenter).unwrap_or_default(),
            "server": "true",
        },
        "raft": {
            "num_peers": peers.to_string(),
            "state": if is_leader { "Leader" } else { "Follower" },
        },
    })
}

async fn version(call: Call) -> Outcome {
    Ok(Answer::json(&json!({
        "SHA": "flotilla",
        "BuildDate": "1970-01-01T00:00:00Z",
        "HumanVersion": call.server.agent.version,
        "FIPS": "",
    })))
}

async fn host(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Read)?;
    Ok(describe_host())
}

/// The machine's memory, its uptime and its number of processes. They are null except on Linux.
fn system_figures() -> (Value, Value, Value) {
    #[cfg(target_os = "linux")]
    {
        let system = rustix::system::sysinfo();
        let [total, free] = [system.totalram, system.freeram]
            .map(|units| units.saturating_mul(system.mem_unit.into()));
        let memory = json!({"total": total, "free": free});
        (memory, system.uptime.into(), system.procs.into())
    }
    #[cfg(not(target_os = "linux"))]
    Default::default()
}

/// `/v1/agent/host`.
pub(crate) fn describe_host() -> Answer {
    #[expect(
        clippy::disallowed_methods,
        reason = "the answer says when it was made; nothing depends on it"
    )]
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let nanos = u64::try_from(now.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
    let (names, (memory, uptime, processes)) = (uname(), system_figures());
    let text = |name: &std::ffi::CStr| name.to_string_lossy().into_owned();
    Answer::json(&json!({
        "Memory": memory,
        "CPU": [],
        "Host": {
            "hostname": text(names.nodename()),
            "uptime": uptime,
            "procs": processes,
            "os": text(names.sysname()).to_lowercase(),
            "kernelVersion": text(names.release()),
            "kernelArch": text(names.machine()),
        },
        "Disk": {},
        "CollectionTime": nanos,
        "Errors": null,
    }))
}
