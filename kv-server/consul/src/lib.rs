//! Consul's clients in front of a keyspace: its HTTP API, its agent with health checks, and its DNS.
//!
//! It stands on [`LocalKeyspace`](flotilla_keyspace::LocalKeyspace) alone, and knows neither the node nor other front ends.
//!
//! A request comes to [`Front`], which finds its handler in a table. Reads go through `ask`, which also waits for changes; writes
//! are lists of operations that one log entry holds.
//!
//! `client` is the client agent: a process without a keyspace, which forwards requests to members.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod acl;
mod acl_options;
mod agent;
mod agent_state;
mod answer;
mod archive;
mod ask;
mod assembly;
mod catalog;
mod catalog_log;
mod catalogs;
pub mod client;
pub mod configuration;
mod coordinate;
pub mod dns;
mod duration;
mod event;
pub mod filter;
mod gossip_key;
pub mod hcl;
mod health;
mod json;
mod kv;
mod live;
mod metrics;
mod network;
mod object;
mod operator;
mod owners;
mod parameters;
mod pattern;
mod permission;
mod probe;
mod protocol;
mod quarantine;
mod query;
mod query_routes;
mod quoted;
mod refusal;
mod refused;
mod relay;
mod request;
mod route;
pub mod rules;
mod selection;
mod server;
mod service;
mod session;
mod shape;
mod snapshot;
mod spelling;
mod status;
mod tags;
mod tap;
#[cfg(test)]
mod tests;
mod txn;
mod uuid;

pub use assembly::serve_unformed;
pub use live::{Process, Warnings};
pub use permission::IsRoot;
pub use probe::Scripts;
pub use server::{Agent, Consul, Limits, Ports};
pub use service::Front;
pub use tap::layer as log_layer;
