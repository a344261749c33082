//! The records that nodes, services and addresses have, for one question.

use std::collections::BTreeSet;
use std::net::IpAddr;

use flotilla_keyspace::consul::Node;
use hickory_proto::op::Query;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::{Options, seconds};
use crate::permission::Caller;
use crate::query::{Instance, Status};

/// Bytes in one string of a TXT record at most.
const TEXT_MAX: usize = 255;
/// Servers that the domain's NS records name at most.
const SERVERS_MAX: usize = 3;
/// Names whose addresses the resolver looks up for the additional section at most. Clients query the others themselves.
const UNRESOLVED_MAX: usize = 16;
/// Keys of a node's metadata whose value is a text of its own, without the key.
const WHOLE_TEXT: &str = "rfc1035-";

/// Collects the answer to a question. There are as many records as the client can take; `is_cut` tells whether there would be more.
pub(super) struct Records<'a> {
    options: &'a Options,
    question: Query,
    answers_max: usize,
    /// Where the things are.
    pub(super) datacenter: String,
    /// Who asks.
    pub(super) caller: Caller,
    /// How long clients may remember the records.
    pub(super) ttl: u32,
    pub(super) answers: Vec<Record>,
    pub(super) additionals: Vec<Record>,
    pub(super) is_cut: bool,
    /// Those in `answers`: many instances may share one.
    addresses: BTreeSet<IpAddr>,
    /// Hosts and ports in `answers`.
    places: BTreeSet<(String, u16)>,
    /// Hosts whose addresses are in `additionals`.
    hosts: BTreeSet<String>,
    /// Names in the domain whose addresses the resolver has yet to add to `additionals`.
    pub(super) unresolved: Vec<Name>,
    /// The host of an address that is a name. It counts if there is nothing else, since there can be one only.
    alias: Option<Name>,
}

impl<'a> Records<'a> {
    pub(super) fn new(options: &'a Options, question: Query, answers_max: usize) -> Self {
        Self {
            options,
            question,
            answers_max,
            datacenter: options.datacenter.clone(),
            caller: Caller::default(),
            ttl: seconds(options.node_ttl),
            answers: Vec::new(),
            additionals: Vec::new(),
            is_cut: false,
            addresses: BTreeSet::new(),
            places: BTreeSet::new(),
            hosts: BTreeSet::new(),
            unresolved: Vec::new(),
            alias: None,
        }
    }

    pub(super) fn wants(&self, kind: RecordType) -> bool {
        let wanted = self.question.query_type();
        wanted == kind || wanted == RecordType::ANY
    }

    pub(super) fn answer(&mut self, data: RData) {
        if self.answers.len() == self.answers_max {
            self.is_cut = true;
            return;
        }
        let name = self.question.name().clone();
        self.answers.push(Record::from_rdata(name, self.ttl, data));
    }

    /// An address as Consul's clients write it: of either family, or a host's name.
    pub(super) fn address(&mut self, address: &str) {
        match address.parse::<IpAddr>() {
            Ok(ip) if self.wants(type_of(ip)) => {
                if self.addresses.insert(ip) {
                    self.answer(ip.into());
                }
            }
            Ok(_) => {}
            Err(_) if self.alias.is_none() => self.alias = host(address),
            Err(_) => {}
        }
    }

    /// A node: its address and its metadata.
    pub(super) fn node(&mut self, node: &Node) {
        for address in of_node(node) {
            self.address(address);
        }
        if self.wants(RecordType::TXT) {
            for text in node
                .meta
                .iter()
                .filter_map(|(key, value)| text_of(key, value))
            {
                self.answer(RData::TXT(text));
            }
        }
    }

    /// An instance of the service that was asked for. Returns whether there is room for others.
    pub(super) fn instance(&mut self, instance: &Instance) -> bool {
        if self.question.query_type() == RecordType::SRV {
            self.place(instance);
        } else {
            for address in self.of_instance(instance) {
                self.address(address);
            }
        }
        !self.is_cut
    }

