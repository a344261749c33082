//! The settings of Consul's front end, validated and completed before the server starts.

use std::io;
use std::net::{IpAddr, SocketAddr};

use flotilla_consul::configuration::{Checked, Configuration};
use flotilla_consul::{Agent, dns};
use flotilla_keyspace::sha256::Sha256;
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use raft_log::NodeId;
use tracing::warn;

use flotilla_node::WantedKeyspace;

/// What Consul's clients are served.
pub struct ConsulSetup {
    pub(super) datacenters: Vec<WantedKeyspace>,
    pub(super) agent: Agent,
    pub(super) files: Checked,
    pub(super) dns_addresses: Vec<SocketAddr>,
    pub(super) dns: Option<(dns::Sockets, dns::Options)>,
}

impl ConsulSetup {
    /// Binds the UDP and TCP sockets of the DNS server.
    ///
    /// `agent` is this member as a node of the datacenters; the server fills in an empty id or address, and the ports. The services and
    /// checks of `files` belong to the datacenter that they name, or to the first one.
    ///
    /// # Errors
    /// A socket cannot be bound, or the domain is not a name.
    pub fn new(
        datacenters: Vec<WantedKeyspace>,
        agent: Agent,
        files: Checked,
        dns_addresses: Vec<SocketAddr>,
    ) -> Result<Self, String> {
        let mut dns = None;
        if !dns_addresses.is_empty() {
            let own = own_datacenter(&datacenters, &files.configuration);
            let options = dns::Options::of(&files.configuration, &own, &agent.node)?;
            let sockets = dns::Sockets::bind(&dns_addresses);
            let sockets =
                sockets.map_err(|error| format!("cannot serve Consul's DNS at {error}"))?;
            dns = Some((sockets, options));
        }
        Ok(Self {
            datacenters,
            agent,
            files,
            dns_addresses,
            dns,
        })
    }

    /// The datacenters that this member serves, in the order of their listeners.
    pub(crate) fn datacenters(&self) -> &[WantedKeyspace] {
        &self.datacenters
    }

    /// The node id that this member will have.
    pub(crate) fn node_id(&self, cluster: u64, member: NodeId) -> String {
        match self.agent.id.as_str() {
            "" => node_id(cluster, member),
            id => id.to_owned(),
        }
    }

    pub(crate) fn serves_dns(&self) -> bool {
        self.dns.is_some()
    }

    pub(crate) fn has_acls(&self) -> bool {
        self.agent.acl.is_some()
    }

    /// Whether a request without a token has only the permissions of the anonymous token.
    pub(crate) fn requires_token(&self) -> bool {
        is_protected(&self.agent) && self.agent.default_token.is_empty()
    }

    /// The domain of Consul's DNS names.
    pub(crate) fn domain(&self) -> &str {
        let configured = self.files.configuration.domain.as_deref();
        configured.unwrap_or("consul")
    }
}

/// The datacenter of what the files define, and of DNS names without one.
pub(super) fn own_datacenter(served: &[WantedKeyspace], files: &Configuration) -> String {
    let named = served
        .iter()
        .find(|one| Some(&one.name) == files.datacenter.as_ref());
    let own = named.or(served.first());
    own.map(|one| one.name.clone()).unwrap_or_default()
}

/// Fills in an agent's tagged addresses and ports, and validates where it listens.
///
/// # Errors
/// Of the sockets; or other hosts could run programs on this one.
pub fn complete<'a>(
    agent: &mut Agent,
    listeners: impl Iterator<Item = &'a Listener>,
) -> io::Result<()> {
    for tag in tags_of(&agent.address) {
        let address = agent.address.clone();
        agent.tagged_addresses.entry(tag).or_insert(address);
    }
    let mut addresses = Vec::new();
    for listener in listeners {
        let address = local_addr(&listener.socket)?;
        addresses.push(address);
        let port = address.port();
        let known = match listener.tls {
            Some(_) => &mut agent.ports.https,
            None => &mut agent.ports.http,
        };
        if *known == 0 {
            *known = port;
        }
    }
    if let Some(warning) = exposure(agent, &addresses).map_err(io::Error::other)? {
        warn!("{warning}");
    }
    Ok(())
}

