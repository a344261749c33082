//! Texts for operations that cannot be done. Clients look for some of them.

use flotilla_keyspace::consul::{
    CheckOperation, KeyOperation, KeyVerb, NodeOperation, Op, Refusal, ServiceOperation, Verb, Why,
};

use crate::answer::Failure;

/// Why an operation of a transaction failed.
pub(crate) fn of(op: &Op, why: &Why) -> String {
    match op {
        Op::Key(operation) => of_key(operation, why),
        Op::Node(NodeOperation { node, verb }) => {
            let name = node.as_ref().map_or("", |node| &node.name);
            of_row(*verb, &format!("node {name:?}"), why)
        }
        Op::Service(ServiceOperation { service, verb }) => {
            let (node, id) = service
                .as_ref()
                .map_or(("", ""), |own| (&own.node, &own.id));
            of_row(*verb, &format!("service {id:?} on node {node:?}"), why)
        }
        Op::Check(CheckOperation { check, verb }) => {
            let (node, id) = check.as_ref().map_or(("", ""), |own| (&own.node, &own.id));
            of_row(*verb, &format!("check {id:?} on node {node:?}"), why)
        }
        _ => text(why),
    }
}

fn of_key(operation: &KeyOperation, why: &Why) -> String {
    let key = String::from_utf8_lossy(&operation.key);
    match (operation.verb(), why) {
        (KeyVerb::DeleteCas, Why::OtherIndex) => {
            format!("failed to delete key {key:?}, index is stale")
        }
        (_, Why::OtherIndex) => format!("failed to set key {key:?}, index is stale"),
        (_, Why::Locked) => format!("failed to lock key {key:?}, lock is already held"),
        (_, Why::Delayed) => {
            format!("failed to lock key {key:?}, its last holder's lock delay is not over")
        }
        (_, Why::NotHeld) => {
            format!("failed to unlock key {key:?}, lock isn't held, or is held by another session")
        }
        (KeyVerb::CheckIndex, Why::Missing) => {
            format!("failed to check index, key {key:?} doesn't exist")
        }
        (KeyVerb::CheckSession, Why::Missing) => {
            format!("failed to check session, key {key:?} doesn't exist")
        }
        (_, Why::Missing) => format!("key {key:?} doesn't exist"),
        (_, Why::Exists) => format!("key {key:?} exists"),
        (_, Why::NotAtIndex { current, wanted }) => {
            format!(
                "failed index check for key {key:?}, current modify index {current} != {wanted}"
            )
        }
        (_, Why::OtherHolder { current, wanted }) => {
            format!(
                "failed session check for key {key:?}, current session {current:?} != {wanted:?}"
            )
        }
        (_, why) => text(why),
    }
}

fn of_row(verb: i32, row: &str, why: &Why) -> String {
    let is_removal = verb == Verb::DeleteCas as i32;
    match why {
        Why::OtherIndex if is_removal => format!("failed to delete {row}, index is stale"),
        Why::OtherIndex => format!("failed to set {row}, index is stale"),
        Why::Missing => format!("{row} doesn't exist"),
        why => text(why),
    }
}

/// Why an operation failed that needs no name.
pub(crate) fn text(why: &Why) -> String {
    match why {
        Why::OtherIndex => "index is stale".to_owned(),
        Why::NotAtIndex { current, wanted } => {
            format!("current modify index {current} != {wanted}")
        }
        Why::Locked => "lock is already held".to_owned(),
        Why::Delayed => "the lock delay of the last holder is not over".to_owned(),
        Why::NotHeld => "lock isn't held, or is held by another session".to_owned(),
        Why::OtherHolder { current, wanted } => {
            format!("current session {current:?} != {wanted:?}")
        }
        Why::Exists => "it exists".to_owned(),
        Why::Missing => "it doesn't exist".to_owned(),
        Why::NoSession(id) if id.is_empty() => "missing session".to_owned(),
        Why::NoSession(id) => format!("invalid session {id:?}"),
        Why::SessionExists => "a session with that id already exists".to_owned(),
        Why::NoNode(name) => format!("Missing node registration: there is no node {name:?}"),
        Why::NoService(id) => {
            format!("Missing service registration: the node has no service {id:?}")
        }
        Why::NoCheck(id) => format!("Missing check {id:?} registration"),
        Why::Critical(id) => format!("Check {id:?} is in critical state"),
        Why::NodeIdTaken { id, node } => {
            format!("node ID {id:?} already belongs to the node {node:?}")
        }
        Why::Empty("session") => "missing session".to_owned(),
        Why::Empty(field) => format!("Must provide {field}"),
        Why::TooLong(field) => format!("the {field} is too long"),
        Why::Full => "flotilla: the catalog has reached its size limit".to_owned(),
        Why::OtherRestore => "another restore has started in the meantime".to_owned(),
        Why::Damaged(text) => format!("the archive is damaged: {text}"),
        // The list may grow.
        why => format!("{why:?}"),
    }
}

/// What a request with one operation gets for its refusal: 500, unless the request is wrong in itself.
pub(crate) fn failure(refusals: &[Refusal]) -> Failure {
    let texts: Vec<String> = refusals.iter().map(|refusal| text(&refusal.why)).collect();
    let text = texts.join("; ");
    let is_wrong = |refusal: &Refusal| matches!(refusal.why, Why::Empty(_) | Why::TooLong(_));
    match refusals.iter().any(is_wrong) {
        true => Failure::bad(text),
        false => Failure::internal(text),
    }
}
