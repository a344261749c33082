//! Registers services and checks of this member: each in one log entry, with all that belongs to it. Requests and the files of the
//! configuration come this way.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::{CRITICAL, Check, ConsulKeyspace, Op, Row, SERF_HEALTH, Service};
use serde::Deserialize;
use serde_json::Value;

use super::definition::CheckDefinition;
use super::keeper::missing;
use super::local::{Ids, Kept};
use crate::answer::Failure;
use crate::catalog::{remove_check, set_check, set_service};
use crate::owners::permit_check;
use crate::permission::{Access, Caller, Resource};
use crate::probe::Status;
use crate::refusal;
use crate::server::{Agent, Datacenter};
use crate::shape::{AddressShape, ServiceBody, Weights};

/// Checks of a service that are for maintenance begin so.
pub(super) const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// A service as its agent takes it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ServiceDefinition {
    kind: String,
    #[serde(rename = "ID")]
    id: String,
    name: String,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    port: i64,
    ports: Value,
    address: String,
    socket_path: String,
    tagged_addresses: BTreeMap<String, AddressShape>,
    weights: Weights,
    enable_tag_override: bool,
    proxy: Value,
    connect: Value,
    locality: Value,
    pub(super) check: Option<CheckDefinition>,
    pub(super) checks: Vec<CheckDefinition>,
}

/// Where a definition comes from, and what it does to others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// A file of this member's configuration, not a request.
    pub(crate) is_of_file: bool,
    /// Checks of the service that are not in the definition go.
    pub(crate) replaces_checks: bool,
}

impl ServiceDefinition {
    fn has_sidecar(&self) -> bool {
        let fields = self.connect.as_object().into_iter().flatten();
        let mut names = fields.filter(|(_, value)| !value.is_null());
        names.any(|(name, _)| name.replace('_', "").eq_ignore_ascii_case("SidecarService"))
    }

    /// The service, and its checks with their ids.
    ///
    /// # Errors
    /// 400: what is wrong with it.
    fn parts(self, node: &str) -> Result<(Service, Vec<CheckDefinition>), Failure> {
        if self.name.is_empty() {
            return Err(Failure::bad("Missing service name"));
        }
        if self.has_sidecar() {
            return Err(Failure::bad(
                "flotilla: the service mesh is not supported: register the service without Connect.SidecarService",
            ));
        }
        check_meta(&self.meta)?;
        if self.weights.passing < 0 || self.weights.warning < 0 {
            return Err(Failure::bad("Invalid Weights: they must not be negative"));
        }
        let mut service = ServiceBody {
            kind: self.kind,
            id: self.id,
            service: self.name,
            tags: self.tags,
            meta: self.meta,
            port: self.port,
            ports: self.ports,
            address: self.address,
            socket_path: self.socket_path,
            tagged_addresses: self.tagged_addresses,
            weights: self.weights,
            enable_tag_override: self.enable_tag_override,
            proxy: self.proxy,
            connect: self.connect,
            locality: self.locality,
            modify_index: 0,
        };
        service.check_address()?;
        service.tag_address();
        let service = service.on(node);
        // Clients send an empty one for none.
        let check = self
            .check
            .filter(|check| *check != CheckDefinition::default());
        let mut checks: Vec<_> = check.into_iter().chain(self.checks).collect();
        let is_alone = checks.len() == 1;
        for (n, check) in (1..).zip(&mut checks) {
            let id = &service.id;
            if check.check_id.is_empty() {
                check.check_id = match is_alone {
                    true => format!("service:{id}"),
                    false => format!("service:{id}:{n}"),
                };
            }
            if check.name.is_empty() {
                check.name = format!("Service '{}' check", service.name);
            }
            check.service_id.clone_from(id);
        }
        Ok((service, checks))
    }
}

/// Pairs that a service may have for its clients, and the lengths of a key and of a value.
const META_MAX: (usize, usize, usize) = (64, 128, 512);

