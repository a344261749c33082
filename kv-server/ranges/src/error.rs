//! What clients are told when there is no answer: a code, a text, and a reason for programs.

use flotilla_keyspace::ranged::RangedError;
use multiraft::ranged::{Full, Limit, Refusal};
use raft_log::GroupId;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The trailer that has the reason.
pub(crate) const REASON: &str = "flotilla-reason";

pub(crate) fn status(reason: &'static str, code: Code, text: impl std::fmt::Display) -> Status {
    let mut status = Status::new(code, format!("flotilla: {text}"));
    let reason = MetadataValue::from_static(reason);
    status.metadata_mut().insert(REASON, reason);
    status
}

pub(crate) fn invalid(text: impl std::fmt::Display) -> Status {
    status("INVALID", Code::InvalidArgument, text)
}

pub(crate) fn beyond(text: impl std::fmt::Display) -> Status {
    status("LIMIT", Code::InvalidArgument, text)
}

pub(crate) fn busy() -> Status {
    status("BUSY", Code::ResourceExhausted, "too many requests")
}

pub(crate) fn of_error(error: RangedError) -> Status {
    match error {
        RangedError::NoKeyspace(_) => status("NO_KEYSPACE", Code::NotFound, error),
        RangedError::Exists(_) => status("EXISTS", Code::AlreadyExists, error),
        RangedError::Invalid(_) => invalid(error),
        RangedError::OverQuota => status("NO_SPACE", Code::ResourceExhausted, error),
        RangedError::Beyond(_) => beyond(error),
        RangedError::Denied(_) => status("DENIED", Code::PermissionDenied, error),
        // This is the reason for which clients try another member.
        RangedError::Corrupt => status("NO_LEADER", Code::Unavailable, error),
        RangedError::Damaged(_) => status("DAMAGED", Code::DataLoss, error),
        RangedError::NotReady(_) => status("NOT_READY", Code::FailedPrecondition, error),
        RangedError::Refused(range, refusal) => of_refusal(range, refusal),
    }
}

fn of_refusal(range: GroupId, refusal: Refusal) -> Status {
    match refusal {
        Refusal::Conflict(key) => {
            let text = format!(
                "another transaction changed \"{}\" after it was read; retry the transaction",
                key.escape_ascii()
            );
            status("CONFLICT", Code::Aborted, text)
        }
        Refusal::Unknown => status(
            "UNKNOWN",
            Code::Unknown,
            "the outcome is unknown; retry with the same request id",
        ),
        Refusal::Expired => status(
            "EXPIRED",
            Code::FailedPrecondition,
            "the request is too old: its outcome is no longer retained",
        ),
        Refusal::Reused => status(
            "REUSED",
            Code::InvalidArgument,
            "this request id was used for another request",
        ),
        Refusal::History(floor) => status(
            "HISTORY",
            Code::OutOfRange,
            format!("the oldest readable timestamp is {floor}"),
        ),
        Refusal::Future => invalid("`at` is in the future"),
        Refusal::Beyond(Limit::Answer) => {
            beyond("the response is larger than 1 MiB; read fewer keys at a time")
        }
        Refusal::Beyond(Limit::Deleted) => beyond(
            "the intervals contain more than 10,000 keys or more than 1 MiB of keys; delete them in smaller parts",
        ),
        Refusal::Full(Full::Queue) => busy(),
        Refusal::Full(Full::Disk) => status(
            "NO_SPACE",
            Code::ResourceExhausted,
            "there is no space left; nothing was done. Free disk space, drop a keyspace, or delete in smaller parts",
        ),
        Refusal::NoLeader => status(
            "NO_LEADER",
            Code::Unavailable,
            format!(
                "range {range} is unavailable: no leader accepted the request in time; nothing was done"
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use multiraft::ranged::Timestamp;

    use super::*;

    /// Clients decide by both whether to send a request again.
    #[test]
    fn each_refusal_has_its_reason_and_code() {
        for (refusal, reason, code) in [
            (Refusal::Conflict("a".into()), "CONFLICT", Code::Aborted),
            (Refusal::Unknown, "UNKNOWN", Code::Unknown),
            (Refusal::Expired, "EXPIRED", Code::FailedPrecondition),
            (Refusal::Reused, "REUSED", Code::InvalidArgument),
            (Refusal::History(Timestamp(7)), "HISTORY", Code::OutOfRange),
            (Refusal::Future, "INVALID", Code::InvalidArgument),
            (
                Refusal::Beyond(Limit::Answer),
                "LIMIT",
                Code::InvalidArgument,
            ),
            (Refusal::Full(Full::Queue), "BUSY", Code::ResourceExhausted),
            (
                Refusal::Full(Full::Disk),
                "NO_SPACE",
                Code::ResourceExhausted,
            ),
            (Refusal::NoLeader, "NO_LEADER", Code::Unavailable),
        ] {
            let status = of_error(RangedError::Refused(GroupId(1), refusal));
            let told = status.metadata().get(REASON).unwrap().to_str().unwrap();
            assert_eq!((told, status.code()), (reason, code));
        }
    }
}
