//! The addresses of this machine's network interfaces, from the kernel's routing socket. See rtnetlink(7).
#![expect(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::IpAddr;
use std::time::Duration;

use raft_log::sort::ColdSort;
use socket2::{Domain, Socket, Type};

use crate::network::Network;

const AF_NETLINK: i32 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_GETADDR: u16 = 22;
const RTM_GETROUTE: u16 = 26;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP: u16 = 0x301;
const HEADER_BYTES: usize = 16;
const IFLA_IFNAME: u16 = 3;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const RTA_OIF: u16 = 4;
const RT_TABLE_MAIN: u8 = 254;
/// The kernel sends at most 32 KiB in a datagram.
const DATAGRAM_BYTES: usize = 64 << 10;
const RESPONSE_WAIT: Duration = Duration::from_secs(5);

/// Networks that are not routed on the internet.
const PRIVATE: [&str; 8] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "fc00::/7",
];

/// An address of an interface.
#[derive(Clone, Debug)]
pub(super) struct Address {
    pub(super) interface: String,
    pub(super) ip: IpAddr,
    pub(super) prefix_bits: u8,
    pub(super) is_up: bool,
    /// Whether a default route uses the interface.
    pub(super) is_default: bool,
}

impl Address {
    pub(super) fn is_private(&self) -> bool {
        let mut networks = PRIVATE.iter().flat_map(|one| one.parse::<Network>());
        networks.any(|network| network.has(self.ip))
    }

    /// Whether it is neither a loopback nor a link-local address.
    pub(super) fn is_routable(&self) -> bool {
        match self.ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
        }
    }
}

/// The address to advertise for a server that listens on the unspecified address `bind`; `None` if only this machine can reach it.
///
/// It prefers the family of `bind`, then a private address, then the interface of the default route.
///
/// # Errors
/// The interfaces cannot be listed.
pub fn address_to_advertise(bind: IpAddr) -> io::Result<Option<IpAddr>> {
    let mut all = addresses()?;
    all.retain(|one| one.is_up && one.is_routable() && (bind.is_ipv6() || one.ip.is_ipv4()));
    let rank = |one: &&Address| (one.ip.is_ipv6() != bind.is_ipv6(), !one.is_private());
    Ok(all.iter().min_by_key(rank).map(|one| one.ip))
}

/// All addresses: those on the interface of the default route first, and IPv4 before IPv6.
pub(super) fn addresses() -> io::Result<Vec<Address>> {
    let mut links = BTreeMap::new();
    for link in dump(RTM_GETLINK, 16)? {
        let name = attribute(&link[16..], IFLA_IFNAME).unwrap_or_default();
        let name = String::from_utf8_lossy(name.strip_suffix(&[0]).unwrap_or(name));
        let is_up = number(&link[8..]).is_some_and(|flags| flags & 1 == 1);
        links.insert(number(&link[4..]), (name.into_owned(), is_up));
    }
    let routes = dump(RTM_GETROUTE, 12)?;
    let routes = routes.iter();
    let defaults = routes.filter(|route| route[1] == 0 && route[4] == RT_TABLE_MAIN);
    let defaults = defaults.map(|route| attribute(&route[12..], RTA_OIF).and_then(number));
    let defaults: Vec<_> = defaults.collect();
    let address = |entry: &Vec<u8>| {
        let index = number(&entry[4..]);
        let (interface, is_up) = links.get(&index)?.clone();
        // On a point-to-point link, `IFA_ADDRESS` is the other end.
        let ip = attribute(&entry[8..], IFA_LOCAL).or(attribute(&entry[8..], IFA_ADDRESS))?;
        let ip = match <[u8; 4]>::try_from(ip) {
            Ok(ip) => IpAddr::from(ip),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
        };
        Some(Address {
            interface,
            ip,
            prefix_bits: entry[1],
            is_up,
            is_default: defaults.contains(&index),
        })
    };
    let mut all: Vec<_> = dump(RTM_GETADDR, 8)?.iter().filter_map(address).collect();
    all.cold_sort_by_key(|one| (!one.is_default, one.ip.is_ipv6(), one.prefix_bits));
    Ok(all)
}

/// Requests a table. Returns its entries, each of which starts with a structure of `fixed` bytes.
fn dump(request: u16, fixed: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, None)?;
    socket.set_read_timeout(Some(RESPONSE_WAIT))?;
    let length = HEADER_BYTES + fixed;
    let mut message = (length as u32).to_ne_bytes().to_vec();
    message.extend(request.to_ne_bytes());
    message.extend(DUMP.to_ne_bytes());
    message.resize(length, 0);
    socket.send(&message)?;
    let malformed = || io::Error::other("the kernel's response is malformed");
    let (mut entries, mut datagram) = (Vec::new(), vec![0; DATAGRAM_BYTES]);
    loop {
        let received = socket.read(&mut datagram)?;
        let mut rest = &datagram[..received];
        while !rest.is_empty() {
            let length = number(rest).ok_or_else(malformed)? as usize;
            let entry = rest.get(HEADER_BYTES..length).ok_or_else(malformed)?;
            match u16::from_ne_bytes([rest[4], rest[5]]) {
                NLMSG_DONE => return Ok(entries),
                NLMSG_ERROR => return Err(io::Error::other("the kernel refused the request")),
                _ if entry.len() < fixed => return Err(malformed()),
                _ => entries.push(entry.to_vec()),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn number(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().copied().map(u32::from_ne_bytes)
}

/// The value of an attribute in a list of attributes.
fn attribute(mut list: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *list.first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = list.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == wanted {
            return Some(value);
        }
        list = list.get(length.next_multiple_of(4)..)?;
    }
}
