//! Log entries, decoded once for everybody who looks at them: before a batch is applied, and while it is.
//!
//! Two messages may stand before a command: which member passed it on, and for which client. They are written one by one, since
//! each is added by another part of the program. As a whole the bytes are one message, and are read as such.

use bytes::{BufMut, Bytes, BytesMut};
use flotilla_machine::ApplyError;
use flotilla_machine::Membership;
use flotilla_machine::Origin;
use prost::Message;
use prost::encoding::decode_varint;
use raft_log::{Entry, EntryKind, Index};
use raft_log::{NodeId, Term};

use super::flat_txn::{self, FlatTxn, split_field};
use super::old_roles;
use super::txn_entry::{Summary, commit_parts, deletion};
use crate::auth::sql::Change;
use flotilla_proto::command::command::TxnOp;
use flotilla_proto::command::{
    self, Called, Caller, Command, Commit, Forwarded, MemberChange, command::Op,
};
use flotilla_proto::etcdserverpb::{
    LeaseRevokeRequest, PutRequest, RequestOp, request_op::Request,
};

const MALFORMED: &str = "its transaction is malformed";

/// The field `forgets` of a command.
pub const FORGETS: [u8; 3] = [0xd0, 0x01, 0x01];
/// The tag of its field `commit`.
pub const COMMIT: [u8; 2] = [0x9a, 0x01];

/// An encoded command with or without [`FORGETS`] in front. It is copied only if that has to be added.
#[inline]
#[must_use]
pub fn set_forgets(payload: &Bytes, forgets: bool) -> Bytes {
    match (payload.starts_with(&FORGETS), forgets) {
        (true, false) => payload.slice(FORGETS.len()..),
        (false, true) => [&FORGETS[..], payload].concat().into(),
        _ => payload.clone(),
    }
}

/// Puts the caller in front of an encoded command.
#[must_use]
pub fn call(caller: Caller, command: &impl Message) -> Bytes {
    let called = Called {
        caller: Some(caller),
    };
    let mut out = BytesMut::with_capacity(called.encoded_len() + command.encoded_len());
    out.put_slice(&called.encode_to_vec());
    out.put_slice(&command.encode_to_vec());
    out.freeze()
}

/// Puts the origin in front of an encoded command.
#[must_use]
pub fn stamp(origin: &Origin, payload: &[u8]) -> Bytes {
    let forwarded = Forwarded {
        origin: Some(command::Origin {
            member: origin.member.0,
            boot: origin.boot,
            sequence: origin.sequence,
            lowest_open: origin.lowest_open,
        }),
    };
    let mut out = BytesMut::with_capacity(forwarded.encoded_len() + payload.len());
    out.put_slice(&forwarded.encode_to_vec());
    out.put_slice(payload);
    out.freeze()
}

/// The command for a change of SQL roles, whose caller has to be root.
#[must_use]
pub fn change_roles(caller: Caller, change: Change) -> Bytes {
    let roles = Some(change.encode_to_vec().into());
    call(
        caller,
        &Command {
            roles,
            ..Command::default()
        },
    )
}

/// Removes the secret from an entry that assigns a login token. Applying the result changes the state in the same way.
#[must_use]
#[cfg(feature = "full")]
pub fn without_token(payload: Bytes) -> Bytes {
    /// Skips the content of all other commands.
    #[derive(Clone, PartialEq, Message)]
    struct OnlyAuth {
        #[prost(bytes = "bytes", optional, tag = "16")]
        auth: Option<Bytes>,
    }
    if !OnlyAuth::decode(payload.clone()).is_ok_and(|only| only.auth.is_some()) {
        return payload;
    }
    let Ok(mut whole) = Command::decode(payload.clone()) else {
        return payload;
    };
    let Some(Op::Auth(command::AuthCommand {
        op: Some(command::auth_command::Op::AssignToken(assign)),
    })) = &mut whole.op
    else {
        return payload;
    };
    assign.prefix.clear();
    whole.encode_to_vec().into()
}

