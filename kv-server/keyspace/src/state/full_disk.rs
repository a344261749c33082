//! Which commands are taken while the disk is full.

use bytes::Bytes;

use super::kinds;
use super::log_entry::{Action, Proposed};
use crate::consul::{KeyVerb, Op as Remove, Operation, RestoreStep, Verb};
use crate::mvcc::may_put;
use flotilla_proto::command::{auth_command, command::Op};

/// True for a command that gives space back, whichever member it comes from: a compaction of the history, and where there is none a list
/// that only removes. Of ranges, the entries that reads wait for are taken as well.
#[must_use]
pub fn gives_space(payload: &Bytes) -> bool {
    match Proposed::decode(payload.clone()) {
        Ok(command) => frees(&command.action),
        Err(_) => kinds::range::gives_space(payload),
    }
}

fn frees(action: &Action) -> bool {
    match action {
        Action::Op(Op::Compact(_)) => true,
        Action::Op(Op::Consul(list)) => {
            !list.operations.is_empty() && list.operations.iter().all(removes)
        }
        _ => false,
    }
}

/// True for a command that the host accepts on a full disk: those of [`gives_space`], those that logins and lease renewals need, and those
/// that their proposer has checked against the free space (see `admission`).
#[must_use]
pub fn passes_full_disk(payload: &Bytes) -> bool {
    let Ok(command) = Proposed::decode(payload.clone()) else {
        return kinds::range::passes_full_disk(payload);
    };
    match &command.action {
        Action::Op(Op::DeleteRange(_) | Op::LeaseRevoke(_) | Op::LeaseCheckpoint(_)) => true,
        Action::Op(Op::Txn(txn)) => !may_put(txn),
        // Dropping a database or a ranged keyspace begins by revoking its grants.
        Action::Op(Op::Auth(auth)) => matches!(
            auth.op,
            Some(auth_command::Op::AssignToken(_) | auth_command::Op::RoleRevokePermission(_))
        ),
        Action::Op(_) => frees(&command.action),
        Action::FlatTxn(txn) => txn.puts == 0,
        // The proposer of a draft's commit has checked its size.
        Action::Txn(_, summary) => !summary.has_puts,
        // `DROP DATABASE` ends by deleting the record of its owner and privileges.
        Action::Roles(change) => change.only_deletes(),
    }
}

