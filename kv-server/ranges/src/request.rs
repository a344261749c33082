//! Requests as clients send them: what is wrong with one, and what its caller may do.

use bytes::Bytes;
use flotilla_keyspace::Error;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::range::wire;
use flotilla_keyspace::ranged::{RangedKeyspaces, Transaction};
use multiraft::ranged::{Keys, Operation, RequestId, Span, Timestamp};
use prost::Message;
use tonic::Status;

use crate::error::{beyond, invalid};
use crate::pb::ExecuteRequest;

/// Bytes of the operations of a request. Its name and id do not count, so a stored value fits into any request.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;
const KEY_BYTES_MAX: usize = 4 << 10;
const OPERATIONS_MAX: usize = 10_000;

/// The transaction that a client asks for.
pub(crate) fn transaction(request: ExecuteRequest) -> Result<Transaction, Status> {
    transaction_within(request, REQUEST_BYTES_MAX)
}

/// The same with another limit of its bytes.
pub(crate) fn transaction_within(
    request: ExecuteRequest,
    bytes_max: usize,
) -> Result<Transaction, Status> {
    let bytes: usize = request.operations.iter().map(Message::encoded_len).sum();
    if bytes > bytes_max {
        return Err(beyond(format!(
            "the request has more than {bytes_max} bytes"
        )));
    }
    if request.operations.len() > OPERATIONS_MAX {
        return Err(beyond(format!(
            "the request has more than {OPERATIONS_MAX} operations"
        )));
    }
    let hash = (!request.request_id.is_empty()).then(|| wire::hash(&request.operations));
    let operations = request.operations.into_iter().map(wire::operation);
    let operations = operations.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
    let is_long = |operation: &Operation| longest_key(operation) > KEY_BYTES_MAX;
    if operations.iter().any(is_long) {
        return Err(beyond(format!("a key has more than {KEY_BYTES_MAX} bytes")));
    }
    check_writes(&operations)?;
    let writes = operations.iter().any(|one| one.writes_from().is_some());
    if writes && request.at != 0 {
        return Err(invalid("`at` is allowed only in read-only requests"));
    }
    let id = match request.request_id[..].try_into() {
        Ok(id) => Some(id),
        Err(_) if request.request_id.is_empty() => None,
        Err(_) => return Err(invalid("a request id must have 16 bytes")),
    };
    if id.is_some() && request.since == 0 {
        return Err(invalid(
            "a request id requires `since`: a timestamp from an earlier response",
        ));
    }
    let since = Timestamp(request.since);
    Ok(Transaction {
        keyspace: request.keyspace,
        operations: operations.into(),
        // What only reads is as good done twice.
        id: (id.zip(hash).filter(|_| writes)).map(|(id, hash)| RequestId { id, hash, since }),
        at: Timestamp(request.at),
        may_use_all: false,
    })
}

fn longest_key(operation: &Operation) -> usize {
    let read = match operation.reads() {
        Some(Keys::One(key)) => key.len(),
        // The `next` of a hashed keyspace has two bytes before the key.
        Some(Keys::Span(Span { start, end })) => start.len().max(end.len()).saturating_sub(2),
        None => 0,
    };
    operation.writes_from().map_or(0, Bytes::len).max(read)
}

/// Each key is written once, or the order of operations would count.
fn check_writes(operations: &[Operation]) -> Result<(), Status> {
    let mut written: Vec<Span> = (operations.iter())
        .filter_map(|operation| match operation {
            Operation::Put(key, _) | Operation::Delete(key) => Some(Span {
                start: key.clone(),
                end: [&key[..], &[0]].concat().into(),
            }),
            Operation::DeleteSpan(span) => Some(span.clone()),
            _ => None,
        })
        .collect();
    if written.iter().any(Span::is_empty) {
        return Err(invalid("an interval to delete ends before it begins"));
    }
    written.sort_unstable();
    let meets = |pair: &&[Span]| pair[0].end.is_empty() || pair[1].start < pair[0].end;
    match written.windows(2).find(meets) {
        Some(pair) => Err(invalid(format!(
            "the key \"{}\" is written twice",
            pair[1].start.escape_ascii()
        ))),
        None => Ok(()),
    }
}

/// The start of the permission name of a database.
const DATABASE: &str = "sql:";

/// The name under which roles grant the keys of a keyspace: its own, or `sql:` and the name of its database.
pub(crate) fn permission_name(keyspaces: &impl RangedKeyspaces, keyspace: &str) -> String {
    let database = keyspaces.database_of(keyspace);
    database.map_or_else(|| keyspace.to_owned(), |name| format!("{DATABASE}{name}"))
}

/// Refuses a caller who may not read all keys of a keyspace. Only root reads those of a database, because raw keys bypass SQL's
/// privileges and row security.
pub(crate) fn check_whole(access: &Access, name: &str) -> Result<(), Error> {
    if name.starts_with(DATABASE) {
        return access.databases();
    }
    // `0` is the byte after the slash.
    let (start, end) = (format!("@{name}/"), format!("@{name}0"));
    access.check(|users, who| users.check_ranged_read(who, start.as_bytes(), end.as_bytes()))
}

