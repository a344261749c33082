//! The rows of a catalog one by one, as the engine holds them, and how the maps in memory follow them.
//!
//! All maps of a [`Catalog`] come from its rows alone. So a member that starts has the same ones as a member that runs.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use prost::Message;

use super::catalog::spelling;
use super::{Catalog, Check, Document, Node, Service, Session};
#[cfg(any(test, feature = "testing"))]
use super::{Row, Subject};
use flotilla_proto::consul::{Family, LockDelay};

/// The longest name of a row in bytes: two of them, and what stands beside them, have room in a key of the engine.
pub(crate) const NAME_BYTES_MAX: usize = 16_000;

/// A row of the catalog.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Item {
    Node(Arc<Node>),
    Service(Arc<Service>),
    Check(Arc<Check>),
    Session(Arc<Session>),
    Document(Arc<Document>),
    Delay(LockDelay),
    /// Where a list stands, by its topic.
    List(Bytes, Family),
    /// The last change of a node or a service that there is, by its topic.
    Own(Bytes, u64),
}

const NODE: u8 = 1;
const SERVICE: u8 = 2;
const CHECK: u8 = 3;
const SESSION: u8 = 4;
const DOCUMENT: u8 = 5;
const DELAY: u8 = 6;
const LIST: u8 = 7;
const OWN: u8 = 8;

/// The length of the node's name comes first, so that no two pairs have one name.
fn on_node(kind: u8, node: &str, id: &str) -> Vec<u8> {
    let length = u16::try_from(node.len()).expect("names have a bound");
    let mut name = Vec::with_capacity(3 + node.len() + id.len());
    name.put_u8(kind);
    name.put_u16(length);
    name.put_slice(node.as_bytes());
    name.put_slice(id.as_bytes());
    name
}

impl Item {
    /// The kind and the name, which make the key.
    pub(crate) fn name(&self) -> Vec<u8> {
        let plain = |kind: u8, name: &[u8]| [&[kind], name].concat();
        match self {
            Self::Node(node) => plain(NODE, node.name.as_bytes()),
            Self::Service(service) => on_node(SERVICE, &service.node, &service.id),
            Self::Check(check) => on_node(CHECK, &check.node, &check.id),
            Self::Session(session) => plain(SESSION, session.id.as_bytes()),
            Self::Document(document) => {
                let kind = document.kind.to_be_bytes();
                [&[DOCUMENT], &kind[..], &document.name].concat()
            }
            Self::Delay(delay) => plain(DELAY, &delay.key),
            Self::List(topic, _) => plain(LIST, topic),
            Self::Own(topic, _) => plain(OWN, topic),
        }
    }

    pub(crate) fn record(&self) -> Vec<u8> {
        match self {
            Self::Node(node) => node.encode_to_vec(),
            Self::Service(service) => service.encode_to_vec(),
            Self::Check(check) => check.encode_to_vec(),
            Self::Session(session) => session.encode_to_vec(),
            Self::Document(document) => document.encode_to_vec(),
            Self::Delay(delay) => delay.encode_to_vec(),
            Self::List(_, family) => family.encode_to_vec(),
            Self::Own(_, changed) => own(*changed).encode_to_vec(),
        }
    }

    /// The length of the record.
    pub(crate) fn record_bytes(&self) -> usize {
        match self {
            Self::Node(node) => node.encoded_len(),
            Self::Service(service) => service.encoded_len(),
            Self::Check(check) => check.encoded_len(),
            Self::Session(session) => session.encoded_len(),
            Self::Document(document) => document.encoded_len(),
            Self::Delay(delay) => delay.encoded_len(),
            Self::List(_, family) => family.encoded_len(),
            Self::Own(_, changed) => own(*changed).encoded_len(),
        }
    }

    /// The row of a key and its record; none for what is no row. It holds copies, and not the blocks of the engine.
    pub(crate) fn decode(name: &[u8], record: &[u8]) -> Option<Self> {
        let (kind, name) = name.split_first()?;
        let name = Bytes::copy_from_slice(name);
        let item = match *kind {
            NODE => Self::Node(Arc::new(Node::decode(record).ok()?)),
            SERVICE => Self::Service(Arc::new(Service::decode(record).ok()?)),
            CHECK => Self::Check(Arc::new(Check::decode(record).ok()?)),
            SESSION => Self::Session(Arc::new(Session::decode(record).ok()?)),
            DOCUMENT => Self::Document(Arc::new(Document::decode(record).ok()?)),
            DELAY => Self::Delay(LockDelay::decode(record).ok()?),
            LIST => Self::List(name, Family::decode(record).ok()?),
            OWN => Self::Own(name, Family::decode(record).ok()?.changed),
            _ => return None,
        };
        Some(item)
    }
}

