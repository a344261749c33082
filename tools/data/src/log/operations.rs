//! Entries of datacenters, for people: names, and nothing that a token protects.

use flotilla_etcd::pb::command::consul::key_operation::Verb as KeyVerb;
use flotilla_etcd::pb::command::consul::restore_operation::Step;
use flotilla_etcd::pb::command::consul::{Operation, Operations, Verb, operation::Op};

use super::show::shown;

/// Operations of one entry that are described; of more the number is told.
const DESCRIBED_MAX: usize = 4;

/// The operations of an entry in a few words each.
pub(super) fn describe(Operations { operations }: &Operations) -> String {
    let described = operations.iter().take(DESCRIBED_MAX).map(one);
    let mut text = described.collect::<Vec<_>>().join(", ");
    if operations.len() > DESCRIBED_MAX {
        text.push_str(&format!(" and {} more", operations.len() - DESCRIBED_MAX));
    }
    text
}

fn one(operation: &Operation) -> String {
    let verb = |verb: i32| {
        let verb = Verb::try_from(verb).map_or("?", |verb| verb.as_str_name());
        verb.to_ascii_lowercase()
    };
    let quoted = |text: &str| shown(text.as_bytes());
    match &operation.op {
        None => "no operation of this version".to_owned(),
        Some(Op::Key(op)) => {
            let verb = KeyVerb::try_from(op.verb).map_or("?", |verb| verb.as_str_name());
            format!("{} key {}", verb.to_ascii_lowercase(), shown(&op.key))
        }
        Some(Op::Node(op)) => {
            let name = op.node.as_ref().map_or("", |node| &node.name);
            format!("{} node {}", verb(op.verb), quoted(name))
        }
        Some(Op::Service(op)) => {
            let id = op.service.as_ref().map_or("", |service| &service.id);
            format!("{} service {}", verb(op.verb), quoted(id))
        }
        Some(Op::Check(op)) => {
            let check = op.check.clone().unwrap_or_default();
            let (verb, id) = (verb(op.verb), quoted(&check.id));
            format!("{verb} check {id} {}", check.status.escape_default())
        }
        // Who knows the id of a session can use it.
        Some(Op::CreateSession(session)) => {
            format!("create a session on {}", quoted(&session.node))
        }
        Some(Op::Restore(op)) => match &op.step {
            Some(Step::Begin(index)) => format!("begin to restore an archive of index {index}"),
            Some(Step::Rows(rows)) => format!("restore {} bytes of an archive", rows.len()),
            Some(Step::Finish(_)) => "put the restored archive in force".to_owned(),
            Some(Step::Sweep(_)) => "remove what an archive has replaced".to_owned(),
            None => "no step of a restore".to_owned(),
        },
        Some(Op::DestroySession(_)) => "destroy a session".to_owned(),
        Some(Op::Document(op)) => {
            let kind = op.document.as_ref().map(|document| document.kind());
            let kind = kind.unwrap_or_default().as_str_name();
            let kind = kind.to_ascii_lowercase().replace('_', " ");
            format!("{} {kind}", verb(op.verb))
        }
    }
}
