//! Maintenance: a critical check that an operator sets on a service or on the whole node, so that nobody is sent there.

use flotilla_keyspace::consul::{CRITICAL, Check};

use super::register::{SERVICE_MAINTENANCE, apply};
use super::service::unknown;
use crate::agent_state::owner::Kept;
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::{remove_check, set_check};
use crate::parameters::Parameters;
use crate::permission::{Access, Resource};
use crate::request::Call;

pub(crate) const NODE_MAINTENANCE: &str = "_node_maintenance";

/// Whether a check is for maintenance.
pub(super) fn is_of(check: &Check) -> bool {
    check.id == NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE)
}

/// `PUT /v1/agent/service/maintenance/ID`
pub(super) async fn service(call: Call) -> Outcome {
    let id = call.name_or("Missing service ID")?;
    let is_on = is_on(&call.parameters)?;
    let catalog = call.datacenter.keyspace.catalog();
    let service = call.owner().service(&catalog, id);
    let service = service.ok_or_else(|| unknown(id))?;
    let access = Access::Write;
    call.caller
        .check(Resource::Service, &service.name, access)?;
    let check = Check {
        id: format!("{SERVICE_MAINTENANCE}{id}"),
        name: "Service Maintenance Mode".to_owned(),
        service_id: id.to_owned(),
        ..Check::default()
    };
    switch(&call, check, is_on, "service").await
}

/// `PUT /v1/agent/maintenance`
pub(super) async fn node(call: Call) -> Outcome {
    let is_on = is_on(&call.parameters)?;
    let node = &call.owner().node;
    call.caller.check(Resource::Node, node, Access::Write)?;
    let check = Check {
        id: NODE_MAINTENANCE.to_owned(),
        name: "Node Maintenance Mode".to_owned(),
        ..Check::default()
    };
    switch(&call, check, is_on, "node").await
}

pub(crate) fn is_on(parameters: &Parameters) -> Result<bool, Failure> {
    match parameters.get("enable").as_deref() {
        None | Some("") => Err(Failure::bad("Missing value for enable")),
        Some("1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
        Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
        Some(other) => Err(Failure::bad(format!("Invalid value for enable: {other:?}"))),
    }
}

async fn switch(call: &Call, check: Check, is_on: bool, what: &str) -> Outcome {
    let node = &call.owner().node;
    let reason = call
        .parameters
        .get("reason")
        .filter(|reason| !reason.is_empty());
    let operations = if is_on {
        let notes = match reason {
            Some(reason) => reason.into_owned(),
            None => format!(
                "Maintenance mode is enabled for this {what}, but no reason was provided. This is a default message."
            ),
        };
        let own = call.owner().own_check(&check.id, &Kept::default());
        let check = Check {
            node: node.clone(),
            status: CRITICAL.to_owned(),
            notes,
            r#type: "maintenance".to_owned(),
            ..check
        };
        vec![set_check(check), own]
    } else {
        vec![remove_check(node, &check.id)]
    };
    apply(&call.datacenter, operations).await?;
    Ok(Answer::nothing())
}
