//! Keeps the catalog and the runner of checks in step, on the runner's thread: the definitions of this member's node become its checks,
//! and their results become applied state.
//!
//! Without a leader checks go on, and the newest result of each follows later.

use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::consul::{
    Catalog, Check, CheckOperation, News, Node, Op, PASSING, SERF_HEALTH, Service, Verb, Why,
};
use tokio::select;
use tokio::time::{Instant, sleep, sleep_until};

use crate::agent_state::told::{BATCH_MAX, Batch};
use crate::catalog::{remove_service, set_check, set_node, set_service};
use crate::probe::Status;
use crate::server::{Agent, Datacenter};

/// The pause after results could not be brought to the catalog.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The catalog is looked at so often at most: also keys change it, thousands of times in a second. A registration here does not wait for
/// it.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// A look visits all checks of this member. The pause after it is at least this many times as long as the look took, so that looks take
/// the same small share of a core however many checks there are.
const LOOK_PAUSE_FACTOR: u32 = 50;
/// The longest pause. Aliases of other checks lag by as much.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The id and the name of the service that each member has.
pub(super) const CONSUL: &str = "consul";

/// What each member has in the catalog, as long as it serves Consul: its node, the check of it that the leader decides on, and a service.
pub(super) fn own_rows(agent: &Agent) -> (Node, Check, Service) {
    let node = Node {
        name: agent.node.clone(),
        id: agent.id.clone(),
        address: agent.address.clone(),
        tagged_addresses: agent.tagged_addresses.clone(),
        meta: agent.meta.clone(),
        ..Node::default()
    };
    let check = Check {
        node: agent.node.clone(),
        id: SERF_HEALTH.to_owned(),
        name: "Serf Health Status".to_owned(),
        status: PASSING.to_owned(),
        output: "Agent alive and reachable".to_owned(),
        ..Check::default()
    };
    let service = Service {
        node: agent.node.clone(),
        id: CONSUL.to_owned(),
        name: CONSUL.to_owned(),
        port: agent.ports.server.into(),
        weight_passing: 1,
        weight_warning: 1,
        ..Service::default()
    };
    (node, check, service)
}

/// What the catalog lacks of that.
pub(super) fn missing(agent: &Agent, catalog: &Catalog) -> Vec<Op> {
    let (node, check, service) = own_rows(agent);
    let name = &agent.node;
    let mut operations = Vec::new();
    if catalog.node(name).is_none() {
        operations.push(set_node(node));
    }
    if catalog.check(name, SERF_HEALTH).is_none() {
        operations.push(set_check(check));
    }
    if catalog.service(name, CONSUL).is_none() {
        operations.push(set_service(service));
    }
    operations
}

/// What is another one than the last time that this member ran, or missing.
pub(super) fn outdated(agent: &Agent, catalog: &Catalog) -> Vec<Op> {
    let (node, _, service) = own_rows(agent);
    let mut operations = missing(agent, catalog);
    let name = &agent.node;
    let indexes = |row: &Node| (row.create_index, row.modify_index);
    if let Some(row) = catalog.node(name) {
        let (create_index, modify_index) = indexes(row);
        let node = Node {
            create_index,
            modify_index,
            ..node
        };
        if node != **row {
            operations.push(set_node(node));
        }
    }
    if catalog
        .service(name, CONSUL)
        .is_some_and(|row| row.port != service.port)
    {
        operations.push(set_service(service));
    }
    operations
}

/// Works until the keyspace closes.
pub(super) async fn keep(datacenter: Arc<Datacenter>, agent: Agent) {
    let (keyspace, local) = (&datacenter.keyspace, &datacenter.local);
    let mut changes = keyspace.changes().follow();
    let mut is_registered = false;
    let mut next_look = Instant::now();
    loop {
        let now = Instant::now();
        let is_due = now >= next_look;
        if is_due {
            local.look(&keyspace.catalog());
            next_look = now + (now.elapsed() * LOOK_PAUSE_FACTOR).clamp(LOOK_PAUSE, LOOK_PAUSE_MAX);
        }
        is_registered = stay(&datacenter, &agent, is_registered).await;
        let is_done = tell(&datacenter).await && is_registered;
        let news = async {
            sleep_until(next_look).await;
            // A look that was skipped is made up for, also if nothing else changes.
            match is_due {
                true => Some(changes.next().await),
                false => None,
            }
        };
        select! {
            news = news => {
                if news == Some(News::Closed) {
                    return;
                }
            }
            () = local.told.more.notified() => {}
            () = sleep(RETRY_PAUSE), if !is_done => {}
        }
    }
}

