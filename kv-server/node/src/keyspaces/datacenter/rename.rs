//! Moves a member's services and checks to its new node name.
//!
//! The state machine has no operation that renames a node, so this uses ordinary deletions and registrations, which every version applies.
//! Each command moves whole services with their checks. A crash between two commands loses nothing, and the next start continues.

use std::collections::BTreeMap;

use bytes::Bytes;
use flotilla_keyspace::consul::{
    Catalog, Check, CheckOperation, Document, DocumentOperation, Kind, Node, NodeOperation, Op,
    Service, ServiceOperation, Verb,
};

/// A command takes no further service once it has this many bytes.
const COMMAND_BYTES: usize = 1 << 20;

/// The next command of a move from one node to another. The last command executes `removal`, which removes the old node.
pub(super) fn step(catalog: &Catalog, from: &str, to: &str, removal: [Op; 2]) -> Vec<Op> {
    let Some(old) = catalog.node(from) else {
        return removal.into();
    };
    let mut checks = BTreeMap::<&str, Vec<&Check>>::new();
    for check in catalog.checks_of(from) {
        let of_service = checks.entry(check.service_id.as_str()).or_default();
        of_service.push(&**check);
    }
    let mut batch = Batch {
        catalog,
        from,
        to,
        deletions: Vec::new(),
        writes: Vec::new(),
        bytes: 0,
    };
    // The node's own checks come first, so that no service looks healthy without them. They also stay on the old node until the end.
    for check in checks.remove("").unwrap_or_default() {
        batch.copy_check(check);
    }
    batch.bytes = 0;
    let mut services = catalog.services_of(from).peekable();
    while let Some(service) = services.next_if(|_| batch.bytes < COMMAND_BYTES) {
        batch.move_service(service);
        for check in checks.remove(service.id.as_str()).unwrap_or_default() {
            batch.copy_check(check);
        }
    }
    let mut node = Node {
        name: to.to_owned(),
        ..Node::clone(old)
    };
    let mut ops = match services.peek() {
        None => removal.into(),
        Some(_) => {
            // Two nodes cannot have the same id.
            node.id.clear();
            batch.deletions
        }
    };
    let (verb, node) = (Verb::Set as i32, Some(node));
    ops.push(Op::Node(NodeOperation { verb, node }));
    ops.extend(batch.writes);
    ops
}

struct Batch<'a> {
    catalog: &'a Catalog,
    from: &'a str,
    to: &'a str,
    /// Remove the moved services from the old node, with their checks and definitions.
    deletions: Vec<Op>,
    writes: Vec<Op>,
    bytes: usize,
}

impl Batch<'_> {
    fn move_service(&mut self, service: &Service) {
        let old = Service {
            node: self.from.to_owned(),
            id: service.id.clone(),
            ..Service::default()
        };
        self.deletions.push(Op::Service(ServiceOperation {
            verb: Verb::Delete as i32,
            service: Some(old),
        }));
        let new = Service {
            node: self.to.to_owned(),
            ..service.clone()
        };
        self.write(Op::Service(ServiceOperation {
            verb: Verb::Set as i32,
            service: Some(new),
        }));
        self.copy_definition(b's', &service.id);
    }

    fn copy_check(&mut self, check: &Check) {
        let new = Check {
            node: self.to.to_owned(),
            ..check.clone()
        };
        self.write(Op::Check(CheckOperation {
            verb: Verb::Set as i32,
            check: Some(new),
        }));
        self.copy_definition(b'c', &check.id);
    }

    /// Copies the agent's definition of a service (`s`) or a check (`c`). Rows that were registered through the catalog have none.
    fn copy_definition(&mut self, kind: u8, id: &str) {
        let name = |node: &str| Bytes::from([node.as_bytes(), &[0, kind], id.as_bytes()].concat());
        let Some(old) = self.catalog.document(Kind::Definition, &name(self.from)) else {
            return;
        };
        let new = Document {
            name: name(self.to),
            ..Document::clone(old)
        };
        self.write(Op::Document(DocumentOperation {
            verb: Verb::Set as i32,
            document: Some(new),
        }));
    }

    fn write(&mut self, op: Op) {
        self.bytes += op.encoded_len();
        self.writes.push(op);
    }
}
