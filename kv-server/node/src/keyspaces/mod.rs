//! The etcd and Consul keyspaces of a member: `keyspace` opens one, `reconciler` starts those that the cluster has, and `view` shows them to
//! front ends. `upkeep` runs their background maintenance.

pub(crate) mod checks;
pub(crate) mod datacenter;
pub(crate) mod keeping;
pub(crate) mod keyspace;
#[cfg(test)]
#[cfg(feature = "net")]
mod keyspace_crashes;
pub(crate) mod large;
pub(crate) mod reconciler;
pub(crate) mod replica;
pub(crate) mod requests;
pub(crate) mod rests;
pub(crate) mod uploads;
pub(crate) mod view;
