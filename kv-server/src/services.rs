//! The services and locks of Consul's datacenters, as JSON for the page that the server shows to browsers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flotilla_keyspace::consul::{CRITICAL, Catalog, PASSING, Service, WARNING};
use flotilla_keyspace::mvcc::Store;
use serde_json::{Value, json};

/// Rows of each list.
const SERVICES_MAX: usize = 200;
const INSTANCES_MAX: usize = 50;
const LOCKS_MAX: usize = 200;
/// Characters of what a check said.
const OUTPUT_MAX: usize = 300;

/// The datacenters that are there, by name.
#[derive(Default)]
pub(crate) struct Services {
    stores: Mutex<BTreeMap<String, Arc<Store>>>,
    /// Consul's clients need tokens, which the page does not have.
    is_protected: bool,
}

impl Services {
    pub(crate) fn new(is_protected: bool) -> Self {
        Self {
            is_protected,
            ..Self::default()
        }
    }

    /// A datacenter begins to be served.
    pub(crate) fn add(&self, name: &str, store: &Arc<Store>) {
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.insert(name.to_owned(), Arc::clone(store));
    }

    /// All of them, as last applied here.
    pub(crate) fn tell(&self) -> Value {
        if self.is_protected {
            return json!({ "protected": true, "datacenters": [] });
        }
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let all = stores.clone();
        // What follows reads from the disk, and a datacenter may begin meanwhile.
        drop(stores);
        let datacenters = all.iter().map(|(name, store)| datacenter(name, store));
        json!({ "protected": false, "datacenters": datacenters.collect::<Vec<_>>() })
    }
}

fn datacenter(name: &str, store: &Store) -> Value {
    let catalog = store.catalog();
    let names = catalog.service_names();
    let services = names.iter().take(SERVICES_MAX).map(|(name, tags)| {
        let instances = catalog.instances(name);
        let told = instances.map(|one| instance(&catalog, one));
        let told: Vec<_> = told.take(INSTANCES_MAX).collect();
        let count = catalog.instances(name).count();
        json!({ "name": name, "tags": tags, "count": count, "instances": told })
    });
    // One more, so that it is known whether there are more. Locks that cannot be read are none.
    let mut locks = store.locks(LOCKS_MAX + 1).unwrap_or_default();
    let has_more = locks.len() > LOCKS_MAX;
    locks.truncate(LOCKS_MAX);
    let locks = locks.into_iter().map(|(session, key)| {
        let holder = catalog.session(&session);
        let (name, node) = holder.map_or(("", ""), |holder| (&holder.name, &holder.node));
        json!({ "key": STANDARD.encode(key), "session": session, "name": name, "node": node })
    });
    json!({
        "name": name,
        "service_count": names.len(),
        "services": services.collect::<Vec<_>>(),
        "locks": locks.collect::<Vec<_>>(),
        "more_locks": has_more,
    })
}

fn instance(catalog: &Catalog, service: &Service) -> Value {
    let of_node = catalog.node(&service.node);
    let address = match service.address.as_str() {
        "" => of_node.map_or("", |node| &node.address),
        own => own,
    };
    let checks: Vec<_> = catalog.health_of(service).collect();
    let is = |status: &str| checks.iter().any(|check| check.status == status);
    let status = [CRITICAL, WARNING].into_iter().find(|status| is(status));
    let checks = checks.iter().map(|check| {
        let output: String = check.output.chars().take(OUTPUT_MAX).collect();
        json!({ "name": check.name, "status": check.status, "output": output })
    });
    json!({
        "id": service.id,
        "node": service.node,
        "address": address,
        "port": service.port,
        "status": status.unwrap_or(PASSING),
        "checks": checks.collect::<Vec<_>>(),
    })
}
