//! Adds the entries that wait during a pause to the [`Backlog`], without executing them.

use bytes::Bytes;
use prost::Message;
use raft_log::{Entry, EntryKind};

use super::backlog::{Backlog, Effects};
use super::store::Store;
use crate::consul::{CRITICAL, Catalog, Op as ConsulOp, RestoreStep, Verb};
use flotilla_proto::command::{auth_command, command::Op};

/// A command, if it is about leases, users or Consul. Decoding skips all others, which may be large.
#[derive(Clone, PartialEq, Message)]
struct Relevant {
    #[prost(bytes = "bytes", optional, tag = "15")]
    origin: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "14")]
    caller: Option<Bytes>,
    #[prost(oneof = "Op", tags = "6, 7, 8, 16, 18")]
    op: Option<Op>,
    #[prost(bytes = "bytes", optional, tag = "25")]
    roles: Option<Bytes>,
}

impl Backlog {
    pub(crate) fn add(&self, entries: &[Entry], store: &Store) {
        let mut effects = self.lock();
        let effects = effects.get_or_insert_default();
        for entry in entries.iter().filter(|one| one.kind == EntryKind::Normal) {
            match Relevant::decode(entry.payload.clone()) {
                Ok(command) => effects.add(command, store),
                Err(_) => (effects.may_end_all, effects.changes_users) = (true, true),
            }
        }
    }
}

impl Effects {
    fn add(&mut self, command: Relevant, store: &Store) {
        let is_granted = |id, index| store.lease(id).is_some_and(|one| one.granted.0 == index);
        self.changes_users |= command.roles.is_some();
        match command.op {
            Some(Op::LeaseRevoke(revoke)) => {
                (self.may_end).extend(store.lease(revoke.id).map(|lease| lease.id));
            }
            Some(Op::LeaseExpire(expire)) => {
                let over = (expire.items.iter()).filter(|it| is_granted(it.id, it.granted_index));
                self.may_end.extend(over.map(|item| item.id));
            }
            Some(Op::LeaseCheckpoint(checkpoint)) => {
                // A forwarded command may be a duplicate, and a caller's may be refused.
                let takes_effect = command.origin.is_none() && command.caller.is_none();
                for item in checkpoint.items {
                    let is_set = item.remaining_ttl > 0;
                    if (is_set || takes_effect) && is_granted(item.id, item.granted_index) {
                        self.has_checkpoint.insert(item.id, is_set);
                    }
                }
            }
            Some(Op::Auth(auth)) => {
                self.changes_users |= !matches!(auth.op, Some(auth_command::Op::AssignToken(_)));
            }
            Some(Op::Consul(list)) => {
                let catalog = store.catalog();
                for op in list.operations.into_iter().filter_map(|one| one.op) {
                    self.add_consul(op, &catalog);
                }
            }
            _ => {}
        }
    }

    /// A session ends with its node, and with any of its checks that is removed or becomes critical.
    fn add_consul(&mut self, op: ConsulOp, catalog: &Catalog) {
        let deletes = |verb| matches!(verb, Verb::Delete | Verb::DeleteCas);
        let mut end_if_bound = |node: &str, is_hit: &dyn Fn(&String) -> bool| {
            for session in catalog.sessions_of(node) {
                let mut checks = session.node_checks.iter().chain(&session.service_checks);
                self.may_end
                    .extend(checks.any(is_hit).then_some(session.lease));
            }
        };
        match op {
            ConsulOp::Check(op) => {
                let (verb, check) = (op.verb(), op.check.unwrap_or_default());
                let fails = check.status.is_empty() || check.status == CRITICAL;
                // A later entry may remove the service that it belongs to then.
                let moves = (catalog.check(&check.node, &check.id))
                    .is_some_and(|former| former.service_id != check.service_id);
                if deletes(verb) || (verb != Verb::Get && (fails || moves)) {
                    end_if_bound(&check.node, &|id| *id == check.id);
                }
            }
            ConsulOp::Service(op) if deletes(op.verb()) => {
                let service = op.service.unwrap_or_default();
                end_if_bound(&service.node, &|id| {
                    (catalog.check(&service.node, id))
                        .is_none_or(|one| one.service_id == service.id)
                });
            }
            ConsulOp::Node(op) if deletes(op.verb()) => {
                let node = op.node.unwrap_or_default();
                (self.may_end).extend(catalog.sessions_of(&node.name).map(|session| session.lease));
            }
            ConsulOp::DestroySession(id) => {
                (self.may_end).extend(catalog.session(&id).map(|session| session.lease));
            }
            ConsulOp::Restore(op) => {
                self.may_end_all |= !matches!(op.step, Some(RestoreStep::Sweep(_)));
            }
            ConsulOp::Key(_)
            | ConsulOp::Node(_)
            | ConsulOp::Service(_)
            | ConsulOp::Document(_)
            | ConsulOp::CreateSession(_) => {}
        }
    }
}
