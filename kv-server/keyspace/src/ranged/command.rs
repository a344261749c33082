//! The one decoder of a range's log entries.

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};
use prost::Message;

use super::DROPS;

use flotilla_proto::range::{
    self as pb,
    command::{BulkOp, Op, Step},
};

/// The command in a log entry of a range.
pub(crate) enum RangeCommand {
    /// A step of a transaction, or an operation of the first release.
    Transaction(Op),
    Bulk(BulkOp),
    Merge(Step),
    /// Each replica hashes its state.
    Check,
    /// Removes the keys of an interval with their versions, once the history below `floor` is given up.
    Erase {
        span: Span,
        floor: Timestamp,
    },
}

impl RangeCommand {
    /// Returns it with the term in which it was proposed, or says why this version cannot apply it.
    ///
    /// No member writes two operations into one entry. Of several, the earliest variant counts.
    pub(crate) fn decode(payload: &Bytes) -> Result<(u64, Self), String> {
        let fields = pb::Command::decode(payload.clone()).map_err(|error| error.to_string())?;
        let command = match fields {
            pb::Command { op: Some(op), .. } => Self::Transaction(op),
            pb::Command {
                bulk_op: Some(op), ..
            } => Self::Bulk(op),
            pb::Command {
                step: Some(step), ..
            } => Self::Merge(step),
            pb::Command { compare: true, .. } => Self::Check,
            pb::Command {
                erased: Some(pb::Span { start, end }),
                ..
            } => Self::Erase {
                span: Span { start, end },
                floor: Timestamp(fields.floor),
            },
            _ => return Err("it has no operation".to_owned()),
        };
        Ok((fields.term, command))
    }

    /// Whether it frees disk space, or reads wait for it.
    pub(crate) fn gives_space(&self) -> bool {
        let op = match self {
            Self::Transaction(op) => op,
            Self::Erase { .. } => return true,
            Self::Bulk(_) | Self::Merge(_) | Self::Check => return false,
        };
        match op {
            Op::Trim(_) | Op::Forget(_) => true,
            // A read needs a timestamp, the bounds of its range, and the decisions of the transactions that it meets.
            Op::Reserve(_) | Op::Begin(_) | Op::Decide(_) | Op::Settle(_) => true,
            // The drop of a keyspace removes its rows from the directory, and counts itself.
            Op::Write(write) => {
                let mut put = write.changes.iter().filter(|change| change.value.is_some());
                let counts = put.next().is_some_and(|change| change.key == DROPS);
                counts && put.next().is_none() && write.changes.len() > 1
            }
            Op::Stage(_) | Op::Fail(_) | Op::Split(_) | Op::EndSplit(_) => false,
        }
    }

    /// Whether the host accepts it on a full disk.
    pub(crate) fn passes_full_disk(&self) -> bool {
        match self {
            // The leader has checked these against the free space. Deletes of many keys are pieces too.
            Self::Transaction(Op::Write(_) | Op::Stage(_) | Op::Fail(_)) | Self::Bulk(_) => true,
            // Reads and deletes wait until a cancelled merge has reopened the range.
            Self::Merge(step) => matches!(step, Step::Unseal(1..)),
            Self::Transaction(_) | Self::Check | Self::Erase { .. } => self.gives_space(),
        }
    }

