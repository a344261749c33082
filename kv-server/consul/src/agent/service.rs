//! `/v1/agent/service` and its relatives: the services that this member has registered.

use flotilla_keyspace::consul::{Check, Service, Subject};
use http::StatusCode;
use http::header::ACCEPT;
use serde::Serialize;

use super::register::{self, Origin, Registrar, ServiceDefinition};
use super::{hash, maintenance};
use crate::agent_state::owner::Owner;
use crate::answer::{Answer, Failure, Outcome};
use crate::ask::{Asked, Read};
use crate::catalog::remove_service;
use crate::filter;
use crate::object::Object;
use crate::permission::{Access, Resource};
use crate::probe::Status;
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::selection::Selection;
use crate::shape::{CheckShape, ServiceShape};

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/v1/agent/services", list),
        get("/v1/agent/service/ID", one),
        put("/v1/agent/service/register", register),
        put("/v1/agent/service/deregister/ID", deregister),
        put("/v1/agent/service/maintenance/ID", maintenance::service),
        get("/v1/agent/health/service/id/ID", health_of_id),
        get("/v1/agent/health/service/name/NAME", health_of_name),
    ]
}

/// Says that there is no such service here.
pub(crate) fn unknown(id: &str) -> Failure {
    Failure::missing(format!(
        "Unknown service ID {id:?}. Ensure that the service ID is passed, not the service name."
    ))
}

async fn register(mut call: Call) -> Outcome {
    let definition = ServiceDefinition::of(call.json_value().await?)?;
    let origin = Origin::of(&call.parameters);
    Registrar::of(&call).service(definition, origin).await?;
    Ok(Answer::nothing())
}

async fn deregister(call: Call) -> Outcome {
    let id = call.name_or("Missing service ID")?;
    let catalog = call.datacenter.keyspace.catalog();
    let service = call.owner().service(&catalog, id);
    let service = service.ok_or_else(|| unknown(id))?;
    let access = Access::Write;
    call.caller
        .check(Resource::Service, &service.name, access)?;
    let operations = vec![remove_service(&service.node, id)];
    register::apply(&call.datacenter, operations).await?;
    Ok(Answer::nothing())
}

async fn list(call: Call) -> Outcome {
    let selection = Selection::of(&call, &filter::AGENT_SERVICE)?;
    let datacenter = &call.datacenter;
    let catalog = datacenter.keyspace.catalog();
    let services = call.owner().services(&catalog);
    let may = |name: &str| call.caller.may(Resource::Service, name, Access::Read);
    let services = services.filter(|service| may(&service.name));
    let shapes = services.map(|service| {
        let shape = ServiceShape::of(service).of_agent(&datacenter.name);
        (service.id.as_str(), shape)
    });
    let shapes = shapes.filter(|(_, shape)| selection.passes(shape));
    Ok(Answer::json(&Object(shapes.collect())))
}

/// A service with a hash of it, for which clients wait in place of an index.
#[derive(Serialize)]
struct Hashed<'a> {
    #[serde(flatten)]
    service: ServiceShape<'a>,
    #[serde(rename = "ContentHash")]
    hash: &'a str,
}

struct One {
    owner: Owner,
    id: String,
}

impl Read for One {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        let datacenter = asked.datacenter;
        let catalog = datacenter.keyspace.catalog();
        let service = self.owner.service(&catalog, &self.id);
        let service = service.ok_or_else(|| unknown(&self.id))?;
        let access = Access::Read;
        (asked.caller).check(Resource::Service, &service.name, access)?;
        let hash = hash::of(service);
        let mut answer = Answer::json(&Hashed {
            service: ServiceShape::of(service).of_agent(&datacenter.name),
            hash: &hash,
        });
        answer.index = Some(catalog.index_of(asked.subject));
        answer.hash = Some(hash);
        Ok(answer)
    }
}

async fn one(call: Call) -> Outcome {
    let id = call.name_or("Missing service ID")?.to_owned();
    let owner = call.owner().clone();
    call.ask_hashed(Subject::Node(owner.node.clone()), One { owner, id })
        .await
}

/// A service with its health.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Health<'a> {
    aggregated_status: &'static str,
    service: Option<ServiceShape<'a>>,
    checks: Option<Vec<CheckShape<'a>>>,
}

