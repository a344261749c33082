//! The permissions that operations on keys and on the catalog need.
//!
//! Rules name services, but operations address services and checks by id. So the row that has the id decides as well as the row in the
//! request: else a token for one service could replace any other. A check belongs to its service, or else to its node.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::{
    Catalog, Check, CheckOperation, KeyVerb, NodeOperation, Op, ServiceOperation, Verb,
};

use crate::answer::Failure;
use crate::permission::{Access, Caller, Resource};

/// Judges the operations of one list, in their order.
pub(crate) struct Owners<'a> {
    caller: &'a Caller,
    catalog: &'a Catalog,
    /// Names of the services that earlier operations write, by node and id.
    written: BTreeMap<(String, String), String>,
}

impl<'a> Owners<'a> {
    pub(crate) fn new(caller: &'a Caller, catalog: &'a Catalog) -> Self {
        let written = BTreeMap::new();
        Self {
            caller,
            catalog,
            written,
        }
    }

    /// Refuses an operation that the caller may not do.
    ///
    /// # Errors
    /// 403, with the permission that is missing.
    pub(crate) fn permit(&mut self, op: &Op) -> Result<(), Failure> {
        let (caller, access) = (self.caller, access(op));
        let sets = |verb: i32| [Verb::Set as i32, Verb::Cas as i32].contains(&verb);
        match op {
            Op::Key(operation) => {
                let resource = match operation.verb() {
                    KeyVerb::GetTree | KeyVerb::DeleteTree => Resource::KeyPrefix,
                    _ => Resource::Key,
                };
                caller.check(resource, &String::from_utf8_lossy(&operation.key), access)
            }
            Op::Node(NodeOperation {
                node: Some(node), ..
            }) => caller.check(Resource::Node, &node.name, access),
            Op::Service(ServiceOperation {
                verb,
                service: Some(service),
            }) => {
                let former = self.service_name(&service.node, &service.id);
                caller.check(Resource::Service, former.unwrap_or(&service.name), access)?;
                if sets(*verb) {
                    caller.check(Resource::Service, &service.name, access)?;
                    caller.check_spellings(self.catalog, &service.name)?;
                    let id = (service.node.clone(), service.id.clone());
                    self.written.insert(id, service.name.clone());
                }
                Ok(())
            }
            Op::Check(CheckOperation {
                verb,
                check: Some(check),
            }) => {
                if let Some(former) = self.catalog.check(&check.node, &check.id) {
                    permit_check(caller, former, access)?;
                    if !sets(*verb) {
                        return Ok(());
                    }
                }
                match self.service_name(&check.node, &check.service_id) {
                    Some(name) => caller.check(Resource::Service, name, access),
                    None => caller.check(Resource::Node, &check.node, access),
                }
            }
            _ => caller.check(Resource::Operator, "", Access::Write),
        }
    }

    fn service_name(&self, node: &str, id: &str) -> Option<&str> {
        let written = self.written.get(&(node.to_owned(), id.to_owned()));
        let stored = || self.catalog.service(node, id).map(|service| &service.name);
        written.or_else(stored).map(String::as_str)
    }
}

/// The access that an operation needs.
pub(crate) fn access(op: &Op) -> Access {
    match op {
        Op::Key(operation) => match operation.verb() {
            KeyVerb::GetTree => Access::List,
            KeyVerb::Get
            | KeyVerb::GetOrEmpty
            | KeyVerb::CheckIndex
            | KeyVerb::CheckSession
            | KeyVerb::CheckNotExists => Access::Read,
            _ => Access::Write,
        },
        Op::Node(NodeOperation { verb, .. })
        | Op::Service(ServiceOperation { verb, .. })
        | Op::Check(CheckOperation { verb, .. })
            if *verb == Verb::Get as i32 =>
        {
            Access::Read
        }
        _ => Access::Write,
    }
}

/// Refuses access to a check of the catalog.
///
/// # Errors
/// 403, with the permission that is missing.
pub(crate) fn permit_check(caller: &Caller, check: &Check, access: Access) -> Result<(), Failure> {
    match check.service_id.is_empty() {
        true => caller.check(Resource::Node, &check.node, access),
        false => caller.check(Resource::Service, &check.service_name, access),
    }
}
