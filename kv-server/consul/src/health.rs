//! `/v1/health`: how nodes and services are.

use std::sync::Arc;

use flotilla_keyspace::consul::{Check, PASSING, Subject};
use serde::Serialize;

use crate::answer::{Answer, Failure, Outcome};
use crate::ask::View;
use crate::filter;
use crate::permission::Resource;
use crate::probe::Status;
use crate::request::Call;
use crate::route::{Route, get};
use crate::selection::{Instance, Selection};
use crate::shape::{CheckShape, NodeShape, ServiceShape};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/v1/health/node/NODE", node),
        get("/v1/health/checks/NAME", checks),
        get("/v1/health/state/STATE", state),
        get("/v1/health/service/NAME", service),
    ]
}

/// An instance of a service with its node, and the checks of both.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<'a> {
    node: NodeShape<'a>,
    service: ServiceShape<'a>,
    checks: Vec<CheckShape<'a>>,
}

async fn service(call: Call) -> Outcome {
    let name = call.name_or("Missing service name")?.to_owned();
    let selection = Selection::of(&call, &filter::HEALTH_SERVICE)?;
    let only_passing = passing(&call)?;
    call.ask(Subject::Service(name.clone()), move |view| {
        let instances = selection.instances(view, view.catalog.instances_in_any_case(&name));
        let mut entries = Vec::with_capacity(instances.len());
        for Instance { node, service } in instances {
            let checks: Vec<_> = view.catalog.health_of(service).collect();
            if only_passing && checks.iter().any(|check| check.status != PASSING) {
                continue;
            }
            let entry = Entry {
                node: NodeShape::of(node, view.datacenter),
                service: ServiceShape::of(service),
                checks: checks
                    .into_iter()
                    .map(|check| CheckShape::of(check))
                    .collect(),
            };
            if selection.passes(&entry) {
                entries.push(entry);
            }
        }
        Ok(Answer::json(&entries))
    })
    .await
}

/// The parameter's presence counts, unless it says no.
fn passing(call: &Call) -> Result<bool, Failure> {
    match call.parameters.get("passing").as_deref() {
        None | Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
        Some("" | "1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
        Some(_) => Err(Failure::bad("Invalid value for ?passing")),
    }
}

async fn checks(call: Call) -> Outcome {
    let name = call.name_or("Missing service name")?.to_owned();
    let selection = Selection::of(&call, &filter::CHECK)?;
    call.ask(Subject::Service(name.clone()), move |view| {
        let instances = selection.instances(view, view.catalog.instances_in_any_case(&name));
        let mut found = Vec::new();
        for Instance { node, service } in instances {
            let own = view.catalog.checks_of_service(&node.name, &service.id);
            found.extend(own.map(|check| CheckShape::of(check)));
        }
        found.retain(|shape| selection.passes(shape));
        Ok(Answer::json(&found))
    })
    .await
}

async fn node(call: Call) -> Outcome {
    let name = call.name_or("Missing node name")?.to_owned();
    let selection = Selection::of(&call, &filter::CHECK)?;
    call.ask(Subject::Node(name.clone()), move |view| {
        let node = view.catalog.node_in_any_case(&name).into_iter();
        let checks = node.flat_map(|node| view.catalog.checks_of(&node.name));
        Ok(Answer::json(&shown(view, &selection, checks)))
    })
    .await
}

/// The status that a state stands for; none for all.
fn status(state: &str) -> Result<Option<String>, Failure> {
    match (state, Status::named(state)) {
        ("any", _) => Ok(None),
        // Consul still accepts `unknown`, although no check has that status.
        ("unknown", _) | (_, Some(_)) => Ok(Some(state.to_owned())),
        (other, None) => Err(Failure::bad(format!("Invalid check state: {other:?}"))),
    }
}

async fn state(call: Call) -> Outcome {
    let wanted = status(call.name_or("Missing check state")?)?;
    let selection = Selection::of(&call, &filter::CHECK)?;
    // A node may come to match without a change of its checks.
    let subject = match call.parameters.has("node-meta") {
        true => Subject::EveryNode,
        false => Subject::Checks,
    };
    call.ask(subject, move |view| {
        let checks = view.catalog.checks();
        let checks =
            checks.filter(|check| wanted.as_ref().is_none_or(|wanted| check.status == *wanted));
        Ok(Answer::json(&shown(view, &selection, checks)))
    })
    .await
}

/// The checks that are wanted, and that the caller may see.
fn shown<'a>(
    view: &View<'a>,
    selection: &Selection,
    checks: impl Iterator<Item = &'a Arc<Check>>,
) -> Vec<CheckShape<'a>> {
    let checks = checks.filter(|check| {
        let node = view.catalog.node(&check.node);
        node.is_some_and(|node| selection.takes_node(node))
            && view.shows(Resource::Node, &check.node)
            && (check.service_id.is_empty() || view.shows(Resource::Service, &check.service_name))
    });
    let mut checks: Vec<_> = checks.collect();
    selection.sort(&mut checks, |check| &check.node);
    let shapes = checks.into_iter().map(|check| CheckShape::of(check));
    shapes.filter(|shape| selection.passes(shape)).collect()
}
