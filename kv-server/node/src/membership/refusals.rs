//! How a member that asked for a change of the members is told that it was refused.
//!
//! Members of every version pass the code and the text on to their clients as they are, so both are etcd's.

use flotilla_keyspace::Error;
use flotilla_proto::peer::MemberError;

const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
const INTERNAL: u32 = 13;
const UNAVAILABLE: u32 = 14;

/// What such a member is told.
#[must_use]
pub fn refusal(error: &Error) -> MemberError {
    let (code, text) = match error {
        Error::MemberExists => (FAILED_PRECONDITION, "member ID already exist"),
        Error::MemberNotFound => (NOT_FOUND, "member not found"),
        Error::PeerUrlExists => (FAILED_PRECONDITION, "Peer URLs already exists"),
        Error::NotEnoughStarted => (
            FAILED_PRECONDITION,
            "re-configuration failed due to not enough started members",
        ),
        Error::NotLearner => (FAILED_PRECONDITION, "can only promote a learner member"),
        Error::LearnerNotReady => (
            FAILED_PRECONDITION,
            "can only promote a learner member which is in sync with leader",
        ),
        Error::TooManyLearners => (FAILED_PRECONDITION, "too many learner members in cluster"),
        Error::Unhealthy => (UNAVAILABLE, "unhealthy cluster"),
        Error::NoSpace => (RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
        other => {
            let code = match other {
                Error::Invalid(_) => INVALID_ARGUMENT,
                Error::Full(_) => RESOURCE_EXHAUSTED,
                Error::Internal(_) | Error::Damaged(_) => INTERNAL,
                _ => FAILED_PRECONDITION,
            };
            let text = format!("flotilla: {other}");
            return MemberError { code, text };
        }
    };
    let text = format!("etcdserver: {text}");
    MemberError { code, text }
}
