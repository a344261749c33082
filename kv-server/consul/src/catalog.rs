//! `/v1/catalog`: which nodes and services there are, wherever they were registered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_keyspace::consul::{
    Check, CheckOperation, Node, NodeOperation, Op, Service, ServiceOperation, Subject, Verb,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::answer::{Answer, Failure, Outcome};
use crate::filter;
use crate::json;
use crate::object::Object;
use crate::owners::Owners;
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::selection::{Instance, Selection};
use crate::shape::{
    AddressShape, CheckBody, Mesh, NodeBody, NodeShape, ServiceBody, ServiceShape, Weights,
    tagged_addresses,
};
use crate::{tags, uuid};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        put("/v1/catalog/register", register),
        put("/v1/catalog/deregister", deregister),
        get("/v1/catalog/datacenters", datacenters),
        get("/v1/catalog/nodes", nodes),
        get("/v1/catalog/services", services),
        get("/v1/catalog/service/NAME", service),
        get("/v1/catalog/node/NODE", node),
        get("/v1/catalog/node-services/NODE", node_services),
    ]
}

async fn datacenters(call: Call) -> Outcome {
    let names = call.server.datacenters.iter();
    let names: BTreeSet<&str> = names.map(|datacenter| datacenter.name.as_str()).collect();
    Ok(Answer::json(&names))
}

async fn nodes(call: Call) -> Outcome {
    let selection = Selection::of(&call, &filter::CATALOG_NODE)?;
    call.ask(Subject::Nodes, move |view| {
        let nodes = view
            .catalog
            .nodes()
            .filter(|node| selection.takes_node(node) && view.shows(Resource::Node, &node.name));
        let mut nodes: Vec<_> = nodes.collect();
        selection.sort(&mut nodes, |node| &node.name);
        let shapes = nodes
            .iter()
            .map(|node| NodeShape::of(node, view.datacenter));
        let shapes: Vec<_> = shapes.filter(|shape| selection.passes(shape)).collect();
        Ok(Answer::json(&shapes))
    })
    .await
}

async fn services(call: Call) -> Outcome {
    let selection = Selection::of(&call, &filter::CATALOG_SERVICE)?;
    // The names alone change less often than what else may be asked about.
    let asks_more = ["filter", "node-meta"];
    let asks_more = asks_more.iter().any(|name| call.parameters.has(name));
    let subject = match asks_more {
        true => Subject::EveryService,
        false => Subject::ServiceNames,
    };
    call.ask(subject, move |view| {
        let mut names = view.catalog.service_names();
        names.retain(|(name, _)| view.shows(Resource::Service, name));
        if !asks_more {
            return Ok(Answer::json(&Object(names)));
        }
        let mut found: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (name, _) in names {
            for instance in selection.instances(view, view.catalog.instances(name).collect()) {
                if selection.passes(&CatalogService::of(instance, view.datacenter)) {
                    let tags = instance.service.tags.iter().map(String::as_str);
                    found.entry(name).or_default().extend(tags);
                }
            }
        }
        Ok(Answer::json(&found))
    })
    .await
}

/// An instance of a service with its node, as one object.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogService<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    node_meta: &'a BTreeMap<String, String>,
    service_kind: String,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    service_tagged_addresses: BTreeMap<&'a str, AddressShape>,
    service_weights: Weights,
    service_meta: &'a BTreeMap<String, String>,
    service_port: i64,
    #[serde(skip_serializing_if = "Value::is_null")]
    service_ports: Value,
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    service_proxy: Value,
    service_connect: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    service_locality: Value,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CatalogService<'a> {
    fn of(Instance { node, service }: Instance<'a>, datacenter: &'a str) -> Self {
        let mesh = Mesh::of(service);
        Self {
            id: &node.id,
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: &node.tagged_addresses,
            node_meta: &node.meta,
            service_kind: mesh.kind,
            service_id: &service.id,
            service_name: &service.name,
            service_tags: &service.tags,
            service_address: &service.address,
            service_tagged_addresses: tagged_addresses(service),
            service_weights: Weights {
                passing: service.weight_passing,
                warning: service.weight_warning,
            },
            service_meta: &service.meta,
            service_port: service.port,
            service_ports: mesh.ports,
            service_socket_path: &service.socket_path,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: mesh.proxy,
            service_connect: mesh.connect,
            service_locality: mesh.locality,
            create_index: service.create_index,
            modify_index: service.modify_index,
        }
    }
}