/// Reduces an entry to its effect on the members, users, alarms and list of keyspaces, which is all that a store holds.
pub(crate) fn reduce_for_stores(payload: &mut Bytes) {
    let Ok(Proposed { origin, action, .. }) = Proposed::decode(payload.clone()) else {
        return;
    };
    *payload = match (action, origin) {
        (
            Action::Op(
                Op::PublishMember(_)
                | Op::UpdateMember(_)
                | Op::SetAlarm(_)
                | Op::Auth(_)
                | Op::RegisterKeyspace(_),
            )
            | Action::Roles(_),
            _,
        ) => return,
        (_, None) => Bytes::new(),
        // The origin decides which later commands of that member are dropped. An empty checkpoint carries it, and does nothing.
        (_, Some(origin)) => {
            let op = Op::LeaseCheckpoint(command::LeaseCheckpoint::default());
            stamp(&origin, &Command::from(op).encode_to_vec())
        }
    };
}

/// A command, and where it comes from.
#[derive(Debug, PartialEq)]
pub(crate) struct Proposed {
    /// The member that passed it on, and its number there.
    pub(crate) origin: Option<Origin>,
    /// The client that asked for it, if it was known by name or might have been.
    pub(crate) caller: Option<Caller>,
    /// It keeps no history, if [`Action::can_forget`].
    pub(crate) forgets: bool,
    pub(crate) action: Action,
}

/// The operation of a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Op(Op),
    FlatTxn(FlatTxn),
    Txn(TxnOp, Summary),
    Roles(Change),
}

/// Whether a command can change the keys of an etcd keyspace, and so has to wait for the write lock. Renewals and logins must not wait.
#[must_use]
pub fn changes_keys(op: &Op) -> bool {
    match op {
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::LeaseRevoke(_) | Op::LeaseExpire(_) => {
            true
        }
        Op::LeaseCheckpoint(_)
        | Op::LeaseGrant(_)
        | Op::Compact(_)
        | Op::PublishMember(_)
        | Op::UpdateMember(_)
        | Op::SetAlarm(_)
        | Op::CheckState(_)
        | Op::Auth(_)
        | Op::RegisterKeyspace(_)
        | Op::Consul(_) => false,
    }
}

impl Action {
    /// Whether it may make a revision, and reads no older one.
    #[inline]
    pub(crate) fn can_forget(&self) -> bool {
        let is_write = |op: &RequestOp| {
            matches!(
                op.request,
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_))
            )
        };
        match self {
            Self::Op(Op::Txn(txn)) => txn.success.iter().chain(&txn.failure).all(is_write),
            Self::Op(op) => changes_keys(op),
            Self::FlatTxn(_)
            | Self::Txn(TxnOp::Commit(_) | TxnOp::Rests(_) | TxnOp::Expire(_), _) => true,
            Self::Txn(TxnOp::Begin(_) | TxnOp::Piece(_) | TxnOp::Discard(_), _)
            | Self::Roles(_) => false,
        }
    }

    /// Commands of a bounded size that together name the same keys. They are for inspection, and not for execution. A draft counts as
    /// all keys, and the keys of an `Expire` are missing.
    pub(crate) fn into_parts(self) -> Box<dyn Iterator<Item = Op>> {
        match self {
            Self::Op(op) => Box::new(std::iter::once(op)),
            Self::FlatTxn(txn) => Box::new(txn.parts().map(Op::Txn)),
            Self::Txn(TxnOp::Commit(commit), _) if commit.pieces == 0 => {
                Box::new(commit_parts(commit))
            }
            Self::Txn(TxnOp::Commit(_), _) => {
                let all = deletion(Bytes::from_static(&[0]), Bytes::from_static(&[0]));
                Box::new(std::iter::once(Op::DeleteRange(all)))
            }
            Self::Txn(TxnOp::Rests(rests), _) => {
                let expired = rests.items.into_iter().filter(|rest| rest.ms == 0);
                Box::new(expired.map(|rest| Op::LeaseRevoke(LeaseRevokeRequest { id: rest.id })))
            }
            Self::Txn(
                TxnOp::Begin(_) | TxnOp::Piece(_) | TxnOp::Discard(_) | TxnOp::Expire(_),
                _,
            )
            | Self::Roles(_) => Box::new(std::iter::empty()),
        }
    }
}

