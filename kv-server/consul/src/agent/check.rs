//! `/v1/agent/check` and `/v1/agent/checks`: the checks that this member has registered, and the word of clients about them.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_keyspace::consul::ConsulKeyspace;
use serde::Deserialize;
use tokio::time::timeout;

use super::definition::CheckDefinition;
use super::register::{self, Origin};
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::remove_check;
use crate::filter;
use crate::owners::permit_check;
use crate::permission::{Access, Resource};
use crate::probe::{self, OUTPUT_MAX, Status};
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::selection::Selection;
use crate::shape::CheckShape;

/// A client's word is heard at once. It waits so long at most until everybody else can know.
const TOLD_WAIT: Duration = Duration::from_secs(1);

pub(super) fn routes<K: ConsulKeyspace>() -> Vec<Route<K>> {
    vec![
        get("/v1/agent/checks", list),
        put("/v1/agent/check/register", register),
        put("/v1/agent/check/deregister/ID", deregister),
        put("/v1/agent/check/pass/ID", pass),
        put("/v1/agent/check/warn/ID", warn),
        put("/v1/agent/check/fail/ID", fail),
        put("/v1/agent/check/update/ID", update),
    ]
}

fn unknown(id: &str) -> Failure {
    Failure::missing(format!(
        "Unknown check ID {id:?}. Ensure that the check ID is passed, not the check name."
    ))
}

async fn list<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    let selection = Selection::of(&call, &filter::AGENT_CHECK)?;
    let catalog = call.datacenter.keyspace.catalog();
    let mut checks = call.datacenter.local.checks(&catalog);
    checks.retain(|check| permit_check(&call.caller, check, Access::Read).is_ok());
    let shapes = checks
        .iter()
        .map(|check| (&check.id, CheckShape::of(check)));
    let shapes: BTreeMap<_, _> = shapes
        .filter(|(_, shape)| selection.passes(shape))
        .collect();
    Ok(Answer::json(&shapes))
}

async fn register<K: ConsulKeyspace>(mut call: Call<K>) -> Outcome {
    let definition: CheckDefinition = call.json().await?;
    let (agent, datacenter) = (&call.server.agent, &call.datacenter);
    let catalog = datacenter.keyspace.catalog();
    let service = datacenter.local.service(&catalog, &definition.service_id);
    let access = Access::Write;
    match service {
        Some(service) => call
            .caller
            .check(Resource::Service, &service.name, access)?,
        None => call.caller.check(Resource::Node, &agent.node, access)?,
    }
    register::check(
        agent,
        datacenter,
        definition,
        Origin::default(),
        &call.caller,
    )
    .await?;
    Ok(Answer::nothing())
}

async fn deregister<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    let id = call.name_or("Missing check ID")?;
    let catalog = call.datacenter.keyspace.catalog();
    let check = call.datacenter.local.check(&catalog, id);
    let check = check.ok_or_else(|| unknown(id))?;
    permit_check(&call.caller, &check, Access::Write)?;
    let operations = vec![remove_check(&check.node, id)];
    register::apply(&call.datacenter, operations).await?;
    Ok(Answer::nothing())
}

async fn pass<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    note(call, Status::Passing).await
}

async fn warn<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    note(call, Status::Warning).await
}

async fn fail<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    note(call, Status::Critical).await
}

async fn note<K: ConsulKeyspace>(call: Call<K>, status: Status) -> Outcome {
    let note = call.parameters.get("note").unwrap_or_default().into_owned();
    hear(&call, status, &note).await
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Update {
    status: String,
    output: String,
}

async fn update<K: ConsulKeyspace>(mut call: Call<K>) -> Outcome {
    let Update { status, output } = call.json().await?;
    let wrong = || Failure::bad(format!("Invalid check status: '{status}'"));
    let status = Status::named(&status).ok_or_else(wrong)?;
    hear(&call, status, &output).await
}

/// Takes a client's word, also without a leader: the catalog has it as soon as it can.
async fn hear<K: ConsulKeyspace>(call: &Call<K>, status: Status, output: &str) -> Outcome {
    let id = call.name_or("Missing check ID")?;
    let local = &call.datacenter.local;
    let catalog = call.datacenter.keyspace.catalog();
    let check = local.check(&catalog, id).ok_or_else(|| unknown(id))?;
    permit_check(&call.caller, &check, Access::Write)?;
    let output = probe::text(output.as_bytes(), OUTPUT_MAX);
    let before = local.told.count();
    if check.r#type != "ttl" || !local.checks.hear(id, probe::Outcome::new(status, output)) {
        return Err(Failure::missing(format!(
            "CheckID {id:?} does not have associated TTL"
        )));
    }
    let after = local.told.count();
    if after != before {
        // Without a leader it takes longer, and nobody has to wait.
        let _ = timeout(TOLD_WAIT, local.told.reached(after)).await;
    }
    Ok(Answer::nothing())
}
