//! `/v1/agent`: this member as an agent, which registers services and runs their checks.
//!
//! - [`register`] writes an agent's registrations.
//! - [`keeper`] writes the results of this member's checks.
//! - [`clients`] serves client agents, by the messages in [`protocol`](crate::protocol).
//! - `service.rs`, `check.rs`, `maintenance.rs`, `member.rs` and `leave.rs` have the routes.
//!
//! The routes list only the registrations of this member, or of the client agent that forwarded the request.

pub(crate) mod check;
pub(crate) mod clients;
pub(crate) mod files;
mod hash;
mod keeper;
mod leave;
pub(crate) mod maintenance;
pub(crate) mod member;
pub(crate) mod register;
pub(crate) mod service;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

pub(crate) use files::load;

use crate::route::{Route, put};
use crate::server::Consul;

pub(crate) fn routes() -> Vec<Route> {
    let own = vec![
        put("/v1/agent/maintenance", maintenance::node),
        put("/v1/agent/reload", files::reload),
        put("/v1/agent/leave", leave::leave),
        put("/v1/agent/force-leave/NODE", leave::force_leave),
    ];
    let all = [
        own,
        check::routes(),
        clients::routes(),
        member::routes(),
        service::routes(),
    ];
    all.into_iter().flatten().collect()
}

/// Registers this member as a node of each datacenter, and runs its checks from now on.
///
/// # Errors
/// The thread for it cannot be started.
pub(crate) fn start(server: &Consul) -> io::Result<()> {
    let work = server.datacenters.iter().map(|datacenter| {
        let kept = keeper::keep(Arc::clone(datacenter), server.agent.clone());
        Box::pin(kept) as Pin<Box<dyn Future<Output = ()> + Send>>
    });
    server.runner.start(work.collect())
}