/// Splits a payload into its origin and caller, and a transaction that stays encoded. None for any other payload.
#[inline]
fn split_flat_txn(payload: &Bytes) -> Option<(Bytes, FlatTxn)> {
    if payload.len() < flat_txn::BYTES_MIN {
        return None;
    }
    let command = [15, 14].into_iter().fold(&payload[..], |rest, number| {
        split_field(rest, number).map_or(rest, |(_, after)| after)
    });
    let (txn, _) = split_field(command, 3).filter(|(_, after)| after.is_empty())?;
    let txn = FlatTxn::of(&payload.slice_ref(txn))?;
    Some((payload.slice(..payload.len() - command.len()), txn))
}

/// Decodes one of the two most frequent commands without prost's general loop: a put with only a key and a value. `command` is a
/// part of `payload`.
#[inline]
fn plain_put(payload: &Bytes, command: &[u8]) -> Option<Op> {
    let (put, after_put) = split_field(command, 1)?;
    let (key, rest) = split_field(put, 1)?;
    let (value, after_value) = split_field(rest, 2)?;
    (after_put.is_empty() && after_value.is_empty()).then(|| {
        Op::Put(PutRequest {
            key: payload.slice_ref(key),
            value: payload.slice_ref(value),
            ..PutRequest::default()
        })
    })
}

/// The other one: a [`Commit`] that writes keys, and has read only single keys, if any.
pub(super) struct PlainCommit<'a> {
    pub(super) revision: i64,
    pub(super) reads_all: bool,
    pub(super) keys: &'a [u8],
    pub(super) writes: &'a [u8],
}

impl<'a> PlainCommit<'a> {
    #[inline(always)]
    pub(super) fn of(command: &'a [u8]) -> Option<Self> {
        let mut rest = command.strip_prefix(&COMMIT)?;
        if decode_varint(&mut rest).ok()? != rest.len() as u64 {
            return None;
        }
        let mut revision = 0;
        if let Some(number) = rest.strip_prefix(&[1 << 3]) {
            rest = number;
            revision = decode_varint(&mut rest).ok()?.cast_signed();
        }
        let after_flag = rest.strip_prefix(&[2 << 3, 1]);
        let (reads_all, rest) = (after_flag.is_some(), after_flag.unwrap_or(rest));
        let (keys, rest) = split_field(rest, 3).unwrap_or((&[], rest));
        let (writes, rest) = split_field(rest, 6)?;
        rest.is_empty().then_some(Self {
            revision,
            reads_all,
            keys,
            writes,
        })
    }
}

/// The same with lists that share the memory of `payload`.
#[inline(always)]
fn plain_commit(payload: &Bytes, command: &[u8]) -> Option<Commit> {
    PlainCommit::of(command).map(|plain| Commit {
        revision: plain.revision,
        reads_all: plain.reads_all,
        keys: payload.slice_ref(plain.keys),
        writes: payload.slice_ref(plain.writes),
        ..Commit::default()
    })
}

impl Proposed {
    /// Decodes the payload of an entry, or says what is wrong with it.
    #[inline]
    pub(crate) fn decode(payload: Bytes) -> Result<Self, String> {
        Self::of(&payload)
    }

    #[inline(always)]
    fn of(payload: &Bytes) -> Result<Self, String> {
        let after_bit = payload.strip_prefix(&FORGETS);
        let (forgets, command) = (after_bit.is_some(), after_bit.unwrap_or(payload));
        let action = if let Some(commit) = plain_commit(payload, command) {
            let commit = TxnOp::Commit(commit);
            let summary = Summary::of(&commit).ok_or(MALFORMED)?;
            Action::Txn(commit, summary)
        } else if let Some(put) = plain_put(payload, command) {
            Action::Op(put)
        } else {
            return Self::of_any(payload.slice_ref(command), forgets);
        };
        Ok(Self {
            origin: None,
            caller: None,
            forgets,
            action,
        })
    }

