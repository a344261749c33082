//! Everything of a keyspace of Consul's kind but its keys: nodes, services, checks, sessions, documents, and their indexes.
//!
//! Its maps are persistent: a copy costs a reference count for each, and a change leaves copies as they are. So the state machine
//! changes its own, publishes a copy after each batch, and readers hold up nobody.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync as Map;

use super::{Check, Document, Kind, Node, Service, Session, Subject};
use flotilla_proto::consul::Family;

type Name = Arc<str>;
type Spellings = Map<(Name, Name), ()>;

/// Rows as of one index.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Of the newest change, also of keys.
    pub(crate) index: u64,
    /// No answer has a lower index: the state was restored at it.
    pub(crate) floor: u64,
    /// Those of all rows, as the engine has them.
    pub(crate) bytes: u64,
    pub(super) nodes: Map<Name, Arc<Node>>,
    /// The names of nodes by their ids, in lower case.
    pub(super) node_ids: Map<Name, Name>,
    /// The names of nodes, each after its lower-case form.
    pub(super) node_spellings: Spellings,
    /// The same for the names of services.
    pub(super) service_spellings: Spellings,
    /// By node and id.
    pub(super) services: Map<(Name, Name), Arc<Service>>,
    /// By name, node and id.
    pub(super) instances: Map<(Name, Name, Name), Arc<Service>>,
    /// What the instances of each name have together.
    pub(super) names: Map<Name, Named>,
    /// By node and id.
    pub(super) checks: Map<(Name, Name), Arc<Check>>,
    /// By node, service id and id. The service id of a node's own checks is empty.
    pub(super) service_checks: Map<(Name, Name, Name), Arc<Check>>,
    /// The nodes whose address is an IP address, by that and their name.
    pub(super) node_addresses: Map<(IpAddr, Name), Arc<Node>>,
    /// The same for instances, by address, node and id.
    pub(super) service_addresses: Map<(IpAddr, Name, Name), Arc<Service>>,
    /// By id.
    pub(super) sessions: Map<Name, Arc<Session>>,
    /// By node and id.
    pub(super) node_sessions: Map<(Name, Name), Arc<Session>>,
    /// The sessions that end with leases.
    pub(super) leases: Map<i64, Name>,
    /// The keys that nobody may take until a lease ends.
    pub(super) delays: Map<Bytes, i64>,
    /// The same by lease.
    pub(super) delayed: Map<(i64, Bytes), ()>,
    /// By kind and name.
    pub(super) documents: Map<(i32, Bytes), Arc<Document>>,
    /// Documents that end with a session: by that, and by kind and name.
    pub(super) bound: Map<(Name, i32, Bytes), ()>,
    /// Where the lists stand, by the topic of their subject.
    pub(super) lists: Map<Bytes, Family>,
    /// The last change of each node and each service that there is, by the topic of its subject.
    pub(super) own: Map<Bytes, u64>,
}

/// The instances of a service, and how many of them have each tag.
#[derive(Clone, Debug, Default)]
pub(super) struct Named {
    pub(super) instances: usize,
    tags: Map<Name, usize>,
}

impl Named {
    /// Adds an instance.
    pub(super) fn add(&mut self, tags: &[String]) {
        self.instances += 1;
        for tag in tags {
            let count = self.tags.get(tag.as_str()).copied().unwrap_or(0);
            self.tags.insert_mut(name(tag), count + 1);
        }
    }

    /// Removes one that is there.
    pub(super) fn remove(&mut self, tags: &[String]) {
        self.instances -= 1;
        for tag in tags {
            match self.tags.get(tag.as_str()).copied() {
                Some(count) if count > 1 => self.tags.insert_mut(name(tag), count - 1),
                _ => {
                    self.tags.remove_mut(tag.as_str());
                }
            }
        }
    }
}

fn name(text: &str) -> Name {
    text.into()
}

/// The key of a name in [`Spellings`].
pub(super) fn spelling(text: &str) -> (Name, Name) {
    (text.to_lowercase().into(), name(text))
}

/// The stored names that equal `text` in any letter case.
fn spellings<'a>(all: &'a Spellings, text: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lower: Name = text.to_lowercase().into();
    let names = all.range((Arc::clone(&lower), name(""))..);
    let names = names.take_while(move |((of, _), ())| *of == lower);
    names.map(|((_, name), ())| &**name)
}

