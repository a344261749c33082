//! Keyspaces of Consul's kind: each rule by itself here, all of them at random in `model.rs`.

mod catalog;
mod keys;
mod kinds;
mod large;
mod model;
mod restore;
mod sessions;

use super::*;
use crate::consul::{
    Answer, CRITICAL, Check, CheckOperation, Document, DocumentOperation, KeyOperation, KeyQuery,
    KeyVerb, KeysRead, Kind, Node, NodeOperation, Op as Do, Operation, Operations, PASSING,
    Refusal, Row, Service, ServiceOperation, Session, Subject, Verb, Why,
};

impl Rig {
    fn consul() -> Self {
        Self::consul_on(Arc::default())
    }

    fn consul_on(engine: Arc<MapEngine>) -> Self {
        Self::of(KeyspaceKind::Consul, engine, KvOptions::default())
    }

    /// Runs operations as one entry.
    fn run(&mut self, ops: impl IntoIterator<Item = Do>) -> Answer {
        match self.one(list(ops)) {
            Ok(CommandResult::Consul(answer)) => answer,
            other => panic!("no answer to operations: {other:?}"),
        }
    }

    /// The same where nothing may be refused.
    fn done(&mut self, ops: impl IntoIterator<Item = Do>) -> Vec<Row> {
        self.run(ops).unwrap()
    }

    /// The only reason why an operation is refused.
    fn refused(&mut self, op: Do) -> Why {
        let mut refusals = self.run([op]).unwrap_err();
        assert_eq!(refusals.len(), 1, "{refusals:?}");
        refusals.remove(0).why
    }

    fn get(&self, key: &str) -> KeysRead {
        self.store.keys(&KeyQuery::One(bytes(key))).unwrap()
    }

    fn tree(&self, prefix: &str) -> KeysRead {
        self.store.keys(&KeyQuery::Tree(bytes(prefix))).unwrap()
    }

    fn index_of(&self, subject: &Subject) -> u64 {
        self.store.catalog().index_of(subject)
    }

    /// Ends a lease as the lessor does.
    fn expire(&mut self, ids: &[i64]) {
        let item = |id: &i64| lease_expire::Item {
            id: *id,
            granted_index: self.store.lease(*id).map_or(0, |lease| lease.granted.0),
        };
        let items = ids.iter().map(item).collect();
        let done = self.one(Op::LeaseExpire(LeaseExpire { items }));
        assert_eq!(done, Ok(CommandResult::None));
    }
}

fn list(ops: impl IntoIterator<Item = Do>) -> Op {
    let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
    let operations = operations.collect();
    Op::Consul(Operations { operations })
}

fn key_op(verb: KeyVerb, key: &str) -> KeyOperation {
    KeyOperation {
        verb: verb.into(),
        key: bytes(key),
        ..KeyOperation::default()
    }
}

fn key(verb: KeyVerb, key: &str) -> Do {
    Do::Key(key_op(verb, key))
}

fn set(key: &str, value: &str) -> Do {
    Do::Key(KeyOperation {
        value: bytes(value),
        ..key_op(KeyVerb::Set, key)
    })
}

/// An operation that compares an index.
fn at(verb: KeyVerb, key: &str, index: u64) -> Do {
    Do::Key(KeyOperation {
        index,
        value: bytes("compared"),
        ..key_op(verb, key)
    })
}

/// An operation on behalf of a session.
fn by(verb: KeyVerb, key: &str, session: &str) -> Do {
    Do::Key(KeyOperation {
        session: session.to_owned(),
        value: bytes(session),
        ..key_op(verb, key)
    })
}

fn node_op(verb: Verb, name: &str, address: &str) -> Do {
    let node = Node {
        name: name.to_owned(),
        address: address.to_owned(),
        ..Node::default()
    };
    Do::Node(NodeOperation {
        verb: verb.into(),
        node: Some(node),
    })
}

fn node(name: &str) -> Do {
    node_op(Verb::Set, name, "10.0.0.1")
}

fn service_op(verb: Verb, node: &str, id: &str, name: &str, tags: &[&str]) -> Do {
    let service = Service {
        node: node.to_owned(),
        id: id.to_owned(),
        name: name.to_owned(),
        tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        ..Service::default()
    };
    Do::Service(ServiceOperation {
        verb: verb.into(),
        service: Some(service),
    })
}

fn service(node: &str, id: &str, name: &str, tags: &[&str]) -> Do {
    service_op(Verb::Set, node, id, name, tags)
}

fn check_op(verb: Verb, node: &str, id: &str, service: &str, status: &str) -> Do {
    let check = Check {
        node: node.to_owned(),
        id: id.to_owned(),
        service_id: service.to_owned(),
        status: status.to_owned(),
        ..Check::default()
    };
    Do::Check(CheckOperation {
        verb: verb.into(),
        check: Some(check),
    })
}

fn check(node: &str, id: &str, service: &str, status: &str) -> Do {
    check_op(Verb::Set, node, id, service, status)
}

fn document_op(verb: Verb, kind: Kind, name: &str, body: &str, session: &str) -> Do {
    let document = Document {
        kind: kind.into(),
        name: bytes(name),
        body: bytes(body),
        session: session.to_owned(),
        ..Document::default()
    };
    Do::Document(DocumentOperation {
        verb: verb.into(),
        document: Some(document),
    })
}

/// A session without a time to live and without a lock-delay.
fn session(id: &str, node: &str) -> Session {
    Session {
        id: id.to_owned(),
        node: node.to_owned(),
        ..Session::default()
    }
}