/// Refuses a caller who may not do all of it: the keys of a ranged keyspace are those of `@NAME/` in the roles of the default one. Notes
/// whether the caller may do to all keys what it asks for intervals.
pub(crate) fn check_access(
    access: &Access,
    name: &str,
    transaction: &mut Transaction,
) -> Result<(), Error> {
    access.known()?;
    if name.starts_with(DATABASE) {
        check_whole(access, name)?;
    }
    let prefix = format!("@{name}/");
    let of = |key: &[u8]| [prefix.as_bytes(), key].concat();
    // The byte behind the slash.
    let behind = format!("@{name}0").into_bytes();
    if transaction.operations.iter().any(Operation::is_about_many) {
        let all = access.check(|users, who| {
            users.check_ranged_read(who, prefix.as_bytes(), &behind)?;
            let deletes = |one: &Operation| matches!(one, Operation::DeleteSpan(_));
            match transaction.operations.iter().any(deletes) {
                true => users.check_ranged_write(who, prefix.as_bytes(), &behind),
                false => Ok(()),
            }
        });
        transaction.may_use_all = all.is_ok();
    }
    let end_of = |span: &Span| match span.end.is_empty() {
        true => behind.clone(),
        false => of(&span.end),
    };
    for operation in &*transaction.operations {
        access.check(|users, who| {
            match operation.reads() {
                Some(Keys::One(key)) => users.check_ranged_read(who, &of(&key), &[])?,
                Some(Keys::Span(span)) => {
                    users.check_ranged_read(who, &of(&span.start), &end_of(&span))?;
                }
                None => {}
            }
            match operation {
                Operation::Put(key, _) | Operation::Delete(key) => {
                    users.check_ranged_write(who, &of(key), &[])
                }
                Operation::DeleteSpan(span) => {
                    users.check_ranged_write(who, &of(&span.start), &end_of(span))
                }
                _ => Ok(()),
            }
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use flotilla_proto::v1::{Delete, DeleteSpan, Operation, Put, operation::Op};

    use super::*;

    fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
        let (key, value) = (key.into(), value.into());
        let op = Some(Op::Put(Put { key, value }));
        Operation { op }
    }

    fn delete_span(start: &'static str, end: &'static str) -> Operation {
        let (start, end) = (start.into(), end.into());
        let op = Some(Op::DeleteSpan(DeleteSpan { start, end }));
        Operation { op }
    }

    fn asked(operations: Vec<Operation>) -> ExecuteRequest {
        ExecuteRequest {
            keyspace: "bank".to_owned(),
            operations,
            ..ExecuteRequest::default()
        }
    }

    fn refused(request: ExecuteRequest) -> String {
        let status = transaction(request).expect_err("it is refused");
        let reason = status.metadata().get(crate::error::REASON).unwrap();
        format!("{} {}", reason.to_str().unwrap(), status.message())
    }

    #[test]
    fn limits_hold_at_their_edges() {
        let key = |bytes| Bytes::from(vec![b'k'; bytes]);
        assert!(transaction(asked(vec![put(key(KEY_BYTES_MAX), "")])).is_ok());
        let long = refused(asked(vec![put(key(KEY_BYTES_MAX + 1), "")]));
        assert_eq!(long, "LIMIT flotilla: a key has more than 4096 bytes");
        let many = |count: usize| (0..count).map(|n| put(n.to_string(), "")).collect();
        assert!(transaction(asked(many(OPERATIONS_MAX))).is_ok());
        let text = "LIMIT flotilla: the request has more than 10000 operations";
        assert_eq!(refused(asked(many(OPERATIONS_MAX + 1))), text);
        let empty = put("k", vec![0; REQUEST_BYTES_MAX / 2]).encoded_len();
        let room = REQUEST_BYTES_MAX - (empty - REQUEST_BYTES_MAX / 2);
        let largest = ExecuteRequest {
            keyspace: "k".repeat(63),
            request_id: vec![1; 16].into(),
            since: u64::MAX,
            ..asked(vec![put("k", vec![0; room])])
        };
        assert!(transaction(largest).is_ok());
        let text = "LIMIT flotilla: the request has more than 1572864 bytes";
        assert_eq!(refused(asked(vec![put("k", vec![0; room + 1])])), text);
    }

    #[test]
    fn requests_that_say_nothing_clear_are_refused_with_what_to_change() {
        let twice = vec![put("a", "1"), delete_span("a", "b")];
        let delete = Op::Delete(Delete { key: "b".into() });
        let apart = vec![delete_span("a", "b"), Operation { op: Some(delete) }];
        assert!(transaction(asked(apart)).is_ok());
        let with = |change: fn(&mut ExecuteRequest)| {
            let mut request = asked(vec![put("a", "1")]);
            change(&mut request);
            refused(request)
        };
        for (refusal, text) in [
            (refused(asked(twice)), "the key \"a\" is written twice"),
            (
                refused(asked(vec![delete_span("a", "")])),
                "an interval to delete has an empty end; use a zero byte for an unbounded interval",
            ),
            (
                refused(asked(vec![delete_span("b", "a")])),
                "an interval to delete ends before it begins",
            ),
            (
                refused(asked(vec![Operation::default()])),
                "an operation is empty",
            ),
            (refused(asked(vec![put("", "1")])), "a key is empty"),
            (
                with(|request| request.at = 7),
                "`at` is allowed only in read-only requests",
            ),
            (
                with(|request| request.request_id = "id".into()),
                "a request id must have 16 bytes",
            ),
            (
                with(|request| request.request_id = vec![1; 16].into()),
                "a request id requires `since`: a timestamp from an earlier response",
            ),
        ] {
            assert_eq!(refusal, format!("INVALID flotilla: {text}"));
        }
    }
}