    #[inline(never)]
    fn of_any(payload: Bytes, has_bit: bool) -> Result<Self, String> {
        let (payload, flat) = match split_flat_txn(&payload) {
            Some((before, txn)) => (before, Some(Action::FlatTxn(txn))),
            None => (payload, None),
        };
        let Command {
            origin,
            caller,
            op,
            txn_op,
            roles,
            forgets,
        } = Command::decode(payload).map_err(|error| error.to_string())?;
        let origin = origin.map(|origin| Origin {
            member: NodeId(origin.member),
            boot: origin.boot,
            sequence: origin.sequence,
            lowest_open: origin.lowest_open,
        });
        let action = match (txn_op, roles, op) {
            (Some(txn), ..) => {
                let summary = Summary::of(&txn).ok_or(MALFORMED)?;
                Action::Txn(txn, summary)
            }
            (_, Some(roles), _) => {
                Action::Roles(Change::decode(roles).map_err(|error| error.to_string())?)
            }
            (.., Some(Op::Auth(auth))) => {
                old_roles::decode(&auth).map_or(Action::Op(Op::Auth(auth)), Action::Roles)
            }
            (.., op) => (op.map(Action::Op).or(flat)).ok_or("it has no operation")?,
        };
        Ok(Self {
            origin,
            caller,
            forgets: forgets || has_bit,
            action,
        })
    }
}

/// What an entry is for.
pub(crate) enum Content {
    /// It only moves the index, as the first entry of a leader does.
    Nothing,
    /// The group has other members; this is what their ids do not say.
    Members(MemberChange),
    Command(Proposed),
}

/// A log entry.
pub(crate) struct Decoded {
    pub(crate) index: Index,
    pub(crate) term: Term,
    /// Bytes of its payload.
    pub(crate) bytes: usize,
    pub(crate) content: Content,
}

impl Decoded {
    /// Decodes an entry. An error stops the member: it cannot know what the others make of that entry.
    pub(crate) fn of(entry: &Entry) -> Result<Self, ApplyError> {
        Self::new((entry.index, entry.term), entry.kind, &entry.payload)
    }

    /// The same from its parts.
    #[inline(always)]
    pub(crate) fn new(
        (index, term): (Index, Term),
        kind: EntryKind,
        payload: &Bytes,
    ) -> Result<Self, ApplyError> {
        let content = content(kind, payload).map_err(|what| {
            let text = format!("entry {index} is not a command that this version supports: {what}");
            ApplyError(text.into())
        })?;
        Ok(Self {
            index,
            term,
            bytes: payload.len(),
            content,
        })
    }
}

