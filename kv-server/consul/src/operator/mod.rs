//! `/v1/operator`: the members behind a datacenter, its settings, and how much there is in it.
//!
//! | module | its part |
//! |---|---|
//! | `servers` | the members of a datacenter's group, by the names that clients know |
//! | `raft` | who leads, who votes, and changes of both |
//! | `join` | adds the servers that ask for it at the peer port |
//! | `autopilot` | settings that are kept, and the health of members |
//! | `usage` | counts |

mod autopilot;
mod join;
mod raft;
pub(crate) mod servers;
#[cfg(test)]
mod tests;
mod usage;

use http::Method;

pub(crate) use raft::{change_members, permit, remove_member};

use crate::answer::{Failure, Outcome};
use crate::request::Call;
use crate::route::{Route, route};

pub(crate) fn routes() -> Vec<Route> {
    let methods = [Method::GET, Method::POST, Method::PUT, Method::DELETE];
    let keyring = methods.map(|method| route(method, "/v1/operator/keyring", keyring));
    let routes = [raft::routes(), autopilot::routes(), usage::routes()];
    routes.into_iter().flatten().chain(keyring).collect()
}

/// Consul has keys for the gossip between its members.
async fn keyring(_: Call) -> Outcome {
    Err(Failure::internal(
        "flotilla: members do not gossip, so there is no gossip keyring; TLS protects their connections",
    ))
}