async fn service(call: Call) -> Outcome {
    let name = call.name_or("Missing service name")?.to_owned();
    let selection = Selection::of(&call, &filter::CATALOG_SERVICE)?;
    call.ask(Subject::Service(name.clone()), move |view| {
        let all = view.catalog.instances_in_any_case(&name);
        let instances = selection.instances(view, all).into_iter();
        let shapes = instances.map(|instance| CatalogService::of(instance, view.datacenter));
        let shapes: Vec<_> = shapes.filter(|shape| selection.passes(shape)).collect();
        Ok(Answer::json(&shapes))
    })
    .await
}

/// A node with its services: a map by their ids, or a list.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices<N, S> {
    node: N,
    services: S,
}

async fn node(call: Call) -> Outcome {
    services_of(call, |found| {
        let found = found.map(|(node, services)| {
            let services = Object(services);
            NodeServices { node, services }
        });
        Answer::json(&found)
    })
    .await
}

async fn node_services(call: Call) -> Outcome {
    services_of(call, |found| {
        // An object also for an unknown node: clients look into it without a check.
        let (node, services) = found.unzip();
        let services = services.map(|services| {
            let services = services.into_iter();
            services.map(|(_, service)| service).collect::<Vec<_>>()
        });
        Answer::json(&NodeServices { node, services })
    })
    .await
}

type NodeAndServices<'a> = (NodeShape<'a>, Vec<(&'a str, ServiceShape<'a>)>);

async fn services_of(
    call: Call,
    answer: impl Fn(Option<NodeAndServices<'_>>) -> Answer + Send + Sync + 'static,
) -> Outcome {
    let name = call.name_or("Missing node name")?.to_owned();
    let selection = Selection::of(&call, &filter::SERVICE)?;
    // An id can move from one node to another.
    let catalog = call.datacenter.keyspace.catalog();
    let subject = match uuid::is_one(&name) && catalog.node_in_any_case(&name).is_none() {
        true => Subject::EveryNode,
        false => Subject::Node(name.clone()),
    };
    drop(catalog);
    call.ask(subject, move |view| {
        let node = view.catalog.node_by_name_or_id(&name);
        let Some(node) = node.filter(|node| view.shows(Resource::Node, &node.name)) else {
            return Ok(answer(None));
        };
        let services = view.catalog.services_of(&node.name);
        let services = services.filter(|service| view.shows(Resource::Service, &service.name));
        let services = services.map(|service| (service.id.as_str(), ServiceShape::of(service)));
        let services = services.filter(|(_, shape)| selection.passes(shape));
        let node = NodeShape::of(node, view.datacenter);
        Ok(answer(Some((node, services.collect()))))
    })
    .await
}

/// What is to be in the catalog.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Registration {
    datacenter: String,
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    tagged_addresses: BTreeMap<String, String>,
    node_meta: BTreeMap<String, String>,
    service: Option<ServiceBody>,
    check: Option<CheckBody>,
    checks: Vec<CheckBody>,
    skip_node_update: bool,
}

/// Turns a call to the datacenter that its body names, if any, with the token's rules there. Then waits until this member has all rows: a
/// change and its permission depend on them.
async fn enter(call: &mut Call, name: &str) -> Result<(), Failure> {
    if !name.is_empty() {
        let named = call.server.datacenter(name);
        call.datacenter = Arc::clone(named.ok_or(Failure::internal("No path to datacenter"))?);
        let secret = Arc::clone(&call.caller.secret);
        call.caller = call.server.caller(secret, name).await?;
    }
    call.datacenter.fresh().await
}

