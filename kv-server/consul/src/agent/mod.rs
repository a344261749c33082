//! `/v1/agent`: this member as an agent, which registers services and runs their checks.
//!
//! - [`Local`] is what it has registered in one datacenter, as applied state has it: [`register`] writes it, and everybody sees it.
//! - [`keeper`] has the checks run by it, and brings their results back.
//! - `service.rs`, `check.rs`, `maintenance.rs`, `member.rs` and `leave.rs` have the routes.
//!
//! What is listed here is this member's own. Others have theirs, and see all of it in the catalog.

mod check;
pub(crate) mod definition;
mod files;
mod hash;
mod keeper;
mod leave;
mod local;
mod maintenance;
mod member;
pub(crate) mod register;
mod service;
mod told;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use flotilla_keyspace::consul::ConsulKeyspace;

pub(crate) use files::{load, load_all};
pub(crate) use local::Local;

use crate::route::{Route, put};
use crate::server::Consul;

pub(crate) fn routes<K: ConsulKeyspace>() -> Vec<Route<K>> {
    let own = vec![
        put("/v1/agent/maintenance", maintenance::node),
        put("/v1/agent/reload", files::reload),
        put("/v1/agent/leave", leave::leave),
        put("/v1/agent/force-leave/NODE", leave::force_leave),
    ];
    let all = [own, check::routes(), member::routes(), service::routes()];
    all.into_iter().flatten().collect()
}

/// Registers this member as a node of each datacenter, and runs its checks from now on.
///
/// # Errors
/// The thread for it cannot be started.
pub(crate) fn start<K: ConsulKeyspace>(server: &Consul<K>) -> io::Result<()> {
    let work = server.datacenters.iter().map(|datacenter| {
        let kept = keeper::keep(Arc::clone(datacenter), server.agent.clone());
        Box::pin(kept) as Pin<Box<dyn Future<Output = ()> + Send>>
    });
    server.runner.start(work.collect())
}