fn own(changed: u64) -> Family {
    Family { changed, gone: 0 }
}

type Name = Arc<str>;

fn name(text: &str) -> Name {
    text.into()
}

#[cfg(any(test, feature = "testing"))]
impl Catalog {
    /// A catalog of these rows, as if each had been written at the index that it has. Keys are not part of it.
    #[must_use]
    pub fn with(rows: impl IntoIterator<Item = Row>) -> Self {
        let mut catalog = Self::default();
        for row in rows {
            let (item, lists, ones, index) = match row {
                Row::Key(..) => continue,
                Row::Node(node) => {
                    let (one, index) = (Subject::Node(node.name.clone()), node.modify_index);
                    (Item::Node(node), Subject::Nodes, vec![one], index)
                }
                Row::Service(service) => {
                    let ones = vec![
                        Subject::Service(service.name.clone()),
                        Subject::Node(service.node.clone()),
                    ];
                    let index = service.modify_index;
                    (Item::Service(service), Subject::ServiceNames, ones, index)
                }
                Row::Check(check) => {
                    let mut ones = vec![Subject::Node(check.node.clone())];
                    if !check.service_name.is_empty() {
                        ones.push(Subject::Service(check.service_name.clone()));
                    }
                    let index = check.modify_index;
                    (Item::Check(check), Subject::Checks, ones, index)
                }
                Row::Session(session) => {
                    let ones = vec![Subject::Node(session.node.clone())];
                    let index = session.modify_index;
                    (Item::Session(session), Subject::Sessions, ones, index)
                }
                Row::Document(document) => {
                    let list = Subject::Documents(document.kind());
                    let index = document.modify_index;
                    (Item::Document(document), list, Vec::new(), index)
                }
            };
            catalog.put(item);
            catalog.index = catalog.index.max(index);
            let topic = lists.topic();
            let mut family = catalog.list(&topic);
            family.changed = family.changed.max(index);
            catalog.put(Item::List(topic, family));
            for one in ones {
                let own = catalog.own.get(&one.topic()).copied().unwrap_or(0);
                catalog.put(Item::Own(one.topic(), own.max(index)));
            }
        }
        catalog
    }
}

/// Ids of nodes are the same in upper and lower case.
fn folded(id: &str) -> Name {
    id.to_ascii_lowercase().into()
}

impl Catalog {
    /// The row that has the place of another one.
    pub(crate) fn at(&self, item: &Item) -> Option<Item> {
        match item {
            Item::Node(node) => self.node(&node.name).cloned().map(Item::Node),
            Item::Service(service) => {
                let found = self.service(&service.node, &service.id);
                found.cloned().map(Item::Service)
            }
            Item::Check(check) => self.check(&check.node, &check.id).cloned().map(Item::Check),
            Item::Session(session) => self.session(&session.id).cloned().map(Item::Session),
            Item::Document(document) => {
                let place = (document.kind, document.name.clone());
                self.documents.get(&place).cloned().map(Item::Document)
            }
            Item::Delay(delay) => {
                let key = delay.key.clone();
                let lease = *self.delays.get(&key)?;
                Some(Item::Delay(LockDelay { key, lease }))
            }
            Item::List(topic, _) => {
                let family = *self.lists.get(topic)?;
                Some(Item::List(topic.clone(), family))
            }
            Item::Own(topic, _) => Some(Item::Own(topic.clone(), *self.own.get(topic)?)),
        }
    }

