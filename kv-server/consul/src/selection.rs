//! Which nodes, instances and checks a client wants, by the parameters that the catalog and the health routes share: so the lists of both
//! have the same order, and their clients may join them by position.

use std::sync::Arc;

use flotilla_keyspace::consul::{Node, Service};
use serde::Serialize;

use crate::answer::Failure;
use crate::ask::View;
use crate::filter::{Field, Filter};
use crate::permission::Resource;
use crate::request::Call;

/// The parameters.
#[derive(Debug)]
pub(crate) struct Selection {
    /// An instance has to have all of them.
    tags: Vec<String>,
    /// A node has to have all of them.
    node_meta: Vec<(String, String)>,
    /// This node comes first.
    near: Option<String>,
    filter: Filter,
    /// Of another cluster, of which there is none.
    is_elsewhere: bool,
}

/// An instance of a service with its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Instance<'a> {
    pub(crate) node: &'a Node,
    pub(crate) service: &'a Service,
}

impl Selection {
    /// Those of a request for a list whose items have such fields.
    ///
    /// # Errors
    /// 400 for a filter that is none.
    pub(crate) fn of(call: &Call, fields: &Field) -> Result<Self, Failure> {
        let parameters = &call.parameters;
        let pair = |text: &str| {
            let (key, value) = text.split_once(':').unwrap_or((text, ""));
            (key.to_owned(), value.to_owned())
        };
        let given = |text: &str| !text.is_empty();
        let near = parameters.get("near").filter(|near| given(near));
        let near = near.map(|near| match &*near {
            "_agent" => call.owner().node.clone(),
            node => node.to_owned(),
        });
        let filter = parameters.get("filter").unwrap_or_default();
        let filter = Filter::new(&filter, fields);
        let tags = parameters.all("tag").filter(|tag| given(tag));
        Ok(Self {
            tags: tags.map(|tag| tag.into_owned()).collect(),
            node_meta: parameters.all("node-meta").map(|all| pair(&all)).collect(),
            near,
            filter: filter.map_err(|error| Failure::bad(error.to_string()))?,
            is_elsewhere: parameters.get("peer").is_some_and(|peer| given(&peer)),
        })
    }

    /// Whether a node is wanted.
    pub(crate) fn takes_node(&self, node: &Node) -> bool {
        let has = |(key, value): &(String, String)| node.meta.get(key) == Some(value);
        !self.is_elsewhere && self.node_meta.iter().all(has)
    }

    /// Whether an instance has the tags, in any case.
    fn takes_tags(&self, service: &Service) -> bool {
        let has = |wanted: &String| {
            let mut tags = service.tags.iter();
            tags.any(|tag| tag.eq_ignore_ascii_case(wanted))
        };
        self.tags.iter().all(has)
    }

    /// Those of some instances that are wanted and that the caller may see.
    pub(crate) fn instances<'a>(
        &self,
        view: &View<'a>,
        all: Vec<&'a Arc<Service>>,
    ) -> Vec<Instance<'a>> {
        let catalog = view.catalog;
        let mut found: Vec<Instance<'a>> = Vec::new();
        for service in all {
            // Those of one node are in a row.
            let last = found.last().map(|last| last.node);
            let node = last.filter(|last| last.name == service.node);
            let node = node.or_else(|| catalog.node(&service.node).map(|node| &**node));
            let Some(node) = node else {
                continue;
            };
            if self.takes_node(node) && self.takes_tags(service) {
                found.push(Instance { node, service });
            }
        }
        // ACL rules match the name as it was registered.
        found.retain(|instance| {
            view.shows(Resource::Service, &instance.service.name)
                && view.shows(Resource::Node, &instance.node.name)
        });
        self.sort(&mut found, |instance| &instance.node.name);
        found
    }

    /// Puts what is on the near node first; all else keeps its order.
    pub(crate) fn sort<T>(&self, items: &mut [T], node: impl Fn(&T) -> &str) {
        if let Some(near) = &self.near {
            items.sort_by_key(|item| !node(item).eq_ignore_ascii_case(near));
        }
    }

    /// Whether an item passes the filter.
    pub(crate) fn passes(&self, item: &impl Serialize) -> bool {
        // Most requests have none, and then no JSON is made for it.
        self.filter.is_empty()
            || serde_json::to_value(item).is_ok_and(|item| self.filter.matches(&item))
    }
}