impl<'a> Health<'a> {
    /// Of a service that this agent has not registered.
    const UNKNOWN: Self = Self {
        aggregated_status: "critical",
        service: None,
        checks: None,
    };

    /// By the checks that determine the service's health.
    fn of(service: &'a Service, checks: &'a [Check], datacenter: &'a str) -> Self {
        Self {
            aggregated_status: aggregated(checks.iter()),
            service: Some(ServiceShape::of(service).of_agent(datacenter)),
            checks: Some(checks.iter().map(CheckShape::of).collect()),
        }
    }
}

/// The worst status of some checks. Maintenance is the worst.
fn aggregated<'a>(checks: impl Iterator<Item = &'a Check>) -> &'static str {
    let mut worst = Status::Passing;
    for check in checks {
        if maintenance::is_of(check) {
            return MAINTENANCE;
        }
        worst = worst.max(Status::named(&check.status).unwrap_or(Status::Critical));
    }
    worst.name()
}

const MAINTENANCE: &str = "maintenance";

fn code(status: &str) -> StatusCode {
    match Status::named(status) {
        Some(Status::Passing) => StatusCode::OK,
        Some(Status::Warning) => StatusCode::TOO_MANY_REQUESTS,
        Some(Status::Critical) | None => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn wants_text(call: &Call) -> bool {
    let accepted = call.headers.get(ACCEPT).map(|value| value.as_bytes());
    match call.parameters.get("format").as_deref() {
        Some(format) => format == "text",
        None => accepted == Some(b"text/plain"),
    }
}

async fn health_of_id(call: Call) -> Outcome {
    let id = call.name_or("Missing serviceID")?;
    let catalog = call.datacenter.keyspace.catalog();
    let service = call.owner().service(&catalog, id);
    let checks = service.map(|service| call.owner().health_of(&catalog, service));
    let checks = checks.unwrap_or_default();
    let (health, code) = match service {
        Some(service) => {
            let access = Access::Read;
            call.caller
                .check(Resource::Service, &service.name, access)?;
            let health = Health::of(service, &checks, &call.datacenter.name);
            let code = code(health.aggregated_status);
            (health, code)
        }
        None => (Health::UNKNOWN, StatusCode::NOT_FOUND),
    };
    let answer = if wants_text(&call) {
        Answer::text(health.aggregated_status)
    } else {
        Answer::json(&health)
    };
    Ok(answer.with_status(code))
}

async fn health_of_name(call: Call) -> Outcome {
    let name = call.name_or("Missing service Name")?;
    call.caller.check(Resource::Service, name, Access::Read)?;
    let catalog = call.datacenter.keyspace.catalog();
    let owner = call.owner();
    let own = catalog
        .instances(name)
        .filter(|service| service.node == owner.node);
    let own = own.filter_map(|service| owner.service(&catalog, &service.id));
    let own: Vec<_> = own
        .map(|service| (service, owner.health_of(&catalog, service)))
        .collect();
    let all = own
        .iter()
        .map(|(service, checks)| Health::of(service, checks, &call.datacenter.name));
    let all: Vec<_> = all.collect();
    // The worst instance counts.
    let order = |status: &&str| (Status::named(status).is_none(), Status::named(status));
    let status = all.iter().map(|health| health.aggregated_status);
    let worst = status.max_by_key(order);
    let code = worst.map_or(StatusCode::NOT_FOUND, code);
    let answer = if wants_text(&call) {
        Answer::text(worst.unwrap_or(Status::Critical.name()))
    } else {
        Answer::json(&all)
    };
    Ok(answer.with_status(code))
}

#[cfg(test)]
mod tests {
    use flotilla_keyspace::consul::PASSING;

    use super::*;

    #[test]
    fn worst_check_decides_and_maintenance_is_the_worst() {
        let check = |id: &str, status: &str| Check {
            id: id.to_owned(),
            status: status.to_owned(),
            ..Check::default()
        };
        let all = [
            check("a", PASSING),
            check("b", "warning"),
            check("c", "critical"),
            check("_node_maintenance", "critical"),
        ];
        let expected = [PASSING, PASSING, "warning", "critical", MAINTENANCE];
        for (length, expected) in expected.into_iter().enumerate() {
            assert_eq!(aggregated(all[..length].iter()), expected);
        }
    }
}