    /// The addresses of an instance: its own, or those of its node.
    fn of_instance<'i>(&self, instance: &'i Instance) -> Vec<&'i str> {
        let service = &instance.service;
        let is_name = service.address.parse::<IpAddr>().is_err();
        // A service may advertise its own name in the domain, which would otherwise be an alias of itself.
        let uses_node = service.address.is_empty()
            || is_name && host(&service.address).as_ref() == Some(self.question.name());
        let addresses = match uses_node {
            true => of_node(&instance.node),
            false => vec![service.address.as_str()],
        };
        with_tagged(addresses, |tag| {
            Some(&service.tagged_addresses.get(tag)?.address)
        })
    }

    /// Where an instance listens, with the address of that host beside it.
    fn place(&mut self, instance: &Instance) {
        let (service, node) = (&instance.service, &instance.node);
        let own = (!service.address.is_empty()).then(|| service.address.parse::<IpAddr>());
        let (target, addresses) = match own {
            None => (self.name_of_node(node), of_node(node)),
            Some(Ok(ip)) => (self.name_of_address(ip), vec![service.address.as_str()]),
            Some(Err(_)) => (host(&service.address), vec![service.address.as_str()]),
        };
        // Names that the DNS cannot have.
        let Some(target) = target else { return };
        let port = u16::try_from(service.port).unwrap_or_default();
        if !self.places.insert((target.to_ascii(), port)) {
            return;
        }
        let weight = match instance.status() {
            Status::Passing => service.weight_passing,
            _ => service.weight_warning,
        };
        let weight = u16::try_from(weight.max(0)).unwrap_or(u16::MAX);
        self.answer(RData::SRV(SRV::new(1, weight, port, target.clone())));
        if !self.is_cut {
            self.beside(&target, &addresses);
        }
    }

    /// Spares the client a question for the address of a name in an answer.
    fn beside(&mut self, target: &Name, addresses: &[&str]) {
        if !self.hosts.insert(target.to_ascii()) {
            return;
        }
        let record = |data| Record::from_rdata(target.clone(), self.ttl, data);
        let ips = addresses
            .iter()
            .filter_map(|address| address.parse::<IpAddr>().ok());
        let records: Vec<_> = ips.map(|ip| record(ip.into())).collect();
        if !records.is_empty() {
            self.additionals.extend(records);
        } else if let Some(name) = addresses.first().copied().and_then(host) {
            if name != *target {
                self.additionals
                    .push(record(RData::CNAME(CNAME(name.clone()))));
            }
            if self.options.domain.zone_of(&name)
                && self.unresolved.len() < UNRESOLVED_MAX
                && !self.unresolved.contains(&name)
            {
                self.unresolved.push(name);
            }
        }
    }

    /// The servers of the domain: members that serve Consul's clients.
    pub(super) fn servers<'n>(&mut self, servers: impl Iterator<Item = &'n Instance>) {
        for server in servers.take(SERVERS_MAX) {
            if let Some(name) = self.name_of_node(&server.node) {
                self.answer(RData::NS(NS(name.clone())));
                self.beside(&name, &of_node(&server.node));
            }
        }
    }

    pub(super) fn pointer_to_node(&mut self, node: &Node) {
        if let Some(name) = self.name_of_node(node) {
            self.answer(RData::PTR(PTR(name)));
        }
    }

    pub(super) fn pointer_to_service(&mut self, service: &str) {
        if let Some(name) = self.name(service, "service") {
            self.answer(RData::PTR(PTR(name)));
        }
    }

    /// To be called behind all others.
    pub(super) fn finish(&mut self) {
        // It answers a question for any address.
        if let Some(alias) = self.alias.take()
            && self.answers.is_empty()
            && [
                RecordType::A,
                RecordType::AAAA,
                RecordType::ANY,
                RecordType::CNAME,
            ]
            .contains(&self.question.query_type())
        {
            self.answer(RData::CNAME(CNAME(alias)));
        }
    }

    fn name_of_node(&self, node: &Node) -> Option<Name> {
        let name = self.name(&node.name, "node");
        name.or_else(|| self.name_of_address(node.address.parse().ok()?))
    }

    fn name_of_address(&self, ip: IpAddr) -> Option<Name> {
        let hex = match ip {
            IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
            IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
        };
        self.name(&hex, "addr")
    }

    /// None if the DNS has no such names.
    fn name(&self, thing: &str, kind: &str) -> Option<Name> {
        let labels = thing.split('.').chain([kind, self.datacenter.as_str()]);
        let labels = labels.map(str::as_bytes).chain(self.options.domain.iter());
        Name::from_labels(labels).ok()
    }
}

fn of_node(node: &Node) -> Vec<&str> {
    with_tagged(vec![node.address.as_str()], |tag| {
        node.tagged_addresses.get(tag)
    })
}

/// Addresses with the tagged addresses `lan_ipv4` and `lan_ipv6`. As in Consul, each replaces an address of its own family.
fn with_tagged<'a>(
    mut addresses: Vec<&'a str>,
    tagged: impl Fn(&str) -> Option<&'a String>,
) -> Vec<&'a str> {
    let family = |address: &str| address.parse().ok().map(type_of);
    for (tag, kind) in [("lan_ipv4", RecordType::A), ("lan_ipv6", RecordType::AAAA)] {
        if let Some(tagged) = tagged(tag).filter(|tagged| family(tagged) == Some(kind)) {
            addresses.retain(|other| family(other) != Some(kind));
            addresses.push(tagged);
        }
    }
    addresses
}

fn type_of(ip: IpAddr) -> RecordType {
    match ip {
        IpAddr::V4(_) => RecordType::A,
        IpAddr::V6(_) => RecordType::AAAA,
    }
}

fn host(address: &str) -> Option<Name> {
    let mut name = Name::from_ascii(address).ok()?;
    name.set_fqdn(true);
    (!name.is_root()).then_some(name)
}

/// `key=value` as in RFC 1464, in strings that are as long as they can be.
fn text_of(key: &str, value: &str) -> Option<TXT> {
    let text = if key.to_ascii_lowercase().starts_with(WHOLE_TEXT) {
        value.to_owned()
    } else {
        let quoted = key.replace('`', "``").replace('=', "`=");
        format!("{quoted}={value}")
    };
    let strings = text.as_bytes().chunks(TEXT_MAX).map(<[u8]>::to_vec);
    TXT::try_new(strings).ok()
}
