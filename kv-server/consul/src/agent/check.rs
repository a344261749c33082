//! `/v1/agent/check` and `/v1/agent/checks`: the checks that this member has registered, and the word of clients about them.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;

use super::register::{self, Origin, Registrar};
use crate::agent_state::definition::CheckDefinition;
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::remove_check;
use crate::filter;
use crate::object::Object;
use crate::owners::permit_check;
use crate::permission::{Access, Resource};
use crate::probe::{self, OUTPUT_MAX, Status};
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::selection::Selection;
use crate::shape::CheckShape;

/// A client's word is heard at once. It waits so long at most until everybody else can know.
pub(crate) const TOLD_WAIT: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Vec<Route> {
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

pub(crate) fn unknown(id: &str) -> Failure {
    Failure::missing(format!(
        "Unknown check ID {id:?}. Ensure that the check ID is passed, not the check name."
    ))
}

async fn list(call: Call) -> Outcome {
    let selection = Selection::of(&call, &filter::AGENT_CHECK)?;
    let catalog = call.datacenter.keyspace.catalog();
    let mut checks = call.owner().checks(&catalog);
    checks.retain(|check| permit_check(&call.caller, check, Access::Read).is_ok());
    let shapes = checks
        .iter()
        .map(|check| (check.id.as_str(), CheckShape::of(check)));
    let shapes = shapes.filter(|(_, shape)| selection.passes(shape));
    Ok(Answer::json(&Object(shapes.collect())))
}

async fn register(mut call: Call) -> Outcome {
    let definition: CheckDefinition = call.json().await?;
    let (owner, catalog) = (call.owner(), call.datacenter.keyspace.catalog());
    let (resource, name) = match owner.service(&catalog, &definition.service_id) {
        Some(service) => (Resource::Service, &service.name),
        None => (Resource::Node, &owner.node),
    };
    call.caller.check(resource, name, Access::Write)?;
    Registrar::of(&call)
        .check(definition, Origin::default())
        .await?;
    Ok(Answer::nothing())
}

async fn deregister(call: Call) -> Outcome {
    let id = call.name_or("Missing check ID")?;
    let catalog = call.datacenter.keyspace.catalog();
    let check = call.owner().check(&catalog, id);
    let check = check.ok_or_else(|| unknown(id))?;
    permit_check(&call.caller, &check, Access::Write)?;
    let operations = vec![remove_check(&check.node, id)];
    register::apply(&call.datacenter, operations).await?;
    Ok(Answer::nothing())
}

async fn pass(call: Call) -> Outcome {
    note(call, Status::Passing).await
}

async fn warn(call: Call) -> Outcome {
    note(call, Status::Warning).await
}

async fn fail(call: Call) -> Outcome {
    note(call, Status::Critical).await
}

async fn note(call: Call, status: Status) -> Outcome {
    let note = call.parameters.get("note").unwrap_or_default().into_owned();
    hear(&call, status, &note).await
}

/// The body of `/v1/agent/check/update`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Update {
    status: String,
    pub(crate) output: String,
}

impl Update {
    pub(crate) fn status(&self) -> Result<Status, Failure> {
        let wrong = || Failure::bad(format!("Invalid check status: '{}'", self.status));
        Status::named(&self.status).ok_or_else(wrong)
    }
}

async fn update(mut call: Call) -> Outcome {
    let update: Update = call.json().await?;
    hear(&call, update.status()?, &update.output).await
}

pub(crate) fn without_ttl(id: &str) -> Failure {
    Failure::missing(format!("CheckID {id:?} does not have associated TTL"))
}

/// Takes a client's word, also without a leader: the catalog has it as soon as it can.
async fn hear(call: &Call, status: Status, output: &str) -> Outcome {
    let id = call.name_or("Missing check ID")?;
    let local = &call.datacenter.local;
    let catalog = call.datacenter.keyspace.catalog();
    let check = local.owner.check(&catalog, id).ok_or_else(|| unknown(id))?;
    permit_check(&call.caller, &check, Access::Write)?;
    let output = probe::text(output.as_bytes(), OUTPUT_MAX);
    let before = local.told.count();
    let report = || {
        local
            .checks
            .hear(id, probe::Outcome::new(status, output.as_str()))
    };
    // The runner lags behind the catalog after a start, a restore, or a registration that timed out.
    let report_after_sync = || {
        local.look(&catalog);
        report()
    };
    if check.r#type != "ttl" || !(report() || report_after_sync()) {
        return Err(without_ttl(id));
    }
    let after = local.told.count();
    if after != before {
        // Without a leader it takes longer, and nobody has to wait.
        let _ = timeout(TOLD_WAIT, local.told.reached(after)).await;
    }
    Ok(Answer::nothing())
}