    /// Writes a row, in the place of the one that it has.
    pub(crate) fn put(&mut self, item: Item) {
        if let Some(former) = self.at(&item) {
            self.remove(&former);
        }
        match item {
            Item::Node(node) => {
                let of = name(&node.name);
                if !node.id.is_empty() {
                    self.node_ids.insert_mut(folded(&node.id), Arc::clone(&of));
                }
                self.node_spellings.insert_mut(spelling(&of), ());
                if let Ok(address) = node.address.parse() {
                    self.node_addresses
                        .insert_mut((address, Arc::clone(&of)), Arc::clone(&node));
                }
                self.nodes.insert_mut(of, node);
            }
            Item::Service(service) => {
                let (node, id) = (name(&service.node), name(&service.id));
                let of = name(&service.name);
                let mut named = self.names.get(&of).cloned().unwrap_or_default();
                named.add(&service.tags);
                if named.instances == 1 {
                    self.service_spellings.insert_mut(spelling(&of), ());
                }
                self.names.insert_mut(Arc::clone(&of), named);
                let place = (of, Arc::clone(&node), Arc::clone(&id));
                self.instances.insert_mut(place, Arc::clone(&service));
                if let Ok(address) = service.address.parse() {
                    let place = (address, Arc::clone(&node), Arc::clone(&id));
                    self.service_addresses
                        .insert_mut(place, Arc::clone(&service));
                }
                self.services.insert_mut((node, id), service);
            }
            Item::Check(check) => {
                let (node, id) = (name(&check.node), name(&check.id));
                let place = (Arc::clone(&node), name(&check.service_id), Arc::clone(&id));
                self.service_checks.insert_mut(place, Arc::clone(&check));
                self.checks.insert_mut((node, id), check);
            }
            Item::Session(session) => {
                let id = name(&session.id);
                if session.lease != 0 {
                    self.leases.insert_mut(session.lease, Arc::clone(&id));
                }
                let place = (name(&session.node), Arc::clone(&id));
                self.node_sessions.insert_mut(place, Arc::clone(&session));
                self.sessions.insert_mut(id, session);
            }
            Item::Document(document) => {
                let place = (document.kind, document.name.clone());
                if !document.session.is_empty() {
                    let bound = (name(&document.session), place.0, place.1.clone());
                    self.bound.insert_mut(bound, ());
                }
                self.documents.insert_mut(place, document);
            }
            Item::Delay(delay) => {
                let place = (delay.lease, delay.key.clone());
                self.delayed.insert_mut(place, ());
                self.delays.insert_mut(delay.key, delay.lease);
            }
            Item::List(topic, family) => self.lists.insert_mut(topic, family),
            Item::Own(topic, changed) => self.own.insert_mut(topic, changed),
        }
    }

    /// Removes a row that is there, and is this one.
    pub(crate) fn remove(&mut self, item: &Item) {
        match item {
            Item::Node(node) => {
                self.node_ids.remove_mut(&folded(&node.id));
                self.node_spellings.remove_mut(&spelling(&node.name));
                if let Ok(address) = node.address.parse::<IpAddr>() {
                    self.node_addresses.remove_mut(&(address, name(&node.name)));
                }
                self.nodes.remove_mut(node.name.as_str());
            }
            Item::Service(service) => {
                let (node, id) = (name(&service.node), name(&service.id));
                let of = name(&service.name);
                if let Some(mut named) = self.names.get(&of).cloned() {
                    named.remove(&service.tags);
                    if named.instances == 0 {
                        self.names.remove_mut(&of);
                        self.service_spellings.remove_mut(&spelling(&of));
                    } else {
                        self.names.insert_mut(Arc::clone(&of), named);
                    }
                }
                let place = (of, Arc::clone(&node), Arc::clone(&id));
                self.instances.remove_mut(&place);
                if let Ok(address) = service.address.parse::<IpAddr>() {
                    let place = (address, Arc::clone(&node), Arc::clone(&id));
                    self.service_addresses.remove_mut(&place);
                }
                self.services.remove_mut(&(node, id));
            }
            Item::Check(check) => {
                let place = (name(&check.node), name(&check.id));
                self.checks.remove_mut(&place);
                let place = (place.0, name(&check.service_id), place.1);
                self.service_checks.remove_mut(&place);
            }
            Item::Session(session) => {
                let id = name(&session.id);
                self.leases.remove_mut(&session.lease);
                self.sessions.remove_mut(&id);
                self.node_sessions.remove_mut(&(name(&session.node), id));
            }
            Item::Document(document) => {
                let place = (document.kind, document.name.clone());
                self.documents.remove_mut(&place);
                let bound = (name(&document.session), place.0, place.1);
                self.bound.remove_mut(&bound);
            }
            Item::Delay(delay) => {
                self.delays.remove_mut(&delay.key);
                self.delayed.remove_mut(&(delay.lease, delay.key.clone()));
            }
            Item::List(topic, _) => {
                self.lists.remove_mut(topic);
            }
            Item::Own(topic, _) => {
                self.own.remove_mut(topic);
            }
        }
    }
}
