//! etcd's services on RPC threads: one port for gRPC, JSON and plain pages.
//!
//! Started with an [`Api`](crate::api::Api) and what else is to be served. It opens no data directory.

mod auth;
mod beside;
mod calls;
mod deadline;
mod dispatch;
mod gateway;
mod grpc;
mod handle;
mod health;
mod large;
mod lease;
mod limit;
mod meter;
mod methods;
mod metrics;
mod options;
mod pages;
mod range;
mod ranged_series;
mod recent;
mod recipes;
mod series;
mod snapshot;
mod streams;
mod tallies;
#[cfg(test)]
mod tests;
mod ui;
mod unary;
mod watch;
#[cfg(test)]
mod watch_tests;

pub use beside::{Execute, Executed, access_of};
pub use flotilla_http::{BrowserRules, ConnectionInfo, ConnectionOptions, Gathered};
pub use gateway::ROUTES as JSON_ROUTES;
pub use handle::{Doors, ServerHandle, serve, serve_to, serve_with, service};
pub use health::{HealthSource, Lines};
pub use metrics::Metrics;
pub use options::{ServerOptions, ServerParts};
pub use tallies::MethodCounts;
pub use ui::{PageOptions, PageSetting, ShowPage};
pub use watch::{WatchOptions, WatchService};
