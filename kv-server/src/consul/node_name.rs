//! The claim of this member's node name in each datacenter.

use std::collections::BTreeMap;

use flotilla_keyspace::LocalKeyspace;
use flotilla_keyspace::consul::liveness::{agent_id, is_alive, release};
use flotilla_keyspace::consul::{Kind, Operation, Operations};
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_proto::command::command::Op;
use raft_log::{GroupId, NodeId};
use tracing::warn;

use flotilla_node::{NameTaken, claim};

/// Datacenters by name, each with its group.
pub(super) type Fronts = BTreeMap<String, (GroupId, LocalKeyspace)>;

/// Makes the node's name this member's in all datacenters.
pub(super) async fn claim_name(
    fronts: &Fronts,
    node: &str,
    member: NodeId,
) -> Result<(), Unclaimed> {
    for (datacenter, (_, keyspace)) in fronts {
        let taken = |NameTaken(other)| {
            Unclaimed::Taken(format!(
                "member {other} already uses the node name {node:?} in the datacenter {datacenter:?}, so this member does not \
                 serve Consul's clients: set a different node_name in a --consul-config file"
            ))
        };
        let catalog = keyspace.catalog();
        let held = catalog.document(Kind::Member, node.as_bytes());
        if let Some(held) = held.filter(|held| agent_id(held).is_some()) {
            if is_alive(&catalog, node) {
                return Err(Unclaimed::Taken(format!(
                    "a client agent uses the node name {node:?} in the datacenter {datacenter:?}, so this member does not serve \
                     Consul's clients: stop that agent, or set a different node_name"
                )));
            }
            commit(keyspace, release(node, held).into()).await?;
            return Err(Unclaimed::Failed(
                "removed a failed client agent of the same name".to_owned(),
            ));
        }
        let next = || claim(&keyspace.catalog(), node, member).map_err(taken);
        // Each command moves some services from a former node name, so the loop ends.
        while !next()?.is_empty() {
            // The log may not be replayed yet, and a service that the catalog lacks would be deleted with the former node.
            let fresh = keyspace.fresh().await;
            fresh.map_err(|error| Unclaimed::Failed(error.to_string()))?;
            let ops = next()?;
            if ops.is_empty() {
                break;
            }
            let former = removed_node(&ops);
            commit(keyspace, ops).await?;
            if let Some(former) = former {
                warn!(
                    datacenter,
                    former,
                    node,
                    "the node name has changed: its services and checks were moved, and its sessions were invalidated"
                );
            }
        }
    }
    Ok(())
}

async fn commit(
    keyspace: &LocalKeyspace,
    ops: Vec<flotilla_keyspace::consul::Op>,
) -> Result<(), Unclaimed> {
    let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
    let operations = operations.collect();
    match keyspace.commit(Op::Consul(Operations { operations })).await {
        Ok(CommandResult::Consul(Ok(_))) => Ok(()),
        // Another member may have taken the name: the next attempt reports that.
        Ok(refused) => Err(Unclaimed::Failed(format!("{refused:?}"))),
        Err(error) => Err(Unclaimed::Failed(error.to_string())),
    }
}

/// The name of the node that these operations remove.
fn removed_node(ops: &[flotilla_keyspace::consul::Op]) -> Option<String> {
    use flotilla_keyspace::consul::{Op, Verb};
    ops.iter().find_map(|op| match op {
        Op::Node(op) if op.verb() == Verb::Delete => Some(op.node.as_ref()?.name.clone()),
        _ => None,
    })
}

/// Why this member does not have the name of its node.
pub(super) enum Unclaimed {
    /// Another one has it; the text says what to do.
    Taken(String),
    /// It can be tried again.
    Failed(String),
}