fn removes(operation: &Operation) -> bool {
    let deletes = |verb: i32| [Verb::Delete as i32, Verb::DeleteCas as i32].contains(&verb);
    match &operation.op {
        Some(Remove::Key(op)) => matches!(
            op.verb(),
            KeyVerb::Delete | KeyVerb::DeleteCas | KeyVerb::DeleteTree
        ),
        Some(Remove::Node(op)) => deletes(op.verb),
        Some(Remove::Service(op)) => deletes(op.verb),
        Some(Remove::Check(op)) => deletes(op.verb),
        Some(Remove::Document(op)) => deletes(op.verb),
        Some(Remove::DestroySession(_)) => true,
        // The last step of a restore removes what it replaced.
        Some(Remove::Restore(op)) => matches!(op.step, Some(RestoreStep::Sweep(_))),
        Some(Remove::CreateSession(_)) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use flotilla_machine::Origin;
    use flotilla_proto::command::Command;
    use prost::Message;
    use raft_log::NodeId;

    use super::*;
    use crate::consul::{KeyOperation, Operations};
    use crate::mvcc::{call, stamp};
    use crate::ranged::{adopt_op, encode_bulk, packed_write, upload_op};
    use flotilla_proto::command::Caller;
    use flotilla_proto::range::command::BulkOp;
    use flotilla_proto::{etcdserverpb as pb, range};

    #[test]
    fn compaction_gives_space_whoever_asks_for_it_and_passes_it_on() {
        let compact = Op::Compact(pb::CompactionRequest::default());
        let put = Op::Put(pb::PutRequest::default());
        let origin = Origin {
            member: NodeId(3),
            boot: 1,
            sequence: 9,
            lowest_open: 8,
        };
        let consul = |verbs: &[KeyVerb]| {
            let operation = |verb: &KeyVerb| Operation {
                op: Some(Remove::Key(KeyOperation {
                    verb: (*verb).into(),
                    ..KeyOperation::default()
                })),
            };
            let operations = verbs.iter().map(operation).collect();
            Op::Consul(Operations { operations })
        };
        for (op, gives) in [
            (compact, true),
            (put, false),
            (consul(&[]), false),
            (consul(&[KeyVerb::Delete, KeyVerb::DeleteTree]), true),
            (consul(&[KeyVerb::Delete, KeyVerb::Set]), false),
        ] {
            let command = Command::from(op);
            let called = call(Caller::default(), &command);
            let forwarded = stamp(&origin, &called);
            for payload in [command.encode_to_vec().into(), called, forwarded] {
                assert_eq!(gives_space(&payload), gives, "{command:?}");
            }
        }
    }

    #[test]
    fn every_entry_about_pieces_passes_a_full_disk() {
        use multiraft::ranged::{Change, Command, Timestamp, upload::Adoption};
        let (id, key) = (Timestamp(5), Bytes::from("k"));
        let mut piece = crate::ranged::PieceBuilder::default();
        piece.push(&key, None);
        let write = Command::Write {
            at: id,
            changes: Vec::new(),
            request: None,
        };
        for op in [
            packed_write(id, &[Change { key, value: None }]).unwrap(),
            upload_op(id, NodeId(3), &piece.take().unwrap()),
            adopt_op(Adoption { id, keys: 1 }, write),
            BulkOp::Fold(id.0),
            BulkOp::Discard(id.0),
        ] {
            assert!(passes_full_disk(&encode_bulk(raft_log::Term(7), op)));
        }
    }

    #[test]
    fn change_of_roles_passes_a_full_disk_if_it_only_deletes() {
        use crate::auth::sql::{Change, Edit};
        for (names, passes) in [(&[None][..], true), (&[None, Some("a")], false)] {
            let edit = |to: &Option<&str>| Edit {
                to: to.map(str::to_owned),
                ..Edit::default()
            };
            let edits = names.iter().map(edit).collect();
            let payload = crate::mvcc::change_roles(Caller::default(), Change { edits });
            assert_eq!(passes_full_disk(&payload), passes, "{names:?}");
        }
    }

    #[test]
    fn range_can_be_read_and_gives_up_its_past_on_a_full_disk() {
        use range::command::Op;
        let write = |put: &[&'static str], deleted: &[&'static str]| {
            let change = |key: &&'static str| range::Change {
                key: (*key).into(),
                value: put.contains(key).then(Bytes::new),
            };
            Op::Write(range::Write {
                changes: put.iter().chain(deleted).map(change).collect(),
                ..range::Write::default()
            })
        };
        for (op, gives) in [
            (Op::Begin(range::Span::default()), true),
            (Op::Decide(range::Decide::default()), true),
            (Op::Settle(range::Settle::default()), true),
            (Op::Forget(range::Attempt::default()), true),
            (Op::Stage(range::Stage::default()), false),
            (write(&["gone"], &["k/bank", "r/bank/"]), true),
            (write(&["gone"], &[]), false),
            (write(&["gone", "k/bank"], &["r/bank/"]), false),
            (Op::Trim(range::Trim::default()), true),
            (Op::Reserve(1 << 60), true),
            (Op::Write(range::Write::default()), false),
            (Op::Fail(range::Fail::default()), false),
        ] {
            let (term, op) = (7, Some(op));
            let command = range::Command {
                term,
                op,
                ..Default::default()
            };
            let payload = command.encode_to_vec().into();
            assert_eq!(gives_space(&payload), gives, "{command:?}");
        }
    }
}
