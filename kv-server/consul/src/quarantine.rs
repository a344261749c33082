//! What a member serves under the CORRUPT alarm.
//!
//! The keyspace itself refuses keys and writes. The catalog is read from memory without a call that can fail, so the front end checks the
//! alarm before it dispatches a request, and again before it responds to a blocking query.

use http::Method;

use crate::answer::Failure;
use crate::parameters::Parameters;
use crate::server::{Consul, Datacenter};

/// Prefixes of the routes that an operator needs in order to inspect or replace the member. All other routes are refused.
const EXEMPT: [&str; 9] = [
    "/v1/status/",
    "/v1/operator/raft/",
    "/v1/agent/host",
    "/v1/agent/leave",
    "/v1/agent/members",
    "/v1/agent/metrics",
    "/v1/agent/monitor",
    "/v1/agent/self",
    "/v1/agent/version",
];

/// Whether a route is served despite the alarm. A stale snapshot is the only way to get the data out if no majority agrees on it.
pub(crate) fn is_exempt(method: &Method, pattern: &str, parameters: &Parameters) -> bool {
    EXEMPT.iter().any(|prefix| pattern.starts_with(prefix))
        || (pattern == "/v1/snapshot" && *method == Method::GET && parameters.has("stale"))
}

/// Fails if the alarm applies to a datacenter on this member, or to the one that holds the ACL tokens.
pub(crate) fn check(server: &Consul, datacenter: &Datacenter) -> Result<(), Failure> {
    if server.authority.is_some() {
        server.home().keyspace.check_sound()?;
    }
    Ok(datacenter.keyspace.check_sound()?)
}
