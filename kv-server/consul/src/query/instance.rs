//! An instance of a service with its health, for answers that pick some of many.

use std::sync::Arc;

use flotilla_keyspace::consul::{Catalog, Check, Node, PASSING, Service, WARNING};

use crate::permission::{Access, Caller, Resource};

/// How well something is, as all of its checks together say; the worst counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Passing,
    Warning,
    Critical,
}

/// A service on its node.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    pub(crate) node: Arc<Node>,
    pub(crate) service: Arc<Service>,
    /// Those of the node and those of the service.
    pub(crate) checks: Vec<Arc<Check>>,
}

impl Instance {
    /// None for a service without a node, of which no catalog has any.
    pub(crate) fn of(catalog: &Catalog, service: &Arc<Service>) -> Option<Self> {
        Some(Self {
            node: Arc::clone(catalog.node(&service.node)?),
            service: Arc::clone(service),
            checks: catalog.health_of(service).cloned().collect(),
        })
    }

    /// Without regard to some checks.
    pub(crate) fn status_but(&self, ignored: &[String]) -> Status {
        let counted = self
            .checks
            .iter()
            .filter(|check| !ignored.contains(&check.id));
        let status = counted.map(|check| match check.status.as_str() {
            PASSING => Status::Passing,
            WARNING => Status::Warning,
            _ => Status::Critical,
        });
        status.max().unwrap_or(Status::Passing)
    }

    /// Whether somebody may read both the service and its node.
    pub(crate) fn is_shown_to(&self, caller: &Caller) -> bool {
        caller.may(Resource::Service, &self.service.name, Access::Read)
            && caller.may(Resource::Node, &self.node.name, Access::Read)
    }

    pub(crate) fn status(&self) -> Status {
        self.status_but(&[])
    }
}