impl Catalog {
    /// The index of the newest change in the keyspace, also of keys.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index.max(1)
    }

    /// The index of an answer about a subject: it is higher after each change of the subject, and never lower. Not of keys, whose index
    /// comes with them.
    #[must_use]
    pub fn index_of(&self, subject: &Subject) -> u64 {
        let family = |subject: &Subject| {
            let list = self.lists.get(&subject.topic());
            list.copied().unwrap_or_default()
        };
        // Without a row of its own, the last removal of one of its kind.
        let own = |of: Subject| match self.own.get(&subject.topic()) {
            Some(index) => *index,
            None => family(&of).gone,
        };
        // The newest row of a kind, or the last removal of one.
        let every = |of: Subject| {
            let prefix = subject.topic();
            let rows = self.own.range(prefix.clone()..);
            let rows = rows.take_while(|(topic, _)| topic.starts_with(&prefix));
            rows.fold(family(&of).gone, |newest, (_, index)| newest.max(*index))
        };
        let index = match subject {
            Subject::Key(_) | Subject::Tree(_) => self.index,
            Subject::Node(_) => own(Subject::Nodes),
            Subject::Service(_) => own(Subject::ServiceNames),
            Subject::EveryNode => every(Subject::Nodes),
            Subject::EveryService => every(Subject::ServiceNames),
            list => family(list).changed,
        };
        index.max(self.floor).max(1)
    }

    /// A node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes.get(name)
    }

    /// As [`Self::index_of`], for a response that matches the name of a node or service in any letter case.
    ///
    /// The removal of one spelling leaves no row, but has to raise the index of the others. So the index also rises when any node, or
    /// any service name, is removed.
    #[must_use]
    pub fn index_in_any_case(&self, subject: &Subject) -> u64 {
        let (all, text, one, list): (_, _, fn(String) -> Subject, _) = match subject {
            Subject::Node(text) => (&self.node_spellings, text, Subject::Node, Subject::Nodes),
            Subject::Service(text) => (
                &self.service_spellings,
                text,
                Subject::Service,
                Subject::ServiceNames,
            ),
            _ => return self.index_of(subject),
        };
        let removed = self.list(&list.topic()).gone;
        let each = spellings(all, text).map(|name| self.index_of(&one(name.to_owned())));
        each.fold(removed.max(self.floor).max(1), u64::max)
    }

    /// The node of exactly this name, or else the first one whose name differs only in letter case.
    #[must_use]
    pub fn node_in_any_case(&self, name: &str) -> Option<&Arc<Node>> {
        let other = || self.node(spellings(&self.node_spellings, name).next()?);
        self.node(name).or_else(other)
    }

    /// The names of the nodes that equal `name` in any letter case.
    pub fn node_spellings<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        spellings(&self.node_spellings, name)
    }

    /// As [`Self::node_in_any_case`], or else the node that has this id.
    #[must_use]
    pub fn node_by_name_or_id(&self, name: &str) -> Option<&Arc<Node>> {
        let by_id = || self.node(self.node_of_id(name)?);
        self.node_in_any_case(name).or_else(by_id)
    }

    /// The instances of all services that have this name in any letter case, by node and id.
    #[must_use]
    pub fn instances_in_any_case(&self, service: &str) -> Vec<&Arc<Service>> {
        let names = spellings(&self.service_spellings, service);
        let mut all: Vec<_> = names.flat_map(|name| self.instances(name)).collect();
        all.sort_by(|one, other| (&one.node, &one.id).cmp(&(&other.node, &other.id)));
        all
    }

    /// All nodes by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// A service of a node.
    #[must_use]
    pub fn service(&self, node: &str, id: &str) -> Option<&Arc<Service>> {
        self.services.get(&(name(node), name(id)))
    }

    /// The services of a node by id.
    pub fn services_of(&self, node: &str) -> impl Iterator<Item = &Arc<Service>> {
        let node = name(node);
        let first = Bound::Included((Arc::clone(&node), name("")));
        let services = self.services.range((first, Bound::Unbounded));
        let services = services.take_while(move |((of, _), _)| *of == node);
        services.map(|(_, service)| service)
    }

    /// The instances of a service by node and id.
    pub fn instances(&self, service: &str) -> impl Iterator<Item = &Arc<Service>> {
        let service = name(service);
        let first = Bound::Included((Arc::clone(&service), name(""), name("")));
        let instances = self.instances.range((first, Bound::Unbounded));
        let instances = instances.take_while(move |((of, ..), _)| *of == service);
        instances.map(|(_, service)| service)
    }

    /// The names of all services, in order, with the tags that their instances have.
    #[must_use]
    pub fn service_names(&self) -> Vec<(&str, BTreeSet<&str>)> {
        let names = self.names.iter();
        names
            .map(|(name, named)| (&**name, named.tags.keys().map(|tag| &**tag).collect()))
            .collect()
    }

    /// What the list of names says of some services: whether there is the name, and then each of their tags.
    pub(crate) fn listed<'a>(&self, services: impl IntoIterator<Item = &'a Service>) -> Vec<bool> {
        let mut listed = Vec::new();
        for service in services {
            let named = self.names.get(service.name.as_str());
            listed.push(named.is_some());
            let has =
                |tag: &String| named.is_some_and(|named| named.tags.contains_key(tag.as_str()));
            listed.extend(service.tags.iter().map(has));
        }
        listed
    }

    /// A check of a node.
    #[must_use]
    pub fn check(&self, node: &str, id: &str) -> Option<&Arc<Check>> {
        self.checks.get(&(name(node), name(id)))
    }

    /// All checks by node and id.
    pub fn checks(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.checks.values()
    }

    /// The checks of a node by id, also those of its services.
    pub fn checks_of(&self, node: &str) -> impl Iterator<Item = &Arc<Check>> {
        let node = name(node);
        let first = Bound::Included((Arc::clone(&node), name("")));
        let checks = self.checks.range((first, Bound::Unbounded));
        let checks = checks.take_while(move |((of, _), _)| *of == node);
        checks.map(|(_, check)| check)
    }

    /// The checks of one instance by id. An empty `service_id` selects the node's own checks.
    pub fn checks_of_service<'a>(
        &'a self,
        node: &str,
        service_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Check>> + use<'a> {
        let first = (name(node), name(service_id), name(""));
        let checks = self.service_checks.range(first.clone()..);
        let checks = checks
            .take_while(move |((node, service, _), _)| *node == first.0 && *service == first.1);
        checks.map(|(_, check)| check)
    }

    /// The checks that determine the health of an instance: those of its node, then its own.
    pub fn health_of<'a>(
        &'a self,
        service: &Service,
    ) -> impl Iterator<Item = &'a Arc<Check>> + use<'a> {
        let own = self.checks_of_service(&service.node, &service.id);
        self.checks_of_service(&service.node, "").chain(own)
    }

    /// The nodes that have an address, by name.
    pub fn nodes_at(&self, address: IpAddr) -> impl Iterator<Item = &Arc<Node>> {
        let nodes = self.node_addresses.range((address, name(""))..);
        let nodes = nodes.take_while(move |((at, _), _)| *at == address);
        nodes.map(|(_, node)| node)
    }

    /// The instances that were registered with an address, by node and id.
    pub fn instances_at(&self, address: IpAddr) -> impl Iterator<Item = &Arc<Service>> {
        let instances = self
            .service_addresses
            .range((address, name(""), name(""))..);
        let instances = instances.take_while(move |((at, ..), _)| *at == address);
        instances.map(|(_, service)| service)
    }

    /// A session.
    #[must_use]
    pub fn session(&self, id: &str) -> Option<&Arc<Session>> {
        self.sessions.get(id)
    }

    /// All sessions by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.values()
    }

    /// The sessions of a node by id.
    pub fn sessions_of(&self, node: &str) -> impl Iterator<Item = &Arc<Session>> {
        let node = name(node);
        let first = Bound::Included((Arc::clone(&node), name("")));
        let sessions = self.node_sessions.range((first, Bound::Unbounded));
        let sessions = sessions.take_while(move |((of, _), _)| *of == node);
        sessions.map(|(_, session)| session)
    }

    /// The leases of all sessions and lock-delays.
    pub(crate) fn all_leases(&self) -> impl Iterator<Item = i64> {
        let of_delays = self.delayed.keys().map(|(lease, _)| *lease);
        self.leases.keys().copied().chain(of_delays)
    }

    /// The session that ends with a lease.
    pub(crate) fn session_of_lease(&self, lease: i64) -> Option<&str> {
        self.leases.get(&lease).map(|id| &**id)
    }

    /// The node that has an id.
    pub(crate) fn node_of_id(&self, id: &str) -> Option<&str> {
        let node = self.node_ids.get(id.to_ascii_lowercase().as_str());
        node.map(|node| &**node)
    }

    /// True while nobody may take a key.
    pub(crate) fn is_delayed(&self, key: &Bytes) -> bool {
        self.delays.contains_key(key)
    }

    /// The keys that can be taken once a lease is over.
    pub(crate) fn delayed_by(&self, lease: i64) -> Vec<Bytes> {
        let keys = self.delayed.range((lease, Bytes::new())..);
        let keys = keys.take_while(|((of, _), ())| *of == lease);
        keys.map(|((_, key), ())| key.clone()).collect()
    }

    /// The leases of all lock-delays.
    pub(crate) fn delaying(&self) -> BTreeSet<i64> {
        self.delays.values().copied().collect()
    }

    /// The documents that end with a session, by kind and name.
    pub(crate) fn bound_to(&self, session: &str) -> Vec<(i32, Bytes)> {
        let session = name(session);
        let documents = self
            .bound
            .range((Arc::clone(&session), i32::MIN, Bytes::new())..);
        let documents = documents.take_while(|((of, ..), ())| *of == session);
        documents
            .map(|((_, kind, name), ())| (*kind, name.clone()))
            .collect()
    }

    /// Where a list stands.
    pub(crate) fn list(&self, topic: &Bytes) -> Family {
        self.lists.get(topic).copied().unwrap_or_default()
    }

    /// A document.
    #[must_use]
    pub fn document(&self, kind: Kind, name: &[u8]) -> Option<&Arc<Document>> {
        self.documents
            .get(&(kind as i32, Bytes::copy_from_slice(name)))
    }

    /// The documents of a kind whose names start with a prefix, by name.
    pub fn documents_with_prefix(
        &self,
        kind: Kind,
        prefix: Bytes,
    ) -> impl Iterator<Item = &Arc<Document>> {
        let kind = kind as i32;
        let documents = self.documents.range((kind, prefix.clone())..);
        let documents =
            documents.take_while(move |((of, name), _)| *of == kind && name.starts_with(&prefix));
        documents.map(|(_, document)| document)
    }

    /// All documents of a kind by name.
    pub fn documents(&self, kind: Kind) -> impl Iterator<Item = &Arc<Document>> {
        let kind = kind as i32;
        let bounds = (kind, Bytes::new())..(kind + 1, Bytes::new());
        self.documents.range(bounds).map(|(_, document)| document)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Item;
    use super::*;

    const NAMES: [&str; 3] = ["a", "A", "b"];
    const ADDRESSES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "host"];
    const SERVICE_IDS: [&str; 3] = ["", "a", "A"];

    fn row(kind: u8, [node, id, other, address]: [usize; 4]) -> Item {
        let (node, id) = (NAMES[node].to_owned(), NAMES[id].to_owned());
        let address = ADDRESSES[address].to_owned();
        match kind {
            0 => Item::Node(Arc::new(Node {
                name: node,
                address,
                ..Node::default()
            })),
            1 => Item::Service(Arc::new(Service {
                node,
                id,
                name: NAMES[other].to_owned(),
                address,
                ..Service::default()
            })),
            _ => Item::Check(Arc::new(Check {
                node,
                id,
                service_id: SERVICE_IDS[other].to_owned(),
                ..Check::default()
            })),
        }
    }

    proptest! {
        #[test]
        fn indexes_after_any_writes_and_removals_agree_with_a_scan(
            steps in proptest::collection::vec((0..3_u8, proptest::array::uniform4(0..3_usize), any::<bool>()), 0..40),
        ) {
            let mut catalog = Catalog::default();
            for (kind, fields, is_removal) in steps {
                let row = row(kind, fields);
                match catalog.at(&row).filter(|_| is_removal) {
                    Some(stored) => catalog.remove(&stored),
                    None => catalog.put(row),
                }
            }
            for name in NAMES {
                let named = catalog.services.values().filter(|one| one.name.eq_ignore_ascii_case(name));
                prop_assert!(named.eq(catalog.instances_in_any_case(name)));
                let is_there = catalog.nodes().any(|node| node.name.eq_ignore_ascii_case(name));
                prop_assert_eq!(catalog.node_in_any_case(name).is_some(), is_there);
                for id in SERVICE_IDS {
                    let checks = catalog.checks_of(name).filter(|check| check.service_id == id);
                    prop_assert!(checks.eq(catalog.checks_of_service(name, id)));
                }
            }
            prop_assert_eq!(catalog.service_spellings.size(), catalog.names.size());
            for address in &ADDRESSES[..2] {
                let ip = address.parse().unwrap();
                let nodes = catalog.nodes().filter(|node| node.address == *address);
                prop_assert!(nodes.eq(catalog.nodes_at(ip)));
                let instances = catalog.services.values().filter(|one| one.address == *address);
                prop_assert!(instances.eq(catalog.instances_at(ip)));
            }
        }
    }
}