#[inline(always)]
fn content(kind: EntryKind, payload: &Bytes) -> Result<Content, String> {
    if kind == EntryKind::Config {
        let context = Membership::context(payload).map_err(|error| error.to_string())?;
        let change = MemberChange::decode(context).map_err(|error| error.to_string())?;
        Ok(Content::Members(change))
    } else if payload.is_empty() {
        Ok(Content::Nothing)
    } else {
        Proposed::of(payload).map(Content::Command)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn plain_put_agrees_with_prost_after_any_change_of_one_byte() {
        let mut accepted = 0;
        for valid in [
            &b"\x0a\x06\x0a\x01k\x12\x01v"[..],
            b"\x0a\x08\x0a\x01k\x12\x01v\x18\x07",
        ] {
            for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte)))
            {
                let payload = Bytes::from([&valid[..at], &[byte], &valid[at + 1..]].concat());
                if let op @ Some(_) = plain_put(&payload, &payload) {
                    assert_eq!(
                        Command::decode(payload),
                        Ok(Command {
                            op,
                            ..Command::default()
                        })
                    );
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 500);
    }

    #[test]
    fn plain_commit_agrees_with_prost_after_any_change_of_one_byte() {
        let commit = Commit {
            revision: 300,
            reads_all: true,
            keys: "keys".into(),
            writes: "writes".into(),
            ..Commit::default()
        };
        let (valid, mut accepted) = (TxnOp::Commit(commit).to_bytes(), 0);
        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let payload = Bytes::from([&valid[..at], &[byte], &valid[at + 1..]].concat());
            if let txn_op @ Some(_) = plain_commit(&payload, &payload).map(TxnOp::Commit) {
                assert_eq!(
                    Command::decode(payload),
                    Ok(Command {
                        txn_op,
                        ..Command::default()
                    })
                );
                accepted += 1;
            }
        }
        assert!(accepted > 2_500);
    }

    #[test]
    fn bit_forgets_means_the_same_at_either_end_of_a_command() {
        let bare = Bytes::from_static(b"\x0a\x06\x0a\x01k\x12\x01v");
        let command = Command::decode(set_forgets(&bare, true)).unwrap();
        assert_eq!(set_forgets(&set_forgets(&bare, true), false), bare);
        for payload in [set_forgets(&bare, true), command.encode_to_vec().into()] {
            assert!(Proposed::decode(payload).unwrap().forgets);
        }
    }

    #[test]
    fn change_of_roles_has_one_meaning_in_both_forms_and_stores_keep_it() {
        let released =
            b"\x72\x00\x82\x01\x12\x32\x10\x12\x03sql\x1a\x09\x0a\x07\x1a\x00\x22\x01a\x2a\x00";
        let edits = vec![crate::auth::sql::Edit {
            to: Some("a".to_owned()),
            ..Default::default()
        }];
        let change = Change { edits };
        let new = change_roles(Caller::default(), change.clone());
        assert_eq!(new[..4], *b"\x72\x00\xca\x01");
        for mut payload in [new, Bytes::from_static(released)] {
            reduce_for_stores(&mut payload);
            assert_eq!(
                Proposed::decode(payload).unwrap().action,
                Action::Roles(change.clone())
            );
        }
    }

    /// Bytes as they were written before there were users, and as they are now: what is in a log stays readable.
    #[test]
    fn commands_are_written_as_they_were_and_read_with_all_that_stands_before_them() {
        let bare = Bytes::from_static(b"\x0a\x06\x0a\x01k\x12\x01v");
        let command = Command::decode(bare.clone()).unwrap();
        assert_eq!(command.encode_to_vec(), bare);
        let caller = Caller {
            user: "al".to_owned(),
            revision: 3,
        };
        let called = call(caller.clone(), &command);
        let before = b"\x72\x06\x0a\x02al\x10\x03";
        assert_eq!(called, [&before[..], &bare[..]].concat());
        let origin = Origin {
            member: NodeId(9),
            boot: 1,
            sequence: 2,
            lowest_open: 1,
        };
        let forwarded = stamp(&origin, &called);
        assert_eq!(forwarded[..2], [0x7a, 8]);
        assert_eq!(forwarded[10..], called[..]);
        let nobody = call(Caller::default(), &command);
        assert_eq!(nobody[..2], *b"\x72\x00");

        let op = command.op.unwrap();
        for (payload, origin, caller) in [
            (bare.clone(), None, None),
            (called, None, Some(caller.clone())),
            (stamp(&origin, &bare), Some(origin), None),
            (forwarded, Some(origin), Some(caller)),
            (nobody, None, Some(Caller::default())),
        ] {
            let action = Action::Op(op.clone());
            let read = Proposed::decode(payload);
            assert_eq!(
                read,
                Ok(Proposed {
                    origin,
                    caller,
                    forgets: false,
                    action
                })
            );
        }
        for damaged in [&b"\x7a\x09"[..], b"\x72\x09", b"\x72\x00", b"\x0a\x07"] {
            assert!(Proposed::decode(damaged.into()).is_err(), "{damaged:?}");
        }
    }
}