async fn register(mut call: Call) -> Outcome {
    let sent = call.json_value().await?;
    json::refuse_misspelt_checks(&sent)?;
    let body: Registration = json::decode(sent)?;
    enter(&mut call, &body.datacenter).await?;
    if body.node.is_empty() || body.address.is_empty() && !body.skip_node_update {
        return Err(Failure::bad("Must provide node and address"));
    }
    if !body.id.is_empty() && !uuid::is_one(&body.id) {
        return Err(Failure::bad(format!(
            "Bad node ID: {:?} is not a UUID",
            body.id
        )));
    }
    if let Some(service) = &body.service {
        service.check_address()?;
    }
    let name = body.node;
    let mut operations = Vec::new();
    let catalog = call.datacenter.keyspace.catalog();
    let known = catalog.node(&name).cloned();
    if !body.skip_node_update || known.is_none() {
        let node = NodeBody {
            // A client that does not know the id leaves it as it is.
            id: match known {
                Some(known) if body.id.is_empty() => known.id.clone(),
                _ => body.id,
            },
            node: name.clone(),
            address: body.address,
            tagged_addresses: body.tagged_addresses,
            meta: body.node_meta,
            modify_index: 0,
        };
        operations.push(set_node(node.into()));
    }
    operations.extend(body.service.map(|service| set_service(service.on(&name))));
    for check in body.check.into_iter().chain(body.checks) {
        operations.push(set_check(check.on(&name)?));
    }
    let mut owners = Owners::new(&call.caller, &catalog);
    operations.iter().try_for_each(|op| owners.permit(op))?;
    tags::check_copies(&catalog, &operations)?;
    match call.datacenter.commit(operations).await? {
        Ok(_) => Ok(Answer::yes(true)),
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}

/// Writes a node.
pub(crate) fn set_node(node: Node) -> Op {
    let (verb, node) = (Verb::Set.into(), Some(node));
    Op::Node(NodeOperation { verb, node })
}

/// Writes a service.
pub(crate) fn set_service(service: Service) -> Op {
    let (verb, service) = (Verb::Set.into(), Some(service));
    Op::Service(ServiceOperation { verb, service })
}

/// Writes a check.
pub(crate) fn set_check(check: Check) -> Op {
    let (verb, check) = (Verb::Set.into(), Some(check));
    Op::Check(CheckOperation { verb, check })
}

/// Removes a service with its checks, and what its agent knows of them.
pub(crate) fn remove_service(node: &str, id: &str) -> Op {
    let service = Service {
        node: node.to_owned(),
        id: id.to_owned(),
        ..Service::default()
    };
    let (verb, service) = (Verb::Delete.into(), Some(service));
    Op::Service(ServiceOperation { verb, service })
}

/// Removes a check, and what its agent knows of it.
pub(crate) fn remove_check(node: &str, id: &str) -> Op {
    let check = Check {
        node: node.to_owned(),
        id: id.to_owned(),
        ..Check::default()
    };
    let (verb, check) = (Verb::Delete.into(), Some(check));
    Op::Check(CheckOperation { verb, check })
}

/// What is not to be in the catalog any more: a check, a service, or a whole node.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Removal {
    datacenter: String,
    node: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
    #[serde(rename = "CheckID")]
    check_id: String,
}

async fn deregister(mut call: Call) -> Outcome {
    let sent = call.json_value().await?;
    let is_id = |value: &Value| value.as_str().is_some_and(|id| !id.is_empty());
    let spelling = json::refuse_misspelt(&sent, &["ServiceID", "CheckID"], is_id);
    let mut body: Removal = json::decode(sent)?;
    // Without an id the request removes the whole node.
    if body.service_id.is_empty() && body.check_id.is_empty() {
        spelling?;
    }
    enter(&mut call, &body.datacenter).await?;
    let datacenter = &call.datacenter;
    if body.node.is_empty() {
        return Err(Failure::bad("Must provide node"));
    }
    // Reads ignore letter case, so a deregistration does too. The command and the ACL rules get the stored name.
    let catalog = datacenter.keyspace.catalog();
    let spellings: Vec<_> = match catalog.node(&body.node) {
        Some(_) => Vec::new(),
        None => catalog.node_spellings(&body.node).collect(),
    };
    if let [stored] = spellings[..] {
        stored.clone_into(&mut body.node);
    }
    let service = catalog.service(&body.node, &body.service_id);
    match service.filter(|_| !body.service_id.is_empty()) {
        Some(service) => {
            let access = Access::Write;
            call.caller
                .check(Resource::Service, &service.name, access)?;
        }
        None => {
            let access = Access::Write;
            call.caller.check(Resource::Node, &body.node, access)?;
        }
    }
    if spellings.len() > 1 {
        return Err(Failure::bad(format!(
            "flotilla: several nodes differ from {:?} only in letter case; use the exact spelling from /v1/catalog/nodes",
            body.node
        )));
    }
    let operation = if !body.service_id.is_empty() {
        remove_service(&body.node, &body.service_id)
    } else if !body.check_id.is_empty() {
        remove_check(&body.node, &body.check_id)
    } else {
        let name = body.node;
        let node = Some(Node {
            name,
            ..Node::default()
        });
        let verb = Verb::Delete.into();
        Op::Node(NodeOperation { verb, node })
    };
    match datacenter.commit([operation]).await? {
        Ok(_) => Ok(Answer::yes(true)),
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}
