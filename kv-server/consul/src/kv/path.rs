//! Reads of key paths with empty, `.` or `..` segments, such as `/v1/kv//a`.
//!
//! Consul redirects them to the cleaned path. Flotilla stores such names as they are, and stored keys must stay reachable. So it
//! redirects a read only if the name matches nothing and the cleaned name does. It never redirects a write: most clients would follow
//! the redirect without the body, and lose the write.

use bytes::Bytes;
use flotilla_keyspace::consul::KeyQuery;
use http::header::LOCATION;
use http::{HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::name;
use crate::answer::{Answer, Failure};
use crate::permission::{Access, Resource};
use crate::request::Call;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');

/// The redirect for a read of one key or of a prefix, if it gets one.
///
/// # Errors
/// Those of a read.
pub(super) async fn redirect(call: &Call, query: &KeyQuery) -> Result<Option<Answer>, Failure> {
    let Some(clean) = cleaned(&call.name) else {
        return Ok(None);
    };
    call.datacenter.settle(call.consistency()?).await?;
    if is_readable(call, &call.name, query).await? || !is_readable(call, &clean, query).await? {
        return Ok(None);
    }
    let query = call.parameters.0.query();
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let location = format!("/v1/kv/{}{query}", percent_encode(&clean, ESCAPED));
    let location = HeaderValue::try_from(location)
        .map_err(|_| Failure::bad("the query has an invalid character"))?;
    // Consul sends 301, but this redirect ends when somebody writes the name itself.
    let answer = Answer::nothing().with_status(StatusCode::TEMPORARY_REDIRECT);
    Ok(Some(answer.with(LOCATION, location)))
}

/// Whether a read like `asked`, but of `key`, would return a key to this caller.
async fn is_readable(call: &Call, key: &Bytes, asked: &KeyQuery) -> Result<bool, Failure> {
    let caller = &call.caller;
    let query = match asked {
        KeyQuery::One(_) => KeyQuery::One(key.clone()),
        _ if !caller.may(Resource::KeyPrefix, &name(key), Access::List) => return Ok(false),
        KeyQuery::Tree(_) => KeyQuery::Names {
            prefix: key.clone(),
            separator: Bytes::new(),
        },
        KeyQuery::Names { separator, .. } => KeyQuery::Names {
            prefix: key.clone(),
            separator: separator.clone(),
        },
    };
    let found = call.datacenter.keyspace.keys(query).await?;
    let may = |key: &[u8]| call.caller.may(Resource::Key, &name(key), Access::Read);
    Ok(found.entries.iter().any(|(key, _)| may(key)))
}

/// A name as Go's router cleans it; none if it is clean already. A final slash stays.
#[inline]
fn cleaned(key: &[u8]) -> Option<Bytes> {
    let path = key.strip_suffix(b"/").unwrap_or(key);
    let segments = || path.split(|byte| *byte == b'/');
    if key.is_empty() || !segments().any(|segment| matches!(segment, b"" | b"." | b"..")) {
        return None;
    }
    let mut kept = Vec::new();
    for segment in segments() {
        match segment {
            b"" | b"." => {}
            b".." => kept.truncate(kept.len().saturating_sub(1)),
            other => kept.push(other),
        }
    }
    let mut clean = kept.join(&b'/');
    if path.len() < key.len() && !clean.is_empty() {
        clean.push(b'/');
    }
    Some(clean.into())
}