fn check_meta(meta: &BTreeMap<String, String>) -> Result<(), Failure> {
    let (pairs, key_max, value_max) = META_MAX;
    if meta.len() > pairs {
        let text = format!("Invalid Service Meta: it has more than {pairs} pairs");
        return Err(Failure::bad(text));
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    for (key, value) in meta {
        if key.is_empty() || key.len() > key_max || !key.bytes().all(is_plain) {
            return Err(Failure::bad(format!(
                "Invalid Service Meta: the key {key:?} must have 1 to {key_max} letters, digits, '-' and '_'"
            )));
        }
        if value.len() > value_max {
            return Err(Failure::bad(format!(
                "Invalid Service Meta: the value of {key:?} is longer than {value_max} bytes"
            )));
        }
    }
    Ok(())
}

/// Registers a service with its checks. Gives the ids of these.
///
/// # Errors
/// 400: the definition is wrong. 403: the caller may not write the service, or a row that it replaces. 500: nobody leads.
pub(crate) async fn service<K: ConsulKeyspace>(
    agent: &Agent,
    datacenter: &Datacenter<K>,
    definition: ServiceDefinition,
    origin: Origin,
    caller: &Caller,
) -> Result<Ids, Failure> {
    let (service, checks) = definition.parts(&agent.node)?;
    let ids: Ids = checks.iter().map(|check| check.check_id.clone()).collect();
    let may = |service: &Service| caller.check(Resource::Service, &service.name, Access::Write);
    may(&service)?;
    let local = &datacenter.local;
    let catalog = datacenter.keyspace.catalog();
    caller.check_spellings(&catalog, &service.name)?;
    // One that had the id until now is somebody's too.
    if let Some(former) = catalog.service(&agent.node, &service.id) {
        may(former)?;
    }
    let mut operations = missing(agent, &catalog);
    let own = local.own_service(&service.id, origin.is_of_file);
    if origin.replaces_checks {
        let rows = catalog.checks_of_service(&agent.node, &service.id);
        let gone =
            rows.filter(|row| !row.id.starts_with(SERVICE_MAINTENANCE) && !ids.contains(&row.id));
        operations.extend(gone.map(|row| remove_check(&agent.node, &row.id)));
    }
    operations.extend([set_service(service), own]);
    for check in checks {
        operations.extend(check_operations(agent, datacenter, check, origin, caller)?);
    }
    apply(datacenter, operations).await?;
    Ok(ids)
}

/// Registers a check of the node, or of a service that there is.
///
/// # Errors
/// As [`service`].
pub(crate) async fn check<K: ConsulKeyspace>(
    agent: &Agent,
    datacenter: &Datacenter<K>,
    mut definition: CheckDefinition,
    origin: Origin,
    caller: &Caller,
) -> Result<(), Failure> {
    if definition.name.is_empty() {
        return Err(Failure::bad("Missing check name"));
    }
    definition.check_id = definition.own_id().to_owned();
    definition.id = String::new();
    let catalog = datacenter.keyspace.catalog();
    let service = &definition.service_id;
    if !service.is_empty() && datacenter.local.service(&catalog, service).is_none() {
        return Err(Failure::missing(format!(
            "ServiceID {service:?} does not exist"
        )));
    }
    let mut operations = missing(agent, &catalog);
    operations.extend(check_operations(
        agent, datacenter, definition, origin, caller,
    )?);
    apply(datacenter, operations).await
}

/// Writes a check, and how it is done. One that is there already keeps its status: it does not flap when it is registered again.
fn check_operations<K: ConsulKeyspace>(
    agent: &Agent,
    datacenter: &Datacenter<K>,
    definition: CheckDefinition,
    origin: Origin,
    caller: &Caller,
) -> Result<[Op; 2], Failure> {
    // The runner and the leader would undo each other's status for ever.
    if definition.check_id == SERF_HEALTH {
        return Err(Failure::bad(
            "flotilla: the check id serfHealth is reserved: choose another id",
        ));
    }
    let kind = definition.kind().map_err(Failure::bad)?;
    let is_of_file = origin.is_of_file;
    if kind == "script" && !agent.scripts.allow(is_of_file) {
        return Err(Failure::bad(
            "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or 'enable_local_script_checks' to true",
        ));
    }
    definition.compile(is_of_file).map_err(Failure::bad)?;
    let status = match definition.status.as_str() {
        "" => CRITICAL,
        name => match Status::named(name) {
            Some(status) => status.name(),
            None => return Err(Failure::bad(format!("Invalid check status: {name:?}"))),
        },
    };
    let catalog = datacenter.keyspace.catalog();
    if let Some(replaced) = catalog.check(&agent.node, &definition.check_id) {
        permit_check(caller, replaced, Access::Write)?;
    }
    let former = datacenter.local.check(&catalog, &definition.check_id);
    let former =
        former.filter(|former| former.service_id == definition.service_id && former.r#type == kind);
    let (status, output) = match former {
        Some(former) => (former.status, former.output),
        None => (status.to_owned(), String::new()),
    };
    let (interval, timeout) = definition.times();
    let row = Check {
        node: agent.node.clone(),
        id: definition.check_id.clone(),
        name: definition.name.clone(),
        status,
        notes: definition.notes.clone(),
        output,
        service_id: definition.service_id.clone(),
        r#type: kind.to_owned(),
        interval,
        timeout,
        ..Check::default()
    };
    let kept = Kept {
        is_of_file,
        check: Some(definition),
    };
    let own = datacenter.local.own_check(&row.id, &kept);
    Ok([set_check(row), own])
}

/// Has all members apply operations, and this one run its checks by them before the caller goes on: the next request may be about one.
pub(super) async fn apply<K: ConsulKeyspace>(
    datacenter: &Datacenter<K>,
    operations: Vec<Op>,
) -> Result<(), Failure> {
    crate::tags::check_copies(&datacenter.keyspace.catalog(), &operations)?;
    let rows = datacenter.commit(operations).await?;
    let rows = rows.map_err(|refusals| refusal::failure(&refusals))?;
    let checks = rows.into_iter().filter_map(|row| match row {
        Row::Check(check) => Some(check),
        _ => None,
    });
    let checks: Vec<_> = checks.collect();
    datacenter.fresh().await?;
    let catalog = datacenter.keyspace.catalog();
    datacenter.local.look_at(&catalog, &checks);
    Ok(())
}
