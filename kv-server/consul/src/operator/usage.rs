//! `/v1/operator/usage`: how much is registered.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_keyspace::consul::{Catalog, Subject};
use serde::Serialize;

use crate::answer::{Answer, Outcome};
use crate::ask::{Asked, Read};
use crate::object::Object;
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::route::{Route, get};
use crate::shape::Mesh;

/// The service that each member registers for itself.
const SERVERS: &str = "consul";
/// Kinds of services that only a mesh has. All are told, also those without an instance.
const KINDS: [&str; 6] = [
    "api-gateway",
    NATIVE,
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
];
/// Stands for a plain service that can do what a proxy does for others.
const NATIVE: &str = "connect-native";

pub(super) fn routes() -> Vec<Route> {
    vec![get("/v1/operator/usage", usage)]
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Counts {
    nodes: usize,
    services: usize,
    service_instances: usize,
    connect_service_instances: BTreeMap<&'static str, usize>,
    billable_service_instances: usize,
}

impl Counts {
    fn of(catalog: &Catalog) -> Self {
        let mut counts = Self {
            connect_service_instances: KINDS.map(|kind| (kind, 0)).into(),
            ..Self::default()
        };
        let mut names = BTreeSet::new();
        for node in catalog.nodes() {
            counts.nodes += 1;
            for service in catalog.services_of(&node.name) {
                counts.service_instances += 1;
                names.insert(service.name.as_str());
                let mesh = Mesh::of(service);
                let is_native = mesh
                    .connect
                    .get("Native")
                    .is_some_and(|native| native == true);
                let kind = if is_native {
                    NATIVE
                } else {
                    mesh.kind.as_str()
                };
                if let Some(count) = counts.connect_service_instances.get_mut(kind) {
                    *count += 1;
                }
                if mesh.kind.is_empty() && service.name != SERVERS {
                    counts.billable_service_instances += 1;
                }
            }
        }
        counts.services = names.len();
        counts
    }
}

struct Usage {
    /// Of all datacenters.
    is_global: bool,
}

async fn usage(call: Call) -> Outcome {
    call.caller.check(Resource::Operator, "", Access::Read)?;
    let is_global = call.parameters.has("global");
    call.ask_now(Subject::ServiceNames, Usage { is_global })
        .await
}

impl Read for Usage {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Report<'a> {
            usage: Object<'a, Counts>,
            index: u64,
            known_leader: bool,
            last_contact: u64,
        }

        let index = asked.datacenter.keyspace.catalog().index();
        let all = asked.server.datacenters.iter();
        let told = all.filter(|own| self.is_global || own.name == asked.datacenter.name);
        let counted = told.map(|own| (own.name.as_str(), Counts::of(&own.keyspace.catalog())));
        let keyspace = &asked.datacenter.keyspace;
        let contact = keyspace.last_contact().as_millis();
        let report = Report {
            usage: Object(counted.collect()),
            index,
            known_leader: keyspace.status().leader.is_some(),
            last_contact: u64::try_from(contact).unwrap_or(u64::MAX),
        };
        Ok(Answer::json(&report).with_index(index))
    }
}
