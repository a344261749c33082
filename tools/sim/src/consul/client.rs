//! What clients ask of a keyspace of Consul's kind: writes of registers whose history is checked, and locks, sessions and a catalog that
//! change all the time.

use bytes::Bytes;
use flotilla_keyspace::consul::{
    Behavior, CRITICAL, Catalog, Check, CheckOperation, KeyOperation, KeyVerb, Node, NodeOperation,
    Op as Do, Operation, Operations, PASSING, Row, Service, ServiceOperation, Session, Verb,
};
use flotilla_keyspace::mvcc::{CommandOutput, CommandResult};
use flotilla_proto::command::command::Op;
use raft_log::vfs::sim::Rng;

use crate::checkers::linearizable::Action;
use crate::world::client::{ClientOp, KEYS, name};

/// Where the names of locks begin.
pub(crate) const LOCKS: &[u8] = b"l/";
/// Locks, and nodes.
const FEW: u64 = 3;
const SECOND: u64 = 1_000_000_000;

/// Draws the next operation; `unique` is a number that no other one has.
#[must_use]
pub fn draw(rng: &mut Rng, catalog: &Catalog, unique: u64) -> ClientOp {
    let register = rng.below(KEYS);
    let sessions: Vec<_> = catalog.sessions().collect();
    let known = rng.below(sessions.len().max(1) as u64) as usize;
    let session = sessions.get(known);
    let id = session.map_or_else(|| "nobody".to_owned(), |session| session.id.clone());
    let node = rng.below(FEW).to_string();
    match rng.below(100) {
        0..20 => ClientOp::Register(register, Action::Put(unique)),
        20..38 => ClientOp::Register(register, Action::Get),
        38..44 => ClientOp::Register(register, Action::Delete),
        44..52 => match session.filter(|session| session.lease != 0) {
            Some(session) => ClientOp::KeepAlive(session.lease),
            None => ClientOp::Register(register, Action::Get),
        },
        52..68 => commit([lock(rng, KeyVerb::Lock, &id, unique)]),
        68..72 => commit([lock(rng, KeyVerb::Unlock, &id, unique)]),
        72..80 => commit([Do::CreateSession(Session {
            id: unique.to_string(),
            node,
            lock_delay: SECOND,
            ttl_nanos: rng.below(3) * SECOND,
            behavior: [Behavior::Release, Behavior::Delete][rng.below(2) as usize].into(),
            node_checks: vec!["up".to_owned(); rng.below(2) as usize],
            ..Session::default()
        })]),
        80..82 => commit([Do::DestroySession(id)]),
        82..88 => commit([
            node_op(Verb::Set, &node, rng.below(3)),
            check(&node, if rng.chance(1, 6) { CRITICAL } else { PASSING }),
        ]),
        88..90 => commit([node_op(Verb::Delete, &node, 0)]),
        90..95 => commit([service(rng, &node)]),
        _ => commit([
            // All of it, or nothing.
            key(KeyVerb::Set, b"k/a", unique, ""),
            key(KeyVerb::DeleteTree, b"k/", unique, ""),
            key(KeyVerb::Set, b"k/b", unique, ""),
            lock(rng, KeyVerb::CheckNotExists, "", unique),
        ]),
    }
}

fn commit(ops: impl IntoIterator<Item = Do>) -> ClientOp {
    ClientOp::Command(list(ops))
}

fn list(ops: impl IntoIterator<Item = Do>) -> Op {
    let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
    let operations = operations.collect();
    Op::Consul(Operations { operations })
}

fn key(verb: KeyVerb, name: &[u8], value: u64, session: &str) -> Do {
    Do::Key(KeyOperation {
        verb: verb.into(),
        key: Bytes::copy_from_slice(name),
        value: value.to_string().into(),
        session: session.to_owned(),
        ..KeyOperation::default()
    })
}

fn lock(rng: &mut Rng, verb: KeyVerb, session: &str, value: u64) -> Do {
    let name = [LOCKS, rng.below(FEW).to_string().as_bytes()].concat();
    key(verb, &name, value, session)
}

fn node_op(verb: Verb, name: &str, address: u64) -> Do {
    let node = Node {
        name: name.to_owned(),
        address: address.to_string(),
        ..Node::default()
    };
    Do::Node(NodeOperation {
        verb: verb.into(),
        node: Some(node),
    })
}

fn check(node: &str, status: &str) -> Do {
    let check = Check {
        node: node.to_owned(),
        id: "up".to_owned(),
        status: status.to_owned(),
        ..Check::default()
    };
    Do::Check(CheckOperation {
        verb: Verb::Set.into(),
        check: Some(check),
    })
}

fn service(rng: &mut Rng, node: &str) -> Do {
    let verb = [Verb::Set, Verb::Set, Verb::Delete][rng.below(3) as usize];
    let service = Service {
        node: node.to_owned(),
        id: "web".to_owned(),
        name: "web".to_owned(),
        tags: vec![rng.below(2).to_string()],
        ..Service::default()
    };
    Do::Service(ServiceOperation {
        verb: verb.into(),
        service: Some(service),
    })
}

/// The command of an action on a register, whose first row is the register before it; none for a read.
///
/// # Panics
/// For a swap, which no client draws.
#[must_use]
pub fn command(register: u64, action: Action) -> Option<Op> {
    let name = name(register);
    let before = key(KeyVerb::GetOrEmpty, &name, 0, "");
    let change = match action {
        Action::Get => return None,
        Action::Put(value) => key(KeyVerb::Set, &name, value, ""),
        Action::Delete => key(KeyVerb::Delete, &name, 0, ""),
        Action::Swap(..) => panic!("no client swaps registers of this kind"),
    };
    Some(list([before, change]))
}

/// What a value says; none for an absent register.
///
/// # Panics
/// When it is no number: only clients write registers.
#[must_use]
pub fn number(value: &[u8]) -> Option<u64> {
    if value.is_empty() {
        return None;
    }
    let text = std::str::from_utf8(value).ok();
    let number = text.and_then(|text| text.parse().ok());
    Some(number.expect("only clients write registers"))
}

/// What a register held before an action, as its answer tells.
///
/// # Panics
/// When the answer is not one to an action.
#[must_use]
pub fn seen(output: &CommandOutput) -> Option<u64> {
    match output {
        Ok(CommandResult::Consul(Ok(rows))) => match &rows[..] {
            [Row::Key(_, entry), ..] => number(&entry.value),
            rows => panic!("an action is answered {rows:?}"),
        },
        output => panic!("an action is answered {output:?}"),
    }
}
