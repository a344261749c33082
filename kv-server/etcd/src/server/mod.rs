//! etcd's services on RPC threads: one port for gRPC, JSON and plain pages.
//!
//! Started with an [`EtcdApi`](crate::api::EtcdApi) and what else is to be served. It opens no data directory.

mod auth;
mod calls;
mod deadline;
mod dispatch;
mod extension;
mod gateway;
mod grpc;
mod handle;
mod health;
mod items;
mod large;
mod lease;
mod limit;
mod meter;
mod methods;
mod metrics;
mod options;
mod pages;
mod range;
mod recent;
mod recipes;
mod registry;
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

pub use extension::{UnaryMethod, access_of};
pub use flotilla_http::{BrowserRules, ConnectionInfo, ConnectionOptions, Gathered};
pub use gateway::ROUTES as JSON_ROUTES;
pub use grpc::on_behalf_of;
pub use handle::{Doors, ServerHandle, serve};
pub use health::{HealthSource, Lines};
pub use metrics::Metrics;
pub use options::{ServerOptions, ServerParts};
pub use tallies::MethodCounts;
pub use ui::{PageOptions, PageSetting, ShowPage};
pub use watch::{WatchOptions, WatchService};