    /// Describes it for people. `shown` formats a key.
    pub(crate) fn describe(self, shown: fn(&[u8]) -> String) -> String {
        let interval = |start: &[u8], end: &[u8]| format!("{} to {}", shown(start), shown(end));
        let keys = |changes: &[pb::Change]| {
            let first = changes.first().map_or(&[][..], |change| &change.key);
            format!("{} keys from {}", changes.len(), shown(first))
        };
        let outcome = |is_committed| if is_committed { "committed" } else { "aborted" };
        let at = |attempt: Option<pb::Attempt>| attempt.unwrap_or_default().timestamp;
        match self {
            Self::Transaction(op) => match op {
                Op::Begin(span) => format!("start the range {}", interval(&span.start, &span.end)),
                Op::Write(op) => format!("write {} at {}", keys(&op.changes), op.timestamp),
                Op::Stage(op) => format!(
                    "write intents for {} at {}",
                    keys(&op.changes),
                    at(op.attempt)
                ),
                Op::Decide(op) => format!(
                    "record transaction {} as {}",
                    at(op.attempt),
                    outcome(op.committed)
                ),
                Op::Settle(op) => format!(
                    "resolve the intents of {} as {}",
                    op.timestamp,
                    outcome(op.committed)
                ),
                Op::Forget(op) => format!("remove the record of transaction {}", op.timestamp),
                Op::Fail(op) => format!("record a failed request at {}", op.timestamp),
                Op::Trim(op) => format!("expire the history below {}", op.floor),
                Op::Split(op) => format!("split off range {} at {}", op.range, shown(&op.key)),
                Op::EndSplit(range) => format!("finish the split of range {range}"),
                Op::Reserve(edge) => format!("reserve timestamps up to {edge}"),
            },
            Self::Bulk(op) => match op {
                BulkOp::Upload(op) => {
                    format!("add {} bytes to upload {}", op.piece.len(), op.number)
                }
                BulkOp::Adopt(op) => format!("commit upload {} of {} keys", op.id, op.keys),
                BulkOp::Fold(id) => format!("turn a piece of upload {id} into versions"),
                BulkOp::Discard(id) => format!("discard pieces of upload {id}"),
                BulkOp::WritePiece(op) => {
                    format!("write {} bytes of keys at {}", op.piece.len(), op.number)
                }
            },
            Self::Merge(step) => match step {
                Step::Seal(into) => format!("seal the range for a merge into range {}", into.range),
                Step::Unseal(range) => format!("cancel the merge into range {range}"),
                Step::Load(page) => format!("load {} rows of a merge", page.rows.len()),
                Step::Loaded(_) => "finish loading a merge".to_owned(),
            },
            Self::Check => "compare the states of the replicas".to_owned(),
            Self::Erase { span, .. } => format!("erase {}", interval(&span.start, &span.end)),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_log::Term;

    use super::*;

    /// Payloads after their term, as `c788dfb1` writes and reads them: their meaning, and whether they give space and pass a full disk.
    #[rustfmt::skip]
    const GOLDEN: [(&[u8], &str, bool, bool); 24] = [
        (b"\x12\x00", "write 0 keys from  at 0", false, true),
        (b"\x1a\x00", "record a failed request at 0", false, true),
        (b"\x22\x02\x08\x05", "expire the history below 5", true, true),
        (b"\x28\x05", "reserve timestamps up to 5", true, true),
        (b"\x32\x06\x0a\x01a\x12\x01b", "start the range a to b", true, true),
        (b"\x3a\x00", "write intents for 0 keys from  at 0", false, true),
        (b"\x42\x00", "record transaction 0 as aborted", true, true),
        (b"\x4a\x00", "resolve the intents of 0 as aborted", true, true),
        (b"\x52\x00", "remove the record of transaction 0", true, true),
        (b"\x5a\x05\x0a\x01k\x10\x05", "split off range 5 at k", false, false),
        (b"\x60\x05", "finish the split of range 5", false, false),
        (b"\xa2\x01\x06\x0a\x01a\x12\x01b\xa8\x01\x05", "erase a to b", true, true),
        (b"\xb0\x01\x01", "compare the states of the replicas", false, false),
        (b"\xf2\x06\x05\x08\x05\x12\x01p", "add 1 bytes to upload 5", false, true),
        (b"\xfa\x06\x04\x08\x05\x10\x02", "commit upload 5 of 2 keys", false, true),
        (b"\x80\x07\x05", "turn a piece of upload 5 into versions", false, true),
        (b"\x88\x07\x05", "discard pieces of upload 5", false, true),
        (b"\x92\x07\x05\x08\x05\x12\x01p", "write 1 bytes of keys at 5", false, true),
        (b"\x92\x08\x02\x08\x05", "seal the range for a merge into range 5", false, false),
        (b"\x98\x08\x05", "cancel the merge into range 5", false, true),
        (b"\xa2\x08\x02\x0a\x00", "load 1 rows of a merge", false, false),
        (b"\xaa\x08\x02\x32\x00", "finish loading a merge", false, false),
        // Two operations.
        (b"\x60\x05\x80\x07\x05", "finish the split of range 5", false, false),
        (b"\xb0\x01\x01\x92\x08\x00", "seal the range for a merge into range 0", false, false),
    ];

    #[test]
    fn released_payloads_keep_their_meaning() {
        for (at, (rest, meaning, gives, passes)) in GOLDEN.into_iter().enumerate() {
            let payload = Bytes::from([b"\x08\x07", rest].concat());
            let text = RangeCommand::decode(&payload).ok().map(|(_, command)| {
                command.describe(|key| String::from_utf8_lossy(key).into_owned())
            });
            assert_eq!(text.as_deref(), Some(meaning));
            let (term, command) = RangeCommand::decode(&payload).unwrap();
            let found = (term, command.gives_space(), command.passes_full_disk());
            assert_eq!(found, (7, gives, passes), "{meaning}");
            let encoded = match command {
                RangeCommand::Bulk(op) => crate::ranged::encode_bulk(Term(7), op),
                RangeCommand::Merge(step) if at < 22 => crate::ranged::merge::encode(Term(7), step),
                _ => continue,
            };
            assert_eq!(encoded, payload, "{meaning}");
        }
    }

    #[test]
    fn payload_without_a_known_operation_is_refused() {
        for payload in [
            &b""[..],
            b"\x08\x07",
            b"\x08\x07\xa0\x06\x01",
            b"\x08\x07\xf2\x06\x01",
        ] {
            assert!(RangeCommand::decode(&Bytes::from_static(payload)).is_err());
        }
    }
}
