//! Adds the entries that wait during a pause to the [`Backlog`], without executing them.

use bytes::Bytes;
use prost::Message;
use raft_log::{Entry, EntryKind};

use super::backlog::{Backlog, Effects};
use super::store::Store;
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
            Some(Op::Consul(list)) => crate::consul::apply::preview(self, list, store),
            _ => {}
        }
    }
}
