//! Registers services and checks of an agent: each in one log entry, with all that belongs to it. Requests and the files of the
//! configuration come this way.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::{CRITICAL, Catalog, Check, Op, Row, SERF_HEALTH, Service};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keeper::missing;
use crate::agent_state::definition::CheckDefinition;
use crate::agent_state::owner::{Ids, Kept, Owner};
use crate::answer::Failure;
use crate::catalog::{remove_check, set_check, set_service};
use crate::json;
use crate::owners::permit_check;
use crate::parameters::Parameters;
use crate::permission::{Access, Caller, Resource};
use crate::probe::Status;
use crate::refusal;
use crate::request::Call;
use crate::server::{Agent, Datacenter};
use crate::shape::{AddressShape, ServiceBody, Weights};

/// Checks of a service that are for maintenance begin so.
pub(crate) const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// A service as its agent takes it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ServiceDefinition {
    kind: String,
    #[serde(rename = "ID")]
    id: String,
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    meta: BTreeMap<String, String>,
    port: i64,
    ports: Value,
    address: String,
    socket_path: String,
    tagged_addresses: BTreeMap<String, AddressShape>,
    weights: Weights,
    pub(crate) enable_tag_override: bool,
    proxy: Value,
    connect: Value,
    locality: Value,
    pub(crate) check: Option<CheckDefinition>,
    pub(crate) checks: Vec<CheckDefinition>,
}

/// Where a definition comes from, and what it does to others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// A file of this member's configuration, not a request.
    pub(crate) is_of_file: bool,
    /// Checks of the service that are not in the definition go.
    pub(crate) replaces_checks: bool,
}

impl Origin {
    /// Of a request that registers a service.
    pub(crate) fn of(parameters: &Parameters) -> Self {
        let replaces = parameters.get("replace-existing-checks");
        Self {
            is_of_file: false,
            replaces_checks: replaces.is_some_and(|value| !matches!(&*value, "false" | "0")),
        }
    }
}

impl ServiceDefinition {
    /// Reads the body of a request.
    ///
    /// # Errors
    /// 400 with the reason.
    pub(crate) fn of(body: Value) -> Result<Self, Failure> {
        json::refuse_misspelt_checks(&body)?;
        json::decode(body)
    }

    fn has_sidecar(&self) -> bool {
        let fields = self.connect.as_object().into_iter().flatten();
        let mut names = fields.filter(|(_, value)| !value.is_null());
        names.any(|(name, _)| name.replace('_', "").eq_ignore_ascii_case("SidecarService"))
    }

    /// The service, and its checks with their ids.
    ///
    /// # Errors
    /// 400: what is wrong with it.
    pub(crate) fn parts(self, node: &str) -> Result<(Service, Vec<CheckDefinition>), Failure> {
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

/// Writes the registrations of one agent, on behalf of a caller.
pub(crate) struct Registrar<'a> {
    /// This member.
    pub(crate) agent: &'a Agent,
    pub(crate) datacenter: &'a Datacenter,
    pub(crate) owner: &'a Owner,
    pub(crate) caller: &'a Caller,
}

impl<'a> Registrar<'a> {
    pub(super) fn of(call: &'a Call) -> Self {
        Self {
            agent: &call.server.agent,
            datacenter: &call.datacenter,
            owner: call.owner(),
            caller: &call.caller,
        }
    }

    /// Registers a service with its checks, and returns their ids.
    ///
    /// # Errors
    /// 400: the definition is wrong. 403: the caller may not write the service, or a row that it replaces. 500: nobody leads.
    pub(crate) async fn service(
        &self,
        definition: ServiceDefinition,
        origin: Origin,
    ) -> Result<Ids, Failure> {
        let (node, caller) = (&self.owner.node, self.caller);
        let (service, checks) = definition.parts(node)?;
        let ids: Ids = checks.iter().map(|check| check.check_id.clone()).collect();
        let may = |service: &Service| caller.check(Resource::Service, &service.name, Access::Write);
        may(&service)?;
        let catalog = self.datacenter.keyspace.catalog();
        caller.check_spellings(&catalog, &service.name)?;
        // One that had the id until now is somebody's too.
        if let Some(former) = catalog.service(node, &service.id) {
            may(former)?;
        }
        let mut operations = self.missing(&catalog);
        let own = self.owner.own_service(&service.id, origin.is_of_file);
        if origin.replaces_checks {
            let rows = catalog.checks_of_service(node, &service.id);
            let gone = rows
                .filter(|row| !row.id.starts_with(SERVICE_MAINTENANCE) && !ids.contains(&row.id));
            operations.extend(gone.map(|row| remove_check(node, &row.id)));
        }
        operations.extend([set_service(service), own]);
        for check in checks {
            operations.extend(self.check_operations(&catalog, check, origin)?);
        }
        apply(self.datacenter, operations).await?;
        Ok(ids)
    }