/// Has this member in the catalog, also after somebody has removed it. True once it has been there as it is now.
async fn stay(datacenter: &Datacenter, agent: &Agent, is_registered: bool) -> bool {
    // Rows of an earlier start may not have come here yet.
    if !is_registered && datacenter.fresh().await.is_err() {
        return false;
    }
    let _registering = datacenter.local.registering.lock().await;
    let catalog = datacenter.keyspace.catalog();
    let agent = &datacenter.current(agent);
    let own = if is_registered {
        missing(agent, &catalog)
    } else {
        outdated(agent, &catalog)
    };
    if own.is_empty() {
        return true;
    }
    let is_written = matches!(datacenter.commit(own).await, Ok(Ok(_)));
    is_written && datacenter.fresh().await.is_ok()
}

/// Brings all results to the catalog. False if some have to be tried again.
async fn tell(datacenter: &Datacenter) -> bool {
    let told = &datacenter.local.told;
    loop {
        let batch = told.take(BATCH_MAX);
        if batch.changed.is_empty() && batch.overdue.is_empty() {
            told.finish(&batch);
            return true;
        }
        let operations = operations(datacenter, &batch);
        let outcome = if operations.is_empty() {
            Ok(Ok(Vec::new()))
        } else {
            datacenter.commit(operations).await
        };
        match outcome {
            Ok(Ok(_)) => told.finish(&batch),
            Ok(Err(refusals)) => {
                told.give_back(batch);
                // Most often a row has changed that this member did not know of yet.
                let is_race = |why: &Why| matches!(why, Why::OtherIndex | Why::Missing);
                if let Some(refusal) = refusals.iter().find(|refusal| !is_race(&refusal.why)) {
                    let why = crate::refusal::text(&refusal.why);
                    tracing::warn!(why, "health check results were refused");
                    return false;
                }
                if datacenter.fresh().await.is_err() {
                    return false;
                }
            }
            Err(_) => {
                told.give_back(batch);
                return false;
            }
        }
    }
}

/// A batch as operations on the rows that there are: checks that were removed meanwhile do not come back.
fn operations(datacenter: &Datacenter, batch: &Batch) -> Vec<Op> {
    let catalog = datacenter.keyspace.catalog();
    let node = &datacenter.local.owner.node;
    let changed = batch.changed.iter().filter_map(|(id, outcome)| {
        set_result(
            catalog.check(node, id)?,
            outcome.status.name(),
            &outcome.output,
        )
    });
    let mut operations: Vec<_> = changed.collect();
    let mut services: Vec<&str> = Vec::new();
    for id in &batch.overdue {
        let row = catalog.check(node, id);
        let Some(row) = row.filter(|row| row.status == Status::Critical.name()) else {
            continue;
        };
        let service = row.service_id.as_str();
        if !service.is_empty() && !services.contains(&service) {
            tracing::info!(
                service,
                check = row.id,
                "removed a service whose check was critical for too long"
            );
            services.push(service);
        }
    }
    operations.extend(services.into_iter().map(|id| remove_service(node, id)));
    operations
}

/// Writes the result of a check, unless its row has it already. The operation is refused if the row has changed.
pub(super) fn set_result(row: &Check, status: &str, output: &str) -> Option<Op> {
    if row.status == status && row.output == output {
        return None;
    }
    let check = Some(Check {
        status: status.to_owned(),
        output: output.to_owned(),
        ..row.clone()
    });
    let verb = Verb::Cas.into();
    Some(Op::Check(CheckOperation { verb, check }))
}
