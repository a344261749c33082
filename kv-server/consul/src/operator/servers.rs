//! The members of a datacenter's group, by the names that Consul's clients know.

use flotilla_keyspace::consul::{Catalog, Node, PASSING, SERF_HEALTH};
use raft_log::NodeId;

use crate::server::{Consul, Datacenter};
use crate::status;

/// The service that each member registers for itself.
const SERVICE: &str = "consul";

/// A member that holds a datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) member: NodeId,
    /// That of its node; the member's own if there is no such node.
    pub(crate) id: String,
    pub(crate) node: String,
    /// Host and port for other members.
    pub(crate) address: String,
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    /// Whether the leader hears it.
    pub(crate) is_alive: bool,
    /// This member.
    pub(crate) is_self: bool,
}

/// All members of a datacenter's group: those that vote, and then the others.
pub(crate) fn servers(server: &Consul, datacenter: &Datacenter) -> Vec<Server> {
    let group = datacenter.keyspace.status();
    let catalog = datacenter.keyspace.catalog();
    let members = server.cluster.members();
    let voters = group.voters.iter().map(|voter| (*voter, true));
    let learners = group.learners.iter().map(|learner| (*learner, false));
    let described = voters.chain(learners).map(|(member, is_voter)| {
        let is_self = member == group.node;
        let address = status::address(server, datacenter, member).unwrap_or_default();
        let name = members.iter().find(|other| other.id == member.0);
        let name = name.map_or("", |member| member.name.as_str());
        let (id, node) = if is_self {
            (server.agent.id.clone(), server.agent.node.clone())
        } else {
            match node_of(&catalog, &address, name) {
                Some(node) => (node.id.clone(), node.name.clone()),
                None => (String::new(), name.to_owned()),
            }
        };
        let check = catalog.check(&node, SERF_HEALTH);
        Server {
            member,
            id: if id.is_empty() {
                format!("{:x}", member.0)
            } else {
                id
            },
            is_alive: check.map_or(is_self, |check| check.status == PASSING),
            node,
            address,
            is_leader: group.leader == Some(member),
            is_voter,
            is_self,
        }
    });
    described.collect()
}

/// The node that a member has registered: where it listens, or else the one of its name.
fn node_of<'a>(catalog: &'a Catalog, address: &str, name: &str) -> Option<&'a Node> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let here = catalog.instances(SERVICE).find(|service| {
        let node = catalog.node(&service.node);
        node.is_some_and(|node| node.address == host) && port.parse() == Ok(service.port)
    });
    let here = here.and_then(|service| catalog.node(&service.node));
    here.or_else(|| catalog.node(name)).map(|node| &**node)
}