    /// Registers a check of the node, or of an existing service.
    ///
    /// # Errors
    /// As [`Self::service`].
    pub(crate) async fn check(
        &self,
        definition: CheckDefinition,
        origin: Origin,
    ) -> Result<(), Failure> {
        let definition = standalone(definition)?;
        let catalog = self.datacenter.keyspace.catalog();
        let service = &definition.service_id;
        if !service.is_empty() && self.owner.service(&catalog, service).is_none() {
            return Err(no_service(service));
        }
        let mut operations = self.missing(&catalog);
        operations.extend(self.check_operations(&catalog, definition, origin)?);
        apply(self.datacenter, operations).await
    }

    /// Writes this member's node again if somebody has removed it. A client agent's heartbeat does the same for its node.
    fn missing(&self, catalog: &Catalog) -> Vec<Op> {
        match self.owner.is_member() {
            true => missing(self.agent, catalog),
            false => Vec::new(),
        }
    }

    /// Writes a check and its definition. An existing check keeps its status, so it does not flap when it is registered again.
    fn check_operations(
        &self,
        catalog: &Catalog,
        definition: CheckDefinition,
        origin: Origin,
    ) -> Result<[Op; 2], Failure> {
        let (owner, is_of_file) = (self.owner, origin.is_of_file);
        // A client agent applies its own setting.
        let may_run = !owner.is_member() || self.agent.scripts.allow(is_of_file);
        let mut row = check_row(&owner.node, &definition, may_run)?;
        if let Some(replaced) = catalog.check(&owner.node, &row.id) {
            permit_check(self.caller, replaced, Access::Write)?;
        }
        let is_same =
            |former: &Check| former.service_id == row.service_id && former.r#type == row.r#type;
        if let Some(former) = owner.check(catalog, &row.id).filter(is_same) {
            (row.status, row.output) = (former.status, former.output);
        }
        let check = Some(definition);
        let own = owner.own_check(&row.id, &Kept { is_of_file, check });
        Ok([set_check(row), own])
    }
}

/// The error for a check whose service the agent has not registered.
pub(crate) fn no_service(id: &str) -> Failure {
    Failure::missing(format!("ServiceID {id:?} does not exist"))
}

/// Gives its id to a check that is registered apart from a service.
///
/// # Errors
/// 400 without a name.
pub(crate) fn standalone(mut definition: CheckDefinition) -> Result<CheckDefinition, Failure> {
    if definition.name.is_empty() {
        return Err(Failure::bad("Missing check name"));
    }
    definition.check_id = definition.own_id().to_owned();
    definition.id = String::new();
    Ok(definition)
}

/// Validates a definition, and returns the row of a new check.
///
/// # Errors
/// 400 with the reason.
pub(crate) fn check_row(
    node: &str,
    definition: &CheckDefinition,
    may_run_scripts: bool,
) -> Result<Check, Failure> {
    // The runner and the leader would undo each other's status for ever.
    if definition.check_id == SERF_HEALTH {
        return Err(Failure::bad(
            "flotilla: the check id serfHealth is reserved: choose another id",
        ));
    }
    let kind = definition.kind().map_err(Failure::bad)?;
    if kind == "script" && !may_run_scripts {
        return Err(Failure::bad(
            "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or 'enable_local_script_checks' to true",
        ));
    }
    definition.compile(false).map_err(Failure::bad)?;
    let status = match definition.status.as_str() {
        "" => CRITICAL,
        name => match Status::named(name) {
            Some(status) => status.name(),
            None => return Err(Failure::bad(format!("Invalid check status: {name:?}"))),
        },
    };
    let (interval, timeout) = definition.times();
    Ok(Check {
        node: node.to_owned(),
        id: definition.check_id.clone(),
        name: definition.name.clone(),
        status: status.to_owned(),
        notes: definition.notes.clone(),
        service_id: definition.service_id.clone(),
        r#type: kind.to_owned(),
        interval,
        timeout,
        ..Check::default()
    })
}

/// Has all members apply operations, and this one run its checks by them before the caller goes on: the next request may be about one.
pub(super) async fn apply(datacenter: &Datacenter, operations: Vec<Op>) -> Result<(), Failure> {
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