/// Whether a request without a token is denied by default.
pub(super) fn is_protected(agent: &Agent) -> bool {
    agent.acl.as_ref().is_some_and(|acl| !acl.allows_by_default)
}

/// Judges the addresses of the API at a start. Gives a warning if other hosts can use it without a token.
///
/// # Errors
/// They could run programs here.
fn exposure(agent: &Agent, addresses: &[SocketAddr]) -> Result<Option<String>, String> {
    let is_protected = is_protected(agent);
    agent.scripts.check_exposure(is_protected, addresses)?;
    let open = addresses.iter().find(|address| !address.ip().is_loopback());
    Ok(open.filter(|_| !is_protected).map(|address| {
        format!(
            "Consul's API at {address} needs no token, so its clients can read all keys and register checks that call other hosts: \
             set acl.enabled and acl.default_policy = \"deny\", or listen on loopback only"
        )
    }))
}

/// The tags under which clients look for an address, which all stand for the same one here.
fn tags_of(address: &str) -> impl Iterator<Item = String> + use<> {
    let kind = match address.parse() {
        Ok(IpAddr::V4(_)) => Some("ipv4"),
        Ok(IpAddr::V6(_)) => Some("ipv6"),
        Err(_) => None,
    };
    ["lan", "wan"].into_iter().flat_map(move |place| {
        let precise = kind.map(|kind| format!("{place}_{kind}"));
        [place.to_owned()].into_iter().chain(precise)
    })
}

/// A UUID that stays the same for a member, and is no other one's.
pub(super) fn node_id(cluster: u64, member: NodeId) -> String {
    let mut hasher = Sha256::new();
    hasher.update(&cluster.to_be_bytes());
    hasher.update(&member.0.to_be_bytes());
    let digest = hasher.finalize();
    let mut id: [u8; 16] = *digest.first_chunk().expect("a digest has 32 bytes");
    // The marks of a random one, which is what clients expect.
    id[6] = (id[6] & 0x0f) | 0x40;
    id[8] = (id[8] & 0x3f) | 0x80;
    let id = u128::from_be_bytes(id);
    let hex = format!("{id:032x}");
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    parts.join("-")
}

#[cfg(test)]
mod tests {
    use flotilla_consul::Scripts;

    use super::*;

    #[test]
    fn addresses_have_the_tags_of_consul() {
        let tags = |address| tags_of(address).collect::<Vec<_>>();
        assert_eq!(tags("10.0.0.1"), ["lan", "lan_ipv4", "wan", "wan_ipv4"]);
        assert_eq!(tags("::1"), ["lan", "lan_ipv6", "wan", "wan_ipv6"]);
        assert_eq!(tags("a.example"), ["lan", "wan"]);
    }

    #[test]
    fn open_listener_without_need_of_a_token_is_warned_of_and_refused_with_scripts() {
        let addresses = ["127.0.0.1:1", "0.0.0.0:2"].map(|text| text.parse().unwrap());
        for (allows, is_open) in [(None, true), (Some(true), true), (Some(false), false)] {
            let acl = allows.map(|allows_by_default| flotilla_consul::acl::Options {
                allows_by_default,
                ..Default::default()
            });
            let mut agent = Agent {
                acl,
                ..Agent::default()
            };
            assert_eq!(exposure(&agent, &addresses).unwrap().is_some(), is_open);
            agent.scripts = Scripts::Always;
            assert_eq!(exposure(&agent, &addresses).is_err(), is_open);
            assert_eq!(exposure(&agent, &addresses[..1]), Ok(None));
        }
    }

    #[test]
    fn node_id_is_a_uuid_of_the_member_alone() {
        let id = node_id(1, NodeId(2));
        let lengths: Vec<_> = id.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12], "{id}");
        assert_eq!(&id[14..15], "4", "{id}");
        assert_eq!(id, node_id(1, NodeId(2)));
        assert_ne!(id, node_id(2, NodeId(2)));
        assert_ne!(id, node_id(1, NodeId(3)));
    }
}
