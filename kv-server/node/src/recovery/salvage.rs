//! Verifies a salvaged copy that may have ranges or Consul datacenters.

use std::sync::Arc;

use flotilla_keyspace::FIRST_RANGE;
use flotilla_local::config::{Config, DATA_GROUP, Observers};
use flotilla_local::error::NodeError;
pub use flotilla_local::recovery::salvage::{Loss, Salvage, Salvaged};
use flotilla_local::recovery::salvage::{Verified, verify_keyspace};
use multiraft::HostError;
use raft_log::GroupId;

use crate::Node;

/// Starts a read-only node on the copy, for [`Salvage::run`].
pub fn replay(config: Config, groups: &[GroupId]) -> Result<Vec<Verified>, NodeError> {
    let node = Node::start(&config.into(), Box::new(|_| ()), Observers::default())?;
    let verified = groups.iter().map(|group| verify(&node, *group));
    let verified = verified.collect::<Result<_, _>>()?;
    node.stop().map(|()| verified)
}

fn verify(node: &Node, group: GroupId) -> Result<Verified, NodeError> {
    if !node.handle.has(group) {
        return Ok(None);
    }
    let replayed = (node.wait_for_group(group, &mut || false)?).unwrap_or(Err(HostError::Stopped));
    let default = &node.keyspace.store;
    let store = (group == DATA_GROUP)
        .then(|| Arc::clone(default))
        .or_else(|| node.store_of(group));
    let verified = verify_keyspace(replayed, group, store.as_deref(), default)?;
    match group >= FIRST_RANGE {
        true => node.running.sharding.verify(group),
        false => Ok(verified),
    }
}
